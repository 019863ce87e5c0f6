//! Steps of a store's start, in their order.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::Router as HttpRouter;
use axum::routing::get;
use futures_util::future::{OptionFuture, join3};
use kiva_base::{Clock, ClusterId};
use kiva_client::Client;
use kiva_control::agent::{AgentOptions, StoreAgent};
use kiva_control::error::retry_during_election;
use kiva_control::port::{ClientFactory, LogVerdict};
use kiva_control::registration::{
    accept_unreadable, check_directory, first_log_report, register_store, verify_log,
};
use kiva_control::store::{ConnectedStore, Registration, StoreData, StoreOptions, StorePorts};
use kiva_control::users::PolicyFollower;
use kiva_engine::Engine;
use kiva_engine::tree::TreeEngine;
use kiva_kv::import::Importer;
use kiva_kv::limits::RESPONSE_SIZE_MAX;
use kiva_kv::{ApiVersion, Executor, GcCompactionFilter};
use kiva_net::{Dialer, Listener};
use kiva_raftlog::Log;
use kiva_raftlog::disk::{FileDisk, FileDiskOptions, Space};
use kiva_raftstore::meta::StoreIdent;
use kiva_raftstore::options::Options;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::Router;
use kiva_scheduler::Store;
use kiva_server_rpc::access::UserTable;
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::config::advertised_address;
use kiva_server_rpc::memory::port::StoreAdmission;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::reachability::{AdvertisedAddress, warn_if_unreachable};
use kiva_server_rpc::runtime::{
    BackgroundRuntime, PortService, RunningServer, Shutdown, random_seed, serve, spawn,
};
use kiva_server_rpc::start_error::io_error;
use kiva_server_rpc::wake_batch::WakeBatch;
use kiva_server_rpc::{REPORTED_VERSION, http};
use kiva_server_transport::limits::PEER_QUEUE_MAX;
use kiva_server_transport::network::{LocalStore, TransportOptions};
use kiva_server_transport::private_dir::create_engine_folder;
use kiva_server_transport::replicas::{
    ENGINE_FOLDER, LOG_FOLDER, ReplicaPorts, RunningReplicas, open_snapshots,
};
use kiva_server_txn::{ClusterAccess, TxnHost};
use tonic::service::Routes;

use super::metrics::StoreMetrics;
use super::runtime::ReadPool;
use super::{StoreStartError, health, status};
use crate::config::{MemoryBudget, StoreConfig};
use crate::limits::{ELECTION_POLL_INTERVAL, ELECTION_WAIT_MAX};
use crate::scheduler_client::{self, ActivityTask, SchedulerConnection, StorePolicySource};
use crate::service::health::StoreHealthReporter;
use crate::service::recovery::RecoveryService;
use crate::service::replicas::ReplicasService;
use crate::service::store::StoreService;
use crate::service::tinykv;

/// Value of the header `Server` on the port for clients.
const SERVER_NAME: &str = "kiva-store";

/// Settings and handles that all steps share.
pub(super) struct StoreStart<'a> {
    config: &'a StoreConfig,
    /// Opener of connections to schedulers and other stores.
    dialer: Dialer,
    memory: MemoryBudget,
    /// Client addresses of the schedulers.
    schedulers: Vec<String>,
    clock: Arc<dyn Clock>,
    shutdown: Shutdown,
    pub(super) monitor: Monitor,
    /// `None` without TLS.
    pub(super) users: Option<UserTable>,
}

/// Cluster of the schedulers, with the connection to them.
pub(super) struct FoundCluster {
    id: ClusterId,
    api: ApiVersion,
    tick: Duration,
    scheduler: SchedulerConnection,
}

/// Opened data directory.
pub(super) struct StoreDirectory {
    engine: Arc<TreeEngine>,
    gc_filter: Arc<GcCompactionFilter>,
    /// Identity from an earlier start.
    saved_ident: Option<StoreIdent>,
}

/// Store as the scheduler knows it.
pub(super) struct RegisteredStore {
    pub(super) ident: StoreIdent,
    info: Store,
    /// Raft tick of the cluster.
    tick: Duration,
    scheduler: SchedulerConnection,
}

/// Replicas with the executor of their commands.
pub(super) struct StoreReplicas {
    pub(super) running: RunningReplicas,
    executor: Executor,
    importer: Importer,
    pub(super) agent: StoreAgent,
    /// Raft tick of the loops.
    tick: Duration,
}

