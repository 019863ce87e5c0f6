//! Selection of rules, and the syntax of constraints.

use super::*;

fn rule(name: &str, level: u32, range: (&'static str, &'static str), role: RuleRole) -> Rule {
    let range = KeyRange::new(range.0, range.1).unwrap();
    Rule { name: name.to_owned(), level, range, role, count: 1, constraints: Vec::new() }
}

fn rules(all: impl IntoIterator<Item = Rule>) -> Rules {
    let mut rules = Rules::default();
    for rule in all {
        rules.put(rule);
    }
    rules
}

#[test]
fn the_highest_level_applies_and_learners_are_additional() {
    let rules = rules([
        rule("all", 0, ("", ""), RuleRole::Voter),
        rule("orders", 1, ("o", "p"), RuleRole::Voter),
        rule("orders-far", 1, ("o", "p"), RuleRole::Follower),
        rule("reports", 0, ("", ""), RuleRole::Learner),
        rule("audit", 7, ("o", "p"), RuleRole::Learner),
    ]);
    let names = |start, end, role| -> Vec<_> {
        let range = KeyRange::new(start, end).unwrap();
        rules.of(&range, role).into_iter().map(|rule| rule.name.as_str()).collect()
    };
    assert_eq!(names("a", "b", PeerRole::Voter), ["all"]);
    assert_eq!(names("o1", "o2", PeerRole::Voter), ["orders", "orders-far"]);
    assert_eq!(names("n", "o2", PeerRole::Voter), ["all"], "not all of it is orders");
    assert_eq!(names("o1", "o2", PeerRole::Learner), ["audit", "reports"]);
    assert_eq!(rules.split_keys(&KeyRange::ALL), ["o", "p"]);
    assert_eq!(rules.split_keys(&KeyRange::new("o", "p").unwrap()), [""; 0]);
    assert!(rules.has_boundary_at(&Bytes::from("p")) && !rules.has_boundary_at(&Bytes::from("q")));
}

#[test]
fn a_constraint_is_printed_as_it_is_parsed() {
    let labels = [("zone".to_owned(), "a".to_owned()), ("disk".to_owned(), "fast".to_owned())];
    for (text, admits) in [
        ("zone=a", true),
        ("zone=b|a", true),
        ("zone=b", false),
        ("zone!=a", false),
        ("zone!=b", true),
        ("host=1", false),
        ("host!=1", true),
        ("zone", true),
        ("host", false),
        ("!zone", false),
        ("!host", true),
    ] {
        let constraint: Constraint = text.parse().unwrap();
        assert_eq!(constraint.admits(&labels), admits, "{text}");
        assert_eq!(constraint.to_string(), text);
    }
    for text in ["", "=a", "!", "zone=", "zone=a||b", "a=b=c", "!zone=a"] {
        assert!(text.parse::<Constraint>().is_err(), "{text}");
    }
}

#[test]
fn an_invalid_rule_says_why() {
    let rules = Rules::default();
    let good = rule("all", 0, ("", ""), RuleRole::Voter);
    assert_eq!(rules.check(&good), Ok(()));
    let empty = KeyRange::new("a", "a").unwrap();
    for (bad, why) in [
        (Rule { name: String::new(), ..good.clone() }, "a name has"),
        (Rule { count: 0, ..good.clone() }, "1 to"),
        (Rule { range: empty, ..good }, "no key"),
    ] {
        let error = rules.check(&bad).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

fn change_groups(rules: &mut Rules, changes: Vec<(&str, GroupChange)>) -> Result<(), RequestError> {
    let changes = changes.into_iter().map(|(name, change)| (name.to_owned(), change));
    let changed = rules.groups().decide(changes.collect())?;
    rules.groups_mut().put(changed);
    Ok(())
}

fn put(
    name: &str,
    level: u32,
    range: (&'static str, &'static str),
    overrides: bool,
) -> GroupChange {
    let rule = rule(name, level, range, RuleRole::Voter);
    GroupChange::PutRule(GroupRule {
        rule,
        is_leader: false,
        overrides,
        location_labels: [].into(),
    })
}

#[test]
fn groups_add_up_in_their_order_until_one_overrides() {
    let mut rules = Rules::default();
    let changes = vec![
        ("extra", GroupChange::Configure { index: 120, overrides: false }),
        ("extra", put("extra", 0, ("", ""), false)),
        ("partition", GroupChange::Configure { index: 80, overrides: true }),
        ("partition", put("partition", 0, ("p", "q"), false)),
        ("table", GroupChange::Configure { index: 40, overrides: true }),
        ("table", put("table", 1, ("m", "t"), false)),
        ("table", put("special", 2, ("r", "s"), true)),
    ];
    change_groups(&mut rules, changes).unwrap();
    let applied = |rules: &Rules, start, end| {
        let applied = rules.groups().of(&KeyRange::new(start, end).unwrap());
        let names: Vec<_> = applied.rules.iter().map(|it| it.rule.name.as_str()).collect();
        (names.join(" "), applied.overrides)
    };
    assert_eq!(applied(&rules, "a", "n"), ("extra".into(), false));
    assert_eq!(applied(&rules, "m", "p"), ("table extra".into(), true));
    assert_eq!(applied(&rules, "p", "q"), ("partition extra".into(), true));
    assert_eq!(applied(&rules, "r", "s"), ("special extra".into(), true));
    assert_eq!(rules.split_keys(&KeyRange::new("m", "s").unwrap()), ["p", "q", "r"]);

    change_groups(&mut rules, vec![("partition", GroupChange::Remove)]).unwrap();
    assert_eq!(applied(&rules, "p", "q"), ("table extra".into(), true));
    assert!(rules.has_boundary_at(&"m".into()) && !rules.has_boundary_at(&"p".into()));
    assert!(change_groups(&mut rules, vec![(OWN_GROUP, GroupChange::Remove)]).is_err());
}
