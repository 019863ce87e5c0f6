//! Steps of a member's start, in their order.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router as HttpRouter;
use axum::routing::get_service;
use futures_util::future::{Either, select};
use kiva_auth::UserTable;
use kiva_base::{Clock, ClusterId};
use kiva_control::gc::GcPort;
use kiva_control::limits::MEMBER_TICK;
use kiva_control::member::{
    self, Bootstrapped, FileSettings, MemberAgent, MemberBootstrap, MemberConfig, MemberLogFacts,
    MemberOptions, MemberPorts,
};
use kiva_control::users::{PolicyFollower, member_table};
use kiva_engine::Engine;
use kiva_engine::tree::{self, TreeEngine};
use kiva_net::{Dialer, Listener};
use kiva_raftlog::{Log, OpenedLog};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::{StoreIdent, load_cluster_version, load_ident, load_regions};
use kiva_raftstore::open;
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::NoScheduler;
use kiva_raftstore::router::Router;
use kiva_scheduler::LeadershipLost;
use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_scheduler::replica::{is_member_region, load_unless_damaged};
use kiva_scheduler::state::load_members;
use kiva_server_etcd::{ClientFront, EtcdHandle, EtcdHost, EtcdPlace, PeerFront, RunningEtcd};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::config::advertised_address;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::reachability::AdvertisedAddress;
use kiva_server_rpc::resources::MemoryLimit;
use kiva_server_rpc::runtime::{
    BackgroundRuntime, FrontRuntimes, PortService, RunningServer, Shutdown, ShutdownTrigger, cores,
    random_seed, serve, shutdown, spawn,
};
use kiva_server_rpc::start_error::io_error;
use kiva_server_transport::log_folder::{check_no_stray_log, has_log, open_log_folder};
use kiva_server_transport::network::{LocalStore, RemoteRole, TransportOptions};
use kiva_server_transport::private_dir::create_engine_folder;
use kiva_server_transport::replicas::{ENGINE_FOLDER, ETCD_FOLDER, ReplicaPorts, RunningReplicas};
use kiva_server_txn::{ClusterAccess, TxnHost};
use kiva_status::page::JSON_PATH;
use tokio::sync::watch;
use tonic::service::Routes;

use super::SchedulerStartError;
use super::addresses::MemberAddressResolver;
use super::background::{MemberEnd, MemberTask};
use super::gc::LeaderGc;
use super::grpc::GrpcMemberCalls;
use super::member_port::MemberPort;
use super::status_page::StatusPage;
use super::users::MemberPolicySource;
use crate::config::{BootstrapMode, SchedulerConfig};
use crate::leader_proxy::{LeaderProxy, LeaderRoute};
use crate::limits::{
    MEMBER_SEGMENT_BYTES, SCHEDULER_CACHE_BYTES, SCHEDULER_MEMTABLE_BYTES,
    SCHEDULER_SCRUB_INTERVAL, UPGRADE_DELAY_MS,
};
use crate::runtime_pool::RuntimePool;
use crate::service::discovery::DiscoveryService;

/// Settings and handles that all steps share.
pub(super) struct MemberStart<'a> {
    config: &'a SchedulerConfig,
    member: MemberBootstrap,
    dialer: Dialer,
    clock: Arc<dyn Clock>,
    engine: Arc<TreeEngine>,
    etcd: EtcdHandle,
    /// `None` without TLS, and in a standalone etcd, which has only its own users.
    users: Option<UserTable>,
    stop: Shutdown,
    /// Signal for the port of the other members, which the last requests of clients need.
    peers_end: Shutdown,
    pub(super) monitor: Monitor,
}

/// Port for other members. Until this one belongs to a cluster it serves the discovery only.
pub(super) struct MemberMeeting {
    serving: RunningServer,
    route: watch::Sender<LeaderRoute>,
    discovery: DiscoveryService,
}

/// Raft logs of both groups, until their replicas start.
pub(super) struct MemberLogs {
    scheduler: OpenedLog,
    /// `None` before the member's first start in that group.
    etcd: Option<OpenedLog>,
}

