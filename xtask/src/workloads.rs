//! Ordinary work of real programs at real size, on three stores or members, as a table.
//!
//! Tests of limits send too much and expect a refusal. These send what honest clients send, and
//! verify the results. Every workload has a new cluster, and a failed one does not stop the others.

mod etcd_clients;
pub(crate) mod go;
mod links;
mod table;
mod tikv_clients;
mod ycsb;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use kiva_launcher::{Process, ProcessCluster};

use self::table::WorkloadTable;
use crate::measure::CommonFlags;
use crate::{compat, servers};

/// Number of stores, or of members with etcd's API.
const NODES: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// TiDB's recorded plans, ANALYZE and ADMIN CHECKSUM on a large region
    Plans,
    /// JuiceFS's pages of 10,240 keys, and its values of 4 MiB
    Juicefs,
    /// A snapshot that is read for longer than gc-life-ms
    OldSnapshot,
    /// go-ycsb on raw keys
    YcsbRaw,
    /// go-ycsb on transactional keys
    YcsbTxn,
    /// go-ycsb on etcd's API, beside etcd
    YcsbEtcd,
    /// 100 concurrent puts of 1 MB on etcd's API, directly and through proxies
    Burst,
    /// A lease and a watch beside a frozen client, through proxies
    Frozen,
    /// etcd's client and `kiva ctl import` at 80 ms and 10 Mbit/s
    SlowLink,
    /// 256 writers of 128 KiB with 80 ms between the stores
    Writers,
    /// A Raft snapshot at 80 ms, against none
    RaftSnapshot,
    /// A backup of 300 regions at 30 ms
    Backup,
}

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Workloads to run, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Workload>,
    /// Run only plans and juicefs, at sizes for an unoptimised binary
    #[arg(long, conflicts_with = "only")]
    short: bool,
    /// Binary of etcd 3.6 [default: the one that `cargo xtask compat` has built, or etcd]
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// Binary of nginx
    #[arg(long, default_value = "nginx")]
    nginx: PathBuf,
    #[command(flatten)]
    common: CommonFlags,
}

impl Plan {
    fn workloads(&self) -> &[Workload] {
        if self.short {
            &[Workload::Plans, Workload::Juicefs]
        } else if self.only.is_empty() {
            Workload::value_variants()
        } else {
            &self.only
        }
    }

    fn has_any(&self, workloads: &[Workload]) -> bool {
        workloads.iter().any(|workload| self.workloads().contains(workload))
    }
}

/// Programs and folders of a run.
struct Setup<'a> {
    root: &'a Path,
    plan: &'a Plan,
    binary: &'a Path,
    etcd: &'a Path,
    /// Folder of one workload.
    data_dir: &'a Path,
}

impl Setup<'_> {
    /// Returns a cluster without nodes.
    fn empty_cluster(&self) -> Result<ProcessCluster> {
        ProcessCluster::new_in(self.binary, self.data_dir)
    }

    /// Starts a scheduler and the stores, with this configuration file.
    fn stores(&self, config: &str) -> Result<ProcessCluster> {
        let cluster = self.empty_cluster()?;
        cluster.configure("store", config)?;
        servers::start_nodes(cluster, NODES, ProcessCluster::start)
    }

    /// Starts `kiva etcd` in a new subfolder, and returns the members and their addresses.
    fn members(&self, name: &str) -> Result<(Vec<Process>, String)> {
        servers::etcd(self.binary, &["etcd"], NODES, &self.data_dir.join(name))
    }
}

/// Runs the workloads and prints the table; false if one has failed or missed its target.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let etcd = find_etcd(root, plan)?;
    check_programs(plan, &etcd)?;
    let binary = plan.common.binary.or_built(root)?;
    let mut table = WorkloadTable::start();
    for workload in plan.workloads() {
        let name = workload.to_possible_value().context("a workload has a name")?;
        table.begin_group(name.get_name());
        let outcome = servers::in_folder(&plan.common.data_dir, "workloads", |data_dir| {
            let setup = Setup { root, plan, binary: &binary, etcd: &etcd, data_dir };
            run_workload(*workload, &setup, &mut table)
        });
        if let Err(error) = outcome {
            table.add("the rest", Err(error));
        }
    }
    Ok(table.finish())
}

fn run_workload(workload: Workload, setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    match workload {
        Workload::Plans => tikv_clients::plans(setup, table),
        Workload::Juicefs => tikv_clients::juicefs(setup, table),
        Workload::OldSnapshot => tikv_clients::old_snapshot(setup, table),
        Workload::YcsbRaw => ycsb::on_stores(setup, "raw", table),
        Workload::YcsbTxn => ycsb::on_stores(setup, "txn", table),
        Workload::YcsbEtcd => ycsb::beside_etcd(setup, table),
        Workload::Burst => etcd_clients::burst(setup, table),
        Workload::Frozen => etcd_clients::frozen(setup, table),
        Workload::SlowLink => {
            etcd_clients::slow_link(setup, table)?;
            links::import(setup, table)
        }
        Workload::Writers => links::writers(setup, table),
        Workload::RaftSnapshot => links::raft_snapshot(setup, table),
        Workload::Backup => links::backup(setup, table),
    }
}

fn find_etcd(root: &Path, plan: &Plan) -> Result<PathBuf> {
    let built = compat::target_dir(root)?.join("compat/etcd/bin/original");
    Ok(plan.etcd.clone().unwrap_or_else(|| if built.exists() { built } else { "etcd".into() }))
}

/// Fails before the first workload if a later one would lack a program.
fn check_programs(plan: &Plan, etcd: &Path) -> Result<()> {
    let output_of = |program: &Path, flag| kiva_launcher::output(Command::new(program).arg(flag));
    let without_go = [Workload::Writers, Workload::RaftSnapshot, Workload::Backup];
    if plan.workloads().iter().any(|workload| !without_go.contains(workload)) {
        output_of(Path::new("go"), "version").context("install Go 1.25 or newer")?;
    }
    if plan.has_any(&[Workload::Burst, Workload::Frozen]) {
        output_of(&plan.nginx, "-v").context("install nginx, or name it with --nginx")?;
    }
    if plan.has_any(&[Workload::YcsbEtcd]) {
        let advice = "install etcd 3.6, or name it with --etcd";
        let version = output_of(etcd, "--version").context(advice)?;
        ensure!(version.starts_with("etcd Version: 3.6."), "{advice}: found {version}");
    }
    Ok(())
}
