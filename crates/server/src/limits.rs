//! Limits and timeouts of a server, each with the reason for its value.

use std::ops::Range;
use std::time::Duration;

use kiva_scheduler::limits::STORE_DOWN_MS_MIN;

/// Largest gRPC request in bytes, and largest command of a batch stream: twice the largest entry of
/// the Raft log. Frames of a stream have no limit.
pub const REQUEST_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Largest encoded gRPC response in bytes. Clients refuse more than 4 MiB by default, and pages are
/// well below that; this limit only stops a bug before it fills the memory.
pub const RESPONSE_SIZE_MAX: usize = 64 * 1024 * 1024;

/// Largest value accepted from clients with a fixed response limit of 4 MiB. The remainder is for
/// the key and the other fields of a response.
pub const FIXED_CLIENT_VALUE_MAX: usize = 4 * 1024 * 1024 - 32 * 1024;

/// Largest request between nodes in bytes: writes that a member of etcd's group forwards.
pub const NODE_REQUEST_SIZE_MAX: usize = 2 * ETCD_REQUEST_SIZE_MAX;

/// Factor by which such a request may have more fields than one of a client: it has several.
pub const NODE_FIELDS_FACTOR: usize = 4;

/// Minimum size at which a chunk of a response is counted until the client has read it. Smaller
/// ones take less memory than the state of their request.
pub const COUNTED_CHUNK_SIZE_MIN: usize = 1024;

/// Minimum size at which the fields of a request are counted. A smaller one takes 32 KiB at most
/// once it is decoded.
pub const INSPECTED_MESSAGE_SIZE_MIN: usize = 512;

/// Minimum size at which a request or a response always counts towards the limits of its port.
/// Smaller ones mostly fit into one frame.
pub const LARGE_MESSAGE_SIZE_MIN: usize = 16 * 1024;

/// Memory of a connection for smaller ones in bytes, which it has however busy its port is.
pub const CONNECTION_ALLOWANCE: usize = 256 * 1024;

/// Least and most memory for requests on a port that is not a store's, in bytes. Clients that look
/// up thousands of ranges send some megabytes.
pub const PORT_MEMORY: Range<usize> = REQUEST_SIZE_MAX..8 * REQUEST_SIZE_MAX;

/// Multiple of a port's memory for single responses from which further large ones are dropped:
/// a quarter of a store's budget, and on other ports 1 GiB at most.
pub const UNREAD_FACTOR_MAX: usize = 8;

/// Longest wait for the rest of a request, and for a client that has used up its share to read a
/// response. Clients give up earlier.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// The same while other clients are refused for lack of that memory: enough for the largest
/// response at 50 Mbit/s.
pub const CONTENDED_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval of the checks of these timeouts.
pub const TRANSFER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which the rest of a request is read and discarded after an early response: several
/// round trips, after which the client has stopped sending.
pub const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest request without a client certificate in bytes. A health check has the name of a service.
pub const ANONYMOUS_REQUEST_SIZE_MAX: usize = 4 * 1024;

/// Concurrent requests of a connection without a certificate.
pub const ANONYMOUS_STREAMS_MAX: u32 = 16;

/// Flow-control window of such a connection in bytes: the least that HTTP/2 starts with.
pub const ANONYMOUS_WINDOW: u32 = 64 * 1024;

/// Connections without a certificate per process: probes, load balancers and Prometheus.
pub const ANONYMOUS_CONNECTIONS_MAX: usize = 256;

/// Memory for the responses to them in bytes, per port: dozens of pages of metrics.
pub const ANONYMOUS_MEMORY_MAX: usize = 8 * 1024 * 1024;

/// Interval at which a batch stream checks again for free memory before it reads its next message:
/// about the duration of a write of some megabytes.
pub const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Longest wait for free memory before the commands of a batch stream are refused. A stream that
/// holds memory may itself wait for the rest of its message, for which the connection has no window
/// left.
pub const BUDGET_WAIT_MAX: Duration = Duration::from_secs(10);

