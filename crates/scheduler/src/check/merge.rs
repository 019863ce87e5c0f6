//! Merges small regions with their neighbours.
//!
//! Every region costs memory on each of its stores, however little data it holds. A region that has
//! been small and idle for an hour is merged with the smaller of its neighbours. Both regions must
//! have their peers on the same stores, so the peers of the small region are moved first, one at a
//! time.
//!
//! Regions are not merged if the cluster has few of them, because they spread the load at no cost;
//! if they are busy; or across boundaries that the cluster was created with
//! ([`ApiVersion::fences`](kiva_base::api::ApiVersion::fences)) or that placement rules define;
//! or if a [label](crate::region_labels) denies it.

use std::sync::Arc;

use bytes::Bytes;

use crate::cluster::ClusterView;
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
/// should stay.
pub fn merge(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    regions: &RegionMap,
) -> Option<OperatorPlan> {
    let can_merge = |report: &RegionHeartbeat| {
        cluster.is_region_healthy(report) && cluster.region_labels.allow_merge(&report.region.range)
    };
    if regions.len() <= MERGE_REGIONS_MIN || !can_merge(report) {
        return None;
    }
    let (range, fences) = (&report.region.range, cluster.api_version.required_split_keys());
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
    let target = left.into_iter().chain(right).filter(fits).min_by_key(|it| it.size_bytes)?;
    if report.region.has_same_placement(&target.region) {
        return Some(OperatorPlan::Merge(target.region.id));
    }
    let lacks = |store| report.region.peer_on(store).is_none();
    let missing = target.region.peers.iter().map(|peer| peer.store).find(|store| lacks(*store))?;
    let is_extra = |store| target.region.peer_on(store).is_none();
    let old = *report.region.peers.iter().find(|peer| is_extra(peer.store))?;
    let can_accept = cluster.stores.get(&missing).is_some_and(|store| store.can_accept_peer());
    can_accept.then_some(OperatorPlan::ReplacePeer { old, store: missing })
}

#[cfg(test)]
mod tests;
