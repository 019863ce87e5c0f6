//! Index of the write records that the leaders of this store have recently proposed, by commit
//! timestamp. It saves change feeds the scan of a region.
//!
//! Each led region has a *floor*. Invariant: the key of every write record of the region above the
//! floor is in the index. These events raise the floor:
//!
//! | event | new floor |
//! |---|---|
//! | first timestamp after an election or a merge | a little above it: other leaders wrote below |
//! | commit in a region that no feed watches | its commit timestamp; the key is not kept |
//! | eviction of a key, for its age or for memory | its commit timestamp |
//!
//! So without feeds the index is empty, and still knows which regions have not changed.
//!
//! Keys are added before their batch is proposed, so a snapshot has no record that the index lacks
//! afterwards. The reverse is harmless, because readers look each key up.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange, RaftTerm, RegionId, Timestamp, codec};
use kiva_engine::{Cf, Op, WriteBatch};
use kiva_metrics::{SampledGuard, StoreLock};
use kiva_raftstore::observer::RegionEvent;
use kiva_txn::flaw::{self, TxnFlaw};

use crate::knobs::{RECENT_COMMITS_AGE_MS, RECENT_COMMITS_STEP};
use crate::limits::{HORIZON_AHEAD_MAX_MS, RECENT_COMMIT_OVERHEAD};

/// Region, commit timestamp and stored key of a write record.
type CommitEntry = (RegionId, Timestamp, Bytes);

/// Recent commits of one store. The mutex is held for one batch, or one bounded step.
#[derive(Default)]
pub(crate) struct RecentCommits(Mutex<CommitIndex>);

#[derive(Default)]
struct CommitIndex {
    regions: BTreeMap<RegionId, RegionFloor>,
    entries: BTreeSet<CommitEntry>,
    /// The same entries in order of arrival, which is that of their eviction.
    arrivals: VecDeque<CommitEntry>,
    /// Memory of the entries in bytes, and its limit.
    size: usize,
    size_max: usize,
}

/// State of a led region.
struct RegionFloor {
    term: RaftTerm,
    floor: Timestamp,
    /// Set once the floor covers the writes of other leaders.
    is_synced: bool,
    /// Physical time up to which commits are indexed, in Unix milliseconds.
    watched_until_ms: u64,
}

impl RecentCommits {
    /// Sets the memory limit in bytes.
    pub(crate) fn set_size_max(&self, size_max: usize) {
        self.index().size_max = size_max;
    }

    /// Indexes the commits of a region for a while from `now` on.
    pub(crate) fn watch(&self, region: RegionId, now: Timestamp) {
        if let Some(region) = self.index().regions.get_mut(&region) {
            region.watched_until_ms = now.physical_ms() + RECENT_COMMITS_AGE_MS.get();
        }
    }

    /// Returns true if a region is known to have no write record in `(after, until]`.
    pub(crate) fn is_unchanged(
        &self,
        region: RegionId,
        after: Timestamp,
        until: Timestamp,
    ) -> bool {
        let index = self.index();
        let first = index.entries.range((region, after.next(), Bytes::new())..).next();
        index.covers(region, after) && first.is_none_or(|it| it.0 != region || it.1 > until)
    }

    /// Returns the stored keys of a range's write records in `(after, until]`; `None` if some may
    /// be missing, or if `gives_up` says so between two steps.
    pub(crate) fn keys(
        &self,
        region: RegionId,
        range: &KeyRange,
        (after, until): (Timestamp, Timestamp),
        mut gives_up: impl FnMut() -> bool,
    ) -> Option<Vec<Bytes>> {
        let mut keys = Vec::new();
        let mut from = Bound::Included((region, after.next(), Bytes::new()));
        // In steps, so that no write waits for a long interval.
        loop {
            let index = Some(self.index()).filter(|it| it.covers(region, after))?;
            let rest = index.entries.range((from, Bound::Unbounded));
            let inside = rest.take_while(|entry| entry.0 == region && entry.1 <= until);
            let step: Vec<_> = RECENT_COMMITS_STEP.take(inside).collect();
            keys.extend(step.iter().map(|it| &it.2).filter(|key| range.contains(key)).cloned());
            let Some(&last) = step.get(RECENT_COMMITS_STEP.get() - 1) else { return Some(keys) };
            from = Bound::Excluded(last.clone());
            drop(index);
            if gives_up() {
                return None;
            }
        }
    }

