//! Detects deadlocks between transactions that wait on different stores.
//!
//! A store detects the cycles among its own lock waits by itself. It reports all its waits to the
//! scheduler a few times per second, and receives the cycles that it should break, which are the
//! ones with their youngest transaction on this store.
//!
//! A report is valid for [`LOCK_WAIT_TTL`] and never revoked, so there is nothing to clean up, and
//! a new leader has the same information after a moment. But a cycle combined from reports of
//! different times may contain waits that are over. A store therefore breaks a cycle only if it
//! receives it again after that time: by then every wait has been reported again, and all of them
//! existed at the same time.
//!
//! A cycle through a [claim](ReservationWait::Claim) goes to the store of that claim instead, which
//! breaks it at once: a mistake costs only a conflict.
//!
//! The scheduler is the detector because every store already talks to it and finds its leader.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::deadlock::ReservationWait;
use kiva_base::error::WaitFor;
use kiva_base::{Moment, StoreId, Timestamp, deadlock};

use crate::limits::LOCK_WAIT_TTL;

/// Lock waits of the whole cluster.
#[derive(Debug, Default)]
pub struct DeadlockDetector {
    by_store: BTreeMap<StoreId, StoreWaits>,
}

#[derive(Debug)]
struct StoreWaits {
    reported_at: Moment,
    waits: Vec<WaitFor>,
}

impl DeadlockDetector {
    /// Updates the lock waits of a store. Returns the cycles that the store should break, each with
    /// the wait to end as the last.
    pub fn report(
        &mut self,
        store: StoreId,
        waits: Vec<WaitFor>,
        now: Moment,
    ) -> Vec<Vec<WaitFor>> {
        self.by_store.retain(|_, report| now.since(report.reported_at) < LOCK_WAIT_TTL);
        self.by_store.insert(store, StoreWaits { reported_at: now, waits });
        let mut all: BTreeMap<Timestamp, Vec<WaitFor>> = BTreeMap::new();
        for wait in self.by_store.values().flat_map(|report| &report.waits) {
            all.entry(wait.txn).or_default().push(wait.clone());
        }
        let waits_of = |own: &WaitFor, txn| {
            let is_claim = ReservationWait::of(own).is_some();
            // Older transactions have more work to lose. So a cycle of locks is found once, by its
            // youngest transaction.
            let counts =
                |it: &&WaitFor| is_claim || txn < own.txn && ReservationWait::of(it).is_none();
            all.get(&txn).into_iter().flatten().filter(counts).cloned().collect()
        };
        // Only a transaction that others wait for can close a cycle, and there are few of them.
        let holders: BTreeSet<Timestamp> = all.values().flatten().map(|wait| wait.holder).collect();
        let own = self.by_store[&store].waits.iter().filter(|own| holders.contains(&own.txn));
        own.filter(|own| ReservationWait::of(own) != Some(ReservationWait::Turn))
            .filter_map(|own| deadlock::find_cycle(own, |txn| waits_of(own, txn)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store(id: u64) -> StoreId {
        StoreId::new(id).expect("not zero")
    }

    fn wait(txn: u64, holder: u64, key: &'static str) -> WaitFor {
        WaitFor {
            txn: Timestamp(txn),
            holder: Timestamp(holder),
            key: key.into(),
            tag: Default::default(),
        }
    }

    #[test]
    fn the_store_of_the_youngest_transaction_breaks_the_cycle() {
        let mut waits = DeadlockDetector::default();
        let now = Moment::default();
        assert!(waits.report(store(1), vec![wait(2, 3, "a")], now).is_empty());
        // Transaction 9 waits as well, but is in no cycle.
        let there = vec![wait(3, 1, "b"), wait(9, 1, "b")];
        assert!(waits.report(store(2), there.clone(), now).is_empty());
        let last = vec![wait(1, 2, "c")];
        assert!(waits.report(store(3), last, now).is_empty(), "1 is the oldest");
        let cycle = vec![wait(1, 2, "c"), wait(2, 3, "a"), wait(3, 1, "b")];
        assert_eq!(waits.report(store(2), there, now), [cycle]);
    }

    #[test]
    fn a_cycle_through_a_claim_is_broken_there_and_aborts_nobody() {
        let mut waits = DeadlockDetector::default();
        let now = Moment::default();
        let claim = ReservationWait::Claim.edge(Timestamp(5), Timestamp(1));
        let rest = vec![ReservationWait::Turn.edge(Timestamp(1), Timestamp(9)), wait(9, 5, "a")];
        assert!(waits.report(store(1), vec![claim.clone()], now).is_empty());
        assert!(waits.report(store(2), rest.clone(), now).is_empty(), "9 is the youngest");
        assert_eq!(
            waits.report(store(1), vec![claim.clone()], now),
            [[rest, vec![claim]].concat()]
        );
    }

    #[test]
    fn a_wait_that_is_not_reported_again_expires() {
        let mut waits = DeadlockDetector::default();
        let now = Moment::default();
        waits.report(store(1), vec![wait(1, 2, "a")], now);
        let closes = vec![wait(2, 1, "b")];
        assert_eq!(waits.report(store(2), closes.clone(), now).len(), 1);
        assert!(waits.report(store(2), closes, now + LOCK_WAIT_TTL).is_empty());
    }
}
