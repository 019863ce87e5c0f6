//! Region split: a deterministic transition from one region record to several.
//!
//! ```text
//!   region 1, version 5, peers 11 12 13   ├──────────────────── a to z ───────────────────┤
//!   entry: at g region 2 with 21 22 23, at p region 3 with 31 32 33
//!   version 7                             ├─ 1: a to g ─┤─── 2: g to p ───┤── 3: p to z ──┤
//! ```
//!
//! A split reassigns keys without moving data. The first part keeps the region's id, log and
//! leader. The others are new groups with peers on the same stores; each starts with the existing
//! data, behind [`INITIAL_ENTRY`](crate::meta::INITIAL_ENTRY).
//!
//! 1. A split is requested by an administrator or the scheduler, or by a leader whose region is too
//!    large ([`check`]) or too busy.
//! 2. The leader gets ids from the scheduler and proposes the split (`peer::split`).
//! 3. Every replica applies it in one batch: the smaller range and the records of the new regions.
//! 4. The new ranges are in effect from then on ([`crate::region_ranges`]). Once the batch is
//!    durable, each new peer is created from its record as after a restart, and starts its log: a
//!    log implies that the data below it is durable.
//! 5. On the store that leads the old region the new peers campaign at once. Other stores buffer
//!    vote requests that arrive before the split is applied.
//!
//! **Leases.** A new region may have its leader on another store while the old leader still reads
//! under its lease. The old leader reads the range as applied there, and followers never apply an
//! entry before their leader (`peer::removal`): before a new region can have any leader, the old
//! one has applied the split or lost its lease.

pub mod check;

use bytes::Bytes;
use kiva_base::{Epoch, Peer, PeerId, Region, RegionError, RegionId};

use crate::merge::check_can_split_or_merge;
use crate::meta::RegionRecord;

/// Ids for a new region, with one peer for each peer of the old region, in the same order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewRegionIds {
    /// Id of the new region.
    pub region: RegionId,
    /// Ids of its peers.
    pub peers: Vec<PeerId>,
}

/// A split in the log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Split {
    /// Epoch of the region; with any other the split has no effect.
    pub epoch: Epoch,
    /// Start key and ids of each new region, in key order. At least one.
    pub pieces: Vec<(Bytes, NewRegionIds)>,
}

/// Returns the regions after the split in key order, the old one first, or the reason why the split
/// has no effect.
pub(crate) fn apply_split(
    record: &RegionRecord,
    split: &Split,
) -> Result<Vec<RegionRecord>, RegionError> {
    let refuse = |reason: String| Err(RegionError::Other(reason));
    let region = &record.region;
    let id = region.id;
    if split.epoch != region.epoch {
        return Err(RegionError::EpochNotMatch { current: vec![Region::clone(region)] });
    }
    check_can_split_or_merge(record)?;
    // The same version as after one split per new region.
    let version = region.epoch.version + split.pieces.len() as u64;
    let epoch = Epoch { version, ..region.epoch };
    let mut rest = region.range.clone();
    let mut pieces = Vec::with_capacity(split.pieces.len() + 1);
    let mut before = (id, region.peers.clone());
    for (start, new) in &split.pieces {
        if new.peers.len() != region.peers.len() {
            let new = new.peers.len();
            let old = region.peers.len();
            return refuse(format!("region {id} has {old} peers, but ids for {new}"));
        }
        let Some((left, right)) = rest.split_at(start) else {
            return refuse(format!(
                "region {id} cannot be split there: key outside of the region, or out of order"
            ));
        };
        let named = |(peer, id): (&Peer, &PeerId)| Peer { id: *id, ..*peer };
        let peers = region.peers.iter().zip(&new.peers).map(named).collect();
        let (id, peers) = std::mem::replace(&mut before, (new.region, peers));
        pieces.push(Region { id, range: left, epoch, peers });
        rest = right;
    }
    let (id, peers) = before;
    pieces.push(Region { id, range: rest, epoch, peers });
    let mut records: Vec<_> = pieces.into_iter().map(RegionRecord::new).collect();
    // The old group keeps its configuration.
    records[0].membership = record.membership.clone();
    Ok(records)
}

