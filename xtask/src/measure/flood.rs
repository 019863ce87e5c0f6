//! Peak memory of a store under far more load than it has memory for, as a table.
//!
//! Many clients write values of nearly a megabyte to a store with a small budget, and read them
//! back: over few connections and over many, as calls and as commands in streams. A client that is
//! refused for lack of memory tries again. The peak is the operating system's figure for the
//! process.

use std::path::Path;

use anyhow::{Result, ensure};
use kiva_launcher::LaunchedNode::Store;

use super::table::Table;
use super::{CommonFlags, Harness, bench};

/// Number of clients; together they write half a gigabyte at a time.
const CLIENTS: &str = "512";
const VALUE_SIZE: &str = "900000";
const KEYS: &str = "1000";

/// The program itself, in MiB, which no budget is for.
const PROGRAM: u64 = 16;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Memory budget of the store
    #[arg(long, default_value_t = 128)]
    memory_mib: u64,
    /// Connection counts, separated by commas
    #[arg(long, default_value = "4,128,512", value_parser = crate::parse_counts)]
    connections: crate::Counts,
    #[command(flatten)]
    common: CommonFlags,
}

/// Builds the binary, measures and prints the table; false when a peak is an eighth above
/// the budget.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    ensure!(Path::new("/proc/self/status").exists(), "memory is read from /proc");
    let peaks = plan.common.run(root, "flood", |harness| measure(harness, plan))?;
    let most = (plan.memory_mib + PROGRAM) * 9 / 8;
    Ok(peaks.into_iter().all(|peak| peak <= most as f64))
}

fn measure(harness: Harness<'_>, plan: &Plan) -> Result<Vec<f64>> {
    let budget = plan.memory_mib;
    println!("{CLIENTS} clients, values of {VALUE_SIZE} bytes, {budget} MiB and {PROGRAM} for the");
    println!("program\n");
    let table = Table::start(&["connections", "in streams", "as calls"]);
    let mut peaks = Vec::new();
    for &connections in &plan.connections {
        let streams = peak_mib(harness, budget, connections, "batch")?;
        let calls = peak_mib(harness, budget, connections, "unary")?;
        table.row(&[
            connections.to_string(),
            format!("{streams:.0} MiB"),
            format!("{calls:.0} MiB"),
        ]);
        peaks.extend([streams, calls]);
    }
    Ok(peaks)
}

/// Floods a new store, and returns its peak memory.
fn peak_mib(harness: Harness<'_>, budget_mib: u64, connections: usize, wire: &str) -> Result<f64> {
    // That writes are slow is no news here.
    let config = format!("[store]\nmemory-bytes = {}\nslow-query-ms = 60000", budget_mib << 20);
    let cluster = harness.cluster(1, &config)?;
    let flags = format!(
        "--clients {CLIENTS} --value-size {VALUE_SIZE} --keys {KEYS} --wire {wire} --seconds 8 \
         --connections {connections}"
    );
    bench::run(&cluster, &flags)?;
    cluster.process(Store(0)).memory("VmHWM")
}
