//! The tables of docs/performance.md: figures of this machine, all systems in one run.
//!
//! Each round times every row on every system, in rotating order, so that other load on the machine
//! hits all of them. A ratio is taken within a round, and a table has medians.

mod etcd;
mod heartbeats;
mod kv;
mod sample;

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::builder::RangedU64ValueParser;

use crate::{dist, servers};

#[derive(Clone, Copy, clap::ValueEnum)]
enum Table {
    /// Stores: each workload beside the one that bounds it, or beside --baseline
    Kv,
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
    table: Table,
    /// Another Kiva binary to compare with
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Binary of etcd to compare with; may be repeated
    #[arg(long, required_if_eq_any = [("table", "etcd"), ("table", "etcd-latency")])]
    etcd: Vec<PathBuf>,
    /// Binary of etcd's `benchmark`, for rows with that client
    #[arg(long)]
    benchmark: Option<PathBuf>,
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
    binary: dist::BinaryArg,
    #[command(flatten)]
    data: servers::DataDirArg,
}

impl Plan {
    fn has_row(&self, name: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|word| name.contains(word))
    }

    /// Prints the head of a table.
    fn print_head(&self, columns: &[&str]) {
        println!(
            "\nmedians of {} rounds of {} s; ratios with their range\n",
            self.rounds, self.seconds
        );
        println!("| {} |\n|---|{}", columns.join(" | "), "---:|".repeat(columns.len() - 1));
    }
}

fn parse_replicas(value: &str) -> Result<usize> {
    value.parse().ok().filter(|count| [1, 3, 5].contains(count)).context("expected 1, 3 or 5")
}

/// Builds the binary, times everything and prints the table.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let takes_etcd = matches!(plan.table, Table::Etcd | Table::EtcdLatency);
    ensure!(takes_etcd || plan.etcd.is_empty(), "--etcd needs --table etcd or etcd-latency");
    let binary = plan.binary.or_built(root)?;
    servers::in_folder(&plan.data.data_dir, "figures", |folder| match plan.table {
        Table::Kv => kv::compare(&binary, plan, folder),
        Table::EtcdLatency => etcd::latency(&binary, plan, folder),
        Table::Etcd => etcd::compare(&binary, plan, folder),
        Table::EtcdLarge => etcd::large(&binary, plan, folder),
        Table::EtcdTso => etcd::timestamps(&binary, plan, folder),
    })?;
    Ok(true)
}

/// Measures systems one after the other; each round begins with the next one.
fn in_turn<S, T>(round: usize, systems: &[S], of: impl Fn(&S) -> Result<T>) -> Result<Vec<T>> {
    let order = systems.iter().cycle().skip(round).take(systems.len());
    let mut results = order.map(of).collect::<Result<Vec<_>>>()?;
    results.rotate_right(round % systems.len());
    Ok(results)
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
    fn results_keep_the_order_of_the_systems() {
        for round in 0..5 {
            assert_eq!(in_turn(round, &[1, 2, 3], |it| Ok(*it)).unwrap(), [1, 2, 3]);
        }
    }

    #[test]
    fn the_middle_is_the_median() {
        assert!((median(&[3.0, 1.0, 2.0], |it| *it) - 2.0).abs() < f64::EPSILON);
        assert_eq!((time(999.0).as_str(), time(1_500.0).as_str()), ("999 µs", "1.5 ms"));
    }
}
