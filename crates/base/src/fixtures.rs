//! Peers and regions from plain numbers, for tests and benchmarks. Invalid arguments panic.

use bytes::Bytes;

use crate::id::{PeerId, RegionId, StoreId};
use crate::key::KeyRange;
use crate::region::{Epoch, Peer, PeerRole, Region};

/// Returns a voter on a store.
pub fn voter(id: u64, store: u64) -> Peer {
    let id = PeerId::new(id).expect("ids are not zero");
    Peer { id, store: StoreId::new(store).expect("ids are not zero"), role: PeerRole::Voter }
}

/// Returns a region from `start` to `end`; an empty `end` is unbounded.
pub fn region<K: Into<Bytes>>(id: u64, start: K, end: K, epoch: Epoch, peers: Vec<Peer>) -> Region {
    let range = KeyRange::new(start, end).expect("the bounds are in order");
    Region { id: RegionId::new(id).expect("ids are not zero"), range, epoch, peers }
}
