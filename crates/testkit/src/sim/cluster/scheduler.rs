//! The product's scheduler in a simulated cluster.
//!
//! It is a [lone member](super::lone_member), unless a [group](super::scheduler_group) has replaced
//! that. Stores reach it at the addresses of three members, one of which may be cut off. An
//! election restarts the lone member's agent: the new leader loads the records again, and knows
//! nothing else.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_channel::mpsc::UnboundedSender;
use futures_util::FutureExt;
use kiva_base::{Clock, Epoch, KeyRange, Moment, Region, Timestamp};
use kiva_control::answers::{HeartbeatStream, LeaderAnswers};
use kiva_control::error::{SchedulerCallResult, SchedulerClientError};
use kiva_control::member::MemberConfig;
use kiva_control::status::LeaderView;
use kiva_control::wire::{report_to_wire, step_from_wire};
use kiva_raftstore::placement::{PlacementCommand, RegionReport};
use kiva_scheduler::config::Task;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::limits::REPAIR_PRECEDENCE;
use kiva_scheduler::operator::OperatorStatus;
use kiva_scheduler::{
    ApiVersion, Error, Instruction, RegionHeartbeat, RequestedSettings, Scheduler, Store, wire,
};

use super::client_ports::SimPorts;
use super::control_ports::SimGcPort;
use super::handle::ClusterHandle;
use super::lone_member::{InstantReplica, LoneMember, LoneMemberHost, LoneTerm};
use super::message::ClusterMsg;
use super::scheduler_member::member_config;
use super::{SCHEDULER, SimCluster, SimConfig};
use crate::sim::{Host, SimContext};
use crate::workload::tenants::KEYSPACES;

/// Id of the cluster that the stores and the clients belong to.
pub(super) const CLUSTER_ID: u64 = 7;
/// Replicas of each region.
pub(super) const REPLICAS: usize = 3;
/// Number of members that the stores see. Their ids, from one, are also their URLs.
pub(super) const MEMBERS: u64 = 3;
/// Longest time until the scheduler notices that a store has closed its stream.
const STREAM_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Time without operators after which placement is at rest. A balancer that moves peers back and
/// forth has gaps too, the longest after a repair.
const AT_REST_AFTER: Duration = REPAIR_PRECEDENCE.saturating_add(Duration::from_secs(1));

/// Scheduler with the connections of the stores.
pub(super) struct SimScheduler {
    /// Scheduler of the current term. Calls that save go through [`Self::accepted`].
    pub(super) leader: Scheduler,
    pub(super) leader_id: u64,
    answers: LeaderAnswers,
    /// True if that leader has failed, and has no successor yet.
    pub(super) is_down: bool,
    /// Member without a majority. Its streams stay open, and carry nothing.
    pub(super) cut_off: Option<(u64, CutOff)>,
    streams: BTreeMap<Host, SimHeartbeatStream>,
    /// Number that changes with the leader; messages of other terms are lost.
    pub(super) term: u64,
    pub(super) host: LoneMemberHost,
    pub(super) member: LoneMember,
    pub(super) agent: LoneTerm,
    /// Number of operators at the last look, and the moment of rest if no other follows.
    operators_seen: Cell<(usize, Moment)>,
    newest_ts: Arc<AtomicU64>,
}

/// Scheduler of one term, for calls that may take time.
#[derive(Clone)]
pub(super) struct SimLeader {
    pub(super) scheduler: Scheduler,
    pub(super) answers: LeaderAnswers,
    replica: InstantReplica,
    newest_ts: Arc<AtomicU64>,
}

/// Reaction of a member without a majority to calls.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CutOff {
    Silent,
    Refusing,
}

/// Scheduler's end of a heartbeat stream.
pub(super) struct SimHeartbeatStream {
    pub(super) member: u64,
    pub(super) commands: UnboundedSender<SchedulerCallResult<PlacementCommand>>,
    heartbeats: HeartbeatStream,
}

/// Elects another leader after each `term`.
pub(super) async fn elect_after_each(ports: SimPorts, term: Duration) {
    loop {
        ports.clock.sleep(term).await;
        ports.handle.run(|cluster, _| cluster.scheduler.elect()).await;
    }
}

impl SimLeader {
    /// Runs a call on this scheduler.
    pub(super) fn serve<F: Future>(
        self,
        call: impl FnOnce(Self) -> F,
    ) -> impl Future<Output = F::Output> {
        self.replica.clone().drive(call(self))
    }

    pub(super) fn view(&self) -> LeaderView {
        let members = self.scheduler.node_conditions().into_iter();
        let own = members.filter(|(_, it)| it.report.is_leader).map(|(node, _)| node.id()).next();
        // A member reports to itself as soon as it leads.
        let leader = own.unwrap_or_else(|| self.scheduler.members()[0].id);
        LeaderView { scheduler: self.scheduler.clone(), leader }
    }

    /// Allocates timestamps for a store or a client, and returns the last one.
    pub(super) async fn timestamps(self, count: u32) -> Result<Timestamp, Error> {
        let last = self.scheduler.timestamps(count).await?;
        self.newest_ts.fetch_max(last.0, Ordering::Relaxed);
        Ok(last)
    }
}

