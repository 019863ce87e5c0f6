//! Sustained writes on a disk, with more data than memory, beside RocksDB's `db_bench`.
//!
//! Each case loads its keys in order, overwrites them at random for a while, and waits for
//! compactions to end. Bytes written are those that reach the device, the log and the file system's
//! journal included, so nothing else may write to it. `db_bench` is the bare engine: no network, no
//! Raft, and a log that is not synced.

mod cpu;
pub(super) mod rocksdb;
mod slow_store;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::{ProcessCluster, output};
use serde_json::Value;

use super::bench::{BenchReports, RunningBench, number};
use super::sample::{mean, runtime, size_on_disk};
use super::table::{Table, rate, time};
use super::{CommonFlags, plot};
use crate::servers;

/// Size of the keys of `kiva bench`.
const KEY_SIZE: u64 = 16;

/// Width of the column with the names of the cases.
const NAME_WIDTH: usize = 28;

#[derive(clap::Parser)]
#[command(mut_arg("binary", allow_several))]
pub(crate) struct Plan {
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
    /// Keys per write, for Kiva and for `db_bench`
    #[arg(long, default_value_t = 1, value_parser = 1..=1024)]
    batch: i64,
    /// Writes per second to Kiva [default: as many as possible]
    #[arg(long)]
    rate: Option<u32>,
    /// Setting of the stores, such as raft-loops=16
    #[arg(long)]
    set: Vec<String>,
    /// Add a store at the end, unless there are three, and count what it writes
    #[arg(long)]
    add_store: bool,
    /// Repeat the overwrites with the third store in this cgroup, such as one that limits its disk
    #[arg(long)]
    slow_cgroup: Option<PathBuf>,
    /// Duration of the overwrites with the slow store [default: --seconds]
    #[arg(long, requires = "slow_cgroup")]
    slow_seconds: Option<u64>,
    /// Directory for the plots, one for each size of values
    #[arg(long, default_value = "target")]
    plots: PathBuf,
    #[command(flatten)]
    common: CommonFlags,
}

fn allow_several(binary: clap::Arg) -> clap::Arg {
    let help = "Binaries to compare, of which the first is the client [default: a new build]";
    binary.help(help).action(clap::ArgAction::Append).value_delimiter(',')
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
    /// The same beside a slow store.
    slowed_rates: Vec<f64>,
    /// Disk use of each store in each second beside a slow store.
    slowed_disk_mib: Vec<Vec<f64>>,
    longest_ms: f64,
    errors: f64,
    load_bytes: f64,
    overwrite_bytes: f64,
    disk_bytes: f64,
    memory_mib: Option<f64>,
    /// Further findings, a line each.
    notes: Vec<String>,
}

impl Plan {
    /// Returns the number of written keys in a report of `kiva bench`.
    fn keys_of(&self, report: &Value) -> Result<f64> {
        Ok(number(report, "operations")? * self.batch as f64)
    }

    fn keys(&self, value_size: u64) -> u64 {
        (self.data_mib << 20) / (KEY_SIZE + value_size)
    }
}

/// Runs all cases and prints a table. Returns false if a case or a request has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binaries = plan.common.binary.all_or_built(root)?;
    fs::create_dir_all(&plan.plots)?;
    let mut has_passed = true;
    for &size in &plan.values {
        println!(
            "\n{} MiB of values with {size} bytes; bytes written and kept per byte\n",
            plan.data_mib
        );
        let case = format!("{:NAME_WIDTH$}", "case");
        let table = Table::start(&[
            &case,
            "overwrites",
            "worst second",
            "slowest write",
            "errors",
            "written: load",
            "overwrite",
            "kept",
            "peak memory",
        ]);
        let mut curves = Vec::new();
        let mut disk_curves = Vec::new();
        let mut measure = |name: String, case: &dyn Fn(&Path) -> Result<SustainedRun>| {
            let result = servers::in_folder(&plan.common.data_dir, "sustained", case);
            has_passed &= result.as_ref().is_ok_and(|run| run.errors == 0.0);
            match result {
                Ok(run) => {
                    table.row(&run.cells(&name, plan, size));
                    for note in &run.notes {
                        println!("    {note}");
                    }
                    if !run.slowed_rates.is_empty() {
                        curves.push((format!("{name}, one slow"), run.slowed_rates));
                    }
                    let stores = (1..=3).map(|store| format!("{name}, #{store}"));
                    disk_curves.extend(stores.zip(run.slowed_disk_mib));
                    curves.push((name, run.rates));
                }
                Err(error) => println!("{name}: {error:#}"),
            }
        };
        for mode in &plan.modes {
            let (api, workloads) = match mode {
                SustainedMode::Raw => ("raw", ["raw-get", "raw-put --batch-size"]),
                SustainedMode::Txn => {
                    ("txn", ["snapshot-scan --scan-limit 1", "txn-commit --txn-size"])
                }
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
                        let memory = plan.memory_mib << 20;
                        let more = plan.set.join("\n");
                        let config = format!("[store]\nmemory-bytes = {memory}\n{more}");
                        let cluster = servers::cluster(binary, stores as usize, folder, &config)?;
                        measure_kiva(plan, size, workloads, &binaries[0], cluster)
                    });
                }
            }
        }
        let title = format!("Overwrites of {size} bytes per second");
        plot(&plan.plots.join(format!("sustained-{size}.svg")), &title, curves)?;
        if !disk_curves.is_empty() {
            let path = plan.plots.join(format!("slow-store-{size}.svg"));
            plot(&path, "MiB on disk while store 3 is slow", disk_curves)?;
        }
    }
    Ok(has_passed)
}