impl<'a> MemberStart<'a> {
    /// Checks the settings, and opens the engine and the logs.
    pub(super) fn new(
        config: &'a SchedulerConfig,
        dialer: Dialer,
        address: SocketAddr,
        peer_address: SocketAddr,
        [stop, peers_end]: [Shutdown; 2],
    ) -> Result<(Self, MemberLogs), SchedulerStartError> {
        config.validate()?;
        let peer_address = advertised_address(
            config.advertise_peer_addr.as_deref(),
            &config.peer_addr,
            peer_address,
        );
        let (initial_revision, origin) = config.etcd.initial_data(&config.data_dir)?;
        let mut member_config = MemberConfig {
            name: config.name.clone(),
            client_address: if config.etcd.is_standalone() {
                // The scheduler only keeps the list of members then, out of reach of etcd's
                // clients.
                peer_address.clone()
            } else {
                advertised_address(config.advertise_addr.as_deref(), &config.addr, address)
            },
            peer_address,
            initial_revision,
            origin,
            cluster_token: config.etcd.is_standalone().then(|| config.etcd.cluster_token.clone()),
            flaws: SchedulerFlaws::NONE,
            settings: config.settings()?,
            bootstrap_mode: config.bootstrap_mode()?,
        };
        let engine = open_engine(config)?;
        // Refuses the directory of a later version before its records are read.
        load_cluster_version(&*engine.snapshot())?;
        let regions = load_regions(&*engine.snapshot())?;
        if regions.iter().any(|(record, _)| !is_member_region(&record.region)) {
            return Err(SchedulerStartError::StoreDirectory { path: config.data_dir.clone() });
        }
        if config.etcd.is_standalone() {
            keep_stored_address(&*engine, config, &mut member_config)?;
        }
        let mut etcd = config.etcd.clone();
        let has_users = !etcd.is_standalone() && matches!(dialer, Dialer::Tls(_));
        let users = has_users.then(|| member_table(&*engine));
        etcd.has_certificate_users |= has_users;
        let etcd = EtcdHost::new(etcd, stop.clone());
        let clock = Arc::new(SystemClock);
        let monitor = etcd.monitor.clone();
        super::debug_files::add(&monitor, config, engine.clone());
        let calls =
            GrpcMemberCalls::new(dialer.clone(), config.name.clone(), config.etcd.is_standalone());
        let logs = open_logs(config)?;
        let facts = MemberLogFacts::read(&logs.scheduler, logs.etcd.as_ref());
        let calls = Arc::new(calls);
        let member =
            MemberBootstrap::new(member_config, engine.clone(), facts, clock.clone(), calls)?;
        Ok((
            Self { config, etcd, member, dialer, clock, engine, users, stop, peers_end, monitor },
            logs,
        ))
    }

    /// Answers other members that discover this one.
    pub(super) fn serve_members(
        &self,
        listener: Listener,
    ) -> Result<MemberMeeting, SchedulerStartError> {
        let discovery = DiscoveryService::new(&self.member);
        let routes = Routes::new(discovery.clone().into_server());
        let route = LeaderRoute::Local(PortService::new(routes, HttpRouter::new()));
        let route = watch::Sender::new(route);
        let proxy = LeaderProxy::new(self.dialer.clone(), route.subscribe());
        let etcd = self.etcd.clone();
        let make =
            move || proxy.clone().into_port_service().with_front(Arc::new(PeerFront(etcd.clone())));
        let address = super::local_addr(&listener)?;
        let make_front = || {
            spawn(self.stop.supervisor().task("a store loop", self.etcd.clone().run_inline()));
            make()
        };
        let serving = FrontRuntimes::start("etcd-members", 1, make_front)
            .and_then(|front| front.serve("members", listener, 1, make, self.peers_end.clone()))
            .map_err(io_error("serve", address))?;
        self.monitor.add_port("peer", &serving);
        Ok(MemberMeeting { serving, route, discovery })
    }

