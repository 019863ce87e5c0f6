//! Lock resolver: finds the outcome of other transactions and resolves their locks.
//!
//! A lock cannot be ignored, because its transaction may commit below the timestamp of the reader
//! that meets it. It cannot be waited for indefinitely either, because its client may have crashed.
//! The primary key decides:
//!
//! ```text
//!  KeyIsLocked ──▶ check the primary ─┬─ committed ───▶ commit the lock
//!                                     ├─ rolled back ─▶ remove the lock
//!                                     └─ alive ───────▶ reader: push min_commit_ts, skip the lock
//!                                                       else: back off and check again
//! ```
//!
//! The check rolls back a transaction with an expired TTL, and from then on its client cannot
//! commit it; see "Percolator" (Peng and Dabek, OSDI 2010), section 2.2. If a transaction has fewer
//! than [`RESOLVE_LITE_MAX`] keys, its locks are resolved one by one, otherwise all locks in the
//! region by one request.
//!
//! A pessimistic lock holds no write. When its TTL has expired it is removed without a rollback
//! record, so a transaction that was only slow can still commit if no other one has written the
//! key.
//!
//! An async commit is not decided by the primary alone: the transaction is committed once all its
//! keys are locked, at the largest `min_commit_ts` of its locks. Until the TTL expires its client
//! is left to finish. After that all keys are checked, and a key without a lock is protected
//! against a late prewrite.
//!
//! A commit that holds locks cannot wait for every other one, or two would wait for each other. Of
//! each pair exactly one gives way:
//!
//! | rivals | gives way |
//! |---|---|
//! | both serializable, in two phases | the younger one |
//! | others | the older one, as in TiKV's clients: it would conflict once the other has committed |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{
    CheckSecondaries, CheckStatus, KvReply, KvRequest, ResolveLocks, Secondaries, StatusAction,
    TxnStatus,
};
use kiva_base::clock::BoxFuture;
use kiva_base::error::{LockInfo, LockKind};
use kiva_base::{KeyError, Moment, Timestamp};

use crate::backoff::BackoffKind;
use crate::error::RetryCause;
use crate::knobs::RESOLVE_LITE_MAX;
use crate::limits::{OPTIMISTIC_WAIT_MAX, RIVAL_WAIT_MAX};
use crate::multi_region::{MultiRegionCommand, ReplyError, send_to_regions, to_keys};
use crate::region_request::{
    ClientCore, ClientRequestError, RetryPolicy, RetryState, unexpected_reply,
};
use crate::resolved_txns::TxnOutcome;
use crate::rollback::RollbackKeys;

/// Status of a lock according to its primary.
enum LockStatus {
    Finished(TxnOutcome),
    /// Reader: the lock can be ignored.
    Bypassed,
    /// Transaction still running.
    Alive,
}

/// Commit that decides for each lock of a running transaction whether to wait or to give way.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Rivalry {
    start_ts: Timestamp,
    is_serializable: bool,
    /// Longest wait for a transaction that may be waiting for this one.
    wait_max: Duration,
    /// Time at which it began to wait.
    waits_since: Option<Moment>,
}

impl Rivalry {
    /// Returns the rivalry of a transaction whose locks readers cannot push.
    pub(crate) fn serializable(start_ts: Timestamp) -> Self {
        Self { start_ts, is_serializable: true, wait_max: RIVAL_WAIT_MAX, waits_since: None }
    }

    /// Returns that of another transaction with pessimistic locks.
    pub(crate) fn pessimistic(start_ts: Timestamp) -> Self {
        Self { start_ts, is_serializable: false, wait_max: RIVAL_WAIT_MAX, waits_since: None }
    }

    /// Returns that of an optimistic transaction that holds locks of one request while another one
    /// waits.
    pub(crate) fn optimistic(start_ts: Timestamp) -> Self {
        Self { wait_max: OPTIMISTIC_WAIT_MAX, ..Self::pessimistic(start_ts) }
    }

    /// Returns true if the commit waits for this lock although its owner has started later.
    pub(crate) fn outranks(self, lock: &LockInfo) -> bool {
        self.is_serializable && is_serializable(lock) && self.start_ts < lock.start_ts
    }

    fn gives_way_to(self, lock: &LockInfo) -> bool {
        let is_older = lock.start_ts < self.start_ts;
        if self.is_serializable && is_serializable(lock) { is_older } else { !is_older }
    }
}

/// Returns true for a lock that readers wait for. Some of TiKV's clients write such locks too.
fn is_serializable(lock: &LockInfo) -> bool {
    lock.min_commit_ts.is_zero() && !lock.use_async_commit && !is_pessimistic(lock)
}

