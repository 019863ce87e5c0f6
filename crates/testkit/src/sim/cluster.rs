//! Simulated cluster: the product's stores and clients and a scheduler in one thread, from one
//! seed.
//!
//! Every store runs the real code: its store loop, its apply loop, its Raft log on a simulated
//! disk, `data` in either engine, the executor of commands, and the agent that talks to the
//! scheduler. Disks, clocks and the network are simulated.
//!
//! ```text
//!   clients ──RPCs──▶ store 1 ◀──Raft messages, snapshots──▶ store 2 …  each arrow: SimNetwork
//!   scheduler ◀─RPCs─▶   │
//!                   StoreProcess ── log ─▶ MemoryDisk
//!                        └────────── data ▶ SimEngine
//! ```
//!
//! A step delivers a message or a snapshot packet, runs one iteration of a store loop, writes or
//! syncs a log, applies entries, or runs a background task or maintenance. Between steps, faults
//! happen and clients are polled ([`super::runner`]).

mod administrator;
mod bulk;
mod client;
mod client_ports;
mod commands;
mod commit_recorder;
mod config;
mod control_ports;
mod cost;
mod crash_injection;
mod delivery;
mod disk_faults;
mod engine;
mod etcd_member;
mod facts;
mod file_faults;
mod final_state;
mod handle;
mod invariants;
mod journal_loss;
mod key_coverage;
mod keys;
pub mod knobs;
mod large_txn;
mod link_faults;
mod log_faults;
mod lone_member;
mod machine;
mod maintenance;
mod members;
mod message;
mod official_ports;
mod operators;
mod placement_changes;
mod process;
mod random_placement;
mod run_seed;
mod scheduler;
mod scheduler_group;
mod scheduler_member;
mod single_key_txn;
mod startup;
mod store_checks;
mod swarm_setup;
mod tree_disk;
mod upgrade;
mod users;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Clock, IgnorePoison, Moment, RegionId, StoreId};
use kiva_control::gc::GcPort;

pub use self::commands::CommandPlace;
pub use self::config::{Incident, SimConfig};
pub use self::maintenance::TroubleKind;
pub use self::run_seed::{WorkloadKind, simulate, simulate_clients};
pub use self::swarm_setup::simulate_swarm;

use self::client::SimClient;
use self::client_ports::SimPorts;
use self::commit_recorder::CommitRecorder;
use self::crash_injection::CrashInjector;
use self::handle::ClusterHandle;
use self::invariants::InvariantChecker;
use self::machine::Machine;
use self::message::{ClusterMsg, SnapshotPacket, StoreReply, StoreRequest};
use self::random_placement::RandomPlacement;
use self::scheduler::{REPLICAS, SimScheduler};
use self::single_key_txn::SingleKeyTxnClient;
use super::calls::{CallId, RpcCall, RpcCalls};
use super::coverage::Coverage;
use super::network::MessageCounts;
use super::{
    DiskFault, Fault, Host, LinkConditions, LocalClock, Probability, SimContext, SimNetwork,
    SimRng, SimSpawner, SimTime, StopMode, SystemUnderTest, TaskId,
};
use crate::workload::KvClient;

/// First region of the cluster.
const REGION: RegionId = RegionId::new(1).expect("not zero");

/// Host name of the scheduler.
const SCHEDULER: Host = Host::SCHEDULER;

/// Start of injected crashes that spare a majority: by then a leader is elected and clients are
/// working.
const INJECTED_CRASHES_FROM: Duration = Duration::from_millis(1_500);

type Replies = Arc<Mutex<VecDeque<(Host, Host, CallId, StoreReply)>>>;

