//! Aging of a store on a disk: `kiva churn` turns over its live data, in each pattern.
//!
//! Disk use is that of the engine's files. The Raft log has a bound of its own. After the load the
//! servers are killed and restarted, and then left idle.

mod rocksdb;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::{ProcessCluster, output};
use serde_json::Value;

use super::bench::number;
use super::plot::{self, Curve};
use super::sample::{median, runtime, size_on_disk};
use super::table::Table;
use super::{CommonFlags, Harness};
use crate::servers;

/// Turnovers after the first, which fills the store.
const TURNOVERS: u64 = 10;

const MIB: f64 = 1_048_576.0;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Patterns of `kiva churn`
    #[arg(long, value_delimiter = ',', default_value = "events,queue,files,prefixes,counters")]
    patterns: Vec<String>,
    /// Writes to Kiva, and to `db_bench` where it has the pattern
    #[arg(long, value_delimiter = ',', default_value = "raw,txn,rocksdb")]
    modes: Vec<AgeMode>,
    /// Size of the live data in MiB
    #[arg(long, default_value_t = 512)]
    live_mib: u64,
    /// Memory budget of the store in MiB
    #[arg(long, default_value_t = 512)]
    memory_mib: u64,
    /// Least duration of a turnover
    #[arg(long, default_value_t = 20)]
    turnover_seconds: u64,
    /// Time without writes at the end
    #[arg(long, default_value_t = 50)]
    idle_seconds: u64,
    /// Directory for the plots
    #[arg(long, default_value = "target")]
    plots: PathBuf,
    #[command(flatten)]
    common: CommonFlags,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum AgeMode {
    Raw,
    Txn,
    Rocksdb,
}

/// Result of a case. Curves go by turnovers.
#[derive(Default)]
struct AgeRun {
    /// Bytes on disk per live byte.
    disk: Vec<(f64, f64)>,
    /// Resident memory in MiB.
    memory: Vec<(f64, f64)>,
    /// Median latency of reads in microseconds.
    reads: Vec<(f64, f64)>,
    idle_disk_mib: f64,
    /// Live data in the end: none if it has a TTL.
    idle_live_mib: f64,
    restart_mib: Option<f64>,
}

/// Runs all cases, and prints a table. Returns false if one has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.common.binary.or_built(root)?;
    println!("{} MiB of live data, replaced {TURNOVERS} times\n", plan.live_mib);
    let table = Table::start(&[
        "pattern           ",
        "disk/live",
        "highest",
        "once idle",
        "first read",
        "last/first",
        "peak MiB",
        "restart MiB",
    ]);
    let mut runs = Vec::new();
    let mut has_passed = true;
    for (pattern, mode) in
        plan.patterns.iter().flat_map(|it| plan.modes.iter().map(move |m| (it, m)))
    {
        let name = format!("{pattern}, {}", mode.name());
        let measured = servers::in_folder(&plan.common.data_dir, "age", |folder| match mode {
            AgeMode::Rocksdb => rocksdb::measure(plan, pattern, folder),
            _ => measure(plan, pattern, *mode, Harness { binary: &binary, folder }).map(Some),
        });
        match measured {
            Ok(Some(run)) => {
                table.row(&run.cells(&name));
                runs.push((*mode, pattern, run));
            }
            Ok(None) => {}
            Err(error) => {
                println!("{name}: {error:#}");
                has_passed = false;
            }
        }
    }
    fs::create_dir_all(&plan.plots)?;
    for mode in &plan.modes {
        let runs = Vec::from_iter(runs.iter().filter(|it| it.0 == *mode));
        let curves = |of: fn(&AgeRun) -> &Vec<(f64, f64)>| -> Vec<Curve> {
            runs.iter().map(|(_, pattern, run)| ((*pattern).clone(), of(run).clone())).collect()
        };
        let panels = [
            ("Bytes on disk per live byte, by turnover", curves(|run| &run.disk)),
            ("Memory in MiB", curves(|run| &run.memory)),
            ("Median read in µs", curves(|run| &run.reads)),
        ];
        let path = plan.plots.join(format!("age-{}.svg", mode.name()));
        fs::write(&path, plot::stacked("", &panels))?;
        println!("plot: {}", path.display());
    }
    Ok(has_passed)
}