    /// Follows changes of leaders and ranges. A split leaves the floor valid.
    pub(crate) fn on_event(&self, event: &RegionEvent<'_>) {
        match *event {
            RegionEvent::BecameLeader { region, term } => {
                let floor = Timestamp::ZERO;
                let is_synced = flaw::has(TxnFlaw::FeedIgnoresElection);
                let state = RegionFloor { term, floor, is_synced, watched_until_ms: 0 };
                self.index().regions.insert(region, state);
            }
            RegionEvent::BecameFollower { region } | RegionEvent::Destroyed { region } => {
                self.index().regions.remove(&region);
            }
            RegionEvent::Grown { region } => {
                if let Some(region) = self.index().regions.get_mut(&region) {
                    region.is_synced = false;
                }
            }
            RegionEvent::Shrunk { .. }
            | RegionEvent::Flashback { .. }
            | RegionEvent::FollowerRead { .. }
            | RegionEvent::Applied { .. } => {}
        }
    }

    /// Notes the write records of a batch that is about to be proposed.
    pub(crate) fn on_write(&self, region: RegionId, batch: &WriteBatch) {
        let mut index = None;
        for op in batch.ops() {
            if let Op::Put { cf: Cf::Write, key, .. } = op
                && let Ok((_, commit_ts)) = codec::split_timestamp_desc(key)
            {
                index.get_or_insert_with(|| self.index()).add(region, commit_ts, key);
            }
        }
    }

    /// Handles a timestamp that was allocated after the region got its leader and its range.
    pub(crate) fn on_timestamp(&self, region: RegionId, term: RaftTerm, fresh: Timestamp) {
        let mut index = self.index();
        let unsynced = index.regions.get_mut(&region).filter(|it| it.term == term && !it.is_synced);
        if let Some(region) = unsynced {
            // Other leaders may have committed as far ahead as their horizon, plus a few steps.
            let ahead = (HORIZON_AHEAD_MAX_MS + 1) * Timestamp::PER_MS;
            let above_others = Timestamp(fresh.0.saturating_add(ahead));
            region.floor = region.floor.max(above_others);
            region.is_synced = true;
        }
        let age_ms = |ts: Timestamp| fresh.physical_ms().saturating_sub(ts.physical_ms());
        let old =
            index.arrivals.iter().take_while(|it| RECENT_COMMITS_AGE_MS.is_exceeded(age_ms(it.1)));
        let count = old.take(RECENT_COMMITS_STEP.get()).count();
        for _ in 0..count {
            index.evict();
        }
    }

    fn index(&self) -> SampledGuard<MutexGuard<'_, CommitIndex>> {
        StoreLock::RecentCommits.sample(self.0.lock().ignore_poison())
    }
}

impl CommitIndex {
    fn covers(&self, region: RegionId, after: Timestamp) -> bool {
        self.regions.get(&region).is_some_and(|it| it.is_synced && it.floor <= after)
    }

    fn add(&mut self, id: RegionId, commit_ts: Timestamp, key: &[u8]) {
        let Some(region) = self.regions.get_mut(&id).filter(|it| it.floor < commit_ts) else {
            return;
        };
        if commit_ts.physical_ms() >= region.watched_until_ms {
            region.floor = commit_ts;
            return;
        }
        let entry = (id, commit_ts, Bytes::copy_from_slice(key));
        if self.entries.insert(entry.clone()) {
            self.size += key.len() + RECENT_COMMIT_OVERHEAD;
            self.arrivals.push_back(entry);
        }
        while self.size > self.size_max {
            self.evict();
        }
    }

