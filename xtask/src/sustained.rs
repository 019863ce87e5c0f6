//! Sustained writes on a disk, with more data than memory, beside RocksDB's `db_bench`.
//!
//! Each case loads its keys in order, overwrites them at random for a while, and waits for
//! compactions to end. Bytes written are those that reach the device, the log and the file system's
//! journal included, so nothing else may write to it. `db_bench` is the bare engine: no network, no
//! Raft, and a log that is not synced.

mod plot;
mod rocksdb;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::{ProcessCluster, output};
use serde_json::Value;

use crate::dist;
use crate::servers::{self, RunningBench};

/// Size of the keys of `kiva bench`.
const KEY_SIZE: u64 = 16;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Binaries to compare, separated by commas [default: a build of this checkout]
    #[arg(long, value_delimiter = ',')]
    binary: Vec<PathBuf>,
    /// Size of the data in MiB
    #[arg(long, default_value_t = 4096)]
    data_mib: u64,
    /// Memory budget of a store in MiB
    #[arg(long, default_value_t = 1024)]
    memory_mib: u64,
    /// Duration of the overwrites
    #[arg(long, default_value_t = 150)]
    seconds: u64,
    /// Sizes of values in bytes
    #[arg(long, value_delimiter = ',', default_value = "256,1024,16384")]
    values: Vec<u64>,
    /// Numbers of stores, each with a replica of all data
    #[arg(long, value_delimiter = ',', default_value = "1,3", value_parser = 1..=3)]
    stores: Vec<i64>,
    /// Writes to Kiva, and to `db_bench` without and with blob files
    #[arg(long, value_delimiter = ',', default_value = "raw,txn,rocksdb,rocksdb-blobs")]
    modes: Vec<SustainedMode>,
    /// Directory for the plots, one for each size of values
    #[arg(long, default_value = "target")]
    plots: PathBuf,
    #[command(flatten)]
    data: servers::DataDirArg,
}

#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum SustainedMode {
    Raw,
    Txn,
    Rocksdb,
    RocksdbBlobs,
}

/// Result of a case. Bytes are per replica.
struct SustainedRun {
    /// Overwrites in each second.
    rates: Vec<f64>,
    longest_ms: f64,
    errors: f64,
    load_bytes: f64,
    overwrite_bytes: f64,
    disk_bytes: f64,
    memory_mib: Option<f64>,
}

impl Plan {
    fn keys(&self, value_size: u64) -> u64 {
        (self.data_mib << 20) / (KEY_SIZE + value_size)
    }
}

/// Runs all cases and prints a table. Returns false if a case or a request has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binaries =
        if plan.binary.is_empty() { vec![dist::build(root)?] } else { plan.binary.clone() };
    fs::create_dir_all(&plan.plots)?;
    let mut has_passed = true;
    for &size in &plan.values {
        println!(
            "\n{} MiB of values with {size} bytes; bytes written and kept per byte\n",
            plan.data_mib
        );
        let columns =
            ["writes/s", "worst s", "max ms", "errors", "load", "overwrite", "disk", "MiB"];
        print_row("", columns.map(Into::into));
        let mut curves = Vec::new();
        let mut measure = |name: String, case: &dyn Fn(&Path) -> Result<SustainedRun>| {
            let result = servers::in_folder(&plan.data.data_dir, "sustained", case);
            has_passed &= result.as_ref().is_ok_and(|run| run.errors == 0.0);
            match result {
                Ok(run) => {
                    print_row(&name, run.cells(plan, size));
                    curves.push((name, run.rates));
                }
                Err(error) => println!("{name}: {error:#}"),
            }
        };
        for mode in &plan.modes {
            let (api, workloads) = match mode {
                SustainedMode::Raw => ("raw", ["raw-get", "raw-put"]),
                SustainedMode::Txn => ("txn", ["snapshot-scan", "txn-commit"]),
                SustainedMode::Rocksdb | SustainedMode::RocksdbBlobs => {
                    let has_blobs = *mode == SustainedMode::RocksdbBlobs;
                    let name = if has_blobs { "db_bench with blob files" } else { "db_bench" };
                    measure(name.into(), &|folder| rocksdb::measure(plan, size, has_blobs, folder));
                    continue;
                }
            };
            for &stores in &plan.stores {
                for binary in &binaries {
                    let name = binary.file_name().unwrap_or_default().display();
                    measure(format!("{name}, {api}, stores: {stores}"), &|folder| {
                        let config = format!("[store]\nmemory-bytes = {}", plan.memory_mib << 20);
                        let cluster = servers::cluster(binary, stores as usize, folder, &config)?;
                        measure_kiva(plan, size, workloads, &cluster)
                    });
                }
            }
        }
        let path = plan.plots.join(format!("sustained-{size}.svg"));
        fs::write(&path, plot::svg(&format!("Overwrites of {size} bytes per second"), &curves))?;
        println!("\nplot: {}", path.display());
    }
    Ok(has_passed)
}

