//! Encoding of the edits in a manifest. Numbers are varints.
//!
//! ```text
//! manifest = record*
//! record   = 01 id size checksum(16) span format              a file, before its first use
//!          | 02 height span file totals count (blob bytes)*   a table is added
//!          | 03 height key                                    the table at this key is removed
//!          | 04 flags [hidden] [count (time bytes)*]          statistics of the last added table
//!          | 05 count (file span)*                            all lost spans, in place of others
//! format   = 00 offset size | 01 | 02                         table with its top; blob; legacy
//! totals   = bytes separable_bytes entries tombstones
//! flags    = 01 hidden bytes follow + 02 expiries follow + 04 its bytes of blobs are estimated
//! ```
//!
//! Format 4 lacks the records 04 and 05. In 05, the id of a file is above 2^62 if its tables still
//! have the entries. Release 0.5 takes that for a file that is gone, and has the span replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::tree::files::{FileFormat, FileMeta};
use crate::tree::format::encoding::{ByteReader, put_key, put_span, put_varints};
use crate::tree::format::frame::FrameHandle;
use crate::tree::format::table::stats::{Expiries, TableStats};
use crate::tree::format::table::{Sstable, TableTotals};
use crate::tree::span::{KeySpan, family_of};
use crate::tree::version::lost::LostSpan;
use crate::tree::version::{Height, TreeFormat, TreeVersion};

const FILE: u64 = 1;
const ADD: u64 = 2;
const REMOVE: u64 = 3;
const STATS: u64 = 4;
const LOST: u64 = 5;

const HAS_HIDDEN_BYTES: u64 = 0x01;
const HAS_EXPIRIES: u64 = 0x02;
const ARE_BLOBS_ESTIMATED: u64 = 0x04;

/// Bit in the file id of a span that is only unreadable.
const IS_UNREADABLE: u64 = 1 << 62;

/// Largest size or count of one table.
const AMOUNT_MAX: u64 = (1 << 40) - 1;

/// Returns the lost and the unreadable spans as a manifest lists them.
pub(crate) fn listed_spans(version: &TreeVersion) -> Vec<LostSpan> {
    let unreadable = version.unreadable.all().into_iter();
    let marked = unreadable.map(|it| LostSpan { file: it.file | IS_UNREADABLE, ..it });
    version.lost.all().into_iter().chain(marked).collect()
}

/// Encodes an edit, with the files that are not yet `listed`, and the lost spans if they change.
pub(crate) fn encode<'a>(
    format: TreeFormat,
    lost: Option<&[LostSpan]>,
    removed: &[(Height, Arc<Sstable>)],
    added: impl Iterator<Item = (Height, &'a Arc<Sstable>)>,
    is_listed: &dyn Fn(u64) -> bool,
) -> Vec<u8> {
    let mut out = Vec::new();
    let mut described = BTreeSet::new();
    for (height, table) in removed {
        put_varints(&mut out, [REMOVE, *height]);
        put_key(&mut out, &table.span.start);
    }
    for (height, table) in added {
        for (file, _) in table.files() {
            if !is_listed(file.id()) && described.insert(file.id()) {
                encode_file(file.id(), &file.meta, &mut out);
            }
        }
        put_varints(&mut out, [ADD, height]);
        put_span(&mut out, &table.span);
        let TableTotals { bytes, separable_bytes, entries, tombstones, .. } = table.totals;
        put_varints(&mut out, [table.file.id(), bytes, separable_bytes, entries, tombstones]);
        put_varints(&mut out, [table.blobs.len() as u64]);
        for (file, bytes) in &table.blobs {
            put_varints(&mut out, [file.id(), *bytes]);
        }
        if format == TreeFormat::Current {
            encode_stats(&table.stats, &mut out);
        }
    }
    if let Some(lost) = lost.filter(|_| format == TreeFormat::Current) {
        put_varints(&mut out, [LOST, lost.len() as u64]);
        for LostSpan { span, file } in lost {
            put_varints(&mut out, [*file]);
            put_span(&mut out, span);
        }
    }
    out
}

fn encode_stats(stats: &TableStats, out: &mut Vec<u8>) {
    let hidden_bytes = stats.hidden_bytes();
    let flags = (u64::from(hidden_bytes.is_some()) * HAS_HIDDEN_BYTES)
        | (u64::from(stats.expiries.is_some()) * HAS_EXPIRIES)
        | (u64::from(stats.are_blobs_estimated) * ARE_BLOBS_ESTIMATED);
    put_varints(out, [STATS, flags]);
    if let Some(bytes) = hidden_bytes {
        put_varints(out, [bytes.min(AMOUNT_MAX)]);
    }
    if let Some(Expiries(steps)) = &stats.expiries {
        put_varints(out, [steps.len() as u64]);
        for (time, bytes) in steps {
            put_varints(out, [*time, *bytes]);
        }
    }
}

fn encode_file(id: u64, meta: &FileMeta, out: &mut Vec<u8>) {
    put_varints(out, [FILE, id, meta.size]);
    out.extend(meta.checksum.to_le_bytes());
    put_span(out, &meta.span);
    match meta.format {
        FileFormat::Table(top) => {
            out.push(0);
            top.encode(out);
        }
        FileFormat::Blob => out.push(1),
        FileFormat::Legacy => out.push(2),
    }
}

