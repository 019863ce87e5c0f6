//! Checks that each key belongs to exactly one region, across splits and merges.
//!
//! A split or merge gives the resulting regions a higher version. So every key belongs to one
//! region in each version, independently of how far each store has applied its log:
//!
//! ```text
//!   version 1   ├────────── 1 ──────────┤
//!   version 2   ├──── 1 ────┼──── 2 ────┤      valid from its first appearance on any store
//!   version 3   ├────────── 1 ──────────┤
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::{KeyRange, Region, RegionId};

/// Range of every region in every version, and the newest regions.
#[derive(Default)]
pub(super) struct KeyCoverage {
    seen: BTreeMap<(RegionId, u64), KeyRange>,
    /// Newest regions by start key. They cover all keys, without gap or overlap.
    newest: BTreeMap<Bytes, Region>,
}

impl KeyCoverage {
    /// Returns true when the region was seen in this version before.
    pub(super) fn contains(&self, region: &Region) -> bool {
        self.seen.contains_key(&(region.id, region.epoch.version))
    }

    /// Adds the regions that a store has at one moment; fails on a gap or an overlap.
    pub(super) fn add<'a>(
        &mut self,
        regions: impl IntoIterator<Item = &'a Region>,
    ) -> Result<(), String> {
        let mut regions: Vec<_> = regions.into_iter().collect();
        // A merged region may still exist, beside the one that took over its keys.
        regions.sort_by_key(|region| region.epoch.version);
        let mut has_changed = false;
        for region in regions {
            let id = region.id;
            let version = region.epoch.version;
            if let Some(known) = self.seen.get(&(id, version)) {
                if *known != region.range {
                    return Err(format!("region {id} has two ranges in version {version}"));
                }
                continue;
            }
            has_changed = true;
            self.seen.insert((id, version), region.range.clone());
            // Previous owners of these keys.
            let replaced = |_: &Bytes, other: &mut Region| {
                other.id == id || other.range.overlaps(&region.range)
            };
            for (_, other) in self.newest.extract_if(.., replaced) {
                if other.epoch.version >= version {
                    return Err(format!("{region:?} overlaps {other:?}, which is not older"));
                }
            }
            self.newest.insert(region.range.start().clone(), region.clone());
        }
        if has_changed { self.check() } else { Ok(()) }
    }

    fn check(&self) -> Result<(), String> {
        let mut next = Some(Bytes::new());
        for (start, region) in &self.newest {
            if next.as_ref() != Some(start) {
                return Err(format!("no region covers the keys before region {}", region.id));
            }
            next = Some(region.range.end().clone()).filter(|end| !end.is_empty());
        }
        match next {
            None => Ok(()),
            Some(from) => Err(format!("no region covers the keys from {from:?} on")),
        }
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, fixtures};

    use super::*;

    fn region(id: u64, version: u64, start: &'static str, end: &'static str) -> Region {
        let epoch = Epoch { conf_ver: 1, version };
        fixtures::region(id, start, end, epoch, Vec::new())
    }

    fn violation(steps: &[&[Region]]) -> Option<String> {
        let mut coverage = KeyCoverage::default();
        steps.iter().find_map(|regions| coverage.add(*regions).err())
    }

    #[test]
    fn uncovered_and_overlapping_keys_are_detected() {
        let whole = [region(1, 1, "", "")];
        let halves = [region(1, 2, "", "m"), region(2, 2, "m", "")];
        let merged = [region(2, 3, "", "")];
        // A lagging store adds no new version.
        let good = [&whole[..], &halves, &whole, &merged, &halves];
        assert_eq!(violation(&good), None);
        let expected = [
            ("no region covers the keys from", [region(1, 2, "", "m"), region(2, 2, "m", "x")]),
            ("no region covers the keys before", [region(1, 2, "", "m"), region(2, 2, "n", "")]),
            ("not older", [region(1, 2, "", "m"), region(2, 2, "k", "")]),
            ("not older", [region(1, 2, "", "m"), region(2, 1, "m", "")]),
        ];
        for (what, halves) in expected {
            let found = violation(&[&whole, &halves]).expect("a violation");
            assert!(found.contains(what), "{found}");
        }
        let found = violation(&[&halves, &[region(1, 2, "", "l")]]).expect("a violation");
        assert!(found.contains("two ranges"), "{found}");
    }
}
