//! State of the stores as input for placement decisions.
//!
//! A [`ClusterView`] is a value, built from the reports of the stores for one batch of decisions.
//! Stores are judged by the time since their last heartbeat:
//!
//! ```text
//!   up ── 20 s ──▶ disconnected ── 30 min ──▶ down
//!     gets peers     gets none                  its peers are replaced
//! ```
//!
//! The time until a store is down is configurable ([`ScheduleConfig`]). A disconnected store
//! usually comes back, and moving its data costs more than waiting. `rule_fit` determines the peers
//! that a region should have, `location` the failure domains that its peers share, and `space` a
//! store's share of the data.

mod location;
mod obstacle;
mod rule_fit;
mod space;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use kiva_api::placement::StoreHealth;
use kiva_base::api_version::ApiVersion;
use kiva_base::{DiskHealth, Peer, PeerRole, Region, RegionId, StoreId, ZONE_LABEL};
use kiva_raftstore::lost_peers::LostPeers;

use crate::candidate::Candidate;
use crate::config::{ScheduleConfig, Task};
use crate::flaw::SchedulerFlaws;
use crate::isolation::{IsolationCheck, VoterChange};
use crate::limits::{STORE_DISCONNECTED, STORE_FULL_PERCENT};
use crate::operator::{Operator, OperatorStep};
use crate::region_labels::RegionLabels;
use crate::regions::{PeerKind, RegionHeartbeat, RegionMap};
use crate::rules::Rules;
use crate::store::{DEFAULT_WEIGHT, LEADS_ALL, StoreState, StoreStats};

pub use location::{Locations, SharedLocations};
pub use obstacle::PlacementObstacle;
pub use rule_fit::DesiredPeers;
pub use space::FreeSpace;
pub(crate) use space::{per_share, relative_capacity};

/// Returns the health of a store after this time without heartbeats.
pub fn health_after(silence: Duration, config: &ScheduleConfig) -> StoreHealth {
    if silence >= config.store_down {
        StoreHealth::Down
    } else if silence >= STORE_DISCONNECTED {
        StoreHealth::Disconnected
    } else {
        StoreHealth::Up
    }
}

/// Properties of a store that placement depends on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreCondition {
    /// Lifecycle state of the store.
    pub state: StoreState,
    /// Health by heartbeats.
    pub health: StoreHealth,
    /// True if its reports have stopped, long before its heartbeats are missed.
    pub is_silent: bool,
    /// True while it gets no leaders back after [repeated failures](crate::node_history).
    pub is_unsteady: bool,
    /// True while it has a [permit to stop](crate::permit), and has not restarted.
    pub is_draining: bool,
    /// Peers that lost log entries.
    pub lost_peers: LostPeers,
    /// Number of peers, including arriving ones.
    pub peers: usize,
    /// Number of leaders, after running transfers.
    pub leaders: usize,
    /// Approximate size of its regions in bytes.
    pub size_bytes: u64,
    /// Share of the data after running operators, in terms of [`RegionHeartbeat::weight_bytes`].
    pub weight_bytes: u64,
    /// Number of peers that are being added to the store.
    pub arriving: usize,
    /// Limit of `arriving`.
    pub arriving_max: usize,
    /// Leader weight, as in [`StoreSettings`](crate::store::StoreSettings).
    pub leader_weight: u32,
    /// Data weight.
    pub data_weight: u32,
    /// Size of its disk, in thousandths of the largest one.
    pub relative_capacity: u32,
    /// Change of its data since the heartbeat with `stats`, after running operators.
    pub growth_bytes: i64,
    /// Statistics that the store reports.
    pub stats: StoreStats,
}

impl StoreCondition {
    /// Returns true if the store is neither offline nor missing heartbeats.
    pub fn is_healthy(&self) -> bool {
        self.state == StoreState::Up && self.health == StoreHealth::Up
    }

    /// Returns true if requests would wait for the store's disk or engine.
    pub fn is_overloaded(&self) -> bool {
        !self.stats.disk.is_healthy() || self.stats.is_busy
    }

    /// Returns true if the store should lead all regions that it can.
    pub fn leads_all(&self) -> bool {
        self.leader_weight == LEADS_ALL
    }

