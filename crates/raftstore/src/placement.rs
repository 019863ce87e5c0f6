//! Port to the scheduler: reports of a store, and the commands of the scheduler.
//!
//! All communication is asynchronous. A report is a consistent copy: its region, epoch and peers
//! belong together. Commands arrive in the mailbox of the region's loop, and are not binding: each
//! is checked against the region's epoch like any other request.

use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{Epoch, Moment, Peer, RaftTerm, Region, RegionId, RegionLoad};
use kiva_engine::Size;
use kiva_raftlog::Tombstone;

use crate::command::PeerChange;
use crate::flaw::{StoreFlaw, StoreFlaws};
use crate::meta::RegionRecord;
use crate::split::NewRegionIds;

/// Region report of a leader. Sent when leader, epoch or peers change, and once a minute; every ten
/// seconds for busy regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionReport {
    /// The region: range, epoch, peers.
    pub record: Arc<RegionRecord>,
    /// The reporting leader.
    pub leader: Peer,
    /// Term of the leader.
    pub term: RaftTerm,
    /// Peers silent for longer than an election timeout, and for how many seconds.
    pub down: Vec<(Peer, u64)>,
    /// Peers that lag, or need a snapshot or a repair.
    pub pending: Vec<Peer>,
    /// Approximate size of the region.
    pub approximate_size: Size,
    /// Load during the last second.
    pub load: RegionLoad,
}

/// State of the followers on one node that are down or pending.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FollowerLag {
    /// Committed entries that they lack.
    pub entries: u64,
    /// True if one is silent towards a leader that hears most others.
    pub is_down: bool,
}

impl std::ops::AddAssign for FollowerLag {
    fn add_assign(&mut self, other: Self) {
        self.entries = self.entries.saturating_add(other.entries);
        self.is_down = self.is_down || other.is_down;
    }
}

/// Request of a leader for the ids of new regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SplitIdRequest {
    /// The region to be split.
    pub record: Arc<RegionRecord>,
    /// Number of new regions.
    pub count: usize,
}

/// Command of the scheduler.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PlacementCommand {
    /// Changes the members of a region.
    ChangePeers {
        /// The region.
        region: RegionId,
        /// Epoch known to the scheduler.
        epoch: Epoch,
        /// At least one.
        changes: Vec<PeerChange>,
    },
    /// Transfers the leadership of a region.
    TransferLeader {
        /// The region.
        region: RegionId,
        /// The new leader.
        to: Peer,
    },
    /// Splits a region.
    Split {
        /// The region.
        region: RegionId,
        /// Epoch known to the scheduler.
        epoch: Epoch,
        /// Start keys of the new regions, in encoded form.
        keys: Vec<Bytes>,
    },
    /// Merges a region into its neighbour.
    Merge {
        /// The region.
        region: RegionId,
        /// Epoch known to the scheduler.
        epoch: Epoch,
        /// The neighbour, which must not have changed.
        target: Box<Region>,
    },
    /// Reply to a [`SplitIdRequest`].
    SplitIds {
        /// The region to be split.
        region: RegionId,
        /// Epoch of the request.
        epoch: Epoch,
        /// Ids in key order.
        ids: Vec<NewRegionIds>,
    },
    /// The region, at this epoch, does not have the peer as a member.
    PeerRemoved {
        /// The region.
        region: RegionId,
        /// The removed peer.
        peer: Peer,
        /// Epoch of the removal, or a later one.
        epoch: Epoch,
    },
}

impl PlacementCommand {
    /// Returns the command for a stale peer whose region the scheduler has as `known`. It has no
    /// effect if the peer is newer than that.
    pub fn for_known_region(known: &Region, peer: Peer, flaws: StoreFlaws) -> Option<Self> {
        let is_removed = known.peers.iter().all(|listed| listed.id != peer.id)
            || flaws.has(StoreFlaw::LaggingPeerRemoved);
        is_removed.then_some(Self::PeerRemoved { region: known.id, peer, epoch: known.epoch })
    }

    /// Returns the command for a stale peer whose region the scheduler does not know. `version` is
    /// that of the region which has the first key of `record` according to the scheduler.
    ///
    /// A region keeps its first key in a split. It can give that key up only after a merge, and a
    /// merge waits for all members. So if another region has the key in a later version, this one
    /// has merged away or has removed the peer. The command has no effect on a peer that has
    /// applied a merge step since `record`.
    pub fn for_replaced_region(record: &RegionRecord, peer: Peer, version: u64) -> Option<Self> {
        let Region { id: region, epoch, .. } = record.region;
        let removed = Self::PeerRemoved { region, peer, epoch: Tombstone::epoch_of_merged(epoch) };
        (version > epoch.version).then_some(removed)
    }

    /// Returns the region of the command.
    pub fn region(&self) -> RegionId {
        match self {
            Self::ChangePeers { region, .. }
            | Self::TransferLeader { region, .. }
            | Self::Split { region, .. }
            | Self::Merge { region, .. }
            | Self::SplitIds { region, .. }
            | Self::PeerRemoved { region, .. } => *region,
        }
    }
}

/// Connection of a store to the scheduler. Never blocks: a message that cannot be sent is dropped,
/// because the next report repeats it.
pub trait Placement: Send {
    /// Reports a region led by this store.
    fn report_region(&mut self, report: RegionReport);

    /// Asks whether a peer without a leader for long still exists.
    fn check_stale_peer(&mut self, record: Arc<RegionRecord>, peer: Peer);

    /// Requests ids for new regions. The reply is a [`PlacementCommand::SplitIds`].
    fn request_split_ids(&mut self, request: SplitIdRequest);

    /// Requests a timestamp allocated after `requested_at`, the current moment, for all regions of
    /// the loop. Of several pending requests only the last one needs a reply, which goes to
    /// [`Router::on_timestamp`](crate::router::Router::on_timestamp).
    fn request_timestamp(&mut self, requested_at: Moment);
}

/// Port of a store without a scheduler: drops all reports and requests.
#[derive(Clone)]
pub struct NoScheduler;

impl Placement for NoScheduler {
    fn report_region(&mut self, _: RegionReport) {}

    fn check_stale_peer(&mut self, _: Arc<RegionRecord>, _: Peer) {}

    fn request_split_ids(&mut self, _: SplitIdRequest) {}

    fn request_timestamp(&mut self, _: Moment) {}
}
