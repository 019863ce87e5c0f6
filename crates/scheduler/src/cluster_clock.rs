//! Clock of a node that follows the [cluster time](crate::cluster_time).
//!
//! A store expires raw values by its clock, and deletes them. So a step of the system clock counts
//! only once the scheduler has confirmed it. Between two answers the time runs on with the
//! monotonic clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Moment};

use crate::cluster_time::{agree, offset_ms};
use crate::limits::CLUSTER_TIME_DELAY_MAX;

/// System clock whose wall time is corrected by the scheduler.
pub struct ClusterClock {
    pub(crate) system: Arc<dyn Clock>,
    /// Wall time at the start of the monotonic clock; 0 before the first answer.
    wall_at_start_ms: AtomicU64,
    /// Lead of the system clock over the last answer.
    offset_ms: AtomicI64,
    is_skewed: AtomicBool,
}

/// View of a [`ClusterClock`] for deleting data: before the first answer its wall time is 0, at
/// which nothing has expired.
pub struct ConfirmedClock(pub Arc<ClusterClock>);

impl ClusterClock {
    pub(crate) fn new(system: Arc<dyn Clock>) -> Self {
        Self { system, wall_at_start_ms: 0.into(), offset_ms: 0.into(), is_skewed: false.into() }
    }

    /// Handles the time in the answer to a request that was `sent` then; 0 if it has none.
    pub fn on_cluster_time(&self, time_ms: u64, sent: Moment) {
        let now = self.system.now();
        let own_ms = self.system.wall_ms();
        if time_ms == 0 || now.since(sent) > CLUSTER_TIME_DELAY_MAX {
            return;
        }
        let is_skewed = !agree(own_ms, time_ms);
        let wall_ms = if is_skewed { time_ms } else { own_ms };
        self.wall_at_start_ms.store(wall_ms.saturating_sub(millis(now)), Ordering::Relaxed);
        let ahead_ms = offset_ms(own_ms, time_ms);
        self.offset_ms.store(ahead_ms, Ordering::Relaxed);
        match (self.is_skewed.swap(is_skewed, Ordering::Relaxed), is_skewed) {
            (false, true) => tracing::warn!(
                ahead_s = ahead_ms / 1_000,
                "the system clock disagrees with the cluster, and is ignored: check NTP"
            ),
            (true, false) => tracing::info!("the system clock agrees with the cluster again"),
            _ => {}
        }
    }

    /// Returns by how many milliseconds the system clock was ahead of the last answer.
    pub(crate) fn offset_ms(&self) -> i64 {
        self.offset_ms.load(Ordering::Relaxed)
    }

    fn confirmed_ms(&self) -> Option<u64> {
        let at_start_ms = self.wall_at_start_ms.load(Ordering::Relaxed);
        (at_start_ms != 0).then(|| at_start_ms.saturating_add(millis(self.system.now())))
    }
}

impl Clock for ClusterClock {
    fn now(&self) -> Moment {
        self.system.now()
    }

    fn wall_ms(&self) -> u64 {
        self.confirmed_ms().unwrap_or_else(|| self.system.wall_ms())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.system.sleep(duration)
    }
}

impl Clock for ConfirmedClock {
    fn now(&self) -> Moment {
        self.0.now()
    }

    fn wall_ms(&self) -> u64 {
        self.0.confirmed_ms().unwrap_or(0)
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.0.sleep(duration)
    }
}

fn millis(moment: Moment) -> u64 {
    u64::try_from(moment.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use kiva_base::ManualClock;

    use super::*;

    const TIME_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_step_of_the_system_clock_counts_once_the_cluster_confirms_it() {
        let system = Arc::new(ManualClock::default());
        let clock = ClusterClock::new(system.clone());
        system.set_wall_ms(TIME_MS);
        clock.on_cluster_time(TIME_MS + 20, clock.now());
        system.set_wall_ms(TIME_MS + HOUR_MS);
        system.advance(Duration::from_secs(1));
        assert_eq!(clock.wall_ms(), TIME_MS + 1_000);
        clock.on_cluster_time(TIME_MS + 1_000, clock.now());
        assert_eq!((clock.wall_ms(), clock.offset_ms()), (TIME_MS + 1_000, 3_600_000));
        clock.on_cluster_time(TIME_MS + HOUR_MS, clock.now());
        assert_eq!((clock.wall_ms(), clock.offset_ms()), (TIME_MS + HOUR_MS + 1_000, 1_000));
    }

    #[test]
    fn nothing_is_deleted_by_an_unconfirmed_clock() {
        let system = Arc::new(ManualClock::default());
        let clock = Arc::new(ClusterClock::new(system.clone()));
        let confirmed = ConfirmedClock(clock.clone());
        let sent = clock.now();
        clock.on_cluster_time(0, sent);
        system.advance(2 * CLUSTER_TIME_DELAY_MAX);
        system.set_wall_ms(TIME_MS + HOUR_MS);
        clock.on_cluster_time(TIME_MS, sent);
        assert_eq!((clock.wall_ms(), confirmed.wall_ms()), (TIME_MS + HOUR_MS, 0));
        clock.on_cluster_time(TIME_MS, clock.now());
        assert_eq!((clock.wall_ms(), confirmed.wall_ms()), (TIME_MS, TIME_MS));
    }
}
