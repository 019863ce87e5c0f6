//! Checker of a history: durability, atomicity, snapshot isolation and freshness.
//!
//! It uses only what the clients saw, and none of the cluster's timestamps.

use std::collections::{BTreeMap, BTreeSet};

use crate::model::{Lists, Outcome, Record, TxnId};

/// Violation by one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Anomaly {
    /// Commit that was acknowledged, and is in no list.
    Lost,
    /// Id that is in only some of its lists.
    Partial,
    /// Id that is twice in a list.
    Repeated,
    /// Id in a list, although the transaction was refused.
    RefusedButWritten,
    /// Id in a list to which it was never appended.
    Invented,
    /// Read of a list that is no prefix of the final one.
    NotPrefix,
    /// Read that misses a commit acknowledged before the transaction began.
    Stale,
    /// Part of a cycle: no order of snapshots and commits explains the lists.
    Cycle,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Snapshot,
    Commit,
}

/// Returns the anomalies of a history. `last` has the final lists of all its keys.
pub fn check(history: &[Record], last: &Lists) -> BTreeSet<(Anomaly, TxnId)> {
    let records = BTreeMap::from_iter(history.iter().map(|record| (record.plan.id, record)));
    let mut found = BTreeSet::new();
    for (key, list) in last {
        for id in list {
            if !records.get(id).is_some_and(|writer| writer.plan.appends().any(|it| it == key)) {
                found.insert((Anomaly::Invented, *id));
            }
        }
    }
    for record in history {
        let anomalies = [check_writes(record, last), check_reads(record, &records, last)];
        found.extend(anomalies.into_iter().flatten().map(|anomaly| (anomaly, record.plan.id)));
    }
    // The order has a meaning only if the lists are sound.
    if found.is_empty() {
        found.extend(check_order(history, last).map(|id| (Anomaly::Cycle, id)));
    }
    found
}

fn check_writes(record: &Record, last: &Lists) -> Option<Anomaly> {
    let count = |key| last[key].iter().filter(|id| **id == record.plan.id).count();
    let counts = Vec::from_iter(record.plan.appends().map(count));
    match (counts.iter().min()?, counts.iter().max()?, &record.outcome) {
        (_, 2.., _) => Some(Anomaly::Repeated),
        (0, 1, _) => Some(Anomaly::Partial),
        (0, 0, Outcome::Committed) => Some(Anomaly::Lost),
        (1, 1, Outcome::Refused(_)) => Some(Anomaly::RefusedButWritten),
        _ => None,
    }
}

fn check_reads(
    reader: &Record,
    records: &BTreeMap<TxnId, &Record>,
    last: &Lists,
) -> Option<Anomaly> {
    reader.snapshot.iter().find_map(|(key, seen)| {
        let Some(unseen) = last[key].strip_prefix(&seen[..]) else {
            return Some(Anomaly::NotPrefix);
        };
        let mut writers = unseen.iter().filter_map(|id| records.get(id));
        writers
            .any(|writer| writer.outcome == Outcome::Committed && writer.ended < reader.began)
            .then_some(Anomaly::Stale)
    })
}

/// Returns the transactions on and between cycles. An edge leads from an event to a later one.
fn check_order(history: &[Record], last: &Lists) -> impl Iterator<Item = TxnId> {
    let commit = |id: &TxnId| (*id, Event::Commit);
    let neighbours = last.values().flat_map(|list| list.windows(2));
    let mut edges = Vec::from_iter(neighbours.map(|ids| (commit(&ids[0]), commit(&ids[1]))));
    for record in history {
        let snapshot = (record.plan.id, Event::Snapshot);
        edges.push((snapshot, commit(&record.plan.id)));
        for (key, seen) in &record.snapshot {
            edges.extend(seen.last().map(|id| (commit(id), snapshot)));
            edges.extend(last[key].get(seen.len()).map(|id| (snapshot, commit(id))));
        }
    }
    let reversed = behind_cycles(edges).into_iter().map(|(source, target)| (target, source));
    behind_cycles(reversed).into_iter().map(|((id, _), _)| id)
}

