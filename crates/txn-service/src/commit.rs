//! Commits of transactions that have run at the caller, and questions for their outcomes.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Mutex;

use bytes::Bytes;
use kiva_base::{IgnorePoison, Key, KeyRange, Timestamp};
use kiva_client::{Client, IsolationLevel, Priority, Transaction, TxnReadError};

use crate::error::TxnError;
use crate::limits::RECENT_COMMITS_MAX;
use crate::token;

/// Valid commit.
#[derive(Clone, Default)]
pub struct ValidCommit {
    /// Timestamp of the reads. Without one there are none, and the server retries conflicts.
    pub start_ts: Option<Timestamp>,
    /// Mutations, in their order.
    pub writes: Vec<(Key, KeyWrite)>,
    /// Keys that must be unchanged.
    pub read_keys: Vec<Key>,
    /// Ranges that must be unchanged.
    pub read_ranges: Vec<KeyRange>,
    /// Whole ranges of unfinished scans, which the next attempt reserves.
    pub scanned: Vec<KeyRange>,
}

/// Effect of a mutation on its key.
#[derive(Clone)]
pub enum KeyWrite {
    /// Sets the value.
    Put(Bytes),
    /// Deletes the key.
    Delete,
    /// Adds to a number.
    Add(i64),
    /// Keeps the smaller number.
    Min(i64),
    /// Keeps the larger number.
    Max(i64),
    /// Sets the value to the commit timestamp.
    PutCommitTs,
}

/// Valid question for an outcome.
pub struct ValidSettle {
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Key that it writes.
    pub key: Key,
}

/// Attempt of a transaction. Its drop ends the reservation of its token, so that no error leaves
/// other writers waiting.
pub struct CommitAttempt {
    client: Client,
    /// Claim of the token; `None` in a first attempt.
    earlier: Option<Priority>,
    may_reserve: MayReserve,
    /// False if the caller has no right to it, or needs it for its next attempt.
    ends_reservation: bool,
}

/// Test whether the caller has the right to reserve the ranges of a claim.
pub type MayReserve = Box<dyn Fn(&Priority) -> bool + Send + Sync>;

