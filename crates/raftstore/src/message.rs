//! Messages between the loops of a store, its background tasks and its callers.
//!
//! ```text
//!   callers, stores ──▶ StoreMsg ──▶ store loop ──▶ Outbox ──┬─▶ ApplyMsg ───────▶ apply loop
//!                          ▲                                 └─▶ BackgroundTask ─▶ its queue
//!                          └──────────── ApplyResult ◀──────────────┘
//! ```
//!
//! They refer to each other, so they are in one module, below the loops that handle them.

mod apply;
mod background;

use std::sync::Arc;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{Epoch, Moment, Peer, Region, RegionError, RegionId, StoreId, Timestamp};
use kiva_raft::{Index, Receipt, Status};
use kiva_raftlog::{LogBatch, Tombstone};

pub use apply::{
    ApplyMsg, ApplyResult, CreatePeer, DuePatch, EntryCompletions, EntryView, MemberChange,
    RegionChange,
};
pub use background::{BackgroundTask, TaskQueue};

use crate::command::PeerChange;
use crate::meta::{ApplyState, RegionRecord};
use crate::placement::{PlacementCommand, RegionReport, SplitIdRequest};
use crate::proposal::{ProposalError, WriteProposal};
use crate::recovery::Rebuild;
use crate::snapshot::ReceivedSnapshot;
use crate::transport::{Envelope, Feedback, OutgoingSnapshot};

/// All events that a store loop handles, except for time, which passes by
/// [`StoreLoop::begin`](crate::store::StoreLoop::begin).
#[derive(Debug)]
pub enum StoreMsg {
    /// Proposes a write.
    Propose(RegionId, WriteProposal),
    /// Confirms that this peer, or the leader it follows, still leads.
    ReadIndex(RegionId, ReadIndexRequest),
    /// Sends the commit index to the followers now, instead of with the next message.
    AnnounceCommit(RegionId),
    /// Changes the group.
    Admin(RegionId, AdminRequest),
    /// Splits the region.
    Split(RegionId, SplitRequest),
    /// Creates the peer of a region that a split has made durably.
    CreatePeer(CreatePeer),
    /// A region has merged into another one of this store, durably.
    SourceMerged {
        /// The source in its last state.
        source: Region,
        /// The region that has taken it over.
        target: RegionId,
    },
    /// Replaces a replica that has lost its majority by new regions.
    Rebuild(RegionId, Box<Rebuild>, RebuildWaiter),
    /// The regions of a rebuild are durable.
    Rebuilt {
        /// Region of the replaced replica.
        source: Option<RegionId>,
        /// The new regions.
        created: Vec<Arc<RegionRecord>>,
        /// Receives the outcome.
        waiter: RebuildWaiter,
    },
    /// A message from a peer on another store.
    Envelope(Envelope),
    /// A snapshot from a peer on another store, received completely.
    Snapshot(Envelope, ReceivedSnapshot),
    /// Result of sending messages or a snapshot.
    Feedback(Feedback),
    /// A log write is durable.
    Synced(AfterSyncList),
    /// Results of the apply loop and of background tasks.
    Applied(Vec<ApplyResult>),
    /// A command of the scheduler.
    Placement(PlacementCommand),
    /// A timestamp that the scheduler has allocated after this moment.
    Timestamp(Moment, Timestamp),
    /// Sets the shortest election timeout, where that exceeds the one of the options.
    ElectionTimeout(std::time::Duration),
    /// Envelopes that belong to no peer, to be sent.
    Send(Vec<Envelope>),
    /// Requests the status of a peer.
    Inspect(RegionId, oneshot::Sender<PeerStatus>),
}

/// A read that cannot be served under a lease.
#[derive(Debug)]
pub struct ReadIndexRequest {
    /// True if a follower may serve the read, once the leader has confirmed.
    pub replica_read: bool,
    /// Timestamp of the read; zero if it reads the newest data.
    pub read_ts: Timestamp,
    /// Answered when the engine's snapshot may be taken.
    pub waiter: oneshot::Sender<Result<(), RegionError>>,
}

/// A change of the group and its waiter.
#[derive(Debug)]
pub struct AdminRequest {
    /// Epoch known to the caller. With another `conf_ver` the request is refused.
    pub epoch: Epoch,
    /// The change.
    pub command: AdminCommand,
    /// Answered when the change is applied, or when a transfer has started.
    pub waiter: oneshot::Sender<Result<(), ProposalError>>,
}

impl AdminRequest {
    pub(crate) fn refuse(self, refusal: RegionError) {
        // The caller may have stopped waiting.
        let _ = self.waiter.send(Err(refusal.into()));
    }
}

/// A request to split a region.
#[derive(Debug)]
pub struct SplitRequest {
    /// Version of the range known to the caller.
    pub version: u64,
    /// Start keys of the new regions, in encoded form.
    pub keys: Vec<Bytes>,
    /// Receives the regions after the split; absent for splits without a caller.
    pub waiter: Option<SplitWaiter>,
}

impl SplitRequest {
    /// Moves each key back to its `boundary`, so that all versions of a key stay in one region.
    pub(crate) fn align_to_boundaries(mut self, boundary: fn(&Bytes) -> Bytes) -> Self {
        for key in &mut self.keys {
            *key = boundary(key);
        }
        self
    }
}