/// Draws curves with a value for each second.
fn plot(path: &Path, title: &str, curves: Vec<(String, Vec<f64>)>) -> Result<()> {
    let by_second = |(name, values)| (name, (1..).map(f64::from).zip(values).collect());
    let curves = Vec::from_iter(curves.into_iter().map(by_second));
    fs::write(path, plot::svg(title, " s", &curves))?;
    println!("\nplot: {}", path.display());
    Ok(())
}

/// Runs a workload that loads its keys first, and then one that overwrites them.
fn measure_kiva(
    plan: &Plan,
    size: u64,
    [load, overwrite]: [&str; 2],
    client: &Path,
    mut cluster: ProcessCluster,
) -> Result<SustainedRun> {
    let bench = |workload: &str, seconds: u64| {
        let schedulers = cluster.schedulers();
        let keys = plan.keys(size);
        let clients = (256 / plan.batch).max(32);
        let flags = format!(
            "--schedulers {schedulers} --workload {workload} --keys {keys} --value-size {size} \
             --clients {clients} --warmup 0 --seconds {seconds}"
        );
        RunningBench::start(client, &flags)?.wait()
    };
    let empty = settle(&cluster)?;
    bench(load, 1)?;
    let loaded = settle(&cluster)?;
    let rate = plan.rate.map(|rate| format!(" --rate {rate}")).unwrap_or_default();
    let overwrite = |seconds| bench(&format!("{overwrite} {}{rate}", plan.batch), seconds);
    let mut locks = runtime::CpuTimes::new();
    add_lock_times(&cluster, -1.0, &mut locks)?;
    let compacted = compacted_gib(&cluster)?;
    let (reports, threads) =
        runtime::cpu_by_thread(cluster.process(Store(0)), plan.seconds, || overwrite(plan.seconds));
    let BenchReports { seconds, total } = reports?;
    let compacted = compacted_gib(&cluster)? - compacted;
    add_lock_times(&cluster, 1.0, &mut locks)?;
    let keys = |report: &Value| plan.keys_of(report);
    let p99_ms = number(&total, "p99_us")? / 1e3;
    let mut run = SustainedRun {
        rates: seconds.iter().map(keys).collect::<Result<_>>()?,
        slowed_rates: Vec::new(),
        slowed_disk_mib: Vec::new(),
        longest_ms: number(&total, "max_us")? / 1e3,
        errors: number(&total, "errors")?,
        load_bytes: loaded - empty,
        overwrite_bytes: settle(&cluster)? - loaded,
        disk_bytes: size_on_disk(&cluster.data_dir(Store(0))),
        memory_mib: peak_memory(&cluster).into_iter().reduce(f64::max),
        notes: vec![
            format!("CPU of a store per key: {}", cpu::describe(&threads, keys(&total)?)),
            format!("p99 {p99_ms:.1} ms{}", counters(&cluster)?),
        ],
    };
    if compacted > 0.0 {
        run.notes.push(describe_compactions(cpu::compaction_seconds(&threads), compacted));
    }
    if !locks.is_empty() {
        run.notes.push(format!("under locks: {}", cpu::describe(&locks, keys(&total)?)));
        run.notes.push(cpu::describe_ceiling(&threads, &locks, keys(&total)?));
    }
    if let Some(cgroup) = plan.slow_cgroup.as_ref().filter(|_| cluster.store_count() == 3) {
        slow_store::measure(plan, cgroup, &cluster, overwrite, &mut run)?;
    }
    if plan.add_store && cluster.store_count() < 3 {
        let moved = add_store(&mut cluster)? / (plan.data_mib << 20) as f64;
        run.notes.push(format!("bytes written per byte moved to a new store: {moved:.2}"));
    }
    Ok(run)
}

