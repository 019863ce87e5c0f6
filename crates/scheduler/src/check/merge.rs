//! Merges small regions with their neighbours.
//!
//! Every region costs memory on each of its stores, however little data it holds. A region that has
//! been small and idle for an hour is merged with a neighbour. Both regions must have their peers
//! on the same stores, so the peers of the small region are moved first, one at a time, each within
//! its location and rule. The neighbour that needs fewer moves is chosen, or else the smaller one.
//!
//! Regions are not merged if the cluster has few of them, because they spread the load at no cost;
//! if they are busy; or across boundaries that the cluster was created with
//! ([`ApiVersion::fences`](kiva_base::api::ApiVersion::fences)) or that placement rules define;
//! or if a [label](crate::region_labels) denies it.

use std::iter::once;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::{Peer, Region, RegionId, StoreId};

use crate::cluster::ClusterView;
use crate::flaw::SchedulerFlaw;
use crate::limits::{MERGE_KEYS_PER_S_MAX, MERGE_REGIONS_MIN, MERGED_BYTES_MAX, MERGED_KEYS_MAX};
use crate::operator::OperatorPlan;
use crate::regions::{RegionHeartbeat, RegionMap};

/// Returns true if a region is small and idle enough to be merged.
pub fn is_small(report: &RegionHeartbeat) -> bool {
    report.size_bytes <= MERGED_BYTES_MAX / 8
        && report.keys <= MERGED_KEYS_MAX / 8
        && report.load.keys() <= MERGE_KEYS_PER_S_MAX
}

/// Returns the merge with a neighbour, or the next peer move that prepares it. `None` if the region
/// should stay. `is_merging` tells if a region is being merged or prepared for that.
pub fn merge(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    regions: &RegionMap,
    is_merging: impl Fn(RegionId) -> bool,
) -> Option<OperatorPlan> {
    let can_merge = |report: &RegionHeartbeat| {
        cluster.is_region_healthy(report) && cluster.region_labels.allow_merge(&report.region.range)
    };
    if regions.len() <= MERGE_REGIONS_MIN || !can_merge(report) {
        return None;
    }
    let range = &report.region.range;
    let fences = cluster.api_version.required_split_keys();
    let is_fence =
        |key: &Bytes| key.is_empty() || fences.contains(key) || cluster.rules.has_boundary_at(key);
    let left = Some(range.start()).filter(|key| !is_fence(key));
    let left = left.and_then(|key| regions.previous(key));
    let right = Some(range.end()).filter(|key| !is_fence(key));
    let right = right.and_then(|key| regions.by_key(key));
    let fits = |other: &&Arc<RegionHeartbeat>| {
        can_merge(other)
            && other.region.range.merge(range).is_some()
            && report.size_bytes + other.size_bytes <= MERGED_BYTES_MAX
            && report.keys + other.keys <= MERGED_KEYS_MAX
    };
    let neighbours = || left.into_iter().chain(right);
    let ways = neighbours()
        .filter(fits)
        .filter_map(|target| Some((moves_to(&report.region, &target.region, cluster)?, target)));
    let (moves, target) = ways.min_by_key(|(moves, target)| (moves.len(), target.size_bytes))?;
    let Some(&(old, store)) = moves.first() else {
        return Some(OperatorPlan::Merge(target.region.id));
    };
    // A neighbour may be on its way to the stores of this region, or about to leave its own.
    let is_in_vain = neighbours().any(|other| is_merging(other.region.id));
    (!is_in_vain).then_some(OperatorPlan::ReplacePeer { old, store })
}

/// Returns the moves that take the peers of `source` to the stores of `target`. `None` unless all
/// are possible: a part of them would only disturb the balance.
fn moves_to(
    source: &Region,
    target: &Region,
    cluster: &ClusterView,
) -> Option<Vec<(Peer, StoreId)>> {
    let mut region = source.clone();
    let mut moves = Vec::new();
    while !region.has_same_placement(target) {
        let (old, store) = next_move(&region, target, cluster)?;
        region.peers.iter_mut().find(|peer| peer.id == old.id)?.store = store;
        moves.push((old, store));
    }
    Some(moves)
}

/// Returns a peer that `target` lacks, and an equal place for it where `target` has one. The two
/// that are closest to each other come first, which leaves each other location to its own peer.
fn next_move(region: &Region, target: &Region, cluster: &ClusterView) -> Option<(Peer, StoreId)> {
    let is_on = |region: &Region, peer: &Peer| {
        region.peer_on(peer.store).is_some_and(|there| there.role == peer.role)
    };
    let can_accept = |peer: &&Peer| {
        region.peer_on(peer.store).is_none()
            && cluster.stores.get(&peer.store).is_some_and(|store| store.can_accept_peer())
    };
    let mut pairs = region.peers.iter().filter(|old| !is_on(target, old)).flat_map(|old| {
        let missing = target.peers.iter().filter(can_accept);
        missing.filter(|new| new.role == old.role).map(|new| (*old, new.store))
    });
    if cluster.flaws.has(SchedulerFlaw::MergeIgnoresIsolation) {
        return pairs.next();
    }
    let locations = cluster.locations_for(region);
    pairs
        .filter(|(old, store)| cluster.equal_places(region, old)(*store))
        .max_by_key(|(old, store)| locations.shared_by(*store, once(old.store)))
}

#[cfg(test)]
mod tests;
