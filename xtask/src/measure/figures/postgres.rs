//! Figures of transactions beside PostgreSQL, which has as many replicas on the same disk.
//!
//! Both have the same numbers of keys and clients, keys of 16 bytes and values of 256. A key of
//! PostgreSQL is a number of 16 digits in a text column, so that no statement has to format it.

pub(super) mod server;

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::{fs, io, thread};

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;

use self::server::{Installation, PostgresCluster};
use super::{Plan, kv};
use crate::measure::Harness;
use crate::measure::sample::{RunFigures, in_turn, median};
use crate::measure::table::{cpu, rate, ratio};
use crate::servers;

/// Workload of both systems.
struct Workload {
    name: &'static str,
    /// Numbers of clients, each for a row.
    clients: &'static [usize],
    /// Flags of `kiva bench`.
    flags: &'static str,
    /// Statement that creates and fills the table.
    load: &'static str,
    /// Commands of `pgbench` that choose the keys.
    variables: &'static str,
    /// Name and statements of each form of the transaction. The first is the one that Kiva runs.
    forms: &'static [(&'static str, &'static str)],
    /// Query that is true after a correct run.
    check: &'static str,
}

/// First key of a table.
const FIRST_KEY: u64 = 1_000_000_000_000_000;
/// Size of a value without the two stamps of a one-key commit.
const FILLER_SIZE: usize = 256 - 2 * 16;

/// Updated tables have free space in their pages, so that updates leave the index alone.
const WORKLOADS: [Workload; 3] = [
    Workload {
        name: "one-key commit",
        clients: &[1, 64],
        flags: "--workload txn-commit",
        load: "CREATE TABLE kv WITH (fillfactor = 70) AS SELECT (:first + n)::text AS k, \
               repeat(md5(n::text), 8) AS v FROM generate_series(0, 9999) n",
        // Both ends of the value change, because the log omits an unchanged prefix and suffix.
        variables: "\\set k :first + :client_id + :clients * random(0, 10000 / :clients - 1)\n\
                    \\set stamp :first + random(0, 999999999)",
        forms: &[("", "UPDATE kv SET v = :stamp || :filler || :stamp WHERE k = :k;")],
        check: "SELECT bool_and(length(v) = 256) AND bool_or(v LIKE '%xxx%') FROM kv",
    },
    Workload {
        name: "transfer between 1,000 accounts",
        clients: &[1, 64],
        flags: "--workload bank --accounts 1000",
        load: "CREATE TABLE kv WITH (fillfactor = 70) AS SELECT (:first + n)::text AS k, \
               1000::bigint AS balance, left(repeat(md5(n::text), 8), 248) AS v \
               FROM generate_series(0, 999) n",
        variables: "\\set from random(0, 999)\n\
                    \\set b :first + (:from + random(1, 999)) % 1000\n\
                    \\set a :first + :from\n\
                    \\set amount random(1, 100)",
        forms: &[
            (
                "",
                "BEGIN;\n\
                 SELECT k, balance, v FROM kv WHERE k IN (:a, :b);\n\
                 UPDATE kv SET balance = CASE k WHEN :a THEN balance - :amount \
                 ELSE balance + :amount END WHERE k IN (:a, :b);\n\
                 COMMIT;",
            ),
            (
                "PostgreSQL in one statement, without the read",
                "UPDATE kv SET balance = CASE k WHEN :a THEN balance - :amount \
                 ELSE balance + :amount END WHERE k IN (:a, :b);",
            ),
        ],
        check: "SELECT sum(balance) = 1000 * 1000 AND min(balance) < 1000 FROM kv",
    },
    Workload {
        name: "scan of 100 rows",
        clients: &[64],
        flags: "--workload snapshot-scan",
        load: "CREATE TABLE kv AS SELECT (:first + n)::text AS k, repeat(md5(n::text), 8) AS v \
               FROM generate_series(0, 9999) n",
        variables: "\\set k :first + random(0, 9999)",
        forms: &[("", "SELECT k, v FROM kv WHERE k >= :k ORDER BY k LIMIT 100;")],
        check: "SELECT count(*) = 10000 FROM kv",
    },
];

