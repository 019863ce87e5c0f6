//! Simulated connections of the control plane: stores to the scheduler, GC rounds, recovery.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::FutureExt;
use futures_util::stream::{BoxStream, StreamExt};
use kiva_api::placement::{ClusterNode, StoreInfo, VersionReport};
use kiva_api::store::RangeChange;
use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::error::WaitFor;
use kiva_base::{Clock, ClusterId, ClusterVersion, KeyRange, Region, RegionId, StoreId, Timestamp};
use kiva_client::{ApiVersion, Client};
use kiva_control::error::{SchedulerCallResult, SchedulerClientError};
use kiva_control::failover::{MemberFailover, MemberLookup, MemberUrls};
use kiva_control::gc::{GcError, GcPort};
use kiva_control::port::{LogVerdict, NodeVerdict, OperatorSteps, SchedulerCalls};
use kiva_control::recovery::{RecoveryCallError, RecoveryPort};
use kiva_raftstore::placement::{RegionReport, SplitIdRequest};
use kiva_raftstore::recovery::{Rebuild, ReplicaState};
use kiva_raftstore::router::Router;
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::{Error, RegionHeartbeat, RequestError, Scheduler, Store, StoreStats};

use super::client_ports::SimPorts;
use super::handle::ClusterHandle;
use super::message::ClusterMsg;
use super::scheduler::{CutOff, MEMBERS, SimLeader};
use super::{SCHEDULER, SimCluster};

const CALL: &str = "a call";

/// Connection of a store's process to the scheduler.
pub(super) struct SimConnection {
    ports: SimPorts,
    members: MemberFailover,
}

impl SimConnection {
    pub(super) fn new(ports: SimPorts, cluster: ClusterId) -> Self {
        let clock = Arc::new(ports.clock.clone());
        let members = MemberFailover::new(cluster, "1".into(), Arc::new(ports.clone()), clock);
        members.add(member_urls());
        Self { ports, members }
    }

    /// Runs `serve` with the id of the member in use.
    async fn call_member<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&mut SimCluster, u64) -> BoxFuture<'static, Result<T, Error>>
        + Send
        + 'static,
    ) -> SchedulerCallResult<T> {
        let own = self.members.cluster();
        let serve = move |cluster: &mut SimCluster, member| {
            if cluster.scheduler.leader.cluster_id() != own {
                let mismatch = SchedulerClientError::refused(CALL, "mismatch cluster id");
                return ready(Err(mismatch)).boxed();
            }
            serve(cluster, member).map(|answer| answer.map_err(refusal)).boxed()
        };
        let is_failure =
            |answer: &SchedulerCallResult<T>| answer.as_ref().is_err_and(|it| it.is_temporary());
        self.members.call(|url| self.ports.call_member(url, Box::new(serve)), is_failure).await
    }

    async fn call<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        call: impl FnOnce(SimLeader) -> F + Send + 'static,
    ) -> SchedulerCallResult<T> {
        self.call_member(|cluster, _| cluster.scheduler.current().serve(call).boxed()).await
    }
}

fn refusal(error: Error) -> SchedulerClientError {
    match error {
        Error::Rejected(RequestError::StoreTombstone(_)) => SchedulerClientError::Tombstone,
        error => SchedulerClientError::refused(CALL, error),
    }
}

/// Call that has arrived at the member with an id.
type MemberCall<T> =
    Box<dyn FnOnce(&mut SimCluster, u64) -> BoxFuture<'static, SchedulerCallResult<T>> + Send>;

impl SimPorts {
    /// Sends a call over a connection with the current delays of the network.
    async fn call_member<T: Send + 'static>(
        &self,
        url: String,
        serve: MemberCall<T>,
    ) -> SchedulerCallResult<T> {
        let member = url.parse().expect("the URL is an id");
        let host = self.host;
        let call = async {
            self.clock.sleep(self.handle.run(|it, _| it.rpc_net.stream_delay()).await).await;
            let arrival = move |cluster: &mut SimCluster, _: &mut _| {
                let answer = match cluster.scheduler.cut_off.filter(|(it, _)| *it == member) {
                    _ if cluster.rpc_net.is_blocked(host, SCHEDULER) => return None,
                    Some((_, CutOff::Silent)) => return None,
                    None if !cluster.scheduler.is_down => serve(cluster, member),
                    _ => ready(Err(SchedulerClientError::unanswered(CALL, "not leader"))).boxed(),
                };
                Some((answer, cluster.rpc_net.stream_delay()))
            };
            let Some((answer, delay)) = self.handle.run(arrival).await else {
                return pending().await;
            };
            let answer = answer.await;
            self.clock.sleep(delay).await;
            answer
        };
        let answer = with_timeout(&self.clock, SCHEDULER_TIMEOUT, call).await;
        answer.ok_or_else(|| SchedulerClientError::unanswered(CALL, "no answer in time"))?
    }

    async fn router(&self, store: StoreId) -> Result<Router, RecoveryCallError> {
        let router = self.handle.run(move |it, _| Some(it.store(store)?.running()?.router.clone()));
        router.await.ok_or(RecoveryCallError::Unanswered("connection refused".into()))
    }
}

