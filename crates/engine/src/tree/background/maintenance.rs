//! Background work that no write calls for: what reads report, and what time brings.

use std::time::Duration;

use crate::limits::{IDLE_DELAY, IDLE_FLUSH_INTERVAL, IDLE_MEMTABLE_SHARE};
use crate::tree::Shared;
use crate::tree::compaction::CompactionOutcome;
use crate::tree::compaction::dead_data::EngineLoad;
use crate::tree::error::Result;
use crate::{Cf, EngineError};

/// Meter of the rate of writes.
#[derive(Default)]
pub(crate) struct LoadMeter {
    /// Bytes that had been written when the current period began, and its duration.
    period: (u64, Duration),
    since_flush: Duration,
}

impl LoadMeter {
    /// Returns the load, given the bytes written so far.
    fn advance(&mut self, elapsed: Duration, written: u64, bytes_per_period: u64) -> EngineLoad {
        self.since_flush += elapsed;
        self.period.1 += elapsed;
        if written.saturating_sub(self.period.0) >= bytes_per_period {
            self.period = (written, Duration::ZERO);
        }
        if self.period.1 >= IDLE_DELAY { EngineLoad::Idle } else { EngineLoad::Busy }
    }
}

impl Shared {
    /// Does the work that is due after this much time. Returns true if more is due at once.
    pub(crate) fn maintain(&self, meter: &mut LoadMeter, elapsed: Duration) -> Result<bool> {
        let options = &self.store.options;
        let bytes_per_period = options.memtable_bytes / IDLE_MEMTABLE_SHARE;
        let load = meter.advance(elapsed, self.background.written_bytes(), bytes_per_period);
        if load == EngineLoad::Idle
            && meter.since_flush >= IDLE_FLUSH_INTERVAL
            && self.may_memtable_hide_data()
        {
            meter.since_flush = Duration::ZERO;
            self.flush_early()?;
        }
        self.maintain_at(load, elapsed)
    }

    /// Does the same for a known load, without the flush.
    pub(crate) fn maintain_at(&self, load: EngineLoad, elapsed: Duration) -> Result<bool> {
        let _busy = self.background.begin_maintenance();
        match self.scrub(elapsed).and_then(|()| self.free_dead_data(load)) {
            Ok(has_more) => Ok(has_more),
            Err(error) => self.on_maintenance_error(error).map(|_| false),
        }
    }

    fn may_memtable_hide_data(&self) -> bool {
        let view = self.views.current();
        view.version.data_bytes() >= self.store.options.small_table_bytes()
            && Cf::OF_CLIENTS.into_iter().any(|cf| view.memtables[0].has_family(cf))
    }

    /// Does the work that reads have reported. Returns false if some has to be tried again.
    pub(crate) fn serve_reports(&self) -> Result<bool> {
        let _busy = self.background.begin_maintenance();
        let outcome = self.repair_and_compact().or_else(|it| self.on_maintenance_error(it))?;
        Ok(outcome == CompactionOutcome::Done)
    }

    fn repair_and_compact(&self) -> Result<CompactionOutcome> {
        let is_repaired = !self.quarantines_damage() || self.repair_files()?;
        let outcome = self.compact_stretches()?;
        Ok(if is_repaired { outcome } else { CompactionOutcome::Blocked })
    }

    fn on_maintenance_error(&self, error: EngineError) -> Result<CompactionOutcome> {
        self.background.wake_compactions();
        // No write waits for this work, so an engine that cannot quarantine the damage goes on.
        if error.is_unreadable() && self.check_poison().is_ok() {
            self.store.reports.on_error(&error);
            return Ok(CompactionOutcome::Blocked);
        }
        self.on_background_error(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_engine_is_idle_a_few_seconds_after_a_burst_and_busy_with_the_next() {
        let mut meter = LoadMeter::default();
        let mut idle_at = |written| meter.advance(IDLE_DELAY / 2, written, 100) == EngineLoad::Idle;
        let written = [500, 900, 910, 920, 930, 2_000, 3_000];
        assert_eq!(written.map(&mut idle_at), [false, false, false, true, true, false, false]);
    }
}
