//! In-flight writes with a calculated commit timestamp (async commit and 1PC).
//!
//! A calculated commit timestamp must be above every timestamp at which its keys were read;
//! otherwise an earlier read would have missed the write. Reads raise max-ts, so max-ts + 1 is high
//! enough. But between this calculation and the apply, a new read at a higher timestamp would miss
//! the write as well. The order of steps prevents that:
//!
//! ```text
//!   write   registers here and takes max-ts + 1, atomically      then decides and proposes
//!   read    raises max-ts, then waits for registered writes,     then takes its snapshot
//! ```
//!
//! Whichever comes first, either the read sees the write, or the write commits above the read. A
//! command that lists locks waits by start timestamp instead, because it selects locks by start
//! timestamp. Safe timestamps ([`crate::safe_ts`]) raise max-ts like reads, but they stay below the
//! registered writes instead of waiting. The read timestamps of follower reads are sent to the
//! leader by `raftstore`.
//!
//! A write on a deposed leader is rejected: it is proposed for the term and the range for which
//! max-ts was known to cover all reads (`ConcurrencyManager::max_ts_synced`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_channel::oneshot;
use kiva_base::{EncodedKey, IgnorePoison, KeyRange, Timestamp};
use kiva_metrics::{SampledGuard, StoreLock};
use kiva_txn::flaw::{self, TxnFlaw};

use crate::max_ts::MaxTs;

/// In-flight writes of one store. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct InFlightWrites {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    /// Number of keys in `writes`. Mostly zero, which saves taking the mutex.
    count: AtomicUsize,
    writes: Mutex<BTreeMap<Bytes, Arc<InFlightWrite>>>,
}

/// Write that is not applied yet.
struct InFlightWrite {
    start_ts: Timestamp,
    /// Least commit timestamp of the write.
    min_commit_ts: Timestamp,
    waiters: Mutex<Vec<oneshot::Sender<()>>>,
}

/// Selects the in-flight writes that a read depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum InFlightFilter {
    /// Writes whose value is visible at this timestamp.
    Values(Timestamp),
    /// Locks of transactions that started at or before this timestamp.
    Locks(Timestamp),
}

/// Registration of an in-flight write. Dropped when the write is applied or has failed, which wakes
/// the waiting reads.
pub(crate) struct InFlightGuard {
    shared: Arc<Shared>,
    keys: Vec<EncodedKey>,
    write: Arc<InFlightWrite>,
}

impl InFlightWrites {
    /// Registers a write and calculates its least commit timestamp. The caller holds the latches of
    /// the keys.
    pub(crate) fn begin(
        &self,
        keys: Vec<EncodedKey>,
        start_ts: Timestamp,
        max_ts: &MaxTs,
    ) -> InFlightGuard {
        let mut writes = self.shared.writes();
        // Must precede the read of max-ts: a read that finds no write here has raised max-ts
        // before.
        self.shared.count.fetch_add(keys.len(), Ordering::SeqCst);
        let min_commit_ts = max_ts.get().max(start_ts).next();
        let write = Arc::new(InFlightWrite { start_ts, min_commit_ts, waiters: Mutex::default() });
        for key in &keys {
            writes.insert(key.0.clone(), write.clone());
        }
        drop(writes);
        InFlightGuard { shared: self.shared.clone(), keys, write }
    }

    /// Adds a notification to `waits` for each write that a read must wait for before it takes its
    /// snapshot. The read has raised max-ts already.
    pub(crate) fn blocking_writes(
        &self,
        range: &KeyRange,
        filter: InFlightFilter,
        waits: &mut Vec<oneshot::Receiver<()>>,
    ) {
        self.for_each_in(range, |write| {
            let is_visible = match filter {
                InFlightFilter::Values(version) if flaw::has(TxnFlaw::ReadMissesEqualCommitTs) => {
                    write.min_commit_ts < version
                }
                InFlightFilter::Values(version) => write.min_commit_ts <= version,
                InFlightFilter::Locks(max) => write.start_ts <= max,
            };
            if is_visible {
                let (waiter, done) = oneshot::channel();
                write.waiters().push(waiter);
                waits.push(done);
            }
        });
    }

    /// Returns the start timestamp of the oldest transaction with an in-flight write in this range.
    pub(crate) fn oldest_start_ts(&self, range: &KeyRange) -> Timestamp {
        let mut oldest = Timestamp::MAX;
        self.for_each_in(range, |write| oldest = oldest.min(write.start_ts));
        oldest
    }

