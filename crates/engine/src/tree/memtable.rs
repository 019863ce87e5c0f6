//! Memtable with a prefix Bloom filter.
//!
//! A transaction looks up the lock and the versions of each key, and most keys are in no memtable.
//! A search of the skip list costs some twenty cache misses, the filter one.
//!
//! The prefix of a stored key is its family and the memcomparable string after it. No such string
//! begins with another one, so all keys that begin with a prefix have that prefix.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use kiva_base::codec;
use lsm_tree::{InternalValue, Memtable};
use xxhash_rust::xxh3::xxh3_64;

use crate::Cf;
use crate::limits::{MEMTABLE_BYTES_PER_FILTER_WORD, MEMTABLE_FILTER_WORDS_MAX};

/// Memtable of the library, with the prefixes of its keys.
pub(super) struct FilteredMemtable {
    pub(super) entries: Arc<Memtable>,
    /// Allocated for the first prefix. Bits are set before a write becomes visible, and the lock of
    /// the view keeps that order.
    filter: OnceLock<Box<[AtomicU64]>>,
    words: usize,
}

/// Hash of a prefix.
#[derive(Clone, Copy)]
pub(super) struct PrefixHash(u64);

impl FilteredMemtable {
    /// Wraps an empty memtable that will have about `bytes`.
    pub(super) fn new(entries: Arc<Memtable>, bytes: u64) -> Arc<Self> {
        assert!(entries.is_empty(), "the filter would lack the keys of a memtable");
        let words = (bytes / MEMTABLE_BYTES_PER_FILTER_WORD).clamp(1, MEMTABLE_FILTER_WORDS_MAX);
        Arc::new(Self { entries, filter: OnceLock::new(), words: words as usize })
    }

    /// Inserts an entry. Call under the memtable lock.
    pub(super) fn insert(&self, entry: InternalValue) {
        if let Some(hash) = PrefixHash::of_key(&entry.key.user_key) {
            let empty = || (0..self.words).map(|_| AtomicU64::new(0)).collect();
            hash.word(self.filter.get_or_init(empty)).fetch_or(hash.bits(), Ordering::Relaxed);
        }
        self.entries.insert(entry);
    }

    /// Returns false if the memtable certainly has no key with the prefix, or none at all.
    pub(super) fn may_contain(&self, prefix: Option<PrefixHash>) -> bool {
        let Some(hash) = prefix else { return !self.entries.is_empty() };
        let word = self.filter.get().map_or(0, |it| hash.word(it).load(Ordering::Relaxed));
        word & hash.bits() == hash.bits()
    }
}

impl PrefixHash {
    /// Hashes the prefix of a stored key, if it has one.
    pub(super) fn of_key(key: &[u8]) -> Option<Self> {
        Self::of_range(key, key)
    }

    /// Hashes the prefix that all stored keys between two have, if there is one.
    pub(super) fn of_range(start: &[u8], end: &[u8]) -> Option<Self> {
        let (family, key) = start.split_first()?;
        if !matches!(Cf::from_byte(*family)?, Cf::Lock | Cf::Value | Cf::Write) {
            return None;
        }
        let prefix = &start[..=codec::encoded_prefix_len(key)?];
        end.starts_with(prefix).then(|| Self(xxh3_64(prefix)))
    }

    fn word(self, filter: &[AtomicU64]) -> &AtomicU64 {
        &filter[(((self.0 >> 32) * filter.len() as u64) >> 32) as usize]
    }

    fn bits(self) -> u64 {
        (0..4).fold(0, |bits, probe| bits | 1 << (self.0 >> (6 * probe) & 63))
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::Key;

    use super::*;
    use crate::tree::snapshot::stored_key;

    #[test]
    fn a_range_has_a_prefix_only_within_the_versions_of_one_key() {
        let key = |name: &'static str, suffix: &[u8]| {
            stored_key(Cf::Write, &[&Key::from(name).encode().0, suffix].concat())
        };
        let hash = |end: &[u8]| PrefixHash::of_range(&key("a", b"1"), end).map(|it| it.0);
        let of_key = PrefixHash::of_key(&key("a", b"")).expect("it is encoded").0;
        assert_eq!([hash(&key("a", b"9")), hash(&key("b", b""))], [Some(of_key), None]);
    }

    #[test]
    fn a_full_memtable_has_all_its_prefixes_and_few_others() {
        let key = |number: u32| stored_key(Cf::Lock, &Key::from(number.to_string()).encode().0);
        let memtable = FilteredMemtable::new(Arc::new(Memtable::new(0)), 1 << 20);
        let mut count = 0;
        while memtable.entries.size() < 1 << 20 {
            memtable.insert(InternalValue::new_tombstone(key(count), count.into()));
            count += 1;
        }
        let has = |number: &u32| memtable.may_contain(PrefixHash::of_key(&key(*number)));
        assert!((0..count).all(|number| has(&number)));
        assert!((count..count + 1000).filter(has).count() < 50);
    }
}
