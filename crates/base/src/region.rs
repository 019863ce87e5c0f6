//! Regions: their key ranges, peers and epochs.

use crate::id::{PeerId, RegionId, StoreId};
use crate::key::KeyRange;

/// Epoch of a region: counters for changes of its peers (`conf_ver`) and of its range (`version`).
///
/// Both only grow. Two descriptions of a region with equal epochs are equal.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Epoch {
    /// Incremented by every change of peers.
    pub conf_ver: u64,
    /// Incremented by every split and merge.
    pub version: u64,
}

impl Epoch {
    /// Epoch of a new region.
    pub const FIRST: Self = Self { conf_ver: 1, version: 1 };

    /// True if either counter is behind `other`'s.
    pub fn is_stale_against(self, other: Self) -> bool {
        self.conf_ver < other.conf_ver || self.version < other.version
    }
}

/// Role of a peer in quorums.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum PeerRole {
    /// Counts in quorums.
    #[default]
    Voter,
    /// Receives the log and does not count in quorums.
    Learner,
}

/// One replica of a region.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Peer {
    /// Id of the peer, never reused after the replica is removed.
    pub id: PeerId,
    /// The store of the replica.
    pub store: StoreId,
    /// Role in quorums.
    pub role: PeerRole,
}

/// A half-open range of stored keys and the peers that replicate it.
///
/// Invariants: the range is not empty; no two peers share a store or an id.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Region {
    /// Id of the region.
    pub id: RegionId,
    /// Range of stored keys.
    pub range: KeyRange,
    /// Changes with `range` and `peers`.
    pub epoch: Epoch,
    /// Replicas of the region.
    pub peers: Vec<Peer>,
}

impl Region {
    /// True if the range includes this stored key.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.range.contains(key)
    }

    /// The replica on `store`, if any.
    pub fn peer_on(&self, store: StoreId) -> Option<Peer> {
        self.peers.iter().copied().find(|peer| peer.store == store)
    }

    /// True if both regions have their peers on the same stores, in the same roles. Only then can
    /// they be merged, because no data moves.
    pub fn has_same_placement(&self, other: &Self) -> bool {
        let is_there =
            |peer: &Peer| other.peer_on(peer.store).is_some_and(|there| there.role == peer.role);
        self.peers.len() == other.peers.len() && self.peers.iter().all(is_there)
    }
}

/// Load of a region per second.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RegionLoad {
    /// Number of keys read; a scan counts as one.
    pub keys_read: u64,
    /// Bytes that reads have returned, averaged over half a minute.
    pub bytes_read: u64,
    /// Number of keys written.
    pub keys_written: u64,
    /// Bytes of keys and values written.
    pub bytes_written: u64,
}

impl RegionLoad {
    /// Number of keys read or written.
    pub fn keys(&self) -> u64 {
        self.keys_read.saturating_add(self.keys_written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers 3B-epoch-stale.
    #[test]
    fn an_epoch_is_stale_when_either_part_is_behind() {
        let now = Epoch { conf_ver: 2, version: 5 };
        assert!(Epoch { conf_ver: 1, version: 9 }.is_stale_against(now));
        assert!(Epoch { conf_ver: 9, version: 4 }.is_stale_against(now));
        assert!(!now.is_stale_against(now));
    }
}
