//! Simulated connections of the control plane: stores to the scheduler, GC rounds, recovery.

use std::future::{pending, ready};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_channel::mpsc;
use futures_util::stream::{BoxStream, StreamExt};
use kiva_api::placement::{ClusterNode, StoreInfo, VersionReport};
use kiva_api::store::RangeChange;
use kiva_base::clock::with_timeout;
use kiva_base::error::WaitFor;
use kiva_base::{
    Clock, ClusterId, ClusterVersion, KeyRange, PeerId, Region, RegionId, StoreId, Timestamp,
};
use kiva_client::rpc::SchedulerPort;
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
use super::message::ClusterMsg;
use super::scheduler::{CutOff, MEMBERS, SimHeartbeatStream, at_once};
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
        serve: impl FnOnce(&mut SimCluster, u64) -> Result<T, Error> + Send + 'static,
    ) -> SchedulerCallResult<T> {
        let own = self.members.cluster();
        let serve = move |cluster: &mut SimCluster, member| {
            if cluster.scheduler.leader.cluster_id() != own {
                return Err(SchedulerClientError::refused(CALL, "mismatch cluster id"));
            }
            serve(cluster, member).map_err(|error| match error {
                Error::Rejected(RequestError::StoreTombstone(_)) => SchedulerClientError::Tombstone,
                error => SchedulerClientError::refused(CALL, error),
            })
        };
        let is_failure =
            |answer: &SchedulerCallResult<T>| answer.as_ref().is_err_and(|it| it.is_temporary());
        self.members.call(|url| self.ports.call_member(url, Box::new(serve)), is_failure).await
    }

    async fn call<T: Send + 'static>(
        &self,
        serve: impl FnOnce(&Scheduler) -> Result<T, Error> + Send + 'static,
    ) -> SchedulerCallResult<T> {
        self.call_member(|cluster, _| serve(&cluster.scheduler.leader)).await
    }
}

type MemberCall<T> = Box<dyn FnOnce(&mut SimCluster, u64) -> SchedulerCallResult<T> + Send>;

