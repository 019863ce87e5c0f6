//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

use kiva_raftstore::limits::WINDOW_BYTES_MAX;
use kiva_server_rpc::limits::NODE_REQUEST_SIZE_MAX;

/// Most stores to which a loop writes itself in one flush: the followers of one region.
pub const INLINE_STORES_MAX: usize = 4;

/// Most bytes of such a flush. More are worth encoding on another core.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;

/// Default queue of bulk data per store in bytes: all that the leader of one region has in flight.
pub const PEER_QUEUE_MAX: usize = WINDOW_BYTES_MAX + FRAME_BYTES_MAX;

/// Queue of heartbeats, votes and answers per store in bytes: a message for each of a hundred
/// thousand regions. Raft repeats those beyond it.
pub const CONTROL_QUEUE_MAX: usize = 16 * 1024 * 1024;

/// Target size of a frame between stores in bytes. Half of a stream's window, so that the next
/// frame is encoded while this one is sent; larger frames save nothing.
pub const FRAME_BYTES: usize = 1024 * 1024;

/// Largest frame between stores in bytes. Fits the largest entry, of etcd, with its headers.
pub const FRAME_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Timeout for asking the scheduler for the address of a store, and for connecting to it. With the
/// longest backoff this bounds the delay until a returning store hears from this one, which must
/// stay below the cost of a lost leader.
pub const LINK_TIMEOUT: Duration = kiva_net::ConnectionDeadlines::PEER.connect;

/// Timeout for the greeting of a stream, and for its confirmation. It is long enough for a lost
/// packet on a congested link; pings notice a lost store much sooner.
pub const GREETING_TIMEOUT: Duration = Duration::from_secs(10);

/// First backoff after a store has become unreachable.
pub const LINK_BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Longest backoff. A failed attempt costs some packets.
pub const LINK_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// Longest wait of a snapshot for its turn, and for a busy receiver. After it the leader is told of
/// the failure and takes a newer snapshot.
pub const SNAPSHOT_WAIT_MAX: Duration = Duration::from_secs(60);

/// The same for a snapshot that pins obsolete memtables or tables. Thousands may wait, each with
/// different ones.
pub const SNAPSHOT_WAIT_MIN: Duration = Duration::from_secs(1);

/// Time for one chunk above which a snapshot may be spooled. Four that share the default rate limit
/// take 40 ms.
pub const SNAPSHOT_SPOOL_DELAY: Duration = Duration::from_millis(50);

/// Default rate limit of outgoing snapshots in bytes per second, over all of them: most of a
/// gigabit link.
pub const SNAPSHOT_BYTES_PER_SECOND: u64 = 100 * 1024 * 1024;

const _: () = assert!(FRAME_BYTES <= FRAME_BYTES_MAX && FRAME_BYTES_MAX <= PEER_QUEUE_MAX);
// Leaves room for the protobuf encoding.
const _: () = assert!(FRAME_BYTES_MAX + 1024 <= NODE_REQUEST_SIZE_MAX);
