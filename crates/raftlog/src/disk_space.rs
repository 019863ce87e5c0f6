//! Free disk space: stops writes before the disk is full.
//!
//! A store with a full disk cannot recover: its log cannot be written, and compaction, which would
//! free deleted data, needs space first. So part of the disk is reserved for both. While only the
//! reserve is left, writes are rejected, except deletes. Reads continue.

use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use kiva_base::IgnorePoison;

use crate::disk::{Disk, Space};

/// Result of the last measurement of free space.
#[derive(Default)]
pub(crate) struct DiskSpaceMonitor {
    is_low: AtomicBool,
    space: Mutex<Option<Space>>,
}

impl DiskSpaceMonitor {
    /// Measures the free space. Returns whether [`is_low`](Self::is_low) has changed.
    pub(crate) fn refresh(&self, disk: &dyn Disk) -> io::Result<bool> {
        let was_low = self.is_low();
        let space = disk.space()?;
        *self.space.lock().ignore_poison() = Some(space);
        let is_low = is_low(space, was_low);
        self.is_low.store(is_low, Ordering::Relaxed);
        Ok(is_low != was_low)
    }

    pub(crate) fn space(&self) -> Option<Space> {
        *self.space.lock().ignore_poison()
    }

    /// Returns whether only the reserve was left.
    pub(crate) fn is_low(&self) -> bool {
        self.is_low.load(Ordering::Relaxed)
    }
}

/// Returns whether the free space is below the reserve. Writes resume at an eighth above it, so
/// that temporary space of compaction does not toggle the state.
fn is_low(space: Space, was_low: bool) -> bool {
    let reserve = space.low_watermark();
    let required = if was_low { reserve + reserve / 8 } else { reserve };
    space.free < required
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_stop_at_the_reserve_and_resume_above_it() {
        const GIB: u64 = 1 << 30;
        let total = 40 * GIB;
        let short = |free, was_low| is_low(Space { total, free }, was_low);
        assert!(!short(2 * GIB, false) && short(2 * GIB - GIB / 100, false));
        assert!(short(2 * GIB, true) && !short(2 * GIB + GIB / 4, true));
        // Large disks reserve at most four gibibytes; a small one keeps space for its log.
        assert!(!is_low(Space { total: 4_000 * GIB, free: 4 * GIB }, false));
        assert!(is_low(Space { total: 2 * GIB, free: GIB / 8 }, false));
        assert!(!is_low(Space { total: 1_000, free: 250 }, false));
    }
}
