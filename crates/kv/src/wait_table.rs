//! Wait table: the queues for locks and [reservations], and their wait-for graph.
//!
//! A pessimistic transaction that meets a lock waits in the queue of the key. When the lock is
//! released, the first waiter is woken and tries again, then the next one. There is no polling, and
//! a release wakes a single waiter.
//!
//! **Fairness.** Waiters are ordered by their start timestamps, so a request that times out and
//! comes again has its place back. No younger transaction overtakes a woken waiter.
//!
//! Unless its request is [forced](kiva_txn::PessimisticLock::is_forced), a woken waiter mostly gets
//! a write conflict, and its client requests the lock again at a newer timestamp. The key is kept
//! for it meanwhile ([`WaitHandle::keep_turn`]). If it does not return, all waiters may try.
//!
//! **Shared locks** are waited for until the last holder has gone. New shared requests queue behind
//! a waiting exclusive one, which might starve otherwise.
//!
//! **No missed wakeups.** A waiter joins the queue while it still holds the latch under which it
//! saw the lock. The release needs the same latch, so it comes later. A first waiter that leaves,
//! for whatever reason, wakes the next.
//!
//! **Deadlocks.** Waiters and holders form a wait-for graph. A request that would close a cycle is
//! rejected with that cycle. Cycles across stores or through reservations are found by the
//! scheduler, and broken here ([`WaitTable::break_deadlock`]).

mod polls;
pub(crate) mod reservations;
mod turns;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Poll, Waker};

use bytes::Bytes;
use kiva_base::clock::with_timeout;
use kiva_base::deadlock::ReservationWait;
use kiva_base::error::{Deadlock, WaitFor};
use kiva_base::{
    Clock, EncodedKey, IgnorePoison, Key, KeyRange, LockInfo, Moment, RegionId, Timestamp, deadlock,
};
use kiva_engine::{Cf, Op, ops_of};
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::lock::Lock;

use self::polls::LockPolls;
use self::reservations::Reservations;
use crate::limits::{LOCK_TURN, LOCK_WAIT_MAX};

/// Wait queues of one store. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct WaitTable {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Mostly false, which saves writers taking the mutex.
    has_reservations: AtomicBool,
    state: Mutex<State>,
}

/// Invariant: `waiting_txns` has an entry for a waiter exactly while the waiter is in the queue of
/// that key.
#[derive(Default)]
struct State {
    next_ticket: u64,
    /// Queues by stored key, or by the name of a reservation. Empty queues are removed.
    queues: BTreeMap<Bytes, WaitQueue>,
    /// Stored key of each wait, by transaction and ticket.
    waiting_txns: BTreeMap<(Timestamp, u64), Bytes>,
    /// Free keys that are kept for a former waiter, with the end of that time. An entry stays
    /// beyond it until the key is locked, so that the other waiters do not each get a turn.
    turns: BTreeMap<Bytes, (Timestamp, Moment)>,
    reservations: Reservations,
    polls: LockPolls,
}

/// Reason for which a request must leave a free key to an older transaction.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OlderWaiter {
    pub(crate) key: Key,
    /// Transactions that get the lock first, as far as that is certain.
    pub(crate) holders: Vec<Timestamp>,
    /// Time at which the request has to look again, if no release will wake it.
    pub(crate) until: Option<Moment>,
}

struct WaitQueue {
    /// `None` for a reservation, which also has no key.
    region: Option<RegionId>,
    key: Key,
    /// Last known holders of the lock.
    holders: Vec<Timestamp>,
    /// Time at which a new holder was seen.
    holder_changed_at: Option<Moment>,
    waiters: VecDeque<LockWaiter>,
}

#[derive(Default)]
struct LockWaiter {
    txn: Timestamp,
    ticket: u64,
    is_shared: bool,
    tag: Bytes,
    is_woken: bool,
    /// Time at which it looks again without being woken, once it has begun to sleep.
    sleeps_until: Option<Moment>,
    /// Deadlock that ends the wait.
    deadlock: Option<Deadlock>,
    waker: Option<Waker>,
}

