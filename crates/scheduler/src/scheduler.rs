//! Handle of a scheduler: allocation of timestamps and ids, stores, regions, and saving of all
//! changes.
//!
//! The other methods are in submodules: `registration` for starting stores, `placement` for
//! heartbeats, operators and store logs, `placer` for the coordinator's lock, `config` for settings
//! and rules, `rule_groups` for the rules and labels of clients, `members` for the scheduler's own
//! members, `gc` for safe points, `gc_tracker` for snapshots in use and stalled collection,
//! `quotas` for resource groups, `time` for the reports of nodes and their clocks, `upgrade` for
//! the cluster version, `permits` for stops, `events` for those of nodes, `zones` for the settings
//! that name zones.

mod auth;
mod backup;
mod config;
mod events;
mod fence;
mod gc;
mod gc_tracker;
mod members;
pub(crate) mod metrics;
mod nodes;
mod permits;
mod placement;
mod placer;
mod quotas;
mod range_journal;
mod registration;
mod rule_groups;
mod time;
mod upgrade;
mod zones;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use futures_util::lock::{Mutex as WaitingMutex, MutexGuard as WaitingGuard};
use kiva_api::placement::ClusterNode;
use kiva_base::clock::BoxFuture;
use kiva_base::error::WaitFor;
use kiva_base::{Clock, ClusterId, KeyRange, Moment, RegionId, StoreId, Timestamp};
use kiva_engine::{Engine, EngineSnapshot};

use crate::cluster_time::ClusterTime;
use crate::deadlock::DeadlockDetector;
use crate::error::{Error, RequestError, SchedulerOpenError};
use crate::event::{ClusterEvent, describe};
use crate::flaw::{SchedulerFlaw, SchedulerFlaws};
use crate::id::IdAllocator;
use crate::knobs::{REGIONS_COPIED_MAX, REGIONS_SAVED_MAX};
use crate::limits::{IDS_LOW, IDS_MAX, TIMESTAMPS_MAX};
use crate::quota::Quota;
use crate::regions::RegionHeartbeat;
use crate::settings::{ClusterSettings, RequestedSettings};
use crate::state::{self, ClusterMeta, State, StateCommand};
use crate::storage::{LeadershipLost, LocalStorage, RecordStorage};
use crate::store::{Store, StoreView};
use crate::tso::TimestampOracle;
pub use backup::{ImportError, ImportSender};
use placer::{Placer, PlacerMail};
use time::{NodeReports, Timekeeper};

pub use gc::SafePointAdvance;
pub use nodes::VoterCheck;
pub use placement::{RegionOrder, StoreDescription};

/// Options of a scheduler without other members.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Id of a new cluster, drawn at random so that no two clusters share one.
    pub cluster_id_if_new: ClusterId,
    /// Settings that the cluster must have.
    pub settings: RequestedSettings,
    /// Seeded bugs of a test.
    pub flaws: SchedulerFlaws,
}

/// Handle of a scheduler; clones are cheap.
///
/// Methods that save complete when every later leader will find the change. That takes a sync and a
/// round trip to other members. Dropping the future does not undo the change. All other methods
/// answer from memory. Those about operators wait for placement, which may take a second in a large
/// cluster: a thread that serves timestamps must not call them.
///
/// A scheduler serves for one term. When saving has failed, or another member may lead, it is
/// closed: it saves and allocates nothing more.
#[derive(Clone)]
pub struct Scheduler {
    shared: Arc<Shared>,
}

/// State shared by all handles.
///
/// Lock order: `writer`, `placer`, `state`, then one of the others at a time. Only `writer` is
/// held while a change is being saved.
struct Shared {
    cluster_meta: ClusterMeta,
    clock: Arc<dyn Clock>,
    storage: Arc<dyn RecordStorage>,
    is_closed: AtomicBool,
    /// Other cluster whose nodes report to this scheduler.
    foreign_cluster: OnceLock<ClusterId>,
    /// Serializes changes: each is decided, saved and applied before the next one starts.
    writer: WaitingMutex<StateWriter>,
    /// Held from the allocation of a range change's end until it is saved. Otherwise a reader could
    /// pass that timestamp while it sees the change as running, and would never see it end.
    journal_turn: WaitingMutex<()>,
    /// Read by every lookup; write-locked briefly by heartbeats and saved changes.
    state: RwLock<State>,
    /// Held for a few dozen instructions per request for timestamps.
    timekeeper: Mutex<Timekeeper>,
    node_reports: Mutex<NodeReports>,
    /// Version of the users and roles that each node has confirmed in this term.
    policy_versions: Mutex<BTreeMap<ClusterNode, u64>>,
    gc_tracker: Mutex<gc_tracker::GcTracker>,
    ids: Mutex<IdAllocator>,
    /// Records of the term's beginning, until their regions are loaded.
    unloaded: Mutex<Option<Arc<dyn EngineSnapshot>>>,
    /// Held for one batch of decisions.
    placer: Mutex<Placer>,
    placer_mail: Mutex<PlacerMail>,
    /// Held during deadlock detection.
    deadlocks: Mutex<DeadlockDetector>,
    /// Held for one request for tokens.
    quotas: Mutex<BTreeMap<String, Quota>>,
    counters: metrics::SchedulerCounters,
    /// Time at which the scheduler was opened.
    started: Moment,
    flaws: SchedulerFlaws,
}

