//! Region errors and key errors: regular responses of the protocol that a client acts on.
//!
//! Such an error is not a failure of the server. It tells the client where to retry
//! ([`RegionError`]) or which lock or record is in the way ([`KeyError`]). It always means that the
//! command **did not and will not take effect**: an unknown outcome is never reported this way.
//!
//! Keys in a [`RegionError`] are boundaries, in stored form; keys in a [`KeyError`] are user keys.

use bytes::Bytes;

use crate::id::{PeerId, RegionId, StoreId};
use crate::key::Key;
use crate::region::{Peer, Region};
use crate::timestamp::Timestamp;

/// Reason for not executing a request to a region. Each variant tells the client where to retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RegionError {
    /// The peer on this store is not the leader. `leader` is set only if it is certain: a wrong
    /// hint costs more than none.
    #[error("not the leader of region {region}")]
    NotLeader {
        /// The requested region.
        region: RegionId,
        /// The leader, if known for certain.
        leader: Option<Peer>,
    },
    /// The region is not on this store: it was moved, merged, destroyed, or never existed. The id
    /// is the requested number, which may be zero.
    #[error("region {region} is not on this store")]
    RegionNotFound {
        /// The requested region.
        region: u64,
    },
    /// The region is here, but its range does not include the key.
    #[error("a key of {} bytes is outside region {region}", key.len())]
    KeyNotInRegion {
        /// The key, in stored form.
        key: Bytes,
        /// The requested region.
        region: RegionId,
        /// The region's first key.
        start: Bytes,
        /// The exclusive end of the region; empty if unbounded.
        end: Bytes,
    },
    /// The region's range or peers have changed since the client cached them.
    #[error("the region epoch has changed: the region was split, merged or moved")]
    EpochNotMatch {
        /// Regions that now cover the range of the requested one, as far as this store knows.
        current: Vec<Region>,
    },
    /// The store is overloaded, or the deadline passed before execution.
    #[error("server is busy: {reason}")]
    ServerIsBusy {
        /// The reason as text. One client matches [`DEADLINE_EXCEEDED`].
        reason: String,
    },
    /// The proposal was dropped because the term changed, and will not be applied.
    #[error("the command is stale: the term has changed")]
    StaleCommand,
    /// The request was sent to the wrong store.
    #[error("request for store {requested} received by store {actual}")]
    StoreNotMatch {
        /// The requested store; may be zero.
        requested: u64,
        /// The store that responds.
        actual: StoreId,
    },
    /// The proposal exceeds the size limit.
    #[error(
        "an entry of {size} bytes for region {region} is above the limit of {limit}: send less"
    )]
    EntryTooLarge {
        /// The region of the proposal.
        region: RegionId,
        /// The size in bytes.
        size: u64,
        /// The limit in bytes.
        limit: u64,
    },
    /// The response exceeds the size limit.
    #[error("the response exceeds the limit of {limit} bytes: request fewer keys")]
    ResponseTooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The requested peer was replaced by another one on the same store.
    #[error("request for peer {requested} received by peer {actual}")]
    MismatchPeerId {
        /// The requested peer; may be zero.
        requested: u64,
        /// The peer on this store.
        actual: PeerId,
    },
    /// A stale read above the safe timestamp of this replica. The leader can serve it.
    #[error("peer {peer} of region {region} can serve stale reads up to {safe_ts} only")]
    DataIsNotReady {
        /// The requested region.
        region: RegionId,
        /// The peer that responds.
        peer: PeerId,
        /// The highest timestamp readable here.
        safe_ts: Timestamp,
    },
    /// The region is being merged into its neighbour, or the merge is being rolled back. Either
    /// takes a moment.
    #[error("region {region} is being merged with its neighbour")]
    Merging {
        /// The requested region.
        region: RegionId,
    },
    /// The region is prepared for a flashback, and serves only reads from before its start.
    #[error("region {region} is in flashback since {start_ts}: retry when that has finished")]
    FlashbackInProgress {
        /// The requested region.
        region: RegionId,
        /// Start timestamp of the flashback.
        start_ts: Timestamp,
    },
    /// The region was not prepared for this flashback, or has finished it.
    #[error("region {region} is not prepared for this flashback")]
    FlashbackNotPrepared {
        /// The requested region.
        region: RegionId,
    },
    /// The disk is full; reads and deletes still work.
    #[error("the disk of store {store} is full: {reason}")]
    DiskFull {
        /// The store.
        store: StoreId,
        /// The reason as text.
        reason: String,
    },
    /// Any other error, such as a store that is shutting down.
    #[error("{0}")]
    Other(String),
}

