//! etcd's API on a scheduler member: a second Raft group, with its own engine, log and threads.
//!
//! The group has the members of the scheduler. It is founded once, also in a cluster from before
//! it existed: the leader of the scheduler records itself as the founder and starts as the only
//! voter. All others start empty, and are added by the leader of the group ([`background`]).
//! Binaries of cluster version 1 have no such group, so there it waits for the end of the upgrade.

mod background;
pub(crate) mod http;

use std::fs::{self, File};
use std::future::poll_fn;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{
    Clock, ClusterId, Epoch, Feature, FeatureDisabled, KeyRange, Peer, PeerId, PeerRole, Region,
    StoreId,
};
use kiva_engine::tree::{self, TreeEngine};
use kiva_engine::{Engine, WriteBatch};
use kiva_etcd::limits::RETRY_INTERVAL;
use kiva_etcd::{EtcdMember, REGION, backup};
use kiva_net::Listener;
use kiva_raftlog::Log;
use kiva_raftlog::disk::FileDisk;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::{StoreIdent, load_ident, save_ident, save_initial_region};
use kiva_raftstore::open;
use kiva_raftstore::options::Options;
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::InlineRunner;
use kiva_scheduler::leadership::LeaderLoop;
use kiva_scheduler::meta_storage::MetaStorage;
use kiva_scheduler::replica::LeaderReplica;
use kiva_scheduler::state::{ETCD_FOUNDER, load_cluster_meta, load_meta_storage, load_version};
use kiva_scheduler::storage::RecordStorage;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::SystemClock;
use crate::config::EtcdConfig;
use crate::limits::{
    ETCD_BYTES_PER_SYNC, ETCD_GATE_POLL_INTERVAL, ETCD_MEMTABLE_BYTES, ETCD_SEGMENT_BYTES,
};
use crate::monitor::Monitor;
use crate::private_dir::create_engine_folder;
use crate::replicas::{
    ENGINE_FOLDER, LOG_FOLDER, NEVER_TICKS, NoPlacement, ReplicaPorts, RunningReplicas,
    single_region,
};
use crate::resources::MemoryLimit;
use crate::runtime::{
    BackgroundRuntime, PortService, RunningServer, Shutdown, cores, serve, shutdown, spawn_guarded,
};
use crate::scheduler::SchedulerStartError;
use crate::service::etcd::{ClientFront, GrpcLeaderPort, peer_service};
use crate::start_error::io_error;
use crate::transport::{AddressResolver, LocalStore, TransportOptions};

/// Version of etcd that is announced. Kubernetes chooses its features by it.
pub const ETCD_VERSION: &str = "3.6.17";

/// Handle to etcd's API on one member.
pub type EtcdHandle = Arc<EtcdHost>;

/// State that the ports and the background work of a member share.
pub struct EtcdHost {
    pub(crate) config: EtcdConfig,
    pub(crate) stop: Shutdown,
    pub(crate) monitor: Monitor,
    pub(crate) phase: watch::Sender<GroupPhase>,
    pub(crate) group: OnceLock<Arc<EtcdGroup>>,
}

/// Progress of a member in the group.
#[derive(Clone, Copy, Default)]
pub(crate) struct GroupPhase {
    /// True once the member has published its URLs, and votes unless it is to stay a learner.
    is_ready: bool,
    /// True while there has been no leader for longer than elections take.
    pub(crate) is_leaderless: bool,
    /// Set while the cluster version does not allow the group.
    disabled: Option<FeatureDisabled>,
}

/// Open replica with its surroundings.
pub(crate) struct EtcdGroup {
    pub(crate) member: Arc<EtcdMember>,
    pub(crate) place: EtcdPlace,
    engine: Arc<TreeEngine>,
    runner: InlineRunner,
    /// Services for the other members.
    pub(crate) peers: PortService,
}

/// Identity, directory and connections of a member.
#[derive(Clone)]
pub(crate) struct EtcdPlace {
    pub(crate) ident: StoreIdent,
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// Address of the scheduler's services on this member.
    pub(crate) scheduler_address: String,
    /// Replica of the scheduler's region.
    pub(crate) scheduler: Router,
    pub(crate) addresses: Arc<dyn AddressResolver>,
    pub(crate) transport: TransportOptions,
    /// True if reads are confirmed by a quorum instead of a lease.
    pub(crate) quorum_reads: bool,
}

/// Thread of the group.
pub(crate) struct RunningEtcd {
    pub(crate) handle: EtcdHandle,
    /// Requested when the work has ended.
    pub(crate) failure: Shutdown,
    runtime: BackgroundRuntime,
    result: oneshot::Receiver<Result<(), SchedulerStartError>>,
}

