//! The table of docs/performance.md: figures of this machine, all systems in one run, by one tool.
//!
//! One scheduler and as many stores as asked for, each a process of its own, a bare gRPC echo on
//! the same serving runtime, and as many members of etcd or of another version of Kiva if their
//! binaries are named. Each round times every row on every system, one after the other, so that
//! other load on the machine hits all of them; a ratio is taken within a round, and the table has
//! medians. All of them keep their data below one directory: a memory file system takes the disk
//! out of the comparison.

mod etcd;
mod heartbeats;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use clap::builder::RangedU64ValueParser;
use kiva_launcher::{Process, ProcessCluster, READY, START_TIMEOUT};

use crate::{dist, servers};

/// Rows of the table: workload, wire, clients. etcd has one wire; its figures stand beside both.
const ROWS: [(&str, &str, u32); 14] = [
    ("raw-put", "unary", 1),
    ("raw-put", "unary", 16),
    ("raw-put", "unary", 64),
    ("raw-put", "unary", 256),
    ("raw-put", "batch", 256),
    ("raw-get", "unary", 1),
    ("raw-get", "unary", 16),
    ("raw-get", "unary", 64),
    ("raw-get", "unary", 256),
    ("raw-get", "batch", 256),
    ("txn-commit", "unary", 1),
    ("txn-commit", "unary", 16),
    ("txn-commit", "unary", 64),
    ("txn-commit", "unary", 256),
];

#[derive(Clone, Copy, clap::ValueEnum)]
enum Table {
    /// Stores beside a bare gRPC echo, --etcd and --baseline
    Kv,
    /// `kiva etcd` beside --etcd
    Etcd,
    /// Puts into 10 GiB on each member, for twelve minutes
    EtcdLarge,
    /// Timestamps while the scheduler's etcd API is under load
    EtcdTso,
}

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Table to measure
    #[arg(long, value_enum, default_value = "kv")]
    table: Table,
    /// Another Kiva binary to compare with
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Binary of etcd to compare with
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Number of stores or members: 1, 3 or 5
    #[arg(long, default_value_t = 3, value_parser = parse_replicas)]
    replicas: usize,
    /// Duration of a round
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// Rounds per row
    #[arg(long, default_value_t = 5, value_parser = RangedU64ValueParser::<usize>::from(1..))]
    rounds: usize,
    #[command(flatten)]
    binary: dist::BinaryArg,
    #[command(flatten)]
    data: servers::DataDirArg,
}

fn parse_replicas(value: &str) -> Result<usize> {
    value.parse().ok().filter(|count| [1, 3, 5].contains(count)).context("expected 1, 3 or 5")
}

/// Builds the binary, times everything and prints the table.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.binary.or_built(root)?;
    servers::in_folder(&plan.data.data_dir, "figures", |folder| match plan.table {
        Table::Kv => measure(&binary, plan, folder).map(|measured| print(&measured, plan)),
        Table::Etcd => etcd::compare(&binary, plan, folder),
        Table::EtcdLarge => etcd::large(&binary, plan, folder),
        Table::EtcdTso => etcd::timestamps(&binary, plan, folder),
    })?;
    Ok(true)
}

/// Figures printed by one run of `kiva bench`.
#[derive(Clone, Copy)]
struct Figures {
    per_second: f64,
    p50_us: f64,
    p99_us: f64,
}