    /// Returns a notification for an in-flight write of another transaction in the range.
    pub(crate) fn other_write(
        &self,
        range: &KeyRange,
        start_ts: Timestamp,
    ) -> Option<oneshot::Receiver<()>> {
        let mut found = None;
        self.for_each_in(range, |write| {
            if found.is_none() && write.start_ts != start_ts {
                let (waiter, done) = oneshot::channel();
                write.waiters().push(waiter);
                found = Some(done);
            }
        });
        found
    }

    /// Returns true if there are no in-flight writes.
    pub(crate) fn is_empty(&self) -> bool {
        self.shared.count.load(Ordering::SeqCst) == 0
    }

    fn for_each_in(&self, range: &KeyRange, mut visit: impl FnMut(&InFlightWrite)) {
        if self.is_empty() {
            return;
        }
        let writes = self.shared.writes();
        let from = writes.range(range.start().clone()..);
        for (_, write) in from.take_while(|(key, _)| range.contains(key)) {
            visit(write);
        }
    }
}

impl InFlightGuard {
    /// Returns the least commit timestamp of the write.
    pub(crate) fn min_commit_ts(&self) -> Timestamp {
        self.write.min_commit_ts
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        let mut writes = self.shared.writes();
        for key in &self.keys {
            writes.remove(&key.0);
        }
        self.shared.count.fetch_sub(self.keys.len(), Ordering::SeqCst);
        drop(writes);
        for waiter in self.write.waiters().drain(..) {
            // The reader may have gone.
            let _ = waiter.send(());
        }
    }
}

impl InFlightWrite {
    fn waiters(&self) -> MutexGuard<'_, Vec<oneshot::Sender<()>>> {
        self.waiters.lock().ignore_poison()
    }
}

impl Shared {
    fn writes(&self) -> SampledGuard<MutexGuard<'_, BTreeMap<Bytes, Arc<InFlightWrite>>>> {
        StoreLock::AsyncCommits.sample(self.writes.lock().ignore_poison())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> EncodedKey {
        EncodedKey(Bytes::from_static(name.as_bytes()))
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::new(start, end).expect("in order")
    }

    fn waits(
        in_flight: &InFlightWrites,
        range: &KeyRange,
        version: u64,
    ) -> Vec<oneshot::Receiver<()>> {
        let mut waits = Vec::new();
        in_flight.blocking_writes(range, InFlightFilter::Values(Timestamp(version)), &mut waits);
        waits
    }

    #[test]
    fn a_read_waits_for_in_flight_writes_below_its_timestamp_only() {
        let in_flight = InFlightWrites::default();
        let max_ts = MaxTs::default();
        max_ts.raise(Timestamp(20));
        let write_guard = in_flight.begin(vec![key("b"), key("d")], Timestamp(10), &max_ts);
        assert_eq!(write_guard.min_commit_ts(), Timestamp(21));
        assert!(waits(&in_flight, &range("a", "z"), 20).is_empty(), "it appears above");
        assert!(waits(&in_flight, &range("c", "d"), 30).is_empty(), "neither key is read");
        assert_eq!(in_flight.oldest_start_ts(&range("c", "d")), Timestamp::MAX);
        assert_eq!(in_flight.oldest_start_ts(&range("c", "e")), Timestamp(10));

        let mut waiting = waits(&in_flight, &range("b", "c"), 21);
        assert_eq!(waiting[0].try_recv(), Ok(None), "not yet");
        drop(write_guard);
        assert_eq!(waiting[0].try_recv(), Ok(Some(())));
        assert!(in_flight.is_empty());
        assert!(waits(&in_flight, &KeyRange::ALL, 30).is_empty());
    }

    #[test]
    fn a_commit_timestamp_is_above_the_start_timestamp() {
        let in_flight = InFlightWrites::default();
        let max_ts = MaxTs::default();
        let write_guard = in_flight.begin(vec![key("a")], Timestamp(10), &max_ts);
        assert_eq!(write_guard.min_commit_ts(), Timestamp(11));
    }

    kiva_testkit::witnesses! {
        TxnFlaw::ReadMissesEqualCommitTs =>
            a_read_waits_for_in_flight_writes_below_its_timestamp_only,
    }
}