/// Simulated cluster.
pub struct SimCluster {
    config: SimConfig,
    rng: SimRng,
    time: SimTime,
    machines: Vec<Machine>,
    raft_net: SimNetwork<Bytes>,
    /// Snapshot streams: connections that lose and delay data, but neither duplicate nor reorder
    /// it.
    snapshot_net: SimNetwork<SnapshotPacket>,
    /// RPCs among clients, stores and the scheduler.
    rpc_net: SimNetwork<ClusterMsg>,
    scheduler: SimScheduler,
    /// Machines of the scheduler's members, unless it has a lone one.
    members: Option<Box<SimCluster>>,
    /// Connections of members on these machines to the stores of their cluster.
    gc_port: Option<Arc<dyn GcPort>>,
    placement: RandomPlacement,
    maintenance: maintenance::Maintenance,
    users: users::UsersModel,
    handle: ClusterHandle,
    /// Accurate clock of the clients.
    clock: LocalClock,
    /// True once the schedule of faults has ended.
    have_faults_ended: bool,
    log_damage: log_faults::LogDamage,
    calls: RpcCalls<StoreRequest, StoreReply>,
    spawner: SimSpawner,
    replies: Replies,
    /// Commands in progress, with the executing store and the client.
    running_commands: BTreeMap<CallId, (Host, Host)>,
    /// Location of backups that the stores can reach.
    backup_location: Option<kiva_backup::BackupLocation>,
    invariants: InvariantChecker,
    last_stream: u64,
    crash_injector: CrashInjector,
    /// Requests to be cancelled by a disconnect of their callers.
    disconnects: BTreeMap<(Moment, TaskId), (Host, CallId)>,
    /// Directory for uploads, which are real files: no fault needs to touch them.
    upload_dir: tempfile::TempDir,
    /// Faults beside those of the schedule, by name.
    counts: BTreeMap<&'static str, u64>,
    coverage: Coverage,
}

/// Possible step of the cluster.
enum SimStep {
    SendRequests,
    SendReplies,
    RaftFrame,
    SnapshotPacket,
    Message,
    Disconnect,
    CrashOrRestart(usize),
    Iterate(usize),
    WriteLog(usize),
    SyncLog(usize),
    Apply(usize),
    BackgroundTask(usize),
    Maintenance(usize),
    ExpireStreams(usize),
    Members,
    Action,
}

impl SimCluster {
    /// Creates machines with empty directories and without processes.
    fn switched_off(sim: &SimContext, config: SimConfig) -> Self {
        let machine = |id| {
            let rng = sim.rng.numbered_stream("machine", id);
            Machine::new(Host::store(id), sim.time.clock(), rng, &config)
        };
        let handle = ClusterHandle::new();
        // Without a spare store a peer that has lost its log goes before its successor comes.
        let keeps_voters = config.scheduler_places && !config.has_administrator;
        let recorder = config.commit_log.clone().map(|log| CommitRecorder::new(log, config.api));
        Self {
            rng: sim.rng.stream("world"),
            time: sim.time.clone(),
            machines: (1..=config.stores).map(machine).collect(),
            raft_net: SimNetwork::new(sim.rng.stream("frames"), LinkConditions::GOOD),
            snapshot_net: SimNetwork::new(sim.rng.stream("streams"), LinkConditions::GOOD),
            rpc_net: SimNetwork::new(sim.rng.stream("door"), LinkConditions::GOOD),
            scheduler: SimScheduler::start(sim, &config, handle.clone()),
            members: None,
            gc_port: None,
            maintenance: Default::default(),
            users: Default::default(),
            log_damage: Default::default(),
            placement: RandomPlacement::new(
                if keeps_voters { REPLICAS } else { 0 },
                config.damages_files(),
            ),
            handle,
            clock: sim.time.clock(),
            have_faults_ended: false,
            calls: RpcCalls::default(),
            spawner: sim.executor.spawner(Host::Simulator),
            replies: Replies::default(),
            running_commands: BTreeMap::new(),
            backup_location: None,
            invariants: InvariantChecker::new(config.garbage_filter(), recorder),
            last_stream: 0,
            crash_injector: CrashInjector::new(
                sim.rng.stream("ambush"),
                config.injected_crashes,
                config.injected_crash_modes.clone(),
            ),
            disconnects: BTreeMap::new(),
            upload_dir: tempfile::tempdir().expect("there is a folder for temporary files"),
            counts: BTreeMap::new(),
            coverage: Coverage::default(),
            config,
        }
    }