/// By row and target: one set of figures a round.
type Measured = BTreeMap<(usize, &'static str), Vec<Figures>>;

fn measure(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<Measured> {
    let kiva = servers::cluster(binary, plan.replicas, data_dir, "")?;
    let start = |binary| servers::cluster(binary, plan.replicas, data_dir, "");
    let baseline = plan.baseline.as_deref().map(start).transpose()?;
    let mut echo = Command::new(binary);
    echo.args(["echo", "--addr", "127.0.0.1:0"]);
    let echo = Process::start(&mut echo, READY, START_TIMEOUT, None)?;
    let etcd = plan.etcd.as_deref();
    let etcd = etcd.map(|path| servers::etcd(path, &[], plan.replicas, data_dir)).transpose()?;

    let mut measured = Measured::new();
    for round in 0..plan.rounds {
        for (position, (workload, wire, clients)) in ROWS.into_iter().enumerate() {
            let bench = |target: &'static str, wire: &str, address: &[&str]| {
                bench(binary, plan, (workload, wire, clients), target, address)
            };
            let mut row =
                vec![("kiva", bench("kiva", wire, &["--schedulers", &kiva.schedulers()])?)];
            if let Some(scheduler) = &baseline.as_ref().map(ProcessCluster::schedulers) {
                row.push(("baseline", bench("kiva", wire, &["--schedulers", scheduler])?));
            }
            if (workload, wire) == ("raw-get", "unary") {
                row.push(("echo", bench("echo", wire, &["--endpoints", &echo.address])?));
            }
            if let (Some((_, etcd)), true) = (&etcd, workload != "txn-commit") {
                row.push(("etcd", bench("etcd", "unary", &["--endpoints", etcd])?));
            }
            println!("round {}: {workload}, {wire}, {clients} clients", round + 1);
            for (target, figures) in row {
                measured.entry((position, target)).or_default().push(figures);
            }
        }
    }
    Ok(measured)
}

fn bench(
    binary: &Path,
    plan: &Plan,
    (workload, wire, clients): (&str, &str, u32),
    target: &str,
    address: &[&str],
) -> Result<Figures> {
    let (clients, seconds) = (clients.to_string(), plan.seconds.to_string());
    let flags = ["--target", target, "--workload", workload, "--wire", wire, "--warmup", "1"];
    let load = ["--clients", &clients, "--seconds", &seconds];
    let last = servers::bench(binary, &[&flags[..], &load, address].concat())?;
    let number = |name: &str| last[name].as_f64().with_context(|| format!("no `{name}`"));
    Ok(Figures {
        per_second: number("per_second")?,
        p50_us: number("p50_us")?,
        p99_us: number("p99_us")?,
    })
}

fn print(measured: &Measured, plan: &Plan) {
    println!(
        "\nmedian of {} rounds of {} s; ratios: median (smallest to largest) over the rounds\n",
        plan.rounds, plan.seconds
    );
    let ratios = "of bare echo | times etcd | times baseline";
    println!("| workload | wire | clients | Kiva per s | p50 | p99 | {ratios} |");
    println!("|---|---|---:|---:|---:|---:|---:|---:|---:|");
    for (position, (workload, wire, clients)) in ROWS.into_iter().enumerate() {
        let of = |target| measured.get(&(position, target));
        let Some(kiva) = of("kiva") else { continue };
        let ratio = |other: Option<&Vec<Figures>>| match other {
            None => "".to_owned(),
            Some(other) => spread(kiva.iter().zip(other).map(|(a, b)| a.per_second / b.per_second)),
        };
        println!(
            "| `{workload}` | {wire} | {clients} | {:.0} | {} | {} | {} | {} | {} |",
            median(kiva, |figures| figures.per_second),
            time(median(kiva, |figures| figures.p50_us)),
            time(median(kiva, |figures| figures.p99_us)),
            ratio(of("echo")),
            // etcd has no batch stream.
            ratio(of("etcd").filter(|_| wire == "unary")),
            ratio(of("baseline")),
        );
    }
}

/// Formats ratios as their median and range.
fn spread(ratios: impl Iterator<Item = f64>) -> String {
    let mut ratios: Vec<_> = ratios.collect();
    ratios.sort_by(f64::total_cmp);
    let (first, last) = (ratios[0], ratios[ratios.len() - 1]);
    format!("{:.2} ({first:.2} to {last:.2})", ratios[ratios.len() / 2])
}

fn median<T>(figures: &[T], of: impl Fn(&T) -> f64) -> f64 {
    let mut values: Vec<_> = figures.iter().map(of).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn time(us: f64) -> String {
    if us < 1_000.0 { format!("{us:.0} µs") } else { format!("{:.1} ms", us / 1_000.0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_middle_is_the_median() {
        let figures =
            [3.0, 1.0, 2.0].map(|n| Figures { per_second: n, p50_us: n * 10.0, p99_us: 0.0 });
        assert!((median(&figures, |f| f.per_second) - 2.0).abs() < f64::EPSILON);
        assert_eq!((time(999.0).as_str(), time(1_500.0).as_str()), ("999 µs", "1.5 ms"));
    }
}
