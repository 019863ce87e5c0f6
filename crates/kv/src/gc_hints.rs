//! Hints for garbage collection from the requests of clients, kept until the store's next report.
//!
//! Most clients announce no snapshot: they only send reads with its timestamp. The oldest such
//! timestamp lets the scheduler hold the safe point. Nothing here is needed for safety, because a
//! read below the GC watermark is refused in any case.

use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::Timestamp;

/// Timestamps that a store has seen since its last report to the scheduler.
pub struct GcHints {
    /// The maximum without a read.
    oldest_read: AtomicU64,
    /// Zero without a request.
    requested_safe_point: AtomicU64,
}

impl Default for GcHints {
    fn default() -> Self {
        Self { oldest_read: AtomicU64::new(u64::MAX), requested_safe_point: AtomicU64::new(0) }
    }
}

impl GcHints {
    /// Notes a read of the snapshot at `ts`.
    pub fn on_read(&self, ts: Timestamp) {
        // Timestamps mostly ascend, so few reads write to the cache line that all threads share.
        if ts.0 < self.oldest_read.load(Ordering::Relaxed) {
            self.oldest_read.fetch_min(ts.0, Ordering::Relaxed);
        }
    }

    /// Takes the timestamp of the oldest snapshot that was read since the last call.
    pub fn take_oldest_read(&self) -> Option<Timestamp> {
        let oldest = Timestamp(self.oldest_read.swap(u64::MAX, Ordering::Relaxed));
        (oldest != Timestamp::MAX).then_some(oldest)
    }

    /// Notes that a collecting client has resolved the locks below `safe_point`.
    pub fn request_safe_point(&self, safe_point: Timestamp) {
        self.requested_safe_point.fetch_max(safe_point.0, Ordering::Relaxed);
    }

    /// Takes the highest safe point that was requested since the last call.
    pub fn take_requested_safe_point(&self) -> Option<Timestamp> {
        let requested = Timestamp(self.requested_safe_point.swap(0, Ordering::Relaxed));
        (!requested.is_zero()).then_some(requested)
    }
}