    /// Creates and bootstraps a cluster.
    pub fn new(sim: &mut SimContext, config: SimConfig) -> Self {
        let ids = Vec::from_iter((1..=config.stores).filter_map(StoreId::new));
        let mut cluster = Self::switched_off(sim, config);
        let regions = cluster.config.regions(&ids);
        for (machine, id) in cluster.machines.iter_mut().zip(ids) {
            if !cluster.config.has_administrator {
                machine.dir.id = id;
                machine.bootstrap(&regions, &cluster.config);
            }
        }
        let ports = cluster.client_ports(SCHEDULER, 0);
        if cluster.config.has_administrator {
            let work = administrator::run(
                ports.clone(),
                cluster.hosts(),
                sim.rng.stream("administrator"),
                cluster.config.only_incident,
                cluster.config.tree.is_some(),
            );
            sim.executor.start(SCHEDULER, "administrator", work);
        } else {
            cluster.scheduler.adopt(regions);
        }
        if cluster.config.is_upgrading {
            cluster.scheduler.downgrade();
            let upgrade = upgrade::finish(ports.clone(), sim.rng.stream("upgrade"));
            sim.executor.start(SCHEDULER, "upgrade", upgrade);
        }
        if cluster.config.has_scheduler_group {
            cluster.start_members(sim);
        }
        for host in cluster.hosts() {
            cluster.start_process(host, sim);
        }
        cluster.start_stream_checks();
        if cluster.config.has_users {
            cluster.users.has_stores = !cluster.config.hosts_scheduler;
            cluster.start_users(sim);
        }
        if cluster.config.loses_range_journal {
            let losses = journal_loss::run(ports.clone(), sim.rng.stream("journal losses"));
            sim.executor.start(SCHEDULER, "journal losses", losses);
        }
        if let Some(term) = cluster.config.scheduler_term {
            sim.executor.start(SCHEDULER, "elections", scheduler::elect_after_each(ports, term));
        }
        cluster
    }

    /// Returns the number of timestamps at which replicas served stale reads.
    pub fn stale_read_count(&self) -> usize {
        self.invariants.stale_read_count()
    }

    /// Returns the number of applied entries in each region's log, to verify that logs are
    /// compacted.
    pub fn log_lengths(&self) -> Vec<u64> {
        let processes = self.machines.iter().filter_map(|machine| machine.process.as_ref());
        let states = processes.flat_map(|process| process.apply.states());
        states.map(|(_, state)| state.applied.index.since(state.truncated.index)).collect()
    }

    /// Returns a client's connections to the stores and the scheduler.
    fn client_ports(&self, host: Host, number: u64) -> SimPorts {
        SimPorts {
            host,
            api: self.config.api,
            calls: self.calls.clone(),
            handle: self.handle.clone(),
            clock: self.clock.clone(),
            spawner: self.spawner.for_host(host),
            rng: Arc::new(Mutex::new(self.rng.numbered_stream("door", number))),
        }
    }

    fn position(host: Host) -> usize {
        match host {
            Host::Store(number) => number.get() as usize - 1,
            Host::Scheduler(number @ 1..) => number as usize - 1,
            _ => panic!("{host} is no machine"),
        }
    }

    /// Returns the machine that has the directory of a store.
    fn store(&self, id: StoreId) -> Option<&Machine> {
        self.machines.iter().find(|machine| machine.dir.id == id)
    }

    fn count(&mut self, fault: &'static str, count: u64) {
        *self.counts.entry(fault).or_default() += count;
    }

    fn machine(&mut self, host: Host) -> &mut Machine {
        let position = Self::position(host);
        &mut self.machines[position]
    }

