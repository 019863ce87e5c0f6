//! The status document. Its JSON is an interface: fields and names are only added.

use serde::{Deserialize, Serialize};

use crate::activity::{SlowCommand, StoreActivity};

/// Status of a cluster at one moment.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StatusDocument {
    /// Id of the cluster, as text because JSON's numbers are too short for it.
    pub cluster_id: String,
    /// Time of the status in Unix milliseconds.
    pub time_ms: u64,
    /// Overall state.
    pub health: ClusterHealth,
    /// One or two sentences about health and fault tolerance.
    pub summary: String,
    /// Problems, the worst first.
    pub messages: Vec<StatusMessage>,
    /// Further failures that the cluster survives; `None` without a leading scheduler.
    pub fault_tolerance: Option<FaultTolerance>,
    /// Bottleneck; `None` without a leading scheduler.
    pub limited_by: Option<Bottleneck>,
    /// Current load.
    pub load: LoadPoint,
    /// Load of up to an hour, the oldest first.
    pub history: Vec<LoadPoint>,
    /// Time of the last minute's commands by stage, the largest share first.
    pub stages: Vec<StageShare>,
    /// Members of the scheduler.
    pub members: Vec<MemberSummary>,
    /// Stores, without tombstones.
    pub stores: Vec<StoreSummary>,
    /// Links between the members, and between the stores.
    pub links: Vec<LinkMatrix>,
    /// Latest events, the last first.
    pub events: Vec<EventSummary>,
    /// Numbers of regions.
    pub regions: RegionTotals,
    /// Regions with the highest load.
    pub hot_regions: Vec<HotRegion>,
    /// Load by key range and time.
    pub heat: HeatMap,
    /// Slowest commands of the last hour.
    pub slow_commands: Vec<SlowCommand>,
    /// Number of running operators.
    pub operator_count: usize,
    /// Bytes that they copy between stores.
    pub moving_bytes: u64,
    /// Running operators, the oldest first.
    pub operators: Vec<OperatorSummary>,
    /// Finished operators, the latest first.
    pub finished_operators: Vec<OperatorSummary>,
    /// Last backup of each location, the latest first, and then the log backups.
    pub backups: Vec<BackupStatus>,
    /// Garbage collection; `None` without a leading scheduler.
    pub gc: Option<GcSummary>,
    /// Backups, feeds and clients that hold garbage collection back.
    pub gc_barriers: Vec<BarrierSummary>,
    /// True while a restore runs, and after its interruption.
    pub is_restoring: bool,
    /// True until an upgrade is finished.
    pub is_upgrading: bool,
}

impl StatusDocument {
    /// Returns the members and stores, each with its name in messages.
    pub fn nodes(&self) -> impl Iterator<Item = (String, &NodeStanding)> {
        let members = self.members.iter().map(|it| (format!("member {}", it.name), &it.standing));
        members.chain(self.stores.iter().map(|it| (format!("store {}", it.id), &it.standing)))
    }

    /// Removes the keys of users: the bounds of busy ranges.
    pub fn remove_keys(&mut self) {
        let regions = self.hot_regions.iter_mut().flat_map(|it| [&mut it.start, &mut it.end]);
        for key in regions.chain(self.heat.rows.iter_mut().map(|it| &mut it.start)) {
            if !key.is_empty() {
                *key = "?".into();
            }
        }
    }

    /// Decodes a document. The decoder is large, and a crate that calls `serde_json` itself
    /// compiles it again.
    pub fn from_json(json: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(json)
    }
}

/// Overall state of a cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterHealth {
    /// No warning and no error.
    Healthy,
    /// All keys are served, but something needs attention.
    Degraded,
    /// The scheduler hears from too few stores to tell whether they serve their clients.
    Unknown,
    /// Some or all requests cannot be served.
    #[default]
    Unavailable,
}

/// Urgency of a message, the highest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Requests fail, or data is in danger.
    Error,
    /// Needs attention before it gets worse.
    Warning,
    /// Worth knowing; the cluster is healthy nevertheless.
    Notice,
}

impl Severity {
    /// Returns the name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Notice => "notice",
        }
    }
}

/// Problem of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StatusMessage {
    /// Urgency.
    pub severity: Severity,
    /// Stable name for scripts, such as `store_down`.
    pub name: String,
    /// Description of the problem.
    pub text: String,
    /// Remedy.
    pub advice: String,
}

/// Further failures after which all keys are still served.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FaultTolerance {
    /// Number of stores, whichever they are.
    pub stores: usize,
    /// Number of scheduler members.
    pub members: usize,
    /// Outermost location label, such as `zone`, of which any one domain can be lost.
    pub location: Option<String>,
    /// Failure domains of all location labels, the outermost first.
    #[serde(default)]
    pub domains: Vec<FailureDomain>,
}

