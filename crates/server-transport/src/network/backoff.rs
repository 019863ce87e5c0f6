//! Backoff between attempts to reach a store.

use std::time::Duration;

use kiva_base::split_mix;

use crate::limits::{LINK_BACKOFF_MAX, LINK_BACKOFF_MIN};

/// Exponential backoff with jitter, so that stores which lost the same peer do not reconnect at the
/// same time.
#[derive(Clone, Debug)]
pub(super) struct LinkBackoff {
    pause: Duration,
    /// State of a SplitMix64 generator.
    state: u64,
}

impl LinkBackoff {
    pub(super) fn new(seed: u64) -> Self {
        Self { pause: LINK_BACKOFF_MIN, state: seed }
    }

    /// Returns to the shortest pause after a success.
    pub(super) fn reset(&mut self) {
        self.pause = LINK_BACKOFF_MIN;
    }

    /// Next pause: between three quarters and all of the current limit.
    pub(super) fn next(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = (pause * 2).min(LINK_BACKOFF_MAX);
        let quarter = pause / 4;
        // Upper half of 64 random bits, as a fraction of a quarter.
        let part = u32::try_from(split_mix::next(&mut self.state) >> 32).unwrap_or(u32::MAX);
        pause - quarter.mul_f64(f64::from(part) / f64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_start_again() {
        let mut backoff = LinkBackoff::new(7);
        let pauses: Vec<_> = (0..20).map(|_| backoff.next()).collect();
        let is_within = |pause: Duration, full: Duration| pause <= full && pause >= full * 3 / 4;
        assert!(is_within(pauses[0], LINK_BACKOFF_MIN));
        assert!(is_within(pauses[1], LINK_BACKOFF_MIN * 2));
        assert!(pauses[10..].iter().all(|pause| is_within(*pause, LINK_BACKOFF_MAX)));
        assert!(pauses[10..].windows(2).any(|pair| pair[0] != pair[1]), "{pauses:?}");
        backoff.reset();
        assert!(is_within(backoff.next(), LINK_BACKOFF_MIN));
        let same: Vec<_> = (0..20).map(|_| backoff.next()).collect();
        let mut other = LinkBackoff::new(8);
        other.reset();
        assert_ne!(same, (0..20).map(|_| other.next()).collect::<Vec<_>>());
    }
}
