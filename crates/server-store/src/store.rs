//! One store, assembled: directory, engine, executor, services, heartbeats to the scheduler.
//!
//! The status server answers probes from the first moment to the last. Start-up order:
//!
//! 1. connect to a scheduler; learn the cluster's id and API version
//! 2. open the engine, whose compaction filter depends on the API version
//! 3. load the store's id, or allocate one; bootstrap the first region in an empty cluster
//! 4. open the log and start the replicas
//! 5. serve, then send heartbeats

mod config_json;
mod health;
mod metrics;
mod runtime;
mod start;
mod status;

use std::net::SocketAddr;
use std::sync::Arc;

use kiva_base::{Region, RegionId, StoreId};
use kiva_control::agent::StoreLifecycle;
use kiva_control::registration::DirectoryError;
use kiva_kv::ApiVersion;
use kiva_net::Listener;
use kiva_server_rpc::config::ServerConfigError;
use kiva_server_rpc::monitor::Monitor;
use kiva_server_rpc::runtime::{BackgroundRuntime, RunningServer, ServerFailure, Shutdown};
use kiva_server_rpc::start_error::io_error;
use kiva_server_transport::replica_error::ReplicaStartError;
use kiva_server_transport::replicas::RunningReplicas;

use crate::config::StoreConfig;
use crate::scheduler_client::SchedulerClientError;
use start::StoreStart;
use status::StatusServer;

/// Errors that prevent a store from starting or from a clean stop.
#[derive(Debug, thiserror::Error)]
pub enum StoreStartError {
    /// Invalid settings.
    #[error(transparent)]
    Config(#[from] ServerConfigError),
    /// Failure of the replicas, or of their files, threads and sockets.
    #[error(transparent)]
    Replicas(ReplicaStartError),
    /// No scheduler answers, or it refuses the store.
    #[error(transparent)]
    Scheduler(#[from] SchedulerClientError),
    /// Failure of the running store.
    #[error(transparent)]
    Failed(#[from] ServerFailure),
    /// The directory is not for this store.
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

kiva_server_transport::from_replica_errors!(StoreStartError);

impl StoreStartError {
    /// Returns true if a file of the engine is damaged or missing.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Replicas(ReplicaStartError::Engine(error)) if error.is_damage())
    }
}

/// Handle of a running store.
#[must_use = "a store runs until it is joined"]
pub struct RunningStore {
    id: StoreId,
    api: ApiVersion,
    serving: RunningServer,
    status: Option<StatusServer>,
    monitor: Monitor,
    background: BackgroundRuntime,
    replicas: RunningReplicas,
    lifecycle: Arc<StoreLifecycle>,
}

/// Starts a store on addresses that are already bound. Returns once it serves and the scheduler has
/// registered it. Without `status_listener` it has no status server. The store stops when
/// `shutdown` is requested; then call [`RunningStore::join`].
pub fn run(
    config: &StoreConfig,
    listener: impl Into<Listener>,
    status_listener: Option<Listener>,
    shutdown: Shutdown,
) -> Result<RunningStore, StoreStartError> {
    let listener = listener.into();
    let start = StoreStart::new(config, listener.dialer(), shutdown)?;
    let address = local_addr(&listener)?;
    let monitor = start.monitor.clone();
    let status = status_listener
        .map(|it| StatusServer::start(it, &monitor, start.users.clone()))
        .transpose()?;
    let status_address = status.as_ref().map(StatusServer::address);
    let mut background =
        BackgroundRuntime::start("heartbeat").map_err(io_error("start", "the heartbeat thread"))?;
    monitor.set_starting("the store waits for a scheduler");
    let cluster = start.find_cluster(&background)?;
    monitor.set_starting("the store opens its data");
    let directory = start.open_directory(&cluster)?;
    let store = start.register(&background, cluster, &directory, address, status_address)?;
    let replicas = start.start_replicas(&background, directory, &store)?;
    let ident = store.ident;
    start.load_users(&background, &store);
    let serving = start.serve_clients(listener, ident, &replicas)?;
    monitor.add_port("client", &serving);
    start.check_address(&background, address);
    if let Some(status) = &status {
        status.add_routes(start.status_routes(ident, &replicas));
    }
    start.start_monitoring(&background, &store, &replicas);
    let lifecycle = replicas.agent.lifecycle.clone();
    let replicas = start.start_background(&mut background, store, replicas);
    monitor.set_started();
    let id = ident.store;
    let api = ident.api;
    Ok(RunningStore { id, api, serving, status, monitor, background, replicas, lifecycle })
}

impl RunningStore {
    /// Id of the store.
    pub fn id(&self) -> StoreId {
        self.id
    }

    /// Address for clients.
    pub fn address(&self) -> SocketAddr {
        self.serving.address()
    }

    /// Address of the status server, if there is one.
    pub fn status_address(&self) -> Option<SocketAddr> {
        self.status.as_ref().map(StatusServer::address)
    }

    /// Probes and metrics of the store.
    pub fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Returns a region as the replica on this store has applied it.
    pub fn region(&self, id: RegionId) -> Option<Arc<Region>> {
        Some(self.replicas.router.read_delegate(id)?.info().region.clone())
    }

    /// API version of the cluster.
    pub fn api_version(&self) -> ApiVersion {
        self.api
    }

    /// Ready when the disk has failed or a task has panicked: the store has to be stopped.
    pub fn failed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut failure = self.replicas.failure.clone();
        let panicked = self.monitor.supervisor().failed();
        async move {
            tokio::select! {
                () = failure.requested() => {}
                () = panicked => {}
            }
        }
    }

    /// Hands the leaders over to other stores. Before a shutdown, that spares clients an election.
    pub fn resign(&self) -> impl Future<Output = ()> + Send + use<> {
        let lifecycle = self.lifecycle.clone();
        let router = self.replicas.router.clone();
        let machine = self.monitor.machine.clone();
        async move { lifecycle.resign(&router, &machine).await }
    }

    /// Waits until the store has stopped after a requested shutdown: requests answered, proposals
    /// durable, memtables flushed. Returns the failure of the store, if it had one.
    pub fn join(self) -> Result<(), StoreStartError> {
        self.serving.join();
        self.background.join();
        self.replicas.stop(self.monitor.supervisor());
        if let Some(status) = self.status {
            status.join();
        }
        Ok(self.monitor.supervisor().check()?)
    }
}

fn local_addr(listener: &Listener) -> Result<SocketAddr, StoreStartError> {
    Ok(listener.address().map_err(io_error("read the address of", "a socket"))?)
}
