//! Persistent state of the scheduler: the commands that change it, and their records.
//!
//! A command is plain data and leaves nothing to decide. Executing it means saving its records and
//! calling [`apply`](State::apply), both of which are deterministic. A Raft log entry contains the
//! records; the next leader loads them.
//!
//! The layout of keys and records is in `docs/formats.md`, section "Scheduler".

mod command;
mod records;
mod version;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kiva_api::store::RangeChange;
use kiva_auth::AuthPolicy;
use kiva_base::{ClusterId, KeyRange, Moment, StoreId, Timestamp};
use kiva_engine::{Cf, EngineSnapshot, Order, WriteBatch};
use prost::Message;

use crate::cluster::{ClusterView, Locations, StoreCondition, relative_capacity};
use crate::config::{ConfigOverrides, ScheduleConfig};
use crate::error::SchedulerOpenError;
use crate::event::EventLog;
use crate::flaw::SchedulerFlaws;
use crate::gc::{GcBarrier, SafePoints};
use crate::keyspace::Keyspaces;
use crate::limits::{HOT_PERCENT, STORE_SILENT};
use crate::log_loss::StoreLog;
use crate::members::{MemberProgress, Members};
use crate::meta_storage::MetaStorage;
use crate::node_history::NodeHistory;
use crate::operator_history::OperatorHistory;
use crate::permit::{Permit, PermitPatch, Permits};
use crate::range_journal::{JournalPatch, RangeJournal};
use crate::region_labels::{LabelPatch, RegionLabels};
use crate::regions::RegionMap;
use crate::rules::{RuleGroup, Rules};
use crate::settings::ClusterSettings;
use crate::store::{Store, StoreSettings, StoreStats, StoreView};
use crate::upgrade::{ClusterNode, Upgrade, VersionRecord};
use crate::wire;

pub use command::StateCommand;
pub(crate) use records::encode_policy;
pub use records::policy_copy_record;
pub use version::{ETCD_FOUNDER, load_version};

/// Permanent metadata of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterMeta {
    /// Cluster id.
    pub cluster: ClusterId,
    /// Permanent settings.
    pub settings: ClusterSettings,
    /// Creation time in Unix milliseconds.
    pub created_ms: u64,
}

/// Persistent state, and the data that heartbeats add in memory.
#[derive(Clone, Debug)]
pub struct State {
    cluster_meta: ClusterMeta,
    upgrade: Upgrade,
    pub(crate) nodes: NodeHistory,
    pub(crate) permits: Permits,
    pub(crate) events: EventLog,
    is_bootstrapped: bool,
    window_end_ms: u64,
    ids_end: u64,
    members: Members,
    /// Progress of the members; in memory only.
    member_progress: Option<MemberProgress>,
    safe_points: SafePoints,
    range_journal: RangeJournal,
    tool_records: BTreeMap<Bytes, Bytes>,
    external_ts: Timestamp,
    config: Arc<ScheduleConfig>,
    /// Temporary overrides of the configuration; in memory only.
    overrides: ConfigOverrides,
    rules: Arc<Rules>,
    region_labels: Arc<RegionLabels>,
    operator_history: OperatorHistory,
    keyspaces: Keyspaces,
    auth_policy: Arc<AuthPolicy>,
    stores: BTreeMap<StoreId, StoreView>,
    /// Locations derived from the store labels and the configuration.
    locations: Locations,
    logs: BTreeMap<StoreId, StoreLog>,
    regions: RegionMap,
    /// Time of the last store heartbeat with writes, in Unix milliseconds; in memory only.
    last_write_ms: u64,
}

impl State {
    /// Creates the state of a new cluster.
    pub fn new(cluster_meta: ClusterMeta) -> Self {
        Self {
            cluster_meta,
            upgrade: Upgrade::new(VersionRecord::NEW),
            nodes: NodeHistory::default(),
            permits: Permits::default(),
            events: EventLog::default(),
            is_bootstrapped: false,
            window_end_ms: 0,
            ids_end: 0,
            members: Members::default(),
            member_progress: None,
            safe_points: SafePoints::default(),
            range_journal: RangeJournal::default(),
            tool_records: BTreeMap::new(),
            external_ts: Timestamp::ZERO,
            config: Arc::default(),
            overrides: ConfigOverrides::default(),
            rules: Arc::default(),
            region_labels: Arc::default(),
            operator_history: OperatorHistory::default(),
            keyspaces: Keyspaces::default(),
            auth_policy: Arc::default(),
            stores: BTreeMap::new(),
            locations: Locations::default(),
            logs: BTreeMap::new(),
            regions: RegionMap::default(),
            last_write_ms: 0,
        }
    }

