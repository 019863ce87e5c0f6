//! Choice of the protocol by which a transaction commits.

use bytes::Bytes;
use kiva_api::store::CommitMode;
use kiva_base::{Key, Timestamp};

use crate::knobs::{ASYNC_KEY_BYTES_MAX, ASYNC_KEYS_MAX};
use crate::options::CommitModes;
use crate::resolver::Rivalry;

/// Properties of a transaction that decide how it commits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TxnShape {
    pub(super) start_ts: Timestamp,
    /// Zero unless it has requested a pessimistic lock.
    pub(super) for_update_ts: Timestamp,
    pub(super) modes: CommitModes,
    /// True if it has got one.
    pub(super) has_locks: bool,
    /// True if it only checks that some key is absent.
    pub(super) has_checks: bool,
    /// True if some value is its commit timestamp.
    pub(super) has_stamps: bool,
    /// True if it has reads to validate.
    pub(super) has_reads: bool,
    /// True if these fit into a request, so that a store can validate them.
    pub(super) can_send_reads: bool,
}

/// Way in which a transaction prewrites.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct CommitPlan {
    pub(super) mode: CommitMode,
    /// Rule for the locks of others; `None` if it can be part of no deadlock.
    pub(super) rivalry: Option<Rivalry>,
    /// Lower bound of the commit timestamp; `None` if that has to be a fresh one.
    pub(super) min_commit_ts: Option<Timestamp>,
}

impl TxnShape {
    /// Plans a commit with this many prewrite requests. `secondaries` are all keys but the primary.
    pub(super) fn plan(
        self,
        requests: usize,
        secondaries: impl FnOnce() -> Vec<Bytes>,
    ) -> CommitPlan {
        let mode = self.mode(requests, secondaries);
        // Each push of the commit timestamp would repeat the work that is due at it.
        let is_unpushable = self.has_reads || self.has_stamps;
        let rivalry = if is_unpushable {
            Some(Rivalry::serializable(self.start_ts))
        } else if self.has_locks {
            Some(Rivalry::pessimistic(self.start_ts))
        } else {
            // A single request holds no locks while it waits.
            (requests > 1).then(|| Rivalry::optimistic(self.start_ts))
        };
        let min_commit_ts = match mode {
            CommitMode::TwoPhases if is_unpushable => Some(Timestamp::ZERO),
            // Above everything written to the keys before they were locked. Not zero, so that a
            // reader can push it instead of waiting.
            CommitMode::TwoPhases => Some(self.start_ts.max(self.for_update_ts).next()),
            _ => None,
        };
        CommitPlan { mode, rivalry, min_commit_ts }
    }

    fn mode(self, requests: usize, secondaries: impl FnOnce() -> Vec<Bytes>) -> CommitMode {
        // A key that is only checked has no trace of the transaction afterwards, so it must be
        // checked before the commit.
        if self.has_checks || self.has_stamps {
            return CommitMode::TwoPhases;
        }
        let store_validates = self.can_send_reads && self.for_update_ts.is_zero();
        if self.modes.one_phase && requests == 1 && (!self.has_reads || store_validates) {
            return CommitMode::OnePhase;
        }
        if !self.modes.async_commit || self.has_reads {
            return CommitMode::TwoPhases;
        }
        let secondaries = secondaries();
        let bytes: usize = secondaries.iter().map(Bytes::len).sum();
        if !ASYNC_KEYS_MAX.is_reached(secondaries.len()) && !ASYNC_KEY_BYTES_MAX.is_exceeded(bytes)
        {
            CommitMode::Async { secondaries: secondaries.into_iter().map(Key).collect() }
        } else {
            CommitMode::TwoPhases
        }
    }
}

#[cfg(test)]
mod tests {
    use CommitMode::{Async, OnePhase, TwoPhases};

    use super::*;

    #[test]
    fn each_transaction_takes_the_fastest_protocol_that_is_safe_for_it() {
        let plain = TxnShape { start_ts: Timestamp(10), ..TxnShape::default() };
        let locking = TxnShape { for_update_ts: Timestamp(20), has_locks: true, ..plain };
        let reading = |shape| TxnShape { has_reads: true, can_send_reads: true, ..shape };
        let [optimistic, pessimistic, serializable] =
            [Rivalry::optimistic, Rivalry::pessimistic, Rivalry::serializable]
                .map(|rule| Some(rule(plain.start_ts)));
        let modes = CommitModes::TWO_PHASES;
        for (shape, requests, mode, rivalry, min_commit_ts) in [
            (plain, 1, OnePhase, None, None),
            (plain, 2, Async { secondaries: Vec::new() }, optimistic, None),
            (TxnShape { modes, ..plain }, 1, TwoPhases, None, Some(11)),
            (TxnShape { has_checks: true, ..plain }, 1, TwoPhases, None, Some(11)),
            (TxnShape { has_stamps: true, ..plain }, 1, TwoPhases, serializable, Some(0)),
            (locking, 1, OnePhase, pessimistic, None),
            (TxnShape { modes, ..locking }, 2, TwoPhases, pessimistic, Some(21)),
            (reading(plain), 1, OnePhase, serializable, None),
            (reading(plain), 2, TwoPhases, serializable, Some(0)),
            (reading(locking), 1, TwoPhases, serializable, Some(0)),
            (TxnShape { has_reads: true, ..plain }, 1, TwoPhases, serializable, Some(0)),
        ] {
            let plan = CommitPlan { mode, rivalry, min_commit_ts: min_commit_ts.map(Timestamp) };
            assert_eq!(shape.plan(requests, Vec::new), plan, "{requests} of {shape:?}");
        }
    }

    #[test]
    fn an_async_commit_lists_only_so_many_keys() {
        let is_async = |count, size| {
            TxnShape::default().mode(2, || vec![vec![0; size].into(); count]) != TwoPhases
        };
        assert!(is_async(ASYNC_KEYS_MAX.get() - 1, 1) && !is_async(ASYNC_KEYS_MAX.get(), 1));
        assert!(
            is_async(1, ASYNC_KEY_BYTES_MAX.get()) && !is_async(1, ASYNC_KEY_BYTES_MAX.get() + 1)
        );
    }
}
