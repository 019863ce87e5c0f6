//! Limits on commands, with the reason for each.

use std::time::Duration;

use crate::error::Refusal;

pub use kiva_api::admission::{
    LOCK_WAITS_MAX, LONG_READS_MAX, POINT_READS_MAX, TXN_CONTROL_MAX, WRITES_MAX,
};

/// Largest unencoded key in bytes. Keys are stored in every index block and in log entries; the
/// entry of a split has three of them.
pub const KEY_SIZE_MAX: usize = 8 * 1024;

/// Largest value in bytes. As in TiKV, it must fit into one log entry, which also has its key and
/// that of its primary.
pub const VALUE_SIZE_MAX: usize = ENTRY_SIZE_MAX - 4 * KEY_SIZE_MAX;

/// Largest response in bytes. With its headers it fits into the 64 MiB messages that the Kiva
/// client accepts.
pub const RESPONSE_SIZE_MAX: usize = 60 * 1024 * 1024;

/// Fractions of the largest response into which a region is split for a larger one: the first that
/// divides the requested pairs. The smaller ones serve plans whose rows grow when they are decoded.
/// Pieces have at least half of such a size, which bounds the regions that reads can create.
pub(crate) const RESPONSE_PIECE_DIVISORS: [usize; 4] = [1, 2, 4, 8];

/// Most keys of such a split: enough for a region of 2 GiB on the smallest store.
pub(crate) const RESPONSE_SPLIT_KEYS_MAX: usize = 256;

/// Largest proposed batch in bytes. Bounds the memory that a slow replica can pin.
pub const ENTRY_SIZE_MAX: usize = kiva_raftstore::limits::ENTRY_SIZE_MAX;

/// Most keys that one log entry of a range deletion covers, since writers wait while they are
/// read. The engine takes this many as one range tombstone, except in its legacy format.
pub const DELETE_RANGE_KEYS_MAX: usize = 10_000;

/// Size at which such an entry ends as well: if some pairs in the range stay, it lists each deleted
/// part.
pub const DELETE_RANGE_BYTES_MAX: usize = 1024 * 1024;

/// Most pairs of a batch get or a scan that is executed on the thread of its connection. A larger
/// one would delay other requests, and leave the other cores unused.
pub const SHORT_BATCH_MAX: usize = 16;

/// Entries, live or dead, after which such a read starts over on the pool: some 200 microseconds.
pub(crate) const SHORT_READ_STEPS_MAX: u64 = 2048;

/// Longest and default wait for a pessimistic lock. The response must arrive before the client
/// times out, which some do after two seconds.
pub const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Time for which a released lock is kept for the waiter that has to request it again, as in TiKV.
/// It covers a new timestamp and a statement; a client that does not return wastes it once.
pub(crate) const LOCK_TURN: Duration = Duration::from_millis(20);

/// Keys that a scan for free keys lists at first.
pub(crate) const LOCK_SCAN_KEYS_FIRST: usize = 16;

/// Keys that it lists at most. It also locks no more at once.
pub(crate) const LOCK_SCAN_KEYS_MAX: usize = 1024;

/// Bytes of locked pairs after which such a scan returns.
pub(crate) const LOCK_SCAN_SIZE_MAX: usize = 1024 * 1024;

/// Time without another request after which a client no longer counts as waiting for a lock.
pub(crate) const POLL_INTERVAL_MAX: Duration = Duration::from_millis(500);

/// Most such waits that a store keeps for the deadlock detector.
pub(crate) const POLLS_MAX: usize = 1_024;

/// Memory of all reservations of a store in bytes: for thousands of waiting transactions. Each
/// write looks through them, and further ones back off as they do on other stores.
pub(crate) const RESERVATIONS_SIZE_MAX: usize = 4 * 1024 * 1024;

/// Most keys of a batch of atomic commits, counted for each transaction. It is decided within a
/// few milliseconds.
pub(crate) const ATOMIC_BATCH_KEYS_MAX: usize = 2_048;

/// Most bytes of their keys and values, far below the size of a log entry.
pub(crate) const ATOMIC_BATCH_SIZE_MAX: usize = 1024 * 1024;

/// Age of a transaction in milliseconds above which its atomic commit is decided on the pool. That
/// reads all versions since its start, of which a hot counter then has thousands.
pub(crate) const ATOMIC_SHORT_AGE_MS: u64 = 100;

/// Longest wait of a read for an in-flight write below its timestamp, and of a calculated commit
/// after an election. Both take milliseconds unless the region has lost its quorum or the scheduler
/// is unavailable.
pub const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Longest delay of a write by flow control. Beyond it the write is refused as not executed, and
/// the client backs off: it must not time out with an unknown outcome.
pub const FLOW_CONTROL_WAIT_MAX: Duration = Duration::from_secs(1);

/// Largest distance in milliseconds by which a request's timestamp may be ahead of the scheduler.
/// The request is held that long, which covers the error of a synchronised clock many times.
pub const TIMESTAMP_AHEAD_MS: u64 = 1_000;

