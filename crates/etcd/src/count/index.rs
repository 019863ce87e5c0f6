//! Blocks of keys whose counts a member remembers.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};
use std::sync::RwLock;

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange};

use crate::keys::bounds;
use crate::limits::{COUNTS_PER_BLOCK, ITEM_OVERHEAD};

/// Number of keys at a revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct RevisionCount {
    pub(super) revision: i64,
    pub(super) count: i64,
}

/// Range with its number of keys at a few revisions.
#[derive(Clone, Debug)]
pub(super) struct CountedBlock {
    pub(super) keys: KeyRange,
    /// The one that was added last comes first.
    counts: [RevisionCount; COUNTS_PER_BLOCK],
}

impl CountedBlock {
    pub(super) fn new(keys: KeyRange, count: RevisionCount) -> Self {
        Self { keys, counts: [count; COUNTS_PER_BLOCK] }
    }

    /// Returns the count that was added last, with its revision.
    pub(super) fn newest(&self) -> RevisionCount {
        self.counts[0]
    }

    pub(super) fn newest_mut(&mut self) -> &mut RevisionCount {
        &mut self.counts[0]
    }

    pub(super) fn count(&self) -> i64 {
        self.newest().count
    }

    /// Adds a copy of the usable count that is nearest to `revision`, to be corrected. Returns
    /// false if there is none.
    pub(super) fn start_from_nearest(
        &mut self,
        revision: i64,
        usable: RangeInclusive<i64>,
    ) -> bool {
        let candidates = self.counts.iter().filter(|it| usable.contains(&it.revision));
        let Some(&nearest) = candidates.min_by_key(|it| it.revision.abs_diff(revision)) else {
            return false;
        };
        self.counts.rotate_right(1);
        self.counts[0] = nearest;
        true
    }

    fn size(&self) -> usize {
        self.keys.start().len() + self.keys.end().len() + ITEM_OVERHEAD
    }
}

/// Blocks that all reads of a member share.
pub(crate) struct CountIndex {
    /// Keys of a new block while the database is small.
    pub(super) block_keys_min: i64,
    size_max: usize,
    state: RwLock<IndexState>,
}

/// Invariant: the blocks do not overlap, and `size` is their memory.
#[derive(Default)]
struct IndexState {
    by_start: BTreeMap<Bytes, CountedBlock>,
    size: usize,
}

impl CountIndex {
    /// Creates an empty index that takes up to `size_max` bytes.
    pub(crate) fn new(block_keys_min: i64, size_max: usize) -> Self {
        Self { block_keys_min, size_max, state: RwLock::default() }
    }

    /// Returns the blocks that are entirely within a range, in order.
    pub(super) fn within(&self, keys: &KeyRange) -> Vec<CountedBlock> {
        let state = self.state.read().ignore_poison();
        let starting = state.by_start.range::<[u8], _>(bounds(keys));
        let mut blocks = Vec::from_iter(starting.map(|(_, block)| block.clone()));
        blocks.pop_if(|last| last.keys.intersect(keys) != last.keys);
        blocks
    }

    /// Stores adjacent blocks instead of all that they overlap.
    pub(super) fn replace(&self, blocks: Vec<CountedBlock>) {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else { return };
        let covered = first.keys.hull(&last.keys);
        let mut state = self.state.write().ignore_poison();
        state.remove_overlapping(&covered);
        // Only blocks of keys that are long gone can fill the index. The others come back.
        if state.size + blocks.iter().map(CountedBlock::size).sum::<usize>() > self.size_max {
            *state = IndexState::default();
        }
        for block in blocks {
            if state.size + block.size() > self.size_max {
                break;
            }
            state.size += block.size();
            state.by_start.insert(block.keys.start().clone(), block);
        }
    }

    /// Returns the memory of all blocks.
    #[cfg(test)]
    pub(super) fn size(&self) -> usize {
        self.state.read().unwrap().by_start.values().map(CountedBlock::size).sum()
    }
}

impl IndexState {
    fn remove_overlapping(&mut self, keys: &KeyRange) {
        let up_to_start = (Bound::Unbounded, Bound::Included(keys.start()));
        let before = self.by_start.range::<Bytes, _>(up_to_start).next_back();
        let straddling = before.filter(|(_, block)| block.keys.overlaps(keys));
        let start = straddling.map_or(keys.start(), |(start, _)| start).clone();
        let end = bounds(keys).1.map(Bytes::copy_from_slice);
        for (_, block) in self.by_start.extract_if((Bound::Included(start), end), |_, _| true) {
            self.size -= block.size();
        }
    }
}
