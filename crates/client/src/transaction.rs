//! Transactions: begin, get, put, commit.
//!
//! A transaction reads a snapshot at its start timestamp, together with its own writes, which are
//! buffered in this process until [`Transaction::commit`]. The commit succeeds if no other
//! transaction has committed a write to one of its keys meanwhile (snapshot isolation): of two
//! transactions that write the same key, one fails with [`CommitError::Conflict`]. Keys that are
//! only read are not checked; [`Transaction::lock`] adds a key to the check, and
//! [`IsolationLevel::Serializable`] adds all reads and scans.
//!
//! Under contention it is cheaper to wait than to restart: [`Transaction::get_for_update`] locks a
//! key before reading it (pessimistic locking), so that writing it cannot conflict.
//!
//! For more writes than fit into memory there are [large transactions](crate::large_txn).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::MutationOp;
use kiva_base::{IgnorePoison, Key, KeyRange, Moment, Order, Timestamp};
use tracing::instrument;

use crate::committer::{Committed, Committer};
use crate::error::{AlreadyWritten, CommitError, TxnReadError};
use crate::options::{CommitModes, IsolationLevel, ReadFrom};
use crate::own_writes;
use crate::own_writes::PendingWrite;
use crate::pessimistic_locks::PessimisticLocks;
use crate::raw::KvPair;
use crate::read_set::ReadSet;
use crate::snapshot::Snapshot;

/// Transaction in progress. Dropping it discards its writes and releases its locks.
///
/// Invariants:
/// - `writes` has the mutation of each written key, which reads use as well.
/// - Every locked key is in `writes`, at least as [`MutationOp::Lock`].
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    snapshot: Snapshot,
    began: Moment,
    writes: BTreeMap<Key, MutationOp>,
    /// Pessimistic locks; `None` before the first.
    locks: Option<PessimisticLocks>,
    modes: CommitModes,
    /// Reads from the snapshot; `None` under snapshot isolation.
    reads: Option<Mutex<ReadSet>>,
}

impl Transaction {
    pub(crate) fn new(snapshot: Snapshot, isolation: IsolationLevel) -> Self {
        let core = snapshot.core();
        let began = core.clock.now();
        let modes = core.commit_modes;
        let reads = (isolation == IsolationLevel::Serializable).then(Mutex::default);
        Self { snapshot, began, writes: BTreeMap::new(), locks: None, modes, reads }
    }

