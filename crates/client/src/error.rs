//! Errors of the client.
//!
//! Each family of operations has an enum. It distinguishes "not executed" from "outcome unknown" by
//! variant, and [`is_unknown`](RawError::is_unknown) tests for the latter. After a timeout the
//! error is a [`GaveUp`] with the cause of the last failure.

use std::time::Duration;

use kiva_base::codec::DecodeError;
use kiva_base::error::{ConflictReason, Deadlock, LockInfo};
use kiva_base::{Key, KeyError, RegionError, Timestamp};

use crate::rpc::{CallError, SchedulerCallError};

pub use crate::deprecated::error::*;

/// Timeout of an operation, or too many attempts.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("gave up after {attempts} attempts in {} ms: {last}", waited.as_millis())]
pub struct GaveUp {
    /// Number of attempts.
    pub attempts: u32,
    /// Duration of the operation.
    pub waited: Duration,
    /// Cause of the last failure.
    pub last: RetryCause,
}

/// Temporary failure that an operation retries.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RetryCause {
    /// Refusal by a region, lost answer, or unreachable store.
    #[error(transparent)]
    Call(Box<CallError>),
    /// Scheduler without an answer.
    #[error(transparent)]
    Scheduler(#[from] SchedulerCallError),
    /// Cluster without regions, because no store has joined yet.
    #[error("the cluster has no region yet; start a store, or wait for one")]
    NoRegion,
    /// Region without a known leader.
    #[error("region {region} has no leader; check that a majority of its stores is up")]
    NoLeader {
        /// Region id.
        region: u64,
    },
    /// Leader on a store that the scheduler does not know.
    #[error("store {store} is unknown to the scheduler")]
    NoStore {
        /// Store id.
        store: u64,
    },
    /// Key locked by a transaction that may still be running.
    #[error("a key is locked by transaction {}, which may still be running", .0.start_ts)]
    Locked(Box<LockInfo>),
    /// Error of a single key.
    #[error(transparent)]
    Refused(Box<KeyError>),
    /// Commit timestamp below the `min_commit_ts` that a reader has pushed.
    #[error("a reader has pushed the commit timestamp")]
    CommitTsPushed,
}

impl From<CallError> for RetryCause {
    fn from(error: CallError) -> Self {
        Self::Call(Box::new(error))
    }
}

