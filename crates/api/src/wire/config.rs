//! Dynamic configuration of the scheduler.

use kiva_base::KeyRange;
use kiva_base::codec::DecodeError;
use kiva_proto::kivapb::change_ways_request::Change;
use kiva_proto::{keyspacepb, kivapb};

use super::cluster::{decode_labels, encode_labels};
use super::invalid::{UNKNOWN, WireError, invalid};
use crate::placement::{
    ConfigChange, DynamicConfig, FinishedOperator, KeyspaceInfo, OperatorInfo, RuleRole, RuleSpec,
    SettingInfo, StoreSettings, TaskInfo,
};

impl DynamicConfig {
    /// Encodes the configuration, without a header.
    pub fn encode(self) -> kivapb::Ways {
        let setting = |SettingInfo { name, value, initial, about }| kivapb::Setting {
            name,
            value,
            initial,
            about,
        };
        let task = |TaskInfo { name, about, is_paused, running }| kivapb::Task {
            name,
            about,
            is_paused,
            running,
        };
        kivapb::Ways {
            header: None,
            settings: self.settings.into_iter().map(setting).collect(),
            tasks: self.tasks.into_iter().map(task).collect(),
            rules: self.rules.into_iter().map(RuleSpec::encode).collect(),
        }
    }

    /// Decodes the configuration.
    pub fn decode(r: kivapb::Ways) -> Result<Self, DecodeError> {
        let setting = |r: kivapb::Setting| SettingInfo {
            name: r.name,
            value: r.value,
            initial: r.initial,
            about: r.about,
        };
        let task = |r: kivapb::Task| TaskInfo {
            name: r.name,
            about: r.about,
            is_paused: r.is_paused,
            running: r.running,
        };
        Ok(Self {
            settings: r.settings.into_iter().map(setting).collect(),
            tasks: r.tasks.into_iter().map(task).collect(),
            rules: r.rules.into_iter().map(RuleSpec::decode).collect::<Result<_, _>>()?,
        })
    }
}

impl RuleSpec {
    /// Encodes a placement rule.
    pub fn encode(self) -> kivapb::Rule {
        kivapb::Rule {
            name: self.name,
            level: self.level,
            start_key: self.range.start().clone(),
            end_key: self.range.end().clone(),
            role: match self.role {
                RuleRole::Voter => kivapb::RuleRole::Voter,
                RuleRole::Follower => kivapb::RuleRole::Follower,
                RuleRole::Learner => kivapb::RuleRole::Learner,
            } as i32,
            count: self.count,
            constraints: self.constraints,
        }
    }

    /// Decodes a placement rule.
    pub fn decode(r: kivapb::Rule) -> Result<Self, WireError> {
        let role =
            match kivapb::RuleRole::try_from(r.role).map_err(|_| invalid("rule.role", UNKNOWN))? {
                kivapb::RuleRole::Voter => RuleRole::Voter,
                kivapb::RuleRole::Follower => RuleRole::Follower,
                kivapb::RuleRole::Learner => RuleRole::Learner,
            };
        let range = KeyRange::new(r.start_key, r.end_key);
        Ok(Self {
            name: r.name,
            level: r.level,
            range: range.ok_or(invalid("rule.end_key", "is below `rule.start_key`"))?,
            role,
            count: r.count,
            constraints: r.constraints,
        })
    }
}

impl ConfigChange {
    /// Encodes a change.
    pub fn encode(self) -> Change {
        match self {
            Self::Set { name, value } => {
                Change::Setting(kivapb::Setting { name, value, ..Default::default() })
            }
            Self::Pause { task: name, is_paused } => {
                Change::Task(kivapb::Task { name, is_paused, ..Default::default() })
            }
            Self::PutRule(rule) => Change::Rule(rule.encode()),
            Self::RemoveRule(name) => Change::RemovedRule(name),
        }
    }

    /// Decodes a change.
    pub fn decode(change: Change) -> Result<Self, WireError> {
        Ok(match change {
            Change::Setting(it) => Self::Set { name: it.name, value: it.value },
            Change::Task(it) => Self::Pause { task: it.name, is_paused: it.is_paused },
            Change::Rule(rule) => Self::PutRule(RuleSpec::decode(rule)?),
            Change::RemovedRule(name) => Self::RemoveRule(name),
        })
    }
}

impl KeyspaceInfo {
    /// Decodes a keyspace.
    pub fn decode(r: keyspacepb::KeyspaceMeta) -> Self {
        let is_enabled = r.state() == keyspacepb::KeyspaceState::Enabled;
        Self { id: r.id, name: r.name, is_enabled }
    }
}

impl StoreSettings {
    /// Encodes the settings of a store.
    pub fn encode(self) -> kivapb::StoreWays {
        kivapb::StoreWays {
            leader_weight: self.leader_weight,
            data_weight: self.data_weight,
            arriving_max: self.arriving_max,
            labels: encode_labels(&self.labels),
        }
    }

    /// Decodes the settings of a store.
    pub fn decode(r: kivapb::StoreWays) -> Self {
        Self {
            leader_weight: r.leader_weight,
            data_weight: r.data_weight,
            arriving_max: r.arriving_max,
            labels: decode_labels(&r.labels),
        }
    }
}

impl FinishedOperator {
    /// Encodes a finished operator.
    pub fn encode(self) -> kivapb::Outcome {
        kivapb::Outcome {
            operator: Some(self.operator.encode()),
            task: self.task,
            ended_ms: self.ended_ms,
            ..Default::default()
        }
    }

    /// Decodes a finished operator.
    pub fn decode(r: kivapb::Outcome) -> Result<Self, DecodeError> {
        let ended = r.operator.ok_or(DecodeError::Malformed("an outcome without an operator"))?;
        Ok(Self { operator: OperatorInfo::decode(ended)?, task: r.task, ended_ms: r.ended_ms })
    }
}
