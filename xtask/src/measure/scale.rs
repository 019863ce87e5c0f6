//! Cost of idle regions, as tables.
//!
//! For each number of regions one store is started, split into that many, and left alone until it
//! hibernates; then memory and processor are read from `/proc`, and the store is started again. A
//! second table is about three stores, of which one is killed: the time until all regions that it
//! led have other leaders. A third is about throughput: the same clients write to the same keys,
//! which belong to few regions or to many. It is made twice: with a disk that takes two
//! milliseconds longer for a sync, which all regions have to share, and with that of this machine.
//! Where that is fast, the regions share the processor, and clients take a part of it.
//! A fourth has a real scheduler with [simulated stores](scheduler), and a fifth the
//! [rounds] of garbage collection and feeds over a slow link. The last one is the
//! loss of a [data centre](data_centres).

mod data_centres;
mod rounds;
mod scheduler;

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::ProcessCluster;
use serde_json::Value;

use super::sample::{cpu_percent, median};
use super::table::{self, Table};
use super::{CommonFlags, Harness, bench};
use crate::servers::{self, SYNC_US};

/// Keys that one command cuts at.
const CUTS_AT_ONCE: usize = 1_000;

/// Writes under way at a time, the keys they go to, and how often each cluster has its turn.
const CLIENTS: usize = 64;
const KEYS: usize = 100_000;
const TURNS: usize = 5;

/// Duration over which processor use is measured, in seconds.
const WATCHED: u32 = 20;

/// Looks at a store that is to come to rest, each five seconds.
const LOOKS_MAX: usize = 24;

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Counts of idle regions on one store, separated by commas
    #[arg(long, default_value = "1000,10000,100000", value_parser = crate::parse_counts)]
    regions: crate::Counts,
    /// Regions on three stores, one of which dies; 0 skips this
    #[arg(long, default_value_t = 10_000)]
    replicated: usize,
    /// Counts of written regions on one store, separated by commas
    #[arg(long, default_value = "1,16,256,4096", value_parser = crate::parse_counts)]
    busy: crate::Counts,
    /// Counts of simulated stores in three zones, separated by commas
    #[arg(long, default_value = "9,99,999", value_parser = crate::parse_counts)]
    stores: crate::Counts,
    /// Counts of idle regions on stores that are 30 ms away, separated by commas
    #[arg(long, default_value = "30,600", value_parser = crate::parse_counts)]
    distant: crate::Counts,
    /// Round-trip times in milliseconds between three data centres, one of which is lost
    #[arg(long, default_value = "80", value_parser = crate::parse_counts)]
    zone_latency: crate::Counts,
    #[command(flatten)]
    common: CommonFlags,
}

/// Builds the binary, measures and prints the tables.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    ensure!(Path::new("/proc/self/stat").exists(), "memory and processor are read from /proc");
    plan.common.run(root, "scale", |harness| measure(harness, plan))?;
    Ok(true)
}

fn measure(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    if !plan.regions.is_empty() {
        println!("one store, at rest; the processor over {WATCHED} s; started again\n");
        let table = Table::start(&[
            "regions",
            "memory",
            "per region",
            "processor",
            "ready after",
            "first write after",
        ]);
        for count in &plan.regions {
            table.row(&alone(harness, *count)?);
        }
    }
    if plan.replicated > 0 {
        println!("\nthree stores, one killed\n");
        let table =
            Table::start(&["regions", "led by it", "half of them led again after", "all after"]);
        table.row(&bereaved(harness, plan.replicated)?);
    }
    if !plan.busy.is_empty() {
        for is_slow in [true, false] {
            busy(harness, &plan.busy, is_slow)?;
        }
    }
    if !plan.stores.is_empty() {
        scheduler::measure(harness, &plan.stores)?;
    }
    if !plan.distant.is_empty() {
        rounds::measure(harness, &plan.distant)?;
    }
    if !plan.zone_latency.is_empty() {
        data_centres::measure(harness, &plan.zone_latency)?;
    }
    Ok(())
}

/// A row for each number of regions: clusters of one store take turns.
fn busy(harness: Harness<'_>, counts: &[usize], is_slow: bool) -> Result<()> {
    let disk = if is_slow {
        format!("a disk that takes {} ms longer for a sync", SYNC_US / 1_000)
    } else {
        "the disk of this machine".to_owned()
    };
    println!("\none store, {CLIENTS} writes of 256 bytes at a time, medians of {TURNS} turns,");
    println!("{disk}\n");
    let table = Table::start(&["regions", "writes per second", "of that with the first"]);
    let mut clusters = Vec::new();
    for count in counts {
        let cluster = harness.cluster(1, &servers::sync_config(is_slow))?;
        write(&cluster)?;
        let first = cluster.ctl(&["--json", "raw", "scan", "--limit", "1"])?;
        let first: Value = serde_json::from_str(first.lines().next().context("no key")?)?;
        // A prefix and nine digits.
        let first = first["key"].as_str().context("a key is text")?;
        let prefix = &first[..first.len() - 9];
        let keys = (1..*count).map(|cut| format!("{prefix}{:09}", cut * KEYS / count));
        cut(&cluster, keys)?;
        clusters.push((cluster, Vec::new()));
    }
    for _ in 0..TURNS {
        for (cluster, rates) in &mut clusters {
            rates.push(write(cluster)?);
        }
    }
    let medians = Vec::from_iter(clusters.iter().map(|(_, rates)| median(rates, |rate| *rate)));
    for (count, rate) in counts.iter().zip(&medians) {
        table.row(&[count.to_string(), format!("{rate:.0}"), format!("{:.2}", rate / medians[0])]);
    }
    Ok(())
}