impl SimScheduler {
    /// Starts the scheduler of an empty cluster.
    pub(super) fn start(sim: &SimContext, config: &SimConfig, handle: ClusterHandle) -> Self {
        let clock = sim.time.clock();
        clock.make_coarse(config.scheduler_clock_step);
        // In the other workloads the bugs are meant for the members on the stores.
        let has_flaws = config.scheduler_places
            || config.version_lifetime.is_some()
            || config.has_maintenance
            || config.has_users;
        let flaws = if has_flaws { config.scheduler_flaws } else { SchedulerFlaws::NONE };
        let settings = RequestedSettings {
            api_version: Some(config.api),
            replicas: Some(REPLICAS as u32),
            ..Default::default()
        };
        let host = LoneMemberHost {
            config: MemberConfig {
                // At another address it would wait for the members of an earlier cluster.
                peer_address: "localhost:1".into(),
                settings,
                ..member_config(SCHEDULER, flaws)
            },
            clock: Arc::new(clock),
            gc: Arc::new(SimGcPort(handle)),
            spawner: sim.executor.spawner(SCHEDULER),
        };
        let member = host.found(CLUSTER_ID);
        let agent = host.lead(&member);
        let scheduler = Self {
            leader: agent.answers.scheduler.clone(),
            leader_id: 1,
            answers: agent.answers.clone(),
            is_down: false,
            cut_off: None,
            streams: BTreeMap::new(),
            term: 0,
            host,
            member,
            agent,
            operators_seen: Cell::default(),
            newest_ts: Arc::default(),
        };
        scheduler.accepted(scheduler.leader.update_config(|it| {
            it.store_down = config.store_down;
            it.gc_life = config.version_lifetime.unwrap_or(Duration::ZERO);
            it.gc_snapshot_life = config.snapshot_lifetime;
            it.paused.extend(Task::ALL.into_iter().filter(|_| !config.scheduler_places));
        }));
        if config.api == ApiVersion::V2 {
            for name in KEYSPACES {
                scheduler.accepted(scheduler.leader.create_keyspace(name));
            }
        }
        scheduler
    }

    /// Registers regions that exist from the start and their stores, with ids below a thousand.
    pub(super) fn adopt(&self, regions: Vec<Region>) {
        let store = |id| Store::new(id, Host::Store(id).to_string());
        self.accepted(self.leader.ids(1_000));
        let first = Region {
            id: regions[0].id,
            range: KeyRange::ALL,
            epoch: Epoch { conf_ver: 0, version: 0 },
            peers: regions[0].peers[..1].to_vec(),
        };
        let founder = store(first.peers[0].store);
        self.accepted(self.leader.bootstrap(founder, RegionHeartbeat::new(first)));
        for peer in &regions[0].peers {
            self.accepted(self.leader.put_store(store(peer.store)));
        }
        // Clients find the regions before their first elections.
        for region in regions {
            let report = RegionHeartbeat::new(region);
            self.leader.accept_heartbeat(report).expect("the region is newer than the first");
        }
    }

    /// Returns the result of a call that cannot be refused. It must not need a timestamp, for which
    /// a new leader may have to wait.
    pub(super) fn accepted<T>(&self, call: impl Future<Output = Result<T, Error>>) -> T {
        let result = self.member.replica.clone().drive(call).now_or_never();
        result.expect("a lone member waits for no other").expect("the scheduler accepts the call")
    }

    /// Returns the scheduler of the current term.
    pub(super) fn current(&self) -> SimLeader {
        self.with_answers(self.answers.clone())
    }

    pub(super) fn with_answers(&self, answers: LeaderAnswers) -> SimLeader {
        SimLeader {
            scheduler: answers.scheduler.clone(),
            answers,
            replica: self.member.replica.clone(),
            newest_ts: self.newest_ts.clone(),
        }
    }

    /// Returns the newest timestamp that a store or a client has been given.
    pub(super) fn newest_ts(&self) -> Timestamp {
        Timestamp(self.newest_ts.load(Ordering::Relaxed))
    }

    /// Makes the next member lead, which ends the streams of all members that know of it.
    pub(super) fn elect(&mut self) {
        self.agent.end();
        self.agent = self.host.lead(&self.member);
        self.set_leader(self.leader_id % MEMBERS + 1, self.agent.answers.clone());
    }

    pub(super) fn set_leader(&mut self, id: u64, answers: LeaderAnswers) {
        self.lose_leader();
        self.leader = answers.scheduler.clone();
        self.leader_id = id;
        self.answers = answers;
        self.is_down = false;
    }

    pub(super) fn lose_leader(&mut self) {
        self.is_down = true;
        self.term += 1;
        let cut_off = self.cut_off.map(|(member, _)| member);
        self.end_streams(|_, stream| Some(stream.member) != cut_off);
    }

    /// Puts another member, with its records, at the scheduler's addresses. Returns the old one.
    pub(super) fn replace(&mut self, member: LoneMember) -> LoneMember {
        let old = std::mem::replace(&mut self.member, member);
        self.elect();
        old
    }

