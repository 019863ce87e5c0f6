//! Rejects timestamps from the future, which the scheduler has not handed out yet.
//!
//! A record years ahead is a write conflict for every transaction until then. A read raises max-ts,
//! and calculated commit timestamps lie above it, so a single read years ahead would make all later
//! commits visible only in years.
//!
//! Asking the scheduler about every timestamp would double the round trips. So one is accepted up
//! to [`TIMESTAMP_AHEAD_MS`] ahead of the newest known timestamp plus the time since, and only one
//! beyond that is checked with the scheduler. If it does not answer, the wall clock stands in.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Moment, RegionError, Timestamp};
use kiva_txn::StoredTs;

use crate::error::{Error, Refusal};
use crate::limits::TIMESTAMP_AHEAD_MS;

/// Source of fresh timestamps from the scheduler.
pub trait TimestampSource: Send + Sync {
    /// Fetches a timestamp. Returns `None` if none arrives in time.
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>>;
}

/// Newest known timestamp, and the source for newer ones.
#[derive(Default)]
pub(crate) struct FutureTsCheck {
    /// Newest timestamp known to be handed out by the scheduler.
    newest: AtomicU64,
    /// Time at which `newest` arrived.
    newest_at: Mutex<Option<Moment>>,
    source: OnceLock<(Arc<dyn TimestampSource>, Arc<dyn Clock>)>,
}

impl FutureTsCheck {
    /// Sets the source. Later calls have no effect.
    pub(crate) fn set_source(&self, source: Arc<dyn TimestampSource>, clock: Arc<dyn Clock>) {
        let _ = self.source.set((source, clock));
    }

    /// Records a timestamp that the scheduler has handed out.
    pub(crate) fn observe(&self, ts: Timestamp) {
        if self.newest.fetch_max(ts.0, Ordering::Relaxed) < ts.0 {
            *self.newest_at() = self.source.get().map(|(_, clock)| clock.now());
        }
    }

    /// Returns the newest timestamp known to be handed out by the scheduler.
    pub(crate) fn newest(&self) -> Timestamp {
        Timestamp(self.newest.load(Ordering::Relaxed))
    }

    /// Rejects a timestamp from the future. That includes `MAX`, which only reads may use.
    pub(crate) async fn check(&self, ts: Timestamp) -> Result<(), Error> {
        self.check_stored(StoredTs::of([ts])).await
    }

    /// Rejects timestamps from the future. One that is rolled back gets no tolerance, as long as
    /// the scheduler answers.
    pub(crate) async fn check_stored(&self, stored: StoredTs) -> Result<(), Error> {
        let newest = self.newest();
        if is_near(stored.largest, newest.physical_ms()) && stored.rolled_back <= newest {
            return Ok(());
        }
        // Boxed, to keep the futures of all commands small.
        Box::pin(self.check_unknown(stored)).await
    }

    async fn check_unknown(&self, stored: StoredTs) -> Result<(), Error> {
        let StoredTs { largest, rolled_back } = stored;
        let refuse = |ts| Err(Refusal::FutureTimestamp { ts, newest: self.newest() }.into());
        if largest == Timestamp::MAX {
            return refuse(largest);
        }
        let Some((source, clock)) = self.source.get() else { return Ok(()) };
        let passed = self.newest_at().map(|at| clock.now().since(at)).unwrap_or_default();
        let is_expected = is_near(largest, self.newest().physical_ms() + passed.as_millis() as u64);
        if is_expected && rolled_back <= self.newest() {
            return Ok(());
        }
        let Some(fresh) = source.fresh_timestamp().await else {
            if is_expected || is_near(largest, clock.wall_ms()) {
                return Ok(());
            }
            let reason = format!(
                "timestamp {largest} is ahead of this store's clock, and the scheduler does not \
                 answer"
            );
            return Err(RegionError::ServerIsBusy { reason }.into());
        };
        self.observe(fresh);
        if !is_near(largest, fresh.physical_ms()) {
            return refuse(largest);
        }
        if rolled_back > fresh {
            return refuse(rolled_back);
        }
        Ok(())
    }

    fn newest_at(&self) -> MutexGuard<'_, Option<Moment>> {
        self.newest_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn is_near(ts: Timestamp, now_ms: u64) -> bool {
    ts.physical_ms() <= now_ms.saturating_add(TIMESTAMP_AHEAD_MS)
}
