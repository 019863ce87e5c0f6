//! Measuring of a table: its statistics are completed by reading it, without its separated values.
//!
//! A writer knows the expiries of a table, but not what its entries hide: a lookup for each would
//! slow down every flush. And an excision can only guess which part of the blob files it leaves.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::IgnorePoison;

use super::Compaction;
use super::dead_data::EngineLoad;
use crate::limits::TOMBSTONES_SHARE;
use crate::tree::Shared;
use crate::tree::background::runtime::CompactionPacer;
use crate::tree::error::Result;
use crate::tree::format::table::stats::{ExpiryCounter, TableStats};
use crate::tree::format::table::{Sstable, TableTotals};
use crate::tree::read::cursor::StoredValue;
use crate::tree::read::merging_iter::{MergedEntry, MergingIter};
use crate::tree::version::{Height, TreeVersion, VersionBuilder};

impl Shared {
    /// Measures a table that lacks statistics. Returns false if there is none, or it has changed.
    pub(crate) fn measure_next(&self, load: EngineLoad) -> Result<bool> {
        let version = self.views.current().version.clone();
        let has_expiries = self.store.options.now().is_some();
        let due = version.tables().filter(|(height, table)| {
            table.stats.are_blobs_estimated
                || has_expiries && table.stats.expiries.is_none()
                || needs_hidden_bytes(&version, *height, table, load)
        });
        // Under load only some get their turn.
        let mut due = Vec::from_iter(due);
        due.sort_by_key(|(_, table)| Reverse(table.totals.tombstones));
        // A running compaction is about to replace its tables.
        let as_job = |(height, table)| Compaction::rewrite(&version, height, table);
        let is_free = |job: &Compaction| {
            !job.meets_damage() && self.versions.lock().ignore_poison().is_free(job)
        };
        let Some(job) = due.into_iter().map(as_job).find(is_free) else { return Ok(false) };
        let height = job.output;
        let table = job.tables().next().expect("a rewrite has a table");
        let measured = self.measure(&job, table)?;

        let mut versions = self.versions.lock().ignore_poison();
        if !versions.current.has_table(height, table) || !versions.is_free(&job) {
            return Ok(false);
        }
        let mut next = VersionBuilder::new(&versions.current);
        next.remove(height, table);
        // The bounds of a table that could not be read at its excision may hold nothing.
        if measured.totals.entries > 0 {
            next.insert(height, Arc::new(measured));
        }
        self.commit(&mut versions, next, 0).map(|()| true)
    }

    /// Returns the only table of a job with exact totals and statistics.
    fn measure(&self, job: &Compaction, table: &Sstable) -> Result<Sstable> {
        let options = &self.store.options;
        let factory = options.compaction_filter.as_deref().filter(|it| it.now().is_some());
        let [_, below] = job.version.levels_of(&table.span.start).split(job.output);
        let mut older = MergingIter::uncached(&table.span, below.iter().map(|(_, run)| run))?;
        let mut entries = MergingIter::uncached(&table.span, [&job.inputs[0].1])?;
        let mut totals = TableTotals { blob_bytes: 0, entries: 0, tombstones: 0, ..table.totals };
        let mut blobs = BTreeMap::new();
        let mut expiries = ExpiryCounter::default();
        let mut hidden_bytes = 0.0;
        let mut pacer = CompactionPacer::new(self);
        while let Some(MergedEntry { cursor, .. }) = entries.next()? {
            self.check_open()?;
            let value = cursor.stored_value()?;
            let mut blob_bytes = 0;
            totals.entries += 1;
            match &value {
                StoredValue::Inline(_) => {}
                StoredValue::Tombstone => {
                    totals.tombstones += 1;
                    hidden_bytes += cursor.file_bytes()?[0];
                }
                StoredValue::Blob(_, pointer, _) => {
                    blob_bytes = pointer.handle.len;
                    totals.blob_bytes += blob_bytes as u64;
                    let file = table.file_of(pointer)?;
                    blobs.entry(file.id()).or_insert_with(|| (file.clone(), 0)).1 +=
                        blob_bytes as u64;
                }
            }
            // A tombstone has counted itself.
            if let Some(hidden) = older.find(cursor.shared_key())?
                && hidden.stored_value()?.size().is_some()
            {
                hidden_bytes += hidden.file_bytes()?.iter().sum::<f64>();
            }
            let inline_bytes = cursor.key().len() + value.header().map_or(0, <[u8]>::len);
            if let Some(factory) = factory {
                expiries.add(factory, (cursor.key(), value.header()), [inline_bytes, blob_bytes]);
            }
            pacer.advance(inline_bytes);
        }
        let stats = TableStats::new(false, factory.map(|_| expiries.finish(totals.bytes)));
        stats.set_hidden_bytes(Some(hidden_bytes as u64));
        let blobs = blobs.into_values().collect();
        Ok(Sstable { file: table.file.clone(), span: table.span.clone(), totals, blobs, stats })
    }
}

/// Returns true if it is worth finding out what a table hides.
fn needs_hidden_bytes(
    version: &TreeVersion,
    height: Height,
    table: &Sstable,
    load: EngineLoad,
) -> bool {
    if height == 0 || table.stats.hidden_bytes().is_some() {
        return false;
    }
    let has_tombstones = table.totals.tombstones > 0;
    let [_, mut below] = version.around(height, &table.span);
    match load {
        EngineLoad::Idle => has_tombstones || below.next().is_some(),
        // Most tables are soon replaced. A small part of the writes deletes a large part of the
        // data only with many tombstones, or with separated values.
        EngineLoad::Busy => {
            let are_many = table.totals.tombstones >= table.totals.entries / TOMBSTONES_SHARE;
            has_tombstones && (are_many || below.any(|it| it.totals.blob_bytes > 0))
        }
    }
}