/// Receives the regions after the split, in key order.
pub type SplitWaiter = oneshot::Sender<Result<Vec<Region>, ProposalError>>;

/// Receives the outcome of a rebuild.
pub type RebuildWaiter = oneshot::Sender<Result<(), RegionError>>;

/// A change of the group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum AdminCommand {
    /// Changes the members.
    ChangePeers(Vec<PeerChange>),
    /// Transfers leadership. Not replicated; answered when the transfer has started.
    TransferLeader(Peer),
    /// Merges the region into this neighbour, if the neighbour has not changed by then. Answered
    /// when the merge has started; the result is visible in the regions.
    Merge(Box<Region>),
    /// Begins or ends a flashback.
    Flashback(crate::flashback::FlashbackStep),
}

/// Status of a peer for administrators and tests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerStatus {
    /// The peer.
    pub peer: Peer,
    /// Region metadata; `None` while the peer has no data.
    pub record: Option<Arc<RegionRecord>>,
    /// Status of the Raft node.
    pub raft: Status,
    /// Apply progress.
    pub state: ApplyState,
    /// True while a snapshot is being installed.
    pub is_installing: bool,
    /// True while the removed peer's data is being deleted.
    pub is_destroying: bool,
    /// True while a crash could undo the removal of another peer.
    pub has_unsaved_removal: bool,
}

/// Work to do once a log write is durable.
#[derive(Debug)]
pub enum AfterSync {
    /// Passes the receipt to the peer of the write.
    Receipt {
        /// The region.
        region: RegionId,
        /// The peer. A later peer on this store must not get the receipt.
        peer: Peer,
        /// Releases the messages that waited for the write.
        receipt: Receipt,
        /// Size of the entries if the peer is a follower, and zero otherwise.
        follower_bytes: usize,
    },
    /// The saved commit index, for which removed peers wait.
    Commit {
        /// The region.
        region: RegionId,
        /// The peer.
        peer: Peer,
        /// The saved commit index.
        commit: Index,
    },
    /// The tombstone is durable, so the peer's data may be deleted.
    Tombstone {
        /// The region.
        region: RegionId,
        /// The peer.
        peer: Peer,
        /// The tombstone.
        tombstone: Tombstone,
    },
    /// The log of a new region has started, so its peer can be created.
    CreatePeer(CreatePeer),
}

/// All work that waits for a log write. That of a single region needs no allocation.
pub type AfterSyncList = smallvec::SmallVec<[AfterSync; 1]>;

/// Output of an iteration. The driver carries it out in this order: the log, the envelopes, the
/// rest.
#[derive(Default)]
pub struct Outbox {
    /// Log write for all regions, with one sync.
    pub log: LogBatch,
    /// Work to send back as [`StoreMsg::Synced`] once `log` is durable. Empty if `log` is.
    pub after_sync: AfterSyncList,
    /// Size of the entries that followers have added to `log`.
    pub(crate) follower_bytes: usize,
    /// Messages to other stores, free to leave now.
    pub envelopes: Vec<(StoreId, Envelope)>,
    /// Snapshots to other stores, each on its own connection.
    pub snapshots: Vec<(StoreId, OutgoingSnapshot)>,
    /// Messages for the apply loop, in order.
    pub apply: Vec<ApplyMsg>,
    /// Background tasks, to start after `apply` is done.
    pub tasks: Vec<BackgroundTask>,
    /// Region reports for the scheduler.
    pub reports: Vec<RegionReport>,
    /// Peers without a leader for long, which ask the scheduler whether they still exist.
    pub stale_peer_checks: Vec<(Arc<RegionRecord>, Peer)>,
    /// Requests of ids for splits.
    pub split_id_requests: Vec<SplitIdRequest>,
    /// Moment after which a timestamp has to be allocated, if one is needed.
    pub request_timestamp: Option<Moment>,
}

impl Outbox {
    /// Reserves memory for one write of each of `regions` regions.
    pub(crate) fn reserve(&mut self, regions: usize) {
        // Most iterations of a single region need only one of the three.
        if regions <= 1 {
            return;
        }
        self.log.reserve(regions);
        self.after_sync.reserve(regions);
        self.apply.reserve(regions);
    }

    /// Sends an envelope to a peer, which may be on this store and on another loop.
    pub(crate) fn send_envelope(&mut self, envelope: Envelope) {
        if envelope.from.store == envelope.to.store {
            let region = envelope.region;
            let message = Box::new(StoreMsg::Envelope(envelope));
            self.tasks.push(BackgroundTask::Notify { region, message, flush_first: false });
        } else {
            self.envelopes.push((envelope.to.store, envelope));
        }
    }

    /// Returns true if there is no work.
    pub fn is_empty(&self) -> bool {
        self.log.is_empty()
            && self.after_sync.is_empty()
            && self.envelopes.is_empty()
            && self.snapshots.is_empty()
            && self.apply.is_empty()
            && self.tasks.is_empty()
            && self.reports.is_empty()
            && self.stale_peer_checks.is_empty()
            && self.split_id_requests.is_empty()
            && self.request_timestamp.is_none()
    }
}