    /// Removes the entry that came first.
    fn evict(&mut self) {
        let Some(entry) = self.arrivals.pop_front() else { return };
        self.entries.remove(&entry);
        let (region, commit_ts, key) = entry;
        self.size -= key.len() + RECENT_COMMIT_OVERHEAD;
        if let Some(region) = self.regions.get_mut(&region)
            && !flaw::has(TxnFlaw::FeedIgnoresEviction)
        {
            region.floor = region.floor.max(commit_ts);
        }
        if self.arrivals.is_empty() {
            self.arrivals.shrink_to_fit();
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::Key;

    use super::*;

    const TERM: RaftTerm = RaftTerm(6);

    fn region() -> RegionId {
        RegionId::new(2).expect("not zero")
    }

    fn ms(ms: u64) -> Timestamp {
        Timestamp::new(HORIZON_AHEAD_MAX_MS + ms, 0)
    }

    /// Returns the timestamp of an election after which other leaders' commits end before `ms + 1`.
    fn election(ms: u64) -> Timestamp {
        Timestamp::new(ms, 0)
    }

    /// Returns an index with room for some keys, whose region was elected before 10 ms.
    fn elected(keys_max: usize) -> RecentCommits {
        let recent = RecentCommits::default();
        recent.set_size_max(keys_max * (17 + RECENT_COMMIT_OVERHEAD));
        recent.on_event(&RegionEvent::BecameLeader { region: region(), term: TERM });
        recent.on_timestamp(region(), TERM, election(9));
        recent
    }

    fn commit(recent: &RecentCommits, at_ms: u64) {
        let mut batch = WriteBatch::new();
        batch.put(Cf::Write, &Key::from("k").encode().append_ts(ms(at_ms)), b"record");
        recent.on_write(region(), &batch);
    }

    fn count(recent: &RecentCommits, after_ms: u64, until_ms: u64) -> Option<usize> {
        let keys = recent.keys(region(), &KeyRange::ALL, (ms(after_ms), ms(until_ms)), || false);
        let count = keys.map(|keys| keys.len());
        assert_eq!(recent.is_unchanged(region(), ms(after_ms), ms(until_ms)), count == Some(0));
        count
    }

    #[test]
    fn a_region_without_feeds_keeps_no_keys_but_knows_its_last_commit() {
        let recent = elected(10);
        assert_eq!((count(&recent, 9, 30), count(&recent, 10, 30)), (None, Some(0)));
        commit(&recent, 20);
        assert_eq!((count(&recent, 19, 30), count(&recent, 20, 30)), (None, Some(0)));
        assert_eq!(recent.index().size, 0);
    }

    #[test]
    fn a_watched_region_lists_exactly_the_keys_of_an_interval() {
        let recent = elected(10_000);
        recent.watch(region(), ms(10));
        for at_ms in 11..=5_000 {
            commit(&recent, at_ms);
        }
        assert_eq!(count(&recent, 20, 23), Some(3));
        assert_eq!(
            count(&recent, 10, 10 + RECENT_COMMITS_STEP.get() as u64),
            Some(RECENT_COMMITS_STEP.get())
        );
        assert_eq!(count(&recent, 10, 9_000), Some(4_990));
        assert_eq!(count(&recent, 20, 20), Some(0));
        let of_others = |until_ms| {
            recent.keys(region(), &KeyRange::prefix("x"), (ms(10), ms(until_ms)), || true)
        };
        assert_eq!([1_000, 9_000].map(of_others), [Some(Vec::new()), None]);
    }

    #[test]
    fn evicted_keys_make_their_interval_unknown() {
        let recent = elected(2);
        recent.watch(region(), ms(10));
        for at_ms in [30, 20, 40] {
            commit(&recent, at_ms);
        }
        assert_eq!((count(&recent, 29, 50), count(&recent, 30, 50)), (None, Some(1)));
        recent.on_timestamp(region(), TERM, ms(41 + RECENT_COMMITS_AGE_MS.get()));
        assert_eq!((count(&recent, 39, 50), recent.index().size), (None, 0));
        commit(&recent, 42 + RECENT_COMMITS_AGE_MS.get());
        assert_eq!(recent.index().size, 0, "the feed has gone");
    }

    #[test]
    fn nothing_is_known_of_the_writes_of_other_leaders() {
        let recent = elected(10);
        recent.on_event(&RegionEvent::Grown { region: region() });
        recent.on_timestamp(region(), RaftTerm(5), ms(20));
        assert_eq!(count(&recent, 90, 99), None);
        recent.on_timestamp(region(), TERM, election(50));
        assert_eq!((count(&recent, 50, 99), count(&recent, 51, 99)), (None, Some(0)));
        recent.on_event(&RegionEvent::BecameFollower { region: region() });
        assert_eq!(count(&recent, 90, 99), None);
        recent.on_event(&RegionEvent::BecameLeader { region: region(), term: RaftTerm(8) });
        assert_eq!(count(&recent, 90, 99), None);
    }

    kiva_testkit::witnesses! {
        TxnFlaw::FeedIgnoresElection => nothing_is_known_of_the_writes_of_other_leaders,
        TxnFlaw::FeedIgnoresEviction => evicted_keys_make_their_interval_unknown,
    }
}
