//! Calls to the leader of the scheduler.

mod timestamps;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kiva_api::store::{RangeChange, RangeChanges};
use kiva_api::wire::decode_regions;
use kiva_base::api_version::ApiVersion;
use kiva_base::codec::DecodeError;
use kiva_base::{RegionId, StoreId, Timestamp};
use kiva_net::Dialer;
use kiva_proto::keyspacepb::keyspace_client::KeyspaceClient;
use kiva_proto::keyspacepb::{GetAllKeyspacesRequest, LoadKeyspaceRequest};
use kiva_proto::kivapb::{self, DescribeStoreRequest, ListRegionsRequest};
use kiva_proto::pdpb::{
    self, GetAllStoresRequest, GetGcSafePointRequest, GetMembersRequest, GetMembersResponse,
    GetRegionByIdRequest, GetRegionRequest, GetStoreRequest, RequestHeader, ScanRegionsRequest,
    ScatterRegionRequest, SplitRegionsRequest, UpdateGcSafePointRequest,
};
use tokio::runtime::Handle;
use tonic::{Code, Status};

use super::leader::{LeaderConnection, LeaderFinder, PinnedCluster, with_timeout};
use super::{describe, within};
use crate::admin_calls::admin_calls;
use crate::rpc::{
    ConfigChange, DynamicConfig, FinishedOperator, KeyspaceInfo, MemberDetail, MemberList,
    MetadataChange, MetadataPage, MetadataPart, OperatorInfo, OperatorKind, PermitAnswer,
    RegionDetail, RegionInfo, RegionOrder, SchedulerCallError as Error, SchedulerFuture,
    SchedulerPort, StopTarget, StoreDetail, StoreInfo, StoreSettings, StoreStatus, UpgradeAction,
    UpgradeStatus,
};
use crate::wire;
use timestamps::TsoStream;

/// Reason for the refusal of a call that schedulers from before cluster versions lack.
const NO_CLUSTER_VERSIONS: &str = "its leader runs a binary without cluster versions: upgrade the \
                                   members of the scheduler first";

/// The same for schedulers up to release 0.5.
const NO_PERMITS: &str = "its leader runs a binary without permits to stop: upgrade the members of \
                          the scheduler first";

/// Unwraps a response and takes its header out. Returns from the caller if the call has failed, or
/// if the header has an error.
macro_rules! accepted {
    ($result:expr) => {{
        let mut answer = $result.map_err(call_failed)?.into_inner();
        wire::header(answer.header.take())?;
        answer
    }};
}