impl WaitQueue {
    fn waiter(&mut self, ticket: u64) -> &mut LockWaiter {
        let own = self.waiters.iter_mut().find(|waiter| waiter.ticket == ticket);
        own.expect("a waiter is in its queue")
    }
}

impl LockWaiter {
    #[must_use]
    fn wake(&mut self) -> Option<Waker> {
        self.is_woken = true;
        self.waker.take()
    }
}

/// Request to wait for a lock.
pub(crate) struct LockWaitRequest {
    pub(crate) txn: Timestamp,
    /// Set if the request is for a shared lock.
    pub(crate) is_shared: bool,
    /// Resource group tag of the statement.
    pub(crate) tag: Bytes,
    pub(crate) region: RegionId,
    pub(crate) key: Key,
    /// Current holders of the lock, or waiters that get it first.
    pub(crate) holders: Vec<Timestamp>,
    pub(crate) now: Moment,
}

/// Position in a wait queue. Dropping it leaves the queue, and wakes the next waiter for a lock
/// if this one was the first, or was woken.
pub(crate) struct WaitHandle {
    queues: WaitTable,
    txn: Timestamp,
    ticket: u64,
    stored: Bytes,
}

impl WaitTable {
    /// Joins the queue of a lock, or keeps the position of `handle` if it is in that queue. The
    /// caller holds the latch under which the lock was seen.
    pub(crate) fn enqueue(
        &self,
        handle: Option<WaitHandle>,
        request: LockWaitRequest,
    ) -> Result<WaitHandle, Deadlock> {
        let LockWaitRequest { txn, is_shared, tag, region, key, holders, now } = request;
        let stored = key.encode().0;
        // A position in another queue is dropped here, before the mutex is taken.
        let handle = handle.filter(|handle| handle.stored == stored);
        let mut state = self.state();
        // A woken waiter of this key may have the lock by now. If not, it searches when it returns.
        let is_current = |wait: &WaitFor| wait.key != key || !state.is_woken(&stored, wait.txn);
        let cycle = holders.iter().find_map(|&holder| {
            let own = WaitFor { txn, holder, key: key.clone(), tag: tag.clone() };
            deadlock::find_cycle(&own, |txn| state.lock_waits_of(txn).filter(is_current).collect())
        });
        if let Some(cycle) = cycle {
            drop(state);
            return Err(Deadlock::of(cycle));
        }
        let region = Some(region);
        let queue = state.queues.entry(stored.clone()).or_insert_with(|| WaitQueue {
            region,
            key,
            holders: holders.clone(),
            holder_changed_at: None,
            waiters: VecDeque::new(),
        });
        queue.region = region;
        let has_new_holder = queue.holders != holders;
        queue.holders = holders;
        if has_new_holder {
            queue.holder_changed_at = Some(now);
        }
        let handle = if let Some(handle) = handle {
            queue.waiter(handle.ticket).is_woken = false;
            handle
        } else {
            let waiter = LockWaiter { txn, is_shared, tag, ..LockWaiter::default() };
            self.join(&mut state, stored.clone(), waiter)
        };
        // Waiters of this queue now wait for the new holder, which may have closed a cycle.
        let woken = if has_new_holder { state.wake_deadlocked(&stored) } else { Vec::new() };
        drop(state);
        for waker in woken {
            waker.wake();
        }
        Ok(handle)
    }

    /// Returns those of these keys that another waiter must lock first, with the transactions to
    /// wait for. The keys are free or shared. They are only computed if there are waiters.
    pub(crate) fn blocking_waiters(
        &self,
        txn: Timestamp,
        is_shared: bool,
        keys: impl FnOnce() -> Vec<EncodedKey>,
    ) -> Vec<OlderWaiter> {
        let state = self.state();
        if state.queues.is_empty() {
            return Vec::new();
        }
        let blocking_waiter = |key: &EncodedKey| {
            let queue = state.queues.get(key.as_bytes())?;
            let first = queue.waiters.front()?;
            if first.txn >= txn {
                return None;
            }
            let wait = |holders| OlderWaiter { key: queue.key.clone(), holders, until: None };
            if first.is_woken {
                return Some(wait(vec![first.txn]));
            }
            (is_shared && !first.is_shared).then(|| wait(queue.holders.clone()))
        };
        keys().iter().filter_map(blocking_waiter).collect()
    }

