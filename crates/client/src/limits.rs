//! Limits and timeouts of the client.

use std::time::Duration;

use kiva_api::store::{Reserve, SerializablePrewrite};

pub use crate::deprecated::limits::*;

/// Default time for which an operation may make no progress. A leader is replaced within 1.5 s; the
/// rest allows for the restart of a store.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a single call to a store may make no progress. After that long the store is most
/// likely lost, and the operation has time left for another one.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a read from a follower, after which the leader is asked. A follower that cannot reach
/// its leader notices within an election timeout.
pub const REPLICA_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of attempts without a backoff. Attempts with a backoff are limited by the
/// deadline only: the lock of a crashed client may take twenty seconds to expire.
pub const ATTEMPTS_MAX: u32 = 100;
/// Maximum number of slow answers that renew the deadline of an operation without finishing a part
/// of it: enough for a new leader, a split and a lock.
pub(crate) const SLOW_ANSWERS_MAX: u32 = 3;
/// Minimum time for an attempt. With less time left the answer would often be lost, and the outcome
/// unknown.
pub const ATTEMPT_TIME_MIN: Duration = Duration::from_millis(10);
/// First backoff after a refusal. Leader changes and splits are often complete by then.
pub const BACKOFF_MIN: Duration = Duration::from_millis(2);
/// Maximum backoff. It limits the delay after the cause of a retry is gone, and is short compared
/// with a leader election.
pub const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// First backoff if a store is overloaded or its disk is full, because an immediate retry adds to
/// the load.
pub const BUSY_BACKOFF_MIN: Duration = Duration::from_millis(100);
/// Maximum backoff for such stores.
pub const BUSY_BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Maximum number of consecutive leader hints followed without a backoff. Two peers that name each
/// other would otherwise use up all attempts within milliseconds.
pub const HINTS_MAX: u32 = 3;

/// Time for which a store counts as unreachable after a lost answer. It covers the election of a
/// new leader. Meanwhile other replicas are preferred.
pub const UNREACHABLE_FOR: Duration = Duration::from_secs(1);

/// Default number of connections per store. It is twice the number of cores of a small server, so
/// that random assignment rarely leaves a core idle.
pub const CONNECTIONS: usize = 4;
/// Maximum size of a message from a store, in bytes. Covers a scan page of `SCAN_PAGE` values.
pub const MESSAGE_SIZE_MAX: usize = 64 * 1024 * 1024;
/// Maximum number of commands in one message of a batch stream.
pub const BATCH_COMMANDS_MAX: usize = 128;
/// Size in bytes at which a message of a batch stream is sent. A larger command is sent by a call
/// of its own. Stores close a stream after a message that is too large, some from 4 MiB on.
pub const BATCH_MESSAGE_SIZE: usize = 1024 * 1024;
/// Maximum number of commands in flight on a batch stream. Further commands are queued.
pub const BATCH_IN_FLIGHT_MAX: usize = 4_096;

/// Maximum number of regions that one operation calls in parallel.
pub const REGION_CONCURRENCY: usize = 16;
/// The same for requests that mostly return little: scans for locks, and first pages of changes.
pub(crate) const SMALL_READS_MAX: usize = 256;
/// Maximum size of keys and values in one batch request, in bytes. Larger requests hold their
/// latches longer and make larger log entries.
pub const BATCH_SIZE_MAX: usize = 64 * 1024;
/// Maximum number of keys in one batch request, for the same reason.
pub const BATCH_KEYS_MAX: usize = 1_024;
/// Maximum number of pairs in a scan page. With values of 4 KiB a page has about 4 MiB, the message
/// limit of stores by other vendors.
pub const SCAN_PAGE: u32 = 1_024;
/// Target size of a scan page in bytes, once the size of the pairs is known. Large enough to hide
/// the network latency, small enough for the memory of both ends.
pub const SCAN_PAGE_SIZE: usize = 4 * 1024 * 1024;
/// Maximum number of locks in a page of a lock scan.
pub const LOCKS_PAGE: u32 = 1_024;
/// Maximum number of regions in one answer of the scheduler.
pub const REGIONS_PAGE: u32 = 1_024;