/// Reason text that clients match to detect a request whose deadline passed before execution.
pub const DEADLINE_EXCEEDED: &str = "deadline is exceeded";

/// Description of a lock, returned to a transaction that is blocked by it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockInfo {
    /// The primary key of the transaction.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// The locked key.
    pub key: Key,
    /// Time to live in milliseconds, counted from the physical part of `start_ts`. Other
    /// transactions may not roll the lock back earlier. Zero inside an error means "resolve now, do
    /// not wait".
    pub ttl_ms: u64,
    /// Number of keys of the transaction, as reported by its client.
    pub txn_size: u64,
    /// Kind of the lock.
    pub kind: LockKind,
    /// For pessimistic locks: the timestamp up to which conflicts were checked.
    pub for_update_ts: Timestamp,
    /// True for async commit: the transaction counts as committed once all its locks exist.
    pub use_async_commit: bool,
    /// Lower bound of the commit timestamp; zero if there is none.
    pub min_commit_ts: Timestamp,
    /// On the primary of an async commit: the secondary keys.
    pub secondaries: Vec<Key>,
    /// For a shared lock: the lock of each transaction, this one included.
    pub shared: Vec<LockInfo>,
    /// After a lock wait that timed out: milliseconds since the lock changed hands. Zero if
    /// unknown.
    pub ms_since_last_update: u64,
}

impl LockInfo {
    /// Describes a key that the transaction of `age` has reserved. It has no lock to resolve, so
    /// only clients that ask for it get this.
    pub fn of_reservation(key: Key, age: Timestamp) -> Self {
        Self {
            primary: Key::default(),
            start_ts: age,
            key,
            ttl_ms: u64::MAX,
            txn_size: 0,
            kind: LockKind::Pessimistic,
            for_update_ts: age,
            use_async_commit: false,
            min_commit_ts: Timestamp::ZERO,
            secondaries: Vec::new(),
            shared: Vec::new(),
            ms_since_last_update: 0,
        }
    }

    /// Returns true if it describes [a reservation](Self::of_reservation).
    pub fn is_reservation(&self) -> bool {
        self.primary.0.is_empty() && self.ttl_ms == u64::MAX
    }

    /// Start timestamps of the transactions that hold the lock.
    pub fn holders(&self) -> Vec<Timestamp> {
        match &self.shared[..] {
            [] => vec![self.start_ts],
            shared => shared.iter().map(|lock| lock.start_ts).collect(),
        }
    }
}

/// Kind of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LockKind {
    /// The transaction will write a value.
    Put,
    /// The transaction will delete the key.
    Delete,
    /// The key stays unchanged and is only protected against other writers.
    Lock,
    /// A pessimistic lock, taken before the transaction has decided about the write.
    Pessimistic,
}

