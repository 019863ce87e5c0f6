//! Reclaiming the space of deleted data on a nearly full disk.
//!
//! A merge takes a table of scattered tombstones with everything that lies between them, and a
//! nearly full disk has no space for that. A rewrite takes one table below them, and needs space
//! for its live entries only: none if all are deleted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_base::IgnorePoison;

use super::Compaction;
use super::dead_data::EngineLoad;
use super::merge::open_inputs;
use super::picker::CompactionPicker;
use crate::ReclaimEffort;
use crate::knobs::{L0_RUNS_URGENT, RECLAIM_REWRITES_MAX};
use crate::limits::{
    DEAD_SHARE_FULL_DISK, DEAD_SHARE_RECLAIM, GARBAGE_SHARE_RECLAIM, RECLAIM_SPACE_SHARE,
};
use crate::tree::error::Result;
use crate::tree::format::table::Sstable;
use crate::tree::read::merging_iter::{MergedEntry, MergingIter};
use crate::tree::span::family_of;
use crate::tree::version::version_set::VersionSet;
use crate::tree::version::{Height, TreeVersion};
use crate::tree::{Options, Shared};

impl Shared {
    /// See [`Engine::reclaim_space`](crate::Engine::reclaim_space).
    pub(crate) fn reclaim_space(&self, effort: ReclaimEffort) -> Result<u64> {
        let before = self.versions.lock().ignore_poison().usage.bytes;
        // Without space for compactions each flush adds a run, so recent deletes may have to wait.
        if self.views.current().version.l0_runs() <= L0_RUNS_URGENT.get() {
            self.flush()?;
        }
        let flushed = self.versions.lock().ignore_poison().usage.bytes;
        let reclaim = |dead_share, garbage_share| {
            self.rewrite_sparse_tables(dead_share, flushed)?;
            self.collect_garbage(garbage_share, flushed)
        };
        let mut done = reclaim(DEAD_SHARE_RECLAIM, GARBAGE_SHARE_RECLAIM);
        if effort == ReclaimEffort::Utmost && self.freed_since(flushed) == 0 {
            done = done.and_then(|()| reclaim(DEAD_SHARE_FULL_DISK, DEAD_SHARE_FULL_DISK));
        }
        if let Err(error) = done {
            self.on_background_error(error)?;
        }
        Ok(self.freed_since(before.max(flushed)))
    }

    /// Rewrites sparse tables where their merge cannot run, and returns whether that freed space.
    /// It reads tables, so it is tried once per version.
    pub(super) fn reclaim_instead(&self) -> Result<bool> {
        let generation = self.background.generation();
        if self.reclaimed_generation.swap(generation, Ordering::Relaxed) == generation {
            return Ok(false);
        }
        let before = self.versions.lock().ignore_poison().usage.bytes;
        self.rewrite_sparse_tables(DEAD_SHARE_RECLAIM, before)?;
        Ok(self.freed_since(before) > 0)
    }

    fn rewrite_sparse_tables(&self, dead_share: f64, before: u64) -> Result<()> {
        while self.measure_next(EngineLoad::Idle)? {}
        let now = self.store.options.now();
        let places = sparse_candidates(&self.views.current().version, dead_share, now);
        let mut rewrites = 0;
        for (height, key) in places {
            let version = self.views.current().version.clone();
            let Some(table) = version.table_at(height, &key).cloned() else { continue };
            // Measuring reads tables, so it does not keep other compactions out. One of them may
            // replace the table meanwhile.
            let job = Compaction::rewrite(&version, height, &table);
            let live_bytes = live_bytes_if_sparse(&job, dead_share, &self.store.options)?;
            // They would keep the old files.
            drop((job, version));
            if live_bytes.is_some_and(|bytes| bytes <= self.reclaim_budget()) {
                rewrites += usize::from(self.run_alone(move |versions| {
                    let is_unchanged = versions.current.has_table(height, &table);
                    is_unchanged.then(|| Compaction::rewrite(&versions.current, height, &table))
                })?);
            }
            if self.background.is_closed() || self.has_done_enough(rewrites, before) {
                break;
            }
        }
        Ok(())
    }

    fn collect_garbage(&self, share_max: f64, before: u64) -> Result<()> {
        let pick = |versions: &VersionSet| {
            let mut picker =
                CompactionPicker::new(versions, &self.store.options, self.reclaim_budget());
            picker.pick_garbage(share_max)
        };
        let mut rewrites = 0;
        while !self.has_done_enough(rewrites, before) && self.run_alone(pick)? {
            rewrites += 1;
        }
        Ok(())
    }

    /// Returns the bytes that a rewrite may write.
    pub(super) fn reclaim_budget(&self) -> u64 {
        self.free_bytes() / RECLAIM_SPACE_SHARE
    }

    fn has_done_enough(&self, rewrites: usize, before: u64) -> bool {
        // A file is freed only with its last table, so many rewrites may have freed nothing yet.
        RECLAIM_REWRITES_MAX.is_reached(rewrites) && self.freed_since(before) > 0
    }

    fn freed_since(&self, before: u64) -> u64 {
        before.saturating_sub(self.versions.lock().ignore_poison().usage.bytes)
    }
}

/// Returns the tables that may be sparse by the statistics, the lowest first. They are named by
/// height and key, because holding them would keep their files.
fn sparse_candidates(
    version: &TreeVersion,
    dead_share: f64,
    now: Option<u64>,
) -> Vec<(Height, Bytes)> {
    let may_be_sparse = |(height, table): &(Height, &Arc<Sstable>)| {
        let [above, _] = version.around(*height, &table.span);
        let hidden: u64 = above.filter_map(|table| table.stats.hidden_bytes()).sum();
        let dead_max = hidden + table.stats.expired_bytes(now);
        dead_max as f64 >= dead_share * table.totals.data_bytes() as f64
            && !version.is_pinned_in(&table.span)
    };
    let tables = version.tables().rev().filter(may_be_sparse);
    tables.map(|(height, table)| (height, table.span.start.clone())).collect()
}

/// Estimates the size of a rewritten table, if enough of its data is dead. That goes by bytes: a
/// few deletes may hide most of them.
fn live_bytes_if_sparse(
    job: &Compaction,
    dead_share: f64,
    options: &Options,
) -> Result<Option<u64>> {
    let now = options.now();
    let is_expired = |key: &[u8], header: Option<&[u8]>| {
        let factory = options.compaction_filter.as_ref()?;
        Some(factory.expiry(family_of(key)?, &key[1..], header?)? <= now?)
    };
    let (mut entries, hiding) = open_inputs(job, &job.span)?;
    let mut live = [0.0; 2];
    while let Some(MergedEntry { cursor, source, .. }) = entries.next()? {
        let header = cursor.stored_value()?;
        if source >= hiding && is_expired(cursor.key(), header.header()) != Some(true) {
            let bytes = cursor.file_bytes()?;
            live = [live[0] + bytes[0], live[1] + bytes[1]];
        }
    }
    // Counted in the same way, or the error of the estimate would seem to be dead data.
    let mut all = MergingIter::uncached(&job.span, job.inputs.iter().map(|(_, run)| run))?;
    let mut total = 0.0;
    while let Some(entry) = all.next()? {
        total += entry.cursor.file_bytes()?.iter().sum::<f64>();
    }
    let dead = total - live[0] - live[1];
    Ok((dead >= dead_share * total).then_some(live[0] as u64))
}
