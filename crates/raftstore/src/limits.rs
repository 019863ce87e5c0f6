//! Limits of this crate, each with its reason.

use std::time::Duration;

use kiva_raftlog::limits::LOG_BATCH_SIZE_MAX;

/// Largest command in one log entry, in bytes. Bounds the memory that a slow follower can pin, and
/// the size of batched writes.
pub const ENTRY_SIZE_MAX: usize = 8 * 1024 * 1024;

/// Largest number of regions created by one entry. More need several entries, because creating all
/// peers at once blocks the store loop.
pub const SPLIT_REGIONS_MAX: usize = 1024;

/// Largest number of current regions in an epoch error, besides the requested one. A client further
/// behind learns the rest from its next request, or from the scheduler.
pub const REGION_HINTS_MAX: usize = 16;

/// Ticks after a split during which the region is not checked again: five seconds of 50 ms. Clients
/// retry a request that finds changed regions, some ten times at most; repeated splits of a region
/// that is being filled would exceed that.
pub const SPLIT_COOLDOWN_TICKS: u64 = 100;

/// Ticks between checks of a region's load: a second of 50 ms.
pub const LOAD_CHECK_TICKS: u32 = 20;

/// Number of consecutive checks above the limit before a region is split by load. A load of a few
/// seconds would be over before the new regions could be moved.
pub const LOAD_SPLIT_CHECKS: usize = 10;

/// Sampling interval: the key of one request in this many is recorded. A prime, because requests
/// tend to be periodic.
pub const LOAD_SAMPLE_EVERY: u32 = 61;

/// Number of sampled keys per second. With 64 of them the load median is accurate to about a tenth.
pub const LOAD_SAMPLES_MAX: usize = 64;

/// Ticks for which the log is kept for a silent follower: a minute of 50 ms, enough for a restart.
/// It then gets the missing entries instead of a snapshot.
pub const LOG_RETENTION_TICKS: u32 = 1_200;

/// Number of entries that makes a truncation of the log worth an entry of its own.
pub const COMPACT_ENTRIES_MIN: u64 = 50;

/// The same in bytes, for large entries.
pub const COMPACT_BYTES_MIN: u64 = 1024 * 1024;

/// A replica may always lag by 1/256 of the log's limit: by default, a full window.
pub const LAG_SHARE: u64 = 256;

/// Number of stores whose full windows may wait for the disk of another one before it drops
/// appends. More than a cluster of three has, so that it rarely retransmits.
pub const UNSYNCED_SENDERS_MAX: usize = 3;

/// Most bytes of a region's entries in flight to a follower: a gigabit link with 130 ms of latency.
pub const WINDOW_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Split checks in a row that are skipped because the tables of the region have not grown.
pub const SPLIT_CHECKS_SKIPPED_MAX: u8 = 15;

/// Seconds over which the bytes read from a region are averaged. A backup needs a few for a region.
pub const READ_RAMP_CHECKS: u64 = 32;

/// Ticks between reports of a region with at least a hundredth of the load limit: ten seconds of 50
/// ms, so that hot regions are found while they are hot.
pub const HOT_REGION_REPORT_TICKS: u64 = 200;

/// Ticks after which a leader repeats its request for the ids of new regions, because request or
/// reply may be lost: a second of 50 ms, several times the usual latency.
pub const SPLIT_ID_RETRY_TICKS: u64 = 20;

/// Number of regions without a peer whose early messages are kept, because the split that creates
/// them is not applied yet. One message per sender; lost ones are resent.
pub const EARLY_MESSAGE_REGIONS_MAX: usize = 4096;

/// Ticks between checks for activity in a region.
pub const HIBERNATE_CHECK_TICKS: u64 = 5;

/// Ticks after which a new leader without any request hibernates: a second of 50 ms. After a
/// restart, or the failure of a store, all regions are awake at once.
pub const UNUSED_LEADER_HIBERNATE_TICKS: u64 = 20;

/// Ticks after which a merge message is resent, because it may be lost: a fifth of a second of 50
/// ms. The source region serves no requests meanwhile.
pub const MERGE_RESEND_TICKS: u64 = 4;