fn member_urls() -> Vec<String> {
    (1..=MEMBERS).map(|member| member.to_string()).collect()
}

#[async_trait]
impl MemberLookup for SimPorts {
    async fn members_at(&self, url: &str) -> SchedulerCallResult<MemberUrls> {
        let list = |it: &mut SimCluster, _| {
            let cluster = it.scheduler.leader.cluster_id().get();
            let leader = it.scheduler.leader_id;
            ready(Ok(MemberUrls { cluster, leader, urls: member_urls() })).boxed()
        };
        self.call_member(url.into(), Box::new(list)).await
    }
}

#[async_trait]
impl SchedulerCalls for SimConnection {
    fn members(&self) -> &MemberFailover {
        &self.members
    }

    async fn alloc_id(&self) -> SchedulerCallResult<u64> {
        self.call(async |it| it.scheduler.ids(1).await).await
    }

    async fn is_bootstrapped(&self) -> SchedulerCallResult<bool> {
        self.call(async |it| Ok(it.scheduler.is_bootstrapped())).await
    }

    async fn bootstrap(&self, store: Store, region: Region) -> SchedulerCallResult<()> {
        self.call(async move |it| {
            match it.scheduler.bootstrap(store, RegionHeartbeat::new(region)).await {
                Err(Error::Rejected(RequestError::AlreadyBootstrapped)) => Ok(()),
                result => result,
            }
        })
        .await
    }

    async fn put_store(&self, store: Store) -> SchedulerCallResult<()> {
        self.call(async move |it| it.scheduler.put_store(store).await).await
    }

    async fn region(&self, id: RegionId) -> SchedulerCallResult<Option<Region>> {
        self.call(async move |it| {
            Ok(it.scheduler.region_by_id(id.get())?.map(|it| it.region.clone()))
        })
        .await
    }

    async fn region_with(&self, key: Bytes) -> SchedulerCallResult<Option<Region>> {
        self.call(async move |it| Ok(it.scheduler.region_by_key(&key)?.map(|it| it.region.clone())))
            .await
    }

    async fn is_range_served(&self, range: KeyRange) -> SchedulerCallResult<bool> {
        self.call(async move |it| Ok(it.scheduler.is_range_served(&range))).await
    }

    async fn split_ids(&self, request: SplitIdRequest) -> SchedulerCallResult<Vec<NewRegionIds>> {
        let count = request.count as u32;
        self.call(async move |it| it.answers.split_ids(&request.record.region, count).await).await
    }

    async fn timestamp(&self) -> SchedulerCallResult<Timestamp> {
        self.call(|it| it.timestamps(1)).await
    }

    async fn safe_point(&self) -> SchedulerCallResult<Timestamp> {
        self.call(async |it| Ok(it.scheduler.safe_point().await?)).await
    }

    async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> SchedulerCallResult<Timestamp> {
        self.call(async move |it| it.answers.record_range_change(change, is_finished).await).await
    }

    async fn open_stream(
        &self,
        reports: BoxStream<'static, RegionReport>,
    ) -> SchedulerCallResult<OperatorSteps> {
        let SimPorts { host, handle, clock, .. } = self.ports.clone();
        let (commands, received) = mpsc::unbounded();
        let open = move |cluster: &mut SimCluster, member| {
            cluster.open_stream(host, member, commands);
            ready(Ok(())).boxed()
        };
        self.call_member(open).await?;
        let sending = reports.for_each(move |report| {
            handle.post(move |cluster, _| {
                if cluster.scheduler.stream(host).is_some() {
                    let message = ClusterMsg::RegionReport(cluster.scheduler.term, report);
                    cluster.rpc_net.send(cluster.time.now(), host, SCHEDULER, message);
                }
            });
            ready(())
        });
        let processed = async move {
            sending.await;
            clock.sleep(Duration::from_millis(1)).await;
        };
        Ok(Box::pin(received.take_until(processed)))
    }