/// Maximum number of timestamps per request. The logical part of a timestamp has 2^18 values per
/// millisecond.
pub const TIMESTAMPS_PER_CALL: usize = 10_000;

/// TTL of the GC barrier of a running task. It outlasts a restart of the cluster, and a killed
/// client holds old versions back no longer than they are kept by default.
pub const GC_BARRIER_TTL: Duration = Duration::from_secs(10 * 60);
/// Interval in which such a barrier is renewed. Each renewal is a write of the scheduler.
pub const GC_BARRIER_RENEWAL: Duration = Duration::from_secs(60);

/// TTL of a lock. Heartbeats extend it in time; the locks of a crashed client block others for this
/// long.
pub const LOCK_TTL: Duration = Duration::from_secs(3);
/// TTL of the locks of a large transaction. It is longer so that the restart of a store does not
/// abort hours of work.
pub const LARGE_LOCK_TTL: Duration = Duration::from_secs(20);
/// Interval of heartbeats for the primary lock, three within its TTL.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Longest wait of a commit for a transaction that may be waiting for it in turn. A rival that
/// gives way does so within a few round trips.
pub(crate) const RIVAL_WAIT_MAX: Duration = Duration::from_secs(1);
/// The same for an optimistic commit that meets a pessimistic lock. It gains little by waiting: the
/// owner mostly writes the key, which is a conflict.
pub(crate) const OPTIMISTIC_WAIT_MAX: Duration = Duration::from_millis(20);
/// Time for which a lock that has changed hands counts as a sign of progress: within the wait of
/// one request, so that no change counts twice.
pub(crate) const LOCK_HANDOVER_RECENT: Duration = Duration::from_millis(900);
/// Shortest reservation after a conflict. It has to outlast an attempt on a busy machine, and a
/// client that crashes delays its rivals by as much.
pub(crate) const RESERVATION_MIN: Duration = Duration::from_millis(500);
/// Most regions whose stores get a reservation. No attempt reads more before it ends.
pub(crate) const RESERVED_REGIONS_MAX: usize = 256;
/// Number of conflicts from which a reservation covers the whole ranges of limited scans. One loss
/// under a reservation is normal, to a writer that had started before it.
pub(crate) const LOSSES_BEFORE_WIDENING: u32 = 3;
/// Number of read pairs from which a serializable transaction validates them before it locks as
/// well. A validation then takes milliseconds, in which the locks would block readers.
pub(crate) const EARLY_VALIDATION_PAIRS: usize = 4_096;
/// Most keys and ranges whose validation a commit leaves to its store.
pub(crate) const STORE_VALIDATED_READS_MAX: usize = SerializablePrewrite::READS_MAX;
/// Most ranges of a reservation. Further ones are joined with their neighbours.
pub(crate) const RESERVED_RANGES_MAX: usize = Reserve::RANGES_MAX;
/// Pairs in the first page of a scan stream. Pages grow from there, so a stream that is left early
/// has read little, and conflicts with little.
pub(crate) const STREAM_PAGE_MIN: usize = 64;
/// Number of bytes that a large transaction buffers before a flush: 128 batch requests, 16 of them
/// in parallel. The client holds two such buffers in memory, one being filled and one being
/// flushed.
pub const FLUSH_SIZE: usize = 8 * 1024 * 1024;
/// Memory overhead of a buffered key, besides key and value.
pub const FLUSH_KEY_OVERHEAD: usize = 128;
/// Maximum number of keys of an async commit. The primary lock lists them, and a client that
/// resolves the transaction checks each one.
pub const ASYNC_KEYS_MAX: usize = 256;
/// Maximum total size of these keys in bytes, because the primary lock repeats them.
pub const ASYNC_KEY_BYTES_MAX: usize = 4_096;
/// Number of keys below which the locks of a transaction are resolved one by one. Larger
/// transactions are resolved by one request per region.
pub const RESOLVE_LITE_MAX: u64 = 16;
/// Capacity of the cache of finished transactions, whose locks are resolved without another check.
pub const RESOLVED_TXNS_MAX: usize = 2_048;
/// Maximum number of split requests in a row that finish no split. Each waits for two seconds.
pub const SPLIT_ATTEMPTS_MAX: usize = 5;

