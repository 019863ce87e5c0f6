//! Figures of etcd's API: beside etcd, with much data, and its effect on the scheduler.

use std::path::Path;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;
use serde_json::Value;

use super::heartbeats;
use super::{Plan, median, spread, time};
use crate::servers::{self, RunningBench};

/// Name and flags of the rows with a closed loop. Each seed has keys of its own. Reads come first,
/// before the writes have left work in the background.
const ROWS: [(&str, &str); 6] = [
    ("get, 64 clients", "--workload raw-get --clients 64 --keys 10000"),
    ("list of 10,000 keys of 1 KiB", LIST),
    ("put, 1 client", "--workload raw-put --seed 3 --clients 1 --keys 10000"),
    ("put, 64 clients", "--workload raw-put --seed 3 --clients 64 --keys 10000"),
    ("put, 256 clients", "--workload raw-put --seed 3 --clients 256 --keys 10000"),
    ("Kubernetes' update, 64 clients", "--workload update --seed 4 --clients 64 --keys 1024"),
];
const LIST: &str = "--workload list --seed 2 --clients 3 --keys 10000 --value-size 1024";
/// Values of 16 KiB that make 10 GiB.
const LARGE: &str = "--keys 655360 --value-size 16384";

/// Members behind etcd's API, with the client for them.
struct Members<'a> {
    client: &'a Path,
    servers: Vec<Process>,
    endpoints: String,
}

/// Rate, and processor time of all members for an operation in microseconds.
#[derive(Clone, Copy)]
struct Cost {
    per_second: f64,
    processor_us: f64,
}

impl<'a> Members<'a> {
    fn start(
        client: &'a Path,
        server: &Path,
        flags: &str,
        count: usize,
        at: &Path,
    ) -> Result<Self> {
        let flags: Vec<_> = flags.split_whitespace().collect();
        let (servers, endpoints) = servers::etcd(server, &flags, count, at)?;
        let mut members = Self { client, servers, endpoints };
        // A read waits for the election. A single client uses the first member: the leader.
        members.bench("--workload raw-get --clients 1 --keys 1 --warmup 0", 1)?;
        let mut endpoints = Vec::from_iter(members.endpoints.split(','));
        endpoints.sort_by_key(|address| !is_leader(address).unwrap_or_default());
        members.endpoints = endpoints.join(",");
        Ok(members)
    }

    fn start_bench(&self, flags: &str, seconds: u32) -> Result<RunningBench> {
        let line =
            format!("--target etcd --endpoints {} --seconds {seconds} {flags}", self.endpoints);
        RunningBench::start(self.client, &Vec::from_iter(line.split_whitespace()))
    }

    /// Runs a workload, and returns its seconds and its summary.
    fn bench(&self, flags: &str, seconds: u32) -> Result<Vec<Value>> {
        let reports = self.start_bench(flags, seconds)?.reports()?;
        ensure!(last(&reports, "errors")? == 0.0, "{flags}: {:?}", reports.last());
        Ok(reports)
    }

    fn rate(&self, flags: &str, seconds: u32) -> Result<f64> {
        last(&self.bench(&format!("--warmup 1 {flags}"), seconds)?, "per_second")
    }

    /// Runs 1,000 watches on the keys of 1,000 writes a second. An operation is an event.
    #[expect(clippy::disallowed_methods, reason = "what is measured takes that long")]
    fn watch(&self, seconds: u32) -> Result<Cost> {
        let used = || self.servers.iter().map(Process::processor_time).sum::<Result<Duration>>();
        let writes = "--workload raw-put --seed 5 --keys 1000 --rate 1000 --warmup 0";
        let writer = self.start_bench(writes, seconds + 4)?;
        let watchers = self.start_bench("--workload watch --seed 5 --clients 1000", seconds)?;
        // The time of their warm-up.
        thread::sleep(Duration::from_secs(2));
        let before = used()?;
        thread::sleep(Duration::from_secs(seconds.into()));
        let cores = (used()? - before).as_secs_f64() / f64::from(seconds);
        let per_second = last(&watchers.reports()?, "pairs_per_second")?;
        writer.reports()?;
        Ok(Cost { per_second, processor_us: cores * 1e6 / per_second })
    }
}

fn is_leader(address: &str) -> Result<bool> {
    Ok(servers::http_get(address, "/metrics")?
        .lines()
        .any(|line| line == "etcd_server_is_leader 1"))
}

fn last(reports: &[Value], name: &str) -> Result<f64> {
    reports.last().and_then(|it| it[name].as_f64()).with_context(|| format!("no `{name}`"))
}