/// Result of all edits of a manifest.
#[derive(Default)]
pub(crate) struct ManifestContent {
    /// Exactly the files that the tables use.
    pub(crate) files: BTreeMap<u64, FileMeta>,
    /// Tables by height and first key. Those of one height do not overlap.
    pub(crate) tables: BTreeMap<(Height, Bytes), ListedTable>,
    pub(crate) lost: Vec<LostSpan>,
    pub(crate) unreadable: Vec<LostSpan>,
}

/// Table with the ids of its files.
pub(crate) struct ListedTable {
    pub(crate) span: KeySpan,
    pub(crate) file: u64,
    pub(crate) totals: TableTotals,
    pub(crate) blobs: Vec<(u64, u64)>,
    /// `None` for a table that was added in format 4.
    pub(crate) stats: Option<TableStats>,
}

/// Replays a manifest; `None` if it is malformed.
pub(crate) fn replay(manifest: &[u8]) -> Option<ManifestContent> {
    let mut fields = ByteReader(manifest);
    let mut content = ManifestContent::default();
    let mut last_added = None;
    while !fields.0.is_empty() {
        match (fields.varint()?, fields.varint()?) {
            (FILE, id) => drop(content.files.insert(id, decode_file(&mut fields)?)),
            (ADD, height) => {
                let table = decode_table(&mut fields)?;
                let place = last_added.insert((height, table.span.start.clone()));
                content.tables.insert(place.clone(), table);
            }
            (STATS, flags) => {
                let table = content.tables.get_mut(&last_added.take()?)?;
                table.stats = Some(decode_stats(flags, &mut fields)?);
            }
            (LOST, count) => {
                content.lost =
                    (0..count).map(|_| decode_lost(&mut fields)).collect::<Option<_>>()?
            }
            (REMOVE, height) => drop(content.tables.remove(&(height, fields.key()?))?),
            _ => return None,
        }
    }
    let unreadable = content.lost.extract_if(.., |it| it.file & IS_UNREADABLE != 0);
    content.unreadable =
        unreadable.map(|it| LostSpan { file: it.file & !IS_UNREADABLE, ..it }).collect();
    let mut used = BTreeSet::new();
    let mut previous_end = None;
    for ((height, start), table) in &content.tables {
        used.extend(table.blobs.iter().map(|(id, _)| *id).chain([table.file]));
        if previous_end.replace((height, &table.span.end)) > Some((height, start)) {
            return None;
        }
    }
    content.files.retain(|id, _| used.contains(id));
    (content.files.len() == used.len()).then_some(content)
}

fn decode_file(fields: &mut ByteReader<'_>) -> Option<FileMeta> {
    let size = amount(fields)?;
    let checksum = fields.u128()?;
    let span = fields.span()?;
    let format = match fields.u8()? {
        0 => FileFormat::Table(FrameHandle::decode(fields)?),
        1 => FileFormat::Blob,
        2 => FileFormat::Legacy,
        _ => return None,
    };
    Some(FileMeta { format, size, checksum, span })
}

fn decode_table(fields: &mut ByteReader<'_>) -> Option<ListedTable> {
    let span = fields.span()?;
    let file = fields.varint()?;
    family_of(&span.start)?;
    let bytes = amount(fields)?;
    let separable_bytes = amount(fields)?;
    let entries = amount(fields)?;
    let tombstones = amount(fields)?;
    let blobs = (0..fields.size()?).map(|_| Some((fields.varint()?, amount(fields)?)));
    let blobs = blobs.collect::<Option<Vec<_>>>().filter(|blobs| blobs.is_sorted())?;
    let blob_bytes = blobs.iter().map(|(_, bytes)| bytes).sum();
    let totals = TableTotals { bytes, blob_bytes, separable_bytes, entries, tombstones };
    Some(ListedTable { span, file, totals, blobs, stats: None })
}

fn decode_stats(flags: u64, fields: &mut ByteReader<'_>) -> Option<TableStats> {
    if flags & !(HAS_HIDDEN_BYTES | HAS_EXPIRIES | ARE_BLOBS_ESTIMATED) != 0 {
        return None;
    }
    let mut stats = TableStats::new(flags & ARE_BLOBS_ESTIMATED != 0, None);
    if flags & HAS_HIDDEN_BYTES != 0 {
        stats.set_hidden_bytes(Some(amount(fields)?));
    }
    if flags & HAS_EXPIRIES != 0 {
        let steps = (0..fields.size()?).map(|_| Some((fields.varint()?, amount(fields)?)));
        stats.expiries = Some(Expiries(steps.collect::<Option<_>>()?));
    }
    Some(stats)
}

fn decode_lost(fields: &mut ByteReader<'_>) -> Option<LostSpan> {
    let file = fields.varint()?;
    let span = fields.span().filter(|span| span.to_range().is_some())?;
    Some(LostSpan { span, file })
}

/// Reads a size or count of one file, which is small enough to be summed.
fn amount(fields: &mut ByteReader<'_>) -> Option<u64> {
    fields.varint().filter(|number| *number <= AMOUNT_MAX)
}