    /// Returns the permanent metadata of the cluster.
    pub fn cluster_meta(&self) -> ClusterMeta {
        self.cluster_meta
    }

    /// Returns the cluster version and the state of an upgrade.
    pub fn upgrade(&self) -> &Upgrade {
        &self.upgrade
    }

    /// Returns the state of an upgrade for an update.
    pub fn upgrade_mut(&mut self) -> &mut Upgrade {
        &mut self.upgrade
    }

    /// Returns true if a first store has created the first region.
    pub fn is_bootstrapped(&self) -> bool {
        self.is_bootstrapped
    }

    /// Returns the end of the timestamp window in Unix milliseconds.
    pub fn window_end_ms(&self) -> u64 {
        self.window_end_ms
    }

    /// Returns the end of the reserved id range.
    pub fn ids_end(&self) -> u64 {
        self.ids_end
    }

    /// Returns the members of the scheduler.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Returns true if a member responds to the leader.
    pub fn is_active_member(&self, member: StoreId) -> bool {
        self.member_progress.as_ref().is_some_and(|progress| progress.active.contains(&member))
    }

    /// Returns true if a member is a voter, which it becomes after it has caught up.
    pub fn is_voting_member(&self, member: StoreId) -> bool {
        self.member_progress.as_ref().is_some_and(|progress| progress.voters.contains(&member))
    }

    /// Returns the progress of the members; `None` until the leader has looked at it.
    pub fn member_progress(&self) -> Option<&MemberProgress> {
        self.member_progress.as_ref()
    }

    /// Updates the progress of the members.
    pub fn on_member_progress(&mut self, progress: MemberProgress) {
        self.member_progress = Some(progress);
    }

    /// Returns the GC safe points and barriers.
    pub fn safe_points(&self) -> &SafePoints {
        &self.safe_points
    }

    /// Returns the recent imports and range deletions.
    pub fn range_journal(&self) -> &RangeJournal {
        &self.range_journal
    }

    /// Returns the records of `kiva ctl`, such as the state of a restore.
    pub fn tool_records(&self) -> &BTreeMap<Bytes, Bytes> {
        &self.tool_records
    }

    /// Returns the timestamp for external readers; zero if not set.
    pub fn external_ts(&self) -> Timestamp {
        self.external_ts
    }

    /// Returns the stores by id.
    pub fn stores(&self) -> &BTreeMap<StoreId, StoreView> {
        &self.stores
    }

    /// Returns the regions.
    pub fn regions(&self) -> &RegionMap {
        &self.regions
    }

    /// Returns the regions for an update.
    pub fn regions_mut(&mut self) -> &mut RegionMap {
        &mut self.regions
    }

    /// Handles a store heartbeat.
    pub fn on_store_heartbeat(
        &mut self,
        store: StoreId,
        stats: StoreStats,
        wall_ms: u64,
        now: Moment,
    ) {
        if stats.keys_written > 0 {
            self.last_write_ms = wall_ms;
        }
        if let Some(view) = self.stores.get_mut(&store) {
            view.stats = stats;
            view.size_at_heartbeat = self.regions.store_regions(store).size_bytes;
            view.last_heartbeat_ms = wall_ms;
        }
        self.on_store_contact(store, now);
    }

    /// Updates the resolved timestamp of a store, and the one up to which its replicas are
    /// complete. The latter is saved with the next change of its log state.
    pub fn on_resolved_ts(
        &mut self,
        store: StoreId,
        resolved_ts: Timestamp,
        complete_ts: Timestamp,
    ) {
        if let Some(view) = self.stores.get_mut(&store) {
            view.resolved_ts = resolved_ts;
            let log = self.logs.entry(store).or_default();
            log.complete_ts = log.complete_ts.max(complete_ts);
        }
    }