/// Use that a commit makes of some keys.
pub enum KeyUse<'a> {
    /// A conflict tells that the key has changed.
    Read(&'a Key),
    /// The same for a range.
    ReadRange(&'a KeyRange),
    /// The key is written without a look at its value.
    Write(&'a Key),
    /// The key is written, and an error tells about its value.
    Update(&'a Key),
}

/// Transactions that one server has recently been asked to commit.
#[derive(Default)]
pub struct SeenCommits(Mutex<RecentCommits>);

/// Start timestamps of the last commits. Invariant: both fields have the same ones.
#[derive(Default)]
struct RecentCommits {
    by_arrival: VecDeque<Timestamp>,
    all: BTreeSet<Timestamp>,
}

impl ValidCommit {
    /// Returns true if it has reads to validate.
    pub fn has_reads(&self) -> bool {
        !self.read_keys.is_empty() || !self.read_ranges.is_empty()
    }

    /// Returns the keys that it reads and writes.
    pub fn key_uses(&self) -> impl Iterator<Item = KeyUse<'_>> {
        // Without `..`, so that a new field has to be judged here. The scanned ranges only become
        // part of a claim, and each claim is checked as a whole before it reserves anything.
        let Self { start_ts: _, writes, read_keys, read_ranges, scanned: _ } = self;
        let writes = writes.iter().map(|(key, write)| match write {
            KeyWrite::Put(_) | KeyWrite::Delete | KeyWrite::PutCommitTs => KeyUse::Write(key),
            KeyWrite::Add(_) | KeyWrite::Min(_) | KeyWrite::Max(_) => KeyUse::Update(key),
        });
        let reads = read_keys.iter().map(KeyUse::Read);
        writes.chain(reads).chain(read_ranges.iter().map(KeyUse::ReadRange))
    }

    /// Repeats in `txn` what the caller has done.
    fn replay(&self, txn: &mut Transaction) {
        for key in &self.read_keys {
            txn.add_read_key(key.clone());
        }
        for range in &self.read_ranges {
            txn.add_read_range(range.clone());
        }
        for range in &self.scanned {
            txn.add_requested_range(range.clone());
        }
        for (key, write) in &self.writes {
            let key = key.clone();
            match write {
                KeyWrite::Put(value) => txn.put(key, value.clone()),
                KeyWrite::Delete => txn.delete(key),
                KeyWrite::Add(operand) => txn.add(key, *operand),
                KeyWrite::Min(operand) => txn.min(key, *operand),
                KeyWrite::Max(operand) => txn.max(key, *operand),
                KeyWrite::PutCommitTs => txn.put_commit_ts(key),
            }
        }
    }
}

impl ValidSettle {
    /// Returns the commit timestamp; `None` if the transaction now never commits.
    pub async fn execute(self, client: &Client) -> Result<Option<Timestamp>, TxnError> {
        client.settle(self.start_ts, self.key).await.map_err(|error| match error {
            TxnReadError::TooOld { as_of } => TxnError::TooOld(format!(
                "the outcome of transaction {} is no longer known: it is below the GC safe point, \
                 or a range deletion, an import, a flashback or a salvage may have removed its \
                 records; read its keys to find out",
                as_of.0
            )),
            error => error.into(),
        })
    }
}

impl CommitAttempt {
    /// Creates an attempt.
    pub fn new(client: Client, earlier: Option<Priority>, may_reserve: MayReserve) -> Self {
        Self { client, ends_reservation: earlier.iter().any(&may_reserve), earlier, may_reserve }
    }

    /// Commits, and returns the commit timestamp. A dropped call leaves its locks.
    pub async fn run(
        mut self,
        commit: ValidCommit,
        seen: &SeenCommits,
    ) -> Result<Option<Timestamp>, TxnError> {
        let Some(start_ts) = commit.start_ts else {
            let replay = |txn: &mut Transaction| commit.replay(txn);
            let written = self.client.write_reserving(replay, &self.may_reserve).await;
            return written.map_err(|error| TxnError::of_commit(error, || None));
        };
        let isolation = if commit.has_reads() {
            IsolationLevel::Serializable
        } else {
            IsolationLevel::Snapshot
        };
        // First, so that a repeated commit never learns "not committed" from a later step.
        seen.admit_once(start_ts)?;
        let mut txn = self.client.resume(start_ts, isolation).await?;
        commit.replay(&mut txn);
        drop(commit);
        let next = txn.priority(self.earlier.as_ref());
        let outcome = txn.commit_settled().await;
        let outcome = outcome.map_err(|it| TxnError::of_commit(it, || Some(token::encode(next))));
        self.ends_reservation &= !matches!(outcome, Err(TxnError::Conflict { .. }));
        outcome
    }
}

impl Drop for CommitAttempt {
    fn drop(&mut self) {
        if let Some(priority) = self.earlier.as_ref().filter(|_| self.ends_reservation) {
            self.client.release(priority);
        }
    }
}

impl SeenCommits {
    /// Refuses the second commit of a transaction. Stores tell transactions apart by their start
    /// timestamps, so they would acknowledge other writes as a repetition.
    fn admit_once(&self, start_ts: Timestamp) -> Result<(), TxnError> {
        let mut recent = self.0.lock().ignore_poison();
        if !recent.all.insert(start_ts) {
            // Any other error would claim that the transaction is not committed.
            return Err(TxnError::Unknown(format!(
                "transaction {} was sent to `commit` before: ask `settle` for its outcome, and \
                 use a new `start_ts` for other writes",
                start_ts.0
            )));
        }
        if recent.by_arrival.len() == RECENT_COMMITS_MAX
            && let Some(oldest) = recent.by_arrival.pop_front()
        {
            recent.all.remove(&oldest);
        }
        recent.by_arrival.push_back(start_ts);
        Ok(())
    }
}
