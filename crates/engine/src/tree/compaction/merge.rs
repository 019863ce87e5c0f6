//! The work of a compaction: reads its inputs and writes its outputs.

use std::sync::Arc;

use bytes::Bytes;

use super::{Compaction, CompactionKind};
use crate::stats::WriteJob;
use crate::tree::Shared;
use crate::tree::background::runtime::CompactionPacer;
use crate::tree::error::Result;
use crate::tree::files::output::RunWriter;
use crate::tree::format::table::Sstable;
use crate::tree::read::cursor::StoredValue;
use crate::tree::read::merging_iter::{MergedEntry, MergingIter};
use crate::tree::span::{KeySpan, family_of};
use crate::tree::version::L0;
use crate::{CompactionFilter, CompactionFilterFactory, FilterDecision};

/// Writes the outputs, and returns them in order.
pub(super) fn write_outputs(shared: &Shared, job: &Compaction) -> Result<Vec<Arc<Sstable>>> {
    if job.kind == CompactionKind::Move {
        return Ok(job.tables().cloned().collect());
    }
    let parts = shared.map_parts(&subcompactions(shared, job), |span| merge(shared, job, span));
    Ok(parts.into_iter().collect::<Result<Vec<_>>>()?.concat())
}

/// Splits a large compaction of L0 by key range. Those of other levels run side by side anyway.
fn subcompactions(shared: &Shared, job: &Compaction) -> Vec<KeySpan> {
    let options = &shared.store.options;
    let threads = (options.compaction_threads() as f64 * shared.background.urgency()) as usize;
    // Each part ends with a table of its own, so it should fill one.
    let parts_max = if job.top() >= L0 { (job.cost() / options.table_bytes) as usize } else { 1 };
    // The run with the most tables has the finest bounds, and so gives the most even parts.
    let runs = job.inputs.iter().map(|(_, run)| run);
    let run = runs.max_by_key(|run| run.count).expect("a compaction has a table");
    let parts = threads.min(parts_max).max(1);
    let part_of = |position: usize| position * parts / run.count;
    let cuts = run.tables().enumerate().skip(1).filter(|(at, _)| part_of(*at) != part_of(at - 1));
    job.span.clone().cut_at(cuts.map(|(_, table)| table.span.start.clone()))
}

/// Opens the inputs within a span. Returns the number of sources before them, too, whose entries
/// only hide those of the inputs.
pub(super) fn open_inputs(job: &Compaction, span: &KeySpan) -> Result<(MergingIter, usize)> {
    let [above, _] = job.version.levels_of(&span.start).split(job.top() + 1);
    // A rewrite stays at its height and meets no newer input. Only the runs above show it which of
    // its entries are dead.
    let above = if job.kind == CompactionKind::Rewrite { above } else { &[] };
    let runs = above.iter().chain(&job.inputs).map(|(_, run)| run);
    Ok((MergingIter::uncached(span, runs)?, above.len()))
}

fn merge(shared: &Shared, job: &Compaction, span: &KeySpan) -> Result<Vec<Arc<Sstable>>> {
    let is_gc = job.kind == CompactionKind::Rewrite;
    let counted = if is_gc { WriteJob::GarbageCollection } else { WriteJob::Compaction };
    let mut output = RunWriter::new(&shared.store, &job.version, counted);
    // Told in advance, so that the first large values go to a blob file like the later ones.
    output.separable_bytes = job.totals().separable_bytes + job.relocated_bytes();
    output.region_ends = shared.region_ends.get().cloned();
    output.limit_overlap(&job.version, &span.start, job.output);
    if job.output == 0 {
        output.final_spans = vec![KeySpan::ALL];
    }
    for readable in span.without(&job.unreadable) {
        copy_entries(shared, job, &readable, &mut output)?;
    }
    output.finish()
}

/// Adds the entries of a span to the output, unless they are dead.
fn copy_entries(
    shared: &Shared,
    job: &Compaction,
    span: &KeySpan,
    output: &mut RunWriter,
) -> Result<()> {
    let [_, below] = job.version.levels_of(&span.start).split(job.output);
    let factory = shared.store.options.compaction_filter.as_ref();
    let mut filter = factory.map(|factory| (&**factory, factory.clone().create_filter()));
    let (mut entries, hiding) = open_inputs(job, span)?;
    let mut pacer = CompactionPacer::new(shared);
    while let Some(mut entry) = entries.next()? {
        shared.check_open()?;
        if entry.source < hiding {
            continue;
        }
        let cursor = entry.cursor;
        let key = cursor.key();
        let mut value = cursor.stored_value()?;
        if let Some((factory, filter)) = &mut filter
            && is_removed(*factory, &mut **filter, &mut entry, &value)?
        {
            // Dropping it would uncover older versions below.
            value = StoredValue::Tombstone;
        }
        // A separated value is normally not read: its pointer is enough. One that leaves its file
        // counts as inline, and the writer separates it anew.
        let copy;
        if let StoredValue::Blob(table, pointer, _) = &value
            && job.relocated.contains(&pointer.file)
        {
            copy = entry.reader.bytes(table.file_of(pointer)?, pointer.handle)?;
            value = StoredValue::Inline(&copy);
        }
        // A tombstone must stay while a table below may have its key, or the deleted value would
        // come back. The version of the pick is enough: older entries only move down.
        if value.size().is_some() || below.iter().any(|(_, run)| run.table_of(key).is_some()) {
            output.add(key, &value, cursor.seqno())?;
        }
        pacer.advance(key.len() + if let StoredValue::Inline(it) = value { it.len() } else { 0 });
    }
    Ok(())
}

/// Asks the compaction filter. It gets the header of a separated value, if that is all it needs.
fn is_removed(
    factory: &dyn CompactionFilterFactory,
    filter: &mut dyn CompactionFilter,
    entry: &mut MergedEntry<'_>,
    value: &StoredValue<'_>,
) -> Result<bool> {
    let key = entry.cursor.key();
    let Some(cf) = family_of(key) else { return Ok(false) };
    // Reading the value for each decision would undo the gain of separating it.
    let shown = match (value, factory.header_len(cf)) {
        (StoredValue::Blob(_, pointer, _), Some(len)) if len <= pointer.header.len() => {
            Some(Bytes::copy_from_slice(pointer.header))
        }
        _ => entry.cursor.read_value(entry.reader)?,
    };
    Ok(shown.is_some_and(|value| filter.decide(cf, &key[1..], &value) == FilterDecision::Remove))
}
