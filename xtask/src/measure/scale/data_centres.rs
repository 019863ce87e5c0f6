//! Loss of the data centre that has all leaders, under transactions.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use kiva_launcher::LaunchedNode::{Member, Store};
use kiva_launcher::{ProcessCluster, Signal};

use super::super::Harness;
use super::super::sample::runtime::beside_workers;
use super::super::table::Table;
use super::{cut, key, seconds};
use crate::servers;

const ZONES: [&str; 3] = ["a", "b", "c"];
const REGIONS: usize = 24;
const WRITERS: usize = 4;

/// Time for the leaders to reach their zone, and for the writes before and after its loss.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const BEFORE: Duration = Duration::from_secs(5);
const AFTER: Duration = Duration::from_secs(20);

pub(super) fn measure(harness: Harness<'_>, latencies_ms: &[usize]) -> Result<()> {
    println!("\nthree zones with a member and a store each; the one with all leaders is lost\n");
    let table = Table::start(&["round trip", "processes", "longest pause", "commits", "lost"]);
    for latency_ms in latencies_ms {
        // A stopped process closes no connection, like a machine without power.
        for (signal, name) in [(Signal::KILL, "killed"), (Signal::STOP, "silent")] {
            let [pause, commits, lost] = lose_zone(&start(harness, *latency_ms)?, signal)?;
            table.row(&[format!("{latency_ms} ms"), name.to_owned(), pause, commits, lost]);
        }
    }
    Ok(())
}

fn start(harness: Harness<'_>, latency_ms: usize) -> Result<ProcessCluster> {
    let mut cluster = ProcessCluster::new_in(harness.binary, harness.folder)?;
    let latency = format!("zone-latency-ms = {latency_ms}");
    for (index, zone) in ZONES.iter().enumerate() {
        let member = format!("[scheduler]\nzone = '{zone}'\nlocation-labels = ['zone']\n{latency}");
        cluster.configure("scheduler", &member)?;
        cluster.start(Member(index))?;
    }
    for (index, zone) in ZONES.iter().enumerate() {
        cluster
            .configure("store", &format!("[store]\nlabels = {{ zone = '{zone}' }}\n{latency}"))?;
        cluster.start(Store(index))?;
    }
    cluster.ctl(&["config", "set", "leader-zones", &ZONES.join(",")])?;
    thread::sleep(SETTLE_TIME);
    ensure!(servers::is_replicated(&cluster)?, "the region has not reached all zones");
    cut(&cluster, (1..REGIONS).map(key))?;
    thread::sleep(BEFORE);
    Ok(cluster)
}

/// Returns the longest time between two commits of a writer, the commits, and those that are lost.
fn lose_zone(cluster: &ProcessCluster, signal: Signal) -> Result<[String; 3]> {
    let began = Instant::now();
    let write = |writer: usize| {
        let mut committed = Vec::new();
        let mut last = began;
        let mut pause = Duration::ZERO;
        for number in (0..).take_while(|_| began.elapsed() < BEFORE + AFTER) {
            let key = format!("{}/{writer}/{number}", key((number * WRITERS + writer) % REGIONS));
            if cluster.ctl(&["txn", "put", &key, "value"]).is_ok() {
                pause = pause.max(last.elapsed());
                last = Instant::now();
                committed.push(key);
            }
        }
        (committed, pause.max(last.elapsed()))
    };
    let written = beside_workers(WRITERS, write, || {
        thread::sleep(BEFORE);
        for node in [Member(0), Store(0)] {
            cluster.process(node).send(signal);
        }
    });
    let found = cluster.ctl(&["txn", "scan", "--limit", "1000000"])?;
    let keys = written.iter().flat_map(|(keys, _)| keys);
    let lost = keys.clone().filter(|key| !found.contains(&format!("{key}\t"))).count();
    let pause = written.iter().map(|(_, pause)| *pause).max().unwrap_or_default();
    Ok([seconds(pause), keys.count().to_string(), lost.to_string()])
}