    /// Returns the number of leaders divided by the leader weight, the measure for balancing.
    pub fn weighted_leaders(&self) -> usize {
        self.weigh_leaders(self.leaders)
    }

    /// Returns the same for another number of leaders.
    pub(crate) fn weigh_leaders(&self, leaders: usize) -> usize {
        leaders * DEFAULT_WEIGHT as usize / self.leader_weight.max(1) as usize
    }

    /// Returns true if its leaders should leave, whatever that does to the balance.
    pub fn sheds_leaders(&self) -> bool {
        self.is_overloaded()
            || self.leader_weight == 0
            || FreeSpace::of(self.space()) != FreeSpace::Ample
    }

    /// Returns true if no more peers should be added at the moment.
    pub fn is_at_arriving_limit(&self) -> bool {
        self.arriving >= self.arriving_max
    }

    /// Returns true if the store can get another peer.
    pub fn can_accept_peer(&self) -> bool {
        self.may_accept_peer_soon()
            && self.is_healthy()
            && !self.is_draining
            && self.stats.disk != DiskHealth::Slow
    }

    /// Returns true if the store can get another peer, or is only disconnected, drained or slow.
    pub fn may_accept_peer_soon(&self) -> bool {
        let StoreStats { capacity, available, .. } = self.stats;
        let is_full = available < capacity / 100 * STORE_FULL_PERCENT;
        self.state == StoreState::Up && self.health != StoreHealth::Down && !is_full
    }
}

/// Health of a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PeerHealth {
    /// The peer works and is where it should be.
    Healthy,
    /// The peer works, but its store is offline and is being emptied.
    Offline,
    /// The peer works, but violates a placement rule.
    Misplaced,
    /// The peer has stopped responding.
    Down,
    /// The store lost log entries of this peer. The peer must not vote, and it blocks a new peer on
    /// the same store.
    LostLog,
}

/// Snapshot of all stores and of the configuration that placement uses.
#[derive(Clone, Debug)]
pub struct ClusterView {
    /// Default number of peers per region, without placement rules.
    pub replicas: usize,
    /// API version of the cluster.
    pub api_version: ApiVersion,
    /// Dynamic configuration.
    pub config: Arc<ScheduleConfig>,
    /// Placement rules.
    pub rules: Arc<Rules>,
    /// Labels of key ranges.
    pub region_labels: Arc<RegionLabels>,
    /// Locations of the stores.
    pub locations: Locations,
    /// All stores, including tombstones.
    pub stores: BTreeMap<StoreId, StoreCondition>,
    /// Load from which a region is hot, in keys per second.
    pub hot_keys_per_s: u64,
    /// Seeded bugs of a test.
    pub flaws: SchedulerFlaws,
}

impl ClusterView {
    /// Returns the health of a peer of this region.
    pub fn peer_health(&self, report: &RegionHeartbeat, peer: &Peer) -> PeerHealth {
        let Some(store) = self.stores.get(&peer.store) else {
            return PeerHealth::Down;
        };
        let is_removed = matches!(store.state, StoreState::Tombstone | StoreState::Replaced);
        if is_removed || store.health == StoreHealth::Down {
            return PeerHealth::Down;
        }
        if store.lost_peers.contains(peer.id) {
            return PeerHealth::LostLog;
        }
        // A peer can be down although its store is up.
        let down = report.down_seconds(peer.id).map(Duration::from_secs);
        if down.is_some_and(|down| down >= self.config.store_down) {
            return PeerHealth::Down;
        }
        match store.state {
            StoreState::Offline => PeerHealth::Offline,
            _ => PeerHealth::Healthy,
        }
    }

    /// Returns true if the store has sent a heartbeat recently.
    pub fn is_connected(&self, store: StoreId) -> bool {
        self.stores.get(&store).is_some_and(|store| store.health == StoreHealth::Up)
    }

