//! Scheduler members on the simulated stores: the region holds the scheduler's records, and its
//! leader runs the scheduler.

use std::sync::{Arc, Mutex, PoisonError};

use kiva_base::{
    Clock, ClusterId, Epoch, KeyRange, Peer, PeerId, PeerRole, RaftTerm, Region, RegionId, StoreId,
    Timestamp,
};
use kiva_engine::WriteBatch;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::router::Router;
use kiva_scheduler::leadership::{LeaderLoop, LeaderObserver, SchedulerLeader};
use kiva_scheduler::state::{ClusterMeta, StateCommand};
use kiva_scheduler::{
    ClusterSettings, Error, Instruction, Member, RegionHeartbeat, Scheduler, Store,
};

use super::SimConfig;
use super::message::StoreReply;
use crate::sim::SimSpawner;
use crate::workload::scheduler::{SchedulerCall, SchedulerReply};

/// Region in the clients' reports. No store has it.
const REPORTED_REGION: RegionId = RegionId::new(1_000).expect("not zero");

/// Scheduler of a member while it leads.
#[derive(Clone, Default)]
pub(super) struct MemberScheduler(Arc<Mutex<Option<Scheduler>>>);

impl LeaderObserver for MemberScheduler {
    fn on_leader_change(&self, leader: SchedulerLeader) {
        let scheduler = match leader {
            SchedulerLeader::Local(scheduler) => Some(scheduler),
            SchedulerLeader::Remote(_) | SchedulerLeader::Unknown => None,
        };
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = scheduler;
    }

    fn send_instruction(&self, _: Instruction) {}
}

/// Starts a scheduler member that runs until its process ends.
pub(super) fn start_member(
    spawner: &SimSpawner,
    router: &Router,
    clock: Arc<dyn Clock>,
    config: &SimConfig,
) -> MemberScheduler {
    let member_scheduler = MemberScheduler::default();
    let (leader_loop, observer) =
        (LeaderLoop::new(router.clone(), clock), member_scheduler.clone());
    let leader_loop = leader_loop.with_flaws(config.scheduler_flaws);
    spawner.start("scheduler member", async move {
        let result = leader_loop.run(&observer).await;
        panic!("the scheduler member stopped: {result:?}");
    });
    member_scheduler
}

/// Adds the scheduler's initial records to `batch`: a cluster with one store and one region.
pub(super) fn bootstrap_records(members: &[StoreId], batch: &mut WriteBatch) {
    let cluster = ClusterId::new(7).expect("not zero");
    let meta = ClusterMeta { cluster, settings: ClusterSettings::default(), created_ms: 0 };
    let store = StoreId::new(900).expect("not zero");
    let store = Store::new(store, "store:1".into());
    let first = StateCommand::Bootstrap { store, region: Box::new(region(1)) };
    let member = |id: &StoreId| {
        StateCommand::PutMember(Member {
            id: *id,
            ..Member::founder(id.to_string(), String::new(), "here".to_owned())
        })
    };
    for command in
        [StateCommand::CreateCluster(meta), first].into_iter().chain(members.iter().map(member))
    {
        batch.append(&command.records());
    }
}

/// Returns a report of the region in this version.
fn region(version: u64) -> RegionHeartbeat {
    let store = StoreId::new(900).expect("not zero");
    let id = PeerId::new(1_001).expect("not zero");
    let peer = Peer { id, store, role: PeerRole::Voter };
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
    pub(super) fn if_leader(&self) -> Option<Scheduler> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes a member that lost its disk, as administrators are told to do. If only its peer were
    /// removed, the scheduler would add it again.
    pub(super) async fn remove_member(self, member: StoreId) {
        let Some(scheduler) = self.if_leader() else { return };
        // Repeated as long as the peer is listed.
        let _ = scheduler.remove_member(member.get()).await;
    }

    /// Executes a client's request if this member leads.
    pub(super) async fn serve(&self, request: SchedulerCall) -> StoreReply {
        let Some(scheduler) = self.if_leader() else { return StoreReply::Refused };
        let reply = match request {
            SchedulerCall::Timestamps(count) => match scheduler.try_timestamps(count) {
                Ok(Some(last)) => Ok(SchedulerReply::Last(last.0)),
                Ok(None) => {
                    scheduler.timestamps(count).await.map(|last| SchedulerReply::Last(last.0))
                }
                Err(refusal) => Err(refusal.into()),
            },
            SchedulerCall::Ids(count) => scheduler.ids(count).await.map(SchedulerReply::Last),
            SchedulerCall::AdvanceSafePoint(to) => {
                let updated = scheduler.update_safe_point(Timestamp(to)).await;
                updated.map(|at| SchedulerReply::SafePoint(at.0))
            }
            SchedulerCall::ReportRegion(version) => {
                let report = RegionHeartbeat { term: RaftTerm(1), ..region(version) };
                // A stale report is rejected, which is a valid reply.
                let _ = scheduler.on_region_heartbeat(report);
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