    /// Records the start of a store, which may have ended before it reported its last writes.
    pub fn on_store_start(&mut self, wall_ms: u64) {
        self.last_write_ms = wall_ms;
    }

    /// Returns the time of the last store heartbeat with writes, or of the last start of a store,
    /// since this member leads: in Unix milliseconds, or 0.
    pub fn last_write_ms(&self) -> u64 {
        self.last_write_ms
    }

    /// Records a sign of life from a store.
    pub fn on_store_contact(&mut self, store: StoreId, now: Moment) {
        if let Some(view) = self.stores.get_mut(&store) {
            view.last_contact = Some(now);
        }
    }

    /// Records the end of the stream on which a store's leaders send heartbeats, or `None` while it
    /// works.
    pub fn on_heartbeat_stream(&mut self, store: StoreId, ended: Option<Moment>) {
        if let Some(view) = self.stores.get_mut(&store) {
            view.stream_ended = ended;
        }
    }

    /// Returns the log state of a store.
    pub fn store_log(&self, store: StoreId) -> StoreLog {
        self.logs.get(&store).cloned().unwrap_or_default()
    }

    /// Returns the saved configuration.
    pub fn config(&self) -> &ScheduleConfig {
        &self.config
    }

    /// Returns the configuration in effect at `now`, including temporary overrides.
    pub fn config_at(&self, now: Moment) -> Arc<ScheduleConfig> {
        self.overrides.apply_to(&self.config, now)
    }

    /// Returns the temporary overrides for an update.
    pub fn overrides_mut(&mut self) -> &mut ConfigOverrides {
        &mut self.overrides
    }

    /// Returns the placement rules.
    pub fn rules(&self) -> &Arc<Rules> {
        &self.rules
    }

    /// Returns the region labels.
    pub fn region_labels(&self) -> &Arc<RegionLabels> {
        &self.region_labels
    }

    /// Returns the latest finished operators.
    pub fn operator_history(&self) -> &OperatorHistory {
        &self.operator_history
    }

    /// Returns the keyspaces.
    pub fn keyspaces(&self) -> &Keyspaces {
        &self.keyspaces
    }

    /// Returns the users and roles.
    pub fn auth_policy(&self) -> &Arc<AuthPolicy> {
        &self.auth_policy
    }

    /// Returns the default number of peers per region.
    pub fn replicas(&self) -> u32 {
        self.config.replicas.unwrap_or(self.cluster_meta.settings.replicas)
    }

    fn put_config(&mut self, config: ScheduleConfig) {
        self.config = Arc::new(config);
        self.update_locations();
    }

    fn put_store_settings(&mut self, store: StoreId, settings: StoreSettings) {
        if let Some(view) = self.stores.get_mut(&store) {
            view.settings = settings;
        }
        self.update_locations();
    }

    fn update_locations(&mut self) {
        self.locations = Locations::new(&self.config.location_labels, &self.stores);
    }