    async fn store_heartbeat(&self, store: &Store, stats: StoreStats) -> SchedulerCallResult<()> {
        let id = store.id.get();
        self.call(async move |it| Ok(it.scheduler.on_store_heartbeat(id, stats)?)).await
    }

    async fn report_log(
        &self,
        store: StoreId,
        report: LogReport,
    ) -> SchedulerCallResult<LogVerdict> {
        self.call(async move |it| {
            let log =
                it.answers.report_log(store.get(), Some(ClusterVersion::CURRENT), report).await?;
            let cluster_version = Some(it.scheduler.cluster_version());
            Ok(LogVerdict { lost_peers: log.lost_peers, log_id: log.id, cluster_version })
        })
        .await
    }

    async fn report_resolved_ts(
        &self,
        store: StoreId,
        ts: Timestamp,
        complete_ts: Timestamp,
    ) -> SchedulerCallResult<()> {
        self.call(async move |it| Ok(it.scheduler.on_resolved_ts(store.get(), ts, complete_ts)?))
            .await
    }

    async fn report_waits(
        &self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> SchedulerCallResult<Vec<Vec<WaitFor>>> {
        self.call(async move |it| Ok(it.scheduler.report_waits(store, waits))).await
    }

    async fn report_node(
        &self,
        store: StoreId,
        versions: VersionReport,
        machine: NodeReport,
    ) -> SchedulerCallResult<NodeVerdict> {
        let node = ClusterNode::Store(store);
        self.call(async move |it| Ok(it.answers.report_node(node, versions, machine)?)).await
    }
}

/// Connections of the GC rounds, in a cluster without TiDB.
pub(super) struct SimGcPort(pub(super) ClusterHandle);

#[async_trait]
impl GcPort for SimGcPort {
    async fn safe_point_max(&self, _: &Scheduler) -> Result<Timestamp, GcError> {
        Ok(Timestamp::MAX)
    }

    async fn connect(&self, api: ApiVersion, _: Duration) -> Result<Client, GcError> {
        let ports =
            self.0.run(|cluster, _| cluster.client_ports(SCHEDULER, cluster.scheduler.term));
        Ok(ports.await.connect_as(api))
    }
}

#[async_trait]
impl RecoveryPort for SimPorts {
    async fn list_replicas(
        &self,
        store: &StoreInfo,
    ) -> Result<Vec<ReplicaState>, RecoveryCallError> {
        self.router(store.id).await?.replica_states().map_err(precondition)
    }

    async fn rebuild(&self, store: &StoreInfo, rebuild: Rebuild) -> Result<(), RecoveryCallError> {
        let router = self.router(store.id).await?;
        let rebuilt = with_timeout(&self.clock, SCHEDULER_TIMEOUT, router.rebuild(rebuild)).await;
        rebuilt
            .ok_or(RecoveryCallError::Unanswered("connection lost".into()))?
            .map_err(precondition)
    }

    async fn complete_ts(&self, store: StoreId) -> Result<Timestamp, RecoveryCallError> {
        let found =
            self.call_leader(async move |it| it.scheduler.describe_store(store.get())).await;
        Ok(found.map_err(precondition)?.log.complete_ts)
    }

    async fn allocate_id(&self) -> Result<u64, RecoveryCallError> {
        self.call_leader(async |it| it.scheduler.ids(1).await).await.map_err(precondition)
    }

    async fn fence(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        let fenced = self.call_leader(async move |it| it.scheduler.fence_store(store.get()).await);
        fenced.await.map_err(precondition)
    }

    async fn fence_log(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        let fenced = self.call_leader(async move |it| it.scheduler.fence_log(store.get()).await);
        fenced.await.map_err(precondition)
    }

    async fn record_journal_gap(&self) -> Result<(), RecoveryCallError> {
        let recorded = self.call_leader(async |it| it.answers.record_journal_gap().await);
        recorded.await.map_err(precondition)
    }
}

fn precondition(error: impl ToString) -> RecoveryCallError {
    RecoveryCallError::Precondition(error.to_string())
}
