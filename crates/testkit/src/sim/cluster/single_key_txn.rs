//! Every operation as a transaction of the product's client. Commit modes, lock modes and the
//! replicas that serve reads take turns.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::clock::BoxFuture;
use kiva_base::{Key, KeyRange};
use kiva_client::{Client, CommitModes, ReadFrom, Transaction};

use crate::check::Value;
use crate::workload::{CasResult, KvClient, OpError};

/// Client that uses single-key transactions.
pub(super) struct SingleKeyTxnClient {
    pub(super) client: Client,
    pub(super) transactions: AtomicUsize,
}

impl SingleKeyTxnClient {
    async fn begin(&self) -> Result<Transaction, OpError> {
        let number = self.transactions.fetch_add(1, Ordering::Relaxed);
        let modes =
            CommitModes { async_commit: !number.is_multiple_of(3), one_phase: number % 3 == 2 };
        let from = if number.is_multiple_of(5) { ReadFrom::AnyReplica } else { ReadFrom::Leader };
        Ok(self
            .client
            .begin()
            .await
            .map_err(refused)?
            .with_commit_modes(modes)
            .with_read_from(from))
    }
}

fn refused<E>(_: E) -> OpError {
    OpError::Refused
}

async fn commit(mut txn: Transaction, key: Key, value: Option<Value>) -> Result<(), OpError> {
    match value {
        Some(value) => txn.put(key, value),
        None => txn.delete(key),
    }
    match txn.commit().await {
        Ok(_) => Ok(()),
        Err(error) if error.is_unknown() => Err(OpError::Unknown),
        Err(_) => Err(OpError::Refused),
    }
}

impl KvClient for SingleKeyTxnClient {
    fn get(&self, key: Key) -> BoxFuture<'_, Result<Option<Value>, OpError>> {
        Box::pin(async move { self.begin().await?.get(key).await.map_err(refused) })
    }

    fn put(&self, key: Key, value: Value) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(async move { commit(self.begin().await?, key, Some(value)).await })
    }

    fn delete(&self, key: Key) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(async move { commit(self.begin().await?, key, None).await })
    }

    fn compare_and_swap(
        &self,
        key: Key,
        expected: Option<Value>,
        new: Value,
    ) -> BoxFuture<'_, Result<CasResult, OpError>> {
        Box::pin(async move {
            let mut txn = self.begin().await?;
            let previous = if self.transactions.load(Ordering::Relaxed).is_multiple_of(2) {
                txn.get(key.clone()).await.map_err(refused)?
            } else {
                txn.get_for_update(key.clone()).await.map_err(refused)?
            };
            let swapped = previous == expected;
            if swapped {
                commit(txn, key, Some(new)).await?;
            }
            Ok(CasResult { swapped, previous })
        })
    }

    fn scan(
        &self,
        range: Range<Key>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(Key, Value)>, OpError>> {
        Box::pin(async move {
            let range = KeyRange::new(range.start.0, range.end.0).expect("the bounds are in order");
            let pairs = self.begin().await?.scan(range, limit).await.map_err(refused)?;
            Ok(pairs.into_iter().map(|pair| (pair.key, pair.value)).collect())
        })
    }
}
