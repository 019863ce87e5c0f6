//! Moves replicas apart that share a failure domain.
//!
//! New peers are placed apart from the start. This checker handles regions that were placed
//! earlier: before another zone existed, or before location labels were configured.

use kiva_base::StoreId;

use crate::cluster::ClusterView;
use crate::operator::OperatorPlan;
use crate::regions::RegionHeartbeat;

/// Returns a replacement that places the peers further apart. `None` if there is none, or if the
/// region needs another repair first.
pub fn locations(report: &RegionHeartbeat, cluster: &ClusterView) -> Option<OperatorPlan> {
    let region = &report.region;
    // Checked first, because this function runs for every heartbeat.
    let locations = cluster.locations_for(region);
    if locations.has_no_levels() || !cluster.region_labels.allow_balancing(&region.range) {
        return None;
    }
    if !cluster.has_desired_peers(region) || !cluster.is_region_healthy(report) {
        return None;
    }
    let moves = region.peers.iter().filter_map(|old| {
        let now = cluster.shared_locations(region, old, old.store);
        // Most peers are alone in their zone, or would be no more so in another one. Then there is
        // no need to look at every store.
        let is_emptier = |it: &StoreId| cluster.shared_locations(region, old, *it)[0] < now[0];
        let has_emptier_zone =
            || locations.outer_domains().is_none_or(|zones| zones.iter().any(is_emptier));
        if now[0] == 0 || now[1..].iter().all(|count| *count == 0) && !has_emptier_zone() {
            return None;
        }
        let store = cluster.select_store(report, Some(old), old.role)?;
        let then = cluster.shared_locations(region, old, store);
        let plan = OperatorPlan::ReplacePeer { old: *old, store };
        (then < now && plan.keeps_isolation(report, cluster)).then_some((then, now, old, plan))
    });
    // The peer with the worst location moves first, to the best location.
    let best = moves.min_by(|one, other| {
        let by_gain = other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0));
        by_gain.then_with(|| one.2.id.cmp(&other.2.id))
    });
    best.map(|(.., plan)| plan)
}

#[cfg(test)]
mod tests;