/// Ticks that a region stops serving requests for a merge: half a second of 50 ms, a third of some
/// clients' timeouts. Afterwards it tries to roll back.
pub const MERGE_TIMEOUT_TICKS: u64 = 10;

/// Overhead of an entry besides its command, in bytes: kind, version and length.
pub const ENTRY_OVERHEAD: usize = 32;

/// Limit of requests and envelopes waiting in a mailbox, in bytes; more are rejected or dropped.
/// Eight entries of the largest size, so that only load reaches the limit, never a single request.
pub const MAILBOX_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Number of messages in one iteration of a store loop, besides heartbeats. Ticks are handled
/// between iterations, so a busy region delays those of all others: this many writes, of some
/// 17,000 instructions each, take less than half a tick. Larger iterations would save nothing.
pub const ITERATION_MESSAGES_MAX: usize = 4096;

/// Size at which writes are no longer batched into one entry, in bytes. Far below
/// [`ENTRY_SIZE_MAX`]: followers catch up entry by entry, and larger batches save nothing.
pub const BATCHED_WRITES_MAX: usize = 256 * 1024;

/// Size limit of one batch for the engine, in bytes. A batch is one critical section of the
/// engine's writer.
pub const APPLY_BATCH_MAX: usize = 1024 * 1024;

/// Size from which a write of committed versions is worth tables of its own, and their syncs.
pub const INGEST_BYTES_MIN: usize = 4 * 1024 * 1024;

/// Least number of pairs in such a write. Fewer are a transaction with large values.
pub const INGEST_PAIRS_MIN: usize = 64;

/// Bytes of entries applied between checks of the engine's health. Less than the engine accepts
/// between its first warning and a write stall: a memtable.
pub const APPLY_HEALTH_CHECK_BYTES: usize = 4 * 1024 * 1024;

/// Time after which an iteration stops applying a backlog, so that its loop misses no tick.
pub const APPLY_TIME_MAX: Duration = Duration::from_millis(20);

/// Number of ticks that a loop makes up for after a pause. Twice the shortest election timeout: all
/// timeouts have fired by then, and every lease has expired.
pub const CATCH_UP_TICKS_MAX: u32 = 20;

/// Number of made-up ticks that count towards an election. A slightly late thread delays no
/// election, and an overloaded store does not take its own pauses for failed leaders. Otherwise
/// thousands of regions would campaign in every iteration.
pub const ELECTION_CATCH_UP_TICKS: u32 = 2;

/// Number of regions of a loop that elect leaders at the same time; hibernating ones wake up in
/// turn. An election takes some 100 µs on each store: with more of them, votes would arrive after
/// the next timeout, and no election would succeed.
pub const CONCURRENT_ELECTIONS_MAX: usize = 256;

/// Ticks for which a region without a leader counts as electing one: two seconds of 50 ms.
pub const ELECTION_PENDING_TICKS: u64 = 40;

/// Ticks for which writes wait during a leader transfer: a second of 50 ms, by when it has
/// succeeded or failed.
pub const TRANSFER_WAIT_TICKS_MAX: u64 = 20;

/// Time for which a leader waits for its own disk before it resigns, if the followers have the
/// entry. Longer than the hiccups of a busy disk, and short enough for the retries of clients.
pub const DISK_STALL_MIN: Duration = Duration::from_secs(1);

/// Factor by which that wait has to exceed the time that the followers took. Of equally slow disks
/// one takes up to twice as long as another, when an entry has just missed a sync.
pub const DISK_STALL_FACTOR: u32 = 4;

/// Slow score at which a store is an outlier. It takes two seconds of being behind by that factor,
/// which no hiccup lasts.
pub const OUTLIER_SCORE: u32 = 80;

/// Safety margin for expired data in a consistency check, in milliseconds: an hour after the
/// proposal. Replicas read their data within minutes, and their clocks may be wrong by almost as
/// much.
pub const EXPIRY_MARGIN_MS: u64 = 3_600_000;

/// Time in which all stores should have destroyed a range that one has. TiDB repeats the request
/// every ten minutes until they have.
pub const DESTRUCTION_TIME_MAX: Duration = Duration::from_secs(3_600);

