//! Statistics of an engine, for metrics and the status page.

use std::time::Duration;

/// State of an engine, and counters since it was opened.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct EngineStats {
    /// L0 to L6, over all families.
    pub levels: [LevelStats; 7],
    /// Largest number of L0 runs in a family.
    pub l0_runs: usize,
    /// Bytes of all tables and blob files.
    pub file_bytes: u64,
    /// Number of blob files.
    pub blob_files: u64,
    /// Bytes of blob files.
    pub blob_bytes: u64,
    /// Bytes in files that no table refers to.
    pub garbage_bytes: u64,
    /// Bytes of tombstones, and of the entries that newer ones hide. Under load only a part of them
    /// is counted.
    pub hidden_bytes: u64,
    /// Bytes of expired pairs.
    pub expired_bytes: u64,
    /// Compaction debt: bytes by which the levels exceed their targets.
    pub debt_bytes: u64,
    /// Bytes of all memtables.
    pub memtable_bytes: u64,
    /// Size at which a memtable is flushed.
    pub flush_trigger_bytes: u64,
    /// See [`Engine::write_pressure`](crate::Engine::write_pressure).
    pub write_pressure: f64,
    /// Number and total duration of write stalls, by [`StallCause`].
    pub stalls: [(u64, Duration); StallCause::ALL.len()],
    /// Bytes written, by [`WriteJob`].
    pub written_bytes: [u64; WriteJob::ALL.len()],
    /// Number of flushed memtables.
    pub flushes: u64,
    /// Number of finished compactions.
    pub compactions: u64,
    /// Number of running compactions.
    pub running_compactions: usize,
    /// Bytes in the block cache.
    pub cache_bytes: u64,
    /// Reads of blocks and separated values that the cache has served.
    pub cache_hits: u64,
    /// Reads of blocks and separated values from files.
    pub cache_misses: u64,
    /// Data blocks that gets and scans have searched, cached or not.
    pub data_blocks_read: u64,
    /// Bytes that the scrub has verified.
    pub scrubbed_bytes: u64,
    /// Number of files in which damage was found.
    pub damaged_files: u64,
    /// Those of them that are neither readable again nor replaced.
    pub unreadable_files: u64,
}

impl EngineStats {
    /// Returns the bytes of the files that no read can return any more.
    pub fn dead_bytes(&self) -> u64 {
        // An entry can be both hidden and expired.
        (self.garbage_bytes + self.hidden_bytes + self.expired_bytes).min(self.file_bytes)
    }

    /// Returns the other bytes of the files.
    pub fn live_bytes(&self) -> u64 {
        self.file_bytes - self.dead_bytes()
    }
}

/// Size of a level.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LevelStats {
    /// Number of tables.
    pub tables: u64,
    /// Bytes of the tables and of the separated values that they refer to.
    pub bytes: u64,
}

/// Reason for writing to the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WriteJob {
    /// A memtable becomes tables.
    Flush,
    /// Runs are merged.
    Compaction,
    /// Live data is copied out of files with garbage.
    GarbageCollection,
    /// A snapshot or an import becomes tables.
    Ingestion,
    /// The list of tables changes.
    Manifest,
}

impl WriteJob {
    /// All jobs, in order.
    pub const ALL: [Self; 5] =
        [Self::Flush, Self::Compaction, Self::GarbageCollection, Self::Ingestion, Self::Manifest];

    /// Returns the label in metrics.
    pub const fn name(self) -> &'static str {
        ["flush", "compaction", "gc", "ingestion", "manifest"][self as usize]
    }
}

/// Cause of a write stall.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StallCause {
    /// Flushes are behind.
    Memtables,
    /// Compactions are behind.
    L0Runs,
}

impl StallCause {
    /// All causes, in order.
    pub const ALL: [Self; 2] = [Self::Memtables, Self::L0Runs];

    /// Returns the label in metrics.
    pub const fn name(self) -> &'static str {
        ["memtables", "l0"][self as usize]
    }
}
