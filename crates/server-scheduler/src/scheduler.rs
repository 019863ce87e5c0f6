//! One member of the scheduler, assembled: directory, engine, log, replica, services.
//!
//! Start-up order:
//!
//! 1. open engine and logs, load the member's id, and answer probes and other members
//! 2. without an id, join or bootstrap a cluster (`kiva_control::member`)
//! 3. open the replica of the scheduler's region, and take part in its Raft group
//! 4. serve requests while this member leads, otherwise forward them to the leader
//!    ([`crate::leader_proxy`])

mod addresses;
mod background;
mod debug_files;
mod gc;
mod grpc;
mod member_port;
mod metrics;
mod migration;
mod pd_probes;
mod start;
mod status_page;
mod users;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::select_all;
use kiva_base::{KeyRange, Region};
use kiva_control::limits::RESIGN_LINGER;
use kiva_control::member::{MemberAgent, MemberError};
use kiva_net::Listener;
use kiva_scheduler::regions::RegionHeartbeat;
use kiva_scheduler::settings::SettingsMismatch;
use kiva_scheduler::{Scheduler, SchedulerOpenError};
use kiva_server_etcd::{EtcdStartError, RunningEtcd};
use kiva_server_rpc::config::ServerConfigError;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::runtime::{
    BackgroundRuntime, PortService, RunningServer, ServerFailure, Shutdown, ShutdownTrigger,
    shutdown,
};
use kiva_server_rpc::start_error::io_error;
use kiva_server_transport::replica_error::ReplicaStartError;
use kiva_server_transport::replicas::RunningReplicas;
use tokio::time::sleep;

use crate::config::SchedulerConfig;
use background::MemberEnd;
use member_port::MemberPort;
use start::MemberStart;

/// Interval between checks whether every region has a leader. An election takes about a hundred of
/// them.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Checks between two warnings about regions without a leader: ten seconds.
const POLLS_PER_WARNING: u32 = 1_000;

