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

use kiva_base::{Peer, PeerId, PeerRole};

use crate::candidate::LeaderMove;
use crate::cluster::ClusterView;
use crate::limits::LEADER_TOLERANCE_MIN;
use crate::operator::OperatorPlan;
use crate::regions::RegionHeartbeat;

/// Returns a transfer to a better leader; `None` if there is none.
pub fn leaders(report: &RegionHeartbeat, cluster: &ClusterView) -> Option<OperatorPlan> {
    let (to, reason) = successor(report, cluster, None)?;
    let transfer = OperatorPlan::TransferLeader(to);
    let from = cluster.stores.get(&report.leader?.store)?;
    let target = cluster.stores.get(&to.store)?;
    match reason {
        LeaderMove::Eviction => return Some(transfer),
        _ if !cluster.region_labels.allow_balancing(&report.region.range) => return None,
        LeaderMove::Preference => return Some(transfer),
        LeaderMove::Balance if from.leads_all() => return None,
        LeaderMove::Balance => {}
    }
    // A difference of 5 % counts as even, because a transfer is not free.
    let most = from.weighted_leaders();
    let is_uneven = most > target.weighted_leaders() + LEADER_TOLERANCE_MIN.max(most / 20);
    // With a small weight, one leader is more than that, and would come back.
    let is_uneven = is_uneven
        && from.weigh_leaders(from.leaders.saturating_sub(1))
            >= target.weigh_leaders(target.leaders + 1);
    (is_uneven && !cluster.is_hot(report)).then_some(transfer)
}

/// Returns the successor of a leader that has to leave its store, whatever that does to the
/// balance. `leaving` is a peer that is being removed.
pub fn eviction(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    leaving: Option<PeerId>,
) -> Option<Peer> {
    let (to, reason) = successor(report, cluster, leaving)?;
    (reason == LeaderMove::Eviction).then_some(to)
}

/// Returns the best follower that may take over.
fn successor(
    report: &RegionHeartbeat,
    cluster: &ClusterView,
    leaving: Option<PeerId>,
) -> Option<(Peer, LeaderMove)> {
    let leader = report.leader.filter(|_| report.is_reported() && !report.is_joint)?;
    let leader = cluster.candidate(report, leader.store)?;
    let ranked = |peer: Peer| {
        let candidate = cluster.candidate(report, peer.store)?;
        let rank = (candidate.rank(), cluster.stores[&peer.store].weighted_leaders(), peer.store);
        Some((rank, (peer, candidate.may_replace(&leader)?)))
    };
    let voters =
        report.followers().filter(|peer| peer.role == PeerRole::Voter && Some(peer.id) != leaving);
    voters.filter_map(ranked).min_by(|one, other| one.0.cmp(&other.0)).map(|(_, best)| best)
}

#[cfg(test)]
mod tests;
