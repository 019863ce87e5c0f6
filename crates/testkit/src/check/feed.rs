//! Copy that the consumer of a change feed keeps. It checks the order of the events on the way;
//! [`super::log_replay`] checks their content.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::{Key, Timestamp};
use kiva_client::{CommittedTxn, FeedEvent, KeyChange};

use super::Value;

/// Copy of the data, from one feed that begins with a snapshot, and from its resumptions.
#[derive(Clone, Default)]
pub struct FeedCopy {
    checks_old_values: bool,
    pairs: BTreeMap<Key, Value>,
    resolved: Option<Timestamp>,
    /// Commit and start timestamps of the transactions since then.
    txns: BTreeSet<(Timestamp, Timestamp)>,
    /// The same of a transaction that lacks its last part.
    open: Option<(Timestamp, Timestamp)>,
    /// Last key of that transaction, or of the current snapshot.
    last_key: Option<Key>,
    /// True from a reset up to the end of its snapshot.
    is_resetting: bool,
}

impl FeedCopy {
    /// Creates an empty copy that compares the old value of each change with its own.
    pub fn with_old_values() -> Self {
        Self { checks_old_values: true, ..Self::default() }
    }

    /// Returns the pairs.
    pub fn pairs(&self) -> &BTreeMap<Key, Value> {
        &self.pairs
    }

    /// Returns the last resolved timestamp.
    pub fn resolved(&self) -> Option<Timestamp> {
        self.resolved
    }

    /// Applies an event, or describes the guarantee that it violates.
    pub fn apply(&mut self, event: &FeedEvent) -> Result<(), String> {
        let is_commit = matches!(event, FeedEvent::Commit(_));
        ensure(is_commit || self.open.is_none(), || format!("{event:?} cuts a transaction"))?;
        if self.open.is_none() && !matches!(event, FeedEvent::Snapshot { .. }) {
            self.last_key = None;
            self.is_resetting = false;
        }
        match event {
            FeedEvent::Snapshot { pairs, .. } => {
                let is_due = self.is_resetting || self.resolved.is_none();
                ensure(is_due, || "a snapshot comes without a reset".into())?;
                for pair in pairs {
                    self.set(&pair.key, Some(&pair.value))?;
                }
            }
            FeedEvent::Reset(range) => {
                self.is_resetting = true;
                self.pairs.retain(|key, _| !range.contains(key.as_bytes()));
            }
            FeedEvent::Commit(txn) => self.apply_commit(txn)?,
            FeedEvent::Resolved(ts) => {
                let earlier = self.resolved.replace(*ts).max(self.last_commit_ts());
                ensure(earlier <= Some(*ts), || format!("{ts} is resolved after {earlier:?}"))?;
                self.txns.clear();
            }
            event => return Err(format!("unknown event {event:?}")),
        }
        Ok(())
    }

    fn apply_commit(&mut self, txn: &CommittedTxn) -> Result<(), String> {
        let CommittedTxn { start_ts, commit_ts, .. } = *txn;
        let is_in_order = self.resolved.is_some_and(|resolved| resolved < commit_ts)
            && self.last_commit_ts() <= Some(commit_ts);
        ensure(is_in_order, || format!("the commit at {commit_ts} is out of order"))?;
        let id = (commit_ts, start_ts);
        let is_next = self.open.map_or(self.txns.insert(id), |open| open == id);
        ensure(is_next, || format!("{start_ts} is repeated, or cuts another one"))?;
        self.open = (!txn.is_complete).then_some(id);
        for KeyChange { key, value, old_value, .. } in &txn.changes {
            let replaced = self.set(key, value.as_ref())?;
            ensure(replaced == *old_value || !self.checks_old_values, || {
                let key = key.escaped();
                format!("{key} was {old_value:?} before {commit_ts}, but {replaced:?} in the copy")
            })?;
        }
        Ok(())
    }

    /// Changes the next key, and returns its old value.
    fn set(&mut self, key: &Key, value: Option<&Value>) -> Result<Option<Value>, String> {
        let last = self.last_key.replace(key.clone());
        ensure(last.as_ref() < Some(key), || format!("{} is out of order", key.escaped()))?;
        Ok(match value {
            Some(value) => self.pairs.insert(key.clone(), value.clone()),
            None => self.pairs.remove(key),
        })
    }

    fn last_commit_ts(&self) -> Option<Timestamp> {
        self.txns.last().map(|(commit_ts, _)| *commit_ts)
    }
}

fn ensure(holds: bool, violation: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(violation()) }
}
