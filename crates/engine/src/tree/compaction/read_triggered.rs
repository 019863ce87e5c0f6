//! Read-triggered compaction of the dead entries that scans step over, as at the head of a queue.
//!
//! Regular compactions go by sizes, and may leave such entries for ever. So scans report their
//! steps in a stretch of keys, and this work follows once they have cost more than it does:
//!
//! 1. A flush, if the memtable has entries in the stretch.
//! 2. A compaction into the last level. It drops tombstones and expired values, and brings each
//!    delete together with the versions that it hides, in blocks that scans skip.
//!
//! The tree decides whether that can help, and not the reader. It leaves a table of the last level
//! alone if scans skip it whole, or if such a compaction has written it. So the work ends when the
//! writes do.

use std::collections::BTreeSet;
use std::sync::Arc;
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

/// A small table is merged with those between it and the new entries if it has at most this many
/// times their entries.
const NEIGHBOUR_SIZE_RATIO: u64 = 2;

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
            let price = DEAD_STEPS_MAX.get() + bytes / BYTES_PER_DEAD_STEP;
            if stretch.steps < price {
                reports.on_stretch(stretch.postponed(price));
                continue;
            } else if plan.flush_bytes.is_some() && !self.may_flush_early() {
                reports.on_stretch(stretch.postponed(u64::MAX));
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
        for table in last_level(view.version.levels_of(&span.start), span) {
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
                let small_bytes = self.store.options.small_table_bytes();
                let parts = scattered_parts(levels, span)?.into_iter();
                joined(parts.map(|part| with_neighbours(part, levels, span, small_bytes)).collect())
            }
            _ => vec![span.clone()],
        };
        parts.retain(|it| {
            levels.runs().any(|run| run.overlaps(it)) && !view.version.is_pinned_in(it)
        });
        let bytes = parts.iter().map(|part| table_bytes_in(levels, part)).sum();
        Ok(StretchPlan { flush_bytes: first.map(|_| active.size()), parts, bytes })
    }
}

/// Returns the parts of a span in which a compaction may let scans skip more.
fn scattered_parts(levels: &Levels, span: &KeySpan) -> Result<Vec<KeySpan>> {
    let [upper, _] = levels.split(1);
    let tables = last_level(levels, span).map(|it| it.span.with_all_versions().intersect(span));
    let bounds = BTreeSet::from_iter(tables.flat_map(|it| [it.start, it.end]));
    // A table that reaches beyond the stretch would only be cut once more.
    let may_improve = |it: &Arc<Sstable>| {
        span.covers(&it.span)
            && !it.is_deleted_at(Timestamp::MAX)
            && !it.stats.is_gathered.load(Ordering::Relaxed)
    };
    let mut parts = Vec::new();
    for piece in span.clone().cut_at(bounds.into_iter()).into_iter().filter(|it| !it.is_empty()) {
        let mut is_scattered = last_level(levels, &piece).any(may_improve);
        for (_, run) in upper {
            is_scattered =
                is_scattered || RunCursor::of_run(run, None, &mut scan_of(&piece))?.is_some();
        }
        if is_scattered {
            parts.push(piece);
        }
    }
    Ok(joined(parts))
}

/// Widens a part over the small tables of the stretch on either side, or each step of a queue would
/// leave one. It takes those of similar size together, so a key is rewritten only a few times.
fn with_neighbours(part: KeySpan, levels: &Levels, span: &KeySpan, small_bytes: u64) -> KeySpan {
    let below = KeySpan { start: span.start.clone(), end: part.start.clone() };
    let above = KeySpan { start: part.end.clone(), end: span.end.clone() };
    let mut sides = [&below, &above].map(|side| Vec::from_iter(last_level(levels, side)));
    sides[0].reverse();
    let mut widened = part;
    for side in sides.into_iter().filter(|_| !flaw::has(EngineFlaw::DeletedKeysStayInTinyTables)) {
        let is_small = |it: &&Arc<Sstable>| it.totals.bytes < small_bytes && span.covers(&it.span);
        let mut nearer_entries = 0;
        for table in side.into_iter().take_while(is_small) {
            if table.totals.entries <= NEIGHBOUR_SIZE_RATIO * nearer_entries {
                widened = widened.union(table.span.clone());
            }
            nearer_entries += table.totals.entries;
        }
    }
    widened
}

/// Joins the spans that touch or overlap, and sorts them.
fn joined(mut spans: Vec<KeySpan>) -> Vec<KeySpan> {
    spans.sort_by(|one, other| one.start.cmp(&other.start));
    let mut all = Vec::<KeySpan>::new();
    for span in spans {
        let touched = all.pop_if(|last| span.start <= last.end);
        all.push(touched.into_iter().fold(span, KeySpan::union));
    }
    all
}

fn last_level<'a>(levels: &'a Levels, span: &KeySpan) -> impl Iterator<Item = &'a Arc<Sstable>> {
    levels.run(0).into_iter().flat_map(|run| run.overlapping(span))
}

/// Estimates the bytes that a compaction of a span rewrites. Separated values stay where they are.
fn table_bytes_in(levels: &Levels, span: &KeySpan) -> u64 {
    let tables = levels.runs().flat_map(|run| run.overlapping(span));
    tables.map(|table| (table.totals.bytes as f64 * share_of(&table.span, span)) as u64).sum()
}

fn scan_of(span: &KeySpan) -> ScanState {
    ScanState::new(span.clone(), Order::Forward, BlockReader::default())
}