    /// Creates the input of placement decisions at `now`. For a store without heartbeats since the
    /// start, the time without a heartbeat counts from `started`.
    pub fn cluster(
        &self,
        regions: &RegionMap,
        started: Moment,
        now: Moment,
        flaws: SchedulerFlaws,
    ) -> ClusterView {
        let config = self.config_at(now);
        let largest = self.stores.values().map(|view| view.stats.capacity).max().unwrap_or(0);
        let condition = |view: &StoreView| {
            let tally = regions.store_regions(view.store.id);
            let node = ClusterNode::Store(view.store.id);
            let report_age = self.upgrade.report_age(view.store.id, now).unwrap_or_default();
            let is_draining = self.permits.is_draining(node);
            StoreCondition {
                is_draining,
                state: view.store.state,
                health: view.health(started, now, &config),
                is_silent: report_age.min(view.silence(started, now)) >= STORE_SILENT,
                is_unsteady: self.nodes.backoff(node, now).is_some(),
                lost_peers: self.store_log(view.store.id).lost_peers,
                peers: tally.peers,
                leaders: tally.leaders,
                size_bytes: tally.size_bytes,
                weight_bytes: tally.weight_bytes,
                arriving: 0,
                arriving_max: match view.settings.arriving_max {
                    0 => config.arriving_max,
                    own => own as usize,
                },
                leader_weight: if is_draining || self.nodes.is_stopping(node, now) {
                    0
                } else {
                    view.settings.leader_weight
                },
                data_weight: view.settings.data_weight,
                relative_capacity: relative_capacity(view.stats.capacity, largest),
                growth_bytes: tally.size_bytes.wrapping_sub(view.size_at_heartbeat).cast_signed(),
                stats: view.stats,
            }
        };
        let mean_load = regions.total_load() / (self.stores.len() as u64).max(1);
        ClusterView {
            replicas: self.replicas() as usize,
            api_version: self.cluster_meta.settings.api_version,
            rules: self.rules.clone(),
            region_labels: self.region_labels.clone(),
            locations: self.locations.clone(),
            stores: self.stores.iter().map(|(&id, view)| (id, condition(view))).collect(),
            hot_keys_per_s: config.hot_keys_per_s.max(mean_load / 100 * HOT_PERCENT),
            config,
            flaws,
        }
    }

    /// Applies a command after its records have been saved.
    pub fn apply(&mut self, command: StateCommand) {
        match command {
            StateCommand::CreateCluster(meta) => self.cluster_meta = meta,
            StateCommand::PutVersion(record) => self.upgrade.on_saved(record),
            StateCommand::Bootstrap { store, region } => {
                assert!(!self.is_bootstrapped, "a cluster is bootstrapped once");
                self.is_bootstrapped = true;
                self.put_store(store);
                let observed = self.regions.observe(*region);
                assert!(observed.is_ok(), "the first region overlaps no other: {observed:?}");
                // The region was saved with the same command.
                self.regions.on_loaded([]);
            }
            StateCommand::SetTimestampWindow { end_ms } => self.window_end_ms = end_ms,
            StateCommand::ReserveIds { end } => self.ids_end = end,
            StateCommand::PutMember(member) => self.members.put(member),
            StateCommand::PutMembers(all) => {
                for member in all {
                    self.members.put(member);
                }
            }
            StateCommand::PutStore(store) => self.put_store(store),
            StateCommand::PutStoreLog(store, log) => {
                self.logs.insert(store, log);
            }
            StateCommand::PutStoreSettings(store, settings) => {
                self.put_store_settings(store, settings)
            }
            StateCommand::PutConfig(config) => self.put_config(config),
            StateCommand::PutRule(rule) => Arc::make_mut(&mut self.rules).put(rule),
            StateCommand::RemoveRule(name) => {
                Arc::make_mut(&mut self.rules).remove(&name);
            }
            StateCommand::PutRuleGroups(groups) => {
                Arc::make_mut(&mut self.rules).groups_mut().put(groups);
            }
            StateCommand::PatchRegionLabels(patch) => {
                Arc::make_mut(&mut self.region_labels).apply(patch);
            }
            StateCommand::PutKeyspace(keyspace) => self.keyspaces.put(keyspace),
            StateCommand::PutAuthPolicy(policy) => self.auth_policy = Arc::new(policy),
            StateCommand::PutOperatorOutcomes(ended) => {
                for outcome in ended {
                    self.operator_history.put(outcome);
                }
            }
            StateCommand::PatchPermits(patch) => self.permits.apply(patch),
            StateCommand::PutEvents(events) => {
                for event in events {
                    self.events.put(event);
                }
            }
            StateCommand::RemoveMetaStorage(_) => {}
            StateCommand::AdvanceSafePoint(safe_point) => self.safe_points.advance_to(safe_point),
            StateCommand::SetExternalTimestamp(ts) => self.external_ts = ts,
            StateCommand::PutGcBarrier(barrier) => self.safe_points.put_barrier(barrier),
            StateCommand::RemoveGcBarrier(service) => self.safe_points.remove_barrier(&service),
            StateCommand::PatchRangeJournal(patch) => self.range_journal.apply(patch),
            StateCommand::PutToolRecord(key, Some(value)) => {
                _ = self.tool_records.insert(key, value)
            }
            StateCommand::PutToolRecord(key, None) => _ = self.tool_records.remove(&key),
            // The regions in memory are at least as new.
            StateCommand::SaveRegions { .. } => {}
        }
    }

