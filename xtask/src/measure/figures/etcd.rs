//! Figures of etcd's API: beside etcd, with much data, and its effect on the scheduler.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;
use serde_json::Value;

use super::heartbeats;
use super::sample::{RunFigures, cpu, cpu_us, finish, last, ratio};
use super::{Plan, in_turn, median, spread, time};
use crate::servers::{self, RunningBench};

/// Name and flags of the rows with a closed loop. Each seed has keys of its own. Reads come first,
/// before the writes have left work in the background.
const ROWS: [(&str, &str); 8] = [
    ("get, 64 clients", "--workload raw-get --clients 64 --keys 10000"),
    ("list of 10,000 keys of 1 KiB", LIST),
    ("put, 1 client", "--workload raw-put --seed 3 --clients 1 --keys 10000"),
    ("put, 64 clients", "--workload raw-put --seed 3 --clients 64 --keys 10000"),
    ("put, 256 clients", "--workload raw-put --seed 3 --clients 256 --keys 10000"),
    ("Kubernetes' update, 64 clients", "--workload update --seed 4 --clients 64 --keys 1024"),
    ("`benchmark put`, 256 clients", BENCHMARK),
    ("events of 1,000 watches", WATCH),
];
/// Arguments of etcd's own load generator.
const BENCHMARK: &str =
    "put --clients 256 --conns 4 --key-space-size 10000 --val-size 256 --precise";
const WATCH: &str = "--workload watch --seed 5 --clients 1000";
/// Puts per second at which the latency is measured.
const RATES: [u32; 3] = [500, 1500, 3000];
const LIST: &str = "--workload list --seed 2 --clients 3 --keys 10000 --value-size 1024";
/// Values of 16 KiB that make 10 GiB.
const LARGE: &str = "--keys 655360 --value-size 16384";

/// Members behind etcd's API, with the client for them.
struct Members<'a> {
    client: &'a Path,
    servers: Vec<Process>,
    endpoints: String,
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
        finish(self.start_bench(flags, seconds)?).with_context(|| flags.to_owned())
    }

    /// Returns what the leader's compactions and garbage collection have written so far.
    fn compacted_mib(&self) -> Result<f64> {
        let leader = self.endpoints.split(',').next().unwrap_or_default();
        let metrics = servers::http_get(leader, "/metrics")?;
        Ok(servers::compacted_bytes(&metrics).context("no metrics of the engine")?
            / f64::from(1 << 20))
    }

    fn measure(&self, flags: &str, plan: &Plan) -> Result<RunFigures> {
        let servers = Vec::from_iter(&self.servers);
        if let (BENCHMARK, Some(program)) = (flags, &plan.benchmark) {
            // It takes a count instead of a time, so the warm-up also finds the rate.
            let rate = self.benchmark(program, 5000.0, &servers)?.per_second;
            return self.benchmark(program, rate * f64::from(plan.seconds), &servers);
        }
        let writes = "--workload raw-put --seed 5 --keys 1000 --rate 1000 --warmup 0";
        let writer =
            (flags == WATCH).then(|| self.start_bench(writes, plan.seconds + 2)).transpose()?;
        let bench = self.start_bench(&format!("--warmup 0 {flags}"), plan.seconds + 1)?;
        let rate = if flags == WATCH { "pairs_per_second" } else { "per_second" };
        let figures = RunFigures::take(bench, plan.seconds, rate, &servers)?;
        writer.map(RunningBench::reports).transpose()?;
        Ok(figures)
    }

    fn benchmark(&self, program: &Path, total: f64, servers: &[&Process]) -> Result<RunFigures> {
        let line = format!("{BENCHMARK} --total {total:.0} --endpoints {}", self.endpoints);
        let before = cpu_us(servers)?;
        let report = kiva_launcher::output(Command::new(program).args(line.split(' ')))?;
        ensure!(!report.contains("Error distribution"), "{report}");
        let after = |label: &str| {
            let word = report.split_once(label).and_then(|it| it.1.split_whitespace().next());
            word.and_then(|it| it.parse::<f64>().ok()).with_context(|| format!("no `{label}`"))
        };
        Ok(RunFigures {
            per_second: after("Requests/sec:")?,
            p50_us: 1e6 * after("50% in")?,
            p99_us: 1e6 * after("99% in")?,
            cpu_us: (cpu_us(servers)? - before) / total,
        })
    }
}

fn is_leader(address: &str) -> Result<bool> {
    Ok(servers::http_get(address, "/metrics")?
        .lines()
        .any(|line| line == "etcd_server_is_leader 1"))
}

/// Returns the names of the compared systems.
fn names(plan: &Plan) -> Result<Vec<String>> {
    let etcds = plan.etcd.iter().map(|etcd| {
        let versions = kiva_launcher::output(Command::new(etcd).arg("--version"))?;
        Ok(versions.lines().next().unwrap_or_default().replace(" Version:", ""))
    });
    [Ok("Kiva".to_owned())].into_iter().chain(etcds).collect()
}

