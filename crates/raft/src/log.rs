//! The Raft log of a node: the persisted entries in the log store, and the tail in memory.
//!
//! ```text
//!            applied    handed out   durable    written       last
//!               │           │           │          │           │
//!   ────────────┴───────────┴───────────┴──────────┴───────────┘
//!   ◀── committed entries are handed out ─▶│◀──── in ────▶│◀ to be
//!       once they are durable              │    flight    │  written
//! ```
//!
//! The commit index is between `handed out` and `last`: a quorum of other nodes may commit an entry
//! that is not durable here yet.

mod slice;
mod tail;

use smallvec::SmallVec;

use crate::entry::{Entries, Entry, EntryStats, Payload, fitting};
use crate::flaw::{Flaw, Flaws};
use crate::id::{EntryId, Index, Term};
use crate::ready::WriteNumber;
use crate::storage::{LogError, LogStore, Snapshot};
use tail::Tail;

pub use slice::{LogSlice, SliceError};

/// Result of appending a leader's entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AppendResult {
    /// The log matches the leader's up to this entry.
    Matched(EntryId),
    /// The entry before the append is missing. The logs may match up to the hint.
    Rejected { hint: EntryId },
}

/// The log of one node.
///
/// Invariants:
/// - `applied <= handed <= commit <= last`.
/// - `durable <= written <= last`, and `handed <= durable` unless a snapshot is being installed.
/// - The tail has every entry that is not durable. All other entries are in the store.
/// - Committed entries are never replaced (Leader Completeness, Raft §5.4.3).
///
/// The fields used by every proposal come first ([`crate::Node`]).
#[repr(C)]
pub(crate) struct RaftLog {
    tail: Tail,
    /// Proposals since the last [`RaftLog::seal_batch`], which moves them into the tail as one
    /// batch.
    proposed: Vec<Entry>,
    /// In-flight writes, oldest first.
    writes: SmallVec<[InflightWrite; 2]>,
    applying: InflightApplies,
    last: EntryId,
    commit: Index,
    handed_out: Index,
    applied: Index,
    /// Last entry contained in a write.
    written: Index,
    durable: Index,
    /// Received snapshot, to be part of the next write.
    snapshot: Option<Box<Snapshot>>,
    /// Index of the last snapshot that this node received. Entries up to it are never handed out.
    restored: Index,
    /// True if the store could not read the entries to be applied. The read is retried later.
    is_stalled: bool,
    store: Box<dyn LogStore + Send>,
    /// Last error of the log store.
    pub(crate) fault: Option<LogError>,
    pub(crate) flaws: Flaws,
}

/// An in-flight write.
///
/// Its receipt counts for the entries up to `covers`. Replacing entries lowers that value for all
/// in-flight writes: a receipt for `(5, term 1)` says nothing about the entry now at index 5. That
/// is so even if it is `(5, term 1)` again, because a later write may have put another entry there
/// in between (the ABA problem).
#[derive(Debug)]
struct InflightWrite {
    number: WriteNumber,
    covers: Index,
}

/// Entries being applied: last index and bytes of each batch that was handed out.
#[derive(Debug, Default)]
struct InflightApplies {
    batches: SmallVec<[(Index, usize); 2]>,
    bytes: usize,
}

impl RaftLog {
    /// Opens the log in `store`. `commit` and `applied` must be within the log.
    pub(crate) fn new(store: Box<dyn LogStore + Send>, commit: Index, applied: Index) -> Self {
        let last = store.last();
        Self {
            tail: Tail::after(last),
            proposed: Vec::new(),
            last,
            commit,
            handed_out: applied,
            applied,
            written: last.index,
            durable: last.index,
            writes: SmallVec::new(),
            snapshot: None,
            restored: Index::ZERO,
            applying: InflightApplies::default(),
            is_stalled: false,
            fault: None,
            flaws: Flaws::NONE,
            store,
        }
    }

    pub(crate) fn store(&self) -> &dyn LogStore {
        &*self.store
    }

    /// Returns the last entry.
    pub(crate) fn last(&self) -> EntryId {
        self.last
    }

    /// Returns the index of the first entry that can be read.
    pub(crate) fn first(&self) -> Index {
        if self.is_installing() {
            self.tail.before().index.next()
        } else {
            self.store.first_index()
        }
    }

