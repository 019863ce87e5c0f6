//! Start and stop of a member's replica and ports.

use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_channel::oneshot;
use kiva_base::{Clock, ClusterId, ClusterVersion, Feature};
use kiva_control::member::MemberGroups;
use kiva_engine::tree::{self, TreeEngine};
use kiva_engine::{Engine, EngineSnapshot, WriteBatch};
use kiva_etcd::backup::directory::DataOrigin;
use kiva_etcd::limits::RETRY_INTERVAL;
use kiva_etcd::{EtcdMember, backup};
use kiva_net::Listener;
use kiva_raftlog::{Log, OpenedLog};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::{StoreIdent, load_ident, save_ident};
use kiva_raftstore::open;
use kiva_raftstore::options::{NEVER_TICKS, Options};
use kiva_raftstore::placement::NoScheduler;
use kiva_scheduler::SchedulerOpenError;
use kiva_scheduler::replica::{REGION, load_unless_damaged};
use kiva_scheduler::state::{ETCD_FOUNDER, load_cluster_meta, load_version};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::config::ConnectionConfig;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::resources::MemoryLimit;
use kiva_server_rpc::runtime::{
    BackgroundRuntime, PortService, RunningServer, Shutdown, ShutdownTrigger, cores, random_seed,
    serve, shutdown, spawn_guarded,
};
use kiva_server_rpc::start_error::io_error;
use kiva_server_transport::log_folder::open_log_folder;
use kiva_server_transport::network::{LocalStore, TransportOptions};
use kiva_server_transport::private_dir::create_engine_folder;
use kiva_server_transport::replica_error::ReplicaStartError;
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER, ReplicaPorts, RunningReplicas};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::config::EtcdConfig;
use crate::forward::{GrpcLeaderPort, peer_service};
use crate::front::ClientFront;
use crate::host::{EtcdGroup, EtcdHandle, EtcdHost, EtcdPlace, token_key};
use crate::limits::{
    ETCD_BYTES_PER_SYNC, ETCD_GATE_POLL_INTERVAL, ETCD_MEMTABLE_BYTES, ETCD_SEGMENT_BYTES,
};
use crate::{background, http, metrics};

