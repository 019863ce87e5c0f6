//! Tables: sorted entries with a two-level index and partitioned filters.
//!
//! ```text
//! table     = partition* top
//! partition = data* index filter heads?
//! top       = block of (last key of a partition → its index and filter)
//! index     = block of (last key of a data block → that block)
//! ```
//!
//! Each part is a [frame](super::frame), and the manifest has the position of `top`. A table has a
//! key once and needs no sequence numbers: a run above is newer, and a snapshot keeps its tables.
//! Scans skip old versions by the [heads], and by index entries of [deleted] keys.

mod cursor;
mod deleted;
mod heads;
pub(crate) mod stats;
mod verify;
mod writer;

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::Timestamp;

pub(crate) use self::cursor::{ScanState, TableCursor, nearer};
use self::deleted::DeletedSince;
use self::stats::TableStats;
pub(crate) use self::writer::TableWriter;
use super::blob::BlobPointer;
use super::block::{Block, ValueKind};
use super::bloom::{self, KeyHash};
use super::encoding::ByteReader;
use super::frame::FrameHandle;
use crate::tree::error::Result;
use crate::tree::files::reader::{BlockReader, malformed};
use crate::tree::files::{FileFormat, TreeFile};
use crate::tree::span::KeySpan;

/// The entries of a table file within some bounds.
pub(crate) struct Sstable {
    pub(crate) file: Arc<TreeFile>,
    /// Bounds. Entries of the file outside of them were excised, or belong to another table.
    pub(crate) span: KeySpan,
    pub(crate) totals: TableTotals,
    /// All blob files that it may refer to, by id, with the bytes referred to.
    pub(crate) blobs: Vec<(Arc<TreeFile>, u64)>,
    pub(crate) stats: TableStats,
}

/// Sizes of one or more tables. Estimates, for a table that has only a part of its file.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct TableTotals {
    pub(crate) bytes: u64,
    /// Bytes referred to in blob files.
    pub(crate) blob_bytes: u64,
    /// Bytes of inline values that are large enough for a blob file.
    pub(crate) separable_bytes: u64,
    pub(crate) entries: u64,
    pub(crate) tombstones: u64,
}

impl TableTotals {
    /// Returns the bytes of the tables and their separated values.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.bytes + self.blob_bytes
    }

    /// Combines two totals field by field.
    pub(crate) fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            bytes: combine(self.bytes, other.bytes),
            blob_bytes: combine(self.blob_bytes, other.blob_bytes),
            separable_bytes: combine(self.separable_bytes, other.separable_bytes),
            entries: combine(self.entries, other.entries),
            tombstones: combine(self.tombstones, other.tombstones),
        }
    }
}

impl std::iter::Sum for TableTotals {
    fn sum<I: Iterator<Item = Self>>(all: I) -> Self {
        all.fold(Self::default(), |sum, one| sum.zip(one, |a, b| a + b))
    }
}

/// Result of a lookup in one memtable or table: no entry, a tombstone, or a value.
pub(crate) type Lookup = Option<Option<Bytes>>;

impl Sstable {
    /// Returns its own file and its blob files, with the bytes that it uses of each.
    pub(crate) fn files(&self) -> impl Iterator<Item = (&Arc<TreeFile>, u64)> {
        let blobs = self.blobs.iter().map(|(file, bytes)| (file, *bytes));
        std::iter::once((&self.file, self.totals.bytes)).chain(blobs)
    }

    /// Returns true if it has all entries of its file.
    pub(crate) fn is_whole(&self) -> bool {
        self.span.covers(&self.file.meta.span)
    }

    /// Returns true if all its keys are known to be [deleted] at `ts`. A part of a file may have
    /// lost the delete of its first key.
    pub(crate) fn is_deleted_at(&self, ts: Timestamp) -> bool {
        self.stats.deleted_since.get().is_some_and(|it| it.holds_at(ts)) && self.is_whole()
    }

    pub(crate) fn uses_file(&self, id: u64) -> bool {
        self.file.id() == id || self.blob_file(id).is_some()
    }

    pub(crate) fn blob_file(&self, id: u64) -> Option<&Arc<TreeFile>> {
        let position = self.blobs.binary_search_by_key(&id, |(file, _)| file.id()).ok()?;
        Some(&self.blobs[position].0)
    }

