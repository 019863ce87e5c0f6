//! Prewrite requests, and the errors in their replies.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{CommitMode, KvReply, KvRequest, Prewrite};
use kiva_base::clock::BoxFuture;
use kiva_base::error::{ConflictReason, LockInfo};
use kiva_base::{Key, KeyError, Timestamp};

use super::cleanup::{Began, lock_ttl_ms};
use super::retry_cause;
use crate::error::CommitError;
use crate::limits::{LARGE_LOCK_TTL, LOCK_TTL};
use crate::multi_region::{MultiRegionCommand, ReplyError};
use crate::own_writes::{PendingWrite, prewrite_of};
use crate::region_request::{ClientCore, ClientRequestError, RetryState, unexpected_reply};
use crate::resolver::{Rivalry, resolve_or_wait};

/// Locks keys and stores their new values with the locks.
pub(crate) struct Prewriter<'c> {
    pub(crate) core: &'c ClientCore,
    pub(crate) primary: Bytes,
    pub(crate) start_ts: Timestamp,
    pub(crate) began: Began,
    pub(crate) for_update_ts: Timestamp,
    pub(crate) txn_size: u64,
    pub(crate) mode: CommitMode,
    /// Rule for the locks of running transactions.
    pub(crate) rivalry: Option<Rivalry>,
    /// Lower bound of the commit timestamp.
    pub(crate) min_commit_ts: Timestamp,
}

impl Prewriter<'_> {
    fn lock_ttl(&self) -> Duration {
        match self.mode {
            CommitMode::Large { .. } => LARGE_LOCK_TTL,
            CommitMode::TwoPhases | CommitMode::Async { .. } | CommitMode::OnePhase => LOCK_TTL,
        }
    }

    /// True if this prewrite alone can commit the transaction, by async commit or 1PC.
    pub(super) fn may_commit(&self) -> bool {
        match self.mode {
            CommitMode::OnePhase | CommitMode::Async { .. } => true,
            CommitMode::TwoPhases | CommitMode::Large { .. } => false,
        }
    }

    /// True if a lock dooms this transaction. The owner of the lock started later, so it commits
    /// later: a write conflict for an optimistic transaction. Waiting would be useless, and a
    /// deadlock if the owner waits for one of our locks. The exception is an owner that gives way.
    fn conflicts_with(&self, lock: &LockInfo) -> bool {
        let outranks = self.rivalry.is_some_and(|rivalry| rivalry.outranks(lock));
        self.for_update_ts.is_zero() && lock.start_ts > self.start_ts && !outranks
    }

    /// Error for a reply to another command, which says nothing about this one.
    fn unexpected_reply(&self) -> CommitError {
        if self.may_commit() {
            let last = retry_cause(&unexpected_reply());
            CommitError::Undetermined { start_ts: self.start_ts, last }
        } else {
            unexpected_reply().into()
        }
    }
}

/// Converts the refusal of a prewrite or of a one-phase commit.
pub(super) fn commit_error(core: &ClientCore, error: KeyError) -> CommitError {
    match error {
        KeyError::Conflict { reason: ConflictReason::SelfRolledBack, .. }
        | KeyError::PessimisticLockLost { .. }
        | KeyError::TooOld { .. }
        | KeyError::TxnLockNotFound { .. } => CommitError::RolledBack(error),
        KeyError::Conflict { .. } => CommitError::Conflict(error),
        KeyError::AlreadyExist { key } => match core.txn.user(key.0) {
            Ok(key) => CommitError::AlreadyExists(key),
            Err(error) => CommitError::Malformed(error),
        },
        error => CommitError::Refused(error),
    }
}

impl MultiRegionCommand for Prewriter<'_> {
    type Item = PendingWrite;
    /// Calculated commit timestamp; zero if the primary has to be committed.
    type Answer = Timestamp;
    type Error = CommitError;

    fn command(&self, mutations: &[PendingWrite]) -> KvRequest {
        let has_primary = mutations.iter().any(|mutation| mutation.key == self.primary);
        KvRequest::Prewrite(Prewrite {
            primary: Key(self.primary.clone()),
            start_ts: self.start_ts,
            lock_ttl_ms: lock_ttl_ms(self.core, self.began, self.lock_ttl()),
            txn_size: self.txn_size,
            min_commit_ts: self.min_commit_ts,
            mode: match &self.mode {
                // The region has split since the mode was chosen.
                CommitMode::OnePhase if mutations.len() as u64 != self.txn_size => {
                    CommitMode::TwoPhases
                }
                CommitMode::Async { .. } if !has_primary => {
                    CommitMode::Async { secondaries: Vec::new() }
                }
                mode => mode.clone(),
            },
            ..prewrite_of(mutations, self.for_update_ts)
        })
    }

    fn accept(&self, reply: KvReply) -> Result<Timestamp, ReplyError<CommitError>> {
        let errors = match reply {
            KvReply::Prewrite(Ok(reply)) => return Ok(reply.commit_ts()),
            KvReply::Prewrite(Err(errors)) => errors,
            _ => return Err(ReplyError::Failed(self.unexpected_reply())),
        };
        let mut locks: Vec<LockInfo> = Vec::new();
        for error in errors {
            match error {
                KeyError::Locked(lock) if self.conflicts_with(&lock) => {
                    return Err(ReplyError::Failed(CommitError::Conflict(KeyError::Conflict {
                        start_ts: self.start_ts,
                        conflict_start_ts: lock.start_ts,
                        conflict_commit_ts: Timestamp::ZERO,
                        key: lock.key,
                        primary: self.primary.clone().into(),
                        reason: ConflictReason::Optimistic,
                    })));
                }
                KeyError::Locked(lock) => locks.push(*lock),
                error => return Err(ReplyError::Failed(commit_error(self.core, error))),
            }
        }
        Err(ReplyError::Locked(locks))
    }

    fn resolve<'a>(
        &self,
        core: &'a Arc<ClientCore>,
        locks: Vec<LockInfo>,
        retry: &'a mut RetryState,
    ) -> BoxFuture<'a, Result<(), ClientRequestError>> {
        Box::pin(resolve_or_wait(core, locks, Timestamp::ZERO, retry))
    }
}
