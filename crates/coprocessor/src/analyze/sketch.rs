//! Sketch of the number of distinct values, after Flajolet and Martin.

use std::collections::BTreeSet;

use crate::limits::SKETCH_COUNTERS_MAX;
use crate::tipb::FmSketch;

/// Returns the hash that TiDB uses for its sketches, if the seed is zero.
pub(super) fn hash(bytes: &[u8], seed: u32) -> (u64, u64) {
    mur3::murmurhash3_x64_128(bytes, seed)
}

/// Hashes of the values that have no bit of a mask. The mask grows when there are too many.
#[derive(Clone)]
pub(super) struct DistinctSketch {
    size_max: usize,
    mask: u64,
    hashes: BTreeSet<u64>,
}

impl DistinctSketch {
    pub(super) fn new(size_max: i64) -> Self {
        let size_max = size_max.clamp(1, SKETCH_COUNTERS_MAX as i64) as usize;
        Self { size_max, mask: 0, hashes: BTreeSet::new() }
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        let (hash, _) = hash(value, 0);
        if hash & self.mask == 0 && self.hashes.insert(hash) && self.hashes.len() > self.size_max {
            self.mask = self.mask << 1 | 1;
            self.hashes.retain(|hash| hash & self.mask == 0);
        }
    }

    pub(super) fn into_message(self) -> FmSketch {
        FmSketch { mask: self.mask, hashset: self.hashes.into_iter().collect() }
    }
}