/// Returns the lock of a running transaction to which a commit gives way.
fn stronger_rival<'l>(
    rivalry: &mut Rivalry,
    alive: &'l [LockInfo],
    now: Moment,
) -> Option<&'l LockInfo> {
    if alive.is_empty() {
        return None;
    }
    // Three rivals of mixed kinds can still form a cycle, and so can a wait for a pessimistic lock.
    // The deadlock detector aborts no prewrite and no read.
    let has_waited = now.since(*rivalry.waits_since.get_or_insert(now)) >= rivalry.wait_max;
    let may_deadlock = |lock: &LockInfo| rivalry.outranks(lock) || is_pessimistic(lock);
    let stronger =
        |lock: &&LockInfo| rivalry.gives_way_to(lock) || has_waited && may_deadlock(lock);
    alive.iter().find(stronger)
}

/// Resolves locks, or backs off if a transaction is still running.
///
/// `reads_at` is the timestamp of the reader that met the locks, zero for a writer. Afterwards the
/// caller repeats its request; [`RetryState::resolved_locks`] then names the transactions whose
/// locks the reader can ignore.
pub(crate) async fn resolve_or_wait(
    core: &Arc<ClientCore>,
    locks: Vec<LockInfo>,
    reads_at: Timestamp,
    retry: &mut RetryState,
) -> Result<(), ClientRequestError> {
    let ResolveResult { mut alive, last, .. } = resolve_locks(core, locks, reads_at, retry).await?;
    if let Some(rivalry) = &mut retry.rivalry
        && let Some(lock) = stronger_rival(rivalry, &alive, core.clock.now())
    {
        return Err(ClientRequestError::Key(KeyError::Locked(Box::new(lock.clone()))));
    }
    let (kind, lock) = match (alive.pop(), last) {
        (Some(lock), _) => (BackoffKind::Soon, lock),
        (None, Some(lock)) => (BackoffKind::Progress, lock),
        (None, None) => return Ok(()),
    };
    core.back_off(kind, RetryCause::Locked(Box::new(lock)), retry).await
}

/// Result of resolving some locks.
#[derive(Default)]
pub(crate) struct ResolveResult {
    /// Transactions that are still running, with a lock of each.
    pub(crate) alive: Vec<LockInfo>,
    /// Finished transactions, with a lock of each and their commit timestamps.
    pub(crate) finished: Vec<(LockInfo, Option<Timestamp>)>,
    /// Last lock that was checked.
    last: Option<LockInfo>,
}

/// Resolves the locks of finished transactions and returns those of running ones.
pub(crate) fn resolve_locks<'a>(
    core: &'a Arc<ClientCore>,
    locks: Vec<LockInfo>,
    reads_at: Timestamp,
    retry: &'a mut RetryState,
) -> BoxFuture<'a, Result<ResolveResult, ClientRequestError>> {
    // Boxed, because locks are rare and would enlarge the future of every read.
    Box::pin(async move {
        // A single lock is no progress: the waiter for a contended key may meet one after another.
        let is_long_job = locks.len() > 1;
        let mut by_txn: BTreeMap<(Timestamp, bool), Vec<LockInfo>> = BTreeMap::new();
        for lock in locks {
            by_txn.entry((lock.start_ts, is_pessimistic(&lock))).or_default().push(lock);
        }
        let mut result = ResolveResult::default();
        for ((start_ts, _), locks) in by_txn {
            let Some(lock) = locks.first().cloned() else {
                continue;
            };
            match check_lock(core, &lock, reads_at, retry).await? {
                LockStatus::Finished(outcome) => {
                    let resolved = resolve_txn(core, start_ts, outcome, locks, retry).await;
                    if is_resolved(start_ts, resolved)? {
                        result.finished.push((lock.clone(), outcome));
                        if is_long_job {
                            retry.backoff.renew(core.clock.now());
                        }
                    } else {
                        result.alive.push(lock.clone());
                    }
                }
                LockStatus::Bypassed => retry.resolved_locks.push(start_ts),
                LockStatus::Alive => result.alive.push(lock.clone()),
            }
            result.last = Some(lock);
        }
        Ok(result)
    })
}

/// Returns false if a key contradicts the outcome of its transaction, which is no error of the
/// caller: it has to look at the key again. A lock may have been committed since it was met, and
/// the primary's record collected, so that the transaction seems rolled back.
fn is_resolved(
    start_ts: Timestamp,
    resolved: Result<(), ClientRequestError>,
) -> Result<bool, ClientRequestError> {
    match resolved {
        Err(ClientRequestError::Key(error @ KeyError::CommitTsExpired { .. })) => {
            tracing::warn!(%start_ts, %error, "a lock refuses the commit of its transaction");
            Ok(false)
        }
        Err(ClientRequestError::Key(error)) => {
            tracing::debug!(%start_ts, %error, "a lock is not resolved");
            Ok(false)
        }
        resolved => resolved.map(|()| true),
    }
}

