//! Large transactions, whose writes need not fit into the client's memory (TiDB's pipelined DML).
//!
//! A [`Transaction`](crate::Transaction) buffers its writes until the commit. A large transaction
//! flushes its buffer as locks to the stores, and fills the next buffer meanwhile:
//!
//! ```text
//!  put, delete ─▶ buffer ─▶ being flushed ─▶ locks on the stores
//!                   │  full       │  the next flush waits for the previous one
//!                   ╰── reads ────┴───────────┘
//!
//!  commit ─▶ last flush ─▶ commit of the primary ─▶ secondary locks, region by region
//! ```
//!
//! - Each flush has a number, its *generation*. A later generation overwrites an earlier one;
//!   delayed and repeated requests of an earlier one have no effect.
//! - After the first flush heartbeats extend the TTL of the primary lock. They also push its
//!   `min_commit_ts`, so that readers can ignore the locks.
//! - The client does not store all keys, only the first and the last. At the end one request per
//!   region in between resolves all locks of the transaction.
//! - A transaction that ends before its first flush is committed like a small one.
//!
//! Write conflicts are detected by a flush and reported by a later write or the commit. After that
//! every write and the commit return the same error.
//!
//! **Limitations.** No pessimistic locks (`get_for_update`), because their values would have to be
//! kept in memory. No reverse scans, because stores list locks in key order only.

mod flush;
mod read_flushed;
mod resolve;
mod scan;
mod write_buffer;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::MutationOp;
use kiva_base::{Key, Timestamp};
use tracing::instrument;

use crate::committer::{Began, Committer};
use crate::error::{AlreadyWritten, CommitError, TxnReadError};
use crate::limits::FLUSH_SIZE;
use crate::options::ReadFrom;
use crate::own_writes;
use crate::own_writes::PendingWrite;
use crate::raw::KvPair;
use crate::snapshot::Snapshot;
use flush::Flusher;
use write_buffer::WriteBuffer;

/// Large transaction in progress, which flushes its writes to the stores. Dropping it rolls it
/// back.
///
/// Reads and commit work as in a [`Transaction`](crate::Transaction). Writes are asynchronous and
/// fallible: they wait if the stores are slower than the caller, and fail once the transaction
/// cannot be committed.
///
/// ```no_run
/// # async fn example(client: kiva_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut txn = client.begin_large().await?;
/// for number in 0..100_000_000_u64 {
///     txn.put(format!("measured/{number:09}"), number.to_string()).await?;
/// }
/// txn.commit().await?;
/// # Ok(())
/// # }
/// ```
///
/// Invariant: the latest write of a key is in `buffer`, else in the last flush, else on a store.
#[must_use = "a transaction does nothing until it is committed"]
pub struct LargeTransaction {
    snapshot: Snapshot,
    began: Began,
    flush_size: usize,
    buffer: WriteBuffer,
    flusher: Flusher,
}

impl LargeTransaction {
    pub(crate) fn new(snapshot: Snapshot) -> Self {
        let core = snapshot.core().clone();
        let began = Began::now(&core);
        let flusher = Flusher::new(core, snapshot.version(), began);
        Self { snapshot, began, flush_size: FLUSH_SIZE, buffer: WriteBuffer::default(), flusher }
    }

