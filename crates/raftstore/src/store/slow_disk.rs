//! Outlier detection: notices that this store's disk is much slower than those of its followers.
//!
//! A leader answers a write only when its own disk has it. A saturated disk therefore holds its
//! clients to its pace, and that keeps its syncs too short for any absolute limit.
//!
//! Each tick counts the leaders' entries that wait for this disk, and those that wait for a quorum.
//! By Little's law the counts have the ratio of the two latencies, so no write has to be timed.
//! The counts are about equal if a quorum needs this disk, or if all disks are slow.

use kiva_raftlog::limits::OUTLIER_SYNC_MIN;

use super::StoreLoop;
use crate::limits::{DISK_STALL_FACTOR, OUTLIER_SCORE};

impl StoreLoop {
    /// Scores the counts of a tick, and reports the store as an outlier if that is due.
    pub(super) fn compare_disks(&mut self, unsynced: u64, uncommitted: u64) {
        let detector = self.log.slow_store();
        let now = self.last_tick;
        let is_waiting = unsynced > 0 && detector.latest_wait(now) >= OUTLIER_SYNC_MIN;
        let is_behind = unsynced >= uncommitted * u64::from(DISK_STALL_FACTOR);
        // The score rises if the disk is behind at a third of all ticks, since a throttled one is
        // fast in bursts, and at two thirds of those with a wait.
        self.outlier_score =
            self.outlier_score.saturating_add_signed(match (is_waiting, is_behind) {
                (true, true) => 2,
                (true, false) => -4,
                (false, _) => -1,
            });
        if self.outlier_score >= OUTLIER_SCORE {
            self.outlier_score = 0;
            detector.report_outlier(now);
        }
    }
}