fn is_pessimistic(lock: &LockInfo) -> bool {
    lock.kind == LockKind::Pessimistic
}

/// Checks the primary of a lock's transaction.
async fn check_lock(
    core: &Arc<ClientCore>,
    lock: &LockInfo,
    reads_at: Timestamp,
    retry: &mut RetryState,
) -> Result<LockStatus, ClientRequestError> {
    if let Some(outcome) = core.resolved_txns.get(lock.start_ts) {
        return Ok(LockStatus::Finished(outcome));
    }
    let current_ts = core.timestamp(retry).await?;
    let command = CheckStatus {
        primary: lock.primary.clone(),
        lock_ts: lock.start_ts,
        caller_start_ts: reads_at,
        current_ts,
        // A secondary lock may exist before its primary. Until the TTL expires the primary may
        // still arrive; after that the check writes a rollback record, which refuses it.
        rollback_if_not_exist: has_expired(lock, current_ts),
        force_sync_commit: false,
        resolving_pessimistic_lock: is_pessimistic(lock),
        verify_is_primary: true,
    };
    let outcome = match check_status(core, &command, retry).await? {
        Ok(TxnStatus::Committed { commit_ts }) => Some(commit_ts),
        // Possibly only the locks have been removed. That is not final, so it is not cached.
        Ok(TxnStatus::RolledBack { .. }) if is_pessimistic(lock) => {
            return Ok(LockStatus::Finished(None));
        }
        Ok(TxnStatus::RolledBack { .. }) => None,
        Ok(TxnStatus::Alive { lock: primary, .. }) if primary.use_async_commit => {
            if !has_expired(&primary, current_ts) {
                return Ok(LockStatus::Alive);
            }
            match resolve_async_commit(core, &primary, command, retry).await? {
                Some(outcome) => outcome,
                None => return Ok(LockStatus::Alive),
            }
        }
        Ok(TxnStatus::Alive { action, .. }) => {
            let can_bypass = action == StatusAction::MinCommitTsPushed && !reads_at.is_zero();
            return Ok(if can_bypass { LockStatus::Bypassed } else { LockStatus::Alive });
        }
        // Left over from an attempt with another primary key.
        Err(KeyError::PrimaryMismatch(_)) if is_pessimistic(lock) => {
            return Ok(LockStatus::Finished(None));
        }
        // The primary may still arrive, or the lock has been resolved: check again.
        Err(KeyError::TxnNotFound { .. } | KeyError::PrimaryMismatch(_)) => {
            return Ok(LockStatus::Alive);
        }
        Err(error) => return Err(ClientRequestError::Key(error)),
    };
    core.resolved_txns.insert(lock.start_ts, outcome);
    Ok(LockStatus::Finished(outcome))
}

pub(crate) async fn check_status(
    core: &Arc<ClientCore>,
    check: &CheckStatus,
    retry: &mut RetryState,
) -> Result<Result<TxnStatus, KeyError>, ClientRequestError> {
    let primary = &check.primary.0;
    let command = &check.clone().into();
    match core.send_by_key(&core.txn, primary, command, RetryPolicy::Always, retry).await? {
        KvReply::CheckStatus(status) => Ok(status),
        _ => Err(unexpected_reply()),
    }
}

/// Resolves all keys of an async commit with an expired TTL. Returns `None` if the outcome is not
/// known yet. `command` is the check that has found the primary locked.
pub(crate) async fn resolve_async_commit(
    core: &Arc<ClientCore>,
    primary: &LockInfo,
    command: CheckStatus,
    retry: &mut RetryState,
) -> Result<Option<TxnOutcome>, ClientRequestError> {
    let start_ts = primary.start_ts;
    let secondaries: Vec<Bytes> = primary.secondaries.iter().map(|key| key.0.clone()).collect();
    let check = CheckSecondaryLocks { start_ts };
    let answers = send_to_regions(core, &check, secondaries.clone(), retry.clone());
    let mut outcome = Some(primary.min_commit_ts);
    for answer in answers.await.map_err(|failure| failure.error)? {
        match answer {
            Secondaries::Committed { commit_ts } => {
                outcome = Some(commit_ts);
                break;
            }
            Secondaries::RolledBack => {
                outcome = None;
                break;
            }
            Secondaries::Locked(locks) if locks.iter().all(|lock| lock.use_async_commit) => {
                outcome = outcome.max(locks.iter().map(|lock| lock.min_commit_ts).max());
            }
            // A key was prewritten without async commit, so the whole transaction uses two-phase
            // commit.
            Secondaries::Locked(_) => {
                let command = CheckStatus {
                    rollback_if_not_exist: true,
                    force_sync_commit: true,
                    resolving_pessimistic_lock: false,
                    ..command
                };
                return match check_status(core, &command, retry).await? {
                    Ok(TxnStatus::Committed { commit_ts }) => Ok(Some(Some(commit_ts))),
                    Ok(TxnStatus::RolledBack { .. }) => Ok(Some(None)),
                    Ok(TxnStatus::Alive { .. }) => Ok(None),
                    Err(error) => Err(ClientRequestError::Key(error)),
                };
            }
        }
    }
    let keys = std::iter::once(primary.primary.0.clone()).chain(secondaries).collect();
    let finish = ResolveKeys { start_ts, commit_ts: outcome, is_lite: true };
    let resolved = send_to_regions(core, &finish, keys, retry.clone()).await;
    let resolved = resolved.map(drop).map_err(|failure| failure.error);
    Ok(is_resolved(start_ts, resolved)?.then_some(outcome))
}

