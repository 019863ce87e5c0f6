//! Local storage: ordered keys in column families with snapshots and atomic batches, in two
//! implementations.
//!
//! [`Engine`] is the only interface between Kiva and its local storage. It is object-safe and
//! small, so that no type above has an engine parameter. [`memory`] is a map of versions with a
//! visible and a durable state, for tests and the simulator; [`tree`] is the durable LSM tree. Both
//! pass the same suite, `tests/engines/contract`.
//!
//! Invariants:
//!
//! - A batch is atomic over all families: visible as a whole, and after a crash present as a whole
//!   or not at all.
//! - A crash leaves a prefix of the batches that includes at least those written before the last
//!   [`Engine::flush`] that returned.
//! - A snapshot never changes, and sees whole batches only.
//! - A read never passes over damage: it fails until the [lost range](Engine::lost_ranges) is
//!   deleted or replaced.
//! - A failed write or flush is final: the engine is poisoned and rejects all further writes.
//!
//! ```
//! use kiva_base::KeyRange;
//! use kiva_engine::{Cf, Engine, Order, WriteBatch, memory::MemoryEngine};
//!
//! let engine = MemoryEngine::new();
//! let before = engine.snapshot();
//! let mut batch = WriteBatch::new();
//! batch.put(Cf::Default, b"key", b"value");
//! batch.delete_range(Cf::Lock, &KeyRange::prefix("key"));
//! engine.write(&batch)?; // visible, and lost in a crash
//! engine.flush()?; // durable
//!
//! assert_eq!(before.get(Cf::Default, b"key")?, None);
//! let now = engine.snapshot();
//! let mut pairs = now.iter(Cf::Default, &KeyRange::ALL, Order::Reverse);
//! assert_eq!(pairs.next()?, Some(("key".into(), "value".into())));
//! # Ok::<(), kiva_engine::EngineError>(())
//! ```
//!
//! Not included: the meaning of keys (`txn` and `kv`), replication, and a cache of decoded records.

pub mod batch;
pub mod cf;
pub mod compaction_filter;
pub mod flaw;
pub mod flow_control;
mod ingestion;
pub mod knobs;
pub mod limits;
pub mod memory;
mod non_blocking;
mod size;
pub mod stats;
pub mod tree;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{ClusterVersion, KeyRange, Timestamp};

pub use batch::{BatchStats, HEADROOM, Op, WriteBatch, ops_of};
pub use cf::Cf;
pub use compaction_filter::{
    CompactionFilter, CompactionFilterFactory, FilterDecision, VersionKind,
};
pub use ingestion::Ingestion;
pub use kiva_base::Order;
pub use non_blocking::{count_steps, within_steps, without_disk_reads};
pub use size::Size;

/// Ordered local key-value storage with column families.
pub trait Engine: Send + Sync {
    /// Takes a snapshot of all families, which sees whole batches only. Cheap enough for one per
    /// request.
    fn snapshot(&self) -> Arc<dyn EngineSnapshot>;

    /// Takes a snapshot of what a crash would leave at least; `None` if the engine cannot tell.
    fn durable_snapshot(&self) -> Option<Arc<dyn EngineSnapshot>> {
        None
    }

    /// Applies a batch atomically. The batch is visible on return and not yet durable. After an
    /// error the outcome is unknown and the engine rejects all further writes.
    fn write(&self, batch: &WriteBatch) -> Result<(), EngineError>;

    /// Makes all earlier writes durable. A crash leaves a prefix of the batches that includes at
    /// least these. Slow: call it on a background thread.
    fn flush(&self) -> Result<(), EngineError>;

    /// Flushes if it can, and frees the disk space of dead data without needing much itself.
    /// Returns the number of bytes freed, and may leave some for another call once it has freed
    /// any. Slow: call it on a background thread.
    fn reclaim_space(&self, _effort: ReclaimEffort) -> Result<u64, EngineError> {
        self.flush().map(|()| 0)
    }

