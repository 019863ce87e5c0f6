//! Raft log of a store: entries and hard states of all regions in one append-only sequence of
//! segments.
//!
//! A write waits for one fsync, and it is the fsync of this log. Data that must survive a crash and
//! is not in the engine goes here: entries, votes, tombstones of destroyed peers, the identity of
//! the store.
//!
//! ```text
//!   LogBatch          Log::write              Log::sync
//!   one iteration,──▶ one record, at      ──▶ one fsync for all
//!   all regions       the end of the log      records so far
//!                       └─▶ RegionLog: first, last and entries of each region, for readers
//!
//!   segments   [1 ........][2 ........][3 .....▸       ][4 prepared ]
//!               ▲ oldest: dropped or rewritten by Log::gc, and recycled as 5
//! ```
//!
//! - **A record** is one batch: a directory (regions, indexes, terms, sizes, checksums), followed
//!   by the payloads. The checksum of the directory covers the segment number and the offset, so
//!   old bytes of a recycled file are never taken for new records. Every payload has a checksum of
//!   its own, so damage costs one entry.
//! - **Segments** are files of equal size, prepared before they are needed and recycled when no
//!   live data is left in them. A segment is durable before the next one begins, and ends with a
//!   footer that repeats all its directories. Opening the log reads the footers, and payloads of
//!   the last segment only.
//! - **The index** in memory maps each entry to its location. Entries themselves are only in the
//!   files: consensus caches those that are not replicated or not applied yet, and the page cache
//!   of the system serves older ones.
//! - **GC.** [`Log::compact`] marks entries as obsolete. Files are freed oldest first: live data of
//!   the oldest segment is rewritten at the end of the log, then the file is dropped. The order
//!   matters, because a later segment can replace or remove entries of an earlier one.
//!
//! **Torn or damaged.** Every record and every segment header states up to which position the log
//! was durable when it was written. A bad record below that position was durable once: it is
//! *damage*, and the affected region is told which index it lost, instead of taking the log for a
//! shorter one. A bad record above it is the torn end of a crash: the log is truncated there, and
//! all later records are dropped. [`Log::mark_durable`] records the position of the last sync when
//! no later record does.
//!
//! **Repair.** Each directory has a second copy, in the footer or ahead of it, so the index and
//! term of a damaged entry stay known. Such an entry is tried again and again, and any replica that
//! has it can [replace](RegionLog::repair) it. [`Log::maintain`] scrubs the log, and frees damaged
//! segments.
//!
//! **The first failure is final.** After a failed write or sync the state of the disk is unknown,
//! so the log rejects all further writes. Reads continue.
//!
//! Not here: membership and applied indexes (in the engine), contents of snapshots, and the
//! decision to compact.

mod batch;
pub mod codec;
pub mod disk;
mod disk_space;
mod footer_copy;
mod format;
mod gc;
mod index;
mod indexing;
mod inspect;
pub mod knobs;
pub mod limits;
mod reader;
mod recover;
mod repair;
mod salvage;
mod scan;
mod scrub;
mod segment;
mod shared;
pub mod slow_store;
#[cfg(test)]
mod tests;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use kiva_base::{Epoch, IgnorePoison, PeerId, RegionId};
use kiva_raft::{EntryId, HardState, Index};

pub use crate::batch::LogBatch;
use crate::disk::{Disk, FileName};
pub use crate::gc::GcStep;
pub use crate::inspect::{InspectedItem, InspectedRecord, InspectedRun, Inspection, inspect};
pub use crate::reader::RegionLog;
pub use crate::segment::file_name;
use crate::shared::Shared;
use crate::slow_store::SlowStoreDetector;

/// Raft log of a store. A clone is a handle to the same log.
///
/// Any number of threads may read. There is usually one writer. At most two syncs are in flight; a
/// third one waits.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
}

/// Options for opening a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// Size of a segment file in bytes. A larger batch gets a larger file. May change between
    /// restarts.
    pub segment_size: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self { segment_size: limits::SEGMENT_SIZE }
    }
}

