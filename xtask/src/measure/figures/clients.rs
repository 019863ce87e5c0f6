//! Figures of the clients for Python and TypeScript, by the programs in their folders `bench`.
//!
//! Each line of such a program has a row's name and its two figures, with tabs between them.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use kiva_launcher::{Process, output};

use super::postgres::server::{Installation, PostgresCluster};
use super::{Plan, kv};
use crate::measure::Harness;
use crate::measure::sample::median;
use crate::measure::table::{Table, spread};
use crate::servers;

/// With its parts in C, which is the faster form.
const PSYCOPG: &str = "psycopg[binary]==3.3.11";
/// Memory budget of a store.
const BUDGET_MIB: u64 = 1024;

/// Installs the clients, and measures them on one cluster.
pub(super) fn compare(root: &Path, harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let installation = Installation::find(plan.postgres.as_deref())?;
    let folder = std::path::absolute(harness.folder)?;
    install(root, &folder)?;
    let config = format!("[store]\nmemory-bytes = {}", BUDGET_MIB << 20);
    kv::on_cluster(harness, plan, &config, |_, nodes| {
        measure(nodes[0], &installation, &folder, plan)
    })
}

/// Runs the programs in `folder`, all against one store.
fn measure(store: &Process, installation: &Installation, folder: &Path, plan: &Plan) -> Result<()> {
    let modules = std::env::join_paths([folder.join("site"), folder.join("python/recipes")])?;
    let address = &store.address;
    let table = plan.start_table(&[&format!("{:46}", "figure"), "first", "second", "ratio"]);
    let run = |program: &str, arguments: &str| {
        let mut command = Command::new(program);
        command.args(format!("{arguments} {} {}", plan.rounds, plan.seconds).split(' '));
        print_rows(&table, &output(command.env("PYTHONPATH", &modules).current_dir(folder))?)
    };
    if plan.has_row("CPU") {
        servers::in_folder(folder, "postgres", |data| {
            let postgres = PostgresCluster::start(installation, plan.replicas, data)?;
            postgres.query("CREATE TABLE kv (k text PRIMARY KEY, v bytea)")?;
            run("python3", &format!("python/bench/cpu.py {address} {}", postgres.port))?;
            run("node", &format!("typescript/build/bench/cpu.js {address} {}", postgres.port))
        })?;
    }
    if plan.has_row("jobs") {
        run("python3", &format!("python/bench/workers.py {address}"))?;
    }
    if plan.has_row("sockets and watches") {
        let id = store.id().as_raw_nonzero();
        run("node", &format!("typescript/build/bench/load.js {address} {id} {BUDGET_MIB}"))?;
    }
    Ok(())
}

fn install(root: &Path, folder: &Path) -> Result<()> {
    let sources = ["python", "typescript"].map(|name| root.join("clients").join(name));
    output(Command::new("cp").arg("-R").args(sources).arg(folder))?;
    let pip = ["-m", "pip", "install", "--target", "site", "./python", PSYCOPG];
    output(Command::new("python3").args(pip).current_dir(folder))?;
    for npm in ["install", "exec -- tsc -p tsconfig.tests.json"] {
        output(Command::new("npm").args(npm.split(' ')).current_dir(folder.join("typescript")))?;
    }
    Ok(())
}

/// Prints a row for each series of lines with the same name.
pub(super) fn print_rows(table: &Table, lines: &str) -> Result<()> {
    let parse = |line| parse_line(line).with_context(|| format!("no figures in {line:?}"));
    let lines = lines.lines().map(parse).collect::<Result<Vec<_>>>()?;
    for rounds in lines.chunk_by(|one, other| one.0 == other.0) {
        let cell = |at: usize| match median(rounds, |(_, figures)| figures[at]) {
            small @ ..10.0 => format!("{small:.1}"),
            large => format!("{large:.0}"),
        };
        let ratios = rounds.iter().map(|(_, [first, second])| first / second);
        table.row(&[rounds[0].0.to_owned(), cell(0), cell(1), spread(ratios)]);
    }
    Ok(())
}

fn parse_line(line: &str) -> Option<(&str, [f64; 2])> {
    let (name, figures) = line.split_once('\t')?;
    let (first, second) = figures.split_once('\t')?;
    Some((name, [first.parse().ok()?, second.parse().ok()?]))
}