    /// Merges the first part of a range into the last level, which drops its dead data and passes
    /// the rest to the compaction filter. Returns the range that remains. Leaves out the memtables,
    /// and needs the space of a few tables. Slow: call it on a background thread.
    fn compact_range(&self, _cf: Cf, _range: &KeyRange) -> Result<Option<KeyRange>, EngineError> {
        Ok(None)
    }

    /// Returns the ranges that cannot be read at present, in order. If there are very many, single
    /// readable keys between them are included. Costs next to nothing.
    fn lost_ranges(&self) -> Vec<LostRange> {
        Vec::new()
    }

    /// Gives up lost ranges, durably: their keys are afterwards missing, or have older values.
    /// Slow: call it on a background thread.
    fn accept_loss(&self, _lost: &[LostRange]) -> Result<(), EngineError> {
        Ok(())
    }

    /// Switches to the newest format that a cluster version allows, durably. Older binaries cannot
    /// open the directory afterwards.
    fn upgrade_format_for(&self, _version: ClusterVersion) -> Result<(), EngineError> {
        Ok(())
    }

    /// Switches to the newest format of this binary.
    fn upgrade_format(&self) -> Result<(), EngineError> {
        self.upgrade_format_for(ClusterVersion::CURRENT)
    }

    /// Starts an ingestion, which has no effect until it is committed.
    fn begin_ingestion(&self) -> Box<dyn Ingestion>;

    /// Estimates the size of a range from the metadata of the tables, without reading them. Off by
    /// up to a table per level, and without the memtables.
    fn approximate_size(&self, cf: Cf, range: &KeyRange) -> Size;

    /// Distance to a write stall, and whether writes are still accepted. The next write or flush
    /// reports a failure in the background.
    fn health(&self) -> Health;

    /// Backlog of flushes and compactions: from 0, for none, to 1, where a write stall is
    /// near. The input of [`flow_control`]. Costs next to nothing.
    fn write_pressure(&self) -> f64 {
        0.0
    }

    /// Returns the statistics, without waiting for the disk.
    fn stats(&self) -> stats::EngineStats {
        stats::EngineStats::default()
    }
}

/// Amount of copying that [`Engine::reclaim_space`] accepts for each freed byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReclaimEffort {
    /// A few bytes.
    Moderate,
    /// Dozens of bytes, if nothing is cheaper: for a disk so full that it refuses writes.
    Utmost,
}

/// Read-only view of all families at one sequence number. Keys and values share the engine's
/// buffers where possible.
pub trait EngineSnapshot: Send + Sync {
    /// The value of `key`.
    fn get(&self, cf: Cf, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// Iterates over `range` in `order`. The iterator cannot seek: take a few steps, then open
    /// another.
    fn iter(&self, cf: Cf, range: &KeyRange, order: Order) -> Box<dyn Iter>;

    /// Iterates forward without filling the block cache, for background work that reads a range
    /// once. It would evict the blocks of clients, and fragment the heap with other sizes.
    fn iter_uncached(&self, cf: Cf, range: &KeyRange) -> Box<dyn Iter> {
        self.iter(cf, range, Order::Forward)
    }

    /// Iterates forward from the device: that cache and the page cache would hide damage.
    fn iter_from_files(&self, cf: Cf, range: &KeyRange) -> Box<dyn Iter> {
        self.iter_uncached(cf, range)
    }

    /// False if the family is certainly empty. Costs next to nothing.
    fn may_contain(&self, _cf: Cf) -> bool {
        true
    }

    /// True once the engine has replaced memtables or tables of this snapshot. From then on,
    /// keeping it costs memory and disk space.
    fn is_outdated(&self) -> bool {
        false
    }
}

/// Iterator over pairs in key order. Keeps its snapshot alive, and may outlive the snapshot handle.
pub trait Iter: Send {
    /// Returns the next key and value; `None` at the end, and on every later call. An error ends
    /// the iteration.
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, EngineError>;

    /// Like [`Self::next`], with only the size of the value, which may save reading it.
    fn next_key(&mut self) -> Result<Option<(Bytes, usize)>, EngineError> {
        Ok(self.next()?.map(|(key, value)| (key, value.len())))
    }

