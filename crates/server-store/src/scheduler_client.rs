//! gRPC client of the scheduler, as a store uses it.
//!
//! [`connect()`] finds a scheduler and learns the cluster's id, [`register_store`] registers the
//! store and bootstraps an empty cluster, [`run_heartbeats`] reports the store and its regions.
//! Each step can be repeated after a crash.

mod activity;
mod addresses;
mod channel;
mod connect;
mod deadlocks;
mod error;
mod gc;
mod log_report;
mod metrics;
mod orphan_locks;
mod resolved_ts;
mod users;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::clock::BoxFuture;
use kiva_base::{
    Clock, ClusterId, Epoch, KeyRange, Moment, Peer, PeerId, PeerRole, Region, RegionId, StoreId,
    Timestamp,
};
use kiva_engine::{Engine, EngineError, WriteBatch};
use kiva_kv::future_ts::TimestampSource;
use kiva_kv::{ApiVersion, Executor};
use kiva_proto::kivapb::IsRangeServedRequest;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::metapb::{self, StoreLabel};
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::*;
use kiva_raft::NodeId;
use kiva_raftlog::Log;
use kiva_raftlog::disk::Space;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::meta::{
    self, RegionRecord, StoreIdent, load_regions, save_ident, save_initial_region,
};
use kiva_raftstore::placement::{self as port, PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::router::Router;
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::wire::{self, WireError};
use kiva_server_rpc::REPORTED_VERSION;
use kiva_server_rpc::endpoint_probe::EndpointProbe;
use kiva_server_rpc::limits::{
    REFUSAL_LOG_INTERVAL, RESOLVED_TS_INTERVAL, SCHEDULER_RETRY_PAUSE, SCHEDULER_TIMEOUT,
};
use kiva_server_rpc::runtime::Shutdown;
use kiva_server_rpc::throttle::is_due;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{interval, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::initial_regions;
use crate::limits::{
    REPORTS_QUEUED_MAX, SLOWNESS_POLL_INTERVAL, STORE_HEARTBEAT_INTERVAL, TIMESTAMP_TIMEOUT,
};
use error::{check_header, rpc_error};

pub(crate) use activity::ActivityTask;
pub use addresses::SchedulerAddressResolver;
pub use channel::MemberChannel;
pub use connect::connect;
pub(crate) use deadlocks::break_deadlocks;
pub use error::SchedulerClientError;
pub(crate) use error::retry_during_election;
pub(crate) use gc::run_gc;
pub(crate) use log_report::LogVerdict;
pub(crate) use metrics::SchedulerCallMetrics;
pub(crate) use orphan_locks::resolve_orphan_locks;
pub(crate) use users::PolicyPoller;
pub(crate) use version::VersionTask;

/// Connection to the scheduler of a known cluster.
#[derive(Clone)]
pub struct SchedulerConnection {
    cluster: ClusterId,
    channel: MemberChannel,
    pd: PdClient<MemberChannel>,
    cluster_service: ClusterClient<MemberChannel>,
}

impl TimestampSource for SchedulerConnection {
    fn fresh_timestamp(&self) -> BoxFuture<'static, Option<Timestamp>> {
        let mut scheduler = self.clone();
        Box::pin(async move {
            let timestamp = timeout(TIMESTAMP_TIMEOUT, scheduler.timestamp()).await;
            timestamp.ok().and_then(Result::ok)
        })
    }
}

/// Description of a store for the scheduler.
#[derive(Clone, Debug)]
pub struct StoreRegistration {
    /// Address that clients dial.
    pub address: String,
    /// Address of the status server.
    pub status_address: String,
    /// Location labels, for placement.
    pub labels: BTreeMap<String, String>,
    /// Start time in Unix seconds.
    pub started_s: u64,
    /// Data directory; the capacity of its disk is reported.
    pub data_dir: PathBuf,
}

fn header(cluster: ClusterId) -> RequestHeader {
    RequestHeader { cluster_id: cluster.get(), ..Default::default() }
}

impl SchedulerConnection {
    fn header(&self) -> Option<RequestHeader> {
        Some(header(self.cluster))
    }

    async fn alloc_id(&mut self) -> Result<u64, SchedulerClientError> {
        let request = AllocIdRequest { header: self.header(), count: 1 };
        let response = self.pd.alloc_id(request).await;
        let response = response.map_err(rpc_error("AllocID"))?.into_inner();
        check_header("AllocID", &response.header)?;
        Ok(response.id)
    }

    async fn is_bootstrapped(&mut self) -> Result<bool, SchedulerClientError> {
        let request = IsBootstrappedRequest { header: self.header() };
        let response = self.pd.is_bootstrapped(request).await;
        let response = response.map_err(rpc_error("IsBootstrapped"))?.into_inner();
        check_header("IsBootstrapped", &response.header)?;
        Ok(response.bootstrapped)
    }

    /// Registers the first region; `false` when the cluster has one already.
    async fn bootstrap(
        &mut self,
        store: metapb::Store,
        region: &Region,
    ) -> Result<bool, SchedulerClientError> {
        let request = BootstrapRequest {
            header: self.header(),
            store: Some(store),
            region: Some(wire::region_to_wire(region)),
        };
        let response = self.pd.bootstrap(request).await;
        let response = response.map_err(rpc_error("Bootstrap"))?.into_inner();
        let error = response.header.as_ref().and_then(|header| header.error.as_ref());
        if error.is_some_and(|error| error.r#type() == ErrorType::AlreadyBootstrapped) {
            return Ok(false);
        }
        check_header("Bootstrap", &response.header)?;
        Ok(true)
    }

    /// Resolver for the addresses of other stores.
    pub(crate) fn addresses(&self) -> SchedulerAddressResolver {
        SchedulerAddressResolver::new(self.cluster, self.pd.clone())
    }

    /// Region as the scheduler knows it; `None` for an unknown id.
    async fn region(&mut self, region: RegionId) -> Result<Option<Region>, SchedulerClientError> {
        let request = GetRegionByIdRequest {
            header: self.header(),
            region_id: region.get(),
            ..Default::default()
        };
        let response = self.pd.get_region_by_id(request).await;
        let response = response.map_err(rpc_error("GetRegionByID"))?.into_inner();
        check_header("GetRegionByID", &response.header)?;
        let found = response.region.as_ref().map(wire::region_from_wire).transpose();
        found.map_err(|source| SchedulerClientError::Malformed { call: "GetRegionByID", source })
    }

    /// Returns the region that contains a stored key.
    async fn region_with(
        &mut self,
        key: &Bytes,
    ) -> Result<Option<metapb::Region>, SchedulerClientError> {
        let request = ScanRegionsRequest {
            header: self.header(),
            start_key: key.clone(),
            end_key: kiva_base::successor(key),
            limit: 1,
            with_raw_regions: true,
        };
        let response = self.pd.scan_regions(request).await;
        let response = response.map_err(rpc_error("ScanRegions"))?.into_inner();
        check_header("ScanRegions", &response.header)?;
        Ok(response.region_metas.into_iter().next())
    }

    /// Returns true if other replicas serve these keys. An earlier scheduler cannot tell.
    async fn is_range_served(&mut self, range: &KeyRange) -> Result<bool, Status> {
        let request = IsRangeServedRequest {
            header: self.header(),
            start_key: range.start().clone(),
            end_key: range.end().clone(),
        };
        match self.cluster_service.is_range_served(request).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(false),
            answer => Ok(answer?.get_ref().is_served),
        }
    }

    /// New timestamp of the timestamp oracle.
    async fn timestamp(&mut self) -> Result<Timestamp, Status> {
        let request = TsoRequest { header: self.header(), count: 1, ..Default::default() };
        let mut answers = self.pd.tso(tokio_stream::iter([request])).await?.into_inner();
        let answer = timeout(SCHEDULER_TIMEOUT, answers.message())
            .await
            .map_err(|_| Status::deadline_exceeded("no timestamp in time"))??;
        let ts = answer.and_then(|answer| answer.timestamp);
        let ts = ts.ok_or_else(|| Status::unavailable("the scheduler returned no timestamp"))?;
        // 46 and 18 bits.
        Ok(Timestamp::new(ts.physical as u64, ts.logical as u64))
    }

    async fn put_store(&mut self, store: metapb::Store) -> Result<(), SchedulerClientError> {
        let request = PutStoreRequest { header: self.header(), store: Some(store) };
        let response = self.pd.put_store(request).await;
        let response = response.map_err(rpc_error("PutStore"))?.into_inner();
        check_header("PutStore", &response.header)
    }

    /// Sends a first heartbeat for each region with a single peer, which is here, and returns when
    /// the scheduler has processed all of them. Clients can then find the regions of a store that
    /// reports itself ready.
    async fn report_regions(
        &mut self,
        store: StoreId,
        regions: &[RegionRecord],
    ) -> Result<(), SchedulerClientError> {
        let alone = regions.iter().map(|record| &record.region).filter(|region| {
            // The leader of a larger region is not elected yet.
            region.peers.len() == 1 && region.peer_on(store).is_some()
        });
        let reports: Vec<_> = alone
            .map(|region| RegionHeartbeatRequest {
                header: self.header(),
                region: Some(wire::region_to_wire(region)),
                leader: region.peer_on(store).map(wire::peer_to_wire),
                term: 1,
                ..Default::default()
            })
            .collect();
        let answers = self.pd.region_heartbeat(tokio_stream::iter(reports)).await;
        let mut answers = answers.map_err(rpc_error("RegionHeartbeat"))?.into_inner();
        // The scheduler answers refused heartbeats only, and ends its stream after ours. After a
        // restart it may know a later term than 1; the region can be found then as well.
        while let Some(answer) = answers.message().await.map_err(rpc_error("RegionHeartbeat"))? {
            if let Err(error) = check_header("RegionHeartbeat", &answer.header) {
                tracing::debug!(%error, "heartbeat refused");
            }
        }
        Ok(())
    }
}

