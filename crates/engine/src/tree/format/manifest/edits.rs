//! Encoding of the edits in a manifest. Numbers are varints.
//!
//! ```text
//! manifest = record*
//! record   = 01 id size checksum(16) span format              a file, before its first use
//!          | 02 height span file totals count (blob bytes)*   a table is added
//!          | 03 height key                                    the table at this key is removed
//! format   = 00 offset size | 01 | 02                         table with its top; blob; legacy
//! totals   = bytes separable_bytes entries tombstones
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use crate::tree::files::{FileFormat, FileMeta};
use crate::tree::format::encoding::{ByteReader, put_key, put_span, put_varints};
use crate::tree::format::frame::FrameHandle;
use crate::tree::format::table::{Sstable, TableTotals};
use crate::tree::span::{KeySpan, family_of};
use crate::tree::version::Height;

const FILE: u64 = 1;
const ADD: u64 = 2;
const REMOVE: u64 = 3;

/// Encodes an edit, with the files that are not yet `listed`.
pub(crate) fn encode<'a>(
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
    }
    out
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
}

/// Table with the ids of its files.
pub(crate) struct ListedTable {
    pub(crate) span: KeySpan,
    pub(crate) file: u64,
    pub(crate) totals: TableTotals,
    pub(crate) blobs: Vec<(u64, u64)>,
}

/// Replays a manifest; `None` if it is malformed.
pub(crate) fn replay(manifest: &[u8]) -> Option<ManifestContent> {
    let mut fields = ByteReader(manifest);
    let mut content = ManifestContent::default();
    while !fields.0.is_empty() {
        match (fields.varint()?, fields.varint()?) {
            (FILE, id) => drop(content.files.insert(id, decode_file(&mut fields)?)),
            (ADD, height) => {
                let table = decode_table(&mut fields)?;
                content.tables.insert((height, table.span.start.clone()), table);
            }
            (REMOVE, height) => drop(content.tables.remove(&(height, fields.key()?))?),
            _ => return None,
        }
    }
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
    Some(ListedTable { span, file, totals, blobs })
}

/// Reads a size or count of one file, which is small enough to be summed.
fn amount(fields: &mut ByteReader<'_>) -> Option<u64> {
    fields.varint().filter(|number| *number < 1 << 40)
}
