//! Reservations, by which the oldest of rival transactions wins.
//!
//! An optimistic transaction can lose for ever: a long one to short ones, or one of many to the
//! others. So after a conflict its client reserves the keys that it has read and written:
//!
//! ```text
//!  queue ──▶ no older rival is left ──▶ claim, with a new start timestamp ──▶ release or expiry
//!                                       writers that start later wait
//! ```
//!
//! Two reservations are *rivals* if one writes what the other reads or writes. They go in the order
//! of their age, the start timestamp of the first attempt.
//!
//! **Writers that started before the claim pass.** They may hold locks that the owner waits for,
//! and so holding them back could deadlock. They may also beat the owner, but there are only so
//! many of them, and it keeps its claim for the next attempt.
//!
//! No later writer may have such a lock. So the client first claims with its age, and only then
//! takes the start timestamp, which replaces the age. A writer that is held back may still have a
//! lock on another key, for which one of the earlier writers waits. So after two lost attempts the
//! claim lets all of them pass, and counts from the third; again after four more, eight more, and
//! so on. At a fixed interval, each group of writers would keep the owner losing until the next.
//!
//! Reservations only decide who waits. They are in the memory of one store, and if they are lost or
//! at the wrong store, a transaction has one more conflict.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_api::store::Reserve;
use kiva_base::{IgnorePoison, KeyRange, Moment, Timestamp};

use crate::limits::{LOCK_WAIT_MAX, RESERVATIONS_SIZE_MAX};

/// Memory of a reservation and of each of its ranges in bytes, besides the keys.
const OVERHEAD: usize = 128;

/// Reservations of one store.
#[derive(Default)]
pub(crate) struct Reservations {
    /// Number of entries. Mostly zero, which saves writers taking the mutex.
    count: AtomicUsize,
    state: Mutex<State>,
}

/// Invariant: `size` is the sum of the sizes of all footprints.
#[derive(Default)]
struct State {
    by_age: BTreeMap<Timestamp, Reservation>,
    size: usize,
}

struct Reservation {
    footprint: Arc<Footprint>,
    expires: Moment,
    claim: Option<Claim>,
    /// Dropped with the reservation, which wakes those who wait for it.
    waiters: Vec<oneshot::Sender<()>>,
}

#[derive(Clone, Copy)]
struct Claim {
    /// Start timestamp of the last attempt that has let earlier writers pass. Later ones wait.
    since: Timestamp,
    /// Start timestamp of the current attempt.
    owner: Timestamp,
    /// Number of attempts under this claim.
    attempts: u64,
    /// Time beyond which no attempt extends the claim.
    ends: Moment,
}

/// Keys that a transaction reads and writes.
pub(crate) struct Footprint {
    reads: Vec<KeyRange>,
    writes: Vec<KeyRange>,
    size: usize,
}

/// Reservation that a command waits for.
pub(crate) struct ReservationWait {
    /// Completes when it is released.
    pub(crate) released: oneshot::Receiver<()>,
    /// Time at which the command has to look again, because nobody releases an expired one.
    pub(crate) expires: Moment,
}

/// Result of an attempt to get the turn.
pub(crate) enum Turn {
    Granted,
    /// An older rival goes first.
    Behind(ReservationWait),
    /// The store has no memory for another reservation.
    Declined,
}

impl Footprint {
    /// Copies the ranges of a request, which would otherwise keep its whole frame in memory.
    pub(crate) fn of(request: &Reserve) -> Self {
        let copy = |range: &KeyRange| {
            let [start, end] = [range.start(), range.end()].map(|it| Bytes::copy_from_slice(it));
            KeyRange::new(start, end).expect("the bounds were in order")
        };
        let size = |range: &KeyRange| OVERHEAD + range.start().len() + range.end().len();
        Self {
            reads: request.reads.iter().map(copy).collect(),
            writes: request.writes.iter().map(copy).collect(),
            size: OVERHEAD + request.reads.iter().chain(&request.writes).map(size).sum::<usize>(),
        }
    }

    /// Returns true if the transaction reads or writes this key.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.reads.iter().chain(&self.writes).any(|range| range.contains(key))
    }

    fn is_rival_of(&self, other: &Self) -> bool {
        let overlap = |some: &[KeyRange], others: &[KeyRange]| {
            some.iter().any(|range| others.iter().any(|other| range.overlaps(other)))
        };
        overlap(&self.writes, &other.writes)
            || overlap(&self.writes, &other.reads)
            || overlap(&self.reads, &other.writes)
    }
}

