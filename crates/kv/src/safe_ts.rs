//! Safe timestamps: rules for the timestamp up to which the data of a region is final.
//!
//! A leader gets a timestamp T from the scheduler and then reads its applied state. No transaction
//! will commit in the region at or below T, except those whose lock the leader sees:
//!
//! > A commit timestamp is fetched after every key of the transaction was locked, and each lock was
//! > acknowledged, so applied by the leader of its region. If the commit timestamp is at or below T
//! > it was handed out before T. So the lock was applied before T was handed out, and the leader
//! > sees the lock or the record that has replaced it.
//!
//! The data is therefore final up to T, or up to the start timestamp of the oldest transaction with
//! a lock, exclusive, because that one commits later. This is a property of the log, not of the
//! leader: every replica that has applied the same entries has the same final data, even under
//! another leader. A later lock with an earlier start does not matter, because its transaction
//! commits after T. Stale reads can therefore ignore all locks
//! ([`crate::command::ReadCommand::stale_read_ts`]).
//!
//! **Calculated commit timestamps** are above max-ts. They must not be at or below T, so T raises
//! max-ts before the leader reads its state. Writes that have calculated their timestamp before
//! that and are not applied yet are [in flight](crate::async_commit); they are checked after the
//! raise and before the locks.
//!
//! [`OldestLocks`] tracks the oldest lock without a scan per timestamp. The locks of a region are
//! scanned once after an election; after that every batch with locks is followed. Only the oldest
//! locks are kept, which bounds the size, and a new scan is needed when these are gone and younger
//! ones remain.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kiva_base::error::LockKind;
use kiva_base::{KeyRange, Timestamp};
use kiva_engine::{Cf, Engine, EngineError, Op, Order, ops_of};
use kiva_txn::classify::is_txn_record;
use kiva_txn::lock::Lock;

use crate::knobs::{LOCK_SCAN_CHANGES_MAX, LOCKS_SCANNED_PER_TIMESTAMP, OLDEST_LOCKS_MAX};

/// Identity of one lock scan.
pub type LockScanId = Arc<()>;

/// Oldest locks of one region.
///
/// Invariant: a lock that is not in `known` belongs to a transaction that started at `unknown_from`
/// or later.
#[derive(Debug)]
pub struct OldestLocks {
    known: BTreeMap<Bytes, Timestamp>,
    unknown_from: Timestamp,
    /// Lock changes since the running scan began.
    scan: Option<LockScan>,
    /// Locks met by the last scan, minus those covered by the pause since.
    scanned: usize,
}

#[derive(Debug)]
struct LockScan {
    id: LockScanId,
    changed: BTreeMap<Bytes, Option<Timestamp>>,
}

impl OldestLocks {
    /// Creates the state of a region that was not scanned yet and may have any locks.
    pub fn unknown() -> Self {
        Self { unknown_from: Timestamp::ZERO, ..Self::none() }
    }

    /// Creates the state of a region without locks.
    pub fn none() -> Self {
        Self { known: BTreeMap::new(), unknown_from: Timestamp::MAX, scan: None, scanned: 0 }
    }

    /// Returns a lower bound of the start timestamps of all locks.
    pub fn oldest(&self) -> Timestamp {
        self.known.values().copied().min().unwrap_or(Timestamp::MAX).min(self.unknown_from)
    }

    /// Iterates over the tracked locks: stored key and start timestamp.
    pub(crate) fn known(&self) -> impl Iterator<Item = (&Bytes, Timestamp)> {
        self.known.iter().map(|(key, start)| (key, *start))
    }

    /// Returns the stored keys of the locks that started at or before `ts`; `None` if some of them
    /// may be unknown.
    pub(crate) fn started_until(&self, ts: Timestamp) -> Option<Vec<Bytes>> {
        let old = self.known().filter(|(_, start)| *start <= ts);
        (ts < self.unknown_from).then(|| old.map(|(key, _)| key.clone()).collect())
    }

