//! Latches: exclusive access to keys in memory, from the snapshot of a command until its batch is
//! applied.
//!
//! A command that writes based on a read needs exclusive access to its keys. It requests all
//! latches at once, waits in order of arrival, and passes them to its proposal, which releases them
//! when the batch is applied or rejected. A caller that disconnects while waiting leaves the
//! queues; later it has no effect.
//!
//! Latches are taken on hashes of keys. A collision makes two commands wait for each other, which
//! costs time but is still correct. A command over a range takes all latches ([`LatchScope::All`]):
//! it waits for all earlier commands, and all later ones wait for it.
//!
//! There are no deadlocks, because a request joins all its queues in one step: of two overlapping
//! requests, the same one is first in every shared queue.

use std::collections::hash_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::hash::BuildHasher;
use std::mem;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

use kiva_base::EncodedKey;
use kiva_base::map::{self, SeededMap, SeededState};
use kiva_metrics::{SampledGuard, StoreLock};

/// Keys for which a command needs latches.
#[derive(Debug, Clone, Copy)]
pub enum LatchScope<'a> {
    /// Latches of these keys; duplicates count once.
    Keys(&'a [EncodedKey]),
    /// Every key of the store.
    All,
}

/// Latches of one store. Clones share the state.
#[derive(Clone)]
pub struct Latches {
    shared: Arc<Shared>,
}

struct Shared {
    hasher: SeededState,
    /// Single mutex for all queues, so that a request joins them in one step. It is held for a few
    /// map operations and never across an await, so an async mutex would only add cost.
    queues: Mutex<LatchQueues>,
}

/// Invariants:
/// - A ticket is in `waiting` exactly until it gets its latches.
/// - While `exclusive` is set, later tickets for keys are in `deferred` and not in `queues`.
/// - `key_tickets` counts the tickets for keys in `queues`, whether waiting or served.
struct LatchQueues {
    next_ticket: u64,
    /// Tickets by key hash, in order of arrival. The first one is served.
    queues: SeededMap<u64, LatchQueue>,
    /// Waiting tickets, with the number of queues ahead of them and their waker.
    waiting: BTreeMap<u64, LatchWaiter>,
    /// Number of tickets for keys in `queues`.
    key_tickets: usize,
    /// Ticket for all latches that is served, or is served next.
    exclusive: Option<u64>,
    /// Requests that arrived after `exclusive`, in order.
    deferred: VecDeque<(u64, LatchRequest)>,
}

/// Tickets for one key hash. Most requests meet no other, and then nothing is allocated.
struct LatchQueue {
    first: u64,
    others: VecDeque<u64>,
}

struct LatchWaiter {
    /// Queues in which the ticket is not first yet.
    queues_ahead: usize,
    waker: Option<Waker>,
}

#[derive(Clone)]
enum LatchRequest {
    Keys(KeyHashes),
    All,
}

/// Key hashes of a request, sorted and without duplicates.
#[derive(Clone)]
enum KeyHashes {
    /// Single key, the most frequent case.
    One([u64; 1]),
    Many(Arc<[u64]>),
}

impl KeyHashes {
    fn from_keys(keys: &[EncodedKey], hasher: &SeededState) -> Self {
        if let [key] = keys {
            return Self::One([hasher.hash_one(key.as_bytes())]);
        }
        let mut hashes: Vec<u64> = keys.iter().map(|key| hasher.hash_one(key.as_bytes())).collect();
        hashes.sort_unstable();
        // A ticket that is twice in one queue would wait for itself.
        hashes.dedup();
        Self::Many(hashes.into())
    }
}

impl Deref for KeyHashes {
    type Target = [u64];

    fn deref(&self) -> &[u64] {
        match self {
            Self::One(hash) => hash,
            Self::Many(hashes) => hashes,
        }
    }
}

impl Latches {
    /// Creates the latches. `seed` randomizes the hashes and must not be predictable for users.
    pub fn new(seed: u64) -> Self {
        let queues = LatchQueues {
            next_ticket: 0,
            queues: map::with_seed(seed),
            waiting: BTreeMap::new(),
            key_tickets: 0,
            exclusive: None,
            deferred: VecDeque::new(),
        };
        Self {
            shared: Arc::new(Shared { hasher: SeededState::new(seed), queues: Mutex::new(queues) }),
        }
    }

    /// Requests latches. The future is ready once they are acquired. The position in the queues is
    /// taken at once, and dropping the future gives it up.
    pub fn acquire(&self, scope: LatchScope<'_>) -> LatchAcquisition {
        let request = match scope {
            LatchScope::All => LatchRequest::All,
            LatchScope::Keys(keys) => {
                LatchRequest::Keys(KeyHashes::from_keys(keys, &self.shared.hasher))
            }
        };
        let mut queues = self.shared.lock();
        let ticket = queues.next_ticket;
        queues.next_ticket += 1;
        queues.enqueue(ticket, request.clone());
        drop(queues);
        LatchAcquisition {
            guard: Some(LatchGuard { shared: self.shared.clone(), ticket, request }),
        }
    }
}

/// Pending request for latches.
#[must_use = "latches are acquired when the future is awaited"]
pub struct LatchAcquisition {
    guard: Option<LatchGuard>,
}

