//! Ports to the scheduler, and to the cluster as a client.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use kiva_api::placement::VersionReport;
use kiva_api::store::RangeChange;
use kiva_base::clock::BoxFuture;
use kiva_base::error::WaitFor;
use kiva_base::{ClusterVersion, KeyRange, Region, RegionId, StoreId, Timestamp};
use kiva_client::{ApiVersion, Client, ConnectError};
use kiva_raftstore::lost_peers::LostPeers;
use kiva_raftstore::placement::{PlacementCommand, RegionReport, SplitIdRequest};
use kiva_raftstore::split::NewRegionIds;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::node_history::NodeFailures;
use kiva_scheduler::node_report::NodeReport;
use kiva_scheduler::{Store, StoreStats};

use crate::error::SchedulerCallResult;
use crate::failover::MemberFailover;

/// Connects a client with an API version and a request timeout to the local cluster.
pub type ClientFactory = Box<
    dyn Fn(ApiVersion, Duration) -> BoxFuture<'static, Result<Client, ConnectError>> + Send + Sync,
>;

/// Operator steps on a heartbeat stream.
pub type OperatorSteps = BoxStream<'static, SchedulerCallResult<PlacementCommand>>;

/// Calls of a store to the scheduler. Each goes through [`MemberFailover::call`], and times out.
#[async_trait]
pub trait SchedulerCalls: Send + Sync {
    /// Returns the choice among the scheduler's members.
    fn members(&self) -> &MemberFailover;
    /// Allocates an id.
    async fn alloc_id(&self) -> SchedulerCallResult<u64>;
    /// Returns true if the cluster has its first region.
    async fn is_bootstrapped(&self) -> SchedulerCallResult<bool>;
    /// Registers the first region. Has no effect if the cluster has one already.
    async fn bootstrap(&self, store: Store, region: Region) -> SchedulerCallResult<()>;
    /// Registers a store.
    async fn put_store(&self, store: Store) -> SchedulerCallResult<()>;
    /// Returns the region with this id.
    async fn region(&self, id: RegionId) -> SchedulerCallResult<Option<Region>>;
    /// Returns the region that contains a stored key.
    async fn region_with(&self, key: Bytes) -> SchedulerCallResult<Option<Region>>;
    /// Returns true if replicas are known to serve these keys.
    async fn is_range_served(&self, range: KeyRange) -> SchedulerCallResult<bool>;
    /// Allocates ids for the new regions of a split.
    async fn split_ids(&self, request: SplitIdRequest) -> SchedulerCallResult<Vec<NewRegionIds>>;
    /// Allocates a timestamp.
    async fn timestamp(&self) -> SchedulerCallResult<Timestamp>;
    /// Returns the GC safe point.
    async fn safe_point(&self) -> SchedulerCallResult<Timestamp>;
    /// Writes an entry of the range journal, and returns the beginning of its change.
    async fn record_range_change(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> SchedulerCallResult<Timestamp>;
    /// Opens a heartbeat stream. The scheduler ends it when it has processed all `reports`.
    async fn open_stream(
        &self,
        reports: BoxStream<'static, RegionReport>,
    ) -> SchedulerCallResult<OperatorSteps>;
    /// Sends a store heartbeat. The only refusal that counts is that of a tombstone.
    async fn store_heartbeat(&self, store: &Store, stats: StoreStats) -> SchedulerCallResult<()>;
    /// Reports the position at which the Raft log ends.
    async fn report_log(
        &self,
        store: StoreId,
        report: LogReport,
    ) -> SchedulerCallResult<LogVerdict>;
    /// Reports the timestamp up to which all replicas can serve stale reads, and the one up to
    /// which they are known to have all writes.
    async fn report_resolved_ts(
        &self,
        store: StoreId,
        ts: Timestamp,
        complete_ts: Timestamp,
    ) -> SchedulerCallResult<()>;
    /// Reports lock waits, and returns the cycles that this store should break.
    async fn report_waits(
        &self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> SchedulerCallResult<Vec<Vec<WaitFor>>>;
    /// Reports the versions of a store, and the state of its machine.
    async fn report_node(
        &self,
        store: StoreId,
        versions: VersionReport,
        machine: NodeReport,
    ) -> SchedulerCallResult<NodeVerdict>;
}

/// Answer of the scheduler to a log report.
pub struct LogVerdict {
    /// Peers of this store that may have lost votes and acknowledged entries.
    pub lost_peers: LostPeers,
    /// Id that the log has to save; zero for none.
    pub log_id: u64,
    /// Version of the cluster, unless the scheduler is too old to have one.
    pub cluster_version: Option<ClusterVersion>,
}

/// Answer of the scheduler to a node report.
#[derive(Default)]
pub struct NodeVerdict {
    /// Cluster time in Unix milliseconds; zero while it is unsettled.
    pub time_ms: u64,
    /// Version of the cluster.
    pub cluster_version: Option<ClusterVersion>,
    /// True while the scheduler drains the store.
    pub is_draining: bool,
    /// True for a starting node whose peers have yet to catch up.
    pub is_behind: bool,
    /// For a member: those that should rather lead, the best first.
    pub better_leaders: Vec<StoreId>,
    /// For a member, which needs them when it leads.
    pub failures: Vec<NodeFailures>,
    /// Shortest election timeout, where that exceeds the store's own.
    pub election_timeout: std::time::Duration,
    /// Rate limit of snapshots in bytes per second, in place of the store's own.
    pub snapshot_rate: Option<std::num::NonZeroU64>,
}