    /// Follows an applied batch.
    pub fn apply(&mut self, batch: &Bytes) {
        // The batch was validated before it was applied.
        for op in ops_of(batch).map_while(Result::ok) {
            match op {
                Op::Put { cf: Cf::Lock, key, value } => {
                    self.set(
                        Bytes::copy_from_slice(key),
                        blocking_start_ts(&batch.slice_ref(value)),
                    );
                }
                Op::Delete { cf: Cf::Lock, key } => self.set(Bytes::copy_from_slice(key), None),
                Op::DeleteRange { cf: Cf::Lock, .. } => {
                    // Active transactions never lose their locks this way, and a new scan costs
                    // less than tracking ranges.
                    *self = Self::unknown();
                }
                _ => {}
            }
        }
    }

    /// Sets the start timestamp of the lock on a key, or removes the lock.
    fn set(&mut self, key: Bytes, start: Option<Timestamp>) {
        if let Some(scan) = &mut self.scan {
            scan.changed.insert(key.clone(), start);
            if LOCK_SCAN_CHANGES_MAX.is_exceeded(scan.changed.len()) {
                // Too many changes: the scan is discarded and will be repeated.
                self.scan = None;
            }
        }
        match start {
            Some(start) if start < self.unknown_from => {
                self.known.insert(key, start);
                if OLDEST_LOCKS_MAX.is_exceeded(self.known.len()) {
                    self.forget_younger();
                }
            }
            _ => drop(self.known.remove(&key)),
        }
    }

    fn forget_younger(&mut self) {
        let mut starts: Vec<_> = self.known.values().copied().collect();
        let middle = starts.len() / 2;
        let from = *starts.select_nth_unstable(middle).1;
        self.known.retain(|_, start| *start < from);
        self.unknown_from = from;
    }

    /// Returns the identity of a new scan, if one is needed now. Called once per timestamp of the
    /// scheduler.
    pub fn start_scan(&mut self) -> Option<LockScanId> {
        let is_known = !self.known.is_empty() || self.unknown_from == Timestamp::MAX;
        if is_known || self.scan.is_some() {
            return None;
        }
        if LOCKS_SCANNED_PER_TIMESTAMP.is_exceeded(self.scanned) {
            self.scanned -= LOCKS_SCANNED_PER_TIMESTAMP.get();
            return None;
        }
        let id = LockScanId::default();
        self.scan = Some(LockScan { id: id.clone(), changed: BTreeMap::new() });
        Some(id)
    }

    /// Finishes a scan, whose snapshot was taken after it got its identity.
    pub fn finish_scan(&mut self, id: &LockScanId, mut found: Self) {
        if let Some(scan) = self.scan.take_if(|scan| Arc::ptr_eq(&scan.id, id)) {
            for (key, start) in scan.changed {
                found.set(key, start);
            }
            *self = found;
        }
    }

    /// Scans the locks of a region.
    pub fn scan_region(engine: &dyn Engine, range: &KeyRange) -> Result<Self, EngineError> {
        let mut found = Self::none();
        let view = engine.snapshot();
        let mut locks = view.iter(Cf::Lock, range, Order::Forward);
        while let Some((key, record)) = locks.next()? {
            let start =
                blocking_start_ts(&record).filter(|_| is_txn_record(Cf::Lock, &key, &record));
            // A copy, because the key would pin a block of the engine.
            found.add_scanned(Bytes::copy_from_slice(&key), start);
        }
        Ok(found)
    }

    fn add_scanned(&mut self, key: Bytes, start: Option<Timestamp>) {
        self.set(key, start);
        self.scanned += 1;
    }
}

/// Returns the start timestamp of a lock that may change a visible value. Raw data may be stored
/// under the key and counts as no lock.
fn blocking_start_ts(record: &Bytes) -> Option<Timestamp> {
    let lock = Lock::decode(record).ok()?;
    // A pessimistic lock has no value yet. Its prewrite replaces it later.
    matches!(lock.kind, LockKind::Put | LockKind::Delete).then_some(lock.start_ts)
}

#[cfg(test)]
mod tests;
