//! Compaction of a key range, through all levels at once.
//!
//! It goes in slices of about a table per run, and splits the tables at their bounds without
//! writing them. So it needs little space, and costs what lies in the range.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::{Compaction, CompactionOutcome};
use crate::ReclaimEffort;
use crate::tree::Shared;
use crate::tree::error::{Result, io_error};
use crate::tree::span::KeySpan;
use crate::tree::version::run::SortedRun;
use crate::tree::version::{TreeFormat, TreeVersion};

/// A slice takes from each run up to 1/4 of the space that it may write.
const SLICE_SPACE_SHARE: u64 = 4;

impl Compaction {
    /// Creates the merge of the first slice of a span into the last level; `None` without a table.
    pub(super) fn slice(version: &Arc<TreeVersion>, span: &KeySpan, bytes: u64) -> Option<Self> {
        let runs = &version.levels_of(&span.start).0;
        let ends = runs.iter().filter_map(|(_, run)| end_after(run, span, bytes));
        let slice = KeySpan { end: ends.fold(&span.end, Ord::min).clone(), ..span.clone() };
        let span = slice.with_all_versions().intersect(span);
        let within = |run: &SortedRun| Arc::new(run.overlapping(&span).cloned().collect());
        let inputs = Vec::from_iter(runs.iter().map(|(height, run)| (*height, within(run))));
        let has_table = inputs.iter().any(|(_, run): &(_, Arc<SortedRun>)| run.count > 0);
        has_table.then(|| Self { span, ..Self::merge(version, inputs, 0) })
    }
}

/// Returns the end of the table with which a run has this many bytes in a span.
fn end_after<'a>(run: &'a SortedRun, span: &'a KeySpan, bytes: u64) -> Option<&'a Bytes> {
    let mut sum = 0;
    let last = run.overlapping(span).find(|table| {
        sum += table.totals.bytes;
        sum >= bytes
    });
    last.map(|table| &table.span.end)
}

impl Shared {
    /// See [`Engine::compact_range`](crate::Engine::compact_range).
    pub(crate) fn compact_on_request(&self, span: &KeySpan) -> Result<Option<KeySpan>> {
        self.check_poison()?;
        if self.views.current().version.format == TreeFormat::Legacy {
            // Its tables cannot be split, and its families share them.
            return self.compact_all().map(|()| None);
        }
        let parts = self.views.current().version.unpinned_parts(span);
        let Some(part) = parts.first() else { return Ok(None) };
        let budget = self.reclaim_budget();
        let mut end = part.end.clone();
        let mut fits = true;
        let done = self.run_alone(|versions| {
            let job = Compaction::slice(&versions.current, part, self.slice_bytes())?;
            end = job.span.end.clone();
            fits = job.cost() <= budget;
            fits.then_some(job)
        });
        done.inspect_err(|error| self.store.reports.on_error(error))?;
        if fits {
            Ok(Some(KeySpan { start: end, ..span.clone() }).filter(|rest| !rest.is_empty()))
        } else if self.reclaim_space(ReclaimEffort::Moderate)? > 0 {
            Ok(Some(span.clone()))
        } else {
            Err(io_error("compact", &self.path, io::ErrorKind::StorageFull.into()))
        }
    }

    /// Compacts a span beside other compactions. Stops at the first slice that cannot run.
    pub(crate) fn compact_span(
        &self,
        mut span: KeySpan,
        scope: SpanScope,
    ) -> Result<CompactionOutcome> {
        if self.views.current().version.format == TreeFormat::Legacy {
            return Ok(CompactionOutcome::Done);
        }
        while !span.is_empty() {
            let mut end = span.end.clone();
            let outcome = self.run_if_free(|version| {
                let rest = match scope {
                    SpanScope::Exact => span.clone(),
                    SpanScope::UpperLevels => from_upper_levels(version, &span)?,
                };
                let job = Compaction::slice(version, &rest, self.slice_bytes())?;
                end = job.span.end.clone();
                Some(job)
            })?;
            if outcome != CompactionOutcome::Done {
                return Ok(outcome);
            }
            span.start = end;
        }
        Ok(CompactionOutcome::Done)
    }

    fn slice_bytes(&self) -> u64 {
        self.store.options.table_bytes.min(self.reclaim_budget() / SLICE_SPACE_SHARE)
    }
}

/// Part of a span that a compaction takes.
#[derive(Clone, Copy)]
pub(crate) enum SpanScope {
    /// All of it, and no more.
    Exact,
    /// The entries above the last level, with the whole tables that they meet there.
    UpperLevels,
}

/// Returns a span from its first entry above the last level on, widened to the tables of that.
fn from_upper_levels(version: &TreeVersion, span: &KeySpan) -> Option<KeySpan> {
    let [upper, _] = version.levels_of(&span.start).split(1);
    let firsts = upper.iter().filter_map(|(_, run)| run.overlapping(span).next());
    let start = firsts.map(|table| &table.span.start).min()?.max(&span.start);
    let bounds = [start, &span.end].map(|key| version.table_at(0, key).map(|it| it.span.clone()));
    let rest = KeySpan { start: start.clone(), end: span.end.clone() };
    Some(bounds.into_iter().flatten().fold(rest, KeySpan::union))
}
