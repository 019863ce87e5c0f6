//! Heartbeats of stores and regions, and operators.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use kiva_base::{KeyRange, Moment, PeerRole, Region, RegionId, StoreId, Timestamp};
use tracing::{error, info, warn};

use super::{Scheduler, StateWriter};
use crate::cluster::{ClusterView, StoreHealth};
use crate::coordinator::{Coordinator, OperatorView, PlacementProgress};
use crate::error::{Error, RequestError};
use crate::flaw::SchedulerFlaw;
use crate::log_loss::{LogReport, StoreLog};
use crate::operator::{Instruction, InvalidOperator, ManualOperator};
use crate::operator_history::OperatorOutcome;
use crate::regions::{RegionHeartbeat, StaleHeartbeat, StoreRegionStats};
use crate::state::StateCommand;
use crate::storage::LeadershipLost;
use crate::store::{Store, StoreState, StoreStats, StoreView};

pub use kiva_api::placement::RegionOrder;

/// Complete information about a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreDescription {
    /// The store and its last heartbeat.
    pub view: StoreView,
    /// Health by heartbeats.
    pub health: StoreHealth,
    /// Statistics of its regions.
    pub regions: StoreRegionStats,
    /// State of its log.
    pub log: StoreLog,
}

impl Scheduler {
    // Heartbeats and reports.

    /// Handles the heartbeat of a store.
    pub fn on_store_heartbeat(&self, id: u64, stats: StoreStats) -> Result<(), RequestError> {
        let id = self.active_store(id)?;
        let now = self.shared.clock.now();
        let wall_ms = self.time_ms();
        self.shared.state_mut().on_store_heartbeat(id, stats, wall_ms, now);
        Ok(())
    }

    /// Handles the heartbeat of a region and waits for placement, as a model of a cluster does.
    /// Returns the next instruction for this leader.
    pub fn on_region_heartbeat(
        &self,
        report: RegionHeartbeat,
    ) -> Result<Option<Instruction>, RequestError> {
        self.accept_heartbeat(report)?;
        Ok(self.place().pop())
    }

    /// Takes the heartbeat of a region from its leader. Lookups see it at once; it is saved within
    /// about a second. Returns true if it has news, for which [`place`](Self::place) is due.
    pub fn accept_heartbeat(&self, report: RegionHeartbeat) -> Result<bool, RequestError> {
        self.check_bootstrapped()?;
        let region = report.region.id;
        let observed = {
            let mut state = self.shared.state_mut();
            if let Some(leader) = report.leader {
                // A fenced store may still lead a group that a recovery has replaced.
                let view = state.stores().get(&leader.store);
                if view.is_some_and(|view| view.store.state == StoreState::Tombstone) {
                    return Err(RequestError::StoreTombstone(leader.store));
                }
                state.on_heartbeat_stream(leader.store, None);
            }
            if self.shared.flaws.has(SchedulerFlaw::AcceptedStaleReport) {
                state.regions_mut().forget(region);
            }
            let observed = state.regions_mut().observe(report)?;
            let accepted =
                state.regions().by_id(region).map(|it| (it.clone(), observed.has_changed));
            self.shared.placer_mail().heartbeats.extend(accepted);
            observed
        };
        if let Some(inconsistency) = observed.inconsistency {
            error!(region_id = region.get(), %inconsistency, "inconsistent region heartbeat");
        }
        Ok(observed.has_changed)
    }

    /// Handles the end of the stream on which the leaders of a store send heartbeats.
    pub fn on_heartbeat_stream_end(&self, store: StoreId) {
        let now = self.shared.clock.now();
        self.shared.state_mut().on_heartbeat_stream(store, Some(now));
    }

    /// Returns true if each key of the range has a leader on a connected store with an intact log.
    /// Otherwise a stale replica may be the last copy of these keys.
    pub fn is_range_served(&self, range: &KeyRange) -> bool {
        let has_leader = |report: &RegionHeartbeat| {
            let Some(leader) = report.leader.filter(|_| report.is_reported()) else { return false };
            let Ok(view) = self.store(leader.store.get()) else { return false };
            view.stream_ended.is_none()
                && self.store_health(&view) == StoreHealth::Up
                && !self.shared.state().store_log(leader.store).lost_peers.contains(leader.id)
        };
        let regions = self.regions(range, usize::MAX).unwrap_or_default();
        let served = regions.iter().map(|it| has_leader(it).then(|| it.region.range.clone()));
        let served = served.reduce(|all, next| all?.merge(&next?)).flatten();
        served.is_some_and(|served| served.intersect(range) == *range)
    }