/// Registers the store: allocates and saves its id, and creates the initial regions of an empty
/// cluster. Safe to repeat after a crash at any point.
pub async fn register_store(
    mut scheduler: SchedulerConnection,
    store_info: StoreRegistration,
    known: Option<StoreIdent>,
    api: ApiVersion,
    engine: Arc<dyn Engine>,
) -> Result<(StoreIdent, SchedulerConnection), SchedulerClientError> {
    let ident = match known {
        Some(ident) => ident,
        None => {
            let store = nonzero_id("AllocID", StoreId::new(scheduler.alloc_id().await?))?;
            let ident = StoreIdent { cluster: scheduler.cluster, store, api };
            save(&*engine, |batch| save_ident(&ident, batch))?;
            ident
        }
    };
    let store = store_info.to_wire(ident.store);
    if !scheduler.is_bootstrapped().await? {
        // The region must be on disk before the scheduler knows it. In the other order a crash
        // would leave a cluster whose only region is on no store.
        let region = match load_regions(&*engine.snapshot())?.pop() {
            Some((record, _)) => record.region,
            None => {
                let region = first_region(&mut scheduler, ident.store).await?;
                save(&*engine, |batch| save_initial_region(region.clone(), batch))?;
                region
            }
        };
        scheduler.bootstrap(store.clone(), &region).await?;
    }
    // A region is removed if another store has bootstrapped the cluster first, or if this store
    // crashed before its bootstrap request.
    for (record, _) in load_regions(&*engine.snapshot())? {
        let region = record.region;
        if !initial_regions::is_unsplit(&region) {
            continue;
        }
        if scheduler.region(region.id).await?.is_some() {
            // One batch: after a crash either all of the new regions exist or none.
            let regions = split_first_region(&mut scheduler, &region, api).await?;
            save(&*engine, |batch| {
                regions.into_iter().for_each(|region| save_initial_region(region, batch));
            })?;
        } else {
            save(&*engine, |batch| meta::remove_region(region.id, batch))?;
        }
    }
    scheduler.put_store(store).await?;
    let records: Vec<_> =
        load_regions(&*engine.snapshot())?.into_iter().map(|(record, _)| record).collect();
    scheduler.report_regions(ident.store, &records).await?;
    Ok((ident, scheduler))
}

