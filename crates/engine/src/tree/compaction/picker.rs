//! Choice of the next compaction, as a pure function of the version.
//!
//! Replaced and deleted pairs occupy space until compactions have brought the newer entries down to
//! them. So the target size of a level is a share of the last one. Sizes include separated values,
//! which an entry replaces as well.
//!
//! A compaction takes one table and those that it overlaps below. Only L0 is taken whole: into the
//! first level, or, where that is large or busy, into a new level above it.
//!
//! After many deletes and few writes no level fills up. That is left to [`super::dead_data`].

use std::sync::Arc;

use super::{Compaction, CompactionKind, run_of, span_of};
use crate::knobs::{L0_RUNS_TRIGGER, L0_RUNS_URGENT, LEVEL_RATIO, PICK_CANDIDATES};
use crate::limits::{
    DEBT_MEMTABLES_MIN, GARBAGE_SHARE_TARGET, GARBAGE_SHARE_URGENT, L0_OVERLAP_FACTOR,
    L0_RUNS_SLOWDOWN, POINTER_LEVEL_FACTOR, PRESSURE_URGENT,
};
use crate::tree::Options;
use crate::tree::format::table::TableTotals;
use crate::tree::version::run::SortedRun;
use crate::tree::version::version_set::VersionSet;
use crate::tree::version::{Height, L0, Levels};

/// Steps per unit in which the overlap of a table is compared with its size. Within a step, the
/// table after the last pick wins.
const OVERLAP_RESOLUTION: u64 = 64;

/// Measure of how far compactions are behind.
#[derive(Clone, Copy, Default)]
pub(crate) struct CompactionBacklog {
    /// Bytes by which levels exceed their targets.
    pub(crate) debt_bytes: u64,
    /// See [`Engine::write_pressure`](crate::Engine::write_pressure).
    pub(crate) pressure: f64,
    /// From 0, where compactions take their time, to 1, where all threads run at full speed.
    pub(crate) urgency: f64,
    /// True if compactions avoid some tables. Waiting for them would keep out the repair.
    pub(crate) has_pinned_tables: bool,
}

impl CompactionBacklog {
    pub(crate) fn of(versions: &VersionSet, options: &Options) -> Self {
        let mut debt_bytes = 0;
        let mut last_bytes = 0;
        for levels in &versions.current.families {
            last_bytes += data_bytes(levels, 0);
            let excess = |at| data_bytes(levels, at).saturating_sub(target_bytes(levels, at));
            debt_bytes += (1..L0).map(excess).sum::<u64>();
        }
        // Relative to the tree, but with a floor: in a small one, a single compaction of L0 would
        // cause full pressure.
        let debt_max =
            (last_bytes / 2).max(options.memtable_bytes.saturating_mul(DEBT_MEMTABLES_MIN));
        let runs = versions.current.l0_runs().saturating_sub(L0_RUNS_TRIGGER.get());
        // Runs up to the trigger are normal. The pressure is full where the slowdown begins, so
        // flow control acts before that.
        let l0_pressure = runs as f64 / (L0_RUNS_SLOWDOWN - L0_RUNS_TRIGGER.get()) as f64;
        let pressure = l0_pressure.max(debt_bytes as f64 / debt_max as f64).min(1.0);
        // Garbage slows no writer: the more there is, the cheaper it is to collect.
        let garbage = (versions.usage.garbage_share() - GARBAGE_SHARE_TARGET)
            / (GARBAGE_SHARE_URGENT - GARBAGE_SHARE_TARGET);
        let urgency = (pressure / PRESSURE_URGENT).max(garbage).min(1.0);
        let has_pinned_tables = !versions.current.unreadable.is_empty();
        Self { debt_bytes, pressure, urgency, has_pinned_tables }
    }
}

/// One search for a compaction.
pub(crate) struct CompactionPicker<'a> {
    pub(super) versions: &'a VersionSet,
    pub(super) options: &'a Options,
    /// Bytes that the compaction may write.
    pub(super) space: u64,
    /// More urgent compactions that wait for running ones, and must not be overtaken.
    waiting: Vec<Compaction>,
    /// True if a due compaction does not fit on the disk.
    pub(crate) lacks_space: bool,
}

/// Kind of compaction that is due.
enum DueCompaction {
    /// Out of a height of a family.
    Level(usize, Height),
    Garbage,
}

