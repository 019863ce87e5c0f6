//! Backup and restore of much data while clients write and processes are killed.
//!
//! 1. Transfers between accounts run at a fixed rate, without and with a backup. Their p99 may
//!    double at most.
//! 2. A backup is killed, and must not exist. The next one outlives a store and the scheduler.
//! 3. Its restore into a cluster of another size is killed, and must be shown as unfinished. The
//!    same command then outlives a store and the scheduler.
//! 4. The accounts of the backups under load must have their total, and the exports of both
//!    clusters must have the same checksum.
//!
//! To save disk space, only one cluster and one full backup exist at a time.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

mod ways;

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::{Process, ProcessCluster, Signal};
use serde_json::Value;

use super::{CommonFlags, Harness, bench};
use crate::servers;

const ACCOUNTS: u64 = 1_000;
/// Opening balance of the accounts of `kiva bench`, whose keys begin with `b`.
const BALANCE: u64 = 1_000;
/// Least duration of a transfer during which processes are killed, in seconds.
const KILLED_SECONDS: u64 = 20;
/// Longest wait for a process to get to work.
const WAIT_MAX: Duration = Duration::from_secs(300);

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Size of the data; takes five times as much disk
    #[arg(long, default_value_t = 10_240, value_parser = clap::value_parser!(u64).range(1..))]
    mib: u64,
    /// Transfers per second
    #[arg(long, default_value = "200")]
    rate: String,
    /// Rate limit of the measured backup [default: that of the command]
    #[arg(long)]
    rate_limit: Option<String>,
    /// Compare the stores with the command as the way of the data, instead of all else
    #[arg(long)]
    compare: bool,
    /// Size of a value
    #[arg(long, default_value_t = 4_096, value_parser = clap::value_parser!(u64).range(32..))]
    value_size: u64,
    /// Stores of the source and of the restored cluster
    #[arg(long, default_value = "3,4", value_parser = parse_stores)]
    stores: [usize; 2],
    #[command(flatten)]
    common: CommonFlags,
}

fn parse_stores(value: &str) -> Result<[usize; 2]> {
    let counts = <[usize; 2]>::try_from(crate::parse_counts(value)?).ok();
    counts.filter(|counts| !counts.contains(&0)).context("expected two numbers of at least 1")
}

/// Runs all steps; false if the p99 has more than doubled.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    plan.common.run(root, "backup", |harness| {
        let location =
            harness.folder.join("backups").to_str().context("a path in UTF-8")?.to_owned();
        let check = BackupCheck { harness, plan, location };
        let mut source = check.start_cluster(plan.stores[0])?;
        check.load(&source)?;
        if plan.compare {
            return ways::compare(&check, source).map(|()| true);
        }
        let is_fast = check.measure(&source)?;
        check.back_up_with_kills(&mut source)?;
        let exported = check.export_checksums(&source)?;
        drop(source);
        let mut target = check.start_cluster(plan.stores[1])?;
        check.restore_with_kills(&mut target)?;
        ensure!(check.export_checksums(&target)? == exported, "the exports differ");
        println!("the exports are equal");
        check.sum_accounts(&target)?;
        Ok(is_fast)
    })
}

struct BackupCheck<'a> {
    harness: Harness<'a>,
    plan: &'a Plan,
    location: String,
}

