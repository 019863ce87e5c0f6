//! Decides the outcome of a commit whose answer was lost.
//!
//! This is the [resolver's](crate::resolver) status check, without the wait for the TTL. Any key of
//! the transaction serves:
//!
//! | the key has | outcome |
//! |---|---|
//! | its commit record, or its rollback record | known |
//! | its lock | that of the primary, which is rolled back unless an async commit is complete |
//! | nothing of it | rolled back: the key gets a record that refuses a late request |

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{CheckStatus, TxnStatus};
use kiva_base::{Key, KeyError, Timestamp};

use crate::Client;
use crate::backoff::BackoffKind;
use crate::error::{RetryCause, TxnReadError};
use crate::region_request::{ClientCore, ClientRequestError, RetryState};
use crate::resolved_txns::TxnOutcome;
use crate::resolver::{check_status, resolve_async_commit, resolve_keys};

impl Client {
    /// Decides a transaction with an unknown outcome. Returns its commit timestamp, or `None` if it
    /// is not committed and now never will be.
    ///
    /// `key` must be one that the transaction writes; for any other the answer is wrongly `None`. A
    /// transaction that is still running is rolled back. Fails with [`TxnReadError::TooOld`] once
    /// garbage collection may have removed its records.
    pub async fn settle(
        &self,
        start_ts: Timestamp,
        key: impl Into<Key>,
    ) -> Result<Option<Timestamp>, TxnReadError> {
        let core = &self.core;
        let key = core.txn.wire(&key.into());
        let outcome = settle(core, start_ts, key.clone(), core.timeout).await?;
        core.spawn_cleanup(resolve_keys(core.clone(), start_ts, outcome, vec![key]));
        Ok(outcome)
    }
}

/// Decides a transaction by one of its keys, in wire form.
pub(crate) async fn settle(
    core: &Arc<ClientCore>,
    start_ts: Timestamp,
    key: Bytes,
    timeout: Duration,
) -> Result<TxnOutcome, TxnReadError> {
    let mut retry = core.retry_state(timeout);
    if let Some(commit_ts) = decide(core, start_ts, Key(key), &mut retry).await? {
        // As for any commit, the transactions that begin after this answer must see it.
        core.wait_until_past(commit_ts).await?;
        return Ok(Some(commit_ts));
    }
    // Asked afterwards, so it covers every record that was missing then.
    let safe_point = core.call_scheduler(&mut retry, |scheduler| scheduler.safe_point()).await?;
    if safe_point >= start_ts { Err(TxnReadError::TooOld { as_of: start_ts }) } else { Ok(None) }
}

async fn decide(
    core: &Arc<ClientCore>,
    start_ts: Timestamp,
    key: Key,
    retry: &mut RetryState,
) -> Result<TxnOutcome, ClientRequestError> {
    let mut check = CheckStatus {
        primary: key,
        lock_ts: start_ts,
        caller_start_ts: Timestamp::ZERO,
        // Every lock has expired by then.
        current_ts: Timestamp::MAX,
        rollback_if_not_exist: true,
        force_sync_commit: false,
        resolving_pessimistic_lock: false,
        verify_is_primary: true,
    };
    loop {
        let (kind, lock) = match check_status(core, &check, retry).await? {
            Ok(TxnStatus::Committed { commit_ts }) => return Ok(Some(commit_ts)),
            Ok(TxnStatus::RolledBack { .. }) => return Ok(None),
            Ok(TxnStatus::Alive { lock, .. }) => {
                if lock.use_async_commit
                    && let Some(outcome) =
                        resolve_async_commit(core, &lock, check.clone(), retry).await?
                {
                    return Ok(outcome);
                }
                (BackoffKind::Soon, lock)
            }
            Err(KeyError::PrimaryMismatch(lock)) => {
                check.primary = lock.primary.clone();
                (BackoffKind::Hint, lock)
            }
            Err(error) => return Err(ClientRequestError::Key(error)),
        };
        core.back_off(kind, RetryCause::Locked(lock), retry).await?;
    }
}
