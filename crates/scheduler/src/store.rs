//! Stores as the scheduler knows them.

use std::time::Duration;

pub use kiva_api::placement::{DEFAULT_WEIGHT, LEADS_ALL, StoreSettings};
use kiva_base::{DiskHealth, Moment, StoreId, Timestamp};

use crate::cluster::StoreHealth;
use crate::config::ScheduleConfig;
use crate::limits::LEADER_CHANGE_MAX;

/// Store as it registered itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Store {
    /// Id allocated by the scheduler.
    pub id: StoreId,
    /// Address for clients.
    pub address: String,
    /// Address for other stores; empty if equal to `address`.
    pub peer_address: String,
    /// Address of the HTTP status page; empty if there is none.
    pub status_address: String,
    /// Lifecycle state.
    pub state: StoreState,
    /// Names and values of the labels that describe its location and hardware.
    pub labels: Vec<(String, String)>,
    /// Semantic version. Some clients choose their features by it.
    pub version: String,
    /// Start time of the process in Unix seconds.
    pub start_timestamp: i64,
}

impl Store {
    /// Creates a store in service, of which only the address is known.
    pub fn new(id: StoreId, address: String) -> Self {
        Self {
            id,
            address,
            peer_address: String::new(),
            status_address: String::new(),
            state: StoreState::Up,
            labels: Vec::new(),
            version: String::new(),
            start_timestamp: 0,
        }
    }
}

/// Lifecycle state of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum StoreState {
    /// In service.
    #[default]
    Up,
    /// Being emptied, and still in service.
    Offline,
    /// Replaced automatically: another store took its address while its regions could do without
    /// it. Its peers count as down, and it becomes a tombstone when the last one is gone. Until
    /// then it is up again as soon as it starts with its directory.
    Replaced,
    /// Removed permanently: it cannot start again, even if it still has peers. Its id is never
    /// reused.
    Tombstone,
}

impl StoreState {
    /// Returns the name shown to administrators.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Up => "Up",
            Self::Offline => "Offline",
            Self::Replaced => "Replaced",
            Self::Tombstone => "Tombstone",
        }
    }
}

/// Statistics from a store heartbeat.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StoreStats {
    /// Disk capacity in bytes.
    pub capacity: u64,
    /// Free disk space in bytes.
    pub available: u64,
    /// Disk space used by the store in bytes.
    pub used: u64,
    /// Number of regions with a peer on the store.
    pub region_count: u32,
    /// True if the storage engine is overloaded, so that clients would wait. The store should not
    /// lead then, but can get more replicas, because their writes are throttled.
    pub is_busy: bool,
    /// Speed of the disk.
    pub disk: DiskHealth,
    /// Keys written to its leaders since the previous heartbeat.
    pub keys_written: u64,
}

/// Store with its settings and its state in memory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StoreView {
    /// The registered store.
    pub store: Store,
    /// Settings made by administrators.
    pub settings: StoreSettings,
    /// Time of the last heartbeat in Unix milliseconds; 0 if there was none since the scheduler
    /// started.
    pub last_heartbeat_ms: u64,
    /// Monotonic time of the last sign of life.
    pub last_contact: Option<Moment>,
    /// Time at which the heartbeat stream of its leaders ended, unless one has sent a heartbeat
    /// since.
    pub stream_ended: Option<Moment>,
    /// Statistics from the last heartbeat.
    pub stats: StoreStats,
    /// Size of its regions at that time.
    pub size_at_heartbeat: u64,
    /// Last reported resolved timestamp, the minimum over its regions: zero if there was none since
    /// the scheduler started, [`Timestamp::MAX`] if no region limits it.
    pub resolved_ts: Timestamp,
}

impl StoreView {
    /// Creates the view of a store without heartbeats.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            settings: StoreSettings::default(),
            last_heartbeat_ms: 0,
            last_contact: None,
            stream_ended: None,
            stats: StoreStats::default(),
            size_at_heartbeat: 0,
            resolved_ts: Timestamp::ZERO,
        }
    }

    /// Returns all labels: those set by administrators, then those of the store with other names.
    pub fn labels(&self) -> Vec<(String, String)> {
        let given = &self.settings.labels;
        let is_free = |(name, _): &&(String, String)| !given.iter().any(|(other, _)| other == name);
        given.iter().chain(self.store.labels.iter().filter(is_free)).cloned().collect()
    }

    /// Returns the time without a sign of life at `now`, counted from `started` if there was none
    /// since.
    pub fn silence(&self, started: Moment, now: Moment) -> Duration {
        now.since(self.last_contact.unwrap_or(started))
    }

    /// Returns true if the store's regions will probably elect new leaders in a moment: its
    /// heartbeat stream has just ended, which reveals a killed process long before heartbeats are
    /// missed.
    pub fn has_just_disconnected(&self, now: Moment) -> bool {
        self.stream_ended.is_some_and(|at| now.since(at) < LEADER_CHANGE_MAX)
    }

    /// Returns the health of the store at `now`.
    pub fn health(&self, started: Moment, now: Moment, config: &ScheduleConfig) -> StoreHealth {
        crate::cluster::health_after(self.silence(started, now), config)
    }
}
