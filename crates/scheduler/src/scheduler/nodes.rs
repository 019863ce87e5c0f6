//! Judgement of nodes by their own reports, and by those of the leaders that they follow.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kiva_base::{KeyRange, Moment, Peer, PeerRole, RegionId, StoreId};
use kiva_raftstore::options::Options;

use super::Scheduler;
use crate::candidate::{Candidate, LeaderMove};
use crate::cluster::{ClusterView, FreeSpace};
use crate::config::Task;
use crate::limits::{PREFERRED_LEADER_DELAY, START_DOUBT_TIMEOUTS, STORE_SILENT};
use crate::node_history::NodeFailures;
use crate::node_report::NodeCondition;
use crate::regions::{PeerKind, RegionHeartbeat};
use crate::upgrade::ClusterNode;

/// Judge of the voters of regions, for the status and for the readiness of stores.
pub struct VoterCheck {
    cluster: ClusterView,
    /// Stores about whose next seconds the reports say nothing.
    in_doubt: BTreeSet<StoreId>,
}

impl VoterCheck {
    /// Returns true if the region cannot rely on the vote of this peer.
    pub fn is_behind(&self, report: &RegionHeartbeat, voter: &Peer) -> bool {
        self.in_doubt.contains(&voter.store) || !self.cluster.is_reliable(report, voter)
    }
}

impl Scheduler {
    /// Returns the nodes with replicas that are down or pending, and the entries that they lack.
    pub fn lags(&self) -> BTreeMap<ClusterNode, u64> {
        let mut sums = BTreeMap::<_, u64>::new();
        for (sender, condition) in self.node_conditions() {
            for (node, lag) in condition.report.lagging_nodes(sender) {
                let sum = sums.entry(node).or_default();
                *sum = sum.saturating_add(lag.entries);
            }
        }
        sums
    }

    /// Returns true if the reports about a node say nothing about its next seconds: it stops, or
    /// has only just disconnected or started.
    fn is_restarting(&self, node: ClusterNode) -> bool {
        let tick = Duration::from_millis(self.settings().tick_ms.into());
        let timeout = self.config().election_timeout.max(tick * Options::new(0).election_ticks);
        let state = self.shared.state();
        let now = self.shared.clock.now();
        let is_changing = |store| {
            state.nodes.uptime(store, now).is_some_and(|it| it < START_DOUBT_TIMEOUTS * timeout)
                || state.stores().get(&store).is_some_and(|it| it.has_just_disconnected(now))
        };
        state.nodes.is_stopping(node, now)
            || matches!(node, ClusterNode::Store(id) if is_changing(id))
    }

    /// Returns the judge of voters for this moment.
    pub fn voter_check(&self) -> VoterCheck {
        let cluster = self.cluster_view();
        let is_in_doubt = |id: &StoreId| {
            cluster.stores[id].is_silent || self.is_restarting(ClusterNode::Store(*id))
        };
        let in_doubt = cluster.stores.keys().copied().filter(is_in_doubt).collect();
        VoterCheck { cluster, in_doubt }
    }

    /// Returns true if a group cannot rely on the vote of this node.
    pub fn is_behind(&self, node: ClusterNode) -> bool {
        let ClusterNode::Store(store) = node else {
            return self.is_restarting(node) || self.lags().contains_key(&node);
        };
        if self.shared.unloaded().is_some() {
            return true;
        }
        let check = self.voter_check();
        let state = self.shared.state();
        let first = RegionId::new(1).expect("not zero");
        let kinds = [PeerKind::Pending, PeerKind::Follower, PeerKind::Leader].into_iter();
        let regions = kinds.flat_map(|kind| state.regions().on_store(store, kind, first));
        regions.filter(|report| report.region.peers.len() > 1).any(|report| {
            let voter = report.region.peer_on(store).filter(|it| it.role == PeerRole::Voter);
            voter.is_some_and(|it| check.is_behind(report, &it))
        })
    }

    /// Returns true if a starting node is in sync, and has the replicas that regions lack.
    pub fn has_caught_up(&self, node: ClusterNode) -> bool {
        let has_replicas = |id| self.shared.state().nodes.awaited_by.get(&id) == Some(&None);
        (matches!(node, ClusterNode::Member(_)) || has_replicas(node.id())) && !self.is_behind(node)
    }

    /// Looks for regions that wait for a voter on a starting store. Called periodically, on a
    /// thread that may take its time.
    pub fn review_starting_stores(&self) {
        let mut starting = self.of_reports(|it| it.is_starting);
        starting.retain(|node, is_starting| *is_starting && matches!(node, ClusterNode::Store(_)));
        for store in starting.keys().map(|node| node.id()) {
            let known = self.shared.state().nodes.awaited_by.get(&store).copied();
            if known == Some(None) {
                continue;
            }
            let cluster = self.cluster_view();
            let waits = |report: &Arc<RegionHeartbeat>| {
                cluster.config.is_enabled(Task::Replicas)
                    && cluster.awaits_voter(report, std::iter::once(store))
            };
            let last = known.flatten().and_then(|id| self.region_by_id(id.get()).ok()?);
            // Repairs tend to go in key order, so the last region saves the most searches.
            let all = || self.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default();
            let found = last.filter(waits).or_else(|| all().into_iter().rfind(waits));
            self.shared.state_mut().nodes.awaited_by.insert(store, found.map(|it| it.region.id));
        }
    }

    /// Returns the members to which this one should hand the groups that it leads, the best first.
    pub fn better_leaders(&self, member: StoreId) -> Vec<StoreId> {
        let nodes = self.node_conditions();
        let lags = self.lags();
        let config = self.config();
        let candidate = |id| {
            let node = ClusterNode::Member(id);
            let NodeCondition { report, age, .. } = nodes.get(&node)?;
            Some(Candidate {
                is_in_sync: *age < STORE_SILENT
                    && self.is_active_member(id)
                    && self.is_voting_member(id)
                    && !lags.contains_key(&node),
                is_excluded: report.hung_disk.is_some()
                    || report.is_stopping
                    || self.is_draining(node),
                is_last_resort: self.leader_backoff(node).is_some()
                    || report.space.is_some_and(FreeSpace::is_borderline),
                space: report.space.map_or(FreeSpace::Ample, FreeSpace::of),
                preference: config.zone_rank(report.zone.as_deref()),
            })
        };
        let Some(leader) = candidate(member) else { return Vec::new() };
        let term = self.shared.clock.now().since(self.shared.started);
        let is_better = |other: &Candidate| match other.may_replace(&leader) {
            Some(LeaderMove::Eviction) => true,
            Some(LeaderMove::Preference) => term >= PREFERRED_LEADER_DELAY,
            Some(LeaderMove::Balance) | None => false,
        };
        let ranked = |id| Some((candidate(id).filter(is_better)?.rank(), id));
        let mut better = Vec::from_iter(self.members().iter().filter_map(|it| ranked(it.id)));
        better.sort();
        better.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns how much longer a node gets no leaders back, because it has failed repeatedly.
    pub fn leader_backoff(&self, node: ClusterNode) -> Option<Duration> {
        self.shared.state().nodes.backoff(node, self.shared.clock.now())
    }

    /// Returns the recent failures of all nodes.
    pub fn failures(&self) -> Vec<NodeFailures> {
        self.shared.state().nodes.failures(self.shared.clock.now())
    }

    /// Takes over the failures that the last leader has told of at this moment.
    pub fn inherit_failures(&self, failures: &[NodeFailures], told: Moment) {
        self.shared.state_mut().nodes.inherit(failures, told);
    }
}
