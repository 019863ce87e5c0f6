//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

use kiva_server_rpc::limits::STORE_MEMORY_BYTES_MIN;

/// Largest value accepted from clients with a fixed response limit of 4 MiB. The remainder is for
/// the key and the other fields of a response.
pub const FIXED_CLIENT_VALUE_MAX: usize = 4 * 1024 * 1024 - 32 * 1024;

/// Longest wait for free memory before the large commands of a batch stream are refused. Clients
/// repeat those, and their commits and heartbeats wait behind them.
pub const BUDGET_WAIT_MAX: Duration = Duration::from_secs(10);

/// Largest number of commands in a frame. Clients send 128 by default, and a decoded command takes
/// half a kilobyte, however small it was on the wire.
pub const COMMANDS_MAX: usize = 16 * 1024;

/// Commands of one batch stream in progress, or answered and not yet read by the client. Beyond
/// that the stream is not read, and the client waits.
pub const BATCH_RUNNING_MAX: usize = 4 * 1024;

/// Size in bytes after which a frame of responses is sent on a batch stream, well below the limit
/// of clients.
pub const BATCH_FRAME_SIZE: usize = 1024 * 1024;

/// Largest resource group tag of a lock wait in bytes: ten times what TiDB sends. The scheduler
/// receives the tags of all waits, several times a second.
pub const RESOURCE_TAG_SIZE_MAX: usize = 1024;

/// Interval of health feedback on a batch stream that carries responses.
pub const HEALTH_FEEDBACK_INTERVAL: Duration = Duration::from_secs(1);

/// Queue of long reads: as many as are admitted. Internal reads, and reads of commands that finish
/// transactions, come on top; when the queue is full the caller reads on its own thread.
pub const READ_QUEUE_MAX: usize = kiva_kv::limits::LONG_READS_MAX;

/// Default threshold of the slow-query log in milliseconds: clients wait for some seconds, and a
/// healthy store needs some milliseconds.
pub const SLOW_QUERY_MS: u64 = 1_000;

/// Time without an answer of a scheduler after which a store is not ready: three heartbeats.
pub const SCHEDULER_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Time to the first activity report of a store, so that a new cluster soon has a complete page.
pub const FIRST_ACTIVITY_DELAY: Duration = Duration::from_secs(1);

/// Longest wait of a starting store for the election of its single-peer regions. An election takes
/// one write; after a restart the peer first waits for its old lease to expire, a second at most.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Interval of checks during that wait.
pub const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Memory of a store beside its block cache in bytes, however small its budget is, while many
/// clients write values of a megabyte: some of them are in every running compaction, in memtables
/// being flushed, in the buffer of the log and in sockets.
pub const STORE_WORKING_BYTES: u64 = 96 * 1024 * 1024;

/// Smallest block cache in bytes: a few blocks per core.
pub const STORE_CACHE_BYTES_MIN: u64 = 1024 * 1024;

/// Largest memtable without a setting. A restart after a crash replays up to four of them.
pub const STORE_MEMTABLE_BYTES_DEFAULT_MAX: u64 = 256 * 1024 * 1024;

/// Smallest memtable in bytes: smaller ones make more tables than compaction can handle.
pub const STORE_MEMTABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Largest artificial sync delay in microseconds. From half a second on the disk counts as slow.
pub const SYNC_DELAY_US_MAX: u64 = 1_000_000;

/// Largest number of threads per pool. More threads than cores bring nothing.
pub const THREADS_MAX: usize = 1024;

const _: () = assert!(STORE_WORKING_BYTES + STORE_CACHE_BYTES_MIN <= STORE_MEMORY_BYTES_MIN);

/// Damaged regions that a report names: as many as a line of the status has room for.
pub(crate) const DAMAGED_REPORTED_MAX: usize = 8;

/// Tasks of backups and restores that a store runs at a time, if its memory allows.
#[cfg(feature = "backup")]
pub(crate) const BACKUP_TASKS_MAX: u64 = 8;

/// Memory of such a task: a file in plain and compressed form, and its records.
#[cfg(feature = "backup")]
pub(crate) const BACKUP_TASK_BYTES: u64 = 64 << 20;
