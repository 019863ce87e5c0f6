//! Outcome of a transaction whose commit has ended without deciding it.

use bytes::Bytes;
use futures_util::FutureExt;
use kiva_api::store::MutationOp;
use kiva_base::{Key, KeyError, Timestamp};

use super::Transaction;
use crate::committer::{into_retry_cause, is_write_conflict};
use crate::error::{CommitError, TxnReadError};
use crate::resolved_txns::TxnOutcome;
use crate::resolver::resolve_keys;
use crate::settle::{SettleError, settle};

impl Transaction {
    /// Decides a commit without an answer. Returns `unknown` if that fails.
    pub(super) async fn settle_own(&self, unknown: CommitError) -> Result<Timestamp, CommitError> {
        let keys = self.written_keys();
        let Some(first) = keys.first().cloned() else { return Err(unknown) };
        let outcome = self.decide(keys).await.map_err(|_| unknown)?;
        outcome.ok_or(CommitError::RolledBack(KeyError::TxnLockNotFound { key: Key(first) }))
    }

    /// Makes the failure of a resumed transaction final, unless another process has committed it.
    /// That very commit may be the lock or the change that this process has met.
    pub(super) async fn confirm_failure(
        &self,
        error: CommitError,
    ) -> Result<Timestamp, CommitError> {
        let keys = self.written_keys();
        if keys.is_empty() || is_write_conflict(&error, &keys) {
            return Err(error);
        }
        let decision = self.decide(keys);
        // The cluster has just failed to answer, and the caller should not wait for it twice.
        if let CommitError::GaveUp(_) | CommitError::Region(_) | CommitError::Scheduler(_) = error {
            self.snapshot.core().spawn_cleanup(decision.map(drop).boxed());
            return Err(error);
        }
        match decision.await {
            Ok(Some(commit_ts)) => Ok(commit_ts),
            // A key that cannot be settled cannot be written either.
            Ok(None) | Err(SettleError::Read(TxnReadError::Refused(_))) => Err(error),
            Err(SettleError::Read(TxnReadError::TooOld { as_of })) => {
                Err(CommitError::RolledBack(KeyError::TooOld { as_of }))
            }
            Err(SettleError::Erased) => {
                let last = into_retry_cause(error);
                Err(CommitError::Undetermined { start_ts: self.start_ts(), last })
            }
            Err(SettleError::Read(failure)) => {
                let last = into_retry_cause(CommitError::from_read(failure));
                Err(CommitError::Undetermined { start_ts: self.start_ts(), last })
            }
        }
    }

    /// Returns the keys that get a record by the commit, in wire form.
    fn written_keys(&self) -> Vec<Bytes> {
        let written = self.writes.iter().filter(|(_, it)| **it != MutationOp::CheckNotExists);
        let keys = written.map(|(key, _)| key).chain(self.atomics.keys());
        keys.map(|key| self.snapshot.core().txn.wire(key)).collect()
    }

    /// Settles the transaction by the first of its keys, and then resolves the locks of all.
    fn decide(
        &self,
        keys: Vec<Bytes>,
    ) -> impl Future<Output = Result<TxnOutcome, SettleError>> + use<> {
        let core = self.snapshot.core().clone();
        let start_ts = self.start_ts();
        let timeout = self.snapshot.timeout();
        async move {
            let outcome = settle(&core, start_ts, keys[0].clone(), timeout).await?;
            core.spawn_cleanup(resolve_keys(core.clone(), start_ts, outcome, keys));
            Ok(outcome)
        }
    }
}
