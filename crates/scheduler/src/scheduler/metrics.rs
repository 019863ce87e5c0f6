//! Figures for monitoring: counters of this term, and the condition of all regions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use kiva_base::{KeyRange, Peer, PeerRole, RegionLoad, StoreId};
use kiva_metrics::{AtomicHistogram, LabelledCounters};

use super::Scheduler;
use crate::cluster::{ClusterView, StoreHealth};
use crate::limits::STORE_DISCONNECTED;
use crate::regions::RegionHeartbeat;
use crate::store::StoreState;

/// Events since this scheduler began to lead.
#[derive(Debug, Default)]
pub struct SchedulerCounters {
    /// Durations of the requests for timestamps, recorded by their service.
    pub timestamp_requests: AtomicHistogram,
    /// Saved windows of timestamps.
    pub timestamp_windows: AtomicU64,
    /// Durations of the lock scans with which rounds of garbage collection advance the safe point.
    pub gc_rounds: AtomicHistogram,
    /// Accepted region heartbeats by the store of their leader.
    pub region_heartbeats: LabelledCounters<StoreId>,
}

/// Numbers of regions by condition. A region may count in several.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RegionCensus {
    /// All regions.
    pub regions: usize,
    /// Regions with fewer peers than their rules demand.
    pub missing_peers: usize,
    /// Regions with more peers than their rules demand.
    pub extra_peers: usize,
    /// Regions with a peer that has been silent towards its leader, or whose store has been silent
    /// towards the scheduler, for [`STORE_DISCONNECTED`].
    pub down_peers: usize,
    /// Regions with a peer that lags, or needs a snapshot or a repair.
    pub pending_peers: usize,
    /// Regions with a peer on a store that is being removed.
    pub offline_peers: usize,
    /// Regions with a learner.
    pub learners: usize,
    /// Regions in which half of the voters or more are down.
    pub without_majority: usize,
    /// Writes of all peers and reads of the leaders, by store.
    pub load: BTreeMap<StoreId, RegionLoad>,
}

impl RegionCensus {
    fn add(&mut self, report: &RegionHeartbeat, cluster: &ClusterView) {
        let peers = &report.region.peers;
        let store = |peer: &Peer| cluster.stores.get(&peer.store);
        let is_down = |peer: &Peer| {
            let silence = report.down.iter().find(|down| down.peer.id == peer.id);
            silence.is_some_and(|down| down.seconds >= STORE_DISCONNECTED.as_secs())
                || store(peer).is_none_or(|store| store.health != StoreHealth::Up)
        };
        let is_leaving = |peer| store(peer).is_some_and(|store| store.state != StoreState::Up);
        let voters = || peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        let desired = cluster.desired_peers(&report.region);
        let desired = desired.voters + desired.learners;
        self.regions += 1;
        self.missing_peers += usize::from(peers.len() < desired);
        self.extra_peers += usize::from(peers.len() > desired);
        self.down_peers += usize::from(peers.iter().any(is_down));
        self.pending_peers += usize::from(!report.pending.is_empty());
        self.offline_peers += usize::from(peers.iter().any(is_leaving));
        self.learners += usize::from(voters().count() < peers.len());
        let down_voters = voters().filter(|peer| is_down(peer)).count();
        self.without_majority += usize::from(2 * down_voters >= voters().count());
        for peer in peers {
            let load = self.load.entry(peer.store).or_default();
            load.bytes_written = load.bytes_written.saturating_add(report.load.bytes_written);
            load.keys_written = load.keys_written.saturating_add(report.load.keys_written);
            if report.leader.is_some_and(|leader| leader.id == peer.id) {
                load.keys_read = load.keys_read.saturating_add(report.load.keys_read);
                load.bytes_read = load.bytes_read.saturating_add(report.load.bytes_read);
            }
        }
    }
}

impl Scheduler {
    /// Returns the counters of this term.
    pub fn counters(&self) -> &SchedulerCounters {
        &self.shared.counters
    }

    /// Returns the numbers of operators of this term, by description and by `create`, `finish`,
    /// `timeout`, `cancel` or `replace`.
    pub fn operator_events(&self) -> BTreeMap<(&'static str, &'static str), u64> {
        self.with_coordinator(|it| it.events.snapshot())
    }

    /// Looks at all regions.
    pub fn region_census(&self) -> RegionCensus {
        let (regions, cluster) = self.regions_with_cluster();
        let mut census = RegionCensus::default();
        for report in regions.iter() {
            census.add(report, &cluster);
        }
        census
    }

    /// Returns the regions that add to one number of the census, in key order.
    pub fn regions_counted_as(
        &self,
        number: impl Fn(&RegionCensus) -> usize,
    ) -> Vec<Arc<RegionHeartbeat>> {
        let (mut regions, cluster) = self.regions_with_cluster();
        regions.retain(|report| {
            let mut census = RegionCensus::default();
            census.add(report, &cluster);
            number(&census) > 0
        });
        regions
    }

    fn regions_with_cluster(&self) -> (Vec<Arc<RegionHeartbeat>>, ClusterView) {
        (self.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default(), self.cluster_view())
    }
}
