//! Liveness phase: after the faults, every client must commit within a bound.
//!
//! ```text
//!  faults end
//!  ┼── clients rest, the cluster recovers ──┼── round ──┼── round ──┼── round ──┼
//! ```
//!
//! The clients rest so that the bound measures contention alone, not an election or the locks that
//! a fault has left. Then they all work without pauses. A round ends when each has committed in it;
//! those that have go on competing with the others.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard};
use std::task::{Poll, Waker};
use std::time::Duration;

use kiva_base::IgnorePoison;

/// Progress of the clients of a workload. They report to it, and the runner directs the phase.
pub struct Liveness {
    clients: u64,
    bound: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    is_resting: bool,
    resting: BTreeMap<u64, Waker>,
    /// Clients without a commit in this round, each with its last failure in it.
    waiting: BTreeMap<u64, Option<String>>,
}

impl Liveness {
    /// Requires a commit of each of the first `clients` clients within `bound`.
    pub fn new(clients: u64, bound: Duration) -> Self {
        Self { clients, bound, state: Mutex::default() }
    }

    /// Waits while the clients rest. Each of them calls it before every transaction.
    pub async fn await_turn(&self, client: u64) {
        poll_fn(|context| {
            let mut state = self.lock();
            if !state.is_resting {
                return Poll::Ready(());
            }
            state.resting.insert(client, context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Records an acknowledged commit.
    pub fn on_commit(&self, client: u64) {
        self.lock().waiting.remove(&client);
    }

    /// Records the error of a transaction, for the report of a starving client.
    pub fn on_failure(&self, client: u64, error: &dyn std::fmt::Display) {
        if let Some(last) = self.lock().waiting.get_mut(&client) {
            *last = Some(error.to_string());
        }
    }

    /// Returns the longest duration of a round.
    pub(crate) fn bound(&self) -> Duration {
        self.bound
    }

    /// Makes the clients rest after their current transactions.
    pub(crate) fn begin_rest(&self) {
        self.lock().is_resting = true;
    }

    /// Returns true when no client is in a transaction.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.lock().resting.range(..self.clients).count() as u64 == self.clients
    }

    /// Begins a round, which ends the rest.
    pub(crate) fn begin_round(&self) {
        let mut state = self.lock();
        state.is_resting = false;
        state.waiting = (0..self.clients).map(|client| (client, None)).collect();
        for waker in std::mem::take(&mut state.resting).into_values() {
            waker.wake();
        }
    }

    /// Returns true when every client has committed in this round.
    pub(crate) fn is_round_complete(&self) -> bool {
        self.lock().waiting.is_empty()
    }

    /// Names the clients without a commit in this round, as the trace does.
    pub(crate) fn describe_starving(&self) -> String {
        let describe = |(client, last): (&u64, &Option<String>)| match last {
            Some(error) => format!("c{client} ({error})"),
            None => format!("c{client}"),
        };
        Vec::from_iter(self.lock().waiting.iter().map(describe)).join(", ")
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}