/// Largest number of commands in a frame. Clients send 128 by default, and a decoded command takes
/// half a kilobyte, however small it was on the wire.
pub const COMMANDS_MAX: usize = 16 * 1024;

/// HTTP/2 flow-control window of one stream in bytes.
pub const STREAM_WINDOW: u32 = 2 * 1024 * 1024;

/// HTTP/2 flow-control window of one connection in bytes, over all its streams.
pub const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// Largest HTTP/2 frame from clients in bytes: twice the usual size, because every frame is a
/// separate read and wakes a thread. Larger ones brought no measurable gain, and partial frames are
/// memory per connection that no budget counts.
pub const HTTP_FRAME_SIZE: u32 = 32 * 1024;

/// Bytes that a connection reads before its requests run: one frame. A thread has many connections,
/// and all bytes they have read are in memory.
pub const READ_BUDGET: usize = HTTP_FRAME_SIZE as usize;

/// Concurrent requests per connection. Load generators put some thousands on one connection; each
/// open stream costs about a kilobyte.
pub const STREAMS_MAX: u32 = 16 * 1024;

/// Requests of one connection that may be cancelled before the server has accepted them. Beyond
/// that the connection is closed with all its calls, so short deadlines against a busy store must
/// not reach the limit. Each costs no more than an open request, and the requests read in one poll
/// are accepted before the next.
pub const PENDING_RESETS_MAX: usize = STREAMS_MAX as usize;

/// Largest size of a request's headers in bytes. gRPC clients send some hundred.
pub const HEADERS_SIZE_MAX: u32 = 16 * 1024;

/// Streams of one connection that the server may reset for errors of the client, such as frames
/// that arrive long after an early response. The count never falls, and at the limit the connection
/// is closed with all its calls. Without a limit, resets that a client does not read would pile up.
pub const ERROR_RESETS_MAX: usize = STREAMS_MAX as usize;

/// Connections of clients per process, if the limit of open files allows as many.
pub const CONNECTIONS_MAX: usize = 8 * 1024;

/// Limit of open files to which a server raises its own, if the hard limit allows.
pub const OPEN_FILES_WANTED: u64 = 1024 * 1024;

/// Limit of open files below which a server warns. Connections take up to half of it, and an engine
/// has some hundred files open.
pub const OPEN_FILES_MIN: u64 = 4 * 1024;

/// Accepted connections in the queue of a runtime. When it is full the listener pauses, and new
/// connections wait in the system's backlog.
pub const ACCEPT_QUEUE_MAX: usize = 64;

/// Time for requests in progress to complete after a shutdown was requested.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// Interval of pings to a silent HTTP/2 peer, which detect machines that have disappeared.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Timeout of such a ping.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for the header of an HTTP/1.1 request.
pub const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for the handshake on a port with TLS, and then for the first request or the preface of
/// HTTP/2. A client without a certificate has to make a request.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Most bytes that are read from a refused connection, so that it receives the reason: more than a
/// client sends before it reads.
pub const REFUSED_BYTES_MAX: u64 = 128 * 1024;

/// Interval at which the files of TLS are compared with those in use. A change of time or size is
/// noticed earlier, by the next connection.
pub const CERTIFICATE_RELOAD_INTERVAL: Duration = Duration::from_secs(10);

/// Time before the end of a certificate at which warnings begin: enough for a slow procedure.
pub const EXPIRY_WARNING_AHEAD: Duration = Duration::from_secs(30 * 86_400);

/// Interval of these warnings.
pub const EXPIRY_WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// Interval at which one refusal of one host is logged. Refused clients retry all the time.
pub const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Most different refusals that are logged per [`REFUSAL_LOG_INTERVAL`], so that a client without a
/// certificate cannot fill the disk.
pub const THROTTLED_LINES_MAX: usize = 256;

/// Pause of the listener after a failed accept, for example for lack of file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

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

/// Longest wait of a call for a scheduler leader. An election takes a third of it, and clients give
/// up later.
pub const LEADER_WAIT_MAX: Duration = Duration::from_secs(2);