/// Right to save changes.
#[derive(Default)]
struct StateWriter {
    /// Change that is being saved, with its events. If its caller has dropped the future, the next
    /// writer completes it.
    in_flight: Option<([StateCommand; 2], PendingSave)>,
}

type PendingSave = BoxFuture<'static, Result<(), LeadershipLost>>;

type StateWriterGuard<'a> = WaitingGuard<'a, StateWriter>;

impl Scheduler {
    /// Opens a scheduler from `view`, which must contain all records of `storage`.
    pub fn open(
        storage: Arc<dyn RecordStorage>,
        view: &dyn EngineSnapshot,
        clock: Arc<dyn Clock>,
        flaws: SchedulerFlaws,
    ) -> Result<Self, SchedulerOpenError> {
        Self::open_with(storage, state::load(view)?, clock, flaws)
    }

    /// Opens a scheduler that serves timestamps, members and reports of nodes at once. Whatever
    /// concerns stores or regions has to wait for [`load_regions`](Self::load_regions).
    pub fn open_without_regions(
        storage: Arc<dyn RecordStorage>,
        view: Arc<dyn EngineSnapshot>,
        clock: Arc<dyn Clock>,
        flaws: SchedulerFlaws,
    ) -> Result<Self, SchedulerOpenError> {
        let state = state::load_without_regions(&*view)?;
        let scheduler = Self::open_with(storage, state, clock, flaws)?;
        *scheduler.shared.unloaded() = Some(view);
        Ok(scheduler)
    }

    /// Loads the regions unless that is done. A million take seconds.
    pub fn load_regions(&self) -> Result<(), SchedulerOpenError> {
        let Some(view) = self.shared.unloaded().clone() else { return Ok(()) };
        let regions = state::load_regions(&*view)?;
        *self.shared.placer.lock().expect(POISONED) = Placer::new(regions.clone());
        *self.shared.state_mut().regions_mut() = regions;
        *self.shared.unloaded() = None;
        Ok(())
    }

    fn open_with(
        storage: Arc<dyn RecordStorage>,
        state: Option<State>,
        clock: Arc<dyn Clock>,
        flaws: SchedulerFlaws,
    ) -> Result<Self, SchedulerOpenError> {
        let state = state.ok_or(SchedulerOpenError::NoCluster)?;
        let is_trusting = flaws.has(SchedulerFlaw::NewLeaderTrustsItsClock);
        let known_ms = if is_trusting { 0 } else { state.window_end_ms() };
        let time = ClusterTime::new(known_ms, clock.now(), clock.wall_ms());
        let scheduler = Self::with_state(storage, state, time, clock, flaws);
        // The only node of a cluster has nobody to wait for.
        scheduler.vote_on_time();
        Ok(scheduler)
    }

    /// Opens a scheduler without other members on `engine`, and creates the cluster if there is
    /// none. It starts with the time of its own clock.
    pub fn open_single(
        engine: Arc<dyn Engine>,
        clock: Arc<dyn Clock>,
        options: Options,
    ) -> Result<Self, SchedulerOpenError> {
        let state = match state::load(&*engine.snapshot())? {
            Some(state) => {
                options.settings.check(state.cluster_meta().settings)?;
                state
            }
            None => {
                let meta = ClusterMeta {
                    cluster: options.cluster_id_if_new,
                    settings: options.settings.or_default(),
                    created_ms: clock.wall_ms(),
                };
                engine.write(&StateCommand::CreateCluster(meta).records())?;
                engine.flush()?;
                State::new(meta)
            }
        };
        let time = ClusterTime::new(0, clock.now(), clock.wall_ms());
        Ok(Self::with_state(Arc::new(LocalStorage(engine)), state, time, clock, options.flaws))
    }

