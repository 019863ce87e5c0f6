//! Effects of a backup's settings, rules and users on the cluster that restores them.
//!
//! The backup may be of a smaller cluster, or of one with other zones. So a change has a *risk* if
//! any keys may end with fewer voters, or with voters less far apart. In doubt it has one.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;
use kiva_api::placement::MetadataChange;
use kiva_auth::AuthPolicy;
use kiva_base::{KeyRange, PeerRole};

use crate::cluster::ClusterView;
use crate::config::{ScheduleConfig, Setting};
use crate::rules::{Rule, Rules};
use crate::store::StoreState;
use crate::wire;

/// Cluster before an import.
pub(crate) struct ImportTarget {
    /// Stores and rules, with the saved configuration.
    pub(crate) cluster: ClusterView,
    pub(crate) users: Arc<AuthPolicy>,
    /// True if the import comes over TLS, without which no user is enforced.
    pub(crate) has_tls: bool,
}

impl ImportTarget {
    /// Returns the changes that exported records make. Records that the import refuses, such as
    /// malformed ones and those of which the cluster has its own, make none.
    pub(crate) fn plan(&self, records: &[(Bytes, Bytes)]) -> Vec<MetadataChange> {
        // The rules of the administrator add up, so they are safe only together.
        let rules = records.iter().filter(|(key, _)| key.starts_with(b"rule/"));
        let rules = Vec::from_iter(rules.filter_map(|(_, value)| self.new_rule(value)));
        let mut with_rules = Rules::clone(&self.cluster.rules);
        for rule in &rules {
            with_rules.put(rule.clone());
        }
        let risk_of_rules = self.risk_of(with_rules, rules.iter());

        let change = |(key, value): &(Bytes, Bytes)| {
            let (description, risk) = match str::from_utf8(key).ok()?.split_once('/')? {
                ("setting", name) => self.plan_setting(name, str::from_utf8(value).ok()?)?,
                ("rule", _) => (describe(&self.new_rule(value)?), risk_of_rules.clone()),
                ("rule-group", name) => self.plan_group(name, value)?,
                ("label-rule", name) if self.cluster.region_labels.get(name).is_none() => {
                    (format!("label rule {name}: added"), None)
                }
                ("users", _) => (self.plan_users(value)?, None),
                _ => return None,
            };
            Some(MetadataChange { key: key.clone(), description, risk })
        };
        records.iter().filter_map(change).collect()
    }

    fn plan_setting(&self, name: &str, value: &str) -> Option<(String, Option<String>)> {
        let setting = Setting::named(name).ok()?;
        let mut own = setting.value(&self.cluster.config);
        let mut config = ScheduleConfig::default();
        if own != setting.value(&config) {
            return None;
        }
        config.set(name, value).ok()?;
        let mut risk = None;
        if let Some(replicas) = config.replicas {
            own = self.cluster.replicas.to_string();
            let is_lower = (replicas as usize) < self.cluster.replicas;
            risk = is_lower.then(|| "regions would have fewer replicas".to_owned());
        }
        let shown = if own.is_empty() { "none" } else { &own };
        (own != value).then(|| (format!("{name}: from {shown} to {value}"), risk))
    }

    fn new_rule(&self, value: &[u8]) -> Option<Rule> {
        let rule = wire::decode_rule(value).ok()?;
        self.cluster.rules.iter().all(|own| own.name != rule.name).then_some(rule)
    }

    /// Judges a group by itself. Other groups only add voters to its own, or replace all of them.
    fn plan_group(&self, name: &str, value: &[u8]) -> Option<(String, Option<String>)> {
        let group = wire::decode_rule_group(value).ok()?;
        if !self.cluster.rules.groups().get(name).is_default() {
            return None;
        }
        let mut rules = Rules::clone(&self.cluster.rules);
        rules.groups_mut().put([(name.to_owned(), group.clone())]);
        let risk = self.risk_of(rules, group.rules.values().map(|it| &it.rule));
        Some((format!("rule group {name}: added, with {} rule(s)", group.rules.len()), risk))
    }

