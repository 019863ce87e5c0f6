//! First phase of a commit.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use bytes::Bytes;
use kiva_base::error::Assertion;
use kiva_base::{Key, KeyRange, Timestamp};

/// Request to lock keys of a transaction together with their new values.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Prewrite {
    /// Writes of the transaction. The last mutation of a key wins.
    pub mutations: Vec<Mutation>,
    /// Primary key of the transaction; need not be among the mutations.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Time to live in milliseconds, counted from the physical part of `start_ts`.
    pub lock_ttl_ms: u64,
    /// Number of keys of the transaction, as sent by the client.
    pub txn_size: u64,
    /// Least commit timestamp; zero if none is guaranteed.
    pub min_commit_ts: Timestamp,
    /// Level at which assertions are checked.
    pub assertion_level: AssertionLevel,
    /// Checks locks only, neither newer records nor existing values.
    pub skip_constraint_check: bool,
    /// Timestamp up to which a pessimistic transaction has seen committed writes. Zero for
    /// optimistic transactions.
    pub for_update_ts: Timestamp,
    /// Check for each mutation of a pessimistic transaction, by position.
    pub pessimistic_actions: Vec<PessimisticAction>,
    /// Timestamp at which the client has locked and seen a key, by position of the mutation.
    pub expected_for_update: BTreeMap<usize, Timestamp>,
    /// Commit protocol of the transaction.
    pub mode: CommitMode,
    /// Largest calculated commit timestamp; zero for no limit.
    pub max_commit_ts: Timestamp,
}

/// One-phase commit of an optimistic, serializable transaction. If the store cannot tell at once
/// that the reads are still valid, it only locks the keys, as for two-phase commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SerializablePrewrite {
    /// Writes of the transaction, in [`CommitMode::OnePhase`].
    pub prewrite: Prewrite,
    /// Keys that the transaction has read.
    pub reads: Vec<KeyRange>,
}

impl SerializablePrewrite {
    /// Most ranges that a store validates, each by two seeks.
    pub const READS_MAX: usize = 64;

    /// Returns the request for a store that validates no reads. Readers cannot push its locks.
    pub fn into_two_phases(self) -> Prewrite {
        Prewrite { mode: CommitMode::TwoPhases, min_commit_ts: Timestamp::ZERO, ..self.prewrite }
    }
}

/// Commit protocol, which defines the moment at which a transaction is committed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum CommitMode {
    /// Two-phase commit: committed with its primary, at a timestamp fetched by the client.
    #[default]
    TwoPhases,
    /// Async commit: committed once all keys are locked, at the largest `min_commit_ts` of the
    /// locks.
    Async {
        /// All keys except the primary. Stored in the lock of the primary, for clients that check
        /// the transaction.
        secondaries: Vec<Key>,
    },
    /// One-phase commit: committed by this request, which has all keys.
    OnePhase,
    /// Two-phase commit of a large transaction, whose client prewrites in generations because it
    /// cannot buffer all writes.
    Large {
        /// Generation of this request. Later requests have greater numbers.
        generation: NonZeroU64,
    },
}

impl CommitMode {
    /// Returns true if the store calculates the commit timestamp.
    pub fn calculates_commit_ts(&self) -> bool {
        matches!(self, Self::Async { .. } | Self::OnePhase)
    }

    /// Returns the generation of a large transaction.
    pub fn generation(&self) -> Option<NonZeroU64> {
        match self {
            Self::Large { generation } => Some(*generation),
            _ => None,
        }
    }
}

/// Write to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mutation {
    /// Key to write.
    pub key: Key,
    /// Operation on the key.
    pub op: MutationOp,
    /// Assertion of the client about the current value.
    pub assertion: Assertion,
}

/// Operation of a mutation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MutationOp {
    /// Sets the value.
    Put(Bytes),
    /// Deletes the value.
    Delete,
    /// Changes no value, but excludes other writers until the transaction ends.
    Lock,
    /// Changes no value, and other transactions may hold the same lock. Only for pessimistic
    /// transactions with a shared lock on the key.
    SharedLock,
    /// Sets the value; fails if the key has one.
    Insert(Bytes),
    /// Fails if the key has a value. Writes nothing.
    CheckNotExists,
}

impl MutationOp {
    /// Returns the size of the value in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Put(value) | Self::Insert(value) => value.len(),
            Self::Delete | Self::Lock | Self::SharedLock | Self::CheckNotExists => 0,
        }
    }
}

/// Level at which assertions are checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum AssertionLevel {
    /// Assertions are ignored.
    #[default]
    Off,
    /// Assertions are checked where this needs no extra read.
    Fast,
    /// Assertions are always checked.
    Strict,
}

/// Check that a pessimistic transaction requires for one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum PessimisticAction {
    /// No check. Optimistic clients send this too.
    #[default]
    Skip,
    /// The own pessimistic lock must exist.
    PessimisticCheck,
    /// The same checks as in an optimistic prewrite.
    ConstraintCheck,
}

/// Reply to a successful prewrite. Both timestamps are zero in plain two-phase commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PrewriteReply {
    /// Least commit timestamp of an async commit.
    pub min_commit_ts: Timestamp,
    /// Commit timestamp of a transaction committed by 1PC.
    pub one_pc_commit_ts: Timestamp,
}

impl PrewriteReply {
    /// Returns the calculated timestamp; zero if the primary has to be committed.
    pub fn commit_ts(self) -> Timestamp {
        self.min_commit_ts.max(self.one_pc_commit_ts)
    }
}
