//! Region snapshots: built from an engine snapshot, sent in chunks, stored as files and installed
//! atomically.
//!
//! ```text
//!   leader                                               follower
//!   engine::Snapshot ─▶ SnapshotBuilder ──chunk──▶ … ──▶ SnapshotReceiver ─▶ file ─▶ install
//!                       (one chunk at a time)            (SnapshotDir)       (atomic write)
//! ```
//!
//! A snapshot is **one sorted stream** over all replicated column families, split into [`Chunk`]s.
//! Each chunk has the snapshot id, its number and a checksum. The first one has the
//! [`SnapshotMeta`], the last the [`SnapshotTotals`]. The bytes are the same on the wire and in a
//! file (`docs/formats.md`).
//!
//! A large snapshot is [staged](SnapshotDir::with_staging): it becomes tables of the engine as it
//! arrives, and is written only once. If a crash precedes its installation, it is sent again.
//!
//! Invariants:
//!
//! - The sender holds one chunk and one pair in memory, and pins its engine snapshot. It writes
//!   nothing to disk, unless it [spools](SnapshotSpool) the chunks to release that early.
//! - A file gets its final name only when it is durable and complete: every chunk once, in order,
//!   from one sender. Other files are removed, at once or at the next start.
//! - A file in use is not removed.
//! - A snapshot is accepted only if the disk has space to receive and install it, besides the
//!   reserve for the log.
//! - [`install`] changes everything or nothing, and detects damage of the file before any change.
//!
//! Deliberately not here: the decision to send a snapshot (consensus), connections and concurrency
//! (the transport), and threads. [`RateLimiter`] computes send times; the transport waits for them.
//!
//! Raft §7; thesis §5.1.

mod builder;
mod chunk;
mod dir;
mod install;
mod rate_limiter;
mod reader;
mod receiver;
mod space;
mod spool;

use std::fmt;

use bytes::Bytes;
use kiva_base::{KeyRange, RegionId, Timestamp};
use kiva_engine::Cf;
use kiva_raft::EntryId;

pub use builder::SnapshotBuilder;
pub use chunk::{Chunk, ChunkError, ChunkKind};
pub use dir::{ReceivedSnapshot, SnapshotDir, SnapshotInfo};
pub use install::{WriteMethod, clear, install, subtract};
pub use rate_limiter::{RateLimiter, RateOverride};
pub use reader::SnapshotPairs;
pub use receiver::{ReceiveError, ReceiveStart, SnapshotReceiver};
pub(crate) use space::size_estimate;
pub use spool::SnapshotSpool;

/// Column families in a snapshot. `local` is specific to a store.
pub(crate) const REPLICATED_CFS: [Cf; 7] = Cf::OF_CLIENTS;

/// Snapshot id. Two snapshots with the same id hold the same readable state, but their bytes may
/// differ: stores delete obsolete versions at different times.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SnapshotId {
    /// Region id.
    pub region: RegionId,
    /// Last applied entry.
    pub last: EntryId,
}

impl fmt::Display for SnapshotId {
    /// Formats region, term and index, as in `7-3-17`; also used for file names.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.region, self.last.term, self.last.index)
    }
}

/// Metadata of a snapshot, sent first.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotMeta {
    /// Snapshot id.
    pub id: SnapshotId,
    /// Key range of the region: keys in the range that are not in the snapshot do not exist.
    pub range: KeyRange,
    /// Region record, encoded by the sender for the receiver.
    pub record: Bytes,
    /// Approximate size of the pairs in bytes. The receiver checks its disk space against it.
    pub size: u64,
    /// Versions below this timestamp may be missing, see [`crate::gc_watermark`].
    pub gc_watermark: Timestamp,
}

/// Totals of a snapshot, sent last.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SnapshotTotals {
    /// Number of chunks, including the first and the last.
    pub chunks: u32,
    /// Number of pairs.
    pub pairs: u64,
    /// Size of the encoded pairs in bytes.
    pub bytes: u64,
    /// CRC-32 over the checksums of all chunks before the last, each as four bytes. Detects a
    /// mixture of chunks from two senders, even with the same id and numbers.
    pub digest: u32,
}

#[cfg(test)]
mod tests;
