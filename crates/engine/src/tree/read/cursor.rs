//! Cursors over a memtable or a run, which show the newest entry of each key.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::Timestamp;

use crate::Order;
use crate::flaw::{self, EngineFlaw};
use crate::tree::SeqNo;
use crate::tree::error::Result;
use crate::tree::files::reader::BlockReader;
use crate::tree::format::blob::BlobPointer;
use crate::tree::format::block::ValueKind;
use crate::tree::format::legacy::LegacyCursor;
use crate::tree::format::table::{ScanState, Sstable, TableCursor, nearer};
use crate::tree::span::KeySpan;
use crate::tree::version::run::SortedRun;
use crate::tree::write::memtable::MemtableCursor;
use crate::tree::write::skip_list::MemtableEntry;

/// Value of an entry as it is stored.
pub(crate) enum StoredValue<'a> {
    Inline(&'a [u8]),
    Tombstone,
    /// Separated value: the table that refers to it, its pointer, and the bytes of that.
    Blob(&'a Sstable, BlobPointer<'a>, &'a [u8]),
}

impl StoredValue<'_> {
    /// Returns the part of the value that its table has; `None` for a tombstone.
    pub(crate) fn header(&self) -> Option<&[u8]> {
        match self {
            Self::Inline(value) => Some(value),
            Self::Tombstone => None,
            Self::Blob(_, pointer, _) => Some(pointer.header),
        }
    }

    /// Returns the size of the value; `None` for a tombstone.
    pub(crate) fn size(&self) -> Option<usize> {
        match self {
            Self::Inline(value) => Some(value.len()),
            Self::Tombstone => None,
            Self::Blob(_, pointer, _) => Some(pointer.value_len),
        }
    }
}

impl<'a> From<&'a MemtableEntry> for StoredValue<'a> {
    fn from(entry: &'a MemtableEntry) -> Self {
        if entry.is_tombstone { Self::Tombstone } else { Self::Inline(entry.value()) }
    }
}

/// Cursor at an entry.
pub(crate) struct RunCursor {
    at: CursorPosition,
    /// The run and the far bound of the current table, if the scan goes beyond it.
    rest: Option<(Arc<SortedRun>, Bytes)>,
}

enum CursorPosition {
    Table(TableCursor),
    Memtable(MemtableCursor),
    Legacy(LegacyCursor),
}

impl RunCursor {
    pub(crate) fn of_memtable(cursor: MemtableCursor) -> Self {
        Self { at: CursorPosition::Memtable(cursor), rest: None }
    }

    /// Opens a cursor at the first entry; `None` if the scan has none.
    pub(crate) fn of_table(table: &Arc<Sstable>, scan: &mut ScanState) -> Result<Option<Self>> {
        let first = match &table.file.legacy {
            None => TableCursor::open(table, scan)?.map(CursorPosition::Table),
            Some(legacy) => {
                let span = scan.span.intersect(&table.span);
                LegacyCursor::open(legacy, &span, scan)?.map(CursorPosition::Legacy)
            }
        };
        Ok(first.map(|at| Self { at, rest: None }))
    }

