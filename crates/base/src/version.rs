//! Cluster versions and feature gates, for rolling upgrades.
//!
//! A binary reads everything up to its own version, but writes only what the *cluster version*
//! allows. That version rises when all nodes run the new binary, and never falls. Until then any
//! node can go back to the old binary.
//!
//! Anything that an older binary cannot read is a [`Feature`]. Code that writes it asks
//! [`ClusterVersion::allows`] first; code that reads never asks.

use std::fmt;

/// Level of the formats on disk and between nodes. Independent of the number of a release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// Oldest version that this binary can run in.
    pub const OLDEST: Self = Self(1);
    /// Last version whose binaries neither record nor report a version.
    pub const UNRECORDED: Self = Self(2);
    /// Version of this binary, and of a cluster that it creates.
    pub const CURRENT: Self = Self(7);

    /// Reads the number of a message, where zero means that the sender is too old to have one.
    pub fn new(number: u32) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    /// Returns true if a cluster of this version may use the feature.
    pub fn allows(self, feature: Feature) -> bool {
        self >= feature.since()
    }

    /// Fails unless a cluster of this version may use the feature.
    pub fn check(self, feature: Feature) -> Result<(), FeatureDisabled> {
        if self.allows(feature) { Ok(()) } else { Err(FeatureDisabled { feature, version: self }) }
    }
}

impl fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Data or messages that binaries of an earlier version cannot read.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum Feature {
    /// Column families `value`, `raw-default`, `raw-lock` and `raw-write`.
    SeparateFamilies,
    /// Lock records of version 2.
    SharedLocks,
    /// Log entries and region records of a flashback.
    Flashback,
    /// Ingestion of uploads, whose long values are in the family `value`.
    BulkImport,
    /// Second Raft group on the scheduler's members.
    EtcdApi,
    /// Settings `merges-max` and `gc-collector`, and `arriving-max` above 1,024.
    SchedulerSettings,
    /// Rule groups and region labels, which an earlier scheduler would ignore.
    RuleGroups,
    /// Format of a data directory that binaries without cluster versions refuse.
    VersionedDirectories,
    /// Enforcement of users and roles, which an earlier binary would ignore.
    Users,
    /// Format 4 of the engine: its own tables, blob files and a manifest log.
    ValueSeparation,
    /// Journal of imports and range deletions in the scheduler.
    RangeJournal,
    /// State of backups and restores in the scheduler's records instead of etcd's keys.
    ToolRecords,
    /// Commands of stores for reservations, atomic operations and scans that skip locks. They write
    /// no new format, but a transaction must find them on every leader.
    TxnExtensions,
    /// Values of 256 to 511 bytes inside lock and write records.
    WideShortValues,
    /// Format 7 of the engine: zstd, statistics of tables, and ranges that are lost to damage.
    TableStats,
    /// Write records that point past lock-only commits to the last change of their key.
    LastChange,
    /// Messages by which a store confirms its hibernating leaders.
    RollCalls,
    /// Settings for zones: `leader-zones`, `isolation-level`, `election-timeout-ms` and
    /// `snapshot-bytes-per-second`.
    ZoneSettings,
    /// Stores that read and write the files of backups.
    BackupWorkers,
    /// Rollback records above the start timestamp of their transaction.
    DisplacedRollbacks,
    /// Messages by which a store without the scheduler finds successors for its leaders.
    LeaderHandover,
    /// Messages by which a replica fetches the ranges that it has lost from the others.
    RangeRepair,
    /// Waits for reservations in the reports to the deadlock detector.
    ReservationWaits,
    /// Messages by which a replica fetches the log entries that it cannot read from the others.
    EntryRepair,
    /// Messages by which stores and members probe their idle links.
    LinkProbes,
    /// Record of the scheduler that says whether TiKV's clients have used transactions.
    ExactBoundaries,
}

impl Feature {
    /// All features, the oldest first.
    pub const ALL: &[Self] = &[
        Self::SeparateFamilies,
        Self::SharedLocks,
        Self::Flashback,
        Self::BulkImport,
        Self::EtcdApi,
        Self::SchedulerSettings,
        Self::RuleGroups,
        Self::VersionedDirectories,
        Self::Users,
        Self::ValueSeparation,
        Self::RangeJournal,
        Self::ToolRecords,
        Self::TxnExtensions,
        Self::WideShortValues,
        Self::TableStats,
        Self::LastChange,
        Self::RollCalls,
        Self::ZoneSettings,
        Self::BackupWorkers,
        Self::DisplacedRollbacks,
        Self::LeaderHandover,
        Self::RangeRepair,
        Self::ReservationWaits,
        Self::EntryRepair,
        Self::LinkProbes,
        Self::ExactBoundaries,
    ];

    /// Returns the first cluster version with the feature.
    pub const fn since(self) -> ClusterVersion {
        self.definition().0
    }

    /// Returns the name shown to administrators.
    pub const fn name(self) -> &'static str {
        self.definition().1
    }

    const fn definition(self) -> (ClusterVersion, &'static str) {
        let (since, name) = match self {
            Self::SeparateFamilies => (2, "separate-families"),
            Self::SharedLocks => (2, "shared-locks"),
            Self::Flashback => (2, "flashback"),
            Self::BulkImport => (2, "bulk-import"),
            Self::EtcdApi => (2, "etcd-api"),
            Self::SchedulerSettings => (2, "scheduler-settings"),
            Self::RuleGroups => (2, "rule-groups"),
            Self::VersionedDirectories => (3, "versioned-directories"),
            Self::Users => (3, "users"),
            Self::ValueSeparation => (4, "value-separation"),
            Self::RangeJournal => (4, "range-journal"),
            Self::ToolRecords => (4, "tool-records"),
            Self::TxnExtensions => (5, "txn-extensions"),
            Self::WideShortValues => (5, "wide-short-values"),
            Self::TableStats => (5, "table-stats"),
            Self::LastChange => (5, "last-change"),
            Self::RollCalls => (5, "roll-calls"),
            Self::ZoneSettings => (5, "zone-settings"),
            Self::BackupWorkers => (5, "backup-workers"),
            Self::DisplacedRollbacks => (6, "displaced-rollbacks"),
            Self::LeaderHandover => (6, "leader-handover"),
            Self::RangeRepair => (6, "range-repair"),
            Self::ReservationWaits => (6, "reservation-waits"),
            Self::EntryRepair => (7, "entry-repair"),
            Self::LinkProbes => (7, "link-probes"),
            Self::ExactBoundaries => (7, "exact-boundaries"),
        };
        (ClusterVersion(since), name)
    }
}

/// Refusal of a request that needs a later cluster version.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the feature {} needs cluster version {}, and the cluster is at version {version}: upgrade all \
     nodes, then run `kiva ctl upgrade finish`", feature.name(), feature.since()
)]
pub struct FeatureDisabled {
    /// Feature that the request needs.
    pub feature: Feature,
    /// Version of the cluster.
    pub version: ClusterVersion,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_version_has_no_feature_and_the_current_one_has_all() {
        for &feature in Feature::ALL {
            let refusal = ClusterVersion::OLDEST.check(feature).unwrap_err().to_string();
            assert!(refusal.contains(feature.name()), "{refusal}");
            assert_eq!(ClusterVersion::CURRENT.check(feature), Ok(()));
        }
    }
}
