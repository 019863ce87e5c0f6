//! One timed run of a workload.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;
use serde_json::Value;

use super::{median, spread};
use crate::servers::RunningBench;

/// Figures of a run.
#[derive(Clone, Copy)]
pub(super) struct RunFigures {
    pub(super) per_second: f64,
    pub(super) p50_us: f64,
    pub(super) p99_us: f64,
    /// CPU time of all servers for an operation.
    pub(super) cpu_us: f64,
}

impl RunFigures {
    /// Takes the figures of a run of `seconds + 1` without a warm-up. Its first second counts for
    /// the percentiles only. `rate` names the field of its reports that is counted.
    pub(super) fn take(
        mut bench: RunningBench,
        seconds: u32,
        rate: &str,
        servers: &[&Process],
    ) -> Result<Self> {
        bench.next_report()?;
        let before = cpu_us(servers)?;
        let count: f64 =
            (0..seconds).map(|_| last(&[bench.next_report()?], rate)).sum::<Result<_>>()?;
        let cpu_us = (cpu_us(servers)? - before) / count;
        let end = finish(bench)?;
        let (p50_us, p99_us) = (last(&end, "p50_us")?, last(&end, "p99_us")?);
        Ok(Self { per_second: count / f64::from(seconds), p50_us, p99_us, cpu_us })
    }
}

/// Waits for the end of a run, and returns its remaining reports. Fails if a request has failed.
pub(super) fn finish(bench: RunningBench) -> Result<Vec<Value>> {
    let reports = bench.reports()?;
    ensure!(last(&reports, "errors")? == 0.0, "{:?}", reports.last());
    Ok(reports)
}

/// Returns the CPU time of processes so far, in microseconds.
pub(super) fn cpu_us(servers: &[&Process]) -> Result<f64> {
    let time: Duration = servers.iter().map(|it| it.processor_time()).sum::<Result<_>>()?;
    Ok(time.as_secs_f64() * 1e6)
}

/// Returns a number of the last report.
pub(super) fn last(reports: &[Value], name: &str) -> Result<f64> {
    reports.last().and_then(|it| it[name].as_f64()).with_context(|| format!("no `{name}`"))
}

/// Formats the rate of one system relative to another.
pub(super) fn ratio(rounds: &[Vec<RunFigures>], one: usize, other: usize) -> String {
    spread(rounds.iter().map(|it| it[one].per_second / it[other].per_second))
}

/// Formats the CPU time of a system.
pub(super) fn cpu(rounds: &[Vec<RunFigures>], system: usize) -> String {
    match median(rounds, |it| it[system].cpu_us) {
        us @ ..10.0 => format!("{us:.1} µs"),
        us => super::time(us),
    }
}