    fn put_store(&mut self, store: Store) {
        let view = match self.stores.get(&store.id) {
            Some(known) => StoreView { store, ..known.clone() },
            None => StoreView::new(store),
        };
        self.stores.insert(view.store.id, view);
        self.update_locations();
    }
}

/// Column family of all records.
const FAMILY: Cf = Cf::Default;

const CLUSTER_META: &[u8] = b"s/birth";
const CLUSTER_VERSION: &[u8] = b"s/version";
const BOOTSTRAPPED: &[u8] = b"s/bootstrapped";
const LEADER: &[u8] = b"s/leader";
const WINDOW: &[u8] = b"s/window";
const IDS: &[u8] = b"s/ids";
const SAFE_POINT: &[u8] = b"s/safe-point";
const EXTERNAL: &[u8] = b"s/external";
const GC_BARRIER: &[u8] = b"s/hold/";
const RANGE_CHANGE: &[u8] = b"s/range-change/";
const TOOL: &[u8] = b"s/tool/";
const CONFIG: &[u8] = b"s/policy";
const MEMBER: &[u8] = b"s/member/";
const STORE: &[u8] = b"s/store/";
const LOG: &[u8] = b"s/log/";
const STORE_SETTINGS: &[u8] = b"s/ways/";
const RULE: &[u8] = b"s/rule/";
const RULE_GROUP: &[u8] = b"s/rule-group/";
const LABEL_RULE: &[u8] = b"s/label-rule/";
const KEYSPACE: &[u8] = b"s/keyspace/";
const AUTH: &[u8] = b"s/auth";
const AUTH_VERSION: &[u8] = b"s/auth-version";
const OUTCOME: &[u8] = b"s/outcome/";
const PERMIT: &[u8] = b"s/permit/";
const EVENT: &[u8] = b"s/event/";
const REVISION: &[u8] = b"s/revision";
const META_ENTRY: &[u8] = b"s/pair/";
const REGION: &[u8] = b"s/region/";

/// Layout version, the first byte of every record.
const VERSION: u8 = 1;

/// Returns the record that a new leader writes first. Its content is never read; its commit proves
/// that all earlier writes are either applied or rejected.
pub fn leader_record(member: StoreId) -> WriteBatch {
    let mut batch = WriteBatch::new();
    let mut record = vec![VERSION];
    record.extend_from_slice(&member.get().to_be_bytes());
    batch.put(FAMILY, LEADER, &record);
    batch
}

/// Returns the record by which stores know that the cluster has regions.
pub(crate) fn bootstrapped_record() -> WriteBatch {
    let mut batch = WriteBatch::new();
    batch.put(FAMILY, BOOTSTRAPPED, &[VERSION]);
    batch
}

/// Loads the metadata of the cluster from a snapshot; `None` if there is no cluster.
pub fn load_cluster_meta(
    snapshot: &dyn EngineSnapshot,
) -> Result<Option<ClusterMeta>, SchedulerOpenError> {
    let Some(meta) = snapshot.get(FAMILY, CLUSTER_META)? else {
        return Ok(None);
    };
    body(&meta)
        .and_then(|body| wire::decode_cluster_meta(body).map_err(to_text))
        .map(Some)
        .map_err(|reason| damaged(CLUSTER_META, reason))
}

/// Adds the records of a directory from before the scheduler was replicated to `batch`, at their
/// current keys. Returns the metadata of that cluster; `None` if there is none.
pub fn migrate_records(
    snapshot: &dyn EngineSnapshot,
    batch: &mut WriteBatch,
) -> Result<Option<ClusterMeta>, SchedulerOpenError> {
    let Some(meta) = snapshot.get(Cf::Local, CLUSTER_META)? else {
        return Ok(None);
    };
    let range = KeyRange::prefix(&b"s/"[..]);
    let mut records = snapshot.iter(Cf::Local, &range, Order::Forward);
    while let Some((key, record)) = records.next()? {
        batch.put(FAMILY, &key, &record);
        batch.delete(Cf::Local, &key);
    }
    let meta = body(&meta).and_then(|body| wire::decode_cluster_meta(body).map_err(to_text));
    meta.map(Some).map_err(|reason| damaged(CLUSTER_META, reason))
}

