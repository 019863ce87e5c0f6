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
//! lock on another key, for which one of the earlier writers waits. The deadlock detector then
//! lets it pass. But it misses an owner whose attempts fail within milliseconds. So after two
//! lost attempts the claim lets all writers pass, and counts from the third; again after four more,
//! eight more, and so on. At a fixed interval, each group would keep the owner losing.
//!
//! Reservations only decide who waits. They are in the memory of one store, and if they are lost or
//! at the wrong store, a transaction has one more conflict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::Reserve;
use kiva_base::deadlock::ReservationWait;
use kiva_base::error::WaitFor;
use kiva_base::{Key, KeyRange, Moment, Timestamp};

use crate::knobs::RESERVATIONS_SIZE_MAX;
use crate::limits::LOCK_WAIT_MAX;

/// Memory of a reservation and of each of its ranges in bytes, besides the keys.
const OVERHEAD: usize = 128;

/// Reservations of one store.
///
/// Invariant: `size` is the sum of the sizes of all footprints.
#[derive(Default)]
pub(super) struct Reservations {
    by_age: BTreeMap<Timestamp, Reservation>,
    size: usize,
    /// Ages of those that have ended or let more writers pass, until their waiters are woken.
    pub(super) relaxed: Vec<Timestamp>,
}

struct Reservation {
    footprint: Arc<Footprint>,
    expires: Moment,
    claim: Option<Claim>,
}

#[derive(Default)]
struct Claim {
    /// Start timestamp of the last attempt that has let earlier writers pass. Later ones wait.
    since: Timestamp,
    /// Start timestamp of the current attempt.
    owner: Timestamp,
    /// Number of attempts under this claim.
    attempts: u64,
    /// Time beyond which no attempt extends the claim.
    ends: Moment,
    /// Later writers that pass all the same.
    exempt: BTreeSet<Timestamp>,
}

/// Keys that a transaction reads and writes.
pub(crate) struct Footprint {
    reads: Vec<KeyRange>,
    writes: Vec<KeyRange>,
    size: usize,
}

/// Reservation that a command waits for.
pub(crate) struct RivalReservation {
    pub(crate) age: Timestamp,
    /// Time at which the command has to look again, because nobody releases an expired one.
    pub(crate) expires: Moment,
}

/// Result of an attempt to get the turn.
pub(crate) enum Turn<Wait> {
    Granted,
    /// An older rival goes first.
    Behind(Wait),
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