/// Margin in milliseconds of the estimate of the scheduler's time, for rounding and clock drift. A
/// client with a wrong clock can delay the commits of others by this, plus a trip to the scheduler.
pub const HORIZON_SLACK_MS: u64 = 5;

/// Largest distance in milliseconds between that estimate and the newest known timestamp, and so
/// between a stored commit and the scheduler. A store with active regions fetches a timestamp every
/// second or two.
pub const HORIZON_AHEAD_MAX_MS: u64 = 2_000;

/// Longest wait for the scheduler to reach a timestamp. It outlasts an election of the scheduler.
pub const FUTURE_TS_WAIT_MAX: Duration = Duration::from_secs(3);

/// The same for a commit that is written, if its request has no deadline. TiKV's clients have
/// closed the call by then.
pub const WRITTEN_COMMIT_WAIT: Duration = Duration::from_secs(60);

/// Delay before a scheduler that has not answered is asked for a timestamp again.
pub const TIMESTAMP_RETRY_DELAY: Duration = Duration::from_millis(20);

const _: () = assert!(TIMESTAMP_AHEAD_MS <= HORIZON_AHEAD_MAX_MS);
const _: () = assert!((HORIZON_AHEAD_MAX_MS as u128) < FUTURE_TS_WAIT_MAX.as_millis());

/// Memory for in-memory pessimistic locks per region, in bytes of keys and records: some thousand
/// locks. On a leader transfer all of them go into one log entry.
pub(crate) const MEMORY_LOCK_BYTES_MAX: usize = 512 * 1024;

/// Most in-memory pessimistic locks per store. They take some tens of megabytes.
pub(crate) const MEMORY_LOCKS_MAX: usize = 100_000;

/// Pause of in-memory locking after a planned leader change, counted in timestamps of the
/// scheduler, which arrive about once a second. Such a change takes at most an election timeout.
pub(crate) const MEMORY_LOCKS_PAUSED_TIMESTAMPS: u32 = 3;

/// Pairs between two cancellation checks of a long read, which take less than a millisecond.
pub(crate) const CANCELLATION_CHECK_STEPS: u32 = 256;

/// Slowest commands that are kept for the status page, between two reports.
pub const SLOW_QUERIES_KEPT: usize = 10;

/// Most lines per second in the slow query log. All slow commands are counted.
pub(crate) const SLOW_QUERY_LINES_MAX: u64 = 20;

/// Pause between two batches of garbage collection. Each batch takes a few milliseconds on a thread
/// for long reads, so a store with 100 GB is finished in a quarter of an hour without noticeable
/// load.
pub const GC_PAUSE: Duration = Duration::from_millis(10);

/// Time in which a replica has to learn its leader's commit index and apply it, before a local
/// deletion. It covers two round trips between continents.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause before the replicas that have failed to do so are asked again.
pub const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);

/// Time without any success after which a range is not destroyed. It covers several elections.
pub const CATCH_UP_SILENCE_MAX: Duration = Duration::from_secs(15);

/// Replicas that are asked together, and may have to wake up.
pub const CATCH_UPS_AT_ONCE: usize = 64;

/// Oldest locks tracked per led region. Active transactions have some, and 10,000 regions with ten
/// locks each take a few megabytes.
pub(crate) const OLDEST_LOCKS_MAX: usize = 1_000;

/// Most keys whose locks may change during a lock scan. With more changes the scan is discarded,
/// because merging them would delay the apply loop.
pub(crate) const LOCK_SCAN_CHANGES_MAX: usize = 20_000;

/// Locks that may be scanned per timestamp of the scheduler. A scan of more locks is followed by a
/// proportional pause.
pub(crate) const LOCKS_SCANNED_PER_TIMESTAMP: usize = 10_000;

/// Most large transactions in the status cache. A cluster has a few at a time, and every read
/// searches the cache.
pub(crate) const TXN_STATUS_CACHE_MAX: usize = 100;

/// Most transactions tracked as possible orphans. Others are added when some of these have ended.
pub(crate) const ORPHANS_MAX: usize = 1_000;

/// Least age of a possible orphan in milliseconds. TTLs are longer, and most transactions end
/// sooner.
pub(crate) const ORPHAN_AGE_MS: u64 = 1_000;

/// Keys tracked per possible orphan. Larger transactions are resolved region by region, and missing
/// pessimistic locks are found again.
pub(crate) const ORPHAN_KEYS_MAX: usize = 64;

/// Pause in milliseconds before an expired lock is reported again. A long transaction extends the
/// TTL of its primary lock only, so each check needs a request to the primary.
pub(crate) const ORPHAN_RECHECK_MS: u64 = 2_000;

/// Removed pessimistic primaries, and rollbacks, that a store remembers. Each is needed for about
/// one round trip.
pub(crate) const ENDED_TXNS_MAX: usize = 256;

/// Longest wait of a status check for a missing primary lock. Clients write their locks in any
/// order while expired locks are checked, and some clients fail if the primary is not found.
pub const PRIMARY_WAIT_MAX: Duration = Duration::from_millis(200);