/// Position in the log: bytes since its beginning, over all segments. Never decreases: a log that
/// ends earlier than it once reported has lost durable data.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Position(pub u64);

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Result of opening a log.
pub struct OpenedLog {
    /// The opened log.
    pub log: Log,
    /// State of every known region that was not removed.
    pub regions: BTreeMap<RegionId, RecoveredRegion>,
    /// Regions with peers that were destroyed on this store. A region can be in `regions` as well,
    /// with a newer peer.
    pub tombstones: BTreeMap<RegionId, Tombstone>,
    /// Store identity that was written last.
    pub ident: Option<Bytes>,
    /// Position up to which the log is durable.
    pub position: Position,
    /// Regions that lost durable data, see [`RecoveredRegion::damage`].
    pub damage: BTreeMap<RegionId, Damage>,
    /// Unreadable ranges with unknown contents. Unless this is empty, a region that is missing in
    /// `regions` may have been there: a vote of a peer without data in the engine, or a tombstone.
    pub unreadable: Vec<UnreadableRange>,
    /// True if some of these are read errors, which may pass. Such a log opens only for reading.
    pub has_hidden_records: bool,
}

/// Log state of one region after recovery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecoveredRegion {
    /// Entry before the first one in the log. The caller may need fewer entries: files are freed
    /// later than [`Log::compact`] allows, and compaction itself is not persisted.
    pub start: EntryId,
    /// Last entry, or `start` if the log is empty.
    pub last: EntryId,
    /// Hard state as last written; all zeros if there is none.
    pub hard_state: HardState,
    /// Lost durable data, if any.
    pub damage: Option<Damage>,
}

/// Durable data that a region lost. Remembered by the log until the region is reset or removed, or,
/// when only entries are lost, until they are readable again, replaced or compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Damage {
    /// First lost entry; all later ones may be lost too. Reading it returns
    /// [`LogError::Damaged`](kiva_raft::LogError::Damaged).
    pub index: Index,
    /// True if hard states may be lost too, and with them a vote. Such a replica must neither vote
    /// nor acknowledge an append until it restarts from a snapshot.
    pub is_state_lost: bool,
}

/// Part of the log that was durable once and cannot be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct UnreadableRange {
    /// Segment number, counted from 1.
    pub segment: u32,
    /// Offset of the first unreadable byte.
    pub start: u64,
    /// Offset after the last unreadable byte; `None` if the whole file is missing.
    pub end: Option<u64>,
}

/// Tombstone of destroyed peers. Keeps late messages from recreating them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tombstone {
    /// Largest destroyed peer id: the region's peers with this id or a smaller one never return.
    pub peer_id_max: PeerId,
    /// Epoch of the region when the last of these peers was destroyed.
    pub epoch: Epoch,
}

impl Tombstone {
    /// Version of a region that has merged into another one: no peer of it will ever exist again.
    pub const MERGED_VERSION: u64 = u64::MAX;

    /// Returns true if a peer of this id is gone for good.
    pub fn covers(&self, peer: PeerId) -> bool {
        peer <= self.peer_id_max
    }

    /// Returns the tombstone epoch of a merged region, above any epoch that it had.
    pub fn epoch_of_merged(last: Epoch) -> Epoch {
        Epoch { conf_ver: last.conf_ver + 1, version: Self::MERGED_VERSION }
    }

    /// Returns true for the tombstone of a merged region.
    pub fn is_merged(&self) -> bool {
        self.epoch.version == Self::MERGED_VERSION
    }
}

/// Token for a batch appended by [`Log::write`], to be passed to [`Log::sync`].
#[must_use = "what is not synced is not durable"]
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UnsyncedWrite {
    end: Position,
}

impl UnsyncedWrite {
    /// End of the log after this write: durable once [`Log::position`] has reached it.
    pub fn end(&self) -> Position {
        self.end
    }
}