impl Future for LatchAcquisition {
    type Output = LatchGuard;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<LatchGuard> {
        let guard = self.guard.as_ref().expect("polled again after it was ready");
        let mut queues = guard.shared.lock();
        if let Some(waiting) = queues.waiting.get_mut(&guard.ticket) {
            match &mut waiting.waker {
                Some(waker) => waker.clone_from(context.waker()),
                none => *none = Some(context.waker().clone()),
            }
            return Poll::Pending;
        }
        drop(queues);
        Poll::Ready(self.guard.take().expect("checked above"))
    }
}

/// Acquired latches, released on drop.
#[must_use = "dropping the guard releases the latches"]
pub struct LatchGuard {
    shared: Arc<Shared>,
    ticket: u64,
    request: LatchRequest,
}

impl Drop for LatchGuard {
    fn drop(&mut self) {
        // Woken after the lock is released, which a woken task needs at once.
        let mut woken = Vec::new();
        self.shared.lock().release(self.ticket, &self.request, &mut woken);
        for waker in woken {
            waker.wake();
        }
    }
}

impl Shared {
    fn lock(&self) -> SampledGuard<MutexGuard<'_, LatchQueues>> {
        StoreLock::Latches.sample(self.queues.lock().expect("no panic while the queues are locked"))
    }
}

impl LatchQueues {
    fn enqueue(&mut self, ticket: u64, request: LatchRequest) {
        // Even a request for free keys waits, or a stream of them would starve the request for all.
        if self.exclusive.is_some() {
            self.waiting.insert(ticket, LatchWaiter { queues_ahead: 1, waker: None });
            self.deferred.push_back((ticket, request));
            return;
        }
        let queues_ahead = match request {
            LatchRequest::Keys(hashes) => self.join_queues(ticket, &hashes),
            LatchRequest::All => {
                self.exclusive = Some(ticket);
                usize::from(self.key_tickets > 0)
            }
        };
        if queues_ahead > 0 {
            self.waiting.insert(ticket, LatchWaiter { queues_ahead, waker: None });
        }
    }

    /// Joins the queues of these hashes. Returns the number of queues with earlier tickets.
    fn join_queues(&mut self, ticket: u64, hashes: &[u64]) -> usize {
        self.key_tickets += 1;
        let mut queues_ahead = 0;
        for &hash in hashes {
            match self.queues.entry(hash) {
                Entry::Vacant(free) => {
                    free.insert(LatchQueue { first: ticket, others: VecDeque::new() });
                }
                Entry::Occupied(taken) => {
                    taken.into_mut().others.push_back(ticket);
                    queues_ahead += 1;
                }
            }
        }
        queues_ahead
    }

    fn release(&mut self, ticket: u64, request: &LatchRequest, woken: &mut Vec<Waker>) {
        let waited = self.waiting.remove(&ticket).is_some();
        // A deferred ticket that is given up is in no queue.
        if waited
            && let Some(position) =
                self.deferred.iter().position(|(deferred, _)| *deferred == ticket)
        {
            self.deferred.remove(position);
            return;
        }
        match request {
            LatchRequest::All => {
                self.exclusive = None;
                self.enqueue_deferred(woken);
            }
            LatchRequest::Keys(hashes) => {
                for &hash in hashes.iter() {
                    self.leave_queue(ticket, hash, woken);
                }
                self.key_tickets -= 1;
                if self.key_tickets == 0
                    && let Some(all) = self.exclusive
                {
                    self.on_first_in_queue(all, woken);
                }
            }
        }
    }

    fn leave_queue(&mut self, ticket: u64, hash: u64, woken: &mut Vec<Waker>) {
        let queue = self.queues.get_mut(&hash).expect("a ticket is in all its queues");
        // Its caller has left while it waited, which lets nobody else advance.
        if queue.first != ticket {
            let position = queue.others.iter().position(|&other| other == ticket);
            queue.others.remove(position.expect("a ticket is in all its queues"));
            return;
        }
        match queue.others.pop_front() {
            Some(next) => {
                queue.first = next;
                self.on_first_in_queue(next, woken);
            }
            None => {
                self.queues.remove(&hash);
            }
        }
    }

    /// Called when `ticket` becomes the first in one more queue.
    fn on_first_in_queue(&mut self, ticket: u64, woken: &mut Vec<Waker>) {
        let Some(waiting) = self.waiting.get_mut(&ticket) else {
            return;
        };
        waiting.queues_ahead -= 1;
        if waiting.queues_ahead == 0 {
            let waker = self.waiting.remove(&ticket).and_then(|waiting| waiting.waker);
            woken.extend(waker);
        }
    }

    /// Adds the deferred requests to the queues, up to the next one for all latches.
    fn enqueue_deferred(&mut self, woken: &mut Vec<Waker>) {
        for (ticket, request) in mem::take(&mut self.deferred) {
            if self.exclusive.is_some() {
                self.deferred.push_back((ticket, request));
                continue;
            }
            let queues_ahead = match request {
                LatchRequest::Keys(hashes) => self.join_queues(ticket, &hashes),
                LatchRequest::All => {
                    self.exclusive = Some(ticket);
                    usize::from(self.key_tickets > 0)
                }
            };
            let waiting = self.waiting.get_mut(&ticket).expect("deferred tickets are waiting");
            waiting.queues_ahead = queues_ahead;
            if queues_ahead == 0 {
                let waker = self.waiting.remove(&ticket).and_then(|waiting| waiting.waker);
                woken.extend(waker);
            }
        }
    }
}

#[cfg(test)]
mod tests;
