//! Dead entries that a scan steps over, as at the head of a queue: tombstones, expired values, and
//! the versions of deleted keys.
//!
//! Regular compactions go by sizes, and may leave them for ever. So scans report what they cost,
//! and a flush or compaction follows once that is more than it costs itself.
//! It drops the first two kinds, and gathers the third in blocks that scans skip.

use bytes::Bytes;

use super::cursor::RunCursor;
use super::super_version::SuperVersion;
use crate::knobs::{DEAD_STRETCH_MIN, DELETED_STRETCH_MIN};
use crate::limits::{DEAD_STRETCH_DENSITY, DELETED_KEY_STEPS};
use crate::tree::span::KeySpan;

/// Entries after which the far bound follows. Taking each key would double their cost.
const ENTRIES_PER_BOUND: u64 = 32;

/// Keys of which most are dead.
pub(super) struct DeadStretch {
    first: Bytes,
    last: Bytes,
    dead: u64,
    dead_in_memtables: u64,
    live: u64,
}

impl DeadStretch {
    /// Starts a stretch before a dead entry.
    pub(super) fn new(cursor: &RunCursor) -> Self {
        let first = cursor.shared_key();
        Self { first, last: Bytes::new(), dead: 0, dead_in_memtables: 0, live: 0 }
    }

    #[inline]
    pub(super) fn add_dead(&mut self, cursor: &RunCursor) {
        self.add_steps(cursor, 1);
    }

    #[inline]
    fn add_steps(&mut self, cursor: &RunCursor, steps: u64) {
        self.dead += steps;
        self.dead_in_memtables += steps * u64::from(cursor.is_in_memtable());
        if self.dead.is_multiple_of(steps * ENTRIES_PER_BOUND) {
            self.last = cursor.shared_key();
        }
    }

    /// Counts the versions of a deleted key.
    pub(super) fn add_deleted(&mut self, cursor: &RunCursor) {
        self.add_steps(cursor, DELETED_KEY_STEPS);
    }

    /// Reports a stretch of deleted keys, if a compaction would let scans skip some of them.
    pub(super) fn report_deleted(self, view: &SuperVersion) {
        if DELETED_STRETCH_MIN.is_reached(self.dead / DELETED_KEY_STEPS) {
            self.report(view);
        }
    }

    /// Counts a live entry. Returns true if that ends the stretch.
    #[inline]
    pub(super) fn add_live(&mut self) -> bool {
        self.live += 1;
        self.live * DEAD_STRETCH_DENSITY > self.dead
    }

    /// Reports a long stretch, unless the tree has changed since: it may be gone then.
    pub(super) fn report(self, view: &SuperVersion) {
        if !DEAD_STRETCH_MIN.is_reached(self.dead) || view.is_outdated() {
            return;
        }
        if view.memtables[0].add_dead_steps(self.dead_in_memtables) {
            view.store.reports.request_flush();
        }
        let in_tables = self.dead - self.dead_in_memtables;
        if in_tables >= DEAD_STRETCH_MIN.get() {
            let low = (&self.first).min(&self.last);
            let high = (&self.first).max(&self.last);
            view.store.reports.on_dead_stretch(KeySpan::inclusive(low, high), in_tables);
        }
    }
}
