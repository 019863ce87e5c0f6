//! Flushes.
//!
//! ```text
//! active memtable ──seal──▶ sealed ──flush──▶ run in L0 ──compaction──▶ levels below
//! ```
//!
//! Memtables are sealed between batches and flushed in order, each in one edit of the manifest. So
//! the durable state is a prefix of the batches at any time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use kiva_base::{IgnorePoison, KeyRange};

use super::gaps;
use super::memtable::{Memtable, MemtableCursor};
use crate::knobs::L0_RUNS_URGENT;
use crate::limits::L0_RUNS_STOP;
use crate::stats::WriteJob;
use crate::tree::error::Result;
use crate::tree::files::output::RunWriter;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::table::{ScanState, Sstable};
use crate::tree::span::KeySpan;
use crate::tree::version::{TreeFormat, TreeVersion, VersionBuilder};
use crate::tree::{SeqNo, Shared};
use crate::{Cf, Order};

impl Shared {
    /// Makes all earlier writes durable.
    pub(crate) fn flush(&self) -> Result<()> {
        // Sealing after the wait lets concurrent callers share a memtable.
        let flushing = self.flush_lock.lock().ignore_poison();
        let (active, _) = self.seal(0, 0)?;
        self.flush_before(active, &flushing)
    }

    /// Flushes the memtables that are sealed now, and the active one if that frees much space.
    pub(crate) fn flush_sealed(&self) -> Result<()> {
        let flushing = self.flush_lock.lock().ignore_poison();
        if self.views.current().memtables[0].hidden_bytes() >= self.store.options.memtable_bytes {
            self.seal(0, 0)?;
        }
        let active = self.views.current().memtables[0].number();
        self.flush_before(active, &flushing)
    }

    /// Returns false while flushes or compactions are behind.
    pub(crate) fn may_flush_early(&self) -> bool {
        let view = self.views.current();
        view.memtables.len() == 1 && view.version.l0_runs() < L0_RUNS_URGENT.get()
    }

    /// Hands the active memtable to the flush thread before it is full, if it [may].
    ///
    /// [may]: Self::may_flush_early
    pub(crate) fn flush_early(&self) -> Result<()> {
        if self.may_flush_early() {
            self.seal(0, 0)?;
            self.background.request_flush();
        }
        Ok(())
    }

    /// Flushes the memtables with numbers below this one.
    pub(crate) fn flush_before(&self, number: u64, _flushing: &MutexGuard<'_, ()>) -> Result<()> {
        loop {
            self.check_poison()?;
            let oldest = self.views.current().memtables.last().cloned();
            let Some(oldest) = oldest.filter(|it| it.number() < number) else { return Ok(()) };
            // The purge thread may be deleting files for seconds, while flushed memtables pile up.
            self.purge.release_memtables();
            self.wait_for_l0(L0_RUNS_STOP)?;
            self.flush_memtable(&oldest).map_err(|error| self.fail(error))?;
        }
    }

    fn flush_memtable(&self, memtable: &Arc<Memtable>) -> Result<()> {
        let options = &self.store.options;
        let version = self.views.current().version.clone();
        self.store.is_flush_late.store(self.background.is_flush_late(), Ordering::Relaxed);
        // Each part ends with a table of its own, so it should fill half of one.
        let threads = (2 * memtable.size() / options.table_bytes) as usize;
        let spans = memtable.partition(threads.clamp(1, options.compaction_threads()));
        let mut tables = Vec::new();
        let deleted = deleted_spans(memtable);
        let mut excised = deleted.clone();
        for part in self.map_parts(&spans, |span| self.write_tables(memtable, &version, span)) {
            let (written, gaps) = part?;
            tables.extend(written);
            excised.extend(gaps);
        }
        drop(version);
        let mut versions = self.versions.lock().ignore_poison();
        let mut next = VersionBuilder::new(&versions.current);
        // First, or this would cut the new tables too. Their entries are newer than the range
        // tombstones, and lie in the gaps.
        for span in &excised {
            versions.excise(&mut next, span);
        }
        for span in &deleted {
            next.forget_lost(span);
        }
        versions.add_run(&mut next, tables, options.small_table_bytes());
        // Still under the lock: running compactions would excise the spans.
        self.commit(&mut versions, next, memtable.size()).map_err(|error| self.fail(error))
    }

    /// Writes a part of a memtable. Returns its tables, and the [gaps] that some of them fill.
    fn write_tables(
        &self,
        memtable: &Arc<Memtable>,
        version: &TreeVersion,
        part: &KeySpan,
    ) -> Result<(Vec<Arc<Sstable>>, Vec<KeySpan>)> {
        let options = &self.store.options;
        let mut filled = Vec::new();
        let mut output = RunWriter::new(&self.store, version, WriteJob::Flush);
        output.separable_bytes = memtable.separable_bytes();
        let is_large = memtable.size() >= options.table_bytes_min();
        for cf in Cf::ALL.into_iter().filter(|cf| memtable.has_family(*cf)) {
            let family = KeySpan::of(cf, &KeyRange::ALL);
            let levels = version.levels_of(&family.start);
            let scan =
                ScanState::new(family.intersect(part), Order::Forward, BlockReader::uncached());
            if is_large && version.format != TreeFormat::Legacy {
                filled.extend(gaps::find(memtable, &scan, levels, options.small_table_bytes()));
            }
            // Keys that ascend, but not strictly, overlap the end of the family. The rest does not.
            let last = levels.runs().filter_map(|run| run.last_before(&family.end));
            let end = last.map(|it| &it.span.end).max().filter(|_| is_large);
            let bounds = filled.iter().flat_map(|gap| [&gap.start, &gap.end]);
            output.split_keys = bounds.chain(end).cloned().collect();
            let beyond = end.map(|end| KeySpan { start: end.clone(), end: family.end.clone() });
            output.final_spans = filled.iter().cloned().chain(beyond).collect();
            let mut next = MemtableCursor::open(memtable, 0..SeqNo::MAX, &scan);
            while let Some(cursor) = &mut next {
                let entry = cursor.entry();
                let key = cursor.entry().key();
                // A tombstone is needed only if a table may have its key. For locks that is worth a
                // look at the filters: most are written and deleted within one memtable.
                let mut older = levels.runs().filter_map(|run| run.table_of(key));
                // Tables have no range tombstones, so an entry under one must end here.
                if entry.seqno > memtable.deleted_at(key, SeqNo::MAX)
                    && (!entry.is_tombstone
                        || version.lost.of(key).is_some()
                        || older.any(|it| cf != Cf::Lock || it.may_contain(key)))
                {
                    output.add(key, &entry.into(), entry.seqno)?;
                }
                if !cursor.advance(&scan) {
                    break;
                }
            }
        }
        Ok((output.finish()?, filled))
    }
}

/// Returns the spans under the range tombstones of a memtable. Neighbours in a family are joined.
fn deleted_spans(memtable: &Memtable) -> Vec<KeySpan> {
    let mut spans: Vec<KeySpan> = Vec::new();
    for (range, _) in memtable.range_tombstones() {
        let [start, end] = [range.start, range.end].map(Bytes::copy_from_slice);
        let neighbour = spans.pop_if(|last| last.end >= start && last.start[0] == start[0]);
        spans.push(neighbour.into_iter().fold(KeySpan { start, end }, KeySpan::union));
    }
    spans
}
