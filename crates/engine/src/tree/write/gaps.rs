//! Bulk loads at a flush: ascending keys that fall into a gap between the keys of the tree.
//!
//! Loads and restores write such keys, in several regions at once and among other writes. A flush
//! gives them tables of their own, and splits the tables whose bounds reach across the gap, as
//! Pebble does for an ingestion. So they go straight to the last level, and not through L0.

use std::sync::Arc;

use bytes::Bytes;

use super::memtable::{Memtable, MemtableCursor};
use crate::Order;
use crate::tree::SeqNo;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::table::ScanState;
use crate::tree::read::merging_iter::MergingIter;
use crate::tree::span::KeySpan;
use crate::tree::version::{Levels, TreeVersion};

/// Returns spans of a scan in which `levels` have no entry, and the memtable at least `bytes_min`.
/// They stay empty until its flush is committed: compactions add no keys.
pub(crate) fn find(
    memtable: &Arc<Memtable>,
    scan: &ScanState,
    levels: &Levels,
    bytes_min: u64,
) -> Vec<KeySpan> {
    let mut gaps: Vec<KeySpan> = Vec::new();
    let Some(mut cursor) = MemtableCursor::open(memtable, 0..SeqNo::MAX, scan) else { return gaps };
    loop {
        let first = cursor.entry().shared_key();
        let mut previous = cursor.entry().seqno;
        let mut bytes = 0;
        let mut count = 0;
        let mut ascending = 0;
        // Stretches of that size are examined one by one. Keys were written in order where their
        // sequence numbers ascend with them.
        while bytes <= bytes_min {
            if !cursor.advance(scan) {
                return gaps;
            }
            let entry = cursor.entry();
            ascending += usize::from(entry.seqno > previous && !entry.is_tombstone);
            bytes += entry.bytes.len() as u64;
            count += 1;
            previous = entry.seqno;
        }
        // Of random keys only half are newer than the one before. They are not worth a search.
        if 4 * ascending >= 3 * count && gaps.last().is_none_or(|gap| gap.end <= first) {
            // A damaged table must not stop flushes.
            let gap = gap_around(first, &scan.span, levels).ok();
            // The gap counts only if the whole stretch lies in it.
            gaps.extend(gap.filter(|gap| *gap.end > *cursor.entry().key()));
        }
    }
}

/// Returns true if the tables have no entry in a span within one family.
pub(crate) fn is_gap(span: &KeySpan, version: &TreeVersion) -> bool {
    let gap = gap_around(span.start.clone(), span, version.levels_of(&span.start));
    gap.is_ok_and(|gap| gap.covers(span))
}

/// Returns the part of a span between the last entry before a key and the first one from it on.
fn gap_around(key: Bytes, span: &KeySpan, levels: &Levels) -> Result<KeySpan> {
    let nearest = |span, order| -> Result<_> {
        let mut entries = MergingIter::new(ScanState::new(span, order, BlockReader::default()));
        levels.runs().try_for_each(|run| entries.add_run(run))?;
        Ok(entries.next()?.map(|entry| Bytes::copy_from_slice(entry.cursor.key())))
    };
    let after = nearest(KeySpan { start: key.clone(), ..span.clone() }, Order::Forward)?;
    let before = nearest(KeySpan { end: key, ..span.clone() }, Order::Reverse)?;
    let start = before.map_or(span.start.clone(), |key| kiva_base::successor(&key));
    Ok(KeySpan { start, end: after.unwrap_or(span.end.clone()) })
}
