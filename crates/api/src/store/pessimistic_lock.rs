//! Locks of pessimistic transactions, taken before their writes are known.

use bytes::Bytes;
use kiva_base::error::Assertion;
use kiva_base::{Key, Timestamp};

/// Request to lock several keys, all or none. The reply has a [`LockedKey`] for each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PessimisticLock {
    /// Keys to lock, with an assertion on each.
    pub keys: Vec<(Key, Assertion)>,
    /// Primary key of the transaction.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Time to live in milliseconds, counted from the physical part of `start_ts`.
    pub ttl_ms: u64,
    /// Timestamp up to which the transaction has seen committed writes.
    pub for_update_ts: Timestamp,
    /// Least commit timestamp; zero if none is guaranteed.
    pub min_commit_ts: Timestamp,
    /// Returns the values of the keys.
    pub returns_values: bool,
    /// Returns whether the keys have values.
    pub checks_existence: bool,
    /// Does not lock keys without a value. Requires `returns_values`.
    pub locks_only_existing: bool,
    /// Locks the key despite a write after `for_update_ts`. Allowed for a single key.
    pub is_forced: bool,
    /// Allows other transactions to share the lock.
    pub is_shared: bool,
    /// Resource group tag of the statement, shown in reports of lock waits and deadlocks.
    pub tag: Bytes,
}

impl PessimisticLock {
    /// End of the reason why a transaction that is prewritten or decided gets no lock. The protocol
    /// has no type for this error.
    pub const TXN_ENDED: &str = "it cannot lock more keys";

    /// Wait timeout of a client that also knows the refusal for [a
    /// reservation](kiva_base::LockInfo::of_reservation). To other stores it is one more negative
    /// number, which means no wait.
    pub const FAIL_AT_ONCE: i64 = i64::MIN;

    /// Returns the wait timeout with which Kiva's client sends the request.
    pub fn wait_timeout(&self) -> i64 {
        if self.is_forced { 0 } else { Self::FAIL_AT_ONCE }
    }

    /// Creates a request that locks keys and returns their values.
    ///
    /// A single key is locked at its latest version, after waiting for other locks. Several keys
    /// are locked only if none is locked and none was written after `for_update_ts`.
    pub fn for_update(keys: Vec<Key>, for_update_ts: Timestamp) -> Self {
        Self {
            is_forced: keys.len() == 1,
            keys: keys.into_iter().map(|key| (key, Assertion::None)).collect(),
            for_update_ts,
            min_commit_ts: for_update_ts.next(),
            returns_values: true,
            ..Self::default()
        }
    }
}

/// Result for one locked key.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LockedKey {
    /// Value of the key, if requested.
    pub value: Option<Bytes>,
    /// True if the key has a value, if requested.
    pub exists: bool,
    /// Commit timestamp of the newer write that a forced lock ignored; zero if there is none.
    pub conflict_ts: Timestamp,
}

/// Request to remove pessimistic locks, for example when a statement failed and the transaction
/// continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PessimisticRollback {
    /// Keys to unlock.
    pub keys: Vec<Key>,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Largest `for_update_ts` of the locks to remove.
    pub for_update_ts: Timestamp,
}
