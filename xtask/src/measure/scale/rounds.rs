//! Rounds of garbage collection and of a change feed over idle regions, on distant stores.

#![expect(clippy::disallowed_methods, reason = "real processes take real time")]

use std::io::{BufRead, Read, Write};
use std::net::TcpStream;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kiva_launcher::LaunchedNode::Member;
use kiva_launcher::{Process, ProcessCluster, ProxyLink};

use super::super::Harness;
use super::super::sample::median;
use super::super::table::Table;
use super::{cut, key};
use crate::servers;

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// Time in which all regions begin to hibernate.
const IDLE_TIME: Duration = Duration::from_secs(20);

/// Commits whose delay is measured, and the pause after each.
const COMMITS: usize = 21;
const PAUSE: Duration = Duration::from_millis(370);

pub(super) fn measure(harness: Harness<'_>, counts: &[usize]) -> Result<()> {
    println!("\nthree stores, each {ROUND_TRIP:?} from all others; one region is written\n");
    let table = Table::start(&["regions", "round of GC", "delay of the feed"]);
    for count in counts {
        let [round, delay] = row(harness, *count)?.map(|it| format!("{:.0} ms", it * 1e3));
        table.row(&[count.to_string(), round, delay]);
    }
    Ok(())
}

/// Returns the mean duration of a round and the median delay, in seconds.
fn row(harness: Harness<'_>, count: usize) -> Result<[f64; 2]> {
    let cluster = ProcessCluster::new_in(harness.binary, harness.folder)?;
    let cluster = servers::start_nodes(cluster, 3, |cluster, node| match node {
        Member(_) => cluster.start(node),
        _ => cluster.start_behind_proxy(node),
    })?;
    cut(&cluster, (1..count).map(key))?;
    let mut feed =
        Process::spawn(cluster.ctl_command(&["--json", "watch"]).stdout(Stdio::piped()))?;
    feed.stdout().lines().next().context("the feed has not started")??;
    cluster.ctl(&["config", "set", "gc-life-ms", "4000"])?;
    for proxy in cluster.proxies() {
        proxy.set_link(ProxyLink { round_trip: ROUND_TRIP, bits_per_second: None });
    }
    let mut commit = |value: usize| {
        let value = format!("value-{value}-");
        cluster.ctl(&["txn", "put", "written", &value])?;
        let committed = Instant::now();
        let mut lines = feed.stdout().lines().map_while(Result::ok);
        lines.find(|line| line.contains(&value)).context("the feed has ended")?;
        let delay = committed.elapsed().as_secs_f64();
        std::thread::sleep(PAUSE);
        anyhow::Ok(delay)
    };
    let began = Instant::now();
    while began.elapsed() < IDLE_TIME {
        commit(0)?;
    }
    let before = rounds(&cluster)?;
    let delays = (1..=COMMITS).map(commit).collect::<Result<Vec<_>>>()?;
    let after = rounds(&cluster)?;
    Ok([(after[0] - before[0]) / (after[1] - before[1]), median(&delays, |it| *it)])
}

/// Returns the seconds that the rounds have taken so far, and their number.
fn rounds(cluster: &ProcessCluster) -> Result<[f64; 2]> {
    let mut connection = TcpStream::connect(cluster.schedulers())?;
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n")?;
    let mut metrics = String::new();
    connection.read_to_string(&mut metrics)?;
    let value = |part| {
        let name = format!("kiva_gc_round_duration_seconds_{part} ");
        let value = metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        value.with_context(|| format!("the scheduler has no {name}"))
    };
    Ok([value("sum")?, value("count")?])
}