/// Reasons why a member cannot serve etcd's API.
#[derive(Debug, thiserror::Error)]
pub enum EtcdStartError {
    /// Failure of the replicas, or of their files, threads and sockets.
    #[error(transparent)]
    Replicas(ReplicaStartError),
    /// Unreadable records of the scheduler.
    #[error(transparent)]
    Records(#[from] SchedulerOpenError),
    /// Unreadable data of etcd's API.
    #[error(transparent)]
    Etcd(#[from] kiva_etcd::EtcdError),
    /// Failure to load a backup of etcd.
    #[error("cannot restore: {0}")]
    Restore(#[from] backup::EtcdBackupError),
}

kiva_server_transport::from_replica_errors!(EtcdStartError);

/// Thread of the group.
pub struct RunningEtcd {
    /// Shared state.
    pub handle: EtcdHandle,
    /// Requested when the work has ended.
    pub failure: Shutdown,
    /// Ends the work, once the ports for clients are closed.
    end: ShutdownTrigger,
    runtime: BackgroundRuntime,
    result: oneshot::Receiver<Result<(), EtcdStartError>>,
}

impl EtcdHost {
    /// Creates the state of a member whose replica is not open yet.
    pub fn new(config: EtcdConfig, stop: Shutdown) -> EtcdHandle {
        let host = Arc::new(Self {
            config,
            monitor: Monitor::new(stop.clone()),
            stop,
            metrics: Default::default(),
            phase: watch::Sender::default(),
            groups: OnceLock::new(),
            group: OnceLock::new(),
        });
        metrics::register(&host);
        http::register_checks(&host);
        host
    }

    /// Opens the replica in the background, and runs it until the member stops. `log` is its log,
    /// if it has one from an earlier start.
    pub fn start(
        self: &Arc<Self>,
        groups: Arc<MemberGroups>,
        place: EtcdPlace,
        log: Option<OpenedLog>,
    ) -> Result<RunningEtcd, EtcdStartError> {
        self.groups.get_or_init(|| groups);
        let mut runtime = BackgroundRuntime::start("etcd")
            .map_err(io_error("start", "the thread of etcd's API"))?;
        let (alive, failure) = shutdown();
        let (end, ended) = shutdown();
        let (sender, result) = oneshot::channel();
        let host = self.clone();
        runtime.spawn(self.stop.supervisor().task(
            "the background work of etcd's API",
            async move {
                let ended = host.run(place, log, ended).await;
                let _ = sender.send(
                    ended.inspect_err(|error| tracing::error!(%error, "cannot serve etcd's API")),
                );
                drop(alive);
            },
        ));
        Ok(RunningEtcd { handle: self.clone(), failure, end, runtime, result })
    }

    /// Serves clients on a further address.
    pub fn serve_clients(
        self: &Arc<Self>,
        listener: Listener,
        connections: ConnectionConfig,
    ) -> io::Result<RunningServer> {
        let host = self.clone();
        let make = move || {
            PortService::from_router(axum::Router::new())
                .with_connections(connections)
                .with_front(ClientFront::start(host.clone()))
        };
        serve("etcd-clients", listener, cores(), make, self.stop.clone())
            .inspect(|server| self.monitor.add_port("client", server))
    }

    /// Serves only health checks and metrics on an address.
    pub fn serve_health(self: &Arc<Self>, listener: Listener) -> io::Result<RunningServer> {
        let routes = http::routes(self.clone());
        serve(
            "etcd-health",
            listener,
            1,
            move || PortService::from_router(routes.clone()),
            self.stop.clone(),
        )
        .inspect(|server| self.monitor.add_port("status", server))
    }

    /// Resolves when the requests that a shutdown waits for cannot succeed.
    async fn stopped_without_leader(&self) {
        self.stop.clone().requested().await;
        let _ = self.phase.subscribe().wait_for(|phase| phase.is_leaderless).await;
    }

    /// Waits until the cluster version allows the group.
    async fn enabled(&self, place: &EtcdPlace) -> Result<(), EtcdStartError> {
        loop {
            let view = place.scheduler.engine().snapshot();
            // A member that has just joined has no records yet.
            let has_records = load_cluster_meta(&*view)?.is_some();
            let disabled = load_version(&*view)?.version.check(Feature::EtcdApi).err();
            drop(view);
            self.phase.send_modify(|phase| phase.disabled = disabled.filter(|_| has_records));
            match disabled {
                None => return Ok(()),
                Some(_) if has_records => sleep(ETCD_GATE_POLL_INTERVAL).await,
                Some(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn run(
        &self,
        place: EtcdPlace,
        log: Option<OpenedLog>,
        mut end: Shutdown,
    ) -> Result<(), EtcdStartError> {
        let mut stop = self.stop.clone();
        let engine = async {
            place.wait_for_repair().await;
            self.enabled(&place).await?;
            let is_founder = self.groups().elect_founder().await?;
            Box::pin(place.open_engine(self, is_founder)).await
        };
        let engine = tokio::select! {
            engine = engine => engine?,
            () = stop.requested() => return Ok(()),
        };
        let log = log.map_or_else(|| self.config.open_log(&place.path), Ok)?;
        let (member, replicas) = place.open(&self.config, engine.clone(), log)?;
        if place.allows_new_format() {
            member.allow_large_values();
        }
        self.groups().attach(member.clone());
        replicas.watch_disk(&self.monitor);
        let (end_streams, streams) = shutdown();
        let peers = peer_service(member.clone(), replicas.network.service(streams));
        let port = GrpcLeaderPort::new(place.clone());
        let runner = replicas.threads.inline_runner();
        let mut failure = replicas.failure.clone();
        let group = self.group.get_or_init(|| {
            Arc::new(EtcdGroup {
                member: member.clone(),
                place,
                engine,
                runner: runner.clone(),
                traffic: replicas.network.traffic(),
                peers,
            })
        });
        self.phase.send_modify(|_| {});
        let supervisor = self.stop.supervisor().clone();
        let tasks = [
            spawn_guarded(supervisor.task("a store loop", poll_fn(move |it| runner.poll(it)))),
            spawn_guarded(supervisor.task("the sequencer", async move { member.run(&port).await })),
        ];
        tokio::select! {
            () = background::run(self, group) => {}
            () = failure.requested() => {}
            () = end.requested() => {}
            () = self.stopped_without_leader() => {}
        }
        group.member.close();
        drop((tasks, end_streams));
        kiva_server_rpc::runtime::blocking(move || replicas.stop(&supervisor)).await;
        Ok(())
    }
}

impl EtcdConfig {
    /// Opens or creates the Raft log of the group, whose directory is at `path`.
    pub fn open_log(&self, path: &Path) -> Result<OpenedLog, EtcdStartError> {
        let disk = open_log_folder(path, self.wal_dir.as_deref())
            .map_err(io_error("open the log of", path.display()))?;
        Ok(Log::open(disk, kiva_raftlog::Options { segment_size: ETCD_SEGMENT_BYTES })?)
    }

    /// Returns the revision of the backup to restore, 0 without one, and its origin. A member that
    /// has a cluster still reports them, for those that have yet to join, but does not depend on
    /// the file.
    pub fn initial_data(&self, data_dir: &Path) -> Result<(i64, DataOrigin), EtcdStartError> {
        let Some(path) = &self.restore_from else {
            // A member that follows becomes the founder rather than one that has forgotten to.
            return Ok((self.follow.is_some().into(), DataOrigin::default()));
        };
        let has_cluster = data_dir.join(ETCD_FOLDER).exists();
        let read = || {
            let mut file = File::open(path).map_err(io_error("open", path.display()))?;
            if !has_cluster && !self.skips_hash_check {
                backup::verify(&mut file)?;
            }
            let backup::BackupFacts { revision, applied_index } = backup::describe(file)?;
            let of_snapshot = DataOrigin { applied_index, ..DataOrigin::default() };
            Ok((revision, self.data_origin.clone().unwrap_or(of_snapshot)))
        };
        read().or_else(|error| if has_cluster { Ok(Default::default()) } else { Err(error) })
    }
}

impl RunningEtcd {
    /// Stops the replica, after a requested shutdown has answered the clients.
    pub fn join(mut self) -> Result<(), EtcdStartError> {
        self.end.request();
        self.runtime.join();
        self.result.try_recv().ok().flatten().unwrap_or(Ok(()))
    }
}

impl EtcdPlace {
    /// Waits while other members repair the scheduler's records that the start needs.
    async fn wait_for_repair(&self) {
        let load = |view: &dyn EngineSnapshot| {
            view.get(ETCD_FOUNDER.0, ETCD_FOUNDER.1)?;
            load_cluster_meta(view).and(load_version(view))
        };
        while matches!(load_unless_damaged(&*self.scheduler.engine().snapshot(), load), Ok(None))
            && self.scheduler.has_other_replicas(REGION)
        {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the cluster version of the member's directory.
    pub(crate) fn cluster_version(&self) -> ClusterVersion {
        let saved =
            kiva_raftstore::meta::load_cluster_version(&*self.scheduler.engine().snapshot());
        saved.unwrap_or(ClusterVersion::OLDEST)
    }

    /// Returns true if that version has the engine's format with separated values.
    pub(crate) fn allows_new_format(&self) -> bool {
        self.cluster_version().allows(Feature::ValueSeparation)
    }

    fn open(
        &self,
        config: &EtcdConfig,
        engine: Arc<dyn Engine>,
        log: OpenedLog,
    ) -> Result<(Arc<EtcdMember>, RunningReplicas), EtcdStartError> {
        let StoreIdent { cluster, store, .. } = self.ident;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let settings = load_cluster_meta(&*self.scheduler.engine().snapshot())?
            .map(|meta| meta.settings)
            .unwrap_or_default();
        let options = Options {
            quorum_reads: self.quorum_reads,
            log_entries_max: config.log_entries_max,
            entry_size_max: kiva_etcd::limits::ENTRY_SIZE_MAX,
            // A digest would read all data. `HashKV` compares the members on request.
            consistency_check_ticks: NEVER_TICKS,
            ..Options::single_region(Duration::from_millis(settings.tick_ms.into()), random_seed())
        };
        let mut opened =
            open::open(store, &options, &engine, log, clock.clone(), 1, &LostPeers::NONE)?;
        let member = EtcdMember::open(
            cluster,
            opened.router.clone(),
            clock.clone(),
            config.member_options(),
        );
        opened.set_observer(&member.observer());
        // Another cluster id, so that a member of an earlier version refuses these messages instead
        // of taking them for the scheduler's.
        let cluster = ClusterId::new(cluster.get().wrapping_add(1).max(1)).expect("not zero");
        let ports = ReplicaPorts {
            local: LocalStore { cluster, store },
            engine,
            clock,
            addresses: self.addresses.clone(),
            transport: TransportOptions { group: Some("etcd"), ..self.transport.clone() },
            placement: NoScheduler,
        };
        Ok((member, RunningReplicas::start(opened, &self.path, ports)?))
    }

    /// Opens the engine, and gives a new one its first records. Safe to repeat after a crash.
    async fn open_engine(
        &self,
        host: &EtcdHost,
        is_founder: bool,
    ) -> Result<Arc<TreeEngine>, EtcdStartError> {
        let config = &host.config;
        let path = self.path.join(ENGINE_FOLDER);
        create_engine_folder(&self.path).map_err(io_error("create", path.display()))?;
        if config.max_request_bytes as usize > kiva_etcd::limits::VALUE_SIZE_MAX {
            tracing::warn!("despite max-request-bytes, one value has at most 10 MiB");
        }
        MemoryLimit::of_process().warn_if_above("cache-bytes", config.cache_bytes);
        let options = tree::Options {
            cache_bytes: config.cache_bytes,
            memtable_bytes: ETCD_MEMTABLE_BYTES,
            bytes_per_sync: ETCD_BYTES_PER_SYNC,
            threads: tree::Options::threads_for(cores()),
            quarantines_damage: true,
            open_files: kiva_server_rpc::resources::engine_open_files(),
            ..Default::default()
        };
        let engine = TreeEngine::open(&path, options)?;
        engine.upgrade_format_for(self.cluster_version())?;
        if load_ident(&*engine.snapshot())?.is_some() {
            return Ok(Arc::new(engine));
        }
        if kiva_etcd::MvccView::open(engine.snapshot())?.has_writes() {
            tracing::warn!("discarding the data of an interrupted restore");
            drop(engine);
            fs::remove_dir_all(&path).map_err(io_error("remove", path.display()))?;
            return Box::pin(self.open_engine(host, is_founder)).await;
        }
        let mut batch = WriteBatch::new();
        save_ident(&self.ident, &mut batch);
        if is_founder {
            if let Some(backup) = &config.restore_from {
                tracing::info!(file = %backup.display(), "restoring a snapshot");
                let mut file = File::open(backup).map_err(io_error("open", backup.display()))?;
                if !config.skips_hash_check {
                    backup::verify(&mut file)?;
                }
                let revision = backup::restore(file, &engine, token_key()?)?;
                tracing::info!(revision, "restored a snapshot");
            }
            if let Some(source) = &config.follow {
                tracing::info!("copying a snapshot of the followed etcd");
                let file = source.connect(&self.path).await?.snapshot().await?;
                backup::restore(file, &engine, token_key()?)?;
                backup::begin_to_follow(&engine, &mut batch)?;
            }
            host.groups().found(&mut batch);
        }
        engine.write(&batch)?;
        engine.flush()?;
        Ok(Arc::new(engine))
    }
}