    pub(crate) fn commit(&self) -> Index {
        self.commit
    }

    pub(crate) fn applied(&self) -> Index {
        self.applied
    }

    pub(crate) fn handed_out(&self) -> Index {
        self.handed_out
    }

    pub(crate) fn durable(&self) -> Index {
        self.durable
    }

    pub(crate) fn restored(&self) -> Index {
        self.restored
    }

    /// True if a received snapshot is not durable yet. The store still has the log that the
    /// snapshot replaces.
    pub(crate) fn is_installing(&self) -> bool {
        self.durable < self.restored
    }

    /// Returns the term of the entry at `index`.
    pub(crate) fn term(&self, index: Index) -> Result<Term, LogError> {
        if index == self.last.index {
            return Ok(self.last.term);
        }
        let before = self.tail.before();
        if index == before.index {
            return Ok(before.term);
        }
        if index < before.index {
            if self.is_installing() {
                return Err(LogError::Compacted { first: before.index.next() });
            }
            return self.store.term(index);
        }
        let entry = self.tail.get(index).or_else(|| {
            let first = self.proposed.first()?.index;
            self.proposed.get(index.0.checked_sub(first.0)? as usize)
        });
        entry.map(|entry| entry.term).ok_or(LogError::BeyondEnd { last: self.last.index })
    }

    /// True if the log contains this entry. False for compacted entries.
    pub(crate) fn contains(&self, id: EntryId) -> bool {
        id == self.last || self.term(id.index) == Ok(id.term)
    }

    /// Returns the newest entry at or before `index` with a term of at most `term`: the point up to
    /// which two logs may match if only one of them has an entry of `term` at `index`. Skips a
    /// whole term per message instead of one entry (Raft §5.3, optimised as in etcd's library).
    pub(crate) fn find_conflict_by_term(&self, index: Index, term: Term) -> EntryId {
        let mut index = index.min(self.last.index);
        loop {
            match self.term(index) {
                Ok(found) if found <= term => return EntryId::new(found, index),
                Ok(_) => index = index.previous(),
                // Compacted, therefore committed, therefore equal in both logs. The leader will
                // send a snapshot if it has compacted the entry too.
                Err(_) => return EntryId::new(Term::ZERO, index),
            }
        }
    }

    /// Appends a proposal to the log of this leader.
    pub(crate) fn propose(&mut self, term: Term, payload: Payload) -> EntryId {
        let id = EntryId::new(term, self.last.index.next());
        self.proposed.push(Entry { index: id.index, term, payload });
        self.last = id;
        id
    }

    /// Moves the collected proposals into the tail as one batch.
    pub(crate) fn seal_batch(&mut self) {
        if self.proposed.len() > 1 {
            self.tail.push(self.proposed.drain(..).collect());
        } else if let Some(alone) = self.proposed.pop() {
            self.tail.push(alone.into());
        }
    }

    /// Appends entries received from a leader, if the preceding entry matches (Raft figure 2,
    /// AppendEntries).
    pub(crate) fn append(&mut self, slice: LogSlice) -> AppendResult {
        self.seal_batch();
        if slice.previous() == self.last {
            return AppendResult::Matched(self.extend(slice.into_entries()));
        }
        if slice.previous().index < self.commit {
            return self.append_below_commit(&slice);
        }
        if !self.contains(slice.previous()) {
            let index = slice.previous().index;
            let term = slice.previous().term;
            return AppendResult::Rejected { hint: self.find_conflict_by_term(index, term) };
        }
        AppendResult::Matched(self.append_new(slice.entries(), slice.last()))
    }

    /// Appends a slice that begins before the commit index. The leader's log has all committed
    /// entries, so only the entries after the commit index matter. The preceding entry may be
    /// compacted, and its term unknown.
    fn append_below_commit(&mut self, slice: &LogSlice) -> AppendResult {
        if slice.last().index <= self.commit {
            return AppendResult::Matched(self.committed());
        }
        let known = self.commit.since(slice.previous().index) as usize;
        let theirs = slice.entries()[known - 1].id();
        let ours = self.committed();
        assert!(theirs == ours, "a leader has {theirs} where {ours} was committed");
        let rest = slice.entries().part(known, slice.entries().len());
        AppendResult::Matched(self.append_new(&rest, slice.last()))
    }

