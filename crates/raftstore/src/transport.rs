//! Port to other stores, and the messages between stores.
//!
//! An [`Envelope`] carries one message between two peers of a region. All envelopes of an iteration
//! for one store travel in one frame per [`Lane`], so the heartbeats of ten thousand regions cost
//! one message per pair of stores and tick.
//!
//! Messages may be lost, duplicated, delayed and reordered; Raft tolerates that, so a transport
//! drops messages rather than blocks. It reports a broken connection with
//! [`Feedback::Unreachable`], and the leader probes before it sends more.

use std::sync::Arc;

use kiva_base::{Epoch, KeyRange, Peer, PeerId, PeerRole, Region, RegionId, StoreId};
use kiva_raft::{Body, EntryId, Index, Message, Term};

use crate::consistency_check::ConsistencyMsg;
use crate::handover::HandoverMsg;
use crate::link_probe::LinkProbeMsg;
use crate::meta::{decode_region, load_gc_watermark};
use crate::repair::RepairMsg;
use crate::roll_call::RollCallMsg;
use crate::safe_ts::SafeTs;
use crate::snapshot::{SnapshotId, SnapshotMeta};

/// A message between two peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The region.
    pub region: RegionId,
    /// The sender.
    pub from: Peer,
    /// The receiver.
    pub to: Peer,
    /// Epoch of the region as known to the sender; zero if unknown.
    pub epoch: Epoch,
    /// Range of the region, in messages that may create a peer ([`may_create`]), if the sender
    /// knows it.
    pub range: Option<Box<KeyRange>>,
    /// The message.
    pub content: Content,
}

impl Envelope {
    /// Creates an envelope without a range.
    pub fn new(region: RegionId, from: Peer, to: Peer, epoch: Epoch, content: Content) -> Self {
        Self { region, from, to, epoch, range: None, content }
    }

    /// Creates the envelope of a message between stores, with placeholders for region and peers.
    pub(crate) fn between_stores(from: StoreId, to: StoreId, content: Content) -> Self {
        let id = PeerId::new(1).expect("not zero");
        let [from, to] = [from, to].map(|store| Peer { id, store, role: PeerRole::Voter });
        let region = RegionId::new(1).expect("not zero");
        Self::new(region, from, to, Epoch::FIRST, content)
    }
}

/// Content of a message between two peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Content {
    /// A Raft message. A [`kiva_raft::Body::Snapshot`] travels on its own connection, together with
    /// its data, and is delivered once it is complete.
    Raft(Message),
    /// Notice to a removed peer: the sender's region, at the epoch of the envelope, does not have
    /// the receiver as a member.
    Removed,
    /// Safe timestamps of all regions that both stores share and a loop of the sender leads; the
    /// envelope names the first. Valid regardless of sender and delay.
    SafeTs(Vec<SafeTs>),
    /// Part of a consistency check, see [`crate::consistency_check`].
    Compare(ConsistencyMsg),
    /// Part of a [repair](crate::repair).
    Repair(Box<RepairMsg>),
    /// Part of a merge, see [`crate::merge`].
    Merge(MergeMsg),
    /// The leader hibernates. A follower with the same log may hibernate, too.
    Hibernate {
        /// Term of the leader.
        term: Term,
        /// Last entry of the leader's log, which is applied.
        last: EntryId,
    },
    /// Store-level heartbeat of a loop that shares hibernating regions with the receiver; the
    /// envelope names the first.
    StoreAlive,
    /// Part of a [roll call](crate::roll_call). Of the envelope only the stores count.
    RollCall(Box<RollCallMsg>),
    /// Part of a [handover](crate::handover), likewise.
    Handover(HandoverMsg),
    /// Part of a [probe](crate::link_probe), likewise.
    LinkProbe(LinkProbeMsg),
}

/// Class of messages between two stores. Each has its own queue and connection, and keeps its
/// order; one overtakes the other.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Lane {
    /// Small messages on which timeouts depend: heartbeats, votes, and all answers.
    Control,
    /// Data, which may queue for seconds on a slow link.
    Bulk,
}

impl Lane {
    /// All lanes, the most urgent first.
    pub const ALL: [Self; 2] = [Self::Control, Self::Bulk];
}

