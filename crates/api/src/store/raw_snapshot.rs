//! Snapshots of the raw keys of all stores as of one moment.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Timestamp};

/// Request for one step of a raw snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RawSnapshotCall {
    /// Timestamp that identifies the snapshot.
    pub id: Timestamp,
    /// Step to execute.
    pub step: RawSnapshotStep,
}

/// Steps of a raw snapshot, in their order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RawSnapshotStep {
    /// Wakes the regions of the store, and lists the ranges that it leads.
    Prepare,
    /// Pauses writes, takes the snapshot, and lists its ranges.
    Begin,
    /// Resumes writes, and checks that no range has changed since [`Self::Begin`].
    Confirm,
    /// Reads a page from the region of `start`.
    Scan {
        /// Column family; empty for the default one.
        cf: String,
        /// First key.
        start: Key,
        /// Exclusive end.
        end: Key,
    },
    /// Keeps the snapshot from expiring.
    Renew,
    /// Drops the snapshot.
    Release,
}

/// Reply to a [`RawSnapshotCall`]. Fields of other steps are empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RawSnapshotReply {
    /// True if the store does not have this snapshot, or cannot take or confirm it.
    pub is_lost: bool,
    /// Stored ranges of the regions that the store leads.
    pub ranges: Vec<KeyRange>,
    /// Pairs of a scan, in key order; none only if the region has none in the range.
    pub pairs: Vec<ExpiringPair>,
}

/// Raw pair with its expiry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExpiringPair {
    /// Key.
    pub key: Key,
    /// Value.
    pub value: Bytes,
    /// Unix time in seconds from which the pair is expired; `None` without a TTL.
    pub expires_at_s: Option<u64>,
}
