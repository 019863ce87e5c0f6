//! Port to the transaction layer above: region events and requests for its state.
//!
//! The layer above calls this crate, not the reverse, with three exceptions: changes of leadership,
//! applied writes, and fresh timestamps. All methods are called on a loop of the region and must
//! not block; long work is returned as a [`RegionScan`] and runs in the background.

use std::fmt;

use bytes::Bytes;
use kiva_base::{RaftTerm, Region, RegionId, Timestamp};
use kiva_engine::{Engine, EngineError, WriteBatch};

/// Event of a region on this store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegionEvent<'a> {
    /// The local peer leads since this term. All later applied writes are reported.
    BecameLeader {
        /// The region.
        region: RegionId,
        /// The term.
        term: RaftTerm,
    },
    /// The local peer does not lead any more.
    BecameFollower {
        /// The region.
        region: RegionId,
    },
    /// The region has lost keys to others. Reported once that is visible, after all writes applied
    /// with it, and before the router refuses requests for the old range.
    Shrunk {
        /// The region.
        region: RegionId,
        /// Version of the new range.
        version: u64,
    },
    /// The region has taken over keys of another one, possibly led by another store. Reported once
    /// that is visible.
    Grown {
        /// The region.
        region: RegionId,
    },
    /// A flashback has begun or ended, which no lock survives. Reported like [`Self::Shrunk`].
    Flashback {
        /// The region.
        region: RegionId,
        /// New version of the range.
        version: u64,
    },
    /// A follower is about to read at this timestamp. Reported to the leader.
    FollowerRead {
        /// The region.
        region: RegionId,
        /// Timestamp of the read.
        read_ts: Timestamp,
    },
    /// The local peer and its data are deleted.
    Destroyed {
        /// The region.
        region: RegionId,
    },
    /// A batch that changes locks is applied and visible. Reported in log order, on leaders and
    /// followers, before its waiters are answered.
    Applied {
        /// The region.
        region: RegionId,
        /// The complete batch, already validated; see [`kiva_engine::ops_of`].
        batch: &'a Bytes,
    },
}

/// Reply of an observer to a fresh timestamp.
#[derive(Default, Debug)]
pub struct SafeTsEstimate {
    /// All writes that will ever commit at or below this timestamp are applied; `None` if unknown.
    pub safe_ts: Option<Timestamp>,
    /// Scan that has to finish before more is known.
    pub scan: Option<RegionScan>,
}

/// A long scan for the observer, run on a background thread.
pub struct RegionScan(pub Box<RegionScanFn>);

/// Function of a scan. An error is final and stops the store.
pub type RegionScanFn = dyn FnOnce(&dyn Engine) -> Result<(), EngineError> + Send;

impl fmt::Debug for RegionScan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RegionScan")
    }
}

/// The transaction layer, which knows the meaning of keys. Never blocks.
pub trait RegionObserver: Send + Sync {
    /// Handles an event.
    fn on_event(&self, event: &RegionEvent<'_>);

    /// Called when a write reaches the leader. The write precedes all later requests in the log, or
    /// is refused.
    fn on_write(&self, _region: RegionId, _batch: &WriteBatch) {}

    /// Returns the writes that only the leader's memory holds and that have to be logged now,
    /// before a split, a merge, or a leader transfer.
    fn unlogged_writes(&self, _region: RegionId) -> WriteBatch {
        WriteBatch::new()
    }

    /// Computes the safe timestamp of a region from `fresh`, a timestamp allocated after the local
    /// peer became leader in `term`. Called between two engine writes: the engine has exactly the
    /// writes reported as applied.
    fn on_timestamp(&self, region: &Region, term: RaftTerm, fresh: Timestamp) -> SafeTsEstimate;
}