impl Content {
    /// Returns the lane in which the message travels.
    pub fn lane(&self) -> Lane {
        match self {
            Self::Raft(message) => match message.body {
                // Empty appends too: ahead of the entries that they follow, they would be rejected,
                // and the leader would send those again.
                Body::Append { .. } | Body::Propose { .. } | Body::Snapshot(_) => Lane::Bulk,
                _ => Lane::Control,
            },
            Self::Repair(message) if message.size() > 0 => Lane::Bulk,
            Self::SafeTs(_) => Lane::Bulk,
            // These two take the place of heartbeats.
            Self::Hibernate { .. } | Self::StoreAlive => Lane::Control,
            Self::Removed
            | Self::Compare(_)
            | Self::Repair(_)
            | Self::Merge(_)
            | Self::RollCall(_)
            | Self::Handover(_)
            | Self::LinkProbe(_) => Lane::Control,
        }
    }

    /// Returns the name of the message, for traces.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Raft(message) => message.body.name(),
            Self::Removed => "Removed",
            Self::SafeTs(_) => "SafeTs",
            Self::Compare(ConsistencyMsg::Digest { .. }) => "Digest",
            Self::Compare(ConsistencyMsg::Divergent) => "Divergent",
            Self::Merge(MergeMsg::StepDone(_)) => "MergeStepDone",
            Self::Merge(MergeMsg::Request { .. }) => "MergeRequest",
            Self::Merge(MergeMsg::Refused) => "MergeRefused",
            Self::Hibernate { .. } => "Hibernate",
            Self::StoreAlive => "StoreAlive",
            Self::Repair(_) => "Repair",
            Self::RollCall(_) => "RollCall",
            Self::Handover(_) => "Handover",
            Self::LinkProbe(_) => "LinkProbe",
        }
    }
}

/// Messages between the peers of two merging regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MergeMsg {
    /// Follower to leader: this store has finished a step of the merge with this id, durably.
    StepDone(u64),
    /// Leader of the source to every peer of the target, which had the epoch of the envelope:
    /// commit the merge, or rule it out for good.
    Request {
        /// The source.
        source: Box<Region>,
        /// True if the merge has to be ruled out.
        is_cancel: bool,
    },
    /// Peer of the target to the source, at the epoch of the envelope: the merge is ruled out.
    Refused,
}

/// Returns true if a message may create a peer: only those that a group sends to a new member. A
/// reply, or an append in the middle of the log, is addressed to an earlier peer.
pub(crate) fn may_create(body: &Body) -> bool {
    match body {
        Body::PreVote { .. } | Body::Vote { .. } | Body::Snapshot(_) => true,
        // A leader sends no commit index to a follower whose log it does not know.
        Body::Heartbeat { commit, .. } => *commit == Index::ZERO,
        _ => false,
    }
}

/// A snapshot to be sent to another store.
#[derive(Clone)]
pub struct OutgoingSnapshot {
    /// Envelope with the [`kiva_raft::Body::Snapshot`]; its `data` is an encoded
    /// [`crate::meta::RegionRecord`].
    pub envelope: Envelope,
    /// Data of the region, exactly as of the snapshot's last entry.
    pub view: Arc<dyn kiva_engine::EngineSnapshot>,
    /// Approximate size of the data.
    pub size: u64,
}

impl OutgoingSnapshot {
    /// Returns the metadata of the snapshot; `None` if the envelope has no valid one.
    pub fn meta(&self) -> Option<SnapshotMeta> {
        let Content::Raft(Message { body: Body::Snapshot(snapshot), .. }) = &self.envelope.content
        else {
            return None;
        };
        let id = SnapshotId { region: self.envelope.region, last: snapshot.last };
        let range = decode_region(id.region, &snapshot.data).ok()?.region.range;
        let collected = load_gc_watermark(&*self.view).ok()?;
        Some(SnapshotMeta {
            id,
            range,
            record: snapshot.data.clone(),
            size: self.size,
            gc_watermark: collected,
        })
    }
}

/// Sends messages to other stores. May lose, duplicate and reorder them.
pub trait Transport: Send {
    /// Queues an envelope for the next flush. Envelopes above the byte budget of their lane are
    /// dropped.
    fn send(&mut self, to: StoreId, envelope: Envelope);

    /// Sends one frame per store and lane. Called at the end of an iteration.
    fn flush(&mut self);

    /// Sends a snapshot on its own connection and reports the result.
    fn send_snapshot(&mut self, to: StoreId, snapshot: OutgoingSnapshot);
}

/// Reports of the transport to the loops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Feedback {
    /// A connection to this store has failed, and the messages in it are lost.
    Unreachable(StoreId),
    /// Result of sending a snapshot.
    SnapshotSent {
        /// The region.
        region: RegionId,
        /// The receiver.
        to: Peer,
        /// True if the snapshot was received completely.
        arrived: bool,
    },
}
