//! go-ycsb, through the program in `compat/ycsb`.

use std::process::Command;

use anyhow::{Context, Result, anyhow, ensure};

use super::table::WorkloadTable;
use super::{NODES, Setup, go};
use crate::servers;

/// Least rate of workload E on etcd's API, in times that of etcd.
const SCAN_TARGET: f64 = 2.0;

/// Name of the load or of a workload, and its operations per second.
type Phase = (String, Result<f64>);

pub(super) fn on_stores(setup: &Setup<'_>, driver: &str, table: &mut WorkloadTable) -> Result<()> {
    let cluster = setup.stores("")?;
    for (name, rate) in play(setup, driver, &cluster.schedulers())? {
        table.add(&name, rate.map(|rate| format!("{rate:.0}/s")));
    }
    Ok(())
}

pub(super) fn beside_etcd(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let (members, endpoints) = setup.members("kiva")?;
    let ours = play(setup, "etcd", &endpoints)?;
    drop(members);
    let (_members, endpoints) = servers::etcd(setup.etcd, &[], NODES, setup.data_dir)?;
    let theirs = play(setup, "etcd", &endpoints)?;
    for ((name, ours), (_, theirs)) in ours.into_iter().zip(theirs) {
        let case = format!("{name}, against etcd 3.6");
        let ours = ours.with_context(|| format!("{name} on Kiva"))?;
        let theirs = theirs.with_context(|| format!("{name} on etcd"))?;
        let ratio = ours / theirs;
        let figure = format!("{ours:.0}/s : {theirs:.0}/s = {ratio:.2}");
        if name == "E" {
            table.add_ratio(&case, &figure, ratio, SCAN_TARGET);
        } else {
            table.add(&case, Ok(figure));
        }
    }
    Ok(())
}

/// Returns the phases up to the first that has failed.
fn play(setup: &Setup<'_>, driver: &str, addresses: &str) -> Result<Vec<Phase>> {
    let mut command = Command::new(go::build(setup.root, "ycsb")?);
    let list = ["list", "-m", "-f", "{{.Dir}}", "github.com/pingcap/go-ycsb"];
    let module = kiva_launcher::output(go::command(setup.root, "ycsb").args(list))?;
    command.args(["-driver", driver, "-addresses", addresses, "-module", module.trim_end()]);
    let output = command.output()?;
    let mut phases = Vec::new();
    for phase in servers::objects(&String::from_utf8(output.stdout)?)? {
        let name = phase["name"].as_str().context("a phase has no name")?;
        let rate = phase["per_second"].as_f64().ok_or_else(|| anyhow!("{}", phase["error"]));
        phases.push((name.to_owned(), rate));
    }
    let is_explained = output.status.success() || phases.iter().any(|(_, rate)| rate.is_err());
    ensure!(is_explained, "{}: {}", output.status, String::from_utf8_lossy(&output.stderr));
    Ok(phases)
}