    /// Returns true if the leader has probably just failed, and a new one is about to report.
    pub fn is_leader_change_likely(&self, report: &RegionHeartbeat) -> bool {
        let now = self.shared.clock.now();
        let state = self.shared.state();
        let store = report.leader.and_then(|leader| state.stores().get(&leader.store));
        store.is_some_and(|view| view.has_just_disconnected(now))
    }

    /// Notes that a store starts, which its first log report says before it serves anything.
    pub fn note_store_start(&self, store: StoreId) {
        let wall_ms = self.time_ms();
        self.shared.state_mut().on_store_start(wall_ms);
        self.shared.state_mut().nodes.on_start(store, self.shared.clock.now());
    }

    /// Updates the log position of a store. Saves if it has changed. The reply tells which of the
    /// store's peers lost log entries.
    ///
    /// An unknown store that starts gets a reply as well: it has no peers yet.
    pub async fn on_log_report(&self, store: u64, report: LogReport) -> Result<StoreLog, Error> {
        let store = match self.active_store(store) {
            Ok(store) => store,
            Err(RequestError::NotBootstrapped | RequestError::StoreNotFound(_))
                if report.is_start =>
            {
                return Ok(StoreLog::default().advanced_by(report));
            }
            Err(refusal) => return Err(refusal.into()),
        };
        if report.is_start {
            self.note_store_start(store);
        }
        let mut writer = self.writer().await?;
        let known = self.shared.state().store_log(store);
        let is_displaced = known.is_displaced_by(report);
        let log = if is_displaced {
            known.displaced_by(report, self.allocate_ids(&mut writer, 1).await?)
        } else {
            known.advanced_by(report)
        };
        if log != known {
            self.save(&mut writer, StateCommand::PutStoreLog(store, log.clone())).await?;
        }
        if is_displaced && log.lost_peers.intact.is_empty() {
            warn!(
                store_id = store.get(),
                found = report.position,
                known = known.position,
                "store lost part of its Raft log: replacing its peers"
            );
        } else if is_displaced {
            info!(
                store_id = store.get(),
                "store has its earlier Raft log again: keeping its peers"
            );
            self.shared.placer_mail().restored_stores.push(store);
        }
        Ok(log)
    }

    // Operators.

    /// Checks running operators and regions without recent heartbeats, and returns instructions to
    /// push to leaders. Called periodically.
    pub fn patrol(&self) -> Vec<Instruction> {
        self.with_context(Coordinator::patrol)
    }

    /// Starts a manual operator, in place of one that a task started. Returns it with the
    /// instruction of its first step.
    pub fn add_operator(
        &self,
        wanted: ManualOperator,
    ) -> Result<(OperatorView, Option<Instruction>), RequestError> {
        self.check_bootstrapped()?;
        Ok(self.with_context(|coordinator, context| coordinator.add_manual(wanted, context))?)
    }

    /// Scatters regions over the stores. Returns their operators, each with its first instruction.
    pub fn scatter(
        &self,
        regions: &[RegionId],
        group: &str,
    ) -> Vec<(OperatorView, Option<Instruction>)> {
        self.with_context(|coordinator, context| coordinator.scatter(regions, group, context))
    }

    /// Allocates ids for `count` new regions from a split, each with as many peers as `region`, and
    /// returns the first id. Rejected if the leader's version of the region is outdated; the leader
    /// retries with the current one.
    pub async fn split_ids(&self, region: &Region, count: u32) -> Result<u64, Error> {
        {
            let state = self.shared.state();
            let known = state.regions().by_id(region.id);
            let known = known
                .ok_or(RequestError::from(InvalidOperator::RegionNotFound(region.id.get())))?;
            if region.epoch.is_stale_against(known.region.epoch) {
                let reported = region.epoch;
                let known = known.region.epoch;
                return Err(StaleHeartbeat::Epoch { region: region.id, reported, known }.into());
            }
        }
        let peers = u32::try_from(region.peers.len()).unwrap_or(u32::MAX);
        let all = count.saturating_mul(peers.saturating_add(1));
        Ok(self.ids(all).await? + 1 - u64::from(all.max(1)))
    }

    /// Cancels the operator of a region.
    pub fn cancel_operator(&self, region: u64) -> Result<OperatorView, RequestError> {
        let now = self.shared.clock.now();
        let id = RegionId::new(region);
        let ended = id.and_then(|id| self.with_coordinator(|it| it.cancel(id, now)));
        ended.ok_or(RequestError::NoOperator(region))
    }

