//! Split check: measures a region and finds its split keys.
//!
//! The size of a region is estimated from its writes, which counts overwritten keys repeatedly. So
//! a large estimate only triggers a full scan, and the result decides on the split.

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::{EngineError, EngineSnapshot, Iter, Size};

use crate::limits::SPLIT_REGIONS_MAX;
use crate::snapshot::REPLICATED_CFS;

/// Size limits of a region and of the parts it is split into.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SizeBounds {
    /// Limits above which a region is split, by bytes or keys.
    pub max: Size,
    /// Target size of a part, by bytes or keys.
    pub piece: Size,
}

impl SizeBounds {
    /// Returns true if a region of this size has to be split.
    pub fn is_exceeded(&self, size: Size) -> bool {
        size.bytes > self.max.bytes || size.keys > self.max.keys
    }

    fn is_piece_full(&self, size: Size) -> bool {
        size.bytes >= self.piece.bytes || size.keys >= self.piece.keys
    }

    /// Returns true if enough was written since the last check to repeat it.
    pub fn is_recheck_due(&self, written: Size) -> bool {
        written.bytes >= (self.max.bytes / 8).max(1) || written.keys >= (self.max.keys / 8).max(1)
    }
}

/// Result of a split check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SplitCheckResult {
    /// Size of the region.
    pub size: Size,
    /// Split keys in ascending order; empty if the region is not too large.
    pub split_keys: Vec<Bytes>,
}

/// Scans `range` and returns its size and split keys. `boundary` returns the first key that has to
/// stay in one region with an encoded key: versions of a key are never separated.
pub fn find_split_keys(
    view: &dyn EngineSnapshot,
    range: &KeyRange,
    bounds: &SizeBounds,
    boundary: fn(&Bytes) -> Bytes,
) -> Result<SplitCheckResult, EngineError> {
    let mut pairs = FamilyMergeIter::new(view, range)?;
    let mut total = Size::default();
    let mut piece = Size::default();
    let mut split_keys: Vec<Bytes> = Vec::new();
    let mut last = range.start().clone();
    while let Some((key, len)) = pairs.next()? {
        let belongs_to = boundary(&key);
        if bounds.is_piece_full(piece) && split_keys.len() < SPLIT_REGIONS_MAX && belongs_to > last
        {
            // Copied, because the key references a whole block of the engine.
            split_keys.push(Bytes::copy_from_slice(&belongs_to));
            piece = Size::default();
        }
        let pair = Size { bytes: len as u64, keys: 1 };
        total = total.plus(pair);
        piece = piece.plus(pair);
        last = belongs_to;
    }
    // The last part joins the one before it if both fit into a region.
    if !bounds.is_exceeded(piece.plus(bounds.piece)) {
        split_keys.pop();
    }
    if !bounds.is_exceeded(total) {
        split_keys.clear();
    }
    Ok(SplitCheckResult { size: total, split_keys })
}

/// Merging iterator over all families, which returns keys with the length of their pairs.
struct FamilyMergeIter {
    /// Iterators, each with its next pair.
    families: Vec<(Box<dyn Iter>, Option<KeyAndSize>)>,
}

/// Key, and length of the pair.
type KeyAndSize = (Bytes, usize);

impl FamilyMergeIter {
    fn new(view: &dyn EngineSnapshot, range: &KeyRange) -> Result<Self, EngineError> {
        let mut families = Vec::with_capacity(REPLICATED_CFS.len());
        for cf in REPLICATED_CFS {
            let mut pairs = view.iter_uncached(cf, range);
            let first = next(&mut *pairs)?;
            // Most families are empty, and are skipped from then on.
            if first.is_some() {
                families.push((pairs, first));
            }
        }
        Ok(Self { families })
    }

    fn next(&mut self) -> Result<Option<KeyAndSize>, EngineError> {
        let open = self.families.iter_mut().filter(|(_, first)| first.is_some());
        let smallest = open.min_by(|(_, one), (_, other)| one.cmp(other));
        let Some((pairs, first)) = smallest else { return Ok(None) };
        let following = next(&mut **pairs)?;
        Ok(std::mem::replace(first, following))
    }
}

fn next(pairs: &mut dyn Iter) -> Result<Option<KeyAndSize>, EngineError> {
    Ok(pairs.next_key()?.map(|(key, value_len)| {
        let len = key.len() + value_len;
        (key, len)
    }))
}

#[cfg(test)]
mod tests {
    use kiva_engine::memory::MemoryEngine;
    use kiva_engine::{Cf, Engine, WriteBatch};

    use super::*;

    const BOUNDS: SizeBounds = SizeBounds {
        max: Size { bytes: 800, keys: u64::MAX },
        piece: Size { bytes: 500, keys: u64::MAX },
    };

    /// Returns an engine with pairs of ten bytes each.
    fn engine(keys: impl IntoIterator<Item = (Cf, String)>) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        for (cf, key) in keys {
            batch.put(cf, key.as_bytes(), &vec![b'v'; 10 - key.len()]);
        }
        engine.write(&batch).unwrap();
        engine
    }

    fn look(engine: &MemoryEngine, bounds: &SizeBounds) -> SplitCheckResult {
        find_split_keys(&*engine.snapshot(), &KeyRange::ALL, bounds, Bytes::clone).unwrap()
    }

    /// Covers 3B-split-check-size: below, at and above the limit; the first piece reaches its size.
    #[test]
    fn only_a_too_large_region_is_split_at_the_target_size() {
        for (count, split_keys) in [(79, vec![]), (80, vec![]), (81, vec!["k0050"])] {
            let engine = engine((0..count).map(|n| (Cf::Default, format!("k{n:04}"))));
            let found = look(&engine, &BOUNDS);
            assert_eq!(found.size, Size { bytes: count * 10, keys: count });
            assert_eq!(found.split_keys, split_keys, "{count} pairs");
        }
        // Several parts at once, without a small one at the end.
        let engine = engine((0..205).map(|n| (Cf::Default, format!("k{n:04}"))));
        assert_eq!(look(&engine, &BOUNDS).split_keys, ["k0050", "k0100", "k0150"]);
        let by_keys = SizeBounds {
            max: Size { bytes: u64::MAX, keys: 10 },
            piece: Size { bytes: u64::MAX, keys: 7 },
        };
        assert_eq!(look(&engine, &by_keys).split_keys.len(), 28);
    }

    #[test]
    fn families_are_counted_together_and_versions_of_a_key_stay_together() {
        let keys = (0..100).flat_map(|n| {
            let key = format!("k{:02}.{n:02}", n / 9);
            [(Cf::Default, key.clone()), (Cf::Write, key)]
        });
        let engine = engine(keys);
        let up_to_dot = |key: &Bytes| key.slice(..3);
        let found =
            find_split_keys(&*engine.snapshot(), &KeyRange::ALL, &BOUNDS, up_to_dot).unwrap();
        assert_eq!(found.size, Size { bytes: 2_000, keys: 200 });
        assert_eq!(found.split_keys, ["k03", "k06", "k09"]);
    }
}
