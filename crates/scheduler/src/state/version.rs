//! Record of the cluster version, and the version of clusters from before that record.

use kiva_base::{ClusterVersion, Feature};
use kiva_engine::{Cf, EngineSnapshot};

use super::{
    CLUSTER_VERSION, FAMILY, REVISION, StateCommand, body, damaged, load_config, load_number,
};
use crate::config::{GcCollector, ScheduleConfig};
use crate::error::SchedulerOpenError;
use crate::limits::{MERGES_MAX, VERSION_1_ARRIVING_MAX};
use crate::upgrade::VersionRecord;

/// Record of the first voter of etcd's group. The scheduler only looks whether it exists.
pub const ETCD_FOUNDER: (Cf, &[u8]) = (Cf::Write, b"etcd-founder");

impl StateCommand {
    /// Returns the feature that the records of the command need.
    pub fn feature(&self) -> Option<Feature> {
        match self {
            Self::PutConfig(config) if has_zone_settings(config) => Some(Feature::ZoneSettings),
            Self::PutConfig(config) => config_feature(config),
            Self::PutRuleGroups(_) | Self::PatchRegionLabels(_) => Some(Feature::RuleGroups),
            Self::PutAuthPolicy(policy) => policy.is_enabled.then_some(Feature::Users),
            Self::PatchRangeJournal(_) => Some(Feature::RangeJournal),
            Self::PutToolRecord(..) => Some(Feature::ToolRecords),
            _ => None,
        }
    }
}

fn has_zone_settings(config: &ScheduleConfig) -> bool {
    !config.leader_zones.is_empty()
        || config.isolation_level.is_some()
        || !config.election_timeout.is_zero()
        || config.snapshot_rate.is_some()
}

/// Returns the feature of a configuration that version 1 would refuse as a whole.
fn config_feature(config: &ScheduleConfig) -> Option<Feature> {
    let is_new = config.merges_max != MERGES_MAX
        || config.gc_collector != GcCollector::Scheduler
        || config.arriving_max > VERSION_1_ARRIVING_MAX;
    is_new.then_some(Feature::SchedulerSettings)
}

pub(super) fn encode(record: VersionRecord) -> Vec<u8> {
    [&u64::from(record.version.0).to_be_bytes()[..], &[record.is_held.into()]].concat()
}

fn decode(body: &[u8]) -> Result<VersionRecord, String> {
    let Some((version, [is_held, ..])) = body.split_first_chunk() else {
        return Err("it is too short".to_owned());
    };
    let version = u32::try_from(u64::from_be_bytes(*version)).ok().and_then(ClusterVersion::new);
    Ok(VersionRecord { version: version.ok_or("it has no valid version")?, is_held: *is_held != 0 })
}

/// Loads the cluster version from a snapshot, which may be outdated on a follower. Fails if this
/// binary is older.
///
/// Binaries of version 2 wrote no such record, and used their features at once. A cluster with
/// traces of them has that version.
pub fn load_version(snapshot: &dyn EngineSnapshot) -> Result<VersionRecord, SchedulerOpenError> {
    let mut record = match snapshot.get(FAMILY, CLUSTER_VERSION)? {
        Some(record) => {
            body(&record).and_then(decode).map_err(|reason| damaged(CLUSTER_VERSION, reason))?
        }
        None => VersionRecord { version: ClusterVersion::OLDEST, is_held: false },
    };
    if record.version > ClusterVersion::CURRENT {
        return Err(SchedulerOpenError::NewerCluster(record.version));
    }
    if record.version < ClusterVersion::UNRECORDED && has_features_of_version_2(snapshot)? {
        record.version = ClusterVersion::UNRECORDED;
    }
    Ok(record)
}

fn has_features_of_version_2(snapshot: &dyn EngineSnapshot) -> Result<bool, SchedulerOpenError> {
    let (family, founder) = ETCD_FOUNDER;
    Ok(snapshot.get(family, founder)?.is_some()
        || load_number(snapshot, REVISION)? != 0
        || load_config(snapshot)?.as_ref().and_then(config_feature).is_some())
}
