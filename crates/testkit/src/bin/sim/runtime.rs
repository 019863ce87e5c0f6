//! Measures the real time of a run, for information only: no run depends on it.
#![expect(clippy::disallowed_methods, reason = "the figure is about real time")]

use std::time::{Duration, Instant};

/// Runs a function, and returns its CPU time, or the elapsed time where the system does not report
/// CPU time.
pub(crate) fn timed<T>(run: impl FnOnce() -> T) -> (T, Duration) {
    let start = Instant::now();
    let used = processor_time();
    let result = run();
    let took = used.and_then(|used| processor_time()?.checked_sub(used));
    (result, took.unwrap_or_else(|| start.elapsed()))
}

/// Returns the CPU time of this thread, which excludes other work on the machine.
fn processor_time() -> Option<Duration> {
    let counters = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    counters.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}