impl EtcdHost {
    pub(crate) fn new(config: EtcdConfig, stop: Shutdown) -> EtcdHandle {
        let host = Arc::new(Self {
            config,
            monitor: Monitor::new(stop.clone()),
            stop,
            phase: watch::Sender::default(),
            group: OnceLock::new(),
        });
        http::register_metrics(&host);
        http::register_checks(&host);
        host
    }

    /// Opens the replica in the background, and runs it until the member stops.
    pub(crate) fn start(
        self: &Arc<Self>,
        place: EtcdPlace,
    ) -> Result<RunningEtcd, SchedulerStartError> {
        let mut runtime = BackgroundRuntime::start("etcd")
            .map_err(io_error("start", "the thread of etcd's API"))?;
        let ((alive, failure), (sender, result), host) =
            (shutdown(), oneshot::channel(), self.clone());
        runtime.spawn(self.stop.supervisor().task(
            "the background work of etcd's API",
            async move {
                let ended = host.run(place).await;
                let _ = sender.send(
                    ended.inspect_err(|error| tracing::error!(%error, "cannot serve etcd's API")),
                );
                drop(alive);
            },
        ));
        Ok(RunningEtcd { handle: self.clone(), failure, runtime, result })
    }

    /// Resolves once this member is a full part of a group with a leader.
    pub async fn ready(&self) {
        let _ = self.phase.subscribe().wait_for(|phase| phase.is_ready).await;
    }

