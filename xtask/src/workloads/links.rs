//! Kiva's own programs on distant and slow links.
//!
//! Each store and the scheduler has a proxy before its address, which delays clients and stores
//! alike.
#![expect(clippy::disallowed_methods, reason = "real transfers are timed")]

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use kiva_launcher::{Process, ProcessCluster, Proxy, ProxyLink};
use serde_json::{Value, json};

use super::table::WorkloadTable;
use super::{NODES, Setup};
use crate::servers;

const MIB: u64 = 1 << 20;

/// Link between continents.
const DISTANT_LINK: ProxyLink =
    ProxyLink { round_trip: Duration::from_millis(80), bits_per_second: None };
/// Link between cities.
const REGIONAL_LINK: ProxyLink =
    ProxyLink { round_trip: Duration::from_millis(30), bits_per_second: None };
/// Link of a distant office.
pub(super) const SLOW_LINK: ProxyLink =
    ProxyLink { bits_per_second: Some(10_000_000), ..DISTANT_LINK };

/// Time after which a command or a transfer counts as endless, and the interval of polls.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

const IMPORT_ROWS: usize = 50;
const IMPORT_VALUE_SIZE: usize = 200_000;

/// Size of a region after a split.
const SNAPSHOT_MIB: u64 = 256;
const SNAPSHOT_ROUNDS: usize = 3;
/// Least rate of a snapshot on the distant link, in times that without a delay.
const SNAPSHOT_TARGET: f64 = 0.8;

const BACKUP_REGIONS: usize = 300;
const BACKUP_ROWS: usize = 3_000;

/// Imports large values through a slow link to their leader, and exports them again.
pub(super) fn import(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let cluster = cluster_behind_proxies(setup)?;
    cluster.ctl(&["scheduler", "pause", "leaders"])?;
    let (path, rows) = write_rows(setup, IMPORT_ROWS, IMPORT_VALUE_SIZE)?;

    // The other stores stay close, so that replication has a fast link.
    let proxy = leader_proxy(&cluster)?;
    proxy.set_link(SLOW_LINK);
    let outcome = timed(setup, ctl(&cluster).arg("import").arg(&path)).and_then(|figure| {
        let size = (IMPORT_ROWS * IMPORT_VALUE_SIZE) as u64;
        ensure!(proxy.bytes_to_target() >= size, "the rows have taken another link");
        proxy.set_link(ProxyLink::default());
        ensure!(export(&cluster)? == rows, "the stored rows differ from the file");
        Ok(figure)
    });
    table.add(&format!("kiva ctl import of {IMPORT_ROWS} values of 200 kB"), outcome);
    Ok(())
}

/// Offers much more than the link takes. The writers must wait, and the leaders must stay.
pub(super) fn writers(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    const VALUE_SIZE: u64 = 128 << 10;
    let cluster = cluster_behind_proxies(setup)?;
    set_links(&cluster, DISTANT_LINK);
    let before = election_timeouts(&cluster)?;
    let flags = format!("--clients 256 --keys 2048 --value-size {VALUE_SIZE} --seconds 10");
    let report = bench(&cluster, &flags)?;
    let elections = election_timeouts(&cluster)? - before;
    let errors = report["errors"].as_u64().context("no count of errors")?;
    let rate = report["per_second"].as_f64().context("no rate")? * VALUE_SIZE as f64 / MIB as f64;

    let figure = format!("{elections} elections, {errors} errors, {rate:.0} MiB/s");
    let outcome = match report["summary"]["first_error"].as_str() {
        None if elections == 0 && errors == 0 => Ok(figure),
        None => Err(anyhow!("{figure}")),
        Some(error) => Err(anyhow!("{figure}: {error}")),
    };
    table.add("256 writers of 128 KiB at 80 ms", outcome);
    Ok(())
}

/// Sends a region to its third store again and again, with and without a delay in turn.
pub(super) fn raft_snapshot(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let cluster = cluster_behind_proxies(setup)?;
    cluster.ctl(&["scheduler", "pause", "data"])?;
    // This workload first writes the keys that it reads.
    let size = format!("--keys {} --value-size {}", 16 * SNAPSHOT_MIB, MIB / 16);
    bench(&cluster, &format!("--workload raw-get --seconds 1 --timeout 120 {size}"))?;
    let mut rounds = Vec::new();
    for _ in 0..SNAPSHOT_ROUNDS {
        let near = snapshot_rate(&cluster, ProxyLink::default())?;
        let distant = snapshot_rate(&cluster, DISTANT_LINK)?;
        rounds.push((distant / near, distant, near));
    }
    cluster.ctl(&["region", "check"])?;

    rounds.sort_by(|one, other| one.0.total_cmp(&other.0));
    let (ratio, distant, near) = rounds[rounds.len() / 2];
    let case = format!("{SNAPSHOT_MIB} MiB at 80 ms, against none");
    let figure = format!("{distant:.0} MiB/s : {near:.0} MiB/s = {ratio:.2}");
    table.add_ratio(&case, &figure, ratio, SNAPSHOT_TARGET);
    Ok(())
}