    /// Returns the number of regions with a voter on `store` whose other working voters are no
    /// majority. Without that store they cannot even change their members.
    pub fn regions_that_need(&self, store: StoreId, regions: &RegionMap) -> usize {
        let needs = |report: &&Arc<RegionHeartbeat>| {
            let voters = report.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
            let works = |peer: &&Peer| {
                let health = self.peer_health(report, peer);
                self.is_connected(peer.store)
                    && matches!(health, PeerHealth::Healthy | PeerHealth::Offline)
            };
            let others = voters.clone().filter(|peer| peer.store != store);
            voters.clone().any(|peer| peer.store == store)
                && others.filter(works).count() <= voters.count() / 2
        };
        let first = RegionId::new(1).expect("not zero");
        let kinds = [PeerKind::Leader, PeerKind::Follower].into_iter();
        kinds.flat_map(|kind| regions.on_store(store, kind, first)).filter(needs).count()
    }

    /// Returns true if a region has lost a voter for good, or has never had it, and one of these
    /// stores could take its place.
    pub fn awaits_voter(
        &self,
        report: &RegionHeartbeat,
        mut stores: impl Iterator<Item = StoreId>,
    ) -> bool {
        let region = &report.region;
        let is_lost = |peer: &&Peer| {
            matches!(self.peer_health(report, peer), PeerHealth::Down | PeerHealth::LostLog)
        };
        let voters = region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        let kept = voters.clone().filter(|peer| !is_lost(peer));
        let fits = |store| {
            let lost = voters.clone().filter(is_lost).min_by_key(|peer| peer.store != store);
            self.stores.get(&store).is_some_and(StoreCondition::may_accept_peer_soon)
                && kept.clone().all(|peer| peer.store != store)
                && self.is_isolated_place(region, lost, PeerRole::Voter, store)
                && self.rules_allow(region, lost, PeerRole::Voter, store)
        };
        let count = kept.clone().count();
        // Without a majority it takes a recovery.
        count < self.desired_peers(region).voters
            && 2 * count > voters.clone().count()
            && stores.any(fits)
    }

    /// Returns true if the peer can be relied on now, to lead or to be part of a majority.
    pub fn is_reliable(&self, report: &RegionHeartbeat, peer: &Peer) -> bool {
        self.is_working(report, peer) && !report.is_pending(peer.id)
    }

    /// Returns true if the peer responds and has its log, however far behind it is.
    pub fn is_working(&self, report: &RegionHeartbeat, peer: &Peer) -> bool {
        let responds = self.is_connected(peer.store) && report.down_seconds(peer.id).is_none();
        let counts =
            matches!(self.peer_health(report, peer), PeerHealth::Healthy | PeerHealth::Offline);
        responds && counts
    }

    /// Returns true if the region has a leader, is not in a joint configuration, and all its peers
    /// are reliable and wanted.
    pub fn is_region_healthy(&self, report: &RegionHeartbeat) -> bool {
        self.is_region_healthy_except(report, None)
    }

    /// Like [`is_region_healthy`](Self::is_region_healthy), but ignores the reliability of one
    /// voter that is to be removed.
    pub fn is_region_healthy_except(
        &self,
        report: &RegionHeartbeat,
        removed: Option<&Peer>,
    ) -> bool {
        let does_its_part = |peer: &Peer| {
            removed.is_some_and(|removed| removed.id == peer.id) || self.is_reliable(report, peer)
        };
        report.is_reported()
            && report.leader.is_some()
            && !report.is_joint
            && report.region.peers.iter().all(does_its_part)
            && self.has_no_orphan_learner(&report.region)
    }

    /// Returns true if the load of the region is high enough to matter for load balancing.
    pub fn is_hot(&self, report: &RegionHeartbeat) -> bool {
        self.config.is_enabled(Task::Load) && report.total_load() >= self.hot_keys_per_s
    }

    /// Returns a store as a possible leader of a region, on which it has or gets a voter.
    pub fn candidate(&self, report: &RegionHeartbeat, id: StoreId) -> Option<Candidate> {
        let store = self.stores.get(&id)?;
        let zone_rank = self.config.zone_rank(self.locations.label(id, ZONE_LABEL));
        Some(Candidate {
            is_in_sync: self.is_connected(id)
                && !store.is_silent
                && report.region.peer_on(id).is_none_or(|peer| self.is_reliable(report, &peer)),
            is_excluded: store.is_overloaded()
                || store.leader_weight == 0
                || !self.rules_allow_leader(&report.region, id),
            is_last_resort: store.is_unsteady
                || FreeSpace::is_borderline(store.space())
                || store.state != StoreState::Up,
            space: FreeSpace::of(store.space()),
            preference: if store.leads_all() { 0 } else { 1 + zone_rank },
        })
    }