/// Interval of attempts to reach the leader during that wait.
pub const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Raft tick of the scheduler's members. They exchange few messages, and requests for timestamps
/// wait for a leader: a lost one is replaced within a second.
pub const MEMBER_TICK: Duration = Duration::from_millis(30);

/// Size of a log segment of a member in bytes: some hundred thousand records.
pub const MEMBER_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;

/// Time for a starting store to find a scheduler, and for a member to find the others.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval of probes for other servers at the endpoints of a scheduler. The first one follows the
/// first failure.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout of the check whether other machines can reach an address.
pub const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a server that does not answer at its advertised address tries again and warns.
pub const SELF_DIAL_INTERVAL: Duration = Duration::from_secs(60);

/// Interval at which a store reports its lock waits to the scheduler. Most waits are shorter.
pub const LOCK_WAITS_INTERVAL: Duration = Duration::from_millis(100);

/// Reported lock waits, those of the oldest transactions first: 200 KB. Deadlocks are detected by
/// their youngest transaction, so with more waits some last until the lock timeout.
pub const LOCK_WAITS_REPORTED_MAX: usize = 4_000;

/// Pause before the next attempt to reach a scheduler.
pub const SCHEDULER_RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Timeout of a call to the scheduler.
pub const SCHEDULER_TIMEOUT: Duration = Duration::from_secs(3);

/// Wait for an answer of the scheduler after which a store asks the other members for the leader.
pub const SCHEDULER_SLOW_CALL: Duration = Duration::from_millis(300);

/// Timeout for a fresh timestamp, with which a store checks that a read timestamp is not in the
/// future. Reads go on without a scheduler.
pub const TIMESTAMP_TIMEOUT: Duration = Duration::from_millis(500);

/// Time without an answer of a scheduler after which a store is not ready: three heartbeats.
pub const SCHEDULER_SILENCE_MAX: Duration = Duration::from_secs(30);

/// Time for one check of a probe. A supervisor that waits for some seconds learns the reason.
pub const PROBE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Size of a request to change the log level: room for dozens of modules.
pub const LOG_FILTER_SIZE_MAX: usize = 4096;

/// Free disk space in percent below which metrics count a store as low on space, as PD's do.
pub const LOW_SPACE_PERCENT: u64 = 20;

/// Interval of store heartbeats without changes. Leaders send the heartbeats of regions.
pub const STORE_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);

/// Interval at which a store with TLS asks for changes of users and roles.
pub const STORE_POLICY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval at which a scheduler member with TLS looks for them in its own records.
pub const MEMBER_POLICY_INTERVAL: Duration = Duration::from_millis(100);

/// Longest wait of such a change for the stores. It is shorter than the timeout of `kiva ctl`.
pub const POLICY_WAIT_MAX: Duration = Duration::from_secs(5);

/// Largest JSON of users and roles in bytes. Escapes and Base64 make it larger than the policy.
pub const POLICY_JSON_SIZE_MAX: usize = 4 * kiva_auth::limits::POLICY_SIZE_MAX;

/// Time to the first activity report of a store, so that a new cluster soon has a complete page.
pub const FIRST_ACTIVITY_DELAY: Duration = Duration::from_secs(1);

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

/// Interval of reports of the resolved timestamp. Clients with stale reads ask for it every two
/// seconds.
pub const RESOLVED_TS_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between the version reports of a node: the delay of a new cluster version or a drain.
pub const VERSION_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a write of the Raft log waits before its disk counts as hung, and the server as
/// not ready. Longer than a leader waits: that has a better disk to compare with.
pub const DISK_HUNG_AFTER: Duration = Duration::from_secs(3);

/// Longest round trip after which the cluster time in an answer is still used.
pub const CLUSTER_TIME_DELAY_MAX: Duration = Duration::from_secs(1);

/// Time without a report after which a store whose heartbeat stream has ended counts as gone: one
/// interval and a half.
pub const REPORT_OVERDUE: Duration = Duration::from_millis(1_500);

/// Timeout of the connection by which the status tells a stopped store from an unreachable one.
pub const STORE_PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Requests of a stream of timestamps that share one confirmation by a quorum.
pub const TIMESTAMP_REQUESTS_BATCHED_MAX: usize = 1_024;

