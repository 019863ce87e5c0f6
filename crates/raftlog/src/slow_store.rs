//! Slow-store detection: decides whether a store is too slow to lead regions.
//!
//! Requests to a leader wait for log syncs and for the engine to apply committed entries. A failing
//! disk becomes slow long before it returns errors, and the engine of a new store falls behind
//! while it is filled. Followers do the same work, but no client waits for them.
//!
//! A single long wait proves nothing, it may have been a large write. A store is slow if all waits
//! of some seconds were long, and recovers after a longer time without a long wait.
//!
//! With shorter waits a store can still be an *outlier*: much slower than its followers. Only its
//! leaders can tell, so it gets some again after a while, with exponential backoff.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{DiskHealth, IgnorePoison, Moment};

use crate::limits::{
    OUTLIER_EVICTION_MAX, OUTLIER_SYNC_MIN, SLOW_STORE_AFTER, SLOW_STORE_RECOVERY, SLOW_SYNC,
};

/// Detector for one kind of wait: log syncs or applying.
#[derive(Default)]
pub struct SlowStoreDetector(Mutex<SlowStoreState>);

#[derive(Default)]
struct SlowStoreState {
    /// Start times of pending waits, one for each thread.
    waits: Vec<Moment>,
    /// First start and last end of consecutive slow waits; a pending wait counts up to now.
    slow: Option<(Moment, Moment)>,
    is_slow: bool,
    /// Duration of the last wait that has ended.
    last_wait: Duration,
    eviction: Option<OutlierEviction>,
}

/// The last period in which the store was an outlier.
#[derive(Clone, Copy)]
struct OutlierEviction {
    began: Moment,
    duration: Duration,
    /// Earlier end, unless another wait takes [`OUTLIER_SYNC_MIN`] before it.
    recovery: Moment,
}

impl OutlierEviction {
    fn end(self) -> Moment {
        self.recovery.min(self.began + self.duration)
    }
}

impl SlowStoreDetector {
    /// Records the start of a wait.
    pub fn begin_wait(&self, now: Moment) {
        self.lock().waits.push(now);
    }

    /// Records the end of the wait that began at `began`.
    pub fn end_wait(&self, began: Moment, now: Moment) {
        let mut state = self.lock();
        let position = state.waits.iter().position(|since| *since == began);
        if let Some(position) = position {
            state.waits.swap_remove(position);
        }
        state.last_wait = now.since(began);
        if state.last_wait >= OUTLIER_SYNC_MIN
            && let Some(eviction) = state.eviction.as_mut().filter(|it| now < it.end())
        {
            eviction.recovery = now + SLOW_STORE_RECOVERY;
        }
        match state.last_wait >= SLOW_SYNC {
            true => state.record_slow_wait(began, now),
            // A slow store recovers by time since the last slow wait, not by one fast wait.
            false if !state.is_slow => state.slow = None,
            false => {}
        }
    }

    /// Returns the age of the oldest pending wait; zero without one.
    pub fn longest_wait(&self, now: Moment) -> Duration {
        self.lock().waits.iter().min().map_or(Duration::ZERO, |began| now.since(*began))
    }

    /// Returns the duration of the last wait, or of a pending one that is longer.
    pub fn latest_wait(&self, now: Moment) -> Duration {
        self.longest_wait(now).max(self.lock().last_wait)
    }

    /// Records that the store is much slower than its followers.
    pub fn report_outlier(&self, now: Moment) {
        let mut state = self.lock();
        let duration = match state.eviction {
            Some(last) if now < last.end() => return,
            Some(last) if now < last.end() + OUTLIER_EVICTION_MAX => {
                OUTLIER_EVICTION_MAX.min(2 * last.duration)
            }
            _ => SLOW_STORE_RECOVERY,
        };
        let recovery = now + SLOW_STORE_RECOVERY;
        state.eviction = Some(OutlierEviction { began: now, duration, recovery });
    }

    /// Returns whether the store is too slow to lead, by itself or as an outlier.
    pub fn is_slow(&self, now: Moment) -> bool {
        !self.health(now).is_healthy()
    }

    /// Returns the verdict on the waits so far.
    pub fn health(&self, now: Moment) -> DiskHealth {
        if self.has_slow_waits(now) {
            DiskHealth::Slow
        } else if self.lock().eviction.is_some_and(|it| now < it.end()) {
            DiskHealth::Outlier
        } else {
            DiskHealth::Healthy
        }
    }