    /// Returns true unless a new peer on `store`, in place of `removed` if given, would be one
    /// voter too many in its domain at the `isolation-level`.
    pub fn is_isolated_place(
        &self,
        region: &Region,
        removed: Option<&Peer>,
        role: PeerRole,
        store: StoreId,
    ) -> bool {
        let mut levels = self.locations.levels().iter();
        let level = levels.position(|it| Some(it) == self.config.isolation_level.as_ref());
        let Some(level) = level.filter(|_| role == PeerRole::Voter) else { return true };
        let shared = self.locations.shared_by(store, neighbours(region, removed, role))[level];
        // Five voters in three zones need pairs. No domain gets so many that its loss stops writes.
        let voters = self.desired_peers(region).voters;
        let domains = || {
            let stores = self.stores.iter().filter(|(_, it)| it.state != StoreState::Tombstone);
            self.locations.domain_sizes(level, &Vec::from_iter(stores.map(|(id, _)| *id))).len()
        };
        shared == 0 || 2 * (shared + 1) < voters && shared * domains() < voters
    }

    /// Accounts for a leader transfer in later decisions.
    pub(crate) fn move_leader(&mut self, from: StoreId, to: StoreId) {
        if let Some(from) = self.stores.get_mut(&from) {
            from.leaders = from.leaders.saturating_sub(1);
        }
        if let Some(to) = self.stores.get_mut(&to) {
            to.leaders += 1;
        }
    }

    /// Accounts for the data that an operator moves in later decisions.
    pub(crate) fn move_data(&mut self, report: &RegionHeartbeat, operator: &Operator) {
        let weight = report.weight_bytes();
        let size = report.size_bytes;
        for step in operator.remaining_steps() {
            match step {
                OperatorStep::AddLearner(new) if report.region.peer_on(new.store).is_none() => {
                    if let Some(to) = self.stores.get_mut(&new.store) {
                        to.weight_bytes += weight;
                        to.growth_bytes = to.growth_bytes.saturating_add_unsigned(size);
                    }
                }
                OperatorStep::Remove(old) if report.region.peer_on(old.store).is_some() => {
                    if let Some(from) = self.stores.get_mut(&old.store) {
                        from.weight_bytes = from.weight_bytes.saturating_sub(weight);
                        from.growth_bytes = from.growth_bytes.saturating_sub_unsigned(size);
                    }
                }
                _ => {}
            }
        }
    }

    /// Returns the number of peers, except `removed`, that share each location level with `store`.
    pub fn shared_locations(
        &self,
        region: &Region,
        removed: &Peer,
        store: StoreId,
    ) -> SharedLocations {
        self.locations_for(region).shared_by(store, neighbours(region, Some(removed), removed.role))
    }

    /// Returns a filter for stores that are as good a place as that of `old`: they have no peer of
    /// the region, the rules allow them, and at no level are they closer to the other peers.
    pub fn equal_places(&self, region: &Region, old: &Peer) -> impl Fn(StoreId) -> bool {
        let now = self.shared_locations(region, old, old.store);
        move |store| {
            let then = || self.shared_locations(region, old, store);
            region.peer_on(store).is_none()
                && then().iter().zip(&now).all(|(then, now)| then <= now)
                && self.rules_allow(region, Some(old), old.role, store)
        }
    }