    /// Decodes the value of a [`ValueKind::Blob`].
    #[inline]
    pub(crate) fn pointer<'a>(&self, value: &'a [u8]) -> Result<BlobPointer<'a>> {
        BlobPointer::decode(value).ok_or_else(|| malformed(&self.file))
    }

    /// Returns the file that one of its pointers leads to.
    pub(crate) fn file_of(&self, pointer: &BlobPointer<'_>) -> Result<&Arc<TreeFile>> {
        self.blob_file(pointer.file).ok_or_else(|| malformed(&self.file))
    }

    /// Looks up a key within the bounds.
    pub(crate) fn get(
        &self,
        key: &[u8],
        hash: KeyHash,
        reader: &mut BlockReader,
    ) -> Result<Lookup> {
        if let Some(legacy) = &self.file.legacy {
            return legacy.get(key);
        }
        let Some(handle) = self.find_block(key, Some(hash), reader)? else { return Ok(None) };
        reader.data_blocks += 1;
        let block = reader.block(&self.file, handle)?;
        let position = block.seek(key);
        if position == block.count() || block.key(position) != key {
            return Ok(None);
        }
        self.read_value(&block, position, reader).map(Some)
    }

    /// Returns false if the filter shows that the table lacks a key.
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        let find = || self.find_block(key, Some(KeyHash::of_key(key)), &mut BlockReader::default());
        self.file.legacy.is_some() || !matches!(find(), Ok(None))
    }

    /// Finds the data block of the first entry at or above `key`, unless a filter lacks the hash.
    pub(crate) fn find_block(
        &self,
        key: &[u8],
        hash: Option<KeyHash>,
        reader: &mut BlockReader,
    ) -> Result<Option<FrameHandle>> {
        let top = self.read_top(reader)?;
        let Some(index) = self.read_index(&top, top.seek(key), hash, reader)? else {
            return Ok(None);
        };
        let position = Some(index.seek(key)).filter(|position| *position < index.count());
        position.map(|position| self.handle(&mut ByteReader(index.value(position).1))).transpose()
    }

    fn read_top(&self, reader: &mut BlockReader) -> Result<Arc<Block>> {
        match self.file.meta.format {
            FileFormat::Table(top) => reader.block(&self.file, top),
            FileFormat::Blob | FileFormat::Legacy => Err(malformed(&self.file)),
        }
    }

    /// Reads the index of a partition; `None` if there is none, or its filter lacks the hash.
    fn read_index(
        &self,
        top: &Block,
        partition: usize,
        hash: Option<KeyHash>,
        reader: &mut BlockReader,
    ) -> Result<Option<Arc<Block>>> {
        if partition == top.count() {
            return Ok(None);
        }
        let mut fields = ByteReader(top.value(partition).1);
        let index = self.handle(&mut fields)?;
        let filter = self.handle(&mut fields)?;
        match hash {
            Some(hash) if !self.passes_filter(filter, hash, reader)? => Ok(None),
            _ => reader.block(&self.file, index).map(Some),
        }
    }

    /// Asks a filter. A damaged one excludes nothing, and so costs no data.
    fn passes_filter(
        &self,
        filter: FrameHandle,
        hash: KeyHash,
        reader: &mut BlockReader,
    ) -> Result<bool> {
        let filter = self.unless_damaged(reader.bytes(&self.file, filter))?;
        Ok(filter.is_none_or(|filter| bloom::may_contain(&filter, hash)))
    }

    /// Reads the heads of a partition; `None` if it has none, or they are damaged.
    fn read_heads(
        &self,
        top: &Block,
        partition: usize,
        reader: &mut BlockReader,
    ) -> Result<Option<Arc<Block>>> {
        let mut fields = ByteReader(top.value(partition).1);
        let _index_and_filter = [self.handle(&mut fields)?, self.handle(&mut fields)?];
        DeletedSince::decode(&mut fields);
        let Some(heads) = FrameHandle::decode(&mut fields) else { return Ok(None) };
        reader.data_blocks += 1;
        self.unless_damaged(reader.block(&self.file, heads))
    }

    /// Reports the damage of a part that a read can do without.
    fn unless_damaged<T>(&self, part: Result<T>) -> Result<Option<T>> {
        match part {
            Err(error) if error.is_unreadable() => {
                self.file.guard.store.reports.on_error(&error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    /// Returns the value of an entry; `None` for a tombstone.
    #[inline]
    fn read_value(
        &self,
        block: &Block,
        position: usize,
        reader: &mut BlockReader,
    ) -> Result<Option<Bytes>> {
        match block.value(position) {
            (ValueKind::Inline, _) => Ok(Some(block.shared_value(position))),
            (ValueKind::Tombstone, _) => Ok(None),
            (ValueKind::Blob, value) => {
                let pointer = self.pointer(value)?;
                reader.bytes(self.file_of(&pointer)?, pointer.handle).map(Some)
            }
        }
    }

    fn handle(&self, fields: &mut ByteReader<'_>) -> Result<FrameHandle> {
        FrameHandle::decode(fields).ok_or_else(|| malformed(&self.file))
    }
}
