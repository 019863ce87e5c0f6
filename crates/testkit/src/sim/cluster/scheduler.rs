//! The product's scheduler in a simulated cluster.
//!
//! Its records are on one engine that never fails; the workload `schedule` tests their
//! replication. Stores see three members, one of which may be cut off. A new leader loads the
//! records again, and knows nothing else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_channel::mpsc::UnboundedSender;
use futures_util::FutureExt;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, ClusterId, Epoch, KeyRange, Region, StoreId};
use kiva_control::error::{SchedulerCallResult, SchedulerClientError};
use kiva_control::gc::run_rounds;
use kiva_control::wire::{report_to_wire, step_from_wire};
use kiva_engine::memory::MemoryEngine;
use kiva_raftstore::placement::{PlacementCommand, RegionReport};
use kiva_scheduler::config::Task;
use kiva_scheduler::limits::MAINTENANCE_INTERVAL;
use kiva_scheduler::operator::OperatorStatus;
use kiva_scheduler::{
    ApiVersion, Instruction, Options, RegionHeartbeat, RequestedSettings, Scheduler, Store, wire,
};

use super::client_ports::SimPorts;
use super::message::ClusterMsg;
use super::{SCHEDULER, SimCluster, SimConfig};
use crate::sim::{Host, LocalClock, SimContext};
use crate::workload::tenants::KEYSPACES;

/// Replicas of each region.
pub(super) const REPLICAS: usize = 3;
/// Number of members. Their ids, from one, are also their URLs.
pub(super) const MEMBERS: u64 = 3;
/// Shortest interval of GC rounds.
const GC_INTERVAL: Duration = Duration::from_millis(300);

/// Scheduler with the connections of the stores.
pub(super) struct SimScheduler {
    /// Scheduler of the current term.
    pub(super) leader: Scheduler,
    pub(super) leader_id: u64,
    /// Member without a majority. Its streams stay open, and carry nothing.
    pub(super) cut_off: Option<(u64, CutOff)>,
    pub(super) streams: BTreeMap<Host, SimHeartbeatStream>,
    /// Number that changes with the leader; messages of other terms are lost.
    pub(super) term: u64,
    pub(super) engine: Arc<MemoryEngine>,
    clock: Arc<LocalClock>,
    options: Options,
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
    /// Store whose leaders have reported on it.
    pub(super) store: Option<StoreId>,
}

/// Returns the result of a call to the scheduler, which never waits for its engine.
pub(super) fn at_once<T>(call: impl Future<Output = T>) -> T {
    call.now_or_never().expect("a single member waits for no other")
}

/// Like [`at_once`], for a call that cannot be refused.
pub(super) fn accepted<T, E: std::fmt::Debug>(call: impl Future<Output = Result<T, E>>) -> T {
    at_once(call).expect("the scheduler accepts the call")
}

/// Runs the rounds of garbage collection, and elects another leader after each `term`.
pub(super) async fn collect_garbage(ports: SimPorts, term: Option<Duration>) {
    loop {
        let leader = ports.leader().await;
        let rounds = run_rounds(&leader, &ports, &ports.clock, GC_INTERVAL);
        let Some(term) = term else { return rounds.await };
        with_timeout(&ports.clock, term, rounds).await;
        ports.handle.run(|cluster, _| cluster.scheduler.elect()).await;
    }
}

impl SimScheduler {
    /// Creates the scheduler of an empty cluster.
    pub(super) fn new(cluster: u64, clock: LocalClock, config: &SimConfig) -> Self {
        let options = Options {
            cluster_id_if_new: ClusterId::new(cluster).expect("not zero"),
            settings: RequestedSettings {
                api_version: Some(config.api),
                replicas: Some(REPLICAS as u32),
                ..Default::default()
            },
            flaws: if config.scheduler_places || config.version_lifetime.is_some() {
                config.scheduler_flaws
            } else {
                Default::default()
            },
        };
        let engine = Arc::new(MemoryEngine::new());
        let clock = Arc::new(clock);
        let leader = Scheduler::open_single(engine.clone(), clock.clone(), options);
        let leader = leader.expect("an empty engine opens");
        let configured = leader.update_config(|it| {
            it.store_down = config.store_down;
            it.gc_life = config.version_lifetime.unwrap_or(Duration::ZERO);
            it.gc_snapshot_life = config.snapshot_lifetime;
            it.paused.extend(Task::ALL.into_iter().filter(|_| !config.scheduler_places));
        });
        accepted(configured);
        if config.api == ApiVersion::V2 {
            for name in KEYSPACES {
                accepted(leader.create_keyspace(name));
            }
        }
        let streams = BTreeMap::new();
        Self {
            leader,
            leader_id: 1,
            cut_off: None,
            streams,
            term: cluster << 32,
            engine,
            clock,
            options,
        }
    }

