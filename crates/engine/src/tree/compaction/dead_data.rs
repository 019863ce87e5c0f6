//! Compactions that free dead data, whether or not anything is written.
//!
//! | dead data | known from | freed by |
//! |---|---|---|
//! | parts of files that no table refers to | the manifest | [garbage collection](super::gc) |
//! | expired pairs | the expiries of each table | a rewrite of that table |
//! | deleted and replaced pairs | [measuring](super::measure) the table above | its compaction |
//!
//! The last two turn separated values into the first kind. They run while the sum exceeds its
//! share, or where little else would be copied: the best ratio of freed to written bytes first.

use std::sync::Arc;

use super::range::SpanScope;
use super::{Compaction, CompactionOutcome};
use crate::limits::{DEAD_SHARE_BUSY, DEAD_SHARE_CHEAP, DEAD_SHARE_IDLE, GARBAGE_SHARE_TARGET};
use crate::stats::EngineStats;
use crate::tree::error::Result;
use crate::tree::format::table::{Sstable, TableTotals};
use crate::tree::version::{Height, TreeFormat, TreeVersion};
use crate::tree::{Options, Shared};

/// Rate of writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EngineLoad {
    /// So low that regular compactions will not free dead data soon.
    Idle,
    /// Any higher one.
    Busy,
}

/// Way to free the dead data that a table knows of.
#[derive(Clone, Copy)]
enum Remedy {
    Rewrite,
    CompactDown,
    /// Rewrites the tables below, in the legacy format, which cannot compact a span.
    RewriteBelow,
}

struct Candidate<'a> {
    remedy: Remedy,
    height: Height,
    table: &'a Arc<Sstable>,
    freed_bytes: u64,
    /// Totals of the tables that the remedy replaces.
    inputs: TableTotals,
}

impl Candidate<'_> {
    /// Returns the freed bytes for each written one.
    fn gain(&self) -> f64 {
        self.freed_bytes as f64 / self.inputs.bytes.max(1) as f64
    }

    fn is_cheap(&self) -> bool {
        self.freed_bytes as f64 >= DEAD_SHARE_CHEAP * self.inputs.data_bytes() as f64
    }
}

/// Returns the bytes that are known to be hidden, and to be expired.
pub(crate) fn hidden_and_expired(version: &TreeVersion, now: Option<u64>) -> [u64; 2] {
    version.tables().fold([0, 0], |[hidden, expired], (height, table)| {
        [hidden + hidden_bytes(height, table), expired + table.stats.expired_bytes(now)]
    })
}

fn hidden_bytes(height: Height, table: &Sstable) -> u64 {
    // A table may have moved to the last level since it was measured.
    table.stats.hidden_bytes().filter(|_| height > 0).unwrap_or(0)
}

impl Shared {
    /// Does one piece of work towards the share of dead data that the load allows. Returns false if
    /// none is due or possible.
    pub(crate) fn free_dead_data(&self, load: EngineLoad) -> Result<bool> {
        let options = &self.store.options;
        let version = self.views.current().version.clone();
        let picked = pick(&version, &self.stats(), options, load);
        let picked = picked.map(|it| (it.remedy, it.height, it.table.clone()));
        // It would keep the files that the work frees.
        drop(version);
        if let Some((remedy, height, table)) = picked
            && self.apply_remedy(remedy, height, table)?
        {
            return Ok(true);
        }
        let has_measured = self.measure_next(load)?;
        // Under load there is always another table to measure, so it is one at a time.
        Ok(load == EngineLoad::Idle && (has_measured || self.rewrite_legacy_table()?))
    }

    /// Frees the dead data that a table knows of. Returns false if that is not possible now.
    fn apply_remedy(&self, remedy: Remedy, height: Height, table: Arc<Sstable>) -> Result<bool> {
        let outcome = match remedy {
            Remedy::Rewrite => self.rewrite_if_free(height, table)?,
            Remedy::CompactDown => {
                let span = table.span.clone();
                drop(table);
                self.compact_span(span, SpanScope::UpperLevels)?
            }
            Remedy::RewriteBelow => return self.reclaim_instead(),
        };
        match outcome {
            CompactionOutcome::Done => Ok(true),
            CompactionOutcome::OutOfSpace => self.reclaim_instead(),
            CompactionOutcome::Blocked => Ok(false),
        }
    }

    /// Rewrites a table of the legacy format. The last one frees that format's block cache.
    fn rewrite_legacy_table(&self) -> Result<bool> {
        let version = self.views.current().version.clone();
        let found = version.tables().find(|(_, table)| table.file.legacy.is_some());
        let found = found.filter(|_| version.format != TreeFormat::Legacy);
        let Some((height, table)) = found.map(|(height, it)| (height, it.clone())) else {
            return Ok(false);
        };
        drop(version);
        Ok(self.rewrite_if_free(height, table)? == CompactionOutcome::Done)
    }

    fn rewrite_if_free(&self, height: Height, table: Arc<Sstable>) -> Result<CompactionOutcome> {
        self.run_if_free(move |version| {
            version.has_table(height, &table).then(|| Compaction::rewrite(version, height, &table))
        })
    }
}

fn pick<'a>(
    version: &'a TreeVersion,
    stats: &EngineStats,
    options: &Options,
    load: EngineLoad,
) -> Option<Candidate<'a>> {
    let now = options.now();
    let share_max = if load == EngineLoad::Idle { DEAD_SHARE_IDLE } else { DEAD_SHARE_BUSY };
    // Garbage beyond its own target is being collected, and no reason for more work.
    let garbage = (stats.garbage_bytes as f64).min(GARBAGE_SHARE_TARGET * stats.file_bytes as f64);
    let dead = garbage + (stats.hidden_bytes + stats.expired_bytes) as f64;
    // In a tiny tree a large share can be a few bytes.
    let is_due =
        dead > (share_max * stats.file_bytes as f64).max(options.small_table_bytes() as f64);
    let expired = version.tables().map(|(height, table)| {
        let freed_bytes = table.stats.expired_bytes(now);
        Candidate { remedy: Remedy::Rewrite, height, table, freed_bytes, inputs: table.totals }
    });
    let is_legacy = version.format == TreeFormat::Legacy;
    let remedy = if is_legacy { Remedy::RewriteBelow } else { Remedy::CompactDown };
    let hiding = version.tables().filter_map(|(height, table)| {
        let freed_bytes = Some(hidden_bytes(height, table)).filter(|bytes| *bytes > 0)?;
        let [_, below] = version.around(height, &table.span);
        let inputs = below.chain([table]).map(|it| it.totals).sum();
        Some(Candidate { remedy, height, table, freed_bytes, inputs })
    });
    let due = expired.chain(hiding).filter(|it| it.freed_bytes > 0 && (is_due || it.is_cheap()));
    let due = due.filter(|it| !version.is_pinned_in(&it.table.span));
    due.max_by(|one, other| one.gain().total_cmp(&other.gain()))
}
