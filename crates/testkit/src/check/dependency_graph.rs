//! Checker for snapshot isolation and serializability, by dependencies between transactions.
//!
//! The checker relies only on observed values, not on timestamps. Every value is a list that only
//! grows, and every element is appended once. So a list that was read reveals the order of its
//! writes, and from it follow the dependencies (Kingsbury and Alvaro, Elle, VLDB 2020):
//!
//! | dependency | the second transaction |
//! |---|---|
//! | write-write | appended after the first |
//! | write-read | read an element that the first appended |
//! | read-write (anti-dependency) | appended an element that the first did not read |
//! | real time | began after the first was acknowledged |
//!
//! A history satisfies snapshot isolation if every cycle has two consecutive anti-dependencies
//! (Cerone and Gotsman, Analysing Snapshot Isolation, PODC 2016, theorem 10). Two transactions that
//! each miss the other's write form such a cycle: write skew, which is allowed and counted.
//!
//! The transaction between those two anti-dependencies must not be a committed serializable one. So
//! a history of serializable transactions has no cycle at all.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::Key;

use super::Anomaly;
use crate::script::format_bytes;

/// Transaction on lists, as its client observed it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ListAppendTxn {
    /// Position of the begin among all client events.
    pub begin_event: u64,
    /// Position of the commit's acknowledgement; meaningful only for a committed transaction.
    pub end_event: u64,
    /// True when committed, false when aborted, `None` for an unknown outcome.
    pub is_committed: Option<bool>,
    /// True for a serializable transaction.
    pub is_serializable: bool,
    /// Lists read, each once and before the transaction appended to it.
    pub reads: Vec<(Key, Vec<u64>)>,
    /// Appended elements, in order. No other transaction appends the same element.
    pub appends: Vec<(Key, u64)>,
    /// Inserted keys, which must not have existed.
    pub inserts: Vec<Key>,
}

/// Statistics of a valid history.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct IsolationSummary {
    /// Transactions that are known to be committed.
    pub committed: usize,
    /// Pairs of transactions that each missed the other's write.
    pub write_skews: usize,
}

/// Transactions that depend on one transaction.
#[derive(Clone, Default)]
struct TxnDependents {
    /// Dependents by write-write, write-read or real-time order.
    dependents: BTreeSet<usize>,
    /// Dependents by anti-dependency: transactions that wrote an element which this one did not
    /// read.
    anti_dependents: BTreeSet<usize>,
    /// True if these must be ordered behind its commit, not only behind its start.
    is_serializable: bool,
}

/// Checks that a history satisfies the isolation level of each transaction.
pub fn check(history: &[ListAppendTxn]) -> Result<IsolationSummary, Anomaly> {
    let anomaly = |message: String| Err(Anomaly(message));
    let mut writers = BTreeMap::new();
    for (number, txn) in history.iter().enumerate() {
        for (key, element) in &txn.appends {
            writers.insert((key, *element), number);
        }
    }
    // Longest version read of each list; all other versions are prefixes of it.
    let mut orders: BTreeMap<&Key, &Vec<u64>> = BTreeMap::new();
    for (key, list) in history.iter().flat_map(|txn| &txn.reads) {
        let known = orders.entry(key).or_insert(list);
        let (short, long) = if list.len() < known.len() { (list, *known) } else { (*known, list) };
        if !long.starts_with(short) {
            let key = format_bytes(key.as_bytes());
            return anomaly(format!("{key} was read as {known:?} and {list:?}: a write was lost"));
        }
        *known = long;
    }
    let mut is_committed: Vec<_> =
        history.iter().map(|txn| txn.is_committed == Some(true)).collect();
    for (&key, order) in &orders {
        let name = format_bytes(key.as_bytes());
        for element in *order {
            match writers.get(&(key, *element)) {
                None => return anomaly(format!("element {element} of {name} was never appended")),
                Some(&writer) if history[writer].is_committed == Some(false) => {
                    return anomaly(format!("element {element} of {name} was never committed"));
                }
                Some(&writer) => is_committed[writer] = true,
            }
        }
    }
    let mut inserted = BTreeMap::new();
    for (number, txn) in history.iter().enumerate().filter(|(number, _)| is_committed[*number]) {
        for key in &txn.inserts {
            if let Some(first) = inserted.insert(key, number) {
                let key = format_bytes(key.as_bytes());
                return anomaly(format!(
                    "{key} was inserted by transaction {first} and by {number}"
                ));
            }
        }
    }
    let graph = build_graph(history, &is_committed, &orders, &writers)?;
    if let Some(cycle) = find_cycle(&graph) {
        let transactions: Vec<_> =
            cycle.iter().map(|number| format!("{:?}", history[*number])).collect();
        return anomaly(format!(
            "forbidden cycle of dependencies\n  {}",
            transactions.join("\n  ")
        ));
    }
    let mut found = IsolationSummary {
        committed: is_committed.iter().filter(|it| **it).count(),
        write_skews: 0,
    };
    for (number, node) in graph.iter().enumerate() {
        let is_write_skew =
            |other: &&usize| **other > number && graph[**other].anti_dependents.contains(&number);
        found.write_skews += node.anti_dependents.iter().filter(is_write_skew).count();
    }
    Ok(found)
}