    /// Calls `take` with each possible step until it returns true.
    fn for_each_step(&self, now: Moment, take: &mut impl FnMut(SimStep) -> bool) -> bool {
        let is_due = |at: Option<Moment>| at.is_some_and(|at| at <= now);
        let has_replies = !self.replies.lock().ignore_poison().is_empty();
        (self.calls.has_requests() && take(SimStep::SendRequests))
            || (has_replies && take(SimStep::SendReplies))
            || (is_due(self.raft_net.next_at()) && take(SimStep::RaftFrame))
            || (is_due(self.snapshot_net.next_at()) && take(SimStep::SnapshotPacket))
            || (is_due(self.rpc_net.next_at()) && take(SimStep::Message))
            || (is_due(self.next_disconnect()) && take(SimStep::Disconnect))
            || (!self.handle.queue().is_empty() && take(SimStep::Action))
            || (self.members.as_ref().is_some_and(|it| it.can_step(now)) && take(SimStep::Members))
            || self.machines.iter().enumerate().any(|(position, machine)| {
                if is_due(machine.next_crash_or_restart())
                    && take(SimStep::CrashOrRestart(position))
                {
                    return true;
                }
                let Some(process) = machine.running() else { return false };
                let can_loop = machine.running_loop().is_some();
                let can_apply = machine.running_apply().is_some();
                (can_loop
                    && process.can_iterate(machine.clock.now())
                    && take(SimStep::Iterate(position)))
                    || (process.can_write() && take(SimStep::WriteLog(position)))
                    || (is_due(process.sync_due()) && take(SimStep::SyncLog(position)))
                    || (can_apply && process.can_apply() && take(SimStep::Apply(position)))
                    || (can_apply
                        && is_due(process.task_due())
                        && take(SimStep::BackgroundTask(position)))
                    || (can_apply
                        && process.maintenance_at <= now
                        && take(SimStep::Maintenance(position)))
                    || (is_due(process.stream_due()) && take(SimStep::ExpireStreams(position)))
            })
    }

    fn trace(&self, sim: &SimContext, host: Host, event: std::fmt::Arguments<'_>) {
        sim.trace.record(self.time.now(), host, event);
    }

    fn reply(&mut self, from: Host, to: Host, call: CallId, reply: StoreReply) {
        self.rpc_net.send(self.time.now(), from, to, ClusterMsg::Reply(call, reply));
    }

    fn execute(&mut self, step: SimStep, sim: &mut SimContext) {
        let now = self.time.now();
        match step {
            SimStep::SendRequests => {
                while let Some(RpcCall { id, from, to, request }) = self.calls.next_request() {
                    let Host::Store(store) = to else { unreachable!("requests go to stores") };
                    match self.store(store).map(|machine| machine.host) {
                        Some(to) => self.rpc_net.send(
                            now,
                            from,
                            to,
                            ClusterMsg::Request(id, Box::new(request)),
                        ),
                        None => self.reply(to, from, id, StoreReply::Refused),
                    }
                }
            }
            SimStep::SendReplies => {
                let replies = std::mem::take(&mut *self.replies.lock().ignore_poison());
                for (from, to, call, reply) in replies {
                    self.running_commands.remove(&call);
                    self.reply(from, to, call, reply);
                }
            }
            SimStep::RaftFrame => self.deliver_frame(now, sim),
            SimStep::SnapshotPacket => self.deliver_snapshot_packet(now, sim),
            SimStep::Message => self.deliver_message(now, sim),
            SimStep::Disconnect => {
                if let Some(((_, task), (host, call))) = self.disconnects.pop_first() {
                    self.trace(sim, host, format_args!("aborts a disconnected request"));
                    self.count("disconnected clients", 1);
                    if let Some((_, client)) = self.running_commands.remove(&call) {
                        self.reply(host, client, call, StoreReply::Unknown);
                    }
                    sim.executor.drop_task(task);
                }
            }
            SimStep::Members => self.step_members(sim),
            SimStep::Action => {
                let action = self.handle.queue().pop_front();
                action.expect("an action is queued")(self, sim);
            }
            SimStep::CrashOrRestart(position) => self.crash_or_restart(position, sim),
            SimStep::Iterate(position) => self.iterate(position, sim),
            SimStep::WriteLog(position) => {
                let due = self.machines[position].sync_due(now);
                self.run_process(position, sim, "writes the log", |process, _| {
                    process.write_log(due)
                });
            }
            SimStep::SyncLog(position) => {
                self.machines[position].arm_sync_failure();
                self.run_process(position, sim, "syncs the log", |process, _| process.sync_log());
            }
            SimStep::Apply(position) => {
                self.run_process(position, sim, "applies entries", |process, check| {
                    process.apply(check)
                });
            }
            SimStep::BackgroundTask(position) => {
                self.run_process(position, sim, "runs a background task", |process, check| {
                    process.run_background_task(check)
                });
            }
            SimStep::Maintenance(position) => {
                self.damage_files(position, sim);
                self.fail_reads(sim);
                self.read_zeros(sim);
                self.fill_disk(position, sim);
                let machine = &mut self.machines[position];
                let next = machine.next_maintenance(now);
                let local = machine.clock.now();
                let mut rng = SimRng::from_seed(machine.rng().next_u64());
                self.run_process(position, sim, "runs maintenance", |process, _| {
                    process.maintenance_at = next;
                    process.run_maintenance(local, &mut rng)
                });
                self.damage_logs(sim);
            }
            SimStep::ExpireStreams(position) => {
                self.run_process(position, sim, "aborts stalled snapshot streams", |process, _| {
                    process.expire_streams(now);
                    Ok(())
                });
            }
        }
    }