    /// Sets the timeout of an operation, including its retries. Each flush is an operation, and so
    /// is the commit of the primary.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.snapshot = self.snapshot.with_timeout(timeout);
        self
    }

    /// Sets the replicas to read from.
    pub fn with_read_from(mut self, read_from: ReadFrom) -> Self {
        self.snapshot = self.snapshot.with_read_from(read_from);
        self
    }

    /// Sets the size of a flush in bytes, by default [`FLUSH_SIZE`]. Memory use is twice that size,
    /// so a process with many such transactions may need a smaller one.
    pub fn with_flush_size(mut self, bytes: usize) -> Self {
        self.flush_size = bytes;
        self
    }

    /// Returns the start timestamp, which identifies the transaction and is its read timestamp.
    pub fn start_ts(&self) -> Timestamp {
        self.snapshot.version()
    }

    /// Returns the value of `key` in this transaction. If another client has rolled the transaction
    /// back, the result may lack its writes, and the commit will fail.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>, TxnReadError> {
        let key = key.into();
        if let Some(value) = self.buffered_value(&key) {
            return Ok(value.cloned());
        }
        let keys = std::slice::from_ref(&key);
        match self.flusher.read_flushed(keys, self.snapshot.timeout()).await?.remove(&key) {
            Some(value) => Ok(value),
            None => self.snapshot.get(key).await,
        }
    }

    /// Returns the existing pairs among `keys`, in the requested order.
    pub async fn batch_get(&self, keys: Vec<Key>) -> Result<Vec<KvPair>, TxnReadError> {
        let is_unbuffered = |key: &&Key| self.buffered_value(key).is_none();
        let unbuffered: Vec<Key> = keys.iter().filter(is_unbuffered).cloned().collect();
        let mut found = self.flusher.read_flushed(&unbuffered, self.snapshot.timeout()).await?;
        let unwritten = unbuffered.into_iter().filter(|key| !found.contains_key(key)).collect();
        let stored = self.snapshot.batch_get(unwritten).await?;
        found.extend(stored.into_iter().map(|pair| (pair.key, Some(pair.value))));
        let pair = |key: Key| {
            let value = match self.buffered_value(&key) {
                Some(value) => value?.clone(),
                None => found.get(&key)?.clone()?,
            };
            Some(KvPair { key, value })
        };
        Ok(keys.into_iter().filter_map(pair).collect())
    }

    /// Writes a value. Waits if the buffer is full and the previous flush is still running.
    ///
    /// An error, here and in all other writes, is the reason why the transaction cannot be
    /// committed.
    pub async fn put(
        &mut self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
    ) -> Result<(), CommitError> {
        let key = key.into();
        let value = value.into();
        let change = own_writes::put(self.buffer.changes().get(&key), value);
        self.write(key, change).await
    }

    /// Writes a value if the key is absent, else the result is [`CommitError::AlreadyExists`]. The
    /// flush checks that. Only if the existing value is a recent write of this transaction, the
    /// error is immediate and the transaction can continue.
    pub async fn insert(
        &mut self,
        key: impl Into<Key>,
        value: impl Into<Bytes>,
    ) -> Result<(), CommitError> {
        let key = key.into();
        let value = value.into();
        let change = match self.buffered_value(&key) {
            Some(Some(_)) => return Err(CommitError::AlreadyExists(key)),
            _ => own_writes::insert(self.buffer.changes().get(&key), value),
        };
        match change {
            Ok(change) => self.write(key, change).await,
            Err(AlreadyWritten) => Err(CommitError::AlreadyExists(key)),
        }
    }

    /// Deletes `key`. Succeeds if it is absent.
    pub async fn delete(&mut self, key: impl Into<Key>) -> Result<(), CommitError> {
        let key = key.into();
        let change = own_writes::delete(self.buffer.changes().get(&key));
        self.write(key, change).await
    }

    /// Makes the commit fail if another transaction writes `key` meanwhile. The value stays. No
    /// effect on keys written by this transaction.
    pub async fn lock(&mut self, key: impl Into<Key>) -> Result<(), CommitError> {
        let key = key.into();
        if self.buffer.changes().contains_key(&key) {
            self.flusher.check()
        } else {
            self.write(key, MutationOp::Lock).await
        }
    }

    async fn write(&mut self, key: Key, change: MutationOp) -> Result<(), CommitError> {
        self.flusher.check()?;
        self.buffer.set(key, change);
        if self.buffer.size() >= self.flush_size {
            self.flusher.wait_for_flush().await?;
            self.flusher.flush(self.buffer.take_for_flush(), self.snapshot.timeout());
        }
        Ok(())
    }

    /// Commits. Returns the commit timestamp, or `None` if there were no writes.
    ///
    /// After success the writes are durable and visible to every later transaction, while the
    /// secondary locks are resolved in the background. After an error the transaction is rolled
    /// back, unless [`CommitError::is_unknown`] is true.
    #[instrument(level = "debug", skip_all, fields(start_ts = %self.start_ts()))]
    pub async fn commit(mut self) -> Result<Option<Timestamp>, CommitError> {
        let core = self.snapshot.core().clone();
        let committer = Committer::new(&core, self.start_ts(), self.began, self.snapshot.timeout());
        let rest = self.buffer.take_all();
        let Some(primary) = self.flusher.primary().cloned() else {
            if rest.is_empty() {
                return Ok(None);
            }
            let mutation = |(key, change): (Key, MutationOp)| PendingWrite {
                key: core.txn.wire(&key),
                change,
                locked_at: None,
            };
            let committed = committer.commit(rest.into_iter().map(mutation).collect()).await?;
            return Ok(committed.map(|committed| {
                if let Some(secondaries) = committed.secondaries {
                    core.spawn_cleanup(secondaries);
                }
                committed.commit_ts
            }));
        };
        self.flusher.wait_for_flush().await?;
        self.flusher.flush(rest, self.snapshot.timeout());
        self.flusher.wait_for_flush().await?;
        let commit_ts = committer.commit_locked(primary).await?;
        self.flusher.finish(commit_ts);
        Ok(Some(commit_ts))
    }

    /// Rolls the transaction back in the background. Equivalent to dropping it.
    pub fn rollback(self) {}

    /// Value of `key` in the buffer or the last flush: `None` if unknown, `Some(None)` if deleted.
    fn buffered_value(&self, key: &Key) -> Option<Option<&Bytes>> {
        fn value_in<'p>(
            changes: &'p BTreeMap<Key, MutationOp>,
            key: &Key,
        ) -> Option<Option<&'p Bytes>> {
            own_writes::visible_value(changes.get(key)?)
        }
        value_in(self.buffer.changes(), key).or_else(|| value_in(self.flusher.last()?, key))
    }
}