/// First retry delay of such a check, doubled each time.
pub(crate) const PRIMARY_RETRY_DELAY: Duration = Duration::from_millis(2);

/// Size up to which the chunks of an upload share a log entry, and so a table.
pub(crate) const IMPORT_ENTRY_BYTES: usize = 7 * 1024 * 1024;

/// Such entries that a store has in flight. Each takes about three times its size in memory.
pub(crate) const IMPORT_ENTRIES_AT_ONCE: usize = 2;

/// Most pairs in a chunk of an upload.
pub(crate) const IMPORT_CHUNK_PAIRS: usize = 4 * 1024;

/// Bytes of keys and values at which a chunk ends as well. An upload buffers this much.
pub(crate) const IMPORT_CHUNK_BYTES: usize = 256 * 1024;

/// Longest pause of writes for a raw snapshot. It has to cover two round trips of the client.
pub(crate) const RAW_SNAPSHOT_PAUSE_MAX: Duration = Duration::from_millis(500);

/// Time without a request after which a raw snapshot is dropped, and with it the space of the data
/// that was overwritten since.
pub(crate) const RAW_SNAPSHOT_TTL: Duration = Duration::from_secs(120);

/// Most raw snapshots of a store, including those of killed backups.
pub(crate) const RAW_SNAPSHOTS_MAX: usize = 32;

/// Size at which a page of a raw snapshot ends. It keeps a thread busy for milliseconds only.
pub(crate) const RAW_SNAPSHOT_PAGE_SIZE: usize = 1024 * 1024;

/// Number of regions without a lease whose leadership a raw snapshot confirms in parallel.
pub(crate) const LEADER_CHECKS_AT_ONCE: usize = 256;

/// Most uploads of a store, each with an open file. TiDB has two for each thread of an import.
pub const UPLOADS_MAX: usize = 256;

/// Most bytes of all uploads of a store. TiDB sends up to 1 GiB at a time, mostly a tenth of that.
pub const UPLOAD_BYTES_MAX: u64 = 16 * 1024 * 1024 * 1024;

/// Time after which an unused upload counts as abandoned. TiDB pauses for up to 30 seconds.
pub const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(5 * 60);

/// Longest wait of an import for the leader of a new region, or for the end of an overload.
pub(crate) const INGEST_WAIT_MAX: Duration = Duration::from_secs(5);

/// Pause between two attempts during such a wait.
pub(crate) const INGEST_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Time in milliseconds for which a commit stays indexed for change feeds, and a region counts as
/// watched. It covers the restart of a consumer, and a scan of other regions.
pub(crate) const RECENT_COMMITS_AGE_MS: u64 = 5 * 60 * 1_000;

/// Memory of an indexed commit in bytes, besides its key: two entries, and their allocations.
pub(crate) const RECENT_COMMIT_OVERHEAD: usize = 200;

/// Bytes of the bounds of quiet ranges in one response: 100,000 regions with keys of tables.
pub(crate) const QUIET_RANGES_SIZE_MAX: usize = 8 * 1024 * 1024;

/// Most indexed commits that are read or expired at a time. Writes wait for that long, some tens of
/// microseconds.
pub(crate) const RECENT_COMMITS_STEP: usize = 1_024;

/// Write records that a scan passes in about the time of that step.
pub(crate) const CHANGE_SCAN_STEP: usize = RECENT_COMMITS_STEP / 8;

/// Most imports that are remembered for change feeds. A feed notices one within a second, and all
/// regions of an import share its commit timestamp.
pub(crate) const LATE_IMPORTS_MAX: usize = 256;

/// Rejects a value above the limit.
pub(crate) fn check_value(value: &[u8]) -> Result<(), Refusal> {
    let size = value.len();
    if size > VALUE_SIZE_MAX { Err(Refusal::ValueTooLarge { size }) } else { Ok(()) }
}

const _: () = assert!(2 * DELETE_RANGE_BYTES_MAX < ENTRY_SIZE_MAX);
const _: () = assert!(RESPONSE_SPLIT_KEYS_MAX <= kiva_raftstore::limits::SPLIT_REGIONS_MAX);
const _: () = assert!(IMPORT_ENTRY_BYTES < ENTRY_SIZE_MAX);
// A pair is stored with its key twice, and with less than 100 other bytes.
const _: () = assert!(4 * IMPORT_CHUNK_BYTES + 100 * IMPORT_CHUNK_PAIRS < ENTRY_SIZE_MAX);
const _: () = assert!(MEMORY_LOCK_BYTES_MAX < ENTRY_SIZE_MAX / 2);
// The memcomparable encoding turns eight bytes into nine, and a timestamp adds eight.
const _: () = assert!(KEY_SIZE_MAX / 8 * 9 + 17 < kiva_engine::limits::KEY_SIZE_MAX);
const _: () = assert!(VALUE_SIZE_MAX < kiva_engine::limits::VALUE_SIZE_MAX);
