//! Ownership of key ranges by the regions on this store.
//!
//! A region *owns* the ranges of its data, of a snapshot about to replace it, and of data that is
//! being deleted. No key has two owners, so
//!
//! - a snapshot waits while another region owns some of its keys, for example the region it was
//!   split from, if that has not applied the split yet;
//! - of two overlapping snapshots only one is accepted;
//! - data is deleted only in ranges that no other region owns.
//!
//! ```text
//!   before the split is applied   ├────────── region 1 ──────────┤
//!   afterwards, atomically        ├── region 1 ──┤── region 2 ───┤   though 2 has no peer here yet
//! ```
//!
//! Several store loops update the ranges, each for its own regions, under one lock.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange, RegionId};

/// Ranges owned by the regions of a store. A clone is a handle to the same ranges.
#[derive(Clone, Default)]
pub(crate) struct RegionRanges {
    table: Arc<Mutex<RangeTable>>,
}

/// Invariants: the ranges of `by_end` do not overlap, and each is listed under its region.
#[derive(Default)]
struct RangeTable {
    by_end: BTreeMap<RangeEnd, (Bytes, RegionId)>,
    ends: BTreeMap<RegionId, Vec<RangeEnd>>,
}

/// End of a range, ordered so that an unbounded end is last.
type RangeEnd = (bool, Bytes);

impl RegionRanges {
    /// Replaces the ranges of a region. Fails without a change if another region owns some of the
    /// keys, and returns that region.
    pub(crate) fn claim(&self, region: RegionId, ranges: &[KeyRange]) -> Result<(), RegionId> {
        let mut table = self.lock();
        let other = ranges.iter().find_map(|range| table.conflicting_region(region, range));
        if let Some(other) = other {
            return Err(other);
        }
        table.set(region, ranges);
        Ok(())
    }

    /// Splits the ranges of a region atomically. `parts` has all resulting regions, beginning with
    /// the region itself.
    pub(crate) fn split<'a>(&self, parts: impl Iterator<Item = (RegionId, &'a KeyRange)>) {
        let mut parts = parts.peekable();
        if let Some(&(region, _)) = parts.peek() {
            self.replace(region, parts);
        }
    }

    /// Replaces the ranges of `old` atomically by parts of them.
    pub(crate) fn replace<'a>(
        &self,
        old: RegionId,
        parts: impl Iterator<Item = (RegionId, &'a KeyRange)>,
    ) {
        let mut table = self.lock();
        table.release(old);
        for (region, range) in parts {
            debug_assert!(
                table.conflicting_region(region, range).is_none(),
                "region {region} takes keys"
            );
            // The region may still own ranges of an earlier peer, until its data is deleted.
            table.add(region, range);
        }
    }

    /// Transfers all ranges of `other` to `region`.
    pub(crate) fn merge(&self, region: RegionId, other: RegionId) {
        let mut table = self.lock();
        for end in table.ends.remove(&other).unwrap_or_default() {
            let (start, _) = table.by_end.remove(&end).expect("each end is listed");
            let range = KeyRange::new(start, end.1).expect("it was a range before");
            table.add(region, &range);
        }
    }

    /// Releases all ranges of a region.
    pub(crate) fn release(&self, region: RegionId) {
        self.lock().release(region);
    }

    /// Returns the ranges of a region.
    pub(crate) fn ranges_of(&self, region: RegionId) -> Vec<KeyRange> {
        let table = self.lock();
        let ends = table.ends.get(&region).into_iter().flatten();
        let range = |end: &RangeEnd| KeyRange::new(table.by_end[end].0.clone(), end.1.clone());
        ends.map(|end| range(end).expect("it was a range before")).collect()
    }

    /// Returns whether the region owns any range.
    pub(crate) fn has_ranges(&self, region: RegionId) -> bool {
        self.lock().ends.contains_key(&region)
    }

    /// Returns another region that owns keys of `range`.
    pub(crate) fn conflicting_region(
        &self,
        region: RegionId,
        range: &KeyRange,
    ) -> Option<RegionId> {
        self.lock().conflicting_region(region, range)
    }

    /// Returns the regions that own keys of `range`.
    pub(crate) fn owners_of(&self, range: &KeyRange) -> Vec<RegionId> {
        self.lock().owners_of(range).collect()
    }

    /// Returns the region that starts at `key`.
    pub(crate) fn region_starting_at(&self, key: &Bytes) -> Option<RegionId> {
        let table = self.lock();
        let from = Bound::Excluded((false, key.clone()));
        let (_, (start, region)) = table.by_end.range((from, Bound::Unbounded)).next()?;
        (start == key).then_some(*region)
    }

    /// Returns the first end of a range after `key`; `None` if there is none, or it is unbounded.
    pub(crate) fn end_after(&self, key: &[u8]) -> Option<Bytes> {
        let table = self.lock();
        let from = Bound::Excluded((false, Bytes::copy_from_slice(key)));
        let ((is_unbounded, end), _) = table.by_end.range((from, Bound::Unbounded)).next()?;
        (!is_unbounded).then(|| end.clone())
    }

    /// Returns all ranges in key order, for invariant checks.
    pub(crate) fn all(&self) -> Vec<(KeyRange, RegionId)> {
        let table = self.lock();
        let range = |(end, (start, region)): (&RangeEnd, &(Bytes, RegionId))| {
            let range = KeyRange::new(start.clone(), end.1.clone()).expect("it was a range before");
            (range, *region)
        };
        table.by_end.iter().map(range).collect()
    }

    fn lock(&self) -> MutexGuard<'_, RangeTable> {
        self.table.lock().ignore_poison()
    }
}

