//! The part of a scheduler that a store needs without its agent: timestamps and the range journal.

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kiva_api::store::RangeChange;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, IgnorePoison, Timestamp};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::range_journal::RangeJournalPort;
use kiva_kv::{ExecutorPorts, InlinePool};

/// Timestamp oracle that counts, until a test gives it another source.
#[derive(Default)]
pub struct TestOracle {
    /// Last counted timestamp.
    last: AtomicU64,
    source: Mutex<Option<Arc<dyn TimestampSource>>>,
    journal: Mutex<Vec<RangeChange>>,
}

impl TestOracle {
    /// Creates an oracle that has handed out all timestamps up to `last`.
    pub fn after(last: Timestamp) -> Self {
        Self { last: AtomicU64::new(last.0), ..Self::default() }
    }

    /// Takes all further timestamps from `source`.
    pub fn set_source(&self, source: Arc<dyn TimestampSource>) {
        *self.source.lock().ignore_poison() = Some(source);
    }

    /// Returns the range changes that have finished.
    pub fn journal(&self) -> Vec<RangeChange> {
        self.journal.lock().ignore_poison().clone()
    }

    /// Returns the ports of an executor that asks this oracle, and reads on the caller's thread.
    pub(super) fn ports(self: &Arc<Self>, clock: Arc<dyn Clock>) -> ExecutorPorts {
        ExecutorPorts {
            clock,
            pool: Arc::new(InlinePool),
            timestamps: self.clone(),
            range_journal: self.clone(),
        }
    }
}

impl TimestampSource for TestOracle {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        if let Some(source) = &*self.source.lock().ignore_poison() {
            return source.fresh_timestamp();
        }
        let fresh = Timestamp(self.last.fetch_add(1, Ordering::SeqCst) + 1);
        Box::pin(ready(Some(fresh)))
    }
}

impl RangeJournalPort for TestOracle {
    fn record(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> BoxFuture<'_, Result<Timestamp, String>> {
        self.journal.lock().ignore_poison().extend(is_finished.then_some(change));
        // Not zero, which stands for a change that has not begun.
        Box::pin(ready(Ok(Timestamp(1))))
    }
}
