//! Rates and latencies on this machine, with all compared systems in one run.
//!
//! Each round times every row on every system, in rotating order, so that other load on the machine
//! hits all of them. A ratio is taken within a round, and a table has medians.

mod clients;
mod contention;
mod etcd;
mod heartbeats;
mod kv;
mod postgres;
mod queues;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;

use super::table::Table;
use super::{CommonFlags, Harness};
use crate::workloads::go;

#[derive(Clone, Copy, clap::ValueEnum)]
enum Comparison {
    /// Stores: each workload beside the one that bounds it, or beside --baseline
    Kv,
    /// The same with other sizes of values, skewed keys, and data beyond the memory
    Shapes,
    /// TiKV's Go client beside Kiva's, and the first row behind deleted ones
    Go,
    /// Transactions beside PostgreSQL with synchronous standbys
    Postgres,
    /// The clients for Python and TypeScript beside PostgreSQL's; watches, and a work queue
    Clients,
    /// The head of a queue after many jobs, beside that of a new one
    Queues,
    /// Transactions that compete for the same keys: 256 clients beside one
    Contention,
    /// `kiva etcd` beside --etcd
    Etcd,
    /// The same with puts at fixed rates, for their latency
    EtcdLatency,
    /// Puts into 10 GiB on each member, for twelve minutes
    EtcdLarge,
    /// Timestamps while the scheduler's etcd API is under load
    EtcdTso,
}

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Table to measure
    #[arg(long, value_enum, default_value = "kv")]
    table: Comparison,
    /// Another Kiva binary to compare with
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Run the `kiva bench` of --baseline on both, as an unchanged client
    #[arg(long, requires = "baseline")]
    old_client: bool,
    /// Binary of etcd to compare with; may be repeated
    #[arg(long, required_if_eq_any = [("table", "etcd"), ("table", "etcd-latency")])]
    etcd: Vec<PathBuf>,
    /// Binary of etcd's `benchmark`, for rows with that client
    #[arg(long)]
    benchmark: Option<PathBuf>,
    /// Folder with PostgreSQL's programs, 15 or later [default: Debian's newest]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// Only the rows whose names contain one of these words
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
    /// File for the plot of etcd-latency
    #[arg(long, default_value = "latency.svg")]
    plot: PathBuf,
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
    common: CommonFlags,
}

impl Plan {
    fn has_row(&self, name: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|word| name.contains(word))
    }

    /// Returns the binary that generates the load.
    fn client<'a>(&'a self, harness: Harness<'a>) -> &'a Path {
        self.baseline.as_deref().filter(|_| self.old_client).unwrap_or(harness.binary)
    }

    /// Prints the head of a table.
    fn start_table(&self, columns: &[impl AsRef<str>]) -> Table {
        println!(
            "\nmedians of {} rounds of {} s; ratios with their range\n",
            self.rounds, self.seconds
        );
        Table::start(columns)
    }
}

fn count_clients(count: usize) -> String {
    format!("{count} client{}", if count == 1 { "" } else { "s" })
}

fn parse_replicas(value: &str) -> Result<usize> {
    value.parse().ok().filter(|count| [1, 3, 5].contains(count)).context("expected 1, 3 or 5")
}

/// Builds the binary, times everything and prints the table.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let takes_etcd = matches!(plan.table, Comparison::Etcd | Comparison::EtcdLatency);
    ensure!(takes_etcd || plan.etcd.is_empty(), "--etcd needs --table etcd or etcd-latency");
    let takes_postgres = matches!(plan.table, Comparison::Postgres | Comparison::Clients);
    ensure!(
        takes_postgres || plan.postgres.is_none(),
        "--postgres needs --table postgres or clients"
    );
    plan.common.run(root, "figures", |harness| match plan.table {
        Comparison::Kv => kv::compare(harness, plan, plan.client(harness), kv::WORKLOADS),
        Comparison::Shapes => kv::compare(harness, plan, plan.client(harness), kv::SHAPES),
        Comparison::Go => kv::compare(harness, plan, &go::build(root, "go/workloads")?, kv::BY_GO),
        Comparison::Postgres => postgres::compare(harness, plan),
        Comparison::Clients => clients::compare(root, harness, plan),
        Comparison::Queues => queues::compare(root, harness, plan),
        Comparison::Contention => contention::compare(harness, plan),
        Comparison::EtcdLatency => etcd::latency(harness, plan),
        Comparison::Etcd => etcd::compare(harness, plan),
        Comparison::EtcdLarge => etcd::large(harness, plan),
        Comparison::EtcdTso => etcd::timestamps(harness, plan),
    })?;
    Ok(true)
}
