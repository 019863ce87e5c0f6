//! Three replicas on four stores: 1 and 2 in zone a, 3 in b, 4 in c.

use std::collections::BTreeMap;

use kiva_base::StoreId;

use super::*;
use crate::cluster::Locations;
use crate::rules::{GroupRule, RuleGroup, RuleRole};
use crate::store::{Store, StoreView};

type Record = (Bytes, Bytes);

fn target(settings: &[(&str, &str)], own: &[Rule]) -> ImportTarget {
    let view = |(id, zone): (u64, &str)| {
        let id = StoreId::new(id).unwrap();
        let labels = vec![("zone".to_owned(), zone.to_owned())];
        (id, StoreView::new(Store { labels, ..Store::new(id, String::new()) }))
    };
    let stores = BTreeMap::from_iter((1..).zip(["a", "a", "b", "c"]).map(view));
    let mut config = ScheduleConfig::default();
    for (name, value) in settings {
        config.set(name, value).unwrap();
    }
    let mut rules = Rules::default();
    for rule in own {
        rules.put(rule.clone());
    }
    let cluster = ClusterView {
        locations: Locations::new(&config.location_labels, &stores),
        config: Arc::new(config),
        rules: Arc::new(rules),
        ..ClusterView::healthy(4, 3)
    };
    ImportTarget { cluster, users: Arc::default(), has_tls: true }
}

/// Returns a rule for the keys with a prefix. An empty `constraint` admits all stores.
fn voters(name: &str, prefix: &'static str, count: u32, constraint: &str) -> Rule {
    let constraints = constraint.parse().into_iter().collect();
    Rule {
        name: name.into(),
        range: KeyRange::prefix(prefix),
        constraints,
        ..Rule::any_voters(count)
    }
}

fn setting(name: &str, value: &'static str) -> Record {
    (format!("setting/{name}").into(), value.into())
}

fn record(rule: &Rule) -> Record {
    (format!("rule/{}", rule.name).into(), wire::encode_rule(rule).into())
}

fn group(overrides: bool, rule: Rule, labels: &[&str]) -> Record {
    let location_labels = labels.iter().map(|label| (*label).to_owned()).collect();
    let name = rule.name.clone();
    let rule = GroupRule { rule, is_leader: false, overrides: false, location_labels };
    let group = RuleGroup { index: 1, overrides, rules: [(name, Arc::new(rule))].into() };
    ("rule-group/g".into(), wire::encode_rule_group(&group).into())
}

/// Returns the risk of each change, or "safe".
fn risks(target: &ImportTarget, records: &[Record]) -> Vec<String> {
    target.plan(records).into_iter().map(|it| it.risk.unwrap_or("safe".into())).collect()
}

#[test]
fn only_what_changes_is_listed() {
    let users = AuthPolicy {
        is_enabled: true,
        users: [("ann".into(), [].into())].into(),
        ..Default::default()
    };
    let own = voters("own", "o", 3, "");
    let records = [
        ("label-rule/jobs".into(), Bytes::new()),
        record(&Rule { role: RuleRole::Learner, ..voters("reports", "", 1, "zone=c") }),
        record(&Rule { count: 1, ..own.clone() }),
        group(false, voters("extra", "t", 1, ""), &[]),
        setting("gc-life-ms", "1000"),
        setting("location-labels", "zone"),
        setting("merges-max", "3"),
        setting("replicas", "3"),
        setting("unknown", "1"),
        ("users/all".into(), serde_json::to_vec(&users).unwrap().into()),
    ];
    let mut target = target(&[("merges-max", "5")], &[own]);
    let expected = [
        "label rule jobs: added",
        "rule reports: added, with 1 learner(s) on zone=c",
        "rule group g: added, with 1 rule(s)",
        "gc-life-ms: from 600000 to 1000",
        "location-labels: from none to zone",
        "users: adds 1, with 0 role(s), to be enforced",
    ];
    assert_eq!(
        Vec::from_iter(target.plan(&records).into_iter().map(|it| it.description)),
        expected
    );
    assert_eq!(risks(&target, &records), ["safe"; 6]);
    target.users = Arc::new(users);
    assert_eq!(target.plan(&records).len(), 5);
}

#[test]
fn fewer_replicas_are_a_risk_and_more_are_not() {
    let risk = |count| risks(&target(&[], &[]), &[setting("replicas", count)]);
    assert_eq!(risk("2"), ["regions would have fewer replicas"]);
    assert_eq!(risk("4"), ["safe"]);
}

#[test]
fn rules_count_together_in_each_of_their_ranges() {
    let plain = target(&[], &[]);
    let near = record(&voters("near", "t", 2, "zone=a"));
    assert_eq!(
        risks(&plain, &[near.clone(), record(&voters("far", "t", 1, "zone=b"))]),
        ["safe"; 2]
    );
    let narrow = record(&voters("far", "t1", 1, "zone=b"));
    assert_eq!(risks(&plain, &[near, narrow]), ["regions would have 2 voter(s) instead of 3"; 2]);

    let higher = Rule { level: 1, ..voters("higher", "", 3, "") };
    let five = target(&[], &[voters("five", "t", 5, "")]);
    assert_eq!(risks(&five, &[record(&higher)]), ["regions would have 3 voter(s) instead of 5"]);
}

#[test]
fn rules_that_may_bring_replicas_together_are_a_risk() {
    let confined = [record(&voters("east", "", 3, "zone=a|b"))];
    assert_eq!(risks(&target(&[], &[]), &confined), ["safe"]);
    let by_zone = target(&[("location-labels", "zone")], &[]);
    assert_eq!(
        risks(&by_zone, &confined),
        ["rule east may keep replicas from being apart by zone"]
    );
    assert_eq!(risks(&by_zone, &[record(&voters("any", "", 3, ""))]), ["safe"]);
    let impossible = [record(&voters("a", "", 3, "zone=a"))];
    assert_eq!(
        risks(&target(&[], &[]), &impossible),
        ["only 2 store(s) have the labels of rule a"]
    );

    let spread = target(&[], &[voters("near", "", 2, "zone=a"), voters("far", "", 1, "zone=b")]);
    let replacing = Rule { level: 1, ..voters("any", "t", 3, "") };
    assert_eq!(
        risks(&spread, &[record(&replacing)]),
        ["the cluster's rule far would no longer apply"]
    );
    assert_eq!(risks(&spread, &[record(&voters("more", "t", 1, ""))]), ["safe"]);
}

#[test]
fn a_group_is_a_risk_if_it_replaces_voters_or_location_labels() {
    let by_zone = target(&[("location-labels", "zone")], &[]);
    let risk = |overrides, count, labels| {
        risks(&by_zone, &[group(overrides, voters("r", "t", count, ""), labels)])
    };
    assert_eq!(risk(false, 1, &[]), ["safe"]);
    assert_eq!(risk(true, 1, &[]), ["regions would have 1 voter(s) instead of 3"]);
    assert_eq!(risk(true, 3, &["zone", "host"]), ["safe"]);
    assert_eq!(risk(true, 3, &["host"]), ["replicas would no longer be kept apart by zone"]);
}
