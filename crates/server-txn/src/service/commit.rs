//! Commits of transactions that have run at the caller.

use std::sync::Arc;

use kiva_base::Timestamp;
use kiva_client::{Client, IsolationLevel, Priority};
use kiva_proto::kivatxnpb::{CommitRequest, CommitResponse};
use kiva_server_rpc::grpc::FIELD_MEMORY;
use kiva_server_rpc::runtime::spawn;
use prost::Message;
use tokio::sync::oneshot;

use super::TxnService;
use crate::admission::{CallOrigin, ServerLimits};
use crate::error::TxnError;
use crate::wire::{self, ValidCommit};
use crate::{rights, token};

/// Attempt of a transaction. Its drop ends the reservation of its token, so that no error leaves
/// other writers waiting.
struct CommitAttempt {
    client: Client,
    limits: Arc<ServerLimits>,
    /// Claim of the token; `None` in a first attempt.
    earlier: Option<Priority>,
    /// False if the caller has no right to it, or needs it for its next attempt.
    ends_reservation: bool,
}

impl TxnService {
    pub(crate) async fn commit(
        &self,
        origin: CallOrigin,
        request: CommitRequest,
    ) -> Result<CommitResponse, TxnError> {
        let earlier = wire::priority(&request.retry)?;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let caller = origin.caller.as_ref();
        let attempt = CommitAttempt {
            client: keyspace.client.clone(),
            limits: self.limits.clone(),
            ends_reservation: earlier.iter().any(|it| rights::may_reserve(caller, &keyspace, it)),
            earlier,
        };
        let start_ts = request.start_ts;
        let size = memory_of(&request);
        let commit = ValidCommit::decode(request)?;
        if commit.writes.is_empty() {
            // Reads of one snapshot are serializable as they are.
            return Ok(CommitResponse { start_ts, commit_ts: 0 });
        }
        rights::check(caller, &keyspace, "Txn.Commit", |rights| rights.commit(&commit))?;
        let memory = self.until_shutdown(self.limits.commits.admit(&origin, size)).await?;
        if self.shutdown.is_requested() {
            return Err(TxnError::stopping());
        }
        // A caller that disconnects drops this future, and a dropped commit would leave its locks.
        // The task is not supervised: as in any handler, a panic ends only the request.
        let (sender, outcome) = oneshot::channel();
        spawn(async move {
            let _memory = memory;
            let _ = sender.send(attempt.run(commit).await);
        });
        let lost = |_| TxnError::Unknown("the commit was interrupted: ask `settle`".into());
        let commit_ts = outcome.await.map_err(lost)??;
        Ok(CommitResponse { start_ts, commit_ts: commit_ts.unwrap_or_default().0 })
    }
}

impl CommitAttempt {
    async fn run(mut self, commit: ValidCommit) -> Result<Option<Timestamp>, TxnError> {
        let Some(start_ts) = commit.start_ts else {
            let written = self.client.write(|txn| commit.replay(txn)).await;
            return written.map_err(|error| TxnError::of_commit(error, || None));
        };
        let isolation = if commit.has_reads() {
            IsolationLevel::Serializable
        } else {
            IsolationLevel::Snapshot
        };
        // First, so that a repeated commit never learns "not committed" from a later step.
        self.limits.admit_once(start_ts)?;
        let mut txn = self.client.resume(start_ts, isolation).await?;
        commit.replay(&mut txn);
        drop(commit);
        let next = txn.priority(self.earlier.as_ref());
        let outcome = txn.commit_settled().await;
        let outcome = outcome.map_err(|it| TxnError::of_commit(it, || Some(token::encode(next))));
        self.ends_reservation &= !matches!(outcome, Err(TxnError::Conflict { .. }));
        outcome
    }
}

impl Drop for CommitAttempt {
    fn drop(&mut self) {
        if let Some(priority) = self.earlier.as_ref().filter(|_| self.ends_reservation) {
            self.client.release(priority);
        }
    }
}

fn memory_of(request: &CommitRequest) -> usize {
    let CommitRequest { mutations, read_keys, read_ranges, scanned, .. } = request;
    let fields = mutations.len() + read_keys.len() + read_ranges.len() + scanned.len();
    // Each is in the request, in the transaction, and in a message to a store.
    request.encoded_len() + 3 * fields * FIELD_MEMORY
}
