//! Timestamp oracle of a simulated cluster.
//!
//! Its clock advances in steps; within one step timestamps are consecutive, as in every loaded
//! cluster. So a commit timestamp calculated from the last read may equal the start timestamp of
//! the next transaction.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::{Moment, Timestamp};

use crate::sim::clock::WALL_START_MS;

/// Allocates each timestamp once, in order. Clones refer to the same oracle.
#[derive(Clone)]
pub(super) struct SimTso {
    last: Arc<AtomicU64>,
    /// Clock step in milliseconds.
    step_ms: u64,
}

impl SimTso {
    /// Creates an oracle with a clock that advances in steps of this length, at least a
    /// millisecond.
    pub(super) fn new(step: Duration) -> Self {
        Self { last: Arc::default(), step_ms: (step.as_millis() as u64).max(1) }
    }

    /// Returns the newest allocated timestamp.
    pub(super) fn newest(&self) -> Timestamp {
        Timestamp(self.last.load(Ordering::SeqCst))
    }

    /// Allocates `count` timestamps, none earlier than the last clock step, and returns the last
    /// one.
    pub(super) fn draw(&self, now: Moment, count: u32) -> Timestamp {
        let now_ms = WALL_START_MS + now.elapsed().as_millis() as u64;
        let from = Timestamp::new(now_ms - now_ms % self.step_ms + 1, 0).0;
        let draw = |last: u64| Some(last.max(from) + u64::from(count));
        let before = self.last.fetch_update(Ordering::SeqCst, Ordering::SeqCst, draw);
        Timestamp(
            draw(before.expect("the update always succeeds")).expect("the update always succeeds"),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_of_one_step_are_consecutive() {
        let tso = SimTso::new(Duration::from_millis(50));
        let at = |ms| Moment::after_start(Duration::from_millis(ms));
        let first = tso.draw(at(100), 1);
        assert_eq!(first, Timestamp::new(WALL_START_MS + 101, 1));
        assert_eq!(tso.draw(at(149), 1), first.next());
        assert_eq!(tso.draw(at(150), 2), Timestamp::new(WALL_START_MS + 151, 2));
        assert_eq!(tso.draw(at(100), 1), Timestamp::new(WALL_START_MS + 151, 3), "never backwards");
    }
}
