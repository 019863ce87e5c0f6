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

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::{Process, ProcessCluster, READY, START_TIMEOUT};

use crate::dist;
use crate::servers;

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

/// Measurement that prints a table, in a new folder.
type Table = fn(&Path, &Plan, &Path) -> Result<()>;

/// Options of the task.
pub(crate) struct Plan {
    table: Table,
    /// A binary that was built before; built here when there is none.
    binary: Option<PathBuf>,
    /// Another version of Kiva to compare with.
    baseline: Option<PathBuf>,
    etcd: Option<PathBuf>,
    data_dir: PathBuf,
    replicas: usize,
    seconds: u32,
    rounds: usize,
}

impl Plan {
    pub(crate) fn parse(flags: &[String]) -> Result<Self> {
        let data_dir = std::env::temp_dir();
        let mut plan = Self {
            table: kv_table,
            binary: None,
            baseline: None,
            etcd: None,
            data_dir,
            replicas: 3,
            seconds: 5,
            rounds: 5,
        };
        for pair in crate::pairs(flags) {
            let (flag, value) = pair?;
            match flag {
                "--table" => {
                    plan.table = match value.as_str() {
                        "kv" => kv_table,
                        "etcd" => etcd::compare,
                        "etcd-large" => etcd::large,
                        "etcd-tso" => etcd::timestamps,
                        _ => bail!("--table is kv, etcd, etcd-large or etcd-tso"),
                    }
                }
                "--binary" => plan.binary = Some(value.into()),
                "--baseline" => plan.baseline = Some(value.into()),
                "--etcd" => plan.etcd = Some(value.into()),
                "--data-dir" => plan.data_dir = value.into(),
                "--replicas" => plan.replicas = value.parse().context("--replicas")?,
                "--seconds" => plan.seconds = value.parse().context("--seconds")?,
                "--rounds" => plan.rounds = value.parse().context("--rounds")?,
                _ => bail!("`{flag}` is not expected here; see `cargo xtask --help`"),
            }
        }
        ensure!(plan.rounds > 0 && plan.seconds > 0, "at least one round of one second");
        ensure!([1, 3, 5].contains(&plan.replicas), "--replicas is 1, 3 or 5");
        Ok(plan)
    }
}

/// Builds the binary, times everything and prints the table.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = dist::given_or_built(plan.binary.as_deref(), root)?;
    servers::in_folder(&plan.data_dir, "figures", |folder| (plan.table)(&binary, plan, folder))?;
    Ok(true)
}

fn kv_table(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    print(&measure(binary, plan, data_dir)?, plan);
    Ok(())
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
    fn flags_are_read_and_wrong_ones_named() {
        let parse = |flags: &[&str]| Plan::parse(&crate::words(flags));
        let plan = parse(&["--rounds", "7", "--etcd", "/x/etcd"]).unwrap();
        assert_eq!((plan.rounds, plan.etcd), (7, Some("/x/etcd".into())));
        assert_eq!((plan.replicas, parse(&["--replicas", "1"]).unwrap().replicas), (3, 1));
        let plan = parse(&["--baseline", "/old/kiva", "--binary", "/new/kiva"]).unwrap();
        assert_eq!(plan.baseline, Some("/old/kiva".into()));
        assert_eq!(plan.binary, Some("/new/kiva".into()));
        assert!(parse(&["--replicas", "2"]).is_err());
        assert!(parse(&["--rounds", "0"]).is_err());
        assert!(parse(&["--etcd"]).is_err());
        let error = parse(&["--fast", "yes"]).err().expect("no such flag").to_string();
        assert!(error.contains("--fast"), "{error}");
    }

    #[test]
    fn the_middle_is_the_median() {
        let figures =
            [3.0, 1.0, 2.0].map(|n| Figures { per_second: n, p50_us: n * 10.0, p99_us: 0.0 });
        assert!((median(&figures, |f| f.per_second) - 2.0).abs() < f64::EPSILON);
        assert_eq!((time(999.0).as_str(), time(1_500.0).as_str()), ("999 µs", "1.5 ms"));
    }
}
