//! `pdpb.PD`: the scheduler's service for clients and stores.
//!
//! Every response has a header with the cluster's id, because clients fail without one. A refusal
//! is an error in that header, and the rest of the response is empty then. Only an invalid call,
//! such as one for another cluster, returns a gRPC status.
//!
//! Only the leader serves these calls; the other members forward them ([`crate::leader_proxy`]).
//!
//! | module | contents |
//! |---|---|
//! | `errors` | conversion of refusals to protobuf |
//! | `gc` | safe points and GC barriers |
//! | `global_config` | shared settings of databases such as TiDB |
//! | `leader_streams` | queues of heartbeat streams, and lookups that wait for a heartbeat |
//! | `meta_storage` | shared key-value pairs of clients |
//! | `query_region` | lookup of many regions at a time |
//! | `regions` | regions in the form for each kind of client |
//! | `resource_groups` | resource groups and their quotas |
//! | `split` | ids for new regions, and splits requested by clients |
//! | `stream` | streams of timestamps and region heartbeats |
//!
//! # Protocol of a store
//!
//! 1. *Registration* with `PutStore`, at every start. A store without an id allocates one first
//!    (`AllocID`). It may take the address of a disconnected store that no region needs for its
//!    majority, whose peers are then replaced; otherwise the error is `DUPLICATED_ENTRY`.
//!    `STORE_TOMBSTONE` means that this id was removed permanently.
//! 2. *Log check* with `kivapb.Cluster/ReportLog`, `is_start` and the end position of the log,
//!    before any peer votes. The response names the peers that may have lost votes and acknowledged
//!    entries: they must not vote, campaign, lead or acknowledge. They keep their data until they
//!    are replaced.
//! 3. *Store heartbeats*: `StoreHeartbeat` and `ReportLog` every ten seconds; the latter also right
//!    after the first write of a new log, so that a loss is detected from then on.
//! 4. *Region heartbeats* on one stream of `RegionHeartbeat` per store: at once when leader, epoch,
//!    peers, down or pending peers change, and once a minute. `leader`, `region` with epoch and
//!    `term` are required. During joint consensus a peer may have the role `IncomingVoter` or
//!    `DemotingVoter`, and no operator step is sent.
//! 5. *Operator steps* arrive on the stream with the latest heartbeat from the leader's store, at
//!    most one per region, repeated until a heartbeat shows the result.
//!    Each has `region_id`, `region_epoch`, `target_peer` and one of:
//!
//!    | field | action of the leader |
//!    |---|---|
//!    | `change_peer_v2` with one change | propose a simple membership change |
//!    | `change_peer_v2` with several | propose a joint change that is left automatically |
//!    | `transfer_leader` | transfer leadership to `peer` |
//!    | `split_region` | split the region at `keys`, which are in the stored form |
//!
//!    Changes are `AddLearnerNode` (a new learner, or a demoted voter), `AddNode` (a new voter, or
//!    a promoted learner) and `RemoveNode`. A leader ignores a step as outdated if its `conf_ver`
//!    differs from that of `region_epoch`, or if it is not `target_peer`. A refused heartbeat is
//!    answered with an error in the header.
//! 6. *Stale peers*: a peer that has not heard from a leader for a long time calls `GetRegionByID`.
//!    It is removed if the region has no such peer and the `conf_ver` of the region is not behind
//!    its own.

mod client_mode;
mod errors;
mod gc;
mod global_config;
mod leader_streams;
mod meta_storage;
mod metadata;
mod query_region;
mod regions;
mod resource_groups;
mod scatter;
mod split;
mod stream;

use std::sync::Arc;

use bytes::Bytes;
use kiva_api::wire::boundaries::mode_of_key;
use kiva_base::api_version::KeyMode;
use kiva_base::{StoreId, Timestamp};
use kiva_control::answers::LeaderAnswers;
use kiva_net::Dialer;
use kiva_proto::keyspacepb::keyspace_server::KeyspaceServer;
use kiva_proto::kivapb::cluster_server::ClusterServer;
use kiva_proto::meta_storagepb::meta_storage_server::MetaStorageServer;
use kiva_proto::pdpb::pd_server::{Pd, PdServer};
use kiva_proto::pdpb::*;
use kiva_proto::resource_manager::resource_manager_server::ResourceManagerServer;
use kiva_scheduler::gc::GC_WORKER;
use kiva_scheduler::{
    Error, Instruction, RegionHeartbeat, RequestError, Scheduler, StoreState, wire,
};
use kiva_server_etcd::EtcdHandle;
use kiva_server_rpc::call_deadline::client_timeout;
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_server_rpc::runtime::{Shutdown, blocking};
use tonic::codegen::BoxStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use crate::cluster_status::StatusSource;
use errors::header_error;
use leader_streams::LeaderStreams;
use regions::{covers, limit_from_wire, mode_of_range, range_from_wire, report_for};

