//! Sketches: of the number of distinct values after Flajolet and Martin, and of their frequencies.

use std::collections::BTreeSet;

use crate::error::{Error, Result};
use crate::limits::SKETCH_COUNTERS_MAX;
use crate::tipb::{CmSketch, CmSketchRow, FmSketch};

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

    /// Bytes of the hashes.
    pub(super) fn memory(&self) -> usize {
        self.hashes.len() * size_of::<u64>()
    }

    pub(super) fn into_message(self) -> FmSketch {
        FmSketch { mask: self.mask, hashset: self.hashes.into_iter().collect() }
    }
}

/// Count-min sketch: a value adds one to a counter of each row, chosen by its hash.
#[derive(Clone)]
pub(super) struct CountMinSketch {
    rows: Vec<CmSketchRow>,
}

impl CountMinSketch {
    pub(super) fn new(depth: i32, width: i32) -> Result<Self> {
        let [depth, width] = [depth, width].map(|it| it.max(0) as usize);
        if depth * width > SKETCH_COUNTERS_MAX {
            return Err(Error::TooLarge { what: "sketch", limit: 4 * SKETCH_COUNTERS_MAX });
        }
        Ok(Self {
            rows: match depth * width {
                0 => Vec::new(),
                _ => vec![CmSketchRow { counters: vec![0; width] }; depth],
            },
        })
    }

    pub(super) fn add(&mut self, value: &[u8]) {
        self.update(value, |counter| counter.saturating_add(1));
    }

    pub(super) fn remove(&mut self, value: &[u8], count: u64) {
        self.update(value, |counter| u64::from(counter).saturating_sub(count) as u32);
    }

    fn update(&mut self, value: &[u8], change: impl Fn(u32) -> u32) {
        let (mut position, step) = hash(value, 0);
        for CmSketchRow { counters } in &mut self.rows {
            let at = (position % counters.len() as u64) as usize;
            counters[at] = change(counters[at]);
            position = position.wrapping_add(step);
        }
    }

    /// Bytes of the rows.
    pub(super) fn memory(&self) -> usize {
        self.rows.iter().map(|it| size_of_val(it) + size_of_val(&it.counters[..])).sum()
    }

    pub(super) fn into_message(self) -> CmSketch {
        CmSketch { rows: self.rows, top_n: Vec::new() }
    }
}
