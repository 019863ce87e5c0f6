//! Times of successful operations, to measure interruptions.
#![expect(clippy::disallowed_methods, reason = "measures real time")]

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use kiva_base::Moment;

/// Times of successful operations.
pub(crate) struct SuccessTimes {
    started: Instant,
    /// By client, in ascending order.
    successes: Mutex<BTreeMap<u64, Vec<Moment>>>,
}

/// Longest times without a success.
#[derive(Clone, Copy)]
pub(crate) struct Gaps {
    /// Of all clients together.
    pub(crate) all: Duration,
    /// Of the client that is affected most.
    pub(crate) slowest: Duration,
}

impl Default for SuccessTimes {
    fn default() -> Self {
        Self { started: Instant::now(), successes: Mutex::default() }
    }
}

impl SuccessTimes {
    /// Adds a client, which has had no success yet.
    pub(crate) fn add_client(&self, client: u64) {
        self.successes().insert(client, Vec::new());
    }

    /// Returns the time since the start.
    pub(crate) fn now(&self) -> Moment {
        Moment::after_start(self.started.elapsed())
    }

    /// Records a success of a client.
    pub(crate) fn record(&self, client: u64) {
        let now = self.now();
        self.successes().entry(client).or_default().push(now);
    }

    /// True if every client has had `count` successes after `since`.
    pub(crate) fn all_succeeded(&self, since: Moment, count: usize) -> bool {
        self.successes().values().all(|times| after(times, since).len() >= count)
    }

    /// Returns the longest times between two successes, of which the second is after `since`.
    pub(crate) fn gaps(&self, since: Moment) -> Gaps {
        let successes = self.successes();
        let mut all = Vec::from_iter(successes.values().flatten().copied());
        all.sort();
        let slowest = successes.values().map(|times| longest_gap(times, since)).max();
        Gaps { all: longest_gap(&all, since), slowest: slowest.unwrap_or_default() }
    }

    /// Returns the longest time without a success of a client between `since` and now. Unlike a
    /// gap, it also counts if the client has not resumed.
    pub(crate) fn pause(&self, client: u64, since: Moment) -> Duration {
        let successes = self.successes();
        let times = [&[since], after(&successes[&client], since), &[self.now()]].concat();
        longest_gap(&times, since)
    }

    fn successes(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Moment>>> {
        self.successes.lock().expect("no panic while the lock is held")
    }
}

fn after(times: &[Moment], since: Moment) -> &[Moment] {
    &times[times.partition_point(|at| *at <= since)..]
}

fn longest_gap(times: &[Moment], since: Moment) -> Duration {
    let pairs = times.windows(2).filter(|pair| pair[1] > since);
    pairs.map(|pair| pair[1].since(pair[0])).max().unwrap_or_default()
}
