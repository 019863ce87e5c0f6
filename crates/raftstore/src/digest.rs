//! Digests of region data, to compare replicas.
//!
//! Replicas that have applied the same entries hold the same data. [`compute_digest()`] reads one
//! engine snapshot, which also has the matching applied index. Digests are comparable only at the
//! same index.
//!
//! Only readable data is compared. Stores delete unreadable versions independently, so the caller
//! passes a [`DigestFilter`] that excludes them.

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_engine::{Cf, EngineSnapshot, Size};
use kiva_raft::EntryId;
use xxhash_rust::xxh3::Xxh3;

use crate::meta::{self, MetaError, RegionRecord};

/// Column families of a region, in reading order: locks and write records tell the filter which
/// values are readable. `local` is specific to a store.
const DIGEST_ORDER: [Cf; 7] =
    [Cf::Lock, Cf::Write, Cf::Default, Cf::Value, Cf::RawDefault, Cf::RawLock, Cf::RawWrite];

/// Column families that are listed even if they are empty. The others were added later: while they
/// are empty, digests do not change.
const ALWAYS_LISTED: [Cf; 3] = [Cf::Lock, Cf::Write, Cf::Default];

/// Filter for pairs that a store may delete at any time. Gets all pairs of a region: locks, then
/// write records, then the other column families, each in key order.
pub trait DigestFilter: Send {
    /// Returns whether all replicas at the same applied index have this pair.
    fn includes(&mut self, cf: Cf, key: &Bytes, value: &Bytes) -> bool;
}

/// Digest of one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Digest {
    /// Region at the applied index.
    pub record: RegionRecord,
    /// Last applied entry.
    pub applied: EntryId,
    /// Digests of the non-empty column families, ordered by their encoded byte; `default`, `lock`
    /// and `write` are always listed.
    pub families: Vec<FamilyDigest>,
}

impl Digest {
    /// Returns a combined hash over region and data.
    pub fn sum(&self) -> u64 {
        let mut hash = Xxh3::new();
        hash.update(&meta::encode_region(&self.record));
        for family in &self.families {
            hash.update(&family.hash.to_be_bytes());
        }
        hash.digest()
    }

    /// Returns the size of the data.
    pub fn size(&self) -> Size {
        let sizes = self.families.iter().map(|it| Size { bytes: it.bytes, keys: it.pairs });
        sizes.fold(Size::default(), Size::plus)
    }
}

/// Digest of one column family in the range of a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FamilyDigest {
    /// Column family.
    pub cf: Cf,
    /// Number of pairs.
    pub pairs: u64,
    /// Size of keys and values in bytes.
    pub bytes: u64,
    /// XXH3 over all pairs in key order, with a length before each key and value.
    pub hash: u64,
}

