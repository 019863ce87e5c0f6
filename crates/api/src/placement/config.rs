//! Dynamic configuration of the scheduler: settings, schedulers, placement rules, settings of
//! stores.

use bytes::Bytes;
use kiva_base::{KeyRange, PeerRole};

use super::OperatorInfo;

/// Dynamic configuration of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DynamicConfig {
    /// Settings by name.
    pub settings: Vec<SettingInfo>,
    /// Background tasks, highest priority first.
    pub tasks: Vec<TaskInfo>,
    /// Placement rules that differ from the default.
    pub rules: Vec<RuleSpec>,
}

/// Setting of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingInfo {
    /// Name.
    pub name: String,
    /// Current value.
    pub value: String,
    /// Default value.
    pub initial: String,
    /// Description.
    pub about: String,
}

/// Background task of the scheduler, such as a balancer or a checker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskInfo {
    /// Name.
    pub name: String,
    /// Purpose.
    pub about: String,
    /// True while the task is paused.
    pub is_paused: bool,
    /// Number of its running operators.
    pub running: u64,
}

/// Role of the peers of a placement rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RuleRole {
    /// Voter that may become the leader.
    Voter,
    /// Voter that never becomes the leader.
    Follower,
    /// Non-voting peer.
    Learner,
}

impl RuleRole {
    /// Returns the Raft role of these peers.
    pub const fn peer(self) -> PeerRole {
        match self {
            Self::Voter | Self::Follower => PeerRole::Voter,
            Self::Learner => PeerRole::Learner,
        }
    }
}

/// Placement rule: number, role and stores of the peers for a key range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleSpec {
    /// Name. A new rule replaces the one with the same name.
    pub name: String,
    /// Priority. For voters and followers only the rules of the highest level apply.
    pub level: u32,
    /// Key range in boundary form.
    pub range: KeyRange,
    /// Role of the peers.
    pub role: RuleRole,
    /// Number of peers.
    pub count: u32,
    /// Label constraints for the stores, as `zone=a|b`, `zone!=a`, `zone` or `!zone`.
    pub constraints: Vec<String>,
}

/// Change of the dynamic configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ConfigChange {
    /// Changes a setting.
    Set {
        /// Name of the setting.
        name: String,
        /// New value.
        value: String,
    },
    /// Pauses or resumes a task.
    Pause {
        /// Name of the task.
        task: String,
        /// True to pause, false to resume.
        is_paused: bool,
    },
    /// Adds or replaces a rule.
    PutRule(RuleSpec),
    /// Removes the rule with this name.
    RemoveRule(String),
}

/// Settings of a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreSettings {
    /// Share of leaders in percent of other stores. 0 for none, [`LEADS_ALL`] for as many as
    /// possible.
    pub leader_weight: u32,
    /// Share of data in percent of other stores, at least 1.
    pub data_weight: u32,
    /// Maximum number of concurrent incoming peers; 0 for the global limit.
    pub arriving_max: u32,
    /// Additional labels, which override those reported by the store.
    pub labels: Vec<(String, String)>,
}

impl Default for StoreSettings {
    fn default() -> Self {
        let leader_weight = DEFAULT_WEIGHT;
        let data_weight = DEFAULT_WEIGHT;
        Self { leader_weight, data_weight, arriving_max: 0, labels: Vec::new() }
    }
}

/// Default weight of a store in percent.
pub const DEFAULT_WEIGHT: u32 = 100;

/// Leader weight of a store that leads as many regions as possible.
pub const LEADS_ALL: u32 = u32::MAX;

/// Keyspace: a named part of the key space.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyspaceInfo {
    /// Id, which is a part of the key prefix.
    pub id: u32,
    /// Name.
    pub name: String,
    /// False if the keyspace is disabled.
    pub is_enabled: bool,
}

/// Finished operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FinishedOperator {
    /// Operator; its age is its duration.
    pub operator: OperatorInfo,
    /// Task that created the operator; empty for a manual one.
    pub task: String,
    /// End time in Unix milliseconds.
    pub ended_ms: u64,
}

/// Effect that the import of a backup's record has on a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataChange {
    /// Key of the record.
    pub key: Bytes,
    /// Description for administrators, such as `replicas: 3 to 5`.
    pub description: String,
    /// Reason for which it may lower replication or isolation.
    pub risk: Option<String>,
}