fn build_graph(
    history: &[ListAppendTxn],
    is_committed: &[bool],
    orders: &BTreeMap<&Key, &Vec<u64>>,
    writers: &BTreeMap<(&Key, u64), usize>,
) -> Result<Vec<TxnDependents>, Anomaly> {
    let mut graph = vec![TxnDependents::default(); history.len()];
    // Elements that no transaction read were appended after all those that were.
    let mut unobserved: BTreeMap<&Key, Vec<usize>> = BTreeMap::new();
    for ((key, element), writer) in writers {
        let is_observed = orders.get(key).is_some_and(|order| order.contains(element));
        if is_committed[*writer] && !is_observed {
            unobserved.entry(key).or_default().push(*writer);
        }
    }
    for (key, order) in orders {
        let order: Vec<_> = order.iter().map(|element| writers[&(*key, *element)]).collect();
        for pair in order.windows(2).filter(|pair| pair[0] != pair[1]) {
            graph[pair[0]].dependents.insert(pair[1]);
        }
        if let Some(last) = order.last() {
            graph[*last].dependents.extend(unobserved.get(key).into_iter().flatten());
        }
    }
    for (reader, txn) in history.iter().enumerate() {
        graph[reader].is_serializable = txn.is_serializable && is_committed[reader];
        // An aborted transaction wrote nothing, but its reads count.
        for (key, list) in &txn.reads {
            let order = orders[key];
            let writer =
                |position: usize| order.get(position).map(|element| writers[&(key, *element)]);
            let last = list.len().checked_sub(1).and_then(writer);
            let next = writer(list.len());
            if last.is_some() && last == next {
                let name = format_bytes(key.as_bytes());
                return Err(Anomaly(format!(
                    "intermediate read: {list:?} is part of one transaction's writes to {name}"
                )));
            }
            if let Some(last) = last.filter(|last| *last != reader) {
                graph[last].dependents.insert(reader);
            }
            let others = next.into_iter().chain(unobserved.get(key).into_iter().flatten().copied());
            graph[reader].anti_dependents.extend(others.filter(|other| *other != reader));
        }
    }
    for (number, txn) in history.iter().enumerate() {
        if txn.is_committed == Some(true) {
            let later =
                history.iter().enumerate().filter(|(_, other)| other.begin_event > txn.end_event);
            graph[number].dependents.extend(later.map(|(other, _)| other));
        }
    }
    Ok(graph)
}

