//! Hibernating leaders of a store, and what other stores have reported of their followers.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::{RegionId, StoreId, Timestamp};
use kiva_raft::EntryId;

use super::{LogPosition, SharedSafeTs};

/// Stores that have answered a call, with the end of their logs at that time.
pub(super) type Attendance = BTreeMap<StoreId, LogPosition>;

/// Leaders that a majority can confirm.
#[derive(Default)]
pub(super) struct HibernatingLeaders {
    leaders: BTreeMap<RegionId, Leader>,
    /// Number of leaders that were ever added.
    version: u64,
    copies: BTreeMap<StoreId, FollowerCopy>,
    safe: SharedSafeTs,
}

struct Leader {
    /// Version at which it was added.
    since: u64,
    last: EntryId,
    followers: Box<[(StoreId, bool)]>,
    needed: usize,
}

/// Followers on one store.
///
/// Invariant: `differing` has the regions whose entries are unequal.
#[derive(Default)]
struct FollowerCopy {
    known: LogPosition,
    entries: BTreeMap<RegionId, LastEntries>,
    differing: BTreeSet<RegionId>,
}

/// Last log entry of a hibernating follower: as its leader expects it, and as it has reported it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct LastEntries {
    expected: Option<EntryId>,
    reported: Option<EntryId>,
}

impl FollowerCopy {
    fn update(&mut self, region: RegionId, change: impl FnOnce(&mut LastEntries)) {
        let entries = self.entries.entry(region).or_default();
        change(entries);
        if entries.expected == entries.reported {
            self.differing.remove(&region);
        } else {
            self.differing.insert(region);
        }
        if *entries == LastEntries::default() {
            self.entries.remove(&region);
        }
    }

    /// Returns true if the copy is as recent as the answer of its store to a call.
    fn has_answered(&self, store: StoreId, attendance: &Attendance) -> bool {
        attendance.get(&store).is_some_and(|end| self.known.includes(*end))
    }
}

impl HibernatingLeaders {
    pub(super) fn is_empty(&self) -> bool {
        self.leaders.is_empty()
    }

    pub(super) fn add(
        &mut self,
        region: RegionId,
        last: EntryId,
        followers: Vec<(StoreId, bool)>,
        needed: usize,
    ) {
        if followers.iter().filter(|(_, is_voter)| *is_voter).count() < needed {
            return;
        }
        for (store, _) in &followers {
            self.copies.entry(*store).or_default().update(region, |it| it.expected = Some(last));
        }
        self.version += 1;
        let leader = Leader { since: self.version, last, followers: followers.into(), needed };
        self.leaders.insert(region, leader);
    }

    /// Removes a leader, and returns its safe timestamp.
    pub(super) fn remove(&mut self, region: RegionId) -> Option<Timestamp> {
        let leader = self.leaders.remove(&region)?;
        for (store, _) in &leader.followers {
            self.copies.entry(*store).or_default().update(region, |it| it.expected = None);
        }
        Some(self.safe.of(region, leader.since))
    }

    /// Returns the stores that a leader expects to answer, with the known part of their logs.
    pub(super) fn known(&self) -> impl Iterator<Item = (StoreId, LogPosition)> {
        let is_needed = |copy: &FollowerCopy| copy.entries.values().any(|it| it.expected.is_some());
        let needed = self.copies.iter().filter(move |(_, copy)| is_needed(copy));
        needed.map(|(store, copy)| (*store, copy.known))
    }

    /// Copies the changes of a store's log that follow `after`, unless they leave a gap or are
    /// outdated. Returns the known part of the log.
    pub(super) fn on_changes(
        &mut self,
        store: StoreId,
        after: u64,
        until: LogPosition,
        changes: &[(RegionId, Option<EntryId>)],
    ) -> Option<LogPosition> {
        let copy = self.copies.get_mut(&store)?;
        if copy.known.log != until.log && after == 0 {
            for region in Vec::from_iter(copy.entries.keys().copied()) {
                copy.update(region, |it| it.reported = None);
            }
            copy.known = LogPosition { version: 0, ..until };
        }
        if until.includes(copy.known) && after <= copy.known.version {
            for (region, last) in changes {
                copy.update(*region, |it| it.reported = *last);
            }
            copy.known = until;
        }
        Some(copy.known)
    }

    /// Returns the last entry of a leader if a majority has hibernated with it during a call.
    pub(super) fn confirmed(&self, region: RegionId, attendance: &Attendance) -> Option<EntryId> {
        let leader = self.leaders.get(&region)?;
        let confirms = |(store, is_voter): &&(StoreId, bool)| {
            let copy = self.copies.get(store).filter(|it| it.has_answered(*store, attendance));
            *is_voter && copy.is_some_and(|copy| !copy.differing.contains(&region))
        };
        (leader.followers.iter().filter(confirms).count() >= leader.needed).then_some(leader.last)
    }

    /// Returns the leaders that a call has not confirmed, and possibly other regions.
    pub(super) fn unconfirmed(&self, attendance: &Attendance) -> BTreeSet<RegionId> {
        let mut doubtful = BTreeSet::new();
        for (store, copy) in &self.copies {
            if copy.has_answered(*store, attendance) {
                doubtful.extend(&copy.differing);
            } else if copy.entries.values().any(|it| it.expected.is_some()) {
                doubtful.extend(copy.entries.keys());
            }
        }
        doubtful.retain(|region| self.confirmed(*region, attendance).is_none());
        doubtful
    }

    /// Returns the known part of a store's log, and its followers there that must not take the safe
    /// timestamp of the leaders other than `except`.
    pub(super) fn exceptions_for(
        &self,
        store: StoreId,
        except: &BTreeSet<RegionId>,
    ) -> Option<(LogPosition, Vec<RegionId>)> {
        let copy = self.copies.get(&store)?;
        let is_reported =
            |region: &&RegionId| copy.entries.get(region).is_some_and(|it| it.reported.is_some());
        Some((copy.known, copy.differing.union(except).filter(is_reported).copied().collect()))
    }

    /// Sets the safe timestamp of all present leaders but some.
    pub(super) fn on_safe_ts(&mut self, ts: Timestamp, except: BTreeSet<RegionId>) {
        self.safe = SharedSafeTs { ts, version: self.version, except };
    }

    /// Returns the safe timestamp of a leader; zero if it has none.
    pub(super) fn safe_ts(&self, region: RegionId) -> Timestamp {
        self.leaders.get(&region).map_or(Timestamp::ZERO, |it| self.safe.of(region, it.since))
    }
}