/// Zone, rack or host, with the effect of its loss.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct FailureDomain {
    /// Location label of its level, such as `rack`.
    pub label: String,
    /// Labels of its stores, such as `zone=a,rack=7`, with `?` for a missing value.
    pub name: String,
    /// Ids of the stores that are in it, or may be for lack of a label.
    pub stores: Vec<u64>,
    /// True if all regions and the scheduler go on without it.
    pub can_be_lost: bool,
    /// True if none of its stores is live.
    pub is_lost: bool,
    /// True if the scheduler has no majority without the members that are known to be in it.
    pub stops_scheduler: bool,
    /// Regions that have no majority without it.
    pub regions_unavailable: usize,
    /// Regions that have all their working voters in it.
    pub regions_lost: usize,
}

/// Limit on the speed of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Bottleneck {
    /// Stable name for scripts, such as `disk_slow`; `workload` if nothing limits.
    pub name: String,
    /// Description with the store or region and the figure.
    pub text: String,
}

/// Load of all stores in an interval.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct LoadPoint {
    /// End of the interval in Unix milliseconds.
    pub time_ms: u64,
    /// Commands per second.
    pub commands_per_s: u64,
    /// Highest 99th percentile of a store's commands in microseconds.
    pub p99_us: u64,
}

/// Share of a stage in the time of all commands.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StageShare {
    /// Name of the stage, as in the metrics.
    pub stage: String,
    /// Share in percent.
    pub percent: u64,
}

/// Member of the scheduler.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberSummary {
    /// Id.
    pub id: u64,
    /// Name.
    pub name: String,
    /// Address for clients.
    pub address: String,
    /// State as the answering member sees it.
    pub state: MemberState,
    /// True if it has no vote, also while it is disconnected.
    pub is_learner: bool,
    /// Zone, if it has one and reports.
    pub zone: Option<String>,
    /// Size of its disk in bytes; 0 if that is not known.
    pub capacity_bytes: u64,
    /// Free space on it in bytes.
    pub available_bytes: u64,
    /// Part in its groups.
    pub standing: NodeStanding,
}

/// Part of a store or a member in its Raft groups.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStanding {
    /// True if a group cannot rely on its vote: it lags, is damaged, is silent, or restarts.
    pub is_behind: bool,
    /// Committed entries that its lagging replicas lack; `None` if that is not known.
    pub lag_entries: Option<u64>,
    /// True if it would refuse writes as a leader.
    pub is_full: bool,
    /// True if writes go on without it; `None` if that is not known.
    pub can_stop: Option<bool>,
    /// Reason why it cannot stop now, although its groups are meant to have enough voters for that.
    pub stop_obstacle: Option<String>,
    /// Seconds until its permit to stop expires, if it has one.
    pub permit_expires_in_s: Option<u64>,
}

impl NodeStanding {
    /// Returns true if it has a permit to stop, and so counts as stopped.
    pub fn has_permit(&self) -> bool {
        self.permit_expires_in_s.is_some()
    }
}

/// Links between some nodes of one kind.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LinkMatrix {
    /// Names of the nodes. Those with failing links are left out last.
    pub nodes: Vec<String>,
    /// For each node, the results of its probes of each.
    pub rows: Vec<Vec<LinkState>>,
    /// Number of further nodes.
    pub omitted: usize,
}

/// Result of the probes of a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LinkState {
    /// The last probe was answered.
    Up,
    /// It was not, so no majority relies on the link.
    Unconfirmed,
    /// Neither end has had an answer for seconds.
    Broken,
    /// The nodes share no region.
    Unused,
    /// One of them does not report, or does not probe yet.
    #[serde(other)]
    Unknown,
}

/// Something that has happened in the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EventSummary {
    /// Sequence number.
    pub number: u64,
    /// Time in Unix milliseconds.
    pub time_ms: u64,
    /// Stable name for scripts, such as `node_lost`.
    pub kind: String,
    /// Node, setting or other thing that it concerns, such as `store 3`.
    pub subject: String,
    /// Description, which continues the subject.
    pub text: String,
    /// Number of equal events in a row, of which the time is that of the first.
    pub count: u64,
}

/// Text in place of the location of a backup, which only administrators see.
pub const HIDDEN_LOCATION: &str = "a hidden location";

impl EventSummary {
    /// Removes the location from an event of a backup.
    pub fn hide_location(&mut self) {
        if let Some((what, _)) = self.subject.split_once(" to ").filter(|_| self.kind == "backup") {
            self.subject = format!("{what} to {HIDDEN_LOCATION}");
        }
    }
}

/// State of a scheduler member.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberState {
    /// Leads.
    Leader,
    /// Votes, and responds to the leader.
    Follower,
    /// Responds to the leader, but does not vote yet.
    Learner,
    /// Does not respond to the leader.
    Disconnected,
    /// Not known, for lack of a leader.
    #[default]
    Unknown,
}

