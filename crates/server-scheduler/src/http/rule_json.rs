//! Placement rules and their groups in PD's JSON.

use kiva_scheduler::RequestError;
use kiva_scheduler::rules::{Constraint, GroupRule, Rule, RuleRole};
use serde::{Deserialize, Serialize};

use super::query::{hex_range, invalid};
use super::regions::hex;

/// Position of a group.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(super) struct GroupJson {
    pub(super) id: String,
    pub(super) index: u32,
    pub(super) r#override: bool,
}

/// Group with its rules.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(super) struct BundleJson {
    pub(super) group_id: String,
    pub(super) group_index: u32,
    pub(super) group_override: bool,
    /// Go writes an empty list as `null`.
    pub(super) rules: Option<Vec<RuleJson>>,
}

/// Placement rule. The role is a text, because a request to delete a rule has an empty one.
#[derive(Serialize, Deserialize, Default)]
#[serde(default)]
pub(super) struct RuleJson {
    pub(super) group_id: String,
    pub(super) id: String,
    index: u32,
    r#override: bool,
    start_key: String,
    end_key: String,
    role: String,
    count: u32,
    label_constraints: Vec<ConstraintJson>,
    location_labels: Vec<String>,
    #[serde(skip_serializing)]
    isolation_level: String,
    #[serde(skip_serializing)]
    is_witness: bool,
}

#[derive(Serialize, Deserialize)]
struct ConstraintJson {
    key: String,
    op: Op,
    #[serde(default)]
    values: Vec<String>,
}

#[derive(Serialize, Deserialize, Clone, Copy)]
#[serde(rename_all = "camelCase")]
enum Op {
    In,
    NotIn,
    Exists,
    NotExists,
}

const LEADER: &str = "leader";
const ROLES: [RuleRole; 3] = [RuleRole::Voter, RuleRole::Follower, RuleRole::Learner];

fn role_name(role: RuleRole) -> &'static str {
    match role {
        RuleRole::Voter => "voter",
        RuleRole::Follower => "follower",
        RuleRole::Learner => "learner",
    }
}

impl RuleJson {
    pub(super) fn of(group: &str, rule: &Rule) -> Self {
        Self {
            group_id: group.to_owned(),
            id: rule.name.clone(),
            index: rule.level,
            start_key: hex(rule.range.start()),
            end_key: hex(rule.range.end()),
            role: role_name(rule.role).to_owned(),
            count: rule.count,
            label_constraints: rule.constraints.iter().map(ConstraintJson::of).collect(),
            ..Self::default()
        }
    }

    pub(super) fn of_group(group: &str, rule: &GroupRule) -> Self {
        let plain = Self::of(group, &rule.rule);
        Self {
            r#override: rule.overrides,
            // As clients write them.
            start_key: plain.start_key.to_lowercase(),
            end_key: plain.end_key.to_lowercase(),
            role: if rule.is_leader { LEADER } else { role_name(rule.rule.role) }.to_owned(),
            location_labels: rule.location_labels.to_vec(),
            ..plain
        }
    }

    pub(super) fn parse(self) -> Result<GroupRule, RequestError> {
        if self.is_witness || !self.isolation_level.is_empty() {
            return Err(invalid("rule", "has `is_witness` or `isolation_level`: omit them"));
        }
        let is_leader = self.role == LEADER;
        let role = ROLES.into_iter().find(|role| role_name(*role) == self.role);
        let role = role.or(is_leader.then_some(RuleRole::Voter));
        let role = role.ok_or(invalid("role", "is not leader, voter, follower or learner"))?;
        let range = hex_range(&self.start_key, &self.end_key)?;
        let constraints = self.label_constraints.into_iter().map(ConstraintJson::parse);
        let constraints = constraints.collect::<Result<_, _>>()?;
        Ok(GroupRule {
            rule: Rule {
                name: self.id,
                level: self.index,
                range,
                role,
                count: self.count,
                constraints,
            },
            is_leader,
            overrides: self.r#override,
            location_labels: self.location_labels.into(),
        })
    }
}

impl ConstraintJson {
    fn of(constraint: &Constraint) -> Self {
        let op = match (constraint.is_negated, constraint.values.is_empty()) {
            (false, false) => Op::In,
            (true, false) => Op::NotIn,
            (false, true) => Op::Exists,
            (true, true) => Op::NotExists,
        };
        Self { key: constraint.label.clone(), op, values: constraint.values.clone() }
    }

    fn parse(self) -> Result<Constraint, RequestError> {
        let values = match self.op {
            Op::In | Op::NotIn if self.values.is_empty() => {
                return Err(invalid("label_constraints", "has `in` or `notIn` without values"));
            }
            Op::In | Op::NotIn => self.values,
            Op::Exists | Op::NotExists => Vec::new(),
        };
        let is_negated = matches!(self.op, Op::NotIn | Op::NotExists);
        let constraint = Constraint { label: self.key, is_negated, values };
        // It is stored as text, and must be read back as the same.
        match constraint.to_string().parse::<Constraint>() {
            Ok(parsed) if parsed == constraint => Ok(constraint),
            _ => Err(invalid("label_constraints", "has an empty text, or one with any of !=|,")),
        }
    }
}