impl<'a> StoreStart<'a> {
    /// Checks the settings.
    pub(super) fn new(
        config: &'a StoreConfig,
        dialer: Dialer,
        shutdown: Shutdown,
    ) -> Result<Self, StoreStartError> {
        config.validate()?;
        let memory = config.memory()?;
        let schedulers = config.scheduler_addresses()?;
        let clock = Arc::new(SystemClock);
        let monitor = Monitor::new(shutdown.clone());
        let settings = format!("{config:#?}\n");
        monitor.add_debug_file("settings.txt", move || settings.clone());
        let users = matches!(dialer, Dialer::Tls(_)).then(UserTable::default);
        Ok(Self { config, dialer, memory, schedulers, clock, shutdown, monitor, users })
    }

    /// Waits for a scheduler, and learns the cluster's id and settings from it.
    pub(super) fn find_cluster(
        &self,
        background: &BackgroundRuntime,
    ) -> Result<FoundCluster, StoreStartError> {
        let connecting = scheduler_client::connect(
            self.dialer.clone(),
            self.schedulers.clone(),
            self.clock.clone(),
            self.shutdown.clone(),
        );
        let (id, settings, scheduler) = background.block_on(connecting)?;
        let tick = Duration::from_millis(settings.tick_ms.into());
        Ok(FoundCluster { id, api: settings.api_version, tick, scheduler })
    }

    /// Opens the engine, and refuses the directory of another cluster.
    pub(super) fn open_directory(
        &self,
        cluster: &FoundCluster,
    ) -> Result<StoreDirectory, StoreStartError> {
        let gc_filter = Arc::new(GcCompactionFilter::new(cluster.api));
        let path = self.config.data_dir.join(ENGINE_FOLDER);
        create_engine_folder(&self.config.data_dir).map_err(io_error("create", path.display()))?;
        let options = kiva_engine::tree::Options {
            cache_bytes: self.memory.cache,
            memtable_bytes: self.memory.memtable,
            threads: match self.config.compaction_threads {
                0 => kiva_engine::tree::Options::threads_for(self.config.cores()),
                threads => 1 + threads,
            },
            open_files: kiva_server_rpc::resources::engine_open_files(),
            compression: self.config.compression.into(),
            quarantines_damage: true,
            scrub_interval: Duration::from_millis(self.config.scrub_interval_ms),
            compaction_filter: Some(gc_filter.clone()),
            ..Default::default()
        };
        let engine = Arc::new(TreeEngine::open(path, options)?);
        let saved_ident =
            check_directory(&self.config.data_dir, &*engine, cluster.id, cluster.api)?;
        Ok(StoreDirectory { engine, gc_filter, saved_ident })
    }

    /// Registers the store at its addresses, and bootstraps an empty cluster.
    pub(super) fn register(
        &self,
        background: &BackgroundRuntime,
        cluster: FoundCluster,
        directory: &StoreDirectory,
        address: SocketAddr,
        status_address: Option<SocketAddr>,
    ) -> Result<RegisteredStore, StoreStartError> {
        let address = self.advertised(address);
        let status_address = status_address.map(|it| self.config.advertised_status(it, &address));
        let labels = Vec::from_iter(self.config.labels.clone());
        let start_timestamp = (self.clock.wall_ms() / 1_000).cast_signed();
        let describe = move |id| Store {
            peer_address: address.clone(),
            status_address: status_address.clone().unwrap_or_default(),
            labels: labels.clone(),
            version: REPORTED_VERSION.into(),
            start_timestamp,
            ..Store::new(id, address.clone())
        };
        let FoundCluster { id, api, tick, scheduler } = cluster;
        let connection = scheduler.clone();
        let engine = directory.engine.clone();
        let shutdown = self.shutdown.clone();
        // The leader of a new scheduler may change while its members join.
        let info = background.block_on(async move {
            let attempt = || register_store(&connection, &*engine, api, &describe);
            retry_during_election(&SystemClock, || shutdown.is_requested(), attempt).await
        })?;
        let ident = StoreIdent { cluster: id, store: info.id, api };
        Ok(RegisteredStore { ident, info, tick, scheduler })
    }

    fn advertised(&self, bound: SocketAddr) -> String {
        advertised_address(self.config.advertise_addr.as_deref(), &self.config.addr, bound)
    }

    /// Starts to check that the advertised address leads to the port for clients.
    pub(super) fn check_address(&self, background: &BackgroundRuntime, bound: SocketAddr) {
        let address = AdvertisedAddress {
            advertised: self.advertised(bound),
            bound,
            flag: "--advertise-addr",
            server: Some(SERVER_NAME),
        };
        let check = address.warn_until_answered(self.dialer.clone());
        background.block_on(async { spawn(check) });
    }

