//! Scheduler members and stores of one process.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all, select_all};
use kiva_base::PeerRole;
use kiva_client::ApiVersion;
use kiva_net::Listener;
use kiva_server::config::{SchedulerConfig, StoreConfig};
use kiva_server_rpc::runtime::{Shutdown, ShutdownTrigger, shutdown};
use kiva_server_scheduler::scheduler::{self, RunningScheduler, SchedulerStartError};
use kiva_server_store::store::{self, RunningStore, StoreStartError};

use crate::options::{ClusterOptions, OwnedSetting};
use crate::runtime::run_all;
use crate::zones::ZoneLayout;

/// Errors that prevent a cluster from opening or from a clean stop.
#[derive(Debug, thiserror::Error)]
pub enum ClusterOpenError {
    /// A setting that would be ignored.
    #[error(transparent)]
    Setting(#[from] OwnedSetting),
    /// Unusable data directory.
    #[error("cannot open {path}: {source}", path = path.display())]
    Directory {
        /// Data directory.
        path: PathBuf,
        /// Error of the operating system.
        source: io::Error,
    },
    /// Unusable socket.
    #[error("cannot read the address of a socket: {0}")]
    Listener(#[source] io::Error),
    /// Failure to start the client's thread.
    #[error("cannot start the client's thread: {0}")]
    Thread(#[source] io::Error),
    /// Fewer stores than the data directory has. Their replicas would be missing.
    #[error(
        "{path} has {found} stores, and only {requested} of them would be opened: open all, or \
         leave the number out", path = path.display()
    )]
    MissingStores {
        /// Data directory.
        path: PathBuf,
        /// Stores in the directory.
        found: u16,
        /// Stores in the options.
        requested: u16,
    },
    /// Failure of a scheduler member.
    #[error(transparent)]
    Scheduler(#[from] SchedulerStartError),
    /// Failure of a store.
    #[error(transparent)]
    Store(#[from] StoreStartError),
    /// Failure of the client.
    #[error(transparent)]
    Client(#[from] kiva_client::ConnectError),
}

/// Bound addresses of all servers. Their numbers are those of the servers.
#[derive(Debug, Default)]
pub struct ClusterListeners {
    /// For clients and stores, one per scheduler member.
    pub schedulers: Vec<Listener>,
    /// For the other members, one per scheduler member.
    pub members: Vec<Listener>,
    /// For clients and other stores, one per store.
    pub stores: Vec<Listener>,
    /// For the status pages of the stores. Optional: those of the last stores may be missing.
    pub statuses: Vec<Listener>,
}

impl ClusterListeners {
    /// Binds free ports on the loopback interface.
    pub fn loopback(schedulers: usize, stores: usize) -> io::Result<Self> {
        let bind = |count| -> io::Result<_> {
            (0..count).map(|_| TcpListener::bind("127.0.0.1:0").map(Listener::from)).collect()
        };
        Ok(Self {
            schedulers: bind(schedulers)?,
            members: bind(schedulers)?,
            stores: bind(stores)?,
            statuses: bind(stores)?,
        })
    }
}

/// Running scheduler members and stores. Dropping them waits until they have stopped.
pub struct Servers {
    /// Running stores by position.
    stores: BTreeMap<usize, (Arc<ShutdownTrigger>, RunningStore)>,
    /// Settings of all stores, with the directory of the cluster.
    store_template: StoreConfig,
    zones: Option<ZoneLayout>,
    schedulers: Vec<RunningScheduler>,
    schedulers_trigger: Arc<ShutdownTrigger>,
}

impl Servers {
    /// Starts the servers of the data directory at `path`, which is created if missing. Blocks
    /// until the scheduler has registered all stores. Their regions may still elect leaders, see
    /// [`Servers::ready`].
    ///
    /// A directory that is open, in this or another process, is refused. So are fewer servers than
    /// it has, unless they are a majority of the scheduler and of every region.
    pub fn start(
        path: &Path,
        options: &ClusterOptions,
        listeners: ClusterListeners,
    ) -> Result<Self, ClusterOpenError> {
        Self::start_in_zones(path, options, listeners, None)
    }

    /// Starts the servers like [`Servers::start`], in zones if there is a layout.
    pub fn start_in_zones(
        path: &Path,
        options: &ClusterOptions,
        listeners: ClusterListeners,
        zones: Option<ZoneLayout>,
    ) -> Result<Self, ClusterOpenError> {
        options.validate()?;
        let ClusterListeners { schedulers, members, stores, statuses } = listeners;
        let found = ServerCounts::of(path)?;
        if schedulers.len() <= usize::from(found.schedulers / 2) {
            let reason = format!(
                "it has {} scheduler members, and {} would be no majority: open all, or leave the \
                 number out",
                found.schedulers,
                schedulers.len()
            );
            return Err(incomplete(path, reason));
        }
        let requested = u16::try_from(stores.len()).unwrap_or(u16::MAX);
        let (schedulers_trigger, stop_schedulers) = shutdown();
        let schedulers_trigger = Arc::new(schedulers_trigger);

        let template = options.scheduler();
        let schedulers =
            start_schedulers(&template, zones, path, schedulers, members, &stop_schedulers)?;
        let addresses = schedulers.iter().map(|member| member.address().to_string()).collect();
        let store_template = StoreConfig {
            data_dir: path.to_owned(),
            schedulers: addresses,
            ..options.config.store.for_one_of(stores.len() as u64)
        };
        store_template.warn_of_memory(stores.len() as u64);
        // Dropped after an error, which stops the servers that have started.
        let mut servers =
            Self { stores: BTreeMap::new(), store_template, zones, schedulers, schedulers_trigger };
        let mut statuses = statuses.into_iter();
        for (position, listener) in stores.into_iter().enumerate() {
            servers.start_store(position, listener, statuses.next())?;
        }
        if requested < found.stores && servers.check_majorities().is_err() {
            let path = path.to_owned();
            return Err(ClusterOpenError::MissingStores { path, found: found.stores, requested });
        }
        Ok(servers)
    }

    /// Fails if a region has no majority on the running stores, so that [`ready`](Self::ready)
    /// would never resolve.
    pub fn check_majorities(&self) -> Result<(), ClusterOpenError> {
        let running = Vec::from_iter(self.stores().map(RunningStore::id));
        let mut missing = BTreeSet::new();
        for saved in self.schedulers.iter().flat_map(RunningScheduler::regions) {
            // The scheduler saves regions in the background, so a replica may know of later peers.
            let applied = self.stores().filter_map(|store| store.region(saved.id));
            let latest = applied.max_by_key(|region| region.epoch.conf_ver);
            let later = latest.as_deref().filter(|it| it.epoch.conf_ver > saved.epoch.conf_ver);
            let peers = later.unwrap_or(&saved).peers.iter();
            let voters = peers.filter(|peer| peer.role == PeerRole::Voter).map(|peer| peer.store);
            let (up, down): (Vec<_>, Vec<_>) = voters.partition(|store| running.contains(store));
            if up.len() <= down.len() {
                missing.extend(down);
            }
        }
        let missing = Vec::from_iter(missing.iter().map(ToString::to_string));
        if missing.is_empty() {
            return Ok(());
        }
        let reason = format!(
            "regions have no majority without the stores with the ids {}: put their folders back",
            missing.join(", ")
        );
        Err(incomplete(&self.store_template.data_dir, reason))
    }

    /// Starts the store at this position, a new or a stopped one.
    pub fn start_store(
        &mut self,
        position: usize,
        listener: Listener,
        status: Option<Listener>,
    ) -> Result<&RunningStore, ClusterOpenError> {
        let mut config = StoreConfig {
            data_dir: self.store_template.data_dir.join(format!("store-{position}")),
            addr: address(&listener)?,
            ..self.store_template.clone()
        };
        if let Some(zones) = self.zones {
            zones.place_store(position, &mut config);
        }
        let (trigger, stop) = shutdown();
        let store = store::run(&config, listener, status, stop)?;
        Ok(&self.stores.entry(position).or_insert((Arc::new(trigger), store)).1)
    }

    /// Stops the store at this position, if it runs.
    pub fn stop_store(&mut self, position: usize) -> Result<(), ClusterOpenError> {
        let Some((trigger, store)) = self.stores.remove(&position) else { return Ok(()) };
        trigger.request();
        Ok(store.join()?)
    }

    /// Returns the running stores, by position.
    pub fn stores(&self) -> impl Iterator<Item = &RunningStore> {
        self.stores.values().map(|(_, store)| store)
    }

    /// Returns the client addresses of the scheduler members.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.schedulers.iter().map(RunningScheduler::address).collect()
    }

    /// Returns the API version of the cluster, which its stores know.
    pub fn api_version(&self) -> ApiVersion {
        self.stores().next().map_or(ApiVersion::V1, RunningStore::api_version)
    }

    /// Resolves when every region has a leader. After a restart they have to be elected first.
    pub fn ready(&self) -> BoxFuture<'static, ()> {
        let led = self.schedulers.iter().map(RunningScheduler::wait_for_leaders);
        join_all(led).map(drop).boxed()
    }

    /// Resolves after a fatal error of any server, such as a failed disk or a panic.
    pub fn failed(&self) -> BoxFuture<'static, ()> {
        let stores = self.stores().map(|store| store.failed().boxed());
        let schedulers = self.schedulers.iter().map(|scheduler| scheduler.failed().boxed());
        select_all(stores.chain(schedulers)).map(|_| ()).boxed()
    }

    /// Returns a task that shuts all servers down when one of them fails.
    pub(crate) fn stop_on_failure(&self) -> BoxFuture<'static, ()> {
        let stores = self.stores.values().map(|(trigger, _)| trigger);
        let triggers = Vec::from_iter(stores.chain([&self.schedulers_trigger]).cloned());
        self.failed()
            .map(move |()| {
                for trigger in &triggers {
                    trigger.request();
                }
            })
            .boxed()
    }

