//! Input and results of the apply loop.

use std::fmt;
use std::sync::Arc;

use kiva_base::{KeyRange, PeerId, RegionId, Timestamp};
use kiva_engine::{EngineSnapshot, Size};
use kiva_raft::{Entries, Index};
use smallvec::SmallVec;

use super::StoreMsg;
use crate::gc_watermark::GcWatermark;
use crate::meta::{ApplyState, RegionRecord};
use crate::observer::RegionScan;
use crate::proposal::Completions;
use crate::repair::Patch;
use crate::safe_ts::{LedRegion, SafeTsCandidate};
use crate::split::check::SplitCheckResult;

/// Input of the apply loop, in order per region.
pub enum ApplyMsg {
    /// Registers a new peer, or one that has installed a snapshot or ingested an entry.
    Register(Arc<RegionRecord>, ApplyState),
    /// Committed and locally durable entries, with their waiters.
    Entries {
        /// The region.
        region: RegionId,
        /// Entries in log order.
        entries: Entries,
        /// Waiters by ascending index.
        completions: EntryCompletions,
    },
    /// Removes a peer whose data a background task is about to delete or replace. The apply loop
    /// writes nothing for the region afterwards, and does not apply its remaining entries.
    Remove(RegionId),
    /// Leaves the apply state of a region to an ingestion, until the region is registered again.
    Pause(RegionId),
    /// Replaces lost ranges by a patch.
    Patch(RegionId, Box<DuePatch>),
    /// Computes the safe timestamps of these regions, led by this store, from a fresh timestamp.
    ComputeSafeTs(Timestamp, Vec<LedRegion>),
}

/// Patch whose entry is applied.
#[derive(Debug)]
pub struct DuePatch {
    pub(crate) from: PeerId,
    pub(crate) patch: Patch,
    pub(crate) gc_watermark: Arc<GcWatermark>,
}

/// Completions by entry index. Usually there is one entry.
pub type EntryCompletions = SmallVec<[(Index, Completions); 1]>;

/// Output of the apply loop and of background tasks.
#[derive(Debug)]
pub enum ApplyResult {
    /// Entries up to `state.applied` are applied and visible.
    Entries {
        /// The region.
        region: RegionId,
        /// Apply progress.
        state: ApplyState,
        /// Changes of the region, in log order.
        changes: Vec<RegionChange>,
        /// Bytes and keys written.
        written: Size,
    },
    /// A bulk write is ingested and durable.
    Ingested {
        /// The region.
        region: RegionId,
        /// Apply progress.
        state: ApplyState,
        /// Bytes and keys written.
        written: Size,
    },
    /// A snapshot is installed and durable.
    SnapshotInstalled {
        /// The region as of the snapshot.
        record: Arc<RegionRecord>,
        /// Apply progress.
        state: ApplyState,
        /// Size of the region.
        size: Size,
    },
    /// Regions made by a split are durable, so their peers can be created.
    SplitFlushed(Vec<CreatePeer>),
    /// Result of a split check.
    SplitChecked {
        /// The region.
        region: RegionId,
        /// Version of the checked range.
        version: u64,
        /// Size and split keys; `None` if the region has a damaged file.
        measured: Option<SplitCheckResult>,
    },
    /// Digest of a region as of an entry.
    DigestComputed {
        /// The region.
        region: RegionId,
        /// The entry.
        index: Index,
        /// Range of the region at that entry.
        range: KeyRange,
        /// Checksum, equal for equal data.
        sum: u64,
        /// Size of the data.
        size: Size,
    },
    /// A patch could not be written at this moment.
    PatchDeferred(RegionId, Box<DuePatch>),
    /// Outcome of [`ReadRegion`](super::BackgroundTask::ReadRegion).
    RegionRead {
        /// The region.
        region: RegionId,
        /// True if all its data is readable.
        is_intact: bool,
    },
    /// The data of a destroyed peer is deleted.
    PeerDestroyed {
        /// The region.
        region: RegionId,
    },
    /// New safe timestamps, as far as they are known.
    SafeTsComputed {
        /// Candidates by region.
        found: Vec<SafeTsCandidate>,
        /// Scans that have to finish before more is known.
        scans: Vec<RegionScan>,
    },
    /// The task has no result for the loop.
    NoResult,
    /// Durable end of a merge step on this store.
    MergeStepDone {
        /// The merging region, or the one that has taken over another.
        region: RegionId,
        /// Id of the merge.
        merge_id: u64,
    },
    /// A message for the loop of this region.
    Notify(RegionId, Box<StoreMsg>),
}

/// Creates the local peer of a region that an applied split has made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CreatePeer {
    /// The region.
    pub record: Arc<RegionRecord>,
    /// True if the new peer campaigns at once, because this store leads the region that was split.
    pub campaigns: bool,
    /// Approximate size of the region.
    pub size: Size,
}

/// Change of a region by an entry.
#[derive(Debug)]
pub enum RegionChange {
    /// A membership change, applied or refused.
    Members(MemberChange),
    /// A split: the region is the first of these, and the others are new.
    Split(Vec<Arc<RegionRecord>>),
    /// A merge step, which may extend the range.
    Merge(Arc<RegionRecord>),
    /// The begin or the end of a flashback.
    Flashback(Arc<RegionRecord>),
    /// No change: the replicas are compared as of this entry.
    Compare(EntryView),
}

/// Data of a region as of one entry.
pub struct EntryView {
    /// The entry.
    pub index: Index,
    /// The data.
    pub view: Arc<dyn EngineSnapshot>,
    /// Data that may have expired by this moment is ignored, in milliseconds since 1970.
    pub vanished_ms: u64,
}

impl fmt::Debug for EntryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EntryView({})", self.index)
    }
}

/// Result of a membership change.
#[derive(Debug)]
pub struct MemberChange {
    /// Index of the entry.
    pub index: Index,
    /// The region afterwards; `None` if the change was refused.
    pub record: Option<Arc<RegionRecord>>,
}
