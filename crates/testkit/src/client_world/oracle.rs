//! Timestamps for the clients and the stores of a [`World`](super::World).

use std::future::ready;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Timestamp};
use kiva_kv::future_ts::TimestampSource;

use crate::sim::LocalClock;

/// Oracle that follows a clock.
pub(super) struct ScriptedOracle {
    clock: LocalClock,
    last: AtomicU64,
    /// Milliseconds by which the timestamps for stores are ahead of those for clients.
    lead_ms: AtomicU64,
}

impl ScriptedOracle {
    pub(super) fn new(clock: LocalClock) -> Self {
        Self { clock, last: AtomicU64::new(0), lead_ms: AtomicU64::new(0) }
    }

    /// Allocates `count` timestamps, and returns the last one.
    pub(super) fn draw(&self, count: u32) -> Timestamp {
        self.last.fetch_max(Timestamp::new(self.clock.wall_ms(), 0).0, Ordering::Relaxed);
        let count = u64::from(count);
        Timestamp(self.last.fetch_add(count, Ordering::Relaxed) + count)
    }

    pub(super) fn set_lead_for_stores(&self, lead: Duration) {
        self.lead_ms.store(lead.as_millis() as u64, Ordering::Relaxed);
    }
}

impl TimestampSource for ScriptedOracle {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        let lead = self.lead_ms.load(Ordering::Relaxed) * Timestamp::PER_MS;
        Box::pin(ready(Some(Timestamp(self.draw(1).0 + lead))))
    }
}