fn measure(plan: &Plan, pattern: &str, mode: AgeMode, harness: Harness<'_>) -> Result<AgeRun> {
    let config = format!(
        "[scheduler]\napi-version = \"2\"\n[store]\nmemory-bytes = {}",
        plan.memory_mib << 20
    );
    let mut cluster = harness.cluster(1, &config)?;
    // Versions within their lifetime are live data too, so it is short against a turnover.
    let life_ms = (plan.turnover_seconds * 100).to_string();
    cluster.ctl(&["config", "set", "gc-life-ms", &life_ms])?;
    let flags = format!(
        "churn --schedulers {} --api-version 2 --timeout 60 --pattern {pattern} --live-mib {} \
         --turnovers {TURNOVERS} --turnover-seconds {}",
        cluster.schedulers(),
        plan.live_mib,
        plan.turnover_seconds
    );
    let mut load = Command::new(harness.binary);
    load.args(flags.split(' ')).args((mode == AgeMode::Txn).then_some("--txn"));
    let engine = cluster.data_dir(Store(0)).join("data");
    let memory = |field| cluster.process(Store(0)).memory(field);
    let sample = || (size_on_disk(&engine), memory("VmRSS").unwrap_or(0.0));
    let (lines, samples) = runtime::sample_each_second(sample, || output(&mut load));
    let reports = servers::objects(&lines?)?;
    let mut run = AgeRun::default();
    for report in &reports {
        run.add(report, &samples)?;
    }
    if pattern != "events" || mode == AgeMode::Txn {
        run.idle_live_mib = number(reports.last().context("no figures")?, "live_bytes")? / MIB;
    }
    run.restart_mib = Some(restart_and_idle(&mut cluster, plan.idle_seconds)?);
    run.idle_disk_mib = size_on_disk(&engine) / MIB;
    Ok(run)
}

/// Returns the highest memory use in MiB from a restart after a kill on.
#[expect(clippy::disallowed_methods, reason = "leaves real processes alone for a while")]
fn restart_and_idle(cluster: &mut ProcessCluster, seconds: u64) -> Result<f64> {
    cluster.kill_and_restart()?;
    std::thread::sleep(Duration::from_secs(seconds));
    cluster.process(Store(0)).memory("VmHWM")
}

impl AgeMode {
    fn name(self) -> &'static str {
        match self {
            Self::Raw => "raw",
            Self::Txn => "txn",
            Self::Rocksdb => "db_bench",
        }
    }
}

impl AgeRun {
    /// Adds a report of the load after the fill, with the sample of its second.
    fn add(&mut self, report: &Value, samples: &[(f64, f64)]) -> Result<()> {
        let at = number(report, "turnovers")? - 1.0;
        let sample = samples.get(number(report, "seconds")? as usize);
        if let Some((disk, memory)) = sample.filter(|_| at >= 0.0) {
            self.disk.push((at, disk / number(report, "live_bytes")?));
            self.memory.push((at, *memory));
            self.reads.extend(report["read_us"].as_f64().map(|us| (at, us)));
        }
        Ok(())
    }

    fn cells(&self, name: &str) -> [String; 8] {
        let highest = |curve: &[(f64, f64)]| curve.iter().map(|it| it.1).reduce(f64::max);
        let within = |curve: &[(f64, f64)], from: u64, to: u64| {
            let part = curve.iter().filter(|it| (from as f64..=to as f64).contains(&it.0));
            let part = Vec::from_iter(part);
            (!part.is_empty()).then(|| median(&part, |it| it.1))
        };
        let first = within(&self.reads, 0, 1);
        let last = within(&self.reads, TURNOVERS - 1, TURNOVERS);
        let show =
            |value: Option<f64>, digits| value.map_or("".into(), |it| format!("{it:.digits$}"));
        let idle = match self.idle_live_mib {
            0.0 => format!("{:.0} MiB", self.idle_disk_mib),
            live => format!("{:.2}", self.idle_disk_mib / live),
        };
        [
            name.to_owned(),
            show(within(&self.disk, TURNOVERS / 2, TURNOVERS), 2),
            show(highest(&self.disk), 2),
            idle,
            first.map(super::table::time).unwrap_or_default(),
            show(last.zip(first).map(|(last, first)| last / first), 2),
            show(highest(&self.memory), 0),
            show(self.restart_mib, 0),
        ]
    }
}
