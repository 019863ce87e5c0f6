//! Format 2: tables and manifests of the library `lsm-tree`.
//!
//! An engine writes this format until the cluster version allows ours, so that a node can go back
//! to an older binary. Its tables stay readable afterwards, until compactions have replaced them.
//! The library orders entries by sequence numbers, which are therefore kept in this format.

mod cursor;
pub(crate) mod manifest;

use std::fs::File;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use kiva_base::IgnorePoison;
use lsm_tree::table::Writer;
use lsm_tree::table::filter::standard_bloom::Builder as Bloom;
use lsm_tree::{
    Cache, Checksum, CompressionType, DescriptorTable, InternalValue, Slice, Table, ValueType,
};

pub(crate) use self::cursor::LegacyCursor;
use super::table::{Lookup, ScanState, Sstable, TableTotals};
use crate::stats::WriteJob;
use crate::tree::SeqNo;
use crate::tree::error::{Result, damaged, io_error, read_error};
use crate::tree::files::{FileFormat, FileGuard, FileMeta, FileStore, TreeFile};
use crate::tree::span::KeySpan;
use crate::{EngineError, Order};

/// Entries by key and then newest first, or in the reverse of that order.
type VersionedEntries = Box<dyn Iterator<Item = Result<InternalValue>> + Send>;

/// Id of the tree in the library's caches, which can serve several.
const TREE_ID: u64 = 0;

/// Open files by id. Those of both formats share the library's cache, and thus one limit.
pub(crate) struct DescriptorCache(Arc<DescriptorTable>);

impl DescriptorCache {
    pub(crate) fn new(capacity: usize) -> Self {
        Self(Arc::new(DescriptorTable::new(capacity)))
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<File>> {
        self.0.access_for_table(&(TREE_ID, id).into())
    }

    pub(crate) fn insert(&self, id: u64, file: Arc<File>) {
        self.0.insert_for_table((TREE_ID, id).into(), file);
    }

    pub(crate) fn remove(&self, id: u64) {
        self.0.remove_for_table(&(TREE_ID, id).into());
    }
}

/// Block cache of the library, which is freed with its last table.
pub(crate) struct LegacyCache {
    cache: Mutex<Weak<Cache>>,
    capacity: u64,
}

impl LegacyCache {
    /// Takes at most three quarters of the engine's cache: it cannot shrink later.
    pub(crate) fn new(cache_bytes: u64) -> Self {
        Self { cache: Mutex::default(), capacity: cache_bytes / 4 * 3 }
    }

    /// Returns the memory to set aside while there are this many bytes of legacy tables.
    pub(crate) fn reserved(&self, table_bytes: u64) -> u64 {
        let used = self.cache.lock().ignore_poison().upgrade().map_or(0, |cache| cache.size());
        used.max(2 * table_bytes).min(self.capacity)
    }

    fn get(&self) -> Arc<Cache> {
        let mut weak = self.cache.lock().ignore_poison();
        let create = || Arc::new(Cache::with_capacity_bytes(self.capacity));
        let cache = weak.upgrade().unwrap_or_else(create);
        *weak = Arc::downgrade(&cache);
        cache
    }
}

/// Reader of a legacy table.
pub(crate) struct LegacyTable {
    table: Table,
    /// Added to the sequence numbers in the file. Set for an ingested table before it is visible.
    pub(crate) base_seqno: AtomicU64,
}

impl LegacyTable {
    /// Opens a whole table, which has been verified or just written.
    pub(crate) fn open(guard: FileGuard, checksum: u128, base_seqno: SeqNo) -> Result<Sstable> {
        let path = guard.path();
        let store = &guard.store;
        let size = path.metadata().map_err(|error| read_error(&path, error))?.len();
        let cache = store.legacy_cache.get();
        let files = Some(store.descriptors.0.clone());
        let sum = Checksum::from_raw(checksum);
        let table = Table::recover(path.clone(), sum, 0, TREE_ID, cache, files, false, false)
            .map_err(|error| convert("open", &path, error))?;
        let about = &table.metadata;
        let span = KeySpan::inclusive(about.key_range.min(), about.key_range.max());
        let totals = TableTotals {
            bytes: size,
            blob_bytes: 0,
            separable_bytes: size,
            entries: about.item_count,
            tombstones: about.tombstone_count,
        };
        let meta = FileMeta { format: FileFormat::Legacy, size, checksum, span: span.clone() };
        let legacy = Some(Self { table, base_seqno: base_seqno.into() });
        let file = Arc::new(TreeFile { meta, legacy, guard });
        Ok(Sstable { file, span, totals, blobs: Vec::new(), stats: Default::default() })
    }

