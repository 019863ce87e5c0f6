//! Protobuf conversions of the dynamic configuration, placement rules, store settings, keyspaces
//! and the operator history.

use std::time::Duration;

use kiva_api::placement::{
    DynamicConfig, FinishedOperator, OperatorInfo, RuleSpec, SettingInfo, TaskInfo,
};
use kiva_proto::{keyspacepb, kivapb};
use prost::Message;

use super::{RecordError, UNKNOWN, WireError, invalid};
use crate::config::{ScheduleConfig, Setting, Task};
use crate::keyspace::{Keyspace, KeyspaceState};
use crate::limits::GC_SNAPSHOT_LIFE_TIME;
use crate::operator_history::OperatorOutcome;
use crate::rules::{Constraint, Rule, Rules};
use crate::store::StoreSettings;

/// Settings with their own fields, for compatibility with earlier versions: those refuse an unknown
/// setting, and skip an unknown field.
const FIELD_SETTINGS: [&str; 3] = ["store-down-ms", "location-labels", "gc-snapshot-life-ms"];

/// Encodes the record of the dynamic configuration.
pub fn encode_config(config: &ScheduleConfig) -> Vec<u8> {
    let default = ScheduleConfig::default();
    let others = Setting::ALL.iter().filter(|setting| {
        !FIELD_SETTINGS.contains(&setting.name) && setting.value(config) != setting.value(&default)
    });
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    kivapb::Policy {
        store_down_ms: millis(config.store_down),
        gc_snapshot_life_ms: (config.gc_snapshot_life != default.gc_snapshot_life)
            .then(|| millis(config.gc_snapshot_life)),
        location_labels: config.location_labels.to_vec(),
        settings: others.map(|setting| setting_to_wire(setting, config)).collect(),
        paused: config.paused.iter().map(|task| task.name().to_owned()).collect(),
    }
    .encode_to_vec()
}

/// Decodes the record of the dynamic configuration.
pub fn decode_config(body: &[u8]) -> Result<ScheduleConfig, RecordError> {
    let kivapb::Policy { store_down_ms, location_labels, settings, paused, gc_snapshot_life_ms } =
        kivapb::Policy::decode(body)?;
    if store_down_ms == 0 {
        return Err(invalid("store_down_ms", "is 0: no store would be up").into());
    }
    let paused = paused.iter().map(|name| Task::named(name).ok_or(invalid("paused", UNKNOWN)));
    let mut config = ScheduleConfig {
        store_down: Duration::from_millis(store_down_ms),
        location_labels: location_labels.into(),
        paused: paused.collect::<Result<_, _>>()?,
        gc_snapshot_life: gc_snapshot_life_ms.map_or(GC_SNAPSHOT_LIFE_TIME, Duration::from_millis),
        ..ScheduleConfig::default()
    };
    for setting in settings {
        config.set(&setting.name, &setting.value).map_err(|_| invalid("settings", UNKNOWN))?;
    }
    Ok(config)
}

fn setting_to_wire(setting: &Setting, config: &ScheduleConfig) -> kivapb::Setting {
    kivapb::Setting {
        name: setting.name.to_owned(),
        value: setting.value(config),
        about: String::new(),
        initial: String::new(),
    }
}

/// Encodes the configuration, tasks and rules for administrators, without a header.
pub fn config_to_wire(
    config: &ScheduleConfig,
    rules: &Rules,
    running: impl Fn(Task) -> usize,
) -> kivapb::Ways {
    let default = ScheduleConfig::default();
    let setting = |setting: &Setting| SettingInfo {
        name: setting.name.to_owned(),
        value: setting.value(config),
        about: setting.about.to_owned(),
        initial: setting.value(&default),
    };
    let task = |task: Task| TaskInfo {
        name: task.name().to_owned(),
        about: task.about().to_owned(),
        is_paused: !config.is_enabled(task),
        running: running(task) as u64,
    };
    let config = DynamicConfig {
        settings: Setting::ALL.iter().map(setting).collect(),
        tasks: Task::ALL.into_iter().map(task).collect(),
        rules: rules.iter().map(rule_spec).collect(),
    };
    config.encode()
}

/// Encodes the record of a placement rule.
pub fn encode_rule(rule: &Rule) -> Vec<u8> {
    rule_spec(rule).encode().encode_to_vec()
}

/// Decodes the record of a placement rule.
pub fn decode_rule(body: &[u8]) -> Result<Rule, RecordError> {
    Ok(parse_rule(RuleSpec::decode(kivapb::Rule::decode(body)?)?)?)
}

