//! Assembly of a store: replicas, executor and agent, connected to each other.
//!
//! The server, the simulator and the tests all [`open`] their stores here. They differ in what they
//! pass in, and in how they drive the result: with threads, or step by step.
//!
//! ```text
//!   commands ──▶ executor ──▶ router ──▶ loops ──▶ log, engine
//!                 │    ▲──── region events ─┤
//!      timestamps,│                         │ reports
//!   range journal ▼                         ▼
//!              scheduler ◀──heartbeats──── agent
//! ```

use std::path::PathBuf;
use std::sync::Arc;

use kiva_base::{Clock, ClusterVersion, StoreId};
use kiva_engine::Engine;
use kiva_engine::tree::TreeEngine;
use kiva_kv::import::Importer;
use kiva_kv::limits::UPLOAD_BYTES_MAX;
use kiva_kv::{ApiVersion, BlockingPool, Executor, ExecutorPorts, GcCompactionFilter};
use kiva_raftlog::OpenedLog;
use kiva_raftlog::disk::Space;
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::meta::raise_cluster_version;
use kiva_raftstore::observer::RegionObserver;
use kiva_raftstore::open::{OpenStoreError, OpenedStore};
use kiva_raftstore::snapshot::SnapshotDir;
use kiva_scheduler::Store;
use kiva_scheduler::cluster_clock::ConfirmedClock;
use kiva_scheduler::machine_monitor::MachineMonitor;

use crate::agent::{AgentOptions, StoreAgent};
use crate::port::{LogVerdict, SchedulerCalls};
use crate::range_journal::SchedulerJournal;
use crate::report_queue::ReportQueue;
use crate::timestamps::SchedulerTimestamps;

/// Result of a store's [registration](crate::registration).
pub struct Registration {
    /// The store as the scheduler knows it.
    pub store: Store,
    /// API version of the cluster.
    pub api: ApiVersion,
    /// Peers that may have lost votes and acknowledged entries.
    pub lost_peers: LostPeers,
    /// Version of the cluster.
    pub cluster_version: ClusterVersion,
}

impl Registration {
    /// Describes a store without an address that has lost nothing, in a cluster of this version.
    pub fn new(id: StoreId, api: ApiVersion) -> Self {
        Self {
            store: Store::new(id, String::new()),
            api,
            lost_peers: LostPeers::NONE,
            cluster_version: ClusterVersion::CURRENT,
        }
    }

    /// Combines the scheduler's answers to a starting store.
    pub fn from_verdict(store: Store, api: ApiVersion, verdict: LogVerdict) -> Self {
        let cluster_version = verdict.cluster_version.unwrap_or(ClusterVersion::OLDEST);
        Self { store, api, lost_peers: verdict.lost_peers, cluster_version }
    }
}

/// Contents of a store's data directory.
pub struct StoreData {
    /// Data of all regions.
    pub engine: Arc<dyn Engine>,
    /// The same engine if it is an LSM tree, which ends its tables where regions end.
    pub tree: Option<Arc<TreeEngine>>,
    /// Compaction filter with which the engine was opened.
    pub gc_filter: Arc<GcCompactionFilter>,
    /// Raft log of all regions.
    pub log: OpenedLog,
    /// Directory of the log, for reports of a hung disk.
    pub log_path: PathBuf,
    /// Received snapshots.
    pub snapshots: SnapshotDir,
    /// Directory for the uploads of imports.
    pub upload_dir: PathBuf,
    /// Returns the capacity of the data directory.
    pub disk_space: Box<dyn Fn() -> Space + Send + Sync>,
}

/// Services that a store needs.
pub struct StorePorts {
    /// System clock, for ticks and leases.
    pub clock: Arc<dyn Clock>,
    /// Monitor of that clock and of the disks.
    pub machine: Arc<MachineMonitor>,
    /// Threads that may wait for the disk.
    pub pool: Arc<dyn BlockingPool>,
    /// Connection to the scheduler.
    pub scheduler: Arc<dyn SchedulerCalls>,
}

