//! Commits of transactions that have run at the caller.

use kiva_proto::kivatxnpb::{CommitRequest, CommitResponse};
use kiva_server_rpc::grpc::FIELD_MEMORY;
use kiva_server_rpc::runtime::spawn;
use kiva_txn_service::{CommitAttempt, TxnError};
use prost::Message;
use tokio::sync::oneshot;

use super::TxnService;
use crate::admission::CallOrigin;
use crate::{rights, wire};

impl TxnService {
    pub(crate) async fn commit(
        &self,
        origin: CallOrigin,
        request: CommitRequest,
    ) -> Result<CommitResponse, TxnError> {
        let earlier = wire::priority(&request.retry)?;
        let keyspace = self.keyspace(&request.keyspace).await?;
        let caller = origin.caller.as_ref();
        let may_reserve = rights::may_reserve(caller, &keyspace);
        let attempt = CommitAttempt::new(keyspace.client.clone(), earlier, may_reserve);
        let start_ts = request.start_ts;
        let size = memory_of(&request);
        let commit = wire::commit(request)?;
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
        let limits = self.limits.clone();
        spawn(async move {
            let _memory = memory;
            let _ = sender.send(attempt.run(commit, &limits.seen_commits).await);
        });
        let lost = |_| TxnError::Unknown("the commit was interrupted: ask `settle`".into());
        let commit_ts = outcome.await.map_err(lost)??;
        Ok(CommitResponse { start_ts, commit_ts: commit_ts.unwrap_or_default().0 })
    }
}

fn memory_of(request: &CommitRequest) -> usize {
    let CommitRequest { mutations, read_keys, read_ranges, scanned, .. } = request;
    let fields = mutations.len() + read_keys.len() + read_ranges.len() + scanned.len();
    // Each is in the request, in the transaction, and in a message to a store.
    request.encoded_len() + 3 * fields * FIELD_MEMORY
}
