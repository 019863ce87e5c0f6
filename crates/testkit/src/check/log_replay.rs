//! Checker for all transactional features together: compares what clients have asked for and seen
//! with the [commit log](super::commit_log).
//!
//! | rule | violations |
//! |---|---|
//! | every version belongs to a transaction or an import | invented and repeated writes |
//! | a transaction has all its versions at one timestamp, or none | torn commits |
//! | each answer to a commit or a settle agrees with the log | lost commits, wrong failures |
//! | a version is the result of its operations on the value before it | wrong atomic operations |
//! | a read equals the log at its timestamp | stale, revived and hidden values |
//! | an insert is refused only over a value | false duplicates |
//! | a protected read equals the log just before the commit | lost updates, write skew |
//! | a feed delivers the versions of the log, each once | gaps, repetitions |
//! | a flashback leaves the values of its version | missed and wrong keys |
//! | whatever begins after an acknowledgement is ordered after that commit | stale snapshots |
//!
//! Imports and range deletions bypass transactions. A read during one may see either state, and a
//! transaction whose keys one changes meanwhile has no guarantees for its commit. A flashback may
//! tear the transactions that run between its version and its end.

mod txn;
mod write_op;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use kiva_base::{Key, Timestamp};

pub use self::txn::{Answer, ObservedTxn, Step};
pub use self::write_op::WriteOp;
use super::commit_log::{Event, KeyLog, Version};
use super::history::format_value;
use super::{Anomaly, Value};

/// Observations of all clients.
#[derive(Default)]
pub struct Observations {
    /// Attempts of transactions, also those that only read.
    pub txns: Vec<ObservedTxn>,
    /// Imports and range deletions.
    pub bulk_changes: Vec<ObservedBulkChange>,
    /// Flashbacks of all keys.
    pub flashbacks: Vec<ObservedFlashback>,
    /// Parts of feeds.
    pub feeds: Vec<ObservedFeed>,
}

/// Request for an import or a range deletion.
pub struct ObservedBulkChange {
    /// Keys to change.
    pub keys: Vec<Key>,
    /// Timestamp and unique value of an import; `None` for a range deletion.
    pub import: Option<(Timestamp, Value)>,
    /// Moment before the request.
    pub begin: Event,
    /// Moment after its success.
    pub acknowledged: Option<Event>,
}

/// Flashback that has ended.
pub struct ObservedFlashback {
    /// Timestamp of the restored state.
    pub version: Timestamp,
    /// Start timestamp.
    pub start_ts: Timestamp,
    /// Commit timestamp.
    pub commit_ts: Timestamp,
    /// Moment at which all regions were prepared.
    pub prepared: Event,
}

/// Changes that a feed of all keys has delivered between two resolved timestamps.
pub struct ObservedFeed {
    /// The earlier timestamp.
    pub after: Timestamp,
    /// The later timestamp.
    pub until: Timestamp,
    /// Moment at which it was delivered.
    pub end: Event,
    /// Changes in the order of delivery.
    pub changes: Vec<FedChange>,
}

/// Change of one key in a feed.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FedChange {
    /// Commit timestamp.
    pub commit_ts: Timestamp,
    /// Start timestamp of its transaction.
    pub start_ts: Timestamp,
    /// Key.
    pub key: Key,
    /// New value; `None` for a delete.
    pub value: Option<Value>,
}

/// Commit log, with what clients know of its imports and range deletions.
struct Replay<'a> {
    keys: &'a BTreeMap<Key, KeyLog>,
    flashbacks: &'a [ObservedFlashback],
    /// Versions by their start timestamp.
    versions: BTreeMap<Timestamp, Vec<(&'a Key, &'a Version)>>,
    /// Moment of the first step of each transaction that writes, by its start timestamp.
    first_steps: BTreeMap<Timestamp, Event>,
    /// Events of bulk changes, each with the moment from which on every read must see it.
    certain: BTreeMap<Event, Event>,
}