/// Error of a raw operation.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RawError {
    /// Refused by the store, with the reason: a limit, an unknown column family, a TTL on a cluster
    /// without TTLs. Not executed; a retry is useless.
    #[error("refused: {0}")]
    Refused(String),
    /// Refused by the region, for example because a write exceeds the entry size. Not executed.
    #[error("refused by the region: {0}")]
    Region(RegionError),
    /// Call not supported by the store. Not executed.
    #[error("the store does not support {0}; it is older than this client")]
    Unserved(&'static str),
    /// Timeout. Not executed.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// Refused by the scheduler, so the region of a key is unknown. Not executed.
    #[error(transparent)]
    Scheduler(SchedulerError),
    /// Write without an answer: it may have been executed, or may be later. Read the keys to find
    /// out.
    #[error("the outcome of the write is unknown: {last}; read the keys to find out")]
    Unknown {
        /// Error of the call.
        last: CallError,
    },
    /// Write to several regions that has succeeded in some of them. The outcome of the remaining
    /// keys is that of `source`.
    #[error("{done} of {total} keys are written, the others failed: {source}")]
    Partial {
        /// Number of written keys; for a range, of regions.
        done: usize,
        /// Total number, as far as known.
        total: usize,
        /// Error of the remaining keys.
        source: Box<RawError>,
    },
    /// Malformed answer to a read.
    #[error("malformed response: {0}")]
    Malformed(#[from] DecodeError),
}

impl RawError {
    /// True if the operation, or part of it, may have been executed, or may be later.
    pub fn is_unknown(&self) -> bool {
        match self {
            // Write without an answer.
            Self::Unknown { .. } => true,
            // One part is written. The remaining part may be unknown.
            Self::Partial { source, .. } => source.is_unknown(),
            // Refusals, calls that were not sent, and reads.
            Self::Refused(_)
            | Self::Region(_)
            | Self::Unserved(_)
            | Self::GaveUp(_)
            | Self::Scheduler(_)
            | Self::Malformed(_) => false,
        }
    }

    /// True if the same call may succeed later without a change to the cluster or the request.
    /// False for [`RawError::Unknown`], because only the caller can decide to repeat a write.
    pub fn is_retryable(&self) -> bool {
        match self {
            // Cluster not ready in time.
            Self::GaveUp(_) => true,
            Self::Partial { source, .. } => source.is_retryable(),
            Self::Refused(_)
            | Self::Region(_)
            | Self::Unserved(_)
            | Self::Scheduler(_)
            | Self::Unknown { .. }
            | Self::Malformed(_) => false,
        }
    }
}

/// Error of a transactional read, which has no side effects.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TxnReadError {
    /// Refused by the store, with the reason. A retry is useless.
    #[error("refused: {0}")]
    Refused(KeyError),
    /// Read timestamp below the GC safe point: old versions may be missing. The scheduler's setting
    /// `gc-life-ms` controls how long they are kept. From
    /// [`Client::settle`](crate::Client::settle): the outcome is no longer known.
    #[error("snapshot {as_of} is below the GC safe point, or records are gone: read a newer one")]
    TooOld {
        /// Read timestamp.
        as_of: Timestamp,
    },
    /// Refused by the region.
    #[error("refused by the region: {0}")]
    Region(RegionError),
    /// Call not supported by the store.
    #[error("the store does not support {0}; it is older than this client")]
    Unserved(&'static str),
    /// Timeout. A retry may succeed.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// Refused by the scheduler.
    #[error(transparent)]
    Scheduler(SchedulerError),
    /// Malformed answer, or a region boundary that is no transactional key.
    #[error("malformed response: {0}; does the cluster hold raw keys?")]
    Malformed(#[from] DecodeError),
}

impl TxnReadError {
    /// True if the same read may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            // Cluster not ready, or a lock not released, in time.
            Self::GaveUp(_) => true,
            Self::Refused(_)
            | Self::TooOld { .. }
            | Self::Region(_)
            | Self::Unserved(_)
            | Self::Scheduler(_)
            | Self::Malformed(_) => false,
        }
    }

    /// Converts the error of a key.
    pub(crate) fn from_key_error(error: KeyError) -> Self {
        match error {
            KeyError::TooOld { as_of } => Self::TooOld { as_of },
            error => Self::Refused(error),
        }
    }
}

