//! Details of regions, stores and operators, and checksums of replicas.

use std::time::Duration;

use kiva_base::codec::DecodeError;
use kiva_base::{Peer, RaftTerm, RegionId, RegionLoad};
use kiva_proto::{kivapb, pdpb};

use super::region::{decode_peer, decode_region, encode_peer, encode_region};
use crate::placement::{
    ColumnFamilyDigest, MemberDetail, OperatorInfo, OperatorKind, OperatorStatus, RegionDetail,
    RegionInfo, ReplicaDigest, SlowStoreCause, StoreDetail, StoreDisk, StoreHealth, StoreInfo,
    StoreSettings,
};

/// Score from which a disk counts as slow, between 1 (healthy) and 100.
pub const SLOW_SCORE: u64 = 80;
/// Score that is sent for a slow disk.
pub const SLOW_SCORE_MAX: u64 = 100;

impl RegionDetail {
    /// Encodes the details of a region, without a header.
    pub fn encode(self) -> kivapb::DescribeRegionResponse {
        let down = |(peer, silence): (Peer, Duration)| pdpb::PeerStats {
            peer: Some(encode_peer(peer)),
            down_seconds: silence.as_secs(),
        };
        let RegionLoad { keys_read, bytes_read, keys_written, bytes_written } = self.load;
        kivapb::DescribeRegionResponse {
            header: None,
            region: Some(pdpb::Region {
                down_peers: self.down.into_iter().map(down).collect(),
                pending_peers: self.pending.into_iter().map(encode_peer).collect(),
                ..self.info.encode()
            }),
            approximate_size: self.size_bytes,
            approximate_keys: self.keys,
            term: self.term.0,
            operator: self.operator.map(OperatorInfo::encode),
            load: Some(kivapb::RegionLoad { keys_read, bytes_read, keys_written, bytes_written }),
        }
    }

    /// Decodes the details of a region; `None` if the response has no region.
    pub fn decode(r: kivapb::DescribeRegionResponse) -> Result<Option<Self>, DecodeError> {
        let found = r.region.unwrap_or_default();
        let load = r.load.unwrap_or_default();
        let Some(info) = RegionInfo::decode(found.region, found.leader)? else {
            return Ok(None);
        };
        let down = |stats: pdpb::PeerStats| {
            let down =
                decode_peer(stats.peer.ok_or(DecodeError::Malformed("a peer that is down"))?)?;
            Ok((down, Duration::from_secs(stats.down_seconds)))
        };
        Ok(Some(Self {
            info,
            term: RaftTerm(r.term),
            down: found.down_peers.into_iter().map(down).collect::<Result<_, DecodeError>>()?,
            pending: found.pending_peers.into_iter().map(decode_peer).collect::<Result<_, _>>()?,
            size_bytes: r.approximate_size,
            keys: r.approximate_keys,
            load: RegionLoad {
                keys_read: load.keys_read,
                bytes_read: load.bytes_read,
                keys_written: load.keys_written,
                bytes_written: load.bytes_written,
            },
            operator: r.operator.map(OperatorInfo::decode).transpose()?,
        }))
    }
}

impl StoreDetail {
    /// Encodes the details of a store, without a header.
    pub fn encode(self) -> kivapb::DescribeStoreResponse {
        let stats = self.disk.map(|disk| pdpb::StoreStats {
            store_id: self.store.id.get(),
            capacity: disk.capacity,
            available: disk.available,
            used_size: disk.used,
            slow_score: if self.late == Some(SlowStoreCause::Disk) { SLOW_SCORE_MAX } else { 1 },
            is_busy: self.late == Some(SlowStoreCause::Engine),
            ..Default::default()
        });
        kivapb::DescribeStoreResponse {
            header: None,
            store: Some(self.store.encode()),
            stats,
            health: match self.health {
                StoreHealth::Up => kivapb::StoreHealth::Up,
                StoreHealth::Disconnected => kivapb::StoreHealth::Disconnected,
                StoreHealth::Down => kivapb::StoreHealth::Down,
            } as i32,
            peers: self.peers,
            leaders: self.leaders,
            pending_peers: self.pending,
            region_size: self.size_bytes,
            log: Some(kivapb::StoreLog {
                position: self.log_position,
                lost_below: self.lost_below,
                ..Default::default()
            }),
            ways: Some(self.ways.encode()),
        }
    }

    /// Decodes the details of a store.
    pub fn decode(r: kivapb::DescribeStoreResponse) -> Result<Self, DecodeError> {
        let health = match r.health() {
            kivapb::StoreHealth::Up => StoreHealth::Up,
            kivapb::StoreHealth::Disconnected => StoreHealth::Disconnected,
            kivapb::StoreHealth::Down => StoreHealth::Down,
        };
        let disk = |stats: pdpb::StoreStats| StoreDisk {
            capacity: stats.capacity,
            available: stats.available,
            used: stats.used_size,
        };
        let late = |stats: &pdpb::StoreStats| match stats {
            _ if stats.slow_score >= SLOW_SCORE => Some(SlowStoreCause::Disk),
            _ if stats.is_busy => Some(SlowStoreCause::Engine),
            _ => None,
        };
        let log = r.log.unwrap_or_default();
        Ok(Self {
            store: StoreInfo::decode(r.store.ok_or(DecodeError::Malformed("no store"))?)?,
            health,
            late: r.stats.as_ref().and_then(late),
            disk: r.stats.map(disk),
            peers: r.peers,
            leaders: r.leaders,
            pending: r.pending_peers,
            size_bytes: r.region_size,
            log_position: log.position,
            lost_below: log.lost_below,
            ways: StoreSettings::decode(r.ways.unwrap_or_default()),
        })
    }
}

