//! Atomic commit: commits a batch of transactions with atomic operations, each in one phase.
//!
//! An operation is evaluated on the latest value of its key, whatever the transaction's snapshot,
//! so it conflicts with nothing. Its result is stored as a plain put. Each transaction of a batch
//! sees the earlier ones and gets a commit timestamp above theirs on its keys:
//!
//! ```text
//!  hits = "40" @10     add 1, add 1, max 100     hits = "41" @21, "42" @22, "100" @23
//! ```
//!
//! So a batch is one log entry, and yet every transaction has a record of its own. The change feed
//! delivers it, and a repeated request or a status check finds it.
//!
//! Invariant: each transaction is decided as if it came alone, after the earlier ones. A batch
//! shares only what it has read, and no bound that one of its requests has set.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kiva_api::store::{AtomicCommit, MutationOp};
use kiva_base::error::{ConflictReason, KeyError};
use kiva_base::{EncodedKey, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::conflict::{IntendedWrite, RecordTimes};
use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::lock::Lock;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::MvccReader;
use crate::rollback::is_rolled_back;
use crate::write::{Write, WriteKind, is_out_of_reach};
use crate::writer::MvccWriter;

/// Timestamps that bound the transactions of a batch.
#[derive(Clone, Copy, Debug)]
pub struct CommitBounds {
    /// Timestamp at or below which the keys were read; `None` if the store cannot calculate a
    /// commit timestamp now, and only recognises repetitions.
    pub max_ts: Option<Timestamp>,
    /// Timestamp up to which records may be garbage-collected.
    pub gc_watermark: Timestamp,
}

/// Commits each transaction or refuses it, in order. Returns their commit timestamps; zero for one
/// that has to lock its keys instead.
pub fn atomic_commit(
    view: &dyn EngineSnapshot,
    requests: &[AtomicCommit],
    bounds: CommitBounds,
) -> Result<Outcome<Vec<KeyResult<Timestamp>>>, TxnError> {
    let mut batch = CommitBatch {
        reader: MvccReader::new(view),
        writer: MvccWriter::new(),
        bounds,
        repetitions_from: repetitions_from(requests),
        txns: requests.iter().map(|request| request.start_ts).collect(),
        keys: BTreeMap::new(),
    };
    let reply = requests.iter().map(|request| batch.commit(request)).collect::<Result<_, _>>()?;
    Ok(Outcome { batch: batch.writer.into_batch(), reply })
}

/// Returns for each key the least timestamp at which an earlier attempt of one of its requests can
/// have committed. So an old transaction adds nothing to the cost of other keys.
fn repetitions_from(requests: &[AtomicCommit]) -> BTreeMap<&Key, Timestamp> {
    // Another process may have sent the transaction before, with a lower `min_commit_ts`.
    let is_flawed = flaw::has(TxnFlaw::RepetitionSoughtTooLate);
    let mut least = BTreeMap::new();
    for request in requests {
        let from = if is_flawed { request.min_commit_ts } else { request.start_ts };
        for key in request.keys() {
            least.entry(key).and_modify(|least| *least = from.min(*least)).or_insert(from);
        }
    }
    least
}

struct CommitBatch<'a> {
    reader: MvccReader<'a>,
    writer: MvccWriter,
    bounds: CommitBounds,
    repetitions_from: BTreeMap<&'a Key, Timestamp>,
    /// Start timestamps of the requests.
    txns: BTreeSet<Timestamp>,
    keys: BTreeMap<&'a Key, KeyState>,
}

/// State of a key after the transactions of the batch so far.
struct KeyState {
    encoded: EncodedKey,
    lock: Option<Lock>,
    /// Newest record that is no rollback.
    newest_commit: RecordTimes,
    /// Rollback records above it, the newest first. Which of them count depends on the request.
    rollbacks: Vec<RecordTimes>,
    /// Commit timestamps of the batch's transactions, by their start timestamps.
    commits: BTreeMap<Timestamp, Timestamp>,
    /// Latest value; `None` until it is needed.
    value: Option<Option<Bytes>>,
}

/// Effect of a transaction on a key.
enum KeyChange {
    Put(Bytes),
    Delete,
    Lock,
}

