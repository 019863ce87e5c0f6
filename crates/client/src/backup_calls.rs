//! Calls by which Kiva's backups and restores run on the stores. They are no stable interface.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::api_version::KeyMode;
use kiva_base::{Key, Timestamp};

use crate::Client;
use crate::error::RawError;
use crate::limits::IMPORT_TIMEOUT;
use crate::region_request::{RetryPolicy, RouteLookup};
use crate::rpc::{CallError, StoreInfo};

#[doc(hidden)]
impl Client {
    /// Returns the store that leads a key. For a read, that of a replica in the client's zone comes
    /// first.
    pub async fn store_of_key(
        &self,
        key: &Key,
        mode: KeyMode,
        is_read: bool,
    ) -> Result<Arc<StoreInfo>, RawError> {
        let core = &self.core;
        let codec = if mode == KeyMode::Raw { &core.raw } else { &core.txn };
        let mut retry = core.retry_state(core.timeout);
        let boundary = codec.boundary(&codec.wire(key));
        let route = core.route(RouteLookup::Key(&boundary), &mut retry).await?;
        let near = if is_read { core.near_replica(&route, &retry).await } else { None };
        Ok(near.map_or_else(|| route.store.clone(), |(_, store)| store))
    }

    /// Looks the regions of a store up again, and prefers other replicas for a moment.
    pub fn avoid_store(&self, store: &Arc<StoreInfo>) {
        self.core.mark_unreachable(store);
    }

    /// Runs an encoded task on a store, once.
    pub async fn run_backup_task(
        &self,
        store: &Arc<StoreInfo>,
        task: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let outcome = self.core.stores.run_backup_task(store, task, timeout).await;
        if let Err(CallError::Unsent(_) | CallError::Lost(_) | CallError::Region(_)) = outcome {
            self.core.mark_unreachable(store);
        }
        outcome
    }

    /// Commits ascending transactional keys at a timestamp of their own, **not atomically**, and
    /// without locks or a check for conflicts. A value of `None` deletes.
    pub async fn import(
        &self,
        commit_ts: Timestamp,
        pairs: impl Iterator<Item = (Key, Option<Bytes>)>,
    ) -> Result<(), RawError> {
        let core = &self.core;
        let pairs = Vec::from_iter(pairs.map(|(key, value)| (Key(core.txn.wire(&key)), value)));
        let mut rest = &pairs[..];
        let mut retry = core.retry_state(core.timeout);
        while let Some((first, _)) = rest.first() {
            let boundary = core.txn.boundary(&first.0);
            let route = core.route(RouteLookup::Key(&boundary), &mut retry).await?;
            let end = core.txn.first_wire(route.region.range.end());
            let count = rest.partition_point(|(key, _)| end.is_empty() || key.0 < end).max(1);
            let (inside, behind) = rest.split_at(count);
            let context = route.leader_context(&core.txn, &retry);
            match core
                .stores
                .import(&route.store, &context, commit_ts, inside, IMPORT_TIMEOUT)
                .await
            {
                Ok(()) => (rest, retry) = (behind, core.retry_state(core.timeout)),
                Err(error) => {
                    core.handle_error(&route, error, RetryPolicy::Always, &mut retry).await?
                }
            }
        }
        Ok(())
    }
}