/// Runs a workload that loads its keys first, and then one that overwrites them.
fn measure_kiva(
    plan: &Plan,
    size: u64,
    [load, overwrite]: [&str; 2],
    cluster: &ProcessCluster,
) -> Result<SustainedRun> {
    let bench = |workload: &str, seconds: u64| {
        let (schedulers, keys) = (cluster.schedulers(), plan.keys(size));
        let flags = format!(
            "--schedulers {schedulers} --workload {workload} --keys {keys} --value-size {size} \
             --clients 256 --warmup 0 --seconds {seconds}"
        );
        RunningBench::start(&cluster.binary, &Vec::from_iter(flags.split(' ')))?.reports()
    };
    let empty = settle(cluster)?;
    bench(load, 1)?;
    let loaded = settle(cluster)?;
    let mut seconds = bench(overwrite, plan.seconds)?;
    let total = seconds.pop().context("no figures")?;
    let number = |report: &Value, name: &str| report[name].as_f64().context("a figure is missing");
    let peaks =
        (0..cluster.store_count()).flat_map(|it| cluster.process(Store(it)).memory("VmHWM"));
    Ok(SustainedRun {
        rates: seconds.iter().map(|it| number(it, "operations")).collect::<Result<_>>()?,
        longest_ms: number(&total, "max_us")? / 1e3,
        errors: number(&total, "errors")?,
        load_bytes: loaded - empty,
        overwrite_bytes: settle(cluster)? - loaded,
        disk_bytes: size_on_disk(&cluster.data_dir(Store(0))),
        memory_mib: peaks.reduce(f64::max),
    })
}

/// Waits until the disk is nearly idle, and returns its written bytes per store.
#[expect(clippy::disallowed_methods, reason = "polls real processes")]
fn settle(cluster: &ProcessCluster) -> Result<f64> {
    let mut before = f64::MIN;
    for _ in 0..200 {
        let now = written_bytes(&cluster.data_dir(Store(0)))? / cluster.store_count() as f64;
        if now - std::mem::replace(&mut before, now) < 1e6 {
            return Ok(now);
        }
        std::thread::sleep(Duration::from_secs(3));
    }
    bail!("the disk is still busy after ten minutes: does another program write to it?")
}

/// Returns the bytes written to the device of a directory. The counter of a process would not do:
/// it charges a whole folio of the page cache, up to megabytes, for each small synced write.
fn written_bytes(directory: &Path) -> Result<f64> {
    output(Command::new("sync").arg("--file-system").arg(directory))?;
    let device = output(Command::new("stat").arg("--format=%Hd:%Ld").arg(directory))?;
    let counters = fs::read_to_string(format!("/sys/dev/block/{}/stat", device.trim()))
        .context("--data-dir must be on a block device, with ext4 or XFS")?;
    Ok(512.0 * counters.split_whitespace().nth(6).context("no sectors written")?.parse::<f64>()?)
}

/// Returns the size of all files in a directory.
fn size_on_disk(path: &Path) -> f64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size_on_disk(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.len() as f64),
    }
}

impl SustainedRun {
    fn cells(&self, plan: &Plan, value_size: u64) -> [String; 8] {
        let (writes, data) = (self.rates.iter().sum::<f64>(), (plan.data_mib << 20) as f64);
        let mean = writes / self.rates.len() as f64;
        [
            format!("{mean:.0}"),
            format!("{:.2}", self.rates.iter().copied().fold(mean, f64::min) / mean),
            format!("{:.0}", self.longest_ms),
            self.errors.to_string(),
            format!("{:.2}", self.load_bytes / data),
            format!("{:.2}", self.overwrite_bytes / writes / (KEY_SIZE + value_size) as f64),
            format!("{:.2}", self.disk_bytes / data),
            self.memory_mib.map(|mib| format!("{mib:.0}")).unwrap_or_default(),
        ]
    }
}

fn print_row(name: &str, cells: [String; 8]) {
    println!("{name:<28}{}", cells.map(|cell| format!("{cell:>10}")).concat());
}