/// Returns the highest memory use of each store in MiB.
fn peak_memory(cluster: &ProcessCluster) -> Vec<f64> {
    (0..cluster.store_count()).flat_map(|it| cluster.process(Store(it)).memory("VmHWM")).collect()
}

/// Returns the output of compactions per store; zero if their binary does not count it.
fn compacted_gib(cluster: &ProcessCluster) -> Result<f64> {
    let bytes = servers::compacted_bytes(&scrape(cluster)?).unwrap_or(0.0);
    Ok(bytes / (cluster.store_count() << 30) as f64)
}

fn describe_compactions(cpu_seconds: f64, gib: f64) -> String {
    format!("compactions: {gib:.1} GiB written, {:.1} s of CPU per GiB", cpu_seconds / gib)
}

/// Returns the metrics of all stores.
fn scrape(cluster: &ProcessCluster) -> Result<String> {
    let mut metrics = String::new();
    for store in servers::objects(&cluster.ctl(&["--json", "store", "list"])?)? {
        metrics += &servers::http_get(
            store["status_address"].as_str().context("no status address")?,
            "/metrics",
        )?;
    }
    Ok(metrics)
}

/// Adds the microseconds for which a store has held each lock, times `sign`.
fn add_lock_times(
    cluster: &ProcessCluster,
    sign: f64,
    times: &mut runtime::CpuTimes,
) -> Result<()> {
    for line in scrape(cluster)?.lines() {
        let sample = line.strip_prefix("kiva_mutex_held_seconds_total{mutex=\"");
        if let Some((name, seconds)) = sample.and_then(|it| it.split_once("\"} ")) {
            let micros = 1e6 * seconds.parse::<f64>()? / cluster.store_count() as f64;
            *times.entry(name.into()).or_default() += sign * micros;
        }
    }
    Ok(())
}

/// Describes elections, stalls and delays of all stores, as far as their binary counts them.
fn counters(cluster: &ProcessCluster) -> Result<String> {
    let metrics = scrape(cluster)?;
    let sum = |(label, name)| {
        servers::metric_sum(&metrics, name).map(|sum| format!(", {sum:.1} {label}"))
    };
    let names = [
        ("election timeouts", "kiva_raft_election_timeouts_total"),
        ("s of write stalls", "kiva_engine_stall_seconds_total"),
        ("s of delays by flow control", "kiva_flow_control_delay_seconds_total"),
    ];
    Ok(names.into_iter().filter_map(sum).collect())
}

/// Starts another store, and returns the bytes written until it has all regions.
fn add_store(cluster: &mut ProcessCluster) -> Result<f64> {
    let before = written_bytes(&cluster.data_dir(Store(0)))?;
    let stores = cluster.store_count() + 1;
    cluster.start(Store(stores - 1))?;
    for _ in 0..100 {
        let is_done = servers::is_replicated(cluster)?;
        let written = settle(cluster)?;
        if is_done {
            return Ok(written * stores as f64 - before);
        }
    }
    bail!("the regions do not get {stores} replicas")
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

impl SustainedRun {
    fn cells(&self, name: &str, plan: &Plan, value_size: u64) -> [String; 9] {
        let writes: f64 = self.rates.iter().sum();
        let data = (plan.data_mib << 20) as f64;
        let mean = mean(&self.rates);
        [
            name.to_owned(),
            rate(mean),
            format!("{:.2}", self.rates.iter().copied().fold(mean, f64::min) / mean),
            time(1e3 * self.longest_ms),
            self.errors.to_string(),
            format!("{:.2}", self.load_bytes / data),
            format!("{:.2}", self.overwrite_bytes / writes / (KEY_SIZE + value_size) as f64),
            format!("{:.2}", self.disk_bytes / data),
            self.memory_mib.map(|mib| format!("{mib:.0} MiB")).unwrap_or_default(),
        ]
    }
}
