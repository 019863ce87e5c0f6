//! Limits of the scheduler, each with the reason for its value.

use std::ops::Range;
use std::time::Duration;

use kiva_base::Timestamp;

/// Length of the timestamp window that is saved in advance. A restart skips at most this much. An
/// idle scheduler writes nothing, a busy one once per half window.
pub const TIMESTAMP_WINDOW: Duration = Duration::from_secs(3);

/// Length of that window before a leader transfer. Locks age by what the successor skips, and
/// those of official clients live for three seconds.
pub const TIMESTAMP_WINDOW_SHORT: Duration = Duration::from_millis(250);

/// Maximum lead of the timestamp oracle over its clock when a millisecond has too few timestamps.
/// Beyond it requests are rejected, because locks would seem to expire early.
pub const TIMESTAMP_AHEAD_MAX: Duration = Duration::from_secs(10);

/// Largest jump of the system clock that the oracle follows at once, as a correction. After a
/// larger one the clock was or is wrong, and the oracle approaches it at double speed.
pub const CLOCK_CORRECTION_MAX: Duration = Duration::from_secs(1);

/// Largest difference at which two clocks still agree. It covers a window of timestamps, an
/// election, and the delay of a report, and is far below any GC life time.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5);

/// Longest wait of a new leader's first timestamp for the clocks of other nodes: two reports.
pub const CLOCK_VOTE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Age at which the report of a node no longer counts. Nodes report once a second.
pub const NODE_REPORT_AGE_MAX: Duration = Duration::from_secs(5);

/// Regions without a leader in one report. That many show an outage, and take 40 KB.
pub const LEADERLESS_REPORTED_MAX: usize = 4_096;

/// Characters that the scheduler keeps of the path of a hung disk.
pub const DISK_PATH_MAX: usize = 256;

/// Largest advance of the timestamp oracle on request. It covers a clock in the wrong time zone. An
/// advance cannot be undone, and the oracle runs at half speed until the system clock catches up.
pub const TIMESTAMP_ADVANCE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// Ids that a recovered scheduler skips: far more than lost members can have allocated unnoticed.
pub const RECOVERY_ID_GAP: u64 = 100_000_000;

/// Lead of a recovered scheduler's timestamps over its clock and over all that it knows of. It
/// covers the window of a lost leader, and clocks that differ by seconds.
pub const RECOVERY_TIMESTAMP_GAP: Duration = Duration::from_secs(10);

/// Maximum number of timestamps per request: those of one millisecond, because they share it.
pub const TIMESTAMPS_MAX: u32 = Timestamp::PER_MS as u32;

/// Latest accepted system time in Unix milliseconds: beyond the year 3000, half of the timestamp
/// range is used up.
pub const WALL_MAX_MS: u64 = 1 << 45;

/// Number of ids reserved at a time. A restart skips the rest of them.
pub const IDS_BATCH: u64 = 1_000;

/// Number of remaining ids at which the leader reserves more, because placement takes ids without
/// waiting.
pub const IDS_LOW: u64 = 100;

/// Maximum number of ids per request. A split into hundreds of regions needs some thousand.
pub const IDS_MAX: u32 = 100_000;

/// Maximum number of regions saved at a time, so that a cluster that starts with many regions does
/// not block the storage for long.
pub const REGIONS_SAVED_MAX: usize = 1_000;

/// Regions that are copied under one lock: some tens of microseconds, for which heartbeats wait.
pub const REGIONS_COPIED_MAX: usize = 1_024;

/// Interval at which a member checks whether it leads. Part of the failover time.
pub const LEADERSHIP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum time that a stopping leader waits for its successor.
pub const LEADERSHIP_TRANSFER_MAX: Duration = Duration::from_millis(500);

/// Interval of the leader's background maintenance.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum length of a service name in bytes. It is part of a record key.
pub const SERVICE_NAME_MAX: usize = 1_024;

/// Time without heartbeats after which a store gets no new peers: two heartbeats are missing.
pub const STORE_DISCONNECTED: Duration = Duration::from_secs(20);

/// Time after a store's heartbeat stream ends in which its regions are expected to elect new
/// leaders. An election takes at most a second unless votes are split. Afterwards the last known
/// leader is the best guess: the store may have lost only its connection to the scheduler.
pub const LEADER_CHANGE_MAX: Duration = Duration::from_secs(2);

/// Minimum of the time after which a store is down, in milliseconds: a single missing heartbeat
/// must not suffice.
pub const STORE_DOWN_MS_MIN: u32 = 15_000;

