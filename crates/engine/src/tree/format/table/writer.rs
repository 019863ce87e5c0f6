//! Writer of one table and of the blob files with its new values.

use std::collections::hash_map::Entry;
use std::sync::Arc;

use kiva_base::map::SeededMap;

use super::deleted::DeletedCollector;
use super::heads::HeadsCollector;
use super::stats::{ExpiryCounter, TableStats};
use super::{Sstable, TableTotals};
use crate::knobs::{BLOCK_SIZE, PARTITION_BLOCKS};
use crate::stats::WriteJob;
use crate::tree::Compression;
use crate::tree::error::Result;
use crate::tree::files::{FileFormat, FileStore, FrameWriter, TreeFile};
use crate::tree::format::blob::BlobPointer;
use crate::tree::format::block::{BlockBuilder, ValueKind};
use crate::tree::format::bloom::{self, KeyHash};
use crate::tree::span::KeySpan;

/// A table is not compressed once its separated values have this many times its size.
const UNCOMPRESSED_BLOB_FACTOR: u64 = 32;

/// Writer of entries in ascending order. Dropping it deletes its files.
pub(crate) struct TableWriter {
    store: Arc<FileStore>,
    job: WriteJob,
    file: FrameWriter,
    first_key: Vec<u8>,
    data: BlockBuilder,
    index: BlockBuilder,
    top: BlockBuilder,
    /// Hashes of the current partition.
    hashes: Vec<KeyHash>,
    totals: TableTotals,
    /// The unfinished blob file, with its first key.
    blob: Option<(FrameWriter, Vec<u8>)>,
    blobs: SeededMap<u64, (Arc<TreeFile>, u64)>,
    blob_compression: Compression,
    pointer: Vec<u8>,
    /// `None` if no pair of the engine expires.
    expiries: Option<ExpiryCounter>,
    deleted: DeletedCollector,
    heads: HeadsCollector,
}

impl TableWriter {
    /// Starts a table. The compressions are its own, and that of its blob files.
    pub(crate) fn create(
        store: &Arc<FileStore>,
        job: WriteJob,
        first_key: &[u8],
        [compression, blob_compression]: [Compression; 2],
    ) -> Result<Self> {
        Ok(Self {
            store: store.clone(),
            job,
            file: FrameWriter::create(store, job, compression)?,
            first_key: first_key.to_vec(),
            data: BlockBuilder::default(),
            index: BlockBuilder::default(),
            top: BlockBuilder::default(),
            hashes: Vec::new(),
            totals: TableTotals::default(),
            blob: None,
            blobs: SeededMap::default(),
            blob_compression,
            pointer: Vec::new(),
            expiries: store.options.now().map(|_| ExpiryCounter::default()),
            deleted: DeletedCollector::default(),
            heads: HeadsCollector::default(),
        })
    }

    /// Returns the size of the table file so far.
    pub(crate) fn size(&self) -> u64 {
        self.file.size()
    }

    /// Adds a value to the table itself, or a tombstone.
    pub(crate) fn add_inline(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        self.count_expiry(key, value, 0);
        let Some(value) = value else {
            self.totals.tombstones += 1;
            return self.add(key, ValueKind::Tombstone, &[]);
        };
        if value.len() >= self.store.options.blob_size_min {
            self.totals.separable_bytes += value.len() as u64;
        }
        self.add(key, ValueKind::Inline, value)
    }

    /// Adds a value to a new blob file, and `header_len` bytes of it to the table.
    pub(crate) fn add_separated(
        &mut self,
        key: &[u8],
        value: &[u8],
        header_len: usize,
    ) -> Result<()> {
        let (blob, _) = match &mut self.blob {
            Some(blob) => blob,
            None => {
                let blob = FrameWriter::create(&self.store, self.job, self.blob_compression)?;
                self.blob.insert((blob, key.to_vec()))
            }
        };
        let file = blob.id();
        let handle = blob.append(value)?;
        let header = &value[..header_len.min(value.len())];
        self.add_pointer(key, &BlobPointer { file, handle, value_len: value.len(), header })?;
        if handle.end() >= self.store.options.table_bytes {
            self.finish_blob()?;
        }
        Ok(())
    }