    /// Opens the log and the replicas, and starts their loops.
    pub(super) fn start_replicas(
        &self,
        background: &BackgroundRuntime,
        directory: StoreDirectory,
        store: &RegisteredStore,
    ) -> Result<StoreReplicas, StoreStartError> {
        let StoreDirectory { engine: tree, gc_filter, saved_ident } = directory;
        let engine: Arc<dyn Engine> = tree.clone();
        let StoreIdent { cluster, store: id, api } = store.ident;
        let data_dir = &self.config.data_dir;
        let mut log = self.open_log()?;
        let verdict = self.report_log(background, store, &mut log, saved_ident)?;
        let registration = Registration::from_verdict(store.info.clone(), api, verdict);
        let measured_dir = data_dir.clone();
        let data = StoreData {
            engine: engine.clone(),
            tree: Some(tree),
            gc_filter,
            log,
            log_path: data_dir.join(LOG_FOLDER),
            snapshots: open_snapshots(data_dir, &engine, &*self.clock)?,
            upload_dir: data_dir.clone(),
            disk_space: Box::new(move || disk_space(&measured_dir)),
        };
        let pool = ReadPool::start(self.config.read_threads(), self.shutdown.supervisor())
            .map_err(io_error("start", "the read threads"))?;
        let ports = StorePorts {
            clock: self.clock.clone(),
            machine: self.monitor.machine.clone(),
            pool: Arc::new(pool),
            scheduler: Arc::new(store.scheduler.clone()),
        };
        let options = self.store_options(store.tick);
        let Options { tick, entry_memory_max, .. } = options.replicas;
        let ConnectedStore { replicas, executor, importer, agent } =
            kiva_control::store::open(registration, data, ports, options)?;
        let ports = ReplicaPorts {
            local: LocalStore { cluster, store: id },
            engine,
            clock: self.clock.clone(),
            addresses: Arc::new(store.scheduler.addresses()),
            transport: TransportOptions {
                dialer: self.dialer.clone(),
                address: Some(store.info.address.clone()),
                supervisor: self.shutdown.supervisor().clone(),
                snapshot_bytes_per_second: self.config.snapshot_bytes_per_second.try_into().ok(),
                snapshot_rate: agent.snapshot_rate.clone(),
                zone: self.config.labels.get(kiva_base::ZONE_LABEL).cloned(),
                zone_latency: Duration::from_millis(self.config.zone_latency_ms.into()),
                snapshots_receiving_max: self.memory.snapshots_receiving_max(),
                // Twice the windows of all regions, which adapt to a burst only with the next tick.
                queue_bytes_max: PEER_QUEUE_MAX.max(2 * entry_memory_max),
                ..TransportOptions::new(random_seed())
            },
            placement: agent.queue.clone(),
        };
        let snapshots = agent.snapshots.clone();
        let running = RunningReplicas::start_with_snapshots(replicas, data_dir, snapshots, ports)?;
        Ok(StoreReplicas { running, executor, importer, agent, tick })
    }

    fn open_log(&self) -> Result<kiva_raftlog::OpenedLog, StoreStartError> {
        let path = self.config.data_dir.join(LOG_FOLDER);
        let sync_delay = Duration::from_micros(self.config.sync_delay_us);
        let disk = FileDisk::open_with(&path, FileDiskOptions { sync_delay })
            .map_err(io_error("open", path.display()))?;
        Ok(Log::open(Arc::new(disk), kiva_raftlog::Options::default())?)
    }

    fn report_log(
        &self,
        background: &BackgroundRuntime,
        store: &RegisteredStore,
        opened: &mut kiva_raftlog::OpenedLog,
        saved_ident: Option<StoreIdent>,
    ) -> Result<LogVerdict, StoreStartError> {
        let report = first_log_report(opened, saved_ident.is_some());
        let scheduler = store.scheduler.clone();
        let id = store.ident.store;
        let log = opened.log.clone();
        let shutdown = self.shutdown.clone();
        let verdict = background.block_on(async move {
            let attempt = || verify_log(&scheduler, id, &log, report);
            retry_during_election(&SystemClock, || shutdown.is_requested(), attempt).await
        })?;
        accept_unreadable(opened, &verdict);
        Ok(verdict)
    }