/// Writes for some seconds. How many writes were answered in one.
fn write(cluster: &ProcessCluster) -> Result<f64> {
    let flags = format!("--wire batch --clients {CLIENTS} --keys {KEYS} --warmup 1 --seconds 4");
    bench::number(&bench::run(cluster, &flags)?, "per_second")
}

/// A row for one store with so many regions.
#[expect(clippy::disallowed_methods, reason = "it is timed")]
fn alone(harness: Harness<'_>, count: usize) -> Result<[String; 6]> {
    let mut cluster = harness.cluster(1, "")?;
    let before = cluster.process(Store(0)).memory("VmRSS")?;
    cut(&cluster, (1..count).map(key))?;
    come_to_rest(&cluster)?;
    let after = cluster.process(Store(0)).memory("VmRSS")?;
    let processor = cpu_percent(cluster.process(Store(0)), WATCHED)?;
    cluster.kill(Store(0))?;
    let started = Instant::now();
    cluster.start(Store(0))?;
    let ready = started.elapsed();
    cluster.ctl(&["raw", "put", &key(count / 2), "value"])?;
    let written = started.elapsed();
    let per_region = (after - before) * 1024.0 / count as f64;
    Ok([
        table::count(count as f64),
        format!("{after:.0} MiB"),
        format!("{per_region:.1} KiB"),
        format!("{processor:.1} %"),
        seconds(ready),
        seconds(written),
    ])
}

/// A row for three stores of which one goes.
#[expect(clippy::disallowed_methods, reason = "leaders come when they are elected")]
fn bereaved(harness: Harness<'_>, count: usize) -> Result<[String; 4]> {
    let mut cluster = harness.cluster(3, "")?;
    cut(&cluster, (1..count).map(key))?;
    come_to_rest(&cluster)?;
    let stores = servers::objects(&cluster.ctl(&["--json", "store", "list"])?)?;
    let victim = stores.iter().find(|store| store["address"].as_str() == cluster.address(Store(0)));
    let victim = victim.context("the first store is not listed")?["id"].as_u64();
    let led = |cluster: &ProcessCluster| -> Result<usize> {
        let all = ["--json", "region", "list", "--limit", "1000000"];
        let regions = servers::objects(&cluster.ctl(&all)?)?;
        let leaders = regions.iter().map(|region| region["leader"]["store"].as_u64());
        Ok(leaders.filter(|store| store.is_none() || *store == victim).count())
    };
    let all = led(&cluster)?;
    cluster.kill(Store(0))?;
    let died = Instant::now();
    let mut half = None;
    loop {
        let left = led(&cluster)?;
        if left * 2 <= all {
            half.get_or_insert(died.elapsed());
        }
        if left == 0 {
            break;
        }
        ensure!(died.elapsed() < Duration::from_secs(120), "{left} regions have no leader");
        thread::sleep(Duration::from_millis(20));
    }
    Ok([
        table::count(count as f64),
        table::count(all as f64),
        seconds(half.unwrap_or_default()),
        seconds(died.elapsed()),
    ])
}

fn seconds(time: Duration) -> String {
    format!("{:.1} s", time.as_secs_f64())
}

fn key(number: usize) -> String {
    format!("k{number:07}")
}

fn cut(cluster: &ProcessCluster, keys: impl Iterator<Item = String>) -> Result<()> {
    for keys in keys.collect::<Vec<_>>().chunks(CUTS_AT_ONCE) {
        let keys = keys.iter().map(String::as_str);
        cluster.ctl(&["region", "split"].into_iter().chain(keys).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Returns when no store does much any more.
fn come_to_rest(cluster: &ProcessCluster) -> Result<()> {
    for _ in 0..LOOKS_MAX {
        let stores = (0..cluster.store_count()).map(|index| cluster.process(Store(index)));
        let busy = stores.map(|store| cpu_percent(store, 5)).collect::<Result<Vec<_>>>()?;
        if busy.iter().all(|percent| *percent < 10.0) {
            return Ok(());
        }
    }
    bail!("the stores do not come to rest")
}