impl RangeTable {
    fn conflicting_region(&self, region: RegionId, range: &KeyRange) -> Option<RegionId> {
        self.owners_of(range).find(|owner| *owner != region)
    }

    fn owners_of(&self, range: &KeyRange) -> impl Iterator<Item = RegionId> {
        let from = Bound::Excluded((false, range.start().clone()));
        let behind = self.by_end.range((from, Bound::Unbounded));
        let inside =
            behind.take_while(|(_, (start, _))| range.end().is_empty() || start < range.end());
        inside.map(|(_, (_, owner))| *owner)
    }

    fn set(&mut self, region: RegionId, ranges: &[KeyRange]) {
        self.release(region);
        for range in ranges {
            self.add(region, range);
        }
    }

    /// Adds a range and merges it with adjacent ones of the same region.
    fn add(&mut self, region: RegionId, range: &KeyRange) {
        let mut start = range.start().clone();
        let mut end = end_of(range);
        let ends = self.ends.entry(region).or_default();
        ends.retain(|other| {
            let (other_start, _) = &self.by_end[other];
            let is_apart = *other < (false, start.clone()) || (!end.0 && *other_start > end.1);
            if !is_apart {
                start = start.clone().min(other_start.clone());
                end = end.clone().max(other.clone());
                self.by_end.remove(other);
            }
            is_apart
        });
        ends.push(end.clone());
        self.by_end.insert(end, (start, region));
    }

    fn release(&mut self, region: RegionId) {
        for end in self.ends.remove(&region).unwrap_or_default() {
            self.by_end.remove(&end);
        }
    }
}

fn end_of(range: &KeyRange) -> RangeEnd {
    (range.end().is_empty(), range.end().clone())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: u64) -> RegionId {
        RegionId::new(number).unwrap()
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end).unwrap()
    }

    /// Covers 3B-two-overlapping-snapshots: at most one is accepted.
    #[test]
    fn no_key_belongs_to_two_regions() {
        let ranges = RegionRanges::default();
        ranges.claim(id(1), &[range("b", "m")]).unwrap();
        assert_eq!(ranges.claim(id(2), &[range("a", "c")]), Err(id(1)));
        assert_eq!(ranges.claim(id(2), &[range("l", "")]), Err(id(1)));
        ranges.claim(id(2), &[range("m", "")]).unwrap();
        ranges.claim(id(3), &[range("", "b")]).unwrap();
        assert_eq!(ranges.claim(id(1), &[range("b", "n")]), Err(id(2)));
        assert_eq!(ranges.conflicting_region(id(1), &range("c", "m")), None);
        ranges.release(id(2));
        ranges.claim(id(1), &[range("b", "n")]).unwrap();
        assert_eq!(ranges.all(), [(range("", "b"), id(3)), (range("b", "n"), id(1))]);
    }

    #[test]
    fn a_split_leaves_no_gap() {
        let ranges = RegionRanges::default();
        ranges.claim(id(1), &[range("b", "")]).unwrap();
        let parts = [(id(1), range("b", "f")), (id(2), range("f", "k")), (id(3), range("k", ""))];
        ranges.split(parts.iter().map(|(region, range)| (*region, range)));
        let found: Vec<_> = parts.into_iter().map(|(region, range)| (range, region)).collect();
        assert_eq!(ranges.all(), found);
    }

    #[test]
    fn a_merged_region_has_one_range() {
        let ranges = RegionRanges::default();
        let parts = [(id(1), range("b", "f")), (id(2), range("f", "k")), (id(3), range("k", ""))];
        ranges.split(parts.iter().map(|(region, range)| (*region, range)));
        ranges.merge(id(3), id(2));
        ranges.merge(id(3), id(2));
        assert_eq!(ranges.all(), [(range("b", "f"), id(1)), (range("f", ""), id(3))]);
        ranges.merge(id(1), id(3));
        assert_eq!(ranges.all(), [(range("b", ""), id(1))]);
        assert!(!ranges.has_ranges(id(2)) && !ranges.has_ranges(id(3)));
    }

    fn bounds() -> impl Strategy<Value = (u8, u8)> {
        (0..20_u8, 0..20_u8)
    }

    proptest! {
        /// Covers 3B-range-index: no key has two owners, and a claim fails only if there is a
        /// conflict.
        #[test]
        fn ranges_never_overlap(
            steps in proptest::collection::vec((1..6_u64, bounds(), bounds()), 0..80),
        ) {
            let ranges = RegionRanges::default();
            let mut model: BTreeMap<u8, RegionId> = BTreeMap::new();
            for (region, one, other) in steps {
                let region = id(region);
                let keys = [one, other].into_iter().filter(|(start, end)| start < end);
                let keys: Vec<_> = keys.collect();
                let wanted: Vec<_> =
                    keys.iter().map(|(a, b)| KeyRange::new(vec![*a], vec![*b]).unwrap()).collect();
                let is_free = keys.iter().all(|(a, b)| {
                    model.range(a..b).all(|(_, holder)| *holder == region)
                });
                prop_assert_eq!(ranges.claim(region, &wanted).is_ok(), is_free);
                if is_free {
                    model.retain(|_, holder| *holder != region);
                    for (a, b) in &keys {
                        model.extend((*a..*b).map(|key| (key, region)));
                    }
                }
                for key in 0..20_u8 {
                    let one = KeyRange::new(vec![key], vec![key, 0]).unwrap();
                    let found = ranges.conflicting_region(id(99), &one);
                    prop_assert_eq!(found, model.get(&key).copied());
                }
            }
        }
    }
}