    fn store_options(&self, tick: Duration) -> StoreOptions {
        let replicas = Options {
            region_bounds: self.config.region_bounds(),
            quorum_reads: self.config.quorum_reads,
            scrub_interval: Duration::from_millis(self.config.scrub_interval_ms),
            region_load_max: self.config.region_max_load,
            entry_memory_max: as_usize(self.memory.writes / 2),
            proposal_bytes_max: as_usize(self.memory.writes),
            ..Options::new(random_seed()).with_tick(tick)
        };
        let loops = match self.config.raft_loops {
            0 => kiva_raftstore::runtime::loops(self.config.cores()),
            loops => loops,
        };
        let executor = kiva_kv::Options {
            slow_query_threshold: self.config.slow_query_threshold(),
            write_memory_max: as_usize(self.memory.requests),
            read_memory_max: as_usize(self.memory.long_reads),
            response_size_max: as_usize(2 * self.memory.long_reads).min(RESPONSE_SIZE_MAX),
            recent_commits_size_max: as_usize(self.memory.recent_commits),
            replicates_pessimistic_locks: self.config.replicate_pessimistic_locks,
            replicates_sql_locks: self.config.replicate_sql_locks,
            ..kiva_kv::Options::new(random_seed())
        };
        StoreOptions { replicas, loops, executor, agent: AgentOptions::default() }
    }

    /// Fetches the users and roles, so that the first clients need not try again.
    pub(super) fn load_users(&self, background: &BackgroundRuntime, store: &RegisteredStore) {
        if let Some(mut follower) = self.policy_follower(store) {
            background.block_on(async move { follower.poll().await });
        }
    }

    fn policy_follower(&self, store: &RegisteredStore) -> Option<PolicyFollower> {
        let scheduler = store.scheduler.clone();
        let source = Box::new(StorePolicySource { scheduler, store: store.ident.store });
        Some(PolicyFollower::new(source, self.users.clone()?, self.clock.clone()))
    }

    /// Serves clients and other stores.
    pub(super) fn serve_clients(
        &self,
        listener: Listener,
        ident: StoreIdent,
        replicas: &StoreReplicas,
    ) -> Result<RunningServer, StoreStartError> {
        let StoreReplicas { running, executor, importer, .. } = replicas;
        let StoreIdent { cluster, store, .. } = ident;
        let health = {
            let router = running.router.clone();
            let log = running.log.clone();
            let is_slow =
                move |now| log.slow_store().is_slow(now) || router.apply_delay().is_slow(now);
            StoreHealthReporter::new(store, self.clock.clone(), is_slow)
        };
        let executor = executor.clone();
        let stop = self.shutdown.clone();
        let peers = running.network.service(stop.clone());
        let local = LocalStore { cluster, store };
        let replicas = ReplicasService::new(local, executor.clone());
        let recovery = RecoveryService { local, router: running.router.clone() };
        let importer = importer.clone();
        let inline_runner = running.threads.inline_runner();
        let users = self.users.clone();
        let connections = self.config.connections;
        let schedulers = self.schedulers.clone();
        let access = ClusterAccess { dialer: self.dialer.clone(), schedulers };
        #[cfg(feature = "backup")]
        let backups = crate::service::backups::BackupService::new(
            local,
            access.clone(),
            self.memory.backup_tasks_max(),
            stop.clone(),
        );
        let txn = TxnHost::new(Some(access), as_usize(self.memory.requests), stop.clone());
        let make = move || {
            let wakeups = WakeBatch::default();
            let inline_runner = inline_runner.clone();
            let iterations = poll_fn(move |context| inline_runner.poll(context));
            spawn(stop.supervisor().task("the delivery of answers", wakeups.driver()));
            spawn(stop.supervisor().task("a store loop", iterations));
            let executor = executor.clone();
            let stop = stop.clone();
            let service =
                StoreService::new(cluster, executor.clone(), health.clone(), wakeups, stop);
            let (reporter, health_service) = tonic_health::server::health_reporter();
            drop(reporter);
            let import = service.import_server(importer.clone());
            let changes = service.changes_server();
            let raw_snapshots = service.raw_snapshots_server();
            let tinykv = tinykv::store_server(service.clone());
            let server = service.into_server();
            let grpc = Routes::new(server.clone())
                .add_service(import)
                .add_service(changes)
                .add_service(raw_snapshots)
                .add_service(tinykv)
                .add_service(peers.clone().into_server())
                .add_service(replicas.clone().into_server())
                .add_service(recovery.clone().into_server())
                .add_service(health_service);
            #[cfg(feature = "backup")]
            let grpc = grpc.add_service(backups.clone().into_server());
            let pages = http::with_server_header(SERVER_NAME, HttpRouter::new());
            txn.mount(PortService::new(grpc, pages))
                .with_memory_accounting(StoreAdmission {
                    limits: executor.admission().clone(),
                    count_refusal: Arc::new(move |busy| executor.count_refusal(busy)),
                })
                .with_connections(connections)
                .with_users(users.clone())
                .with_front(Arc::new(server))
        };
        let address = super::local_addr(&listener)?;
        let threads = self.config.grpc_threads();
        Ok(serve("store", listener, threads, make, self.shutdown.clone())
            .map_err(io_error("serve", address))?)
    }

