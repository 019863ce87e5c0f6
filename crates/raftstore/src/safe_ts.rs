//! Safe timestamps: stale reads on any replica, without a message.
//!
//! A [`SafeTs`] states about a region's log: every replica that has applied entry `index` has all
//! writes that will ever commit at or below `ts`. Once true, it stays true under any later leader.
//! So it may arrive late, twice or out of order, and from any sender.
//!
//! ```text
//!   store loop ── request ▶ scheduler ── T ──▶ store loop ── T ──▶ apply loop: safe ts at T?
//!                                                                      │ index, safe timestamp
//!   other stores ◀── one message for all regions ── store loop ◀───────┘
//!                                                   is the lease still valid?
//! ```
//!
//! The statement holds because of this order:
//!
//! 1. The scheduler allocates T.
//! 2. The leader reads its applied state. The lease, checked *afterwards*, proves that it still
//!    led: so its data had all writes acknowledged before 1. With quorum reads, a heartbeat
//!    round takes the place of the lease.
//! 3. The transaction layer ([`crate::observer`]) derives from that data which timestamps at or
//!    below T are final.
//!
//! The statement covers the keys of one range. After the region has taken over a neighbour it does
//! not cover the new keys, and is ignored. After a split it does not cover the keys that are gone:
//! the new range is published first, and a reader checks the range after the safe timestamp.

use kiva_base::{RaftTerm, RegionId, Timestamp};
use kiva_raft::Index;

/// Safe timestamp of a region as of a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SafeTs {
    /// The region.
    pub region: RegionId,
    /// Version of the covered range.
    pub version: u64,
    /// Index from which on the timestamp is safe.
    pub index: Index,
    /// The safe timestamp.
    pub ts: Timestamp,
}

/// A region led by this store that needs a new safe timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LedRegion {
    /// The region.
    pub region: RegionId,
    /// Term of its leader.
    pub term: RaftTerm,
    /// Version of its range.
    pub version: u64,
}

/// A computed safe timestamp; valid if the leader still led in `term` afterwards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SafeTsCandidate {
    /// Term of the computation.
    pub term: RaftTerm,
    /// The computed timestamp.
    pub safe_ts: SafeTs,
}

/// Safe timestamps for entries that a replica has not applied yet: the first and the newest. When
/// the first becomes valid the newest replaces it, so a replica that always lags still advances.
#[derive(Default)]
pub(crate) struct PendingSafeTs {
    next: Option<SafeTs>,
    newest: Option<SafeTs>,
}

impl PendingSafeTs {
    pub(crate) fn is_empty(&self) -> bool {
        self.next.is_none()
    }

    pub(crate) fn push(&mut self, safe: SafeTs) {
        let place = if self.next.is_none() { &mut self.next } else { &mut self.newest };
        if place.is_none_or(|known| (known.version, known.ts) < (safe.version, safe.ts)) {
            *place = Some(safe);
        }
    }

    /// Returns the newest timestamp covered by the entries up to `applied`, for a range of this
    /// version, if there is a new one.
    pub(crate) fn advance(&mut self, applied: Index, version: u64) -> Option<Timestamp> {
        let mut reached = None;
        while let Some(next) = self.next.take_if(|next| next.index <= applied) {
            reached = reached.max(Some(next.ts).filter(|_| next.version == version));
            self.next = self.newest.take();
        }
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn safe(index: u64, ts: u64) -> SafeTs {
        let region = RegionId::new(1).expect("not zero");
        SafeTs { region, version: 1, index: Index(index), ts: Timestamp(ts) }
    }

    #[test]
    fn a_replica_that_always_lags_still_advances() {
        let mut pending = PendingSafeTs::default();
        for at in 1..=100 {
            pending.push(safe(at * 10, at));
            // The replica is always two timestamps behind.
            let reached = pending.advance(Index((at * 10).saturating_sub(20)), 1);
            assert!(at < 3 || at % 2 == 0 || reached.is_some(), "{at}");
        }
        assert_eq!(pending.advance(Index(1_000), 1), Some(Timestamp(100)));
        assert_eq!(pending.advance(Index(1_000), 1), None);
    }

    #[test]
    fn a_safe_ts_waits_until_its_entry_is_applied() {
        let mut pending = PendingSafeTs::default();
        pending.push(safe(5, 50));
        assert_eq!(pending.advance(Index(4), 1), None);
        // Late and duplicate ones have no effect.
        pending.push(safe(5, 50));
        pending.push(safe(3, 30));
        assert_eq!(pending.advance(Index(5), 1), Some(Timestamp(50)));
        // Timestamps from before a range change are ignored.
        pending.push(safe(7, 70));
        assert_eq!(pending.advance(Index(7), 2), None);
        pending.push(SafeTs { version: 2, ..safe(8, 60) });
        assert_eq!(pending.advance(Index(8), 2), Some(Timestamp(60)));
    }
}