/// Times `kiva etcd` and etcd, in alternating order. Every round has new clusters.
pub(super) fn compare(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    let etcd = plan.etcd.as_deref().context("--table etcd needs --etcd BINARY")?;
    let (mut rates, mut watches) = (vec![Vec::new(); ROWS.len()], Vec::new());
    for round in 0..plan.rounds {
        servers::in_folder(data_dir, "round", |at| {
            let both = [
                Members::start(binary, binary, "etcd", plan.replicas, &at.join("kiva"))?,
                Members::start(binary, etcd, "", plan.replicas, &at.join("etcd"))?,
            ];
            for ((name, flags), rates) in ROWS.iter().zip(&mut rates) {
                println!("round {}: {name}", round + 1);
                rates.push(in_turn(round, &both, |it| it.rate(flags, plan.seconds))?);
            }
            watches.push(in_turn(round, &both, |it| it.watch(plan.seconds))?);
            Ok(())
        })?;
    }
    println!("\nmedian of {} rounds of {} s; ratios with their range\n", plan.rounds, plan.seconds);
    println!("| workload | Kiva | etcd | ratio |\n|---|---:|---:|---:|");
    for ((name, _), rates) in ROWS.iter().zip(&rates) {
        print_row(name, rates, |rate| format!("{rate:.0}/s"));
    }
    let of_watches = |of: fn(Cost) -> f64| Vec::from_iter(watches.iter().map(|it| it.map(of)));
    print_row("1,000 watches: events", &of_watches(|it| it.per_second), |it| format!("{it:.0}/s"));
    let processor = of_watches(|it| it.processor_us);
    print_row("1,000 watches: processor time for an event", &processor, |it| format!("{it:.2} µs"));
    Ok(())
}

/// Measures two systems; odd rounds begin with the second.
fn in_turn<S, T>(round: usize, both: &[S; 2], of: impl Fn(&S) -> Result<T>) -> Result<[T; 2]> {
    let mut results = [of(&both[round % 2])?, of(&both[1 - round % 2])?];
    results.rotate_left(round % 2);
    Ok(results)
}

fn print_row(name: &str, pairs: &[[f64; 2]], unit: impl Fn(f64) -> String) {
    let [one, other] = [0, 1].map(|side| unit(median(pairs, |pair| pair[side])));
    println!("| {name} | {one} | {other} | {} |", spread(pairs.iter().map(|it| it[0] / it[1])));
}

/// Loads 10 GiB, then overwrites them at a steady rate with five minutes of history.
pub(super) fn large(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    let flags = "etcd --auto-compaction-retention 5m";
    let members = Members::start(binary, binary, flags, plan.replicas, data_dir)?;
    members.bench(&format!("--workload raw-get --warmup 0 {LARGE}"), 1)?;
    let mut seconds = members.bench(&format!("--workload raw-put --rate 200 {LARGE}"), 720)?;
    seconds.pop();
    println!("| minute | puts | p50 | p99 | slowest |\n|---:|---:|---:|---:|---:|");
    for (minute, seconds) in seconds.chunks(60).enumerate() {
        let of = |name: &'static str| move |it: &Value| it[name].as_f64().unwrap_or(f64::NAN);
        let [rate, p50, p99] = ["per_second", "p50_us", "p99_us"].map(|it| median(seconds, of(it)));
        let slowest = seconds.iter().map(of("max_us")).fold(0.0, f64::max);
        let [p50, p99, slowest] = [p50, p99, slowest].map(time);
        println!("| {} | {rate:.0}/s | {p50} | {p99} | {slowest} |", minute + 1);
    }
    println!("\npercentiles: median of the seconds; most memory of a member:");
    for server in &members.servers {
        println!("{:.0} MiB", server.memory("VmHWM")?);
    }
    Ok(())
}

/// Times timestamps and heartbeats while clients list, watch and write: on the scheduler, and on
/// another process, which takes the same share of the machine.
pub(super) fn timestamps(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    let cluster = servers::cluster(binary, 1, data_dir, "")?;
    let both = [
        Members { client: binary, servers: Vec::new(), endpoints: cluster.schedulers() },
        Members::start(binary, binary, "etcd", 1, data_dir)?,
    ];
    let tso = format!(
        "--schedulers {} --workload tso --clients 1 --warmup 2 --seconds {}",
        cluster.schedulers(),
        plan.seconds
    );
    let under_load = |loaded: &Members<'_>| {
        loaded.bench(LIST, 1)?;
        let loads = [(LIST, 1), ("--workload watch", 1), ("--workload raw-put --keys 1000", 2)];
        let loads = loads.map(|(flags, more)| loaded.start_bench(flags, 2 * plan.seconds + more));
        let report = servers::bench(binary, &Vec::from_iter(tso.split(' ')))?;
        let time = Duration::from_secs(plan.seconds.into());
        let heartbeats = heartbeats::measure(&cluster.schedulers(), time)?;
        loads.into_iter().try_for_each(|load| load?.reports().map(drop))?;
        Ok([[report], [heartbeats]])
    };
    let rounds = (0..plan.rounds).map(|round| in_turn(round, &both, under_load));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    println!("| one client | load on the scheduler | load beside it | ratio |");
    println!("|---|---:|---:|---:|");
    for (at, client) in ["timestamps", "heartbeats"].into_iter().enumerate() {
        let of = |name| {
            let pair = |[one, other]: &[[[Value; 1]; 2]; 2]| {
                Ok([last(&one[at], name)?, last(&other[at], name)?])
            };
            rounds.iter().map(pair).collect::<Result<Vec<_>>>()
        };
        print_row(client, &of("per_second")?, |rate| format!("{rate:.0}/s"));
        print_row("p99", &of("p99_us")?, time);
    }
    Ok(())
}
