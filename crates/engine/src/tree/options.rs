//! Settings of an engine.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::CompactionFilterFactory;
use crate::limits::{
    BLOB_SIZE_MIN, BYTES_PER_SYNC, MEMTABLE_BYTES, SCRUB_INTERVAL, TABLE_BYTES_TARGET,
};

/// Function that is called with a verb and a path before the engine changes the disk.
pub type IoHook = Arc<dyn Fn(&'static str, &Path) -> io::Result<()> + Send + Sync>;

/// Algorithm that compresses blocks and separated values.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Compression {
    /// LZ4, the faster one.
    #[default]
    Lz4,
    /// Zstandard, the stronger one.
    Zstd,
}

/// Settings of a [`TreeEngine`](super::TreeEngine). They are not stored in the directory.
#[derive(Clone)]
pub struct Options {
    /// Size of the block cache.
    pub cache_bytes: u64,
    /// Memtable size that triggers a flush. An engine has up to four memtables.
    pub memtable_bytes: u64,
    /// Size of tables and blob files. Tables of a small tree have down to a sixteenth.
    pub table_bytes: u64,
    /// Smallest value in a blob file.
    pub blob_size_min: usize,
    /// Number of background threads. One flushes, and the others, at least one, compact. Default 3.
    pub threads: usize,
    /// Number of files that stay open for reading.
    pub open_files: usize,
    /// Returns the free bytes on the disk of a directory; `None` means unlimited. Compactions that
    /// need more are delayed.
    pub free_bytes: fn(&Path) -> Option<u64>,
    /// Bytes after which a new file is synced, so that other syncs on the disk wait for less.
    pub bytes_per_sync: u64,
    /// Compression of data that is rarely rewritten: the last level, and blob files.
    pub compression: Compression,
    /// True if a damaged file costs only its [lost ranges](crate::Engine::lost_ranges), which the
    /// caller has to watch. Otherwise it stops the engine as soon as a compaction meets it.
    pub quarantines_damage: bool,
    /// Time in which the scrub of such an engine reads all data once; zero for never.
    pub scrub_interval: Duration,
    /// Filter that removes pairs during compactions.
    pub compaction_filter: Option<Arc<dyn CompactionFilterFactory>>,
    /// Source of crash points, errors and delays, for tests and benchmarks.
    pub io_hook: Option<IoHook>,
    /// Source of errors and wrong bytes in reads from tables and blob files, for tests.
    pub read_hook: Option<ReadHook>,
}

/// Called after a read with the id of the file, the offset and the bytes, which it may change.
pub type ReadHook = Arc<dyn Fn(u64, u64, &mut [u8]) -> io::Result<()> + Send + Sync>;

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 64 * 1024 * 1024,
            memtable_bytes: MEMTABLE_BYTES,
            table_bytes: TABLE_BYTES_TARGET,
            blob_size_min: BLOB_SIZE_MIN,
            threads: 3,
            open_files: 256,
            free_bytes: super::files::os::free_bytes,
            bytes_per_sync: BYTES_PER_SYNC,
            compression: Compression::default(),
            quarantines_damage: false,
            scrub_interval: SCRUB_INTERVAL,
            compaction_filter: None,
            io_hook: None,
            read_hook: None,
        }
    }
}

impl Options {
    /// Returns the number of threads for a machine. Idle threads cost nothing, and busy ones
    /// often wait for the disk.
    pub fn threads_for(cores: usize) -> usize {
        1 + (cores / 2).max(3)
    }

    /// Returns the time by which pairs expire; `None` if none ever does.
    pub(super) fn now(&self) -> Option<u64> {
        self.compaction_filter.as_ref()?.now()
    }

    pub(super) fn compaction_threads(&self) -> usize {
        self.threads.saturating_sub(1).max(1)
    }

    /// Returns the size of tables in a small tree, where a compaction still rewrites only a part.
    pub fn table_bytes_min(&self) -> u64 {
        self.table_bytes / 16
    }

    /// Returns the size below which a table is not worth a file of its own for long.
    pub(super) fn small_table_bytes(&self) -> u64 {
        self.table_bytes / 64
    }
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Options")
            .field("cache_bytes", &self.cache_bytes)
            .field("memtable_bytes", &self.memtable_bytes)
            .field("table_bytes", &self.table_bytes)
            .field("threads", &self.threads)
            .finish_non_exhaustive()
    }
}
