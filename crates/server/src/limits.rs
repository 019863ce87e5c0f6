//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

pub use kiva_server_etcd::limits::*;
pub use kiva_server_rpc::limits::*;
pub use kiva_server_scheduler::limits::*;
pub use kiva_server_store::limits::*;
pub use kiva_server_transport::limits::*;

/// Block cache in bytes for the inspection of a stopped store, which reads each block once.
pub const INSPECT_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Time between two surveys of a recovery: enough for an election and a split.
pub(crate) const RECOVERY_SETTLE_TIME: Duration = Duration::from_secs(2);

/// Surveys after which a recovery gives up on a cluster that keeps changing.
pub(crate) const RECOVERY_SURVEYS_MAX: u32 = 15;

/// Largest list of a store's replicas: a million of them with keys of 200 bytes.
pub(crate) const REPLICA_LIST_BYTES_MAX: usize = 512 << 20;

/// Longest rebuild of one replica, which may delete the keys of many regions.
pub(crate) const REBUILD_TIMEOUT: Duration = Duration::from_secs(600);
