//! Conclusions from the CPU time by thread and by lock, such as the ceiling on more cores.

use crate::measure::sample::runtime::{CpuTimes, ENDED};

/// Returns an upper bound of the time of compactions.
pub(super) fn compaction_seconds(threads: &CpuTimes) -> f64 {
    ["kiva-compact", ENDED].iter().filter_map(|name| threads.get(*name)).sum::<f64>() / 1e6
}

/// Describes the time per key, in all and of the parts with a hundredth of it.
pub(super) fn describe(times: &CpuTimes, keys: f64) -> String {
    let total: f64 = times.values().sum();
    let notable = times.iter().filter(|(_, micros)| **micros >= total / 100.0);
    let parts =
        Vec::from_iter(notable.map(|(name, micros)| format!("{name} {:.2}", micros / keys)));
    format!("{:.1} µs ({})", total / keys, parts.join(", "))
}

/// Describes the rates that 32 cores allow, and the busiest lock. Only the thread `flush`, which
/// collects the log, is serial as well: all other busy threads multiply with the cores.
pub(super) fn describe_ceiling(threads: &CpuTimes, locks: &CpuTimes, keys: f64) -> String {
    let total: f64 = threads.values().sum();
    let serial = locks.values().chain(threads.get("flush")).copied().fold(0.0, f64::max);
    let rate = |micros: f64| 1e6 * keys / micros;
    format!(
        "ceiling in keys/s: {:.0} by 32 cores, {:.0} by the largest serial part ({:.1} %)",
        rate(total / 32.0),
        rate(serial),
        100.0 * serial / total
    )
}
