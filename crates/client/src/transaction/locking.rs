//! Locking reads of a transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_api::store::MutationOp;
use kiva_base::{Key, KeyRange};
use tracing::instrument;

use super::Transaction;
use crate::error::CommitError;
use crate::options::LockWait;
use crate::pessimistic_locks::{LockingScan, PessimisticLocks};
use crate::raw::KvPair;

impl Transaction {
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
        self.lock_all(std::slice::from_ref(&key), LockWait::Wait).await?;
        self.locked_value(&key)
    }

    /// Locks several keys like [`Transaction::get_for_update`], and returns the existing pairs in
    /// the requested order. Takes one request per region without contention. Transactions that lock
    /// all their keys by a single call never deadlock with each other.
    pub async fn batch_get_for_update(
        &mut self,
        keys: Vec<Key>,
    ) -> Result<Vec<KvPair>, CommitError> {
        self.batch_get_for_update_with(keys, LockWait::Wait).await
    }

    /// Like [`Transaction::batch_get_for_update`], with a choice for keys that others have locked.
    #[instrument(
        name = "batch_get_for_update",
        level = "debug",
        skip_all,
        fields(start_ts = %self.start_ts(), keys = keys.len())
    )]
    pub async fn batch_get_for_update_with(
        &mut self,
        keys: Vec<Key>,
        wait: LockWait,
    ) -> Result<Vec<KvPair>, CommitError> {
        self.lock_all(&keys, wait).await?;
        self.locked_pairs(keys)
    }

    /// Locks the first `limit` keys of `range` that have a committed value now, and returns them in
    /// key order like [`Transaction::get_for_update`].
    ///
    /// Only these keys are protected, also in a serializable transaction: others can add keys to
    /// the range. Keys that only this transaction has written are not found.
    #[instrument(level = "debug", skip_all, fields(start_ts = %self.start_ts(), limit = limit))]
    pub async fn scan_for_update(
        &mut self,
        range: KeyRange,
        limit: usize,
        wait: LockWait,
    ) -> Result<Vec<KvPair>, CommitError> {
        let timeout = self.snapshot.timeout();
        self.check_if_read(self.atomics.keys_in(&range).cloned().collect());
        let mut scan = LockingScan { rest: range, limit, wait, timeout, asks_store: true };
        let mut pairs = Vec::new();
        let mut locked = Vec::new();
        while scan.limit > 0 && !scan.rest.is_empty() {
            let (locks, writes) = self.locks_and_writes();
            let keys = locks.lock_next(&mut scan, writes).await?;
            locked.extend_from_slice(&keys);
            pairs.extend(self.locked_pairs(keys)?);
            scan.limit = limit.saturating_sub(pairs.len());
        }
        if let Some(locks) = &mut self.locks {
            locks.on_delivered(&locked, &self.writes);
        }
        Ok(pairs)
    }

    pub(super) async fn lock_all(
        &mut self,
        keys: &[Key],
        wait: LockWait,
    ) -> Result<(), CommitError> {
        let timeout = self.snapshot.timeout();
        self.check_if_read(keys.iter().filter(|key| self.atomics.contains(key)).cloned().collect());
        let (locks, writes) = self.locks_and_writes();
        locks.lock(keys, wait, writes, timeout).await?;
        locks.on_delivered(keys, writes);
        Ok(())
    }

    /// Returns true if the transaction has a pessimistic lock on the key.
    pub(super) fn is_locked(&self, key: &Key) -> bool {
        self.locks.as_ref().is_some_and(|locks| locks.value_of(key).is_some())
    }

    /// Returns the deadlock that has ended one of its locking reads, if any.
    pub(crate) fn deadlock(&self) -> Option<&CommitError> {
        self.locks.as_ref()?.deadlock()
    }

    fn locks_and_writes(&mut self) -> (&mut PessimisticLocks, &mut BTreeMap<Key, MutationOp>) {
        let Self { snapshot, began, locks, writes, .. } = self;
        let first = || PessimisticLocks::new(snapshot.core().clone(), snapshot.version(), *began);
        (locks.get_or_insert_with(first), writes)
    }

    /// Returns the existing pairs among the keys that are locked.
    fn locked_pairs(&self, keys: Vec<Key>) -> Result<Vec<KvPair>, CommitError> {
        let mut pairs = Vec::with_capacity(keys.len());
        for key in keys.into_iter().filter(|key| self.is_locked(key)) {
            pairs.extend(self.locked_value(&key)?.map(|value| KvPair { key, value }));
        }
        Ok(pairs)
    }

    fn locked_value(&self, key: &Key) -> Result<Option<Bytes>, CommitError> {
        let value = self.own_value(key).flatten().cloned();
        self.atomics.apply(key, value).map_err(CommitError::Refused)
    }
}
