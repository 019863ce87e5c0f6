//! Detection of deadlocks: cycles among waiting transactions.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use crate::error::WaitFor;
use crate::key::Key;
use crate::timestamp::Timestamp;

/// Wait outside the queue of a lock, which counts only in a cycle through a reservation. In the
/// wait-for graph a reservation goes by its age, and these edges have no key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReservationWait {
    /// A claim holds back a writer. A cycle is broken here, and nobody fails: the writer passes.
    Claim,
    /// A reservation waits for an older one or for its transaction, or a client polls for a lock.
    Turn,
}

impl ReservationWait {
    /// Returns the kind of an edge; `None` for the wait for a lock.
    pub fn of(edge: &WaitFor) -> Option<Self> {
        [Self::Claim, Self::Turn]
            .into_iter()
            .find(|it| edge.key.0.is_empty() && edge.tag == it.tag())
    }

    /// Creates an edge of this kind.
    pub fn edge(self, txn: Timestamp, holder: Timestamp) -> WaitFor {
        WaitFor { txn, holder, key: Key::default(), tag: self.tag() }
    }

    /// Returns the tag of its edges.
    pub fn tag(self) -> Bytes {
        Bytes::from_static(match self {
            Self::Claim => b"kiva/claim",
            Self::Turn => b"kiva/turn",
        })
    }
}

/// Finds the cycle that the new wait `own` would close: the waits from its lock holder back to its
/// own transaction, with `own` last. `waits_of` returns the waits of a transaction.
pub fn find_cycle(
    own: &WaitFor,
    mut waits_of: impl FnMut(Timestamp) -> Vec<WaitFor>,
) -> Option<Vec<WaitFor>> {
    // Waits in breadth-first order, each with the position of the one before. Every transaction is
    // visited once.
    let mut steps: Vec<(WaitFor, Option<usize>)> = Vec::new();
    let mut seen = BTreeSet::from([own.holder]);
    let mut front = VecDeque::from([(own.holder, None)]);
    while let Some((waiter, before)) = front.pop_front() {
        for step in waits_of(waiter) {
            let holder = step.holder;
            steps.push((step, before));
            let last = steps.len() - 1;
            if holder == own.txn {
                let mut cycle = path(&steps, last);
                cycle.push(own.clone());
                return Some(cycle);
            }
            if seen.insert(holder) {
                front.push_back((holder, Some(last)));
            }
        }
    }
    None
}

/// Waits on the path to `last`, in order.
fn path(steps: &[(WaitFor, Option<usize>)], last: usize) -> Vec<WaitFor> {
    let mut path = Vec::new();
    let mut at = Some(last);
    while let Some(position) = at {
        let (step, before) = &steps[position];
        path.push(step.clone());
        at = *before;
    }
    path.reverse();
    path
}
