//! Approximate size of a region, without reading it.
//!
//! ```text
//!   statistics of its tables ───────────┐
//!   its share of a region that split ───┼─▶ measured size, plus bytes written since
//!   result of a full scan ──────────────┘
//! ```
//!
//! Overwrites are counted again, and deletes do not reduce the estimate. It is corrected by full
//! scans (consistency checks, split checks) and, every twenty minutes, by the statistics of the
//! tables. So regions whose data has expired or was collected become small enough to merge.

use kiva_engine::Size;

use crate::limits::{FLUSH_LOG_BYTES, FLUSHED_AFTER_TICKS, SPLIT_CHECKS_SKIPPED_MAX};

/// Estimated size of a region.
///
/// Hot fields come last.
#[derive(Default)]
#[repr(C)]
pub(super) struct SizeEstimate {
    /// Size at the last measurement; `None` after the range has changed.
    measured: Option<Size>,
    /// Part of `written` that the running scan includes.
    written_before_scan: Option<Size>,
    /// Statistics of the tables at the last split check, and the checks skipped since.
    checked_tables: (Size, u8),
    /// Tick of the last refresh from the tables.
    refreshed_at: u64,
    /// Bytes and keys written since then, which may be in no table yet.
    unflushed: Size,
    /// Bytes and keys written since the last measurement.
    written: Size,
}

impl SizeEstimate {
    pub(super) fn current(&self) -> Size {
        self.measured.unwrap_or_default().plus(self.written)
    }

    /// Returns the writes since the last measurement.
    pub(super) fn written(&self) -> Size {
        self.written
    }

    pub(super) fn on_written(&mut self, written: Size) {
        self.written = self.written.plus(written);
        self.unflushed = self.unflushed.plus(written);
    }

    /// Starts with a rough estimate after the range has changed.
    pub(super) fn reset(&mut self, about: Size) {
        let refreshed_at = self.refreshed_at;
        *self = Self { written: about, unflushed: about, refreshed_at, ..Self::default() };
    }

    /// Sets the measured size.
    pub(super) fn set_measured(&mut self, found: Size) {
        self.measured = Some(found);
        self.written_before_scan = None;
        self.written = Size::default();
    }

    /// Notes that a full scan of the current data begins.
    pub(super) fn on_scan_start(&mut self) {
        self.written_before_scan = Some(self.written);
    }

    /// Applies the result of the scan.
    pub(super) fn on_scan_end(&mut self, found: Size) {
        if let Some(written_before_scan) = self.written_before_scan.take() {
            self.measured = Some(found);
            self.written = self.written.minus(written_before_scan);
        }
    }

    /// Returns true if the current range was never measured.
    pub(super) fn is_unmeasured(&self) -> bool {
        self.measured.is_none()
    }

    /// Reads the statistics of the tables if the range was never measured. Returns true in that
    /// case.
    pub(super) fn estimate_from_tables(&mut self, tables: impl FnOnce() -> Size) -> bool {
        if self.measured.is_some() {
            return false;
        }
        // The tables have all but the most recent writes. A larger count must contain overwrites.
        let written = Some(self.written).filter(|it| it.bytes <= FLUSH_LOG_BYTES);
        let tables = tables();
        let written = written.unwrap_or_default();
        self.set_measured(Size {
            bytes: tables.bytes.max(written.bytes),
            keys: tables.keys.max(written.keys),
        });
        self.checked_tables = (tables, 0);
        true
    }

    /// Forgets the writes, and returns true, if the tables show that they were overwrites.
    /// Otherwise a split check has to follow. A small region may have grown in the memtable alone.
    pub(super) fn discount_overwrites(&mut self, tables: Size) -> bool {
        let (before, skipped) = self.checked_tables;
        // Upper levels hold a varying number of replaced pairs.
        let most = before.plus(before.part_of(4));
        let is_steady = tables.bytes <= most.bytes && tables.keys <= most.keys;
        let skips =
            is_steady && before.bytes >= FLUSH_LOG_BYTES && skipped < SPLIT_CHECKS_SKIPPED_MAX;
        self.checked_tables = if skips { (before, skipped + 1) } else { (tables, 0) };
        if skips {
            self.set_measured(self.measured.unwrap_or_default());
        }
        skips
    }