/// Times every row on both systems, each time on a new cluster.
pub(super) fn compare(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let installation = Installation::find(plan.postgres.as_deref())?;
    let table = plan.start_table(&["workload", "Kiva", &installation.name()?, "ratio"]);
    let rows = WORKLOADS.iter().flat_map(|it| it.clients.iter().map(move |count| (it, *count)));
    for (workload, clients) in rows {
        let name = format!("{}, {}", workload.name, super::count_clients(clients));
        if !plan.has_row(&name) {
            continue;
        }
        // Kiva comes first.
        let systems = Vec::from_iter([None].into_iter().chain(workload.forms.iter().map(Some)));
        let round = |round| {
            in_turn(round, &systems, |form| match form {
                None => {
                    let flags = format!("{} --clients {clients}", workload.flags);
                    kv::measure(harness, harness.binary, plan, "", &flags)
                }
                Some((_, statements)) => servers::in_folder(harness.folder, "postgres", |folder| {
                    let cluster = PostgresCluster::start(&installation, plan.replicas, folder)?;
                    measure(&cluster, workload, statements, clients, plan)
                }),
            })
        };
        let rounds = (0..plan.rounds).map(round).collect::<Result<Vec<_>>>()?;
        let cell = |at: usize| {
            format!("{}, {}", rate(median(&rounds, |it| it[at].per_second)), cpu(&rounds, at))
        };
        for ((form, _), at) in workload.forms.iter().zip(1..) {
            let name = if at == 1 { name.clone() } else { format!("↳ {form}") };
            table.row(&[name, cell(0), cell(at), ratio(&rounds, 0, at)]);
        }
    }
    Ok(())
}

/// Loads the table, times a form of the workload, and checks the result.
fn measure(
    cluster: &PostgresCluster<'_>,
    workload: &Workload,
    statements: &str,
    clients: usize,
    plan: &Plan,
) -> Result<RunFigures> {
    cluster.query(&workload.load.replace(":first", &FIRST_KEY.to_string()))?;
    cluster.query("ALTER TABLE kv ADD PRIMARY KEY (k)")?;
    cluster.query("VACUUM (FREEZE, ANALYZE) kv")?;
    let script = format!("{}\n{statements}\n", workload.variables);
    let figures = run_pgbench(cluster, &script, clients, plan.seconds)?;
    ensure!(cluster.query(workload.check)? == "t", "not true after the run: {}", workload.check);
    Ok(figures)
}

/// Runs a script. As with Kiva, the first second does not count.
fn run_pgbench(
    cluster: &PostgresCluster<'_>,
    script: &str,
    clients: usize,
    seconds: u32,
) -> Result<RunFigures> {
    let file = cluster.folder().join("script.sql");
    fs::write(&file, script)?;
    let threads = thread::available_parallelism()?.get().min(clients);
    // It may end without a report of its last second. Zero tries means no limit.
    let flags = format!(
        "--no-vacuum --protocol prepared --max-tries 0 --progress 1 --time {} --client {clients} \
         --jobs {threads} -D clients={clients} -D first={FIRST_KEY} -D filler={} --file",
        seconds + 2,
        "x".repeat(FILLER_SIZE),
    );
    let (reader, writer) = io::pipe()?;
    let mut command = cluster.client("pgbench");
    command.args(flags.split(' ')).arg(file).stdout(Stdio::null()).stderr(writer);
    let mut pgbench = Process::spawn(&mut command)?;
    // Its copy of the pipe would keep the reader from seeing the end.
    drop(command);
    let mut lines = BufReader::new(reader).lines();
    let mut next_rate = || parse_progress(&lines.next().context("pgbench has ended early")??);
    next_rate()?;
    let before = cluster.cpu_us()?;
    let count = (0..seconds).map(|_| next_rate()).sum::<Result<f64>>()?;
    let used = cluster.cpu_us()? - before;
    let rest = lines.collect::<io::Result<Vec<_>>>()?;
    ensure!(pgbench.wait()?.success(), "pgbench has failed: {}", rest.join("\n"));
    Ok(RunFigures {
        per_second: count / f64::from(seconds),
        // Percentiles would need a log of all transactions, which slows the client down.
        p50_us: f64::NAN,
        p99_us: f64::NAN,
        cpu_us: used / count,
    })
}

/// Returns the rate in a line like `progress: 1.0 s, 812.9 tps, lat 1.2 ms stddev 0.3, 0 failed`.
fn parse_progress(line: &str) -> Result<f64> {
    let rate = line.strip_prefix("progress: ").and_then(|it| it.split(", ").nth(1));
    let rate = rate.and_then(|it| it.strip_suffix(" tps")?.parse().ok());
    rate.with_context(|| format!("pgbench, which must be of version 15 or later, says: {line}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_progress_line_has_a_rate() {
        let line = "progress: 2.0 s, 812.5 tps, lat 1.229 ms stddev 0.301, 0 failed, 3 retried";
        assert_eq!(parse_progress(line).unwrap().to_string(), "812.5");
        let error = parse_progress("pgbench: error: client 0 aborted").unwrap_err();
        assert!(error.to_string().ends_with("client 0 aborted"));
    }
}
