//! Output of flushes, compactions and ingestions: a run of new tables.
//!
//! A table ends with its family and at its target size. It ends earlier at a region, so that moving
//! the region removes whole files, and where it would overlap too many tables of the next level.
//! It may grow to twice its size to keep the versions of a key together.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::{FileStore, TABLES_DIR};
use crate::Cf;
use crate::knobs::OVERLAPPING_TABLES_MAX;
use crate::limits::{
    BLOB_FILE_SHARE_MIN, LAST_LEVEL_TABLES, LEGACY_TABLE_BYTES_MAX, TABLE_DATA_FACTOR,
};
use crate::stats::WriteJob;
use crate::tree::error::Result;
use crate::tree::format::bloom::prefix;
use crate::tree::format::legacy::LegacyWriter;
use crate::tree::format::table::{Sstable, TableWriter};
use crate::tree::read::cursor::StoredValue;
use crate::tree::span::{KeySpan, family_of, stored_key};
use crate::tree::version::run::SortedRun;
use crate::tree::version::{Height, TreeFormat, TreeVersion};
use crate::tree::{Compression, SeqNo};

/// A table ends at a region once it has 1/4 of its target size. Small regions share a table.
const REGION_CUT_SHARE: u64 = 4;

/// A table ends for its overlap once it has 1/64 of that size. Sparse keys would get tiny ones.
const OVERLAP_CUT_SHARE: u64 = 64;

/// Function that returns the end of the region with a key; `None` if there is none.
pub type RegionEnds = Arc<dyn Fn(&[u8]) -> Option<Bytes> + Send + Sync>;

/// Writer of entries in ascending order. Dropping it or its tables deletes their files.
pub(crate) struct RunWriter {
    store: Arc<FileStore>,
    job: WriteJob,
    format: TreeFormat,
    /// Target size of a table.
    table_bytes: u64,
    /// Bytes of large values that are expected, or were added. Few are not worth a blob file.
    pub(crate) separable_bytes: u64,
    pub(crate) region_ends: Option<RegionEnds>,
    /// Keys at which a table ends in any case.
    pub(crate) split_keys: Vec<Bytes>,
    /// Spans whose tables are expected in the last level.
    pub(crate) final_spans: Vec<KeySpan>,
    next_level: Option<Arc<SortedRun>>,
    open: Option<OpenTable>,
    tables: Vec<Arc<Sstable>>,
}

struct OpenTable {
    writer: AnyTableWriter,
    /// Size of the headers of separated values; `None` if the family keeps its values inline.
    header_len: Option<usize>,
    /// Bytes of keys and values before compression and separation.
    raw_bytes: u64,
    /// Key at which it ends at the latest.
    end: Bytes,
    /// Key from which it overlaps too much.
    overlap_end: Option<Bytes>,
    has_region_end: bool,
}

enum AnyTableWriter {
    Current(Box<TableWriter>),
    Legacy(LegacyWriter),
}

impl RunWriter {
    pub(crate) fn new(store: &Arc<FileStore>, version: &TreeVersion, job: WriteJob) -> Self {
        let options = &store.options;
        // An ingested log entry stays in one table. A rest would be too small for the last level,
        // and its compaction would rewrite the tables around it.
        let least = options.table_bytes_min() * if job == WriteJob::Ingestion { 2 } else { 1 };
        Self {
            store: store.clone(),
            job,
            format: version.format,
            table_bytes: (version.data_bytes() / LAST_LEVEL_TABLES)
                .clamp(least, options.table_bytes),
            separable_bytes: 0,
            region_ends: None,
            split_keys: Vec::new(),
            final_spans: Vec::new(),
            next_level: None,
            open: None,
            tables: Vec::new(),
        }
    }

    /// Limits the overlap with the run below a height, in the family of `key`.
    pub(crate) fn limit_overlap(&mut self, version: &TreeVersion, key: &[u8], height: Height) {
        let [_, below] = version.levels_of(key).split(height);
        self.next_level = below.first().map(|(_, run)| run.clone());
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &StoredValue<'_>, seqno: SeqNo) -> Result<()> {
        if self.ends_before(key) {
            self.finish_table()?;
        }
        let table = match &mut self.open {
            Some(table) => table,
            None => self.open.insert(self.start_table(key)?),
        };
        table.raw_bytes += (key.len() + value.size().unwrap_or(0)) as u64;
        let inline = if let StoredValue::Inline(value) = value { Some(*value) } else { None };
        let writer = match &mut table.writer {
            AnyTableWriter::Legacy(writer) => {
                writer.add(key, inline, seqno);
                return Ok(());
            }
            AnyTableWriter::Current(writer) => writer,
        };
        if let StoredValue::Blob(source, pointer, encoded) = value {
            return writer.add_reference(key, source, pointer, encoded);
        }
        if let Some((value, header_len)) = inline.zip(table.header_len)
            && value.len() >= self.store.options.blob_size_min
        {
            self.separable_bytes += value.len() as u64;
            if self.separable_bytes >= self.store.options.table_bytes / BLOB_FILE_SHARE_MIN {
                return writer.add_separated(key, value, header_len);
            }
        }
        writer.add_inline(key, inline)
    }

