//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

pub use kiva_control::limits::*;
pub use kiva_server_etcd::limits::*;
pub use kiva_server_rpc::limits::*;
pub use kiva_server_scheduler::limits::*;
pub use kiva_server_store::limits::*;
pub use kiva_server_transport::limits::*;

/// Block cache in bytes for the inspection of a stopped store, which reads each block once.
pub const INSPECT_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Largest list of a store's replicas: a million of them with keys of 200 bytes.
pub(crate) const REPLICA_LIST_BYTES_MAX: usize = 512 << 20;

/// Longest rebuild of one replica, which may delete the keys of many regions.
pub(crate) const REBUILD_TIMEOUT: Duration = Duration::from_secs(600);
