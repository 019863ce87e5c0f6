//! Records of rule groups and region labels.

use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::RuleSpec;
use kiva_base::KeyRange;
use kiva_proto::kivapb;
use prost::Message;

use super::config::rule_spec;
use super::{MISSING, RecordError, WireError, invalid, parse_rule};
use crate::region_labels::{LabelRule, RegionLabel};
use crate::rules::{GroupRule, RuleGroup};

/// Encodes the record of a rule group.
pub fn encode_rule_group(group: &RuleGroup) -> Vec<u8> {
    let rule = |it: &Arc<GroupRule>| kivapb::GroupRule {
        rule: Some(rule_spec(&it.rule).encode()),
        is_leader: it.is_leader,
        overrides: it.overrides,
        location_labels: it.location_labels.to_vec(),
    };
    let rules = group.rules.values().map(rule).collect();
    kivapb::RuleGroup { index: group.index, overrides: group.overrides, rules }.encode_to_vec()
}

/// Decodes the record of a rule group.
pub fn decode_rule_group(body: &[u8]) -> Result<RuleGroup, RecordError> {
    let kivapb::RuleGroup { index, overrides, rules } = kivapb::RuleGroup::decode(body)?;
    let rule = |kivapb::GroupRule { rule, is_leader, overrides, location_labels }| {
        let rule = parse_rule(RuleSpec::decode(rule.ok_or(invalid("rule", MISSING))?)?)?;
        let name = rule.name.clone();
        let location_labels = location_labels.into();
        Ok((name, Arc::new(GroupRule { rule, is_leader, overrides, location_labels })))
    };
    let rules = rules.into_iter().map(rule).collect::<Result<_, WireError>>()?;
    Ok(RuleGroup { index, overrides, rules })
}

/// Encodes the record of a label rule.
pub fn encode_label_rule(rule: &LabelRule) -> Vec<u8> {
    let label = |label: &RegionLabel| kivapb::label_rule::Label {
        key: label.key.clone(),
        value: label.value.clone(),
        ttl_ms: label.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
    };
    let range = |range: &KeyRange| kivapb::label_rule::Range {
        start_key: range.start().clone(),
        end_key: range.end().clone(),
    };
    kivapb::LabelRule {
        name: rule.name.clone(),
        index: rule.index,
        labels: rule.labels.iter().map(label).collect(),
        ranges: rule.ranges.iter().map(range).collect(),
        start_ms: rule.start_ms,
    }
    .encode_to_vec()
}

/// Decodes the record of a label rule.
pub fn decode_label_rule(body: &[u8]) -> Result<LabelRule, RecordError> {
    let kivapb::LabelRule { name, index, labels, ranges, start_ms } =
        kivapb::LabelRule::decode(body)?;
    let label = |kivapb::label_rule::Label { key, value, ttl_ms }| RegionLabel {
        key,
        value,
        ttl: ttl_ms.map(Duration::from_millis),
    };
    let range = |kivapb::label_rule::Range { start_key, end_key }| {
        KeyRange::new(start_key, end_key).ok_or(invalid("end_key", "is below `start_key`"))
    };
    let labels = labels.into_iter().map(label).collect();
    let ranges = ranges.into_iter().map(range).collect::<Result<_, _>>()?;
    Ok(LabelRule { name, index, labels, ranges, start_ms })
}