    /// Stops all servers, and blocks until requests are answered and data is flushed.
    pub fn close(mut self) -> Result<(), ClusterOpenError> {
        self.stop()
    }

    /// Stops the stores before the schedulers, which receive their last heartbeats.
    fn stop(&mut self) -> Result<(), ClusterOpenError> {
        for (trigger, _) in self.stores.values() {
            trigger.request();
        }
        let mut outcome = Ok(());
        for (_, store) in std::mem::take(&mut self.stores).into_values() {
            outcome = outcome.and(store.join().map_err(ClusterOpenError::from));
        }
        self.schedulers_trigger.request();
        for scheduler in self.schedulers.drain(..) {
            outcome = outcome.and(scheduler.join().map_err(ClusterOpenError::from));
        }
        outcome
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // An error has been logged, and acknowledged writes are in the log.
        let _ = self.stop();
    }
}

/// Name of a scheduler member, and of its folder.
fn scheduler_name(position: usize) -> String {
    format!("scheduler-{position}")
}

fn address(listener: &Listener) -> Result<String, ClusterOpenError> {
    Ok(listener.address().map_err(ClusterOpenError::Listener)?.to_string())
}

/// Numbers of servers in a data directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServerCounts {
    /// Scheduler members.
    pub schedulers: u16,
    /// Stores.
    pub stores: u16,
}

