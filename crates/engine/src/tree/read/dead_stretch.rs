//! Tombstones and expired values that a scan steps over, as at the head of a queue. It reports
//! them for a [compaction](crate::tree::compaction::read_triggered).

use bytes::Bytes;

use super::cursor::RunCursor;
use super::super_version::SuperVersion;
use crate::knobs::DEAD_STRETCH_MIN;
use crate::limits::DEAD_STRETCH_DENSITY;
use crate::tree::files::reports::{DeadEntries, StretchCost};
use crate::tree::span::KeySpan;

/// Times that the far bound follows in the shortest stretch. Taking each key would double its cost.
const BOUNDS_PER_STRETCH_MIN: u64 = 4;

/// Keys of which most are dead.
pub(super) struct DeadStretch {
    first: Bytes,
    last: Bytes,
    dead: u64,
    live: u64,
}

impl DeadStretch {
    /// Starts a stretch before a dead entry.
    pub(super) fn new(cursor: &RunCursor) -> Self {
        Self { first: cursor.shared_key(), last: Bytes::new(), dead: 0, live: 0 }
    }

    #[inline]
    pub(super) fn add_dead(&mut self, cursor: &RunCursor) {
        self.dead += 1;
        if self.dead.is_multiple_of(DEAD_STRETCH_MIN.get() / BOUNDS_PER_STRETCH_MIN) {
            self.last = cursor.shared_key();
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
        if DEAD_STRETCH_MIN.is_reached(self.dead) && !view.is_outdated() {
            let span =
                KeySpan::inclusive((&self.first).min(&self.last), (&self.first).max(&self.last));
            view.store.reports.on_stretch(StretchCost::new(
                span,
                DeadEntries::Droppable,
                self.dead,
            ));
        }
    }
}