    fn plan_users(&self, value: &[u8]) -> Option<String> {
        let saved: AuthPolicy = serde_json::from_slice(value).ok()?;
        let has_none = self.users.users.is_empty() && self.users.roles.is_empty();
        let state = match (saved.is_enabled, self.has_tls) {
            (true, true) => "to be enforced",
            (true, false) => "NOT ENFORCED without TLS, so every client can read the restored keys",
            (false, _) => "not enforced",
        };
        let users = saved.users.len();
        let roles = saved.roles.len();
        has_none.then(|| format!("users: adds {users}, with {roles} role(s), {state}"))
    }

    /// Returns the first risk of replacing the cluster's rules by `rules`, which include `added`.
    fn risk_of<'a>(&self, rules: Rules, added: impl Iterator<Item = &'a Rule>) -> Option<String> {
        let after = ClusterView { rules: Arc::new(rules), ..self.cluster.clone() };
        let mut pieces = added.flat_map(|rule| pieces_of(&rule.range, &after.rules));
        pieces.find_map(|range| risk_in(&range, &self.cluster, &after))
    }
}

/// Cuts a range at the boundaries of all rules.
fn pieces_of(range: &KeyRange, rules: &Rules) -> Vec<KeyRange> {
    let mut bounds = vec![range.start().clone()];
    bounds.extend(rules.split_keys(range));
    bounds.push(range.end().clone());
    bounds.windows(2).filter_map(|pair| KeyRange::new(pair[0].clone(), pair[1].clone())).collect()
}

/// Compares the voters of a range in which no rule begins or ends.
fn risk_in(range: &KeyRange, before: &ClusterView, after: &ClusterView) -> Option<String> {
    let old = before.rule_slots(range, PeerRole::Voter);
    let new = after.rule_slots(range, PeerRole::Voter);
    let old_count = old.as_ref().map_or(before.replicas, Vec::len);
    let new_count = new.as_ref().map_or(after.replicas, Vec::len);
    if new_count < old_count {
        return Some(format!("regions would have {new_count} voter(s) instead of {old_count}"));
    }
    let labels = location_labels(range, before);
    let shown_labels = labels.join(",");
    if !location_labels(range, after).starts_with(labels) {
        return Some(format!("replicas would no longer be kept apart by {shown_labels}"));
    }
    let old = old.unwrap_or_default();
    let new = new.unwrap_or_default();
    if let Some(rule) = old.iter().find(|it| !it.constraints.is_empty() && !new.contains(it)) {
        return Some(format!("the cluster's rule {} would no longer apply", rule.name));
    }
    let mut restricting = new.iter().filter(|it| !it.constraints.is_empty() && !old.contains(it));
    restricting.find_map(|rule| {
        let stores = before.stores.iter().filter(|(_, store)| store.state == StoreState::Up);
        let admitted = stores.filter(|(id, _)| rule.admits(**id, &before.locations)).count();
        let name = &rule.name;
        if admitted < rule.count as usize {
            Some(format!("only {admitted} store(s) have the labels of rule {name}"))
        } else if !labels.is_empty() {
            Some(format!("rule {name} may keep replicas from being apart by {shown_labels}"))
        } else {
            None
        }
    })
}

/// Returns the labels that keep the replicas of a range apart.
fn location_labels<'a>(range: &KeyRange, cluster: &'a ClusterView) -> &'a [String] {
    let mut of_rules =
        cluster.rules.groups().of(range).rules.into_iter().map(|it| &it.location_labels);
    of_rules.find(|labels| !labels.is_empty()).unwrap_or(&cluster.config.location_labels)
}

fn describe(rule: &Rule) -> String {
    let role = if rule.role.peer() == PeerRole::Voter { "voter" } else { "learner" };
    let constraints = Vec::from_iter(rule.constraints.iter().map(ToString::to_string)).join(",");
    let stores = if constraints.is_empty() { "any store" } else { &constraints };
    format!("rule {}: added, with {} {role}(s) on {stores}", rule.name, rule.count)
}
