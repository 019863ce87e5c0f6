//! Status cache of large transactions, with which reads can ignore their locks.
//!
//! A large transaction runs for minutes or hours and has millions of locks. Without the cache,
//! every read that meets one must check its primary. The client of the transaction therefore sends
//! its status to all stores:
//!
//! | status | commit timestamp |
//! |---|---|
//! | running, with this `min_commit_ts` in the primary lock | at or above it |
//! | committed at this timestamp | equal to it |
//! | rolled back | none |
//!
//! The cache stores this as one least commit timestamp, which stays valid whatever happens later,
//! so the age of the snapshot does not matter. A read above it checks the primary as usual: its
//! snapshot may be older than the last write of a transaction that is committed now.
//!
//! Correctness does not depend on the cache. It is small, and a missing entry only costs a status
//! check. An entry is always valid, because the primary lock has the timestamp before the client
//! sends it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};

use kiva_base::{IgnorePoison, Timestamp};
use kiva_txn::{Isolation, ReadRules};

use crate::knobs::TXN_STATUS_CACHE_MAX;

/// Least commit timestamps of large transactions.
#[derive(Default)]
pub struct TxnStatusCache {
    /// Number of entries. Mostly zero, which saves taking the mutex. A read that misses a new entry
    /// checks the primary.
    count: AtomicUsize,
    /// Least commit timestamp by start timestamp.
    min_commit_ts: Mutex<BTreeMap<Timestamp, Timestamp>>,
}

impl TxnStatusCache {
    /// Adds or updates a transaction; `MAX` means rolled back. Removes the oldest transaction if
    /// there are too many.
    pub fn update(&self, start_ts: Timestamp, min_commit_ts: Timestamp) {
        let mut entries = self.lock();
        let entry = entries.entry(start_ts).or_default();
        // Messages may arrive out of order.
        *entry = min_commit_ts.max(*entry);
        if TXN_STATUS_CACHE_MAX.is_exceeded(entries.len()) {
            entries.pop_first();
        }
        self.count.store(entries.len(), Ordering::Relaxed);
    }

    /// Removes a transaction without remaining locks.
    pub fn remove(&self, start_ts: Timestamp) {
        let mut entries = self.lock();
        entries.remove(&start_ts);
        self.count.store(entries.len(), Ordering::Relaxed);
    }

    /// Lets a read at `version` ignore the locks of transactions that commit later. Applies to
    /// snapshot isolation only: a read that checks for newer writes must still see these locks.
    pub fn skip_locks(&self, version: Timestamp, rules: &mut ReadRules) {
        if self.count.load(Ordering::Relaxed) > 0 && rules.isolation == Isolation::Snapshot {
            let entries = self.lock();
            let later = entries.iter().filter(|(_, min_commit_ts)| **min_commit_ts > version);
            rules.resolved_locks.extend(later.map(|(start_ts, _)| *start_ts));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Timestamp, Timestamp>> {
        self.min_commit_ts.lock().ignore_poison()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped(cache: &TxnStatusCache, version: u64, isolation: Isolation) -> Vec<u64> {
        let mut rules = ReadRules { isolation, ..ReadRules::default() };
        cache.skip_locks(Timestamp(version), &mut rules);
        rules.resolved_locks.iter().map(|start_ts| start_ts.0).collect()
    }

    #[test]
    fn a_read_ignores_locks_of_transactions_that_commit_later() {
        let cache = TxnStatusCache::default();
        cache.update(Timestamp(10), Timestamp(20));
        cache.update(Timestamp(11), Timestamp::MAX);
        assert_eq!(skipped(&cache, 19, Isolation::Snapshot), [10, 11]);
        assert_eq!(skipped(&cache, 20, Isolation::Snapshot), [11]);
        assert_eq!(skipped(&cache, u64::MAX, Isolation::Snapshot), [0; 0]);
        assert_eq!(skipped(&cache, 19, Isolation::ReadCommittedCheckTs), [0; 0]);
        cache.update(Timestamp(10), Timestamp(15));
        assert_eq!(
            skipped(&cache, 19, Isolation::Snapshot),
            [10, 11],
            "an older min_commit_ts is ignored"
        );
        cache.remove(Timestamp(11));
        assert_eq!(skipped(&cache, 19, Isolation::Snapshot), [10]);
    }

    #[test]
    fn the_oldest_transaction_is_evicted_first() {
        let cache = TxnStatusCache::default();
        let last = TXN_STATUS_CACHE_MAX.get() as u64 + 1;
        for start_ts in 1..=last {
            cache.update(Timestamp(start_ts), Timestamp::MAX);
        }
        assert_eq!(skipped(&cache, 5, Isolation::Snapshot), (2..=last).collect::<Vec<_>>());
    }
}
