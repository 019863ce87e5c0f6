//! In-memory tail of the log: entries that are not persisted yet, and recent ones as a cache.

use std::collections::VecDeque;

use crate::entry::{Entries, Entry, EntryStats};
use crate::id::{EntryId, Index};

/// Entries after `before`, in the batches in which they were appended.
///
/// A batch has the proposals of one [`Ready`](crate::Ready) on the leader, or the content of one
/// append on a follower. It is sent, written and applied as a whole, so that entries are usually
/// never copied.
///
/// Invariants:
/// - Batches are not empty and consecutive; the first one follows `before`.
/// - `bytes` is the sum over the batches.
#[derive(Debug)]
pub(super) struct Tail {
    /// Last entry before the tail.
    before: EntryId,
    batches: VecDeque<EntryBatch>,
    bytes: usize,
}

#[derive(Debug)]
struct EntryBatch {
    entries: Entries,
    first: Index,
    last: EntryId,
}

impl EntryBatch {
    fn new(entries: Entries) -> Option<Self> {
        let first = entries.first()?.index;
        let last = entries.last()?.id();
        Some(Self { entries, first, last })
    }

    /// Returns the memory used, payloads included.
    fn bytes(&self) -> usize {
        self.entries.size() + self.entries.len() * size_of::<Entry>()
    }
}

impl Tail {
    /// Returns an empty tail after `before`.
    pub(super) fn after(before: EntryId) -> Self {
        Self { before, batches: VecDeque::new(), bytes: 0 }
    }

    /// Returns the last entry before the tail.
    pub(super) fn before(&self) -> EntryId {
        self.before
    }

    /// Returns the last entry, or the one before an empty tail.
    pub(super) fn last(&self) -> EntryId {
        self.batches.back().map_or(self.before, |batch| batch.last)
    }