    /// Starts to check that the advertised addresses lead to the bound ones.
    pub(super) fn check_addresses(
        &self,
        background: &BackgroundRuntime,
        clients: SocketAddr,
        peers: SocketAddr,
    ) {
        let MemberConfig { client_address, peer_address, .. } = &self.member.config;
        let check = |advertised: &String, bound, flag| {
            let address =
                AdvertisedAddress { advertised: advertised.clone(), bound, flag, server: None };
            let check = address.warn_until_answered(self.dialer.clone());
            background.block_on(async { spawn(check) });
        };
        if self.config.etcd.is_standalone() {
            check(peer_address, peers, "--initial-advertise-peer-urls");
        } else {
            check(peer_address, peers, "--advertise-peer-addr");
            check(client_address, clients, "--advertise-addr");
        }
    }

    /// Loads the identity of the member, or joins or creates a cluster.
    pub(super) fn bootstrap(
        &self,
        background: &BackgroundRuntime,
    ) -> Result<Bootstrapped, SchedulerStartError> {
        let member = self.member.clone();
        let mut stop = self.stop.clone();
        let new = ClusterId::new(random_seed()).expect("a seed is never zero");
        background.block_on(async move {
            match select(pin!(member.run(new)), pin!(stop.requested())).await {
                Either::Left((bootstrapped, _)) => Ok(bootstrapped?),
                Either::Right(_) => Err(SchedulerStartError::JoinRefused {
                    reason: "stopped before it had joined".into(),
                }),
            }
        })
    }

    /// Starts the replica of the scheduler's region, opens the member on it, and starts the replica
    /// of etcd's group.
    pub(super) fn start_replicas(
        &self,
        bootstrapped: Bootstrapped,
        logs: MemberLogs,
        services: &Arc<PortService>,
    ) -> Result<(RunningReplicas, MemberAgent, RunningEtcd), SchedulerStartError> {
        let Bootstrapped { ident, members } = bootstrapped;
        let engine: Arc<dyn Engine> = self.engine.clone();
        let clock = self.clock.clone();
        let quorum_reads = self.config.quorum_reads;
        let options =
            Options { quorum_reads, ..Options::single_region(MEMBER_TICK, random_seed()) };
        let MemberLogs { scheduler: log, etcd: etcd_log } = logs;
        let opened =
            open::open(ident.store, &options, &engine, log, clock.clone(), 1, &LostPeers::NONE)?;
        let configured = match self.config.bootstrap_mode()? {
            BootstrapMode::InitialCluster(other_members) => other_members,
            BootstrapMode::NewCluster | BootstrapMode::Join(_) => BTreeMap::new(),
        };
        let ports = ReplicaPorts {
            local: LocalStore { cluster: ident.cluster, store: ident.store },
            addresses: Arc::new(MemberAddressResolver::new(engine.clone(), members, configured)),
            engine,
            clock,
            transport: TransportOptions {
                dialer: self.dialer.clone(),
                address: Some(self.member.config.peer_address.clone()),
                supervisor: self.stop.supervisor().clone(),
                remote_role: RemoteRole::Member,
                zone: self.config.zone.clone(),
                zone_latency: Duration::from_millis(self.config.zone_latency_ms.into()),
                ..TransportOptions::new(random_seed())
            },
            placement: NoScheduler,
        };
        let addresses = ports.addresses.clone();
        let transport = ports.transport.clone();
        let replicas = RunningReplicas::start(opened, &self.config.data_dir, ports)?;
        let place = EtcdPlace {
            ident,
            name: self.config.name.clone(),
            scheduler_services: Arc::downgrade(services),
            path: self.config.data_dir.join(ETCD_FOLDER),
            scheduler: replicas.router.clone(),
            addresses,
            transport,
            quorum_reads,
        };
        let agent = self.open_member(ident, replicas.router.clone());
        let etcd = self.etcd.start(agent.groups().clone(), place, etcd_log)?;
        Ok((replicas, agent, etcd))
    }

    fn open_member(&self, ident: StoreIdent, replica: Router) -> MemberAgent {
        let gc: Arc<dyn GcPort> = Arc::new(LeaderGc {
            etcd: self.etcd.clone(),
            dialer: self.dialer.clone(),
            address: self.member.config.client_address.clone(),
        });
        let ports = MemberPorts {
            replica,
            machine: self.monitor.machine.clone(),
            pool: Arc::new(RuntimePool),
            gc: (!self.config.etcd.is_standalone()).then_some(gc),
        };
        let delay_ms = self.config.upgrade_delay_ms.unwrap_or(UPGRADE_DELAY_MS);
        let settings = FileSettings {
            store_down_ms: self.config.store_down_ms,
            labels: self.config.location_labels.clone(),
            upgrade_delay: Duration::from_millis(delay_ms.into()),
        };
        let zone = self.config.zone.clone();
        let options = MemberOptions { settings, zone, ..MemberOptions::default() };
        member::open(self.member.clone(), ident, ports, options)
    }