/// Maximum of the time after which a store is down, in milliseconds: within a day, a region may
/// lose another peer.
pub const STORE_DOWN_MS_MAX: u32 = 24 * 60 * 60 * 1_000;

/// Longest election timeout that can be set, in milliseconds. Clients give up after twice as long.
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 5_000;

/// Lowest rate of snapshots that can be set, in bytes per second. Below it their receivers would
/// time out between two chunks.
pub const SNAPSHOT_RATE_MIN: u64 = 1 << 20;

/// Time for which the scheduler's leader stays before it makes way for a preferred zone. A member
/// that has handed over for its shutdown is gone by then.
pub const PREFERRED_LEADER_DELAY: Duration = Duration::from_secs(5);

/// Characters that the scheduler keeps of the zone of a member.
pub const ZONE_NAME_MAX: usize = 256;

/// Maximum number of peers per region. Each one costs a message per write.
pub const REPLICAS_MAX: u32 = 9;

/// Maximum number of labels per store: every reply that lists stores contains them.
pub const LABELS_MAX: usize = 32;

/// Maximum number of placement rules: each region is checked against all of them.
pub const RULES_MAX: usize = 100;

/// Maximum length of a rule name in bytes. It is part of a record key.
pub const RULE_NAME_MAX: usize = 128;

/// Maximum number of rules in all groups. A table has a few per partition, and every change
/// rebuilds their index.
pub const GROUP_RULES_MAX: usize = 100_000;

/// Maximum number of ranges in all label rules, for the same reason.
pub const LABEL_RANGES_MAX: usize = 100_000;

/// Maximum length of the name of a label rule in bytes: enough for the names of a database, a table
/// and a partition.
pub const LABEL_RULE_NAME_MAX: usize = 1_024;

/// Maximum size of the records of one change of rule groups or labels: half of a Raft entry.
pub const CHANGE_SIZE_MAX: usize = kiva_raftstore::limits::ENTRY_SIZE_MAX / 2;

/// Bounds of the period for which a client gets tokens. Clients ask for five seconds.
pub const QUOTA_PERIOD: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(20);

/// Time without a request after which a client has no share of a quota. Idle clients ask every
/// twenty seconds.
pub const QUOTA_CLIENT_TTL: Duration = Duration::from_secs(30);

/// Maximum number of clients that share the quota of a group: each request looks at all of them.
pub const QUOTA_CLIENTS_MAX: usize = 1_024;

/// Maximum weight of a store in percent: a hundred times the default.
pub const WEIGHT_MAX: u32 = 10_000;

/// Number of finished operators in the saved history.
pub const OPERATOR_HISTORY_MAX: u64 = 1_000;

/// Free disk space in percent below which a store gets no more peers: its existing peers grow, and
/// a full disk rejects writes.
pub const STORE_FULL_PERCENT: u64 = 5;

/// Maximum number of running operators that tasks start in a small cluster. Each one costs a
/// snapshot.
pub const TASK_OPERATORS_MIN: usize = 64;

/// Maximum number of such operators per store in a large cluster.
pub const TASK_OPERATORS_PER_STORE: usize = 4;

/// Load in keys per second from which the placement of a region matters.
pub const HOT_KEYS_PER_S: u64 = 1_000;

/// Share of the average load of a store, in percent, that makes a region hot: if all regions are
/// equally busy, none is hot.
pub const HOT_PERCENT: u64 = 10;

/// Load in keys per second below which load balancing ignores a region.
pub const BUSY_KEYS_PER_S: u64 = 100;

/// Load above the average, in percent, from which a store moves regions away.
pub const LOAD_TOLERANCE_PERCENT: u64 = 20;

/// Time for which a region stays after a move for its load. By then heartbeats show the effect.
pub const LOAD_MOVE_COOLDOWN: Duration = Duration::from_secs(180);

/// Maximum number of leader transfers that tasks run at a time. Each one costs an election, in
/// which the region is unavailable for some milliseconds.
pub const LEADER_TRANSFERS_MAX: usize = 128;

/// Difference in leaders between two stores from which one moves. A leader that an administrator
/// moves by hand in a small cluster therefore stays there.
pub const LEADER_TOLERANCE_MIN: usize = 3;

/// Maximum size of a merged region in bytes: a quarter below the split size, so that it is not
/// split again soon. Regions up to an eighth of it are small.
pub const MERGED_BYTES_MAX: u64 = 192 * 1024 * 1024;

/// Maximum number of keys of a merged region, for the same reason.
pub const MERGED_KEYS_MAX: u64 = 1_920_000;

/// Load in keys per second above which a region is not merged, because a merge makes it unavailable
/// for a moment.
pub const MERGE_KEYS_PER_S_MAX: u64 = 10;

