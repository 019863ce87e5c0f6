//! Limits and timeouts, each with the reason for its value.

use std::time::Duration;

use kiva_base::byte_queue::{MEMORY_STALL_MAX, PROGRESS_INTERVAL};
use kiva_client::limits::FEED_IDLE_INTERVAL;
use kiva_kv::limits::{KEY_SIZE_MAX, VALUE_SIZE_MAX};
use kiva_server_rpc::limits::{RESPONSE_SIZE_MAX, STORE_WAIT_MAX};
use kiva_txn_service::limits::GET_SIZE_MAX;

/// Largest bound of a range in bytes: the successor of the largest key.
pub(crate) const BOUND_SIZE_MAX: usize = KEY_SIZE_MAX + 1;

/// Memory of a read or a commit in progress in bytes, besides its request: futures and buffers.
pub(crate) const CALL_MEMORY: usize = 16 * 1024;

/// Memory of an idle watch in bytes, with its stream. A connection takes 12 KiB more.
pub(crate) const WATCH_MEMORY: usize = 24 * 1024;

/// Units of a server's memory for idle watches: a quarter of a store's budget.
pub(crate) const WATCH_UNITS: usize = 4;

/// Further units for the changes that they deliver.
pub(crate) const WATCH_BUFFER_UNITS: usize = 2;

/// Most memory of a watch for sorting changes, in bytes. Its events have an eighth of it.
pub(crate) const WATCH_BUFFER_SIZE: usize = 4 * 1024 * 1024;

/// Most bytes in a snapshot event of several pairs: about as many as in other events.
pub(crate) const SNAPSHOT_EVENT_SIZE_MAX: usize = 512 * 1024;

/// Silence after which a watch passes on a resolved timestamp, although nothing has changed.
pub(crate) const WATCH_SILENCE_MIN: Duration = Duration::from_millis(500);

/// Silence after which it repeats the last one, and checks its rights. Callers are promised one per
/// second.
pub(crate) const WATCH_SILENCE_MAX: Duration = Duration::from_millis(950);

/// Longest name of a GC barrier in a request, in bytes. The scheduler accepts no longer one.
pub(crate) const HOLD_NAME_SIZE_MAX: usize = 1_024;

/// Most keyspaces for which a runtime keeps a client, each with its cache of regions.
pub(crate) const KEYSPACES_MAX: usize = 256;

/// Longest name of a keyspace in a request, in bytes. The scheduler accepts none that is as long.
pub(crate) const KEYSPACE_NAME_SIZE_MAX: usize = 1_024;

/// Most characters of a parser's message in an error. It can quote names of any length.
pub(crate) const PARSER_MESSAGE_CHARS_MAX: usize = 300;

const _: () = assert!(WATCH_SILENCE_MIN.as_millis() < FEED_IDLE_INTERVAL.as_millis());
const _: () = assert!(FEED_IDLE_INTERVAL.as_millis() < WATCH_SILENCE_MAX.as_millis());
const _: () = assert!(KEY_SIZE_MAX + VALUE_SIZE_MAX <= GET_SIZE_MAX);
const _: () = assert!(2 * GET_SIZE_MAX <= RESPONSE_SIZE_MAX);
// A call that waits for memory holds that of the port, which the calls in progress may need to
// reach this store. So it gives up before they do.
const _: () = assert!(
    MEMORY_STALL_MAX.as_millis() + PROGRESS_INTERVAL.as_millis() < STORE_WAIT_MAX.as_millis()
);

/// Longest wait of a shutdown for the cleanups of transactions. Their locks have expired by then.
pub const CLEANUP_WAIT_MAX: Duration = Duration::from_secs(3);