    /// Returns those of these keys that are kept for an older transaction.
    pub(crate) fn kept_keys<'k>(
        &self,
        txn: Timestamp,
        keys: impl Iterator<Item = &'k Key>,
        now: Moment,
    ) -> Vec<OlderWaiter> {
        let state = self.state();
        if state.turns.is_empty() {
            return Vec::new();
        }
        let kept = keys.filter_map(|key| {
            let &(owner, until) = state.turns.get(key.encode().as_bytes())?;
            // The owner may never return, so this wait is no edge of a deadlock.
            let wait = || OlderWaiter { key: key.clone(), holders: Vec::new(), until: Some(until) };
            (owner < txn && now < until).then(wait)
        });
        kept.collect()
    }

    /// Notes that these keys are being locked, and so are kept for nobody.
    pub(crate) fn end_turns<'k>(&self, keys: impl Iterator<Item = &'k Key>) {
        let mut state = self.state();
        if state.turns.is_empty() {
            return;
        }
        for key in keys {
            state.turns.remove(key.encode().as_bytes());
        }
    }

    /// Wakes the waiters of locks that an applied batch has released.
    pub(crate) fn apply(&self, batch: &Bytes) {
        let mut state = self.state();
        if state.queues.is_empty() {
            return;
        }
        let mut woken = Vec::new();
        // The batch was validated before it was applied.
        for op in ops_of(batch).map_while(Result::ok) {
            match op {
                Op::Delete { cf: Cf::Lock, key } => woken.extend(state.wake_first(key)),
                Op::Put { cf: Cf::Lock, key, value } => {
                    woken.extend(state.on_lock_written(key, value))
                }
                Op::DeleteRange { cf: Cf::Lock, start, end } => {
                    woken.extend(state.wake_range(start, end))
                }
                _ => {}
            }
        }
        drop(state);
        for waker in woken {
            waker.wake();
        }
    }

    /// Wakes the waiters of an encoded range whose locks have gone without a log entry.
    pub(crate) fn on_range_destroyed(&self, range: &KeyRange) {
        let woken = self.state().wake_range(range.start(), range.end());
        for waker in woken {
            waker.wake();
        }
    }

    /// Wakes all waiters of a region that is no longer led here. They retry and get the routing
    /// error.
    pub(crate) fn on_leadership_lost(&self, region: RegionId) {
        let woken = self.state().wake_region(region);
        for waker in woken {
            waker.wake();
        }
    }

    /// Notes that a lock has refused a request of `txn`.
    pub(crate) fn on_refused(&self, txn: Timestamp, lock: &LockInfo, now: Moment) {
        let polls = &mut self.state().polls;
        for holder in lock.holders() {
            polls.on_refused(txn, holder, now);
        }
    }

    /// Returns the wait-for graph: first the waits for locks, each kind by age.
    pub(crate) fn all(&self, now: Moment) -> Vec<WaitFor> {
        let mut all = self.update(now, |state| {
            let polls = state.polls.edges(now);
            let txns: BTreeSet<_> = state.waiting_txns.keys().map(|(txn, _)| *txn).collect();
            let waits = txns.into_iter().flat_map(|txn| state.waits_of(txn));
            Vec::from_iter(state.reservations.edges().chain(polls).chain(waits))
        });
        all.sort_by_key(|wait| ReservationWait::of(wait).is_some());
        all
    }

    /// Returns the first transaction of each queue in which all sleep until they are woken, with
    /// the stored key of its lock; `None` for a reservation that has ended.
    pub(crate) fn sleepers(&self, now: Moment) -> Vec<(Timestamp, Option<EncodedKey>)> {
        let state = self.state();
        let sleeps = |it: &LockWaiter| !it.is_woken && it.sleeps_until > Some(now + LOCK_TURN);
        let asleep = state.queues.iter().filter(|(_, queue)| queue.waiters.iter().all(sleeps));
        let first = |(stored, queue): (&Bytes, &WaitQueue)| {
            let key = queue.region.map(|_| EncodedKey(stored.clone()));
            let is_reserved = key.is_none() && state.reservations.contains(queue.holders[0]);
            Some((queue.waiters.front()?.txn, key)).filter(|_| !is_reserved)
        };
        asleep.filter_map(first).collect()
    }

    /// Ends the last wait of a deadlock, if it still exists.
    pub(crate) fn break_deadlock(&self, cycle: Vec<WaitFor>) {
        let Some(own) = cycle.last().cloned() else { return };
        if ReservationWait::of(&own).is_some() {
            return self.exempt(own.holder, own.txn);
        }
        let mut state = self.state();
        let queue = state.queues.get_mut(own.key.encode().as_bytes());
        // The cycle was found from reports, and may be gone. Then nobody has to fail.
        let Some(queue) = queue.filter(|queue| queue.holders.contains(&own.holder)) else { return };
        let Some(waiter) = queue.waiters.iter_mut().find(|it| it.txn == own.txn) else { return };
        waiter.deadlock = Some(Deadlock::of(cycle));
        let waker = waiter.wake();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Puts a waiter into an existing queue, by its age.
    fn join(&self, state: &mut State, stored: Bytes, waiter: LockWaiter) -> WaitHandle {
        let txn = waiter.txn;
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        let waiters =
            &mut state.queues.get_mut(&stored).expect("the caller has created it").waiters;
        waiters
            .insert(waiters.partition_point(|it| it.txn <= txn), LockWaiter { ticket, ..waiter });
        state.waiting_txns.insert((txn, ticket), stored.clone());
        WaitHandle { queues: self.clone(), txn, ticket, stored }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.shared.state.lock().ignore_poison()
    }
}