    fn has_slow_waits(&self, now: Moment) -> bool {
        let mut state = self.lock();
        let oldest = state.waits.iter().min().copied();
        if let Some(began) = oldest.filter(|began| now.since(*began) >= SLOW_SYNC) {
            state.record_slow_wait(began, now);
        }
        let Some((first, last)) = state.slow else { return false };
        if state.is_slow && now.since(last) >= SLOW_STORE_RECOVERY {
            state.slow = None;
            state.is_slow = false;
        } else if last.since(first) >= SLOW_STORE_AFTER {
            state.is_slow = true;
        }
        state.is_slow
    }

    fn lock(&self) -> MutexGuard<'_, SlowStoreState> {
        self.0.lock().ignore_poison()
    }
}

impl SlowStoreState {
    fn record_slow_wait(&mut self, began: Moment, now: Moment) {
        let (first, last) = self.slow.unwrap_or((began, now));
        self.slow = Some((first, last.max(now)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FAST: Duration = Duration::from_millis(20);
    const SLOW: Duration = Duration::from_millis(700);

    /// Simulates consecutive syncs for the given time. Returns whether the store is slow then.
    fn syncs(
        detector: &SlowStoreDetector,
        now: &mut Moment,
        each: Duration,
        all: Duration,
    ) -> bool {
        let end = *now + all;
        while *now < end {
            let began = *now;
            detector.begin_wait(began);
            *now = began + each;
            detector.end_wait(began, *now);
        }
        detector.is_slow(*now)
    }

    #[test]
    fn a_store_is_slow_after_seconds_of_slow_syncs_and_recovers() {
        let detector = SlowStoreDetector::default();
        let mut now = Moment::default();
        assert!(!syncs(&detector, &mut now, FAST, Duration::from_secs(60)));
        assert!(!syncs(&detector, &mut now, SLOW, SLOW));
        now = now + Duration::from_secs(60);
        assert!(!detector.is_slow(now), "one slow sync, and nothing to write since");
        assert!(!syncs(&detector, &mut now, FAST, FAST));
        assert!(syncs(&detector, &mut now, SLOW, SLOW_STORE_AFTER));
        assert!(syncs(&detector, &mut now, FAST, SLOW_STORE_RECOVERY / 2));
        assert!(!syncs(&detector, &mut now, FAST, SLOW_STORE_RECOVERY));
        assert!(syncs(&detector, &mut now, SLOW, SLOW_STORE_AFTER));
        now = now + SLOW_STORE_RECOVERY;
        assert!(
            !detector.is_slow(now),
            "nothing is written where nothing is led: it has to be tried"
        );
    }

    #[test]
    fn an_outlier_is_tried_again_with_backoff_or_when_its_syncs_are_short() {
        let detector = SlowStoreDetector::default();
        let mut now = Moment::default();
        let mut evicted_seconds = |pause, each| {
            now = now + pause;
            // By two loops.
            detector.report_outlier(now);
            detector.report_outlier(now);
            assert_eq!(detector.health(now), DiskHealth::Outlier);
            (1..).find(|_| !syncs(&detector, &mut now, each, Duration::from_secs(1))).unwrap()
        };
        assert_eq!([(); 6].map(|()| evicted_seconds(SLOW, FAST)), [30, 60, 120, 240, 480, 480]);
        assert_eq!(evicted_seconds(SLOW, OUTLIER_SYNC_MIN / 2), 30, "the disk is repaired");
        assert_eq!(evicted_seconds(OUTLIER_EVICTION_MAX, FAST), 30, "the last time is long ago");
        detector.report_outlier(now);
        assert!(syncs(&detector, &mut now, SLOW, SLOW_STORE_AFTER));
        assert_eq!(detector.health(now), DiskHealth::Slow);
    }

    #[test]
    fn a_pending_sync_counts_as_slow() {
        let detector = SlowStoreDetector::default();
        let began = Moment::default();
        detector.begin_wait(began);
        assert!(!detector.is_slow(began + SLOW));
        assert_eq!(detector.longest_wait(began + SLOW), SLOW);
        assert!(detector.is_slow(began + SLOW_STORE_AFTER));
        assert!(detector.is_slow(began + 10 * SLOW_STORE_RECOVERY));
        detector.end_wait(began, began + 10 * SLOW_STORE_RECOVERY);
        assert!(!detector.is_slow(began + 11 * SLOW_STORE_RECOVERY));
        assert_eq!(detector.longest_wait(began + 11 * SLOW_STORE_RECOVERY), Duration::ZERO);
    }
}
