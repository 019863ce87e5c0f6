//! Metrics of the process, from `/proc`. Other systems than Linux report the start time only.

use std::collections::BTreeMap;
use std::fs;
use std::sync::LazyLock;

use kiva_base::Clock;
use kiva_metrics::{MetricsText, StoreLock};

use crate::clock::SystemClock;

/// Unit of the times in `/proc`, which is part of Linux's interface.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the writer of the metrics that every server has.
pub(super) fn metrics() -> impl Fn(&mut MetricsText) + Send + Sync {
    // The time in `/proc` moves when the clock is set, which alerts would take for a restart.
    static STARTED_S: LazyLock<u64> = LazyLock::new(|| SystemClock.wall_ms() / 1_000);
    let started_s = *STARTED_S;
    move |out| {
        out.gauge("kiva_build_info", "Version of the binary.")
            .sample(&[("version", env!("CARGO_PKG_VERSION"))], 1);
        out.gauge("process_start_time_seconds", "Unix time of the start.").sample(&[], started_s);
        StoreLock::write_metrics(out);
        if let Some((_, ticks)) = read("/proc/self/stat").as_deref().and_then(name_and_ticks) {
            out.counter("process_cpu_seconds_total", "Processor time, user and system.")
                .sample(&[], ticks as f64 / TICKS_PER_SECOND);
        }
        if let Some(kib) = number_after("/proc/self/status", "VmRSS:") {
            out.gauge("process_resident_memory_bytes", "Resident memory.").sample(&[], kib * 1024);
        }
        if let Ok(files) = fs::read_dir("/proc/self/fd") {
            out.gauge("process_open_fds", "Open files and sockets.").sample(&[], files.count());
        }
        if let Some(limit) = number_after("/proc/self/limits", "Max open files") {
            out.gauge("process_max_fds", "Limit of open files and sockets.").sample(&[], limit);
        }
    }
}

/// Returns the processor time in seconds of the running threads, by the group of their names.
pub fn thread_seconds(
    group_of: impl Fn(&str) -> Option<&'static str>,
) -> BTreeMap<&'static str, f64> {
    let mut groups = BTreeMap::<_, u64>::new();
    for thread in fs::read_dir("/proc/self/task").into_iter().flatten().flatten() {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        if let Some((name, ticks)) = name_and_ticks(&stat)
            && let Some(group) = group_of(name)
        {
            *groups.entry(group).or_default() += ticks;
        }
    }
    groups.into_iter().map(|(group, ticks)| (group, ticks as f64 / TICKS_PER_SECOND)).collect()
}

fn read(path: &str) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn number_after(path: &str, label: &str) -> Option<u64> {
    read(path)?.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}

/// Parses a `stat` file. The name is in parentheses, and may contain any character.
fn name_and_ticks(stat: &str) -> Option<(&str, u64)> {
    let (name, fields) = stat.split_once('(')?.1.rsplit_once(')')?;
    let mut times = fields.split_whitespace().skip(11).map(|field| field.parse::<u64>().ok());
    let user = times.next()??;
    let system = times.next()??;
    Some((name, user + system))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_and_system_time_are_found_behind_any_name() {
        let stat = "71 (a) b (c) S 1 71 71 0 -1 4194560 900 0 3 0 120 34 5 6 20 0 9 0 4711";
        assert_eq!(name_and_ticks(stat), Some(("a) b (c", 154)));
        assert_eq!(name_and_ticks("71 (cut) S 1"), None);
    }
}
