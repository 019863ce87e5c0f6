//! Replica checker: gives a region the desired number of peers on healthy stores.
//!
//! In the order of the rules:
//!
//! | state of the region | plan |
//! |---|---|
//! | a learner is down, or an orphan learner's store is silent | remove it |
//! | an orphan learner, and too few voters | promote it when it has caught up |
//! | an orphan learner, and a voter to replace | swap them |
//! | an orphan learner otherwise | remove it |
//! | too many voters | remove the least useful one |
//! | too few voters, and a store that can accept a peer | add a voter there |
//! | a voter is unhealthy or misplaced, and another store can accept a peer | replace it |
//! | a voter lost its log, and there is no other store | remove it, to add a new one there |
//! | a voter is misplaced, and a learner is on the store that it needs | swap them |
//! | fewer learners than the rules demand | add one, or move a voter off the store that it needs |
//!
//! An orphan learner is one that no rule demands: the rest of an unfinished operator, for example
//! after a restart of the scheduler. These rules continue from there, unless that would cost
//! [isolation](crate::isolation).
//!
//! A voter that is down stays while there is no store for another: three voters with one down
//! tolerate as much as two voters, and the one that is down may come back.

use std::cmp::Reverse;

use kiva_base::{Peer, PeerRole};

use crate::cluster::{ClusterView, PeerHealth, StoreHealth};
use crate::operator::{OperatorPlan, keeps_majority};
use crate::regions::RegionHeartbeat;
use crate::store::StoreState;

/// Returns the plan to repair the peers of a region; `None` if nothing is to be done or possible.
pub fn replicas(report: &RegionHeartbeat, cluster: &ClusterView) -> Option<OperatorPlan> {
    let leader = report.leader?;
    let condition = cluster.stores.get(&leader.store)?;
    // A replaced store is not monitored any more, and may still lead.
    let is_leader_up =
        condition.health == StoreHealth::Up || condition.state == StoreState::Replaced;
    // A plan needs current facts and a leader that executes it, and no change can begin during a
    // joint one.
    if !report.is_reported() || report.is_joint || !is_leader_up {
        return None;
    }
    let region = &report.region;
    let (voters, learners): (Vec<Peer>, Vec<Peer>) =
        region.peers.iter().partition(|peer| peer.role == PeerRole::Voter);
    let desired = cluster.desired_peers(region);
    let misplaced = cluster.misplaced_peers(region, PeerRole::Voter);
    let health = |peer: &Peer| match cluster.peer_health(report, peer) {
        PeerHealth::Healthy if misplaced.contains(&peer.id) => PeerHealth::Misplaced,
        health => health,
    };

    // A learner has no vote, so its removal costs nothing, and one that is needed is added anew.
    if let Some(lost) = learners.iter().find(|peer| health(peer) != PeerHealth::Healthy) {
        return Some(OperatorPlan::RemovePeer(*lost));
    }
    let worst = voters
        .iter()
        .filter(|peer| health(peer) != PeerHealth::Healthy)
        .min_by_key(|p| replacement_order(health(p)));
    let orphans = cluster.misplaced_peers(region, PeerRole::Learner);
    if let Some(&learner) = learners.iter().find(|peer| orphans.contains(&peer.id)) {
        let has_caught_up = !report.is_pending(learner.id);
        let plan = if voters.len() < desired.voters {
            Some(OperatorPlan::Promote(learner))
        } else {
            worst.map(|&old| OperatorPlan::SwapLearner { new: learner, old })
        };
        // On a silent store it would never catch up, and hold up the repair.
        let plan = plan.filter(|_| cluster.is_connected(learner.store));
        return match plan.filter(|plan| plan.keeps_isolation(report, cluster)) {
            Some(plan) => has_caught_up.then_some(plan),
            None => Some(OperatorPlan::RemovePeer(learner)),
        };
    }
    if voters.len() > desired.voters {
        let is_dispensable = |peer: &&Peer| {
            keeps_majority(report, cluster, peer, None)
                && OperatorPlan::RemovePeer(**peer).keeps_isolation(report, cluster)
        };
        let order =
            |peer: &&Peer| removal_order(report, cluster, peer, replacement_order(health(peer)));
        let extra = voters.iter().filter(is_dispensable).min_by_key(order)?;
        return Some(OperatorPlan::RemovePeer(*extra));
    }
    if voters.len() < desired.voters
        && let Some(store) = cluster.select_store(report, None, PeerRole::Voter)
    {
        return Some(OperatorPlan::AddPeer(store));
    }
    if let Some(old) = worst {
        if let Some(store) = cluster.select_store(report, Some(old), PeerRole::Voter) {
            return Some(OperatorPlan::ReplacePeer { old: *old, store });
        }
        let can_return =
            cluster.stores.get(&old.store).is_some_and(|store| store.can_accept_peer());
        // It must not vote again, and a store has only one peer of a region. So it has to go before
        // a new one can come.
        let blocks_new_peer = health(old) == PeerHealth::LostLog && can_return;
        if blocks_new_peer && keeps_majority(report, cluster, old, None) {
            return Some(OperatorPlan::RemovePeer(*old));
        }
        let can_vote = |learner: &&Peer| {
            health(old) == PeerHealth::Misplaced
                && cluster.is_reliable(report, learner)
                && cluster.rules_allow(region, Some(old), PeerRole::Voter, learner.store)
        };
        if let Some(&new) = learners.iter().find(can_vote) {
            return Some(OperatorPlan::SwapLearner { new, old: *old });
        }
    }
    (learners.len() < desired.learners).then(|| add_learner(report, &voters, cluster))?
}

/// Returns the plan that adds a learner, or else one that frees a store for it.
fn add_learner(
    report: &RegionHeartbeat,
    voters: &[Peer],
    cluster: &ClusterView,
) -> Option<OperatorPlan> {
    if let Some(store) = cluster.select_store(report, None, PeerRole::Learner) {
        return Some(OperatorPlan::AddLearner(store));
    }
    let is_in_the_way = |voter: &&Peer| {
        cluster.stores.get(&voter.store).is_some_and(|store| store.can_accept_peer())
            && cluster.rules_allow(&report.region, None, PeerRole::Learner, voter.store)
    };
    voters.iter().filter(is_in_the_way).find_map(|old| {
        let store = cluster.select_store(report, Some(old), PeerRole::Voter)?;
        let plan = OperatorPlan::ReplacePeer { old: *old, store };
        plan.keeps_isolation(report, cluster).then_some(plan)
    })
}

/// Order in which unhealthy peers are replaced.
fn replacement_order(health: PeerHealth) -> u8 {
    match health {
        PeerHealth::LostLog => 0,
        PeerHealth::Down => 1,
        PeerHealth::Offline => 2,
        PeerHealth::Misplaced => 3,
        PeerHealth::Healthy => 4,
    }
}

/// Order in which surplus voters are removed: unhealthy peers first, then those that are unreliable
/// now, then the ones closest to other peers, then followers, then those on the store with the most
/// peers.
fn removal_order(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    peer: &Peer,
    rank: u8,
) -> impl Ord + use<> {
    let leads = report.leader.is_some_and(|leader| leader.id == peer.id);
    let peer_count = cluster.stores.get(&peer.store).map_or(0, |store| store.peers);
    let shared = cluster.shared_locations(&report.region, peer, peer.store);
    let is_reliable = cluster.is_reliable(report, peer);
    (rank, is_reliable, Reverse(shared), leads, Reverse(peer_count), peer.id)
}

#[cfg(test)]
mod tests;