    /// Returns the last committed entry.
    pub(crate) fn committed(&self) -> EntryId {
        let term = self.term(self.commit).expect("the commit index is within the log");
        EntryId::new(term, self.commit)
    }

    /// Appends the entries that are missing and replaces those that conflict. Entries after `last`
    /// are kept: a delayed message says nothing about them (Raft §5.3, "If an existing entry
    /// conflicts").
    fn append_new(&mut self, entries: &Entries, last: EntryId) -> EntryId {
        let Some(news) = entries.iter().position(|entry| !self.contains(entry.id())) else {
            if self.flaws.has(Flaw::StaleAppendTruncates) && last.index < self.last.index {
                self.truncate(last.index.next().max(self.commit.next()));
            }
            return last;
        };
        let index = entries[news].index;
        if index <= self.last.index {
            self.truncate(index);
        }
        self.extend(entries.part(news, entries.len()))
    }

    fn extend(&mut self, entries: Entries) -> EntryId {
        self.tail.push(entries);
        self.last = self.tail.last();
        self.last
    }

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: Index) {
        assert!(
            index > self.commit,
            "a leader's entry at {index} replaces one that was committed up to {}",
            self.commit
        );
        let kept = index.previous();
        if kept <= self.tail.before().index {
            let term = self.term(kept).expect("an entry above the commit index is in the log");
            self.tail = Tail::after(EntryId::new(term, kept));
        } else {
            self.tail.truncate(index);
        }
        self.last = self.tail.last();
        self.written = self.written.min(kept);
        self.durable = self.durable.min(kept);
        if self.flaws.has(Flaw::ReceiptForReplaced) {
            return;
        }
        for write in &mut self.writes {
            write.covers = write.covers.min(kept);
        }
    }

    /// Raises the commit index to `commit`.
    pub(crate) fn commit_to(&mut self, commit: Index) {
        assert!(
            commit <= self.last.index,
            "commit {commit} is beyond the log, which ends at {}",
            self.last.index
        );
        self.commit = self.commit.max(commit);
    }

    /// Replaces the whole log by a snapshot. `Node` has checked that the snapshot is ahead of the
    /// log.
    pub(crate) fn restore(&mut self, snapshot: Box<Snapshot>) {
        let last = snapshot.last;
        assert!(
            last.index > self.commit,
            "a snapshot at {} for a log committed up to {}",
            last.index,
            self.commit
        );
        self.proposed.clear();
        self.tail = Tail::after(last);
        self.last = last;
        self.commit = last.index;
        self.handed_out = last.index;
        self.written = last.index;
        self.restored = last.index;
        // Receipts of in-flight writes say nothing about the new log.
        self.durable = Index::ZERO;
        for write in &mut self.writes {
            write.covers = Index::ZERO;
        }
        self.snapshot = Some(snapshot);
    }

    /// True if entries or a snapshot are to be written.
    pub(crate) fn has_unwritten(&self) -> bool {
        self.written < self.last.index || self.snapshot.is_some()
    }

    /// Returns the entries and the snapshot to be written, and records them as write `number`.
    pub(crate) fn take_unwritten(
        &mut self,
        number: WriteNumber,
    ) -> (Entries, Option<Box<Snapshot>>) {
        self.seal_batch();
        let entries = self.tail.range(self.written.next(), self.last.index.next());
        self.written = self.last.index;
        self.writes.push(InflightWrite { number, covers: self.written });
        (entries, self.snapshot.take())
    }

    /// Records that this write, and all before it, are durable.
    pub(crate) fn on_synced(&mut self, number: WriteNumber) {
        while let Some(write) = self.writes.first() {
            if write.number > number {
                break;
            }
            self.durable = self.durable.max(write.covers);
            self.writes.remove(0);
        }
        if !self.is_installing() {
            // The driver installed the snapshot with this write. Older entries will not be applied
            // any more.
            self.advance_applied(self.restored);
        }
        assert!(
            self.durable <= self.written,
            "durable up to {} and written up to {}",
            self.durable,
            self.written
        );
    }

    /// Allows another read of the log store after a failed one.
    pub(crate) fn retry(&mut self) {
        self.is_stalled = false;
    }

    /// Returns the last index that may be handed out to be applied.
    fn appliable(&self) -> Index {
        if self.flaws.has(Flaw::ApplyBeforeSync) && !self.is_installing() {
            return self.commit;
        }
        self.commit.min(self.durable)
    }

    /// True if committed entries can be handed out. `bytes_max` limits the bytes being applied.
    pub(crate) fn has_appliable(&self, bytes_max: usize) -> bool {
        self.handed_out < self.appliable()
            && (self.applying.bytes < bytes_max || self.applying.batches.is_empty())
            && !self.is_stalled
    }

    /// Hands out entries to be applied, at most `bytes_max` bytes, if [`RaftLog::has_appliable`].
    pub(crate) fn take_appliable(&mut self, bytes_max: usize) -> Entries {
        let entries = match self.entries(self.handed_out.next(), self.appliable().next(), bytes_max)
        {
            Ok(entries) => entries,
            Err(error) => {
                self.fault = Some(error);
                self.is_stalled = true;
                return Entries::EMPTY;
            }
        };
        let Some(last) = entries.last() else { return entries };
        self.handed_out = last.index;
        let bytes = entries.size();
        self.applying.batches.push((last.index, bytes));
        self.applying.bytes += bytes;
        entries
    }

    /// Records that the entries up to `applied` have been applied.
    pub(crate) fn on_applied(&mut self, applied: Index) {
        assert!(
            applied <= self.handed_out,
            "applied up to {applied}, but only {} was handed out",
            self.handed_out
        );
        self.advance_applied(applied);
    }

    fn advance_applied(&mut self, applied: Index) {
        self.applied = self.applied.max(applied);
        while let Some(&(last, bytes)) = self.applying.batches.first() {
            if last > self.applied {
                break;
            }
            self.applying.bytes -= bytes;
            self.applying.batches.remove(0);
        }
    }

    /// Returns the entries of `first..end`: as many as fit, and at least one.
    pub(crate) fn entries(
        &self,
        first: Index,
        end: Index,
        bytes_max: usize,
    ) -> Result<Entries, LogError> {
        let start = self.tail.before().index.next();
        if first >= start {
            let range = self.tail.range(first, end);
            if range.size() <= bytes_max {
                return Ok(range);
            }
            return Ok(range.part(0, fitting(&range, bytes_max)));
        }
        if self.is_installing() {
            return Err(LogError::Compacted { first: start });
        }
        self.store.entries(first, end.min(start), bytes_max)
    }

    /// Removes persisted entries from memory: entries that were handed out and are before `needed`,
    /// and above `bytes_max` also other committed ones.
    pub(crate) fn trim(&mut self, needed: Index, bytes_max: usize) {
        let done = self.handed_out.min(self.durable);
        while let Some(oldest) = self.tail.oldest() {
            let is_done = oldest <= done && oldest <= needed;
            let is_much = self.tail.bytes() > bytes_max && oldest <= self.appliable();
            if !is_done && !is_much {
                break;
            }
            self.tail.drop_oldest();
        }
    }

    /// Releases memory that a quiescent node does not need. The store has every entry, and all are
    /// applied.
    pub(crate) fn shrink(&mut self) {
        self.trim(Index::MAX, 0);
        self.tail.shrink();
        self.proposed.shrink_to_fit();
        self.writes.shrink_to_fit();
        self.applying.batches.shrink_to_fit();
    }

    /// Returns the totals over the entries of `first..=last`. Reads memory only: uncommitted
    /// entries of this leader are always there.
    pub(crate) fn stats_between(&self, first: Index, last: Index) -> EntryStats {
        self.tail.stats_between(first, last)
    }

    /// True if a membership change is among the committed entries that were not handed out.
    pub(crate) fn has_change_to_hand_out(&self, page_bytes: usize) -> Result<bool, LogError> {
        let mut first = self.handed_out.next();
        while first <= self.commit {
            let page = self.entries(first, self.commit.next(), page_bytes)?;
            let Some(last) = page.last() else { break };
            if page.stats().has_change {
                return Ok(true);
            }
            first = last.index.next();
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests;