/// Loads the members from a snapshot, which may be outdated on a follower.
pub fn load_members(snapshot: &dyn EngineSnapshot) -> Result<Members, SchedulerOpenError> {
    let mut members = Members::default();
    for_each_record(snapshot, MEMBER, |_, body| {
        members.put(wire::decode_member(body).map_err(to_text)?);
        Ok(())
    })?;
    Ok(members)
}

/// Loads the stores from a snapshot, likewise.
pub fn load_stores(snapshot: &dyn EngineSnapshot) -> Result<Vec<Store>, SchedulerOpenError> {
    let mut stores = Vec::new();
    for_each_record(snapshot, STORE, |_, body| {
        stores.push(wire::decode_store(body).map_err(to_text)?);
        Ok(())
    })?;
    Ok(stores)
}

/// Loads the events from a snapshot, likewise.
pub fn load_events(snapshot: &dyn EngineSnapshot) -> Result<EventLog, SchedulerOpenError> {
    let mut events = EventLog::default();
    for_each_record(snapshot, EVENT, |_, body| {
        events.put(wire::decode_event(body).map_err(to_text)?);
        Ok(())
    })?;
    Ok(events)
}

/// Loads the end of the timestamp window in Unix milliseconds; 0 if there is none.
pub fn load_window_end_ms(snapshot: &dyn EngineSnapshot) -> Result<u64, SchedulerOpenError> {
    load_number(snapshot, WINDOW)
}

/// Loads the newest users and roles that a member knows: those of its records, or its
/// [copy](policy_copy_record). `None` does not mean that there are none: the member may be new.
pub fn load_known_policy(
    snapshot: &dyn EngineSnapshot,
) -> Result<Option<AuthPolicy>, SchedulerOpenError> {
    let known = [load_policy(snapshot, FAMILY)?, load_policy(snapshot, Cf::Local)?];
    Ok(known.into_iter().flatten().max_by_key(|policy| policy.version))
}

fn load_policy(
    snapshot: &dyn EngineSnapshot,
    family: Cf,
) -> Result<Option<AuthPolicy>, SchedulerOpenError> {
    let Some(record) = snapshot.get(family, AUTH)? else { return Ok(None) };
    let policy =
        body(&record).and_then(|it| serde_json::from_slice(it).map_err(|it| it.to_string()));
    policy.map(Some).map_err(|reason| damaged(AUTH, reason))
}

/// Loads the pairs of `MetaStorage`; `None` if they were moved, or never written here.
pub fn load_meta_storage(
    snapshot: &dyn EngineSnapshot,
) -> Result<Option<MetaStorage>, SchedulerOpenError> {
    let revision = load_number(snapshot, REVISION)?;
    let mut entries = Vec::new();
    if revision == 0 {
        return Ok(None);
    }
    for_each_record(snapshot, META_ENTRY, |key, body| {
        entries.push(wire::decode_meta_entry(key, body).ok_or("it is too short")?);
        Ok(())
    })?;
    Ok(Some(MetaStorage { revision, entries }))
}

/// Loads the complete state from a snapshot; `None` if there is no cluster.
pub fn load(snapshot: &dyn EngineSnapshot) -> Result<Option<State>, SchedulerOpenError> {
    let Some(mut state) = load_without_regions(snapshot)? else { return Ok(None) };
    state.regions = load_regions(snapshot)?;
    Ok(Some(state))
}