/// Services of the scheduler during one term of leadership. Clones share the state.
#[derive(Clone)]
pub struct SchedulerService {
    pub(super) scheduler: Scheduler,
    pub(super) answers: LeaderAnswers,
    pub(crate) status: StatusSource,
    /// Id of the leading member, which is this one.
    leader_id: StoreId,
    leader_streams: LeaderStreams,
    /// Keeps the pairs that clients share.
    pub(crate) etcd: EtcdHandle,
    dialer: Dialer,
    /// Version of PD and TiKV that is reported for all members and stores.
    pub(crate) reported_version: Arc<str>,
    shutdown: Shutdown,
}

/// Header of a response, and its content unless the header has an error.
pub(super) type HeaderedResult<T> = (Option<ResponseHeader>, Option<T>);

impl SchedulerService {
    /// Creates the services for one term of the member `leader_id`. Streams end when
    /// `shutdown` is requested.
    pub fn new(
        answers: LeaderAnswers,
        leader_id: StoreId,
        etcd: EtcdHandle,
        dialer: Dialer,
        reported_version: Arc<str>,
        shutdown: Shutdown,
    ) -> Self {
        let scheduler = answers.scheduler.clone();
        let leader_streams = LeaderStreams::new(answers.clone());
        let status = StatusSource::new(scheduler.clone(), leader_id, dialer.clone());
        Self {
            scheduler,
            answers,
            status,
            leader_id,
            leader_streams,
            etcd,
            dialer,
            reported_version,
            shutdown,
        }
    }

    /// Sends an instruction to a region leader. Dropped if the leader's store has no stream.
    pub fn send_instruction(&self, instruction: Instruction) {
        self.answers.send_instruction(instruction);
    }

    /// All gRPC services of the scheduler's port.
    pub fn into_routes(self) -> Routes {
        // Clients look up thousands of ranges at a time, with keys of some kilobytes.
        let pd = PdServer::new(self.clone())
            .max_decoding_message_size(REQUEST_SIZE_MAX)
            .max_encoding_message_size(RESPONSE_SIZE_MAX);
        let (reporter, health) = tonic_health::server::health_reporter();
        // The health service reports SERVING from the start, and never changes.
        drop(reporter);
        Routes::new(pd)
            .add_service(KeyspaceServer::new(self.clone()))
            .add_service(
                ClusterServer::new(self.clone())
                    .max_decoding_message_size(kiva_server_rpc::limits::REQUEST_SIZE_MAX),
            )
            .add_service(MetaStorageServer::new(self.clone()))
            .add_service(ResourceManagerServer::new(self.clone()))
            .add_service(super::tinykv::scheduler_server(self.clone()))
            .add_service(health)
    }

    /// Members with a client address.
    pub fn members(&self) -> Vec<kiva_scheduler::Member> {
        let mut members = self.scheduler.members();
        members.retain(|member| !member.client_address.is_empty());
        members
    }

    /// Id of the leading member.
    pub fn leader_id(&self) -> StoreId {
        self.leader_id
    }

    /// True when a member responds to the leader.
    pub fn is_heard(&self, member: &kiva_scheduler::Member) -> bool {
        member.id == self.leader_id || self.scheduler.is_active_member(member.id)
    }

    /// Scheduler behind the services.
    pub fn scheduler(&self) -> &Scheduler {
        &self.scheduler
    }