    /// Returns true if all writes before the last refresh are in tables by now.
    pub(super) fn is_refresh_due(&self, now: u64) -> bool {
        now >= self.refreshed_at + FLUSHED_AFTER_TICKS
    }

    /// Takes over the statistics of the tables if the writes have ended, or the region has shrunk.
    pub(super) fn refresh_from_tables(&mut self, now: u64, tables: Size) {
        self.refreshed_at = now;
        let unflushed = std::mem::take(&mut self.unflushed);
        let most = tables.plus(unflushed);
        let has_settled = unflushed == Size::default() && self.written != Size::default();
        // The statistics are rough, so they overrule a scan only by a wide margin.
        if has_settled || most.bytes < self.current().bytes / 2 {
            self.set_measured(most);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(bytes: u64, keys: u64) -> Size {
        Size { bytes, keys }
    }

    #[test]
    fn data_in_tables_is_not_counted_twice() {
        let mut estimate = SizeEstimate::default();
        // A new leader that has applied writes which are not in tables yet.
        estimate.on_written(size(100, 10));
        assert!(estimate.estimate_from_tables(|| size(90, 7)));
        assert_eq!(estimate.current(), size(100, 10));
        estimate.on_written(size(5, 1));
        assert!(!estimate.estimate_from_tables(|| unreachable!("it is known")));
        assert_eq!((estimate.current(), estimate.written()), (size(105, 11), size(5, 1)));
        // A region whose keys were overwritten for days.
        let mut estimate = SizeEstimate::default();
        estimate.on_written(size(FLUSH_LOG_BYTES + 1, 9_000_000));
        assert!(estimate.estimate_from_tables(|| size(90, 7)));
        assert_eq!(estimate.current(), size(90, 7));
    }

    #[test]
    fn a_full_scan_corrects_the_estimate() {
        let mut estimate = SizeEstimate::default();
        estimate.on_written(size(100, 10));
        estimate.on_scan_start();
        estimate.on_written(size(7, 1));
        estimate.on_scan_end(size(20, 2));
        assert_eq!((estimate.current(), estimate.written()), (size(27, 3), size(7, 1)));
        // The scan included keys that the region has lost since.
        estimate.on_scan_start();
        estimate.reset(size(13, 1));
        estimate.on_scan_end(size(20, 2));
        assert_eq!(estimate.current(), size(13, 1));
    }

    #[test]
    fn overwrites_rarely_cause_a_scan_and_growth_always_does() {
        let mut estimate = SizeEstimate::default();
        let large = size(1 << 28, 100);
        estimate.estimate_from_tables(|| large);
        estimate.on_written(large);
        assert_eq!((0..32).filter(|_| !estimate.discount_overwrites(large)).count(), 2);
        assert_eq!(estimate.current(), large);
        for tables in [size(1 << 28, 130), size(1 << 29, 130)] {
            assert!(!estimate.discount_overwrites(tables));
        }
        assert!(!SizeEstimate::default().discount_overwrites(Size::default()));
    }

    #[test]
    fn a_refresh_trusts_the_tables_only_for_writes_before_the_last_one() {
        let mut estimate = SizeEstimate::default();
        estimate.set_measured(size(100, 10));
        estimate.refresh_from_tables(1, size(60, 6));
        assert_eq!(estimate.current(), size(100, 10), "too small a difference");
        estimate.on_written(size(200, 20));
        estimate.refresh_from_tables(2, size(60, 6));
        assert_eq!(estimate.current(), size(300, 30), "the writes may be in the memtable");
        estimate.refresh_from_tables(3, size(250, 25));
        assert_eq!((estimate.current(), estimate.written()), (size(250, 25), size(0, 0)));
        estimate.on_written(size(3, 1));
        estimate.refresh_from_tables(4, size(0, 0));
        assert_eq!(estimate.current(), size(3, 1), "the rest has expired");
    }
}