    /// Makes all tables durable, and returns them in order.
    pub(crate) fn finish(mut self) -> Result<Vec<Arc<Sstable>>> {
        self.finish_table()?;
        if !self.tables.is_empty() {
            // The files are synced, but a crash could still lose the names that the manifest is
            // about to list.
            self.store.sync_directory(&self.store.directory.join(TABLES_DIR))?;
        }
        Ok(self.tables)
    }

    /// Ends the current table, which frees its buffers and descriptors.
    pub(crate) fn finish_table(&mut self) -> Result<()> {
        let Some(table) = self.open.take() else { return Ok(()) };
        self.tables.push(Arc::new(match table.writer {
            AnyTableWriter::Current(writer) => writer.finish()?,
            AnyTableWriter::Legacy(writer) => writer.finish(&self.store, self.job)?,
        }));
        Ok(())
    }

    fn ends_before(&mut self, key: &[u8]) -> bool {
        let Some(table) = &mut self.open else { return false };
        let size = match &table.writer {
            AnyTableWriter::Current(it) => it.size().max(table.raw_bytes / TABLE_DATA_FACTOR),
            AnyTableWriter::Legacy(it) if it.memory >= LEGACY_TABLE_BYTES_MAX => return true,
            AnyTableWriter::Legacy(it) => it.memory,
        };
        // The region is looked up once for each table, and not for each key.
        if size >= self.table_bytes / REGION_CUT_SHARE
            && !std::mem::replace(&mut table.has_region_end, true)
            && let Some((region_ends, cf)) = self.region_ends.as_ref().zip(family_of(key))
            && let Some(end) = region_ends(&key[1..]).filter(|end| **end > key[1..])
        {
            table.end = table.end.clone().min(stored_key(cf, &end).into());
        }
        let overlap_end =
            table.overlap_end.as_deref().filter(|_| size >= self.table_bytes / OVERLAP_CUT_SHARE);
        let is_due = size >= self.table_bytes
            || OVERLAPPING_TABLES_MAX.crossed_if(overlap_end.is_some_and(|end| key >= end));
        // Scans skip the versions of a deleted key only in the table that has its delete.
        let is_amid_versions = || match &table.writer {
            AnyTableWriter::Current(it) => {
                prefix(key).is_some_and(|key| it.last_key().starts_with(key))
            }
            AnyTableWriter::Legacy(_) => false,
        };
        *key >= *table.end || is_due && (size >= 2 * self.table_bytes || !is_amid_versions())
    }

    /// Returns the compression of data that is rarely rewritten.
    fn cold_compression(&self) -> Compression {
        // A flush that is late must not fall further behind.
        let hurries =
            self.job == WriteJob::Flush && self.store.is_flush_late.load(Ordering::Relaxed);
        let is_allowed = self.format == TreeFormat::Current && !hurries;
        if is_allowed { self.store.options.compression } else { Compression::Lz4 }
    }

    fn start_table(&self, key: &[u8]) -> Result<OpenTable> {
        let Self { store, job, .. } = self;
        let writer = match self.format {
            TreeFormat::Legacy => AnyTableWriter::Legacy(LegacyWriter::default()),
            TreeFormat::Separated | TreeFormat::Current => {
                let cold = self.cold_compression();
                let is_final = self.final_spans.iter().any(|span| span.contains(key));
                let own = if is_final { cold } else { Compression::Lz4 };
                AnyTableWriter::Current(TableWriter::create(store, *job, key, [own, cold])?.into())
            }
        };
        // Locks and our own records are soon replaced.
        let cf = family_of(key).filter(|cf| !matches!(cf, Cf::Lock | Cf::Local));
        let filter = store.options.compaction_filter.as_ref();
        let header_len = cf.and_then(|cf| filter.map_or(Some(0), |it| it.header_len(cf)));
        let split_keys = self.split_keys.iter().filter(|it| ***it > *key).cloned();
        // The byte after that of the family is above all its keys.
        let end = split_keys.fold(Bytes::from(vec![key[0] + 1]), Ord::min);
        let mut below = self.next_level.iter().flat_map(|run| run.tables_from(key));
        let overlap_end =
            below.nth(OVERLAPPING_TABLES_MAX.get()).map(|table| table.span.start.clone());
        Ok(OpenTable { writer, header_len, raw_bytes: 0, end, overlap_end, has_region_end: false })
    }
}