/// Such ranges that a store remembers: the partitions of TiDB's largest table.
pub const DESTROYED_RANGES_MAX: usize = 8_192;

/// Read rate of a consistency check in bytes per second. A quarter of a disk's bandwidth, so that
/// clients are not affected. Not less, because obsolete tables are kept during the check.
pub const DIGEST_BYTES_PER_SECOND: u64 = 128 << 20;

/// Ticks after which a proposal times out with an unknown result: 10 s of 50 ms, longer than
/// clients wait.
pub const PROPOSAL_TIMEOUT_TICKS: u64 = 200;

/// Number of read-index requests that a leader keeps until a write is applied. Each stands for all
/// reads of one follower in one iteration.
pub const PENDING_READ_INDEX_MAX: usize = 1024;

const _: () = assert!(BATCHED_WRITES_MAX < ENTRY_SIZE_MAX);
const _: () = assert!(ENTRY_SIZE_MAX < MAILBOX_BYTES_MAX);

/// Payload size of a snapshot chunk in bytes. Both sides hold one or two in memory; the cost of a
/// sync, a checksum and a message is negligible for this size.
pub const SNAPSHOT_CHUNK_SIZE: usize = 1024 * 1024;

/// Largest accepted payload of a snapshot chunk in bytes. The first chunk has the region's record,
/// with two bounds of up to 64 KiB, and any chunk fits into one message of 4 MiB.
pub const SNAPSHOT_CHUNK_SIZE_MAX: usize = 2 * SNAPSHOT_CHUNK_SIZE;

/// Bytes of a snapshot written between syncs. A single sync at the end would keep the disk busy for
/// too long, and delay the log.
pub const SNAPSHOT_SYNC_BYTES: u64 = 8 * 1024 * 1024;

/// Largest batch for installing a snapshot or clearing a range, in bytes. Larger ones are ingested:
/// separate tables are not worthwhile for less, and a batch is held in memory.
pub const SNAPSHOT_BATCH_MAX: usize = 4 * 1024 * 1024;

/// Largest spool of an outgoing snapshot, in bytes. A larger region is usually all of its store, as
/// with etcd's API, and its engine snapshot then pins no more than a copy would take.
pub const SNAPSHOT_SPOOL_MAX: u64 = 1024 * 1024 * 1024;

/// Time for which an unused snapshot is kept. By then the leader would send a newer one.
pub const SNAPSHOT_RETENTION: Duration = Duration::from_secs(3600);

/// Time without progress after which either side aborts a snapshot. Longer than any sync and any
/// wait of the rate limiter.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(30);

/// Number of snapshots that a store sends at the same time. Each pins an engine snapshot and is
/// built while it is sent, so more of them would only all finish later.
pub const SNAPSHOTS_SENDING_MAX: usize = 4;

/// Number of snapshots that a store receives at the same time: two senders at their limit.
pub const SNAPSHOTS_RECEIVING_MAX: usize = 8;

const _: () = assert!(SNAPSHOT_CHUNK_SIZE <= SNAPSHOT_CHUNK_SIZE_MAX);
const _: () = assert!(SNAPSHOT_CHUNK_SIZE_MAX < 4 * 1024 * 1024);

/// Time after which the engine is flushed although the log has grown little. [`FLUSH_LOG_BYTES`]
/// bounds the replay after a restart; this limit is for nearly idle stores. It is long, because a
/// small flush of scattered keys causes much compaction.
pub const FLUSH_INTERVAL: Duration = Duration::from_secs(600);

/// Ticks after which all earlier writes of a region are in tables: 20 minutes of 50 ms, two flush
/// intervals.
pub const FLUSHED_AFTER_TICKS: u64 = 24_000;

