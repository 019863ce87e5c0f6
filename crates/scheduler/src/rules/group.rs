//! Rule groups: placement rules of clients, such as those for TiDB's placement policies.
//!
//! The rules that cover a region add up, in the order of their group's index and then their own
//! level. A group that *overrides* replaces all earlier groups, and the rules of the administrator,
//! which come first. A rule that overrides replaces the earlier rules of its group.
//!
//! ```text
//!   table      index 40, overrides   t1..t4   3 voters on disk=ssd
//!   partition  index 80, overrides   t3..t4   1 leader in zone=a, 2 voters on disk=hdd
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::KeyRange;

use super::{Rule, invalid};
use crate::error::RequestError;
use crate::limits::{GROUP_RULES_MAX, LABELS_MAX, RULE_NAME_MAX};
use crate::range_index::RangeIndex;

/// Name under which clients see the rules of the administrator.
pub const OWN_GROUP: &str = "pd";

/// Placement rule of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupRule {
    /// Peers that it demands.
    pub rule: Rule,
    /// True if its only peer, a voter, is the one to lead.
    pub is_leader: bool,
    /// True if it replaces the earlier rules of its group.
    pub overrides: bool,
    /// Labels that keep the replicas apart; if empty, those of the configuration.
    pub location_labels: Arc<[String]>,
}

/// Rules that belong together. A group with the default values is not stored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleGroup {
    /// Position among the groups.
    pub index: u32,
    /// True if it replaces the earlier groups where it has a rule.
    pub overrides: bool,
    /// Rules by name.
    pub rules: BTreeMap<String, Arc<GroupRule>>,
}

/// Change of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum GroupChange {
    /// Sets the position of the group, and keeps its rules.
    Configure {
        /// Position among the groups.
        index: u32,
        /// True if it replaces the earlier groups.
        overrides: bool,
    },
    /// Adds or replaces a rule.
    PutRule(GroupRule),
    /// Removes the rule with this name, if there is one.
    RemoveRule(String),
    /// Removes the rules whose name has this prefix.
    RemoveRules(String),
    /// Removes the group with its rules.
    Remove,
}

/// Rules of groups that apply to a region.
#[derive(Debug, Default)]
pub struct AppliedRules<'a> {
    /// The rules, in their order.
    pub rules: Vec<&'a GroupRule>,
    /// True if they replace the rules of the administrator.
    pub overrides: bool,
}

/// All groups by name.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RuleGroups {
    all: BTreeMap<String, Arc<RuleGroup>>,
    by_range: RangeIndex<Entry>,
    /// Starts and ends of all rules.
    bounds: BTreeSet<Bytes>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Entry {
    /// Position of the group when all are sorted by index and name.
    position: usize,
    group_overrides: bool,
    rule: Arc<GroupRule>,
}

impl RuleGroups {
    /// Returns true if any group has a rule.
    pub fn has_rules(&self) -> bool {
        !self.bounds.is_empty()
    }