/// Number of regions up to which a cluster does not merge any.
pub const MERGE_REGIONS_MIN: usize = 64;

/// Time for which a region must be small, with the same range, before it is merged. Clients that
/// split regions in advance have this long to fill them.
pub const MERGE_AFTER: Duration = Duration::from_secs(3600);

/// Default time for which old versions are kept. The updates of ten minutes fit on any disk.
pub const GC_LIFE_TIME: Duration = Duration::from_secs(600);

/// Default age up to which a snapshot in use holds the safe point: what JuiceFS expects of a
/// cluster. Longer reads need a GC barrier.
pub const GC_SNAPSHOT_LIFE_TIME: Duration = Duration::from_secs(3 * 3_600);

/// Steps per GC life time in which the barriers of snapshots change, and so about their largest
/// number. A snapshot that is younger than one step gets none, so ordinary reads cause no writes.
pub const GC_SNAPSHOT_STEPS: u32 = 10;

/// GC life times without progress after which collection has stalled. By default that is four
/// hours: longer than a snapshot holds it, and than the interval of clients that collect.
pub const GC_STALL_LIFE_TIMES: u32 = 24;

/// Shortest time without progress after which collection has stalled: many rounds and elections.
pub const GC_STALL_MIN: Duration = Duration::from_secs(60);

/// Minimum weight of a region in data balancing, in bytes: every peer costs memory and messages,
/// however little data it has.
pub const REGION_WEIGHT_MIN: u64 = 1 << 20;

/// Number of regions per store that one run of data balancing considers. The next run continues
/// from there.
pub const BALANCE_ATTEMPTS: usize = 32;

/// Moves that one run of a balancer starts. Each takes a look at all stores, while the running
/// operators wait for their next steps.
pub const BALANCE_MOVES_MAX: usize = 64;

/// Interval between runs of the balancers while there is something to balance.
pub const BALANCE_INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Maximum interval of the balancers, and so the time until a new store gets its first region.
pub const BALANCE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Default limit of peers that are added to a store at a time: their snapshots share its disk.
pub const ARRIVING_MAX: usize = 8;

/// Default limit of running merges.
pub const MERGES_MAX: usize = 64;

/// Interval of patrols.
pub const PATROL_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum number of regions per patrol. The next patrol continues from there.
pub const PATROL_REGIONS_MAX: usize = 4_096;

/// Regions of one store that a patrol checks out of turn, because that store has to shed them.
pub const URGENT_REGIONS_PER_STORE: usize = 256;

/// Time for which balancing pauses after a repair had to wait for other operators: some patrols.
pub const REPAIR_PRECEDENCE: Duration = Duration::from_secs(2);

/// Bytes that count as much as a key for load balancing. From about this size on, the disk or the
/// network limits a store before its processors do.
pub const LOAD_BYTES_PER_KEY: u64 = 4_096;

/// Timeout of a leader transfer, which takes an election at most.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a membership change. The snapshot of a full region takes a minute or two at the
/// snapshot rate limit.
pub const CHANGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Timeout of a new peer that responds and waits for its snapshot. Eight full regions take 45
/// minutes over a link of 10 Mbit/s, and a timeout would start them all over.
pub const COPY_TIMEOUT: Duration = Duration::from_secs(4 * 3_600);

/// Time after which a fast step is sent again, because the message was lost.
pub const RESEND_FAST: Duration = Duration::from_secs(2);

/// Time after which a step that moves data is sent again.
pub const RESEND_SLOW: Duration = Duration::from_secs(5);

/// Time for which finished operators are kept in memory.
pub const FINISHED_KEPT: Duration = Duration::from_secs(10 * 60);

/// Maximum number of finished operators kept in memory.
pub const FINISHED_MAX: usize = 1_024;

/// Share of every store's regions, in percent, that must have sent a heartbeat before checkers
/// start: the saved regions are older than those of their leaders.
pub const REPORTED_PERCENT: usize = 80;

/// Time after which checkers start in any case: some leaders may never report.
pub const REPORTED_WAIT: Duration = Duration::from_secs(5 * 60);

/// Time for which the reported lock waits of a store are valid: three report intervals, and a third
/// of the shortest lock wait timeout.
pub const LOCK_WAIT_TTL: Duration = Duration::from_millis(300);

/// Number of scatter groups whose placement is remembered. A group is usually a table.
pub const SCATTER_GROUPS_MAX: usize = 256;

/// Time after which an unused scatter group is forgotten, as in PD: its regions may have moved.
pub const SCATTER_GROUP_TTL: Duration = Duration::from_secs(180);