    /// Registers the stores of a region that exists from the start, with ids below a thousand.
    pub(super) async fn adopt(&self, region: &Region) -> Result<(), kiva_scheduler::Error> {
        let store = |id| Store::new(id, Host::Store(id).to_string());
        self.leader.ids(1_000).await?;
        let first = Region {
            id: region.id,
            range: KeyRange::ALL,
            epoch: Epoch { conf_ver: 0, version: 0 },
            peers: region.peers[..1].to_vec(),
        };
        self.leader.bootstrap(store(first.peers[0].store), RegionHeartbeat::new(first)).await?;
        for peer in &region.peers {
            self.leader.put_store(store(peer.store)).await?;
        }
        Ok(())
    }

    /// Makes the next member lead, which ends the streams of all members that know of it.
    pub(super) fn elect(&mut self) {
        self.leader.close();
        let opened = Scheduler::open_single(self.engine.clone(), self.clock.clone(), self.options);
        self.leader = opened.expect("the records are valid");
        self.leader_id = self.leader_id % MEMBERS + 1;
        self.term += 1;
        self.streams.values_mut().for_each(|stream| stream.store = None);
        let cut_off = self.cut_off.map(|(member, _)| member);
        self.end_streams(|_, stream| Some(stream.member) != cut_off);
    }

    pub(super) fn end_streams(&mut self, ends: impl Fn(Host, &SimHeartbeatStream) -> bool) {
        for (_, stream) in self.streams.extract_if(.., |host, stream| ends(*host, stream)) {
            let reset = SchedulerClientError::unanswered("RegionHeartbeat", "connection reset");
            let _ = stream.commands.unbounded_send(Err(reset));
            stream.store.inspect(|store| self.leader.on_heartbeat_stream_end(*store));
        }
    }

    /// Returns the stream of a host if it reaches the leader.
    pub(super) fn stream(&mut self, host: Host) -> Option<&mut SimHeartbeatStream> {
        let cut_off = self.cut_off.map(|(member, _)| member);
        self.streams.get_mut(&host).filter(|stream| Some(stream.member) != cut_off)
    }

    /// Returns true while an operator is running.
    pub(super) fn is_busy(&self) -> bool {
        self.leader.operators().iter().any(|view| view.status == OperatorStatus::Running)
    }

    pub(super) fn regions(&self) -> Vec<Arc<RegionHeartbeat>> {
        self.leader.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default()
    }
}

impl SimCluster {
    /// Starts the periodic work of the leader.
    pub(super) fn start_patrol(&self) {
        let clock = self.time.clock();
        let handle = self.handle.clone();
        self.spawner.for_host(SCHEDULER).start("patrol", async move {
            loop {
                clock.sleep(MAINTENANCE_INTERVAL).await;
                handle.post(|cluster, sim| {
                    cluster.scheduler.end_streams(|_, stream| stream.commands.is_closed());
                    let leader = &cluster.scheduler.leader;
                    accepted(leader.maintain());
                    leader.patrol().iter().for_each(|it| cluster.send_instruction(it, sim));
                });
            }
        });
    }

    /// Passes a report to the scheduler and to the random placement, one of which may answer.
    pub(super) fn on_report(&mut self, from: Host, report: RegionReport, sim: &SimContext) {
        let heartbeat = wire::heartbeat_from_wire(&report_to_wire(&report));
        if let Ok(Ok(instruction)) =
            heartbeat.map(|it| self.scheduler.leader.on_region_heartbeat(it))
        {
            if let Some(stream) = self.scheduler.stream(from) {
                stream.store = Some(report.leader.store);
            }
            instruction.inspect(|it| self.send_instruction(it, sim));
        }
        match self.placement.on_report(report, self.time.now()) {
            Ok(step) => step.into_iter().for_each(|step| self.send_step(from, step, sim)),
            Err(violation) => self.invariants.fail(violation),
        }
    }

    fn send_instruction(&mut self, instruction: &Instruction, sim: &SimContext) {
        let step = step_from_wire(&wire::instruction_to_wire(instruction));
        let mut streams = self.scheduler.streams.iter();
        if let Some((host, _)) = streams.find(|(_, it)| it.store == Some(instruction.leader.store))
        {
            self.send_step(*host, step.ok().flatten().expect("the step is valid"), sim);
        }
    }

    fn send_step(&mut self, to: Host, step: PlacementCommand, sim: &SimContext) {
        self.trace(sim, SCHEDULER, format_args!("sends {step:?}"));
        self.rpc_net.send(self.time.now(), SCHEDULER, to, ClusterMsg::SchedulerStep(step));
    }
}