impl ServerCounts {
    /// Counts the servers by their folders. A missing directory has none.
    pub fn of(path: &Path) -> Result<Self, ClusterOpenError> {
        let failed = |source| ClusterOpenError::Directory { path: path.to_owned(), source };
        let mut counts = Self::default();
        let entries = match path.read_dir() {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(counts),
            Err(error) => return Err(failed(error)),
        };
        for entry in entries {
            let name = entry.map_err(failed)?.file_name();
            let count = |kind: &str| {
                let position = name.to_str()?.strip_prefix(kind)?.parse::<u16>().ok()?;
                position.checked_add(1)
            };
            counts.schedulers = counts.schedulers.max(count("scheduler-").unwrap_or_default());
            counts.stores = counts.stores.max(count("store-").unwrap_or_default());
        }
        Ok(counts)
    }
}

/// Error for a directory whose cluster could never serve.
fn incomplete(path: &Path, reason: String) -> ClusterOpenError {
    ClusterOpenError::Directory { path: path.to_owned(), source: io::Error::other(reason) }
}

/// Starts all members in parallel, because they wait for each other while a cluster is created.
fn start_schedulers(
    template: &SchedulerConfig,
    zones: Option<ZoneLayout>,
    path: &Path,
    listeners: Vec<Listener>,
    members: Vec<Listener>,
    shutdown: &Shutdown,
) -> Result<Vec<RunningScheduler>, ClusterOpenError> {
    let mut all = Vec::new();
    for (position, listener) in members.iter().enumerate() {
        all.push(format!("{}={}", scheduler_name(position), address(listener)?));
    }
    let mut starts = Vec::new();
    for (position, (listener, peers)) in listeners.into_iter().zip(members).enumerate() {
        let name = scheduler_name(position);
        let mut config = SchedulerConfig {
            data_dir: path.join(&name),
            name,
            addr: address(&listener)?,
            peer_addr: address(&peers)?,
            initial_cluster: Some(all.join(",")),
            ..template.clone()
        };
        if let Some(zones) = zones {
            zones.place_member(position, &mut config);
        }
        let shutdown = shutdown.clone();
        starts.push(move || scheduler::run(&config, listener, peers, shutdown));
    }
    run_all(starts).into_iter().map(|started| Ok(started?)).collect()
}
