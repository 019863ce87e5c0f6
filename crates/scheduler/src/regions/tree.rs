//! Region storage with indexes by id and by end key.
//!
//! Both indexes refer to slots, which keeps their entries small and cache-friendly. The end keys
//! are stored inline: a lookup compares a few dozen of them, and a cache miss for each would
//! dominate its cost.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kiva_base::{KeyRange, RegionId};
use smallvec::SmallVec;

use super::RegionHeartbeat;

/// End key of a region. Keys of database tables have 27 bytes.
type EndKey = SmallVec<[u8; 32]>;

/// All regions.
///
/// Invariants: regions never overlap; `by_end` and `unbounded` together contain the same regions as
/// `by_id`.
#[derive(Clone, Debug, Default)]
pub(super) struct RegionTree {
    slots: Vec<Option<Arc<RegionHeartbeat>>>,
    free: Vec<u32>,
    by_id: BTreeMap<RegionId, u32>,
    by_end: BTreeMap<EndKey, u32>,
    /// Slot of the region without an end key.
    unbounded: Option<u32>,
}

impl RegionTree {
    pub(super) fn get(&self, id: RegionId) -> Option<&Arc<RegionHeartbeat>> {
        self.by_id.get(&id).map(|slot| self.at(*slot))
    }

    /// Returns a region for changes of anything but its id and range.
    pub(super) fn get_mut(&mut self, id: RegionId) -> Option<&mut Arc<RegionHeartbeat>> {
        let slot = *self.by_id.get(&id)?;
        self.slots[slot as usize].as_mut()
    }

    fn at(&self, slot: u32) -> &Arc<RegionHeartbeat> {
        self.slots[slot as usize].as_ref().expect("a slot is filled while an index names it")
    }

    /// Returns the region with this end key.
    pub(super) fn ending_at(&self, key: &[u8]) -> Option<&Arc<RegionHeartbeat>> {
        self.by_end.get(key).map(|slot| self.at(*slot))
    }

    /// Iterates over the regions that end after a key, in key order.
    pub(super) fn ending_after(&self, key: &[u8]) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        let behind = (Bound::Excluded(key), Bound::Unbounded);
        let slots = self.by_end.range::<[u8], _>(behind).map(|(_, slot)| slot);
        slots.chain(&self.unbounded).map(|slot| self.at(*slot))
    }

    /// Iterates over all regions in key order.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.by_end.values().chain(&self.unbounded).map(|slot| self.at(*slot))
    }

    /// Iterates over the regions by id, starting at `first`.
    pub(super) fn from(&self, first: RegionId) -> impl Iterator<Item = &Arc<RegionHeartbeat>> {
        self.by_id.range(first..).map(|(_, slot)| self.at(*slot))
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Inserts a new region, which must not overlap others.
    pub(super) fn insert(&mut self, report: Arc<RegionHeartbeat>) {
        let id = report.region.id;
        let end = end_key(&report.region.range);
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("there are fewer than 2^32 regions")
        });
        let displaced = match end {
            Some(end) => self.by_end.insert(end, slot),
            None => self.unbounded.replace(slot),
        };
        assert!(displaced.is_none(), "region {id} ends where another one does");
        self.by_id.insert(id, slot);
        self.slots[slot as usize] = Some(report);
    }

    pub(super) fn remove(&mut self, id: RegionId) -> Option<Arc<RegionHeartbeat>> {
        let slot = self.by_id.remove(&id)?;
        let report = self.slots[slot as usize].take()?;
        match end_key(&report.region.range) {
            Some(end) => self.by_end.remove(&end),
            None => self.unbounded.take(),
        };
        self.free.push(slot);
        Some(report)
    }
}

fn end_key(range: &KeyRange) -> Option<EndKey> {
    (!range.end().is_empty()).then(|| SmallVec::from_slice(range.end()))
}
