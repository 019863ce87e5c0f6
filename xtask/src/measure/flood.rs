//! Peak memory of a store under far more load than it has memory for, as a table.
//!
//! Many clients write values of nearly a megabyte to a store with a small budget, and read them
//! back: over few connections and over many, as calls and as commands in streams. A client that is
//! refused for lack of memory tries again. The peak is the operating system's figure for the
//! process.

use std::path::Path;

use anyhow::{Result, bail, ensure};
use kiva_launcher::LaunchedNode::Store;

use crate::{dist, servers};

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
    data: servers::DataDirArg,
}

/// Builds the binary, measures and prints the table; false when a peak is an eighth above
/// the budget.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    ensure!(Path::new("/proc/self/status").exists(), "memory is read from /proc");
    let binary = dist::build(root)?;
    let measured = |folder: &Path| measure(&binary, plan, folder);
    let peaks = servers::in_folder(&plan.data.data_dir, "flood", measured)?;
    let most = (plan.memory_mib + PROGRAM) * 9 / 8;
    Ok(peaks.into_iter().all(|peak| peak <= most as f64))
}

fn measure(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<Vec<f64>> {
    let budget = plan.memory_mib;
    println!("{CLIENTS} clients, values of {VALUE_SIZE} bytes, {budget} MiB and {PROGRAM} for the");
    println!("program\n");
    println!("| connections | in streams | as calls |");
    println!("|---:|---:|---:|");
    let mut peaks = Vec::new();
    for connections in &plan.connections {
        let connections = connections.to_string();
        for wire in ["batch", "unary"] {
            // That writes are slow is no news here.
            let config = format!("[store]\nmemory-bytes = {}\nslow-query-ms = 60000", budget << 20);
            let cluster = servers::cluster(binary, 1, data_dir, &config)?;
            let load = ["--clients", CLIENTS, "--value-size", VALUE_SIZE, "--keys", KEYS];
            let way = ["--schedulers", &cluster.schedulers(), "--wire", wire, "--seconds", "8"];
            let over = ["--connections", &connections];
            servers::bench(binary, &[&load[..], &way, &over].concat())?;
            peaks.push(cluster.process(Store(0)).memory("VmHWM")?);
        }
        let [.., streams, calls] = &peaks[..] else { bail!("two were measured") };
        println!("| {connections} | {streams:.0} MiB | {calls:.0} MiB |");
    }
    Ok(peaks)
}