async fn split_first_region(
    scheduler: &mut SchedulerConnection,
    region: &Region,
    api: ApiVersion,
) -> Result<Vec<Region>, SchedulerClientError> {
    let boundaries = api.required_split_keys();
    let mut new_ids = Vec::with_capacity(boundaries.len());
    for _ in &boundaries {
        let region = nonzero_id("AllocID", RegionId::new(scheduler.alloc_id().await?))?;
        let peer = nonzero_id("AllocID", PeerId::new(scheduler.alloc_id().await?))?;
        new_ids.push((region, peer));
    }
    Ok(initial_regions::split(region, &boundaries, new_ids))
}

fn nonzero_id<T>(call: &'static str, id: Option<T>) -> Result<T, SchedulerClientError> {
    let source = WireError { field: "id", reason: "is 0, which is not a valid id" };
    id.ok_or(SchedulerClientError::Malformed { call, source })
}

fn save(engine: &dyn Engine, fill: impl FnOnce(&mut WriteBatch)) -> Result<(), EngineError> {
    let mut batch = WriteBatch::new();
    fill(&mut batch);
    engine.write(&batch)?;
    engine.flush()
}

async fn first_region(
    scheduler: &mut SchedulerConnection,
    store: StoreId,
) -> Result<Region, SchedulerClientError> {
    let region = nonzero_id("AllocID", RegionId::new(scheduler.alloc_id().await?))?;
    let peer = nonzero_id("AllocID", PeerId::new(scheduler.alloc_id().await?))?;
    Ok(Region {
        id: region,
        range: KeyRange::ALL,
        epoch: Epoch::FIRST,
        peers: vec![Peer { id: peer, store, role: PeerRole::Voter }],
    })
}