    /// Opens a cursor at the first entry, or in the tables beyond a bound.
    pub(crate) fn of_run<'a>(
        run: &'a Arc<SortedRun>,
        mut beyond: Option<&'a Bytes>,
        scan: &mut ScanState,
    ) -> Result<Option<Self>> {
        loop {
            let KeySpan { start, end } = &scan.span;
            let next = match scan.order {
                Order::Forward => run.first_from(beyond.map_or(start, |it| it.max(start))),
                Order::Reverse => run.last_before(beyond.unwrap_or(end)),
            };
            let Some(table) = next.filter(|it| it.span.overlaps(&scan.span)) else {
                return Ok(None);
            };
            beyond = match scan.order {
                Order::Forward => Some(&table.span.end).filter(|bound| *bound < end),
                Order::Reverse => Some(&table.span.start).filter(|bound| *bound > start),
            };
            let cursor = Self::of_table(table, scan)?;
            // A table may overlap the scan and have no entry in it. Then the next one is tried.
            if cursor.is_some() || beyond.is_none() {
                let rest = beyond.map(|bound| (run.clone(), bound.clone()));
                return Ok(cursor.map(|cursor| Self { rest, ..cursor }));
            }
        }
    }

    /// Moves to the next key. Returns false at the end.
    #[inline]
    pub(crate) fn advance(&mut self, scan: &mut ScanState) -> Result<bool> {
        let has_moved = match &mut self.at {
            CursorPosition::Table(cursor) => cursor.advance(scan)?,
            CursorPosition::Memtable(cursor) => cursor.advance(scan),
            CursorPosition::Legacy(cursor) => cursor.advance(scan.order)?,
        };
        Ok(has_moved || self.open_next_table(scan)?)
    }

    /// Returns false for a table of the legacy format, which can only step.
    pub(crate) fn can_seek(&self) -> bool {
        !matches!(self.at, CursorPosition::Legacy(_))
    }

    /// Moves forward to the start of the scan, which has passed the cursor. Returns false at the
    /// end.
    pub(crate) fn seek(&mut self, scan: &mut ScanState) -> Result<bool> {
        let has_moved = match &mut self.at {
            CursorPosition::Table(cursor) => cursor.seek(scan)?,
            CursorPosition::Memtable(cursor) => cursor.seek(scan),
            // The caller seeks again while the cursor is behind.
            CursorPosition::Legacy(cursor) => cursor.advance(scan.order)?,
        };
        Ok(has_moved || self.open_next_table(scan)?)
    }

    #[inline(never)]
    fn open_next_table(&mut self, scan: &mut ScanState) -> Result<bool> {
        let Some((run, bound)) = self.rest.take() else { return Ok(false) };
        Ok(Self::of_run(&run, Some(&bound), scan)?.map(|next| *self = next).is_some())
    }

    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match &self.at {
            CursorPosition::Table(cursor) => cursor.key(),
            CursorPosition::Memtable(cursor) => cursor.key(),
            CursorPosition::Legacy(cursor) => cursor.key(),
        }
    }

    #[inline]
    pub(crate) fn shared_key(&self) -> Bytes {
        match &self.at {
            CursorPosition::Table(cursor) => cursor.shared_key(),
            CursorPosition::Memtable(cursor) => cursor.entry().shared_key(),
            CursorPosition::Legacy(cursor) => cursor.shared_key(),
        }
    }

    /// Returns the key up to which the entries ahead are deleted at `ts`, but none beyond `limit`.
    /// `None` if the current block is not. Reads nothing.
    pub(crate) fn deleted_until<'a>(
        &'a self,
        ts: Timestamp,
        order: Order,
        limit: &'a [u8],
    ) -> Option<&'a [u8]> {
        let CursorPosition::Table(cursor) = &self.at else { return None };
        let in_table = cursor.deleted_until(ts, order, limit)?;
        let Some((run, table_bound)) = &self.rest else { return Some(in_table) };
        if in_table != table_bound
            || !cursor.table.is_whole()
            || flaw::has(EngineFlaw::DeletedKeysStayInTinyTables)
        {
            return Some(in_table);
        }
        let mut bound = in_table;
        while bound != limit {
            let next = match order {
                Order::Forward => run.first_from(bound),
                Order::Reverse => run.last_before(bound),
            };
            let Some(table) = next.filter(|it| it.is_deleted_at(ts)) else { break };
            bound = nearer(order, order.orient(&table.span.start, &table.span.end).1, limit);
        }
        Some(bound)
    }

    /// Estimates the bytes that the entry takes in its table file, and in a blob file.
    pub(crate) fn file_bytes(&self) -> Result<[f64; 2]> {
        let value = self.stored_value()?;
        let blob_bytes = if let StoredValue::Blob(_, it, _) = &value { it.handle.len } else { 0 };
        let table_bytes = match &self.at {
            CursorPosition::Table(cursor) => cursor.file_bytes(),
            _ => (self.key().len() + value.size().unwrap_or(0)) as f64,
        };
        Ok([table_bytes, blob_bytes as f64])
    }

    /// Returns the sequence number, which only the legacy format stores.
    pub(crate) fn seqno(&self) -> SeqNo {
        match &self.at {
            CursorPosition::Table(_) => 0,
            CursorPosition::Memtable(cursor) => cursor.entry().seqno,
            CursorPosition::Legacy(cursor) => cursor.seqno(),
        }
    }

    #[inline]
    pub(crate) fn stored_value(&self) -> Result<StoredValue<'_>> {
        Ok(match &self.at {
            CursorPosition::Table(cursor) => match cursor.value() {
                (ValueKind::Inline, value) => StoredValue::Inline(value),
                (ValueKind::Tombstone, _) => StoredValue::Tombstone,
                (ValueKind::Blob, value) => {
                    StoredValue::Blob(&cursor.table, cursor.table.pointer(value)?, value)
                }
            },
            CursorPosition::Memtable(cursor) => cursor.entry().into(),
            CursorPosition::Legacy(cursor) => {
                cursor.value().map_or(StoredValue::Tombstone, StoredValue::Inline)
            }
        })
    }

    /// Returns the value, from its blob file if need be; `None` for a tombstone.
    #[inline]
    pub(crate) fn read_value(&self, reader: &mut BlockReader) -> Result<Option<Bytes>> {
        match &self.at {
            CursorPosition::Table(cursor) => cursor.read_value(reader),
            CursorPosition::Memtable(cursor) => Ok(cursor.entry().shared_value()),
            CursorPosition::Legacy(cursor) => Ok(cursor.shared_value()),
        }
    }
}
