//! Consistency check: continuously compares the replicas of one region after another.
//!
//! Replicas that have applied the same entries must hold the same data. A divergence, caused by a
//! faulty disk or a bug, stays hidden until that replica leads, and then clients read wrong data.
//! So each store loop checks one of the regions it leads every minute:
//!
//! ```text
//!   leader    proposes Compare ──▶ applied ─▶ view ─▶ digest ─┐
//!   follower                  └──▶ applied ─▶ view ─▶ digest ─┴─▶ Digest ─▶ leader evaluates
//! ```
//!
//! 1. A log entry defines the index for comparing replicas. Each replica takes an engine snapshot
//!    when it applies the entry, and computes the digest on a background thread.
//! 2. When the leader has the digests of all members, those that differ from the majority are
//!    divergent ([`evaluate`]).
//! 3. A divergent replica gets a snapshot of the leader, once the others form a majority. It keeps
//!    its data until that has arrived.
//! 4. A divergent leader tells the others ([`ConsistencyMsg::Divergent`]), and transfers
//!    leadership. They refuse to transfer it back.
//!
//! A replica reports itself as divergent if its log has lost an entry that it still needs, or if it
//! has lost keys while the cluster version is too low for a [repair](crate::repair).
//!
//! Without a majority, as in a group of two, the divergence is only logged.
//!
//! Stores delete unreadable data, such as expired values, independently. So the entry carries a
//! time one hour after its proposal, and all data that may have expired by then is ignored. Digests
//! that arrive after more than some minutes are discarded, so no store has deleted any other data.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use kiva_base::{IgnorePoison, KeyRange, Moment, PeerId, RegionId};
use kiva_raft::Index;

use crate::limits::{DESTROYED_RANGES_MAX, DESTRUCTION_TIME_MAX};

/// Messages of the consistency check.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsistencyMsg {
    /// To the leader: digest of the sender at this entry.
    Digest {
        /// Index of the entry that requested it.
        index: Index,
        /// Combined hash of the digest.
        sum: u64,
    },
    /// To all members: the sender is divergent and needs a snapshot.
    Divergent,
}

/// Result of comparing the digests of all members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ConsistencyResult {
    /// All replicas are equal.
    Consistent,
    /// Replicas that differ from the majority.
    Divergent(Vec<PeerId>),
    /// The replicas differ, and there is no majority.
    NoMajority,
}

/// Compares the digests of all members.
pub fn evaluate(found: &BTreeMap<PeerId, u64>) -> ConsistencyResult {
    let mut counts = BTreeMap::<u64, usize>::new();
    for sum in found.values() {
        *counts.entry(*sum).or_default() += 1;
    }
    if counts.len() <= 1 {
        return ConsistencyResult::Consistent;
    }
    match counts.into_iter().find(|(_, count)| *count * 2 > found.len()) {
        Some((majority, _)) => {
            let divergent = found.iter().filter(|(_, sum)| **sum != majority);
            ConsistencyResult::Divergent(divergent.map(|(peer, _)| *peer).collect())
        }
        None => ConsistencyResult::NoMajority,
    }
}

/// Ranges that this store has recently deleted without a log entry. Other stores may still have
/// them, so it gives no digest of their regions, and their checks end without a result.
#[derive(Default)]
pub(crate) struct DestroyedRanges(Mutex<VecDeque<(KeyRange, Moment)>>);

impl DestroyedRanges {
    pub(crate) fn add(&self, range: KeyRange, now: Moment) {
        let mut ranges = self.0.lock().ignore_poison();
        ranges.push_front((range, now));
        ranges.truncate(DESTROYED_RANGES_MAX);
    }

    pub(crate) fn overlaps(&self, range: &KeyRange, now: Moment) -> bool {
        let mut ranges = self.0.lock().ignore_poison();
        ranges.retain(|(_, since)| now.since(*since) < DESTRUCTION_TIME_MAX);
        ranges.iter().any(|(destroyed, _)| destroyed.overlaps(range))
    }
}

/// Results of the consistency checks led by this store since its start.
#[derive(Default, Debug)]
pub struct ConsistencyStats {
    consistent: AtomicU64,
    divergent: AtomicU64,
    last_divergent: AtomicU64,
}

impl ConsistencyStats {
    pub(crate) fn record(&self, region: RegionId, result: &ConsistencyResult) {
        let counter = if *result == ConsistencyResult::Consistent {
            &self.consistent
        } else {
            self.last_divergent.store(region.get(), Ordering::Relaxed);
            &self.divergent
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of checks with equal replicas.
    pub fn consistent(&self) -> u64 {
        self.consistent.load(Ordering::Relaxed)
    }

    /// Returns the number of checks with different replicas.
    pub fn divergent(&self) -> u64 {
        self.divergent.load(Ordering::Relaxed)
    }

    /// Returns the region of the last such check.
    pub fn last_divergent(&self) -> Option<RegionId> {
        RegionId::new(self.last_divergent.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_that_differ_from_the_majority_are_divergent() {
        let evaluate_sums = |sums: &[u64]| {
            let ids = (1..).map(|id| PeerId::new(id).unwrap());
            evaluate(&ids.zip(sums.iter().copied()).collect())
        };
        let divergent = |ids: &[u64]| {
            ConsistencyResult::Divergent(ids.iter().map(|id| PeerId::new(*id).unwrap()).collect())
        };
        assert_eq!(evaluate_sums(&[7, 7, 7]), ConsistencyResult::Consistent);
        assert_eq!(evaluate_sums(&[7, 8, 7]), divergent(&[2]));
        assert_eq!(evaluate_sums(&[9, 7, 7, 8, 7]), divergent(&[1, 4]));
        for split_vote in [&[7, 8][..], &[7, 8, 9], &[7, 7, 8, 8], &[7, 7, 8, 9]] {
            assert_eq!(evaluate_sums(split_vote), ConsistencyResult::NoMajority, "{split_vote:?}");
        }
    }
}
