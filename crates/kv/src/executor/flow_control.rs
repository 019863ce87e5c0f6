//! Flow control of writes. They wait before they take latches, so that nothing waits behind them.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Moment, RegionError};
use kiva_engine::flow_control::WriteThrottle;
use kiva_metrics::{SampledGuard, StoreLock};

/// Rate limit of the writes that a store leads.
pub(super) struct FlowControl(Mutex<(WriteThrottle, Duration)>);

impl FlowControl {
    pub(super) fn new(rate_min: u64) -> Self {
        Self(Mutex::new((WriteThrottle::new(rate_min), Duration::ZERO)))
    }

    /// Returns the delay of a write, or refuses it if it could not begin by `until`.
    pub(super) fn admit(
        &self,
        bytes: usize,
        pressure: f64,
        now: Moment,
        until: Moment,
    ) -> Result<Duration, RegionError> {
        let (throttle, delayed) = &mut *self.lock();
        let delay = throttle.admit(bytes, pressure, now, until.since(now));
        delay.inspect(|delay| *delayed += *delay).ok_or_else(|| RegionError::ServerIsBusy {
            reason: "flow control: writes arrive faster than the disk takes them".into(),
        })
    }

    /// Returns the limit in bytes per second, and the sum of all delays.
    pub(super) fn stats(&self, pressure: f64, now: Moment) -> (Option<u64>, Duration) {
        let (throttle, delayed) = &mut *self.lock();
        throttle.adjust(pressure, now);
        (throttle.limit(), *delayed)
    }

    fn lock(&self) -> SampledGuard<MutexGuard<'_, (WriteThrottle, Duration)>> {
        StoreLock::FlowControl.sample(self.0.lock().ignore_poison())
    }
}