    /// Like [`Self::next`], without the pairs that a filter calls dead. Saves reading their values,
    /// and tells the engine where a compaction would speed up scans.
    fn next_live(
        &mut self,
        filter: ValueFilter<'_>,
    ) -> Result<Option<(Bytes, Bytes)>, EngineError> {
        while let Some((key, value)) = self.next()? {
            if !(filter.is_dead)(&value) {
                return Ok(Some((key, value)));
            }
        }
        Ok(None)
    }

    /// Skips the pairs below `target` in a forward iteration, for less than a new iterator costs.
    /// Never moves back. Returns false, and stays where it is, if it has no such shortcut.
    fn seek(&mut self, _target: &[u8]) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// Returns a bound up to which a reader of versions at `ts` may seek, in either order. A key
    /// whose versions would all lie strictly between the last pair and the bound has none above
    /// `ts`, and no value.
    fn deleted_until(&self, _ts: Timestamp) -> Option<Bytes> {
        None
    }

    /// Reports that a reader of versions has taken this many steps to pass keys without a value.
    /// That tells the engine where a compaction may speed up scans.
    fn report_deleted(&self, _keys: &KeyRange, _steps: u64) {}
}

/// Choice among the pairs of an iteration by the first bytes of their values.
#[derive(Clone, Copy)]
pub struct ValueFilter<'a> {
    /// Number of bytes that decide.
    pub header_len: usize,
    /// Returns true for the start of a value that the compaction filter would remove.
    pub is_dead: &'a dyn Fn(&[u8]) -> bool,
    /// True if a returned value may end after those bytes.
    pub is_header_enough: bool,
}

/// Keys of which a damaged file may have had the newest entries.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LostRange {
    /// Family of the keys.
    pub cf: Cf,
    /// The keys.
    pub range: KeyRange,
    /// The damaged file.
    pub path: PathBuf,
}

/// State of an engine with regard to writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Health {
    /// Accepts writes at full speed.
    Good,
    /// Flushes or compactions are behind and a write stall is near: callers should slow down.
    Slowdown,
    /// Rejects all writes after a failure; reads still work.
    Poisoned,
}

/// Error of the storage. Retrying does not help: a failure of [`Engine::write`] or
/// [`Engine::flush`] is final.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A system call failed.
    #[error("{action} {path}: {source}", path = path.display())]
    Io {
        /// The attempted action as a verb: "open", "sync".
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// A file was damaged after it was written.
    #[error("{path} is damaged: {reason}", path = path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The damage, and the expected content.
        reason: String,
    },
    /// A file or directory in the data directory does not belong to an engine.
    #[error("{path} does not belong in a data directory: {reason}", path = path.display())]
    Foreign {
        /// The file or directory.
        path: PathBuf,
        /// The expected content.
        reason: String,
    },
    /// The directory is opened by another process, or by another engine of this one.
    #[error("{path} is in use by another process", path = path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// An earlier write or flush failed; the engine rejects all further writes.
    #[error("the engine stopped after a failed write, restart to recover: {reason}")]
    Poisoned {
        /// The first failure.
        reason: String,
    },
    /// A key or value exceeds the [`limits`].
    #[error("{what} has {size} bytes, the limit is {limit}")]
    TooLarge {
        /// "a key" or "a value".
        what: &'static str,
        /// The size in bytes.
        size: usize,
        /// The limit in bytes.
        limit: usize,
    },
    /// The bytes are not a batch, or the items of an ingestion do not ascend.
    #[error("malformed batch: {0}")]
    Malformed(&'static str),
}

impl EngineError {
    /// Returns true if stored data is proven wrong. Only that justifies giving it up.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    /// Returns true if the disk has failed a read. The data may be intact, and readable later.
    pub fn is_read_failure(&self) -> bool {
        // That kind only sends a read to a thread that may block.
        matches!(self, Self::Io { action: "read", source, .. }
            if source.kind() != io::ErrorKind::WouldBlock)
    }

    /// Returns true if stored data cannot be read now, for one of these two reasons.
    pub fn is_unreadable(&self) -> bool {
        self.is_damage() || self.is_read_failure()
    }
}
