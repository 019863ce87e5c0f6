//! Figures of transactions that compete for the same keys: many clients beside one.

use anyhow::Result;

use super::{Plan, kv};
use crate::measure::Harness;
use crate::measure::bench::{RunningBench, number};
use crate::measure::sample::{in_turn, median};
use crate::measure::table::{rate, spread, time};

/// Names of the workloads, and their flags of `kiva bench`.
const WORKLOADS: [(&str, &str); 7] = [
    ("scan and write, serializable", "--workload range"),
    ("counter, atomic add", "--workload counter --atomic"),
    ("counter, optimistic", "--workload counter"),
    ("counter, pessimistic", "--workload counter --pessimistic"),
    ("queue, optimistic", "--workload queue"),
    ("queue, serializable", "--workload queue --serializable"),
    ("queue, skipping locked items", "--workload queue --pessimistic"),
];
/// Numbers of clients that are compared.
const CLIENTS: [usize; 2] = [1, 256];

/// Figures of a run.
struct Progress {
    per_second: f64,
    tries_per_commit: f64,
    longest_wait_us: f64,
    never_committed: f64,
    errors: f64,
}

/// Times every workload, each time on a new cluster.
pub(super) fn compare(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let [alone, rivals] = CLIENTS.map(super::count_clients);
    let table = plan.start_table(&[
        "workload",
        &alone,
        &rivals,
        "ratio",
        "tries per commit",
        "longest wait",
        "never committed",
        "errors",
    ]);
    for (name, flags) in WORKLOADS.into_iter().filter(|it| plan.has_row(it.0)) {
        let round = |round| in_turn(round, &CLIENTS, |count| measure(harness, plan, flags, *count));
        let rounds = (0..plan.rounds).map(round).collect::<Result<Vec<_>>>()?;
        let worst =
            |of: fn(&Progress) -> f64| rounds.iter().map(|it| of(&it[1])).fold(0.0, f64::max);
        table.row(&[
            name.to_owned(),
            rate(median(&rounds, |it| it[0].per_second)),
            rate(median(&rounds, |it| it[1].per_second)),
            spread(rounds.iter().map(|it| it[1].per_second / it[0].per_second)),
            format!("{:.1}", median(&rounds, |it| it[1].tries_per_commit)),
            time(worst(|it| it.longest_wait_us)),
            worst(|it| it.never_committed).to_string(),
            worst(|it| it.errors).to_string(),
        ]);
    }
    println!("\nthe last four columns are of {rivals}, the last three of their worst round");
    Ok(())
}

fn measure(harness: Harness<'_>, plan: &Plan, flags: &str, clients: usize) -> Result<Progress> {
    // The clients start one by one, so in the warm-up even one that starves later may commit.
    let flags = format!("{flags} --clients {clients} --warmup 1 --seconds {}", plan.seconds);
    let report = kv::on_cluster(harness, plan, "", |address, _| {
        Ok(RunningBench::start(harness.binary, &format!("{address} {flags}"))?.wait()?.total)
    })?;
    let summary = &report["summary"];
    Ok(Progress {
        per_second: number(&report, "per_second")?,
        tries_per_commit: summary["tries_per_commit"].as_f64().unwrap_or(f64::INFINITY),
        longest_wait_us: number(summary, "longest_wait_us")?,
        never_committed: number(summary, "clients_never_committed")?,
        errors: number(&report, "errors")?,
    })
}