    /// Accepts Raft messages of the other members.
    pub(super) fn join_group(
        &self,
        meeting: MemberMeeting,
        replica: &RunningReplicas,
        scheduler: LeaderProxy,
    ) -> (RunningServer, watch::Sender<LeaderRoute>) {
        let MemberMeeting { serving, route, discovery } = meeting;
        let members = replica.network.service(self.peers_end.clone());
        let routes = Routes::new(discovery.into_server()).add_service(members.into_server());
        let mut port_service = PortService::new(routes, HttpRouter::new());
        if self.config.etcd.is_standalone() {
            port_service = port_service
                .with_http_routes(
                    HttpRouter::new().route(JSON_PATH, get_service(scheduler.clone())),
                )
                .with_http_routes(self.status_page(scheduler.clone()).event_routes())
                .with_http_routes(self.monitor.debug_routes())
                .with_grpc_fallback(scheduler)
                .with_http_routes(super::pd_probes::version(&self.config.reported_version));
        }
        route.send_replace(LeaderRoute::Local(port_service));
        (serving, route)
    }

    /// Serves clients: while this member leads, its own scheduler, otherwise that of the leader.
    pub(super) fn serve_clients(
        &self,
        listener: Listener,
    ) -> Result<(RunningServer, watch::Sender<LeaderRoute>, LeaderProxy), SchedulerStartError> {
        let route = watch::Sender::new(LeaderRoute::NoLeader(LeadershipLost.to_string().into()));
        let proxy = LeaderProxy::new(self.dialer.clone(), route.subscribe());
        let scheduler = proxy.clone();
        let etcd = self.etcd.clone();
        let page = if self.config.etcd.is_standalone() {
            HttpRouter::new()
        } else {
            let page = self.status_page(proxy.clone()).routes();
            page.merge(super::pd_probes::routes(&self.monitor)).merge(self.monitor.debug_routes())
        };
        let users = self.users.clone();
        let connections = self.config.connections;
        let txn = self.txn_host();
        let make = move || {
            let service = scheduler.clone().into_port_service().with_http_routes(page.clone());
            let service = txn.mount(service).with_connections(connections);
            service.with_users(users.clone()).with_front(ClientFront::start(etcd.clone()))
        };
        let address = super::local_addr(&listener)?;
        // Within the process there are few clients.
        let threads = if listener.dialer().is_local() { 1 } else { cores() };
        let serving = if self.config.etcd.is_standalone() {
            serve("etcd-clients", listener, threads, make, self.stop.clone())
        } else {
            FrontRuntimes::start("etcd-clients", threads, &make).and_then(|front| {
                front.serve("scheduler", listener, threads, make, self.stop.clone())
            })
        };
        let serving = serving.map_err(io_error("serve", address))?;
        self.monitor.add_port("client", &serving);
        Ok((serving, route, proxy))
    }

    fn status_page(&self, leader: LeaderProxy) -> StatusPage {
        let machine = self.monitor.machine.clone();
        StatusPage { leader, engine: self.engine.clone(), name: self.config.name.clone(), machine }
    }

    /// Returns the transaction service. It finds the leader through this member's own port.
    fn txn_host(&self) -> TxnHost {
        let schedulers = vec![self.member.config.client_address.clone()];
        let access = ClusterAccess { dialer: self.dialer.clone(), schedulers };
        let access = (!self.config.etcd.is_standalone()).then_some(access);
        TxnHost::new(access, MemoryLimit::of_process().port_budget(), self.stop.clone())
    }

