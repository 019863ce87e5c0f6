//! Checker of a change feed: builds a copy from its events, and checks order, uniqueness and
//! atomicity on the way. The feed must begin with a snapshot and have old values.

use std::collections::BTreeMap;

use kiva_base::{Key, Timestamp};
use kiva_client::{CommittedTxn, FeedEvent, KeyChange};

use super::Value;
use super::snapshot_isolation::{ObservedOutcome, ObservedTxn};

/// Copy of the data, as the consumer of one feed and of its resumptions keeps it.
#[derive(Clone, Default)]
pub struct FeedCopy {
    pairs: BTreeMap<Key, Value>,
    /// First and last resolved timestamp.
    resolved: Option<(Timestamp, Timestamp)>,
    /// Commit timestamp of the last transaction.
    last_commit_ts: Timestamp,
    /// Start timestamp of a transaction that lacks its last part.
    open: Option<Timestamp>,
    /// Commit timestamp and keys of each transaction, by start timestamp.
    txns: BTreeMap<Timestamp, (Timestamp, Vec<Key>)>,
}

impl FeedCopy {
    /// Returns the pairs.
    pub fn pairs(&self) -> &BTreeMap<Key, Value> {
        &self.pairs
    }

    /// Returns the last resolved timestamp.
    pub fn resolved(&self) -> Option<Timestamp> {
        self.resolved.map(|(_, last)| last)
    }

    /// Returns the number of transactions.
    pub fn txn_count(&self) -> usize {
        self.txns.len()
    }

    /// Applies an event, or describes the guarantee that it violates.
    pub fn apply(&mut self, event: &FeedEvent) -> Result<(), String> {
        match event {
            FeedEvent::Snapshot { pairs, .. } => pairs.iter().try_for_each(|pair| {
                let is_next = self.pairs.last_key_value().is_none_or(|(last, _)| *last < pair.key);
                self.pairs.insert(pair.key.clone(), pair.value.clone());
                ensure(is_next && self.resolved.is_none(), || "a pair is out of order".into())
            }),
            FeedEvent::Commit(txn) => self.apply_commit(txn),
            FeedEvent::Resolved(ts) => {
                let (first, last) = self.resolved.unwrap_or((*ts, *ts));
                self.resolved = Some((first, *ts));
                ensure(self.open.is_none(), || format!("{ts} is resolved within a transaction"))?;
                let earlier = last.max(self.last_commit_ts);
                ensure(earlier <= *ts, || format!("{ts} is resolved after {earlier}"))
            }
            event => Err(format!("unknown event {event:?}")),
        }
    }

    fn apply_commit(&mut self, txn: &CommittedTxn) -> Result<(), String> {
        let CommittedTxn { start_ts, commit_ts, .. } = *txn;
        let is_in_order = self.resolved().is_some_and(|resolved| resolved < commit_ts)
            && self.last_commit_ts <= commit_ts;
        ensure(is_in_order, || format!("the commit at {commit_ts} is out of order"))?;
        let is_new = self.open.is_none() && !self.txns.contains_key(&start_ts);
        let is_continued = self.open == Some(start_ts) && self.last_commit_ts == commit_ts;
        ensure(is_new || is_continued, || format!("{start_ts} is repeated, or cuts another one"))?;
        self.last_commit_ts = commit_ts;
        self.open = (!txn.is_complete).then_some(start_ts);
        let (_, keys) = self.txns.entry(start_ts).or_insert((commit_ts, Vec::new()));
        for KeyChange { key, value, old_value, .. } in &txn.changes {
            ensure(keys.last() < Some(key), || format!("the keys of {start_ts} are out of order"))?;
            keys.push(key.clone());
            let replaced = match value {
                Some(value) => self.pairs.insert(key.clone(), value.clone()),
                None => self.pairs.remove(key),
            };
            ensure(replaced == *old_value, || {
                let key = key.escaped();
                format!("{key} was {old_value:?} before {commit_ts}, but {replaced:?} in the copy")
            })?;
        }
        Ok(())
    }

    /// Checks that the feed has each acknowledged transaction of its interval with all its keys,
    /// and no aborted one.
    pub fn check_history(&self, history: &[ObservedTxn]) -> Result<(), String> {
        let Some((first, last)) = self.resolved else { return Ok(()) };
        history.iter().filter(|txn| !txn.writes.is_empty()).try_for_each(|txn| {
            let seen = self.txns.get(&txn.start_ts);
            let is_right = match txn.outcome {
                ObservedOutcome::Committed(ts, _) if first < ts && ts <= last => {
                    seen.is_some_and(|(commit_ts, keys)| {
                        *commit_ts == ts && txn.writes.iter().all(|(key, _)| keys.contains(key))
                    })
                }
                ObservedOutcome::Committed(..) | ObservedOutcome::Aborted => seen.is_none(),
                ObservedOutcome::Unknown => true,
            };
            ensure(is_right, || format!("{} is {:?}, fed as {seen:?}", txn.start_ts, txn.outcome))
        })
    }
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}
