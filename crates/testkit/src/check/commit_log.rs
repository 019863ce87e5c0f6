//! Log of the versions that a cluster has applied to a workload's keys.
//!
//! Clients cannot learn every outcome: garbage collection removes the records of old transactions,
//! and a range deletion without an answer may happen at any later time. So the simulator notes each
//! change when the first replica applies it. [`super::log_replay`] compares that with all that the
//! clients have asked for and seen.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use kiva_base::{IgnorePoison, Key, Timestamp};

use super::Value;

/// Position in the order of all events of a run, from one.
pub type Event = u64;

/// Log with the counter of events. Clones share it.
#[derive(Clone, Debug)]
pub struct CommitLog(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    last_event: Event,
    keys: BTreeMap<Key, KeyLog>,
}

/// Changes of one key, in the order in which they were applied.
#[derive(Clone, Debug, Default)]
pub struct KeyLog {
    /// Commit records.
    pub versions: Vec<Version>,
    /// Range deletions, each of which has removed the earlier versions.
    pub deletions: Vec<Event>,
    /// True if one of them has bypassed Raft, so that replicas may differ.
    pub is_destroyed: bool,
}

/// Commit record of a key.
#[derive(Clone, Debug)]
pub struct Version {
    /// Start timestamp of its transaction.
    pub start_ts: Timestamp,
    /// Commit timestamp.
    pub commit_ts: Timestamp,
    /// Effect on the key.
    pub change: Change,
    /// Moment at which it was first applied.
    pub applied: Event,
}

/// Effect of a commit on a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// New value; `None` for a delete.
    Data(Option<Value>),
    /// Lock without a write.
    Lock,
}

impl CommitLog {
    /// Creates an empty log of these keys.
    pub fn new(keys: impl IntoIterator<Item = Key>) -> Self {
        let keys = keys.into_iter().map(|key| (key, KeyLog::default())).collect();
        Self(Arc::new(Mutex::new(State { last_event: 0, keys })))
    }

    /// Returns a new event.
    pub fn event(&self) -> Event {
        let mut state = self.lock();
        state.last_event += 1;
        state.last_event
    }

    /// Returns a copy of the changes of all keys.
    pub fn keys(&self) -> BTreeMap<Key, KeyLog> {
        self.lock().keys.clone()
    }

    /// Adds a commit record, unless the key has it already.
    pub fn add_version(
        &self,
        key: &Key,
        start_ts: Timestamp,
        commit_ts: Timestamp,
        change: Change,
    ) {
        self.update(key, |log, applied| {
            let is_same = |it: &Version| (it.start_ts, it.commit_ts) == (start_ts, commit_ts);
            if !log.surviving(applied).any(|it| is_same(it) && it.change == change) {
                log.versions.push(Version { start_ts, commit_ts, change, applied });
            }
        });
    }

    /// Adds a range deletion that covers the key.
    pub fn add_deletion(&self, key: &Key) {
        self.update(key, |log, applied| log.deletions.push(applied));
    }

    /// Adds a range deletion that each store is about to execute by itself.
    pub fn add_destruction(&self, key: &Key) {
        self.add_deletion(key);
        self.update(key, |log, _| log.is_destroyed = true);
    }

    /// Returns the keys that have had such a deletion.
    pub fn destroyed_keys(&self) -> Vec<Key> {
        let state = self.lock();
        state.keys.iter().filter(|(_, log)| log.is_destroyed).map(|(key, _)| key.clone()).collect()
    }

    /// Returns true if the transaction or import of this start timestamp has a version of the key.
    pub fn has_version(&self, key: &Key, start_ts: Timestamp) -> bool {
        self.lock().keys[key].versions.iter().any(|it| it.start_ts == start_ts)
    }

    fn update(&self, key: &Key, change: impl FnOnce(&mut KeyLog, Event)) {
        let event = self.event();
        change(self.lock().keys.get_mut(key).expect("the log has this key"), event);
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().ignore_poison()
    }
}

impl KeyLog {
    /// Returns the versions from the last range deletion up to this event until the next one.
    pub fn surviving(&self, at: Event) -> impl Iterator<Item = &Version> {
        let deleted = self.deletions.iter().copied().rfind(|&it| it <= at).unwrap_or_default();
        let next = self.deletions.iter().copied().find(|&it| it > at).unwrap_or(Event::MAX);
        self.versions.iter().filter(move |version| (deleted..next).contains(&version.applied))
    }

    /// Returns the value at a timestamp, with the imports and range deletions up to an event.
    pub fn value_at(&self, ts: Timestamp, at: Event) -> Option<&Value> {
        self.value_without(ts, at, |_| false)
    }

    /// Returns the same as [`Self::value_at`], as if some versions did not exist.
    pub fn value_without(
        &self,
        ts: Timestamp,
        at: Event,
        is_hidden: impl Fn(&Version) -> bool,
    ) -> Option<&Value> {
        // A lock stands for a transaction's version until that is applied; an import has none.
        let exists = |it: &&Version| (!it.is_import() || it.applied <= at) && !is_hidden(it);
        let visible = self.surviving(at).filter(exists).filter(|it| it.commit_ts <= ts);
        let values = visible.filter_map(|it| Some((it.commit_ts, it.value()?)));
        values.max_by_key(|(commit_ts, _)| *commit_ts)?.1
    }

    /// Returns the events of the imports and range deletions.
    pub fn bulk_changes(&self) -> impl Iterator<Item = Event> {
        let imports = self.versions.iter().filter(|it| it.is_import()).map(|it| it.applied);
        imports.chain(self.deletions.iter().copied())
    }
}

impl Version {
    /// Returns true if no transaction has written the version.
    pub fn is_import(&self) -> bool {
        self.start_ts == self.commit_ts
    }

    /// Returns the value that it leaves, unless it is a mere lock.
    pub fn value(&self) -> Option<Option<&Value>> {
        match &self.change {
            Change::Data(value) => Some(value.as_ref()),
            Change::Lock => None,
        }
    }
}