impl StoreRegistration {
    fn to_wire(&self, store: StoreId) -> metapb::Store {
        let label = |(key, value): (&String, &String)| StoreLabel {
            key: key.clone(),
            value: value.clone(),
        };
        metapb::Store {
            id: store.get(),
            address: self.address.clone(),
            peer_address: self.address.clone(),
            status_address: self.status_address.clone(),
            labels: self.labels.iter().map(label).collect(),
            version: REPORTED_VERSION.into(),
            start_timestamp: i64::try_from(self.started_s).unwrap_or(i64::MAX),
            ..Default::default()
        }
    }

    fn stats(
        &self,
        store: StoreId,
        regions: usize,
        slowness: StoreSlowness,
        written: u64,
    ) -> StoreStats {
        let disk = Space::at_path(&self.data_dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot read the disk capacity");
            Space { total: 0, free: 0 }
        });
        let stats = kiva_scheduler::StoreStats {
            capacity: disk.total,
            available: disk.free,
            used: disk.total.saturating_sub(disk.free),
            region_count: u32::try_from(regions).unwrap_or(u32::MAX),
            is_busy: slowness.is_busy,
            is_slow: slowness.is_slow,
            keys_written: written,
        };
        StoreStats {
            start_time: u32::try_from(self.started_s).unwrap_or(u32::MAX),
            ..wire::stats_to_wire(store, &stats)
        }
    }
}

/// Reasons to move leaders away from a slow store.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct StoreSlowness {
    /// Log writes wait for a slow disk.
    is_slow: bool,
    /// Committed entries wait for the engine.
    is_busy: bool,
}

impl StoreSlowness {
    /// Logs changes since the last report.
    fn log_changes(self, before: Self) {
        match (before.is_slow, self.is_slow) {
            (false, true) => tracing::warn!("slow fsync: moving leaders to other stores"),
            (true, false) => tracing::info!("fsync is fast again"),
            _ => {}
        }
        match (before.is_busy, self.is_busy) {
            (false, true) => {
                tracing::warn!("apply is too slow: moving leaders to other stores");
            }
            (true, false) => tracing::info!("apply is fast again"),
            _ => {}
        }
    }
}

/// Requests of a store loop to the scheduler.
pub(crate) enum SchedulerRequest {
    /// Check of a peer that has not heard from a leader for a long time.
    StalePeer(Arc<RegionRecord>, Peer),
    /// Ids for a leader that splits its region.
    Split(SplitIdRequest),
}

/// Latest report of each region that has news. None is dropped: until the next report, a minute
/// later, clients would look for the leader on the wrong store.
#[derive(Default)]
struct PendingReports {
    regions: Mutex<BTreeMap<RegionId, RegionReport>>,
    /// Notified after each insertion.
    added: Notify,
}

impl PendingReports {
    fn next(&self) -> Option<RegionReport> {
        let mut regions = self.regions.lock().unwrap_or_else(PoisonError::into_inner);
        regions.pop_first().map(|(_, report)| report)
    }
}

/// Placement port of the store loops. Requests that exceed the queue are dropped, and the loops
/// repeat them.
#[derive(Clone)]
pub(crate) struct ReportSender {
    pending_reports: Arc<PendingReports>,
    requests: mpsc::Sender<SchedulerRequest>,
    /// Time of the last request for a timestamp. A single timestamp answers all earlier requests.
    timestamp_wanted: watch::Sender<Moment>,
}