/// Settings of a store.
pub struct StoreOptions {
    /// Settings of the replicas. [`open`] sets those that depend on the format of keys.
    pub replicas: kiva_raftstore::options::Options,
    /// Number of store loops.
    pub loops: usize,
    /// Settings of the executor, except for the cluster version.
    pub executor: kiva_kv::Options,
    /// Settings of the agent.
    pub agent: AgentOptions,
}

impl StoreOptions {
    /// Returns the default settings, with one loop.
    pub fn new(seed: u64) -> Self {
        Self {
            replicas: kiva_raftstore::options::Options::new(seed),
            loops: 1,
            executor: kiva_kv::Options::new(seed),
            agent: AgentOptions::default(),
        }
    }
}

/// Parts of an opened store. Nothing runs yet.
pub struct ConnectedStore {
    /// Loops for the caller to drive. Their placement port is the agent's queue.
    pub replicas: OpenedStore,
    /// Executor of commands.
    pub executor: Executor,
    /// Uploads of imports.
    pub importer: Importer,
    /// Background work, for the caller to [run](StoreAgent::run).
    pub agent: StoreAgent,
}

/// Opens a registered store. Starts no thread or task, and does not call the scheduler.
pub fn open(
    registration: Registration,
    data: StoreData,
    ports: StorePorts,
    mut options: StoreOptions,
) -> Result<ConnectedStore, OpenStoreError> {
    let StorePorts { clock, machine, pool, scheduler } = ports;
    options.replicas.boundary = kiva_kv::split::boundary;
    options.replicas.expiry_filter = kiva_kv::digest_filter(registration.api);
    let executor_ports = ExecutorPorts {
        // TTLs follow the cluster time, so that a wrong system clock expires nothing.
        clock: machine.clock.clone(),
        pool: pool.clone(),
        timestamps: Arc::new(SchedulerTimestamps(scheduler.clone(), clock.clone())),
        range_journal: Arc::new(SchedulerJournal(scheduler.clone(), clock.clone())),
    };
    let (replicas, executor) =
        open_replicas(&registration, &data.engine, data.log, clock, executor_ports, &options)?;

    // The engine is opened before the replicas, so it learns of them only now.
    if let Some(tree) = data.tree {
        tree.set_region_ends(replicas.router.region_ends());
    }
    let confirmed_clock = Arc::new(ConfirmedClock(machine.clock.clone()));
    data.gc_filter.connect(replicas.router.gc_watermark(), confirmed_clock);
    machine.add_log(&data.log_path, replicas.log.clone());

    let importer = Importer::new(executor.clone(), data.upload_dir, UPLOAD_BYTES_MAX);
    let agent = StoreAgent {
        scheduler,
        store: registration.store,
        executor: executor.clone(),
        importer: importer.clone(),
        log: replicas.log.clone(),
        snapshots: data.snapshots,
        queue: ReportQueue::default(),
        machine,
        disk_space: data.disk_space,
        pool,
        lifecycle: Arc::default(),
        snapshot_rate: Default::default(),
        options: options.agent,
    };
    Ok(ConnectedStore { replicas, executor, importer, agent })
}

/// Opens the request path of a store: the first half of [`open`], and all that a test needs if it
/// takes the agent's place.
pub fn open_replicas(
    registration: &Registration,
    engine: &Arc<dyn Engine>,
    log: OpenedLog,
    clock: Arc<dyn Clock>,
    ports: ExecutorPorts,
    options: &StoreOptions,
) -> Result<(OpenedStore, Executor), OpenStoreError> {
    // The version is durable before anything is written that needs it.
    let cluster_version = raise_cluster_version(&**engine, registration.cluster_version)?;
    let mut replicas = kiva_raftstore::open::open(
        registration.store.id,
        &options.replicas,
        engine,
        log,
        clock,
        options.loops,
        &registration.lost_peers,
    )?;
    let executor_options = kiva_kv::Options { cluster_version, ..options.executor.clone() };
    let executor =
        Executor::new(registration.api, replicas.router.clone(), ports, executor_options);
    // Registered before any loop runs: the executor must not miss an election or a lock.
    let observer: Arc<dyn RegionObserver> = Arc::new(executor.concurrency_manager().clone());
    replicas.set_observer(&observer);
    Ok((replicas, executor))
}
