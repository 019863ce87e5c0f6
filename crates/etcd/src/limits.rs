//! Limits and intervals, each with its reason.

use std::time::Duration;

/// Longest key in bytes. Its encoding in the history has to fit the engine's limit.
pub const KEY_SIZE_MAX: usize = 48 * 1024;
/// Longest value in bytes: the largest request that etcd's documentation recommends.
pub const VALUE_SIZE_MAX: usize = 10 * 1024 * 1024;
/// Longest value below cluster version 4, whose members have entries of 8 MiB.
pub const EARLIER_VALUE_SIZE_MAX: usize = 3 * 1024 * 1024;
/// Largest log entry. It has room for a value and the one that it replaces.
pub const ENTRY_SIZE_MAX: usize = 22 * 1024 * 1024;
/// Largest response that clients accept.
pub const RESPONSE_SIZE_MAX: usize = i32::MAX as usize;
/// Bytes by which a transaction's response may exceed the database before a further range is
/// refused. Each of its operations could list all keys again.
pub const TXN_REREAD_SIZE_MAX: i64 = 64 * 1024 * 1024;
/// Largest record of all users and roles: some ten thousand of them.
pub const AUTH_SIZE_MAX: usize = 4 * 1024 * 1024;
/// Bytes from which a batch takes no further command.
pub const BATCH_SIZE: usize = 512 * 1024;
/// Most batches that are proposed and not answered.
pub const BATCHES_IN_FLIGHT_MAX: usize = 4;
/// Batches after which the sequencer has forgotten a shorter latency.
pub const LATENCY_WINDOW: u32 = 64;
/// Most commands of a batch, which bounds the wait of the first one.
pub const BATCH_COMMANDS_MAX: usize = 1024;
/// Bytes from which the changes of a batch continue in another log entry.
pub const ENTRY_SIZE: usize = 1024 * 1024;
/// Memory of waiting commands from which those of callers that have left are dropped early.
pub const QUEUE_PURGE_SIZE: usize = 16 * 1024 * 1024;
/// Memory of a command or an event besides its keys and values.
pub const ITEM_OVERHEAD: usize = 256;
/// Batches that a follower has in flight to the leader: one is replicated while the next waits.
pub const FORWARDS_MAX: usize = 2;
/// Longest wait for the callers of the last batch, so that they share the next one as well.
pub const GATHER_DELAY: Duration = Duration::from_millis(1);
/// Commands from which a batch waits for no more: beyond them it would only leave cores idle.
pub const GATHERED_MAX: usize = 128;
/// Time without a write after which followers get the last commit in a message of its own.
pub const ANNOUNCE_DELAY: Duration = Duration::from_millis(1);
/// Size of the parts of an encoded list, which stay in the processor's cache until they are sent.
pub const CHUNK_SIZE: usize = 64 * 1024;
/// Size of the parts of `RangeStream`.
pub const STREAM_PART_SIZE: usize = 512 * 1024;
/// Bytes up to which a list is read on the thread of its connection: some dozen keys.
pub const SHORT_LIST_SIZE: usize = 16 * 1024;
/// Memory of the ring of recent events. Watches that are further behind read the engine.
pub const RING_SIZE: usize = 16 * 1024 * 1024;
/// Bytes of events that a watch stream takes at a time, unless one revision has more.
pub const WATCH_STEP_SIZE: usize = 256 * 1024;
/// Most watches of a stream.
pub const WATCHES_MAX: usize = 1 << 20;
/// Bytes of deletes that a batch spends on compacted history, so that writes stay steady.
pub const SWEEP_SIZE: usize = 16 * 1024;
/// Longest wait of a request while the group applies nothing. etcd allows as much in all.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Interval at which a waiting request looks whether the group has applied anything.
pub const PROGRESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Pause before a request looks for the leader again.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Pause before an expiry or a sweep that has met unreadable data is tried again.
pub const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);
/// Interval of checks for expired leases and installed snapshots.
pub const TICK: Duration = Duration::from_millis(100);
/// Gap between two checks for expired leases from which the leader counts as stalled.
pub const STALL_MIN: Duration = Duration::from_millis(500);
/// Time after a stall for the renewals that it has held up. etcd's client tries twice a second.
pub const STALL_GRACE: Duration = Duration::from_secs(1);
/// Interval at which a migration copies leases and users, and tries again after a failure.
pub const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Most leases or watch responses of its source in one command.
pub const FOLLOW_BATCH: usize = 256;
/// Bytes of keys and values that a migration compares at a time: a short read for its source.
pub const COMPARE_PAGE_SIZE: usize = 2 * 1024 * 1024;
/// Most rounds in which a comparison tries to catch up with a source that changes.
pub const COMPARE_ROUNDS_MAX: usize = 10;
/// Longest round after which a takeover fences its source. The writers' pause is another such round
/// and two writes, and is to stay below a second.
pub const CATCH_UP_TIME_MAX: Duration = Duration::from_millis(700);
/// Time after which a takeover that is held up lifts its fence.
pub const FENCE_TIME_MAX: Duration = Duration::from_secs(2);
/// Time after which the leader takes the request of a takeover for gone.
pub const TAKEOVER_EXPIRY: Duration = Duration::from_secs(5);
/// Longest wait of a forced takeover for its source: well within the 5 s of `etcdctl`.
pub const FORCE_PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// Bytes of the requests in etcd's log that an import tries on the database. More count as writes.
pub const UNAPPLIED_SIZE_MAX: usize = 64 * 1024 * 1024;
/// Shortest TTL of a lease in seconds: longer than an election.
pub const LEASE_TTL_MIN: i64 = 2;
/// Longest TTL of a lease in seconds, as in etcd.
pub const LEASE_TTL_MAX: i64 = 9_000_000_000;
/// Keys of a counted block. A count scans about one block, and adds up the others.
pub const COUNT_BLOCK_KEYS: i64 = 128;
/// Bytes of the database for each key of a block, where that makes blocks larger. So their bounds
/// take about twice as much memory, however many keys there are.
pub const COUNT_BLOCK_SHARE: i64 = 4 * 1024 * 1024;
/// Memory of the counted blocks: enough for all of them, also with the smallest keys.
pub const COUNT_INDEX_SIZE_MAX: usize = 32 * 1024 * 1024;
/// Revisions at which a block keeps its count, so that lists at different ones each find their own.
pub const COUNTS_PER_BLOCK: usize = 4;
/// Changes for each key of a range beyond which a scan is less work than correcting its count.
pub const CHANGES_PER_KEY_MAX: i64 = 2;

const _: () = assert!(ENTRY_SIZE + 2 * VALUE_SIZE_MAX + 8 * KEY_SIZE_MAX < ENTRY_SIZE_MAX);
const _: () = assert!(KEY_SIZE_MAX / 8 * 9 + 32 < kiva_engine::limits::KEY_SIZE_MAX);
const _: () = assert!(2 * FENCE_TIME_MAX.as_millis() <= TAKEOVER_EXPIRY.as_millis());
