//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

/// Interval at which a member looks whether the cluster version allows etcd's API.
pub const ETCD_GATE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Bytes beyond that setting that gRPC still accepts, so that the refusal has etcd's text.
pub const ETCD_REQUEST_SLACK: usize = 512 * 1024;

/// Memtable size of etcd's data. Lists step over the overwritten versions in it.
pub const ETCD_MEMTABLE_BYTES: u64 = 32 * 1024 * 1024;

/// Bytes after which a compaction of etcd's data syncs: a few milliseconds of a disk.
pub const ETCD_BYTES_PER_SYNC: u64 = 2 * 1024 * 1024;

/// Size of a segment of etcd's Raft log.
pub const ETCD_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// Decrease of etcd's data in bytes below which no space is reclaimed ahead of time.
pub const ETCD_RECLAIM_BYTES_MIN: i64 = 16 * 1024 * 1024;

/// Most requests that wait for a password check: one for each connection that a process serves by
/// default, and minutes of work at the default cost.
pub const PASSWORD_QUEUE_MAX: usize = 8 * 1024;

/// Most peer URLs of a member, which bounds its record.
pub const PEER_URLS_MAX: usize = 16;

/// Interval at which a member of `kiva etcd` measures the round trip to the others.
pub const PEER_PROBE_INTERVAL: Duration = Duration::from_secs(5);

const _: () =
    assert!(kiva_etcd::limits::ENTRY_SIZE_MAX < kiva_server_transport::limits::FRAME_BYTES_MAX);