/// Returns the edges that a topological sort cannot remove.
fn behind_cycles<T: Copy + Ord>(edges: impl IntoIterator<Item = (T, T)>) -> Vec<(T, T)> {
    let mut successors = BTreeMap::<T, Vec<T>>::new();
    let mut incoming = BTreeMap::<T, usize>::new();
    for (source, target) in edges {
        successors.entry(source).or_default().push(target);
        *incoming.entry(target).or_default() += 1;
    }
    let mut free =
        Vec::from_iter(successors.keys().copied().filter(|it| !incoming.contains_key(it)));
    while let Some(source) = free.pop() {
        for target in successors.remove(&source).unwrap_or_default() {
            let count = incoming.get_mut(&target).expect("counted above");
            *count -= 1;
            if *count == 0 {
                free.push(target);
            }
        }
    }
    successors.iter().flat_map(|(source, all)| all.iter().map(|it| (*source, *it))).collect()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::Anomaly::*;
    use super::*;
    use crate::model::{Plan, decode_list};

    const OK: Outcome = Outcome::Committed;
    const REFUSED: Outcome = Outcome::Refused(String::new());
    const UNKNOWN: Outcome = Outcome::Unknown(String::new());

    /// Parses lists such as `a=1 2,b=`.
    fn lists(text: &str) -> Lists {
        let pairs = text.split(',').filter_map(|pair| pair.split_once('='));
        pairs.map(|(key, list)| (key.to_owned(), decode_list(list))).collect()
    }

    /// Returns concurrent transactions with ids from 1, given their reads and written keys.
    fn concurrent(txns: &[(&str, &str, Outcome)]) -> Vec<Record> {
        let now = Instant::now();
        Vec::from_iter(txns.iter().zip(1..).map(|((reads, keys, outcome), id)| Record {
            plan: Plan { id, writes: keys.chars().map(String::from).collect(), ..Plan::default() },
            began: now,
            ended: now,
            snapshot: lists(reads),
            outcome: outcome.clone(),
        }))
    }

    fn anomalies(history: &[Record], last: &str) -> Vec<(Anomaly, TxnId)> {
        Vec::from_iter(check(history, &lists(last)))
    }

    #[test]
    fn an_acknowledged_commit_is_there_whole_and_once() {
        let history = concurrent(&[("", "ab", OK)]);
        assert_eq!(anomalies(&history, "a=1,b=1"), []);
        assert_eq!(anomalies(&history, "a=,b="), [(Lost, 1)]);
        assert_eq!(anomalies(&history, "a=1,b="), [(Partial, 1)]);
        assert_eq!(anomalies(&history, "a=1 1,b=1"), [(Repeated, 1)]);
    }

    #[test]
    fn an_unknown_outcome_is_all_or_nothing() {
        let history = concurrent(&[("", "ab", UNKNOWN)]);
        assert_eq!(anomalies(&history, "a=1,b=1"), []);
        assert_eq!(anomalies(&history, "a=,b="), []);
        assert_eq!(anomalies(&history, "a=,b=1"), [(Partial, 1)]);
    }

    #[test]
    fn a_refused_commit_never_appears() {
        let history = concurrent(&[("", "a", REFUSED)]);
        assert_eq!(anomalies(&history, "a="), []);
        assert_eq!(anomalies(&history, "a=1"), [(RefusedButWritten, 1)]);
    }

    #[test]
    fn a_list_has_only_what_was_appended() {
        let mut history = concurrent(&[("", "ab", OK)]);
        history[0].plan.checked = Some("b".to_owned());
        assert_eq!(anomalies(&history, "a=1,b="), []);
        assert_eq!(anomalies(&history, "a=1 7,b=1"), [(Invented, 1), (Invented, 7)]);
    }

    #[test]
    fn a_read_is_a_prefix() {
        let history = concurrent(&[("", "a", UNKNOWN), ("", "a", OK), ("a=1", "", OK)]);
        assert_eq!(anomalies(&history, "a=1 2"), []);
        assert_eq!(anomalies(&history, "a=2 1"), [(NotPrefix, 3)]);
        assert_eq!(anomalies(&history, "a=2"), [(NotPrefix, 3)]);
    }

    #[test]
    fn a_read_sees_what_was_acknowledged_before() {
        let mut history = concurrent(&[("", "a", OK), ("a=", "", OK)]);
        assert_eq!(anomalies(&history, "a=1"), []);
        history[1].began += Duration::from_secs(1);
        assert_eq!(anomalies(&history, "a=1"), [(Stale, 2)]);
        history[0].outcome = UNKNOWN;
        assert_eq!(anomalies(&history, "a=1"), []);
    }

    #[test]
    fn a_snapshot_has_no_half_of_a_transaction() {
        let history = concurrent(&[("", "ab", OK), ("a=1,b=", "", OK), ("a=1,b=1", "", OK)]);
        assert_eq!(anomalies(&history, "a=1,b=1"), [(Cycle, 1), (Cycle, 2)]);
    }

    #[test]
    fn a_snapshot_has_what_its_writers_have_read() {
        let history = concurrent(&[("", "a", OK), ("a=1", "b", OK), ("a=,b=2", "", OK)]);
        assert_eq!(anomalies(&history, "a=1,b=2"), [1, 2, 3].map(|id| (Cycle, id)));
    }

    #[test]
    fn snapshots_agree_on_the_order_of_commits() {
        let txns = [("", "a", OK), ("", "b", OK), ("a=1,b=", "", OK), ("a=,b=2", "", OK)];
        assert_eq!(anomalies(&concurrent(&txns), "a=1,b=2"), [1, 2, 3, 4].map(|id| (Cycle, id)));
    }

    #[test]
    fn lists_agree_on_the_order_of_commits() {
        let history = concurrent(&[("", "ab", OK), ("", "ab", OK)]);
        assert_eq!(anomalies(&history, "a=1 2,b=2 1"), [(Cycle, 1), (Cycle, 2)]);
    }

    #[test]
    fn write_skew_is_allowed() {
        let history = concurrent(&[("a=,b=", "a", OK), ("a=,b=", "b", OK)]);
        assert_eq!(anomalies(&history, "a=1,b=2"), []);
    }
}
