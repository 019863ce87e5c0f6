//! Start of a store's process: registration, replicas, background tasks.

use std::future::ready;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kiva_api::placement::ClusterNode;
use kiva_base::{Clock, StoreId};
use kiva_control::agent::AgentOptions;
use kiva_control::error::retry_during_election;
use kiva_control::port::SchedulerCalls;
use kiva_control::registration::{
    accept_unreadable, check_directory, first_log_report, register_store, verify_log,
};
use kiva_control::report_queue::ReportQueue;
use kiva_control::store::{
    self, ConnectedStore, Registration, StoreData, StoreOptions, StorePorts,
};
use kiva_kv::InlinePool;
use kiva_raftlog::disk::Space;
use kiva_raftlog::{Log, OpenedLog};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::open::OpenedStore;
use kiva_raftstore::options::Options;
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_scheduler::Store;
use kiva_scheduler::machine_monitor::MachineMonitor;

use super::client_ports::SimPorts;
use super::control_ports::SimConnection;
use super::engine::SimEngine;
use super::etcd_member::{EtcdConnection, SimEtcdMember};
use super::process::{ProcessParts, StoreProcess, StoreServices};
use super::{SimCluster, scheduler_member};
use crate::sim::{Host, Probability, SimContext};
use crate::workload::follow::SourceConnection;

pub(super) type StartError = Box<dyn std::error::Error + Send + Sync>;

