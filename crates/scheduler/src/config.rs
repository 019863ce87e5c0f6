//! Dynamic configuration: settings that administrators can change at runtime.
//!
//! Settings are changed by name ([`ScheduleConfig::set`]), and each has a description. Settings
//! that are fixed when the cluster is created are in [`settings`](crate::settings).

mod overrides;
mod setting;

use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use crate::limits::{
    ARRIVING_MAX, GC_LIFE_TIME, GC_SNAPSHOT_LIFE_TIME, HOT_KEYS_PER_S, MERGE_AFTER, MERGES_MAX,
};

pub use overrides::ConfigOverrides;
pub use setting::{InvalidSetting, Setting};

/// Dynamic configuration of the scheduler. Saved, and kept across restarts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScheduleConfig {
    /// Time without heartbeats after which the peers of a store are replaced. Not zero.
    pub store_down: Duration,
    /// Names of the location labels that keep replicas apart, the outermost first.
    pub location_labels: Arc<[String]>,
    /// Default number of peers per region, if changed since the cluster was created.
    pub replicas: Option<u32>,
    /// Maximum number of peers that are added to a store at a time, unless the store has its own
    /// limit.
    pub arriving_max: usize,
    /// Time for which a region must be small before it is merged.
    pub merge_after: Duration,
    /// Maximum number of regions that are merged, or moved for a merge, at a time.
    pub merges_max: usize,
    /// Load from which a region is hot, in keys per second.
    pub hot_keys_per_s: u64,
    /// Time for which old versions are kept. Zero keeps them forever.
    pub gc_life: Duration,
    /// Age up to which a snapshot in use holds the safe point.
    pub gc_snapshot_life: Duration,
    /// Owner of garbage collection.
    pub gc_collector: GcCollector,
    /// Zones for the leaders of the scheduler and of regions, the most preferred first.
    pub leader_zones: Arc<[String]>,
    /// Location label at whose level a new voter never shares its domain with another one.
    pub isolation_level: Option<String>,
    /// Shortest election timeout of all Raft groups, where that exceeds their own.
    pub election_timeout: Duration,
    /// Rate limit of each store's outgoing snapshots in bytes per second, in place of its own.
    pub snapshot_rate: Option<NonZeroU64>,
    /// Paused tasks.
    pub paused: BTreeSet<Task>,
}

impl Default for ScheduleConfig {
    /// A store is down after half an hour: a machine can be restarted within that time without the
    /// cost of replacing its peers.
    fn default() -> Self {
        Self {
            store_down: Duration::from_secs(30 * 60),
            location_labels: Arc::default(),
            replicas: None,
            arriving_max: ARRIVING_MAX,
            merge_after: MERGE_AFTER,
            merges_max: MERGES_MAX,
            hot_keys_per_s: HOT_KEYS_PER_S,
            gc_life: GC_LIFE_TIME,
            gc_snapshot_life: GC_SNAPSHOT_LIFE_TIME,
            gc_collector: GcCollector::default(),
            leader_zones: Arc::default(),
            isolation_level: None,
            election_timeout: Duration::ZERO,
            snapshot_rate: None,
            paused: BTreeSet::new(),
        }
    }
}

impl ScheduleConfig {
    /// Returns true unless the task is paused.
    pub fn is_enabled(&self, task: Task) -> bool {
        !self.paused.contains(&task)
    }

    /// Returns the place of a zone among those for leaders. Lower is better.
    pub fn zone_rank(&self, zone: Option<&str>) -> usize {
        let position = self.leader_zones.iter().position(|it| Some(it.as_str()) == zone);
        position.unwrap_or(self.leader_zones.len())
    }

    /// Returns true if the scheduler advances the safe point.
    pub fn collects_garbage(&self) -> bool {
        self.gc_collector == GcCollector::Scheduler && !self.gc_life.is_zero()
    }

    /// Returns true if snapshots in use hold the safe point. A client that collects has its own
    /// rules for them.
    pub fn holds_snapshots(&self) -> bool {
        self.collects_garbage() && self.gc_snapshot_life > self.gc_life
    }
}

/// Owner of garbage collection: decides how long old versions are kept, and advances the safe
/// points.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum GcCollector {
    /// The scheduler.
    #[default]
    Scheduler,
    /// A client that has called the GC interface, such as a database on top. Nothing is collected
    /// while it is away, because it may come back at any time and read old versions.
    Client,
}

impl GcCollector {
    /// Returns the name shown to administrators.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Scheduler => "scheduler",
            Self::Client => "client",
        }
    }
}

/// Task that the scheduler performs on its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Task {
    /// Give regions the desired peers.
    Replicas,
    /// Separate peers that share a failure domain.
    Locations,
    /// Merge small regions.
    Merges,
    /// Balance the number of leaders.
    Leaders,
    /// Balance the data.
    Data,
    /// Spread hot regions.
    Load,
}

impl Task {
    /// All tasks, the most important first.
    pub const ALL: [Self; 6] =
        [Self::Replicas, Self::Locations, Self::Merges, Self::Leaders, Self::Data, Self::Load];

    /// Returns the name shown to administrators.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Replicas => "replicas",
            Self::Locations => "locations",
            Self::Merges => "merges",
            Self::Leaders => "leaders",
            Self::Data => "data",
            Self::Load => "load",
        }
    }

    /// Returns a description that follows the name.
    pub const fn about(self) -> &'static str {
        match self {
            Self::Replicas => "replace peers that are down, offline or misplaced",
            Self::Locations => "separate peers that share a failure domain",
            Self::Merges => "merge small regions",
            Self::Leaders => "balance the number of leaders",
            Self::Data => "balance the data",
            Self::Load => "spread hot regions",
        }
    }

    /// Returns the task with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|task| task.name() == name)
    }
}
