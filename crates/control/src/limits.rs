//! Limits and timeouts, each with the reason for its value.

use std::ops::Range;
use std::time::Duration;

use kiva_kv::limits::UPLOAD_IDLE_MAX;
use kiva_scheduler::limits::STORE_DOWN_MS_MIN;

/// Interval at which a store reports its lock waits to the scheduler. Most waits are shorter.
pub const LOCK_WAITS_INTERVAL: Duration = Duration::from_millis(100);

/// Reported lock waits, those of the oldest transactions first: 200 KB. Deadlocks are detected by
/// their youngest transaction, so with more waits some last until the lock timeout.
pub const LOCK_WAITS_REPORTED_MAX: usize = 4_000;

/// Wait for an answer of the scheduler after which a store asks the other members for the leader.
pub const SCHEDULER_SLOW_CALL: Duration = Duration::from_millis(300);

/// Interval of store heartbeats without changes. Leaders send the heartbeats of regions.
pub const STORE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a store fetches the GC safe point.
pub const SAFE_POINT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The same while the safe point is only seconds old.
pub const SAFE_POINT_POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);

/// Interval of the safe timestamps of hibernating regions, the same as that of the others.
pub const IDLE_SAFE_TS_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of searches for orphaned locks; a command that meets one starts a search at once.
pub const ORPHANS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Concurrent resolutions of orphaned locks, by transaction. Each takes some calls, and longer only
/// if a region has no leader.
pub const ORPHANS_IN_FLIGHT_MAX: usize = 16;

/// Timeout of a resolution; later searches find the locks again.
pub const ORPHANS_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of searches for abandoned uploads, which so outlive their limit by a fifth at most.
pub const UPLOADS_POLL_INTERVAL: Duration = Duration::from_secs(UPLOAD_IDLE_MAX.as_secs() / 5);

/// Interval of checks whether the store has become slow or fast since its last heartbeat.
pub const SLOWNESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Queued requests of store loops to the scheduler; further ones are dropped and repeated. Also the
/// capacity of the heartbeat stream.
pub const REPORTS_QUEUED_MAX: usize = 16 * 1024;

/// Interval of warnings about stale replicas that are kept. Each asks again every few seconds.
pub const STALE_REPLICA_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Time without a report after which a store whose heartbeat stream has ended counts as gone: one
/// interval and a half.
pub const REPORT_OVERDUE: Duration = Duration::from_millis(1_500);

/// Pause between the requests of a drain. Each has the scheduler look at all regions.
pub(crate) const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Time after which a stopping store gives up if no leader has left: four patrols.
pub const RESIGN_SILENCE_MAX: Duration = Duration::from_secs(2);

/// Longest wait of a stopping store for its leaders to leave. systemd kills it after 90 seconds.
pub const RESIGN_TIME_MAX: Duration = Duration::from_secs(30);

/// Time for which a node that has resigned still tells its clients the new leaders.
pub const RESIGN_LINGER: Duration = Duration::from_millis(500);

/// Time of regular answers after which a store offers to take over leaders. If the scheduler has
/// just returned, every store that can reach it has done so by then.
pub(crate) const CONTACT_STEADY_AFTER: Duration = Duration::from_secs(5);

/// Interval of the rounds of such a handover, each of which moves up to 256 leaders.
pub(crate) const HANDOVER_INTERVAL: Duration = Duration::from_millis(250);

/// Shortest and longest interval between rounds of garbage collection. In a round every store
/// scans its locks.
pub const GC_INTERVAL: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(600);

/// Longest pause after a round that has failed. It lets a store restart.
pub const GC_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout of one request in such a round. No client waits for it.
pub const GC_TIMEOUT: Duration = Duration::from_secs(30);

/// Time without a leader after which requests that require one end: several elections.
pub const ETCD_LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// Raft tick of the scheduler's members. They exchange few messages, and requests for timestamps
/// wait for a leader: a lost one is replaced within a second.
pub const MEMBER_TICK: Duration = Duration::from_millis(30);

/// Interval at which a member saves and registers the next generation of its directory. A copy from
/// the last interval goes unnoticed. Each costs every member two syncs, a flush and a record.
pub const GENERATION_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which members tell each other what they know about their directories.
pub const MEMBER_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Wait of a starting member for these answers. A machine that is down delays each start by it.
pub const MEMBER_CHECK_WAIT_MAX: Duration = Duration::from_secs(1);

/// Wait of a lone member, before it creates a cluster, for the members of an earlier one.
pub const FOUNDING_WAIT: Duration = MEMBER_CHECK_INTERVAL.saturating_mul(2);

/// Time after that in which the nodes of an earlier cluster still stop it: enough for their
/// machines to boot. Later, a forgotten node must not stop a cluster that is in use.
pub const FOUNDING_DOUBT_MAX: Duration = Duration::from_secs(600);

/// Time between two surveys of a recovery: enough for an election and a split.
pub(crate) const RECOVERY_SETTLE_TIME: Duration = Duration::from_secs(2);

/// Surveys after which a recovery gives up on a cluster that keeps changing.
pub(crate) const RECOVERY_SURVEYS_MAX: u32 = 15;

const _: () = assert!(STORE_DOWN_MS_MIN as u128 > STORE_HEARTBEAT_INTERVAL.as_millis());

/// Timeout for a fresh timestamp, with which a store checks that another one is not in the future.
/// Reads go on without a scheduler.
pub const TIMESTAMP_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval at which a node with TLS asks for changes of users and roles.
pub const POLICY_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same before its first answer, and for a member during an upgrade.
pub const URGENT_POLICY_POLL_INTERVAL: Duration = Duration::from_millis(100);