/// Finds a cycle without two consecutive anti-dependencies around a snapshot transaction.
fn find_cycle(graph: &[TxnDependents]) -> Option<Vec<usize>> {
    #[derive(Clone, Copy, PartialEq)]
    enum Mark {
        New,
        Open,
        Done,
    }
    // One dependency, optionally followed by one anti-dependency: the next transaction, and the one
    // in between.
    let next = |number: usize| {
        let mut next = BTreeMap::new();
        for &direct in &graph[number].dependents {
            let indirect =
                graph[direct].anti_dependents.iter().map(|unobserved| (*unobserved, Some(direct)));
            for (unobserved, via) in indirect {
                next.entry(unobserved).or_insert(via);
            }
            next.insert(direct, None);
        }
        if graph[number].is_serializable {
            next.extend(graph[number].anti_dependents.iter().map(|other| (*other, None)));
        }
        next
    };
    let mut marks = vec![Mark::New; graph.len()];
    for start in 0..graph.len() {
        if marks[start] != Mark::New {
            continue;
        }
        marks[start] = Mark::Open;
        let mut path = vec![(start, None, next(start))];
        while let Some((number, _, successors)) = path.last_mut() {
            let Some((successor, via)) = successors.pop_first() else {
                marks[*number] = Mark::Done;
                path.pop();
                continue;
            };
            match marks[successor] {
                Mark::Done => {}
                Mark::Open => {
                    let mut cycle = path.iter().skip_while(|(number, ..)| *number != successor);
                    let first = cycle.next().map(|(number, ..)| *number);
                    let others = cycle.flat_map(|(number, via, _)| via.iter().chain([number]));
                    return Some(first.into_iter().chain(others.copied()).chain(via).collect());
                }
                Mark::New => {
                    marks[successor] = Mark::Open;
                    path.push((successor, via, next(successor)));
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a transaction: `r x 1 2` reads a list, `a x 3` appends, `i x` inserts a key; `?` has
    /// an unknown outcome, `!` aborts. All are concurrent, unless `@` sets a position.
    fn txn(text: &str) -> ListAppendTxn {
        let mut txn =
            ListAppendTxn { end_event: 1_000, is_committed: Some(true), ..Default::default() };
        for part in text.split(',') {
            let words: Vec<_> = part.split_whitespace().collect();
            let numbers = || words.iter().skip(2).map(|word| word.parse().unwrap());
            match words[0] {
                "r" => txn.reads.push((Key::from(words[1].to_owned()), numbers().collect())),
                "a" => {
                    for it in numbers() {
                        txn.appends.push((words[1].to_owned().into(), it));
                    }
                }
                "i" => txn.inserts.push(words[1].to_owned().into()),
                "?" => txn.is_committed = None,
                "!" => txn.is_committed = Some(false),
                "@" => {
                    txn.begin_event = words[1].parse().unwrap();
                    txn.end_event = txn.begin_event + 5;
                }
                other => panic!("{other}"),
            }
        }
        txn
    }

    fn run_check(history: &[&str]) -> Result<IsolationSummary, String> {
        let history: Vec<_> = history.iter().map(|text| txn(text)).collect();
        check(&history).map_err(|anomaly| anomaly.0.lines().next().unwrap().to_owned())
    }

    #[test]
    fn valid_histories_pass() {
        for valid in [
            &["a x 1, a y 2", "r x 1, r y 2, a x 3", "r x 1 3"][..],
            &["a x 1, ?", "r x"],
            &["a x 1, ?", "r x 1"],
            &["a x 1, !", "r x"],
            &["i x, ?", "i x, ?", "i x"],
            &["a x 1, @ 10", "r x 1, @ 20"],
        ] {
            assert!(run_check(valid).is_ok(), "{valid:?}: {:?}", run_check(valid));
        }
    }

    #[test]
    fn write_skew_is_counted() {
        let found = run_check(&["r x, r y, a x 1", "r x, r y, a y 2", "r x 1, r y 2"]);
        assert_eq!(found, Ok(IsolationSummary { committed: 3, write_skews: 1 }));
    }

    #[test]
    fn every_anomaly_is_detected() {
        for (name, invalid, message) in [
            (
                "dirty write",
                &["a x 1, a y 1", "a x 2, a y 2", "r x 1 2, r y 2 1"][..],
                "forbidden cycle",
            ),
            ("aborted read", &["a x 1, !", "r x 1"], "never committed"),
            ("intermediate read", &["a x 1 2", "r x 1", "r x 1 2"], "intermediate"),
            ("circular information flow", &["a x 1, r y 2", "a y 2, r x 1"], "forbidden cycle"),
            ("lost update", &["r x, a x 1", "r x, a x 2", "r x 2", "r x 1"], "lost"),
            ("unobserved lost update", &["r x, a x 1", "r x, a x 2", "r x 1"], "forbidden cycle"),
            ("fractured read", &["a x 1, a y 2", "r x 1, r y", "r y 2"], "forbidden cycle"),
            ("long fork", &["a x 1", "a y 2", "r x 1, r y", "r x, r y 2"], "forbidden cycle"),
            ("stale read", &["a x 1, @ 10", "r x, @ 20", "r x 1"], "forbidden cycle"),
            ("phantom element", &["r x 1"], "never appended"),
            ("double insert", &["i x", "i x"], "inserted by"),
        ] {
            let found = run_check(invalid).expect_err(name);
            assert!(found.contains(message), "{name}: {found}");
        }
    }
}
