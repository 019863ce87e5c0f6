//! Conversions between the requests, replies and errors of this crate and protobuf.
//!
//! Both directions stand side by side, and each message has a test that what is encoded decodes to
//! itself. Requests have `encode` and `decode`, responses implement [`ReplyMessage`].
//!
//! Received messages are not trusted: an id of zero, an inverted range or a missing message is an
//! error, never a panic.
//!
//! | module | contents |
//! |---|---|
//! | `read`, `prewrite`, `pessimistic_lock` | reads, prewrites and locks, with their replies |
//! | `finish`, `status` | requests that end or check a transaction, with their replies |
//! | `changes` | reads of committed changes, with their replies |
//! | `extension` | requests that only Kiva's stores serve, with their replies |
//! | `raw` | raw commands, with their replies |
//! | `request` | any request or reply of a client, as a part of a batch stream |
//! | `cluster`, `details`, `config`, `upgrade` | requests to the scheduler, and its replies |
//! | `error` | region errors, key errors and locks |
//! | `response` | error fields of all responses |
//! | `region` | regions and peers |
//! | [`boundaries`] | region boundaries for each kind of client |

pub mod boundaries;
mod changes;
mod cluster;
mod config;
mod details;
mod error;
mod extension;
mod finish;
mod invalid;
mod permit;
mod pessimistic_lock;
mod prewrite;
mod raw;
mod raw_snapshot;
mod read;
mod region;
mod request;
mod response;
mod status;
mod upgrade;

#[cfg(test)]
mod placement_tests;
#[cfg(test)]
mod tests;

pub use cluster::{decode_labels, decode_regions, decode_timestamps, encode_labels};
pub use details::{SLOW_SCORE, SLOW_SCORE_MAX};
pub use error::{
    decode_key_error, decode_lock, decode_region_error, decode_wait, encode_key_error, encode_lock,
    encode_region_error, encode_wait,
};
pub use invalid::{UNKNOWN, WireError, invalid};
pub use pessimistic_lock::{LockReplyForm, decode_locked_keys, encode_locked_keys};
pub use region::{decode_peer, decode_region, encode_epoch, encode_peer, encode_region};
pub use request::{EncodedRequest, ResponseError, decode_response};
pub use response::{ReplyMessage, StoreResponse};

use bytes::Bytes;
use kiva_base::{Key, Order};

fn encode_keys(keys: &[Key]) -> Vec<Bytes> {
    keys.iter().map(|Key(key)| key.clone()).collect()
}

fn decode_keys(keys: Vec<Bytes>) -> Vec<Key> {
    keys.into_iter().map(Key).collect()
}

fn decode_order(reverse: bool) -> Order {
    if reverse { Order::Reverse } else { Order::Forward }
}