/// Reason for rejecting a transactional command on a key. Keys are user keys.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// Another transaction's lock is in the way: resolve it and retry.
    #[error("key is locked by the transaction of {}", .0.start_ts)]
    Locked(Box<LockInfo>),
    /// Another transaction committed after this one started.
    #[error("write conflict: {reason:?} at {conflict_start_ts}, committed {conflict_commit_ts}")]
    Conflict {
        /// The rejected transaction.
        start_ts: Timestamp,
        /// The conflicting transaction.
        conflict_start_ts: Timestamp,
        /// Commit timestamp of the conflicting transaction.
        conflict_commit_ts: Timestamp,
        /// The key of the conflict.
        key: Key,
        /// Primary key of the rejected transaction.
        primary: Key,
        /// The rule that rejected the write.
        reason: ConflictReason,
    },
    /// An insert found an existing value.
    #[error("key already exists")]
    AlreadyExist {
        /// The key.
        key: Key,
    },
    /// The commit timestamp is below the lock's minimum, which a reader relies on. Fetch a new
    /// timestamp and retry.
    #[error("commit timestamp {attempted_commit_ts} is below {min_commit_ts}")]
    CommitTsExpired {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// The requested commit timestamp.
        attempted_commit_ts: Timestamp,
        /// The key of the lock with the higher minimum.
        key: Key,
        /// The lowest possible commit timestamp.
        min_commit_ts: Timestamp,
    },
    /// The primary has neither a lock nor a record of the transaction.
    #[error("transaction {start_ts} is not found")]
    TxnNotFound {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// The primary key.
        primary: Key,
    },
    /// The lock belongs to a transaction with another primary than requested.
    #[error("the lock names another primary")]
    PrimaryMismatch(Box<LockInfo>),
    /// A commit found neither its lock nor its record: the transaction was rolled back, or the key
    /// was never prewritten.
    #[error("transaction lock not found, retry the transaction")]
    TxnLockNotFound {
        /// The key.
        key: Key,
    },
    /// A prewrite relies on a pessimistic lock that is gone, so other transactions may have written
    /// since.
    #[error("pessimistic lock of {start_ts} not found: restart the transaction")]
    PessimisticLockLost {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// The key.
        key: Key,
    },
    /// Versions that the transaction reads may already be garbage collected.
    #[error(
        "versions as of {as_of} may be garbage-collected: restart the transaction, or keep old \
         versions for longer (gc-life-ms)"
    )]
    TooOld {
        /// The start or read timestamp.
        as_of: Timestamp,
    },
    /// The state of the key contradicts the client's assertion.
    #[error("assertion {assertion:?} failed")]
    AssertionFailed {
        /// Start timestamp of the transaction.
        start_ts: Timestamp,
        /// The key.
        key: Key,
        /// The failed assertion.
        assertion: Assertion,
        /// Start timestamp of the existing version; zero if there is none.
        existing_start_ts: Timestamp,
        /// Commit timestamp of the existing version.
        existing_commit_ts: Timestamp,
    },
    /// Waiting for this lock would be a deadlock.
    #[error("deadlock: the transaction of {} waits for this one", .0.lock_ts)]
    Deadlock(Box<Deadlock>),
    /// The transaction must be aborted, for the given reason.
    #[error("{0}")]
    Abort(String),
}

/// A deadlock: a cycle of transactions, each waiting for the next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deadlock {
    /// Start timestamp of the transaction that holds the requested lock.
    pub lock_ts: Timestamp,
    /// The key of the requested lock.
    pub lock_key: Key,
    /// The key held by the rejected transaction that another one waits for.
    pub deadlock_key: Key,
    /// The waits of the cycle, from the holder of the requested lock to the rejected transaction.
    pub chain: Vec<WaitFor>,
}

impl Deadlock {
    /// Describes a deadlock to the last transaction of its cycle.
    ///
    /// # Panics
    /// When there are fewer than two waits: no transaction waits for itself.
    pub fn of(chain: Vec<WaitFor>) -> Self {
        let [.., before, own] = &chain[..] else { panic!("a cycle of {} waits", chain.len()) };
        let lock_ts = own.holder;
        let lock_key = own.key.clone();
        let deadlock_key = before.key.clone();
        Self { lock_ts, lock_key, deadlock_key, chain }
    }
}

/// A transaction that waits for a lock of another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitFor {
    /// The waiting transaction.
    pub txn: Timestamp,
    /// The holder of the lock.
    pub holder: Timestamp,
    /// The locked key.
    pub key: Key,
    /// The resource group tag of the waiting statement, set by its client.
    pub tag: Bytes,
}

/// The rule that rejected a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ConflictReason {
    /// An optimistic prewrite found a newer record.
    Optimistic,
    /// A pessimistic lock request found a newer record.
    PessimisticRetry,
    /// The transaction itself was rolled back.
    SelfRolledBack,
    /// A read at isolation level RcCheckTS found a newer record.
    RcCheckTs,
    /// A postponed uniqueness check found a newer record.
    LazyUniquenessCheck,
}

/// A client's assertion about a key that it writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Assertion {
    /// No assertion.
    #[default]
    None,
    /// The key has a value.
    Exist,
    /// The key has no value.
    NotExist,
}