impl State {
    fn waiter(&mut self, handle: &WaitHandle) -> &mut LockWaiter {
        self.queues.get_mut(&handle.stored).expect("a waiter is in its queue").waiter(handle.ticket)
    }

    fn is_woken(&self, stored: &Bytes, txn: Timestamp) -> bool {
        self.queues[stored].waiters.iter().any(|waiter| waiter.txn == txn && waiter.is_woken)
    }

    fn wake_first(&mut self, key: &[u8]) -> Option<Waker> {
        self.queues.get_mut(key)?.waiters.front_mut()?.wake()
    }

    /// Handles a written lock. If it is shared its holders may have changed: this wakes a first
    /// waiter that also wants to share it, or that is now the only holder.
    fn on_lock_written(&mut self, key: &[u8], record: &[u8]) -> Option<Waker> {
        let queue = self.queues.get_mut(key)?;
        let lock = Lock::decode(&Bytes::copy_from_slice(record)).ok()?;
        lock.shared_with.as_ref()?;
        queue.holders = lock.all().map(|lock| lock.start_ts).collect();
        let holders = &queue.holders;
        let is_next = |waiter: &&mut LockWaiter| waiter.is_shared || *holders == [waiter.txn];
        queue.waiters.front_mut().filter(is_next)?.wake()
    }

    /// Goes by keys, since a split may have moved a queue's key to another region.
    fn wake_range(&mut self, start: &[u8], end: &[u8]) -> Vec<Waker> {
        let is_inside = |key: &[u8]| key >= start && (end.is_empty() || key < end);
        let queues =
            self.queues.iter_mut().filter(|(key, it)| it.region.is_some() && is_inside(key));
        queues.flat_map(|(_, queue)| &mut queue.waiters).filter_map(LockWaiter::wake).collect()
    }

    fn wake_region(&mut self, region: RegionId) -> Vec<Waker> {
        let queues = self.queues.values_mut().filter(|queue| queue.region == Some(region));
        queues.flat_map(|queue| &mut queue.waiters).filter_map(LockWaiter::wake).collect()
    }

