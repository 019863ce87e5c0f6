//! Scheduler members on the simulated stores: the region holds the scheduler's records, and its
//! leader runs the scheduler.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use kiva_api::placement::{ClusterNode, VersionReport};
use kiva_base::{
    Clock, ClusterId, Epoch, IgnorePoison, KeyRange, Peer, PeerId, PeerRole, RaftTerm, Region,
    RegionId, StoreId, Timestamp,
};
use kiva_control::answers::LeaderAnswers;
use kiva_control::gc::GcPort;
use kiva_control::member::{
    self, BootstrapMode, ClaimAnswer, EnrolError, Enrolled, Introduction, KnownLeader, MemberAgent,
    MemberBootstrap, MemberCalls, MemberClaim, MemberConfig, MemberError, MemberLogFacts,
    MemberOptions, MemberPorts,
};
use kiva_control::port::NodeVerdict;
use kiva_engine::WriteBatch;
use kiva_kv::BlockingPool;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::router::Router;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::machine_monitor::MachineMonitor;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::state::{ClusterMeta, StateCommand};
use kiva_scheduler::{ClusterSettings, Error, JoinRequest, Member, RegionHeartbeat, Store};

use super::client_ports::SimPorts;
use super::lone_member::GC_INTERVAL;
use super::maintenance::zone_of;
use super::message::StoreReply;
use super::{SimCluster, SimConfig};
use crate::sim::{Host, SimSpawner};
use crate::workload::scheduler::{SchedulerCall, SchedulerReply};

/// Cluster of the members.
const CLUSTER: ClusterId = ClusterId::new(7).expect("not zero");
/// Region in the clients' reports. No store has it.
const REPORTED_REGION: RegionId = RegionId::new(1_000).expect("not zero");

/// Delay of the work on a member's pool, and so the time in which a new leader has no regions.
const POOL_DELAY: Duration = Duration::from_millis(100);

/// Only store in the scheduler's records.
const RECORDED_STORE: StoreId = StoreId::new(900).expect("not zero");

/// Scheduler of a member while it leads.
#[derive(Clone, Default)]
pub(super) struct MemberScheduler(Arc<Mutex<Option<KnownLeader>>>);

/// Pool whose jobs take time.
struct SlowPool(SimSpawner, Arc<dyn Clock>);

impl BlockingPool for SlowPool {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let clock = self.1.clone();
        self.0.start("pool", async move {
            clock.sleep(POOL_DELAY).await;
            job();
        });
    }
}

/// Connections of a member that exchanges only Raft messages with the others, and with these ports
/// its reports too.
#[derive(Default)]
pub(super) struct MemberLinks(pub(super) Option<SimPorts>);

#[async_trait]
impl MemberCalls for MemberLinks {
    async fn introduce(&self, _: &str) -> Result<Introduction, EnrolError> {
        Err(EnrolError::Failed("no answer".into()))
    }

    async fn check_member(&self, _: &str, _: MemberClaim) -> Option<ClaimAnswer> {
        None
    }

    async fn enrol(
        &self,
        _: &str,
        _: Option<ClusterId>,
        _: JoinRequest,
    ) -> Result<Enrolled, EnrolError> {
        Err(EnrolError::Failed("no answer".into()))
    }

    async fn report(
        &self,
        _: &str,
        sender: StoreIdent,
        versions: VersionReport,
        report: NodeReport,
    ) -> Option<NodeVerdict> {
        let SimPorts { host, handle, clock, .. } = self.0.clone()?;
        clock.sleep(handle.run(|it, _| it.rpc_net.stream_delay()).await).await;
        let serve = move |group: &mut SimCluster, _: &mut _| {
            let reached =
                group.machines.iter().filter(|it| !group.raft_net.is_blocked(host, it.host));
            let leader = reached.filter_map(|it| it.running()?.scheduler.if_leader()).next()?;
            leader.report_node(ClusterNode::Member(sender.store), versions, report).ok()
        };
        handle.run(serve).await
    }
}

/// Returns the name of the member on a host.
pub(super) fn member_name(host: Host) -> String {
    format!("member-{host}")
}

/// Returns the settings of a member without flags. Both its addresses are the name of its host.
pub(super) fn member_config(host: Host, flaws: SchedulerFlaws) -> MemberConfig {
    MemberConfig {
        name: member_name(host),
        peer_address: host.to_string(),
        client_address: host.to_string(),
        settings: Default::default(),
        bootstrap_mode: BootstrapMode::NewCluster,
        initial_revision: 0,
        origin: Default::default(),
        cluster_token: None,
        flaws,
    }
}

/// Starts a scheduler member that runs until its process ends.
pub(super) fn start_member(
    ports: &SimPorts,
    router: &Router,
    clock: Arc<dyn Clock>,
    config: &SimConfig,
    gc: Option<Arc<dyn GcPort>>,
) -> MemberScheduler {
    let store = router.store();
    let spawner = &ports.spawner;
    let member = MemberBootstrap::new(
        member_config(Host::Store(store), config.scheduler_flaws),
        router.engine().clone(),
        MemberLogFacts::default(),
        clock.clone(),
        Arc::new(MemberLinks(config.has_maintenance.then(|| ports.clone()))),
    );
    let member = member.expect("the engine does not fail");
    let ident = StoreIdent { cluster: CLUSTER, store, api: ClusterSettings::default().api_version };
    let ports = MemberPorts {
        replica: router.clone(),
        machine: Arc::new(MachineMonitor::new(clock.clone())),
        pool: Arc::new(SlowPool(spawner.clone(), clock)),
        gc,
    };
    let options = MemberOptions {
        gc_interval: GC_INTERVAL,
        has_etcd: false,
        zone: Some(zone_of(store).into()),
        ..MemberOptions::default()
    };
    let scheduler = MemberScheduler::default();
    let agent = member::open(member, ident, ports, options);
    spawner.start("scheduler member", scheduler.clone().run_forever(agent));
    scheduler
}

