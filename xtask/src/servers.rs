//! Servers that are measured, each a process of its own.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result, bail};
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::{LaunchedNode, Process, ProcessCluster, free_address};
use serde_json::Value;

/// Attempts to find something that was started, with [`PAUSE`] in between.
const ATTEMPTS: usize = 100;
const PAUSE: Duration = Duration::from_millis(100);

/// Added duration of a sync in microseconds, where sharing of syncs is measured: the result then
/// does not depend on the disk of the machine.
pub(crate) const SYNC_US: u64 = 2_000;

/// Returns the configuration that adds [`SYNC_US`] to each sync, if `is_slow`.
pub(crate) fn sync_config(is_slow: bool) -> String {
    format!("[store]\nsync-delay-us = {}", if is_slow { SYNC_US } else { 0 })
}

/// Starts a scheduler and stores with this configuration file, and waits until every region has a
/// replica on each store.
pub(crate) fn cluster(
    binary: &Path,
    stores: usize,
    data_dir: &Path,
    config: &str,
) -> Result<ProcessCluster> {
    let mut cluster = ProcessCluster::new_in(binary, data_dir)?;
    cluster.shows_warnings = true;
    // Restarts with much data are measured, not limited.
    cluster.start_timeout = Duration::MAX;
    cluster.configure("scheduler", config)?;
    cluster.configure("store", config)?;
    start_nodes(cluster, stores, ProcessCluster::start)
}

/// Starts a scheduler and stores, and waits until every region has a replica on each store.
pub(crate) fn start_nodes(
    mut cluster: ProcessCluster,
    stores: usize,
    start: fn(&mut ProcessCluster, LaunchedNode) -> Result<()>,
) -> Result<ProcessCluster> {
    start(&mut cluster, Member(0))?;
    for index in 0..stores {
        start(&mut cluster, Store(index))?;
    }
    for _ in attempts() {
        if is_replicated(&cluster)? {
            return Ok(cluster);
        }
    }
    bail!("the regions do not get {stores} replicas")
}

/// Returns true if every region has a voter on each store.
pub(crate) fn is_replicated(cluster: &ProcessCluster) -> Result<bool> {
    let is_whole = |region: &Value| {
        let peers = region["peers"].as_array().map(Vec::as_slice).unwrap_or_default();
        peers.iter().filter(|peer| peer["is_learner"] == false).count() == cluster.store_count()
    };
    let regions = objects(&cluster.ctl(&["--json", "region", "list"])?)?;
    Ok(!regions.is_empty() && regions.iter().all(is_whole))
}

/// Starts an etcd cluster on free ports, and waits until its members listen. Returns them, and
/// their addresses separated by commas. `arguments` precede a member's flags.
pub(crate) fn etcd(
    binary: &Path,
    arguments: &[&str],
    members: usize,
    data_dir: &Path,
) -> Result<(Vec<Process>, String)> {
    let [clients, peers] = [(); 2].map(|()| Vec::from_iter((0..members).map(|_| free_address())));
    let cluster = Vec::from_iter((0..members).map(|at| format!("m{at}=http://{}", peers[at])));
    let log = |at| data_dir.join(format!("etcd-{at}.log"));
    let mut servers = Vec::new();
    fs::create_dir_all(data_dir)?;
    for (at, (client, peer)) in clients.iter().zip(&peers).enumerate() {
        let flags = format!(
            "--log-level error --name m{at} --listen-client-urls http://{client} \
             --advertise-client-urls http://{client} --listen-peer-urls http://{peer} \
             --initial-advertise-peer-urls http://{peer} --initial-cluster {} --data-dir",
            cluster.join(",")
        );
        let mut command = Command::new(binary);
        command.args(arguments).args(flags.split(' ')).arg(data_dir.join(format!("etcd-{at}")));
        command.stdout(Stdio::null()).stderr(fs::File::create(log(at))?);
        servers.push(Process::spawn(&mut command)?);
    }
    if attempts().any(|_| clients.iter().all(|client| TcpStream::connect(client).is_ok())) {
        return Ok((servers, clients.join(",")));
    }
    let logs: String = (0..members).filter_map(|at| fs::read_to_string(log(at)).ok()).collect();
    bail!("{} does not listen:\n{logs}", binary.display())
}

/// Yields after each pause, until it is time to give up.
#[expect(clippy::disallowed_methods, reason = "polls real processes")]
pub(crate) fn attempts() -> impl Iterator<Item = usize> {
    (0..ATTEMPTS).inspect(|_| thread::sleep(PAUSE))
}

/// Parses JSON lines.
pub(crate) fn objects(lines: &str) -> Result<Vec<Value>> {
    Ok(lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

/// Runs `work` with a new folder in `parent`, and removes the folder in every case.
pub(crate) fn in_folder<T>(
    parent: &Path,
    name: &str,
    work: impl FnOnce(&Path) -> Result<T>,
) -> Result<T> {
    let folder = parent.join(format!("kiva-{name}-{}", std::process::id()));
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    let outcome = work(&folder);
    let _ = fs::remove_dir_all(&folder);
    outcome
}

/// Returns the body of the response to a `GET`.
pub(crate) fn http_get(address: &str, path: &str) -> Result<String> {
    let (mut socket, mut response) = (TcpStream::connect(address)?, String::new());
    write!(socket, "GET {path} HTTP/1.0\r\n\r\n")?;
    socket.read_to_string(&mut response)?;
    Ok(response.split_once("\r\n\r\n").context("no HTTP response")?.1.to_owned())
}

/// Returns the sum of the samples that begin with `name`; `None` if there is none.
pub(crate) fn metric_sum(metrics: &str, name: &str) -> Option<f64> {
    let samples = metrics.lines().filter(|line| line.starts_with(name));
    let values = samples.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.reduce(|sum, value| sum + value)
}

/// Returns the output of compactions, garbage collection included.
pub(crate) fn compacted_bytes(metrics: &str) -> Option<f64> {
    let name = |job| format!("kiva_engine_written_bytes_total{{type=\"{job}\"}} ");
    ["compaction", "gc"].into_iter().map(|job| metric_sum(metrics, &name(job))).sum()
}
