//! Figures of stores: each workload beside a simpler one that bounds it.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::{Process, READY, START_TIMEOUT};

use super::Plan;
use crate::measure::Harness;
use crate::measure::bench::RunningBench;
use crate::measure::sample::{RunFigures, in_turn, median};
use crate::measure::table::{cpu, rate, ratio, time};

/// Group of workloads, as flags of `kiva bench`: the common ones, and those of each row with its
/// name. Rows are compared with the first of their group.
type RowGroup = (&'static str, &'static [(&'static str, &'static str)]);

pub(super) const WORKLOADS: &[RowGroup] = &[
    (
        "--workload raw-get --clients 64",
        &[("tonic echo, 64 clients", ECHO), ("raw get", "--wire unary"), ("in batches", "")],
    ),
    ("", &[("raw scan", "--workload scan"), ("snapshot scan", "--workload snapshot-scan")]),
    (
        "--workload snapshot-scan",
        &[("scan with one version of each key", ""), ("with 100 versions", "--versions 100")],
    ),
    ("--wire unary --clients 1", &[("raw put, 1 client", ""), COMMIT]),
    ("--wire unary --clients 64", &[("raw put, 64 clients", ""), COMMIT]),
    (
        "--wire unary --clients 256",
        &[("raw put, 256 clients", ""), COMMIT, ("raw put to 256 regions", "--regions 256")],
    ),
    ("--workload txn-commit --txn-reads 4", &[("four reads and a write", ""), SERIALIZABLE]),
    (
        "--workload txn-commit --txn-reads 4 --txn-size 2 --spread 2",
        &[("four reads and two writes in two regions", ""), SERIALIZABLE],
    ),
    (
        "--workload bank --pessimistic --accounts 10000",
        &[("transfer with locks in memory", ""), (REPLICATED_LOCKS, "")],
    ),
];

pub(super) const SHAPES: &[RowGroup] = &[
    ("--workload raw-get", &[("raw get", ""), SHORT, LONG, LARGE, SKEWED]),
    ("--workload raw-put", &[("raw put", ""), SHORT, LONG, SKEWED]),
    ("--workload txn-commit", &[("one-key commit", ""), SHORT, LONG, SKEWED]),
    ("--workload bank", &[("transfer", ""), SHORT, LONG]),
    ("--workload snapshot-scan", &[("snapshot scan", ""), SHORT, LONG, LARGE, SKEWED]),
];

pub(super) const BY_GO: &[RowGroup] = &[
    ("--workload raw-get", &[("raw get", ""), OURS]),
    ("--workload raw-put", &[("raw put", ""), OURS]),
    ("--workload txn-commit", &[("one-key commit", ""), SHORT, LONG, OURS]),
    ("--workload txn-commit --clients 1", &[("one-key commit, 1 client", ""), OURS]),
    ("--workload snapshot-scan", &[("snapshot scan", ""), SHORT, LONG, OURS]),
    ("--workload queue --clients 1", &[("queue that is scanned from its start", ""), DELETED]),
    ("--workload first-row --clients 1", &[("first row by a scan", ""), DELETED]),
    ("--workload last-row --clients 1", &[("last row by a reverse scan", ""), DELETED]),
    ("--workload first-row-by-plan --clients 1", &[("first row by a SQL plan", ""), DELETED]),
];

const SHORT: (&str, &str) = ("values of 100 bytes", "--value-size 100");
const LONG: (&str, &str) = ("values of 1 KiB", "--value-size 1024");
const SKEWED: (&str, &str) = ("skewed keys", "--skewed");
const LARGE: (&str, &str) =
    ("512 MiB of those, with 128 MiB of memory", "--value-size 1024 --keys 524288");
const DELETED: (&str, &str) = ("behind 65,000 deleted ones", "--deleted 65000");
/// Row that `kiva bench` runs, whatever the client of its group.
const OURS: (&str, &str) = ("by Kiva's client", "");
const ECHO: &str = "--target echo";
const COMMIT: (&str, &str) = ("one-key commit", "--workload txn-commit");
const SERIALIZABLE: (&str, &str) = ("serializable", "--serializable");
const REPLICATED_LOCKS: &str = "with replicated locks";

