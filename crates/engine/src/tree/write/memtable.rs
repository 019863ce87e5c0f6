//! Memtable: a skip list with a Bloom filter, a hash index and range tombstones.
//!
//! Most keys are in no memtable. A search of the skip list costs a dozen cache misses, the filter
//! one. A range tombstone hides all older entries in its range, here and below, until the flush
//! [excises](crate::tree::version::excise) them. So tables have none.

use std::iter::once;
use std::ops::Range;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use super::skip_list::{KeyStart, MemtableEntry, NODE_SIZE, NodeNumber, SkipList, key_start};
use crate::knobs::STEPS_BEFORE_SEEK;
use crate::limits::{
    MEMTABLE_BYTES_PER_FILTER_WORD, MEMTABLE_FILTER_WORDS_MAX, RANGE_TOMBSTONES_MAX,
};
use crate::tree::format::bloom::KeyHash;
use crate::tree::format::table::{Lookup, ScanState};
use crate::tree::span::KeySpan;
use crate::tree::{Options, SeqNo};
use crate::{Cf, Order};

/// Level of the skip list whose entries are a sample for a partition: about one in 64.
const SAMPLE_LEVEL: usize = 3;
/// Bits that a key sets in its word of the filter.
const PROBES: u32 = 4;

const _: () = assert!(Cf::ALL.len() <= u8::BITS as usize, "each family has a bit");

/// Entries with their sequence numbers. All bits are set before the write becomes visible.
pub(crate) struct Memtable {
    number: u64,
    entries: SkipList,
    /// Starts of ranges as keys, and their ends as values.
    range_tombstones: OnceLock<SkipList>,
    /// Allocated for the first entry.
    filter: OnceLock<Box<[HashBucket]>>,
    /// Sequence number from which the buckets count.
    first_seqno: OnceLock<SeqNo>,
    words: usize,
    blob_size_min: usize,
    /// A bit for each family with an entry.
    families: AtomicU8,
    size: AtomicU64,
    separable_bytes: AtomicU64,
    hidden_bytes: AtomicU64,
}

/// Keys with the same part of their hash.
#[derive(Default)]
struct HashBucket {
    /// Word of the Bloom filter.
    bits: AtomicU64,
    /// Entry with the highest sequence number, which is thus the newest of its key: the relative
    /// number in the upper half, and the node in the lower. Zero there leaves it to a search.
    newest: AtomicU64,
}

impl HashBucket {
    fn may_contain(&self, hash: KeyHash) -> bool {
        self.bits.load(Ordering::Relaxed) & bits(hash) == bits(hash)
    }

    /// Returns a node that probably has the same key, or another version of it.
    fn hint(&self, hash: KeyHash) -> Option<NodeNumber> {
        self.may_contain(hash).then(|| self.newest.load(Ordering::Acquire) as NodeNumber)
    }
}