    /// Runs a call that waits for placement or visits all regions, off the thread of the
    /// timestamps.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Scheduler) -> T + Send + 'static,
    ) -> T {
        let scheduler = self.scheduler.clone();
        blocking(move || call(&scheduler)).await
    }

    /// Opener of connections to the other processes of the cluster.
    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Header without an error.
    pub(super) fn header(&self) -> Option<ResponseHeader> {
        Some(ResponseHeader { cluster_id: self.scheduler.cluster_id().get(), error: None })
    }

    /// Refuses a call that is meant for another cluster or names none.
    pub(super) fn check(&self, header: &Option<RequestHeader>) -> Result<(), Status> {
        let ours = self.scheduler.cluster_id().get();
        match header.as_ref().map_or(0, |header| header.cluster_id) {
            named if named == ours => Ok(()),
            named => Err(Status::failed_precondition(format!(
                "mismatch cluster id, need {ours} but got {named}"
            ))),
        }
    }

    /// Converts a result into a header and the content of the response. The loss of leadership
    /// becomes a gRPC status: the outcome is unknown then, and the caller has to find the new
    /// leader.
    pub(super) fn respond<T>(
        &self,
        outcome: Result<T, impl Into<Error>>,
    ) -> Result<HeaderedResult<T>, Status> {
        match outcome.map_err(Into::into) {
            Ok(outcome) => Ok((self.header(), Some(outcome))),
            Err(Error::Rejected(refusal)) => {
                let error = Some(header_error(&refusal));
                let header = self.header().map(|header| ResponseHeader { error, ..header });
                Ok((header, None))
            }
            Err(Error::LeadershipLost(lost)) => Err(Status::unavailable(lost.to_string())),
        }
    }

    /// Converts a member for clients.
    fn member_to_wire(&self, member: &kiva_scheduler::Member) -> Member {
        Member {
            name: member.name.clone(),
            member_id: member.id.get(),
            peer_urls: vec![self.dialer.url(&member.peer_address)],
            client_urls: vec![self.dialer.url(&member.client_address)],
            binary_version: self.reported_version.to_string(),
            ..Member::default()
        }
    }

    /// Converts a store for clients.
    fn store_to_wire(&self, view: &kiva_scheduler::StoreView) -> kiva_proto::metapb::Store {
        let version = self.reported_version.to_string();
        kiva_proto::metapb::Store { version, ..wire::store_view_to_wire(view) }
    }
}

#[tonic::async_trait]
impl Pd for SchedulerService {
    async fn get_members(&self, _: Request<GetMembersRequest>) -> Served<GetMembersResponse> {
        let members: Vec<_> =
            self.members().iter().map(|member| self.member_to_wire(member)).collect();
        let leader =
            members.iter().find(|member| member.member_id == self.leader_id.get()).cloned();
        let header = self.header();
        Ok(Response::new(GetMembersResponse {
            header,
            members,
            leader: leader.clone(),
            etcd_leader: leader,
        }))
    }

    async fn get_cluster_info(
        &self,
        _: Request<GetClusterInfoRequest>,
    ) -> Served<GetClusterInfoResponse> {
        Ok(Response::new(GetClusterInfoResponse {
            header: self.header(),
            service_modes: vec![ServiceMode::PdSvcMode as i32],
            tso_urls: Vec::new(),
        }))
    }

    async fn tso(&self, request: Request<Streaming<TsoRequest>>) -> Served<BoxStream<TsoResponse>> {
        let decodes = client_mode::decodes_boundaries(request.metadata().as_ref());
        Ok(Response::new(stream::timestamps(self.clone(), request.into_inner(), decodes)))
    }

    async fn is_bootstrapped(
        &self,
        request: Request<IsBootstrappedRequest>,
    ) -> Served<IsBootstrappedResponse> {
        self.check(&request.get_ref().header)?;
        Ok(Response::new(IsBootstrappedResponse {
            header: self.header(),
            bootstrapped: self.scheduler.is_bootstrapped(),
        }))
    }

    async fn bootstrap(&self, request: Request<BootstrapRequest>) -> Served<BootstrapResponse> {
        let BootstrapRequest { header, store, region } = request.into_inner();
        self.check(&header)?;
        let parts = || -> Result<_, RequestError> {
            let store = store.ok_or(errors::missing("store"))?;
            let region = region.ok_or(errors::missing("region"))?;
            let region = wire::region_from_wire(&region)?;
            Ok((wire::store_from_wire(&store)?, RegionHeartbeat::new(region)))
        };
        let (header, _) = match parts() {
            Ok((store, region)) => self.respond(self.scheduler.bootstrap(store, region).await)?,
            Err(refusal) => self.respond(Err(refusal))?,
        };
        Ok(Response::new(BootstrapResponse { header }))
    }