impl Reservations {
    /// Returns true if there are none.
    pub(crate) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Relaxed) == 0
    }

    /// Adds or updates a reservation. If it is granted, it lasts for `hold`.
    pub(crate) fn queue(
        &self,
        age: Timestamp,
        footprint: &Arc<Footprint>,
        hold: Duration,
        now: Moment,
    ) -> Turn {
        self.update(now, |state| {
            let own = state.by_age.get(&age).map_or(0, |own| own.footprint.size);
            let size = state.size - own + footprint.size;
            if size > RESERVATIONS_SIZE_MAX {
                return Turn::Declined;
            }
            state.size = size;
            // Each waits for the rival just before it, so a release wakes one and not all.
            let mut older = state.by_age.range_mut(..age).rev().map(|(_, other)| other);
            let rival = older.find(|other| other.footprint.is_rival_of(footprint));
            let wait = rival.map(Reservation::wait);
            let own = state.by_age.entry(age).or_insert_with(|| Reservation {
                footprint: footprint.clone(),
                expires: now,
                claim: None,
                waiters: Vec::new(),
            });
            own.footprint = footprint.clone();
            let Some(wait) = wait else {
                own.hold(hold, now);
                return Turn::Granted;
            };
            // The rival may be one of the writers that the claim holds back.
            if own.claim.take().is_some() {
                own.waiters.clear();
            }
            own.expires = now + 2 * LOCK_WAIT_MAX;
            Turn::Behind(wait)
        })
    }

    /// Holds back the writers that start after the attempt of `start_ts`. No effect after a
    /// release.
    pub(crate) fn claim(&self, age: Timestamp, start_ts: Timestamp, hold: Duration, now: Moment) {
        self.update(now, |state| {
            let Some(own) = state.by_age.get_mut(&age) else { return };
            let attempts = u64::from(start_ts > age);
            let ends = now + Reserve::HOLD_MAX;
            let first = Claim { since: start_ts, owner: start_ts, attempts, ends };
            let claim = own.claim.get_or_insert(first);
            if start_ts > claim.owner {
                claim.owner = start_ts;
                claim.attempts += 1;
                if (claim.attempts + 1).is_power_of_two() {
                    claim.since = start_ts;
                    own.waiters.clear();
                }
            }
            own.hold(hold, now);
        });
    }

    /// Removes a reservation, if it exists.
    pub(crate) fn release(&self, age: Timestamp, now: Moment) {
        self.update(now, |state| {
            if let Some(removed) = state.by_age.remove(&age) {
                state.size -= removed.footprint.size;
            }
        });
    }

    /// Returns the number of older reservations. It falls while the queue moves.
    pub(crate) fn older_than(&self, age: Timestamp) -> usize {
        self.state().by_age.range(..age).count()
    }

    /// Returns a claim that a write of the transaction of `start_ts` has to wait for.
    pub(crate) fn blocking_claim(
        &self,
        start_ts: Timestamp,
        writes_into: impl Fn(&Footprint) -> bool,
        now: Moment,
    ) -> Option<ReservationWait> {
        self.update(now, |state| {
            let holds_back = |claim: Claim| start_ts > claim.since && start_ts != claim.owner;
            let mut all = state.by_age.values_mut();
            all.find(|it| it.claim.is_some_and(holds_back) && writes_into(&it.footprint))
                .map(Reservation::wait)
        })
    }

    /// Removes expired reservations, and then makes a change.
    fn update<T>(&self, now: Moment, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state();
        let State { by_age, size } = &mut *state;
        for (_, expired) in by_age.extract_if(.., |_, it| it.expires <= now) {
            *size -= expired.footprint.size;
        }
        let result = change(&mut state);
        self.count.store(state.by_age.len(), Ordering::Relaxed);
        result
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }
}

impl Reservation {
    fn hold(&mut self, hold: Duration, now: Moment) {
        let expires = now + hold.min(Reserve::HOLD_MAX);
        self.expires = self.claim.map_or(expires, |claim| claim.ends.min(expires));
    }

    fn wait(&mut self) -> ReservationWait {
        // Only before the list grows, which keeps the cost per waiter constant.
        if self.waiters.len() == self.waiters.capacity() {
            self.waiters.retain(|waiter| !waiter.is_canceled());
        }
        let (waiter, released) = oneshot::channel();
        self.waiters.push(waiter);
        ReservationWait { released, expires: self.expires }
    }
}

#[cfg(test)]
mod tests;