    /// Runs one action of a store's process. An error ends the process.
    fn run_process(
        &mut self,
        position: usize,
        sim: &mut SimContext,
        action: &str,
        run: impl FnOnce(
            &mut process::StoreProcess,
            &mut InvariantChecker,
        ) -> Result<(), process::ProcessError>,
    ) {
        let host = self.machines[position].host;
        self.trace(sim, host, format_args!("{action}"));
        let process = self.machines[position].process.as_mut().expect("the process is running");
        match run(process, &mut self.invariants) {
            Ok(()) => {
                if process.events.contains(&process::PEER_DELETED) {
                    self.check_last_copy();
                }
                self.maybe_crash(position);
            }
            Err(error) => self.end_process(position, error, sim),
        }
    }

    /// Reports the store's latest events to the crash injector, which may schedule a crash.
    fn maybe_crash(&mut self, position: usize) {
        let now = self.time.now();
        // Events during startup, and while most stores are down, are only counted.
        let is_down = |it: &Machine| it.process.is_none() || it.planned_crash.is_some();
        let down = self.machines.iter().filter(|it| is_down(it)).count();
        let may_crash = !self.config.spares_majority
            || (now.elapsed() > INJECTED_CRASHES_FROM && 2 * (down + 1) < self.machines.len());
        let machine = &mut self.machines[position];
        let Some(process) = &mut machine.process else { return };
        if self.config.followed.as_ref().is_some_and(|it| it.has_just_fenced(machine.dir.id)) {
            process.events.push("fenced etcd");
        }
        for event in process.events.drain(..) {
            let crash = if may_crash {
                self.crash_injector.on_event(event, now)
            } else {
                self.crash_injector.count_event(event)
            };
            machine.planned_crash = machine.planned_crash.or(crash);
        }
    }

    /// Executes an injected crash, or the restart after it.
    fn crash_or_restart(&mut self, position: usize, sim: &mut SimContext) {
        let now = self.time.now();
        let machine = &mut self.machines[position];
        let host = machine.host;
        let fault = match machine.planned_crash.take_if(|crash| crash.crash_at <= now) {
            Some(crash) if crash.is_mid_write => {
                machine.restart_at = Some(crash.restart_at);
                machine.crash_mid_write();
                self.trace(sim, host, format_args!("injected crash: power fails mid-write"));
                return;
            }
            Some(crash) => {
                machine.restart_at = Some(crash.restart_at);
                Fault::StopProcess(host, crash.mode)
            }
            None => {
                machine.restart_at = None;
                Fault::StartProcess(host)
            }
        };
        self.trace(sim, host, format_args!("injected crash: {fault}"));
        self.inject(&fault, sim);
    }

    fn next_disconnect(&self) -> Option<Moment> {
        self.disconnects.first_key_value().map(|((at, _), _)| *at)
    }

    fn end_process(&mut self, position: usize, error: process::ProcessError, sim: &mut SimContext) {
        let host = self.machines[position].host;
        self.trace(sim, host, format_args!("process failed: {error}"));
        let machine = &mut self.machines[position];
        if machine.may_fail() && machine.restart_at.is_none() {
            machine.restart_at = Some(self.time.now() + Duration::from_secs(1));
        }
        machine.fail(error, &mut self.invariants);
        self.disconnect(host, sim);
    }