/// Store with its data and load.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreSummary {
    /// Id.
    pub id: u64,
    /// Address for clients.
    pub address: String,
    /// Names and values of its labels.
    pub labels: Vec<(String, String)>,
    /// State.
    pub state: StoreLiveness,
    /// Seconds since the last heartbeat.
    pub silence_s: u64,
    /// Size of the disk in bytes; 0 if that is not known.
    pub capacity_bytes: u64,
    /// Free space on the disk in bytes.
    pub available_bytes: u64,
    /// Approximate size of its regions in bytes.
    pub size_bytes: u64,
    /// Number of regions with a peer on the store.
    pub regions: usize,
    /// Number of regions that it leads.
    pub leaders: usize,
    /// True if it gives its leaders away because of a slow disk.
    pub is_slow: bool,
    /// True if committed entries wait for its engine.
    pub is_stalled: bool,
    /// True while its leaders are kept away for a restart.
    pub is_draining: bool,
    /// Part in its regions.
    pub standing: NodeStanding,
    /// Last report, unless it is outdated.
    pub activity: Option<StoreActivity>,
}

/// State of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreLiveness {
    /// In service.
    #[default]
    Up,
    /// In service while its regions are moved away.
    Offline,
    /// Silent for a short time: its peers are kept.
    Disconnected,
    /// Silent for long, or without its data: its peers are replaced.
    Down,
}

impl StoreSummary {
    /// Returns true if the store serves requests.
    pub fn is_live(&self) -> bool {
        matches!(self.state, StoreLiveness::Up | StoreLiveness::Offline)
    }
}

/// Numbers and size of all regions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionTotals {
    /// All regions.
    pub count: usize,
    /// Approximate size of one replica of each in bytes.
    pub size_bytes: u64,
    /// Regions without a majority of their voters.
    pub unavailable: usize,
    /// Regions whose majority depends on stores that the scheduler does not reach.
    pub unknown: usize,
    /// Other regions without a leader.
    pub leaderless: usize,
    /// Available regions with fewer working voters than their rules ask for.
    pub under_replicated: usize,
}

/// Region with a high load.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HotRegion {
    /// Id.
    pub id: u64,
    /// First key, escaped and shortened; empty if unbounded.
    pub start: String,
    /// End of its range, likewise.
    pub end: String,
    /// Store of its leader.
    pub leader_store: Option<u64>,
    /// Keys read per second.
    pub reads_per_s: u64,
    /// Keys written per second.
    pub writes_per_s: u64,
}

/// Keys read and written per second, by key range and time.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HeatMap {
    /// Time of one column in milliseconds. The last one ends with the document's time.
    pub column_ms: u64,
    /// Key ranges in order.
    pub rows: Vec<HeatRow>,
}

/// Load of one key range over time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HeatRow {
    /// First key, escaped and shortened; empty if unbounded.
    pub start: String,
    /// Keys per second, the oldest first.
    pub keys_per_s: Vec<u64>,
}

/// Change of a region by the scheduler.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OperatorSummary {
    /// Id of the region.
    pub region: u64,
    /// Name of the change.
    pub description: String,
    /// Current step, or the result.
    pub state: String,
    /// Bytes that it still has to copy to another store.
    pub copy_bytes: u64,
    /// Seconds since its start, or since its end.
    pub age_s: u64,
}

/// Last backup into a location, or the log backup there.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BackupStatus {
    /// Folder or URL, without credentials.
    pub location: String,
    /// Latest moment that is known to be copied, in Unix milliseconds.
    pub time_ms: u64,
    /// Pause between the copies of a log in seconds; `None` for a backup.
    pub interval_s: Option<u64>,
}

impl BackupStatus {
    /// Returns the age of the moment in seconds.
    pub fn age_s(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.time_ms) / 1_000
    }

    /// Returns true for a log that has missed two copies, and a minute more for a slow one.
    pub fn is_stalled(&self, now_ms: u64) -> bool {
        self.interval_s
            .is_some_and(|it| self.age_s(now_ms).saturating_sub(60) > it.saturating_mul(2))
    }
}

/// Progress of garbage collection.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GcSummary {
    /// Owner: `scheduler` or `client`.
    pub collector: String,
    /// Age of the safe point in seconds.
    pub safe_point_age_s: u64,
    /// Holder of the safe point; `None` if collection is up to date or switched off.
    pub held_by: Option<GcHolder>,
    /// Seconds for which it has been held in one place.
    pub held_for_s: u64,
    /// True if that is too long.
    pub is_stalled: bool,
}

/// Reason why the safe point does not advance.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "kind")]
pub enum GcHolder {
    /// A snapshot is in use.
    Snapshot,
    /// A service has set a GC barrier.
    Barrier {
        /// Name of the barrier, escaped.
        name: String,
    },
    /// A transaction is still running.
    Transaction,
    /// The rounds of the scheduler fail.
    Failure,
    /// The collecting client has not advanced it.
    Client,
}

/// GC barrier.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BarrierSummary {
    /// Name, escaped.
    pub name: String,
    /// Age of the oldest version that it holds, in seconds.
    pub age_s: u64,
    /// Seconds until it expires; `None` for never.
    pub expires_in_s: Option<u64>,
}