/// Size and counters of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogStatus {
    /// Segment files in use, including the one being written.
    pub segments: u64,
    /// Bytes written to all segments.
    pub bytes: u64,
    /// Approximate bytes of live data.
    pub live_bytes: u64,
    /// Regions with a handle or with written data.
    pub regions: u64,
    /// Batches appended since the log was opened.
    pub writes: u64,
    /// Bytes appended since the log was opened.
    pub written_bytes: u64,
    /// Syncs since the log was opened, including those of new segments.
    pub syncs: u64,
    /// Entries read from disk since the log was opened.
    pub disk_reads: u64,
    /// Segments dropped since the log was opened.
    pub segments_dropped: u64,
    /// Bytes of entries rewritten by GC since the log was opened.
    pub rewritten_bytes: u64,
    /// Segments in which damage was found since the log was opened.
    pub damaged_segments: u64,
    /// True after a failed write or sync; never reset.
    pub is_poisoned: bool,
}

/// Error of opening a log. Damage is not an error: it is reported per region.
#[derive(Debug, thiserror::Error)]
pub enum LogOpenError {
    /// The disk failed.
    #[error("failed to read the log: {0}")]
    Disk(#[from] io::Error),
    /// A read error may hide records. Nothing was changed.
    #[error(
        "failed to read the log: {file}: {source}. If the error stays, replace this node, or give \
         up those records: `kiva ctl data salvage` for a store, `kiva ctl recover member` for the \
         last member"
    )]
    HiddenRecords {
        /// The first segment with such an error.
        file: FileName,
        /// Its last error.
        source: io::Error,
    },
    /// Writing the first record failed.
    #[error("failed to write the log")]
    Write(#[from] LogWriteError),
    /// A newer version wrote this log. Nothing was changed.
    #[error("{file} has format {format}, newer than {}", limits::LOG_FORMAT)]
    NewerFormat {
        /// File with the unknown format.
        file: FileName,
        /// Format version of the file.
        format: u8,
    },
}