impl<'a> CommitBatch<'a> {
    fn commit(&mut self, request: &'a AtomicCommit) -> Result<KeyResult<Timestamp>, TxnError> {
        let start_ts = request.start_ts;
        for key in request.keys() {
            if let Entry::Vacant(entry) = self.keys.entry(key) {
                let encoded = match encode_key(key) {
                    Ok(encoded) => encoded,
                    Err(refusal) => return Ok(Err(refusal)),
                };
                let from = self.repetitions_from[key];
                entry.insert(KeyState::load(&self.reader, encoded, from, &self.txns)?);
            }
        }
        let repeated = request.keys().find_map(|key| self.keys[key].commits.get(&start_ts));
        if let Some(&commit_ts) = repeated.filter(|_| !flaw::has(TxnFlaw::AtomicRepeatsCommit)) {
            return Ok(Ok(commit_ts));
        }
        if let Some(refusal) = self.refusal(request)? {
            return Ok(Err(refusal));
        }
        let Some(max_ts) = self.bounds.max_ts else { return Ok(Ok(Timestamp::ZERO)) };
        let commit_ts = self.commit_ts(request, max_ts);
        let changes = match self.evaluate(request, commit_ts)? {
            Ok(changes) => changes,
            Err(refusal) => return Ok(Err(refusal)),
        };
        for (key, change) in changes {
            self.write(key, change, start_ts, commit_ts)?;
        }
        Ok(Ok(commit_ts))
    }

    /// Returns the first timestamp above the transaction's reads and the records that concern it.
    fn commit_ts(&self, request: &AtomicCommit, max_ts: Timestamp) -> Timestamp {
        let states = || request.keys().map(|key| &self.keys[key]);
        let newest = states().map(|state| state.newest(request.start_ts).commit_ts);
        let above_all = newest.fold(max_ts.max(request.start_ts), Ord::max).next();
        let mut commit_ts = above_all.max(request.min_commit_ts);
        // A rollback that is out of its reach may lie there, and has to stay.
        while states().flat_map(|state| &state.rollbacks).any(|it| it.commit_ts == commit_ts) {
            commit_ts = commit_ts.next();
        }
        commit_ts
    }

    /// Returns the reason why a transaction cannot commit. Final reasons come before locks, so that
    /// a known loser does not wait.
    fn refusal(&self, request: &AtomicCommit) -> Result<Option<KeyError>, TxnError> {
        let start_ts = request.start_ts;
        // Its rollback record may have been at the start timestamp.
        if start_ts.prev() < self.bounds.gc_watermark {
            return Ok(Some(KeyError::TooOld { as_of: start_ts }));
        }
        let write = |key| IntendedWrite { start_ts, key, primary: key };
        for key in request.keys() {
            if self.keys[key].is_rolled_back(&self.reader, start_ts)? {
                let rollback = RecordTimes { commit_ts: start_ts, start_ts };
                return Ok(write(key).conflict(rollback, ConflictReason::SelfRolledBack));
            }
        }
        for mutation in &request.mutations {
            let state = &self.keys[&mutation.key];
            // Under its own lock the transaction can still commit, by another process.
            if state.lock.as_ref().is_none_or(|lock| lock.start_ts != start_ts)
                && let Some(conflict) = write(&mutation.key)
                    .conflict(state.newest(start_ts), ConflictReason::Optimistic)
            {
                return Ok(Some(conflict));
            }
        }
        let lock = request.keys().find_map(|key| Some(self.keys[key].lock.as_ref()?.info(key)));
        Ok(lock.map(|lock| KeyError::Locked(Box::new(lock))))
    }

