//! Messages of the heartbeat stream, as a store sends and receives them, and the answer to the
//! report of a node.

use std::num::NonZeroU64;
use std::time::Duration;

use kiva_api::placement::ClusterNode;
use kiva_base::{ClusterVersion, Peer, PeerId, PeerRole, RegionId, StoreId};
use kiva_proto::kivapb::{self, ReportVersionResponse};
use kiva_proto::metapb;
use kiva_proto::pdpb::*;
use kiva_raft::NodeId;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::meta::RegionRecord;
use kiva_raftstore::placement::{PlacementCommand, RegionReport};
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::node_history::NodeFailures;
use kiva_scheduler::wire::{self, WireError};

use crate::port::NodeVerdict;

/// Encodes the answer to a node report, without its header.
pub fn verdict_to_wire(verdict: &NodeVerdict) -> ReportVersionResponse {
    let failures = |it: &NodeFailures| kivapb::NodeFailures {
        node: Some(it.node.encode()),
        count: it.count,
        steady_ms: it.steady.as_millis() as u64,
    };
    ReportVersionResponse {
        header: None,
        time_ms: verdict.time_ms,
        cluster_version: verdict.cluster_version.map_or(0, |it| it.0),
        is_draining: verdict.is_draining,
        is_behind: verdict.is_behind,
        better_leaders: verdict.better_leaders.iter().map(|id| id.get()).collect(),
        failures: verdict.failures.iter().map(failures).collect(),
        election_timeout_ms: verdict.election_timeout.as_millis() as u64,
        snapshot_bytes_per_second: verdict.snapshot_rate.map_or(0, NonZeroU64::get),
    }
}

/// Decodes it.
pub fn verdict_from_wire(answer: ReportVersionResponse) -> NodeVerdict {
    let failures = |it: kivapb::NodeFailures| {
        Some(NodeFailures {
            node: ClusterNode::decode(it.node).ok()?,
            count: it.count,
            steady: Duration::from_millis(it.steady_ms),
        })
    };
    NodeVerdict {
        time_ms: answer.time_ms,
        cluster_version: ClusterVersion::new(answer.cluster_version),
        is_draining: answer.is_draining,
        is_behind: answer.is_behind,
        better_leaders: answer.better_leaders.into_iter().filter_map(StoreId::new).collect(),
        failures: answer.failures.into_iter().filter_map(failures).collect(),
        election_timeout: Duration::from_millis(answer.election_timeout_ms),
        snapshot_rate: answer.snapshot_bytes_per_second.try_into().ok(),
    }
}

/// Encodes a region heartbeat, without its header.
pub fn report_to_wire(report: &RegionReport) -> RegionHeartbeatRequest {
    let down = |(peer, seconds): &(Peer, u64)| PeerStats {
        peer: Some(wire::peer_to_wire(*peer)),
        down_seconds: *seconds,
    };
    RegionHeartbeatRequest {
        region: Some(region_to_wire(&report.record)),
        leader: Some(wire::peer_to_wire(report.leader)),
        down_peers: report.down.iter().map(down).collect(),
        pending_peers: report.pending.iter().copied().map(wire::peer_to_wire).collect(),
        approximate_size: report.approximate_size.bytes,
        approximate_keys: report.approximate_size.keys,
        term: report.term.0,
        keys_read: report.load.keys_read,
        bytes_read: report.load.bytes_read,
        keys_written: report.load.keys_written,
        bytes_written: report.load.bytes_written,
        ..Default::default()
    }
}

/// Converts a region; during joint consensus, peers that change their role are marked.
fn region_to_wire(record: &RegionRecord) -> metapb::Region {
    let mut region = wire::region_to_wire(&record.region);
    let membership = &record.membership;
    if membership.is_joint() {
        for peer in &mut region.peers {
            let is_in = |half: &[NodeId]| half.iter().any(|id| id.get() == peer.id);
            peer.role = match (is_in(membership.voters()), is_in(membership.outgoing())) {
                (true, false) => metapb::PeerRole::IncomingVoter as i32,
                (false, true) => metapb::PeerRole::DemotingVoter as i32,
                _ => peer.role,
            };
        }
    }
    region
}

/// Decodes the ids for the new regions of a split.
pub fn split_ids_from_wire(ids: &[SplitId]) -> Result<Vec<NewRegionIds>, WireError> {
    const BAD_ID: WireError =
        WireError { field: "ids", reason: "has a 0, which is not a valid id" };
    let new = |ids: &SplitId| {
        let peers = ids.new_peer_ids.iter().map(|id| PeerId::new(*id).ok_or(BAD_ID));
        let region = RegionId::new(ids.new_region_id).ok_or(BAD_ID)?;
        Ok(NewRegionIds { region, peers: peers.collect::<Result<_, _>>()? })
    };
    ids.iter().map(new).collect()
}

/// Decodes the operator step in a heartbeat response, if any.
pub fn step_from_wire(
    answer: &RegionHeartbeatResponse,
) -> Result<Option<PlacementCommand>, WireError> {
    const BAD_ID: WireError =
        WireError { field: "region_id", reason: "is 0, which is not a valid id" };
    const NO_PEER: WireError = WireError { field: "peer", reason: "is missing" };
    const NO_TARGET: WireError = WireError { field: "target", reason: "is missing" };
    let region = RegionId::new(answer.region_id).ok_or(BAD_ID)?;
    if let Some(transfer) = &answer.transfer_leader {
        let to = wire::peer_from_wire(transfer.peer.as_ref().ok_or(NO_PEER)?)?;
        return Ok(Some(PlacementCommand::TransferLeader { region, to }));
    }
    if let Some(split) = &answer.split_region {
        let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
        return Ok(Some(PlacementCommand::Split { region, epoch, keys: split.keys.clone() }));
    }
    if let Some(merge) = &answer.merge {
        let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
        let target = wire::region_from_wire(merge.target.as_ref().ok_or(NO_TARGET)?)?;
        return Ok(Some(PlacementCommand::Merge { region, epoch, target: Box::new(target) }));
    }
    let requested = match (&answer.change_peer, &answer.change_peer_v2) {
        (_, Some(several)) => several.changes.as_slice(),
        (Some(one), None) => std::slice::from_ref(one),
        (None, None) => return Ok(None),
    };
    let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
    let change = |change: &ChangePeer| {
        let peer = wire::peer_from_wire(change.peer.as_ref().ok_or(NO_PEER)?)?;
        Ok(match change.change_type() {
            ConfChangeType::AddNode => PeerChange::Add(Peer { role: PeerRole::Voter, ..peer }),
            ConfChangeType::AddLearnerNode => {
                PeerChange::Add(Peer { role: PeerRole::Learner, ..peer })
            }
            ConfChangeType::RemoveNode => PeerChange::Remove(peer),
        })
    };
    let changes = requested.iter().map(change).collect::<Result<_, WireError>>()?;
    Ok(Some(PlacementCommand::ChangePeers { region, epoch, changes }))
}
