//! Reclaiming the space of deleted data on a nearly full disk.
//!
//! A merge takes a table of scattered tombstones with everything that lies between them, and a
//! nearly full disk has no space for that. A rewrite takes one table below them, and needs space
//! for its live entries only: none if all are deleted.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use kiva_base::IgnorePoison;

use super::Compaction;
use super::merge::open_inputs;
use super::picker::{CompactionPicker, is_tombstone_heavy};
use crate::limits::{
    GARBAGE_SHARE_RECLAIM, L0_RUNS_URGENT, RECLAIM_REWRITES_MAX, RECLAIM_SPACE_SHARE,
};
use crate::tree::Shared;
use crate::tree::error::{Result, is_out_of_space};
use crate::tree::read::merging_iter::MergingIter;
use crate::tree::version::version_set::VersionSet;

impl Shared {
    /// See [`Engine::reclaim_space`](crate::Engine::reclaim_space).
    pub(crate) fn reclaim_space(&self) -> Result<u64> {
        let before = self.versions.lock().ignore_poison().usage.bytes;
        // Without space for compactions each flush adds a run, so recent deletes may have to wait.
        if self.views.current().version.l0_runs() <= L0_RUNS_URGENT {
            self.flush()?;
        }
        let flushed = self.versions.lock().ignore_poison().usage.bytes;
        match self.rewrite_sparse_tables(flushed).and_then(|()| self.collect_garbage(flushed)) {
            // Expected on such a disk, and harmless unless it has hit the commit of the manifest.
            Err(error) if is_out_of_space(&error) => self.check_poison()?,
            result => result?,
        }
        Ok(self.freed_since(before.max(flushed)))
    }

    /// Rewrites sparse tables where their merge does not fit, and returns whether that freed space.
    /// It reads tables, so it is tried once per version.
    pub(super) fn reclaim_once(&self) -> Result<bool> {
        let is_heavy = self.views.current().version.families.iter().any(is_tombstone_heavy);
        let generation = self.background.generation();
        if !is_heavy || self.reclaimed_generation.swap(generation, Ordering::Relaxed) == generation
        {
            return Ok(false);
        }
        let before = self.versions.lock().ignore_poison().usage.bytes;
        self.rewrite_sparse_tables(before)?;
        Ok(self.freed_since(before) > 0)
    }

    fn rewrite_sparse_tables(&self, before: u64) -> Result<()> {
        // Positions, because holding the tables would keep their files.
        let places: Vec<_> = {
            let version = &self.views.current().version;
            version.tables().rev().map(|(height, it)| (height, it.span.start.clone())).collect()
        };
        let mut rewrites = 0;
        for (height, key) in places {
            let version = self.views.current().version.clone();
            let table = version.levels_of(&key).run(height).and_then(|run| run.table_of(&key));
            let Some(job) = table.map(|it| Compaction::rewrite(&version, height, it)) else {
                continue;
            };
            drop(version);
            // Measuring reads tables, so it does not keep other compactions out. One of them may
            // replace the table meanwhile.
            if live_bytes_if_sparse(&job)?.is_some_and(|bytes| bytes <= self.reclaim_budget()) {
                rewrites += usize::from(self.run_alone(|versions| {
                    let table = versions.current.levels_of(&key).run(height)?.table_of(&key)?;
                    let is_unchanged = job.tables().all(|measured| Arc::ptr_eq(measured, table));
                    // Its version would keep the old file.
                    drop(job);
                    is_unchanged.then(|| Compaction::rewrite(&versions.current, height, table))
                })?);
            }
            if self.background.is_closed() || self.has_done_enough(rewrites, before) {
                break;
            }
        }
        Ok(())
    }

    fn collect_garbage(&self, before: u64) -> Result<()> {
        let pick = |versions: &VersionSet| {
            let mut picker =
                CompactionPicker::new(versions, &self.store.options, self.reclaim_budget());
            picker.pick_garbage(GARBAGE_SHARE_RECLAIM)
        };
        let mut rewrites = 0;
        while !self.has_done_enough(rewrites, before) && self.run_alone(pick)? {
            rewrites += 1;
        }
        Ok(())
    }

    /// Returns the bytes that a rewrite may write.
    fn reclaim_budget(&self) -> u64 {
        self.free_bytes() / RECLAIM_SPACE_SHARE
    }

    fn has_done_enough(&self, rewrites: usize, before: u64) -> bool {
        // A file is freed only with its last table, so many rewrites may have freed nothing yet.
        rewrites >= RECLAIM_REWRITES_MAX && self.freed_since(before) > 0
    }

    fn freed_since(&self, before: u64) -> u64 {
        before.saturating_sub(self.versions.lock().ignore_poison().usage.bytes)
    }

    /// Picks and runs a compaction while no other one runs. Returns false if there is none.
    fn run_alone(&self, pick: impl FnOnce(&VersionSet) -> Option<Compaction>) -> Result<bool> {
        let _exclusive = self.stop_compactions();
        let mut versions = self.versions.lock().ignore_poison();
        let Some(job) = pick(&versions).map(|job| versions.start(job)) else { return Ok(false) };
        drop(versions);
        self.run_compaction(job).map(|()| true)
    }
}

/// Estimates the size of a rewritten table, if at most half of its entries are left.
fn live_bytes_if_sparse(job: &Compaction) -> Result<Option<u64>> {
    let totals = job.totals();
    let span = &job.span;
    // From the cheapest test to the dearest: metadata, the runs above, the table itself.
    let [above, _] = job.version.levels_of(&span.start).split(job.top() + 1);
    let tables = above.iter().flat_map(|(_, run)| run.overlapping(span));
    if 2 * tables.map(|table| table.totals.tombstones).sum::<u64>() < totals.entries.max(1) {
        return Ok(None);
    }
    let newer = MergingIter::uncached(span, above.iter().map(|(_, run)| run))?;
    if 2 * count((newer, 0))? < totals.entries {
        return Ok(None);
    }
    let live = count(open_inputs(job, span)?)?;
    Ok((2 * live <= totals.entries).then(|| totals.bytes.div_ceil(totals.entries.max(1)) * live))
}

/// Counts the entries of all sources but the first few.
fn count((mut entries, skipped): (MergingIter, usize)) -> Result<u64> {
    let mut count = 0;
    while let Some(entry) = entries.next()? {
        count += u64::from(entry.source >= skipped);
    }
    Ok(count)
}