/// Computes the digest of a region in `view`; `None` if it has no data there. Without a filter all
/// pairs are included. Reads the whole region. `keep_reading` is called with the size of every
/// pair, and cancels the computation by returning false.
pub fn compute_digest(
    view: &dyn EngineSnapshot,
    region: RegionId,
    mut filter: Option<&mut dyn DigestFilter>,
    keep_reading: &mut dyn FnMut(usize) -> bool,
) -> Result<Option<Digest>, MetaError> {
    let record = meta::load_region(view, region)?;
    let state = meta::load_apply_state(view, region)?;
    let (Some(record), Some(state)) = (record, state) else {
        return Ok(None);
    };
    let mut families = Vec::with_capacity(DIGEST_ORDER.len());
    for cf in DIGEST_ORDER {
        let mut found = FamilyDigest { cf, pairs: 0, bytes: 0, hash: 0 };
        let mut hash = Xxh3::new();
        let mut pairs = view.iter_from_files(cf, &record.region.range);
        while let Some((key, value)) = pairs.next()? {
            if !keep_reading(key.len() + value.len()) {
                return Ok(None);
            }
            if filter.as_mut().is_some_and(|filter| !filter.includes(cf, &key, &value)) {
                continue;
            }
            for bytes in [&key, &value] {
                hash.update(&(bytes.len() as u64).to_be_bytes());
                hash.update(bytes);
                found.bytes += bytes.len() as u64;
            }
            found.pairs += 1;
        }
        found.hash = hash.digest();
        if found.pairs > 0 || ALWAYS_LISTED.contains(&cf) {
            families.push(found);
        }
    }
    families.sort_by_key(|family| family.cf.byte());
    Ok(Some(Digest { record, applied: state.applied, families }))
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, Peer, PeerId, PeerRole, Region, StoreId, fixtures};
    use kiva_engine::memory::MemoryEngine;
    use kiva_engine::{Engine, WriteBatch};

    use super::*;

    fn region() -> Region {
        let id = PeerId::new(3).unwrap();
        let store = StoreId::new(4).unwrap();
        fixtures::region(2, "b", "d", Epoch::FIRST, vec![Peer { id, store, role: PeerRole::Voter }])
    }

    /// Creates a replica with these pairs.
    fn replica(pairs: &[(Cf, &str, &str)]) -> MemoryEngine {
        let engine = MemoryEngine::new();
        let mut batch = WriteBatch::new();
        meta::save_initial_region(region(), &mut batch);
        for (cf, key, value) in pairs {
            batch.put(*cf, key.as_bytes(), value.as_bytes());
        }
        engine.write(&batch).unwrap();
        engine
    }

    fn of(engine: &MemoryEngine, filter: Option<&mut dyn DigestFilter>) -> Digest {
        let found =
            compute_digest(&*engine.snapshot(), region().id, filter, &mut |_| true).unwrap();
        found.expect("the region has data")
    }

    #[test]
    fn replicas_with_the_same_pairs_have_equal_digests() {
        let one = replica(&[(Cf::Default, "b", "1"), (Cf::Write, "c", "2")]);
        let beside = [(Cf::Default, "a", "x"), (Cf::Default, "d", "x"), (Cf::Local, "c", "x")];
        let other =
            replica(&[&beside[..], &[(Cf::Write, "c", "2"), (Cf::Default, "b", "1")]].concat());
        assert_eq!(of(&one, None), of(&other, None));
        let found = of(&one, None);
        assert_eq!(found.applied, meta::INITIAL_ENTRY);
        let counts: Vec<_> =
            found.families.iter().map(|one| (one.cf, one.pairs, one.bytes)).collect();
        assert_eq!(counts, [(Cf::Default, 1, 2), (Cf::Lock, 0, 0), (Cf::Write, 1, 2)]);
    }

    #[test]
    fn any_difference_changes_the_digest() {
        let good = of(&replica(&[(Cf::Default, "b", "12"), (Cf::Lock, "c", "3")]), None);
        for bad in [
            &[(Cf::Default, "b", "13"), (Cf::Lock, "c", "3")][..],
            &[(Cf::Default, "b1", "2"), (Cf::Lock, "c", "3")],
            &[(Cf::Default, "b", "12")],
            &[(Cf::Default, "b", "12"), (Cf::Write, "c", "3")],
            &[(Cf::Default, "b", "12"), (Cf::Lock, "c", "3"), (Cf::Lock, "c\0", "")],
        ] {
            assert_ne!(of(&replica(bad), None).families, good.families, "{bad:?}");
        }
    }

    #[test]
    fn expired_pairs_are_excluded() {
        struct Expired;
        impl DigestFilter for Expired {
            fn includes(&mut self, _: Cf, _: &Bytes, value: &Bytes) -> bool {
                value != "old"
            }
        }
        let before = replica(&[(Cf::Default, "b", "old"), (Cf::Default, "c", "new")]);
        let after = replica(&[(Cf::Default, "c", "new")]);
        assert_ne!(of(&before, None), of(&after, None));
        assert_eq!(of(&before, Some(&mut Expired)), of(&after, Some(&mut Expired)));
    }

    #[test]
    fn a_store_without_the_region_has_no_digest() {
        let engine = MemoryEngine::new();
        assert_eq!(
            compute_digest(&*engine.snapshot(), region().id, None, &mut |_| true).unwrap(),
            None
        );
    }
}