/// Interval of checks if a flush is due.
pub const FLUSH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval of measuring the free disk space. Even a fast disk cannot fill the reserve in this
/// time.
pub const DISK_SPACE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Growth of the log, beyond two memtables, after which the engine is flushed if it has not done so
/// itself. The size of a segment: the unit in which the log is freed.
pub const FLUSH_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// Sync latency from which a second concurrent sync is delayed, so that more writes can share it.
/// On faster disks the timer would take longer than the sync.
pub const GROUP_SYNC_LATENCY_MIN: Duration = Duration::from_millis(1);
/// Delay of the second sync, as a fraction of the sync latency: a quarter.
pub const GROUP_SYNC_DELAY_DIVISOR: u32 = 4;

/// Time for which a stopping store continues to replicate accepted writes.
pub const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// Election timeouts after which an excluded replica asks again whether it was removed, ten seconds
/// by default. Until it knows, its keys are closed to snapshots of other regions.
pub(crate) const EXCLUDED_PEER_CHECK_TIMEOUTS: u64 = 20;

const _: () = assert!(ENTRY_SIZE_MAX < LOG_BATCH_SIZE_MAX);

/// Number of log segments that one round of GC frees without a pause.
pub const LOG_DELETE_BURST: u64 = 8;

/// Pause after each further one. Deleting gigabytes at once, as after giving up on a slow follower,
/// delays all syncs where the file system discards blocks.
pub const LOG_DELETE_PAUSE: Duration = Duration::from_millis(500);

/// Size at which a patch for lost keys ends, and a request for one. The apply loop writes it at
/// once.
pub const PATCH_BYTES: usize = 1024 * 1024;

/// Largest patch. It has room for the largest value, and fits into a frame.
pub const PATCH_BYTES_MAX: usize = 20 * 1024 * 1024;

/// Most bytes of entries by which a patch may be behind its receiver, whose apply loop reads them.
pub const PATCH_REPLAY_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Milliseconds by which the GC watermark of its receiver may rise before a patch is useless.
pub const PATCH_GC_MARGIN_MS: u64 = 5_000;

/// Most election timeouts between two requests for the same keys. The pause doubles up to that, so
/// that repeated answers leave room on a slow link.
pub const PATCH_RETRY_TIMEOUTS_MAX: u64 = 8;

/// Most election timeouts that a slow source gets for its next patch: enough for 0.5 Mbit/s.
pub const PATCH_WAIT_TIMEOUTS_MAX: u64 = 40;

/// Election timeouts for which a member's report of its damage holds. It repeats that in each.
pub const DAMAGE_REPORT_TIMEOUTS: u64 = 3;

/// Election timeouts after a failed snapshot for a divergent replica before the next one.
pub const RESYNC_PAUSE_TIMEOUTS: u64 = 10;

/// Election timeouts between the snapshots for a replica whose reports never pause: ten minutes.
pub const STALE_REPORT_TIMEOUTS: u64 = 1_200;

/// Longest pause between fruitless searches for space on a full disk, in steps of about a second.
pub const RECLAIM_PAUSE_STEPS_MAX: u32 = 15;

/// Shortest interval of the rounds of link probes: a little below that of a node's reports.
pub const LINK_PROBE_INTERVAL: Duration = Duration::from_millis(900);

/// Links whose turn it is in one round. With a thousand stores, each is probed twice a minute.
pub const LINK_PROBES_PER_ROUND: usize = 32;

/// Unanswered probes after which a link counts as broken.
pub const LINK_PROBES_MISSED_MAX: u32 = 5;

/// Most regions in one message of a roll call: 60 KiB, so that it delays no heartbeat.
pub const ROLL_CALL_REGIONS_MAX: usize = 4_096;

/// Longest wait for the answers to a roll call. Leaders stop to expect those of a silent store
/// after an election timeout.
pub const ROLL_CALL_TIMEOUT: Duration = Duration::from_millis(500);

/// Election timeouts for which a leader transfer waits for its target to catch up. The scheduler
/// repeats one that it still wants.
pub const TRANSFER_CATCH_UP_TIMEOUTS: u64 = 4;

/// Log entries that one request of a repair names.
pub const ENTRY_REQUEST_MAX: usize = 1_024;

/// Election timeouts without an answer after which a replica asks for a snapshot in place of the
/// entries that it cannot read. The others may have compacted them.
pub const ENTRY_REPAIR_TIMEOUTS: u64 = 8;