/// Receiving end of a [`ReportSender`].
pub(crate) struct ReportReceiver {
    pending_reports: Arc<PendingReports>,
    requests: mpsc::Receiver<SchedulerRequest>,
    timestamp_wanted: watch::Receiver<Moment>,
}

impl ReportSender {
    pub(crate) fn new() -> (Self, ReportReceiver) {
        let (requests, receiver) = mpsc::channel(REPORTS_QUEUED_MAX);
        let (timestamp_wanted, wanted_receiver) = watch::channel(Moment::default());
        let pending_reports = Arc::new(PendingReports::default());
        let reported = ReportReceiver {
            pending_reports: pending_reports.clone(),
            requests: receiver,
            timestamp_wanted: wanted_receiver,
        };
        (Self { pending_reports, requests, timestamp_wanted }, reported)
    }
}

impl port::Placement for ReportSender {
    fn report_region(&mut self, report: RegionReport) {
        let region = report.record.region.id;
        let mut regions =
            self.pending_reports.regions.lock().unwrap_or_else(PoisonError::into_inner);
        regions.insert(region, report);
        drop(regions);
        self.pending_reports.added.notify_one();
    }

    fn check_stale_peer(&mut self, record: Arc<RegionRecord>, peer: Peer) {
        let _ = self.requests.try_send(SchedulerRequest::StalePeer(record, peer));
    }

    fn request_split_ids(&mut self, ask: SplitIdRequest) {
        let _ = self.requests.try_send(SchedulerRequest::Split(ask));
    }

    fn request_timestamp(&mut self, timestamp_wanted: Moment) {
        self.timestamp_wanted.send_modify(|last| *last = timestamp_wanted.max(*last));
    }
}

/// State of the task that sends heartbeats to the scheduler.
pub(crate) struct HeartbeatTask {
    pub(crate) scheduler: SchedulerConnection,
    pub(crate) ident: StoreIdent,
    pub(crate) store_info: StoreRegistration,
    pub(crate) router: Router,
    pub(crate) log: Log,
    /// Received snapshots; unused ones are removed with every heartbeat.
    pub(crate) snapshots: SnapshotDir,
    pub(crate) clock: Arc<dyn Clock>,
    /// Reports and requests of the store loops.
    pub(crate) reports: ReportReceiver,
    /// Source of the amount of written data.
    pub(crate) executor: Executor,
    /// Kind of the failure that was logged last, during an outage.
    pub(crate) logged_failure: Option<Code>,
}

/// Sends store and region heartbeats until `shutdown`: at once, then at every interval, and at once
/// after each reconnection to the scheduler. Operator steps in the responses go to the store loops.
pub(crate) async fn run_heartbeats(mut task: HeartbeatTask, mut shutdown: Shutdown) {
    // Latest report of every region led here, to be repeated after a reconnection.
    let mut latest = BTreeMap::new();
    while !shutdown.is_requested() {
        let wait = match task.run_on_one_member(&mut latest, &mut shutdown).await {
            Ok(()) => Duration::ZERO,
            Err(status) => {
                task.log_failure(&status);
                SCHEDULER_RETRY_PAUSE
            }
        };
        tokio::select! {
            biased;
            () = shutdown.requested() => return,
            () = sleep(wait) => {}
        }
    }
}

impl HeartbeatTask {
    /// Logs the first failure of an outage, and a later one of another kind.
    fn log_failure(&mut self, status: &Status) {
        let kind = match status.code() {
            code @ (Code::FailedPrecondition | Code::PermissionDenied) => code,
            _ => Code::Unavailable,
        };
        if self.logged_failure.replace(kind) == Some(kind) {
            return;
        }
        let error = status.message();
        match kind {
            Code::FailedPrecondition => {
                tracing::warn!("store is decommissioned and can be stopped")
            }
            Code::PermissionDenied => {
                tracing::warn!(%error, "scheduler does not accept this store")
            }
            _ => tracing::warn!(%error, "scheduler unavailable"),
        }
    }

    /// Finds a member, and reports to it until another one takes its place.
    async fn run_on_one_member(
        &mut self,
        latest: &mut BTreeMap<RegionId, RegionReport>,
        shutdown: &mut Shutdown,
    ) -> Result<(), Status> {
        let SchedulerConnection { channel, cluster, .. } = self.scheduler.clone();
        let member = tokio::select! {
            member = channel.choose_member(cluster) => member?,
            () = shutdown.requested() => return Ok(()),
        };
        // The last stream may have ended between two pending reports.
        self.reports.pending_reports.added.notify_one();
        tokio::select! {
            biased;
            ended = self.run_stream(latest, shutdown) => ended,
            () = channel.superseded(member, cluster) => {
                Err(Status::unavailable("its member does not answer, or no longer leads"))
            }
        }
    }

