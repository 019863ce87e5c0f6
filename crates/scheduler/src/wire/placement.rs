//! Protobuf conversions of instructions, operators, and descriptions of stores and regions.

use std::ops::Range;
use std::time::Duration;

use kiva_api::placement::{OperatorInfo, RegionDetail, RegionInfo, StoreDetail};
use kiva_base::{PeerRole, Timestamp};
use kiva_proto::kivapb::{self, OperatorKind};
use kiva_proto::pdpb::{self, ConfChangeType};
use kiva_raftstore::lost_peers::LostPeers;

use super::{
    WireError, epoch_to_wire, invalid, peer_to_wire, region_to_wire, stats_to_wire, store_info,
    store_view_to_wire,
};
use crate::coordinator::OperatorView;
use crate::log_loss::StoreLog;
use crate::operator::{Action, ChangePeer, Instruction, ManualOperator, ManualOperatorKind};
use crate::regions::RegionHeartbeat;
use crate::scheduler::StoreDescription;

/// Encodes an instruction, without a header.
pub fn instruction_to_wire(instruction: &Instruction) -> pdpb::RegionHeartbeatResponse {
    let mut change_peer_v2 = None;
    let mut transfer_leader = None;
    let mut split_region = None;
    let mut merge = None;
    match &instruction.action {
        Action::ChangePeers(changes) => {
            let changes = changes.iter().map(change_to_wire).collect();
            change_peer_v2 = Some(pdpb::ChangePeerV2 { changes });
        }
        Action::TransferLeader(to) => {
            let peer = Some(peer_to_wire(*to));
            transfer_leader = Some(pdpb::TransferLeader { peer, peers: Vec::new() });
        }
        Action::Split(keys) => {
            let policy = pdpb::CheckPolicy::Usekey as i32;
            split_region = Some(pdpb::SplitRegion { policy, keys: keys.clone() });
        }
        Action::Merge(target) => {
            merge = Some(pdpb::Merge { target: Some(region_to_wire(target)) });
        }
    }
    pdpb::RegionHeartbeatResponse {
        region_id: instruction.region.get(),
        region_epoch: Some(epoch_to_wire(instruction.epoch)),
        target_peer: Some(peer_to_wire(instruction.leader)),
        change_peer_v2,
        transfer_leader,
        split_region,
        merge,
        ..pdpb::RegionHeartbeatResponse::default()
    }
}

fn change_to_wire(change: &ChangePeer) -> pdpb::ChangePeer {
    let (peer, kind) = match change {
        ChangePeer::Put(peer) if peer.role == PeerRole::Voter => (peer, ConfChangeType::AddNode),
        ChangePeer::Put(peer) => (peer, ConfChangeType::AddLearnerNode),
        ChangePeer::Remove(peer) => (peer, ConfChangeType::RemoveNode),
    };
    pdpb::ChangePeer { peer: Some(peer_to_wire(*peer)), change_type: kind as i32 }
}

/// Describes an operator with its age.
pub fn operator_info(view: &OperatorView, age: Duration) -> OperatorInfo {
    let OperatorView { operator, status } = view;
    OperatorInfo {
        region: operator.region,
        description: operator.description.to_owned(),
        status: *status,
        steps: operator.steps().iter().map(ToString::to_string).collect(),
        done: operator.done(),
        age,
    }
}

/// Decodes a manual operator. The existence of its region and store is checked later.
pub fn manual_operator_from_wire(
    request: &kivapb::AddOperatorRequest,
) -> Result<ManualOperator, WireError> {
    let kind = match request.kind() {
        OperatorKind::TransferLeader => ManualOperatorKind::TransferLeader,
        OperatorKind::AddPeer => ManualOperatorKind::AddPeer,
        OperatorKind::RemovePeer => ManualOperatorKind::RemovePeer,
        OperatorKind::Merge => ManualOperatorKind::MergeInto(request.target_region_id),
        OperatorKind::Unknown => {
            return Err(invalid("kind", "is unknown to this version"));
        }
    };
    Ok(ManualOperator { kind, region: request.region_id, store: request.store_id })
}

/// Encodes the description of a region, without a header.
pub fn describe_region_to_wire(
    report: &RegionHeartbeat,
    operator: Option<OperatorInfo>,
) -> kivapb::DescribeRegionResponse {
    let detail = RegionDetail {
        info: RegionInfo { region: report.region.clone(), leader: report.leader },
        term: report.term,
        down: report.down.iter().map(|it| (it.peer, Duration::from_secs(it.seconds))).collect(),
        pending: report.pending.to_vec(),
        size_bytes: report.size_bytes,
        keys: report.keys,
        load: report.load,
        operator,
    };
    detail.encode()
}

