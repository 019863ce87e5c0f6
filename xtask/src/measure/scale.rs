//! Cost of idle regions, as tables.
//!
//! For each number of regions one store is started, split into that many, and left alone until it
//! hibernates; then memory and processor are read from `/proc`, and the store is started again. A
//! second table is about three stores, of which one is killed: the time until all regions that it
//! led have other leaders. A third is about throughput: the same clients write to the same keys,
//! which belong to few regions or to many. It is made twice: with a disk that takes two
//! milliseconds longer for a sync, which all regions have to share, and with that of this machine.
//! Where that is fast, the regions share the processor, and clients take a part of it.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::{Process, ProcessCluster};
use serde_json::Value;

use crate::dist;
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
    #[command(flatten)]
    data: servers::DataDirArg,
}

/// Builds the binary, measures and prints the tables.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    ensure!(Path::new("/proc/self/stat").exists(), "memory and processor are read from /proc");
    let binary = dist::build(root)?;
    let measured = |folder: &Path| measure(&binary, plan, folder);
    servers::in_folder(&plan.data.data_dir, "scale", measured).map(|()| true)
}

fn measure(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    if !plan.regions.is_empty() {
        println!("one store, at rest; the processor over {WATCHED} s; started again\n");
        println!("| regions | memory | per region | processor | ready after | first write after |");
        println!("|---:|---:|---:|---:|---:|---:|");
    }
    for count in &plan.regions {
        alone(binary, *count, &data_dir.join(count.to_string()))?;
    }
    if plan.replicated > 0 {
        println!("\nthree stores, one killed\n");
        println!("| regions | led by it | half of them led again after | all after |");
        println!("|---:|---:|---:|---:|");
        bereaved(binary, plan.replicated, data_dir)?;
    }
    if !plan.busy.is_empty() {
        for is_slow in [true, false] {
            busy(binary, &plan.busy, is_slow, data_dir)?;
        }
    }
    Ok(())
}

/// A row for each number of regions: clusters of one store take turns.
fn busy(binary: &Path, counts: &[usize], is_slow: bool, data_dir: &Path) -> Result<()> {
    let disk = if is_slow {
        format!("a disk that takes {} ms longer for a sync", SYNC_US / 1_000)
    } else {
        "the disk of this machine".to_owned()
    };
    println!("\none store, {CLIENTS} writes of 256 bytes at a time, medians of {TURNS} turns,");
    println!("{disk}\n");
    println!("| regions | writes per second | of that with the first |");
    println!("|---:|---:|---:|");
    let mut clusters = Vec::new();
    for count in counts {
        let cluster = servers::cluster(binary, 1, data_dir, &servers::sync_config(is_slow))?;
        write(&cluster, binary)?;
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
            rates.push(write(cluster, binary)?);
        }
    }
    let medians = clusters.into_iter().map(|(_, mut rates)| {
        rates.sort_by(f64::total_cmp);
        rates[rates.len() / 2]
    });
    let medians: Vec<_> = medians.collect();
    for (count, rate) in counts.iter().zip(&medians) {
        println!("| {count} | {rate:.0} | {:.2} |", rate / medians[0]);
    }
    Ok(())
}

/// Writes for some seconds. How many writes were answered in one.
fn write(cluster: &ProcessCluster, binary: &Path) -> Result<f64> {
    let (clients, keys) = (CLIENTS.to_string(), KEYS.to_string());
    let load = ["--clients", &clients, "--keys", &keys, "--warmup", "1", "--seconds", "4"];
    let wire = ["--schedulers", &cluster.schedulers(), "--wire", "batch"];
    let last = servers::bench(binary, &[&wire[..], &load].concat())?;
    last["per_second"].as_f64().context("no rate")
}

/// A row for one store with so many regions.
#[expect(clippy::disallowed_methods, reason = "it is timed")]
fn alone(binary: &Path, count: usize, data_dir: &Path) -> Result<()> {
    let mut cluster = servers::cluster(binary, 1, data_dir, "")?;
    let before = cluster.process(Store(0)).memory("VmRSS")?;
    cut(&cluster, (1..count).map(key))?;
    come_to_rest(&cluster)?;
    let after = cluster.process(Store(0)).memory("VmRSS")?;
    let processor = processor(cluster.process(Store(0)), WATCHED)?;
    cluster.kill(Store(0))?;
    let started = Instant::now();
    cluster.start(Store(0))?;
    let ready = started.elapsed();
    cluster.ctl(&["raw", "put", &key(count / 2), "value"])?;
    let written = started.elapsed();
    let per_region = (after - before) * 1024.0 / count as f64;
    println!(
        "| {count} | {after:.0} MiB | {per_region:.1} KiB | {processor:.1} % | {:.1} s | {:.1} s |",
        ready.as_secs_f64(),
        written.as_secs_f64(),
    );
    Ok(())
}

/// A row for three stores of which one goes.
#[expect(clippy::disallowed_methods, reason = "leaders come when they are elected")]
fn bereaved(binary: &Path, count: usize, data_dir: &Path) -> Result<()> {
    let mut cluster = servers::cluster(binary, 3, data_dir, "")?;
    cut(&cluster, (1..count).map(key))?;
    come_to_rest(&cluster)?;
    // Ids are given out as stores join, and the first one leads all.
    let stores = cluster.ctl(&["--json", "store", "list"])?;
    let first = servers::objects(&stores)?.iter().filter_map(|store| store["id"].as_u64()).min();
    let led = |cluster: &ProcessCluster| -> Result<usize> {
        let all = ["--json", "region", "list", "--limit", "1000000"];
        let regions = servers::objects(&cluster.ctl(&all)?)?;
        let leaders = regions.iter().map(|region| region["leader"]["store"].as_u64());
        Ok(leaders.filter(|store| store.is_none() || *store == first).count())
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
    let (half, whole) = (half.unwrap_or_default().as_secs_f64(), died.elapsed().as_secs_f64());
    println!("| {count} | {all} | {half:.1} s | {whole:.1} s |");
    Ok(())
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
        let busy = stores.map(|store| processor(store, 5)).collect::<Result<Vec<_>>>()?;
        if busy.iter().all(|percent| *percent < 10.0) {
            return Ok(());
        }
    }
    bail!("the stores do not come to rest")
}

/// Measures the use of one processor by a process over so many seconds, in percent.
#[expect(clippy::disallowed_methods, reason = "what is measured takes that long")]
fn processor(server: &Process, seconds: u32) -> Result<f64> {
    let before = server.processor_time()?;
    thread::sleep(Duration::from_secs(seconds.into()));
    Ok((server.processor_time()? - before).as_secs_f64() * 100.0 / f64::from(seconds))
}