    /// Returns the memory used, payloads included.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a batch.
    pub(super) fn push(&mut self, entries: Entries) {
        let Some(batch) = EntryBatch::new(entries) else { return };
        assert_eq!(batch.first, self.last().index.next(), "batches are consecutive");
        self.bytes += batch.bytes();
        self.batches.push_back(batch);
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate(&mut self, index: Index) {
        while let Some(batch) = self.batches.pop_back() {
            self.bytes -= batch.bytes();
            if batch.first < index {
                let kept = index.since(batch.first) as usize;
                self.push(batch.entries.part(0, kept.min(batch.entries.len())));
                return;
            }
        }
    }

    /// Returns the last index of the oldest batch.
    pub(super) fn oldest(&self) -> Option<Index> {
        self.batches.front().map(|batch| batch.last.index)
    }

    /// Removes the oldest batch.
    pub(super) fn drop_oldest(&mut self) {
        if let Some(batch) = self.batches.pop_front() {
            self.bytes -= batch.bytes();
            self.before = batch.last;
        }
    }

    /// Releases unused capacity.
    pub(super) fn shrink(&mut self) {
        self.batches.shrink_to_fit();
    }

    /// Returns the entry at `index`, if it is in the tail.
    pub(super) fn get(&self, index: Index) -> Option<&Entry> {
        let batch = self.batches.get(self.position(index))?;
        if index < batch.first {
            return None;
        }
        batch.entries.get(index.since(batch.first) as usize)
    }

    /// Returns the entries of `first..end`, which must be in the tail. Shared if they are in one
    /// batch, copied otherwise.
    pub(super) fn range(&self, first: Index, end: Index) -> Entries {
        if first >= end {
            return Entries::EMPTY;
        }
        if let Some(batch) = self.newest(first, end.previous()) {
            return batch.entries.clone();
        }
        let position = self.position(first);
        let batch = &self.batches[position];
        if (first, end) == (batch.first, batch.last.index.next()) {
            return batch.entries.clone();
        }
        let start = first.since(batch.first) as usize;
        if end <= batch.last.index.next() {
            return batch.entries.part(start, start + end.since(first) as usize);
        }
        let mut gathered = Vec::with_capacity(end.since(first) as usize);
        for batch in self.batches.range(position..) {
            if batch.first >= end {
                break;
            }
            let start = first.since(batch.first) as usize;
            let stop = (end.since(batch.first) as usize).min(batch.entries.len());
            gathered.extend_from_slice(&batch.entries[start..stop]);
        }
        gathered.into()
    }

    /// Returns the totals over the entries of `first..=last` that are in the tail.
    pub(super) fn stats_between(&self, first: Index, last: Index) -> EntryStats {
        if let Some(batch) = self.newest(first, last) {
            return batch.entries.stats();
        }
        let mut stats = EntryStats::ZERO;
        for batch in self.batches.range(self.position(first).min(self.batches.len())..) {
            if batch.first > last {
                break;
            }
            let is_whole = first <= batch.first && batch.last.index <= last;
            stats = stats.and(if is_whole {
                batch.entries.stats()
            } else {
                let start = first.max(batch.first).since(batch.first) as usize;
                let stop = last.next().since(batch.first) as usize;
                EntryStats::of(&batch.entries[start..stop.min(batch.entries.len())])
            });
        }
        stats
    }

    /// Returns the newest batch if it has exactly these entries, the common case.
    fn newest(&self, first: Index, last: Index) -> Option<&EntryBatch> {
        self.batches.back().filter(|batch| (batch.first, batch.last.index) == (first, last))
    }

    /// Returns the position of the first batch that does not end before `index`.
    fn position(&self, index: Index) -> usize {
        // Most lookups are in the newest batch.
        if self.batches.back().is_some_and(|batch| batch.first <= index) {
            return self.batches.len() - 1;
        }
        self.batches.partition_point(|batch| batch.last.index < index)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::entry::Payload;
    use crate::id::Term;
    use crate::membership::MembershipChange;

    fn run(term: u64, indexes: std::ops::Range<u64>) -> Entries {
        let entry = |index| Entry {
            index: Index(index),
            term: Term(term),
            payload: Payload::Command(vec![0; 10].into()),
        };
        indexes.map(entry).collect()
    }

    fn tail() -> Tail {
        let mut tail = Tail::after(EntryId::new(Term(1), Index(4)));
        tail.push(run(1, 5..8));
        tail.push(run(2, 8..9));
        tail.push(run(2, 9..13));
        tail
    }

    fn indexes(entries: &Entries) -> Vec<u64> {
        entries.iter().map(|entry| entry.index.0).collect()
    }

    #[test]
    fn a_range_may_cross_batches() {
        let tail = tail();
        for first in 5..13 {
            for end in first..14 {
                let range = tail.range(Index(first), Index(end));
                assert_eq!(indexes(&range), (first..end).collect::<Vec<_>>());
            }
        }
        let shared = tail.range(Index(10), Index(12));
        assert!(std::ptr::eq(&shared[0], tail.get(Index(10)).unwrap()));
        assert_eq!(tail.get(Index(4)), None);
        assert_eq!(tail.get(Index(13)), None);
    }

    #[test]
    fn truncation_works_inside_and_between_batches() {
        for index in 5..14 {
            let mut truncated = tail();
            truncated.truncate(Index(index));
            assert_eq!(truncated.last().index, Index(index - 1));
            assert_eq!(
                indexes(&truncated.range(Index(5), Index(index))),
                (5..index).collect::<Vec<_>>()
            );
            let bytes: usize = truncated.batches.iter().map(EntryBatch::bytes).sum();
            assert_eq!(truncated.bytes(), bytes);
        }
    }

    #[test]
    fn stats_are_the_sum_over_the_entries() {
        let mut tail = tail();
        let change = MembershipChange::Leave { context: Vec::new().into() };
        let payload = Payload::Membership(Arc::new(change));
        tail.push([Entry { index: Index(13), term: Term(2), payload }].into_iter().collect());
        for first in 0..14 {
            for last in first..14 {
                let range = tail.range(Index(first.max(5)), Index(last.max(4) + 1));
                let stats = tail.stats_between(Index(first), Index(last));
                assert_eq!(stats, EntryStats::of(&range), "{first}..={last}");
                assert_eq!(stats.has_change, last == 13);
            }
        }
    }

    #[test]
    fn the_last_dropped_entry_keeps_its_id() {
        let mut tail = tail();
        assert_eq!(tail.oldest(), Some(Index(7)));
        tail.drop_oldest();
        tail.drop_oldest();
        assert_eq!(tail.before(), EntryId::new(Term(2), Index(8)));
        assert_eq!(tail.get(Index(8)), None);
        tail.drop_oldest();
        assert_eq!((tail.bytes(), tail.last().index), (0, Index(12)));
    }
}
