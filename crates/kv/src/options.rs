//! Options of command execution.

use std::time::Duration;

use kiva_base::ClusterVersion;

use crate::limits::RESPONSE_SIZE_MAX;

/// Options of the [`Executor`](crate::Executor).
#[derive(Clone, Debug)]
pub struct Options {
    /// Seed of the latch hashes, which must not be predictable for users.
    pub seed: u64,
    /// Threshold of the slow query log. Default: none.
    pub slow_query_threshold: Option<Duration>,
    /// Memory for writes in flight, in bytes; as much again may wait. At most the proposal
    /// quota of `raftstore`. Default 64 MiB.
    pub write_memory_max: usize,
    /// Lowest limit of flow control in bytes per second. Default 1 MiB.
    pub write_rate_min: u64,
    /// Memory for unsent results of long reads, in bytes; further reads wait. Point reads have
    /// half as much in addition. Default 64 MiB.
    pub read_memory_max: usize,
    /// Largest response in bytes; for a larger one the region is split. Default
    /// [`RESPONSE_SIZE_MAX`].
    pub response_size_max: usize,
    /// True if a pessimistic lock is granted only when it is replicated, so that it survives the
    /// crash of its leader. Default: false.
    pub replicates_pessimistic_locks: bool,
    /// True if that holds for the locks of SQL servers, in regions with several replicas. Default:
    /// true.
    pub replicates_sql_locks: bool,
    /// Memory for the keys of recent commits in watched regions, in bytes. A change feed that is
    /// further behind needs a scan. Default 64 MiB.
    pub recent_commits_size_max: usize,
    /// Cluster version at the start. Default: that of this binary.
    pub cluster_version: ClusterVersion,
}

impl Options {
    /// Returns the default options.
    pub const fn new(seed: u64) -> Self {
        const MIB: usize = 1024 * 1024;
        Self {
            seed,
            slow_query_threshold: None,
            write_memory_max: 64 * MIB,
            write_rate_min: kiva_engine::flow_control::RATE_MIN,
            read_memory_max: 64 * MIB,
            response_size_max: RESPONSE_SIZE_MAX,
            replicates_pessimistic_locks: false,
            replicates_sql_locks: true,
            recent_commits_size_max: 64 * MIB,
            cluster_version: ClusterVersion::CURRENT,
        }
    }
}
