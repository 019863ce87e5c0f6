//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

/// Queued instructions for the leaders on one store. Fewer operators run at a time, and dropped
/// instructions are repeated.
pub const INSTRUCTIONS_MAX: usize = 256;

/// Regions per request on a stream of region lookups. Clients ask for up to 10,000 at a time.
pub const REGIONS_QUERIED_MAX: usize = 16 * 1024;

/// Longest wait of such a request for regions without a leader: an election. It delays all other
/// lookups of the same client.
pub const REGION_QUERY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Requests that a stream still answers after a shutdown was requested.
pub const DRAINED_REQUESTS_MAX: usize = 256;

/// Longest wait of a call for a scheduler leader. An election takes a third of it, and clients give
/// up later.
pub const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);

/// Interval of attempts to reach the leader during that wait.
pub const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Time for which a follower keeps a call that was forwarded to it. Its sender may just have been
/// the first to learn that it leads.
pub const MISDIRECTED_WAIT: Duration = Duration::from_millis(60);

/// Size of a log segment of a member in bytes: some hundred thousand records.
pub const MEMBER_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// Free disk space in percent below which metrics count a store as low on space, as PD's do.
pub const LOW_SPACE_PERCENT: u64 = 20;

/// Bytes that the scheduler keeps of a name in an activity report.
pub const ACTIVITY_NAME_SIZE_MAX: usize = 64;

/// Bytes that it keeps of an error there: a path and a sentence.
pub const ACTIVITY_ERROR_SIZE_MAX: usize = 512;

/// Largest status document in bytes. A store takes less than one kilobyte of it.
pub const STATUS_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Longest wait of the status for the state of a restore, which the group of etcd's API keeps.
pub const RESTORE_STATE_WAIT: Duration = Duration::from_secs(1);

/// Longest wait of a member for the status from a leader that has stopped answering.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout of the connection by which the status tells a stopped store from an unreachable one.
pub const STORE_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Requests of a stream of timestamps that share one confirmation by a quorum.
pub const TIMESTAMP_REQUESTS_BATCHED_MAX: usize = 1_024;

/// Default time from the last new binary to the automatic finish of an upgrade, in milliseconds: a
/// day's load shows most reasons to go back.
pub const UPGRADE_DELAY_MS: u32 = 24 * 60 * 60 * 1_000;

/// Longest wait of a client for requested splits: several times their duration, and less than the
/// timeout of clients, which repeat the request for the missing ones.
pub const SPLIT_WAIT_MAX: Duration = Duration::from_secs(2);

/// Longest wait of a request to scatter new regions for their first heartbeats: about an election.
pub const SCATTER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Shortest interval of checks whether the requested splits are done.
pub const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time without a matching heartbeat after which a leader is told again to split its region.
pub const SPLIT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Block cache of the scheduler's engine in bytes. All of its state is in memory as well.
pub const SCHEDULER_CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// Memtable of the scheduler's engine in bytes: some hundred thousand updates of timestamps and
/// regions.
pub const SCHEDULER_MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;

/// Time in which the scrub reads that engine, of some megabytes. It is short, because a member can
/// repair its settings and the list of members only while it runs: it needs them to start.
pub const SCHEDULER_SCRUB_INTERVAL: Duration = Duration::from_secs(60);

/// Shortest Raft tick in milliseconds: with a shorter one, a delayed thread looks like a lost
/// leader.
pub const TICK_MS_MIN: u32 = 10;

/// Longest Raft tick in milliseconds: a lost leader is noticed after half a minute.
pub const TICK_MS_MAX: u32 = 2_000;

/// Regions per response of a list. With boundaries of usual length that is a megabyte.
pub const REGIONS_LISTED_MAX: usize = 10_000;

/// Regions of an HTTP response that are encoded at a time: about a millisecond, for which
/// timestamps may wait.
pub const REGIONS_ENCODED_MAX: usize = 128;

/// Finished operators per response.
pub const OUTCOMES_LISTED_MAX: usize = 1_000;

/// Maximum length of the name of a resource group in bytes: the 64 characters of an SQL identifier.
pub const RESOURCE_GROUP_NAME_MAX: usize = 256;

/// Maximum size of an HTTP request with placement rules or labels: those of a table with 8,192
/// partitions arrive together.
pub const RULES_BODY_MAX: usize = 12 * 1024 * 1024;

/// Bytes from which a page of exported metadata takes no further record.
pub const METADATA_PAGE_BYTES: usize = 1024 * 1024;
