//! A real scheduler under the reports of simulated stores, each of which leads a thousand regions.

use std::io::BufRead;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use kiva_launcher::LaunchedNode::Member;
use kiva_launcher::{Process, ProcessCluster};
use serde_json::Value;

use super::super::Harness;
use super::super::bench::number;
use super::super::sample::cpu_us;
use super::super::table::{self, Table};
use super::seconds;

/// Measured time: each region sends one heartbeat.
const SECONDS: u32 = 60;

/// Regions that the scheduler saves in a second, at least.
const SAVED_PER_SECOND: usize = 15_000;

pub(super) fn measure(harness: Harness<'_>, counts: &[usize]) -> Result<()> {
    println!("\na scheduler with simulated stores in three zones, at rest for {SECONDS} s;");
    println!("waits of timestamps; then killed and started again\n");
    let table = Table::start(&[
        "stores",
        "regions",
        "processor",
        "memory",
        "median",
        "99.9 %",
        "longest",
        "timestamp after",
        "region after",
    ]);
    for count in counts {
        table.row(&row(harness, count.div_ceil(3))?);
    }
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "it is timed")]
fn row(harness: Harness<'_>, per_zone: usize) -> Result<[String; 9]> {
    let regions = per_zone * 3_000;
    let mut cluster = ProcessCluster::new_in(harness.binary, harness.folder)?;
    cluster.start(Member(0))?;
    cluster.ctl(&["config", "set", "location-labels", "zone,host"])?;
    // A round would call the stores.
    cluster.ctl(&["config", "set", "gc-life-ms", "0"])?;
    let flags = format!(
        "fake-stores --schedulers {} --stores-per-zone {per_zone} --warmup {} --seconds {SECONDS}",
        cluster.schedulers(),
        5 + regions / SAVED_PER_SECOND,
    );
    let mut stores =
        Process::spawn(Command::new(harness.binary).args(flags.split(' ')).stdout(Stdio::piped()))?;
    let scheduler = cluster.process(Member(0));
    let mut next_line = || stores.stdout().lines().next().context("the stores have failed");
    next_line()??;
    let before = cpu_us(&[scheduler])?;
    let report: Value = serde_json::from_str(&next_line()??)?;
    let percent = (cpu_us(&[scheduler])? - before) / 1e4 / f64::from(SECONDS);
    let memory = scheduler.memory("VmRSS")?;
    ensure!(stores.wait()?.success(), "the stores have failed");
    ensure!(report["instructions"] == 0, "the cluster is not at rest: {report}");

    cluster.kill(Member(0))?;
    let started = Instant::now();
    cluster.start(Member(0))?;
    cluster.ctl(&["tso"])?;
    let timestamp = started.elapsed();
    cluster.ctl(&["region", "list", "--limit", "1"])?;
    let wait = |name| number(&report, name).map(|us| format!("{:.2} ms", us / 1e3));
    Ok([
        (per_zone * 3).to_string(),
        table::count(regions as f64),
        format!("{percent:.1} %"),
        format!("{memory:.0} MiB"),
        wait("p50_us")?,
        wait("p999_us")?,
        wait("max_us")?,
        seconds(timestamp),
        seconds(started.elapsed()),
    ])
}
