//! Initial regions of a new cluster.
//!
//! A cluster is bootstrapped with one region of all keys. The store that has it splits it at once,
//! on its own disk, before it serves. The new regions have a newer epoch, so they replace the first
//! one in the scheduler with their first heartbeats.
//!
//! ```text
//!   1, 1ttl    ├──────────────── raw and transactional keys ───────────────┤ eight 0xff… ├
//!   2          ├── m ──┤ raw keyspace 0 ├── r, t ──┤ transactional keyspace 0 ├── x ──────┤
//! ```
//!
//! Under API version 2 each kind of data of the default keyspace has regions of its own, as clients
//! of keyspaces expect. They can be split, moved and dropped independently.
//!
//! Under every version **the last region holds no user keys**. The raw scan of `tikv-client` 0.4
//! continues at the end key of the region that it has just read, unless that key has reached the
//! end of its range. The end key of the last region is empty and sorts before every key, so there
//! the scan would start over at the first key, and return rows again until its limit is reached.

use bytes::Bytes;
use kiva_base::{Epoch, KeyRange, Peer, PeerId, Region, RegionId};

/// True for the region of all keys that was never split.
pub(crate) fn is_unsplit(region: &Region) -> bool {
    region.range == KeyRange::ALL && region.epoch == Epoch::FIRST
}

/// Splits a region at `boundaries`, and returns the parts in key order. The first one keeps its
/// ids, the others take `new_ids`, one pair for each boundary.
pub(crate) fn split(
    whole: &Region,
    boundaries: &[Bytes],
    new_ids: impl IntoIterator<Item = (RegionId, PeerId)>,
) -> Vec<Region> {
    // Every split raises the version by one.
    let version = whole.epoch.version + boundaries.len() as u64;
    let epoch = Epoch { version, ..whole.epoch };
    let mut rest = whole.range.clone();
    let mut ranges = Vec::with_capacity(boundaries.len() + 1);
    for boundary in boundaries {
        let (before, after) =
            rest.split_at(boundary).expect("boundaries ascend and lie inside the region");
        ranges.push(before);
        rest = after;
    }
    ranges.push(rest);
    let first_ids = (whole.id, None);
    let ids =
        std::iter::once(first_ids).chain(new_ids.into_iter().map(|(id, peer)| (id, Some(peer))));
    ranges
        .into_iter()
        .zip(ids)
        .map(|(range, (id, new_peer))| {
            let with_new_id = |peer: &Peer| Peer { id: new_peer.unwrap_or(peer.id), ..*peer };
            Region { id, range, epoch, peers: whole.peers.iter().map(with_new_id).collect() }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use kiva_base::{EncodedKey, Key, PeerRole, StoreId};
    use kiva_kv::ApiVersion;

    use super::*;

    fn initial_regions(api: ApiVersion) -> Vec<Region> {
        let id = |n| (RegionId::new(n).unwrap(), PeerId::new(n + 1).unwrap());
        let (region, peer) = id(2);
        let peer = Peer { id: peer, store: StoreId::new(1).unwrap(), role: PeerRole::Voter };
        let range = KeyRange::ALL;
        let whole = Region { id: region, range, epoch: Epoch::FIRST, peers: vec![peer] };
        assert!(is_unsplit(&whole));
        let boundaries = api.required_split_keys();
        let regions =
            split(&whole, &boundaries, (0..boundaries.len() as u64).map(|n| id(10 + 2 * n)));
        assert_eq!(regions.len(), boundaries.len() + 1);
        regions
    }

    #[test]
    fn the_regions_cover_all_keys_without_overlap() {
        for api in [ApiVersion::V1, ApiVersion::V1Ttl, ApiVersion::V2] {
            let regions = initial_regions(api);
            assert!(regions[0].range.start().is_empty());
            assert!(regions[regions.len() - 1].range.end().is_empty());
            for pair in regions.windows(2) {
                assert_eq!(pair[0].range.end(), pair[1].range.start());
                assert_ne!(pair[0].id, pair[1].id);
                assert_ne!(pair[0].peers[0].id, pair[1].peers[0].id);
            }
            assert!(regions.iter().all(|region| !region.range.is_empty() && !is_unsplit(region)));
        }
    }

    #[test]
    fn every_boundary_decodes_as_transactional_clients_decode_it() {
        for api in [ApiVersion::V1, ApiVersion::V2] {
            assert!(
                api.required_split_keys()
                    .into_iter()
                    .all(|boundary| EncodedKey(boundary).decode().is_ok())
            );
        }
    }

    #[test]
    fn a_keyspace_has_regions_of_its_own() {
        let regions = initial_regions(ApiVersion::V2);
        let holder = |key: &'static [u8]| {
            let stored = Key::from(key).encode();
            regions.iter().position(|region| region.contains(stored.as_bytes()))
        };
        assert_eq!(holder(b"m"), Some(0));
        assert_eq!((holder(b"r\0\0\0"), holder(b"r\0\0\0\xff\xff")), (Some(1), Some(1)));
        assert_eq!(holder(b"t"), Some(2));
        assert_eq!((holder(b"x\0\0\0"), holder(b"x\0\0\0\xff\xff")), (Some(3), Some(3)));
        assert_eq!(holder(b"x\0\0\x01"), Some(4));
    }
}