    /// Iterates over the groups by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &RuleGroup)> {
        self.all.iter().map(|(name, group)| (name.as_str(), &**group))
    }

    /// Returns the group with this name, which is empty unless it was changed.
    pub fn get(&self, name: &str) -> Arc<RuleGroup> {
        self.all.get(name).cloned().unwrap_or_default()
    }

    /// Validates changes, and returns the groups that differ after them.
    pub fn decide(
        &self,
        changes: Vec<(String, GroupChange)>,
    ) -> Result<BTreeMap<String, RuleGroup>, RequestError> {
        let mut changed = BTreeMap::new();
        for (name, change) in changes {
            check_name(&name)?;
            let group = changed.entry(name).or_insert_with_key(|it| (*self.get(it)).clone());
            group.apply(change)?;
        }
        changed.retain(|name, group| *group != *self.get(name));
        let kept = self.iter().filter(|(name, _)| !changed.contains_key(*name));
        let groups = kept.map(|(_, group)| group).chain(changed.values());
        let count: usize = groups.map(RuleGroup::weight).sum();
        match changed.keys().next() {
            Some(name) if count > GROUP_RULES_MAX => {
                Err(invalid(name, format!("all groups can have {GROUP_RULES_MAX} rules")))
            }
            _ => Ok(changed),
        }
    }

    /// Replaces groups.
    pub fn put(&mut self, groups: impl IntoIterator<Item = (String, RuleGroup)>) {
        for (name, group) in groups {
            if group.is_default() {
                self.all.remove(&name)
            } else {
                self.all.insert(name, Arc::new(group))
            };
        }
        let mut ordered: Vec<_> = self.all.values().collect();
        ordered.sort_by_key(|group| group.index);
        let entries = ordered.into_iter().enumerate().flat_map(|(position, group)| {
            let group_overrides = group.overrides;
            let entry = move |rule| Entry { position, group_overrides, rule };
            group.rules.values().map(move |it| (it.rule.range.clone(), entry(it.clone())))
        });
        self.by_range = entries.collect();
        let ranges = self.all.values().flat_map(|it| it.rules.values()).map(|it| &it.rule.range);
        self.bounds = ranges.flat_map(|range| [range.start(), range.end()]).cloned().collect();
    }

    /// Returns the rules that apply to a region.
    pub fn of(&self, range: &KeyRange) -> AppliedRules<'_> {
        let mut entries = self.by_range.overlapping(range);
        entries.retain(|entry| entry.rule.rule.covers(range));
        entries.sort_by_key(|it| (it.position, it.rule.rule.level, &it.rule.rule.name));
        let mut applied = AppliedRules::default();
        for group in entries.chunk_by(|one, other| one.position == other.position) {
            if group.iter().any(|entry| entry.group_overrides) {
                applied = AppliedRules { rules: Vec::new(), overrides: true };
            }
            let first = group.iter().rposition(|entry| entry.rule.overrides).unwrap_or(0);
            applied.rules.extend(group[first..].iter().map(|entry| &*entry.rule));
        }
        applied
    }

    /// Iterates over the starts and ends of rules that lie inside a range.
    pub(super) fn bounds_inside(&self, range: &KeyRange) -> impl Iterator<Item = &Bytes> {
        let behind = (Bound::Excluded(range.start()), Bound::Unbounded);
        self.bounds.range::<Bytes, _>(behind).take_while(|key| range.contains(key))
    }

    pub(super) fn has_boundary_at(&self, key: &Bytes) -> bool {
        self.bounds.contains(key)
    }
}

impl RuleGroup {
    /// Returns true if nothing was set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns its share of [`GROUP_RULES_MAX`]: a group without rules has a record too.
    fn weight(&self) -> usize {
        self.rules.len().max(usize::from(!self.is_default()))
    }

    fn apply(&mut self, change: GroupChange) -> Result<(), RequestError> {
        match change {
            GroupChange::Configure { index, overrides } => {
                self.index = index;
                self.overrides = overrides;
            }
            GroupChange::PutRule(rule) => {
                rule.check()?;
                self.rules.insert(rule.rule.name.clone(), Arc::new(rule));
            }
            GroupChange::RemoveRule(name) => _ = self.rules.remove(&name),
            GroupChange::RemoveRules(prefix) => self.rules.retain(|it, _| !it.starts_with(&prefix)),
            GroupChange::Remove => *self = Self::default(),
        }
        Ok(())
    }
}

impl GroupRule {
    fn check(&self) -> Result<(), RequestError> {
        let Rule { name, count, constraints, .. } = &self.rule;
        if self.is_leader && *count != 1 {
            return Err(invalid(name, "a region has one leader"));
        }
        if self.location_labels.len().max(constraints.len()) > LABELS_MAX {
            return Err(invalid(name, format!("it can name {LABELS_MAX} labels")));
        }
        self.rule.check()
    }
}

fn check_name(name: &str) -> Result<(), RequestError> {
    if name == OWN_GROUP {
        return Err(invalid(name, "change this group with `kiva ctl rule`, or use another one"));
    }
    match name.len() {
        1..=RULE_NAME_MAX => Ok(()),
        _ => Err(invalid(name, format!("the name of a group has 1 to {RULE_NAME_MAX} bytes"))),
    }
}