/// Error of a write or sync. All but [`TooLarge`](Self::TooLarge) are final: whether the bytes are
/// on disk is unknown, and the log rejects all further writes.
#[derive(Clone, Debug, thiserror::Error)]
pub enum LogWriteError {
    /// Batch above [`limits::LOG_BATCH_SIZE_MAX`]. Nothing was written.
    #[error("log batch of {size} bytes exceeds the limit of {}", limits::LOG_BATCH_SIZE_MAX)]
    TooLarge {
        /// Size of the batch in bytes.
        size: usize,
    },
    /// The disk is full.
    #[error("disk full: failed to write the log")]
    Full(#[source] Arc<io::Error>),
    /// The disk failed.
    #[error("log disk failed")]
    Disk(#[source] Arc<io::Error>),
    /// An earlier write or sync failed, with this error.
    #[error("log rejects writes after an earlier failure")]
    Poisoned(#[source] Arc<io::Error>),
}

impl Log {
    /// Opens the log on `disk`, and creates it if it does not exist. The disk may hold other files;
    /// names ending in `.log` belong to the log.
    ///
    /// Recovered data is durable when this returns: a torn end is truncated, and the next record
    /// confirms it.
    pub fn open(disk: Arc<dyn Disk>, options: Options) -> Result<OpenedLog, LogOpenError> {
        recover::open(disk, options)
    }

    /// Opens the log on `disk` as [`open`](Self::open) would find it, and changes nothing. All
    /// writes fail. Returns `None` if there is no log.
    pub fn open_read_only(disk: Arc<dyn Disk>) -> Result<Option<OpenedLog>, LogOpenError> {
        recover::open_read_only(disk)
    }

    /// Gives up the records that [read errors hide](LogOpenError::HiddenRecords) in a closed log.
    /// It then opens, with [unreadable ranges](OpenedLog::unreadable) in their place.
    pub fn give_up_hidden_records(disk: &dyn Disk) -> Result<(), LogOpenError> {
        salvage::give_up_hidden_records(disk)
    }

    /// Returns the log of one region, created on first use. All handles of a region share one
    /// state.
    pub fn region(&self, id: RegionId) -> RegionLog {
        RegionLog::new(Arc::clone(&self.shared), id, self.shared.region(id))
    }

    /// Appends a batch atomically. Readers see it at once. It is durable after [`sync`](Self::sync)
    /// has returned for it or for a later batch.
    ///
    /// # Panics
    /// If there is a gap between the entries of a region.
    pub fn write(&self, batch: &LogBatch) -> Result<UnsyncedWrite, LogWriteError> {
        self.shared.write(batch)
    }

    /// Makes this write and all earlier ones durable with one fsync. Returns at once if another
    /// sync has covered it. Two threads may sync at a time.
    pub fn sync(&self, written: &UnsyncedWrite) -> Result<(), LogWriteError> {
        self.shared.sync(written.end)
    }

    /// Writes and syncs a record with the last durable position, unless a later record has it
    /// already. For a log that became idle: a bad record below that position is then damage instead
    /// of a torn end. Returns whether a record was written.
    pub fn mark_durable(&self) -> Result<bool, LogWriteError> {
        self.shared.mark_durable()
    }

    /// Does the work against damage that is due after this much time: copies the new directories,
    /// scrubs a part of the log, tries unreadable entries again, and frees damaged segments. To be
    /// called by a background thread about once a second. A scrub interval of zero means never.
    pub fn maintain(
        &self,
        elapsed: Duration,
        scrub_interval: Duration,
    ) -> Result<(), LogWriteError> {
        let shared = &self.shared;
        // Under load the copy lags behind, and the footer follows soon.
        let position = self.position();
        while shared.copy_footer()? && self.position() == position {}
        let interval = scrub_interval.min(limits::LOG_SCRUB_INTERVAL);
        shared.scrub(&mut shared.gc_lock.lock().ignore_poison(), elapsed, interval);
        let has_damaged = || shared.all_segments()[0].number <= shared.damaged_segment();
        while has_damaged() && self.gc()?.is_some() {}
        Ok(())
    }

    /// Returns the regions with [damage](RegionLog::damage), by id.
    pub fn damaged_regions(&self) -> Vec<RegionId> {
        self.shared.damaged_regions().into_iter().map(|(id, _)| id).collect()
    }

    /// Measures the free disk space. Returns whether [`is_disk_space_low`](Self::is_disk_space_low)
    /// has changed.
    pub fn refresh_disk_space(&self) -> io::Result<bool> {
        self.shared.disk_space.refresh(&*self.shared.disk)
    }

    /// True if the last measurement found only the reserve for the log and for compaction free.
    pub fn is_disk_space_low(&self) -> bool {
        self.shared.disk_space.is_low()
    }

    /// Returns the disk's space as last measured.
    pub fn disk_space(&self) -> Option<disk::Space> {
        self.shared.disk_space.space()
    }

    /// Slow-store detector, fed by the caller with the duration of each write and its sync.
    pub fn slow_store(&self) -> &SlowStoreDetector {
        &self.shared.slow_store
    }

    /// Returns the position up to which the log is durable.
    pub fn position(&self) -> Position {
        self.shared.durable()
    }

    /// Returns size and counters, without waiting for the disk.
    pub fn status(&self) -> LogStatus {
        self.shared.status()
    }

    /// Marks the region's entries up to and including `upto` as obsolete: their effect is durable
    /// in the engine. Readers see it at once. Not persisted until [`gc`](Self::gc) frees files, so
    /// the caller repeats it after a restart. An `upto` beyond the last entry means the last entry;
    /// a smaller `upto` than before has no effect.
    pub fn compact(&self, region: RegionId, upto: Index) {
        self.shared.compact(region, upto);
    }

    /// Runs one step of GC: prepares a segment, or frees one. To be called by a
    /// background thread until it returns `None`. Writes continue meanwhile.
    pub fn gc(&self) -> Result<Option<GcStep>, LogWriteError> {
        self.shared.gc()
    }

    /// Drops the in-memory state of a removed region ([`LogBatch::remove_region`],
    /// [`LogBatch::save_tombstone`]). Existing handles to it must not be used afterwards. Does
    /// nothing and returns false while the region still has data. Never waits for the disk.
    pub fn forget(&self, region: RegionId) -> bool {
        self.shared.forget(region)
    }
}