/// Returns figures by workload, round and system. Every round has new clusters.
fn measure_all(
    binary: &Path,
    plan: &Plan,
    data_dir: &Path,
    workloads: &[impl AsRef<str>],
) -> Result<Vec<Vec<Vec<RunFigures>>>> {
    let mut figures = vec![Vec::new(); workloads.len()];
    for round in 0..plan.rounds {
        servers::in_folder(data_dir, "round", |at| {
            let mut all = vec![Members::start(binary, binary, "etcd", plan.replicas, at)?];
            for etcd in &plan.etcd {
                let at = at.join(all.len().to_string());
                all.push(Members::start(binary, etcd, "", plan.replicas, &at)?);
            }
            for (flags, rounds) in workloads.iter().map(AsRef::as_ref).zip(&mut figures) {
                let runs = in_turn(round, &all, |it| it.measure(flags, plan))?;
                let rates = Vec::from_iter(runs.iter().map(|it| it.per_second));
                println!("round {}: {flags}: {rates:.0?}", round + 1);
                rounds.push(runs);
            }
            Ok(())
        })?;
    }
    Ok(figures)
}

/// Times `kiva etcd` and etcd at full speed.
pub(super) fn compare(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    let rows = ROWS.into_iter().filter(|it| it.1 != BENCHMARK || plan.benchmark.is_some());
    let (rows, flags): (Vec<_>, Vec<_>) = rows.filter(|it| plan.has_row(it.0)).unzip();
    let (names, figures) = (names(plan)?, measure_all(binary, plan, data_dir, &flags)?);
    let others = names[1..].iter().flat_map(|name| [name, "ratio"]);
    plan.print_head(&Vec::from_iter(["workload", "Kiva"].into_iter().chain(others)));
    for (row, rounds) in rows.iter().zip(&figures) {
        let cell = |at: usize| {
            format!("{:.0}/s, {}", median(rounds, |it| it[at].per_second), cpu(rounds, at))
        };
        let others =
            (1..names.len()).map(|at| format!(" {} | {} |", cell(at), ratio(rounds, 0, at)));
        println!("| {row} | {} |{}", cell(0), String::from_iter(others));
    }
    Ok(())
}

/// Times puts at fixed rates, and plots their percentiles.
pub(super) fn latency(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    let flags = RATES.map(|rate| format!("--clients 256 --keys 1000 --rate {rate}"));
    let (names, figures) = (names(plan)?, measure_all(binary, plan, data_dir, &flags)?);
    let rates = RATES.map(|rate| format!("{rate}/s"));
    plan.print_head(&Vec::from_iter(["puts"].into_iter().chain(rates.iter().map(String::as_str))));
    let mut curves = Vec::new();
    for (at, name) in names.iter().enumerate() {
        for (which, percentile) in ["p50", "p99"].iter().enumerate() {
            let times =
                figures.iter().map(|it| median(it, |it| [it[at].p50_us, it[at].p99_us][which]));
            let name = format!("{name}, {percentile}");
            println!("| {name} | {} |", Vec::from_iter(times.clone().map(time)).join(" | "));
            let points = RATES.into_iter().zip(times).map(|(rate, us)| (rate.into(), us / 1000.0));
            curves.push((name, points.collect()));
        }
    }
    let plot = crate::measure::plot::svg("Latency of puts at a fixed rate, in ms", "/s", &curves);
    std::fs::write(&plan.plot, plot).with_context(|| format!("write {}", plan.plot.display()))
}

fn print_row(name: &str, pairs: &[[f64; 2]], unit: impl Fn(f64) -> String) {
    let [one, other] = [0, 1].map(|side| unit(median(pairs, |pair| pair[side])));
    println!("| {name} | {one} | {other} | {} |", spread(pairs.iter().map(|it| it[0] / it[1])));
}

/// Loads 10 GiB, then overwrites them with five minutes of history, at a steady rate that makes
/// blob files due for garbage collection within the run.
pub(super) fn large(binary: &Path, plan: &Plan, data_dir: &Path) -> Result<()> {
    const MINUTES: u32 = 12;
    let flags = "etcd --auto-compaction-retention 5m";
    let members = Members::start(binary, binary, flags, plan.replicas, data_dir)?;
    members.bench(&format!("--workload raw-get --warmup 0 {LARGE}"), 1)?;
    let puts = format!("--workload raw-put --warmup 0 --rate 600 {LARGE}");
    let mut bench = members.start_bench(&puts, 60 * MINUTES)?;
    println!("| minute | puts | p50 | p99 | slowest | compacted |\n|{}", "---:|".repeat(6));
    for minute in 1..=MINUTES {
        let before = members.compacted_mib()?;
        let seconds = &(0..60).map(|_| bench.next_report()).collect::<Result<Vec<_>>>()?;
        let compacted = members.compacted_mib()? - before;
        let of = |name: &'static str| move |it: &Value| it[name].as_f64().unwrap_or(f64::NAN);
        let [rate, p50, p99] = ["per_second", "p50_us", "p99_us"].map(|it| median(seconds, of(it)));
        let slowest = seconds.iter().map(of("max_us")).fold(0.0, f64::max);
        let [p50, p99, slowest] = [p50, p99, slowest].map(time);
        println!("| {minute} | {rate:.0}/s | {p50} | {p99} | {slowest} | {compacted:.0} MiB |");
    }
    finish(bench).context(puts)?;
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
            let pair = |both: &Vec<[[Value; 1]; 2]>| {
                Ok([last(&both[0][at], name)?, last(&both[1][at], name)?])
            };
            rounds.iter().map(pair).collect::<Result<Vec<_>>>()
        };
        print_row(client, &of("per_second")?, |rate| format!("{rate:.0}/s"));
        print_row("p99", &of("p99_us")?, time);
    }
    Ok(())
}