#[cfg(test)]
mod tests {
    use kiva_base::{KeyRange, PeerRole, StoreId};

    use super::*;

    fn peer(id: u64, store: u64, role: PeerRole) -> Peer {
        Peer { id: PeerId::new(id).unwrap(), store: StoreId::new(store).unwrap(), role }
    }

    fn record() -> RegionRecord {
        RegionRecord::new(Region {
            id: RegionId::new(1).unwrap(),
            range: KeyRange::new("b", "t").unwrap(),
            epoch: Epoch { conf_ver: 4, version: 5 },
            peers: vec![peer(11, 1, PeerRole::Voter), peer(12, 2, PeerRole::Learner)],
        })
    }

    fn new(region: u64, peers: &[u64]) -> NewRegionIds {
        let peers = peers.iter().map(|peer| PeerId::new(*peer).unwrap()).collect();
        NewRegionIds { region: RegionId::new(region).unwrap(), peers }
    }

    fn split_command(epoch: Epoch, pieces: &[(&'static str, NewRegionIds)]) -> Split {
        let pieces = pieces.iter().map(|(at, new)| (Bytes::from(*at), new.clone())).collect();
        Split { epoch, pieces }
    }

    #[test]
    fn new_regions_cover_the_old_range_on_the_same_stores() {
        let before = record();
        let split = split_command(
            before.region.epoch,
            &[("g", new(2, &[21, 22])), ("p", new(3, &[31, 32]))],
        );
        let pieces = apply_split(&before, &split).unwrap();
        let described: Vec<_> = pieces
            .iter()
            .map(|piece| {
                let Region { id, range, peers, .. } = &piece.region;
                let peers: Vec<_> = peers.iter().map(|it| (it.id.get(), it.store.get())).collect();
                (id.get(), range.start().clone(), range.end().clone(), peers)
            })
            .collect();
        assert_eq!(
            described,
            [
                (1, "b".into(), "g".into(), vec![(11, 1), (12, 2)]),
                (2, "g".into(), "p".into(), vec![(21, 1), (22, 2)]),
                (3, "p".into(), "t".into(), vec![(31, 1), (32, 2)]),
            ]
        );
        for piece in &pieces {
            assert_eq!(piece.region.epoch, Epoch { conf_ver: 4, version: 7 });
            assert_eq!(piece.region.peers[1].role, PeerRole::Learner);
            assert_eq!(piece, &RegionRecord::new(piece.region.clone()));
        }
        // Covers 3B-split-epoch-apply: a second split at the same epoch is refused.
        let again = apply_split(&pieces[0], &split).unwrap_err();
        assert!(matches!(again, RegionError::EpochNotMatch { .. }), "{again}");
    }

    /// Covers 3B-split-key-invalid and 3B-split-peer-count.
    #[test]
    fn split_keys_outside_the_region_and_missing_ids_are_refused() {
        let before = record();
        let epoch = before.region.epoch;
        let refused = |pieces: &[(&'static str, NewRegionIds)]| {
            apply_split(&before, &split_command(epoch, pieces)).unwrap_err().to_string()
        };
        for at in ["", "a", "b", "t", "z"] {
            let error = refused(&[(at, new(2, &[21, 22]))]);
            assert!(error.contains("cannot be split there"), "{at}: {error}");
        }
        let error = refused(&[("p", new(2, &[21, 22])), ("g", new(3, &[31, 32]))]);
        assert!(error.contains("out of order"), "{error}");
        let error = refused(&[("g", new(2, &[21]))]);
        assert!(error.contains("has 2 peers, but ids for 1"), "{error}");
        for epoch in [Epoch { version: 4, ..epoch }, Epoch { conf_ver: 5, ..epoch }] {
            let error = apply_split(&before, &split_command(epoch, &[("g", new(2, &[21, 22]))]))
                .unwrap_err();
            assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
        }
    }
}