impl Memtable {
    /// Creates a memtable. Numbers ascend.
    pub(crate) fn new(number: u64, options: &Options) -> Arc<Self> {
        let words = (options.memtable_bytes / MEMTABLE_BYTES_PER_FILTER_WORD)
            .clamp(1, MEMTABLE_FILTER_WORDS_MAX);
        Arc::new(Self {
            number,
            entries: SkipList::new(),
            range_tombstones: OnceLock::new(),
            filter: OnceLock::new(),
            first_seqno: OnceLock::new(),
            words: words as usize,
            blob_size_min: options.blob_size_min,
            families: 0.into(),
            size: 0.into(),
            separable_bytes: 0.into(),
            hidden_bytes: 0.into(),
        })
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    /// Returns the bytes of tables under its range tombstones, which its flush will free.
    pub(crate) fn hidden_bytes(&self) -> u64 {
        self.hidden_bytes.load(Ordering::Relaxed)
    }

    /// Returns the bytes of values that are large enough for a blob file.
    pub(crate) fn separable_bytes(&self) -> u64 {
        self.separable_bytes.load(Ordering::Relaxed)
    }

    /// Inserts stored keys with values or tombstones.
    pub(crate) fn insert(&self, entries: impl Iterator<Item = (Cf, MemtableEntry)>) {
        let mut size = 0;
        self.entries.insert(entries.map(|(cf, entry)| {
            size += NODE_SIZE + entry.bytes.len();
            self.create(cf, entry)
        }));
        self.size.fetch_add(size as u64, Ordering::Relaxed);
    }

    /// Creates the node of an entry, and adds it to the filter and the index. Returns it with
    /// the hint for its position.
    fn create(&self, cf: Cf, entry: MemtableEntry) -> (NodeNumber, Option<NodeNumber>) {
        // Reading a shared word is cheaper than writing it.
        if !self.has_family(cf) {
            self.families.fetch_or(1 << cf.index(), Ordering::Relaxed);
        }
        let hash = KeyHash::of_key(entry.key());
        let filter =
            self.filter.get_or_init(|| (0..self.words).map(|_| HashBucket::default()).collect());
        let bucket = &filter[hash.bucket(self.words)];
        let hint = bucket.hint(hash);
        bucket.bits.fetch_or(bits(hash), Ordering::Relaxed);
        if entry.value().len() >= self.blob_size_min {
            self.separable_bytes.fetch_add(entry.value().len() as u64, Ordering::Relaxed);
        }
        let relative = entry.seqno.saturating_sub(*self.first_seqno.get_or_init(|| entry.seqno));
        let relative = relative.min(u32::MAX.into());
        let number = self.entries.create(entry);
        // At either bound the order of the entries is lost.
        let indexed = if (1..u32::MAX.into()).contains(&relative) { number } else { 0 };
        bucket.newest.fetch_max(relative << 32 | u64::from(indexed), Ordering::Release);
        (number, hint)
    }

    /// Inserts a range tombstone. Every read checks it, so it counts as a share of the memtable.
    pub(crate) fn delete_range(&self, span: &KeySpan, seqno: SeqNo, hidden_bytes: u64) {
        let bytes = [&*span.start, &span.end].concat().into();
        let key_len = span.start.len() as u32;
        let tombstone = MemtableEntry { bytes, key_len, seqno, is_tombstone: true };
        let list = self.range_tombstones.get_or_init(SkipList::new);
        list.insert(once((list.create(tombstone), None)));
        let share = self.words as u64 * MEMTABLE_BYTES_PER_FILTER_WORD / RANGE_TOMBSTONES_MAX;
        self.size.fetch_add(share, Ordering::Relaxed);
        self.hidden_bytes.fetch_add(hidden_bytes, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn has_range_tombstones(&self) -> bool {
        self.range_tombstones.get().is_some()
    }

    /// Returns the range tombstones with their sequence numbers, in the order of their starts.
    pub(crate) fn range_tombstones(&self) -> impl Iterator<Item = (Range<&[u8]>, SeqNo)> {
        let all = self.range_tombstones.get().into_iter().flat_map(|list| list.level(0));
        all.map(|it| (it.key()..it.value(), it.seqno))
    }

    /// Returns the sequence number of the newest range tombstone over a key that is below
    /// `visible`, or zero.
    #[inline]
    pub(crate) fn deleted_at(&self, key: &[u8], visible: SeqNo) -> SeqNo {
        let over = self.range_tombstones().filter(|it| it.1 < visible && it.0.contains(&key));
        over.map(|(_, seqno)| seqno).max().unwrap_or(0)
    }

    /// Divides all keys into up to `count` spans with about equally many entries.
    pub(crate) fn partition(&self, count: usize) -> Vec<KeySpan> {
        let sample = Vec::from_iter(self.entries.level(SAMPLE_LEVEL));
        let cuts = sample.iter().step_by(sample.len().div_ceil(count).max(1)).skip(1);
        KeySpan::ALL.cut_at(cuts.map(|entry| entry.key().to_vec().into()))
    }

    pub(crate) fn has_family(&self, cf: Cf) -> bool {
        self.families.load(Ordering::Relaxed) & 1 << cf.index() != 0
    }

    /// Returns false if the memtable certainly has no key of the family, or none with the hash.
    pub(crate) fn may_contain(&self, cf: Cf, hash: Option<KeyHash>) -> bool {
        let Some(filter) = self.filter.get().filter(|_| self.has_family(cf)) else { return false };
        hash.is_none_or(|hash| filter[hash.bucket(self.words)].may_contain(hash))
    }

    /// Looks up the newest entry of a key among some sequence numbers.
    pub(crate) fn get(&self, key: &[u8], hash: KeyHash, seqnos: &Range<SeqNo>) -> Lookup {
        let newest = self.filter.get()?[hash.bucket(self.words)].newest.load(Ordering::Acquire);
        // The index saves the search, unless a later key has taken the bucket, or the entry is not
        // visible to this reader.
        if let Some(entry) = self.entries.entry(newest as NodeNumber)
            && seqnos.contains(&entry.seqno)
            && entry.key() == key
        {
            return Some(entry.shared_value());
        }
        let found =
            self.entries.entry(self.entries.seek(key, seqnos.end.checked_sub(1)?, None).1)?;
        (found.key() == key && found.seqno >= seqnos.start).then(|| found.shared_value())
    }
}

/// Cursor at the newest entry of a key among some sequence numbers.
pub(crate) struct MemtableCursor {
    memtable: Arc<Memtable>,
    seqnos: Range<SeqNo>,
    at: NodeNumber,
    /// In a reverse scan: a node of the key before.
    before: NodeNumber,
    /// Start of the key at which the span ends.
    end: KeyStart,
}

impl MemtableCursor {
    /// Opens a cursor at the first entry; `None` if the scan has none.
    pub(crate) fn open(
        memtable: &Arc<Memtable>,
        seqnos: Range<SeqNo>,
        scan: &ScanState,
    ) -> Option<Self> {
        let (bound, _) = scan.order.orient(&scan.span.start, &scan.span.end);
        let hint = |hash: KeyHash| memtable.filter.get()?[hash.bucket(memtable.words)].hint(hash);
        let (before, at) = memtable.entries.seek(bound, SeqNo::MAX, scan.prefix.and_then(hint));
        let mut cursor =
            Self { memtable: memtable.clone(), seqnos, at, before, end: key_start(&scan.span.end) };
        cursor.settle(scan).map(|()| cursor)
    }

    #[inline]
    pub(crate) fn entry(&self) -> &MemtableEntry {
        self.memtable.entries.entry(self.at).expect("the cursor is at an entry")
    }

    /// Returns the key. Not inlined, so that the comparison of two cursors can be.
    #[inline(never)]
    pub(crate) fn key(&self) -> &[u8] {
        self.entry().key()
    }

    /// Moves to the next key. Returns false at the end.
    #[inline]
    pub(crate) fn advance(&mut self, scan: &ScanState) -> bool {
        if scan.order == Order::Forward {
            if let Some((next, entry)) = self.memtable.entries.next_key(self.at, &self.end)
                && self.seqnos.contains(&entry.seqno)
            {
                self.at = next;
                return true;
            }
            self.at = self.skip_versions(self.at, self.entry().key(), 0);
        }
        self.settle(scan).is_some()
    }

    /// Moves forward to the start of the scan, which has passed the cursor. Returns false at the
    /// end.
    pub(crate) fn seek(&mut self, scan: &ScanState) -> bool {
        self.at = self.memtable.entries.seek(&scan.span.start, SeqNo::MAX, Some(self.at)).1;
        self.settle(scan).is_some()
    }

    /// Finds the next key with a visible entry: from `at` on, or in reverse from `before` on.
    fn settle(&mut self, scan: &ScanState) -> Option<()> {
        let list = &self.memtable.entries;
        let newest = self.seqnos.end.checked_sub(1)?;
        if scan.order == Order::Forward {
            loop {
                let entry = list.entry(self.at).filter(|it| *it.key() < *scan.span.end)?;
                if self.seqnos.contains(&entry.seqno) {
                    return Some(());
                }
                // An entry that is too new may be followed by a visible one of its key. One under a
                // range tombstone is followed only by older ones.
                let wanted = if entry.seqno > newest { newest } else { 0 };
                self.at = self.skip_versions(self.at, entry.key(), wanted);
            }
        }
        loop {
            // The search ends at the newest version of the key, and next to the key before.
            let key = list.entry(self.before).filter(|it| *it.key() >= *scan.span.start)?.key();
            (self.before, self.at) = list.seek(key, SeqNo::MAX, Some(self.before));
            if list.entry(self.at)?.seqno > newest {
                self.at = self.skip_versions(self.at, key, newest);
            }
            let found = list.entry(self.at).filter(|it| it.key() == key);
            if found.is_some_and(|it| self.seqnos.contains(&it.seqno)) {
                return Some(());
            }
        }
    }

    /// Returns the first node after `at` that is no version of its key above `seqno`.
    fn skip_versions(&self, mut at: NodeNumber, key: &[u8], seqno: SeqNo) -> NodeNumber {
        let list = &self.memtable.entries;
        // Most keys have few versions, but one that is written all the time has thousands.
        for _ in STEPS_BEFORE_SEEK.rounds() {
            at = list.next(at);
            if list.entry(at).is_none_or(|it| it.seqno <= seqno || it.key() != key) {
                return at;
            }
        }
        list.seek(key, seqno, None).1
    }
}

fn bits(hash: KeyHash) -> u64 {
    // Six bits of the hash choose one of 64. They come from its lower half, and the word from the
    // upper one.
    (0..PROBES).fold(0, |bits, probe| bits | 1 << (hash.0 >> (6 * probe) & 63))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::span::stored_key;

    #[test]
    fn a_get_finds_the_newest_visible_entry_whatever_the_order_of_the_inserts() {
        let memtable = Memtable::new(0, &Options { memtable_bytes: 1, ..Options::default() });
        let key = stored_key(Cf::Lock, b"k");
        let far = 1 << 40;
        let seqnos = [10, 8, 7, 14, 12, far + 2, far];
        for (last, seqno) in seqnos.into_iter().enumerate() {
            let bytes = [&key[..], &SeqNo::to_be_bytes(seqno)].concat().into();
            memtable.insert(once((
                Cf::Lock,
                MemtableEntry { bytes, key_len: 2, seqno, is_tombstone: false },
            )));
            for end in (1..16).chain(far..far + 4) {
                let expected = seqnos[..=last].iter().filter(|it| **it < end).max();
                let found = memtable.get(&key, KeyHash::of_key(&key), &(0..end)).flatten();
                assert_eq!(found, expected.map(|it| it.to_be_bytes().to_vec().into()));
            }
        }
    }

    #[test]
    fn a_full_memtable_has_all_its_keys_and_few_others() {
        let key = |number: u32| stored_key(Cf::Lock, &number.to_be_bytes());
        let memtable = Memtable::new(0, &Options { memtable_bytes: 1 << 20, ..Options::default() });
        let mut count = 0;
        while memtable.size() < 1 << 20 {
            let bytes = key(count).into();
            memtable.insert(once((
                Cf::Lock,
                MemtableEntry { bytes, key_len: 5, seqno: 1, is_tombstone: true },
            )));
            count += 1;
        }
        let has = |it: &u32| memtable.may_contain(Cf::Lock, Some(KeyHash::of_key(&key(*it))));
        assert!((0..count).all(|number| has(&number)));
        assert!((count..count + 1000).filter(has).count() < 50);
    }
}