/// Implements the methods of [`admin_calls`].
macro_rules! grpc_methods {
    ($(
        $(#[$port_doc:meta])*
        fn $name:ident($($parameter:ident: $type:ty),*) -> $answer:ty {
            $call:ident $method:ident($request:ident { $($fields:tt)* })
                $(or $reason:ident)? => $decode:expr;
            $($(#[$client_doc:meta])* pub fn $client:ident;)?
        }
    )*) => {$(
        fn $name(&self, $($parameter: $type),*) -> SchedulerFuture<$answer> {
            self.$call(move |leader| async move {
                let request = kivapb::$request { header: header(leader.cluster), $($fields)* };
                let result = leader.cluster_client().$method(request).await;
                $(if result.as_ref().is_err_and(|status| status.code() == Code::Unimplemented) {
                    return Err(Error::Refused($reason.to_owned()));
                })?
                let decoded: Result<_, DecodeError> = Ok(accepted!(result)).and_then($decode);
                Ok(decoded?)
            })
        }
    )*};
}

/// Scheduler port over gRPC. Cheap to clone.
#[derive(Clone)]
pub(crate) struct GrpcScheduler {
    runtime: Option<Handle>,
    shared: Arc<Shared>,
}

struct Shared {
    finder: Arc<LeaderFinder>,
    /// Held by one call at a time, from its request to the response.
    tso: tokio::sync::Mutex<Option<TsoStream>>,
}

impl GrpcScheduler {
    /// Creates a port for these member addresses, one of which is enough. Connects with the first
    /// call. Calls run within `runtime`, by default that of the caller.
    pub(crate) fn new(
        dialer: Dialer,
        addresses: Vec<String>,
        cluster: PinnedCluster,
        runtime: Option<Handle>,
    ) -> Self {
        let finder = Arc::new(LeaderFinder::new(dialer, addresses, cluster));
        Self { runtime, shared: Arc::new(Shared { finder, tso: tokio::sync::Mutex::new(None) }) }
    }

    /// Calls the leader once, with small messages.
    fn call<T, F>(
        &self,
        call: impl FnOnce(LeaderConnection) -> F + Send + 'static,
    ) -> SchedulerFuture<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        self.with_leader(|leader| with_timeout(call(leader)))
    }

    /// Calls the leader once, with messages that may be large.
    fn call_in_bulk<T, F>(
        &self,
        call: impl FnOnce(LeaderConnection) -> F + Send + 'static,
    ) -> SchedulerFuture<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        self.with_leader(|leader| leader.call_in_bulk(call))
    }

    /// Runs a call at the leader. After a failure the next call looks for the leader again.
    fn with_leader<T, F>(
        &self,
        call: impl FnOnce(LeaderConnection) -> F + Send + 'static,
    ) -> SchedulerFuture<T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send,
    {
        let finder = self.shared.finder.clone();
        let called = async move {
            let called = async {
                let leader = finder.leader().await?;
                call(leader).await
            };
            finder.attempt(called).await
        };
        within(self.runtime.as_ref(), Box::pin(called))
    }
}

impl Shared {
    /// Fetches timestamps over the stream, which is opened if necessary.
    async fn timestamps(&self, count: u32) -> Result<Timestamp, Error> {
        let mut slot = self.tso.lock().await;
        // Taken out of the slot, so that after a cancelled call the next one does not read its
        // response.
        let requested = slot.take().and_then(|stream| stream.request(count));
        let (stream, last) = match requested {
            Some(stream) => with_timeout(stream.response(count)).await?,
            None => {
                let leader = self.finder.leader().await?;
                with_timeout(async { TsoStream::open(leader, count).await?.response(count).await })
                    .await?
            }
        };
        *slot = Some(stream);
        Ok(last)
    }
}

/// Fetches the members, and verifies their cluster. A connection reopens by itself, perhaps to
/// another cluster, so this also precedes the calls that cannot name theirs.
async fn fetch_members(leader: &mut LeaderConnection) -> Result<GetMembersResponse, Error> {
    let request = GetMembersRequest { header: header(leader.cluster) };
    let answer = leader.client.get_members(request).await.map_err(call_failed)?.into_inner();
    wire::header(answer.header.clone())?;
    if answer.header.as_ref().is_some_and(|header| header.cluster_id != leader.cluster) {
        return Err(Error::Unreachable("another cluster has the address of its leader".into()));
    }
    Ok(answer)
}

fn header(cluster_id: u64) -> Option<RequestHeader> {
    Some(RequestHeader { cluster_id, ..Default::default() })
}

/// Classifies a failed call. After most errors another member may succeed.
fn call_failed(status: Status) -> Error {
    match status.code() {
        // The search for the leader finds out whether the cluster still exists elsewhere.
        Code::FailedPrecondition if status.message().contains("mismatch cluster id") => {
            Error::Unreachable(describe(&status))
        }
        Code::Unimplemented
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated => Error::Refused(describe(&status)),
        _ => Error::Unreachable(describe(&status)),
    }
}

fn decode_operator(operator: Option<kivapb::Operator>) -> Result<OperatorInfo, DecodeError> {
    OperatorInfo::decode(operator.ok_or(DecodeError::Malformed("no operator"))?)
}

fn decode_api_version(settings: Option<kivapb::Settings>) -> Result<ApiVersion, DecodeError> {
    match settings.map(|settings| settings.api_version.try_into()) {
        Some(Ok(kivapb::ApiVersion::V1)) => Ok(ApiVersion::V1),
        Some(Ok(kivapb::ApiVersion::V1ttl)) => Ok(ApiVersion::V1Ttl),
        Some(Ok(kivapb::ApiVersion::V2)) => Ok(ApiVersion::V2),
        _ => Err(DecodeError::Malformed("an API version")),
    }
}

impl SchedulerPort for GrpcScheduler {
    admin_calls!(grpc_methods);

    fn timestamps(&self, count: u32) -> SchedulerFuture<Timestamp> {
        let shared = self.shared.clone();
        let called = async move { shared.finder.attempt(shared.timestamps(count)).await };
        within(self.runtime.as_ref(), Box::pin(called))
    }

    fn region_by_key(&self, key: Bytes) -> SchedulerFuture<Option<RegionInfo>> {
        self.call(|mut leader| async move {
            let header = header(leader.cluster);
            let request = GetRegionRequest { header, region_key: key, ..Default::default() };
            let answer = accepted!(leader.client.get_region(request).await);
            Ok(RegionInfo::decode(answer.region, answer.leader)?)
        })
    }

    fn region_by_id(&self, id: RegionId) -> SchedulerFuture<Option<RegionInfo>> {
        self.call(move |mut leader| async move {
            let header = header(leader.cluster);
            let request =
                GetRegionByIdRequest { header, region_id: id.get(), ..Default::default() };
            let answer = accepted!(leader.client.get_region_by_id(request).await);
            Ok(RegionInfo::decode(answer.region, answer.leader)?)
        })
    }

    fn scan_regions(
        &self,
        start: Bytes,
        end: Bytes,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionInfo>> {
        self.call_in_bulk(move |mut leader| async move {
            let request = ScanRegionsRequest {
                header: header(leader.cluster),
                start_key: start,
                limit: i32::try_from(limit).unwrap_or(i32::MAX),
                end_key: end,
                with_raw_regions: true,
            };
            let answer = accepted!(leader.client.scan_regions(request).await);
            Ok(decode_regions(answer)?)
        })
    }

    fn store(&self, id: StoreId) -> SchedulerFuture<Option<StoreInfo>> {
        self.call(move |mut leader| async move {
            let request = GetStoreRequest { header: header(leader.cluster), store_id: id.get() };
            let answer = leader.client.get_store(request).await.map_err(call_failed)?;
            let answer = answer.into_inner();
            match wire::header(answer.header) {
                // Schedulers report a missing store by text only.
                Err(Error::Refused(reason)) if reason.contains("not found") => return Ok(None),
                other => other?,
            }
            let store = answer.store.ok_or(DecodeError::Malformed("no store"))?;
            let store = StoreInfo::decode(store)?;
            Ok(Some(store).filter(|store| store.state != StoreStatus::Tombstone))
        })
    }

    fn stores(&self) -> SchedulerFuture<Vec<StoreInfo>> {
        self.call(|mut leader| async move {
            let header = header(leader.cluster);
            let request = GetAllStoresRequest { header, exclude_tombstone_stores: true };
            let answer = accepted!(leader.client.get_all_stores(request).await);
            let mut stores = Vec::with_capacity(answer.stores.len());
            for store in answer.stores {
                stores.push(StoreInfo::decode(store)?);
            }
            stores.retain(|store| store.state != StoreStatus::Tombstone);
            Ok(stores)
        })
    }

    fn members(&self) -> SchedulerFuture<MemberList> {
        self.call(
            |mut leader| async move { Ok(MemberList::decode(fetch_members(&mut leader).await?)?) },
        )
    }

    fn keyspace(&self, name: String) -> SchedulerFuture<u32> {
        self.call(|leader| async move {
            let request = LoadKeyspaceRequest { header: header(leader.cluster), name };
            let mut client = KeyspaceClient::new(leader.channel);
            let answer = accepted!(client.load_keyspace(request).await);
            match answer.keyspace {
                Some(keyspace) if keyspace.id < 1 << 24 => Ok(keyspace.id),
                _ => Err(DecodeError::Malformed("a keyspace").into()),
            }
        })
    }

    fn safe_point(&self) -> SchedulerFuture<Timestamp> {
        self.call(|mut leader| async move {
            let request = GetGcSafePointRequest { header: header(leader.cluster) };
            let answer = accepted!(leader.client.get_gc_safe_point(request).await);
            Ok(Timestamp(answer.safe_point))
        })
    }

    fn advance_safe_point(&self, to: Timestamp) -> SchedulerFuture<Timestamp> {
        self.call(move |mut leader| async move {
            let request =
                UpdateGcSafePointRequest { header: header(leader.cluster), safe_point: to.0 };
            let answer = accepted!(leader.client.update_gc_safe_point(request).await);
            Ok(Timestamp(answer.new_safe_point))
        })
    }

    fn update_gc_barrier(
        &self,
        name: String,
        ts: Timestamp,
        ttl_s: i64,
    ) -> SchedulerFuture<Timestamp> {
        self.call(move |mut leader| async move {
            let request = pdpb::UpdateServiceGcSafePointRequest {
                header: header(leader.cluster),
                service_id: name.into(),
                ttl: ttl_s,
                safe_point: ts.0,
            };
            let answer = accepted!(leader.client.update_service_gc_safe_point(request).await);
            Ok(Timestamp(answer.min_safe_point))
        })
    }

    fn range_changes(&self, since: Timestamp) -> SchedulerFuture<Option<RangeChanges>> {
        self.call_in_bulk(move |leader| async move {
            let header = header(leader.cluster);
            let request = kivapb::ListRangeChangesRequest { header, since_ts: since.0 };
            let answer = match leader.cluster_client().list_range_changes(request).await {
                Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                answer => accepted!(answer),
            };
            let changes = answer.changes.into_iter().map(RangeChange::decode);
            let changes = changes.collect::<Result<_, _>>()?;
            let safe_point = Timestamp(answer.safe_point);
            Ok(answer.is_enabled.then_some(RangeChanges { changes, safe_point }))
        })
    }

    fn export_metadata(
        &self,
        part: MetadataPart,
        cursor: Bytes,
    ) -> SchedulerFuture<Option<MetadataPage>> {
        self.call_in_bulk(move |leader| async move {
            let header = header(leader.cluster);
            let is_etcd = part == MetadataPart::EtcdKeys;
            let request = kivapb::ExportMetadataRequest { header, is_etcd, cursor };
            let answer = match leader.cluster_client().export_metadata(request).await {
                Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                answer => accepted!(answer),
            };
            let records = answer.records.into_iter().map(|it| (it.key, it.value)).collect();
            Ok(Some(MetadataPage { records, next: answer.next, warnings: answer.warnings }))
        })
    }

    fn import_metadata(&self, records: Vec<(Bytes, Bytes)>) -> SchedulerFuture<Vec<String>> {
        let records = records.into_iter().map(|(key, value)| kivapb::MetadataRecord { key, value });
        let records = records.collect();
        self.call_in_bulk(move |leader| async move {
            let request = kivapb::ImportMetadataRequest { header: header(leader.cluster), records };
            Ok(accepted!(leader.cluster_client().import_metadata(request).await).warnings)
        })
    }

    fn plan_metadata(
        &self,
        records: Vec<(Bytes, Bytes)>,
    ) -> SchedulerFuture<Option<Vec<MetadataChange>>> {
        let records = records.into_iter().map(|(key, value)| kivapb::MetadataRecord { key, value });
        let records = records.collect();
        self.call_in_bulk(move |leader| async move {
            let request = kivapb::ImportMetadataRequest { header: header(leader.cluster), records };
            let answer = match leader.cluster_client().plan_metadata(request).await {
                Err(status) if status.code() == Code::Unimplemented => return Ok(None),
                answer => accepted!(answer),
            };
            let decode = |kivapb::PlannedMetadata { key, description, risk }| MetadataChange {
                key,
                description,
                risk,
            };
            Ok(Some(answer.changes.into_iter().map(decode).collect()))
        })
    }

    fn global_config(&self, path: String, name: String) -> SchedulerFuture<Option<Bytes>> {
        self.call(|mut leader| async move {
            fetch_members(&mut leader).await?;
            let request = pdpb::LoadGlobalConfigRequest { names: vec![name], config_path: path };
            let answer = leader.client.load_global_config(request).await;
            let item = answer.map_err(call_failed)?.into_inner().items.pop();
            let item = item.ok_or(DecodeError::Malformed("no setting"))?;
            match item.error {
                None => Ok(Some(item.payload)),
                Some(error) if error.r#type() == pdpb::ErrorType::GlobalConfigNotFound => Ok(None),
                Some(error) => Err(Error::Refused(error.message)),
            }
        })
    }

    fn set_global_config(
        &self,
        path: String,
        name: String,
        value: Option<Bytes>,
    ) -> SchedulerFuture<()> {
        self.call(|mut leader| async move {
            fetch_members(&mut leader).await?;
            let kind = if value.is_some() { pdpb::EventType::Put } else { pdpb::EventType::Delete };
            let kind = kind as i32;
            let payload = value.unwrap_or_default();
            let changes =
                vec![pdpb::GlobalConfigItem { name, kind, payload, ..Default::default() }];
            let request = pdpb::StoreGlobalConfigRequest { changes, config_path: path };
            let answer = leader.client.store_global_config(request).await;
            match answer.map_err(call_failed)?.into_inner().error {
                None => Ok(()),
                Some(error) => Err(Error::Refused(error.message)),
            }
        })
    }

    fn list_regions(
        &self,
        order: RegionOrder,
        store: Option<StoreId>,
        limit: u32,
    ) -> SchedulerFuture<Vec<RegionDetail>> {
        self.call_in_bulk(move |leader| async move {
            let order = match order {
                RegionOrder::Key => kivapb::RegionOrder::Key,
                RegionOrder::Load => kivapb::RegionOrder::Load,
            };
            let request = ListRegionsRequest {
                header: header(leader.cluster),
                order: order as i32,
                store_id: store.map_or(0, StoreId::get),
                limit,
            };
            let answer = accepted!(leader.cluster_client().list_regions(request).await);
            let regions = answer.regions.into_iter().map(RegionDetail::decode);
            Ok(regions.filter_map(Result::transpose).collect::<Result<_, _>>()?)
        })
    }

    fn scatter(&self, regions: Vec<RegionId>) -> SchedulerFuture<u64> {
        self.call(move |mut leader| async move {
            let request = ScatterRegionRequest {
                header: header(leader.cluster),
                regions_id: regions.iter().map(|region| region.get()).collect(),
                ..ScatterRegionRequest::default()
            };
            let answer = accepted!(leader.client.scatter_region(request).await);
            Ok(answer.finished_percentage)
        })
    }

    fn describe_store(&self, id: StoreId) -> SchedulerFuture<Option<StoreDetail>> {
        self.call(move |leader| async move {
            let header = header(leader.cluster);
            let request = DescribeStoreRequest { header, store_id: id.get() };
            let answer = leader.cluster_client().describe_store(request).await;
            let mut answer = answer.map_err(call_failed)?.into_inner();
            match wire::header(answer.header.take()) {
                Err(Error::Refused(reason)) if reason.contains("not found") => return Ok(None),
                other => other?,
            }
            Ok(Some(StoreDetail::decode(answer)?))
        })
    }

    fn split(&self, keys: Vec<Bytes>) -> SchedulerFuture<Vec<RegionId>> {
        self.call(move |mut leader| async move {
            let header = header(leader.cluster);
            let request = SplitRegionsRequest { header, split_keys: keys, retry_limit: 0 };
            let answer = accepted!(leader.client.split_regions(request).await);
            Ok(answer.regions_id.into_iter().filter_map(RegionId::new).collect())
        })
    }

    fn keyspaces(&self) -> SchedulerFuture<Vec<KeyspaceInfo>> {
        self.call(|leader| async move {
            let header = header(leader.cluster);
            let request = GetAllKeyspacesRequest { header, ..Default::default() };
            let answer =
                accepted!(KeyspaceClient::new(leader.channel).get_all_keyspaces(request).await);
            Ok(answer.keyspaces.into_iter().map(KeyspaceInfo::decode).collect())
        })
    }

    fn add_keyspace(&self, name: String) -> SchedulerFuture<KeyspaceInfo> {
        self.call(|leader| async move {
            let request = LoadKeyspaceRequest { header: header(leader.cluster), name };
            let answer = accepted!(leader.cluster_client().add_keyspace(request).await);
            let made = answer.keyspace.ok_or(DecodeError::Malformed("no keyspace"))?;
            Ok(KeyspaceInfo::decode(made))
        })
    }
}