/// Checks a run. All locks of committed transactions must have been resolved.
pub fn check(keys: &BTreeMap<Key, KeyLog>, observed: &Observations) -> Result<(), Anomaly> {
    let writers = observed.txns.iter().filter(|txn| !txn.is_read_only());
    let mut replay = Replay {
        keys,
        flashbacks: &observed.flashbacks,
        versions: BTreeMap::new(),
        first_steps: writers.map(|txn| (txn.start_ts, txn.steps[0].2)).collect(),
        certain: BTreeMap::new(),
    };
    for (key, log) in keys {
        for version in &log.versions {
            replay.versions.entry(version.start_ts).or_default().push((key, version));
        }
    }
    replay.check_authors(observed)?;
    for change in &observed.bulk_changes {
        replay.add_bulk_change(change, &observed.txns)?;
    }
    for txn in &observed.txns {
        replay.check_txn(txn).map_err(|violation| Anomaly(format!("{violation}\n{txn}")))?;
    }
    observed.flashbacks.iter().try_for_each(|it| replay.check_flashback(it))?;
    observed.feeds.iter().try_for_each(|feed| replay.check_feed(feed))?;
    replay.check_real_time(&observed.txns)
}

impl<'a> Replay<'a> {
    fn versions_of(&self, start_ts: Timestamp) -> &[(&'a Key, &'a Version)] {
        self.versions.get(&start_ts).map_or(&[], Vec::as_slice)
    }

    fn check_authors(&self, observed: &Observations) -> Result<(), Anomaly> {
        let mut unclaimed = self.versions.clone();
        for txn in observed.txns.iter().filter(|txn| !txn.is_read_only()) {
            unclaimed.remove(&txn.start_ts);
        }
        for flashback in self.flashbacks {
            unclaimed.remove(&flashback.start_ts);
        }
        for change in &observed.bulk_changes {
            let Some((ts, value)) = &change.import else { continue };
            let is_requested = |(key, version): &(&Key, &Version)| {
                change.keys.contains(key) && version.value() == Some(Some(value))
            };
            unclaimed.entry(*ts).or_default().retain(|version| !is_requested(version));
        }
        match unclaimed.into_values().flatten().next() {
            Some((key, it)) => Err(Anomaly(format!("nobody wrote {it:?} of {}", key.escaped()))),
            None => Ok(()),
        }
    }

    /// Checks that an acknowledged change has happened, and notes from when on it must be seen.
    fn add_bulk_change(
        &mut self,
        change: &ObservedBulkChange,
        txns: &[ObservedTxn],
    ) -> Result<(), Anomaly> {
        for key in &change.keys {
            let log = &self.keys[key];
            let mut certain = change.acknowledged;
            let (applied, is_needless) = if let Some((ts, value)) = &change.import {
                let seen = txns.iter().filter_map(|txn| txn.first_read_from_leader(key, value));
                certain = seen.chain(certain).min();
                let version = log.versions.iter().find(|it| it.start_ts == *ts);
                let is_deleted = |it: &Version| it.commit_ts > *ts && it.value() == Some(None);
                (version.map(|it| it.applied), log.versions.iter().any(is_deleted))
            } else {
                let during = change.begin..change.acknowledged.unwrap_or_default();
                let earlier = log.surviving(change.begin).filter(|it| it.applied < change.begin);
                let newest =
                    earlier.filter(|it| it.value().is_some()).max_by_key(|it| it.commit_ts);
                let had_value = newest.is_some_and(|it| it.value() != Some(None));
                (log.deletions.iter().copied().find(|it| during.contains(it)), !had_value)
            };
            if let (Some(applied), Some(certain)) = (applied, certain) {
                self.certain.entry(applied).or_insert(certain);
            } else if change.acknowledged.is_some() && !is_needless {
                let what = if change.import.is_some() { "import" } else { "range deletion" };
                return Err(Anomaly(format!("a successful {what} has left out {}", key.escaped())));
            }
        }
        Ok(())
    }

    /// Returns the bulk changes of a key that are uncertain at some moment of this time, after the
    /// last certain one.
    fn bulk_states(&self, key: &Key, during: Range<Event>) -> (Event, Vec<Event>) {
        let changes = || self.keys[key].bulk_changes();
        let is_certain = |it: &Event| self.certain.get(it).is_some_and(|&at| at < during.start);
        let last = changes().filter(is_certain).max().unwrap_or_default();
        (last, changes().filter(|&it| last < it && it < during.end).collect())
    }

