//! Former requests and replies of [`StorePort`](crate::rpc::StorePort), for programs that implement
//! or call its deprecated methods. The client itself uses those of `kiva_api`. Frozen: a new
//! request is not added here.

mod replies;
mod requests;

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use kiva_api::store::{Checksum, KvRequest};
use kiva_base::{KeyError, LockInfo, Timestamp};

/// Command for a store. Keys are in wire form: with the keyspace prefix under API version 2, not
/// memcomparable.
///
/// In raw commands `cf` is the column family, empty for the default one. `for_cas` makes a write
/// atomic with compare-and-swap. A `ttl_secs` of zero means no expiration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "fields are named as in the protocol, and the variants say what they do"
)]
pub enum Command {
    /// Reads a raw key.
    RawGet { key: Bytes, cf: Arc<str> },
    /// Reads raw keys.
    RawBatchGet { keys: Vec<Bytes>, cf: Arc<str> },
    /// Reads the remaining TTL of a raw key.
    RawGetTtl { key: Bytes, cf: Arc<str> },
    /// Writes a raw key.
    RawPut { key: Bytes, value: Bytes, cf: Arc<str>, ttl_secs: u64, for_cas: bool },
    /// Writes raw pairs with one TTL.
    RawBatchPut { pairs: Vec<(Bytes, Bytes)>, cf: Arc<str>, ttl_secs: u64, for_cas: bool },
    /// Deletes a raw key.
    RawDelete { key: Bytes, cf: Arc<str>, for_cas: bool },
    /// Deletes raw keys.
    RawBatchDelete { keys: Vec<Bytes>, cf: Arc<str>, for_cas: bool },
    /// Deletes a range within the region.
    RawDeleteRange { start: Bytes, end: Bytes, cf: Arc<str> },
    /// Scans raw pairs.
    RawScan { span: Span, key_only: bool, cf: Arc<str> },
    /// Writes a raw key if its value is `previous`; `None` means absent.
    RawCompareAndSwap {
        key: Bytes,
        previous: Option<Bytes>,
        value: Bytes,
        cf: Arc<str>,
        ttl_secs: u64,
    },
    /// Returns a checksum of the raw pairs in a range within the region.
    RawChecksum { start: Bytes, end: Bytes },
    /// Reads a key at a timestamp.
    Get { key: Bytes, version: Timestamp },
    /// Reads keys at a timestamp.
    BatchGet { keys: Vec<Bytes>, version: Timestamp },
    /// Scans pairs at a timestamp.
    Scan { span: Span, key_only: bool, version: Timestamp },
    /// Locks keys and stores their new values with the locks.
    Prewrite(Prewrite),
    /// Locks keys before they are written, and reads them. Waits for other locks.
    PessimisticLock(PessimisticLock),
    /// Removes pessimistic locks; the transaction continues.
    PessimisticRollback { start_ts: Timestamp, keys: Vec<Bytes> },
    /// Replaces locks by write records.
    Commit { start_ts: Timestamp, keys: Vec<Bytes>, commit_ts: Timestamp },
    /// Removes locks and writes rollback records, which refuse a delayed prewrite.
    Rollback { start_ts: Timestamp, keys: Vec<Bytes> },
    /// Returns the status of a transaction from its primary, and rolls it back if its TTL has
    /// expired.
    CheckStatus {
        primary: Bytes,
        lock_ts: Timestamp,
        caller_start_ts: Timestamp,
        current_ts: Timestamp,
        rollback_if_not_exist: bool,
        /// Handles an async commit as a two-phase commit.
        force_sync_commit: bool,
        /// Set if the resolved lock is pessimistic. An expired pessimistic primary is then removed
        /// without a rollback record, and the transaction may still commit.
        resolving_pessimistic_lock: bool,
    },
    /// Checks the secondary locks of an async commit, and protects keys without a lock against a
    /// late prewrite.
    CheckSecondaries { start_ts: Timestamp, keys: Vec<Bytes> },
    /// Commits or rolls back locks of a transaction: those on `keys`, or all in the region if
    /// `keys` is empty.
    Resolve { start_ts: Timestamp, commit_ts: Option<Timestamp>, keys: Vec<Bytes> },
    /// Extends the TTL of a primary lock to `ttl_ms` after its start. `min_commit_ts` pushes the
    /// commit timestamp of a large transaction; zero for others.
    Heartbeat { primary: Bytes, start_ts: Timestamp, ttl_ms: u64, min_commit_ts: Timestamp },
    /// Reads flushed values of a large transaction.
    OwnWrites { start_ts: Timestamp, keys: Vec<Bytes> },
    /// Lists locks with a start timestamp of at most `max_ts`.
    ScanLock { max_ts: Timestamp, start: Bytes, end: Bytes, limit: u32 },
}

