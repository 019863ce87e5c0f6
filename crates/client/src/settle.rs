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
//!
//! "Rolled back" rests on what these keys lack. So it is not said if something may have removed a
//! lock or a record from one of them: garbage collection, or a change in the range journal.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::flaw::{self, TxnFlaw};
use kiva_api::store::{CheckStatus, RangeChange, TxnStatus};
use kiva_base::{Key, KeyError, Timestamp};

use crate::Client;
use crate::backoff::BackoffKind;
use crate::error::{RetryCause, TxnReadError};
use crate::region_request::{ClientCore, ClientRequestError, RetryState};
use crate::resolved_txns::TxnOutcome;
use crate::resolver::{check_status, resolve_async_commit, resolve_keys};

/// Reason why a transaction was not settled.
pub(crate) enum SettleError {
    /// A change in the range journal may have removed its records.
    Erased,
    Read(TxnReadError),
}

impl<E: Into<TxnReadError>> From<E> for SettleError {
    fn from(error: E) -> Self {
        Self::Read(error.into())
    }
}

impl Client {
    /// Decides a transaction with an unknown outcome. Returns its commit timestamp, or `None` if it
    /// is not committed and now never will be.
    ///
    /// `key` must be one that the transaction writes; for any other the answer is wrongly `None`. A
    /// transaction that is still running is rolled back. Fails with [`TxnReadError::TooOld`] if
    /// the outcome is no longer known, because its records may have been removed: by garbage
    /// collection, or by a range deletion, an import, a flashback or a salvage of these keys.
    pub async fn settle(
        &self,
        start_ts: Timestamp,
        key: impl Into<Key>,
    ) -> Result<Option<Timestamp>, TxnReadError> {
        let core = &self.core;
        let key = core.txn.wire(&key.into());
        let outcome = match settle(core, start_ts, key.clone(), core.timeout).await {
            Ok(outcome) => outcome,
            Err(SettleError::Erased) => return Err(TxnReadError::TooOld { as_of: start_ts }),
            Err(SettleError::Read(error)) => return Err(error),
        };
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
) -> Result<TxnOutcome, SettleError> {
    let mut retry = core.retry_state(timeout);
    let mut consulted = vec![Key(key)];
    if let Some(commit_ts) = decide(core, start_ts, &mut consulted, &mut retry).await? {
        // As for any commit, the transactions that begin after this answer must see it.
        core.wait_until_past(commit_ts).await?;
        return Ok(Some(commit_ts));
    }
    // Asked afterwards, so they cover every record that was missing then.
    let journal = core.call_scheduler(&mut retry, |it| it.range_changes(start_ts)).await?;
    let (safe_point, changes) = match journal {
        Some(journal) => (journal.safe_point, journal.changes),
        None => (core.call_scheduler(&mut retry, |it| it.safe_point()).await?, Vec::new()),
    };
    // Of any kind: an entry may stand for several, and then has the least of their timestamps.
    let may_have_erased =
        |change: &RangeChange| consulted.iter().any(|key| change.range.contains(key.as_bytes()));
    if safe_point >= start_ts {
        Err(TxnReadError::TooOld { as_of: start_ts })?
    } else if changes.iter().any(may_have_erased) && !flaw::has(TxnFlaw::SettleIgnoresJournal) {
        Err(SettleError::Erased)
    } else {
        Ok(None)
    }
}

/// Decides a transaction by the key in `consulted`, and adds the others that it looks at.
async fn decide(
    core: &Arc<ClientCore>,
    start_ts: Timestamp,
    consulted: &mut Vec<Key>,
    retry: &mut RetryState,
) -> Result<TxnOutcome, ClientRequestError> {
    let mut check = CheckStatus {
        primary: consulted[0].clone(),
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
                consulted.extend(lock.secondaries.iter().cloned());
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
                consulted.push(lock.primary.clone());
                (BackoffKind::Hint, lock)
            }
            Err(error) => return Err(ClientRequestError::Key(error)),
        };
        core.back_off(kind, RetryCause::Locked(lock), retry).await?;
    }
}