/// Characters of the name of a scatter group that count.
pub const SCATTER_GROUP_CHARS_MAX: usize = 64;

/// Time for a starting store to find a scheduler, and for a member to find the others.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before the next attempt to reach a scheduler.
pub const SCHEDULER_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Timeout of a call to the scheduler.
pub const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval of reports of the resolved timestamp. Clients with stale reads ask for it every two
/// seconds.
pub const RESOLVED_TS_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between the version reports of a node: the delay of a new cluster version or a drain.
pub const VERSION_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Most lagging nodes that are taken from one report.
pub const LAGS_REPORTED_MAX: usize = 4_096;

/// Election timeouts after the start of a store until its leaders have reported whether it lags:
/// one for a hibernating leader to wake, and two for its checks.
pub const START_DOUBT_TIMEOUTS: u32 = 3;

/// Time for which a node counts as stopping after it has last said so. By then its silence has been
/// noticed, even with the longest election timeout.
pub const STOP_ANNOUNCEMENT_TTL: Duration = Duration::from_millis(3 * ELECTION_TIMEOUT_MS_MAX);

/// Time for which a node gets no leaders after its second failure. It doubles with each one.
pub const LEADER_BACKOFF_MIN: Duration = Duration::from_secs(10);

/// Longest such time. After twice as long without a failure, the earlier ones are forgotten.
pub const LEADER_BACKOFF_MAX: Duration = Duration::from_secs(320);

/// Time without such a report after which a store hands over its leaders, and gets no new ones.
pub const STORE_SILENT: Duration = Duration::from_secs(3);

/// Time after the end of a store's process in which its last report may still arrive.
pub const REPORT_TRANSIT_MAX: Duration = Duration::from_millis(500);

/// Time for which a write of the Raft log waits before its disk counts as hung, and the server as
/// not ready. Longer than a leader waits: that has a better disk to compare with.
pub const DISK_HUNG_AFTER: Duration = Duration::from_secs(3);

/// Longest round trip after which the cluster time in an answer is still used.
pub const CLUSTER_TIME_DELAY_MAX: Duration = Duration::from_secs(1);

/// Time for which the reported versions of a node are valid: several reports may get lost.
pub const VERSION_REPORT_TTL: Duration = Duration::from_secs(10);

/// Latest events that are kept: a few hundred kilobytes.
pub const EVENTS_MAX: u64 = 1_000;

/// Characters that are kept of the subject and of the text of an event.
pub const EVENT_TEXT_MAX: usize = 200;

/// Time in which repetitions of an event are only counted, so that a repair displaces no others.
pub const EVENT_MERGE_MS: u64 = 600_000;

/// Most time by which a permit may be short of a request, instead of being saved again.
pub const PERMIT_RENEWAL_SLACK: Duration = Duration::from_secs(5);

/// Longest time of a permit to stop. A forgotten one must not block all others for good.
pub const PERMIT_TIME_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Largest `arriving-max` that a scheduler of cluster version 1 loads.
pub const VERSION_1_ARRIVING_MAX: usize = 1_024;

/// Tick of all stores of cluster version 1, whatever the setting of their cluster.
pub const VERSION_1_TICK_MS: u32 = 50;

const _: () = assert!(TRANSFER_TIMEOUT.as_millis() > 2 * RESEND_FAST.as_millis());
const _: () = assert!(IDS_LOW < IDS_BATCH);
const _: () = assert!(MAINTENANCE_INTERVAL.as_millis() * 3 <= TIMESTAMP_WINDOW.as_millis());
const _: () = assert!(TIMESTAMPS_MAX as u64 == Timestamp::PER_MS);
const _: () = assert!(TIMESTAMP_WINDOW.as_millis() < CLOCK_SKEW_MAX.as_millis());

/// Most entries of the range journal. Beyond that the oldest ones are merged.
pub const RANGE_JOURNAL_MAX: usize = 4_096;

/// Longest bound of a range in that journal, in bytes, so that all of it fits into one response.
pub const RANGE_JOURNAL_KEY_MAX: usize = 128;

/// Longest wait of a change of the users for the nodes. It is shorter than the timeout of
/// `kiva ctl`.
pub const POLICY_WAIT_MAX: Duration = Duration::from_secs(5);
/// The same for nodes that seem to be down, and for a restore, whose calls have a short timeout.
/// Each node asks once a second.
pub const POLICY_WAIT_SHORT: Duration = Duration::from_secs(2);
/// Interval at which it looks for their confirmations.
pub const POLICY_CHECK_INTERVAL: Duration = Duration::from_millis(20);