/// Error of a commit, or of a pessimistic lock.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// Write conflict: another transaction has written one of the keys since the start of this one,
    /// or changed what a serializable one has read. Not committed: restart the transaction,
    /// including its reads.
    #[error("write conflict, restart the transaction: {}", conflict_cause(.0))]
    Conflict(KeyError),
    /// Inserted key that already exists. Not committed.
    #[error("an inserted key already exists")]
    AlreadyExists(Key),
    /// Rolled back by another client after the locks had expired. Not committed: restart the
    /// transaction.
    #[error("rolled back by another client, restart the transaction: {0}")]
    RolledBack(KeyError),
    /// Deadlock: the owner of a requested lock waits for this transaction. Not committed: drop this
    /// transaction, which releases its locks, and restart it.
    #[error("deadlock, restart the transaction: transaction {} waits for it", .0.lock_ts)]
    Deadlock(Box<Deadlock>),
    /// Refused by the store, with the reason. Not committed; a retry is useless.
    #[error("refused: {0}")]
    Refused(KeyError),
    /// Refused by the region, for example because a write exceeds the entry size. Not committed.
    #[error("refused by the region: {0}")]
    Region(RegionError),
    /// Call not supported by the store. Not committed.
    #[error("the store does not support {0}; it is older than this client")]
    Unserved(&'static str),
    /// Timeout. Not committed: restart the transaction.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// Refused by the scheduler. Not committed.
    #[error(transparent)]
    Scheduler(SchedulerError),
    /// Commit without an answer: the transaction may be committed or not.
    /// [`Client::settle`](crate::Client::settle) decides it.
    #[error("the outcome of transaction {start_ts} is unknown: {last}; settle it to find out")]
    Undetermined {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// Cause of the last failure.
        last: RetryCause,
    },
    /// Malformed answer before the commit was sent. Not committed.
    #[error("malformed response: {0}; does the cluster hold raw keys?")]
    Malformed(#[from] DecodeError),
}

impl CommitError {
    /// True if the transaction may be committed.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Undetermined { .. })
    }

    /// True if the transaction has lost to another one, and should start again at once.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Conflict(_) | Self::RolledBack(_) | Self::Deadlock(_))
    }

    /// True if a read with [`LockWait::NoWait`](crate::LockWait::NoWait) has met a lock.
    pub fn is_locked(&self) -> bool {
        matches!(self, Self::Refused(KeyError::Locked(_)))
    }

    /// Returns the conflict of a transaction with a key, or with the lock of another transaction.
    pub(crate) fn conflict(
        start_ts: Timestamp,
        key: Key,
        rival: Timestamp,
        reason: ConflictReason,
    ) -> Self {
        Self::Conflict(KeyError::Conflict {
            start_ts,
            conflict_start_ts: rival,
            conflict_commit_ts: Timestamp::ZERO,
            key,
            primary: Key::default(),
            reason,
        })
    }

    /// Converts the error of a read that precedes the commit.
    pub(crate) fn from_read(error: TxnReadError) -> Self {
        match error {
            TxnReadError::Refused(error) => Self::Refused(error),
            TxnReadError::TooOld { as_of } => Self::RolledBack(KeyError::TooOld { as_of }),
            TxnReadError::Region(error) => Self::Region(error),
            TxnReadError::Unserved(name) => Self::Unserved(name),
            TxnReadError::GaveUp(error) => Self::GaveUp(error),
            TxnReadError::Scheduler(error) => Self::Scheduler(error),
            TxnReadError::Malformed(error) => Self::Malformed(error),
        }
    }

    /// True if a new transaction with the same work may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            // Contention or an unavailable cluster, not the data of the transaction.
            Self::Conflict(_) | Self::RolledBack(_) | Self::Deadlock(_) | Self::GaveUp(_) => true,
            // A retry would fail in the same way.
            Self::AlreadyExists(_)
            | Self::Refused(_)
            | Self::Region(_)
            | Self::Unserved(_)
            | Self::Scheduler(_)
            | Self::Malformed(_) => false,
            // Possibly committed already.
            Self::Undetermined { .. } => false,
        }
    }
}

/// Error of a request to the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SchedulerError {
    /// Refused, with the reason.
    #[error("refused by the scheduler: {0}")]
    Refused(String),
    /// Timeout.
    #[error(transparent)]
    GaveUp(#[from] GaveUp),
    /// Malformed answer.
    #[error("malformed response of the scheduler: {0}")]
    Malformed(#[from] DecodeError),
    /// Timestamp not above an earlier one. The order of transactions is no longer reliable: stop,
    /// and check the scheduler.
    #[error("the scheduler returned timestamp {got}, which is not above the earlier {last}")]
    WentBack {
        /// Largest timestamp received before.
        last: Timestamp,
        /// First timestamp of the new batch.
        got: Timestamp,
    },
}

impl SchedulerError {
    /// True if the same request may succeed later.
    pub fn is_retryable(&self) -> bool {
        match self {
            // No member of the scheduler answered in time.
            Self::GaveUp(_) => true,
            Self::Refused(_) | Self::Malformed(_) | Self::WentBack { .. } => false,
        }
    }
}

/// Error of connecting to a cluster.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// Empty list of addresses.
    #[error("no address of a scheduler was given")]
    NoAddress,
    /// Invalid address.
    #[error("`{address}` {reason}")]
    Address {
        /// Address as given.
        address: String,
        /// Description of the problem, to follow the address in a sentence.
        reason: String,
    },
    /// No answer from a scheduler in time, or an unknown keyspace.
    #[error(transparent)]
    Scheduler(#[from] SchedulerError),
}

/// Insert of a key to which the same transaction has already written a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the transaction has already written this key")]
pub struct AlreadyWritten;

fn conflict_cause(error: &KeyError) -> &dyn std::fmt::Display {
    match error {
        KeyError::Conflict { reason: ConflictReason::RcCheckTs, .. } => {
            &"a key or range that it has read has changed, or is being changed"
        }
        other => other,
    }
}