impl<'a> CompactionPicker<'a> {
    /// Starts a search. `space` is for all compactions together.
    pub(crate) fn new(versions: &'a VersionSet, options: &'a Options, space: u64) -> Self {
        // Running compactions have yet to write their outputs, and must not be promised the same
        // space as this one.
        let space = space.saturating_sub(versions.running().map(Compaction::cost).sum());
        Self { versions, options, space, waiting: Vec::new(), lacks_space: false }
    }

    pub(crate) fn pick(&mut self) -> Option<Compaction> {
        // One thread is kept for L0, whose runs would otherwise pile up behind long compactions
        // until writes stall. A second one serves the rest, and the others join as the backlog
        // grows.
        let urgency = CompactionBacklog::of(self.versions, self.options).urgency;
        let extra_threads = self.options.compaction_threads().saturating_sub(2) as f64 * urgency;
        let running = self.versions.running().filter(|job| job.top() < L0).count();
        let has_thread = running <= extra_threads.round() as usize;
        // Work that is blocked gives way to the next, so that it leaves no thread idle.
        self.due().into_iter().find_map(|(_, due)| match due {
            DueCompaction::Level(family, L0) => self.pick_l0(family),
            _ if !has_thread => None,
            DueCompaction::Level(family, height) => self.pick_level(family, height),
            DueCompaction::Garbage => self.pick_garbage(GARBAGE_SHARE_TARGET),
        })
    }

    /// Returns what is due with its score, the highest first.
    fn due(&self) -> Vec<(f64, DueCompaction)> {
        let garbage = self.versions.usage.garbage_share() / GARBAGE_SHARE_TARGET;
        // Listed even below its target, since single files may be cheap to free.
        let mut due = vec![(garbage, DueCompaction::Garbage)];
        for (family, levels) in self.versions.current.families.iter().enumerate() {
            let runs = levels.l0().len();
            if L0_RUNS_URGENT.is_reached(runs) {
                due.push((f64::INFINITY, DueCompaction::Level(family, L0)));
            } else if L0_RUNS_TRIGGER.is_reached(runs) {
                due.push((
                    runs as f64 / L0_RUNS_TRIGGER.get() as f64,
                    DueCompaction::Level(family, L0),
                ));
            }
            for height in 1..L0 {
                let bytes = data_bytes(levels, height);
                if LEVEL_RATIO.crossed_if(bytes > target_bytes(levels, height)) {
                    // Relative to the actual size of the next level: the cheapest comes first.
                    let share = data_bytes(levels, height - 1) / ratio(levels, height) + 1;
                    due.push((bytes as f64 / share as f64, DueCompaction::Level(family, height)));
                }
            }
        }
        due.sort_by(|(one, _), (other, _)| other.total_cmp(one));
        due
    }

    fn pick_l0(&mut self, family: usize) -> Option<Compaction> {
        let version = &self.versions.current;
        let [l0, below] = version.families[family].split(L0);
        let is_in_family = |job: &&Compaction| version.family_index(&job.span.start) == family;
        // One at a time in a family: each begins with the oldest run, which the other one has.
        if self.versions.running().filter(is_in_family).any(|job| job.top() >= L0) {
            return None;
        }
        let first = below.first().map_or(0, |(height, _)| *height);
        let is_urgent = l0.len() >= L0_RUNS_URGENT.get();
        let has_free_level = first + 1 < L0;
        // As many of the oldest runs as fit on the disk. A newer run must not pass an older one,
        // whose entries would then hide its own.
        for runs in (0..l0.len()).map(|newest| &l0[newest..]) {
            let bytes: u64 = runs.iter().map(|(_, run)| run.totals.bytes).sum();
            // Small runs of scattered keys overlap a whole level, and each merge would rewrite it.
            // They become a level of their own instead, as long as there is a height for one.
            let overlap_max = if has_free_level {
                (L0_OVERLAP_FACTOR * bytes).max(self.options.small_table_bytes())
            } else {
                u64::MAX
            };
            let merge = self.merge_into(runs, first, overlap_max);
            if let Some(job) = merge.filter(|job| !job.meets_damage() && self.fits(job)) {
                if self.is_free(&job) {
                    return Some(job);
                } else if !(is_urgent && has_free_level) {
                    // Reserves its range. Otherwise one small compaction after the other could keep
                    // the level busy, and L0 would never get its turn.
                    self.waiting.push(job);
                    return None;
                }
            }
            // The first level is too large, damaged, busy while L0 cannot wait, or too much for the
            // disk.
            let above = has_free_level.then(|| self.merge_into(runs, first + 1, 0)).flatten();
            if let Some(job) = above.filter(|job| self.fits(job) && self.is_free(job)) {
                return Some(job);
            }
        }
        // Nothing can leave L0, but there can be fewer runs, which keeps flushes going. Only
        // neighbours can be merged without changing the order of entries.
        let pairs = l0.windows(2).map(|two| Compaction::merge(version, two.to_vec(), two[1].0));
        let pairs = pairs.filter(|job| !job.meets_damage());
        pairs.min_by_key(Compaction::cost).filter(|job| is_urgent && self.fits(job))
    }

