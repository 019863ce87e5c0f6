//! Background tasks and their queues.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{KeyRange, RegionId, Timestamp};
use kiva_raft::{Entry, EntryId};
use kiva_raftlog::RegionLog;

use super::{CreatePeer, EntryView, RebuildWaiter, StoreMsg};
use crate::digest::DigestFilter;
use crate::flaw::StoreFlaws;
use crate::gc_watermark::GcWatermark;
use crate::log_fetch::LogFetch;
use crate::meta::{ApplyState, RegionRecord};
use crate::observer::RegionScan;
use crate::recovery::Rebuild;
use crate::repair::PatchRequest;
use crate::snapshot::ReceivedSnapshot;
use crate::split::check::SizeBounds;
use crate::transport::Envelope;

/// A background task.
#[derive(Debug)]
pub enum BackgroundTask {
    /// Replaces all data of a region by a snapshot.
    InstallSnapshot {
        /// The region as of the snapshot.
        record: Arc<RegionRecord>,
        /// Last entry included in the snapshot.
        last: EntryId,
        /// The received data.
        file: ReceivedSnapshot,
        /// GC watermark of the store, to be raised to that of the snapshot.
        gc_watermark: Arc<GcWatermark>,
        /// Seeded bugs.
        flaws: StoreFlaws,
    },
    /// Applies a bulk write by writing it to tables.
    Ingest {
        /// The region.
        region: RegionId,
        /// The write, which follows the last applied entry.
        entry: Entry,
        /// Apply progress afterwards.
        state: ApplyState,
    },
    /// Flushes an applied split before the new peers are created.
    FlushSplit(Vec<CreatePeer>),
    /// Deletes data and metadata of a destroyed peer whose tombstone is durable.
    DestroyPeer {
        /// The region.
        region: RegionId,
        /// True if the data stays because another region has taken it over.
        keeps_data: bool,
    },
    /// Replaces a stopped replica by new regions.
    Rebuild {
        /// The request.
        rebuild: Rebuild,
        /// Log of the replica.
        log: RegionLog,
        /// Receives the outcome.
        waiter: RebuildWaiter,
    },
    /// Measures a region and finds its split keys.
    CheckSplit {
        /// The region.
        region: RegionId,
        /// Version of the range.
        version: u64,
        /// The range.
        range: KeyRange,
        /// Size limits.
        bounds: SizeBounds,
        /// Returns the first key that has to stay in one region with an encoded key.
        boundary: fn(&Bytes) -> Bytes,
    },
    /// Computes the digest of a region as of one entry.
    ComputeDigest {
        /// The region.
        region: RegionId,
        /// The data to digest.
        entry_view: EntryView,
        /// See [`Options::expiry_filter`](crate::options::Options::expiry_filter).
        expiry_filter: fn(u64) -> Option<Box<dyn DigestFilter>>,
    },
    /// Reads all data of a region from the disk, to prove that it is intact.
    ReadRegion(RegionId),
    /// Answers a request for lost keys, in this envelope.
    ReadPatch(PatchRequest, Box<Envelope>),
    /// Raises the GC watermark to that of a patch.
    RaiseGcWatermark(Arc<GcWatermark>, Timestamp),
    /// Deletes the lost ranges that belong to no region of the store.
    ClearUnownedDamage,
    /// Runs a scan for the observer.
    Scan(RegionScan),
    /// Reads the log entries that another replica lacks, and sends them in this envelope.
    ReadEntries(RegionLog, Vec<EntryId>, Box<Envelope>),
    /// Writes log entries that could not be read.
    RepairEntries(RegionLog, Vec<Entry>),
    /// Reads log entries into the page cache.
    FetchLog(LogFetch),
    /// Sends a message to the loop of a local region.
    Notify {
        /// The receiving region.
        region: RegionId,
        /// The message.
        message: Box<StoreMsg>,
        /// True if everything applied so far has to be durable before.
        flush_first: bool,
    },
}

/// Queue of background tasks. Each one runs its tasks in order, and independently of the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TaskQueue {
    /// Short tasks on which a region waits; at most a flush.
    Urgent,
    /// Snapshots, ingestions and deletions, slow while the engine is busy with compactions.
    Data,
    /// Scans without a deadline, throttled.
    LowPriority,
    /// Reads of the log, which must not wait for the engine's flushes.
    LogFetch,
}

impl TaskQueue {
    /// All queues.
    pub const ALL: [Self; 4] = [Self::Urgent, Self::Data, Self::LowPriority, Self::LogFetch];
}

impl BackgroundTask {
    /// Returns the queue of the task.
    pub fn queue(&self) -> TaskQueue {
        match self {
            Self::FlushSplit(_)
            | Self::Notify { .. }
            | Self::Scan(_)
            | Self::ReadPatch(..)
            | Self::RaiseGcWatermark(..) => TaskQueue::Urgent,
            Self::InstallSnapshot { .. }
            | Self::Ingest { .. }
            | Self::DestroyPeer { .. }
            | Self::ClearUnownedDamage
            | Self::Rebuild { .. } => TaskQueue::Data,
            Self::ComputeDigest { .. } | Self::CheckSplit { .. } | Self::ReadRegion(_) => {
                TaskQueue::LowPriority
            }
            Self::FetchLog(_) | Self::ReadEntries(..) | Self::RepairEntries(..) => {
                TaskQueue::LogFetch
            }
        }
    }
}
