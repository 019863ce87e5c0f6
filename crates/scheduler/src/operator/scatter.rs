//! Scatters a group of regions over the stores.
//!
//! Only the distribution of the group counts, not the other regions of the stores: scattering
//! usually prepares for heavy load on these regions. The regions are placed one after the other.
//! Each one moves at most one peer, to the store with the fewest peers of the group so far, and its
//! leader goes to the store with the fewest leaders of the group.
//!
//! TiDB sends one request for each region of a table, so a group outlasts its requests.

use std::collections::{BTreeMap, VecDeque};

use kiva_base::{Moment, Peer, PeerRole, StoreId};

use super::OperatorPlan;
use crate::cluster::ClusterView;
use crate::limits::{SCATTER_GROUP_CHARS_MAX, SCATTER_GROUP_TTL, SCATTER_GROUPS_MAX};
use crate::regions::RegionHeartbeat;

/// Planners of the recent groups with their names and last uses, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct ScatterGroups(VecDeque<(String, Moment, ScatterPlanner)>);

impl ScatterGroups {
    /// Removes the planner of a group, or creates one.
    pub(crate) fn take(&mut self, group: &str, now: Moment) -> ScatterPlanner {
        self.0.retain(|(_, used, _)| now.since(*used) < SCATTER_GROUP_TTL);
        let group = shortened(group);
        let position = self.0.iter().position(|(name, ..)| *name == group);
        position.and_then(|at| self.0.remove(at)).map(|(.., planner)| planner).unwrap_or_default()
    }

    /// Keeps a planner for the next request of its group.
    pub(crate) fn put(&mut self, group: &str, planner: ScatterPlanner, now: Moment) {
        if self.0.len() == SCATTER_GROUPS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((shortened(group), now, planner));
    }
}

fn shortened(group: &str) -> String {
    group.chars().take(SCATTER_GROUP_CHARS_MAX).collect()
}

/// Peers and leaders per store of the regions placed so far.
#[derive(Debug, Default)]
pub(crate) struct ScatterPlanner {
    peers: BTreeMap<StoreId, usize>,
    leaders: BTreeMap<StoreId, usize>,
}

impl ScatterPlanner {
    /// Plans the next region. `None` if no peer could lead it now.
    pub(crate) fn plan(
        &mut self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Option<OperatorPlan> {
        let region = &report.region;
        let moved = self.find_move(report, cluster);
        let removed = moved.map(|(old, _)| old.id);
        let stays = |peer: &&Peer| {
            Some(peer.id) != removed
                && peer.role == PeerRole::Voter
                && cluster.is_reliable(report, peer)
        };
        let candidates = region.peers.iter().filter(stays).map(|peer| peer.store);
        let leads = |store: &StoreId| report.leader.is_some_and(|leader| leader.store == *store);
        let leader = candidates.chain(moved.map(|(_, store)| store)).min_by_key(|store| {
            let is_allowed = cluster.rules_allow_leader(region, *store);
            (!is_allowed, count(&self.leaders, *store), !leads(store), *store)
        })?;
        *self.leaders.entry(leader).or_default() += 1;
        let remaining = region.peers.iter().filter(|peer| Some(peer.id) != removed);
        for store in remaining.map(|peer| peer.store).chain(moved.map(|(_, store)| store)) {
            *self.peers.entry(store).or_default() += 1;
        }
        Some(OperatorPlan::Scatter { moved, leader })
    }

    /// Returns a peer to move and its new store.
    fn find_move(
        &self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Option<(Peer, StoreId)> {
        let region = &report.region;
        if !cluster.has_desired_peers(region) || !cluster.is_region_healthy(report) {
            return None;
        }
        let by_peers = |peer: &&Peer| (count(&self.peers, peer.store), peer.id);
        let old = region.peers.iter().max_by_key(by_peers)?;
        let free = cluster.replacement_stores(region, old);
        let (to, _) = free.min_by_key(|(id, store)| (count(&self.peers, *id), store.peers))?;
        (count(&self.peers, old.store) > count(&self.peers, to)).then_some((*old, to))
    }
}

fn count(counts: &BTreeMap<StoreId, usize>, store: StoreId) -> usize {
    counts.get(&store).copied().unwrap_or_default()
}