    /// Explains the placement of a region in plain sentences.
    pub fn explain_region(&self, region: u64) -> Result<Vec<String>, RequestError> {
        let id = RegionId::new(region).ok_or(InvalidOperator::RegionNotFound(region))?;
        Ok(self.with_context(|coordinator, context| coordinator.explain(id, &context)))
    }

    /// Returns how far the regions of a range are from their placement rules.
    pub fn placement_progress(&self, range: &KeyRange) -> PlacementProgress {
        self.with_context(|coordinator, context| coordinator.progress(range, &context))
    }

    /// Returns finished operators, the last first.
    pub fn operator_history(&self, limit: usize) -> Vec<OperatorOutcome> {
        self.shared.state().operator_history().iter().take(limit).cloned().collect()
    }

    /// Saves the operators that have finished since the last call.
    pub(super) async fn save_operator_history(
        &self,
        writer: &mut StateWriter,
    ) -> Result<(), LeadershipLost> {
        let ended = std::mem::take(&mut self.shared.placer_mail().finished);
        if ended.is_empty() {
            return Ok(());
        }
        let now = self.shared.clock.now();
        let wall_ms = self.time_ms();
        let first = self.shared.state().operator_history().next_number();
        let outcome = |(number, (at, view)): (u64, (Moment, OperatorView))| {
            let ago_ms = u64::try_from(now.since(at).as_millis()).unwrap_or(u64::MAX);
            let took = at.since(view.operator.created());
            OperatorOutcome::new(number, &view, took, wall_ms.saturating_sub(ago_ms))
        };
        let ended = (first..).zip(ended).map(outcome).collect();
        self.write(writer, StateCommand::PutOperatorOutcomes(ended)).await
    }

    /// Validates a report of a split, with the new regions in key order. It has no other effect,
    /// because the leaders send heartbeats themselves.
    pub fn on_split_report(&self, regions: &[Region]) -> Result<(), RequestError> {
        let follows = |pair: &[Region]| {
            let end = pair[0].range.end();
            !end.is_empty() && end == pair[1].range.start()
        };
        if regions.len() > 1 && regions.windows(2).all(follows) {
            Ok(())
        } else {
            Err(RequestError::InvalidSplitReport)
        }
    }

    /// Returns the running operators by region, then the recently finished ones, the last first.
    pub fn operators(&self) -> Vec<OperatorView> {
        self.with_coordinator(|it| it.operators().collect())
    }

    /// Returns the running operator of a region, or else the last recently finished one.
    pub fn operator_of(&self, region: u64) -> Option<OperatorView> {
        self.with_coordinator(|it| it.operator_of(RegionId::new(region)?))
    }

    // Queries.

    /// Returns the number of regions that a store leads.
    pub fn leader_count(&self, store: StoreId) -> usize {
        self.shared.state().regions().store_regions(store).leaders
    }

    /// Returns the statistics of a store's regions.
    pub fn store_regions(&self, store: StoreId) -> StoreRegionStats {
        self.shared.state().regions().store_regions(store)
    }

    /// Updates the resolved timestamp of a store, the minimum over its regions. [`Timestamp::MAX`]
    /// if no region limits it. `complete_ts` is for its [log state](StoreLog::complete_ts).
    pub fn on_resolved_ts(
        &self,
        store: u64,
        resolved_ts: Timestamp,
        complete_ts: Timestamp,
    ) -> Result<(), RequestError> {
        let id = self.store(store)?.store.id;
        self.shared.state_mut().on_resolved_ts(id, resolved_ts, complete_ts);
        Ok(())
    }

    /// Returns the resolved timestamp of a store. [`Timestamp::MAX`] if it leads no region, and so
    /// limits no reader.
    pub fn resolved_ts(&self, store: u64) -> Timestamp {
        match self.store(store) {
            Ok(view) if self.leader_count(view.store.id) > 0 => view.resolved_ts,
            _ => Timestamp::MAX,
        }
    }

    /// Returns up to `limit` regions, optionally only those with a peer on `store`.
    pub fn list_regions(
        &self,
        order: RegionOrder,
        store: Option<StoreId>,
        limit: usize,
    ) -> Vec<Arc<RegionHeartbeat>> {
        let is_all_needed = store.is_some() || order == RegionOrder::Load;
        let needed = if is_all_needed { usize::MAX } else { limit };
        let mut regions = self.regions(&KeyRange::ALL, needed).unwrap_or_default();
        regions.retain(|report| store.is_none_or(|id| report.region.peer_on(id).is_some()));
        if order == RegionOrder::Load {
            regions.retain(|it| it.load.keys() > 0);
            regions.sort_by_key(|it| Reverse(it.load.keys()));
        }
        regions.truncate(limit);
        regions
    }

