//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

use kiva_kv::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};
use kiva_server_rpc::limits::{RESPONSE_SIZE_MAX, STORE_WAIT_MAX};

/// Most pairs of a scan page: one page of a store.
pub const PAGE_PAIRS_MAX: usize = 1_024;

/// Most bytes of keys and values in a page of several pairs. Clients of gRPC refuse a message above
/// 4 MiB by default.
pub const PAGE_SIZE_MAX: usize = 3 * 1024 * 1024;

/// Pairs that a scan reads before it knows their size. Most scans need no more, and little is read
/// in vain if the values are large.
pub(crate) const FIRST_BATCH_PAIRS: usize = 128;

/// Most pairs that a reverse scan reads at a time. The client returns them whatever their size.
pub(crate) const REVERSE_BATCH_PAIRS_MAX: usize = 32;

/// Most bytes of keys and values in the response to a get: as many as a request may write.
pub const GET_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Largest bound of a range in bytes: the successor of the largest key.
pub(crate) const BOUND_SIZE_MAX: usize = KEY_SIZE_MAX + 1;

/// Memory of a read or a commit in progress in bytes, besides its request: futures and buffers.
pub(crate) const CALL_MEMORY: usize = 16 * 1024;

/// Longest wait of a call for memory. Meanwhile it holds memory of the port, which the calls in
/// progress may need to reach this store, so it gives up before they do.
pub(crate) const MEMORY_WAIT_MAX: Duration = Duration::from_secs(3);

/// Start timestamps of commits that a server remembers, in about 2 MiB: some seconds at full load,
/// and so longer than most commits take.
pub(crate) const RECENT_COMMITS_MAX: usize = 64 * 1024;

/// Most watches of a server. Each polls the scheduler and the stores ten times a second.
pub const WATCHES_MAX: usize = 256;

/// Memory of a watch for sorting changes, in bytes. Its events have an eighth of it.
pub(crate) const WATCH_BUFFER_SIZE: usize = 4 * 1024 * 1024;

/// Most bytes in a snapshot event of several pairs: about as many as in other events.
pub(crate) const SNAPSHOT_EVENT_SIZE_MAX: usize = 512 * 1024;

/// Interval of the resolved timestamps of an idle watch, and of the checks of its rights. Callers
/// are promised one per second.
pub(crate) const WATCH_IDLE_INTERVAL: Duration = Duration::from_millis(500);

/// Largest retry token in bytes. In Base64 it fits into the 8 KiB of trailers that clients of gRPC
/// accept by default.
pub const TOKEN_SIZE_MAX: usize = 4 * 1024;

/// Size to which the bounds in a larger token are cut: enough for the prefix of a grant.
pub(crate) const TOKEN_BOUND_SIZE: usize = 256;

/// Longest reservation that a token asks for. Stores grant less.
pub(crate) const TOKEN_HOLD_MAX: Duration = Duration::from_secs(60);

/// Most lost attempts that a token counts, so that a forged one cannot overflow the counter.
pub(crate) const TOKEN_LOSSES_MAX: u32 = 1_000_000;

/// Most keyspaces for which a runtime keeps a client, each with its cache of regions.
pub(crate) const KEYSPACES_MAX: usize = 256;

/// Longest name of a keyspace in a request, in bytes. The scheduler accepts none that is as long.
pub(crate) const KEYSPACE_NAME_SIZE_MAX: usize = 1_024;

/// Most characters of a parser's message in an error. It can quote names of any length.
pub(crate) const PARSER_MESSAGE_CHARS_MAX: usize = 300;

const _: () = assert!(KEY_SIZE_MAX + VALUE_SIZE_MAX <= GET_SIZE_MAX);
const _: () = assert!(2 * GET_SIZE_MAX <= RESPONSE_SIZE_MAX);
const _: () = assert!(MEMORY_WAIT_MAX.as_millis() < STORE_WAIT_MAX.as_millis());
// A token with one range of each kind always fits.
const _: () = assert!(8 * TOKEN_BOUND_SIZE <= TOKEN_SIZE_MAX);