/// Default time from the last new binary to the automatic finish of an upgrade, in milliseconds: a
/// day's load shows most reasons to go back.
pub const UPGRADE_DELAY_MS: u32 = 24 * 60 * 60 * 1_000;

/// Interval at which a member looks whether the cluster version allows etcd's API.
pub const ETCD_GATE_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Shortest and longest interval between rounds of garbage collection. A round scans every region
/// for locks, which wakes hibernating ones.
pub const GC_INTERVAL: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(600);

/// Timeout of one request in such a round. No client waits for it.
pub const GC_TIMEOUT: Duration = Duration::from_secs(30);

/// Interval at which a store fetches the GC safe point.
pub const SAFE_POINT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Interval of searches for orphaned locks; a command that meets one starts a search at once.
pub const ORPHANS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Concurrent resolutions of orphaned locks, by transaction. Each takes some calls, and longer only
/// if a region has no leader.
pub const ORPHANS_IN_FLIGHT_MAX: usize = 16;

/// Timeout of a resolution; later searches find the locks again.
pub const ORPHANS_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval of checks whether the store has become slow or fast since its last heartbeat.
pub const SLOWNESS_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Longest wait of a starting store for the election of its single-peer regions. An election takes
/// one write; after a restart the peer first waits for its old lease to expire, a second at most.
pub const ELECTION_WAIT_MAX: Duration = Duration::from_secs(5);

/// Interval of checks during that wait.
pub const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Queued requests of store loops to the scheduler; further ones are dropped and repeated. Also the
/// capacity of the heartbeat stream.
pub const REPORTS_QUEUED_MAX: usize = 16 * 1024;

/// Send queue per store in bytes; messages beyond it are dropped. A quarter of a second of a
/// gigabit link: Raft repeats messages that wait longer anyway.
pub const PEER_QUEUE_MAX: usize = 32 * 1024 * 1024;

/// Target size of a frame between stores in bytes. Half of a stream's window, so that the next
/// frame is encoded while this one is sent; larger frames save nothing.
pub const FRAME_BYTES: usize = 1024 * 1024;

/// Largest frame between stores in bytes. Fits an entry of 8 MiB with its headers.
pub const FRAME_BYTES_MAX: usize = 10 * 1024 * 1024;

/// Timeout for each step of a connection to another store: address lookup, connect, stream. With
/// the longest backoff this bounds the delay until a returning store hears from this one, which
/// must stay below the cost of a lost leader.
pub const LINK_TIMEOUT: Duration = kiva_net::ConnectionDeadlines::PEER.connect;

/// First backoff after a store has become unreachable.
pub const LINK_BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Longest backoff. A failed attempt costs some packets.
pub const LINK_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Longest wait of a client for requested splits: several times their duration, and less than the
/// timeout of clients, which repeat the request for the missing ones.
pub const SPLIT_WAIT_MAX: Duration = Duration::from_secs(2);

/// Longest wait of a request to scatter new regions for their first heartbeats: about an election.
pub const SCATTER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Shortest interval of checks whether the requested splits are done.
pub const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Time without a matching heartbeat after which a leader is told again to split its region.
pub const SPLIT_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Longest wait for a busy receiver of a snapshot. After it the leader is told of the failure and
/// takes a newer snapshot: the old one pins data that the engine could delete.
pub const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// Default rate limit of outgoing snapshots in bytes per second, over all of them: most of a
/// gigabit link.
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 100 * 1024 * 1024;

/// Block cache of the scheduler's engine in bytes. All of its state is in memory as well.
pub const SCHEDULER_CACHE_BYTES: u64 = 4 * 1024 * 1024;

/// Memtable of the scheduler's engine in bytes: some hundred thousand updates of timestamps and
/// regions.
pub const SCHEDULER_MEMTABLE_BYTES: u64 = 8 * 1024 * 1024;

/// Shortest Raft tick in milliseconds: with a shorter one, a delayed thread looks like a lost
/// leader.
pub const TICK_MS_MIN: u32 = 10;

