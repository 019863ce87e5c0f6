//! Excision: removal of a key range by narrowing the bounds of tables, without writing any.

use std::sync::Arc;

use super::approximate_size::share_of;
use crate::Order;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::table::stats::TableStats;
use crate::tree::format::table::{ScanState, Sstable, TableTotals};
use crate::tree::read::cursor::RunCursor;
use crate::tree::span::KeySpan;

/// Returns what remains of a table without a span: up to two tables.
pub(crate) fn excise(
    table: &Arc<Sstable>,
    span: &KeySpan,
) -> impl Iterator<Item = Arc<Sstable>> + use<> {
    let before = KeySpan { end: span.start.clone(), ..KeySpan::ALL };
    let after = KeySpan { start: span.end.clone(), ..KeySpan::ALL };
    [narrow(table, &before), narrow(table, &after)].into_iter().flatten()
}

/// Returns the part of a table within a span; `None` if it has no entry there.
pub(crate) fn narrow(table: &Arc<Sstable>, span: &KeySpan) -> Option<Arc<Sstable>> {
    if span.covers(&table.span) {
        return Some(table.clone());
    }
    let span = Some(span.intersect(&table.span)).filter(|span| !span.is_empty())?;
    // Exact bounds drop a part without entries, and let new tables beside it go to the last level.
    // But reading only improves on the estimates, and a damaged replica must be removable.
    let span = tighten(table, &span).unwrap_or(Some(span))?;
    let share = measure(table, &span).unwrap_or_else(|_| share_of(&table.span, &span)).min(1.0);
    // Rounded up, so that no count falls to zero while the part may have such an entry.
    let scaled = |number: u64, share: f64| (number as f64 * share).ceil() as u64;
    // A blob file without keys in the part is released. Any other may still be referred to, however
    // small its estimate.
    let blobs = table.blobs.iter().filter(|(file, _)| file.meta.span.overlaps(&span));
    let blobs = Vec::from_iter(blobs.map(|(file, bytes)| {
        // The values of a file that has only some of the table's keys are not spread like the
        // table.
        let before = file.meta.span.intersect(&table.span);
        let share = if before == table.span { share } else { share_of(&before, &span) };
        (file.clone(), scaled(*bytes, share))
    }));
    let totals = table.totals.zip(table.totals, |number, _| scaled(number, share));
    let totals = TableTotals { blob_bytes: blobs.iter().map(|(_, bytes)| bytes).sum(), ..totals };
    // Unless nothing expires, the part may have any share of that.
    let expiries = table.stats.expiries.clone().filter(|it| it.0.is_empty());
    let stats = TableStats::new(!blobs.is_empty(), expiries);
    Some(Arc::new(Sstable { file: table.file.clone(), span, totals, blobs, stats }))
}

/// Returns the span from the first to the last entry within `span`.
fn tighten(table: &Arc<Sstable>, span: &KeySpan) -> Result<Option<KeySpan>> {
    let first = |order| {
        RunCursor::of_table(table, &mut ScanState::new(span.clone(), order, BlockReader::default()))
    };
    let ends = first(Order::Forward)?.zip(first(Order::Reverse)?);
    Ok(ends.map(|(first, last)| KeySpan::inclusive(first.key(), last.key())))
}

/// Returns the share of the table that lies within a span.
fn measure(table: &Arc<Sstable>, span: &KeySpan) -> Result<f64> {
    if table.file.legacy.is_none() {
        // Offsets in the index measure bytes, however the keys are distributed.
        let mut reader = BlockReader::default();
        let mut offset = |key: &[u8]| {
            let block = table.find_block(key, None, &mut reader);
            block.map(|block| block.map_or(table.file.meta.size, |block| block.offset) as f64)
        };
        let whole = offset(&table.span.end)? - offset(&table.span.start)?;
        // Never zero, which would claim that there is no tombstone.
        return Ok((offset(&span.end)? - offset(&span.start)? + 1.0) / (whole + 1.0));
    }
    if table.span.start.first() == table.span.end.first() {
        return Ok(share_of(&table.span, span));
    }
    // Keys of different families cannot be interpolated.
    let mut scan = ScanState::new(span.clone(), Order::Forward, BlockReader::uncached());
    let Some(mut cursor) = RunCursor::of_table(table, &mut scan)? else { return Ok(0.0) };
    let mut entries = 1.0;
    while cursor.advance(&mut scan)? {
        entries += 1.0;
    }
    Ok(entries / table.totals.entries as f64)
}