    /// Drops the messages to a stopped host, its tasks and its replies. If the machine still has
    /// power, the clients of its running commands get an error; otherwise they get no reply.
    fn disconnect(&mut self, host: Host, sim: &mut SimContext) {
        let aborted: Vec<_> =
            self.running_commands.extract_if(.., |_, (by, _)| *by == host).collect();
        if !self.machine(host).has_lost_power {
            for (call, (_, client)) in aborted {
                self.reply(host, client, call, StoreReply::Unknown);
            }
        }
        self.raft_net.drop_messages_to(host);
        self.snapshot_net.drop_messages_to(host);
        self.rpc_net.drop_messages_to(host);
        sim.executor.drop_tasks_of(host);
        let mut replies = self.replies.lock().ignore_poison();
        replies.retain(|(from, ..)| *from != host);
    }

    fn iterate(&mut self, position: usize, sim: &mut SimContext) {
        let now = self.time.now();
        let machine = &mut self.machines[position];
        let host = machine.host;
        let local = machine.clock.now();
        let process = machine.process.as_mut().expect("the process is running");
        let chunk_size = self.config.chunk_size;
        let has_ticked = local >= process.store.next_tick();
        let output =
            process.iterate(local, now, &mut self.last_stream, chunk_size, &mut self.invariants);
        for event in process.take_counted(has_ticked) {
            self.count(event, 1);
        }
        match output {
            Ok(output) => {
                self.send(host, output);
                self.check_store(position, has_ticked, sim);
                self.maybe_crash(position);
            }
            Err(error) => self.end_process(position, error, sim),
        }
    }

    fn recover_all(&mut self, sim: &mut SimContext) {
        self.maintenance = Default::default();
        let now = self.time.now();
        self.crash_injector.disable();
        self.have_faults_ended = true;
        self.config.request_delays = Probability::NEVER;
        self.config.disconnects = Probability::NEVER;
        self.config.task_stalls = Probability::NEVER;
        self.config.has_slow_tasks = false;

        self.recover_scheduler(sim);
        if self.config.scheduler_places {
            self.scheduler.expect_operators(now);
        }
        self.rpc_net.heal();
        self.raft_net.heal();
        self.snapshot_net.heal();
        self.set_links(&LinkConditions::GOOD);
        self.placement.drop_goals();
        self.end_exclusions(sim);
        for machine in &mut self.machines {
            if machine.is_paused {
                sim.executor.resume(machine.host);
                machine.is_paused = false;
                machine.clock.resume();
            }
            machine.clock.set_drift(0);
            machine.clear_faults();
            machine.recover(now);
        }
        for host in self.hosts() {
            self.start_process(host, sim);
        }
    }
}

impl SystemUnderTest for SimCluster {
    fn hosts(&self) -> Vec<Host> {
        self.machines.iter().map(|machine| machine.host).collect()
    }

    fn client(&mut self, number: u64) -> (Arc<dyn KvClient>, Arc<dyn Clock>) {
        let clock: LocalClock = self.time.clock();
        let host = Host::Client(number);
        let ports = self.client_ports(host, number);
        let client = SimClient {
            host,
            txn_client: ports.clone().connect(),
            ports,
            calls: self.calls.clone(),
            clock: clock.clone(),
            state: Mutex::default(),
            stores: self.config.stores,
        };
        if self.config.uses_transactions {
            let client = SingleKeyTxnClient { client: client.txn_client, transactions: 0.into() };
            (Arc::new(client), Arc::new(clock))
        } else {
            (Arc::new(client), Arc::new(clock))
        }
    }

    fn can_step(&self, now: Moment) -> bool {
        self.for_each_step(now, &mut |_| true)
    }

    fn step(&mut self, sim: &mut SimContext) {
        let mut steps = Vec::new();
        self.for_each_step(sim.time.now(), &mut |step| {
            steps.push(step);
            false
        });
        let choice = self.rng.index(steps.len());
        self.execute(steps.swap_remove(choice), sim);
    }

