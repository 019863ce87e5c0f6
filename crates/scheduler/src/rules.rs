//! Placement rules: number, role and stores of the peers per key range.
//!
//! Without rules, a region has the default number of voters on any stores. Rules override that for
//! a key range:
//!
//! ```text
//!   near      level 1  orders..ordert   2 voters in zone=a, one of which leads
//!   far       level 1  orders..ordert   1 follower in zone=b: votes, but does not lead
//!   reports   level 0  all keys         1 learner on disk=slow, for analytics
//! ```
//!
//! Of the rules for voters and followers that cover a whole region, only those with the highest
//! level apply, so a rule for a range replaces those for all keys. Rules for learners always apply.
//! Regions are split at the boundaries of rules. Clients add rules of their own in groups
//! ([`RuleGroups`]).

mod constraint;
mod group;

use std::collections::BTreeMap;

use bytes::Bytes;
pub use kiva_api::placement::RuleRole;
use kiva_base::{KeyRange, PeerRole, StoreId};

use crate::cluster::Locations;
use crate::error::RequestError;
use crate::limits::{REPLICAS_MAX, RULE_NAME_MAX, RULES_MAX};

pub use constraint::{Constraint, InvalidConstraint};
pub use group::{AppliedRules, GroupChange, GroupRule, OWN_GROUP, RuleGroup, RuleGroups};

/// Placement rule for the regions of a key range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rule {
    /// Unique name; a new rule with the same name replaces this one.
    pub name: String,
    /// Priority: of the rules for voters, only those with the highest level apply.
    pub level: u32,
    /// Range of encoded keys.
    pub range: KeyRange,
    /// Role of the peers.
    pub role: RuleRole,
    /// Number of peers.
    pub count: u32,
    /// Constraints on the labels of their stores, all of which must hold.
    pub constraints: Vec<Constraint>,
}

impl Rule {
    /// Returns the rule that applies where no other does: `count` voters on any stores.
    pub const fn any_voters(count: u32) -> Self {
        Self {
            name: String::new(),
            level: 0,
            range: KeyRange::ALL,
            role: RuleRole::Voter,
            count,
            constraints: Vec::new(),
        }
    }

    /// Returns true if the constraints allow a store.
    pub fn admits(&self, store: StoreId, locations: &Locations) -> bool {
        let labels = locations.labels(store);
        self.constraints.iter().all(|constraint| constraint.admits(labels))
    }

    fn covers(&self, range: &KeyRange) -> bool {
        self.range.intersect(range) == *range
    }

    fn check(&self) -> Result<(), RequestError> {
        let no = |reason: String| Err(invalid(&self.name, reason));
        if self.name.is_empty() || self.name.len() > RULE_NAME_MAX {
            return no(format!("a name has 1 to {RULE_NAME_MAX} bytes"));
        }
        if !(1..=REPLICAS_MAX).contains(&self.count) {
            return no(format!("a region can have 1 to {REPLICAS_MAX} peers"));
        }
        if self.range.is_empty() {
            return no("its range has no key".to_owned());
        }
        Ok(())
    }
}

/// Returns the error for a rule that violates a requirement.
pub(crate) fn invalid(name: &str, reason: impl Into<String>) -> RequestError {
    RequestError::InvalidRule { name: name.to_owned(), reason: reason.into() }
}

/// All placement rules: those of the administrator by name, and the groups of clients.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rules {
    all: BTreeMap<String, Rule>,
    groups: RuleGroups,
}

impl Rules {
    /// Returns true if there are no rules.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty() && !self.groups.has_rules()
    }

    /// Returns the groups of clients.
    pub fn groups(&self) -> &RuleGroups {
        &self.groups
    }

    /// Returns the groups for an update.
    pub fn groups_mut(&mut self) -> &mut RuleGroups {
        &mut self.groups
    }

    /// Iterates over the rules of the administrator by name.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.all.values()
    }

    /// Validates a new rule.
    pub fn check(&self, rule: &Rule) -> Result<(), RequestError> {
        rule.check()?;
        if !self.all.contains_key(&rule.name) && self.all.len() >= RULES_MAX {
            return Err(invalid(&rule.name, format!("there are {RULES_MAX} rules already")));
        }
        Ok(())
    }

    /// Inserts or replaces a rule.
    pub fn put(&mut self, rule: Rule) {
        self.all.insert(rule.name.clone(), rule);
    }

    /// Removes a rule. Returns false if it did not exist.
    pub fn remove(&mut self, name: &str) -> bool {
        self.all.remove(name).is_some()
    }

    /// Returns the rules of the administrator that apply to a region, for voters or for learners.
    /// If there are none, the defaults apply.
    pub fn of(&self, range: &KeyRange, role: PeerRole) -> Vec<&Rule> {
        let holds = |rule: &&Rule| rule.role.peer() == role && rule.covers(range);
        let found: Vec<_> = self.all.values().filter(holds).collect();
        let highest = found.iter().map(|rule| rule.level).max();
        let counts = |rule: &&Rule| role == PeerRole::Learner || Some(rule.level) == highest;
        found.into_iter().filter(counts).collect()
    }

    /// Returns the boundaries of rules inside a range.
    pub fn split_keys(&self, range: &KeyRange) -> Vec<Bytes> {
        let bounds = self.all.values().flat_map(|rule| [rule.range.start(), rule.range.end()]);
        let is_inside =
            |key: &&Bytes| !key.is_empty() && *key > range.start() && range.contains(key);
        let inside = bounds.filter(is_inside).chain(self.groups.bounds_inside(range));
        let mut cuts: Vec<_> = inside.cloned().collect();
        cuts.sort();
        cuts.dedup();
        cuts
    }

    /// Returns true if a rule starts or ends at this key.
    pub fn has_boundary_at(&self, key: &Bytes) -> bool {
        self.all.values().any(|rule| rule.range.start() == key || rule.range.end() == key)
            || self.groups.has_boundary_at(key)
    }
}

#[cfg(test)]
mod tests;
