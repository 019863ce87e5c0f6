//! Commits with atomic operations: by one request, or with values that are set between the phases.

use kiva_api::store::{AtomicCommit, AtomicOp, ExtensionReply, ExtensionRequest, StampLocks};
use kiva_base::{Key, KeyError, Timestamp};

use super::prewrite::commit_error;
use super::{Committed, Committer, into_retry_cause, proves_not_committed};
use crate::error::CommitError;
use crate::multi_region::{group_by_region, to_keys};
use crate::own_writes::{PendingWrite, prewrite_of};
use crate::region_request::{RetryPolicy, RetryState, unexpected_reply};
use crate::resolver::resolve_or_wait;
use crate::rpc::CallError;

impl Committer<'_> {
    /// Commits by one request, whose store evaluates the operations. Their keys are in wire form.
    /// Returns `None` if nothing was written, and the transaction has to lock the keys instead.
    pub(crate) async fn commit_atomic(
        &self,
        mutations: Vec<PendingWrite>,
        operations: Vec<(Key, AtomicOp)>,
    ) -> Result<Option<Committed>, CommitError> {
        let mut retry = self.core.retry_state(self.timeout);
        let error = match self.send_atomic(mutations, operations, &mut retry).await {
            Ok(Some(commit_ts)) => {
                return self
                    .commit_wait(Committed { commit_ts, secondaries: None })
                    .await
                    .map(Some);
            }
            Ok(None) if !retry.is_lost => return Ok(None),
            // The request without an answer may yet be executed, beside a commit with locks.
            Ok(None) => {
                let reason = "the commit cannot be repeated as one request";
                CommitError::Refused(KeyError::Abort(reason.into()))
            }
            Err(error) => error,
        };
        if retry.is_lost && !proves_not_committed(&error) {
            let last = into_retry_cause(error);
            return Err(CommitError::Undetermined { start_ts: self.start_ts, last });
        }
        Err(error)
    }

    async fn send_atomic(
        &self,
        mutations: Vec<PendingWrite>,
        operations: Vec<(Key, AtomicOp)>,
        retry: &mut RetryState,
    ) -> Result<Option<Timestamp>, CommitError> {
        let core = &self.core;
        let operands = operations.iter().map(|(key, _)| (key.0.clone(), Default::default()));
        let values = mutations.iter().map(|write| (write.key.clone(), value_of(write)));
        let items = Vec::from_iter(operands.chain(values));
        let mut request = None;
        loop {
            let batches = group_by_region(core, &core.txn, items.clone(), retry).await?;
            let [batch] = &batches[..] else { return Ok(None) };
            let request = match &mut request {
                Some(request) => request,
                none => none.insert(ExtensionRequest::AtomicCommit(AtomicCommit {
                    start_ts: self.start_ts,
                    min_commit_ts: self.min_commit_ts(retry).await?,
                    mutations: prewrite_of(&mutations, Timestamp::ZERO).mutations,
                    operations: operations.clone(),
                })),
            };
            let reply = match core.call_extension(&batch.route, request, retry).await {
                Ok(ExtensionReply::AtomicCommit(reply)) => reply,
                Ok(_) => {
                    retry.is_lost = true;
                    return Err(unexpected_reply().into());
                }
                Err(CallError::Unserved(_)) => return Ok(None),
                Err(error) => {
                    core.handle_error(&batch.route, error, RetryPolicy::Always, retry).await?;
                    continue;
                }
            };
            match reply {
                Ok(commit_ts) => return Ok(Some(commit_ts).filter(|ts| !ts.is_zero())),
                // The store has waited for it. A lock request is sure to get its turn.
                Err(KeyError::Locked(_)) if !retry.is_lost => return Ok(None),
                Err(KeyError::Locked(lock)) => {
                    resolve_or_wait(core, vec![*lock], Timestamp::ZERO, retry).await?;
                }
                Err(error) => return Err(commit_error(core, error)),
            }
        }
    }

    /// Sets the values that hold the commit timestamp. All keys are prewritten.
    pub(super) async fn stamp_locks(&self, commit_ts: Timestamp) -> Result<(), CommitError> {
        let core = &self.core;
        let mut retry = core.retry_state(self.timeout);
        let mut remaining = self.stamped.clone();
        while !remaining.is_empty() {
            let keys = std::mem::take(&mut remaining);
            for batch in group_by_region(core, &core.txn, keys, &mut retry).await? {
                let keys = to_keys(&batch.items);
                let request = StampLocks { start_ts: self.start_ts, commit_ts, keys };
                let request = ExtensionRequest::StampLocks(request);
                match core.call_extension(&batch.route, &request, &mut retry).await {
                    Ok(ExtensionReply::StampLocks(Ok(()))) => retry.backoff.renew(core.clock.now()),
                    Ok(ExtensionReply::StampLocks(Err(error))) => {
                        return Err(commit_error(core, error));
                    }
                    Ok(_) => return Err(unexpected_reply().into()),
                    Err(error) => {
                        let policy = RetryPolicy::Always;
                        core.handle_error(&batch.route, error, policy, &mut retry).await?;
                        remaining.extend(batch.items);
                    }
                }
            }
        }
        Ok(())
    }
}

/// Returns the value of a write, which counts for the size of its request.
fn value_of(write: &PendingWrite) -> bytes::Bytes {
    crate::own_writes::visible_value(&write.change).flatten().cloned().unwrap_or_default()
}