/// Encodes the description of a store, without a header.
pub fn describe_store_to_wire(found: &StoreDescription) -> kivapb::DescribeStoreResponse {
    let StoreDescription { view, health, regions: tally, log } = found;
    let is_known = view.last_heartbeat_ms > 0;
    let detail = StoreDetail {
        store: store_info(&view.store),
        health: *health,
        disk: None,
        late: None,
        peers: tally.peers as u64,
        leaders: tally.leaders as u64,
        pending: tally.pending as u64,
        size_bytes: tally.size_bytes,
        log_position: log.position,
        lost_below: log.lost_peers.below,
        ways: view.settings.clone(),
    };
    let encoded = detail.encode();
    // With all fields of the heartbeat, of which a client decodes a part.
    kivapb::DescribeStoreResponse {
        store: Some(store_view_to_wire(view)),
        stats: is_known.then(|| stats_to_wire(view.store.id, &view.stats)),
        log: encoded.log.map(|it| kivapb::StoreLog { complete_ts: log.complete_ts.0, ..it }),
        ..encoded
    }
}

/// Encodes the log state of a store.
///
/// Earlier binaries know only `lost_below`, and delete the peers below it. So it ends at the first
/// intact peer, and the real bound is the start of a last, open range.
pub fn log_to_wire(log: &StoreLog) -> kivapb::StoreLog {
    let range = |ids: &Range<u64>| kivapb::PeerIdRange { start: ids.start, end: ids.end };
    let LostPeers { below, intact } = &log.lost_peers;
    let later = (!intact.is_empty()).then_some(*below..u64::MAX);
    kivapb::StoreLog {
        position: log.position,
        lost_below: intact.iter().map(|ids| ids.start).fold(*below, u64::min),
        intact: intact.iter().chain(&later).map(range).collect(),
        log_id: log.id,
        displaced: log.displaced.as_deref().map(log_to_wire).map(Box::new),
        complete_ts: log.complete_ts.0,
    }
}

/// Decodes the log state of a store.
pub fn log_from_wire(log: kivapb::StoreLog) -> StoreLog {
    StoreLog {
        position: log.position,
        lost_peers: lost_peers_from_wire(log.lost_below, &log.intact),
        id: log.log_id,
        displaced: log.displaced.map(|displaced| Box::new(log_from_wire(*displaced))),
        complete_ts: Timestamp(log.complete_ts),
    }
}

/// Decodes the peers of a store that lost log entries.
pub fn lost_peers_from_wire(below: u64, intact: &[kivapb::PeerIdRange]) -> LostPeers {
    let Some((later, intact)) = intact.split_last() else { return LostPeers::below(below) };
    LostPeers { below: later.start, intact: intact.iter().map(|ids| ids.start..ids.end).collect() }
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, Peer, PeerId, RegionId, StoreId};

    use super::*;

    fn peer(id: u64, role: PeerRole) -> Peer {
        Peer { id: PeerId::new(id).unwrap(), store: StoreId::new(id + 10).unwrap(), role }
    }

    #[test]
    fn an_earlier_binary_takes_no_intact_peer_for_lost() {
        for (intact, seen) in [(vec![], 50), (vec![10..20, 30..40], 10)] {
            let lost_peers = LostPeers { below: 50, intact };
            let log = StoreLog { lost_peers, ..StoreLog::default() };
            assert_eq!(log_to_wire(&log).lost_below, seen);
            assert_eq!(log_from_wire(log_to_wire(&log)), log);
        }
    }

    #[test]
    fn an_instruction_has_one_step_and_names_its_recipient() {
        let instruction = |action| Instruction {
            region: RegionId::new(7).unwrap(),
            epoch: Epoch { conf_ver: 3, version: 4 },
            leader: peer(1, PeerRole::Voter),
            action,
        };
        let changes = vec![
            ChangePeer::Put(peer(2, PeerRole::Voter)),
            ChangePeer::Put(peer(3, PeerRole::Learner)),
            ChangePeer::Remove(peer(4, PeerRole::Voter)),
        ];
        let wire = instruction_to_wire(&instruction(Action::ChangePeers(changes)));
        assert_eq!((wire.region_id, wire.target_peer.unwrap().id), (7, 1));
        assert_eq!(wire.region_epoch.unwrap().conf_ver, 3);
        assert_eq!(wire.transfer_leader, None);
        let changes = wire.change_peer_v2.unwrap().changes;
        let kinds: Vec<_> = changes.iter().map(|change| change.change_type()).collect();
        let expected =
            [ConfChangeType::AddNode, ConfChangeType::AddLearnerNode, ConfChangeType::RemoveNode];
        assert_eq!(kinds, expected);
        assert_eq!(changes[1].peer.unwrap().store_id, 13);

        let to = Action::TransferLeader(peer(2, PeerRole::Voter));
        let wire = instruction_to_wire(&instruction(to));
        assert_eq!(
            (wire.change_peer_v2, wire.transfer_leader.unwrap().peer.unwrap().id),
            (None, 2)
        );
    }

    #[test]
    fn a_manual_operator_has_a_kind() {
        let request =
            kivapb::AddOperatorRequest { region_id: 1, store_id: 2, ..Default::default() };
        assert_eq!(manual_operator_from_wire(&request).unwrap_err().field, "kind");
        let kind = OperatorKind::RemovePeer as i32;
        let wanted =
            manual_operator_from_wire(&kivapb::AddOperatorRequest { kind, ..request }).unwrap();
        assert_eq!(
            (wanted.kind, wanted.region, wanted.store),
            (ManualOperatorKind::RemovePeer, 1, 2)
        );
    }
}
