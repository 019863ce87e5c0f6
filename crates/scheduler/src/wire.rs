//! Conversions between the types of the scheduler and protobuf messages, for the protocol and for
//! records.
//!
//! Decoding validates a message and names the invalid field, so that the types inside are always
//! valid. Encoding cannot fail.

mod config;
mod event;
mod node_report;
mod placement;
mod rule_groups;

use bytes::Bytes;
use kiva_api::placement::{StoreInfo, StoreStatus};
pub use kiva_api::wire::decode_wait as wait_from_wire;
use kiva_api::wire::{SLOW_SCORE, SLOW_SCORE_MAX, UNKNOWN, decode_labels, encode_labels, invalid};
use kiva_base::error::WaitFor;
use kiva_base::{
    ClusterId, DiskHealth, Epoch, KeyRange, Peer, PeerId, PeerRole, RaftTerm, Region, RegionId,
    RegionLoad, StoreId,
};
use kiva_proto::deadlock::WaitForEntry;
use kiva_proto::{kivapb, metapb, pdpb};
use prost::{DecodeError, Message};

use crate::log_loss::StoreLog;
use crate::members::{Member, MemberAttributes};
use crate::meta_storage::MetaEntry;
use crate::regions::{DownPeer, RegionHeartbeat};
use crate::settings::{ApiVersion, ClusterSettings};
use crate::state::ClusterMeta;
use crate::store::{Store, StoreState, StoreStats, StoreView};

pub use config::*;
pub use event::{decode_event, encode_event};
pub use kiva_api::wire::{
    WireError, encode_epoch as epoch_to_wire, encode_peer as peer_to_wire,
    encode_region as region_to_wire,
};
pub use node_report::{node_report_from_wire, node_report_to_wire};
pub use placement::*;
pub use rule_groups::*;

const MISSING: &str = "is missing";
const ZERO: &str = "is 0, which is no valid id";

/// Decodes an epoch.
pub fn epoch_from_wire(epoch: metapb::RegionEpoch) -> Epoch {
    Epoch { conf_ver: epoch.conf_ver, version: epoch.version }
}

/// Decodes a peer.
pub fn peer_from_wire(peer: &metapb::Peer) -> Result<Peer, WireError> {
    let role = match metapb::PeerRole::try_from(peer.role) {
        Ok(metapb::PeerRole::Voter | metapb::PeerRole::IncomingVoter) => PeerRole::Voter,
        Ok(metapb::PeerRole::Learner | metapb::PeerRole::DemotingVoter) => PeerRole::Learner,
        Err(_) => return Err(invalid("peer.role", UNKNOWN)),
    };
    Ok(Peer {
        id: PeerId::new(peer.id).ok_or(invalid("peer.id", ZERO))?,
        store: StoreId::new(peer.store_id).ok_or(invalid("peer.store_id", ZERO))?,
        role,
    })
}

/// Encodes a lock wait for the scheduler's own processes, without the hash of the key.
pub fn wait_to_wire(wait: WaitFor) -> WaitForEntry {
    WaitForEntry {
        txn: wait.txn.0,
        wait_for_txn: wait.holder.0,
        key: wait.key.0,
        resource_group_tag: wait.tag,
        ..Default::default()
    }
}

