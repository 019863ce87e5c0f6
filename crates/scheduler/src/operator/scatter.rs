//! Scatters a group of regions over the stores.
//!
//! Only the distribution of the group counts, not the other regions of the stores: scattering
//! usually prepares for heavy load on these regions. The regions are placed one after the other.
//! Their peers move to the stores with the fewest peers of the group so far for their share, and
//! each leader goes to the store with the fewest leaders of the group.
//!
//! TiDB sends one request for each region of a table, so a group outlasts its requests.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};

use kiva_base::{Moment, Peer, PeerRole, Region, StoreId};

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

/// Placement of one region of a group.
#[derive(Debug)]
pub(crate) struct ScatterTarget {
    /// Peers to replace one after the other, each with the store of its successor.
    pub(crate) moves: VecDeque<(Peer, StoreId)>,
    pub(crate) leader: StoreId,
}

impl ScatterPlanner {
    /// Plans the next region. `None` if no peer could lead it now.
    pub(crate) fn plan(
        &mut self,
        report: &RegionHeartbeat,
        cluster: &ClusterView,
    ) -> Option<ScatterTarget> {
        let mut region = report.region.clone();
        let mut moves = VecDeque::new();
        if cluster.has_desired_peers(&region) && cluster.is_region_healthy(report) {
            let mut crowded = region.peers.clone();
            crowded.sort_by_key(|peer| Reverse((self.crowding(peer.store, cluster), peer.id)));
            for old in crowded {
                let Some(to) = self.better_store(&region, &old, report.size_bytes, cluster) else {
                    continue;
                };
                region.peers.retain(|peer| peer.id != old.id);
                region.peers.push(Peer { store: to, ..old });
                moves.push_back((old, to));
            }
        }
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        let candidates = voters.filter(|peer| cluster.is_reliable(report, peer)).map(|it| it.store);
        let leads = |store: &StoreId| report.leader.is_some_and(|leader| leader.store == *store);
        let leader = candidates.min_by_key(|store| {
            let rank = cluster.candidate(report, *store).map(|it| it.rank());
            (rank, count(&self.leaders, *store), !leads(store), *store)
        })?;
        *self.leaders.entry(leader).or_default() += 1;
        for peer in &region.peers {
            *self.peers.entry(peer.store).or_default() += 1;
        }
        Some(ScatterTarget { moves, leader })
    }

    /// Returns the store with the fewest peers of the group, if that of `old` has more.
    fn better_store(
        &self,
        region: &Region,
        old: &Peer,
        bytes: u64,
        cluster: &ClusterView,
    ) -> Option<StoreId> {
        let free = cluster.replacement_stores(region, old, bytes);
        let (least, _, to) =
            free.map(|(id, it)| (self.crowding(id, cluster), it.peers, id)).min()?;
        (self.crowding(old.store, cluster) > least).then_some(to)
    }

    /// Returns the peers of the group that a store has with one more, divided by its share.
    fn crowding(&self, store: StoreId, cluster: &ClusterView) -> u64 {
        let condition = cluster.stores.get(&store);
        condition.map_or(u64::MAX, |it| it.weighted_with_next(count(&self.peers, store)))
    }
}

fn count(counts: &BTreeMap<StoreId, usize>, store: StoreId) -> usize {
    counts.get(&store).copied().unwrap_or_default()
}