    /// Runs one connection. Returns its error when it breaks, or `Ok` when the store stops.
    async fn run_stream(
        &mut self,
        latest: &mut BTreeMap<RegionId, RegionReport>,
        shutdown: &mut Shutdown,
    ) -> Result<(), Status> {
        let (regions, requests) = mpsc::channel(REPORTS_QUEUED_MAX);
        let streaming = self.scheduler.pd.region_heartbeat(ReceiverStream::new(requests));
        let mut answers = timeout(SCHEDULER_TIMEOUT, streaming)
            .await
            .map_err(|_| Status::deadline_exceeded("no answer in time"))??
            .into_inner();
        let mut has_repeated = false;
        let mut before = StoreSlowness::default();
        // A new scheduler leader may have missed earlier amounts.
        let mut written = 0;
        loop {
            let regions_here = self.router.regions();
            let led = regions_here.iter().filter(|info| info.is_leader());
            let led: BTreeSet<_> = led.map(|info| info.region.id).collect();
            latest.retain(|region, _| led.contains(region));
            if !std::mem::replace(&mut has_repeated, true) {
                // A new scheduler leader may know nothing of these regions. From here on their
                // leaders report changes at once, and everything else every minute.
                for report in latest.values() {
                    send_report(&regions, self.to_wire(report)).await?;
                }
            }
            let slowness = self.slowness();
            slowness.log_changes(std::mem::replace(&mut before, slowness));
            let since = std::mem::replace(&mut written, self.executor.stats().proposed);
            let stats = self.store_info.stats(
                self.ident.store,
                regions_here.len(),
                slowness,
                written - since,
            );
            let header = self.scheduler.header();
            let request = StoreHeartbeatRequest { header, stats: Some(stats) };
            let response = self.scheduler.pd.store_heartbeat(request).await?.into_inner();
            let refusal = response.header.and_then(|header| header.error);
            if refusal.is_some_and(|error| error.r#type() == ErrorType::StoreTombstone) {
                if !led.is_empty() {
                    tracing::error!(
                        "a recovery has declared this store lost, and its regions have been \
                         replaced: it can only start again with an empty directory"
                    );
                    shutdown.supervisor().fail("the registration of the store");
                }
                return Err(Status::failed_precondition("all data of the store has been moved"));
            }
            if let Err(error) = self.snapshots.gc(self.clock.now()) {
                tracing::warn!(%error, "failed to remove old snapshots");
            }
            let position = self.log.position();
            let reported = self.scheduler.report_log(self.ident.store, position, None).await;
            reported.map_err(|error| Status::unavailable(error.to_string()))?;
            self.scheduler.channel.refresh_members(self.scheduler.cluster).await?;
            self.logged_failure = None;
            let pause = sleep(STORE_HEARTBEAT_INTERVAL);
            tokio::pin!(pause);
            let mut slowness_checks = interval(SLOWNESS_POLL_INTERVAL);
            let mut resolved = interval(RESOLVED_TS_INTERVAL);
            loop {
                tokio::select! {
                    biased;
                    () = shutdown.requested() => return Ok(()),
                    answer = answers.message() => match answer? {
                        Some(answer) => self.handle_response(&answer),
                        None => {
                            return Err(Status::unavailable("the heartbeat stream has ended"));
                        }
                    },
                    () = self.reports.pending_reports.added.notified() => {
                        while let Some(report) = self.reports.pending_reports.next() {
                            let message = self.to_wire(&report);
                            // Inserted before sending: after a failure it is sent again.
                            latest.insert(report.record.region.id, report);
                            send_report(&regions, message).await?;
                        }
                    }
                    request = self.reports.requests.recv() => match request {
                        Some(SchedulerRequest::StalePeer(record, peer)) => {
                            self.check_stale_peer(&record, peer).await?;
                        }
                        Some(SchedulerRequest::Split(ask)) => self.fetch_split_ids(&ask).await?,
                        // The store loops have ended.
                        None => return Ok(()),
                    },
                    Ok(()) = self.reports.timestamp_wanted.changed() => {
                        let timestamp_wanted = *self.reports.timestamp_wanted.borrow_and_update();
                        match self.scheduler.timestamp().await {
                            Ok(ts) => self.router.on_timestamp(timestamp_wanted, ts),
                            // The store loops ask again; heartbeats go on meanwhile.
                            Err(status) => tracing::debug!(%status, "no timestamp"),
                        }
                    }
                    _ = resolved.tick() => self.report_resolved_ts().await?,
                    () = &mut pause => break,
                    // A change of slowness is reported at once, so that leaders move early.
                    _ = slowness_checks.tick() => {
                        if self.slowness() != slowness {
                            break;
                        }
                    }
                }
            }
        }
    }

