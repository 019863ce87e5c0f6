//! Limits and timeouts, each with the reason for its value.

use std::ops::Range;
use std::time::Duration;

pub use kiva_scheduler::limits::{
    CLUSTER_TIME_DELAY_MAX, DISK_HUNG_AFTER, JOIN_TIMEOUT, RESOLVED_TS_INTERVAL,
    SCHEDULER_RETRY_PAUSE, SCHEDULER_TIMEOUT, VERSION_REPORT_INTERVAL,
};

/// Largest gRPC request in bytes, and largest command of a batch stream: twice the largest entry of
/// the Raft log. Frames of a stream have no limit.
pub const REQUEST_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Largest encoded gRPC response in bytes. Clients refuse more than 4 MiB by default, and pages are
/// well below that; this limit only stops a bug before it fills the memory.
pub const RESPONSE_SIZE_MAX: usize = 64 * 1024 * 1024;

/// Largest request between nodes in bytes: writes that a member of etcd's group forwards.
pub const NODE_REQUEST_SIZE_MAX: usize = 2 * ETCD_REQUEST_SIZE_MAX;

/// Factor by which such a request may have more fields than one of a client: it has several.
pub const NODE_FIELDS_FACTOR: usize = 4;

/// Minimum size at which a chunk of a response is counted until the client has read it. Smaller
/// ones take less memory than the state of their request.
pub const COUNTED_CHUNK_SIZE_MIN: usize = 1024;

/// Multiple of a port's memory for requests that waiting ones may have sent, unless it is a
/// store's: the first window of some thousand clients.
pub const QUEUED_FACTOR: usize = 4;

/// Least memory for that in bytes. Half of it holds a burst of 2,000 requests on one connection.
pub const QUEUED_MEMORY_MIN: usize = 32 * 1024 * 1024;

/// Minimum size at which the fields of a request are counted. A smaller one takes 32 KiB at most
/// once it is decoded.
pub const INSPECTED_MESSAGE_SIZE_MIN: usize = 512;

/// Minimum size at which a request or a response always counts towards the limits of its port.
/// Smaller ones mostly fit into one frame.
pub const LARGE_MESSAGE_SIZE_MIN: usize = 16 * 1024;

/// Size in bytes that a large HTTP body without a length is taken to have: the most that etcd's
/// gateway accepts by default.
pub const CHUNKED_BODY_SIZE: usize = 4 * 1024 * 1024;

/// Memory of a connection for small messages in bytes, which it has however busy its port is.
pub const CONNECTION_ALLOWANCE: usize = 256 * 1024;

/// Least and most memory for requests on a port that is not a store's, in bytes. Clients that look
/// up thousands of ranges send some megabytes.
pub const PORT_MEMORY: Range<usize> = REQUEST_SIZE_MAX..8 * REQUEST_SIZE_MAX;

/// Multiple of a port's memory for single responses from which further large ones are dropped:
/// a quarter of a store's budget, and on other ports 1 GiB at most.
pub const UNREAD_FACTOR_MAX: usize = 8;

/// Least memory of a port for the buffers of its handlers in bytes. Half of it holds the decoded
/// commands of the largest frame.
pub const BUFFER_MEMORY_MIN: usize = 96 * 1024 * 1024;

/// Size from which such a buffer counts: about the state of an open call.
pub const COUNTED_BUFFER_SIZE_MIN: usize = 32 * 1024;

/// Longest silence in the middle of a request, and of a client that has used up its share without
/// reading its responses. Clients give up earlier.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(60);

/// The same while other calls wait for that memory: more than a pause for garbage collection, or a
/// few lost packets in a row.
pub const CONTENDED_TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for an unread stream while other streams of its connection wait: behind a proxy they
/// belong to other clients. It also holds for a connection that fills a limit of its port alone,
/// and for waiting requests that may be blocking the admitted ones.
pub const PAUSED_STREAM_TIMEOUT: Duration = Duration::from_secs(3);

/// Bytes that end a silence, so that a trickle cannot hold memory: the slowest link has more.
pub const PROGRESS_SIZE_MIN: usize = 4 * 1024;

/// Longest wait of a store's command for memory if its client has named no timeout. Kiva's own
/// clients give up after five seconds.
pub const STORE_WAIT_MAX: Duration = Duration::from_secs(4);

/// Longest `grpc-timeout`. Libraries send the largest possible one instead of none.
pub const CALL_TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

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

/// HTTP/2 flow-control window of a new stream in bytes, and so the memory of a request that waits:
/// the same as that of grpc-go.
pub const INITIAL_WINDOW: u32 = 64 * 1024;

/// Window of a stream that is being read, in bytes, before it grows with the link.
pub const STREAM_WINDOW: u32 = 2 * 1024 * 1024;