/// Times every row, each time on a new cluster.
pub(super) fn compare(
    harness: Harness<'_>,
    plan: &Plan,
    client: &Path,
    groups: &[RowGroup],
) -> Result<()> {
    let binaries = Vec::from_iter([harness.binary].into_iter().chain(plan.baseline.as_deref()));
    let table = plan.start_table(&["workload", "rate", "p50", "p99", "servers' CPU", "ratio"]);
    for (common, rows) in groups.iter().filter(|it| it.1.iter().any(|row| plan.has_row(row.0))) {
        // The first row stays, because the others refer to it.
        let rows =
            Vec::from_iter(rows.iter().filter(|row| **row == rows[0] || plan.has_row(row.0)));
        let runs =
            Vec::from_iter(binaries.iter().flat_map(|it| rows.iter().map(move |row| (it, row))));
        let round = |round| {
            in_turn(round, &runs, |(server, (name, flags))| {
                let binary = if *name == OURS.0 { harness.binary } else { client };
                let harness = Harness { binary, ..harness };
                measure(harness, server, plan, config_of(name), &format!("{common} {flags}"))
            })
        };
        let rounds = (0..plan.rounds).map(round).collect::<Result<Vec<_>>>()?;
        for (at, (name, _)) in rows.iter().enumerate() {
            let other = if plan.baseline.is_some() { at + rows.len() } else { 0 };
            table.row(&[
                if at == 0 { (*name).to_owned() } else { format!("↳ {name}") },
                rate(median(&rounds, |it| it[at].per_second)),
                time(median(&rounds, |it| it[at].p50_us)),
                time(median(&rounds, |it| it[at].p99_us)),
                cpu(&rounds, at),
                if at == other { String::new() } else { ratio(&rounds, at, other) },
            ]);
        }
    }
    Ok(())
}

/// Returns the configuration file for a row.
fn config_of(name: &str) -> &'static str {
    match name {
        REPLICATED_LOCKS => "[store]\nreplicate-pessimistic-locks = true",
        _ if name == LARGE.0 => "[store]\nmemory-bytes = 134217728",
        _ => "",
    }
}

/// Times a workload on the binary `server`. The client is always that of the harness.
pub(super) fn measure(
    harness: Harness<'_>,
    server: &Path,
    plan: &Plan,
    config: &str,
    flags: &str,
) -> Result<RunFigures> {
    let run = |address: String, servers: &[&Process]| {
        let keys = if flags.contains("--keys") { "" } else { "--keys 10000" };
        let line = format!("{address} {flags} {keys} --warmup 0 --seconds {}", plan.seconds + 1);
        let bench = RunningBench::start(harness.binary, &line)?;
        RunFigures::take(bench, plan.seconds, "per_second", servers)
    };
    if flags.ends_with(ECHO) {
        let mut echo = Command::new(server);
        echo.args(["echo", "--addr", "127.0.0.1:0"]);
        let echo = Process::start(&mut echo, READY, START_TIMEOUT, None)?;
        return run(format!("--endpoints {}", echo.address), &[&echo]);
    }
    on_cluster(Harness { binary: server, ..harness }, plan, config, run)
}

/// Starts a new cluster, and calls `run` with the flag for its address and with its processes.
pub(super) fn on_cluster<T>(
    harness: Harness<'_>,
    plan: &Plan,
    config: &str,
    run: impl FnOnce(String, &[&Process]) -> Result<T>,
) -> Result<T> {
    let cluster = harness.cluster(plan.replicas, config)?;
    let nodes = (0..plan.replicas).map(Store).chain([Member(0)]);
    let processes = Vec::from_iter(nodes.map(|node| cluster.process(node)));
    let figures = run(format!("--schedulers {}", cluster.schedulers()), &processes);
    // Otherwise the last ones to be killed warn of the first ones.
    for process in processes {
        process.send(kiva_launcher::Signal::STOP);
    }
    figures
}