/// Removes a replica and adds it again. Returns the MiB per second of its snapshot.
fn snapshot_rate(cluster: &ProcessCluster, link: ProxyLink) -> Result<f64> {
    cluster.ctl(&["config", "set", "replicas", &(NODES - 1).to_string()])?;
    wait_until("a replica is removed", || {
        let regions = list(cluster, "region")?;
        Ok(regions.iter().all(|region| region["peers"][NODES - 1].is_null()))
    })?;
    set_links(cluster, link);
    let carried = || cluster.proxies().map(Proxy::bytes_to_target).sum::<u64>();
    let before = carried();
    cluster.ctl(&["config", "set", "replicas", &NODES.to_string()])?;

    // The scheduler's delays before and after the transfer would hide a slow one.
    wait_until("the snapshot begins", || Ok(carried() - before >= MIB))?;
    let start = Instant::now();
    wait_until("the snapshot is sent", || Ok(carried() - before >= SNAPSHOT_MIB * MIB))?;
    let rate = (SNAPSHOT_MIB - 1) as f64 / start.elapsed().as_secs_f64();
    wait_until("the replica votes", || servers::is_replicated(cluster))?;
    set_links(cluster, ProxyLink::default());
    Ok(rate)
}

/// Backs up many small regions, and restores them into another cluster.
pub(super) fn backup(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    let cluster = cluster_behind_proxies(setup)?;
    let (path, rows) = write_rows(setup, BACKUP_ROWS, 100)?;
    timed(setup, ctl(&cluster).arg("import").arg(path))?;
    let bounds = (0..BACKUP_ROWS).step_by(BACKUP_ROWS / BACKUP_REGIONS).map(key);
    kiva_launcher::output(cluster.ctl_command(&["region", "split"]).args(bounds))?;

    set_links(&cluster, REGIONAL_LINK);
    let folder = setup.data_dir.join("backup");
    let created = timed(setup, ctl(&cluster).args(["backup", "create"]).arg(&folder));
    let outcome = created.and_then(|figure| {
        let copy = setup.stores("")?;
        timed(setup, ctl(&copy).arg("restore").arg(&folder))?;
        ensure!(export(&copy)? == rows, "the restored rows differ");
        Ok(figure)
    });
    table.add(&format!("{BACKUP_REGIONS} regions at 30 ms"), outcome);
    Ok(())
}

fn cluster_behind_proxies(setup: &Setup<'_>) -> Result<ProcessCluster> {
    servers::start_nodes(setup.empty_cluster()?, NODES, ProcessCluster::start_behind_proxy)
}

fn set_links(cluster: &ProcessCluster, link: ProxyLink) {
    for proxy in cluster.proxies() {
        proxy.set_link(link);
    }
}

/// Returns the proxy of the store that leads the first region.
fn leader_proxy(cluster: &ProcessCluster) -> Result<&Proxy> {
    let regions = list(cluster, "region")?;
    let leader = &regions.first().context("no region")?["leader"]["store"];
    let stores = list(cluster, "store")?;
    let store = stores.iter().find(|store| store["id"] == *leader).context("no leader")?;
    cluster.proxies().find(|proxy| store["address"] == proxy.address()).context("no proxy")
}

fn election_timeouts(cluster: &ProcessCluster) -> Result<u64> {
    let mut total = 0.0;
    for store in list(cluster, "store")? {
        let address = store["status_address"].as_str().context("no status address")?;
        let metrics = servers::http_get(address, "/metrics")?;
        total += servers::metric_sum(&metrics, "kiva_raft_election_timeouts_total")
            .context("no count of elections")?;
    }
    Ok(total as u64)
}

/// Returns all regions or stores.
fn list(cluster: &ProcessCluster, what: &str) -> Result<Vec<Value>> {
    servers::objects(&cluster.ctl(&["--json", what, "list"])?)
}

/// Returns all raw pairs.
fn export(cluster: &ProcessCluster) -> Result<Vec<Value>> {
    servers::objects(&cluster.ctl(&["export", "-", "--format", "jsonl"])?)
}

/// Runs `kiva bench`, which verifies the data, and returns its report.
fn bench(cluster: &ProcessCluster, flags: &str) -> Result<Value> {
    crate::measure::bench::run(cluster, &format!("--warmup 0 {flags}"))
}

/// Returns a key that differs from the others in its first eight bytes. Otherwise the regions
/// between them could hold no transactional key, and a backup would not look for one.
fn key(row: usize) -> String {
    format!("{row:06}")
}

/// Writes a file for `kiva ctl import`, and returns its path and its rows.
fn write_rows(setup: &Setup<'_>, count: usize, value_size: usize) -> Result<(PathBuf, Vec<Value>)> {
    let path = setup.data_dir.join("rows.jsonl");
    let mut file = File::create(&path)?;
    let mut rows = Vec::new();
    for key in (0..count).map(key) {
        let value = String::from_iter(key.chars().cycle().take(value_size));
        let row = json!({"key": key, "value": value});
        writeln!(file, "{row}")?;
        rows.push(row);
    }
    Ok((path, rows))
}

/// Returns `kiva ctl` with its default timeout, which the launcher's command would lengthen.
fn ctl(cluster: &ProcessCluster) -> Command {
    let mut command = Command::new(&cluster.binary);
    command.args(["ctl", "--schedulers", &cluster.schedulers()]);
    command
}

/// Runs a command that has to end, and returns its duration as a figure.
fn timed(setup: &Setup<'_>, command: &mut Command) -> Result<String> {
    let log = setup.data_dir.join("command.log");
    let start = Instant::now();
    let mut process = Process::spawn(command.stdout(Stdio::null()).stderr(File::create(&log)?))?;
    wait_until("the command ends", || Ok(!process.is_running()))?;
    ensure!(process.wait()?.success(), "{}", fs::read_to_string(log)?);
    Ok(format!("{:.1} s", start.elapsed().as_secs_f64()))
}

fn wait_until(event: &str, mut has_happened: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !has_happened()? {
        ensure!(start.elapsed() < PATIENCE, "waited {PATIENCE:?} in vain until {event}");
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