    /// Returns the status pages of the started store.
    pub(super) fn status_routes(&self, ident: StoreIdent, replicas: &StoreReplicas) -> HttpRouter {
        let executor = replicas.executor.clone();
        let log = replicas.running.log.clone();
        let config = super::config_json::config(self.config, ident.api, self.memory.cache);
        let config = get(move || async move { axum::Json(config) });
        status::routes(ident, replicas.tick, executor, log).route("/config", config)
    }

    /// Adds the checks and metrics of the started store.
    pub(super) fn start_monitoring(
        &self,
        background: &BackgroundRuntime,
        store: &RegisteredStore,
        replicas: &StoreReplicas,
    ) {
        let StoreReplicas { running, executor, .. } = replicas;
        let monitor = &self.monitor;
        let clock = &self.clock;
        running.watch_engine(monitor);
        health::watch_scheduler(monitor, &store.scheduler, clock.clone());
        let replay =
            health::watch_log_replay(monitor.clone(), running.router.clone(), clock.clone());
        let replay = monitor.supervisor().task("the check of the log's replay", replay);
        background.block_on(async { spawn(replay) });
        let metrics = StoreMetrics {
            executor: executor.clone(),
            log: running.log.clone(),
            scheduler_calls: store.scheduler.metrics().clone(),
            link_failures: running.network.link_failures(),
            data_dir: self.config.data_dir.clone(),
            memory_bytes: self.config.memory_bytes(),
        };
        monitor.add_metrics(move |out| metrics.write(out));
    }

    /// Starts the work that goes on until the shutdown: heartbeats, garbage collection, and the
    /// resolution of deadlocks and orphaned locks. Returns when the store leads the regions that it
    /// can lead alone.
    pub(super) fn start_background(
        &self,
        background: &mut BackgroundRuntime,
        store: RegisteredStore,
        replicas: StoreReplicas,
    ) -> RunningReplicas {
        let users = OptionFuture::from(self.policy_follower(&store).map(PolicyFollower::run));
        let RegisteredStore { ident, scheduler, .. } = store;
        let StoreReplicas { running, executor, agent, .. } = replicas;
        let activity = ActivityTask {
            scheduler,
            store: ident.store,
            executor,
            log: running.log.clone(),
            dialer: self.dialer.clone(),
        };
        health::watch_agent(&self.monitor, &agent);
        let dialer = self.dialer.clone();
        let schedulers = self.schedulers.clone();
        let mut shutdown = self.shutdown.clone();
        let work = async move {
            let reachability = warn_if_unreachable(&dialer, &agent.store.address, &schedulers);
            let agent_work = agent.run(client_factory(dialer.clone(), schedulers.clone()));
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = agent_work => shutdown.supervisor().fail("the registration of the store"),
                _ = join3(activity.run(), users, reachability) => {}
            }
        };
        background.spawn(self.shutdown.supervisor().task("the background work of the store", work));
        background.block_on(wait_for_leaders(running.router.clone(), self.clock.clone()));
        running
    }
}

/// Waits until this store leads every region of which it has the only peer, for
/// [`ELECTION_WAIT_MAX`] at most. A cluster of one store then serves all keys as soon as the store
/// reports itself ready.
async fn wait_for_leaders(router: Router, clock: Arc<dyn Clock>) {
    let give_up = clock.now() + ELECTION_WAIT_MAX;
    let is_open = |info: &Arc<PeerInfo>| info.region.peers.len() == 1 && !info.is_serving;
    while router.regions().iter().any(is_open) && clock.now() < give_up {
        clock.sleep(ELECTION_POLL_INTERVAL).await;
    }
}

fn client_factory(dialer: Dialer, schedulers: Vec<String>) -> ClientFactory {
    Box::new(move |api_version, timeout| {
        let options = kiva_client::Options { api_version, timeout, ..Default::default() };
        Box::pin(Client::connect_over(dialer.clone(), schedulers.clone(), options))
    })
}

fn disk_space(path: &Path) -> Space {
    Space::at_path(path).unwrap_or_else(|error| {
        tracing::warn!(%error, "cannot read the disk capacity");
        Space { total: 0, free: 0 }
    })
}

fn as_usize(of_memory: u64) -> usize {
    usize::try_from(of_memory).unwrap_or(usize::MAX)
}