impl SimPorts {
    /// Sends a call over a connection with the current delays of the network.
    async fn call_member<T: Send + 'static>(
        &self,
        url: String,
        serve: MemberCall<T>,
    ) -> SchedulerCallResult<T> {
        let member = url.parse().expect("the URL is an id");
        let call = async {
            self.clock.sleep(self.handle.run(|it, _| it.rpc_net.stream_delay()).await).await;
            let arrival = move |cluster: &mut SimCluster, _: &mut _| {
                let answer = match cluster.scheduler.cut_off.filter(|(it, _)| *it == member) {
                    Some((_, CutOff::Silent)) => return None,
                    Some((_, CutOff::Refusing)) => {
                        Err(SchedulerClientError::unanswered(CALL, "not leader"))
                    }
                    None => serve(cluster, member),
                };
                Some((answer, cluster.rpc_net.stream_delay()))
            };
            let Some((answer, delay)) = self.handle.run(arrival).await else {
                return pending().await;
            };
            self.clock.sleep(delay).await;
            answer
        };
        let answer = with_timeout(&self.clock, SCHEDULER_TIMEOUT, call).await;
        answer.ok_or_else(|| SchedulerClientError::unanswered(CALL, "no answer in time"))?
    }

    /// Returns the scheduler of the current term.
    pub(super) async fn leader(&self) -> Scheduler {
        self.handle.run(|cluster, _| cluster.scheduler.leader.clone()).await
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
            Ok(MemberUrls { cluster, leader: it.scheduler.leader_id, urls: member_urls() })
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
        self.call(|it| at_once(it.ids(1))).await
    }

    async fn is_bootstrapped(&self) -> SchedulerCallResult<bool> {
        self.call(|it| Ok(it.is_bootstrapped())).await
    }

    async fn bootstrap(&self, store: Store, region: Region) -> SchedulerCallResult<()> {
        self.call(|it| match at_once(it.bootstrap(store, RegionHeartbeat::new(region))) {
            Err(Error::Rejected(RequestError::AlreadyBootstrapped)) => Ok(()),
            result => result,
        })
        .await
    }

    async fn put_store(&self, store: Store) -> SchedulerCallResult<()> {
        self.call(|it| at_once(it.put_store(store))).await
    }

    async fn region(&self, id: RegionId) -> SchedulerCallResult<Option<Region>> {
        self.call(move |it| Ok(it.region_by_id(id.get())?.map(|it| it.region.clone()))).await
    }

    async fn region_with(&self, key: Bytes) -> SchedulerCallResult<Option<Region>> {
        self.call(move |it| Ok(it.region_by_key(&key)?.map(|it| it.region.clone()))).await
    }

    async fn is_range_served(&self, range: KeyRange) -> SchedulerCallResult<bool> {
        self.call(move |it| Ok(it.is_range_served(&range))).await
    }

    async fn split_ids(&self, request: SplitIdRequest) -> SchedulerCallResult<Vec<NewRegionIds>> {
        self.call(move |it| {
            let region = &request.record.region;
            let mut ids = at_once(it.split_ids(region, request.count as u32))?..;
            let new = |_| {
                let id = RegionId::new(ids.next()?)?;
                let peers = ids.by_ref().take(region.peers.len()).filter_map(PeerId::new).collect();
                Some(NewRegionIds { region: id, peers })
            };
            Ok((0..request.count).filter_map(new).collect())
        })
        .await
    }

    async fn timestamp(&self) -> SchedulerCallResult<Timestamp> {
        // Clients draw timestamps from the same TSO.
        self.call_member(|cluster, _| Ok(cluster.tso.draw(cluster.time.now(), 1))).await
    }

    async fn safe_point(&self) -> SchedulerCallResult<Timestamp> {
        self.call(|it| Ok(at_once(it.safe_point())?)).await
    }

    async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> SchedulerCallResult<Timestamp> {
        self.call_member(move |cluster, _| {
            let now = ready(Ok(cluster.tso.draw(cluster.time.now(), 1)));
            at_once(cluster.scheduler.leader.record_range_change(change, is_finished, now))
        })
        .await
    }

    async fn open_stream(
        &self,
        reports: BoxStream<'static, RegionReport>,
    ) -> SchedulerCallResult<OperatorSteps> {
        let SimPorts { host, handle, clock, .. } = self.ports.clone();
        let (commands, received) = mpsc::unbounded();
        let open = move |cluster: &mut SimCluster, member| {
            cluster.scheduler.end_streams(|other, _| other == host);
            cluster
                .scheduler
                .streams
                .insert(host, SimHeartbeatStream { member, commands, store: None });
            Ok(())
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
        self.call(move |it| Ok(it.on_store_heartbeat(id, stats)?)).await
    }

    async fn report_log(
        &self,
        store: StoreId,
        report: LogReport,
    ) -> SchedulerCallResult<LogVerdict> {
        self.call(move |it| {
            at_once(it.admit_store(store.get(), Some(ClusterVersion::CURRENT), report.is_start))?;
            let log = at_once(it.on_log_report(store.get(), report))?;
            let cluster_version = Some(it.cluster_version());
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
        self.call(move |it| Ok(it.on_resolved_ts(store.get(), ts, complete_ts)?)).await
    }

    async fn report_waits(
        &self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> SchedulerCallResult<Vec<Vec<WaitFor>>> {
        self.call(move |it| Ok(it.report_waits(store, waits))).await
    }

    async fn report_node(
        &self,
        store: StoreId,
        versions: VersionReport,
        machine: NodeReport,
    ) -> SchedulerCallResult<NodeVerdict> {
        self.call(move |it| {
            it.on_version_report(ClusterNode::Store(store), versions)?;
            let time_ms = it.on_node_report(ClusterNode::Store(store), machine).unwrap_or(0);
            Ok(NodeVerdict { time_ms, ..NodeVerdict::default() })
        })
        .await
    }
}

#[async_trait]
impl GcPort for SimPorts {
    async fn timestamp(&self) -> Result<Timestamp, GcError> {
        Ok(self.timestamps(1).await?)
    }

    async fn safe_point_max(&self) -> Result<Timestamp, GcError> {
        Ok(Timestamp::MAX)
    }

    async fn connect(&self, _: ApiVersion, _: Duration) -> Result<Client, GcError> {
        Ok(self.clone().connect())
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
        Ok(self.leader().await.describe_store(store.get()).map_err(precondition)?.log.complete_ts)
    }

    async fn allocate_id(&self) -> Result<u64, RecoveryCallError> {
        self.leader().await.ids(1).await.map_err(precondition)
    }

    async fn fence(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        self.leader().await.fence_store(store.get()).await.map_err(precondition)
    }

    async fn fence_log(&self, store: StoreId) -> Result<(), RecoveryCallError> {
        self.leader().await.fence_log(store.get()).await.map_err(precondition)
    }

    async fn record_journal_gap(&self) -> Result<(), RecoveryCallError> {
        self.handle.run(|cluster, _| cluster.record_journal_gap()).await;
        Ok(())
    }
}

fn precondition(error: impl ToString) -> RecoveryCallError {
    RecoveryCallError::Precondition(error.to_string())
}
