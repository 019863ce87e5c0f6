//! Region labels: attributes of key ranges, such as those of TiDB's tables.
//!
//! Two labels have an effect, on every region with a key in their range:
//!
//! | label | effect |
//! |---|---|
//! | `merge_option=deny` | the region is not merged |
//! | `schedule=deny` | it is neither merged nor balanced, but still repaired |
//!
//! Of several rules with the same label, that with the highest index counts. A label may expire, so
//! that a client that sets it for the time of an import can be killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kiva_base::KeyRange;

use crate::error::RequestError;
use crate::limits::{LABEL_RANGES_MAX, LABEL_RULE_NAME_MAX, LABELS_MAX};
use crate::range_index::RangeIndex;
use crate::rules::invalid;

const SCHEDULE: &str = "schedule";
const MERGE_OPTION: &str = "merge_option";
const DENY: &str = "deny";

/// Label of regions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegionLabel {
    /// Name.
    pub key: String,
    /// Value.
    pub value: String,
    /// Time after the start of its rule at which it is removed; `None` for never.
    pub ttl: Option<Duration>,
}

/// Labels for the regions of some key ranges.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LabelRule {
    /// Unique name; a new rule with the same name replaces this one.
    pub name: String,
    /// Priority over other rules with the same label.
    pub index: u32,
    /// Labels, at least one.
    pub labels: Vec<RegionLabel>,
    /// Ranges of encoded keys, at least one.
    pub ranges: Vec<KeyRange>,
    /// Time at which it was set, in Unix milliseconds. The scheduler fills it in.
    pub start_ms: u64,
}

impl LabelRule {
    fn check(&self) -> Result<(), RequestError> {
        let no = |reason: String| Err(invalid(&self.name, reason));
        if !(1..=LABEL_RULE_NAME_MAX).contains(&self.name.len()) {
            return no(format!("a name has 1 to {LABEL_RULE_NAME_MAX} bytes"));
        }
        let is_blank = |label: &RegionLabel| label.key.is_empty() || label.value.is_empty();
        if !(1..=LABELS_MAX).contains(&self.labels.len()) || self.labels.iter().any(is_blank) {
            return no(format!("it needs 1 to {LABELS_MAX} labels, each with key and value"));
        }
        if self.ranges.is_empty() || self.ranges.iter().any(KeyRange::is_empty) {
            return no("it needs ranges, each with a key".to_owned());
        }
        Ok(())
    }

    fn is_expired(&self, label: &RegionLabel, wall_ms: u64) -> bool {
        let age = Duration::from_millis(wall_ms.saturating_sub(self.start_ms));
        label.ttl.is_some_and(|ttl| age >= ttl)
    }

    fn value(&self, key: &str) -> Option<&str> {
        self.labels.iter().find(|label| label.key == key).map(|label| label.value.as_str())
    }
}

/// Atomic change of label rules.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LabelPatch {
    /// Names of the rules to remove, if they exist.
    pub removed: BTreeSet<String>,
    /// Rules to add or replace. They stay even if they are among the removed ones.
    pub put: Vec<LabelRule>,
}

impl LabelPatch {
    /// Returns true if it changes nothing.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.put.is_empty()
    }
}

/// All label rules by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RegionLabels {
    all: BTreeMap<String, Arc<LabelRule>>,
    by_range: RangeIndex<Arc<LabelRule>>,
}

impl RegionLabels {
    /// Iterates over the rules by name.
    pub fn iter(&self) -> impl Iterator<Item = &LabelRule> {
        self.all.values().map(|rule| &**rule)
    }

    /// Returns the rule with this name.
    pub fn get(&self, name: &str) -> Option<&LabelRule> {
        self.all.get(name).map(|rule| &**rule)
    }

    /// Validates a change at `wall_ms`. Returns it with the start of its rules, and without the
    /// removal of rules that do not exist or are replaced.
    pub fn decide(&self, mut patch: LabelPatch, wall_ms: u64) -> Result<LabelPatch, RequestError> {
        for rule in &mut patch.put {
            rule.check()?;
            rule.start_ms = wall_ms;
        }
        let put: BTreeSet<_> = patch.put.iter().map(|rule| &rule.name).collect();
        patch.removed.retain(|name| self.all.contains_key(name) && !put.contains(name));
        let stays = |it: &&LabelRule| !put.contains(&it.name) && !patch.removed.contains(&it.name);
        let rules = self.iter().filter(stays).chain(&patch.put);
        let count: usize = rules.map(|rule| rule.ranges.len()).sum();
        match patch.put.first() {
            Some(rule) if count > LABEL_RANGES_MAX => {
                Err(invalid(&rule.name, format!("all labels can have {LABEL_RANGES_MAX} ranges")))
            }
            _ => Ok(patch),
        }
    }

    /// Returns the change that removes the expired labels of one rule, if there are any.
    pub fn next_expiry(&self, wall_ms: u64) -> Option<LabelPatch> {
        let is_due = |it: &&LabelRule| it.labels.iter().any(|label| it.is_expired(label, wall_ms));
        let rule = self.iter().find(is_due)?;
        let mut rest = rule.clone();
        rest.labels.retain(|label| !rule.is_expired(label, wall_ms));
        Some(if rest.labels.is_empty() {
            LabelPatch { removed: [rest.name].into(), put: Vec::new() }
        } else {
            LabelPatch { removed: BTreeSet::new(), put: vec![rest] }
        })
    }

    /// Applies a change.
    pub fn apply(&mut self, patch: LabelPatch) {
        self.all.retain(|name, _| !patch.removed.contains(name));
        self.all.extend(patch.put.into_iter().map(|rule| (rule.name.clone(), Arc::new(rule))));
        let entries = self.all.values().flat_map(|rule| {
            rule.ranges.iter().map(move |range| (range.clone(), Arc::clone(rule)))
        });
        self.by_range = entries.collect();
    }

    /// Returns true if a region with this range may be moved without a need for repair.
    pub fn allow_balancing(&self, range: &KeyRange) -> bool {
        !self.deny(SCHEDULE, range)
    }

    /// Returns true if a region with this range may be merged.
    pub fn allow_merge(&self, range: &KeyRange) -> bool {
        self.allow_balancing(range) && !self.deny(MERGE_OPTION, range)
    }

    fn deny(&self, key: &str, range: &KeyRange) -> bool {
        let rules = self.by_range.overlapping(range).into_iter();
        let verdicts = rules.filter_map(|rule| Some((rule.index, rule.value(key)? == DENY)));
        verdicts.max().is_some_and(|(_, is_denied)| is_denied)
    }
}