    fn slowness(&self) -> StoreSlowness {
        let now = self.clock.now();
        StoreSlowness {
            is_slow: self.log.slow_store().is_slow(now),
            is_busy: self.router.apply_delay().is_slow(now),
        }
    }

    fn to_wire(&self, report: &RegionReport) -> RegionHeartbeatRequest {
        self.scheduler.metrics().on_report(report);
        let down = |(peer, seconds): &(Peer, u64)| PeerStats {
            peer: Some(wire::peer_to_wire(*peer)),
            down_seconds: *seconds,
        };
        RegionHeartbeatRequest {
            header: self.scheduler.header(),
            region: Some(region_to_wire(&report.record)),
            leader: Some(wire::peer_to_wire(report.leader)),
            down_peers: report.down.iter().map(down).collect(),
            pending_peers: report.pending.iter().copied().map(wire::peer_to_wire).collect(),
            approximate_size: report.approximate_size.bytes,
            approximate_keys: report.approximate_size.keys,
            term: report.term.0,
            keys_read: report.load.keys_read,
            keys_written: report.load.keys_written,
            bytes_written: report.load.bytes_written,
            ..Default::default()
        }
    }

    /// Passes an operator step to the store loop of its region.
    fn handle_response(&self, answer: &RegionHeartbeatResponse) {
        if let Err(error) = check_header("RegionHeartbeat", &answer.header) {
            tracing::debug!(%error, "heartbeat refused");
            return;
        }
        self.scheduler.metrics().on_instruction(answer);
        match step_from_wire(answer) {
            Ok(Some(step)) => self.router.on_placement_command(step),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "malformed operator step from the scheduler"),
        }
    }

    /// Allocates ids for the new regions of a split.
    async fn fetch_split_ids(&mut self, ask: &SplitIdRequest) -> Result<(), Status> {
        let region = &ask.record.region;
        let request = AskBatchSplitRequest {
            header: self.scheduler.header(),
            region: Some(wire::region_to_wire(region)),
            split_count: u32::try_from(ask.count).unwrap_or(u32::MAX),
        };
        let answer = self.scheduler.pd.ask_batch_split(request).await?.into_inner();
        let ids = check_header("AskBatchSplit", &answer.header).map_err(|error| error.to_string());
        let ids =
            ids.and_then(|()| split_ids_from_wire(&answer.ids).map_err(|error| error.to_string()));
        match ids {
            Ok(ids) => {
                self.router.on_placement_command(PlacementCommand::SplitIds {
                    region: region.id,
                    epoch: region.epoch,
                    ids,
                });
            }
            // The leader repeats the request, perhaps for a changed region.
            Err(error) => tracing::debug!(region_id = region.id.get(), %error, "no split ids"),
        }
        Ok(())
    }

    /// Checks whether a peer without a leader has been removed from its region.
    async fn check_stale_peer(&mut self, record: &RegionRecord, peer: Peer) -> Result<(), Status> {
        let region = record.region.id;
        let unavailable = |error: SchedulerClientError| Status::unavailable(error.to_string());
        let command = match self.scheduler.region(region).await.map_err(unavailable)? {
            Some(known) => PlacementCommand::for_known_region(&known, peer),
            None => {
                let owner = self.scheduler.region_with(record.region.range.start()).await;
                // The region may have been reported between the two calls.
                let owner = owner.map_err(unavailable)?.filter(|owner| owner.id != region.get());
                let epoch = owner.and_then(|owner| owner.region_epoch);
                epoch.and_then(|it| PlacementCommand::for_replaced_region(record, peer, it.version))
            }
        };
        let Some(command) = command else { return Ok(()) };
        if self.scheduler.is_range_served(&record.region.range).await? {
            self.router.on_placement_command(command);
        } else if is_due("stale replica".into(), REFUSAL_LOG_INTERVAL) {
            tracing::warn!(
                region_id = region.get(),
                "keeping a stale replica: no leader serves its keys"
            );
        }
        Ok(())
    }
}

