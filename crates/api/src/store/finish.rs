//! Commands that keep a transaction alive or end it.

use std::collections::BTreeMap;

use kiva_base::{Key, Timestamp};

/// Request to commit keys of a transaction. The reply is the commit timestamp; for a transaction
/// that was committed before it is the earlier one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    /// Keys to commit; duplicates are committed once.
    pub keys: Vec<Key>,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Timestamp at which the writes become visible.
    pub commit_ts: Timestamp,
}

/// Request to roll back keys of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollback {
    /// Keys to roll back; duplicates are rolled back once.
    pub keys: Vec<Key>,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
}

/// Request to roll back one key of a transaction. The reply is its commit timestamp if it is
/// committed, and `None` once it is rolled back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cleanup {
    /// Locked key.
    pub key: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Current timestamp as the client knows it; zero rolls back regardless of the TTL.
    pub current_ts: Timestamp,
}

/// Request to extend a primary lock. The reply is its TTL in milliseconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Heartbeat {
    /// Primary key of the transaction.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Requested TTL, counted from the physical part of `start_ts`.
    pub advise_ttl_ms: u64,
    /// Least commit timestamp of a large transaction. Ignored for other transactions, which set
    /// theirs at the prewrite.
    pub min_commit_ts: Timestamp,
}

/// Decision of a transaction that has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TxnDecision {
    /// The primary is committed at this timestamp.
    Committed(Timestamp),
    /// The primary is rolled back.
    RolledBack,
}

impl TxnDecision {
    /// Decodes the protocol's commit timestamp, which is zero for a rollback.
    pub fn from_commit_version(commit_version: Timestamp) -> Self {
        if commit_version.is_zero() { Self::RolledBack } else { Self::Committed(commit_version) }
    }

    /// Commit timestamp of the protocol, zero for a rollback.
    pub fn commit_version(self) -> Timestamp {
        match self {
            Self::Committed(commit_ts) => commit_ts,
            Self::RolledBack => Timestamp::ZERO,
        }
    }
}

/// Request to commit or roll back the locks of ended transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolveLocks {
    /// Decisions by start timestamp.
    pub decisions: BTreeMap<Timestamp, TxnDecision>,
    /// Locked keys of the only transaction. Empty for all locks in the region.
    pub keys: Vec<Key>,
}

impl ResolveLocks {
    /// Creates the request for one transaction; without a commit timestamp it is rolled back.
    pub fn for_txn(start_ts: Timestamp, commit_ts: Option<Timestamp>, keys: Vec<Key>) -> Self {
        let decision = commit_ts.map_or(TxnDecision::RolledBack, TxnDecision::Committed);
        Self { decisions: [(start_ts, decision)].into(), keys }
    }
}