/// Size of a page of changes in bytes. A feed has one in flight for each of its parallel regions.
pub const CHANGE_PAGE_SIZE: usize = 1024 * 1024;
/// Default memory of a feed for sorting changes, in bytes: some seconds of a busy cluster.
pub const FEED_BUFFER_SIZE: usize = 64 * 1024 * 1024;
/// Ratio of that memory to the largest event. Larger transactions are delivered in parts.
pub const FEED_PARTS_PER_BUFFER: usize = 8;
/// Time between the timestamp of a feed's round and its reads. Most transactions that had locks at
/// the timestamp have finished by then, and are neither checked nor pushed.
pub const FEED_LAG: Duration = Duration::from_millis(50);
/// Minimum pause between two rounds of a feed that has caught up.
pub const FEED_PAUSE_MIN: Duration = Duration::from_millis(50);
/// Number of quiet regions that cost a feed as much as one request.
pub(crate) const QUIET_REGIONS_PER_REQUEST: usize = 256;
/// Pause for each request of a round, which limits the load of a feed with many busy regions.
pub const FEED_PAUSE_PER_REGION: Duration = Duration::from_millis(2);
/// Maximum pause, which limits the delay of changes in a wide range.
pub const FEED_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Interval at which a feed renews its GC barrier. Each renewal is a write of the scheduler.
pub const FEED_BARRIER_INTERVAL: Duration = Duration::from_secs(10);
/// Interval of the resolved timestamps of a feed in a group while its range has no changes. With
/// the time of a round it stays below a second.
pub const FEED_IDLE_INTERVAL: Duration = Duration::from_millis(800);
/// Ratio of a group's free memory to the next buffer, so that many feeds get a useful one.
pub(crate) const FEED_MEMORY_SHARES: usize = 16;
/// Smallest buffer of a feed in a group, in bytes: about what its connection costs a server.
pub(crate) const FEED_BUFFER_MIN: usize = 16 * 1024;
/// Size of a pair in bytes that a feed in a group assumes for the first page of its snapshot.
pub(crate) const FEED_PAIR_SIZE_GUESS: usize = 16 * 1024;
/// Most bytes of changes in a round that feeds share, if the group has the memory.
pub(crate) const SHARED_ROUND_SIZE: usize = 4 * 1024 * 1024;
/// Bytes in a feed's own round from which it stays alone, because it could crowd the others out.
pub(crate) const SHARED_FEED_SIZE_MAX: usize = SHARED_ROUND_SIZE / 8;
/// Longest time for which a slow region delays the feeds of other regions.
pub(crate) const SHARED_ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Feeds of a group that read by themselves at one time: 2,500 rounds per second, but only a short
/// queue in a store.
pub(crate) const OWN_ROUNDS_MAX: usize = 128;
/// Shared rounds that are kept for slow consumers: three seconds or more.
pub(crate) const SHARED_ROUNDS_KEPT: usize = 32;

const _: () = assert!(HEARTBEAT_INTERVAL.as_millis() * 3 <= LOCK_TTL.as_millis());
const _: () = assert!(CALL_TIMEOUT.as_millis() < OPERATION_TIMEOUT.as_millis());
const _: () = assert!(REPLICA_TIMEOUT.as_millis() < CALL_TIMEOUT.as_millis());
const _: () = assert!(TIMESTAMPS_PER_CALL < kiva_base::Timestamp::PER_MS as usize);

/// Timeout of the steps that take a raw snapshot. A store spends at most half a second on each.
pub(crate) const RAW_SNAPSHOT_STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after a failed attempt at a raw snapshot, so that writes go on most of the time.
pub(crate) const RAW_SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Bytes of keys and values at which a message of an import ends. A store decodes it in one go.
pub(crate) const IMPORT_BATCH_SIZE: usize = 256 * 1024;

/// Number of pairs at which it ends as well.
pub(crate) const IMPORT_BATCH_PAIRS: usize = 4 * 1024;

/// Timeout of the import into one region, which waits for the imports of others.
pub(crate) const IMPORT_TIMEOUT: Duration = Duration::from_secs(60);
