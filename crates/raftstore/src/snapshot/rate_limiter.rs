//! [`RateLimiter`]: bandwidth limit, computed from timestamps without waiting.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::Moment;

/// Longest idle time that is credited to later sends.
const BURST: Duration = Duration::from_millis(100);

/// Limiter of bytes per second over all senders.
///
/// Each sender asks for permission and gets a start time. Grants are accounted for at once, so
/// concurrent senders are served in order. Unused bandwidth allows a burst of a tenth of a second.
#[derive(Clone, Debug)]
pub struct RateLimiter {
    rate: Option<NonZeroU64>,
    rate_override: RateOverride,
    /// Time when all granted bytes are sent, at the limited rate.
    busy_until: Moment,
}

/// Rate in bytes per second that replaces that of a limiter while it is set. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct RateOverride(Arc<AtomicU64>);

impl RateOverride {
    /// Sets the rate, or ends the override.
    pub fn set(&self, rate: Option<NonZeroU64>) {
        self.0.store(rate.map_or(0, NonZeroU64::get), Ordering::Relaxed);
    }
}

impl RateLimiter {
    /// Creates a limiter; `None` is unlimited.
    pub fn new(bytes_per_second: Option<NonZeroU64>) -> Self {
        let (rate_override, busy_until) = Default::default();
        Self { rate: bytes_per_second, rate_override, busy_until }
    }

    /// Follows an override.
    #[must_use]
    pub fn with_override(self, rate_override: RateOverride) -> Self {
        Self { rate_override, ..self }
    }

    /// Grants `bytes` and returns the time from which they may be sent: `now` or later.
    pub fn grant(&mut self, bytes: u64, now: Moment) -> Moment {
        let replaced = NonZeroU64::new(self.rate_override.0.load(Ordering::Relaxed));
        let Some(rate) = replaced.or(self.rate) else {
            return now;
        };
        let saved = Moment::after_start(now.elapsed().saturating_sub(BURST));
        let begin = self.busy_until.max(saved);
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate.get());
        // A limit of five hundred years is as good as unlimited.
        let takes = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.busy_until = begin + takes;
        begin.max(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::after_start(Duration::from_millis(ms))
    }

    fn limiter(rate: u64) -> RateLimiter {
        RateLimiter::new(NonZeroU64::new(rate))
    }

    #[test]
    fn an_override_applies_while_it_is_set() {
        let rate = RateOverride::default();
        let mut limiter = RateLimiter::new(None).with_override(rate.clone());
        rate.set(NonZeroU64::new(1_000));
        assert_eq!([limiter.grant(2_000, at(0)), limiter.grant(1, at(0))], [at(0), at(2_000)]);
        rate.set(None);
        assert_eq!(limiter.grant(1, at(0)), at(0));
    }

    /// Covers OPT-snap-rate for sent data: the rate holds over any time, after a burst of a tenth
    /// of a second.
    #[test]
    fn the_rate_holds_after_the_burst() {
        let mut limiter = limiter(1_000_000);
        let start = at(5_000);
        let mut sent = Vec::new();
        let mut now = start;
        for _ in 0..100 {
            now = limiter.grant(50_000, now);
            sent.push(now);
        }
        // Two grants fit into the burst, then one every fifty milliseconds.
        assert_eq!(sent[..4], [start, start, start, at(5_050)]);
        assert_eq!(*sent.last().expect("not empty"), at(5_000 + 97 * 50));
    }

    #[test]
    fn unused_rate_is_saved_for_a_tenth_of_a_second() {
        let mut limiter = limiter(1_000);
        assert_eq!(limiter.grant(1_000, at(10_000)), at(10_000));
        assert_eq!(limiter.grant(1_000, at(10_000)), at(10_900));
        assert_eq!(limiter.grant(1, at(60_000)), at(60_000));
        assert_eq!(limiter.grant(200, at(60_000)), at(60_000));
        assert_eq!(limiter.grant(1, at(60_000)), at(60_101));
    }

    #[test]
    fn no_rate_is_no_limit_and_no_number_is_too_large() {
        let mut free = RateLimiter::new(None);
        assert_eq!(free.grant(u64::MAX, at(7)), at(7));
        assert_eq!(free.grant(u64::MAX, at(7)), at(7));
        let mut slow = limiter(1);
        slow.grant(u64::MAX, at(7));
        slow.grant(u64::MAX, at(7));
        assert!(slow.grant(1, at(7)) > at(1 << 40));
    }
}