    /// Returns the health of a store.
    pub fn store_health(&self, view: &StoreView) -> StoreHealth {
        let now = self.shared.clock.now();
        view.health(self.shared.started, now, &self.config())
    }

    /// Returns the time since the last sign of life of a store, at most that of this term.
    pub fn store_silence(&self, view: &StoreView) -> Duration {
        view.silence(self.shared.started, self.shared.clock.now())
    }

    /// Returns the stores and rules as placement sees them.
    pub fn cluster_view(&self) -> ClusterView {
        let now = self.shared.clock.now();
        let state = self.shared.state();
        state.cluster(state.regions(), self.shared.started, now, self.shared.flaws)
    }

    /// Returns all information about a store.
    pub fn describe_store(&self, id: u64) -> Result<StoreDescription, RequestError> {
        let view = self.store(id)?;
        let health = self.store_health(&view);
        let state = self.shared.state();
        let regions = state.regions().store_regions(view.store.id);
        let log = state.store_log(view.store.id);
        Ok(StoreDescription { view, health, regions, log })
    }

    /// Returns the time since an operator was created.
    pub fn operator_age(&self, operator: &OperatorView) -> Duration {
        self.shared.clock.now().since(operator.operator.created())
    }

    /// Takes a store offline: it serves its regions until they are moved elsewhere, and then
    /// becomes a tombstone. With `is_cancelled`, an offline store becomes up again. Saves.
    pub async fn remove_store(&self, id: u64, is_cancelled: bool) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        let store = self.store(self.active_store(id)?.get())?.store;
        let state = if is_cancelled { StoreState::Up } else { StoreState::Offline };
        if state == store.state {
            return Ok(());
        }
        if !is_cancelled {
            // A connected store helps to move its peers.
            let cluster = self.cluster_view();
            let regions = cluster.regions_that_need(store.id, self.shared.state().regions());
            if regions > 0 && !cluster.is_connected(store.id) {
                return Err(RequestError::StoreNeeded { store: store.id, regions }.into());
            }
            let stores = self.stores();
            let stays =
                |it: &&StoreView| it.store.id != store.id && it.store.state == StoreState::Up;
            let replicas = self.shared.state().replicas();
            let left = stores.iter().filter(stays).count();
            if left < replicas as usize {
                return Err(RequestError::TooFewStores {
                    store: store.id,
                    remaining: left,
                    replicas,
                }
                .into());
            }
            for report in self.list_regions(RegionOrder::Key, Some(store.id), usize::MAX) {
                let region = &report.region;
                let peer = region.peer_on(store.id).filter(|it| it.role == PeerRole::Voter);
                if let Some(obstacle) = peer.and_then(|it| cluster.lasting_obstacle(region, &it)) {
                    return Err(RequestError::NoReplacement {
                        store: store.id,
                        region: region.id,
                        obstacle,
                    }
                    .into());
                }
            }
        }
        self.save(&mut writer, StateCommand::PutStore(Store { state, ..store })).await
    }

    /// Turns replaced and offline stores without peers into tombstones.
    pub(super) async fn tombstone_empty_stores(
        &self,
        writer: &mut StateWriter,
    ) -> Result<(), LeadershipLost> {
        if self.shared.unloaded().is_some() {
            return Ok(());
        }
        let empty: Vec<Store> = {
            let state = self.shared.state();
            // The saved regions may lack the last peers that were added.
            if !state.regions().are_reported(100) {
                return Ok(());
            }
            let is_empty = |view: &&StoreView| {
                let peers = state.regions().store_regions(view.store.id).peers;
                matches!(view.store.state, StoreState::Replaced | StoreState::Offline) && peers == 0
            };
            state.stores().values().filter(is_empty).map(|view| view.store.clone()).collect()
        };
        for store in empty {
            info!(store_id = store.id.get(), "store is empty: marking it as a tombstone");
            let state = StoreState::Tombstone;
            self.write(writer, StateCommand::PutStore(Store { state, ..store })).await?;
        }
        Ok(())
    }

    /// Returns the id of a store that is up or offline.
    pub(super) fn active_store(&self, id: u64) -> Result<StoreId, RequestError> {
        let store = self.store(id)?.store;
        match store.state {
            StoreState::Up | StoreState::Offline => Ok(store.id),
            StoreState::Replaced => Err(RequestError::StoreReplaced(store.id)),
            StoreState::Tombstone => Err(RequestError::StoreTombstone(store.id)),
        }
    }
}
