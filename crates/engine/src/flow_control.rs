//! Flow control: many short delays of writers instead of a write stall.
//!
//! No model says how many bytes per second an engine sustains, so the limit is found by feedback
//! from its [write pressure](crate::Engine::write_pressure). It starts above the rate that caused
//! the pressure. It follows changes of the pressure at once, and drifts until the pressure is at
//! its target: a proportional-integral controller, on the logarithm of the rate.
//!
//! Time is an argument, so the simulator runs the same decisions.

use std::time::Duration;

use kiva_base::Moment;

/// Pressure from which writes are limited. Compactions run at full speed by then.
const PRESSURE_START: f64 = 0.35;
/// Pressure at which a sustained overload settles.
const PRESSURE_TARGET: f64 = 0.55;
/// Factor of the rate per unit of pressure, as an exponent: 1.6 at the start, a third at a stall.
const GAIN: f64 = 2.5;
/// Seconds in which the drift repeats the immediate reaction. Longer than a compaction of L0.
const DRIFT_SECONDS: f64 = 15.0;
/// Seconds over which the pressure is averaged, which falls in steps.
const PRESSURE_SECONDS: f64 = 1.0;
/// Seconds over which the rate of the writers is averaged.
const RATE_SECONDS: f64 = 4.0;
/// Usual lowest limit in bytes per second.
pub const RATE_MIN: u64 = 1 << 20;
/// A limit starts at this many times the lowest one at least: pressure has other causes too.
const START_FACTOR: f64 = 8.0;
/// Multiple of the writers' rate from which a limit no longer binds.
const SLACK_FACTOR: f64 = 2.0;
/// Interval between adjustments.
const INTERVAL: Duration = Duration::from_millis(50);
/// Delays below this are left to later writes: a timer is no more exact.
const DELAY_MIN: Duration = Duration::from_millis(2);
/// Time for which an unused part of the limit is kept.
const BURST: Duration = Duration::from_millis(50);

/// Rate limiter for the writers of one engine.
#[derive(Debug)]
pub struct WriteThrottle {
    rate_min: f64,
    adjusted: Moment,
    /// Bytes since the last adjustment.
    bytes: u64,
    /// Average rate of the writers.
    rate: f64,
    /// Average pressure.
    pressure: f64,
    /// Limit at the target pressure, while there is one.
    base: Option<f64>,
    limit: Option<f64>,
    /// Moment at which all admitted bytes are paid for, plus [`BURST`].
    paid_until: Moment,
}

impl WriteThrottle {
    /// Creates a throttle that always admits `rate_min` bytes per second, which is not zero.
    pub fn new(rate_min: u64) -> Self {
        let (adjusted, bytes, rate, pressure, base, limit, paid_until) = Default::default();
        Self { rate_min: rate_min as f64, adjusted, bytes, rate, pressure, base, limit, paid_until }
    }

    /// Returns the current limit in bytes per second.
    pub fn limit(&self) -> Option<u64> {
        self.limit.map(|limit| limit as u64)
    }

    /// Admits a write, and returns the time that it has to wait: often zero. Returns `None`, and
    /// does not count the write, if that is more than `wait_max`.
    pub fn admit(
        &mut self,
        bytes: usize,
        pressure: f64,
        now: Moment,
        wait_max: Duration,
    ) -> Option<Duration> {
        self.adjust(pressure, now);
        let mut wait = Duration::ZERO;
        if let Some(limit) = self.limit {
            // A write waits only for the bytes before it, so one of any size is admitted in the
            // end.
            wait = Some(self.paid_until.since(now + BURST)).filter(|wait| *wait <= wait_max)?;
            let cost = Duration::from_secs_f64(bytes as f64 / limit);
            // From now at the earliest, or a long pause would buy a burst of any size.
            self.paid_until = self.paid_until.max(now) + cost;
        }
        self.bytes += bytes as u64;
        Some(if wait < DELAY_MIN { Duration::ZERO } else { wait })
    }

