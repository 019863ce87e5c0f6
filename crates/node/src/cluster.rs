//! Cluster without sockets, with a client.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::pin;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, select};
use kiva_client::{Client, ConnectError, Options};
use kiva_net::{Dialer, Listener, LocalNetwork};
use kiva_server_rpc::runtime::{BackgroundRuntime, random_seed};

use crate::options::ClusterOptions;
use crate::servers::{ClusterListeners, ClusterOpenError, ServerCounts, Servers};

/// Cluster within this process, in one data directory.
///
/// Dropping it closes it: it blocks until the servers have stopped. Its clients get errors from
/// then on.
///
/// A failed disk or a panic in one of its threads stops the cluster, but not the process. Its
/// clients get errors, [`Cluster::failed`] resolves, and [`Cluster::close`] returns the failure.
pub struct Cluster {
    /// NB: Declared before the servers, which it needs while it is dropped.
    clients: ClusterClients,
    servers: Servers,
    dialer: Dialer,
}

/// Client side of a cluster. Dropping it waits until the cluster's client has cleaned up its locks,
/// which would otherwise delay the first accesses after the next opening.
struct ClusterClients {
    client: Client,
    /// Runs the tasks and connections of all clients.
    runtime: BackgroundRuntime,
    /// Resolves when the servers have failed, and no cleanup can succeed.
    failed: Shared<BoxFuture<'static, ()>>,
}

impl Drop for ClusterClients {
    fn drop(&mut self) {
        let client = self.client.clone();
        let failed = self.failed.clone();
        self.runtime.block_on(async move {
            select(pin!(client.close()), failed).await;
        });
    }
}

/// Kinds of servers, each with a range of addresses.
#[derive(Clone, Copy)]
enum ServerKind {
    Scheduler = 1,
    SchedulerPeer = 2,
    Store = 3,
}

impl Cluster {
    /// Opens the cluster in the directory at `path`; creates one if there is none. Blocks until all
    /// keys can be read and written.
    ///
    /// The cluster has its own threads, and works from synchronous code as well as from any async
    /// runtime. A directory that is already open, in this or another process, is refused.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, ClusterOpenError> {
        Self::open_with(path, &ClusterOptions::default())
    }

    /// Opens a cluster with options.
    pub fn open_with(
        path: impl AsRef<Path>,
        options: &ClusterOptions,
    ) -> Result<Self, ClusterOpenError> {
        let path = path.as_ref();
        let network = LocalNetwork::default();
        let listeners = listeners(path, options, &network)?;
        let mut options = options.clone();
        if options.config.store.grpc_threads == 0 {
            // The stores serve few connections: those of each other and of the scheduler.
            options.config.store.grpc_threads = 1;
        }
        let servers = Servers::start(path, &options, listeners)?;
        servers.check_majorities()?;
        let mut runtime = BackgroundRuntime::start("client").map_err(ClusterOpenError::Thread)?;
        runtime.spawn(servers.stop_on_failure());
        // After a failure there may never be a leader.
        runtime.block_on(select(servers.ready(), servers.failed()));
        let dialer = Dialer::Local(network);
        let client = connect(&runtime, &servers, &dialer, Options::default())?;
        let clients = ClusterClients { client, runtime, failed: servers.failed().shared() };
        Ok(Self { clients, servers, dialer })
    }

    /// Returns the client of the cluster, which is the same as over the network.
    pub fn client(&self) -> Client {
        self.clients.client.clone()
    }

    /// Returns a client with other options. Their API version is replaced by that of the cluster.
    /// Await its [`Client::close`] before the cluster is closed.
    pub fn connect(&self, options: Options) -> Result<Client, ConnectError> {
        connect(&self.clients.runtime, &self.servers, &self.dialer, options)
    }

    /// Resolves when the cluster has failed. It serves nothing from then on: close it to learn the
    /// cause, and open it again.
    pub fn failed(&self) -> impl Future<Output = ()> + Send + use<> {
        self.servers.failed()
    }

    /// Closes the cluster, and blocks until [its client](Self::client) is closed, requests are
    /// answered and data is flushed. Returns the failure of the cluster, if it had one.
    pub fn close(self) -> Result<(), ClusterOpenError> {
        let Self { clients, servers, .. } = self;
        drop(clients);
        servers.close()
    }
}

fn connect(
    runtime: &BackgroundRuntime,
    servers: &Servers,
    dialer: &Dialer,
    options: Options,
) -> Result<Client, ConnectError> {
    let seed = if options.seed == 0 { random_seed() } else { options.seed };
    let options = Options { api_version: servers.api_version(), seed, ..options };
    let addresses: Vec<_> = servers.addresses().iter().map(SocketAddr::to_string).collect();
    runtime.block_on(Client::connect_over(dialer.clone(), addresses, options))
}

/// Listeners for the servers of the directory, or of the options.
fn listeners(
    path: &Path,
    options: &ClusterOptions,
    network: &LocalNetwork,
) -> Result<ClusterListeners, ClusterOpenError> {
    let ServerCounts { schedulers, stores: found } = ServerCounts::of(path)?;
    let requested = options.stores.unwrap_or(found).max(1);
    if requested < found {
        return Err(ClusterOpenError::MissingStores { path: path.to_owned(), found, requested });
    }
    let listen = |kind, count: u16| {
        let listen = |position| network.listen(address(kind, position)).map(Listener::from);
        (0..count).map(listen).collect::<Result<Vec<_>, _>>().map_err(ClusterOpenError::Listener)
    };
    Ok(ClusterListeners {
        schedulers: listen(ServerKind::Scheduler, schedulers.max(1))?,
        members: listen(ServerKind::SchedulerPeer, schedulers.max(1))?,
        stores: listen(ServerKind::Store, requested)?,
        statuses: Vec::new(),
    })
}

/// Address of a server, the same whenever the directory is opened: the scheduler takes a store at
/// the address of another one for its successor.
fn address(kind: ServerKind, position: u16) -> SocketAddr {
    let [high, low] = position.to_be_bytes();
    // Port 0 exists for no socket, so nothing outside of this process can be meant.
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, kind as u8, high, low)), 0)
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_panic_stops_the_cluster_and_is_reported_and_loses_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::open(directory.path()).unwrap();
        let client = cluster.client();
        cluster.clients.runtime.block_on(async move { client.raw().put("k", "v").await }).unwrap();
        let options = Options { timeout: Duration::from_millis(500), ..Options::default() };
        let impatient = cluster.connect(options).unwrap();

        let supervisor = cluster.servers.stores().next().unwrap().monitor().supervisor();
        let task = supervisor.thread("a task", || panic!("a bug"));
        catch_unwind(AssertUnwindSafe(task)).unwrap_err();
        cluster.clients.runtime.block_on(cluster.failed());
        cluster
            .clients
            .runtime
            .block_on(async move { while impatient.raw().get("k").await.is_ok() {} });
        let failure = cluster.close().unwrap_err().to_string();
        assert!(failure.starts_with("a task has failed"), "{failure}");

        let cluster = Cluster::open(directory.path()).unwrap();
        let client = cluster.client();
        let value = cluster.clients.runtime.block_on(async move { client.raw().get("k").await });
        assert_eq!(value.unwrap(), Some("v".into()));
    }
}
