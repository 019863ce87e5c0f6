//! Histograms with bounds that double, so that a bucket is found without a search.
//!
//! `FIRST` is the upper bound of the first bucket. With its default the values are microseconds,
//! and the bounds go from 10 µs to 84 s.

use std::iter::Sum;
use std::ops::AddAssign;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::counter::add_unshared;

/// Number of buckets. Bucket `n` has the values above those of its predecessor up to `FIRST << n`;
/// the last one has no upper bound.
pub const BUCKETS: usize = 25;

/// Histogram that any thread may read while values are recorded.
#[derive(Debug, Default)]
pub struct AtomicHistogram<const FIRST: u64 = 10> {
    sum: AtomicU64,
    buckets: [AtomicU64; BUCKETS],
}

/// Contents of a histogram at one time, or the difference of two such.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HistogramSnapshot<const FIRST: u64 = 10> {
    /// Number of values by bucket, not cumulative.
    pub buckets: [u64; BUCKETS],
    /// Sum of the values.
    pub sum: u64,
}

impl<const FIRST: u64> AtomicHistogram<FIRST> {
    /// Records a value.
    pub fn record(&self, value: u64) {
        self.bucket(value).fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records a value in a histogram that no other thread writes, at a fraction of the cost.
    #[inline]
    pub fn record_unshared(&self, value: u64) {
        add_unshared(self.bucket(value), 1);
        add_unshared(&self.sum, value);
    }

    /// Returns the contents. A value that is being recorded may be in the sum or a bucket only.
    pub fn snapshot(&self) -> HistogramSnapshot<FIRST> {
        HistogramSnapshot {
            buckets: self.buckets.each_ref().map(|bucket| bucket.load(Ordering::Relaxed)),
            sum: self.sum.load(Ordering::Relaxed),
        }
    }

    #[inline]
    fn bucket(&self, value: u64) -> &AtomicU64 {
        let doublings = u64::BITS - (value.saturating_sub(1) / FIRST).leading_zeros();
        &self.buckets[(doublings as usize).min(BUCKETS - 1)]
    }
}

impl AtomicHistogram {
    /// Records a duration.
    pub fn record_duration(&self, duration: Duration) {
        self.record(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }
}

impl<const FIRST: u64> HistogramSnapshot<FIRST> {
    /// Returns the number of values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().fold(0, |count, bucket| count.saturating_add(*bucket))
    }

    /// Returns the values that were recorded after `earlier` was taken.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            buckets: std::array::from_fn(|n| self.buckets[n].saturating_sub(earlier.buckets[n])),
            sum: self.sum.saturating_sub(earlier.sum),
        }
    }

    /// Estimates the value below which a `fraction` of the values lies; zero without values.
    /// Interpolates within a bucket, as Prometheus does, so it is off by less than a factor of two.
    pub fn quantile(&self, fraction: f64) -> u64 {
        let mut rank = fraction.clamp(0.0, 1.0) * self.count() as f64;
        for (n, &count) in self.buckets.iter().enumerate().filter(|(_, count)| **count > 0) {
            if rank <= count as f64 {
                let start = n.checked_sub(1).map_or(0, |before| FIRST << before);
                let end = FIRST << n.min(BUCKETS - 2);
                return start + ((end - start) as f64 * rank / count as f64) as u64;
            }
            rank -= count as f64;
        }
        0
    }
}

impl HistogramSnapshot {
    /// Returns the sum of the durations.
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.sum)
    }
}

impl<const FIRST: u64> AddAssign for HistogramSnapshot<FIRST> {
    fn add_assign(&mut self, other: Self) {
        for (bucket, more) in self.buckets.iter_mut().zip(other.buckets) {
            *bucket = bucket.saturating_add(more);
        }
        self.sum = self.sum.saturating_add(other.sum);
    }
}

impl<const FIRST: u64> Sum for HistogramSnapshot<FIRST> {
    fn sum<I: Iterator<Item = Self>>(snapshots: I) -> Self {
        let mut all = Self::default();
        for snapshot in snapshots {
            all += snapshot;
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(values: impl IntoIterator<Item = u64>) -> HistogramSnapshot {
        let histogram = AtomicHistogram::default();
        for value in values {
            histogram.record_unshared(value);
        }
        histogram.snapshot()
    }

    #[test]
    fn a_bound_belongs_to_its_bucket_and_the_next_value_does_not() {
        let bucket = |value| of([value]).buckets.iter().position(|count| *count == 1);
        for n in 0..BUCKETS - 1 {
            assert_eq!((bucket(10 << n), bucket((10 << n) + 1)), (Some(n), Some(n + 1)));
        }
        assert_eq!((bucket(0), bucket(u64::MAX)), (Some(0), Some(BUCKETS - 1)));
    }

    #[test]
    fn percentiles_are_interpolated_within_their_bucket() {
        let even = of(1..=1_280);
        assert_eq!([0.25, 0.5, 0.75, 1.0].map(|it| even.quantile(it)), [320, 640, 960, 1_280]);
        assert_eq!(of([]).quantile(0.99), 0);
        assert_eq!(of([u64::MAX]).quantile(0.5), 10 << (BUCKETS - 2));
    }

    #[test]
    fn a_difference_has_the_later_values_only() {
        let earlier = of([5, 500]);
        let later = of([7, 70_000]);
        let both: HistogramSnapshot = [earlier, later].into_iter().sum();
        assert_eq!((both.count(), both.sum), (4, 70_512));
        assert_eq!(both.since(&earlier), later);
    }

    #[test]
    fn no_value_of_concurrent_threads_is_lost() {
        let histogram = <AtomicHistogram>::default();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    for _ in 0..20_000 {
                        histogram.record(3);
                    }
                });
            }
        });
        assert_eq!((histogram.snapshot().count(), histogram.snapshot().sum), (80_000, 240_000));
    }
}
