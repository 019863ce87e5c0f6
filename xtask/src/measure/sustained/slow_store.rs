//! Overwrites beside a slow store: the memory and disk space that it costs each store.

use std::fs;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::ProcessCluster;

use super::{Plan, SustainedRun, counters, peak_memory, size_on_disk};
use crate::measure::bench::{BenchReports, number};
use crate::measure::sample::{mean, runtime};

/// Moves the third store into a cgroup, and repeats the overwrites.
pub(super) fn measure(
    plan: &Plan,
    cgroup: &Path,
    cluster: &ProcessCluster,
    overwrite: impl FnOnce(u64) -> Result<BenchReports>,
    run: &mut SustainedRun,
) -> Result<()> {
    let id = cluster.process(Store(2)).id().as_raw_nonzero().to_string();
    let procs = fs::File::options().write(true).open(cgroup.join("cgroup.procs"));
    let moved = procs.and_then(|mut procs| procs.write_all(id.as_bytes()));
    moved.context("--slow-cgroup must be a cgroup that this user may change")?;

    let parts = ["log", "data", "snapshots"];
    let dirs = parts.map(|part| [0, 1, 2].map(|it| cluster.data_dir(Store(it)).join(part)));
    let sample =
        || dirs.each_ref().map(|it| it.each_ref().map(|dir| size_on_disk(dir) / 1048576.0));
    let duration = plan.slow_seconds.unwrap_or(plan.seconds);
    let (reports, sizes) = runtime::sample_each_second(sample, || overwrite(duration));
    let BenchReports { seconds, total } = reports?;
    run.errors += number(&total, "errors")?;
    run.slowed_rates = seconds.iter().map(|it| plan.keys_of(it)).collect::<Result<_>>()?;
    run.notes.push(format!(
        "with a slow store: {:.2} of the rate, max {:.0} ms, MiB of memory {:.0?}{}",
        mean(&run.slowed_rates) / mean(&run.rates),
        number(&total, "max_us")? / 1e3,
        peak_memory(cluster),
        counters(cluster)?
    ));
    for (part, name) in parts.iter().enumerate() {
        let thirds = sizes.chunks(sizes.len().div_ceil(3)).map(|third| {
            [0, 1, 2].map(|store| third.iter().map(|it| it[part][store]).fold(0.0, f64::max))
        });
        let thirds = Vec::from_iter(thirds);
        run.notes.push(format!("most MiB in {name}, by third of the time and store: {thirds:.0?}"));
    }
    run.slowed_disk_mib =
        Vec::from_iter((0..3).map(|store| {
            sizes.iter().map(|parts| parts.iter().map(|it| it[store]).sum()).collect()
        }));
    Ok(())
}
