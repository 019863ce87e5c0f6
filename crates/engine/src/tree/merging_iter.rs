//! Forward iterator that merges memtables and runs of tables.
//!
//! The library has one for both directions. It seeks the end of the range in every table, reads
//! ahead, and passes every entry through a heap. Most reads want the first pair of a range, or long
//! stretches of one run, and this iterator does neither of these for them.

use std::sync::Arc;

use bytes::Bytes;
use lsm_tree::{InternalValue, Memtable, Result, SeqNo, Slice, ValueType};

/// Entries from the start of a range on, by key and then newest first. They may pass its end.
pub(super) type Entries<'a> = Box<dyn Iterator<Item = Result<InternalValue>> + Send + 'a>;

/// Iterator over the pairs that are visible at a sequence number.
pub(super) struct MergingIter {
    /// Sources that have not been read.
    unread: Vec<Entries<'static>>,
    /// Source of the last entry.
    current: Option<Entries<'static>>,
    /// Other sources with their next entries, which are below the end. The smallest is last.
    waiting: Vec<(InternalValue, Entries<'static>)>,
    end: Bytes,
    seqno: SeqNo,
    /// Key of the last visible entry, which hides older ones. No stored key is empty.
    last_key: Vec<u8>,
}

impl MergingIter {
    pub(super) fn new(sources: Vec<Entries<'static>>, end: Bytes, seqno: SeqNo) -> Self {
        let waiting = Vec::with_capacity(sources.len());
        Self { unread: sources, current: None, waiting, end, seqno, last_key: Vec::new() }
    }

    /// Returns the next stored key and its value. Must not be called after an error.
    #[inline]
    pub(super) fn next(&mut self) -> Result<Option<(Slice, Slice)>> {
        while let Some(InternalValue { key, value }) = self.next_entry()? {
            if key.seqno < self.seqno && *key.user_key != *self.last_key {
                self.last_key.clear();
                self.last_key.extend_from_slice(&key.user_key);
                if !key.is_tombstone() {
                    return Ok(Some((key.user_key, value)));
                }
            }
        }
        Ok(None)
    }

    #[inline]
    fn next_entry(&mut self) -> Result<Option<InternalValue>> {
        let Some(entry) = self.current.as_mut().and_then(Iterator::next).transpose()? else {
            return self.switch_source(None);
        };
        let is_next = match self.waiting.last() {
            Some((other, _)) => entry.key < other.key,
            None => *entry.key.user_key < *self.end,
        };
        if is_next { Ok(Some(entry)) } else { self.switch_source(Some(entry)) }
    }

    /// Continues with the source of the smallest entry. `entry` is the next of the current one.
    fn switch_source(&mut self, entry: Option<InternalValue>) -> Result<Option<InternalValue>> {
        if let Some((entry, source)) = entry.zip(self.current.take()) {
            self.enqueue(entry, source);
        }
        while let Some(mut source) = self.unread.pop() {
            if let Some(first) = source.next().transpose()? {
                self.enqueue(first, source);
            }
        }
        let (entry, source) = self.waiting.pop().unzip();
        self.current = source;
        Ok(entry)
    }

    fn enqueue(&mut self, entry: InternalValue, source: Entries<'static>) {
        if *entry.key.user_key < *self.end {
            let position = self.waiting.partition_point(|(other, _)| other.key > entry.key);
            self.waiting.insert(position, (entry, source));
        }
    }
}

self_cell::self_cell! {
    /// Entries of a memtable, which they keep alive.
    struct MemtableEntries {
        owner: Arc<Memtable>,
        #[covariant]
        dependent: Entries,
    }
}

/// Returns the entries of a memtable from a key on.
pub(super) fn memtable_entries(memtable: Arc<Memtable>, start: Slice) -> Entries<'static> {
    let newest = InternalValue::from_components(start, [], SeqNo::MAX, ValueType::Value).key;
    let mut entries = MemtableEntries::new(memtable, |memtable| {
        let found = memtable.items.range(newest..);
        Box::new(
            found.map(|it| Ok(InternalValue { key: it.key().clone(), value: it.value().clone() })),
        )
    });
    Box::new(std::iter::from_fn(move || entries.with_dependent_mut(|_, entries| entries.next())))
}
