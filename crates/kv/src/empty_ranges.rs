//! Cache of ranges in which scans have found only deleted keys, as at the head of a queue.
//!
//! Deleted keys keep their records until garbage collection, and a scan steps over each. But a
//! range that was empty at one timestamp can only have gained the keys that were committed since,
//! and the [recent commits](crate::changes::recent_commits) list those. So the next scan begins at
//! the first of them, or behind the range. Locks are still checked in all of it.
//!
//! Only an import writes below a past timestamp that was read, and so empties the cache.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use kiva_api::store::{KeyResult, Pair, Scan};
use kiva_base::api_version::KeyMode;
use kiva_base::{IgnorePoison, KeyRange, RegionId, Timestamp, codec};
use kiva_engine::Order;
use kiva_txn::flaw::{self, TxnFlaw};
use kiva_txn::{Isolation, ReadRules, TxnError};

use crate::command::RegionView;
use crate::concurrency_manager::ConcurrencyManager;
use crate::limits::{EMPTY_RANGE_COMMITS_MAX, EMPTY_RANGES_MAX};

/// Empty ranges of one store. The mutex is held for one lookup or update.
#[derive(Default)]
pub(crate) struct EmptyRanges {
    /// Set once there is a range. Most stores have none, and save the mutex.
    is_used: AtomicBool,
    cache: Mutex<Cache>,
}

#[derive(Default)]
struct Cache {
    /// Disjoint ranges by their start.
    ranges: BTreeMap<Bytes, EmptyRange>,
    /// Number of deleted keys from which on a range is kept.
    deleted_min: usize,
    /// Max-ts after the last import. Reads up to it may have missed its keys.
    imported_ts: Timestamp,
    /// Start of the last slow scan that proves nothing, because it has ignored locks.
    unproven: Option<Bytes>,
}

#[derive(Clone)]
struct EmptyRange {
    range: KeyRange,
    /// Timestamp above which each key of the range that has a value has a record.
    as_of: Timestamp,
    /// Estimated number of deleted keys in it.
    deleted: usize,
}

impl EmptyRanges {
    pub(crate) fn set_deleted_min(&self, deleted_min: usize) {
        self.cache().deleted_min = deleted_min;
    }

    /// Forgets all ranges after an import. `max_ts` was read after its write.
    pub(crate) fn on_import(&self, max_ts: Timestamp) {
        let mut cache = self.cache();
        cache.ranges.clear();
        cache.imported_ts = cache.imported_ts.max(max_ts);
    }

    /// Returns true once if a snapshot read from this encoded key would speed up later scans.
    pub(crate) fn take_unproven(&self, start: &[u8]) -> bool {
        self.is_used.load(Ordering::Relaxed)
            && self.cache().unproven.take_if(|unproven| unproven == start).is_some()
    }

    /// Returns the empty range that has a key.
    fn find(&self, key: &Bytes) -> Option<EmptyRange> {
        let cache = self.is_used.load(Ordering::Relaxed).then(|| self.cache())?;
        let (_, found) = cache.ranges.range::<Bytes, _>(..=key).next_back()?;
        found.range.contains(key).then(|| found.clone())
    }

    /// Keeps a range if it is worth that, instead of older ones that it overlaps.
    fn insert(&self, new: EmptyRange) -> bool {
        let mut cache = self.cache();
        if new.deleted < cache.deleted_min || new.as_of <= cache.imported_ts {
            return false;
        }
        self.is_used.store(true, Ordering::Relaxed);
        let overlaps = |old: &EmptyRange| old.range.overlaps(&new.range);
        if cache.ranges.values().any(|old| overlaps(old) && old.as_of > new.as_of) {
            return true;
        }
        cache.ranges.retain(|_, old| !overlaps(old));
        if cache.ranges.len() >= EMPTY_RANGES_MAX {
            let oldest = cache.ranges.values().map(|old| old.as_of).min();
            cache.ranges.retain(|_, old| Some(old.as_of) != oldest);
        }
        cache.ranges.insert(new.range.start().clone(), new);
        true
    }