impl Command {
    /// True for reads, which any replica can answer.
    pub fn is_read(&self) -> bool {
        KvRequest::from(self.clone()).is_read()
    }

    /// Returns the name of the gRPC method.
    pub fn name(&self) -> &'static str {
        KvRequest::from(self.clone()).name()
    }
}

/// Part of a scan.
///
/// It covers `lower..upper`, in key order or reversed. Empty bounds are unbounded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Span {
    /// Lower bound, included.
    pub lower: Bytes,
    /// Upper bound, excluded.
    pub upper: Bytes,
    /// Maximum number of pairs.
    pub limit: u32,
    /// Direction of the scan.
    pub direction: Direction,
}

/// Direction of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    /// In key order.
    Forward,
    /// In reverse key order.
    Backward,
}

/// Pessimistic lock request.
///
/// A single key is locked at its latest version, after waiting for other locks. Several keys are
/// locked only if none is locked and none was written after `for_update_ts`; otherwise the request
/// fails at once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PessimisticLock {
    /// Keys, all in one region.
    pub keys: Vec<Bytes>,
    /// Primary key.
    pub primary: Bytes,
    /// Start timestamp.
    pub start_ts: Timestamp,
    /// Timestamp up to which the transaction has seen other writes.
    pub for_update_ts: Timestamp,
    /// TTL, counted from the start of the transaction.
    pub ttl_ms: u64,
}

/// State of a key after its lock request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockedKey {
    /// Latest value.
    pub value: Option<Bytes>,
    /// Commit timestamp of a write after `for_update_ts`; otherwise zero.
    pub conflict_ts: Timestamp,
}

/// Prewrite request for one region.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prewrite {
    /// Mutations to prewrite.
    pub mutations: Vec<Mutation>,
    /// Primary key.
    pub primary: Bytes,
    /// Start timestamp.
    pub start_ts: Timestamp,
    /// TTL, counted from the start of the transaction.
    pub lock_ttl_ms: u64,
    /// Number of keys in the transaction.
    pub txn_size: u64,
    /// Lower bound of the commit timestamp.
    pub min_commit_ts: Timestamp,
    /// Timestamp of the pessimistic locks; zero for optimistic transactions.
    pub for_update_ts: Timestamp,
    /// Commit protocol.
    pub mode: PrewriteMode,
}

/// Commit protocol of a prewrite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PrewriteMode {
    /// Two-phase commit.
    TwoPhases,
    /// Async commit. The primary lock lists the other keys.
    Async {
        /// All keys but the primary.
        secondaries: Vec<Bytes>,
    },
    /// 1PC: this request has all keys and commits them.
    OnePhase,
    /// Two-phase commit of a large transaction. The request belongs to a flush and overwrites
    /// earlier flushes.
    Large {
        /// Sequence number of the flush.
        generation: NonZeroU64,
    },
}

/// Mutation of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mutation {
    /// Key.
    pub key: Bytes,
    /// Change of the key.
    pub change: Change,
    /// True if the key has a pessimistic lock.
    pub is_locked: bool,
}