    async fn alloc_id(&self, request: Request<AllocIdRequest>) -> Served<AllocIdResponse> {
        let AllocIdRequest { header, count } = request.into_inner();
        self.check(&header)?;
        let (header, id) = self.respond(self.scheduler.ids(count).await)?;
        Ok(Response::new(AllocIdResponse {
            header,
            count: if id.is_some() { count.max(1) } else { 0 },
            id: id.unwrap_or_default(),
        }))
    }

    async fn put_store(&self, request: Request<PutStoreRequest>) -> Served<PutStoreResponse> {
        let PutStoreRequest { header, store } = request.into_inner();
        self.check(&header)?;
        let store = store.ok_or(errors::missing("store"));
        let (header, _) = match store.and_then(|store| wire::store_from_wire(&store)) {
            Ok(store) => self.respond(self.scheduler.put_store(store).await)?,
            Err(malformed) => self.respond(Err(RequestError::from(malformed)))?,
        };
        Ok(Response::new(PutStoreResponse { header }))
    }

    async fn is_snapshot_recovering(
        &self,
        request: Request<IsSnapshotRecoveringRequest>,
    ) -> Served<IsSnapshotRecoveringResponse> {
        self.check(&request.get_ref().header)?;
        Ok(Response::new(IsSnapshotRecoveringResponse { header: self.header(), marked: false }))
    }

