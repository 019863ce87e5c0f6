//! Checker for atomic operations: replays the committed transactions by commit timestamp.
//!
//! The outcome of every transaction is known, so each key has exactly one correct value at each
//! timestamp. The rules:
//!
//! | rule | violations |
//! |---|---|
//! | a snapshot equals the replay up to its timestamp | lost, repeated and revived operations |
//! | a protected read equals the replay just before the commit | lost updates, write skew |
//! | every committed operation has a result | overflows, sums of text |
//! | commits that write the same key have different timestamps | versions that hide each other |
//! | whatever begins after an acknowledgement is ordered after that commit | stale snapshots |

use std::collections::BTreeMap;

use kiva_base::{Key, KeyRange, Timestamp};

use super::Value;
use super::history::format_value;
use super::snapshot_isolation::Anomaly;

/// Write to a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WriteOp {
    /// Writes a value.
    Put(Value),
    /// Deletes the value.
    Delete,
    /// Adds to a number; an absent key counts as zero.
    Add(i64),
    /// Keeps the smaller number; an absent key takes the operand.
    Min(i64),
    /// Keeps the larger number; an absent key takes the operand.
    Max(i64),
    /// Writes the commit timestamp in decimal.
    PutCommitTs,
}

/// Committed transaction, as its client observed it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ObservedCommit {
    /// Commit timestamp that the client was told.
    pub commit_ts: Timestamp,
    /// Position of the begin among all client events.
    pub begin_event: u64,
    /// Position of the acknowledgement among all client events.
    pub end_event: u64,
    /// Protected reads: serializable ones, and those of keys that the transaction then overwrites.
    pub reads: Vec<(Key, Option<Value>)>,
    /// Writes, in order.
    pub writes: Vec<(Key, WriteOp)>,
}

/// Read of a range at one timestamp.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ObservedSnapshot {
    /// Read timestamp.
    pub ts: Timestamp,
    /// Position of the request for the timestamp among all client events.
    pub begin_event: u64,
    /// Range that was read.
    pub range: KeyRange,
    /// Pairs that were found, in key order.
    pub pairs: Vec<(Key, Value)>,
}

/// Values of each key by commit timestamp; `None` for a deletion.
#[derive(Default)]
struct Versions<'a>(BTreeMap<&'a Key, BTreeMap<Timestamp, Option<Value>>>);

/// Checks a run. `commits` must have every committed transaction, and no other.
pub fn check(commits: &[ObservedCommit], snapshots: &[ObservedSnapshot]) -> Result<(), Anomaly> {
    let mut ordered = Vec::from_iter(commits);
    ordered.sort_by_key(|commit| commit.commit_ts);
    let mut versions = Versions::default();
    for commit in ordered {
        versions.check_reads(commit)?;
        versions.apply(commit)?;
    }
    // The earliest difference is the closest to its cause.
    let mut ordered = Vec::from_iter(snapshots);
    ordered.sort_by_key(|snapshot| snapshot.ts);
    for snapshot in ordered {
        versions.check_snapshot(snapshot)?;
    }
    check_real_time(commits, snapshots)
}

impl<'a> Versions<'a> {
    fn value_at(&self, key: &Key, ts: Timestamp) -> Option<&Value> {
        self.0.get(key)?.range(..=ts).next_back()?.1.as_ref()
    }

    fn check_reads(&self, commit: &ObservedCommit) -> Result<(), Anomaly> {
        for (key, read) in &commit.reads {
            let expected = self.value_at(key, commit.commit_ts.prev());
            if read.as_ref() != expected {
                return Err(Anomaly(format!(
                    "the commit at {} has read {} = {}, but follows {}",
                    commit.commit_ts,
                    key.escaped(),
                    format_value(read.as_ref()),
                    format_value(expected)
                )));
            }
        }
        Ok(())
    }

    fn apply(&mut self, commit: &'a ObservedCommit) -> Result<(), Anomaly> {
        let ts = commit.commit_ts;
        let mut written: BTreeMap<&Key, Option<Value>> = BTreeMap::new();
        for (key, op) in &commit.writes {
            let value = written.entry(key).or_insert_with(|| self.value_at(key, ts).cloned());
            *value = op.evaluate(value.as_ref(), ts).ok_or_else(|| {
                let old = format_value(value.as_ref());
                Anomaly(format!("{op:?} of {} = {old} is committed at {ts}", key.escaped()))
            })?;
        }
        for (key, value) in written {
            if self.0.entry(key).or_default().insert(ts, value).is_some() {
                return Err(Anomaly(format!("two commits write {} at {ts}", key.escaped())));
            }
        }
        Ok(())
    }

    fn check_snapshot(&self, snapshot: &ObservedSnapshot) -> Result<(), Anomaly> {
        let ObservedSnapshot { ts, range, pairs, .. } = snapshot;
        if !pairs.is_sorted_by(|one, next| one.0 < next.0) {
            return Err(Anomaly(format!("the snapshot at {ts} has keys out of order, or twice")));
        }
        let found = BTreeMap::from_iter(pairs.iter().map(|(key, value)| (key, value)));
        let written = self.0.range::<Key, _>(Key(range.start().clone())..).map(|(key, _)| *key);
        let written = written.take_while(|key| range.contains(key.as_bytes()));
        for key in written.chain(found.keys().copied()) {
            let expected = self.value_at(key, *ts).filter(|_| range.contains(key.as_bytes()));
            let value = found.get(key).copied();
            if value != expected {
                return Err(Anomaly(format!(
                    "the snapshot at {ts} has {} = {}, but the commits give {}",
                    key.escaped(),
                    format_value(value),
                    format_value(expected)
                )));
            }
        }
        Ok(())
    }
}

impl WriteOp {
    /// Returns the new value; `None` after an overflow, or if the old value is no number.
    pub(super) fn evaluate(
        &self,
        old: Option<&Value>,
        commit_ts: Timestamp,
    ) -> Option<Option<Value>> {
        let number_or = |absent: i64| match old {
            Some(old) => std::str::from_utf8(old).ok()?.parse().ok(),
            None => Some(absent),
        };
        let text = match *self {
            Self::Put(ref value) => return Some(Some(value.clone())),
            Self::Delete => return Some(None),
            Self::Add(operand) => number_or(0)?.checked_add(operand)?.to_string(),
            Self::Min(operand) => number_or(operand)?.min(operand).to_string(),
            Self::Max(operand) => number_or(operand)?.max(operand).to_string(),
            Self::PutCommitTs => commit_ts.0.to_string(),
        };
        Some(Some(text.into()))
    }
}

fn check_real_time(
    commits: &[ObservedCommit],
    snapshots: &[ObservedSnapshot],
) -> Result<(), Anomaly> {
    let mut newest = BTreeMap::from_iter(commits.iter().map(|it| (it.end_event, it.commit_ts)));
    let mut so_far = Timestamp::ZERO;
    for ts in newest.values_mut() {
        so_far = so_far.max(*ts);
        *ts = so_far;
    }
    // A commit must be above the acknowledged one, and a snapshot at least at it.
    let commits = commits.iter().map(|it| (it.begin_event, it.commit_ts.prev(), "commit after"));
    let snapshots = snapshots.iter().map(|it| (it.begin_event, it.ts, "snapshot at"));
    for (begin_event, ts, what) in commits.chain(snapshots) {
        if let Some((_, acknowledged)) = newest.range(..begin_event).next_back()
            && ts < *acknowledged
        {
            return Err(Anomaly(format!(
                "the {what} {ts} began when the commit at {acknowledged} was acknowledged"
            )));
        }
    }
    Ok(())
}
