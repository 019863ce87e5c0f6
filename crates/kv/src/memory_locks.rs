//! In-memory pessimistic locks, as in TiKV.
//!
//! A pessimistic lock protects a key until its transaction writes. If the lock is lost, the
//! prewrite detects that and checks for newer writes. The lock therefore need not survive a crash,
//! and an uncontested lock needs no log entry and no disk write.
//!
//! If the memory limit is reached, or a leader change is planned, the lock is written to the log
//! instead, and is granted as soon as the leader has it there (pipelined locking).
//!
//! ```text
//!   lock        ─▶ kept in memory, if the command changes nothing else
//!   heartbeat,
//!   rollback    ─▶ change the lock in memory
//!   prewrite    ─▶ replaces it in the log; removed from memory when that is applied
//!   split, merge, leader transfer
//!               ─▶ write all locks to the log first (`MemoryLocks::move_to_log`), and for a
//!                  while new ones as well
//! ```
//!
//! **Visibility.** Commands that decide on a lock or list locks see in-memory locks as an overlay
//! on their snapshot ([`overlay`]). Reads ignore pessimistic locks.
//!
//! **Ordering.** A lock changes only under the latch of its key. Moving all locks to the log takes
//! no latches, so it skips locks whose replacement is already ahead in the log; otherwise the old
//! lock would return. A replacement that is not proposed yet comes later in the log, or is rejected
//! and leaves the lock as it was.
//!
//! **Splits.** A region has in-memory locks of its own keys only. A lock of another region's key
//! would reach this region's log one day, and overwrite whatever lock that key has by then.

pub(crate) mod overlay;

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::KeyRange;
use kiva_engine::{Cf, Op, WriteBatch, ops_of};
use kiva_txn::lock::is_pessimistic;

use crate::knobs::MEMORY_LOCK_BYTES_MAX;
use crate::limits::MEMORY_LOCKS_PAUSED_TIMESTAMPS;

/// In-memory locks of one led region.
#[derive(Debug, Default)]
pub(crate) struct MemoryLocks {
    /// Locks by stored key. The engine has no lock for such a key, except while one is being
    /// applied.
    locks: BTreeMap<Bytes, MemoryLock>,
    /// Bytes of keys and records.
    bytes: usize,
    /// Timestamps of the scheduler until new locks are kept in memory again.
    paused_timestamps: u32,
}

#[derive(Debug)]
struct MemoryLock {
    record: Bytes,
    state: State,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Known to this memory only.
    InMemory,
    /// A replacement is about to be proposed.
    Replacing,
    /// The replacement has its place in the log, or has failed.
    Replaced,
    /// The lock itself is in the log, and so are all later changes to it.
    Logged,
}

/// Returns true if a batch changes nothing but pessimistic locks. A delete may also be of another
/// lock.
pub(crate) fn changes_only_pessimistic_locks(batch: &WriteBatch) -> bool {
    batch.ops().all(|op| match op {
        Op::Put { cf: Cf::Lock, value, .. } => is_pessimistic(value),
        Op::Delete { cf: Cf::Lock, .. } => true,
        _ => false,
    })
}

/// Returns the key whose lock an operation changes.
fn changed_lock<'a>(op: &Op<'a>) -> Option<&'a [u8]> {
    match *op {
        Op::Put { cf: Cf::Lock, key, .. } | Op::Delete { cf: Cf::Lock, key } => Some(key),
        _ => None,
    }
}

impl MemoryLocks {
    pub(crate) fn len(&self) -> usize {
        self.locks.len()
    }