    fn note_unproven(&self, start: &Bytes, deleted: usize) {
        let mut cache = self.cache();
        if deleted >= cache.deleted_min {
            self.is_used.store(true, Ordering::Relaxed);
            cache.unproven = Some(start.clone());
        }
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().ignore_poison()
    }
}

/// Executes a scan, which skips and updates the empty range at its start.
pub(crate) fn scan(
    view: &RegionView<'_>,
    request: &Scan,
    rules: &ReadRules,
) -> Result<KeyResult<Vec<Pair>>, TxnError> {
    let range = view.api.stored_range(KeyMode::Txn, &request.start, &request.end);
    let range = range.filter(|_| request.order == Order::Forward && request.limit > 0);
    let (Some((manager, region)), Some(range)) = (view.leader, range) else {
        return kiva_txn::scan(view.snapshot, request, view.range, rules);
    };
    let range = range.intersect(view.range);
    let cache = manager.empty_ranges();
    let known = cache.find(range.start());
    let unread = known.as_ref().and_then(|it| unread_part(manager, region, it, &range, request));
    let records = unread.as_ref().unwrap_or(view.range);
    let (pairs, passed) =
        kiva_txn::scan_records(view.snapshot, request, view.range, records, rules)?;
    let skipped = known.filter(|_| unread.is_some()).map_or(0, |it| it.deleted);
    let Some(found) = pairs.as_ref().ok().filter(|_| passed + skipped > 0) else {
        return Ok(pairs);
    };
    // Otherwise versions at or below the timestamp may still appear, or be read from locks. A
    // serializable transaction ignores its own locks in a scan at its commit timestamp.
    let is_final = rules.isolation == Isolation::Snapshot
        && rules.resolved_locks.is_empty()
        && rules.committed_locks.is_empty()
        && request.version != Timestamp::MAX;
    if !is_final {
        cache.note_unproven(range.start(), passed);
    } else if let Some(range) = before_first(&range, found) {
        let deleted = (passed + skipped).min(EMPTY_RANGE_COMMITS_MAX);
        // A scan may be a little ahead of the scheduler, and later commits below it.
        let as_of = request.version.min(view.past_ts);
        if cache.insert(EmptyRange { range, as_of, deleted }) {
            manager.recent_commits().watch(region, manager.max_ts().get());
        }
    }
    Ok(pairs)
}

/// Returns the part of `range` whose records a scan has to read; `None` if the commits since the
/// empty range was found are unknown, or more than its deleted keys. To be called after the
/// snapshot is taken.
fn unread_part(
    manager: &ConcurrencyManager,
    region: RegionId,
    empty: &EmptyRange,
    range: &KeyRange,
    request: &Scan,
) -> Option<KeyRange> {
    // An older snapshot still has the keys that were deleted in between.
    let after = empty.as_of.min(request.version);
    let count_max = empty.deleted.saturating_mul(8).min(EMPTY_RANGE_COMMITS_MAX);
    let records = manager.recent_commits().keys(region, after, Timestamp::MAX, count_max)?;
    let skipped = empty.range.intersect(range);
    let keys = records.iter().filter_map(|record| codec::split_timestamp_desc(record).ok());
    let changed = keys.map(|(key, _)| key).filter(|key| skipped.contains(key)).min();
    match changed.filter(|_| !flaw::has(TxnFlaw::ScanIgnoresRefilledRange)) {
        Some(key) => KeyRange::new(Bytes::copy_from_slice(key), range.end().clone()),
        None if skipped.end() == range.end() => Some(KeyRange::EMPTY),
        None => KeyRange::new(skipped.end().clone(), range.end().clone()),
    }
}

/// Returns the part of a scanned range before the first pair; `None` if it is empty.
fn before_first(range: &KeyRange, pairs: &[Pair]) -> Option<KeyRange> {
    let end = match pairs.first() {
        Some(Pair::Value { key, .. }) => key.encode().0,
        Some(Pair::Locked(lock)) => lock.key.encode().0,
        None => range.end().clone(),
    };
    KeyRange::new(range.start().clone(), end).filter(|range| !range.is_empty())
}