    /// Returns the stores that could replace `old`, which is healthy, now or after the peers that
    /// are arriving: they can accept a peer, have room for this many bytes, and are an equal place.
    pub fn replacement_stores<'a>(
        &'a self,
        region: &'a Region,
        old: &'a Peer,
        bytes: u64,
    ) -> impl Iterator<Item = (StoreId, &'a StoreCondition)> {
        let is_equal_place = self.equal_places(region, old);
        let stores = self.stores.iter().map(|(id, store)| (*id, store));
        stores.filter(move |(id, store)| {
            store.can_accept_peer() && store.has_room_for(bytes) && is_equal_place(*id)
        })
    }

    /// Selects the store for the next peer of this region, which replaces `removed` if given. The
    /// store must have no peer of the region and satisfy the rules for this role and the
    /// `isolation-level`. Preferred is the
    /// best isolation of the voters, then the greatest distance to the other peers, then room on
    /// the disk, then the fewest peers for its share, then the least data.
    pub fn select_store(
        &self,
        report: &RegionHeartbeat,
        removed: Option<&Peer>,
        role: PeerRole,
    ) -> Option<StoreId> {
        let region = &report.region;
        let locations = self.locations_for(region);
        let matters = role == PeerRole::Voter && !locations.has_no_levels();
        let check = matters.then(|| IsolationCheck::new(report, self));
        let free = |id: &StoreId| region.peer_on(*id).is_none();
        self.stores
            .iter()
            .filter(|(id, store)| store.can_accept_peer() && free(id))
            .filter(|(id, _)| self.is_isolated_place(region, removed, role, **id))
            .filter(|(id, _)| self.rules_allow(region, removed, role, **id))
            .min_by_key(|&(&id, store)| {
                let change = VoterChange { added: Some(id), removed: removed.map(|it| it.store) };
                let isolation = check.as_ref().map(|check| check.isolation_after(change));
                let shared = locations.shared_by(id, neighbours(region, removed, role));
                let is_tight = !store.has_room_for(report.size_bytes);
                let peers = store.weighted_with_next(store.peers);
                (Reverse(isolation), shared, is_tight, peers, store.size_bytes, id)
            })
            .map(|(&id, _)| id)
    }
}

/// Returns the stores that a peer in this role keeps away from. A voter does not avoid learners:
/// that could take it to the location of another voter.
fn neighbours(
    region: &Region,
    removed: Option<&Peer>,
    role: PeerRole,
) -> impl Iterator<Item = StoreId> {
    let counts = move |peer: &&Peer| {
        removed.is_none_or(|removed| removed.id != peer.id)
            && (role == PeerRole::Learner || peer.role == PeerRole::Voter)
    };
    region.peers.iter().filter(counts).map(|peer| peer.store)
}

#[cfg(test)]
impl ClusterView {
    /// Healthy stores 1 to `count`, with four peers each.
    pub(crate) fn healthy(count: u64, replicas: usize) -> Self {
        let healthy = StoreCondition {
            state: StoreState::Up,
            health: StoreHealth::Up,
            is_silent: false,
            is_unsteady: false,
            is_draining: false,
            lost_peers: LostPeers::NONE,
            peers: 4,
            leaders: 0,
            size_bytes: 100,
            weight_bytes: 0,
            arriving: 0,
            arriving_max: crate::limits::ARRIVING_MAX,
            leader_weight: DEFAULT_WEIGHT,
            data_weight: DEFAULT_WEIGHT,
            relative_capacity: space::FULL_CAPACITY,
            growth_bytes: 0,
            stats: StoreStats::default(),
        };
        Self {
            replicas,
            api_version: ApiVersion::V1,
            config: Arc::default(),
            rules: Arc::default(),
            region_labels: Arc::default(),
            locations: Locations::default(),
            stores: (1..=count).filter_map(StoreId::new).map(|id| (id, healthy.clone())).collect(),
            hot_keys_per_s: u64::MAX,
            flaws: SchedulerFlaws::NONE,
        }
    }

    /// Healthy stores 1, 2, … at these places, such as `a/1` for zone a and host 1. The location
    /// labels are `zone` and `host`.
    pub(crate) fn located(places: &[&str], replicas: usize) -> Self {
        use crate::store::{Store, StoreView};

        let cluster = Self::healthy(places.len() as u64, replicas);
        let levels = ["zone".to_owned(), "host".to_owned()];
        let view = |(id, place): (&StoreId, &&str)| {
            let labels = levels.iter().cloned().zip(place.split('/').map(str::to_owned)).collect();
            (*id, StoreView::new(Store { labels, ..Store::new(*id, String::new()) }))
        };
        let views = BTreeMap::from_iter(cluster.stores.keys().zip(places).map(view));
        Self { locations: Locations::new(&levels, &views), ..cluster }
    }
}
