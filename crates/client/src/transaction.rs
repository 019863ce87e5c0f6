//! Transactions: begin, get, put, commit.
//!
//! A transaction reads a snapshot at its start timestamp, together with its own writes, which are
//! buffered in this process until [`Transaction::commit`]. The commit succeeds if no other
//! transaction has committed a write to one of its keys meanwhile (snapshot isolation): of two
//! transactions that write the same key, one fails with [a conflict](crate::CommitError::Conflict).
//! Keys that are only read are not checked; [`Transaction::lock`] adds a key to the check, and
//! [`IsolationLevel::Serializable`] adds all reads and scans.
//!
//! Under contention it is cheaper to wait than to restart: [`Transaction::get_for_update`] locks a
//! key before reading it (pessimistic locking), so that writing it cannot conflict.
//! Counters need neither: [`Transaction::add`] and its like work on the latest value.
//!
//! For more writes than fit into memory there are [large transactions](crate::large_txn).

mod commit;
mod locking;
mod outcome;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::flaw::{self, TxnFlaw};
use kiva_api::store::{AtomicOp, MutationOp};
use kiva_base::{IgnorePoison, Key, KeyRange, Order, Timestamp};

use crate::atomic_writes::AtomicWrites;
use crate::committer::Began;
use crate::error::{AlreadyWritten, TxnReadError};
use crate::options::{CommitModes, IsolationLevel, ReadFrom};
use crate::own_writes::{self, OwnRange};
use crate::pessimistic_locks::PessimisticLocks;
use crate::priority::{Footprint, Priority};
use crate::raw::KvPair;
use crate::read_set::{SharedReads, range_of};
use crate::scan_stream::ScanStream;
use crate::snapshot::Snapshot;

/// Transaction in progress. Dropping it discards its writes and releases its locks, in the
/// background: see [`Client::close`](crate::Client::close).
///
/// Invariants:
/// - `writes` has the mutation of each written key, which reads use as well.
/// - Every locked key is in `writes`, at least as [`MutationOp::Lock`].
#[must_use = "a transaction does nothing until it is committed"]
pub struct Transaction {
    snapshot: Snapshot,
    began: Began,
    writes: BTreeMap<Key, MutationOp>,
    atomics: AtomicWrites,
    /// Pessimistic locks; `None` before the first.
    locks: Option<PessimisticLocks>,
    modes: CommitModes,
    isolation: IsolationLevel,
    /// Reads from the snapshot.
    reads: SharedReads,
    /// Ranges that the first scans have asked for, whatever their limits.
    requested: Mutex<Vec<KeyRange>>,
    /// Timestamp that was fetched after the commit was requested, if the caller has one.
    fresh_ts: Option<Timestamp>,
    /// True if it has begun elsewhere, so that another process may commit it too.
    is_resumed: bool,
}

impl Transaction {
    pub(crate) fn new(snapshot: Snapshot, isolation: IsolationLevel) -> Self {
        let core = snapshot.core();
        Self {
            began: Began::now(core),
            writes: BTreeMap::new(),
            atomics: AtomicWrites::default(),
            locks: None,
            modes: core.commit_modes,
            isolation,
            reads: SharedReads::new(isolation),
            requested: Mutex::default(),
            fresh_ts: None,
            is_resumed: false,
            snapshot,
        }
    }

    /// Returns a transaction that has begun in another process.
    pub(crate) fn resumed(snapshot: Snapshot, isolation: IsolationLevel) -> Self {
        let is_resumed = !flaw::has(TxnFlaw::ResumedCommitFailsAlone);
        Self { is_resumed, ..Self::new(snapshot, isolation) }
    }