    /// Picks the table with the least overlap among the next few after the last pick, so that the
    /// cost of a pick does not depend on the size of the level.
    fn pick_level(&mut self, family: usize, height: Height) -> Option<Compaction> {
        let levels = &self.versions.current.families[family];
        let run = levels.run(height)?;
        let below = levels.run(height - 1);
        let cursor = self.versions.cursors.get(&(family, height)).map_or(&[][..], |key| key);
        // The picks go round the level, so that every key range has its turn.
        let tables = run.tables_from(cursor).chain(run.tables());
        let mut candidates = Vec::from_iter(tables.take(PICK_CANDIDATES.cap(run.count)));
        // Overlapped bytes are rewritten without moving down, so they are the price.
        candidates.sort_by_cached_key(|table| {
            let overlapped = below.iter().flat_map(|run| run.overlapping(&table.span));
            let overlap: u64 = overlapped.map(|it| it.totals.bytes).sum();
            OVERLAP_RESOLUTION * overlap / table.totals.bytes.max(1)
        });
        candidates.into_iter().find_map(|table| {
            let job = self.merge_into(&[run_of(height, table)], height - 1, u64::MAX)?;
            (self.is_free(&job) && self.fits(&job)).then_some(job)
        })
    }

    /// Builds the compaction of runs into a level; `None` if they overlap more than `overlap_max`.
    fn merge_into(
        &self,
        runs: &[(Height, Arc<SortedRun>)],
        output: Height,
        overlap_max: u64,
    ) -> Option<Compaction> {
        let version = &self.versions.current;
        let span = span_of(runs);
        let mut lower = SortedRun::default();
        if let Some(level) = version.levels_of(&span.start).run(output) {
            // All within the span, also those between the input tables: an output table may reach
            // across them.
            for table in level.overlapping(&span) {
                lower.insert(table.clone());
                if lower.totals.bytes > overlap_max {
                    return None;
                }
            }
            // Small neighbours are taken along, or tables of ascending keys would stay small.
            let is_small = |it: &TableTotals| it.data_bytes() < self.options.small_table_bytes();
            // Unless that would turn the move of a large table into a merge.
            if lower.count > 0 || runs.len() > 1 || is_small(&runs[0].1.totals) {
                let span = lower.span().map_or(span.clone(), |lower| lower.union(span));
                let neighbours = [level.last_before(&span.start), level.first_from(&span.end)];
                for table in neighbours.into_iter().flatten().filter(|it| is_small(&it.totals)) {
                    lower.insert(table.clone());
                }
            }
        }
        let mut job =
            Compaction::merge(version, [runs, &[(output, lower.into())]].concat(), output);
        // A single run has nothing to be merged with. But nothing would drop a tombstone that is
        // moved to the last level.
        if job.inputs.len() == 1 && (output > 0 || job.totals().tombstones == 0) {
            job.kind = CompactionKind::Move;
        }
        Some(job)
    }

    pub(super) fn is_free(&self, job: &Compaction) -> bool {
        !self.versions.running().chain(&self.waiting).any(|other| other.conflicts_with(job))
            && !job.meets_damage()
    }

    pub(super) fn fits(&mut self, job: &Compaction) -> bool {
        let fits = job.cost() <= self.space;
        self.lacks_space |= !fits;
        fits
    }
}

fn data_bytes(levels: &Levels, height: Height) -> u64 {
    levels.run(height).map_or(0, |run| run.totals.data_bytes())
}

/// Returns the ratio between the next level and this one. A last level of mostly pointers is cheap
/// to rewrite, so that is done twice as often, which finds garbage sooner.
fn ratio(levels: &Levels, height: Height) -> u64 {
    let is_cheap = levels
        .run(0)
        .is_some_and(|it| it.totals.blob_bytes > POINTER_LEVEL_FACTOR * it.totals.bytes);
    if height == 1 && is_cheap { 2 * LEVEL_RATIO.get() } else { LEVEL_RATIO.get() }
}

fn target_bytes(levels: &Levels, height: Height) -> u64 {
    (1..=height).fold(data_bytes(levels, 0), |below, height| below / ratio(levels, height))
}

#[cfg(test)]
mod tests;