impl BackupCheck<'_> {
    fn start_cluster(&self, stores: usize) -> Result<ProcessCluster> {
        let mut cluster = self.harness.cluster(stores.min(3), "")?;
        (3..stores).try_for_each(|index| cluster.start(Store(index)))?;
        Ok(cluster)
    }

    /// Writes the data, a tenth of it as raw keys. Those come first, because a raw write that times
    /// out in a write stall is not repeated.
    fn load(&self, cluster: &ProcessCluster) -> Result<()> {
        let began = Instant::now();
        let value_size = self.plan.value_size;
        let keys = self.plan.mib * 1024 * 1024 / value_size;
        for (workload, keys) in [("scan", keys / 10), ("snapshot-scan", keys - keys / 10)] {
            let flags = format!(
                "--timeout 120 --workload {workload} --keys {keys} --value-size {value_size} \
                 --scan-limit 1 --clients 1 --warmup 0 --seconds 1"
            );
            bench::run(cluster, &flags)?;
        }
        println!("loaded {} MiB in {:.0?}", self.plan.mib, began.elapsed());
        Ok(())
    }

    fn measure(&self, cluster: &ProcessCluster) -> Result<bool> {
        let mut create = vec!["backup", "create", &self.location];
        create.extend(self.plan.rate_limit.iter().flat_map(|limit| ["--rate-limit", limit]));
        let began = Instant::now();
        let during = self.with_transfers(cluster, || cluster.ctl(&create).map(drop))?;
        let took = began.elapsed();
        // Afterwards, when the compactions of the load have had more time, and for as long.
        let without = self.with_transfers(cluster, || {
            thread::sleep(took);
            Ok(())
        })?;
        println!("backup in {took:.0?}; p99 {without:.0} µs without it, {during:.0} µs during it");
        Ok(during <= 2.0 * without)
    }

    /// Runs `work` while clients transfer money, and returns their p99 in microseconds.
    fn with_transfers(
        &self,
        cluster: &ProcessCluster,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<f64> {
        // In a file, because nobody reads them during the work, and a pipe would fill up.
        let reports = self.harness.folder.join("transfers.jsonl");
        let mut bench = Process::spawn(
            Command::new(self.harness.binary)
                .args(["bench", "--json", "--workload", "bank", "--clients", "16"])
                .args(["--schedulers", &cluster.schedulers(), "--rate", &self.plan.rate])
                .args(["--accounts", &ACCOUNTS.to_string(), "--seconds", "86400"])
                .stdout(File::create(&reports)?),
        )?;
        wait_for("the first transfers", || Ok(fs::metadata(&reports)?.len() > 0))?;
        work()?;
        bench.send(Signal::INT);
        bench.wait()?;
        let reports = fs::read_to_string(&reports)?;
        let last: Value = serde_json::from_str(reports.lines().last().unwrap_or_default())?;
        ensure!(last["verification"]["mismatches"] == 0, "the transfers have failed: {last}");
        bench::number(&last, "p99_us")
    }

    fn back_up_with_kills(&self, cluster: &mut ProcessCluster) -> Result<()> {
        let folders = || Ok(fs::read_dir(&self.location)?.count());
        let create = ["backup", "create", &self.location, "--hold", "24h"];
        let killed = self.start_slowly(cluster, &create)?;
        wait_for("the first file", || folders().map(|count| count == 2))?;
        drop(killed);
        let [measured] = &self.backups(cluster)?[..] else { bail!("the killed backup is listed") };
        println!("a killed backup does not exist");
        self.sum_accounts(cluster)?;
        cluster.ctl(&["backup", "remove", &self.location, measured])?;

        let backup = self.start_slowly(cluster, &create)?;
        wait_for("the first file", || folders().map(|count| count == 2))?;
        self.outlive_kills(cluster, "source", backup)?;
        let increment = ["backup", "create", &self.location, "--incremental"];
        self.with_transfers(cluster, || cluster.ctl(&increment).map(drop))?;
        // The state that the exports are compared with.
        cluster.ctl(&increment)?;
        print!("{}", cluster.ctl(&["backup", "verify", &self.location])?);
        Ok(())
    }

    fn restore_with_kills(&self, cluster: &mut ProcessCluster) -> Result<()> {
        let unfinished = |cluster: &ProcessCluster| -> Result<Value> {
            let shown = cluster.ctl(&["cluster", "--json"])?;
            Ok(serde_json::from_str::<Value>(&shown)?["unfinished_restore"].take())
        };
        let restore = ["restore", &self.location];
        let killed = self.start_slowly(cluster, &restore)?;
        wait_for("a restored file", || Ok(unfinished(cluster)?["files_done"].as_u64() > Some(0)))?;
        drop(killed);
        ensure!(!unfinished(cluster)?.is_null(), "the killed restore is not shown");
        println!("a killed restore is unfinished");

        let restore = self.start_slowly(cluster, &restore)?;
        thread::sleep(Duration::from_secs(2));
        self.outlive_kills(cluster, "target", restore)?;
        ensure!(unfinished(cluster)?.is_null(), "the restore is still shown as unfinished");
        Ok(())
    }

    /// Starts a backup or a restore that takes long enough to be interrupted.
    fn start_slowly(&self, cluster: &ProcessCluster, arguments: &[&str]) -> Result<Process> {
        let limit = format!("{}KiB", self.plan.mib * 1024 / KILLED_SECONDS);
        Process::spawn(cluster.ctl_command(arguments).args(["--rate-limit", &limit]))
    }

    /// Kills and restarts a store and the scheduler, and waits for the success of `command`.
    fn outlive_kills(
        &self,
        cluster: &mut ProcessCluster,
        name: &str,
        mut command: Process,
    ) -> Result<()> {
        let began = Instant::now();
        cluster.kill(Store(0))?;
        thread::sleep(Duration::from_secs(1));
        cluster.start(Store(0))?;
        ensure!(command.is_running(), "the command has ended before the last kill");
        cluster.kill(Member(0))?;
        cluster.start(Member(0))?;
        ensure!(command.wait()?.success(), "the command has failed after the kills");
        println!("outlived a store and the scheduler of the {name}; {:.0?}", began.elapsed());
        Ok(())
    }

    /// Returns checksum and size of the exports of the transactional and of the raw keys.
    fn export_checksums(&self, cluster: &ProcessCluster) -> Result<Vec<String>> {
        let checksum = |kind| {
            let arguments = ["export", "-", "--format", "csv", "--hex", kind];
            let mut export = cluster.ctl_command(&arguments).stdout(Stdio::piped()).spawn()?;
            let rows = export.stdout.take().context("the output is piped")?;
            let summed = Command::new("cksum").stdin(rows).output()?;
            ensure!(export.wait()?.success() && summed.status.success(), "an export has failed");
            let checksum = String::from_utf8(summed.stdout)?;
            print!("checksum and size of the export with {kind}: {checksum}");
            Ok(checksum)
        };
        ["--txn", "--raw"].into_iter().map(checksum).collect()
    }

    /// Restores the accounts of every backup under another prefix, and checks their total.
    fn sum_accounts(&self, cluster: &ProcessCluster) -> Result<()> {
        for name in self.backups(cluster)? {
            let restore = ["restore", &self.location, &name, "--prefix", "b", "--to-prefix", &name];
            cluster.ctl(&restore)?;
            let prefix: String = name.bytes().map(|byte| format!("{byte:02x}")).collect();
            let scan = ["txn", "scan", "--hex", "--prefix", &prefix, "--limit", "100000"];
            let mut total = 0_u64;
            for line in cluster.ctl(&scan)?.lines() {
                let balance = line.split_once('\t').and_then(|(_, value)| value.get(..16));
                total =
                    total.wrapping_add(u64::from_str_radix(balance.context("no balance")?, 16)?);
            }
            ensure!(total == ACCOUNTS * BALANCE, "the accounts of {name} have {total} in total");
            println!("the accounts of {name} have their total");
        }
        Ok(())
    }

    /// Returns the names of the complete backups.
    fn backups(&self, cluster: &ProcessCluster) -> Result<Vec<String>> {
        let listed = cluster.ctl(&["backup", "list", &self.location, "--json"])?;
        let name = |backup: &Value| Ok(backup["name"].as_str().context("no name")?.to_owned());
        servers::objects(&listed)?.iter().map(name).collect()
    }
}

fn wait_for(event: &str, mut has_happened: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    while !has_happened()? {
        ensure!(began.elapsed() < WAIT_MAX, "waited in vain for {event}");
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
