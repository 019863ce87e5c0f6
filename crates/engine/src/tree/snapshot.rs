//! Snapshots and iterators: views of the tree that are limited to one family.

use bytes::{Buf, Bytes};
use kiva_base::KeyRange;
use lsm_tree::SeqNo;

use super::bloom::KeyHash;
use super::cursor::RunCursor;
use super::error::Result;
use super::merging_iter::{MergedEntry, MergingIter};
use super::reader::BlockReader;
use super::span::{KeySpan, stored_key};
use super::super_version::{CurrentView, LocalVersion};
use super::table::ScanState;
use crate::limits::KEY_SIZE_MAX;
use crate::{Cf, EngineSnapshot, Iter, Order};

pub(super) struct TreeSnapshot {
    view: LocalVersion,
    seqno: SeqNo,
}

impl TreeSnapshot {
    pub(super) fn new(current: &CurrentView) -> Self {
        let (view, seqno) = current.get();
        Self { view, seqno }
    }

    /// Creates a snapshot of the tables alone.
    pub(super) fn of_tables(current: &CurrentView) -> Self {
        Self { view: current.current(), seqno: 0 }
    }

    fn open_cursors(&self, cf: Cf, entries: &mut MergingIter) -> Result<()> {
        for memtable in &self.view.memtables {
            if self.seqno > 0 && memtable.may_contain(cf, entries.scan.prefix) {
                entries.add(RunCursor::of_memtable(memtable, self.seqno, &entries.scan)?);
            }
        }
        self.view.version.levels_of(&[cf.byte()]).runs().try_for_each(|run| entries.add_run(run))
    }
}

impl EngineSnapshot for TreeSnapshot {
    fn may_contain(&self, cf: Cf) -> bool {
        let start = [cf.byte()];
        let mut tables =
            self.view.version.levels_of(&start).runs().flat_map(|it| it.first_from(&start));
        self.view.memtables.iter().any(|memtable| memtable.has_family(cf))
            || tables.any(|table| table.span.start[0] <= cf.byte())
    }

    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>> {
        if key.len() > KEY_SIZE_MAX {
            return Ok(None);
        }
        let key = stored_key(cf, key);
        let hash = KeyHash::of_key(&key);
        let mut memtables = self.view.memtables.iter().filter(|it| it.may_contain(cf, Some(hash)));
        if let Some(found) = memtables.find_map(|memtable| memtable.get(&key, self.seqno)) {
            return Ok(found);
        }
        let mut reader = BlockReader::default();
        let mut tables = self.view.version.levels_of(&key).runs().flat_map(|it| it.table_of(&key));
        let found = tables.find_map(|table| table.get(&key, hash, &mut reader).transpose());
        reader.report(&self.view.store);
        found.unwrap_or(Ok(None))
    }

    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter> {
        let scan = ScanState::new(KeySpan::of(cf, range), order, BlockReader::default());
        let state = if range.is_empty() { IterState::Ended } else { IterState::Unopened(cf) };
        let snapshot = Self { view: self.view.clone(), seqno: self.seqno };
        Box::new(TreeIter { entries: MergingIter::new(scan), state, snapshot })
    }
}

struct TreeIter {
    entries: MergingIter,
    state: IterState,
    /// Dropped after the cursors, which therefore are not the last owners of a table.
    snapshot: TreeSnapshot,
}

enum IterState {
    Unopened(Cf),
    Open,
    Ended,
}

impl TreeIter {
    /// Returns the next key for which `read` has a result.
    #[inline]
    fn find<T>(
        &mut self,
        read: impl Fn(&mut MergedEntry<'_>) -> Result<Option<T>>,
    ) -> Result<Option<(Bytes, T)>> {
        // An error ends the iteration.
        match std::mem::replace(&mut self.state, IterState::Ended) {
            IterState::Unopened(cf) => self.snapshot.open_cursors(cf, &mut self.entries)?,
            IterState::Open => {}
            IterState::Ended => return Ok(None),
        }
        while let Some(mut entry) = self.entries.next()? {
            if let Some(found) = read(&mut entry)? {
                let mut key = entry.cursor.shared_key();
                key.advance(1);
                self.state = IterState::Open;
                return Ok(Some((key, found)));
            }
        }
        Ok(None)
    }
}

impl Iter for TreeIter {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>> {
        self.find(|entry| entry.cursor.read_value(entry.reader))
    }

    fn next_key(&mut self) -> Result<Option<(Bytes, usize)>> {
        self.find(|entry| Ok(entry.cursor.stored_value()?.size()))
    }
}

impl Drop for TreeIter {
    fn drop(&mut self) {
        self.entries.scan.reader.report(&self.snapshot.view.store);
    }
}
