//! Checks of a transaction that may have ended.

use kiva_base::{Key, LockInfo, Timestamp};

/// Request for the state of a transaction.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CheckStatus {
    /// Primary key of the transaction.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub lock_ts: Timestamp,
    /// Start timestamp of the blocked transaction. Zero if there is none; `MAX` for a read of the
    /// newest versions.
    pub caller_start_ts: Timestamp,
    /// Current timestamp as the client knows it.
    pub current_ts: Timestamp,
    /// Writes a rollback record if neither lock nor record is found.
    pub rollback_if_not_exist: bool,
    /// Treats an async commit as an ordinary two-phase commit.
    pub force_sync_commit: bool,
    /// Set if the blocking lock is a pessimistic one. An expired pessimistic primary is then
    /// removed without a rollback record, and the transaction may still commit.
    pub resolving_pessimistic_lock: bool,
    /// Fails if the lock names another primary.
    pub verify_is_primary: bool,
}

/// State of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TxnStatus {
    /// The transaction can never commit; or, after the two actions on pessimistic locks, it holds
    /// no lock here.
    RolledBack {
        /// Action taken by the check.
        action: StatusAction,
    },
    /// The transaction is committed.
    Committed {
        /// Timestamp at which its writes become visible.
        commit_ts: Timestamp,
    },
    /// The transaction is locked and may still commit.
    Alive {
        /// Primary lock. Its TTL is never zero.
        lock: Box<LockInfo>,
        /// Action taken by the check.
        action: StatusAction,
    },
}

/// Action that a status check took besides reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StatusAction {
    /// No action.
    None,
    /// The lock had expired and was rolled back.
    TtlExpireRollback,
    /// Neither lock nor record existed; a rollback record was written.
    LockNotExistRollback,
    /// The transaction will commit above the caller's timestamp, so the caller may ignore the lock.
    MinCommitTsPushed,
    /// An expired pessimistic lock was removed.
    TtlExpirePessimisticRollback,
    /// Neither lock nor record existed, and no record was written.
    LockNotExistDoNothing,
}

/// Request to check the secondary keys of an async commit. Keys without a lock are protected
/// against a late prewrite.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckSecondaries {
    /// Secondary keys, as listed in the lock of the primary.
    pub keys: Vec<Key>,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
}

/// State of the transaction according to its secondary keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Secondaries {
    /// All keys are locked. If one of the locks is not an async-commit lock, the primary decides.
    Locked(Vec<LockInfo>),
    /// The transaction is committed.
    Committed {
        /// Timestamp at which its writes become visible.
        commit_ts: Timestamp,
    },
    /// The transaction can never commit.
    RolledBack,
}

/// Statuses of large transactions, which their clients send to all stores. Readers then need not
/// check the primaries. Purely an optimisation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BroadcastStatus {
    /// Statuses with the start timestamps of the transactions.
    pub txns: Vec<(Timestamp, LargeTxnStatus)>,
}

/// Status of a large transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LargeTxnStatus {
    /// Running, with a lower bound of its commit timestamp.
    Running(Timestamp),
    /// Committed at this timestamp.
    Committed(Timestamp),
    /// Rolled back.
    RolledBack,
    /// Ended, with all locks resolved.
    Resolved,
}
