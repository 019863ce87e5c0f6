//! Rules for locks and newer records that a read meets.
//!
//! A read at `version` returns the newest version committed at or below it. A lock may still be
//! committed below `version`, so it blocks the read, and the client must resolve it first. A lock
//! can be ignored in these cases:
//!
//! | lock | reason |
//! |---|---|
//! | started after `version` | commits later |
//! | kind Lock or Pessimistic | changes no value |
//! | `min_commit_ts > version` | commits later |
//! | in `resolved_locks` | the client has checked it: rolled back, or commits later |
//! | on the primary itself, read at `MAX` | the transaction is not committed before its primary |
//! | any lock, under read committed | uncommitted writes are not visible |
//!
//! The rule about the primary does not hold for async commits, which are committed while all their
//! locks exist.
//!
//! A blocking lock in `committed_locks` is read through, like a write record.

use std::collections::BTreeSet;

use bytes::Bytes;
use kiva_base::error::{ConflictReason, KeyError, LockKind};
use kiva_base::{EncodedKey, Key, Timestamp};

use crate::Pair;
use crate::flaw::{self, TxnFlaw};
use crate::limits::{PAIR_MEMORY, lock_size};
use crate::lock::Lock;
use crate::outcome::{KeyResult, TxnError};
use crate::reader::MvccReader;

/// Isolation level of a read, and the transactions whose state the client knows.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReadRules {
    /// Isolation level.
    pub isolation: Isolation,
    /// Transactions whose locks are ignored: rolled back, or known to commit later.
    pub resolved_locks: BTreeSet<Timestamp>,
    /// Committed transactions, whose locks are read through.
    pub committed_locks: BTreeSet<Timestamp>,
    /// Largest response in bytes of values, if limited.
    pub response_size_max: Option<usize>,
}

/// Isolation level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Isolation {
    /// Snapshot isolation: locks that may commit below the read timestamp block the read.
    #[default]
    Snapshot,
    /// Read committed: locks are ignored.
    ReadCommitted,
    /// Read committed with a check: fails if a newer write exists or may be committed.
    ReadCommittedCheckTs,
}

/// Effect of a lock on a read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum LockCheck {
    /// The lock is ignored, and the write records decide.
    Ignore,
    /// The value of the lock is committed and is returned.
    ReadThrough,
    /// The read fails with this error.
    Blocked(KeyError),
}

/// Size of a response so far.
#[derive(Clone, Copy, Default)]
pub(crate) struct ResponseSize {
    pairs: usize,
    bytes: usize,
}

impl ResponseSize {
    /// Adds a pair or a lock of `size` bytes. Fails above the limit, by bytes or by pairs.
    pub(crate) fn add(&mut self, size: usize, limit: Option<usize>) -> Result<(), TxnError> {
        self.pairs += 1;
        self.bytes += size;
        match limit {
            Some(limit) if self.bytes > limit || self.pairs > limit / PAIR_MEMORY => {
                Err(TxnError::ResponseTooLarge { limit })
            }
            _ => Ok(()),
        }
    }

    /// Adds a pair of a scan or a batch get.
    pub(crate) fn add_pair(&mut self, pair: &Pair, limit: Option<usize>) -> Result<(), TxnError> {
        let size = match pair {
            Pair::Value { key, value, .. } => key.as_bytes().len() + value.len(),
            Pair::Locked(lock) => lock_size(lock),
        };
        self.add(size, limit)
    }
}

impl ReadRules {
    pub(crate) fn check_lock(&self, key: &Key, lock: &Lock, version: Timestamp) -> LockCheck {
        let changes_a_value = matches!(lock.kind, LockKind::Put | LockKind::Delete);
        if !changes_a_value || self.resolved_locks.contains(&lock.start_ts) {
            return LockCheck::Ignore;
        }
        match self.isolation {
            Isolation::ReadCommitted => return LockCheck::Ignore,
            Isolation::ReadCommittedCheckTs => {
                return LockCheck::Blocked(newer_write_conflict(
                    version,
                    key,
                    lock.start_ts,
                    Timestamp::ZERO,
                ));
            }
            Isolation::Snapshot => {}
        }
        let commits_later = lock.start_ts > version || lock.min_commit_ts > version;
        let reads_own_primary =
            version == Timestamp::MAX && lock.primary == *key && lock.async_commit.is_none();
        if commits_later || reads_own_primary || flaw::has(TxnFlaw::ReadIgnoresLock) {
            LockCheck::Ignore
        } else if self.committed_locks.contains(&lock.start_ts) {
            LockCheck::ReadThrough
        } else {
            LockCheck::Blocked(KeyError::Locked(Box::new(lock.info(key))))
        }
    }

    /// Fails on a write record newer than `version`, if the isolation level requires that.
    pub(crate) fn check_newer_records(
        &self,
        reader: &MvccReader<'_>,
        key: &Key,
        encoded: &EncodedKey,
        version: Timestamp,
    ) -> Result<KeyResult<()>, TxnError> {
        if self.isolation != Isolation::ReadCommittedCheckTs {
            return Ok(Ok(()));
        }
        Ok(match reader.newest_record_for(encoded, version)? {
            Some((commit_ts, write)) if commit_ts > version => {
                Err(newer_write_conflict(version, key, write.start_ts, commit_ts))
            }
            _ => Ok(()),
        })
    }

    /// Reads one key at `version`. Returns the value with its commit timestamp, which is zero for a
    /// value read through a lock.
    pub(crate) fn read(
        &self,
        reader: &MvccReader<'_>,
        key: &Key,
        encoded: &EncodedKey,
        version: Timestamp,
    ) -> Result<KeyResult<Option<(Timestamp, Bytes)>>, TxnError> {
        if let Some(lock) = reader.lock(encoded)? {
            match self.check_lock(key, &lock, version) {
                LockCheck::Ignore => {}
                LockCheck::ReadThrough => {
                    let value = reader.value_of_lock(encoded, &lock)?;
                    return Ok(Ok(value.map(|value| (Timestamp::ZERO, value))));
                }
                LockCheck::Blocked(error) => return Ok(Err(error)),
            }
        }
        if let Err(error) = self.check_newer_records(reader, key, encoded, version)? {
            return Ok(Err(error));
        }
        Ok(Ok(match reader.newest_data(encoded, version)? {
            Some((commit_ts, write)) => {
                reader.value_of_write(encoded, &write)?.map(|value| (commit_ts, value))
            }
            None => None,
        }))
    }
}

fn newer_write_conflict(
    version: Timestamp,
    key: &Key,
    conflict_start_ts: Timestamp,
    conflict_commit_ts: Timestamp,
) -> KeyError {
    KeyError::Conflict {
        start_ts: version,
        conflict_start_ts,
        conflict_commit_ts,
        key: key.clone(),
        primary: Key::default(),
        reason: ConflictReason::RcCheckTs,
    }
}
