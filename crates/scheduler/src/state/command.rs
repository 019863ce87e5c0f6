//! Commands that change the persistent state.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_auth::AuthPolicy;
use kiva_base::{RegionId, StoreId, Timestamp};

use super::ClusterMeta;
use crate::config::ScheduleConfig;
use crate::event::ClusterEvent;
use crate::gc::GcBarrier;
use crate::keyspace::Keyspace;
use crate::log_loss::StoreLog;
use crate::members::Member;
use crate::operator_history::OperatorOutcome;
use crate::permit::PermitPatch;
use crate::range_journal::JournalPatch;
use crate::region_labels::LabelPatch;
use crate::regions::RegionHeartbeat;
use crate::rules::{Rule, RuleGroup};
use crate::store::{Store, StoreSettings};
use crate::upgrade::VersionRecord;

/// Change of the persistent state.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StateCommand {
    /// Creates the cluster, at the version of this binary.
    CreateCluster(ClusterMeta),
    /// Raises the cluster version, or changes the hold of upgrades.
    PutVersion(VersionRecord),
    /// Registers the first store with the first region.
    Bootstrap {
        /// First store.
        store: Store,
        /// Region that covers all keys.
        region: Box<RegionHeartbeat>,
    },
    /// Allows timestamps up to this time.
    SetTimestampWindow {
        /// End of the window in Unix milliseconds.
        end_ms: u64,
    },
    /// Allows ids up to this one.
    ReserveIds {
        /// First id that is not reserved.
        end: u64,
    },
    /// Adds, updates or removes a member of the scheduler.
    PutMember(Member),
    /// Does so for several members at once.
    PutMembers(Vec<Member>),
    /// Adds or updates a store.
    PutStore(Store),
    /// Updates the log state of a store.
    PutStoreLog(StoreId, StoreLog),
    /// Changes the settings of a store.
    PutStoreSettings(StoreId, StoreSettings),
    /// Changes the dynamic configuration.
    PutConfig(ScheduleConfig),
    /// Adds or replaces a placement rule.
    PutRule(Rule),
    /// Removes the placement rule with this name.
    RemoveRule(String),
    /// Replaces the rule groups with these names.
    PutRuleGroups(BTreeMap<String, RuleGroup>),
    /// Removes and adds label rules.
    PatchRegionLabels(LabelPatch),
    /// Adds or updates a keyspace.
    PutKeyspace(Keyspace),
    /// Replaces the users and roles.
    PutAuthPolicy(AuthPolicy),
    /// Adds finished operators to the history.
    PutOperatorOutcomes(Vec<OperatorOutcome>),
    /// Grants and ends permits to stop.
    PatchPermits(PermitPatch),
    /// Adds events, or raises their counts.
    PutEvents(Vec<ClusterEvent>),
    /// Removes the records of `MetaStorage`, which has these keys.
    RemoveMetaStorage(Vec<Bytes>),
    /// Advances the GC safe point.
    AdvanceSafePoint(Timestamp),
    /// Sets the timestamp for external readers.
    SetExternalTimestamp(Timestamp),
    /// Adds or moves a GC barrier.
    PutGcBarrier(GcBarrier),
    /// Removes the GC barrier of a service.
    RemoveGcBarrier(Bytes),
    /// Records an import or a range deletion.
    PatchRangeJournal(JournalPatch),
    /// Writes or removes a record of `kiva ctl`.
    PutToolRecord(Bytes, Option<Bytes>),
    /// Saves regions from heartbeats, as they were when the command was created. Deferred, so that
    /// lookups work right after a restart without a write per heartbeat.
    SaveRegions {
        /// Current regions.
        saved: Vec<RegionHeartbeat>,
        /// Regions that no longer exist.
        removed: Vec<RegionId>,
    },
}