    /// Sets the timeout of an operation, including its retries; the commit is one operation.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.snapshot = self.snapshot.with_timeout(timeout);
        self
    }

    /// Sets the replicas for reads without locks.
    pub fn with_read_from(mut self, read_from: ReadFrom) -> Self {
        self.snapshot = self.snapshot.with_read_from(read_from);
        self
    }

    /// Sets the commit protocols that may be used.
    pub fn with_commit_modes(mut self, modes: CommitModes) -> Self {
        self.modes = modes;
        self
    }

    /// Returns the start timestamp, which identifies the transaction and is its read timestamp.
    pub fn start_ts(&self) -> Timestamp {
        self.snapshot.version()
    }

    /// Returns the value of `key` in this transaction.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>, TxnReadError> {
        let key = key.into();
        match self.own_value(&key) {
            Some(value) => Ok(value.cloned()),
            None => {
                let value = self.snapshot.get(key.clone()).await?;
                self.record(|reads| reads.add_key(key, value.as_ref()));
                Ok(value)
            }
        }
    }

    /// Locks `key` and returns its latest value, or the value written by this transaction. No other
    /// transaction can write the key until this one ends, and later reads return the same value.
    /// Waits for locks of other transactions; fails with [`CommitError::Deadlock`] if that would
    /// never end.
    #[instrument(level = "debug", skip_all, fields(start_ts = %self.start_ts()))]
    pub async fn get_for_update(
        &mut self,
        key: impl Into<Key>,
    ) -> Result<Option<Bytes>, CommitError> {
        let key = key.into();
        self.lock_all(std::slice::from_ref(&key)).await?;
        Ok(self.own_value(&key).flatten().cloned())
    }

    /// Locks several keys like [`Transaction::get_for_update`], and returns the existing pairs in
    /// the requested order. Takes one request per region without contention. Transactions that lock
    /// all their keys by a single call never deadlock with each other.
    #[instrument(
        level = "debug",
        skip_all,
        fields(start_ts = %self.start_ts(), keys = keys.len())
    )]
    pub async fn batch_get_for_update(
        &mut self,
        keys: Vec<Key>,
    ) -> Result<Vec<KvPair>, CommitError> {
        self.lock_all(&keys).await?;
        let pair = |key: Key| {
            let value = self.own_value(&key).flatten()?.clone();
            Some(KvPair { key, value })
        };
        Ok(keys.into_iter().filter_map(pair).collect())
    }

    async fn lock_all(&mut self, keys: &[Key]) -> Result<(), CommitError> {
        let core = self.snapshot.core().clone();
        let start_ts = self.start_ts();
        let locks =
            self.locks.get_or_insert_with(|| PessimisticLocks::new(core, start_ts, self.began));
        locks.lock(keys, &mut self.writes, self.snapshot.timeout()).await
    }

    /// Returns the existing pairs among `keys`, in the requested order.
    pub async fn batch_get(&self, keys: Vec<Key>) -> Result<Vec<KvPair>, TxnReadError> {
        let unwritten = keys.iter().filter(|key| self.own_value(key).is_none()).cloned().collect();
        let found: BTreeMap<Key, Bytes> = self
            .snapshot
            .batch_get(unwritten)
            .await?
            .into_iter()
            .map(|pair| (pair.key, pair.value))
            .collect();
        let pair = |key: Key| {
            let value = match self.own_value(&key) {
                Some(value) => value?.clone(),
                None => {
                    self.record(|reads| reads.add_key(key.clone(), found.get(&key)));
                    found.get(&key)?.clone()
                }
            };
            Some(KvPair { key, value })
        };
        Ok(keys.into_iter().filter_map(pair).collect())
    }

    /// Returns the first `limit` pairs of `range` in key order.
    pub async fn scan(&self, range: KeyRange, limit: usize) -> Result<Vec<KvPair>, TxnReadError> {
        self.scan_merged(range, limit, Order::Forward).await
    }

    /// Returns the last `limit` pairs of `range` in reverse key order.
    pub async fn scan_reverse(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        self.scan_merged(range, limit, Order::Reverse).await
    }

    /// Writes a value.
    pub fn put(&mut self, key: impl Into<Key>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        let change = own_writes::put(self.writes.get(&key), value);
        self.writes.insert(key, change);
    }

    /// Writes a value if the key is absent, which the commit checks.
    pub fn insert(
        &mut self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
    ) -> Result<(), AlreadyWritten> {
        let key = key.into();
        let value = value.into();
        let change = own_writes::insert(self.writes.get(&key), value)?;
        self.writes.insert(key, change);
        Ok(())
    }

    /// Deletes `key`. Succeeds if it is absent.
    pub fn delete(&mut self, key: impl Into<Key>) {
        let key = key.into();
        let change = own_writes::delete(self.writes.get(&key));
        self.writes.insert(key, change);
    }

    /// Makes the commit fail if another transaction writes `key` meanwhile. The value stays. No
    /// effect on keys written by this transaction.
    pub fn lock(&mut self, key: impl Into<Key>) {
        self.writes.entry(key.into()).or_insert(MutationOp::Lock);
    }

    /// Commits. Returns the commit timestamp, or `None` if there were no writes.
    ///
    /// After success the writes are durable and visible to every later transaction, while the
    /// secondary locks are resolved in the background. [`CommitError::is_unknown`] distinguishes
    /// errors after which the transaction may be committed.
    pub async fn commit(self) -> Result<Option<Timestamp>, CommitError> {
        let spawn = self.snapshot.core().spawn.clone();
        let Some(committed) = self.commit_primary().await? else {
            return Ok(None);
        };
        if let Some(secondaries) = committed.secondaries {
            spawn.spawn(secondaries);
        }
        Ok(Some(committed.commit_ts))
    }

    /// Commits like [`Transaction::commit`], and returns the background work to the caller.
    #[instrument(
        name = "commit",
        level = "debug",
        skip_all,
        fields(start_ts = %self.start_ts(), keys = self.writes.len())
    )]
    pub async fn commit_primary(mut self) -> Result<Option<Committed>, CommitError> {
        if self.locks.is_some() {
            self.check_inserts().await?;
        }
        let reads = self.take_reads();
        let locks = self.locks.as_ref();
        let is_locked = |key: &Key| locks.is_some_and(|locks| locks.value_of(key).is_some());
        // Keys that are locked but not written need no commit, except as the proof that values
        // from different moments were all current at once.
        let is_mere_lock = |(key, change): (_, &_)| *change == MutationOp::Lock && is_locked(key);
        if self.writes.is_empty() || (reads.is_none() && self.writes.iter().all(is_mere_lock)) {
            return Ok(None);
        }
        let core = self.snapshot.core();
        let mutation = |(key, change): (&Key, &MutationOp)| PendingWrite {
            key: core.txn.wire(key),
            change: change.clone(),
            is_locked: is_locked(key),
        };
        let mutations = self.writes.iter().map(mutation).collect();
        let committer = Committer {
            core: core.clone(),
            start_ts: self.snapshot.version(),
            began: self.began,
            timeout: self.snapshot.timeout(),
            primary: locks.and_then(|locks| locks.primary().cloned()),
            for_update_ts: locks.map_or(Timestamp::ZERO, PessimisticLocks::for_update_ts),
            modes: self.modes,
            reads: reads.filter(|reads| !reads.is_empty()),
        };
        let committed = committer.commit(mutations).await;
        // If the transaction may be committed, its primary decides about the locks.
        if let Some(locks) = &mut self.locks
            && committed.as_ref().map_or_else(CommitError::is_unknown, |_| true)
        {
            locks.hand_over();
        }
        committed
    }

    fn record(&self, add: impl FnOnce(&mut ReadSet)) {
        if let Some(reads) = &self.reads {
            add(&mut reads.lock().ignore_poison());
        }
    }

    /// Returns the reads that the check for write conflicts does not cover.
    fn take_reads(&mut self) -> Option<ReadSet> {
        let mut reads = self.reads.take()?.into_inner().ignore_poison();
        // A pessimistic lock accepts writes that are newer than the snapshot.
        reads.retain_keys(|key| self.locks.is_some() || !self.writes.contains_key(key));
        let checks = self.writes.iter().filter(|(_, it)| **it == MutationOp::CheckNotExists);
        for (key, _) in checks {
            reads.add_key(key.clone(), None);
        }
        Some(reads)
    }

    /// Checks that inserted keys are absent. Locked keys have a known value; the others are locked
    /// now, because stores do not check inserts of pessimistic transactions.
    async fn check_inserts(&mut self) -> Result<(), CommitError> {
        let claims = |(_, change): &(&Key, &MutationOp)| {
            matches!(change, MutationOp::Insert(_) | MutationOp::CheckNotExists)
        };
        let keys: Vec<Key> =
            self.writes.iter().filter(claims).map(|(key, _)| key.clone()).collect();
        let timeout = self.snapshot.timeout();
        let Some(locks) = &mut self.locks else { return Ok(()) };
        locks.lock(&keys, &mut self.writes, timeout).await?;
        for key in keys {
            if locks.value_of(&key).is_some_and(Option::is_some) {
                return Err(CommitError::AlreadyExists(key));
            }
            if let Some(change) = self.writes.get_mut(&key) {
                *change = match std::mem::replace(change, MutationOp::Lock) {
                    MutationOp::Insert(value) => MutationOp::Put(value),
                    _ => MutationOp::Lock,
                };
            }
        }
        Ok(())
    }

    /// Discards the transaction. Equivalent to dropping it.
    pub fn rollback(self) {}

    /// Value of `key` according to this transaction: `None` if unknown, `Some(None)` if absent.
    fn own_value(&self, key: &Key) -> Option<Option<&Bytes>> {
        let of_lock = || self.locks.as_ref()?.value_of(key).map(Option::as_ref);
        own_writes::visible_value(self.writes.get(key)?).or_else(of_lock)
    }

    /// Scans the snapshot and merges the transaction's own writes into the result.
    async fn scan_merged(
        &self,
        range: KeyRange,
        limit: usize,
        direction: Order,
    ) -> Result<Vec<KvPair>, TxnReadError> {
        if limit == 0 || range.is_empty() {
            return Ok(Vec::new());
        }
        let own: Vec<(&Key, Option<&Bytes>)> = own_writes::in_range(&self.writes, &range)
            .filter_map(|(key, _)| Some((key, self.own_value(key)?)))
            .collect();
        // Each deletion may hide one stored pair.
        let hidden = own.iter().filter(|(_, value)| value.is_none()).count();
        let wanted = limit.saturating_add(hidden);
        let stored = self.snapshot.pairs(range.clone(), wanted, direction).await?;
        self.record(|reads| reads.add_scan(range, wanted, direction, &stored));
        let mut merged: BTreeMap<Key, Bytes> =
            stored.into_iter().map(|pair| (pair.key, pair.value)).collect();
        for (key, value) in own {
            match value {
                Some(value) => merged.insert(key.clone(), value.clone()),
                None => merged.remove(key),
            };
        }
        // The result is complete up to its last key: own writes beyond the scanned part come after
        // `limit` other pairs.
        let pairs = merged.into_iter().map(|(key, value)| KvPair { key, value });
        Ok(match direction {
            Order::Forward => pairs.take(limit).collect(),
            Order::Reverse => pairs.rev().take(limit).collect(),
        })
    }
}
