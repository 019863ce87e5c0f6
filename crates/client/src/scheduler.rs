//! Requests to the scheduler for tools and administrators.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Key, KeyRange, RegionId, StoreId, Timestamp};

use crate::error::SchedulerError;
use crate::limits::{REGIONS_PAGE, SPLIT_ATTEMPTS_MAX};
use crate::region_request::ClientCore;
use crate::rpc::{
    ConfigChange, DynamicConfig, FinishedOperator, KeyspaceInfo, MemberDetail, MemberList,
    MetadataChange, MetadataPage, MetadataPart, OperatorInfo, OperatorKind, RegionDetail,
    RegionInfo, RegionOrder, SchedulerFuture, SchedulerPort, StoreDetail, StoreInfo, StoreSettings,
    UpgradeAction, UpgradeStatus,
};
use kiva_base::api_version::{ApiVersion, KeyMode};

pub use crate::deprecated::scheduler::*;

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
            let page_limit = (limit - regions.len()).min(REGIONS_PAGE as usize) as u32;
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

    /// Returns the details of a region. Supported by Kiva's schedulers only, like the next three
    /// methods.
    pub async fn describe_region(
        &self,
        id: RegionId,
    ) -> Result<Option<RegionDetail>, SchedulerError> {
        self.call(|scheduler| scheduler.describe_region(id)).await
    }

    /// Returns the details of at most `limit` regions, 10,000 at the most. With `store`, only of
    /// regions that have a peer there.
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
    /// operator are skipped.
    pub async fn scatter(&self, regions: &[RegionId]) -> Result<u64, SchedulerError> {
        self.call(|scheduler| scheduler.scatter(regions.to_vec())).await
    }

    /// Returns the details of a store; `None` if it never existed.
    pub async fn describe_store(&self, id: StoreId) -> Result<Option<StoreDetail>, SchedulerError> {
        self.call(|scheduler| scheduler.describe_store(id)).await
    }

    /// Starts to decommission a store, and returns immediately. The store is removed once its peers
    /// have moved to others. Refused if too few stores would remain. `is_cancelled` reverts the
    /// request.
    pub async fn remove_store(
        &self,
        id: StoreId,
        is_cancelled: bool,
    ) -> Result<StoreDetail, SchedulerError> {
        self.call(|scheduler| scheduler.remove_store(id, is_cancelled)).await
    }

    /// Returns the members as seen by their leader.
    pub async fn list_members(&self) -> Result<Vec<MemberDetail>, SchedulerError> {
        self.call(|scheduler| scheduler.list_members()).await
    }

    /// Registers a new member with its peer address. Returns its id.
    pub async fn add_member(&self, name: &str, peer_address: &str) -> Result<u64, SchedulerError> {
        let (name, peer_address) = (name.to_owned(), peer_address.to_owned());
        self.call(|scheduler| scheduler.add_member(name.clone(), peer_address.clone())).await
    }

    /// Removes a member permanently. Refused if the remaining members would have no quorum.
    pub async fn remove_member(&self, id: u64) -> Result<(), SchedulerError> {
        self.call(|scheduler| scheduler.remove_member(id)).await
    }

    /// Returns the versions of the cluster and its nodes. Refused by a scheduler from before
    /// cluster versions.
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, SchedulerError> {
        self.call(|scheduler| scheduler.upgrade_status()).await
    }

    /// Finishes, holds or resumes an upgrade. Nodes learn of a new version within seconds.
    pub async fn change_upgrade(
        &self,
        action: UpgradeAction,
    ) -> Result<UpgradeStatus, SchedulerError> {
        self.call(|scheduler| scheduler.change_upgrade(action)).await
    }

    /// Starts to move all leaders away from a store. The drain ends after `time`, when the store
    /// starts again, or when the scheduler gets another leader; zero ends it now.
    pub async fn drain_store(&self, id: StoreId, time: Duration) -> Result<(), SchedulerError> {
        self.call(|scheduler| scheduler.drain_store(id, time)).await
    }

    /// Starts an operator, and returns immediately. Refused if it is not possible, or while another
    /// manual operator runs on the region.
    pub async fn add_operator(
        &self,
        kind: OperatorKind,
        region: RegionId,
        store: StoreId,
    ) -> Result<OperatorInfo, SchedulerError> {
        self.call(|scheduler| scheduler.add_operator(kind, region, store)).await
    }

    /// Starts to merge a region into its neighbour, and returns immediately. The peers of both must
    /// be on the same stores.
    pub async fn merge(
        &self,
        region: RegionId,
        target: RegionId,
    ) -> Result<OperatorInfo, SchedulerError> {
        self.call(|scheduler| scheduler.merge(region, target)).await
    }

    /// Returns the running operators by region. `with_ended` adds those that ended in the last
    /// minutes.
    pub async fn operators(&self, with_ended: bool) -> Result<Vec<OperatorInfo>, SchedulerError> {
        self.call(|scheduler| scheduler.operators(with_ended)).await
    }

    /// Cancels and returns the operator of a region. Refused if there is none.
    pub async fn cancel_operator(&self, region: RegionId) -> Result<OperatorInfo, SchedulerError> {
        self.call(|scheduler| scheduler.cancel_operator(region)).await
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

    /// Explains the placement of a region, in sentences.
    pub async fn explain_region(&self, region: RegionId) -> Result<Vec<String>, SchedulerError> {
        self.call(|scheduler| scheduler.explain_region(region)).await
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

    /// Replaces the settings of a store.
    pub async fn set_store_settings(
        &self,
        id: StoreId,
        settings: StoreSettings,
    ) -> Result<StoreDetail, SchedulerError> {
        self.call(|scheduler| scheduler.treat_store(id, settings.clone())).await
    }

    /// Returns the region boundary that corresponds to a key.
    pub fn boundary_at(&self, key: &Key, mode: KeyMode) -> Bytes {
        let codec = match mode {
            KeyMode::Raw => &self.core.raw,
            KeyMode::Txn => &self.core.txn,
        };
        codec.boundary(&codec.wire(key))
    }

    /// Splits regions at these keys. Returns the regions that begin there, fewer than keys if some
    /// splits do not finish within some seconds.
    pub async fn split(
        &self,
        keys: &[Key],
        mode: KeyMode,
    ) -> Result<Vec<RegionId>, SchedulerError> {
        let keys: Vec<_> = keys.iter().map(|key| self.boundary_at(key, mode)).collect();
        let mut region_ids = Vec::new();
        for _ in 0..SPLIT_ATTEMPTS_MAX {
            region_ids = self.call(|scheduler| scheduler.split(keys.clone())).await?;
            if region_ids.len() == keys.len() {
                break;
            }
        }
        Ok(region_ids)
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

    /// Makes all later timestamps larger than `past`, which may be up to a day ahead. Locks of
    /// running transactions expire early if the timestamps jump.
    pub async fn advance_timestamp(&self, past: Timestamp) -> Result<(), SchedulerError> {
        self.call(|scheduler| scheduler.advance_timestamp(past)).await
    }

    /// Returns the API version of the cluster, whichever one this client uses.
    pub async fn api_version(&self) -> Result<ApiVersion, SchedulerError> {
        self.call(|scheduler| scheduler.api_version()).await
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