async fn send_report(
    regions: &mpsc::Sender<RegionHeartbeatRequest>,
    report: RegionHeartbeatRequest,
) -> Result<(), Status> {
    timeout(SCHEDULER_TIMEOUT, regions.send(report))
        .await
        .map_err(|_| Status::deadline_exceeded("heartbeats are not accepted in time"))?
        .map_err(|_| Status::unavailable("the heartbeat stream has ended"))
}

/// Converts a region; during joint consensus, peers that change their role are marked.
fn region_to_wire(record: &RegionRecord) -> metapb::Region {
    let mut region = wire::region_to_wire(&record.region);
    let membership = &record.membership;
    if membership.is_joint() {
        for peer in &mut region.peers {
            let is_in = |half: &[NodeId]| half.iter().any(|id| id.get() == peer.id);
            peer.role = match (is_in(membership.voters()), is_in(membership.outgoing())) {
                (true, false) => metapb::PeerRole::IncomingVoter as i32,
                (false, true) => metapb::PeerRole::DemotingVoter as i32,
                _ => peer.role,
            };
        }
    }
    region
}

/// Decodes the ids for the new regions of a split.
fn split_ids_from_wire(ids: &[SplitId]) -> Result<Vec<NewRegionIds>, WireError> {
    const BAD_ID: WireError =
        WireError { field: "ids", reason: "has a 0, which is not a valid id" };
    let new = |ids: &SplitId| {
        let peers = ids.new_peer_ids.iter().map(|id| PeerId::new(*id).ok_or(BAD_ID));
        let region = RegionId::new(ids.new_region_id).ok_or(BAD_ID)?;
        Ok(NewRegionIds { region, peers: peers.collect::<Result<_, _>>()? })
    };
    ids.iter().map(new).collect()
}

/// Decodes the operator step in a heartbeat response, if any.
fn step_from_wire(answer: &RegionHeartbeatResponse) -> Result<Option<PlacementCommand>, WireError> {
    const BAD_ID: WireError =
        WireError { field: "region_id", reason: "is 0, which is not a valid id" };
    const NO_PEER: WireError = WireError { field: "peer", reason: "is missing" };
    const NO_TARGET: WireError = WireError { field: "target", reason: "is missing" };
    let region = RegionId::new(answer.region_id).ok_or(BAD_ID)?;
    if let Some(transfer) = &answer.transfer_leader {
        let to = wire::peer_from_wire(transfer.peer.as_ref().ok_or(NO_PEER)?)?;
        return Ok(Some(PlacementCommand::TransferLeader { region, to }));
    }
    if let Some(split) = &answer.split_region {
        let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
        return Ok(Some(PlacementCommand::Split { region, epoch, keys: split.keys.clone() }));
    }
    if let Some(merge) = &answer.merge {
        let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
        let target = wire::region_from_wire(merge.target.as_ref().ok_or(NO_TARGET)?)?;
        return Ok(Some(PlacementCommand::Merge { region, epoch, target: Box::new(target) }));
    }
    let requested = match (&answer.change_peer, &answer.change_peer_v2) {
        (_, Some(several)) => several.changes.as_slice(),
        (Some(one), None) => std::slice::from_ref(one),
        (None, None) => return Ok(None),
    };
    let epoch = wire::epoch_from_wire(answer.region_epoch.unwrap_or_default());
    let change = |change: &ChangePeer| {
        let peer = wire::peer_from_wire(change.peer.as_ref().ok_or(NO_PEER)?)?;
        Ok(match change.change_type() {
            ConfChangeType::AddNode => PeerChange::Add(Peer { role: PeerRole::Voter, ..peer }),
            ConfChangeType::AddLearnerNode => {
                PeerChange::Add(Peer { role: PeerRole::Learner, ..peer })
            }
            ConfChangeType::RemoveNode => PeerChange::Remove(peer),
        })
    };
    let changes = requested.iter().map(change).collect::<Result<_, WireError>>()?;
    Ok(Some(PlacementCommand::ChangePeers { region, epoch, changes }))
}
