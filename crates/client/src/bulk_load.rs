//! Bulk loads of transactional keys, without the cost of two-phase commit.

use std::collections::BTreeMap;

use futures_util::{FutureExt, StreamExt, stream};
use kiva_api::store::MutationOp;
use kiva_base::clock::BoxFuture;

use crate::committer::{Began, Committer};
use crate::error::CommitError;
use crate::knobs::REGION_CONCURRENCY;
use crate::multi_region::{RegionBatch, group_by_region};
use crate::own_writes::PendingWrite;
use crate::{Client, KvPair};

impl Client {
    /// Writes transactional keys, **not atomically**: each request to a region is a transaction of
    /// its own, which commits in one phase. The last value of a key wins. After an error, any part
    /// of the pairs may be committed.
    pub fn bulk_put(&self, pairs: Vec<KvPair>) -> BoxFuture<'_, Result<(), CommitError>> {
        Box::pin(async move {
            let core = &self.core;
            let mut retry = self.core.retry_state(self.core.timeout);
            let pairs = BTreeMap::from_iter(pairs.into_iter().map(|it| (it.key, it.value)));
            let writes = Vec::from_iter(pairs.into_iter().map(|(key, value)| PendingWrite {
                key: core.txn.wire(&key),
                change: MutationOp::Put(value),
                locked_at: None,
            }));
            let batches = group_by_region(core, &core.txn, writes, &mut retry).await?;
            let commits =
                Vec::from_iter(batches.into_iter().map(|it| self.commit_batch(it).boxed()));
            // Waits for all even after an error, so that none remains in flight.
            let results: Vec<_> =
                stream::iter(commits).buffer_unordered(REGION_CONCURRENCY.get()).collect().await;
            let errors = results.into_iter().filter_map(Result::err);
            errors.max_by_key(CommitError::is_unknown).map_or(Ok(()), Err)
        })
    }

    async fn commit_batch(&self, batch: RegionBatch<PendingWrite>) -> Result<(), CommitError> {
        let core = &self.core;
        let began = Began::now(core);
        let start_ts = core.timestamp(&mut core.retry_state(core.timeout)).await?;
        let committer = Committer::new(core, start_ts, began, core.timeout);
        // There are some if the region has split, and the process may exit next.
        if let Some(secondaries) =
            committer.commit(batch.items).await?.and_then(|it| it.secondaries)
        {
            secondaries.await;
        }
        Ok(())
    }
}
