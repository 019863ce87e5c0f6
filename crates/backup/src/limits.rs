//! Limits of backup and restore, with the reason for each.

use std::time::Duration;

const MIB: usize = 1024 * 1024;

/// Size of the records at which a data file ends. A file is one request to S3, and each worker
/// holds one in memory, in plain and in compressed form.
pub const FILE_BYTES_TARGET: usize = 16 * MIB;
/// Largest data file that is read, before and after decompression. Its last record may exceed the
/// target by a value of the maximum size.
pub const FILE_BYTES_MAX: usize = 32 * MIB;
/// Largest manifest that is read: about a million files, or 16 TiB.
pub const MANIFEST_BYTES_MAX: usize = 512 * MIB;
/// Number of manifests that are read or removed in parallel.
pub const MANIFESTS_AT_ONCE: usize = 16;
/// Number of attempts to read the log while a running log backup replaces its last segment.
pub const LOG_READ_ATTEMPTS: usize = 3;

/// Target size of a scan page. It keeps a thread of a store busy for milliseconds only.
pub const PAGE_BYTES: usize = MIB;
/// Number of pairs in the first page, before their size is known.
pub const PAGE_PAIRS_FIRST: usize = 16;
/// Number of parallel requests of one worker for single keys, such as their TTLs.
pub const KEY_REQUESTS_AT_ONCE: usize = 64;

/// Size at which a write of a restore ends. It fits into one request, which commits in one phase.
pub const WRITE_BYTES: usize = 56 * 1024;
/// Number of keys at which such a write ends as well.
pub const WRITE_KEYS: usize = 1_000;
/// Number of parallel writes for one file, so that they share the syncs of the Raft log.
pub const WRITES_AT_ONCE: usize = 8;
/// Largest region that a restore prepares. It leaves room to grow before the next split.
pub const REGION_BYTES_MAX: u64 = 96 * MIB as u64;
/// Smallest such region. Less data is written faster than a region is moved.
pub const REGION_BYTES_MIN: u64 = 4 * MIB as u64;
/// Number of regions per store that a small restore aims at.
pub const REGIONS_PER_STORE: u64 = 4;
/// Number of keys in one split request, which the scheduler answers within two seconds.
pub const SPLITS_AT_ONCE: usize = 64;
/// Longest wait for the new regions to reach their stores. Writes also work while they move.
pub const SCATTER_WAIT_MAX: Duration = Duration::from_secs(60);
/// Number of distant parts of the key space among which a restore alternates, to load all stores.
pub const RESTORE_LANES: usize = 16;
/// Least interval between two saves of the progress of a restore, each a write of the scheduler.
pub const STATE_SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout of a task on a store, without the time that a rate limit adds. A store that fails is
/// noticed sooner, by its connection.
pub const TASK_TIMEOUT: Duration = Duration::from_secs(4 * 60);
/// Time for which a store may fail all its tasks before the command does them. An election moves
/// the tasks of a stopped store much sooner.
pub const STORE_FAILING_MAX: Duration = Duration::from_secs(20);
/// Bytes of the largest task, which reads a full region back.
pub const TASK_BYTES_MAX: u64 = 512 * MIB as u64;
/// Least size of a restore that the stores do unasked. A smaller one takes a second either way, and
/// change feeds see its transactions, where they would have to start over after an import.
pub const IMPORT_BYTES_MIN: u64 = 32 * MIB as u64;

/// Time for which a step is repeated while the cluster is unavailable. It covers the restart of a
/// machine, and is shorter than the TTL of a GC barrier.
pub const RETRY_FOR: Duration = Duration::from_secs(5 * 60);
/// Pause between two such attempts, and between two polls.
pub const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Number of times that a backup begins, if stores lose its snapshot of the raw keys.
pub const SNAPSHOT_ATTEMPTS: usize = 4;
/// Interval between two renewals of that snapshot, a sixth of its TTL.
pub const SNAPSHOT_RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// Unused time that the rate limit credits, so that the duration of requests does not lower the
/// rate.
pub const RATE_BURST: Duration = Duration::from_millis(100);

/// Timeout of a connection to S3. It includes the name lookup, which takes five seconds for each
/// name server that is down.
pub const S3_CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Time for which a request to S3 may make no progress. The end of an upload waits unseen in the
/// socket's buffer, and its 4 MiB take this long at a quarter of a megabit per second.
pub const S3_STALL_MAX: Duration = Duration::from_secs(150);
/// Longest outage of S3 that a request waits for.
pub const S3_RETRY_FOR: Duration = Duration::from_secs(15 * 60);
/// Longest pause between two attempts in that time.
pub const S3_RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Least interval between two checkpoints of a backup.
pub const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(1);
/// Addition to that interval for each file that a checkpoint names, so that it takes 250 kB/s.
pub const CHECKPOINT_INTERVAL_PER_FILE: Duration = Duration::from_millis(1);
/// Time after its last checkpoint for which a backup can be resumed, and holds its versions.
pub const RESUME_WITHIN: Duration = Duration::from_secs(3_600);
/// Time without a new file after which a backup without a manifest counts as abandoned.
pub const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3_600);

const _: () = assert!(FILE_BYTES_TARGET + 8 * MIB < FILE_BYTES_MAX);
const _: () = assert!(WRITE_BYTES < kiva_client::limits::BATCH_SIZE_MAX);
const _: () = assert!(WRITE_KEYS <= kiva_client::limits::BATCH_KEYS_MAX);
const _: () = assert!(RETRY_FOR.as_secs() < kiva_client::limits::GC_BARRIER_TTL.as_secs());

/// Most records of metadata in a request. The scheduler may need a write for each.
pub const METADATA_RECORDS_AT_ONCE: usize = 100;

/// Mean number of raw keys that the log compares and copies together. Each such chunk takes about
/// 60 bytes of memory.
pub const RAW_CHUNK_KEYS: u64 = 128;

/// Level of zstd. Level 3 saves 3 % more, and does not reach the default rate limit on one core.
pub(crate) const ZSTD_LEVEL: i32 = 1;
