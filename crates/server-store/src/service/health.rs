//! Health feedback for clients, which avoid a slow store and read from other replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::{Clock, Moment, StoreId};
use kiva_proto::kvrpcpb::HealthFeedback;

/// Slow score of a healthy store.
const HEALTHY_SCORE: i32 = 1;
/// Slow score of a slow store. Clients avoid scores from 80 on.
const SLOW_SCORE: i32 = 100;

/// Check whether the store is slow at a moment.
type IsSlow = dyn Fn(Moment) -> bool + Send + Sync;

/// Source of a store's health feedback. Clones share it.
#[derive(Clone)]
pub(crate) struct StoreHealthReporter {
    store: StoreId,
    clock: Arc<dyn Clock>,
    is_slow: Arc<IsSlow>,
    /// Sequence number of the next feedback.
    next: Arc<AtomicU64>,
}

impl StoreHealthReporter {
    /// Creates the source for a store, which is slow while `is_slow` returns true.
    pub(crate) fn new(
        store: StoreId,
        clock: Arc<dyn Clock>,
        is_slow: impl Fn(Moment) -> bool + Send + Sync + 'static,
    ) -> Self {
        // Sequence numbers keep rising over a restart, as long as there are fewer than one per
        // millisecond.
        let next = Arc::new(AtomicU64::new(clock.wall_ms()));
        Self { store, clock, is_slow: Arc::new(is_slow), next }
    }

    /// Creates the feedback for a response.
    pub(crate) fn feedback(&self) -> HealthFeedback {
        HealthFeedback {
            store_id: self.store.get(),
            feedback_seq_no: self.next.fetch_add(1, Ordering::Relaxed),
            slow_score: if (self.is_slow)(self.clock.now()) { SLOW_SCORE } else { HEALTHY_SCORE },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kiva_base::ManualClock;

    use super::*;

    #[test]
    fn feedback_has_rising_numbers_and_the_slow_score() {
        let clock = Arc::new(ManualClock::new(Moment::default(), 1_000));
        let from = Moment::default() + Duration::from_secs(5);
        let store = StoreId::new(4).unwrap();
        let health = StoreHealthReporter::new(store, clock.clone(), move |now| now >= from);
        let expected = |feedback_seq_no, slow_score| HealthFeedback {
            store_id: 4,
            feedback_seq_no,
            slow_score,
        };
        assert_eq!(health.feedback(), expected(1_000, 1));
        clock.advance(Duration::from_secs(5));
        assert_eq!(health.clone().feedback(), expected(1_001, 100));
        assert_eq!(health.feedback(), expected(1_002, 100));
    }
}