    /// Adds a value of another table that stays in its blob file.
    pub(crate) fn add_reference(
        &mut self,
        key: &[u8],
        source: &Sstable,
        pointer: &BlobPointer<'_>,
        encoded: &[u8],
    ) -> Result<()> {
        let (_, bytes) = match self.blobs.entry(pointer.file) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert((source.file_of(pointer)?.clone(), 0)),
        };
        *bytes += pointer.handle.len as u64;
        self.totals.blob_bytes += pointer.handle.len as u64;
        self.count_expiry(key, Some(pointer.header), pointer.handle.len);
        self.add(key, ValueKind::Blob, encoded)
    }

    pub(crate) fn last_key(&self) -> &[u8] {
        self.data.last_key()
    }

    /// Completes a table with at least one entry.
    pub(crate) fn finish(mut self) -> Result<Sstable> {
        self.finish_blob()?;
        self.finish_block()?;
        self.finish_partition()?;
        let top = self.top.finish(|block| self.file.append(block))?;
        let span = KeySpan::inclusive(&self.first_key, self.data.last_key());
        let file = self.file.finish(FileFormat::Table(top), span.clone())?;
        let totals = TableTotals { bytes: file.meta.size, ..self.totals };
        let mut blobs = Vec::from_iter(self.blobs.into_values());
        // Readers find a file by binary search.
        blobs.sort_by_key(|(file, _)| file.id());
        let stats = TableStats::new(false, self.expiries.map(|it| it.finish(totals.bytes)));
        Ok(Sstable { file, span, totals, blobs, stats })
    }

    /// Counts an entry with the part of its value that the table has.
    fn count_expiry(&mut self, key: &[u8], value: Option<&[u8]>, blob_bytes: usize) {
        if let Some(counter) = &mut self.expiries
            && let Some(factory) = &self.store.options.compaction_filter
        {
            let inline_bytes = key.len() + value.map_or(0, <[u8]>::len);
            counter.add(&**factory, (key, value), [inline_bytes, blob_bytes]);
        }
    }

    fn add_pointer(&mut self, key: &[u8], pointer: &BlobPointer<'_>) -> Result<()> {
        let mut encoded = std::mem::take(&mut self.pointer);
        encoded.clear();
        pointer.encode(&mut encoded);
        self.totals.blob_bytes += pointer.handle.len as u64;
        self.count_expiry(key, Some(pointer.header), pointer.handle.len);
        self.add(key, ValueKind::Blob, &encoded)?;
        self.pointer = encoded;
        Ok(())
    }

    fn add(&mut self, key: &[u8], kind: ValueKind, value: &[u8]) -> Result<()> {
        let hash = KeyHash::of_key(key);
        // The versions of a key share its hash, and would only enlarge the filter.
        if self.hashes.last() != Some(&hash) {
            self.hashes.push(hash);
        }
        self.totals.entries += 1;
        self.deleted.add(self.store.options.compaction_filter.as_deref(), key, (kind, value));
        self.heads.add(self.data.last_key(), key, kind, value);
        self.data.add(key, kind, value);
        if self.data.is_full() {
            self.finish_block()?;
            if PARTITION_BLOCKS.is_reached(self.index.count()) {
                self.finish_partition()?;
            }
        }
        Ok(())
    }

    fn finish_block(&mut self) -> Result<()> {
        if self.data.count() > 0 {
            let mut handle = Vec::new();
            // Pointers are rewritten often, and are a small part of the data.
            if self.totals.blob_bytes
                > UNCOMPRESSED_BLOB_FACTOR * (self.size() + BLOCK_SIZE.get() as u64)
            {
                self.file.skip_compression();
            }
            self.data.finish(|block| self.file.append(block))?.encode(&mut handle);
            self.deleted.finish_block(&mut handle);
            self.index.add(self.data.last_key(), ValueKind::Inline, &handle);
        }
        Ok(())
    }

    fn finish_partition(&mut self) -> Result<()> {
        if self.index.count() > 0 {
            let mut handles = Vec::new();
            self.index.finish(|block| self.file.append(block))?.encode(&mut handles);
            self.file.append(&bloom::build(&self.hashes))?.encode(&mut handles);
            self.hashes.clear();
            let heads = self.heads.finish(|block| self.file.append(block)).transpose()?;
            self.deleted.finish_partition(&mut handles, heads);
            self.top.add(self.data.last_key(), ValueKind::Inline, &handles);
        }
        Ok(())
    }

    fn finish_blob(&mut self) -> Result<()> {
        if let Some((blob, first_key)) = self.blob.take() {
            let id = blob.id();
            let size = blob.size();
            let span = KeySpan::inclusive(&first_key, self.data.last_key());
            self.blobs.insert(id, (blob.finish(FileFormat::Blob, span)?, size));
        }
        Ok(())
    }
}