/// Errors that prevent a member of the scheduler from starting or from a clean stop.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerStartError {
    /// Invalid settings.
    #[error(transparent)]
    Config(#[from] ServerConfigError),
    /// Failure of the replicas, or of their files, threads and sockets.
    #[error(transparent)]
    Replicas(ReplicaStartError),
    /// Unreadable records of the scheduler.
    #[error(transparent)]
    Records(#[from] SchedulerOpenError),
    /// A setting differs from the one that the cluster was created with.
    #[error(transparent)]
    Settings(#[from] SettingsMismatch),
    /// Failure of etcd's group.
    #[error(transparent)]
    Etcd(#[from] EtcdStartError),
    /// The directory belongs to a store, whose id a member may have as well.
    #[error(
        "{path} belongs to a store: give the scheduler its own --data-dir",
        path = path.display()
    )]
    StoreDirectory {
        /// Data directory.
        path: PathBuf,
    },
    /// Failure of the running member.
    #[error(transparent)]
    Failed(#[from] ServerFailure),
    /// The directory is that of a removed member, an older copy, or a second cluster.
    #[error(transparent)]
    WrongDirectory(MemberError),
    /// The existing members refuse this one.
    #[error("cannot join the scheduler: {reason}")]
    JoinRefused {
        /// Reason of the refusal.
        reason: String,
    },
}

kiva_server_transport::from_replica_errors!(SchedulerStartError);

impl From<MemberError> for SchedulerStartError {
    fn from(error: MemberError) -> Self {
        match error {
            MemberError::Engine(error) => error.into(),
            MemberError::Meta(error) => error.into(),
            MemberError::Records(error) => error.into(),
            MemberError::Settings(error) => error.into(),
            MemberError::Refused(reason) => Self::JoinRefused { reason },
            MemberError::Removed | MemberError::OlderCopy(_) | MemberError::SecondCluster(_) => {
                Self::WrongDirectory(error)
            }
        }
    }
}

/// Handle of a running scheduler member.
#[must_use = "a scheduler runs until it is joined"]
pub struct RunningScheduler {
    serving: RunningServer,
    peers: RunningServer,
    peers_end: ShutdownTrigger,
    port: MemberPort,
    agent: Weak<MemberAgent>,
    /// Services for etcd's API, which would form a cycle with them if it owned them.
    _services: Arc<PortService>,
    background: BackgroundRuntime,
    /// Ends the background work of the member.
    background_end: ShutdownTrigger,
    failures: [Shutdown; 3],
    outcome: MemberEnd,
    etcd: RunningEtcd,
    replicas: RunningReplicas,
}

/// Starts a member on addresses that are already bound, one for clients and one for other members.
/// Returns once it belongs to a cluster. The member stops when `stop` is requested; then call
/// [`RunningScheduler::join`].
pub fn run(
    config: &SchedulerConfig,
    listener: impl Into<Listener>,
    peer_listener: impl Into<Listener>,
    stop: Shutdown,
) -> Result<RunningScheduler, SchedulerStartError> {
    let listener = listener.into();
    let peer_listener = peer_listener.into();
    let address = local_addr(&listener)?;
    let peer_address = local_addr(&peer_listener)?;
    let (peers_end, peers_signal) = shutdown();
    let signals = [stop.clone(), peers_signal.supervised_by(stop.supervisor().clone())];
    let (start, logs) =
        MemberStart::new(config, peer_listener.dialer(), address, peer_address, signals)?;
    let meeting = start.serve_members(peer_listener)?;
    let (serving, route, proxy) = start.serve_clients(listener)?;
    let mut background = BackgroundRuntime::start("leadership")
        .map_err(io_error("start", "the leadership thread"))?;
    start.check_addresses(&background, address, peer_address);
    start.monitor.set_starting("the member waits for the others, to join or create the cluster");
    let bootstrapped = start.bootstrap(&background)?;
    start.monitor.set_starting("the member opens its data");
    let ident = bootstrapped.ident;
    let services = Arc::new(proxy.clone().into_port_service());
    let (replicas, agent, etcd) = start.start_replicas(bootstrapped, logs, &services)?;
    let port = start.member_port(ident, route, &replicas);
    let users = start.policy_follower(ident, proxy.clone());
    let (peers, peer_route) = start.join_group(meeting, &replicas, proxy);
    let agent = Arc::new(agent);
    let outcome = MemberEnd::default();
    let (background_end, ended) = start.start_background(
        &mut background,
        agent.clone(),
        port.clone(),
        peer_route,
        users,
        outcome.clone(),
    );
    let failures = [replicas.failure.clone(), ended, etcd.failure.clone()];
    etcd.handle.monitor.set_started();
    Ok(RunningScheduler {
        serving,
        peers,
        peers_end,
        port,
        agent: Arc::downgrade(&agent),
        _services: services,
        background,
        background_end,
        failures,
        outcome,
        etcd,
        replicas,
    })
}

impl RunningScheduler {
    /// Address for clients.
    pub fn address(&self) -> SocketAddr {
        self.serving.address()
    }

    /// Address for other members.
    pub fn peer_address(&self) -> SocketAddr {
        self.peers.address()
    }

    /// Handle to etcd's API on this member.
    pub fn etcd(&self) -> &kiva_server_etcd::EtcdHandle {
        &self.etcd.handle
    }

    /// Probes and metrics of the member.
    pub fn monitor(&self) -> &Monitor {
        &self.etcd.handle.monitor
    }

    /// Scheduler in this process; `None` while another member leads.
    pub fn scheduler(&self) -> Option<Scheduler> {
        self.port.scheduler().borrow().clone()
    }

    /// Waits until the leader of every region has sent a heartbeat since this scheduler began to
    /// lead, so that clients are sent to stores that serve them. Returns at once on a member that
    /// does not lead.
    pub fn wait_for_leaders(&self) -> impl Future<Output = ()> + Send + use<> {
        let leads = self.port.scheduler();
        async move {
            let mut attempts = 0_u32;
            loop {
                let Some(scheduler) = leads.borrow().clone() else { return };
                let regions = scheduler.regions(&KeyRange::ALL, usize::MAX).unwrap_or_default();
                let is_led =
                    |report: &RegionHeartbeat| report.is_reported() && report.leader.is_some();
                let waiting = regions.iter().filter(|report| !is_led(report)).count();
                if waiting == 0 {
                    return;
                }
                attempts += 1;
                if attempts.is_multiple_of(POLLS_PER_WARNING) {
                    tracing::warn!(waiting, "waiting for regions without a leader");
                }
                sleep(LEADER_POLL_INTERVAL).await;
            }
        }
    }

    /// Returns the regions as last reported or saved. Empty on a member that does not lead.
    pub fn regions(&self) -> Vec<Region> {
        let reports = self.scheduler().and_then(|it| it.regions(&KeyRange::ALL, usize::MAX).ok());
        reports.iter().flatten().map(|report| Region::clone(&report.region)).collect()
    }

    /// Ready when the disk has failed, a task has panicked, or the member was removed: it has to be
    /// stopped.
    pub fn failed(&self) -> impl Future<Output = ()> + Send + use<> {
        let failures = self
            .failures
            .clone()
            .map(|mut failure| async move { failure.requested().await }.boxed());
        let panicked = self.monitor().supervisor().failed().boxed();
        select_all(failures.into_iter().chain([panicked])).map(|_| ())
    }

    /// Returns why the member has ended, unless by a failure of its machine. `Ok` is its removal.
    pub fn outcome(&self) -> Option<&Result<(), MemberError>> {
        self.outcome.get()
    }

    /// Hands the leadership over before a shutdown, while clients can still ask for the successor.
    pub fn resign(&self) -> impl Future<Output = ()> + Send + use<> {
        let has_successor = self.scheduler().is_some_and(|it| it.members().len() > 1);
        let agent = self.agent.upgrade().filter(|_| has_successor);
        async move {
            if let Some(agent) = agent {
                agent.resign().await;
                sleep(RESIGN_LINGER).await;
            }
        }
    }

    /// Waits until the member has stopped after a requested shutdown: requests answered, region
    /// heartbeats saved, memtables flushed. Returns the failure of the member, if it had one.
    pub fn join(self) -> Result<(), SchedulerStartError> {
        let supervisor = self.monitor().supervisor().clone();
        self.serving.join();
        let last = self.port.scheduler().borrow().clone();
        // The state that a panic has left behind is not saved.
        if let Some(scheduler) = last.filter(|_| supervisor.check().is_ok()) {
            // A failure is ignored: another member may have taken over.
            let _ = self.background.block_on(async move { scheduler.maintain().await });
        }
        self.background_end.request();
        self.background.join();
        let stopped = self.etcd.join().map_err(Into::into);
        self.peers_end.request();
        self.peers.join();
        self.replicas.stop(&supervisor);
        stopped.and(supervisor.check().map_err(Into::into))
    }
}

fn local_addr(listener: &Listener) -> Result<SocketAddr, SchedulerStartError> {
    Ok(listener.address().map_err(io_error("read the address of", "a socket"))?)
}
