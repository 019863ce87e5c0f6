//! gRPC client of the scheduler, as a store uses it: the port of [`kiva_control`].

mod activity;
mod addresses;
mod channel;
mod connect;
mod error;
mod metrics;
mod timestamps;
mod users;

use std::future::ready;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_api::store::RangeChange;
use kiva_base::clock::BoxFuture;
use kiva_base::error::WaitFor;
use kiva_base::{ClusterId, ClusterVersion, KeyRange, Region, RegionId, StoreId, Timestamp};
use kiva_control::error::SchedulerCallResult;
use kiva_control::failover::MemberFailover;
use kiva_control::port::{LogVerdict, NodeVerdict, OperatorSteps, SchedulerCalls};
use kiva_control::wire::{report_to_wire, split_ids_from_wire, step_from_wire};
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::kivapb::{
    IsRangeServedRequest, RecordRangeChangeRequest, ReportLogRequest, ReportVersionRequest,
    ReportWaitsRequest,
};
use kiva_proto::metapb;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::*;
use kiva_raftstore::placement::{PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::{Store, wire};
use tonic::{Code, Response, Status};

use error::{check_header, rpc_error};

pub(crate) use activity::ActivityTask;
pub use addresses::SchedulerAddressResolver;
pub use channel::MemberChannel;
pub use connect::connect;
pub use kiva_control::error::SchedulerClientError;
pub use kiva_control::registration::register_store;
pub(crate) use metrics::SchedulerCallMetrics;
pub(crate) use users::StorePolicySource;

/// Connection to the scheduler of a known cluster.
#[derive(Clone)]
pub struct SchedulerConnection {
    channel: MemberChannel,
    idle_timestamps: Arc<Mutex<Option<timestamps::TimestampStream>>>,
}

fn header(cluster: ClusterId) -> RequestHeader {
    RequestHeader { cluster_id: cluster.get(), ..Default::default() }
}

impl SchedulerConnection {
    /// Returns a resolver for the addresses of other stores.
    pub(crate) fn addresses(&self) -> SchedulerAddressResolver {
        SchedulerAddressResolver::new(self.members().cluster(), self.pd())
    }

    fn header(&self) -> Option<RequestHeader> {
        Some(header(self.members().cluster()))
    }

    fn pd(&self) -> PdClient<MemberChannel> {
        PdClient::new(self.channel.clone())
    }

    fn cluster_service(&self) -> ClusterClient<MemberChannel> {
        ClusterClient::new(self.channel.clone())
    }

    /// Returns the operator step in a heartbeat response, if any.
    fn step(&self, answer: &RegionHeartbeatResponse) -> Option<PlacementCommand> {
        if let Err(error) = check_header("RegionHeartbeat", &answer.header) {
            tracing::debug!(%error, "heartbeat refused");
            return None;
        }
        self.metrics().on_instruction(answer);
        let warn = |error: &_| tracing::warn!(%error, "malformed operator step from the scheduler");
        step_from_wire(answer).inspect_err(warn).ok()?
    }
}

/// Awaits a call, and returns its response unless the status or the header has an error.
macro_rules! checked {
    ($name:literal, $call:expr) => {{
        let response = $call.await.map_err(rpc_error($name))?.into_inner();
        check_header($name, &response.header)?;
        response
    }};
}

#[tonic::async_trait]
impl SchedulerCalls for SchedulerConnection {
    fn members(&self) -> &MemberFailover {
        &self.channel.members
    }

    async fn alloc_id(&self) -> SchedulerCallResult<u64> {
        let request = AllocIdRequest { header: self.header(), count: 1 };
        Ok(checked!("AllocID", self.pd().alloc_id(request)).id)
    }

    async fn is_bootstrapped(&self) -> SchedulerCallResult<bool> {
        let request = IsBootstrappedRequest { header: self.header() };
        Ok(checked!("IsBootstrapped", self.pd().is_bootstrapped(request)).bootstrapped)
    }

    async fn bootstrap(&self, store: Store, region: Region) -> SchedulerCallResult<()> {
        let store = Some(wire::store_to_wire(&store));
        let region = Some(wire::region_to_wire(&region));
        let answer =
            self.pd().bootstrap(BootstrapRequest { header: self.header(), store, region }).await;
        let header = answer.map_err(rpc_error("Bootstrap"))?.into_inner().header;
        if has_error(&header, ErrorType::AlreadyBootstrapped) {
            return Ok(());
        }
        check_header("Bootstrap", &header)
    }

    async fn put_store(&self, store: Store) -> SchedulerCallResult<()> {
        let store = Some(wire::store_to_wire(&store));
        checked!("PutStore", self.pd().put_store(PutStoreRequest { header: self.header(), store }));
        Ok(())
    }

    async fn region(&self, id: RegionId) -> SchedulerCallResult<Option<Region>> {
        let header = self.header();
        let request = GetRegionByIdRequest { header, region_id: id.get(), ..Default::default() };
        let answer = checked!("GetRegionByID", self.pd().get_region_by_id(request));
        decode_region("GetRegionByID", answer.region.as_ref())
    }

    async fn region_with(&self, key: Bytes) -> SchedulerCallResult<Option<Region>> {
        let request = ScanRegionsRequest {
            header: self.header(),
            end_key: kiva_base::successor(&key),
            start_key: key,
            limit: 1,
            with_raw_regions: true,
        };
        let answer = checked!("ScanRegions", self.pd().scan_regions(request));
        decode_region("ScanRegions", answer.region_metas.first())
    }

    async fn is_range_served(&self, range: KeyRange) -> SchedulerCallResult<bool> {
        let request = IsRangeServedRequest {
            header: self.header(),
            start_key: range.start().clone(),
            end_key: range.end().clone(),
        };
        let answer = self.cluster_service().is_range_served(request).await;
        Ok(if_implemented("IsRangeServed", answer)?.is_served)
    }

    async fn split_ids(&self, request: SplitIdRequest) -> SchedulerCallResult<Vec<NewRegionIds>> {
        let request = AskBatchSplitRequest {
            header: self.header(),
            region: Some(wire::region_to_wire(&request.record.region)),
            split_count: u32::try_from(request.count).unwrap_or(u32::MAX),
        };
        split_ids_from_wire(&checked!("AskBatchSplit", self.pd().ask_batch_split(request)).ids)
            .map_err(|source| SchedulerClientError::Malformed { call: "AskBatchSplit", source })
    }

    async fn timestamp(&self) -> SchedulerCallResult<Timestamp> {
        self.fetch_timestamp().await
    }

    async fn safe_point(&self) -> SchedulerCallResult<Timestamp> {
        let request = GetGcSafePointRequest { header: self.header() };
        Ok(Timestamp(checked!("GetGCSafePoint", self.pd().get_gc_safe_point(request)).safe_point))
    }

    async fn open_stream(
        &self,
        reports: BoxStream<'static, RegionReport>,
    ) -> SchedulerCallResult<OperatorSteps> {
        let this = self.clone();
        let requests = reports.map(move |report| {
            this.metrics().on_report(&report);
            RegionHeartbeatRequest { header: this.header(), ..report_to_wire(&report) }
        });
        let failed = |status| rpc_error("RegionHeartbeat")(status);
        let mut pd = self.pd();
        let opening: BoxFuture<'_, _> = Box::pin(pd.region_heartbeat(requests));
        let answers = opening.await.map_err(failed)?.into_inner().map_err(failed);
        let this = self.clone();
        Ok(answers.try_filter_map(move |answer| ready(Ok(this.step(&answer)))).boxed())
    }

    async fn store_heartbeat(
        &self,
        store: &Store,
        stats: kiva_scheduler::StoreStats,
    ) -> SchedulerCallResult<()> {
        let start_time = u32::try_from(store.start_timestamp).unwrap_or(u32::MAX);
        let stats = Some(StoreStats { start_time, ..wire::stats_to_wire(store.id, &stats) });
        let request = StoreHeartbeatRequest { header: self.header(), stats };
        let answer =
            self.pd().store_heartbeat(request).await.map_err(rpc_error("StoreHeartbeat"))?;
        if has_error(&answer.get_ref().header, ErrorType::StoreTombstone) {
            return Err(SchedulerClientError::Tombstone);
        }
        Ok(())
    }

    async fn report_log(
        &self,
        store: StoreId,
        report: LogReport,
    ) -> SchedulerCallResult<LogVerdict> {
        let request = ReportLogRequest {
            header: self.header(),
            store_id: store.get(),
            position: report.position,
            is_start: report.is_start,
            binary_version: ClusterVersion::CURRENT.0,
            log_id: report.log_id,
        };
        let answer = checked!("ReportLog", self.cluster_service().report_log(request));
        Ok(LogVerdict {
            lost_peers: wire::lost_peers_from_wire(answer.lost_below, &answer.intact),
            log_id: answer.log_id,
            cluster_version: ClusterVersion::new(answer.cluster_version),
        })
    }

    async fn report_resolved_ts(
        &self,
        store: StoreId,
        ts: Timestamp,
        complete_ts: Timestamp,
    ) -> SchedulerCallResult<()> {
        let header = self.header();
        let request = ReportMinResolvedTsRequest {
            header,
            store_id: store.get(),
            min_resolved_ts: ts.0,
            complete_ts: complete_ts.0,
        };
        if_implemented("ReportMinResolvedTS", self.pd().report_min_resolved_ts(request).await)
            .map(drop)
    }

    async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> SchedulerCallResult<Timestamp> {
        let header = self.header();
        let change = Some(change.encode());
        let request = RecordRangeChangeRequest { header, change, is_finished };
        let mut service = self.cluster_service();
        Ok(Timestamp(checked!("RecordRangeChange", service.record_range_change(request)).begin_ts))
    }

    async fn report_waits(
        &self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> SchedulerCallResult<Vec<Vec<WaitFor>>> {
        let waits = waits.into_iter().map(wire::wait_to_wire).collect();
        let request = ReportWaitsRequest { header: self.header(), store_id: store.get(), waits };
        let cycles = checked!("ReportWaits", self.cluster_service().report_waits(request)).circles;
        let cycles = cycles.into_iter().map(|it| it.waits.into_iter().map(wire::wait_from_wire));
        Ok(cycles.map(Iterator::collect).collect())
    }

    async fn report_node(
        &self,
        store: StoreId,
        versions: VersionReport,
        machine: NodeReport,
    ) -> SchedulerCallResult<NodeVerdict> {
        let request = ReportVersionRequest {
            header: self.header(),
            node: Some(ClusterNode::Store(store).encode()),
            versions: Some(versions.encode()),
            ..wire::node_report_to_wire(machine)
        };
        let answer = checked!("ReportVersion", self.cluster_service().report_version(request));
        Ok(kiva_control::wire::verdict_from_wire(answer))
    }
}

fn has_error(header: &Option<ResponseHeader>, kind: ErrorType) -> bool {
    header.iter().flat_map(|header| &header.error).any(|error| error.r#type() == kind)
}

/// Returns an empty response for a call that an older member lacks.
fn if_implemented<T: Default>(
    call: &'static str,
    answer: Result<Response<T>, Status>,
) -> SchedulerCallResult<T> {
    match answer {
        Err(status) if status.code() == Code::Unimplemented => Ok(T::default()),
        answer => answer.map(Response::into_inner).map_err(rpc_error(call)),
    }
}

fn decode_region(
    call: &'static str,
    region: Option<&metapb::Region>,
) -> SchedulerCallResult<Option<Region>> {
    let decoded = region.map(wire::region_from_wire).transpose();
    decoded.map_err(|source| SchedulerClientError::Malformed { call, source })
}
