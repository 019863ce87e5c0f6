//! Waits for [reservations](super::reservations): of rivals for their turn, and of writers for the
//! end of a claim. Both are in one queue for each reservation, and all are woken together.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::deadlock::ReservationWait;
use kiva_base::{Key, KeyRange, Moment, Timestamp};

use super::reservations::{Footprint, RivalReservation, Turn};
use super::{LockWaiter, State, WaitHandle, WaitQueue, WaitTable};

/// Place in the queue of a reservation.
pub(crate) struct ReservationPlace {
    pub(crate) handle: WaitHandle,
    pub(crate) rival: RivalReservation,
}

impl WaitTable {
    /// Returns false if there is no reservation, without taking the mutex.
    pub(crate) fn has_reservations(&self) -> bool {
        self.shared.has_reservations.load(Ordering::Relaxed)
    }

    /// Adds or updates a reservation. If it is granted, it lasts for `hold`.
    pub(crate) fn reserve(
        &self,
        age: Timestamp,
        footprint: &Arc<Footprint>,
        hold: Duration,
        now: Moment,
    ) -> Turn<ReservationPlace> {
        self.update(now, |state| match state.reservations.queue(age, footprint, hold, now) {
            Turn::Granted => Turn::Granted,
            Turn::Declined => Turn::Declined,
            Turn::Behind(rival) => {
                Turn::Behind(self.join_rival(state, age, ReservationWait::Turn, rival))
            }
        })
    }

    /// Holds back the writers that start after the attempt of `start_ts`.
    pub(crate) fn claim(&self, age: Timestamp, start_ts: Timestamp, hold: Duration, now: Moment) {
        self.update(now, |state| state.reservations.claim(age, start_ts, hold, now));
    }

    /// Removes a reservation, if it exists.
    pub(crate) fn release(&self, age: Timestamp, now: Moment) {
        self.update(now, |state| state.reservations.release(age));
    }

    /// Returns the number of older reservations. It falls while the queue moves.
    pub(crate) fn older_than(&self, age: Timestamp) -> usize {
        self.state().reservations.older_than(age)
    }

    /// Joins the queue of a claim that holds back a write of `txn`, and returns the key concerned.
    pub(crate) fn queue_for_claim<'k>(
        &self,
        txn: Timestamp,
        keys: &'k [Key],
        now: Moment,
    ) -> Option<(ReservationPlace, &'k Key)> {
        self.update(now, |state| {
            let (rival, key) = state.reservations.blocking_claim(txn, keys)?;
            Some((self.join_rival(state, txn, ReservationWait::Claim, rival), key))
        })
    }

    /// Returns a range with this key in which a claim holds back the writes of `txn`.
    pub(crate) fn claimed_range(&self, txn: Timestamp, key: &Key, now: Moment) -> Option<KeyRange> {
        let find = |state: &mut State| state.reservations.claimed_range(txn, key).cloned();
        self.has_reservations().then(|| self.update(now, find)).flatten()
    }

    /// Lets a transaction pass the claim of `age`.
    pub(crate) fn exempt(&self, age: Timestamp, txn: Timestamp) {
        let mut state = self.state();
        state.reservations.exempt(age, txn);
        let own = state.waiters_for(age).filter(|waiter| waiter.txn == txn);
        let woken = Vec::from_iter(own.filter_map(LockWaiter::wake));
        drop(state);
        for waker in woken {
            waker.wake();
        }
    }

    /// Removes expired reservations, makes a change, and wakes those whom it may let pass.
    pub(super) fn update<T>(&self, now: Moment, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        state.reservations.remove_expired(now);
        let result = change(&mut state);
        self.shared.has_reservations.store(!state.reservations.is_empty(), Ordering::Relaxed);
        let mut woken = Vec::new();
        while let Some(age) = state.reservations.relaxed.pop() {
            woken.extend(state.waiters_for(age).filter_map(LockWaiter::wake));
        }
        drop(state);
        for waker in woken {
            waker.wake();
        }
        result
    }

    fn join_rival(
        &self,
        state: &mut State,
        txn: Timestamp,
        kind: ReservationWait,
        rival: RivalReservation,
    ) -> ReservationPlace {
        let name = Bytes::copy_from_slice(&queue_name(rival.age));
        state.queues.entry(name.clone()).or_insert_with(|| WaitQueue {
            region: None,
            key: Key::default(),
            holders: vec![rival.age],
            holder_changed_at: None,
            waiters: VecDeque::new(),
        });
        let waiter = LockWaiter { txn, tag: kind.tag(), ..LockWaiter::default() };
        ReservationPlace { handle: self.join(state, name, waiter), rival }
    }
}

impl State {
    fn waiters_for(&mut self, age: Timestamp) -> impl Iterator<Item = &mut LockWaiter> {
        self.queues.get_mut(&queue_name(age)[..]).into_iter().flat_map(|queue| &mut queue.waiters)
    }
}

/// Returns the name of a reservation's queue, which is shorter than every encoded key.
fn queue_name(age: Timestamp) -> [u8; 8] {
    age.0.to_be_bytes()
}