    pub(super) fn end_streams(&mut self, ends: impl Fn(Host, &SimHeartbeatStream) -> bool) {
        for (_, stream) in self.streams.extract_if(.., |host, stream| ends(*host, stream)) {
            let reset = SchedulerClientError::unanswered("RegionHeartbeat", "connection reset");
            let _ = stream.commands.unbounded_send(Err(reset));
        }
    }

    /// Returns the stream of a host if it reaches the leader.
    pub(super) fn stream(&mut self, host: Host) -> Option<&mut SimHeartbeatStream> {
        let cut_off = self.cut_off.map(|(member, _)| member);
        self.streams.get_mut(&host).filter(|stream| Some(stream.member) != cut_off)
    }

    /// Returns true until no operator has run for a while.
    pub(super) fn is_busy(&self, now: Moment) -> bool {
        let operators = self.leader.operators();
        let is_running = operators.iter().any(|view| view.status == OperatorStatus::Running);
        if is_running || operators.len() != self.operators_seen.get().0 {
            self.operators_seen.set((operators.len(), now + AT_REST_AFTER));
        }
        now < self.operators_seen.get().1
    }

    /// Gives the scheduler time to act, as after an operator: faults may have kept it from any.
    pub(super) fn expect_operators(&self, now: Moment) {
        self.operators_seen.set((self.operators_seen.get().0, now + AT_REST_AFTER));
    }

    pub(super) fn regions(&self) -> Vec<Arc<RegionHeartbeat>> {
        self.leader.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default()
    }
}

impl SimCluster {
    /// Starts to end the streams whose stores have dropped them.
    pub(super) fn start_stream_checks(&self) {
        let clock = self.time.clock();
        let handle = self.handle.clone();
        self.spawner.for_host(SCHEDULER).start("stream checks", async move {
            loop {
                clock.sleep(STREAM_CHECK_INTERVAL).await;
                handle.post(|cluster, _| {
                    cluster.scheduler.end_streams(|_, stream| stream.commands.is_closed());
                });
            }
        });
    }

    /// Opens a heartbeat stream from a host to a member, in place of its last one.
    pub(super) fn open_stream(
        &mut self,
        host: Host,
        member: u64,
        commands: UnboundedSender<SchedulerCallResult<PlacementCommand>>,
    ) {
        self.scheduler.end_streams(|other, _| other == host);
        let handle = self.handle.clone();
        let heartbeats = self.scheduler.answers.open_stream(Arc::new(move |instruction| {
            handle.post(move |cluster, sim| cluster.send_instruction(host, &instruction, sim));
            true
        }));
        self.scheduler.streams.insert(host, SimHeartbeatStream { member, commands, heartbeats });
    }

    /// Passes a report to the scheduler and to the random placement, one of which may answer.
    pub(super) fn on_report(&mut self, from: Host, report: RegionReport, sim: &SimContext) {
        // A store acts on no refusal: that of an outdated report is routine.
        if let Ok(heartbeat) = wire::heartbeat_from_wire(&report_to_wire(&report))
            && let Some(stream) = self.scheduler.stream(from)
        {
            let _ = stream.heartbeats.on_heartbeat(heartbeat);
        }
        match self.placement.on_report(report, self.time.now()) {
            Ok(step) => {
                if let Some(step) = step {
                    self.send_step(from, step, sim);
                }
            }
            Err(violation) => self.invariants.fail(violation),
        }
    }

    fn send_instruction(&mut self, to: Host, instruction: &Instruction, sim: &SimContext) {
        let step = step_from_wire(&wire::instruction_to_wire(instruction));
        self.send_step(to, step.ok().flatten().expect("the step is valid"), sim);
    }

    fn send_step(&mut self, to: Host, step: PlacementCommand, sim: &SimContext) {
        self.trace(sim, SCHEDULER, format_args!("sends {step:?}"));
        self.rpc_net.send(self.time.now(), SCHEDULER, to, ClusterMsg::SchedulerStep(step));
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::Moment;

    use super::*;
    use crate::sim::EventTrace;
    use crate::sim::clock::WALL_START_MS;

    #[test]
    fn timestamps_of_one_clock_step_are_consecutive_and_rise_across_an_election() {
        let sim = SimContext::new(0, EventTrace::default());
        let scheduler_clock_step = Duration::from_millis(50);
        let config = SimConfig { scheduler_clock_step, ..SimConfig::random(&sim.rng) };
        let mut scheduler = SimScheduler::start(&sim, &config, ClusterHandle::new());
        let draw = |scheduler: &SimScheduler, ms, count| {
            sim.time.advance(Moment::after_start(Duration::from_millis(ms)));
            scheduler.accepted(scheduler.current().timestamps(count))
        };
        let first = draw(&scheduler, 100, 1);
        assert_eq!(first, Timestamp::new(WALL_START_MS + 100, 0));
        assert_eq!(draw(&scheduler, 149, 1), first.next());
        let last = draw(&scheduler, 150, 2);
        assert_eq!(last, Timestamp::new(WALL_START_MS + 150, 1));
        scheduler.elect();
        assert!(draw(&scheduler, 150, 1) > last, "never backwards");
    }
}