    /// Iterates over the locks of a range, in key order.
    pub(crate) fn in_range<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = (Bytes, Bytes)> + 'a {
        let from = self.locks.range(range.start().clone()..);
        from.take_while(|(key, _)| range.contains(key))
            .map(|(key, lock)| (key.clone(), lock.record.clone()))
    }

    /// Returns the lock of a stored key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<(Bytes, Bytes)> {
        self.locks.get_key_value(key).map(|(key, lock)| (key.clone(), lock.record.clone()))
    }

    /// Applies a batch in memory, if that is possible: all its locked keys, given as `locked`, must
    /// have in-memory locks. Otherwise changes nothing and returns false.
    pub(crate) fn apply_in_memory(&mut self, batch: &WriteBatch, locked: &[&[u8]]) -> bool {
        let is_in_memory =
            |key: &&[u8]| self.locks.get(*key).is_some_and(|it| it.state == State::InMemory);
        let is_full = MEMORY_LOCK_BYTES_MAX.is_exceeded(self.bytes + batch.size());
        let adds = batch.ops().any(|op| matches!(op, Op::Put { .. }));
        // A lock in the log can be changed only through the log. Deletes pass a pause and a full
        // table: they add nothing that could be lost.
        if !locked.iter().all(is_in_memory) || (adds && (self.paused_timestamps > 0 || is_full)) {
            return false;
        }
        for op in batch.ops() {
            match op {
                Op::Put { key, value, .. } => {
                    let record = Bytes::copy_from_slice(value);
                    self.remove(key);
                    self.bytes += key.len() + record.len();
                    let lock = MemoryLock { record, state: State::InMemory };
                    self.locks.insert(Bytes::copy_from_slice(key), lock);
                }
                Op::Delete { key, .. } => self.remove(key),
                Op::DeleteRange { .. } => unreachable!("the batch changes pessimistic locks only"),
            }
        }
        true
    }

    /// Marks locks that a batch replaces, before it is proposed. Returns their keys.
    pub(crate) fn begin_replacement(&mut self, batch: &WriteBatch) -> Vec<Bytes> {
        let mut replaced = Vec::new();
        for key in batch.ops().filter_map(|op| changed_lock(&op)) {
            if let Some(lock) = self.locks.get_mut(key)
                && lock.state == State::InMemory
            {
                lock.state = State::Replacing;
                replaced.push(Bytes::copy_from_slice(key));
            }
        }
        replaced
    }

    /// Records that the batch has its place in the log.
    pub(crate) fn on_proposed(&mut self, batch: &WriteBatch) {
        for key in batch.ops().filter_map(|op| changed_lock(&op)) {
            if let Some(lock) = self.locks.get_mut(key)
                && lock.state == State::Replacing
            {
                lock.state = State::Replaced;
            }
        }
    }

    /// Ends a replacement. If it was applied the locks are gone already; if it failed they stay.
    pub(crate) fn end_replacement(&mut self, keys: &[Bytes]) {
        for key in keys {
            if let Some(lock) = self.locks.get_mut(key)
                && matches!(lock.state, State::Replacing | State::Replaced)
            {
                lock.state = State::InMemory;
            }
        }
    }

    /// Removes locks whose keys an applied batch has changed.
    pub(crate) fn apply(&mut self, batch: &Bytes) {
        // The batch was validated before it was applied.
        for op in ops_of(batch).map_while(Result::ok) {
            if let Op::DeleteRange { cf: Cf::Lock, start, end } = op
                && let Some(range) =
                    KeyRange::new(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
            {
                self.clear(&range);
            }
            if let Some(key) = changed_lock(&op) {
                self.remove(key);
            }
        }
    }

    /// Returns all locks that are not in the log, as one batch to propose. New locks go to the log
    /// too for a while.
    pub(crate) fn move_to_log(&mut self) -> WriteBatch {
        self.paused_timestamps = MEMORY_LOCKS_PAUSED_TIMESTAMPS;
        let mut batch = WriteBatch::new();
        for (key, lock) in &mut self.locks {
            // Not a replaced one, which would follow its replacement in the log and undo it.
            if matches!(lock.state, State::InMemory | State::Replacing) {
                lock.state = State::Logged;
                batch.put(Cf::Lock, key, &lock.record);
            }
        }
        batch
    }

    /// Counts a timestamp of the scheduler.
    pub(crate) fn on_timestamp(&mut self) {
        self.paused_timestamps = self.paused_timestamps.saturating_sub(1);
    }

    /// Removes all locks of a range.
    pub(crate) fn clear(&mut self, range: &KeyRange) {
        let keys: Vec<_> = self.in_range(range).map(|(key, _)| key).collect();
        for key in &keys {
            self.remove(key);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((key, lock)) = self.locks.remove_entry(key) {
            self.bytes -= key.len() + lock.record.len();
        }
    }
}

#[cfg(test)]
mod tests;
