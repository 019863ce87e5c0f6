//! Manual compaction of a running store.

mod grpc;

use bytes::Bytes;

pub use grpc::compact_store;

/// Prefixes of the keys to compact, as clients send them; empty for all keys.
#[derive(Clone, Debug, Default)]
pub struct CompactedPrefixes {
    /// Prefix of raw keys.
    pub raw: Bytes,
    /// Prefix of transactional keys.
    pub txn: Bytes,
}

/// Size of a store's files in bytes, around a compaction.
#[derive(Clone, Copy, Debug)]
pub struct CompactedSizes {
    /// Size after the first flush.
    pub before: u64,
    /// Size at the end.
    pub after: u64,
}