pub(super) fn rule_spec(rule: &Rule) -> RuleSpec {
    RuleSpec {
        name: rule.name.clone(),
        level: rule.level,
        range: rule.range.clone(),
        role: rule.role,
        count: rule.count,
        constraints: rule.constraints.iter().map(ToString::to_string).collect(),
    }
}

/// Parses the constraints of a placement rule. Limits are checked later.
pub fn parse_rule(rule: RuleSpec) -> Result<Rule, WireError> {
    let RuleSpec { range, role, .. } = rule;
    let constraint = |text: &String| {
        text.parse::<Constraint>()
            .map_err(|_| invalid("rule.constraints", "is no valid constraint"))
    };
    let constraints = rule.constraints.iter().map(constraint).collect::<Result<_, _>>()?;
    Ok(Rule { name: rule.name, level: rule.level, range, role, count: rule.count, constraints })
}

/// Encodes the record of a store's settings.
pub fn encode_store_settings(settings: &StoreSettings) -> Vec<u8> {
    settings.clone().encode().encode_to_vec()
}

/// Decodes the record of a store's settings.
pub fn decode_store_settings(body: &[u8]) -> Result<StoreSettings, RecordError> {
    Ok(store_settings_from_wire(&kivapb::StoreWays::decode(body)?)?)
}

/// Decodes the settings of a store.
pub fn store_settings_from_wire(settings: &kivapb::StoreWays) -> Result<StoreSettings, WireError> {
    if settings.data_weight == 0 {
        return Err(invalid("data_weight", "is 0: remove the store instead"));
    }
    Ok(StoreSettings::decode(settings.clone()))
}

/// Encodes the record of a keyspace.
pub fn encode_keyspace(keyspace: &Keyspace) -> Vec<u8> {
    keyspace_to_wire(keyspace).encode_to_vec()
}

/// Decodes the record of a keyspace.
pub fn decode_keyspace(body: &[u8]) -> Result<Keyspace, RecordError> {
    let found = keyspacepb::KeyspaceMeta::decode(body)?;
    let seconds = |at: i64| u64::try_from(at).unwrap_or_default();
    Ok(Keyspace {
        id: found.id,
        state: keyspace_state_from_wire(found.state)?,
        name: found.name,
        created_s: seconds(found.created_at),
        changed_s: seconds(found.state_changed_at),
    })
}

/// Encodes a keyspace.
pub fn keyspace_to_wire(keyspace: &Keyspace) -> keyspacepb::KeyspaceMeta {
    let seconds = |at: u64| i64::try_from(at).unwrap_or(i64::MAX);
    keyspacepb::KeyspaceMeta {
        id: keyspace.id,
        name: keyspace.name.clone(),
        state: keyspace.state as i32,
        created_at: seconds(keyspace.created_s),
        state_changed_at: seconds(keyspace.changed_s),
        ..keyspacepb::KeyspaceMeta::default()
    }
}

/// Decodes the state of a keyspace.
pub fn keyspace_state_from_wire(state: i32) -> Result<KeyspaceState, WireError> {
    let mut all = KeyspaceState::ALL.into_iter();
    all.find(|known| *known as i32 == state).ok_or(invalid("keyspace.state", UNKNOWN))
}

/// Encodes the record of a finished operator.
pub fn encode_outcome(outcome: &OperatorOutcome) -> Vec<u8> {
    outcome_to_wire(outcome).encode_to_vec()
}

/// Decodes the record of a finished operator.
pub fn decode_outcome(body: &[u8]) -> Result<OperatorOutcome, RecordError> {
    let outcome = kivapb::Outcome::decode(body)?;
    let operator = outcome.operator.ok_or(invalid("operator", super::MISSING))?;
    kiva_proto::pdpb::OperatorStatus::try_from(operator.status)
        .map_err(|_| invalid("operator.status", UNKNOWN))?;
    let OperatorInfo { region, description, status, steps, done, age: took } =
        OperatorInfo::decode(operator).map_err(|_| invalid("region_id", super::ZERO))?;
    let kivapb::Outcome { number, task, ended_ms, .. } = outcome;
    Ok(OperatorOutcome { number, region, description, task, status, steps, done, took, ended_ms })
}

/// Encodes a finished operator.
pub fn outcome_to_wire(outcome: &OperatorOutcome) -> kivapb::Outcome {
    let OperatorOutcome { number, region, description, task, status, steps, done, took, ended_ms } =
        outcome.clone();
    let operator = OperatorInfo { region, description, status, steps, done, age: took };
    kivapb::Outcome { number, ..FinishedOperator { operator, task, ended_ms }.encode() }
}