/// Longest Raft tick in milliseconds: a lost leader is noticed after half a minute.
pub const TICK_MS_MAX: u32 = 2_000;

/// Regions per response of a list. With boundaries of usual length that is a megabyte.
pub const REGIONS_LISTED_MAX: usize = 10_000;

/// Default memory budget of a store in bytes where the memory of the machine is unknown, and the
/// largest default for all stores of a cluster in one process.
pub const STORE_MEMORY_BYTES: u64 = 1024 * 1024 * 1024;

/// Smallest memory budget of a store in bytes: an entry of the largest size must fit into each
/// part.
pub const STORE_MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;

/// Memory of a store beside its block cache in bytes, however small its budget is, while many
/// clients write values of a megabyte: some of them are in every running compaction, in memtables
/// being flushed, in the buffer of the log and in sockets.
pub const STORE_WORKING_BYTES: u64 = 96 * 1024 * 1024;

/// Smallest block cache in bytes: a few blocks per core.
pub const STORE_CACHE_BYTES_MIN: u64 = 1024 * 1024;

/// Block cache in bytes for the inspection of a stopped store, which reads each block once.
pub const INSPECT_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Time between two surveys of a recovery: enough for an election and a split.
pub(crate) const RECOVERY_SETTLE_TIME: Duration = Duration::from_secs(2);

/// Surveys after which a recovery gives up on a cluster that keeps changing.
pub(crate) const RECOVERY_SURVEYS_MAX: u32 = 15;

/// Largest list of a store's replicas: a million of them with keys of 200 bytes.
pub(crate) const REPLICA_LIST_BYTES_MAX: usize = 512 << 20;

/// Longest rebuild of one replica, which may delete the keys of many regions.
pub(crate) const REBUILD_TIMEOUT: Duration = Duration::from_secs(600);

/// Smallest memtable in bytes: smaller ones make more tables than compaction can handle.
pub const STORE_MEMTABLE_BYTES_MIN: u64 = 1024 * 1024;

/// Largest artificial sync delay in microseconds. From half a second on the disk counts as slow.
pub const SYNC_DELAY_US_MAX: u64 = 1_000_000;

/// Largest number of threads per pool. More threads than cores bring nothing.
pub const THREADS_MAX: usize = 1024;

/// Finished operators per response.
pub const OUTCOMES_LISTED_MAX: usize = 1_000;

/// Upper bound of `max-request-bytes` of etcd's API. Its documentation advises at most 10 MiB.
pub const ETCD_REQUEST_SIZE_MAX: usize = 32 * 1024 * 1024;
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
/// Most bytes of etcd's data that are rewritten to reclaim space: a matter of seconds.
pub const ETCD_FULL_COMPACTION_BYTES_MAX: i64 = 1 << 30;
/// Time without a leader after which requests that require one end: several elections.
pub const ETCD_LEADERLESS_MAX: Duration = Duration::from_secs(3);

/// Maximum length of the name of a resource group in bytes: the 64 characters of an SQL identifier.
pub const RESOURCE_GROUP_NAME_MAX: usize = 256;

/// Maximum size of an HTTP request with placement rules or labels: those of a table with 8,192
/// partitions arrive together.
pub const RULES_BODY_MAX: usize = 12 * 1024 * 1024;

const _: () = assert!(STORE_DOWN_MS_MIN as u128 > STORE_HEARTBEAT_INTERVAL.as_millis());
const _: () = assert!(STREAM_WINDOW <= CONNECTION_WINDOW);
const _: () = assert!(REQUEST_SIZE_MAX <= RESPONSE_SIZE_MAX);
const _: () = assert!(FRAME_BYTES <= FRAME_BYTES_MAX && FRAME_BYTES_MAX <= PEER_QUEUE_MAX);
const _: () = assert!(STORE_WORKING_BYTES + STORE_CACHE_BYTES_MIN <= STORE_MEMORY_BYTES_MIN);
// Leaves room for the protobuf encoding.
const _: () = assert!(FRAME_BYTES_MAX + 1024 <= REQUEST_SIZE_MAX);