/// Most bytes by which the windows of a connection grow, if the port has as much memory for
/// requests: 200 MiB/s at a round trip of 80 ms.
pub const WINDOW_GROWTH_MAX: usize = 32 * 1024 * 1024;

/// HTTP/2 flow-control window of one connection in bytes, over all its streams.
pub const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// Largest HTTP/2 frame from clients in bytes: twice the usual size, because every frame is a
/// separate read and wakes a thread. Larger ones brought no measurable gain, and partial frames are
/// memory per connection that no budget counts.
pub const HTTP_FRAME_SIZE: u32 = 32 * 1024;

/// Default limit on the concurrent requests of a connection. Load generators and Kubernetes put
/// some thousands on one.
pub const STREAMS_MAX: u32 = 16 * 1024;

/// Largest size of a request's headers in bytes. gRPC clients send some hundred.
pub const HEADERS_SIZE_MAX: u32 = 16 * 1024;

/// Default limit on the connections of clients per process.
pub const CONNECTIONS_MAX: u32 = 8 * 1024;

/// Limit of open files to which a server raises its own, if the hard limit allows.
pub const OPEN_FILES_WANTED: u64 = 1024 * 1024;

/// Limit of open files below which a server warns. Connections take up to half of it, and an engine
/// has some hundred files open.
pub const OPEN_FILES_MIN: u64 = 4 * 1024;

/// Accepted connections in the queue of a runtime. When it is full the listener pauses, and new
/// connections wait in the system's backlog.
pub const ACCEPT_QUEUE_MAX: usize = 64;

/// Time for requests in progress to complete after a shutdown was requested. It starts again while
/// a large request or response moves.
pub const SHUTDOWN_GRACE: Duration = Duration::from_secs(10);

/// Longest wait for such transfers. The units of systemd kill a server after a minute.
pub const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(40);

/// Longest wait for the threads of a runtime at a shutdown. A lookup of a name cannot be cancelled.
pub const RUNTIME_JOIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Default interval of pings to a silent HTTP/2 peer, which detect machines that have disappeared.
pub const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Timeout of such a ping.
pub const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout for the next HTTP/1.1 request of a client without a certificate.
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

/// Interval at which the audit log repeats a call that an administrator makes once per region.
pub const ADMIN_CALL_LOG_INTERVAL: Duration = Duration::from_secs(2 * 60);

/// Largest JSON of users and roles in bytes. Escapes and Base64 make it larger than the policy.
pub const POLICY_JSON_SIZE_MAX: usize = 4 * kiva_auth::limits::POLICY_SIZE_MAX;

/// Time for which a client's connection waits for a new server to learn the users.
pub const USERS_WAIT_MAX: Duration = Duration::from_secs(3);
/// Interval at which it looks for them.
pub const USERS_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// Most different refusals that are logged per [`REFUSAL_LOG_INTERVAL`], so that a client without a
/// certificate cannot fill the disk.
pub const THROTTLED_LINES_MAX: usize = 256;

/// Pause of the listener after a failed accept, for example for lack of file descriptors.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Interval of probes for other servers at the endpoints of a scheduler. The first one follows the
/// first failure.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Timeout of the check whether other machines can reach an address.
pub const NAME_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval at which a server that does not answer at its advertised address tries again and warns.
pub const SELF_DIAL_INTERVAL: Duration = Duration::from_secs(60);

/// Time for one check of a probe. A supervisor that waits for some seconds learns the reason.
pub const PROBE_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Size of a request to change the log level: room for dozens of modules.
pub const LOG_FILTER_SIZE_MAX: usize = 4096;

/// Default memory budget of a store in bytes where the memory of the machine is unknown, and the
/// largest default for all stores of a cluster in one process.
pub const STORE_MEMORY_BYTES: u64 = 1024 * 1024 * 1024;

/// Smallest memory budget of a store in bytes: an entry of the largest size must fit into each
/// part.
pub const STORE_MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;

/// Upper bound of `max-request-bytes` of etcd's API. Its documentation advises at most 10 MiB.
pub const ETCD_REQUEST_SIZE_MAX: usize = 32 * 1024 * 1024;

const _: () = assert!(STREAM_WINDOW <= CONNECTION_WINDOW);
const _: () = assert!(REQUEST_SIZE_MAX <= RESPONSE_SIZE_MAX);

/// Largest message of a client on a WebSocket. It is buffered before it counts as a request.
pub const WEBSOCKET_MESSAGE_SIZE_MAX: usize = 128 << 10;

/// Size of the frames in which a message is sent on a WebSocket.
pub const WEBSOCKET_FRAME_SIZE: usize = 16 << 10;

/// Size of the latest lines of the log that a debug bundle gets, in bytes: some thousands.
pub(crate) const RECENT_LOG_BYTES: usize = 512 * 1024;