    /// Wakes the waiters of this queue on which the new holder depends. They retry and are rejected
    /// as deadlocks.
    fn wake_deadlocked(&mut self, stored: &Bytes) -> Vec<Waker> {
        let mut reached: BTreeSet<_> = self.queues[stored].holders.iter().copied().collect();
        let mut frontier: Vec<Timestamp> = reached.iter().copied().collect();
        while let Some(txn) = frontier.pop() {
            for WaitFor { holder, .. } in self.lock_waits_of(txn) {
                if reached.insert(holder) {
                    frontier.push(holder);
                }
            }
        }
        let queue = self.queues.get_mut(stored).expect("a waiter has just joined");
        let deadlocked = queue.waiters.iter_mut().filter(|waiter| reached.contains(&waiter.txn));
        deadlocked.filter_map(LockWaiter::wake).collect()
    }

    fn lock_waits_of(&self, txn: Timestamp) -> impl Iterator<Item = WaitFor> {
        self.waits_of(txn).filter(|wait| ReservationWait::of(wait).is_none())
    }

    /// Returns the waits of a transaction.
    fn waits_of(&self, txn: Timestamp) -> impl Iterator<Item = WaitFor> {
        self.waiting_txns.range((txn, 0)..=(txn, u64::MAX)).flat_map(
            move |((_, ticket), stored)| {
                let queue = &self.queues[stored];
                let own = queue.waiters.iter().find(|waiter| waiter.ticket == *ticket);
                let tag = own.map(|own| own.tag.clone()).unwrap_or_default();
                // A transaction that shares the lock waits for the other holders only.
                let holders = queue.holders.iter().filter(move |holder| **holder != txn);
                holders.map(move |&holder| WaitFor {
                    txn,
                    holder,
                    key: queue.key.clone(),
                    tag: tag.clone(),
                })
            },
        )
    }
}

impl WaitHandle {
    /// Completes when the lock is released and earlier waiters have tried.
    async fn woken(&self) {
        poll_fn(|context| {
            let mut state = self.queues.state();
            let own = state.waiter(self);
            if own.is_woken {
                return Poll::Ready(());
            }
            own.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    /// Waits to be woken. Returns false if that has not happened by `until`.
    pub(crate) async fn woken_before(&self, clock: &dyn Clock, until: Moment) -> bool {
        self.queues.state().waiter(self).sleeps_until = Some(until);
        with_timeout(clock, until.since(clock.now()), self.woken()).await.is_some()
    }

    /// Keeps the key for this waiter while its client requests the lock again.
    pub(crate) fn keep_turn(&self, now: Moment) {
        let turns = &mut self.queues.state().turns;
        turns.retain(|_, (_, until)| now < *until + LOCK_WAIT_MAX);
        turns.entry(self.stored.clone()).or_insert((self.txn, now + LOCK_TURN));
    }

    /// Returns the time at which the lock last changed hands during this wait.
    pub(crate) fn holder_changed_at(&self) -> Option<Moment> {
        self.queues.state().queues.get(&self.stored)?.holder_changed_at
    }

    /// Returns the deadlock that ended the wait, if any.
    pub(crate) fn take_deadlock(&self) -> Option<Deadlock> {
        self.queues.state().queues.get_mut(&self.stored)?.waiter(self.ticket).deadlock.take()
    }
}

impl Drop for WaitHandle {
    fn drop(&mut self) {
        let mut state = self.queues.state();
        state.waiting_txns.remove(&(self.txn, self.ticket));
        let queue = state.queues.get_mut(&self.stored).expect("a waiter is in its queue");
        let position = queue.waiters.iter().position(|waiter| waiter.ticket == self.ticket);
        let position = position.expect("a waiter is in its queue");
        let own = queue.waiters.remove(position);
        // Only the first waiter is sure to learn that the key is free, by a release or a timer.
        let was_first = position == 0 && !flaw::has(TxnFlaw::TimerPassesNoWakeupOn);
        let mut next = None;
        if queue.waiters.is_empty() {
            state.queues.remove(&self.stored);
        } else if queue.region.is_some() && (was_first || own.is_some_and(|own| own.is_woken)) {
            next = queue.waiters.front_mut().and_then(LockWaiter::wake);
        }
        drop(state);
        if let Some(next) = next {
            next.wake();
        }
    }
}

#[cfg(test)]
mod tests;