    /// Updates the limit, if that is due.
    pub fn adjust(&mut self, pressure: f64, now: Moment) {
        if now.since(self.adjusted) < INTERVAL {
            return;
        }
        let seconds = now.since(std::mem::replace(&mut self.adjusted, now)).as_secs_f64();
        let rate = std::mem::take(&mut self.bytes) as f64 / seconds;
        // Moving averages, weighted by time because calls come at any intervals.
        self.rate += (rate - self.rate) * (seconds / RATE_SECONDS).min(1.0);
        self.pressure += (pressure - self.pressure) * (seconds / PRESSURE_SECONDS).min(1.0);
        // Positive below the target, where the limit rises, and negative above it.
        let error = GAIN * (PRESSURE_TARGET - self.pressure);
        let is_pressed = self.pressure >= PRESSURE_START;
        let start = self.rate.max(START_FACTOR * self.rate_min);
        // The limit ends when it no longer binds, not at the first relief.
        let base =
            self.base.filter(|base| is_pressed || base * exp(error) < SLACK_FACTOR * self.rate);
        // The integral part. A long time without calls counts as one second: nothing is known about
        // the pressure during it.
        let drift = exp(error * seconds.min(1.0) / DRIFT_SECONDS);
        let base = base.or(is_pressed.then_some(start));
        // Without the upper bound it would drift far above writers who do not use it, and take long
        // to come down when they do.
        self.base = base.map(|base| (base * drift).clamp(self.rate_min, SLACK_FACTOR * start));
        self.limit = self.base.map(|base| (base * exp(error)).max(self.rate_min));
    }
}

/// Approximates eˣ with the same result on every platform.
fn exp(x: f64) -> f64 {
    // (1 + x/64)⁶⁴, by squaring six times. The last bits of `f64::exp` depend on the platform, and
    // would change the course of a seed.
    (0..6).fold(1.0 + x / 64.0, |power, _| power * power)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: f64 = (1 << 20) as f64;

    /// Offers a rate in MiB/s to an engine that stalls at a backlog of 1 GiB, and works it off in
    /// steps of 64 MiB. Returns the rate and the pressure of each second.
    fn simulate(offered: f64, capacity: impl Fn(u64) -> f64) -> Vec<(f64, f64)> {
        let mut throttle = WriteThrottle::new(RATE_MIN);
        let mut now = Moment::default();
        let mut backlog = 0.0_f64;
        let mut progress = 0.0;
        let mut seconds = vec![(0.0, 0.0); 300];
        while let Some(second) = seconds.get_mut(now.elapsed().as_secs() as usize) {
            let wait = throttle.admit(1 << 18, backlog / 1024.0, now, Duration::MAX).unwrap();
            let step = wait.max(Duration::from_secs_f64(0.25 / offered));
            progress += capacity(now.elapsed().as_secs()) * step.as_secs_f64();
            now = now + step;
            backlog += 0.25;
            if progress >= 64.0 {
                progress -= 64.0;
                backlog = (backlog - 64.0).max(0.0);
            }
            *second = (second.0 + 0.25, backlog / 1024.0);
        }
        seconds
    }

    #[test]
    fn an_overload_settles_at_the_capacity_without_a_stall() {
        for (offered, capacity) in [(60.0, 30.0), (80.0, 20.0), (800.0, 400.0)] {
            let seconds = simulate(offered, |_| capacity);
            assert!(seconds.iter().all(|(_, pressure)| *pressure < 1.0), "{seconds:?}");
            let is_steady = |(rate, _): &(f64, f64)| (0.85..1.15).contains(&(rate / capacity));
            assert!(seconds[150..].iter().all(is_steady), "{seconds:?}");
        }
    }

    #[test]
    fn writers_have_their_full_rate_before_and_after_a_slow_period() {
        let seconds =
            simulate(50.0, |second| if (50..150).contains(&second) { 20.0 } else { 99.0 });
        assert!(seconds[140].0 < 25.0);
        assert!(seconds[..50].iter().chain(&seconds[170..]).all(|(rate, _)| *rate > 49.0));
    }

    #[test]
    fn a_refused_write_costs_later_ones_nothing() {
        let mut throttle = WriteThrottle::new(RATE_MIN);
        let second = Duration::from_secs(1);
        let mut admit =
            |at| throttle.admit(16 * MIB as usize, 0.55, Moment::after_start(at), second);
        let waits = [1, 1, 1, 3].map(|at| admit(at * second));
        assert_eq!(waits, [Some(Duration::ZERO), None, None, Some(Duration::ZERO)]);
    }
}