    /// Notes that `now` was fetched when the caller had already decided to commit. It serves as the
    /// least commit timestamp, and tells the age of the transaction.
    pub(crate) fn commit_after(&mut self, now: Timestamp) {
        let age_ms = now.physical_ms().saturating_sub(self.start_ts().physical_ms());
        self.began.age = Duration::from_millis(age_ms);
        self.fresh_ts = Some(now);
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
        let value = match self.own_value(&key) {
            Some(value) => value.cloned(),
            None => {
                let value = self.snapshot.get(key.clone()).await?;
                self.reads.update(|reads| reads.add_key(key.clone(), value.as_ref()));
                value
            }
        };
        self.atomics.apply(&key, value).map_err(TxnReadError::Refused)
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
        let mut pairs = Vec::with_capacity(keys.len());
        for key in keys {
            let value = self.own_value(&key).unwrap_or_else(|| {
                self.reads.update(|reads| reads.add_key(key.clone(), found.get(&key)));
                found.get(&key)
            });
            let value = self.atomics.apply(&key, value.cloned()).map_err(TxnReadError::Refused)?;
            pairs.extend(value.map(|value| KvPair { key, value }));
        }
        Ok(pairs)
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

    /// Returns the pairs of `range` in key order, reading them page by page.
    pub fn scan_stream(&self, range: KeyRange) -> ScanStream {
        self.stream(range, Order::Forward)
    }

    /// Returns such a stream in reverse key order.
    pub fn scan_stream_reverse(&self, range: KeyRange) -> ScanStream {
        self.stream(range, Order::Reverse)
    }

    /// Writes a value.
    pub fn put(&mut self, key: impl Into<Key>, value: impl Into<Bytes>) {
        let key = key.into();
        let value = value.into();
        let change = own_writes::put(self.writes.get(&key), value);
        self.atomics.remove(&key);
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
        if self.atomics.contains(&key) {
            return Err(AlreadyWritten);
        }
        let change = own_writes::insert(self.writes.get(&key), value)?;
        self.writes.insert(key, change);
        Ok(())
    }

    /// Deletes `key`. Succeeds if it is absent.
    pub fn delete(&mut self, key: impl Into<Key>) {
        let key = key.into();
        let change = own_writes::delete(self.writes.get(&key));
        self.atomics.remove(&key);
        self.writes.insert(key, change);
    }

    /// Makes the commit fail if another transaction writes `key` meanwhile. The value stays. No
    /// effect on keys written by this transaction.
    pub fn lock(&mut self, key: impl Into<Key>) {
        let key = key.into();
        if let Some(locks) = &mut self.locks {
            locks.on_relied(&key);
        }
        self.writes.entry(key).or_insert(MutationOp::Lock);
    }

    /// Adds to the number that `key` has at the commit; an absent key counts as zero.
    ///
    /// Numbers are signed 64-bit integers in decimal digits. Another value, or an overflow, fails
    /// the commit. Atomic operations do not conflict with other writes of their key, unless this
    /// transaction also reads or scans it. Such a read applies them to the value in its snapshot.
    pub fn add(&mut self, key: impl Into<Key>, operand: i64) {
        self.atomics.push(key.into(), AtomicOp::Add(operand));
    }

    /// Lowers the number of `key` to `operand`, atomically like [`Transaction::add`]. An absent key
    /// takes the operand.
    pub fn min(&mut self, key: impl Into<Key>, operand: i64) {
        self.atomics.push(key.into(), AtomicOp::Min(operand));
    }

    /// Raises the number of `key` to `operand`, atomically like [`Transaction::add`]. An absent key
    /// takes the operand.
    pub fn max(&mut self, key: impl Into<Key>, operand: i64) {
        self.atomics.push(key.into(), AtomicOp::Max(operand));
    }

    /// Sets `key` to the commit timestamp in decimal digits, atomically like [`Transaction::add`].
    /// This transaction cannot read the key afterwards.
    pub fn put_commit_ts(&mut self, key: impl Into<Key>) {
        self.atomics.push(key.into(), AtomicOp::PutCommitTs);
    }

    /// Makes `key` count as read: for a serializable commit, and for its atomic operations.
    pub fn add_read_key(&mut self, key: impl Into<Key>) {
        self.reads.update(|reads| reads.add_foreign_key(key.into()));
    }

    /// Makes `range` count as scanned, like [`Transaction::add_read_key`].
    pub fn add_read_range(&mut self, range: KeyRange) {
        if !range.is_empty() {
            self.reads.update(|reads| reads.add_foreign_range(range));
        }
    }

    /// Notes the whole range of a scan with a limit, which only widens the
    /// [priority](Self::priority).
    pub fn add_requested_range(&self, range: KeyRange) {
        let mut requested = self.requested.lock().ignore_poison();
        if requested.len() < Priority::RANGES_MAX {
            requested.push(range);
        }
    }

    /// Returns the priority of the next attempt, in case this one fails with a conflict. `earlier`
    /// is the priority that this one began with.
    pub fn priority(&self, earlier: Option<&Priority>) -> Priority {
        let refused = self.locks.iter().flat_map(PessimisticLocks::refused_keys);
        let writes = self.writes.keys().chain(self.atomics.keys()).chain(refused);
        let reads = self.reads_to_validate().map(|reads| reads.update(|it| it.ranges().collect()));
        let footprint = Footprint {
            reads,
            writes: writes.map(range_of).collect(),
            requested: self.requested.lock().ignore_poison().clone(),
        };
        let duration = self.began.elapsed(self.snapshot.core());
        Priority::after_attempt(earlier, self.start_ts(), duration, footprint)
    }

    /// Discards the transaction. Equivalent to dropping it.
    pub fn rollback(self) {}

    fn reads_to_validate(&self) -> Option<&SharedReads> {
        (self.isolation == IsolationLevel::Serializable).then_some(&self.reads)
    }

    /// Adds keys with atomic operations to the conflict check if they were read from the snapshot:
    /// the operation may rest on what was read.
    fn check_if_read(&mut self, keys: BTreeSet<Key>) {
        if !keys.is_empty() && !flaw::has(TxnFlaw::AtomicIgnoresRead) {
            for key in self.reads.update(|reads| reads.among(keys)) {
                self.lock(key);
            }
        }
    }

    /// Value of `key` according to this transaction, before its atomic operations: `None` if
    /// unknown, `Some(None)` if absent.
    fn own_value(&self, key: &Key) -> Option<Option<&Bytes>> {
        let of_lock = || self.locks.as_ref()?.value_of(key).map(Option::as_ref);
        own_writes::visible_value(self.writes.get(key)?).or_else(of_lock)
    }

    fn own_range(&self, range: &KeyRange) -> OwnRange {
        let value = |(key, _): (&Key, _)| Some((key.clone(), self.own_value(key)?.cloned()));
        let values = own_writes::in_range(&self.writes, range).filter_map(value).collect();
        OwnRange { values, atomics: self.atomics.within(range) }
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
        self.add_requested_range(range.clone());
        let own = self.own_range(&range);
        // So own writes beyond the scanned part come after `limit` other pairs.
        let wanted = limit.saturating_add(own.deletions());
        let stored = self.snapshot.pairs(range.clone(), wanted, direction).await?;
        self.reads.update(|reads| reads.add_scan(range.clone(), wanted, direction, &stored));
        own.merge(&range, stored, limit, direction)
    }

    fn stream(&self, range: KeyRange, order: Order) -> ScanStream {
        self.add_requested_range(range.clone());
        let own = self.own_range(&range);
        ScanStream::new(self.snapshot.clone(), range, order, own, Some(self.reads.clone()))
    }
}
