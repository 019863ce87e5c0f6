//! Memtable: the library's concurrent skip list, with a Bloom filter.
//!
//! Most keys are in no memtable. A search of the skip list costs some twenty cache misses, the
//! filter one.

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use lsm_tree::{InternalValue, SeqNo, ValueType};

use super::bloom::KeyHash;
use super::error::Result;
use super::span::KeySpan;
use super::table::Lookup;
use crate::limits::{
    BLOB_SIZE_MIN, KEY_SIZE_MAX, MEMTABLE_BYTES_PER_FILTER_WORD, MEMTABLE_FILTER_WORDS_MAX,
};
use crate::{Cf, Order};

const _: () = assert!(Cf::ALL.len() <= u8::BITS as usize, "each family has a bit");

/// Entries by key and then newest first, or in the reverse of that order.
pub(super) type VersionedEntries<'a> = Box<dyn Iterator<Item = Result<InternalValue>> + Send + 'a>;

/// Entries with their sequence numbers. All bits are set before the write becomes visible.
pub(super) struct Memtable {
    entries: lsm_tree::Memtable,
    /// Allocated for the first entry.
    filter: OnceLock<Box<[AtomicU64]>>,
    words: usize,
    /// A bit for each family with an entry.
    families: AtomicU8,
    separable_bytes: AtomicU64,
}

self_cell::self_cell! {
    /// Entries of a memtable, which they keep alive.
    struct MemtableEntries {
        owner: Arc<Memtable>,
        #[covariant]
        dependent: VersionedEntries,
    }
}

impl Memtable {
    /// Creates a memtable that will have about `bytes`. Numbers ascend.
    pub(super) fn new(number: u64, bytes: u64) -> Arc<Self> {
        let words = (bytes / MEMTABLE_BYTES_PER_FILTER_WORD).clamp(1, MEMTABLE_FILTER_WORDS_MAX);
        let (entries, words) = (lsm_tree::Memtable::new(number), words as usize);
        let (filter, families, separable_bytes) = Default::default();
        Arc::new(Self { entries, filter, words, families, separable_bytes })
    }

    pub(super) fn number(&self) -> u64 {
        self.entries.id()
    }

    pub(super) fn size(&self) -> u64 {
        self.entries.size()
    }

    /// Returns the bytes of values that are large enough for a blob file.
    pub(super) fn separable_bytes(&self) -> u64 {
        self.separable_bytes.load(Ordering::Relaxed)
    }

    /// Inserts a stored key with a value or a tombstone.
    pub(super) fn insert(&self, cf: Cf, key: Bytes, value: Option<Bytes>, seqno: SeqNo) {
        // Reading a shared word is cheaper than writing it.
        if !self.has_family(cf) {
            self.families.fetch_or(1 << cf.index(), Ordering::Relaxed);
        }
        let hash = KeyHash::of_key(&key);
        let filter = self.filter.get_or_init(|| (0..self.words).map(|_| 0.into()).collect());
        filter[hash.bucket(self.words)].fetch_or(bits(hash), Ordering::Relaxed);
        let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        let value = value.unwrap_or_default();
        if value.len() >= BLOB_SIZE_MIN {
            self.separable_bytes.fetch_add(value.len() as u64, Ordering::Relaxed);
        }
        self.entries.insert(InternalValue::from_components(key, value, seqno, kind));
    }

    pub(super) fn has_family(&self, cf: Cf) -> bool {
        self.families.load(Ordering::Relaxed) & 1 << cf.index() != 0
    }

    /// Returns false if the memtable certainly has no key of the family, or none with the hash.
    pub(super) fn may_contain(&self, cf: Cf, hash: Option<KeyHash>) -> bool {
        let Some(filter) = self.filter.get().filter(|_| self.has_family(cf)) else { return false };
        let word = |hash: KeyHash| filter[hash.bucket(self.words)].load(Ordering::Relaxed);
        hash.is_none_or(|hash| word(hash) & bits(hash) == bits(hash))
    }

    /// Looks up the newest entry of a key below a sequence number.
    pub(super) fn get(&self, key: &[u8], seqno: SeqNo) -> Lookup {
        let found = self.entries.get(key, seqno)?;
        Some((!found.is_tombstone()).then(|| found.value.into()))
    }

    /// Returns the entries of a span. They may pass its far end.
    pub(super) fn entries(
        self: Arc<Self>,
        span: &KeySpan,
        order: Order,
    ) -> VersionedEntries<'static> {
        let (bound, _) = order.orient(&span.start, &span.end);
        // The library takes no longer key. No entry lies between the oldest one of the shortened
        // bound, which has sequence number 1 at least, and the bound itself.
        let len = bound.len().min(1 + KEY_SIZE_MAX);
        let seqno = if len < bound.len() { 0 } else { SeqNo::MAX };
        let bound = InternalValue::new_tombstone(bound.slice(..len), seqno).key;
        let mut entries = MemtableEntries::new(self, |memtable| {
            let list = &memtable.entries.items;
            let entry = |key, value| Ok(InternalValue { key, value });
            match order {
                Order::Forward => Box::new(
                    list.range(bound..).map(move |it| entry(it.key().clone(), it.value().clone())),
                ),
                Order::Reverse => Box::new(
                    list.range(..bound)
                        .rev()
                        .map(move |it| entry(it.key().clone(), it.value().clone())),
                ),
            }
        });
        Box::new(std::iter::from_fn(move || entries.with_dependent_mut(|_, it| it.next())))
    }
}

fn bits(hash: KeyHash) -> u64 {
    (0..4).fold(0, |bits, probe| bits | 1 << (hash.0 >> (6 * probe) & 63))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::span::stored_key;

    #[test]
    fn a_full_memtable_has_all_its_keys_and_few_others() {
        let key = |number: u32| stored_key(Cf::Lock, &number.to_be_bytes());
        let memtable = Memtable::new(0, 1 << 20);
        let mut count = 0;
        while memtable.size() < 1 << 20 {
            memtable.insert(Cf::Lock, key(count).into(), None, 1);
            count += 1;
        }
        let has = |it: &u32| memtable.may_contain(Cf::Lock, Some(KeyHash::of_key(&key(*it))));
        assert!((0..count).all(|number| has(&number)));
        assert!((count..count + 1000).filter(has).count() < 50);
    }
}
