//! Requests to the scheduler for tools and administrators.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionId, StoreId, Timestamp};

use crate::admin_calls::admin_calls;
use crate::error::SchedulerError;
use crate::knobs::REGIONS_PAGE;
use crate::limits::SPLIT_ATTEMPTS_MAX;
use crate::region_request::ClientCore;
use crate::rpc::{
    ConfigChange, DynamicConfig, FinishedOperator, KeyspaceInfo, MemberDetail, MemberList,
    MetadataChange, MetadataPage, MetadataPart, OperatorInfo, OperatorKind, PermitAnswer,
    RegionDetail, RegionInfo, RegionOrder, SchedulerFuture, SchedulerPort, StopTarget, StoreDetail,
    StoreInfo, StoreSettings, UpgradeAction, UpgradeStatus,
};
use kiva_base::api_version::{ApiVersion, KeyMode};

pub use crate::deprecated::scheduler::*;

/// Defines the methods of [`admin_calls`] that only pass their parameters to the port.
macro_rules! forwarders {
    ($(
        $(#[$port_doc:meta])*
        fn $port:ident $parameters:tt -> $answer:ty {
            $call:ident $method:ident $request:tt $(or $reason:ident)? => $decode:expr;
            $($(#[$doc:meta])* pub fn $name:ident;)?
        }
    )*) => {
        // Two steps, because a repetition of parameters cannot be used inside another one.
        $($(forwarders!($(#[$doc])* pub fn $name $parameters -> $answer = $port);)?)*
    };
    (
        $(#[$doc:meta])*
        pub fn $name:ident($($parameter:ident: $type:ty),*) -> $answer:ty = $port:ident
    ) => {
        $(#[$doc])*
        pub async fn $name(&self, $($parameter: $type),*) -> Result<$answer, SchedulerError> {
            self.call(|scheduler| scheduler.$port($(Clone::clone(&$parameter)),*)).await
        }
    };
}

/// Handle for requests to the scheduler. Cheap to clone.
#[derive(Clone)]
pub struct SchedulerClient {
    pub(crate) core: Arc<ClientCore>,
}

impl SchedulerClient {
    /// Returns the members of the scheduler and their leader.
    pub async fn members(&self) -> Result<MemberList, SchedulerError> {
        self.call(|scheduler| scheduler.members()).await
    }

    /// Returns all stores by id, without removed ones.
    pub async fn stores(&self) -> Result<Vec<StoreInfo>, SchedulerError> {
        let mut stores = self.call(|scheduler| scheduler.stores()).await?;
        stores.sort_by_key(|store| store.id);
        Ok(stores)
    }

    /// Returns a store; `None` if it does not exist or has been removed.
    pub async fn store(&self, id: StoreId) -> Result<Option<StoreInfo>, SchedulerError> {
        self.call(|scheduler| scheduler.store(id)).await
    }

    /// Returns at most `limit` regions with their leaders, in key order. `range` and the regions'
    /// ranges are in boundary form.
    pub async fn regions(
        &self,
        range: KeyRange,
        limit: usize,
    ) -> Result<Vec<RegionInfo>, SchedulerError> {
        let mut start = range.start().clone();
        let mut regions: Vec<RegionInfo> = Vec::new();
        while regions.len() < limit {
            let page_limit =
                REGIONS_PAGE.cap(u32::try_from(limit - regions.len()).unwrap_or(u32::MAX));
            let page = self
                .call(|scheduler| {
                    scheduler.scan_regions(start.clone(), range.end().clone(), page_limit)
                })
                .await?;
            let is_last = page.len() < page_limit as usize;
            let end = page.last().map(|info| info.region.range.end().clone());
            regions.extend(page);
            match end {
                // Guards against an endless loop if the regions do not advance.
                Some(end) if !is_last && !end.is_empty() && end > start => start = end,
                _ => break,
            }
            if !range.end().is_empty() && start >= range.end() {
                break;
            }
        }
        Ok(regions)
    }

    /// Returns a region by id.
    pub async fn region(&self, id: RegionId) -> Result<Option<RegionInfo>, SchedulerError> {
        self.call(|scheduler| scheduler.region_by_id(id)).await
    }

    admin_calls!(forwarders);

    /// Returns the details of at most `limit` regions, 10,000 at the most. With `store`, only of
    /// regions that have a peer there. Supported by Kiva's schedulers only.
    pub async fn list_regions(
        &self,
        order: RegionOrder,
        store: Option<StoreId>,
        limit: usize,
    ) -> Result<Vec<RegionDetail>, SchedulerError> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        self.call(|scheduler| scheduler.list_regions(order, store, limit)).await
    }

    /// Starts to distribute the peers and leaders of these regions over all stores. Returns the
    /// percentage of regions for which it has started; those without a leader or with another
    /// operator are skipped. Supported by Kiva's schedulers only.
    pub async fn scatter(&self, regions: &[RegionId]) -> Result<u64, SchedulerError> {
        self.call(|scheduler| scheduler.scatter(regions.to_vec())).await
    }

    /// Returns the details of a store; `None` if it never existed. Supported by Kiva's schedulers
    /// only.
    pub async fn describe_store(&self, id: StoreId) -> Result<Option<StoreDetail>, SchedulerError> {
        self.call(|scheduler| scheduler.describe_store(id)).await
    }

    /// Registers a new member with its peer address. Returns its id.
    pub async fn add_member(&self, name: &str, peer_address: &str) -> Result<u64, SchedulerError> {
        let name = name.to_owned();
        let peer_address = peer_address.to_owned();
        self.call(|scheduler| scheduler.add_member(name.clone(), peer_address.clone())).await
    }

    /// Returns the last finished operators, most recent first: at most `limit`, and 1,000 at the
    /// most.
    pub async fn operator_history(
        &self,
        limit: usize,
    ) -> Result<Vec<FinishedOperator>, SchedulerError> {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        self.call(|scheduler| scheduler.outcomes(limit)).await
    }

    /// Returns the dynamic configuration of the scheduler.
    pub async fn config(&self) -> Result<DynamicConfig, SchedulerError> {
        self.call(|scheduler| scheduler.ways(None)).await
    }

    /// Changes the dynamic configuration, and returns the new one.
    pub async fn change_config(
        &self,
        change: ConfigChange,
    ) -> Result<DynamicConfig, SchedulerError> {
        self.call(|scheduler| scheduler.ways(Some(change.clone()))).await
    }

    /// Returns all keyspaces by id.
    pub async fn keyspaces(&self) -> Result<Vec<KeyspaceInfo>, SchedulerError> {
        self.call(|scheduler| scheduler.keyspaces()).await
    }

    /// Creates a keyspace in a cluster with API version 2. Refused if the name is in use or was
    /// used before.
    pub async fn add_keyspace(&self, name: &str) -> Result<KeyspaceInfo, SchedulerError> {
        self.call(|scheduler| scheduler.add_keyspace(name.to_owned())).await
    }

    /// Returns the region boundary that corresponds to a key.
    pub fn boundary_at(&self, key: &Key, mode: KeyMode) -> Bytes {
        let codec = match mode {
            KeyMode::Raw => &self.core.raw,
            KeyMode::Txn => &self.core.txn,
        };
        codec.boundary(&codec.wire(key))
    }

    /// Splits regions at these keys. Returns the regions that begin there, fewer than keys if no
    /// further split has finished for about ten seconds.
    pub async fn split(
        &self,
        keys: &[Key],
        mode: KeyMode,
    ) -> Result<Vec<RegionId>, SchedulerError> {
        let keys: Vec<_> = keys.iter().map(|key| self.boundary_at(key, mode)).collect();
        await_splits(keys.len(), || self.call(|scheduler| scheduler.split(keys.clone()))).await
    }

    /// Returns the region of a key.
    pub async fn region_of(
        &self,
        key: &Key,
        mode: KeyMode,
    ) -> Result<Option<RegionInfo>, SchedulerError> {
        let boundary = self.boundary_at(key, mode);
        self.call(|scheduler| scheduler.region_by_key(boundary.clone())).await
    }

    /// Returns the key at a region boundary; `None` if it is unbounded or belongs to keys of the
    /// other mode.
    pub fn key_at(&self, boundary: &Bytes, mode: KeyMode) -> Option<Key> {
        let codec = match mode {
            KeyMode::Raw => &self.core.raw,
            KeyMode::Txn => &self.core.txn,
        };
        let wire = codec.boundary_to_wire(boundary)?;
        codec.user(wire).ok().filter(|_| !boundary.is_empty())
    }

    /// Returns a new timestamp.
    pub async fn timestamp(&self) -> Result<Timestamp, SchedulerError> {
        let mut retry = self.core.retry_state(self.core.timeout);
        Ok(self.core.timestamp(&mut retry).await?)
    }

    /// Returns the global setting `name` below `path`. The scheduler keeps such settings for tools,
    /// as the key `path/name` of etcd's API unless the path begins with `/kiva/`.
    pub async fn global_config(
        &self,
        path: &str,
        name: &str,
    ) -> Result<Option<Bytes>, SchedulerError> {
        self.call(|scheduler| scheduler.global_config(path.to_owned(), name.to_owned())).await
    }

    /// Writes a global setting; `None` deletes it.
    pub async fn set_global_config(
        &self,
        path: &str,
        name: &str,
        value: Option<Bytes>,
    ) -> Result<(), SchedulerError> {
        self.call(|scheduler| {
            scheduler.set_global_config(path.to_owned(), name.to_owned(), value.clone())
        })
        .await
    }

    /// Returns a page of metadata, the first one for an empty cursor; `None` if the scheduler is
    /// too old to export any.
    pub async fn export_metadata(
        &self,
        part: MetadataPart,
        cursor: &Bytes,
    ) -> Result<Option<MetadataPage>, SchedulerError> {
        self.call(|scheduler| scheduler.export_metadata(part, cursor.clone())).await
    }

    /// Adds the exported records that the cluster lacks. Returns descriptions of what is left out.
    pub async fn import_metadata(
        &self,
        records: &[(Bytes, Bytes)],
    ) -> Result<Vec<String>, SchedulerError> {
        self.call(|scheduler| scheduler.import_metadata(records.to_vec())).await
    }

    /// Returns what the import of these records would change; `None` if the scheduler is too old to
    /// tell. Placement rules add up, so those of the administrator belong into one call.
    pub async fn plan_metadata(
        &self,
        records: &[(Bytes, Bytes)],
    ) -> Result<Option<Vec<MetadataChange>>, SchedulerError> {
        self.call(|scheduler| scheduler.plan_metadata(records.to_vec())).await
    }

    /// Returns the GC safe point, below which old versions may be missing.
    pub async fn safe_point(&self) -> Result<Timestamp, SchedulerError> {
        self.call(|scheduler| scheduler.safe_point()).await
    }

    /// Advances the safe point to `to`, never backward. Returns the current one.
    pub async fn advance_safe_point(&self, to: Timestamp) -> Result<Timestamp, SchedulerError> {
        self.call(|scheduler| scheduler.advance_safe_point(to)).await
    }
}

impl SchedulerClient {
    pub(crate) fn new(core: Arc<ClientCore>) -> Self {
        Self { core }
    }

    pub(crate) async fn call<T>(
        &self,
        call: impl Fn(&dyn SchedulerPort) -> SchedulerFuture<T>,
    ) -> Result<T, SchedulerError> {
        let mut retry = self.core.retry_state(self.core.timeout);
        Ok(self.core.call_scheduler(&mut retry, call).await?)
    }
}

/// Repeats a request for `count` splits until all are finished, or until they make no progress.
async fn await_splits<F>(
    count: usize,
    mut request: impl FnMut() -> F,
) -> Result<Vec<RegionId>, SchedulerError>
where
    F: Future<Output = Result<Vec<RegionId>, SchedulerError>>,
{
    // A merge can undo a split, so only a new maximum counts as progress.
    let mut most = 0;
    let mut stalled = 0;
    loop {
        let region_ids = request().await?;
        stalled = if region_ids.len() > most { 0 } else { stalled + 1 };
        most = most.max(region_ids.len());
        if region_ids.len() == count || stalled == SPLIT_ATTEMPTS_MAX {
            return Ok(region_ids);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use futures_util::FutureExt;

    use super::*;

    /// Returns how many of 100 splits are reported, if the requests find so many finished.
    fn reported(finished: impl IntoIterator<Item = u64>) -> usize {
        let mut finished = finished.into_iter();
        let request = || {
            let count = finished.next().expect("too many requests");
            ready(Ok((1..=count).filter_map(RegionId::new).collect()))
        };
        await_splits(100, request).now_or_never().unwrap().unwrap().len()
    }

    #[test]
    fn splits_are_awaited_for_as_long_as_they_make_progress() {
        assert_eq!(reported(1..=100), 100);
        assert_eq!(reported([0, 0, 0, 0, 50, 50, 50, 50, 50, 100]), 100);
    }

    #[test]
    fn the_wait_ends_when_splits_stall_or_are_undone() {
        assert_eq!(reported([0; SPLIT_ATTEMPTS_MAX]), 0);
        assert_eq!(reported([60, 50, 60, 50, 60, 50]), 50);
    }
}