    fn with_state(
        storage: Arc<dyn RecordStorage>,
        state: State,
        time: ClusterTime,
        clock: Arc<dyn Clock>,
        flaws: SchedulerFlaws,
    ) -> Self {
        let timekeeper = Timekeeper::new(state.window_end_ms(), time, clock.now(), clock.wall_ms());
        Self {
            shared: Arc::new(Shared {
                cluster_meta: state.cluster_meta(),
                storage,
                is_closed: AtomicBool::new(false),
                writer: WaitingMutex::default(),
                journal_turn: WaitingMutex::default(),
                quotas: Mutex::default(),
                timekeeper: Mutex::new(timekeeper),
                node_reports: Mutex::default(),
                policy_versions: Mutex::default(),
                foreign_cluster: OnceLock::new(),
                gc_tracker: Mutex::default(),
                ids: Mutex::new(IdAllocator::new(state.ids_end())),
                unloaded: Mutex::default(),
                placer: Mutex::new(Placer::new(state.regions().clone())),
                placer_mail: Mutex::default(),
                state: RwLock::new(state),
                deadlocks: Mutex::default(),
                counters: metrics::SchedulerCounters::default(),
                started: clock.now(),
                flaws,
                clock,
            }),
        }
    }

    /// Removes the records of [`MetaStorage`](crate::meta_storage::MetaStorage), which has these
    /// keys. Saves.
    pub async fn remove_meta_storage(&self, keys: Vec<Bytes>) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        self.save(&mut writer, StateCommand::RemoveMetaStorage(keys)).await
    }

    /// Returns true if the scheduler may still save and allocate.
    pub fn is_open(&self) -> bool {
        !self.shared.is_closed.load(Ordering::SeqCst)
    }

    /// Closes the scheduler because another member may lead: it saves and allocates nothing more.
    pub fn close(&self) {
        self.shared.is_closed.store(true, Ordering::SeqCst);
    }

    /// Waits until no write of this scheduler can reach the storage any more. Must be called after
    /// [`close`](Self::close), before another scheduler writes in the same term.
    pub async fn abort_write(&self) {
        self.shared.writer.lock().await.in_flight = None;
    }

    /// Returns the permanent id of the cluster.
    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster_meta.cluster
    }

    /// Returns the creation time of the cluster in Unix milliseconds.
    pub fn created_ms(&self) -> u64 {
        self.shared.cluster_meta.created_ms
    }

    /// Returns the time in Unix milliseconds at which this scheduler was opened.
    pub fn started_ms(&self) -> u64 {
        let clock = &self.shared.clock;
        let age = clock.now().since(self.shared.started).as_millis();
        clock.wall_ms().saturating_sub(u64::try_from(age).unwrap_or(u64::MAX))
    }

    /// Returns the permanent settings of the cluster.
    pub fn settings(&self) -> ClusterSettings {
        self.shared.cluster_meta.settings
    }

    /// Updates the lock waits of a store and returns the deadlocks that it should break: see
    /// [`crate::deadlock`].
    pub fn report_waits(&self, store: StoreId, waits: Vec<WaitFor>) -> Vec<Vec<WaitFor>> {
        let now = self.shared.clock.now();
        self.shared.deadlocks.lock().expect(POISONED).report(store, waits, now)
    }

    // Timestamps.

    /// Returns the last of `count` consecutive timestamps, or `None` if that requires saving or
    /// confirming leadership first: then call [`timestamps`](Self::timestamps).
    pub fn try_timestamps(&self, count: u32) -> Result<Option<Timestamp>, RequestError> {
        // The lease is checked after the allocation: without it the next leader may already have
        // allocated larger timestamps.
        Ok(self.allocate_timestamps(count)?.filter(|_| self.is_open() && self.has_lease()))
    }

    /// Allocates `count` consecutive timestamps and returns the last one. Saves when the window is
    /// used up.
    pub async fn timestamps(&self, count: u32) -> Result<Timestamp, Error> {
        loop {
            let mut drawn = self.allocate_timestamps(count)?;
            if drawn.is_none() {
                self.wait_for_time().await?;
                let mut writer = self.writer().await?;
                // Another request may have extended the window in the meantime.
                drawn = self.allocate_timestamps(count)?;
                if drawn.is_none() {
                    self.extend_window(&mut writer).await?;
                }
            }
            let Some(last) = drawn else { continue };
            self.confirm_leadership().await?;
            return Ok(last);
        }
    }

    /// Makes all later timestamps larger than `ts`, also those of later leaders. Saves.
    pub async fn advance_timestamp(&self, ts: Timestamp) -> Result<(), Error> {
        self.wait_for_time().await?;
        let mut writer = self.writer().await?;
        let barriers = self.gc_barriers();
        if !self.with_oracle(|oracle, now, time_ms| oracle.advance_past(ts, now, time_ms)) {
            return Err(RequestError::TimestampTooFar { ts }.into());
        }
        self.keep_gc_barriers(&mut writer, barriers).await?;
        drop(writer);
        // An allocated timestamp is below a saved window end, at which later leaders begin.
        self.timestamps(1).await.map(drop)
    }

    /// Returns true if a test has activated this seeded bug.
    pub fn has_flaw(&self, flaw: SchedulerFlaw) -> bool {
        self.shared.flaws.has(flaw)
    }

    fn has_lease(&self) -> bool {
        self.shared.storage.has_lease() || self.shared.flaws.has(SchedulerFlaw::UncheckedLease)
    }

    /// Returns `None` if the window ends before these timestamps.
    fn allocate_timestamps(&self, count: u32) -> Result<Option<Timestamp>, RequestError> {
        if !(1..=TIMESTAMPS_MAX).contains(&count) {
            return Err(RequestError::TimestampCount { count });
        }
        Ok(self.with_oracle(|oracle, now, time_ms| oracle.allocate(count, now, time_ms)))
    }

    async fn extend_window(&self, writer: &mut StateWriter) -> Result<(), Error> {
        let next = self.with_oracle(TimestampOracle::next_window);
        let end_ms = next.ok_or(RequestError::TimestampsExhausted)?;
        if self.shared.flaws.has(SchedulerFlaw::UnsavedTimestampWindow) {
            self.shared.timekeeper().oracle.on_saved(end_ms);
        }
        self.save(writer, StateCommand::SetTimestampWindow { end_ms }).await?;
        self.shared.counters.timestamp_windows.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    // Ids.

    /// Allocates `count` consecutive new ids and returns the last one. Saves when the reserved
    /// range is used up.
    pub async fn ids(&self, count: u32) -> Result<u64, Error> {
        if count > IDS_MAX {
            return Err(RequestError::IdCount { count }.into());
        }
        let mut writer = self.writer().await?;
        self.allocate_ids(&mut writer, count).await
    }

    /// Like [`ids`](Self::ids), for callers that hold the writer.
    async fn allocate_ids(&self, writer: &mut StateWriter, count: u32) -> Result<u64, Error> {
        // A count missing in the request means one.
        let count = count.max(1);
        loop {
            let end = {
                let mut ids = self.shared.ids();
                match ids.allocate(count) {
                    Some(last) => return Ok(last),
                    None => ids.next_end(count),
                }
            };
            if self.shared.flaws.has(SchedulerFlaw::UnsavedIdRange) {
                self.shared.ids().on_saved(end);
                continue;
            }
            self.save(writer, StateCommand::ReserveIds { end }).await?;
        }
    }

    // Bootstrap.

    /// Returns true if a first store has created the first region.
    pub fn is_bootstrapped(&self) -> bool {
        self.shared.state().is_bootstrapped()
    }

    /// Registers the first store with the first region, which covers all keys and has one peer,
    /// with ids from [`ids`](Self::ids). Saves. Later calls fail with
    /// [`RequestError::AlreadyBootstrapped`].
    pub async fn bootstrap(&self, store: Store, region: RegionHeartbeat) -> Result<(), Error> {
        let mut writer = self.writer().await?;
        if self.is_bootstrapped() {
            return Err(RequestError::AlreadyBootstrapped.into());
        }
        let [peer] = region.region.peers[..] else {
            return Err(RequestError::InvalidFirstRegion("has one peer").into());
        };
        if region.region.range != KeyRange::ALL {
            return Err(RequestError::InvalidFirstRegion("has all keys").into());
        }
        if peer.store != store.id {
            return Err(RequestError::InvalidFirstRegion("is on the first store").into());
        }
        self.check_allocated("store", store.id.get())?;
        self.check_allocated("region", region.region.id.get())?;
        self.check_allocated("peer", peer.id.get())?;
        let id = store.id;
        let region = Box::new(region);
        self.save(&mut writer, StateCommand::Bootstrap { store, region }).await?;
        self.shared.state_mut().on_store_contact(id, self.shared.clock.now());
        Ok(())
    }

    fn check_allocated(&self, kind: &'static str, id: u64) -> Result<(), RequestError> {
        if self.shared.ids().is_allocated(id) {
            Ok(())
        } else {
            Err(RequestError::IdNotAllocated { kind, id })
        }
    }

    fn check_bootstrapped(&self) -> Result<(), RequestError> {
        if self.is_bootstrapped() { Ok(()) } else { Err(RequestError::NotBootstrapped) }
    }

    // Stores.

    /// Returns the store with this id, which may be a tombstone.
    pub fn store(&self, id: u64) -> Result<StoreView, RequestError> {
        self.check_bootstrapped()?;
        let state = self.shared.state();
        StoreId::new(id)
            .and_then(|id| state.stores().get(&id).cloned())
            .ok_or(RequestError::StoreNotFound(id))
    }

    /// Returns all stores by id, including tombstones.
    pub fn stores(&self) -> Vec<StoreView> {
        self.shared.state().stores().values().cloned().collect()
    }

    // Regions.

    /// Returns the region that contains an encoded key.
    pub fn region_by_key(&self, key: &[u8]) -> Result<Option<Arc<RegionHeartbeat>>, RequestError> {
        self.check_bootstrapped()?;
        Ok(self.shared.state().regions().by_key(key).cloned())
    }

    /// Returns the region to the left of the one that contains `key`.
    pub fn region_before(&self, key: &[u8]) -> Result<Option<Arc<RegionHeartbeat>>, RequestError> {
        self.check_bootstrapped()?;
        Ok(self.shared.state().regions().previous(key).cloned())
    }

    /// Returns the region with this id.
    pub fn region_by_id(&self, id: u64) -> Result<Option<Arc<RegionHeartbeat>>, RequestError> {
        self.check_bootstrapped()?;
        let Some(id) = RegionId::new(id) else {
            return Ok(None);
        };
        Ok(self.shared.state().regions().by_id(id).cloned())
    }

    /// Returns up to `limit` regions that overlap `range`, in key order.
    pub fn regions(
        &self,
        range: &KeyRange,
        limit: usize,
    ) -> Result<Vec<Arc<RegionHeartbeat>>, RequestError> {
        self.check_bootstrapped()?;
        let mut found = Vec::<Arc<RegionHeartbeat>>::new();
        let mut rest = range.clone();
        // In pages, because heartbeats wait for the lock on the threads that serve timestamps.
        loop {
            let count = (limit - found.len()).min(REGIONS_COPIED_MAX.get());
            let state = self.shared.state();
            let page = Vec::from_iter(state.regions().covering(&rest).take(count).cloned());
            drop(state);
            let Some((first, last)) = page.first().zip(page.last()) else { return Ok(found) };
            // Regions may have merged since the last page.
            while found.pop_if(|it| it.region.range.end() > first.region.range.start()).is_some() {}
            let behind = rest
                .split_at(last.region.range.end())
                .filter(|_| REGIONS_COPIED_MAX.crossed_if(page.len() == count));
            found.extend(page);
            let Some((_, behind)) = behind else { return Ok(found) };
            rest = behind;
        }
    }

    // Background maintenance.

    /// Saves deferred changes: the next range of timestamps and ids before requests have to wait
    /// for it, regions from heartbeats, finished operators, tombstones of emptied stores, events,
    /// and the ends of permits and labels. Called periodically.
    pub async fn maintain(&self) -> Result<(), LeadershipLost> {
        self.end_permits().await?;
        let mut writer = self.writer().await?;
        self.save_node_events(&mut writer).await?;
        self.tombstone_empty_stores(&mut writer).await?;
        self.save_operator_history(&mut writer).await?;
        self.expire_region_labels(&mut writer).await?;
        self.vote_on_time();
        if self.is_time_settled() && self.with_oracle(TimestampOracle::is_window_due) {
            match self.extend_window(&mut writer).await {
                // The requests that exhaust the timestamps get this error themselves.
                Ok(()) | Err(Error::Rejected(_)) => {}
                Err(Error::LeadershipLost(lost)) => return Err(lost),
            }
        }
        self.maintain_gc(&mut writer).await?;
        let next_end = {
            let ids = self.shared.ids();
            (ids.remaining() < IDS_LOW).then(|| ids.next_end(1))
        };
        if let Some(end) = next_end {
            self.write(&mut writer, StateCommand::ReserveIds { end }).await?;
        }
        let mut saved = Vec::new();
        let mut removed = Vec::new();
        {
            let mut state = self.shared.state_mut();
            for id in state.regions_mut().take_unsaved(REGIONS_SAVED_MAX.get()) {
                match state.regions().by_id(id) {
                    Some(report) => saved.push(RegionHeartbeat::clone(report)),
                    None => removed.push(id),
                }
            }
        }
        if saved.is_empty() && removed.is_empty() {
            return Ok(());
        }
        self.write(&mut writer, StateCommand::SaveRegions { saved, removed }).await
    }

    /// Returns true if more regions wait to be saved than one maintenance takes.
    pub(crate) fn has_region_backlog(&self) -> bool {
        REGIONS_SAVED_MAX.is_exceeded(self.shared.state().regions().unsaved_len())
    }

    /// Waits for the right to save, and completes a write that another caller has abandoned.
    /// Afterwards memory equals storage, so the caller can rely on it even if there is nothing to
    /// change.
    async fn writer(&self) -> Result<StateWriterGuard<'_>, LeadershipLost> {
        let mut writer = self.shared.writer.lock().await;
        self.finish_write(&mut writer).await?;
        self.confirm_leadership().await?;
        Ok(writer)
    }

    /// Confirms that no other member has saved anything.
    async fn confirm_leadership(&self) -> Result<(), LeadershipLost> {
        if !self.has_lease() {
            self.shared.storage.confirm_leadership().await?;
        }
        if self.is_open() { Ok(()) } else { Err(LeadershipLost) }
    }

    async fn save(&self, writer: &mut StateWriter, command: StateCommand) -> Result<(), Error> {
        if let Some(feature) = command.feature() {
            self.cluster_version().check(feature).map_err(RequestError::from)?;
        }
        Ok(self.write(writer, command).await?)
    }

    async fn write(
        &self,
        writer: &mut StateWriter,
        command: StateCommand,
    ) -> Result<(), LeadershipLost> {
        let time_ms = self.time_ms();
        let events = {
            let state = self.shared.state();
            let events = describe(&command, &state);
            // Here, so that no route can change the cluster without a line.
            let is_routine = matches!(command, StateCommand::PutOperatorOutcomes(_));
            for ClusterEvent { kind, subject, text, .. } in events.iter().filter(|_| !is_routine) {
                tracing::info!(target: "audit", kind, subject, text, "changing the cluster");
            }
            StateCommand::PutEvents(state.events.records_for(events, time_ms))
        };
        let mut records = command.records();
        records.append(&events.records());
        writer.in_flight = Some(([command, events], self.shared.storage.save(records)));
        self.finish_write(writer).await
    }

    /// Waits for the write in flight, and applies it.
    async fn finish_write(&self, writer: &mut StateWriter) -> Result<(), LeadershipLost> {
        let Some((_, saving)) = &mut writer.in_flight else { return Ok(()) };
        if !self.is_open() {
            return Err(LeadershipLost);
        }
        let saved = saving.await;
        let (commands, _) = writer.in_flight.take().expect("a write was in flight");
        match saved {
            Ok(()) => {
                for command in commands {
                    self.apply(command);
                }
            }
            // Memory and storage may differ now.
            Err(LeadershipLost) => self.close(),
        }
        saved
    }

    fn apply(&self, command: StateCommand) {
        match &command {
            StateCommand::SetTimestampWindow { end_ms } => {
                self.shared.timekeeper().oracle.on_saved(*end_ms)
            }
            StateCommand::ReserveIds { end } => self.shared.ids().on_saved(*end),
            StateCommand::Bootstrap { region, .. } => {
                self.shared.placer_mail().heartbeats.push((Arc::from(region.clone()), false));
            }
            _ => {}
        }
        self.shared.state_mut().apply(command);
    }
}

const POISONED: &str = "no panic while the lock is held";

impl Shared {
    fn timekeeper(&self) -> MutexGuard<'_, Timekeeper> {
        self.timekeeper.lock().expect(POISONED)
    }

    fn ids(&self) -> MutexGuard<'_, IdAllocator> {
        self.ids.lock().expect(POISONED)
    }

    fn unloaded(&self) -> MutexGuard<'_, Option<Arc<dyn EngineSnapshot>>> {
        self.unloaded.lock().expect(POISONED)
    }

    fn placer_mail(&self) -> MutexGuard<'_, PlacerMail> {
        self.placer_mail.lock().expect(POISONED)
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().expect(POISONED)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().expect(POISONED)
    }
}
