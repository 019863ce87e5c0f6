//! Commit wait: the reply to a commit waits until later transactions are sure to see it. The reason
//! is in [`crate::future_ts`].

use futures_util::future::try_join;
use kiva_base::{RegionError, Timestamp};
use kiva_raftstore::proposal::ProposalError;
use kiva_txn::flaw::{self, TxnFlaw};

use super::Shared;
use crate::command::CommandContext;
use crate::error::Error;
use crate::limits::{FUTURE_TS_WAIT_MAX, WRITTEN_COMMIT_WAIT};

impl Shared {
    /// Rejects a commit that could be written but not acknowledged, so that its outcome is known.
    pub(super) async fn check_commit_wait(
        &self,
        ctx: &CommandContext,
        commit_ts: Timestamp,
    ) -> Result<(), Error> {
        if self.must_wait(ctx, commit_ts) {
            self.concurrency.future_ts().check_contact(commit_ts).await?;
        }
        Ok(())
    }

    /// Awaits the replication of a write, and meanwhile the time of the commit in its reply.
    pub(super) async fn with_commit_wait(
        &self,
        ctx: &CommandContext,
        commit_ts: Timestamp,
        replication: impl Future<Output = Result<(), ProposalError>>,
    ) -> Result<(), ProposalError> {
        if !self.must_wait(ctx, commit_ts) {
            return replication.await;
        }
        let now = self.clock.now();
        // Clients do not repeat a commit with an unknown outcome, so it gets all their time.
        let until = if flaw::has(TxnFlaw::CommitWaitGivesUp) {
            now + FUTURE_TS_WAIT_MAX
        } else {
            ctx.deadline.unwrap_or(now + WRITTEN_COMMIT_WAIT)
        };
        let wait = async {
            // The commit may be written, so no error may say that it was not executed.
            let waited = self.concurrency.future_ts().wait_with_deadline(commit_ts, until).await;
            waited.map_err(|_| ProposalError::Unknown)
        };
        Box::pin(try_join(replication, wait)).await.map(drop)
    }

    /// Waits until the scheduler has confirmed `ts`. Fails early if it does not answer.
    pub(super) async fn wait_for_scheduler(&self, ts: Timestamp) -> Result<(), RegionError> {
        let future_ts = self.concurrency.future_ts();
        future_ts.check_contact(ts).await?;
        future_ts.wait_until_past(ts).await
    }

    fn must_wait(&self, ctx: &CommandContext, commit_ts: Timestamp) -> bool {
        !ctx.client.awaits_commit_ts
            && !self.concurrency.future_ts().is_past(commit_ts)
            && !flaw::has(TxnFlaw::NoCommitWait)
    }
}