/// Loads all of the state but the regions, whose number has no limit.
pub(crate) fn load_without_regions(
    snapshot: &dyn EngineSnapshot,
) -> Result<Option<State>, SchedulerOpenError> {
    let Some(meta) = load_cluster_meta(snapshot)? else {
        return Ok(None);
    };
    let mut state = State::new(meta);
    state.upgrade.on_saved(load_version(snapshot)?);
    state.is_bootstrapped = snapshot.get(FAMILY, BOOTSTRAPPED)?.is_some();
    state.window_end_ms = load_window_end_ms(snapshot)?;
    state.ids_end = load_number(snapshot, IDS)?;
    state.safe_points.advance_to(Timestamp(load_number(snapshot, SAFE_POINT)?));
    state.external_ts = Timestamp(load_number(snapshot, EXTERNAL)?);
    for_each_record(snapshot, GC_BARRIER, |key, body| {
        let (safe_point, expires) = body.split_at_checked(8).ok_or("it is too short")?;
        state.safe_points.put_barrier(GcBarrier {
            service: Bytes::copy_from_slice(key),
            safe_point: Timestamp(number(safe_point)?),
            expires_at: number(expires)?,
        });
        Ok(())
    })?;
    state.range_journal.apply(load_range_changes(snapshot)?);
    for_each_record(snapshot, TOOL, |key, body| {
        state.tool_records.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(body));
        Ok(())
    })?;
    state.members = load_members(snapshot)?;
    state.auth_policy = Arc::new(load_policy(snapshot, FAMILY)?.unwrap_or_default());
    state.stores.extend(load_stores(snapshot)?.into_iter().map(|it| (it.id, StoreView::new(it))));
    for_each_record(snapshot, LOG, |key, body| {
        let id = StoreId::new(number(key)?).ok_or("a store has no id")?;
        state.logs.insert(id, wire::decode_log(body).map_err(to_text)?);
        Ok(())
    })?;
    for_each_record(snapshot, STORE_SETTINGS, |key, body| {
        let id = StoreId::new(number(key)?).ok_or("a store has no id")?;
        let settings = wire::decode_store_settings(body).map_err(to_text)?;
        state.stores.entry(id).and_modify(|view| view.settings = settings);
        Ok(())
    })?;
    for_each_record(snapshot, RULE, |_, body| {
        let rule = wire::decode_rule(body).map_err(to_text)?;
        Arc::make_mut(&mut state.rules).put(rule);
        Ok(())
    })?;
    state.apply(StateCommand::PutRuleGroups(load_rule_groups(snapshot)?));
    state.apply(StateCommand::PatchRegionLabels(load_label_rules(snapshot)?));
    for_each_record(snapshot, KEYSPACE, |_, body| {
        state.keyspaces.put(wire::decode_keyspace(body).map_err(to_text)?);
        Ok(())
    })?;
    for_each_record(snapshot, OUTCOME, |_, body| {
        state.operator_history.put(wire::decode_outcome(body).map_err(to_text)?);
        Ok(())
    })?;
    state.permits.apply(load_permits(snapshot)?);
    state.events = load_events(snapshot)?;
    // After the stores, whose locations it determines.
    state.put_config(load_config(snapshot)?.unwrap_or_default());
    // Only checked for damage.
    load_meta_storage(snapshot)?;
    Ok(Some(state))
}

/// Loads the saved regions.
pub(crate) fn load_regions(snapshot: &dyn EngineSnapshot) -> Result<RegionMap, SchedulerOpenError> {
    let mut regions = RegionMap::default();
    let mut on_disk = Vec::new();
    for_each_record(snapshot, REGION, |_, body| {
        let report = wire::decode_region(body).map_err(to_text)?;
        // Regions are saved late and in batches, so an old record may coexist with its replacement.
        on_disk.push(report.region.id);
        let _ = regions.observe(report);
        Ok(())
    })?;
    regions.on_loaded(on_disk);
    Ok(regions)
}

fn load_permits(snapshot: &dyn EngineSnapshot) -> Result<PermitPatch, SchedulerOpenError> {
    let mut patch = PermitPatch::new();
    for_each_record(snapshot, PERMIT, |key, body| {
        let (is_member, id) = key.split_first().ok_or("its key is too short")?;
        let id = StoreId::new(number(id)?).ok_or("a node has no id")?;
        let node = if *is_member == 0 { ClusterNode::Store(id) } else { ClusterNode::Member(id) };
        let (&[granted, expires, started, requester, shared], []) = body.as_chunks() else {
            return Err("it has a wrong length".into());
        };
        let [granted_ms, expires_ms, started_ms, requester] =
            [granted, expires, started, requester].map(u64::from_be_bytes);
        let is_shared = shared != [0; 8];
        patch.insert(node, Ok(Permit { granted_ms, expires_ms, started_ms, requester, is_shared }));
        Ok(())
    })?;
    Ok(patch)
}

