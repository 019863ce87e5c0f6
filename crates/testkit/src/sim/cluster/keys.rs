//! Keys of the simulator's own clients under each API version.
//!
//! Under version 2 the workloads use the default keyspace. The format is written out here, apart
//! from the product's client, so that the two have to agree on the keys of a bank.

use bytes::Bytes;
use kiva_base::Key;
use kiva_kv::{ApiVersion, KeyMode};

/// Id of the keyspace that every cluster has.
pub(super) const DEFAULT_KEYSPACE: u32 = 0;
/// Size of the mode byte and the keyspace id.
const PREFIX_SIZE: usize = 4;

/// Returns the version that clients put into their requests. Version 1ttl has none of its own.
pub(super) fn request_version(api: ApiVersion) -> ApiVersion {
    if api == ApiVersion::V2 { ApiVersion::V2 } else { ApiVersion::V1 }
}

/// Returns a key of a keyspace as requests of version 2 have it.
pub(super) fn in_keyspace(mode: KeyMode, keyspace: u32, key: &Key) -> Key {
    let mut prefix: [u8; PREFIX_SIZE] = keyspace.to_be_bytes();
    prefix[0] = match mode {
        KeyMode::Raw => b'r',
        KeyMode::Txn => b'x',
    };
    Key([&prefix, key.as_bytes()].concat().into())
}

/// Returns a key of a workload as requests have it.
pub(super) fn wire(api: ApiVersion, mode: KeyMode, key: &Key) -> Key {
    if api == ApiVersion::V2 { in_keyspace(mode, DEFAULT_KEYSPACE, key) } else { key.clone() }
}

/// Returns a key of a workload as the bounds of regions have it.
pub(super) fn stored(api: ApiVersion, mode: KeyMode, key: &Key) -> Bytes {
    api.stored(mode, &wire(api, mode, key)).0
}

/// Returns the workload's key for one in a reply.
///
/// # Panics
///
/// If the key belongs to another keyspace.
pub(super) fn user(api: ApiVersion, mode: KeyMode, key: &Key) -> Key {
    let prefix = wire(api, mode, &Key::default()).0;
    assert!(key.0.starts_with(&prefix), "a store has returned {key:?} of another keyspace");
    Key(key.0.slice(prefix.len()..))
}