/// Decodes a region. Copies the keys, because slices would keep the whole message in memory.
pub fn region_from_wire(region: &metapb::Region) -> Result<Region, WireError> {
    let epoch = region.region_epoch.ok_or(invalid("region.region_epoch", MISSING))?;
    let (start, end) = match &region.stored_range {
        Some(stored) => (&stored.start_key, &stored.end_key),
        None => (&region.start_key, &region.end_key),
    };
    let range = KeyRange::new(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
        .filter(|range| !range.is_empty())
        .ok_or(invalid("region.end_key", "is not above `region.start_key`"))?;
    let peers = region.peers.iter().map(peer_from_wire).collect::<Result<Vec<_>, _>>()?;
    for (position, peer) in peers.iter().enumerate() {
        let others = &peers[..position];
        if others.iter().any(|other| other.id == peer.id || other.store == peer.store) {
            return Err(invalid("region.peers", "names a peer or a store twice"));
        }
    }
    Ok(Region {
        id: RegionId::new(region.id).ok_or(invalid("region.id", ZERO))?,
        range,
        epoch: epoch_from_wire(epoch),
        peers,
    })
}

/// Encodes a region with its leader and its unhealthy peers.
pub fn heartbeat_to_wire(report: &RegionHeartbeat) -> pdpb::Region {
    pdpb::Region {
        region: Some(region_to_wire(&report.region)),
        leader: report.leader.map(peer_to_wire),
        down_peers: down_to_wire(report),
        pending_peers: report.pending.iter().copied().map(peer_to_wire).collect(),
    }
}

/// Encodes the peers that do not respond to the leader.
pub fn down_to_wire(report: &RegionHeartbeat) -> Vec<pdpb::PeerStats> {
    let down = |down: &DownPeer| pdpb::PeerStats {
        peer: Some(peer_to_wire(down.peer)),
        down_seconds: down.seconds,
    };
    report.down.iter().map(down).collect()
}

/// Decodes a heartbeat. The leader is required, because it is the sender.
pub fn heartbeat_from_wire(
    request: &pdpb::RegionHeartbeatRequest,
) -> Result<RegionHeartbeat, WireError> {
    let region = request.region.as_ref().ok_or(invalid("region", MISSING))?;
    let region = region_from_wire(region)?;
    let leader = peer_from_wire(request.leader.as_ref().ok_or(invalid("leader", MISSING))?)?;
    if !region.peers.iter().any(|peer| peer.id == leader.id && peer.store == leader.store) {
        return Err(invalid("leader", "is not in `region.peers`"));
    }
    let down = |stats: &pdpb::PeerStats| {
        let peer = stats.peer.as_ref().ok_or(invalid("down_peers.peer", MISSING))?;
        Ok(DownPeer { peer: peer_from_wire(peer)?, seconds: stats.down_seconds })
    };
    Ok(RegionHeartbeat {
        is_joint: is_joint(request.region.as_ref()),
        region,
        leader: Some(leader),
        term: RaftTerm(request.term),
        down: request.down_peers.iter().map(down).collect::<Result<_, _>>()?,
        pending: request.pending_peers.iter().map(peer_from_wire).collect::<Result<_, _>>()?,
        size_bytes: request.approximate_size,
        keys: request.approximate_keys,
        load: RegionLoad {
            keys_read: request.keys_read,
            bytes_read: request.bytes_read,
            keys_written: request.keys_written,
            bytes_written: request.bytes_written,
        },
    })
}

/// Returns true if the region is in a joint configuration.
fn is_joint(region: Option<&metapb::Region>) -> bool {
    let between = |peer: &metapb::Peer| {
        matches!(peer.role(), metapb::PeerRole::IncomingVoter | metapb::PeerRole::DemotingVoter)
    };
    region.is_some_and(|region| region.peers.iter().any(between))
}

fn store_info(store: &Store) -> StoreInfo {
    StoreInfo {
        id: store.id,
        address: store.address.clone(),
        state: match store.state {
            StoreState::Up => StoreStatus::Up,
            // Clients do not distinguish these states.
            StoreState::Offline | StoreState::Replaced => StoreStatus::Offline,
            StoreState::Tombstone => StoreStatus::Tombstone,
        },
        version: store.version.clone(),
        status_address: store.status_address.clone(),
        labels: store.labels.clone(),
    }
}

/// Encodes a store.
pub fn store_to_wire(store: &Store) -> metapb::Store {
    metapb::Store {
        peer_address: store.peer_address.clone(),
        start_timestamp: store.start_timestamp,
        physically_destroyed: store.state == StoreState::Replaced,
        ..store_info(store).encode()
    }
}

/// Encodes a store with the time of its last heartbeat.
pub fn store_view_to_wire(view: &StoreView) -> metapb::Store {
    let nanos = view.last_heartbeat_ms.saturating_mul(1_000_000);
    metapb::Store {
        last_heartbeat: i64::try_from(nanos).unwrap_or(i64::MAX),
        labels: encode_labels(&view.labels()),
        ..store_to_wire(&view.store)
    }
}

/// Decodes a store.
pub fn store_from_wire(store: &metapb::Store) -> Result<Store, WireError> {
    if store.address.is_empty() {
        return Err(invalid("store.address", "is empty: the store would be unreachable"));
    }
    Ok(Store {
        id: StoreId::new(store.id).ok_or(invalid("store.id", ZERO))?,
        address: store.address.clone(),
        peer_address: store.peer_address.clone(),
        status_address: store.status_address.clone(),
        state: match metapb::StoreState::try_from(store.state) {
            Ok(metapb::StoreState::Up) => StoreState::Up,
            Ok(metapb::StoreState::Offline) if store.physically_destroyed => StoreState::Replaced,
            Ok(metapb::StoreState::Offline) => StoreState::Offline,
            Ok(metapb::StoreState::Tombstone) => StoreState::Tombstone,
            Err(_) => return Err(invalid("store.state", UNKNOWN)),
        },
        labels: decode_labels(&store.labels),
        version: store.version.clone(),
        start_timestamp: store.start_timestamp,
    })
}

/// Encodes the statistics of a store.
pub fn stats_to_wire(store: StoreId, stats: &StoreStats) -> pdpb::StoreStats {
    pdpb::StoreStats {
        store_id: store.get(),
        capacity: stats.capacity,
        available: stats.available,
        region_count: stats.region_count,
        is_busy: stats.is_busy,
        used_size: stats.used,
        slow_score: match stats.disk {
            DiskHealth::Healthy => 1,
            DiskHealth::Outlier => SLOW_SCORE,
            DiskHealth::Slow => SLOW_SCORE_MAX,
        },
        keys_written: stats.keys_written,
        ..pdpb::StoreStats::default()
    }
}

/// Decodes the statistics of a store.
pub fn stats_from_wire(stats: &pdpb::StoreStats) -> StoreStats {
    StoreStats {
        capacity: stats.capacity,
        available: stats.available,
        used: stats.used_size,
        region_count: stats.region_count,
        is_busy: stats.is_busy,
        disk: match stats.slow_score {
            ..SLOW_SCORE => DiskHealth::Healthy,
            SLOW_SCORE => DiskHealth::Outlier,
            _ => DiskHealth::Slow,
        },
        keys_written: stats.keys_written,
    }
}

/// Encodes the permanent settings of a cluster.
pub fn settings_to_wire(settings: ClusterSettings) -> kivapb::Settings {
    kivapb::Settings {
        api_version: match settings.api_version {
            ApiVersion::V1 => kivapb::ApiVersion::V1,
            ApiVersion::V1Ttl => kivapb::ApiVersion::V1ttl,
            ApiVersion::V2 => kivapb::ApiVersion::V2,
        } as i32,
        replicas: settings.replicas,
        tick_ms: settings.tick_ms,
    }
}

/// Decodes the permanent settings of a cluster.
pub fn settings_from_wire(settings: kivapb::Settings) -> Result<ClusterSettings, WireError> {
    let nothing = "must not be 0";
    if settings.replicas == 0 {
        return Err(invalid("settings.replicas", nothing));
    }
    if settings.tick_ms == 0 {
        return Err(invalid("settings.tick_ms", nothing));
    }
    Ok(ClusterSettings {
        api_version: match kivapb::ApiVersion::try_from(settings.api_version) {
            Ok(kivapb::ApiVersion::V1) => ApiVersion::V1,
            Ok(kivapb::ApiVersion::V1ttl) => ApiVersion::V1Ttl,
            Ok(kivapb::ApiVersion::V2) => ApiVersion::V2,
            Err(_) => return Err(invalid("settings.api_version", UNKNOWN)),
        },
        replicas: settings.replicas,
        tick_ms: settings.tick_ms,
    })
}

/// Error while decoding the body of a record.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// Malformed protobuf data.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// Invalid message.
    #[error(transparent)]
    Wire(#[from] WireError),
}

/// Encodes the record of the cluster metadata.
pub fn encode_cluster_meta(meta: &ClusterMeta) -> Vec<u8> {
    kivapb::Birth {
        cluster_id: meta.cluster.get(),
        settings: Some(settings_to_wire(meta.settings)),
        born_ms: meta.created_ms,
    }
    .encode_to_vec()
}

/// Decodes the record of the cluster metadata.
pub fn decode_cluster_meta(body: &[u8]) -> Result<ClusterMeta, RecordError> {
    let meta = kivapb::Birth::decode(body)?;
    let settings = meta.settings.ok_or(invalid("settings", MISSING))?;
    Ok(ClusterMeta {
        cluster: ClusterId::new(meta.cluster_id).ok_or(invalid("cluster_id", ZERO))?,
        settings: settings_from_wire(settings)?,
        created_ms: meta.born_ms,
    })
}

/// Encodes the record of a member.
pub fn encode_member(member: &Member) -> Vec<u8> {
    member_to_wire(member).encode_to_vec()
}

/// Decodes the record of a member.
pub fn decode_member(body: &[u8]) -> Result<Member, RecordError> {
    Ok(member_from_wire(kivapb::Member::decode(body)?)?)
}

/// Encodes a member.
pub fn member_to_wire(member: &Member) -> kivapb::Member {
    kivapb::Member {
        id: member.id.get(),
        name: member.name.clone(),
        peer_address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        is_gone: member.is_removed,
        attributes: Some(member.attributes.clone().into()).filter(|it| *it != Default::default()),
        cluster_token: member.cluster_token.clone(),
        generation: member.generation,
    }
}

impl From<MemberAttributes> for kivapb::MemberAttributes {
    fn from(MemberAttributes { is_learner, peer_urls }: MemberAttributes) -> Self {
        Self { is_learner, peer_urls }
    }
}

impl From<kivapb::MemberAttributes> for MemberAttributes {
    fn from(wire: kivapb::MemberAttributes) -> Self {
        Self { is_learner: wire.is_learner, peer_urls: wire.peer_urls }
    }
}

/// Decodes a member.
pub fn member_from_wire(member: kivapb::Member) -> Result<Member, WireError> {
    let kivapb::Member {
        id,
        name,
        peer_address,
        client_address,
        is_gone,
        attributes,
        cluster_token,
        generation,
    } = member;
    let attributes = attributes.unwrap_or_default().into();
    let id = StoreId::new(id).ok_or(invalid("member.id", ZERO))?;
    Ok(Member {
        id,
        name,
        peer_address,
        client_address,
        is_removed: is_gone,
        attributes,
        cluster_token,
        generation,
    })
}

/// Encodes the record of a store.
pub fn encode_store(store: &Store) -> Vec<u8> {
    store_to_wire(store).encode_to_vec()
}

/// Decodes the record of a store.
pub fn decode_store(body: &[u8]) -> Result<Store, RecordError> {
    Ok(store_from_wire(&metapb::Store::decode(body)?)?)
}

/// Encodes the record of a region, with its leader.
pub fn encode_region(report: &RegionHeartbeat) -> Vec<u8> {
    pdpb::Region {
        region: Some(region_to_wire(&report.region)),
        leader: report.leader.map(peer_to_wire),
        ..pdpb::Region::default()
    }
    .encode_to_vec()
}

/// Decodes the record of a region.
pub fn decode_region(body: &[u8]) -> Result<RegionHeartbeat, RecordError> {
    let saved = pdpb::Region::decode(body)?;
    let region = saved.region.ok_or(invalid("region", MISSING))?;
    Ok(RegionHeartbeat {
        leader: saved.leader.as_ref().map(peer_from_wire).transpose()?,
        ..RegionHeartbeat::new(region_from_wire(&region)?)
    })
}

/// Encodes the record of a store's log state.
pub fn encode_log(log: &StoreLog) -> Vec<u8> {
    log_to_wire(log).encode_to_vec()
}

/// Decodes the record of a store's log state.
pub fn decode_log(body: &[u8]) -> Result<StoreLog, RecordError> {
    Ok(log_from_wire(kivapb::StoreLog::decode(body)?))
}

/// Decodes the record of a metadata entry; `None` if it is too short.
pub fn decode_meta_entry(key: &[u8], body: &[u8]) -> Option<MetaEntry> {
    let (created, rest) = body.split_first_chunk()?;
    let (modified, rest) = rest.split_first_chunk()?;
    let (version, value) = rest.split_first_chunk()?;
    Some(MetaEntry {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        created: u64::from_be_bytes(*created),
        modified: u64::from_be_bytes(*modified),
        version: u64::from_be_bytes(*version),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn region() -> metapb::Region {
        let peer = |id, store_id| metapb::Peer { id, store_id, ..metapb::Peer::default() };
        metapb::Region {
            id: 2,
            start_key: "a".into(),
            end_key: "b".into(),
            region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version: 2 }),
            peers: vec![peer(4, 1), peer(5, 2)],
            ..metapb::Region::default()
        }
    }

    #[test]
    fn an_encoded_region_decodes_to_itself() {
        let inside = region_from_wire(&region()).unwrap();
        assert_eq!(region_to_wire(&inside), region());
    }

    #[test]
    fn disk_health_is_sent_as_a_slow_score() {
        let scores = [(DiskHealth::Healthy, 1), (DiskHealth::Outlier, 80), (DiskHealth::Slow, 100)];
        for (disk, score) in scores {
            let stats = StoreStats { disk, ..StoreStats::default() };
            let sent = stats_to_wire(StoreId::new(1).unwrap(), &stats);
            assert_eq!((sent.slow_score, stats_from_wire(&sent)), (score, stats));
        }
    }

    /// Covers 3C-hb-unknown-shape, with the next.
    #[test]
    fn an_invalid_region_names_the_field() {
        type Change = fn(&mut metapb::Region);
        let cases: [(&str, Change); 7] = [
            ("region.id", |r| r.id = 0),
            ("region.region_epoch", |r| r.region_epoch = None),
            ("region.end_key", |r| r.end_key = "a".into()),
            ("region.end_key", |r| r.end_key = "A".into()),
            ("region.peers", |r| r.peers[1].store_id = 1),
            ("peer.store_id", |r| r.peers[0].store_id = 0),
            ("peer.role", |r| r.peers[0].role = 77),
        ];
        for (field, change) in cases {
            let mut wire = region();
            change(&mut wire);
            assert_eq!(region_from_wire(&wire).unwrap_err().field, field);
        }
    }

    #[test]
    fn a_leader_is_one_of_the_peers() {
        let mut heartbeat = pdpb::RegionHeartbeatRequest {
            region: Some(region()),
            leader: Some(region().peers[0]),
            ..pdpb::RegionHeartbeatRequest::default()
        };
        assert!(heartbeat_from_wire(&heartbeat).is_ok());
        heartbeat.leader = Some(metapb::Peer { id: 9, store_id: 9, ..metapb::Peer::default() });
        assert_eq!(heartbeat_from_wire(&heartbeat).unwrap_err().field, "leader");
        heartbeat.leader = None;
        assert_eq!(heartbeat_from_wire(&heartbeat).unwrap_err().field, "leader");
        heartbeat.region = None;
        assert_eq!(heartbeat_from_wire(&heartbeat).unwrap_err().field, "region");
    }

    #[test]
    fn a_joint_configuration_shows_in_the_roles_of_peers() {
        let mut heartbeat = pdpb::RegionHeartbeatRequest {
            region: Some(region()),
            leader: Some(region().peers[0]),
            ..pdpb::RegionHeartbeatRequest::default()
        };
        assert!(!heartbeat_from_wire(&heartbeat).unwrap().is_joint);
        let peers = &mut heartbeat.region.as_mut().unwrap().peers;
        peers[0].set_role(metapb::PeerRole::DemotingVoter);
        let report = heartbeat_from_wire(&heartbeat).unwrap();
        assert!(report.is_joint);
        // The role in the `leader` field does not matter.
        assert_eq!(report.leader.unwrap().id.get(), 4);
    }

    #[test]
    fn a_store_has_both_states() {
        let wire = metapb::Store {
            id: 1,
            address: "here:1".into(),
            state: metapb::StoreState::Tombstone as i32,
            ..metapb::Store::default()
        };
        let back = store_to_wire(&store_from_wire(&wire).unwrap());
        assert_eq!(back.state, 2);
        assert_eq!(back.node_state, 3);
        // Clients see a lost store as offline; the record keeps the difference.
        let lost = Store { state: StoreState::Replaced, ..store_from_wire(&wire).unwrap() };
        let back = store_to_wire(&lost);
        assert_eq!((back.state, back.node_state), (1, 2));
        assert_eq!(store_from_wire(&back).unwrap(), lost);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes: Vec<u8>) {
            if let Ok(heartbeat) = pdpb::RegionHeartbeatRequest::decode(&bytes[..]) {
                let _ = heartbeat_from_wire(&heartbeat);
            }
            if let Ok(store) = metapb::Store::decode(&bytes[..]) {
                let _ = store_from_wire(&store);
            }
            let _ = (decode_cluster_meta(&bytes), decode_store(&bytes), decode_region(&bytes));
            let _ = (decode_log(&bytes), decode_config(&bytes), decode_member(&bytes));
            let _ = (decode_store_settings(&bytes), decode_rule(&bytes), decode_outcome(&bytes));
            let _ = (decode_rule_group(&bytes), decode_label_rule(&bytes));
            let _ = (decode_keyspace(&bytes), decode_meta_entry(&[], &bytes));
        }
    }
}