fn load_range_changes(snapshot: &dyn EngineSnapshot) -> Result<JournalPatch, SchedulerOpenError> {
    let mut patch = JournalPatch::new();
    for_each_record(snapshot, RANGE_CHANGE, |_, body| {
        let change =
            RangeChange::decode(Message::decode(body).map_err(to_text)?).map_err(to_text)?;
        patch.insert(change.begin_ts, Some(change));
        Ok(())
    })?;
    Ok(patch)
}

/// Loads the saved configuration from a snapshot, which may be outdated on a follower.
pub fn load_config(
    snapshot: &dyn EngineSnapshot,
) -> Result<Option<ScheduleConfig>, SchedulerOpenError> {
    let Some(record) = snapshot.get(FAMILY, CONFIG)? else { return Ok(None) };
    let config = body(&record).and_then(|body| wire::decode_config(body).map_err(to_text));
    config.map(Some).map_err(|reason| damaged(CONFIG, reason))
}

fn load_rule_groups(
    snapshot: &dyn EngineSnapshot,
) -> Result<BTreeMap<String, RuleGroup>, SchedulerOpenError> {
    let mut groups = BTreeMap::new();
    for_each_record(snapshot, RULE_GROUP, |name, body| {
        let name = std::str::from_utf8(name).map_err(to_text)?;
        groups.insert(name.to_owned(), wire::decode_rule_group(body).map_err(to_text)?);
        Ok(())
    })?;
    Ok(groups)
}

fn load_label_rules(snapshot: &dyn EngineSnapshot) -> Result<LabelPatch, SchedulerOpenError> {
    let mut patch = LabelPatch::default();
    for_each_record(snapshot, LABEL_RULE, |_, body| {
        patch.put.push(wire::decode_label_rule(body).map_err(to_text)?);
        Ok(())
    })?;
    Ok(patch)
}

/// Loads the number under a key; 0 if there is none.
fn load_number(snapshot: &dyn EngineSnapshot, key: &[u8]) -> Result<u64, SchedulerOpenError> {
    match snapshot.get(FAMILY, key)? {
        Some(record) => body(&record).and_then(number).map_err(|reason| damaged(key, reason)),
        None => Ok(0),
    }
}

/// Calls `take` for each key with this prefix, with the rest of the key and the body of its record.
fn for_each_record(
    snapshot: &dyn EngineSnapshot,
    prefix: &[u8],
    mut take: impl FnMut(&[u8], &[u8]) -> Result<(), String>,
) -> Result<(), SchedulerOpenError> {
    let range = KeyRange::prefix(prefix.to_vec());
    let mut records = snapshot.iter(FAMILY, &range, Order::Forward);
    while let Some((key, record)) = records.next()? {
        body(&record)
            .and_then(|body| take(&key[prefix.len()..], body))
            .map_err(|reason| damaged(&key, reason))?;
    }
    Ok(())
}

fn body(record: &[u8]) -> Result<&[u8], String> {
    match record {
        [VERSION, body @ ..] => Ok(body),
        [other, ..] => Err(format!("its layout is version {other}, this program knows {VERSION}")),
        [] => Err("it is empty".to_owned()),
    }
}

fn number(bytes: &[u8]) -> Result<u64, String> {
    let bytes = <[u8; 8]>::try_from(bytes).map_err(|_| "a number in it has not eight bytes")?;
    Ok(u64::from_be_bytes(bytes))
}

fn to_text(error: impl std::error::Error) -> String {
    error.to_string()
}

fn damaged(key: &[u8], reason: String) -> SchedulerOpenError {
    SchedulerOpenError::Damaged { key: key.escape_ascii().to_string(), reason }
}

#[cfg(test)]
mod tests;