    pub(crate) fn highest_seqno(&self) -> SeqNo {
        self.table.get_highest_seqno() + self.base_seqno.load(Ordering::Relaxed)
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Lookup> {
        let found = self.table.get(key, SeqNo::MAX, Bloom::get_hash(key));
        let found = found.map_err(|error| convert("read", &self.table.path, error))?;
        Ok(found.map(|entry| (!entry.is_tombstone()).then(|| entry.value.into())))
    }

    /// Returns the entries of a span in the order of a scan. They may pass its end.
    fn entries(&self, span: &KeySpan, scan: &ScanState) -> Result<VersionedEntries> {
        let table = &self.table;
        let path = self.table.path.clone();
        let base_seqno = self.base_seqno.load(Ordering::Relaxed);
        let adapt = move |entry: lsm_tree::Result<InternalValue>| {
            let mut entry = entry.map_err(|error| convert("read", &path, error))?;
            entry.key.seqno += base_seqno;
            Ok(entry)
        };
        let start = Slice::from(span.start.clone());
        let end = Slice::from(span.end.clone());
        let is_from_start = start <= *table.metadata.key_range.min();
        Ok(match scan.order {
            Order::Forward if is_from_start && scan.reader.bypasses_cache() => {
                Box::new(table.scan().map_err(|it| convert("read", &table.path, it))?.map(adapt))
            }
            Order::Forward => Box::new(table.range(start..).map(adapt)),
            Order::Reverse => Box::new(table.range(start..end).rev().map(adapt)),
        })
    }
}

/// Entries of a legacy table, in memory: the library's writer cannot move between threads, as an
/// ingestion does.
#[derive(Default)]
pub(crate) struct LegacyWriter {
    entries: Vec<InternalValue>,
    pub(crate) memory: u64,
}

impl LegacyWriter {
    /// Adds a value or a tombstone above all earlier keys.
    pub(crate) fn add(&mut self, key: &[u8], value: Option<&[u8]>, seqno: SeqNo) {
        let kind = if value.is_some() { ValueType::Value } else { ValueType::Tombstone };
        let value = value.unwrap_or_default();
        self.memory += (key.len() + value.len() + size_of::<InternalValue>()) as u64;
        self.entries.push(InternalValue::from_components(key, value, seqno, kind));
    }

    /// Writes a table with at least one entry.
    pub(crate) fn finish(self, store: &Arc<FileStore>, job: WriteJob) -> Result<Sstable> {
        let guard = FileGuard::new(store);
        let written = Writer::new(guard.path(), guard.id, 0).and_then(|writer| {
            let writer = writer.use_partitioned_index().use_partitioned_filter();
            let mut writer = writer.use_data_block_compression(CompressionType::Lz4);
            self.entries.into_iter().try_for_each(|entry| writer.write(entry))?;
            writer.finish()
        });
        let written = written.map_err(|error| convert("write", &guard.path(), error))?;
        let (_, checksum) = written.expect("the table has an entry");
        let table = LegacyTable::open(guard, checksum.into_u128(), 0)?;
        store.count_written(job, table.totals.bytes);
        Ok(table)
    }
}

fn convert(action: &'static str, path: &Path, error: lsm_tree::Error) -> EngineError {
    match error {
        lsm_tree::Error::Io(source) => io_error(action, path, source),
        error => damaged(path, &format!("{action}: {error:?}")),
    }
}
