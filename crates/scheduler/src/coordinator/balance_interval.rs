//! Interval of the balancers, which grows while there is nothing to balance.

use std::time::Duration;

use kiva_base::Moment;

use crate::limits::{BALANCE_INTERVAL_MAX, BALANCE_INTERVAL_MIN};

/// Time between two runs of the balancers.
#[derive(Debug)]
pub(super) struct BalanceInterval {
    length: Duration,
    next_at: Moment,
}

impl Default for BalanceInterval {
    fn default() -> Self {
        Self { length: BALANCE_INTERVAL_MIN, next_at: Moment::default() }
    }
}

impl BalanceInterval {
    pub(super) fn is_due(&self, now: Moment) -> bool {
        now >= self.next_at
    }

    /// Schedules the next run: the interval grows by a third if nothing was found, and is reset
    /// otherwise.
    pub(super) fn restart(&mut self, has_found: bool, now: Moment) {
        self.length = if has_found {
            BALANCE_INTERVAL_MIN
        } else {
            (self.length * 4 / 3).min(BALANCE_INTERVAL_MAX)
        };
        self.next_at = now + self.length;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers 3C-interval.
    #[test]
    fn the_interval_grows_to_its_maximum_and_is_reset() {
        let mut pause = BalanceInterval::default();
        let mut now = Moment::default();
        let mut before = BALANCE_INTERVAL_MIN;
        assert!(pause.is_due(now));
        for _ in 0..30 {
            pause.restart(false, now);
            assert!(
                !pause.is_due(now)
                    && pause.length >= before
                    && pause.length <= BALANCE_INTERVAL_MAX
            );
            before = pause.length;
            now = now + pause.length;
            assert!(pause.is_due(now));
        }
        assert_eq!(before, BALANCE_INTERVAL_MAX);
        pause.restart(true, now);
        assert!(pause.is_due(now + BALANCE_INTERVAL_MIN));
    }
}