/// Adds the scheduler's initial records to `batch`: a cluster with one store and one region.
pub(super) fn bootstrap_records(members: &[StoreId], batch: &mut WriteBatch) {
    let meta =
        ClusterMeta { cluster: CLUSTER, settings: ClusterSettings::default(), created_ms: 0 };
    let store = Store::new(RECORDED_STORE, "store:1".into());
    let first = StateCommand::Bootstrap { store, region: Box::new(region(1)) };
    for command in [StateCommand::CreateCluster(meta), first] {
        batch.append(&command.records());
    }
    member_records(members, batch);
}

/// Adds the records of these members to `batch`.
pub(super) fn member_records(members: &[StoreId], batch: &mut WriteBatch) {
    for &id in members {
        let host = Host::Store(id);
        let member = Member::founder(member_name(host), host.to_string(), host.to_string());
        batch.append(&StateCommand::PutMember(Member { id, ..member }).records());
    }
}

/// Returns a report of the region in this version.
fn region(version: u64) -> RegionHeartbeat {
    let id = PeerId::new(1_001).expect("not zero");
    let peer = Peer { id, store: RECORDED_STORE, role: PeerRole::Voter };
    let epoch = Epoch { conf_ver: 1, version };
    let region = Region { id: REPORTED_REGION, range: KeyRange::ALL, epoch, peers: vec![peer] };
    RegionHeartbeat { leader: Some(peer), ..RegionHeartbeat::new(region) }
}

/// Returns the store whose peer a command removes.
pub(super) fn removed_member(command: &PlacementCommand) -> Option<StoreId> {
    let PlacementCommand::ChangePeers { changes, .. } = command else { return None };
    let [PeerChange::Remove(peer)] = changes[..] else { return None };
    Some(peer.store)
}

impl MemberScheduler {
    /// Runs the agent of a member, and follows its leadership.
    pub(super) async fn run(&self, agent: MemberAgent) -> Result<(), MemberError> {
        agent.run(&|leader| *self.0.lock().ignore_poison() = Some(leader)).await
    }

    /// Like [`Self::run`], for a member that has no reason to stop.
    pub(super) async fn run_forever(self, agent: MemberAgent) {
        let result = self.run(agent).await;
        panic!("the scheduler member stopped: {result:?}");
    }

    pub(super) fn if_leader(&self) -> Option<LeaderAnswers> {
        let Some(KnownLeader::Local(answers)) = &*self.0.lock().ignore_poison() else {
            return None;
        };
        Some(answers.clone())
    }

    fn if_loading(&self) -> Option<LeaderAnswers> {
        let Some(KnownLeader::Loading(answers)) = &*self.0.lock().ignore_poison() else {
            return None;
        };
        Some(answers.clone())
    }

    /// Removes a member that lost its disk, as administrators are told to do. If only its peer were
    /// removed, the scheduler would add it again.
    pub(super) async fn remove_member(self, member: StoreId) {
        let Some(LeaderAnswers { scheduler, .. }) = self.if_leader() else { return };
        // Repeated as long as the peer is listed.
        let _ = scheduler.remove_member(member.get()).await;
    }

    /// Executes a client's request if this member leads.
    pub(super) async fn serve(&self, request: SchedulerCall) -> StoreReply {
        let early = self.if_loading().filter(|_| matches!(request, SchedulerCall::Timestamps(_)));
        let Some(LeaderAnswers { scheduler, .. }) = early.or_else(|| self.if_leader()) else {
            return StoreReply::Refused;
        };
        // The store exists only as records. A leader that doubts its clock waits until one runs.
        if !scheduler.is_time_settled() {
            let _ = scheduler.on_store_heartbeat(RECORDED_STORE.get(), Default::default());
        }
        let reply = match request {
            SchedulerCall::Timestamps(count) => match scheduler.try_timestamps(count) {
                Ok(Some(last)) => Ok(SchedulerReply::Last(last.0)),
                Ok(None) => {
                    scheduler.timestamps(count).await.map(|last| SchedulerReply::Last(last.0))
                }
                Err(refusal) => Err(refusal.into()),
            },
            SchedulerCall::PrepareTransfer => {
                scheduler.prepare_transfer().await;
                Ok(SchedulerReply::Done)
            }
            SchedulerCall::Ids(count) => scheduler.ids(count).await.map(SchedulerReply::Last),
            SchedulerCall::AdvanceSafePoint(to) => {
                let updated = scheduler.update_safe_point(Timestamp(to)).await;
                updated.map(|at| SchedulerReply::SafePoint(at.0))
            }
            SchedulerCall::ReportRegion(version) => {
                let report = RegionHeartbeat { term: RaftTerm(1), ..region(version) };
                // A stale report is rejected, which is a valid reply.
                let _ = scheduler.accept_heartbeat(report);
                Ok(SchedulerReply::Version(None))
            }
            SchedulerCall::GetRegion => {
                let found = scheduler.region_by_id(REPORTED_REGION.get()).ok().flatten();
                let found = found.filter(|report| report.is_reported());
                Ok(SchedulerReply::Version(found.map(|report| report.region.epoch.version)))
            }
        };
        match reply {
            Ok(reply) => StoreReply::Scheduler(reply),
            Err(Error::Rejected(_) | Error::LeadershipLost(_)) => StoreReply::Refused,
        }
    }
}
