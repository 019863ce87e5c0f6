//! Samples of servers under load, and their statistics.
//!
//! A system takes part in a comparison through a function that returns [`RunFigures`]. One that
//! `kiva bench` can drive uses [`RunFigures::take`]. One with a load generator of its own fills in
//! the fields from that program's report and from [`cpu_us`].

pub(super) mod runtime;

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use kiva_launcher::Process;

use super::bench::{RunningBench, number};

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
        let mut count = 0.0;
        for _ in 0..seconds {
            count += number(&bench.next_report()?, rate)?;
        }
        // Before the end of the run, where the verification would add its reads.
        let used = cpu_us(servers)? - before;
        let total = bench.wait_without_errors()?;
        Ok(Self {
            per_second: count / f64::from(seconds),
            p50_us: number(&total, "p50_us")?,
            p99_us: number(&total, "p99_us")?,
            cpu_us: used / count,
        })
    }
}

/// Returns the CPU time of processes so far, in microseconds.
pub(super) fn cpu_us(servers: &[&Process]) -> Result<f64> {
    let time: Duration = servers.iter().map(|it| it.processor_time()).sum::<Result<_>>()?;
    Ok(time.as_secs_f64() * 1e6)
}

/// Measures the use of one core by a process over so many seconds, in percent.
#[expect(clippy::disallowed_methods, reason = "what is measured takes that long")]
pub(super) fn cpu_percent(server: &Process, seconds: u32) -> Result<f64> {
    let before = server.processor_time()?;
    std::thread::sleep(Duration::from_secs(seconds.into()));
    Ok((server.processor_time()? - before).as_secs_f64() * 100.0 / f64::from(seconds))
}

/// Measures systems one after the other; each round begins with the next one.
pub(super) fn in_turn<S, T>(
    round: usize,
    systems: &[S],
    of: impl Fn(&S) -> Result<T>,
) -> Result<Vec<T>> {
    let order = systems.iter().cycle().skip(round).take(systems.len());
    let mut results = order.map(of).collect::<Result<Vec<_>>>()?;
    results.rotate_right(round % systems.len());
    Ok(results)
}

/// Returns the median of a figure; with an even count, the higher one.
pub(super) fn median<T>(samples: &[T], of: impl Fn(&T) -> f64) -> f64 {
    let mut values: Vec<_> = samples.iter().map(of).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

pub(super) fn mean(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}

/// Returns the size of all files in a directory.
pub(super) fn size_on_disk(path: &Path) -> f64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_on_disk(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.len() as f64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_the_order_of_the_systems() {
        for round in 0..5 {
            assert_eq!(in_turn(round, &[1, 2, 3], |it| Ok(*it)).unwrap(), [1, 2, 3]);
        }
    }

    #[test]
    fn the_middle_is_the_median() {
        assert!((median(&[3.0, 1.0, 2.0], |it| *it) - 2.0).abs() < f64::EPSILON);
    }
}