    fn next_at(&self) -> Option<Moment> {
        let machines = self.machines.iter().filter_map(|machine| {
            let process = machine.running()?;
            let tick = machine.running_loop().map(|process| process.store.next_tick());
            let tick = tick.map(|tick| machine.clock.true_time_of(tick));
            let maintenance = machine.running_apply().map(|process| process.maintenance_at);
            let task = machine.running_apply().and_then(process::StoreProcess::task_due);
            let others = [process.sync_due(), process.stream_due()];
            others.into_iter().chain([tick, maintenance, task]).flatten().min()
        });
        let crashes = self.machines.iter().filter_map(Machine::next_crash_or_restart);
        let networks =
            [self.raft_net.next_at(), self.snapshot_net.next_at(), self.rpc_net.next_at()];
        let members = self.members.as_ref().and_then(|it| it.next_at());
        let others = networks.into_iter().chain([self.next_disconnect(), members]).flatten();
        machines.chain(crashes).chain(others).min()
    }

    fn inject(&mut self, fault: &Fault, sim: &mut SimContext) {
        let now = self.time.now();
        match fault {
            Fault::StopProcess(host, StopMode::DiskLoss) if !self.tolerates_lost_disk() => {
                self.trace(sim, *host, format_args!("keeps its disk: a region cannot lose it"));
                // Log loss instead, on any number of stores, until the start after the next one.
                self.machine(*host).will_be_excluded = !self.config.spares_majority;
                self.inject(&Fault::StopProcess(*host, StopMode::PowerLoss), sim);
            }
            Fault::StopProcess(host, StopMode::DiskLoss) => self.lose_disk(*host, sim),
            Fault::StopProcess(host, mode) => {
                let position = Self::position(*host);
                self.machines[position].stop(*mode, &mut self.invariants);
                self.disconnect(*host, sim);
            }
            Fault::StartProcess(host) => {
                sim.executor.resume(*host);
                self.start_process(*host, sim);
            }
            Fault::PauseProcess(host) => {
                // A stopped process cannot be paused.
                if self.machine(*host).process.is_some() {
                    self.machine(*host).is_paused = true;
                    sim.executor.pause(*host);
                    if self.config.pauses_stop_clocks {
                        self.machine(*host).clock.stop();
                    }
                }
            }
            Fault::ResumeProcess(host) => {
                self.machine(*host).is_paused = false;
                self.machine(*host).clock.resume();
                sim.executor.resume(*host);
            }
            Fault::Partition(one, other) => {
                self.raft_net.heal();
                self.snapshot_net.heal();
                self.raft_net.partition(one, other);
                self.snapshot_net.partition(one, other);
            }
            Fault::OneWayPartition(from, to) => {
                self.raft_net.block(*from, *to);
                self.snapshot_net.block(*from, *to);
            }
            Fault::Heal => {
                self.raft_net.heal();
                self.snapshot_net.heal();
            }
            Fault::CutLink(one, other) => self.set_cut(*one, *other, true),
            Fault::RestoreLink(one, other) => self.set_cut(*one, *other, false),
            Fault::SchedulerFails(seed) => self.fail_scheduler(*seed, sim),
            Fault::SchedulerRecovers => self.recover_scheduler(sim),
            Fault::SetLinks(link) => self.set_links(link),
            Fault::ClockJump(host, by) => self.machine(*host).clock.jump_wall(*by),
            Fault::TimeJump(by) => {
                self.time.jump_ahead(*by);
                self.invariants.forget_destructions();
            }
            Fault::ClockDrift(host, millionths) => self.machine(*host).clock.set_drift(*millionths),
            Fault::Disk(host, DiskFault::BitFlip) if self.tolerates_lost_disk() => {
                self.damage_log(*host, sim);
            }
            Fault::Disk(host, fault) => self.machine(*host).inject_disk_fault(*fault, now),
            Fault::DiskRecovers(host) => {
                let position = Self::position(*host);
                let machine = &mut self.machines[position];
                machine.recover(now);
                if machine.failure.is_some() {
                    sim.executor.resume(*host);
                    self.start_process(*host, sim);
                }
            }
            Fault::ChangePlacement(_) if self.config.scheduler_places => {}
            Fault::ChangePlacement(seed) => self.start_placement_change(*seed),
            Fault::RecoverAll => self.recover_all(sim),
        }
    }

