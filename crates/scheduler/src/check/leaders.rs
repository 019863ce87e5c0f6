//! Leader balancing: spreads leaders evenly over the stores that can serve them well.
//!
//! The leader handles all requests of a region. A store with a slow disk or an overloaded engine
//! therefore transfers its leaders for as long as that lasts, and so does one that is about to
//! refuse writes for lack of space. A store that leads clearly more regions than another one
//! transfers some of them, for example after a restart, a failure, or when a store joins.
//!
//! Administrators can exclude a store from leadership or make it lead as much as possible, and
//! placement rules can restrict the stores that may lead. Among the others, `leader-zones` come
//! before the balance. Leaders of hot regions are placed by load
//! balancing instead.

use kiva_base::PeerRole;

use crate::cluster::ClusterView;
use crate::limits::LEADER_TOLERANCE_MIN;
use crate::operator::OperatorPlan;
use crate::regions::RegionHeartbeat;

/// Returns a transfer to a better leader; `None` if there is none.
pub fn leaders(report: &RegionHeartbeat, cluster: &ClusterView) -> Option<OperatorPlan> {
    let leader = report.leader.filter(|_| report.is_reported() && !report.is_joint)?;
    let from = cluster.stores.get(&leader.store)?;
    let others = report.region.peers.iter().filter(|peer| {
        peer.id != leader.id
            && peer.role == PeerRole::Voter
            && cluster.is_reliable(report, peer)
            && cluster.rules_allow_leader(&report.region, peer.store)
    });
    let candidates = others.filter_map(|peer| {
        let store = cluster.stores.get(&peer.store).filter(|store| store.can_lead())?;
        let rank = cluster.zone_rank(peer.store);
        Some(((store.free_space(), !store.leads_all(), rank, store.weighted_leaders()), peer))
    });
    let ((space, is_shared, rank, fewest), to) =
        candidates.min_by_key(|(merits, peer)| (*merits, peer.store))?;
    // Among stores that are all short of space, leaders are balanced as usual.
    let must_move = must_evict_leader(report, cluster) || space < from.free_space();
    if !must_move && space > from.free_space() {
        return None;
    }
    if !must_move && !cluster.region_labels.allow_balancing(&report.region.range) {
        return None;
    }
    if must_move || from.leads_all() || !is_shared {
        return (must_move || !from.leads_all()).then_some(OperatorPlan::TransferLeader(*to));
    }
    let own_rank = cluster.zone_rank(leader.store);
    if rank != own_rank {
        return (rank < own_rank).then_some(OperatorPlan::TransferLeader(*to));
    }
    // A difference of 5 % counts as even, because a transfer is not free.
    let most = from.weighted_leaders();
    let is_uneven = most > fewest + LEADER_TOLERANCE_MIN.max(most / 20);
    // With a small weight, one leader is more than that, and would come back.
    let target = cluster.stores.get(&to.store)?;
    let is_uneven = is_uneven
        && from.weigh_leaders(from.leaders.saturating_sub(1))
            >= target.weigh_leaders(target.leaders + 1);
    (is_uneven && !cluster.is_hot(report)).then_some(OperatorPlan::TransferLeader(*to))
}

/// Returns true if the leader should leave its store, whatever that does to the balance.
pub fn is_leader_unwanted(report: &RegionHeartbeat, cluster: &ClusterView) -> bool {
    let store = report.leader.and_then(|leader| cluster.stores.get(&leader.store));
    store.is_some_and(|store| store.sheds_leaders()) || must_evict_leader(report, cluster)
}

/// Returns true if any store that can lead is better than the leader's.
fn must_evict_leader(report: &RegionHeartbeat, cluster: &ClusterView) -> bool {
    report.leader.is_some_and(|leader| {
        let store = cluster.stores.get(&leader.store);
        store.is_some_and(|it| it.is_overloaded() || it.leader_weight == 0)
            || !cluster.rules_allow_leader(&report.region, leader.store)
    })
}

#[cfg(test)]
mod tests;