    /// Makes the route of the clients, the probes and the metrics follow the leadership.
    pub(super) fn member_port(
        &self,
        ident: StoreIdent,
        route: watch::Sender<LeaderRoute>,
        replica: &RunningReplicas,
    ) -> MemberPort {
        let engine = self.engine.clone();
        let dialer = self.dialer.clone();
        let port = MemberPort::new(
            ident.store,
            engine,
            self.etcd.clone(),
            dialer,
            self.config.reported_version.as_str().into(),
            route,
        );
        replica.watch_storage(&self.monitor);
        super::metrics::register(&self.etcd, replica.router.clone(), port.scheduler());
        port
    }

    /// Returns the task that keeps the users and roles up to date, if this member has any.
    pub(super) fn policy_follower(
        &self,
        ident: StoreIdent,
        leader: LeaderProxy,
    ) -> Option<PolicyFollower> {
        let source = Box::new(MemberPolicySource { leader, ident });
        let follower = PolicyFollower::new(source, self.users.clone()?, self.clock.clone());
        Some(follower.saving_to(self.engine.clone(), Arc::new(RuntimePool)))
    }

    /// Starts to take part in elections. Returns a trigger that ends the background work, and the
    /// signal that it has ended.
    pub(super) fn start_background(
        self,
        background: &mut BackgroundRuntime,
        agent: Arc<MemberAgent>,
        port: MemberPort,
        peer_route: watch::Sender<LeaderRoute>,
        users: Option<PolicyFollower>,
        outcome: MemberEnd,
    ) -> (ShutdownTrigger, Shutdown) {
        let (background_end, end) = shutdown();
        let (alive, ended) = shutdown();
        let task = MemberTask { agent, port, peer_route, etcd: self.etcd, outcome };
        let work = task.run(users, self.stop, end, alive);
        background.spawn(self.monitor.supervisor().task("the background work of the member", work));
        (background_end, ended)
    }
}

/// As in etcd, the stored peer URL stays: unless a flag changes one that no administrator has set.
fn keep_stored_address(
    engine: &dyn Engine,
    config: &SchedulerConfig,
    member: &mut MemberConfig,
) -> Result<(), SchedulerStartError> {
    let view = engine.snapshot();
    // Without a flag only the list has the address.
    let members = if config.etcd.keeps_peer_url {
        load_members(&*view)?
    } else {
        load_unless_damaged(&*view, load_members)?.unwrap_or_default()
    };
    let stored = load_ident(&*view)?.and_then(|ident| members.get(ident.store));
    if let Some(stored) = stored.filter(|it| it.peer_address != member.peer_address)
        && (config.etcd.keeps_peer_url || !stored.attributes.peer_urls.is_empty())
    {
        let address = &stored.peer_address;
        tracing::warn!(address, "keeping the stored peer URL: `etcdctl member update` changes it");
        member.peer_address = address.clone();
        member.client_address = address.clone();
    }
    Ok(())
}

fn open_engine(config: &SchedulerConfig) -> Result<Arc<TreeEngine>, SchedulerStartError> {
    let path = config.data_dir.join(ENGINE_FOLDER);
    create_engine_folder(&config.data_dir).map_err(io_error("create", path.display()))?;
    let options = tree::Options {
        cache_bytes: SCHEDULER_CACHE_BYTES,
        memtable_bytes: SCHEDULER_MEMTABLE_BYTES,
        threads: 1,
        quarantines_damage: true,
        scrub_interval: SCHEDULER_SCRUB_INTERVAL,
        ..tree::Options::default()
    };
    Ok(Arc::new(TreeEngine::open(path, options)?))
}

fn open_logs(config: &SchedulerConfig) -> Result<MemberLogs, SchedulerStartError> {
    let path = &config.data_dir;
    let wal_dir = config.etcd.wal_dir.as_deref();
    let disk = wal_dir
        .map_or(Ok(()), |wal_dir| check_no_stray_log(path, wal_dir))
        .and_then(|()| open_log_folder(path, wal_dir))
        .map_err(io_error("open the log of", path.display()))?;
    let scheduler = Log::open(disk, kiva_raftlog::Options { segment_size: MEMBER_SEGMENT_BYTES })?;
    let path = path.join(ETCD_FOLDER);
    let etcd = has_log(&path).then(|| config.etcd.open_log(&path)).transpose()?;
    Ok(MemberLogs { scheduler, etcd })
}
