//! Stores, regions, members and timestamps in responses of the scheduler.

use kiva_base::codec::DecodeError;
use kiva_base::{ClusterId, StoreId, Timestamp};
use kiva_proto::{metapb, pdpb};

use super::region::{decode_peer, decode_region, encode_peer, encode_region};
use crate::placement::{MemberInfo, MemberList, RegionInfo, StoreInfo, StoreStatus};

impl RegionInfo {
    /// Encodes a region with its leader.
    pub fn encode(self) -> pdpb::Region {
        pdpb::Region {
            region: Some(encode_region(&self.region)),
            leader: self.leader.map(encode_peer),
            ..Default::default()
        }
    }

    /// Decodes a region with its leader; `None` if the response has no region.
    pub fn decode(
        found: Option<metapb::Region>,
        leader: Option<metapb::Peer>,
    ) -> Result<Option<Self>, DecodeError> {
        let Some(found) = found else {
            return Ok(None);
        };
        Ok(Some(Self {
            region: decode_region(found)?,
            // In lists an unknown leader is an empty peer.
            leader: leader.and_then(|leader| decode_peer(leader).ok()),
        }))
    }
}

/// Decodes a list of regions. Servers fill one of two fields, or both.
pub fn decode_regions(r: pdpb::ScanRegionsResponse) -> Result<Vec<RegionInfo>, DecodeError> {
    let found: Vec<_> = if r.regions.is_empty() {
        let leaders = r.leaders.into_iter().map(Some).chain(std::iter::repeat(None));
        let metas = r.region_metas.into_iter().map(Some);
        metas.zip(leaders).collect()
    } else {
        let pair = |found: pdpb::Region| (found.region, found.leader);
        r.regions.into_iter().map(pair).collect()
    };
    found
        .into_iter()
        .filter_map(|(found, leader)| RegionInfo::decode(found, leader).transpose())
        .collect()
}

impl StoreInfo {
    /// Encodes a store.
    pub fn encode(self) -> metapb::Store {
        // Clients look at either of the two states.
        let (state, node_state) = match self.state {
            StoreStatus::Up => (metapb::StoreState::Up, metapb::NodeState::Serving),
            StoreStatus::Offline => (metapb::StoreState::Offline, metapb::NodeState::Removing),
            StoreStatus::Tombstone => (metapb::StoreState::Tombstone, metapb::NodeState::Removed),
        };
        metapb::Store {
            id: self.id.get(),
            address: self.address,
            state: state.into(),
            node_state: node_state.into(),
            labels: encode_labels(&self.labels),
            version: self.version,
            status_address: self.status_address,
            ..Default::default()
        }
    }

    /// Decodes a store.
    pub fn decode(store: metapb::Store) -> Result<Self, DecodeError> {
        let is_removed = store.node_state == metapb::NodeState::Removed as i32;
        Ok(Self {
            id: StoreId::new(store.id).ok_or(DecodeError::Malformed("a store id"))?,
            address: store.address,
            state: match metapb::StoreState::try_from(store.state) {
                _ if is_removed => StoreStatus::Tombstone,
                Ok(metapb::StoreState::Up) => StoreStatus::Up,
                Ok(metapb::StoreState::Offline) => StoreStatus::Offline,
                Ok(metapb::StoreState::Tombstone) => StoreStatus::Tombstone,
                Err(_) => return Err(DecodeError::Malformed("the state of a store")),
            },
            version: store.version,
            status_address: store.status_address,
            labels: decode_labels(&store.labels),
        })
    }
}

/// Encodes the labels of a store.
pub fn encode_labels(labels: &[(String, String)]) -> Vec<metapb::StoreLabel> {
    let label = |(key, value): &(String, String)| metapb::StoreLabel {
        key: key.clone(),
        value: value.clone(),
    };
    labels.iter().map(label).collect()
}

/// Decodes the labels of a store.
pub fn decode_labels(labels: &[metapb::StoreLabel]) -> Vec<(String, String)> {
    labels.iter().map(|label| (label.key.clone(), label.value.clone())).collect()
}

impl MemberList {
    /// Decodes the members of the scheduler.
    pub fn decode(r: pdpb::GetMembersResponse) -> Result<Self, DecodeError> {
        let cluster = r.header.map_or(0, |header| header.cluster_id);
        let member = |member: pdpb::Member| MemberInfo {
            id: member.member_id,
            name: member.name,
            client_urls: member.client_urls,
            peer_urls: member.peer_urls,
        };
        Ok(Self {
            cluster: ClusterId::new(cluster).ok_or(DecodeError::Malformed("a cluster id"))?,
            leader: r.leader.map(|leader| leader.member_id),
            members: r.members.into_iter().map(member).collect(),
        })
    }
}

/// Returns the last timestamp of a batch.
pub fn decode_timestamps(r: pdpb::TsoResponse, count: u32) -> Result<Timestamp, DecodeError> {
    let ts = r.timestamp.ok_or(DecodeError::Malformed("a batch without timestamps"))?;
    let (Ok(physical), Ok(logical)) = (u64::try_from(ts.physical), u64::try_from(ts.logical))
    else {
        return Err(DecodeError::Malformed("a timestamp below zero"));
    };
    if r.count != count || logical >= Timestamp::PER_MS || physical >= 1 << 46 {
        return Err(DecodeError::Malformed("a batch of timestamps"));
    }
    Ok(Timestamp::new(physical, logical))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_timestamps_is_as_long_as_asked_for() {
        let response = |count, logical| pdpb::TsoResponse {
            count,
            timestamp: Some(pdpb::Timestamp { physical: 5, logical, suffix_bits: 0 }),
            ..Default::default()
        };
        assert_eq!(decode_timestamps(response(3, 9), 3), Ok(Timestamp::new(5, 9)));
        assert!(decode_timestamps(response(2, 9), 3).is_err());
        assert!(decode_timestamps(response(3, -1), 3).is_err());
        assert!(decode_timestamps(response(3, 1 << 18), 3).is_err());
    }
}