/// Checks the secondary locks of an async commit.
struct CheckSecondaryLocks {
    start_ts: Timestamp,
}

impl MultiRegionCommand for CheckSecondaryLocks {
    type Item = Bytes;
    type Answer = Secondaries;
    type Error = ClientRequestError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        KvRequest::CheckSecondaries(CheckSecondaries {
            start_ts: self.start_ts,
            keys: to_keys(keys),
        })
    }

    fn accept(&self, reply: KvReply) -> Result<Secondaries, ReplyError<ClientRequestError>> {
        match reply {
            KvReply::CheckSecondaries(Ok(found)) => Ok(found),
            KvReply::CheckSecondaries(Err(error)) => {
                Err(ReplyError::Failed(ClientRequestError::Key(error)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply())),
        }
    }
}

/// True if the transaction may be rolled back because the TTL of the lock has expired.
fn has_expired(lock: &LockInfo, now: Timestamp) -> bool {
    lock.ttl_ms == 0 || lock.start_ts.physical_ms().saturating_add(lock.ttl_ms) < now.physical_ms()
}

/// Commits or rolls back the locks of a finished transaction.
async fn resolve_txn(
    core: &Arc<ClientCore>,
    start_ts: Timestamp,
    outcome: TxnOutcome,
    locks: Vec<LockInfo>,
    retry: &mut RetryState,
) -> Result<(), ClientRequestError> {
    let is_pessimistic = locks.iter().all(is_pessimistic);
    let is_lite = locks.iter().all(|lock| !RESOLVE_LITE_MAX.is_reached(lock.txn_size));
    let command = ResolveKeys { start_ts, commit_ts: outcome, is_lite };
    let keys = locks.into_iter().map(|lock| lock.key.0).collect();
    let done = if is_pessimistic {
        send_to_regions(core, &RollbackKeys { start_ts, is_pessimistic }, keys, retry.clone()).await
    } else {
        send_to_regions(core, &command, keys, retry.clone()).await
    };
    done.map(|_| ()).map_err(|failure| failure.error)
}

/// Commits or rolls back the locks of a finished transaction on these keys. Failures are only
/// logged: whoever meets a lock resolves it.
pub(crate) fn resolve_keys(
    core: Arc<ClientCore>,
    start_ts: Timestamp,
    outcome: TxnOutcome,
    keys: Vec<Bytes>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // Named keys would get rollback records even without a lock, at which older rivals fail.
        let command = ResolveKeys { start_ts, commit_ts: outcome, is_lite: outcome.is_some() };
        let retry = core.retry_state(core.timeout);
        if let Err(failure) = send_to_regions(&core, &command, keys, retry).await {
            let error = failure.error;
            tracing::debug!(%start_ts, %error, "locks are left to later accesses");
        }
    })
}

/// Resolves the locks of one transaction.
struct ResolveKeys {
    start_ts: Timestamp,
    commit_ts: TxnOutcome,
    is_lite: bool,
}

impl MultiRegionCommand for ResolveKeys {
    type Item = Bytes;
    type Answer = ();
    type Error = ClientRequestError;

    fn command(&self, keys: &[Bytes]) -> KvRequest {
        let keys = if self.is_lite { to_keys(keys) } else { Vec::new() };
        ResolveLocks::for_txn(self.start_ts, self.commit_ts, keys).into()
    }

    fn accept(&self, reply: KvReply) -> Result<(), ReplyError<ClientRequestError>> {
        match reply {
            KvReply::ResolveLocks(Ok(())) => Ok(()),
            // Another client has resolved the lock, and the write record may be garbage-collected.
            // The caller reads the key again.
            KvReply::ResolveLocks(Err(KeyError::TxnLockNotFound { .. })) => Ok(()),
            KvReply::ResolveLocks(Err(error)) => {
                Err(ReplyError::Failed(ClientRequestError::Key(error)))
            }
            _ => Err(ReplyError::Failed(unexpected_reply())),
        }
    }
}
