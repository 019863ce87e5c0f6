//! Flushes.
//!
//! ```text
//! active memtable ──seal──▶ sealed ──flush──▶ run in L0 ──compaction──▶ levels below
//! ```
//!
//! Memtables are sealed between batches and flushed in order, each in one edit of the manifest. So
//! the durable state is a prefix of the batches at any time.

use std::sync::{Arc, MutexGuard};

use kiva_base::KeyRange;
use lsm_tree::SeqNo;

use super::cursor::RunCursor;
use super::error::Result;
use super::memtable::Memtable;
use super::output::RunWriter;
use super::reader::BlockReader;
use super::span::KeySpan;
use super::table::{ScanState, Sstable};
use super::version::{TreeVersion, VersionBuilder};
use super::{Shared, lock};
use crate::stats::WriteJob;
use crate::{Cf, Order};

impl Shared {
    /// Makes all earlier writes durable.
    pub(super) fn flush(&self) -> Result<()> {
        // Sealing after the wait lets concurrent callers share a memtable.
        let flushing = lock(&self.flush_lock);
        let (active, _) = self.seal(0, 0)?;
        self.flush_before(active, &flushing)
    }

    /// Flushes the memtables that are sealed now.
    pub(super) fn flush_sealed(&self) -> Result<()> {
        let flushing = lock(&self.flush_lock);
        let active = self.views.current().memtables[0].number();
        self.flush_before(active, &flushing)
    }

    /// Flushes the memtables with numbers below this one.
    pub(super) fn flush_before(&self, number: u64, _flushing: &MutexGuard<'_, ()>) -> Result<()> {
        loop {
            self.check_poison()?;
            let oldest = self.views.current().memtables.last().cloned();
            let Some(oldest) = oldest.filter(|it| it.number() < number) else { return Ok(()) };
            self.background.wait_for_l0();
            self.flush_memtable(&oldest).map_err(|error| self.fail(error))?;
        }
    }

    fn flush_memtable(&self, memtable: &Arc<Memtable>) -> Result<()> {
        let tables = self.write_tables(memtable, &self.views.current().version)?;
        let mut versions = lock(&self.versions);
        let mut next = VersionBuilder::new(&versions.current);
        versions.add_run(&mut next, tables, self.store.options.small_table_bytes());
        self.commit(&mut versions, next, memtable.size())
    }

    fn write_tables(
        &self,
        memtable: &Arc<Memtable>,
        version: &TreeVersion,
    ) -> Result<Vec<Arc<Sstable>>> {
        let mut output = RunWriter::new(&self.store, version, WriteJob::Flush);
        output.separable_bytes = memtable.separable_bytes();
        let is_large = memtable.size() >= self.store.options.table_bytes_min();
        for cf in Cf::ALL.into_iter().filter(|cf| memtable.has_family(*cf)) {
            let span = KeySpan::of(cf, &KeyRange::ALL);
            let levels = version.levels_of(&span.start);
            // Keys that ascend, but not strictly, overlap the end of the family. The rest does not.
            let last = levels.runs().filter_map(|run| run.last_before(&span.end));
            output.split_key = last.map(|it| &it.span.end).max().filter(|_| is_large).cloned();
            let mut scan = ScanState::new(span, Order::Forward, BlockReader::uncached());
            let mut next = RunCursor::of_memtable(memtable, SeqNo::MAX, &scan)?;
            while let Some(cursor) = &mut next {
                let (key, value) = (cursor.key(), cursor.stored_value()?);
                // Most locks are written and deleted within one memtable.
                let mut older = levels.runs().filter_map(|run| run.table_of(key));
                if value.size().is_some() || older.any(|it| cf != Cf::Lock || it.may_contain(key)) {
                    output.add(key, &value, cursor.seqno())?;
                }
                if !cursor.advance(&mut scan)? {
                    break;
                }
            }
        }
        output.finish()
    }
}