    /// Serves clients on a further address.
    pub fn serve_clients(self: &Arc<Self>, listener: Listener) -> io::Result<RunningServer> {
        let host = self.clone();
        let make = move || {
            PortService::from_router(axum::Router::new())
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

    /// Returns the reason while the group waits for the end of an upgrade.
    pub(crate) fn awaits_upgrade(&self) -> Option<FeatureDisabled> {
        self.phase.borrow().disabled
    }

    /// Returns the voters of the group as known here; none until the replica is open.
    pub(crate) fn voters(&self) -> Vec<StoreId> {
        let Some(info) = self.group.get().and_then(|it| it.member.peer()) else {
            return Vec::new();
        };
        let voters = info.region.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
        voters.map(|peer| peer.store).collect()
    }

    /// Waits until the cluster version allows the group.
    async fn enabled(&self, place: &EtcdPlace) -> Result<(), SchedulerStartError> {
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

    /// Waits until the replica is open.
    pub(crate) async fn opened(&self) -> &Arc<EtcdGroup> {
        let _ = self.phase.subscribe().wait_for(|_| self.group.get().is_some()).await;
        self.group.get().expect("the sender of the phase lives as long as this")
    }

    /// Runs the replica's loop on the calling thread for the messages that arrive there.
    pub(crate) async fn run_inline(self: Arc<Self>) {
        let runner = &self.opened().await.runner;
        poll_fn(|context| runner.poll(context)).await;
    }

    /// Waits until the replica is open, and the scheduler's records have no pairs left for it.
    pub(crate) async fn with_all_pairs(&self) -> &Arc<EtcdGroup> {
        let group = self.opened().await;
        while group.place.unmoved_pairs().is_some() {
            sleep(RETRY_INTERVAL).await;
        }
        group
    }

    /// Waits until the group has removed this member, for which it may need its vote or its data.
    pub(crate) async fn leave_group(&self) {
        let Some(group) = self.group.get() else { return };
        while group.member.peer().is_some() && !self.phase.borrow().is_leaderless {
            group.transfer_leadership().await;
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn run(&self, place: EtcdPlace) -> Result<(), SchedulerStartError> {
        let mut stop = self.stop.clone();
        let is_founder = async {
            self.enabled(&place).await?;
            place.is_founder().await
        };
        let is_founder = tokio::select! {
            is_founder = is_founder => is_founder?,
            () = stop.requested() => return Ok(()),
        };
        let engine = place.open_engine(&self.config, is_founder)?;
        let (member, replicas) = place.open(&self.config, engine.clone())?;
        replicas.watch_disk(&self.monitor);
        let (end_streams, streams) = shutdown();
        let peers = peer_service(
            member.clone(),
            replicas.network.service(replicas.snapshots.clone(), streams),
        );
        let port = GrpcLeaderPort::new(place.clone());
        let (runner, mut failure) = (replicas.threads.inline_runner(), replicas.failure.clone());
        let group = self.group.get_or_init(|| {
            Arc::new(EtcdGroup {
                member: member.clone(),
                place,
                engine,
                runner: runner.clone(),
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
            () = stop.requested() => group.transfer_leadership().await,
        }
        group.member.close();
        drop((tasks, end_streams));
        crate::runtime::blocking(move || replicas.stop(&supervisor)).await;
        Ok(())
    }
}

impl EtcdGroup {
    async fn transfer_leadership(&self) {
        LeaderLoop::new(self.member.router().clone(), Arc::new(SystemClock))
            .transfer_leadership()
            .await;
    }
}

impl RunningEtcd {
    /// Waits until the replica has stopped after a requested shutdown.
    pub(crate) fn join(mut self) -> Result<(), SchedulerStartError> {
        self.runtime.join();
        self.result.try_recv().ok().flatten().unwrap_or(Ok(()))
    }
}

impl EtcdPlace {
    /// Returns the pairs of `MetaStorage` that the scheduler's records still have.
    pub(crate) fn unmoved_pairs(&self) -> Option<MetaStorage> {
        // Damaged records stop the scheduler, which reads them, too.
        load_meta_storage(&*self.scheduler.engine().snapshot()).ok().flatten()
    }

    /// Waits until the founder of the group is recorded.
    async fn is_founder(&self) -> Result<bool, SchedulerStartError> {
        let ((family, key), me) = (ETCD_FOUNDER, self.ident.store.get().to_be_bytes());
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        loop {
            if let Some(founder) = self.scheduler.engine().snapshot().get(family, key)? {
                return Ok(founder[..] == me);
            }
            if let Some(replica) = LeaderReplica::if_leader(&self.scheduler, &clock)
                && let Ok(view) = replica.take_over().await
                && view.snapshot.get(family, key)?.is_none()
            {
                let mut record = WriteBatch::new();
                record.put(family, key, &me);
                if replica.save(record).await.is_ok() {
                    continue;
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    fn open(
        &self,
        config: &EtcdConfig,
        engine: Arc<dyn Engine>,
    ) -> Result<(Arc<EtcdMember>, RunningReplicas), SchedulerStartError> {
        let StoreIdent { cluster, store, .. } = self.ident;
        let clock: Arc<dyn Clock> = Arc::new(SystemClock);
        let settings = load_cluster_meta(&*self.scheduler.engine().snapshot())?
            .map(|meta| meta.settings)
            .unwrap_or_default();
        let options = Options {
            quorum_reads: self.quorum_reads,
            log_entries_max: config.log_entries_max,
            // A digest would read all data. `HashKV` compares the members on request.
            consistency_check_ticks: NEVER_TICKS,
            ..single_region(Duration::from_millis(settings.tick_ms.into()))
        };
        let path = self.path.join(LOG_FOLDER);
        let disk = FileDisk::open(&path).map_err(io_error("open", path.display()))?;
        let log =
            Log::open(Arc::new(disk), kiva_raftlog::Options { segment_size: ETCD_SEGMENT_BYTES })?;
        let mut opened =
            open::open(store, &options, &engine, log, clock.clone(), 1, &LostPeers::NONE)?;
        let member = EtcdMember::open(
            cluster,
            opened.router.clone(),
            clock.clone(),
            config.member_options(),
        )?;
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
            placement: NoPlacement,
        };
        Ok((member, RunningReplicas::start(opened, &self.path, ports)?))
    }

    /// Opens the engine, and gives a new one its first records. Safe to repeat after a crash.
    fn open_engine(
        &self,
        config: &EtcdConfig,
        is_founder: bool,
    ) -> Result<Arc<TreeEngine>, SchedulerStartError> {
        let path = self.path.join(ENGINE_FOLDER);
        create_engine_folder(&self.path).map_err(io_error("create", path.display()))?;
        MemoryLimit::of_process().warn_if_above("cache-bytes", config.cache_bytes);
        let options = tree::Options {
            cache_bytes: config.cache_bytes,
            memtable_bytes: ETCD_MEMTABLE_BYTES,
            bytes_per_sync: Some(ETCD_BYTES_PER_SYNC),
            ..Default::default()
        };
        let engine = TreeEngine::open(&path, options)?;
        if load_ident(&*engine.snapshot())?.is_some() {
            return Ok(Arc::new(engine));
        }
        if kiva_etcd::MvccView::open(engine.snapshot())?.has_writes() {
            tracing::warn!("discarding the data of an interrupted restore");
            drop(engine);
            fs::remove_dir_all(&path).map_err(io_error("remove", path.display()))?;
            return self.open_engine(config, is_founder);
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
            let store = self.ident.store;
            let peer = Peer {
                id: PeerId::new(store.get()).expect("not zero"),
                store,
                role: PeerRole::Voter,
            };
            save_initial_region(
                Region { id: REGION, range: KeyRange::ALL, epoch: Epoch::FIRST, peers: vec![peer] },
                &mut batch,
            );
        }
        engine.write(&batch)?;
        engine.flush()?;
        Ok(Arc::new(engine))
    }
}

/// Returns a new secret for signing tokens.
pub(crate) fn token_key() -> kiva_etcd::EtcdResult<Bytes> {
    let mut key = vec![0; 32];
    getrandom::fill(&mut key).map_err(kiva_etcd::EtcdError::other)?;
    Ok(key.into())
}