    async fn get_store(&self, request: Request<GetStoreRequest>) -> Served<GetStoreResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let (header, view) = self.respond(self.scheduler.store(request.store_id))?;
        Ok(Response::new(GetStoreResponse {
            header,
            store: view.as_ref().map(|view| self.store_to_wire(view)),
            stats: view.map(|view| wire::stats_to_wire(view.store.id, &view.stats)),
        }))
    }

    async fn get_all_stores(
        &self,
        request: Request<GetAllStoresRequest>,
    ) -> Served<GetAllStoresResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let mut stores = self.scheduler.stores();
        if request.exclude_tombstone_stores {
            stores.retain(|view| view.store.state != StoreState::Tombstone);
        }
        Ok(Response::new(GetAllStoresResponse {
            header: self.header(),
            stores: stores.iter().map(|view| self.store_to_wire(view)).collect(),
        }))
    }

    async fn store_heartbeat(
        &self,
        request: Request<StoreHeartbeatRequest>,
    ) -> Served<StoreHeartbeatResponse> {
        let StoreHeartbeatRequest { header, stats } = request.into_inner();
        self.check(&header)?;
        let processed = match stats {
            Some(stats) => {
                let id = stats.store_id;
                self.scheduler.on_store_heartbeat(id, wire::stats_from_wire(&stats))
            }
            None => Err(errors::missing("stats").into()),
        };
        let (header, _) = self.respond(processed)?;
        let cluster_version = self.reported_version.to_string();
        Ok(Response::new(StoreHeartbeatResponse { header, cluster_version }))
    }

    async fn report_min_resolved_ts(
        &self,
        request: Request<ReportMinResolvedTsRequest>,
    ) -> Served<ReportMinResolvedTsResponse> {
        let ReportMinResolvedTsRequest { header, store_id, min_resolved_ts, complete_ts } =
            request.into_inner();
        self.check(&header)?;
        let processed = self.scheduler.on_resolved_ts(
            store_id,
            Timestamp(min_resolved_ts),
            Timestamp(complete_ts),
        );
        let (header, _) = self.respond(processed)?;
        Ok(Response::new(ReportMinResolvedTsResponse { header }))
    }

    async fn region_heartbeat(
        &self,
        request: Request<Streaming<RegionHeartbeatRequest>>,
    ) -> Served<BoxStream<RegionHeartbeatResponse>> {
        let requests = request.into_inner();
        Ok(Response::new(stream::reports(self.clone(), requests)))
    }

    async fn get_region(&self, request: Request<GetRegionRequest>) -> Served<GetRegionResponse> {
        let client_timeout = client_timeout(request.metadata().as_ref());
        let request = request.into_inner();
        self.check(&request.header)?;
        let mode = self.client_mode(mode_of_key(&request.region_key));
        self.region(
            mode,
            self.leader_streams.region_by_key(&request.region_key, client_timeout).await,
        )
    }

    async fn get_prev_region(
        &self,
        request: Request<GetRegionRequest>,
    ) -> Served<GetRegionResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let mode = self.client_mode(mode_of_key(&request.region_key));
        self.region(mode, self.region_before(mode, &request.region_key))
    }

    async fn get_region_by_id(
        &self,
        request: Request<GetRegionByIdRequest>,
    ) -> Served<GetRegionResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        self.region(self.client_mode(KeyMode::Txn), self.scheduler.region_by_id(request.region_id))
    }

    async fn query_region(
        &self,
        request: Request<Streaming<QueryRegionRequest>>,
    ) -> Served<BoxStream<QueryRegionResponse>> {
        let client_timeout = client_timeout(request.metadata().as_ref());
        let answer = move |service, request| query_region::answer(service, request, client_timeout);
        Ok(Response::new(stream::answers(self.clone(), request.into_inner(), answer)))
    }

    async fn scan_regions(
        &self,
        request: Request<ScanRegionsRequest>,
    ) -> Served<ScanRegionsResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let mode = self.client_mode(mode_of_range(&request.start_key, &request.end_key));
        let range = range_from_wire(request.start_key, request.end_key);
        let limit = limit_from_wire(request.limit);
        let found = if request.with_raw_regions {
            self.scheduler.regions(&range, limit)
        } else {
            self.regions_for(mode, range, limit)
        };
        let (header, found) = self.respond(found)?;
        let regions: Vec<_> =
            found.unwrap_or_default().iter().map(|report| report_for(mode, report)).collect();
        Ok(Response::new(ScanRegionsResponse {
            header,
            region_metas: regions.iter().filter_map(|found| found.region.clone()).collect(),
            // An unknown leader is an empty peer, so that both lists have the same length.
            leaders: regions.iter().map(|found| found.leader.unwrap_or_default()).collect(),
            regions,
        }))
    }

    async fn batch_scan_regions(
        &self,
        request: Request<BatchScanRegionsRequest>,
    ) -> Served<BatchScanRegionsResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let mut left = limit_from_wire(request.limit);
        let mut regions: Vec<Region> = Vec::new();
        let mut last = None;
        for range in request.ranges {
            let mode = self.client_mode(mode_of_range(&range.start_key, &range.end_key));
            let range = range_from_wire(range.start_key, range.end_key);
            let (header, found) = self.respond(self.regions_for(mode, range.clone(), left))?;
            let Some(found) = found else {
                return Ok(Response::new(BatchScanRegionsResponse { header, regions: Vec::new() }));
            };
            // A result cut short by the limit is no gap.
            if request.contain_all_key_range && found.len() < left && !covers(mode, &found, &range)
            {
                let header = self.header().map(|header| ResponseHeader {
                    error: Some(errors::range_not_covered()),
                    ..header
                });
                return Ok(Response::new(BatchScanRegionsResponse { header, regions: Vec::new() }));
            }
            for report in found {
                // Neighbouring ranges may share a region.
                if last.replace(report.region.id) != Some(report.region.id) {
                    regions.push(report_for(mode, &report));
                    left = left.saturating_sub(1);
                }
            }
            if left == 0 {
                break;
            }
        }
        Ok(Response::new(BatchScanRegionsResponse { header: self.header(), regions }))
    }

    async fn ask_batch_split(
        &self,
        request: Request<AskBatchSplitRequest>,
    ) -> Served<AskBatchSplitResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        Ok(Response::new(split::ids(self, request).await?))
    }

    async fn report_batch_split(
        &self,
        request: Request<ReportBatchSplitRequest>,
    ) -> Served<ReportBatchSplitResponse> {
        let ReportBatchSplitRequest { header, regions } = request.into_inner();
        self.check(&header)?;
        let regions: Result<Vec<_>, _> = regions.iter().map(wire::region_from_wire).collect();
        let checked =
            regions.map_err(RequestError::from).and_then(|it| self.scheduler.on_split_report(&it));
        let (header, _) = self.respond(checked)?;
        Ok(Response::new(ReportBatchSplitResponse { header }))
    }

    async fn split_and_scatter_regions(
        &self,
        request: Request<SplitAndScatterRegionsRequest>,
    ) -> Served<SplitAndScatterRegionsResponse> {
        let SplitAndScatterRegionsRequest { header, split_keys, group, .. } = request.into_inner();
        self.check(&header)?;
        let SplitRegionsResponse { header, finished_percentage, regions_id } =
            split::split_regions(self, split_keys).await;
        Ok(Response::new(SplitAndScatterRegionsResponse {
            header,
            split_finished_percentage: finished_percentage,
            scatter_finished_percentage: scatter::start(self, &regions_id, &group).await,
            regions_id,
        }))
    }

    async fn split_regions(
        &self,
        request: Request<SplitRegionsRequest>,
    ) -> Served<SplitRegionsResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        Ok(Response::new(split::split_regions(self, request.split_keys).await))
    }

    async fn scatter_region(
        &self,
        request: Request<ScatterRegionRequest>,
    ) -> Served<ScatterRegionResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let one = request.region.map_or(request.region_id, |region| region.id);
        let ids = if request.regions_id.is_empty() { vec![one] } else { request.regions_id };
        let finished_percentage = scatter::start(self, &ids, &request.group).await;
        Ok(Response::new(ScatterRegionResponse { header: self.header(), finished_percentage }))
    }

    async fn get_operator(
        &self,
        request: Request<GetOperatorRequest>,
    ) -> Served<GetOperatorResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let header = self.header();
        // A response without a description means that there is no operator.
        let found = self.blocking(move |it| it.operator_of(request.region_id)).await;
        Ok(Response::new(match found {
            None => GetOperatorResponse { header, ..Default::default() },
            Some(view) => GetOperatorResponse {
                header,
                region_id: request.region_id,
                desc: Bytes::from_static(view.operator.description.as_bytes()),
                status: view.status.encode() as i32,
                kind: Bytes::from_static(b"region"),
            },
        }))
    }

    async fn get_min_ts(&self, request: Request<GetMinTsRequest>) -> Served<GetMinTsResponse> {
        self.check(&request.get_ref().header)?;
        let (header, found) = self.respond(self.scheduler.timestamps(1).await)?;
        let timestamp = found.map(stream::timestamp_to_wire);
        Ok(Response::new(GetMinTsResponse { header, timestamp }))
    }

    async fn get_gc_state(
        &self,
        request: Request<GetGcStateRequest>,
    ) -> Served<GetGcStateResponse> {
        let GetGcStateRequest { header, keyspace_scope, exclude_gc_barriers } =
            request.into_inner();
        self.check(&header)?;
        let (header, gc_state) = self.gc_state(keyspace_scope, !exclude_gc_barriers).await?;
        Ok(Response::new(GetGcStateResponse { header, gc_state }))
    }

    async fn get_all_keyspaces_gc_states(
        &self,
        request: Request<GetAllKeyspacesGcStatesRequest>,
    ) -> Served<GetAllKeyspacesGcStatesResponse> {
        let request = request.into_inner();
        self.check(&request.header)?;
        let scope = |keyspace_id| Some(KeyspaceScope { keyspace_id });
        let all = self.gc_state(scope(gc::NO_KEYSPACE), !request.exclude_gc_barriers);
        let (header, state) = all.await?;
        // For clients these entries mean that the keyspaces have no safe points of their own.
        let keyspaces = self
            .scheduler
            .keyspaces()
            .into_iter()
            .map(|keyspace| GcState { keyspace_scope: scope(keyspace.id), ..GcState::default() });
        Ok(Response::new(GetAllKeyspacesGcStatesResponse {
            header,
            gc_states: state.into_iter().chain(keyspaces).collect(),
            // Global barriers are not distinguished from others.
            global_gc_barriers: Vec::new(),
        }))
    }

    async fn advance_txn_safe_point(
        &self,
        request: Request<AdvanceTxnSafePointRequest>,
    ) -> Served<AdvanceTxnSafePointResponse> {
        let AdvanceTxnSafePointRequest { header, keyspace_scope, target } = request.into_inner();
        self.check(&header)?;
        let (header, advanced) = self.advance(keyspace_scope, target, true).await?;
        let answer = AdvanceTxnSafePointResponse { header, ..Default::default() };
        Ok(Response::new(advanced.map_or(answer.clone(), |it| AdvanceTxnSafePointResponse {
            old_txn_safe_point: it.before.0,
            new_txn_safe_point: it.now.0,
            blocker_description: it.blocker.as_ref().map(gc::blocker).unwrap_or_default(),
            ..answer
        })))
    }

    async fn advance_gc_safe_point(
        &self,
        request: Request<AdvanceGcSafePointRequest>,
    ) -> Served<AdvanceGcSafePointResponse> {
        let AdvanceGcSafePointRequest { header, keyspace_scope, target } = request.into_inner();
        self.check(&header)?;
        let (header, advanced) = self.advance(keyspace_scope, target, false).await?;
        let (old, new) = advanced.map_or((0, 0), |it| (it.before.0, it.now.0));
        Ok(Response::new(AdvanceGcSafePointResponse {
            header,
            old_gc_safe_point: old,
            new_gc_safe_point: new,
        }))
    }

    async fn set_global_gc_barrier(
        &self,
        request: Request<SetGlobalGcBarrierRequest>,
    ) -> Served<SetGlobalGcBarrierResponse> {
        let (request, name) = gc::with_name(request, |it| &it.barrier_id);
        self.check(&request.header)?;
        let at = Timestamp(request.barrier_ts);
        let set = self.scheduler.set_gc_barrier(&name, request.ttl_seconds, at).await;
        let (header, set) = self.respond(set)?;
        let new_barrier_info = set.map(gc::global_barrier);
        Ok(Response::new(SetGlobalGcBarrierResponse { header, new_barrier_info }))
    }

    async fn delete_global_gc_barrier(
        &self,
        request: Request<DeleteGlobalGcBarrierRequest>,
    ) -> Served<DeleteGlobalGcBarrierResponse> {
        let (request, name) = gc::with_name(request, |it| &it.barrier_id);
        self.check(&request.header)?;
        let deleted = self.scheduler.delete_gc_barrier(&name).await;
        let (header, deleted) = self.respond(deleted)?;
        let deleted_barrier_info = deleted.flatten().map(gc::global_barrier);
        Ok(Response::new(DeleteGlobalGcBarrierResponse { header, deleted_barrier_info }))
    }

    async fn get_gc_safe_point_v2(
        &self,
        request: Request<GetGcSafePointV2Request>,
    ) -> Served<GetGcSafePointV2Response> {
        self.check(&request.get_ref().header)?;
        let (header, safe_point) = self.respond(self.scheduler.safe_point().await)?;
        let safe_point = safe_point.unwrap_or_default().0;
        Ok(Response::new(GetGcSafePointV2Response { header, safe_point }))
    }

    async fn update_gc_safe_point_v2(
        &self,
        request: Request<UpdateGcSafePointV2Request>,
    ) -> Served<UpdateGcSafePointV2Response> {
        let UpdateGcSafePointV2Request { header, keyspace_id, safe_point } = request.into_inner();
        self.check(&header)?;
        let (header, safe_point) = match gc::check_all(keyspace_id) {
            Ok(()) => self.advance_both(safe_point).await?,
            Err(refusal) => self.respond(Err(refusal))?,
        };
        let new_safe_point = safe_point.unwrap_or_default().0;
        Ok(Response::new(UpdateGcSafePointV2Response { header, new_safe_point }))
    }

    async fn update_service_safe_point_v2(
        &self,
        request: Request<UpdateServiceSafePointV2Request>,
    ) -> Served<UpdateServiceSafePointV2Response> {
        let (_, sender, request) = request.into_parts();
        self.check(&request.header)?;
        let may = if &request.service_id[..] == GC_WORKER {
            gc::check_all(request.keyspace_id)
        } else {
            Ok(())
        };
        let safe_point = Timestamp(request.safe_point);
        let ttl = request.ttl;
        let (header, held) = match may {
            Ok(()) => self.update_service(&sender, request.service_id, ttl, safe_point).await?,
            Err(refusal) => self.respond(Err(refusal))?,
        };
        let answer = UpdateServiceSafePointV2Response { header, ..Default::default() };
        Ok(Response::new(match held {
            None => answer,
            Some((hold, ttl)) => UpdateServiceSafePointV2Response {
                service_id: hold.service,
                ttl,
                min_safe_point: hold.safe_point.0,
                ..answer
            },
        }))
    }

    async fn set_gc_barrier(
        &self,
        request: Request<SetGcBarrierRequest>,
    ) -> Served<SetGcBarrierResponse> {
        let (request, name) = gc::with_name(request, |it| &it.barrier_id);
        self.check(&request.header)?;
        let at = Timestamp(request.barrier_ts);
        let set = self.scheduler.set_gc_barrier(&name, request.ttl_seconds, at).await;
        let (header, set) = self.respond(set)?;
        Ok(Response::new(SetGcBarrierResponse { header, new_barrier_info: set.map(gc::barrier) }))
    }

    async fn delete_gc_barrier(
        &self,
        request: Request<DeleteGcBarrierRequest>,
    ) -> Served<DeleteGcBarrierResponse> {
        let (request, name) = gc::with_name(request, |it| &it.barrier_id);
        self.check(&request.header)?;
        let deleted = self.scheduler.delete_gc_barrier(&name).await;
        let (header, deleted) = self.respond(deleted)?;
        let deleted_barrier_info = deleted.flatten().map(gc::barrier);
        Ok(Response::new(DeleteGcBarrierResponse { header, deleted_barrier_info }))
    }

    async fn get_gc_safe_point(
        &self,
        request: Request<GetGcSafePointRequest>,
    ) -> Served<GetGcSafePointResponse> {
        self.check(&request.get_ref().header)?;
        let (header, safe_point) = self.respond(self.scheduler.safe_point().await)?;
        let safe_point = safe_point.unwrap_or_default().0;
        Ok(Response::new(GetGcSafePointResponse { header, safe_point }))
    }

    async fn set_external_timestamp(
        &self,
        request: Request<SetExternalTimestampRequest>,
    ) -> Served<SetExternalTimestampResponse> {
        let SetExternalTimestampRequest { header, timestamp } = request.into_inner();
        self.check(&header)?;
        let set = self.scheduler.set_external_ts(Timestamp(timestamp)).await;
        let (header, _) = self.respond(set)?;
        Ok(Response::new(SetExternalTimestampResponse { header }))
    }

    async fn get_external_timestamp(
        &self,
        request: Request<GetExternalTimestampRequest>,
    ) -> Served<GetExternalTimestampResponse> {
        self.check(&request.get_ref().header)?;
        let (header, found) = self.respond(self.scheduler.external_ts().await)?;
        let timestamp = found.unwrap_or_default().0;
        Ok(Response::new(GetExternalTimestampResponse { header, timestamp }))
    }

    async fn get_cluster_config(
        &self,
        request: Request<GetClusterConfigRequest>,
    ) -> Served<GetClusterConfigResponse> {
        self.check(&request.get_ref().header)?;
        let id = self.scheduler.cluster_id().get();
        let max_peer_count = self.scheduler.replicas();
        let cluster = Some(kiva_proto::metapb::Cluster { id, max_peer_count });
        Ok(Response::new(GetClusterConfigResponse { header: self.header(), cluster }))
    }

    async fn store_global_config(
        &self,
        request: Request<StoreGlobalConfigRequest>,
    ) -> Served<StoreGlobalConfigResponse> {
        Ok(Response::new(global_config::store(self, request.into_inner()).await?))
    }

    async fn load_global_config(
        &self,
        request: Request<LoadGlobalConfigRequest>,
    ) -> Served<LoadGlobalConfigResponse> {
        Ok(Response::new(global_config::load(self, request.into_inner()).await?))
    }

    async fn watch_global_config(
        &self,
        request: Request<WatchGlobalConfigRequest>,
    ) -> Served<BoxStream<WatchGlobalConfigResponse>> {
        Ok(Response::new(global_config::watch(self, request.into_inner()).await?))
    }

    async fn update_gc_safe_point(
        &self,
        request: Request<UpdateGcSafePointRequest>,
    ) -> Served<UpdateGcSafePointResponse> {
        let UpdateGcSafePointRequest { header, safe_point } = request.into_inner();
        self.check(&header)?;
        let (header, safe_point) = self.advance_both(safe_point).await?;
        let new_safe_point = safe_point.unwrap_or_default().0;
        Ok(Response::new(UpdateGcSafePointResponse { header, new_safe_point }))
    }

    async fn update_service_gc_safe_point(
        &self,
        request: Request<UpdateServiceGcSafePointRequest>,
    ) -> Served<UpdateServiceGcSafePointResponse> {
        let (_, sender, request) = request.into_parts();
        self.check(&request.header)?;
        let safe_point = Timestamp(request.safe_point);
        let ttl = request.ttl;
        let (header, held) =
            self.update_service(&sender, request.service_id, ttl, safe_point).await?;
        let Some((hold, ttl)) = held else {
            let empty = UpdateServiceGcSafePointResponse { header, ..Default::default() };
            return Ok(Response::new(empty));
        };
        Ok(Response::new(UpdateServiceGcSafePointResponse {
            header,
            service_id: hold.service,
            ttl,
            min_safe_point: hold.safe_point.0,
        }))
    }
}
