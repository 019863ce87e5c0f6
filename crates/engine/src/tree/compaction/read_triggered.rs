//! Read-triggered compaction of the dead entries that scans step over, as at the head of a queue.
//!
//! Regular compactions go by sizes, and may leave such entries for ever. So scans report their steps
//! in a stretch of keys, and this work follows once they have cost more than it does:
//!
//! 1. A flush, if the memtable has entries in the stretch.
//! 2. A compaction into the last level. It drops tombstones and expired values, and brings each
//!    delete together with the versions that it hides, in blocks that scans skip.
//!
//! Whether that can help is decided by the tree, and not by the reader. It leaves a table of the last
//! level alone if scans skip it whole, or if such a compaction has written it. So the work ends when
//! the writes do.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use kiva_base::Timestamp;

use super::CompactionOutcome;
use super::range::SpanScope;
use crate::Order;
use crate::flaw::{self, EngineFlaw};
use crate::knobs::DEAD_STEPS_MAX;
use crate::limits::BYTES_PER_DEAD_STEP;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::files::reports::{DeadEntries, StretchCost};
use crate::tree::format::table::{ScanState, Sstable};
use crate::tree::read::cursor::RunCursor;
use crate::tree::span::KeySpan;
use crate::tree::version::Levels;
use crate::tree::version::approximate_size::share_of;
use crate::tree::write::memtable::MemtableCursor;
use crate::tree::{SeqNo, Shared};

/// Work that can make the scans of a stretch cheaper.
struct StretchPlan {
    /// Size of the active memtable, if it has entries in the stretch.
    flush_bytes: Option<u64>,
    /// Ascending spans to compact, and their bytes.
    parts: Vec<KeySpan>,
    bytes: u64,
}

impl Shared {
    /// Does the work that scans have paid for. Stops at a compaction that has to wait.
    pub(crate) fn compact_stretches(&self) -> Result<CompactionOutcome> {
        let reports = &self.store.reports;
        while let Some(stretch) = reports.take_due_stretch() {
            let mut plan = self.plan_for(&stretch)?;
            if plan.parts.is_empty() && plan.flush_bytes.is_none() {
                continue;
            }
            let bytes = plan.flush_bytes.unwrap_or(0) + plan.bytes;
            let has_paid = stretch.steps >= DEAD_STEPS_MAX.get() + bytes / BYTES_PER_DEAD_STEP;
            if !has_paid || plan.flush_bytes.is_some() && !self.may_flush_early() {
                reports.on_stretch(stretch.postponed());
                continue;
            } else if plan.flush_bytes.is_some() {
                self.flush()?;
                plan = self.plan_for(&stretch)?;
            }
            for part in plan.parts {
                match self.compact_span(part.clone(), SpanScope::Exact)? {
                    CompactionOutcome::Done => self.mark_as_gathered(&part),
                    // It is left until scans have paid for it again.
                    CompactionOutcome::OutOfSpace => {}
                    CompactionOutcome::Blocked => {
                        reports.on_stretch(stretch);
                        return Ok(CompactionOutcome::Blocked);
                    }
                }
            }
        }
        Ok(CompactionOutcome::Done)
    }

    fn mark_as_gathered(&self, span: &KeySpan) {
        let view = self.views.current();
        let last_level = view.version.levels_of(&span.start).run(0);
        for table in last_level.iter().flat_map(|run| run.overlapping(span)) {
            table.stats.is_gathered.store(true, Ordering::Relaxed);
        }
    }

    fn plan_for(&self, StretchCost { span, entries, .. }: &StretchCost) -> Result<StretchPlan> {
        let view = self.views.current();
        let active = &view.memtables[0];
        let first = MemtableCursor::open(active, 0..SeqNo::MAX, &scan_of(span));
        let levels = view.version.levels_of(&span.start);
        let mut parts = match entries {
            DeadEntries::Versions if !flaw::has(EngineFlaw::StretchCompactedAgain) => {
                scattered_parts(levels, span, self.store.options.small_table_bytes())?
            }
            _ => vec![span.clone()],
        };
        parts.retain(|part| levels.runs().any(|run| run.overlaps(part)));
        let bytes = parts.iter().map(|part| table_bytes_in(levels, part)).sum();
        Ok(StretchPlan { flush_bytes: first.map(|_| active.size()), parts, bytes })
    }
}

/// Returns the parts of a span in which a compaction may let scans skip more, widened to their small
/// neighbours. Without those, each step of a queue would leave a tiny table.
fn scattered_parts(levels: &Levels, span: &KeySpan, small_bytes: u64) -> Result<Vec<KeySpan>> {
    let [upper, _] = levels.split(1);
    let last_level = |span| levels.run(0).into_iter().flat_map(move |it| it.overlapping(span));
    let tables = last_level(span).map(|table| table.span.with_all_versions().intersect(span));
    let bounds = BTreeSet::from_iter(tables.flat_map(|it| [it.start, it.end]));
    let is_small = |it: &Sstable| {
        it.totals.bytes < small_bytes && !flaw::has(EngineFlaw::DeletedKeysStayInTinyTables)
    };
    // A table that reaches beyond the stretch would only be cut once more.
    let may_improve = |it: &Sstable| {
        span.covers(&it.span)
            && !it.is_deleted_at(Timestamp::MAX)
            && !it.stats.is_gathered.load(Ordering::Relaxed)
    };
    let mut parts = Vec::new();
    // Pieces in a row that are scattered or small, and whether any of them is scattered.
    let mut open: Option<(KeySpan, bool)> = None;
    for piece in span.clone().cut_at(bounds.into_iter()).iter().filter(|it| !it.is_empty()) {
        let own = || levels.run(0).into_iter().flat_map(|it| it.overlapping(piece));
        let mut is_scattered = own().any(|it| may_improve(it));
        for (_, run) in upper {
            is_scattered =
                is_scattered || RunCursor::of_run(run, None, &mut scan_of(piece))?.is_some();
        }
        if is_scattered || own().all(|it| is_small(it)) {
            let (part, was_scattered) = open.take().unwrap_or((piece.clone(), false));
            open = Some((part.union(piece.clone()), was_scattered || is_scattered));
        } else {
            parts.extend(open.take());
        }
    }
    let parts = parts.into_iter().chain(open);
    Ok(parts.filter(|(_, is_scattered)| *is_scattered).map(|(part, _)| part).collect())
}

/// Estimates the bytes that a compaction of a span rewrites. Separated values stay where they are.
fn table_bytes_in(levels: &Levels, span: &KeySpan) -> u64 {
    let tables = levels.runs().flat_map(|run| run.overlapping(span));
    tables.map(|table| (table.totals.bytes as f64 * share_of(&table.span, span)) as u64).sum()
}

fn scan_of(span: &KeySpan) -> ScanState {
    ScanState::new(span.clone(), Order::Forward, BlockReader::default())
}
