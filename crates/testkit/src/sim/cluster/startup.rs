//! Start of a store's process: registration, replicas, background tasks.

use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{OptionFuture, join};
use kiva_base::{Clock, StoreId};
use kiva_control::agent::{AgentOptions, StoreAgent};
use kiva_control::error::retry_during_election;
use kiva_control::port::SchedulerCalls;
use kiva_control::range_journal::SchedulerJournal;
use kiva_control::registration::{check_directory, first_log_report, register_store, verify_log};
use kiva_control::timestamps::SchedulerTimestamps;
use kiva_kv::{ApiVersion, InlinePool};
use kiva_raftlog::disk::Space;
use kiva_raftlog::{Log, OpenedLog};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::options::Options;
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_scheduler::Store;
use kiva_scheduler::machine_monitor::MachineMonitor;

use super::client_ports::SimPorts;
use super::control_ports::SimConnection;
use super::engine::SimEngine;
use super::etcd_member::EtcdConnection;
use super::process::{ProcessOptions, StoreProcess};
use super::{SimCluster, scheduler_member};
use crate::sim::{Host, SimContext, SimRng};
use crate::workload::follow::SourceConnection;

pub(super) type StartError = Box<dyn std::error::Error + Send + Sync>;

/// Process that is ready to open its replicas.
struct StartingStore {
    ports: SimPorts,
    scheduler: SimConnection,
    store: Store,
    opened: OpenedLog,
    lost_peers: LostPeers,
}

impl SimCluster {
    /// Starts the process of a host on the surviving data. Does nothing while it runs.
    pub(super) fn start_process(&mut self, host: Host, sim: &mut SimContext) {
        let machine = self.machine(host);
        if machine.process.is_some() || machine.is_starting || machine.is_held {
            return;
        }
        machine.failure = None;
        machine.has_lost_power = false;
        machine.is_excluded = std::mem::take(&mut machine.will_be_excluded);
        machine.apply_crash();
        match self.open_log(host) {
            Ok(starting) if self.config.has_administrator => {
                self.machine(host).is_starting = true;
                let engine = self.machine(host).dir.engine.clone();
                let handle = self.handle.clone();
                sim.executor.start(host, "registration", async move {
                    let registered = starting.register(engine).await;
                    handle.run(move |it, sim| it.finish_start(host, registered, sim)).await;
                });
            }
            starting => self.finish_start(host, starting, sim),
        }
    }

    fn open_log(&mut self, host: Host) -> Result<StartingStore, StartError> {
        let number = self.rng.next_u64();
        let ports =
            SimPorts { clock: self.machine(host).clock.clone(), ..self.client_ports(host, number) };
        let scheduler = SimConnection::new(ports.clone(), self.scheduler.leader.cluster_id());
        let options = kiva_raftlog::Options { segment_size: self.config.segment_size };
        let machine = self.machine(host);
        machine.dir.log_disk.set_cache_cold(number.is_multiple_of(4));
        let opened = Log::open(Arc::new(machine.dir.log_disk.clone()), options)?;
        if !opened.damage.is_empty() || !opened.unreadable.is_empty() {
            return Err("the log is damaged without a disk fault".into());
        }
        let lost_below = if machine.is_excluded { u64::MAX } else { machine.lost_below };
        let store = Store::new(machine.dir.id, host.to_string());
        Ok(StartingStore {
            ports,
            scheduler,
            store,
            opened,
            lost_peers: LostPeers::below(lost_below),
        })
    }

    fn finish_start(
        &mut self,
        host: Host,
        starting: Result<StartingStore, StartError>,
        sim: &SimContext,
    ) {
        self.machine(host).is_starting = false;
        if let Err(error) = starting.and_then(|starting| self.open_replicas(starting)) {
            self.trace(sim, host, format_args!("cannot start: {error}"));
            self.machine(host).failure = Some(error.to_string());
            if self.config.has_administrator {
                // The service manager tries again.
                self.machine(host).restart_at = Some(self.time.now() + Duration::from_secs(1));
            }
        }
        self.check_last_copy();
    }

    /// Opens the log of a member whose replica does not run yet.
    pub(super) fn open_member_log(&mut self, host: Host) -> Result<OpenedLog, StartError> {
        Ok(self.open_log(host)?.opened)
    }

    /// Opens the replica of a scheduler member, which has no store agent.
    pub(super) fn open_member_replica(
        &mut self,
        host: Host,
        id: StoreId,
    ) -> Result<&mut StoreProcess, StartError> {
        let StartingStore { ports, opened, lost_peers, .. } = self.open_log(host)?;
        let process = self.open_process(&ports, id, opened, lost_peers)?;
        Ok(self.machine(host).process.insert(process))
    }