impl ReplicaDigest {
    /// Encodes the checksums of a replica.
    pub fn encode(self) -> kivapb::ReplicaDigest {
        let family = |ColumnFamilyDigest { family, pairs, bytes, hash }| kivapb::FamilyDigest {
            family,
            pairs,
            bytes,
            hash,
        };
        kivapb::ReplicaDigest {
            region: Some(encode_region(&self.region)),
            applied_term: self.applied.0.0,
            applied_index: self.applied.1,
            families: self.families.into_iter().map(family).collect(),
        }
    }

    /// Decodes the checksums of a replica.
    pub fn decode(r: kivapb::ReplicaDigest) -> Result<Self, DecodeError> {
        let families = r.families.into_iter().map(|family| ColumnFamilyDigest {
            family: family.family,
            pairs: family.pairs,
            bytes: family.bytes,
            hash: family.hash,
        });
        Ok(Self {
            region: decode_region(
                r.region.ok_or(DecodeError::Malformed("a digest without a region"))?,
            )?,
            applied: (RaftTerm(r.applied_term), r.applied_index),
            families: families.collect(),
        })
    }
}

impl OperatorInfo {
    /// Encodes an operator.
    pub fn encode(self) -> kivapb::Operator {
        kivapb::Operator {
            region_id: self.region.get(),
            description: self.description,
            status: self.status.encode().into(),
            steps: self.steps,
            done: u32::try_from(self.done).unwrap_or(u32::MAX),
            age_ms: u64::try_from(self.age.as_millis()).unwrap_or(u64::MAX),
        }
    }

    /// Decodes an operator.
    pub fn decode(r: kivapb::Operator) -> Result<Self, DecodeError> {
        Ok(Self {
            region: RegionId::new(r.region_id).ok_or(DecodeError::Malformed("a region id"))?,
            status: match r.status() {
                pdpb::OperatorStatus::Running => OperatorStatus::Running,
                pdpb::OperatorStatus::Success => OperatorStatus::Success,
                pdpb::OperatorStatus::Timeout => OperatorStatus::Timeout,
                pdpb::OperatorStatus::Cancel => OperatorStatus::Cancelled,
                pdpb::OperatorStatus::Replace => OperatorStatus::Replaced,
            },
            description: r.description,
            steps: r.steps,
            done: r.done as usize,
            age: Duration::from_millis(r.age_ms),
        })
    }
}

impl OperatorStatus {
    /// Encodes the status of an operator.
    pub fn encode(self) -> pdpb::OperatorStatus {
        match self {
            Self::Running => pdpb::OperatorStatus::Running,
            Self::Success => pdpb::OperatorStatus::Success,
            Self::Timeout => pdpb::OperatorStatus::Timeout,
            Self::Cancelled => pdpb::OperatorStatus::Cancel,
            Self::Replaced => pdpb::OperatorStatus::Replace,
        }
    }
}

impl OperatorKind {
    /// Encodes the kind of an operator.
    pub fn encode(self) -> kivapb::OperatorKind {
        match self {
            Self::TransferLeader => kivapb::OperatorKind::TransferLeader,
            Self::AddPeer => kivapb::OperatorKind::AddPeer,
            Self::RemovePeer => kivapb::OperatorKind::RemovePeer,
        }
    }
}

impl MemberDetail {
    /// Encodes a member of the scheduler.
    pub fn encode(self) -> kivapb::MemberDetail {
        let Self { id, name, peer_address, client_address, is_leader, is_heard, is_voter } = self;
        let member =
            kivapb::Member { id, name, peer_address, client_address, ..Default::default() };
        kivapb::MemberDetail { member: Some(member), is_leader, is_heard, is_voter }
    }

    /// Decodes a member of the scheduler.
    pub fn decode(detail: kivapb::MemberDetail) -> Self {
        let member = detail.member.unwrap_or_default();
        Self {
            id: member.id,
            name: member.name,
            peer_address: member.peer_address,
            client_address: member.client_address,
            is_leader: detail.is_leader,
            is_heard: detail.is_heard,
            is_voter: detail.is_voter,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_without_a_region_says_that_there_is_none() {
        assert_eq!(RegionDetail::decode(kivapb::DescribeRegionResponse::default()), Ok(None));
        assert!(StoreDetail::decode(kivapb::DescribeStoreResponse::default()).is_err());
        assert!(OperatorInfo::decode(kivapb::Operator::default()).is_err());
    }
}
