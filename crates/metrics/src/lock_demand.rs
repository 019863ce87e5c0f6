//! Demand on the locks that all loops and connections of a store share.
//!
//! A lock that is held for 2 % of a request's CPU time limits the store to 50 cores. Holds are
//! sampled, and measured in CPU time of their thread, which preemption does not distort. Waits for
//! the disk are therefore left out.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicI64, Ordering};

use rustix::time::{ClockId, clock_gettime};

use crate::MetricsText;

/// Holds per sample, which costs three system calls. A prime, so that it follows no pattern.
const SAMPLE_INTERVAL: u8 = 251;

/// Labels, in the order of [`StoreLock`].
const NAMES: [&str; 6] =
    ["log", "latches", "flow_control", "leader_regions", "async_commits", "recent_commits"];

/// Sampled nanoseconds by lock, for the whole process.
static HELD_NS: [AtomicI64; NAMES.len()] = [const { AtomicI64::new(0) }; NAMES.len()];

thread_local! {
    /// Holds since the last sample, by lock.
    static HOLDS: [Cell<u8>; NAMES.len()] = const { [const { Cell::new(0) }; NAMES.len()] };
}

/// Store-wide lock on the path of requests.
#[derive(Clone, Copy)]
pub enum StoreLock {
    /// Writer of the Raft log.
    Log,
    /// Queues of the latches.
    Latches,
    /// Write throttle.
    FlowControl,
    /// Regions of the concurrency manager.
    LeaderRegions,
    /// Async commits in flight.
    AsyncCommits,
    /// Index of the change feed.
    RecentCommits,
}

/// Guard of a lock, whose hold may be a sample.
pub struct SampledGuard<G> {
    guard: G,
    sample: Option<(StoreLock, i64)>,
}

impl StoreLock {
    /// Counts the time until `guard` is dropped.
    #[inline]
    pub fn sample<G>(self, guard: G) -> SampledGuard<G> {
        let is_sample = HOLDS.with(|holds| {
            let holds = &holds[self as usize];
            holds.set((holds.get() + 1) % SAMPLE_INTERVAL);
            holds.get() == 0
        });
        SampledGuard { guard, sample: is_sample.then(|| (self, start_ns())) }
    }

    /// Writes the estimated time for which each lock was held.
    pub fn write_metrics(out: &mut MetricsText) {
        let mut family =
            out.counter("kiva_mutex_held_seconds_total", "CPU time under store-wide locks.");
        for (name, held) in NAMES.iter().zip(&HELD_NS) {
            let seconds = held.load(Ordering::Relaxed) as f64 / 1e9;
            family.sample(&[("mutex", name)], seconds * f64::from(SAMPLE_INTERVAL));
        }
    }
}

/// Returns the start of a sample, later by what one reading of the clock costs.
fn start_ns() -> i64 {
    let first = thread_cpu_ns();
    let second = thread_cpu_ns();
    second + (second - first)
}

fn thread_cpu_ns() -> i64 {
    let now = clock_gettime(ClockId::ThreadCPUTime);
    now.tv_sec * 1_000_000_000 + now.tv_nsec
}

impl<G> Drop for SampledGuard<G> {
    fn drop(&mut self) {
        if let Some((lock, start)) = self.sample {
            HELD_NS[lock as usize].fetch_add((thread_cpu_ns() - start).max(0), Ordering::Relaxed);
        }
    }
}

impl<G: Deref> Deref for SampledGuard<G> {
    type Target = G::Target;

    fn deref(&self) -> &G::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for SampledGuard<G> {
    fn deref_mut(&mut self) -> &mut G::Target {
        &mut self.guard
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_is_charged_to_its_own_lock() {
        for _ in 1..SAMPLE_INTERVAL {
            assert!(
                [StoreLock::Log, StoreLock::Latches]
                    .iter()
                    .all(|it| it.sample(()).sample.is_none())
            );
        }
        let guard = StoreLock::Latches.sample(());
        while thread_cpu_ns() <= guard.sample.unwrap().1 {}
        drop(guard);
        let charged = NAMES.iter().zip(&HELD_NS).filter(|it| it.1.load(Ordering::Relaxed) > 0);
        assert_eq!(Vec::from_iter(charged.map(|it| *it.0)), ["latches"]);
    }
}