    fn open_process(
        &mut self,
        ports: &SimPorts,
        id: StoreId,
        opened: OpenedLog,
        lost_peers: LostPeers,
    ) -> Result<StoreProcess, StartError> {
        let SimPorts { host, spawner, calls, .. } = ports.clone();
        let config = &self.config;
        let machine = &mut self.machines[Self::position(host)];
        let clock = Arc::new(machine.clock.clone());
        machine.dir.id = id;
        let mut process = StoreProcess::start(ProcessOptions {
            id,
            options: Options { seed: machine.rng().next_u64(), ..config.options.clone() },
            engine: machine.dir.engine.clone(),
            opened,
            snapshot_dir: SnapshotDir::open(
                Arc::new(machine.dir.snapshot_disk.clone()),
                clock.now(),
            )?,
            clock: clock.clone(),
            lost_peers,
            etcd: config.etcd.clone(),
            is_overloaded: config.is_overloaded,
            recent_commits_size_max: config.recent_commits_size_max,
            response_size_max: config.response_size_max,
            command_memory_max: config.command_memory_max,
            applies_separately: config.applies_separately,
            request_delays: config.request_delays,
            rng: SimRng::from_seed(machine.rng().next_u64()),
            maintenance_at: machine.next_maintenance(self.time.now()),
        })?;
        machine.dir.filter.set_gc_watermark(process.router.gc_watermark());
        self.invariants.on_start(id, process.store.statuses());
        if config.hosts_scheduler {
            process.scheduler =
                scheduler_member::start_member(&spawner, &process.router, clock.clone(), config);
        }
        if let Some(etcd) = &mut process.etcd {
            etcd.start(&spawner, EtcdConnection { host, calls, clock: clock.clone() });
            etcd.followed.clone_from(&config.followed);
            if let Some(workload) = config.followed.clone() {
                let member = etcd.member.clone();
                let source = SourceConnection { workload, member: id, clock: clock.clone() };
                let connect = move || ready(Ok(source.clone()));
                spawner.start("follow", async move { member.follow(connect).await });
            }
        }
        Ok(process)
    }

    fn open_replicas(&mut self, starting: StartingStore) -> Result<(), StartError> {
        let StartingStore { ports, scheduler, store, opened, lost_peers } = starting;
        let process = self.open_process(&ports, store.id, opened, lost_peers)?;
        let SimPorts { host, spawner, handle, clock, .. } = ports.clone();
        let config = &self.config;
        let machine = &mut self.machines[Self::position(host)];
        let agent = StoreAgent {
            scheduler: Arc::new(scheduler),
            store,
            executor: process.executor.clone(),
            log: process.log.clone(),
            snapshots: process.snapshot_dir.clone(),
            queue: process.queue.clone(),
            machine: Arc::new(MachineMonitor::new(Arc::new(clock))),
            disk_space: Box::new(|| Space { total: 1 << 40, free: 1 << 39 }),
            pool: Arc::new(InlinePool),
            is_draining: Arc::default(),
            options: AgentOptions {
                heartbeat_interval: config.heartbeat_interval,
                safe_point_interval: Duration::from_millis(machine.rng().number(100..2_000)),
                flaws: config.options.flaws,
            },
        };
        let journal = SchedulerJournal(agent.scheduler.clone(), Arc::new(ports.clock.clone()));
        agent.executor.set_range_journal(Box::new(journal));
        let timestamps = SchedulerTimestamps(agent.scheduler.clone(), agent.machine.clock.clone());
        agent.executor.set_timestamp_source(Arc::new(timestamps));
        agent.machine.add_log(Path::new("log"), process.log.clone());
        machine.process = Some(process);
        let has_transactions = config.version_lifetime.is_some();
        spawner.start("agent", async move {
            let cleanup =
                agent.clean_up(Box::new(move |_, _| Box::pin(ready(Ok(ports.clone().connect())))));
            let reports = async {
                agent.report().await;
                let position = Self::position(host);
                handle.run(move |it, sim| it.end_process(position, "fenced".into(), sim)).await;
            };
            join(reports, OptionFuture::from(has_transactions.then_some(cleanup))).await;
        });
        Ok(())
    }
}

impl StartingStore {
    async fn register(self, engine: SimEngine) -> Result<Self, StartError> {
        let Self { ports, scheduler, opened, .. } = &self;
        let cluster = scheduler.members().cluster();
        let ident = check_directory(Path::new("data"), &*engine, cluster, ApiVersion::V1)?;
        let describe = |id| Store { id, ..self.store.clone() };
        let attempt = || register_store(scheduler, &*engine, ApiVersion::V1, &describe);
        let store = retry_during_election(&ports.clock, || false, attempt).await?;
        let report = first_log_report(opened, ident.is_some());
        let attempt = || verify_log(scheduler, store.id, &opened.log, report);
        let verdict = retry_during_election(&ports.clock, || false, attempt).await?;
        Ok(Self { store, lost_peers: verdict.lost_peers, ..self })
    }
}