/// Process that is ready to open its replicas.
struct StartingStore {
    ports: SimPorts,
    scheduler: SimConnection,
    registration: Registration,
    opened: OpenedLog,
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
        if let Host::Scheduler(_) = host {
            let id = machine.dir.id;
            self.open_member_replica(host, id).expect("no disk of a member fails");
            return self.start_following_users(host, ClusterNode::Member(id));
        }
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
        let is_cold = number.is_multiple_of(4) && !self.have_faults_ended;
        let may_be_damaged = self.log_damage.has_happened();
        let machine = self.machine(host);
        machine.dir.log_disk.set_cache_cold(is_cold);
        let disk = Arc::new(machine.dir.log_disk.clone());
        let opened = match Log::open(disk.clone(), options) {
            Err(_) if self.mend_recycled_sectors(host) => Log::open(disk, options)?,
            opened => opened?,
        };
        if !opened.damage.is_empty() && !may_be_damaged
            || !opened.unreadable.is_empty() && !self.log_damage.is_salvaged
        {
            return Err("the log is damaged without a disk fault".into());
        }
        let machine = self.machine(host);
        let lost_below = if machine.is_excluded { u64::MAX } else { machine.lost_below };
        let id = machine.dir.id;
        let registration = Registration {
            store: Store::new(id, host.to_string()),
            lost_peers: LostPeers::below(lost_below),
            cluster_version: self.scheduler.leader.cluster_version(),
            ..Registration::new(id, self.config.api)
        };
        Ok(StartingStore { ports, scheduler, registration, opened })
    }

    fn finish_start(
        &mut self,
        host: Host,
        starting: Result<StartingStore, StartError>,
        sim: &SimContext,
    ) {
        self.machine(host).is_starting = false;
        if let Err(error) = starting.and_then(|starting| self.open_store(starting)) {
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
        let StartingStore { ports, opened, registration, .. } = self.open_log(host)?;
        let options = self.store_options(host).replicas;
        let engine = self.machine(host).dir.engine.port();
        let clock = Arc::new(ports.clock.clone());
        let lost = &registration.lost_peers;
        let mut replicas =
            kiva_raftstore::open::open(id, &options, &engine, opened, clock, 1, lost)?;
        let parts = ProcessParts {
            etcd: self.open_etcd(&ports, &mut replicas),
            replicas,
            snapshot_dir: self.open_snapshots(host)?,
            queue: ReportQueue::default(),
            services: None,
        };
        Ok(self.run_replicas(&ports, parts))
    }

    /// Opens a store as the server does, and starts its agent.
    fn open_store(&mut self, starting: StartingStore) -> Result<(), StartError> {
        let StartingStore { ports, scheduler, registration, opened } = starting;
        let SimPorts { host, spawner, handle, clock, .. } = ports.clone();
        let options = self.store_options(host);
        let snapshots = self.open_snapshots(host)?;
        let dir = &self.machines[Self::position(host)].dir;
        let data = StoreData {
            engine: dir.engine.port(),
            tree: dir.engine.tree(),
            gc_filter: dir.filter.clone(),
            log: opened,
            log_path: "log".into(),
            snapshots,
            upload_dir: self.upload_dir.path().into(),
            disk_space: Box::new(|| Space { total: 1 << 40, free: 1 << 39 }),
        };
        let clock: Arc<dyn Clock> = Arc::new(clock);
        let store_ports = StorePorts {
            machine: Arc::new(MachineMonitor::new(clock.clone())),
            clock,
            pool: Arc::new(InlinePool),
            scheduler: Arc::new(scheduler),
        };
        let ConnectedStore { mut replicas, executor, importer, agent } =
            store::open(registration, data, store_ports, options)?;
        let parts = ProcessParts {
            etcd: self.open_etcd(&ports, &mut replicas),
            replicas,
            snapshot_dir: agent.snapshots.clone(),
            queue: agent.queue.clone(),
            services: Some(StoreServices { executor, importer }),
        };
        let id = self.run_replicas(&ports, parts).router.store();
        self.start_following_users(host, ClusterNode::Store(id));
        spawner.start("agent", async move {
            agent
                .run(Box::new(move |api, _| Box::pin(ready(Ok(ports.clone().connect_as(api))))))
                .await;
            let position = Self::position(host);
            handle.run(move |it, sim| it.end_process(position, "fenced".into(), sim)).await;
        });
        Ok(())
    }

    fn store_options(&mut self, host: Host) -> StoreOptions {
        let config = &self.config;
        let rng = self.machines[Self::position(host)].rng();
        let seed = rng.next_u64();
        StoreOptions {
            replicas: Options { seed, ..config.options.clone() },
            loops: 1,
            executor: kiva_kv::Options {
                recent_commits_size_max: config.recent_commits_size_max,
                response_size_max: config.response_size_max,
                write_memory_max: config.command_memory_max,
                read_memory_max: config.command_memory_max,
                write_rate_min: config.write_rate_min,
                ..kiva_kv::Options::new(seed)
            },
            agent: AgentOptions {
                heartbeat_interval: config.heartbeat_interval,
                idle_safe_ts_interval: Duration::from_millis(50 + seed % 500),
                safe_point_interval: Duration::from_millis(rng.number(100..2_000)),
                flaws: config.options.flaws,
            },
        }
    }

    /// Opens the received snapshots. Half of the processes stage them.
    fn open_snapshots(&mut self, host: Host) -> Result<SnapshotDir, StartError> {
        let machine = self.machine(host);
        let disk = Arc::new(machine.dir.snapshot_disk.clone());
        let staged_from = [0, u64::MAX][machine.rng().index(2)];
        let snapshots = SnapshotDir::open(disk, machine.clock.now())?;
        Ok(snapshots.with_staging(&machine.dir.engine.port(), staged_from))
    }

    /// Opens a member of etcd's group on the replicas, if the stores host it.
    fn open_etcd(&self, ports: &SimPorts, replicas: &mut OpenedStore) -> Option<SimEtcdMember> {
        let options = self.config.etcd.clone()?;
        let clock = Arc::new(ports.clock.clone());
        let etcd = SimEtcdMember::open(replicas.router.clone(), clock, options);
        replicas.set_observer(&etcd.member.observer());
        Some(etcd)
    }

    /// Makes opened replicas the process of their machine, and starts the members on them.
    fn run_replicas(&mut self, ports: &SimPorts, parts: ProcessParts) -> &mut StoreProcess {
        let SimPorts { host, spawner, calls, .. } = ports.clone();
        let config = &self.config;
        let machine = &mut self.machines[Self::position(host)];
        let clock = Arc::new(machine.clock.clone());
        let id = parts.replicas.router.store();
        machine.dir.id = id;
        // Half of the processes read on the pool.
        let is_cold = machine.rng().happens(Probability::percent(50));
        if let SimEngine::Memory(engine) = &machine.dir.engine {
            engine.set_cache_cold(is_cold);
        }
        let mut process = StoreProcess::start(parts, machine, config, self.time.now());
        self.invariants.on_start(id, process.store.statuses());
        if config.hosts_scheduler {
            process.scheduler = scheduler_member::start_member(
                ports,
                &process.router,
                clock.clone(),
                config,
                self.gc_port.clone(),
            );
        }
        if let Some(etcd) = &mut process.etcd {
            etcd.start(&spawner, EtcdConnection { host, calls, clock: clock.clone() });
            etcd.may_be_unreadable = config.damages_files() || config.reads_zeros;
            etcd.followed.clone_from(&config.followed);
            if let Some(workload) = config.followed.clone() {
                let member = etcd.member.clone();
                let source = SourceConnection { workload, member: id, clock: clock.clone() };
                let connect = move || ready(Ok(source.clone()));
                spawner.start("follow", async move { member.follow(connect).await });
            }
        }
        machine.process.insert(process)
    }
}

impl StartingStore {
    async fn register(mut self, engine: SimEngine) -> Result<Self, StartError> {
        let Self { ports, scheduler, registration, opened } = &self;
        let api = registration.api;
        let cluster = scheduler.members().cluster();
        let ident = check_directory(Path::new("data"), &*engine, cluster, api)?;
        let describe = |id| Store { id, ..registration.store.clone() };
        let attempt = || register_store(scheduler, &*engine, api, &describe);
        let store = retry_during_election(&ports.clock, || false, attempt).await?;
        let report = first_log_report(opened, ident.is_some());
        let attempt = || verify_log(scheduler, store.id, &opened.log, report);
        let verdict = retry_during_election(&ports.clock, || false, attempt).await?;
        accept_unreadable(&mut self.opened, &verdict);
        Ok(Self { registration: Registration::from_verdict(store, api, verdict), ..self })
    }
}
