//! Replicas in operation: transport, received snapshots, and the threads of the loops.
//!
//! A store and a member of the scheduler differ in their regions and settings, not in how their
//! replicas run.

use std::future::ready;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kiva_base::Clock;
use kiva_engine::{Engine, Health};
use kiva_raftlog::Log;
use kiva_raftlog::disk::FileDisk;
use kiva_raftstore::limits::SNAPSHOT_BATCH_MAX;
use kiva_raftstore::open::OpenedStore;
use kiva_raftstore::placement::Placement;
use kiva_raftstore::router::Router;
use kiva_raftstore::runtime::{LoopParts, StoreThreads};
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_server_rpc::monitor::{Monitor, Probe};
use kiva_server_rpc::runtime::{Shutdown, Supervisor, shutdown};
use kiva_server_rpc::start_error::{StartIoError, io_error};

use crate::network::{AddressResolver, LocalStore, Network, TransportOptions};

/// Folder of the engine inside the data directory.
pub const ENGINE_FOLDER: &str = "data";
/// Folder of the log.
pub const LOG_FOLDER: &str = "log";
/// Folder of etcd's group in the directory of a scheduler member.
pub const ETCD_FOLDER: &str = "etcd";
/// Folder of snapshots that are being received or wait to be installed.
pub const SNAPSHOT_FOLDER: &str = "snapshots";

/// Running replicas of a store or a scheduler member.
pub struct RunningReplicas {
    /// Entry point for reads and proposals.
    pub router: Router,
    /// Raft log of all regions.
    pub log: Log,
    log_path: PathBuf,
    /// Received snapshots.
    pub snapshots: SnapshotDir,
    /// Requested when the engine or the disk has failed.
    pub failure: Shutdown,
    /// Threads of the loops.
    pub threads: StoreThreads,
    /// Links to other stores.
    pub network: Network,
}

/// Surroundings of the replicas of one process.
pub struct ReplicaPorts<P> {
    /// Cluster and store ids.
    pub local: LocalStore,
    /// Data of all regions.
    pub engine: Arc<dyn Engine>,
    /// Clock for ticks and leases.
    pub clock: Arc<dyn Clock>,
    /// Addresses of other stores.
    pub addresses: Arc<dyn AddressResolver>,
    /// Settings of the links to them.
    pub transport: TransportOptions,
    /// Placement port, cloned for each loop.
    pub placement: P,
}

/// Opens the received snapshots of the data directory at `path`.
pub fn open_snapshots(
    path: &Path,
    engine: &Arc<dyn Engine>,
    clock: &dyn Clock,
) -> Result<SnapshotDir, StartIoError> {
    let path = path.join(SNAPSHOT_FOLDER);
    let disk = FileDisk::open(&path).map_err(io_error("open", path.display()))?;
    let snapshots = SnapshotDir::open(Arc::new(disk), clock.now())
        .map_err(io_error("look through", path.display()))?;
    Ok(snapshots.with_staging(engine, SNAPSHOT_BATCH_MAX as u64))
}

impl RunningReplicas {
    /// Starts the replicas of the data directory at `path`.
    pub fn start<P: Placement + Clone + 'static>(
        opened: OpenedStore,
        path: &Path,
        ports: ReplicaPorts<P>,
    ) -> Result<Self, StartIoError> {
        let snapshots = open_snapshots(path, &ports.engine, &*ports.clock)?;
        Self::start_with_snapshots(opened, path, snapshots, ports)
    }

    /// Like [`Self::start`], for a caller that has opened the snapshots already.
    pub fn start_with_snapshots<P: Placement + Clone + 'static>(
        opened: OpenedStore,
        path: &Path,
        snapshots: SnapshotDir,
        ports: ReplicaPorts<P>,
    ) -> Result<Self, StartIoError> {
        let ReplicaPorts { local, engine, clock, addresses, transport, placement } = ports;
        let OpenedStore { router, inbox, loops, log } = opened;
        let log_path = path.join(LOG_FOLDER);
        let network =
            Network::start(local, addresses, inbox, snapshots.clone(), clock.clone(), transport)
                .map_err(io_error("start", "the transport thread"))?;
        let loops = loops.into_iter().map(|parts| LoopParts {
            store: parts.store,
            apply: parts.apply,
            mailbox: parts.mailbox,
            transport: Box::new(network.transport()),
            placement: Box::new(placement.clone()),
        });
        let (alive, failure) = shutdown();
        let threads = StoreThreads::start(loops.collect(), engine, log.clone(), clock, alive)
            .map_err(io_error("start", "the threads of the replicas"))?;
        Ok(Self { router, log, log_path, snapshots, failure, threads, network })
    }

    /// Makes readiness depend on the disk of the log. A failure of it stops the server by itself.
    pub fn watch_disk(&self, monitor: &Monitor) {
        monitor.machine.add_log(&self.log_path, self.log.clone());
    }

    /// Watches both the disk and the engine.
    pub fn watch_storage(&self, monitor: &Monitor) {
        self.watch_disk(monitor);
        self.watch_engine(monitor);
    }

    /// Makes liveness depend on the engine.
    pub fn watch_engine(&self, monitor: &Monitor) {
        let engine = self.router.engine().clone();
        monitor.add_check(Probe::Liveness, "storage", move || {
            ready(match engine.health() {
                Health::Poisoned => Err("the engine has failed".into()),
                Health::Good | Health::Slowdown => Ok(()),
            })
        });
    }

    /// Stops the loops once their proposals are durable, and flushes the engine. Reports an
    /// earlier failure of the threads to `supervisor`.
    pub fn stop(self, supervisor: &Supervisor) {
        if self.failure.is_requested() {
            supervisor.fail("the storage");
        }
        drop(self.threads);
        drop(self.network);
    }
}
