//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

/// Block cache in bytes for the inspection of a stopped store, which reads each block once.
pub(crate) const INSPECT_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Largest list of a store's replicas: a million of them with keys of 200 bytes.
pub(crate) const REPLICA_LIST_BYTES_MAX: usize = 512 << 20;

/// Longest rebuild of one replica, which may delete the keys of many regions.
pub(crate) const REBUILD_TIMEOUT: Duration = Duration::from_secs(600);

/// Longest step of a manual compaction, which waits for the running ones, perhaps on a slow disk.
pub(crate) const COMPACTION_STEP_TIMEOUT: Duration = Duration::from_secs(1_800);