    /// Returns the changes of a transaction, without making any.
    fn evaluate(
        &mut self,
        request: &'a AtomicCommit,
        commit_ts: Timestamp,
    ) -> Result<KeyResult<BTreeMap<&'a Key, KeyChange>>, TxnError> {
        let mut changes = BTreeMap::new();
        for mutation in &request.mutations {
            let key = &mutation.key;
            let must_be_absent =
                matches!(mutation.op, MutationOp::Insert(_) | MutationOp::CheckNotExists);
            if must_be_absent && self.latest_value(key)?.is_some() {
                return Ok(Err(KeyError::AlreadyExist { key: key.clone() }));
            }
            let change = match &mutation.op {
                MutationOp::Put(value) | MutationOp::Insert(value) => KeyChange::Put(value.clone()),
                MutationOp::Delete => KeyChange::Delete,
                MutationOp::Lock | MutationOp::SharedLock => KeyChange::Lock,
                MutationOp::CheckNotExists => continue,
            };
            changes.insert(key, change);
        }
        for (key, op) in &request.operations {
            let before = match changes.get(key) {
                Some(KeyChange::Put(value)) => Some(value.clone()),
                Some(KeyChange::Delete) => None,
                Some(KeyChange::Lock) | None => self.latest_value(key)?,
            };
            match op.apply(before.as_deref(), commit_ts) {
                Ok(value) => changes.insert(key, KeyChange::Put(value)),
                Err(refusal) => return Ok(Err(refusal)),
            };
        }
        Ok(Ok(changes))
    }

    fn latest_value(&mut self, key: &Key) -> Result<Option<Bytes>, TxnError> {
        let state = self.keys.get_mut(key).expect("all keys of the request are loaded");
        if let Some(value) = &state.value
            && !flaw::has(TxnFlaw::AtomicIgnoresEarlierOfBatch)
        {
            return Ok(value.clone());
        }
        let value = match self.reader.newest_data(&state.encoded, Timestamp::MAX)? {
            Some((_, write)) => self.reader.value_of_write(&state.encoded, &write)?,
            None => None,
        };
        Ok(state.value.insert(value).clone())
    }

    fn write(
        &mut self,
        key: &Key,
        change: KeyChange,
        start_ts: Timestamp,
        commit_ts: Timestamp,
    ) -> Result<(), TxnError> {
        let state = self.keys.get_mut(key).expect("all keys of the request are loaded");
        let write = match &change {
            KeyChange::Put(value) => self.writer.record_of_put(&state.encoded, start_ts, value),
            KeyChange::Delete => Write::new(WriteKind::Delete, start_ts, None),
            KeyChange::Lock => Write::new(WriteKind::Lock, start_ts, None),
        };
        match state.value {
            None => self.writer.put_commit(&self.reader, (&state.encoded, commit_ts), write)?,
            // It may come from this batch, which the snapshot lacks.
            Some(_) => self.writer.put_write(&state.encoded, commit_ts, &write),
        }
        state.newest_commit = RecordTimes { commit_ts, start_ts };
        state.commits.insert(start_ts, commit_ts);
        match change {
            KeyChange::Put(value) => state.value = Some(Some(value)),
            KeyChange::Delete => state.value = Some(None),
            KeyChange::Lock => {}
        }
        Ok(())
    }
}

impl KeyState {
    /// Reads the lock, and the records down to `from`. A hot key has one for each concurrent
    /// transaction, so they are read once for the whole batch.
    fn load(
        reader: &MvccReader<'_>,
        encoded: EncodedKey,
        from: Timestamp,
        txns: &BTreeSet<Timestamp>,
    ) -> Result<Self, TxnError> {
        let mut newest_commit = None;
        let mut rollbacks = Vec::new();
        let mut commits = BTreeMap::new();
        let mut records = reader.records(&encoded, Timestamp::MAX);
        while let Some((commit_ts, write)) = records.next()? {
            let is_rollback = write.kind == WriteKind::Rollback;
            let times = RecordTimes { commit_ts, start_ts: write.start_ts };
            if flaw::has(TxnFlaw::OldestOfBatchHidesRollbacks)
                && is_rollback
                && is_out_of_reach(write.start_ts, from)
            {
                continue;
            } else if !is_rollback {
                newest_commit.get_or_insert(times);
            } else if newest_commit.is_none() {
                rollbacks.push(times);
            }
            if commit_ts < from {
                break;
            }
            if !is_rollback && txns.contains(&write.start_ts) {
                commits.insert(write.start_ts, commit_ts);
            }
        }
        let lock = reader.lock(&encoded)?;
        let newest_commit = newest_commit.unwrap_or_default();
        Ok(Self { encoded, lock, newest_commit, rollbacks, commits, value: None })
    }

    /// Returns the newest record that concerns a transaction, like
    /// [`MvccReader::newest_record_for`].
    fn newest(&self, start_ts: Timestamp) -> RecordTimes {
        let rollback = self.rollbacks.iter().find(|it| !is_out_of_reach(it.start_ts, start_ts));
        rollback.map_or(self.newest_commit, |rollback| self.newest_commit.max(*rollback))
    }

    /// Returns true if the transaction has a rollback record here. One that settles an unknown
    /// outcome is protected, so no newer record has replaced it.
    fn is_rolled_back(
        &self,
        reader: &MvccReader<'_>,
        start_ts: Timestamp,
    ) -> Result<bool, TxnError> {
        if self.newest(start_ts).commit_ts < start_ts || flaw::has(TxnFlaw::AtomicIgnoresRollback) {
            return Ok(false);
        }
        is_rolled_back(reader, &self.encoded, start_ts)
    }
}