    /// Returns a range with this key that the transaction reads or writes.
    fn range_of(&self, key: &Key) -> Option<&KeyRange> {
        self.reads.iter().chain(&self.writes).find(|range| range.contains(key.as_bytes()))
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
    pub(super) fn is_empty(&self) -> bool {
        self.by_age.is_empty()
    }

    pub(super) fn contains(&self, age: Timestamp) -> bool {
        self.by_age.contains_key(&age)
    }

    pub(super) fn remove_expired(&mut self, now: Moment) {
        for (age, expired) in self.by_age.extract_if(.., |_, it| it.expires <= now) {
            self.size -= expired.footprint.size;
            self.relaxed.push(age);
        }
    }

    /// Adds or updates a reservation. If it is granted, it lasts for `hold`.
    pub(super) fn queue(
        &mut self,
        age: Timestamp,
        footprint: &Arc<Footprint>,
        hold: Duration,
        now: Moment,
    ) -> Turn<RivalReservation> {
        let own = self.by_age.get(&age).map_or(0, |own| own.footprint.size);
        let size = self.size - own + footprint.size;
        if RESERVATIONS_SIZE_MAX.is_exceeded(size) {
            return Turn::Declined;
        }
        self.size = size;
        // Each waits for the rival just before it, so a release wakes one and not all.
        let rival =
            self.by_age.range(..age).rfind(|(_, other)| other.footprint.is_rival_of(footprint));
        let rival =
            rival.map(|(age, other)| RivalReservation { age: *age, expires: other.expires });
        let own = self.by_age.entry(age).or_insert_with(|| Reservation {
            footprint: footprint.clone(),
            expires: now,
            claim: None,
        });
        own.footprint = footprint.clone();
        let Some(rival) = rival else {
            own.hold(hold, now);
            return Turn::Granted;
        };
        // The rival may be one of the writers that the claim holds back.
        if own.claim.take().is_some() {
            self.relaxed.push(age);
        }
        own.expires = now + 2 * LOCK_WAIT_MAX;
        Turn::Behind(rival)
    }

    /// Holds back the writers that start after the attempt of `start_ts`. No effect after a
    /// release.
    pub(super) fn claim(
        &mut self,
        age: Timestamp,
        start_ts: Timestamp,
        hold: Duration,
        now: Moment,
    ) {
        let Some(own) = self.by_age.get_mut(&age) else { return };
        let attempts = u64::from(start_ts > age);
        let ends = now + Reserve::HOLD_MAX;
        let first = Claim { since: start_ts, owner: start_ts, attempts, ends, ..Claim::default() };
        let claim = own.claim.get_or_insert(first);
        if start_ts > claim.owner {
            claim.owner = start_ts;
            claim.attempts += 1;
            if (claim.attempts + 1).is_power_of_two() {
                claim.since = start_ts;
                self.relaxed.push(age);
            }
        }
        own.hold(hold, now);
    }

    /// Lets a transaction pass the claim of `age`, with all its requests.
    pub(super) fn exempt(&mut self, age: Timestamp, txn: Timestamp) {
        if let Some(claim) = self.by_age.get_mut(&age).and_then(|it| it.claim.as_mut()) {
            claim.exempt.insert(txn);
        }
    }

    /// Removes a reservation, if it exists.
    pub(super) fn release(&mut self, age: Timestamp) {
        if let Some(removed) = self.by_age.remove(&age) {
            self.size -= removed.footprint.size;
            self.relaxed.push(age);
        }
    }

    pub(super) fn older_than(&self, age: Timestamp) -> usize {
        self.by_age.range(..age).count()
    }

    /// Returns a claim that a write of `txn` has to wait for, with one of its keys in it.
    pub(super) fn blocking_claim<'k>(
        &self,
        txn: Timestamp,
        keys: &'k [Key],
    ) -> Option<(RivalReservation, &'k Key)> {
        self.claims_against(txn).find_map(|(age, it)| {
            let key = keys.iter().find(|key| it.footprint.range_of(key).is_some())?;
            Some((RivalReservation { age: *age, expires: it.expires }, key))
        })
    }

    /// Returns a range with this key in which a claim holds back the writes of `txn`.
    pub(super) fn claimed_range(&self, txn: Timestamp, key: &Key) -> Option<&KeyRange> {
        self.claims_against(txn).find_map(|(_, it)| it.footprint.range_of(key))
    }

    fn claims_against(&self, txn: Timestamp) -> impl Iterator<Item = (&Timestamp, &Reservation)> {
        let holds_back =
            move |it: &Claim| txn > it.since && txn != it.owner && !it.exempt.contains(&txn);
        self.by_age.iter().filter(move |(_, it)| it.claim.as_ref().is_some_and(holds_back))
    }

    /// Returns the edges from each claim to its current attempt.
    pub(super) fn edges(&self) -> impl Iterator<Item = WaitFor> {
        let claims = self.by_age.iter().filter_map(|(age, it)| Some((*age, it.claim.as_ref()?)));
        claims
            .filter(|(age, claim)| claim.owner != *age)
            .map(|(age, claim)| ReservationWait::Turn.edge(age, claim.owner))
    }
}

impl Reservation {
    fn hold(&mut self, hold: Duration, now: Moment) {
        let expires = now + hold.min(Reserve::HOLD_MAX);
        // A client claims its turn once its other stores have answered. If it has gone, or the
        // request was a late duplicate, its rivals should not wait for the whole hold.
        let unclaimed_end = now + LOCK_WAIT_MAX * 5 / 4;
        self.expires = self.claim.as_ref().map_or(unclaimed_end, |claim| claim.ends).min(expires);
    }
}

#[cfg(test)]
mod tests;
