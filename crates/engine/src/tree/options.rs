//! Settings of an engine, and the resulting configuration of the library.

use std::path::Path;
use std::sync::Arc;

use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry,
    RestartIntervalPolicy,
};
use lsm_tree::{Cache, CompressionType, Config, SequenceNumberCounter};

use super::compaction_filter::FilterAdapterFactory;
use crate::CompactionFilterFactory;
use crate::limits::MEMTABLE_BYTES;

/// Settings of a [`TreeEngine`](super::TreeEngine). They are not stored in the directory.
#[derive(Clone)]
pub struct Options {
    /// Size of the block cache.
    pub cache_bytes: u64,
    /// Memtable size that triggers a flush.
    pub memtable_bytes: u64,
    /// Number of background threads. A single thread flushes first and compacts otherwise. Of
    /// several, one flushes, one compacts, and the others compact when it does not keep up. Default
    /// 3.
    pub threads: usize,
    /// Returns the free bytes on the disk of a directory; `None` means unlimited. Compactions that
    /// need more are delayed.
    pub free_bytes: fn(&Path) -> Option<u64>,
    /// Bytes after which a compaction syncs its output, so that other syncs on the disk wait for
    /// less. Default: only complete tables are synced.
    pub bytes_per_sync: Option<u64>,
    /// Filter that removes pairs during compactions.
    pub compaction_filter: Option<Arc<dyn CompactionFilterFactory>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 64 * 1024 * 1024,
            memtable_bytes: MEMTABLE_BYTES,
            threads: 3,
            free_bytes: super::disk_space::free_bytes,
            bytes_per_sync: None,
            compaction_filter: None,
        }
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("cache_bytes", &self.cache_bytes)
            .field("memtable_bytes", &self.memtable_bytes)
            .field("threads", &self.threads)
            .field("bytes_per_sync", &self.bytes_per_sync)
            .field("compaction_filter", &self.compaction_filter.is_some())
            .finish()
    }
}

/// Library configuration of the tree in `directory`.
///
/// The library would publish every version switch as a readable sequence number, even in the middle
/// of a batch. So it gets a separate counter for that, which is never read. Visibility is decided
/// in [`super_version`](super::super_version).
pub(super) fn config(
    directory: &Path,
    cache_bytes: u64,
    seqno: &SequenceNumberCounter,
    adapters: FilterAdapterFactory,
) -> Config {
    // Lookups of missing keys should cost no read, so L0 with its many tables gets the better
    // filters.
    let filters = FilterPolicy::new([
        FilterPolicyEntry::Bloom(BloomConstructionPolicy::FalsePositiveRate(0.0001)),
        FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0)),
    ]);
    // Tables of the upper levels are soon rewritten; most data is below them.
    let compression = CompressionPolicy::new([
        CompressionType::None,
        CompressionType::None,
        CompressionType::Lz4,
    ]);
    Config::new(directory, seqno.clone(), SequenceNumberCounter::default())
        .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes)))
        .filter_policy(filters)
        .data_block_compression_policy(compression)
        .data_block_restart_interval_policy(RestartIntervalPolicy::new([10, 16]))
        .with_compaction_filter_factory(Some(Arc::new(adapters)))
}