    fn draw_tolerable_fault(&mut self) -> Option<Fault> {
        self.tolerable_fault()
    }

    fn has_maintenance(&self) -> bool {
        self.config.has_maintenance
    }

    fn ask_for_permits(&mut self, sim: &mut SimContext) {
        self.start_operators(sim);
    }

    fn have_operators_finished(&self) -> bool {
        self.maintenance.has_all_answers()
    }

    fn stop_permitted(&mut self, sim: &mut SimContext) -> Result<Vec<String>, String> {
        self.stop_granted(sim)
    }

    fn restart_stopped(&mut self, sim: &mut SimContext) {
        self.restart_behind_slow_links(sim);
    }

    fn check_invariants(&self) -> Result<(), String> {
        self.members.iter().try_for_each(|it| it.check_invariants())?;
        self.invariants.verdict()
    }

    fn is_settled(&self, sim: &SimContext) -> bool {
        self.is_converged(sim) && self.have_users_settled()
    }

    fn check_settled(&self) -> Result<(), String> {
        if self.config.scheduler_places {
            self.check_placement()?;
        }
        self.check_converged()?;
        self.machines.iter().try_for_each(|machine| {
            let engine = &machine.dir.engine;
            let checked = self.check_reads(engine).and_then(|()| engine.check_space());
            checked.map_err(|error| format!("{} {error}", machine.host))
        })
    }

    fn background_work(&self) -> BTreeMap<&'static str, u64> {
        self.count_background_work()
    }

    fn start_cost_probe(&mut self, sim: &mut SimContext) {
        self.probe_reserved_ranges(sim);
    }

    fn last_message_at(&self) -> Option<Moment> {
        [self.raft_net.last_at(), self.snapshot_net.last_at(), self.rpc_net.last_at()]
            .into_iter()
            .max()?
    }

    fn fault_counts(&self) -> Vec<(&'static str, u64)> {
        let networks = [self.raft_net.counts(), self.snapshot_net.counts(), self.rpc_net.counts()];
        let sum = |of: fn(&MessageCounts) -> u64| networks.iter().map(of).sum();
        let processes = self.machines.iter().filter_map(Machine::running);
        let collecting = processes.filter(|it| !it.router.gc_watermark().get().is_zero());
        let changed = self.placement.records().filter(|it| it.region.epoch.conf_ver > 1);
        let counts = [
            ("lost messages", sum(|counts| counts.lost)),
            ("delayed messages", sum(|counts| counts.delayed)),
            ("duplicated messages", sum(|counts| counts.duplicated)),
            ("reordered messages", sum(|counts| counts.reordered)),
            ("stalls of bulk data", sum(|counts| counts.stalls)),
            ("elections", self.invariants.leader_count()),
            ("splits", self.placement.regions_created().saturating_sub(1)),
            ("merges", self.placement.merges()),
            ("changed groups", changed.count() as u64),
            ("collecting stores", collecting.count() as u64),
            ("injected crashes", self.crash_injector.crashes()),
        ];
        counts.into_iter().chain(self.counts.clone()).collect()
    }

    fn coverage(&self) -> Coverage {
        self.coverage.clone()
    }

    fn describe(&self) -> String {
        let mut text = String::new();
        for machine in &self.machines {
            match &machine.process {
                Some(process) => {
                    text += &format!(
                        "{}, store {}, {}\n",
                        machine.host,
                        machine.dir.id,
                        if process.is_idle() { "idle" } else { "busy" }
                    );
                    for status in process.store.statuses() {
                        text += &format!("    {status:?}\n");
                    }
                }
                None => text += &format!("{} is down: {:?}\n", machine.host, machine.failure),
            }
        }
        for record in self.placement.records() {
            let leader = self.placement.leader(record.region.id);
            text += &format!("scheduler: {record:?}, leader {leader:?}\n");
        }
        text
    }
}