    /// Returns the values that a read at `ts` may find during this time.
    fn values_at(&self, key: &Key, ts: Timestamp, during: Range<Event>) -> Vec<Option<&'a Value>> {
        let log = &self.keys[key];
        // A repeated prewrite brings back a lock that a range deletion has removed.
        let may_lack_lock = |version: &Version| {
            let Some(&begin) = self.first_steps.get(&version.start_ts) else { return false };
            version.applied > during.start
                && log.deletions.iter().any(|at| (begin..version.applied).contains(at))
        };
        let (certain, uncertain) = self.bulk_states(key, during.clone());
        let states = std::iter::once(certain).chain(uncertain);
        let values = |state| [log.value_at(ts, state), log.value_without(ts, state, may_lack_lock)];
        let mut values = Vec::from_iter(states.flat_map(values));
        values.dedup();
        values
    }

    fn check_flashback(&self, flashback: &ObservedFlashback) -> Result<(), Anomaly> {
        let ObservedFlashback { version, commit_ts, prepared, .. } = *flashback;
        for (key, log) in self.keys {
            let [old, new] = [version, commit_ts].map(|ts| log.value_at(ts, prepared));
            if old != new {
                let [old, new] = [old, new].map(show);
                let key = key.escaped();
                return Err(Anomaly(format!(
                    "the flashback at {commit_ts} leaves {key} = {new}, instead of {old}"
                )));
            }
        }
        Ok(())
    }

    /// A feed may miss imports, and versions that a range deletion has removed before it read them.
    /// It resets these keys, which its copy has to show. A flashback replaces a commit that has
    /// calculated the same timestamp. A commit that is repeated after a range deletion has removed
    /// its record writes that again, behind the feed.
    fn check_feed(&self, feed: &ObservedFeed) -> Result<(), Anomaly> {
        let ObservedFeed { after, until, end, changes } = feed;
        if !changes.is_sorted_by_key(|it| it.commit_ts) {
            return Err(Anomaly(format!("the feed after {after} is out of order: {changes:?}")));
        }
        let mut by_key: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for change in changes {
            by_key.entry(&change.key).or_default().push(change.clone());
        }
        for (key, log) in self.keys {
            let found = by_key.remove(key).unwrap_or_default();
            let due = |it: &Version| {
                let Version { commit_ts, start_ts, .. } = *it;
                let value = it.value()?.cloned();
                let change = FedChange { commit_ts, start_ts, key: key.clone(), value };
                let is_removed = log.deletions.iter().any(|at| (it.applied..*end).contains(at));
                let replaces = |by: &ObservedFlashback| {
                    by.commit_ts == it.commit_ts && it.applied < by.prepared
                };
                let repeats = |first: &Version| {
                    (first.start_ts, first.commit_ts) == (start_ts, commit_ts)
                        && log.deletions.iter().any(|at| (first.applied..it.applied).contains(at))
                };
                let is_required = !it.is_import()
                    && !is_removed
                    && !self.flashbacks.iter().any(replaces)
                    && !log.versions.iter().any(repeats);
                let is_inside = *after < it.commit_ts && it.commit_ts <= *until;
                (is_inside && (is_required || found.contains(&change))).then_some(change)
            };
            let expected = Vec::from_iter(BTreeSet::from_iter(log.versions.iter().filter_map(due)));
            if found != expected {
                return Err(Anomaly(format!(
                    "the feed from {after} to {until} changes {} by {found:?}, but the commits \
                     are {expected:?}",
                    key.escaped()
                )));
            }
        }
        Ok(())
    }

    fn commit_ts(&self, txn: &ObservedTxn) -> Option<Timestamp> {
        let (_, first) = self.versions_of(txn.start_ts).first().filter(|_| txn.writes_data())?;
        Some(first.commit_ts)
    }

    fn check_real_time(&self, txns: &[ObservedTxn]) -> Result<(), Anomaly> {
        let mut newest = BTreeMap::from_iter(txns.iter().filter_map(|txn| {
            let has_one_commit = self.check_atomicity(txn).is_ok();
            txn.acknowledged.zip(self.commit_ts(txn)).filter(|_| has_one_commit)
        }));
        let mut so_far = Timestamp::ZERO;
        for ts in newest.values_mut() {
            so_far = so_far.max(*ts);
            *ts = so_far;
        }
        for txn in txns {
            if let Some((_, acknowledged)) = newest.range(..txn.begin).next_back()
                && txn.start_ts < *acknowledged
            {
                return Err(Anomaly(format!(
                    "transaction {} began when the commit at {acknowledged} was acknowledged",
                    txn.start_ts
                )));
            }
        }
        Ok(())
    }
}

/// Formats a value without the zeros that make it long.
fn show(value: Option<&Value>) -> String {
    let zeros = |value: &Value| value.iter().take_while(|byte| **byte == b'0').count();
    format_value(value.map(|it| it.slice(zeros(it).min(it.len().saturating_sub(1))..)).as_ref())
}