impl Mutation {
    /// Returns the size of key and value in bytes.
    pub fn size(&self) -> usize {
        self.key.len() + self.change.size()
    }
}

/// Change of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Writes a value.
    Put(Bytes),
    /// Writes a value and checks that the key is absent.
    Insert(Bytes),
    /// Deletes the value.
    Delete,
    /// Locks the key without a change, so that concurrent writes conflict.
    Lock,
    /// Checks that the key is absent.
    CheckNotExists,
}

impl Change {
    /// Returns the size of the value in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Put(value) | Self::Insert(value) => value.len(),
            Self::Delete | Self::Lock | Self::CheckNotExists => 0,
        }
    }
}

/// Reply of a store. The variants correspond to those of [`Command`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// Value; `None` if absent.
    RawGet(Result<Option<Bytes>, String>),
    /// Existing pairs.
    RawBatchGet(Result<Vec<(Bytes, Bytes)>, String>),
    /// Remaining TTL in whole seconds; zero means no expiration, `None` an absent key.
    RawGetTtl(Result<Option<u64>, String>),
    /// Acknowledgement of a raw write.
    RawWritten(Result<(), String>),
    /// Pairs in scan order. Fewer than the limit mean the end of the region.
    RawScan(Result<Vec<(Bytes, Bytes)>, String>),
    /// Flag for success, and the previous value.
    RawCompareAndSwap(Result<(bool, Option<Bytes>), String>),
    /// Checksum of the pairs.
    RawChecksum(Result<Checksum, String>),
    /// Value; `None` if absent.
    Get(Result<Option<Bytes>, KeyError>),
    /// Existing pairs, and errors of keys that cannot be read yet.
    Pairs(Result<Vec<Pair>, KeyError>),
    /// Lower bound of the commit timestamp for async commit, commit timestamp for 1PC, zero if the
    /// primary has to be committed. After an error no key is locked.
    Prewrite(Result<Timestamp, Vec<KeyError>>),
    /// Locked keys in the requested order. After an error no key is locked.
    PessimisticLock(Result<Vec<LockedKey>, KeyError>),
    /// Commit timestamp of an earlier attempt; zero for the requested one.
    Commit(Result<Timestamp, KeyError>),
    /// Result of a rollback, including that of pessimistic locks.
    Rollback(Result<(), KeyError>),
    /// Status of the transaction.
    CheckStatus(Result<TxnStatus, KeyError>),
    /// Status according to the secondary keys.
    CheckSecondaries(Result<Secondaries, KeyError>),
    /// Result of resolving locks.
    Resolve(Result<(), KeyError>),
    /// Current TTL in milliseconds.
    Heartbeat(Result<u64, KeyError>),
    /// Written keys with their values. An empty value may be a deletion, which the kind of the lock
    /// tells.
    OwnWrites(Result<Vec<(Bytes, Bytes)>, KeyError>),
    /// Locks in key order.
    ScanLock(Result<Vec<LockInfo>, KeyError>),
}

/// Pair, or the error of its key.
pub type Pair = Result<(Bytes, Bytes), KeyError>;

/// Status of a transaction according to its primary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStatus {
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// Rolled back.
    RolledBack,
    /// Still running, as far as known.
    Alive {
        /// TTL of the primary lock in milliseconds, counted from the start.
        ttl_ms: u64,
        /// True if `min_commit_ts` is now above the caller's timestamp, so that the caller can
        /// ignore the locks.
        min_commit_ts_pushed: bool,
        /// Primary lock of an async commit, whose outcome depends on all locks.
        async_lock: Option<Box<LockInfo>>,
    },
}

/// Status of an async commit according to its secondary keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Secondaries {
    /// All keys are locked.
    Locked(Vec<LockInfo>),
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// Rolled back.
    RolledBack,
}

/// Status of a large transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum News {
    /// Running, with a lower bound of its commit timestamp.
    Runs(Timestamp),
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// Rolled back.
    RolledBack,
    /// All locks resolved.
    Gone,
}
