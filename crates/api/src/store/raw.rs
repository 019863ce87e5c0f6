//! Raw commands: one value per key and column family, without transactions.
//!
//! A column family is named as in the protocol, where the empty name is the default family.

use bytes::Bytes;
use kiva_base::{Key, Order};

/// Result of a raw command. The protocol has only a text for a refusal.
pub type RawResult<T> = Result<T, String>;

/// Key and value. The value is empty if only keys were requested.
pub type RawPair = (Key, Bytes);

/// Request for one value; `None` if the key has none. An empty value is a value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawGet {
    /// Column family of the key.
    pub cf: String,
    /// Key to read.
    pub key: Key,
}

/// Request for the values of several keys; missing ones are left out.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawBatchGet {
    /// Column family of the keys.
    pub cf: String,
    /// Keys to read, in the order of the reply.
    pub keys: Vec<Key>,
}

/// Request for the remaining TTL in seconds: zero without expiry, `None` if the key has no value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawGetTtl {
    /// Column family of the key.
    pub cf: String,
    /// Key to read.
    pub key: Key,
}

/// Request for the pairs of one range.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawScan {
    /// Column family of the keys.
    pub cf: String,
    /// Start of the scan: the lower bound, or in reverse order the excluded upper bound.
    pub start: Key,
    /// End of the scan in its direction; empty is unbounded.
    pub end: Key,
    /// Most pairs to return.
    pub limit: usize,
    /// Returns empty values.
    pub key_only: bool,
    /// Direction of the scan.
    pub order: Order,
}

/// Request for the pairs of several ranges, in their order, up to `limit` of each.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawBatchScan {
    /// Column family of the keys.
    pub cf: String,
    /// Start and end of each range, as in [`RawScan`]. An empty end stands for the start of the
    /// next range, or is unbounded in the last one.
    pub ranges: Vec<(Key, Key)>,
    /// Most pairs of each range.
    pub limit: usize,
    /// Returns empty values.
    pub key_only: bool,
    /// Direction of the scan.
    pub order: Order,
}

/// Request to set a value.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawPut {
    /// Column family of the key.
    pub cf: String,
    /// Pair to write.
    pub pair: PutPair,
    /// Orders the write with compare-and-swaps. Kiva always does, TiKV on request.
    pub for_cas: bool,
}

/// Request to set several values atomically. The last pair of a key wins.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawBatchPut {
    /// Column family of the keys.
    pub cf: String,
    /// Pairs to write.
    pub pairs: Vec<PutPair>,
    /// Orders the write with compare-and-swaps. Kiva always does, TiKV on request.
    pub for_cas: bool,
}

/// Pair to write, with its TTL.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PutPair {
    /// Key to write.
    pub key: Key,
    /// New value.
    pub value: Bytes,
    /// Time to live in seconds; zero for no expiry.
    pub ttl_s: u64,
}

/// Request to delete a key, which may be missing.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawDelete {
    /// Column family of the key.
    pub cf: String,
    /// Key to delete.
    pub key: Key,
    /// Orders the write with compare-and-swaps. Kiva always does, TiKV on request.
    pub for_cas: bool,
}

/// Request to delete several keys atomically. Missing keys are ignored.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawBatchDelete {
    /// Column family of the keys.
    pub cf: String,
    /// Keys to delete.
    pub keys: Vec<Key>,
    /// Orders the write with compare-and-swaps. Kiva always does, TiKV on request.
    pub for_cas: bool,
}

/// Request to delete all values of `start..end` in the region; an empty bound is unbounded. Not
/// atomic: a read may see it half done, and a failure may leave it so.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawDeleteRange {
    /// Column family of the keys.
    pub cf: String,
    /// First key of the range.
    pub start: Key,
    /// End of the range, exclusive.
    pub end: Key,
}

/// Request to replace or delete a value if it equals the expected one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawCompareAndSwap {
    /// Column family of the key.
    pub cf: String,
    /// Key to write.
    pub key: Key,
    /// Expected value; `None` if the key must have none. An expired value counts as none.
    pub expected: Option<Bytes>,
    /// New value; `None` deletes the key.
    pub value: Option<Bytes>,
    /// Time to live of the new value in seconds; zero for no expiry.
    pub ttl_s: u64,
}

/// Result of the swap, with the previous value in either case.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SwapReply {
    /// True if the value was replaced.
    pub succeeded: bool,
    /// Previous value.
    pub previous: Option<Bytes>,
}

/// Request for the checksum of several ranges within the region.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RawChecksum {
    /// Protocol number of the algorithm.
    pub algorithm: i32,
    /// Start and end of each range; an empty bound is unbounded.
    pub ranges: Vec<(Key, Key)>,
}

impl RawChecksum {
    /// Protocol number of CRC-64/XZ, the only algorithm so far.
    pub const CRC64_XOR: i32 = 0;
}

/// Checksum of pairs, independent of their distribution over regions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Checksum {
    /// XOR over all pairs of the CRC-64/XZ of key and value.
    pub crc64_xor: u64,
    /// Number of pairs.
    pub pairs: u64,
    /// Size of keys and values in bytes.
    pub bytes: u64,
}

impl From<RawPut> for RawBatchPut {
    fn from(RawPut { cf, pair, for_cas }: RawPut) -> Self {
        Self { cf, pairs: vec![pair], for_cas }
    }
}

impl From<RawDelete> for RawBatchDelete {
    fn from(RawDelete { cf, key, for_cas }: RawDelete) -> Self {
        Self { cf, keys: vec![key], for_cas }
    }
}
