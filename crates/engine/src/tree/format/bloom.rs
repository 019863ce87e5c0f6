//! Prefix Bloom filters: the hash of a key, and the filters of tables.
//!
//! A transaction reads the versions of a key as a range, so filters have keys without their
//! timestamps. The prefix of a stored key is its family and the memcomparable string after it. No
//! such string begins with another one, so all keys that begin with a prefix have that prefix.

use kiva_base::codec;
use xxhash_rust::xxh3::xxh3_64;

use crate::Cf;
use crate::limits::FILTER_BITS_PER_KEY;

/// Bytes that have all bits of a key: one cache line.
const LINE: usize = 64;
/// Bits that a key sets.
const PROBES: u32 = 7;

/// Hash of a stored key or of its prefix. Part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyHash(pub(crate) u64);

impl KeyHash {
    /// Hashes the prefix of a stored key, or the whole key if it has none.
    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self(xxh3_64(prefix(key).unwrap_or(key)))
    }

    /// Hashes the prefix that all stored keys between two have, if there is one.
    pub(crate) fn of_range(start: &[u8], end: &[u8]) -> Option<Self> {
        prefix(start).filter(|prefix| end.starts_with(prefix)).map(|prefix| Self(xxh3_64(prefix)))
    }

    /// Maps the hash to a number below `count`.
    pub(crate) fn bucket(self, count: usize) -> usize {
        // Scales the upper half of the hash, which is cheaper than a division.
        (((self.0 >> 32) * count as u64) >> 32) as usize
    }

    /// Returns the positions and masks of its bits in a filter of this size.
    fn bits(self, size: usize) -> impl Iterator<Item = (usize, u8)> {
        let line = self.bucket(size / LINE) * LINE;
        let mixed = kiva_base::split_mix::mix(self.0);
        // Nine bits choose one of the 512 in a line. The hash is mixed again, because its upper
        // half has chosen the line.
        let bits = (0..PROBES).map(move |probe| (mixed >> (9 * probe)) as usize % (8 * LINE));
        bits.map(move |bit| (line + bit / 8, 1 << (bit % 8)))
    }
}

/// Returns the part of a stored key that all its versions share.
pub(crate) fn prefix(key: &[u8]) -> Option<&[u8]> {
    let (family, rest) = key.split_first()?;
    // Only the families of transactions have encoded keys.
    if !matches!(Cf::from_byte(*family)?, Cf::Lock | Cf::Value | Cf::Write) {
        return None;
    }
    Some(&key[..=codec::encoded_prefix_len(rest)?])
}

/// Builds the filter of some keys.
pub(crate) fn build(hashes: &[KeyHash]) -> Vec<u8> {
    let size = (hashes.len() * FILTER_BITS_PER_KEY).div_ceil(8 * LINE) * LINE;
    let mut filter = vec![0; size];
    for (at, mask) in hashes.iter().flat_map(|hash| hash.bits(size)) {
        filter[at] |= mask;
    }
    filter
}

/// Returns false if the filter certainly lacks the key.
pub(crate) fn may_contain(filter: &[u8], hash: KeyHash) -> bool {
    // A filter that is too short excludes nothing.
    hash.bits(filter.len()).all(|(at, mask)| filter.get(at).is_none_or(|byte| byte & mask != 0))
}

#[cfg(test)]
mod tests {
    use kiva_base::Key;

    use super::*;
    use crate::tree::span::stored_key;

    #[test]
    fn a_range_has_a_prefix_only_within_the_versions_of_one_key() {
        let key = |name: &'static str, suffix: &[u8]| {
            stored_key(Cf::Write, &[&Key::from(name).encode().0, suffix].concat())
        };
        let hash = |end: &[u8]| KeyHash::of_range(&key("a", b"1"), end);
        let of_key = KeyHash::of_key(&key("a", b""));
        assert_eq!([hash(&key("a", b"9")), hash(&key("b", b""))], [Some(of_key), None]);
    }

    #[test]
    fn a_filter_has_all_its_keys_and_one_percent_of_others() {
        let hashes = Vec::from_iter((0..20_000_u32).map(|it| KeyHash::of_key(&it.to_be_bytes())));
        let (added, others) = hashes.split_at(10_000);
        let filter = build(added);
        assert!(added.iter().all(|hash| may_contain(&filter, *hash)));
        assert!(others.iter().filter(|hash| may_contain(&filter, **hash)).count() < 130);
    }
}
