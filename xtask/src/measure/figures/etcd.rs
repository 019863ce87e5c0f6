//! Figures of etcd's API: beside etcd, with much data, and its effect on the scheduler.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kiva_launcher::Process;
use serde_json::Value;

use super::{Plan, heartbeats};
use crate::measure::bench::{self, RunningBench, number};
use crate::measure::sample::{RunFigures, cpu_us, in_turn, median};
use crate::measure::table::{Table, cpu, rate, ratio, spread, time};
use crate::measure::{Harness, plot};
use crate::servers;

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
        RunningBench::start(self.client, &line)
    }

    /// Runs a workload to its end.
    fn bench(&self, flags: &str, seconds: u32) -> Result<()> {
        self.start_bench(flags, seconds)?.wait_without_errors().map(drop)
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
        writer.map(RunningBench::wait).transpose()?;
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
    harness: Harness<'_>,
    plan: &Plan,
    workloads: &[impl AsRef<str>],
) -> Result<Vec<Vec<Vec<RunFigures>>>> {
    let Harness { binary, folder } = harness;
    let mut figures = vec![Vec::new(); workloads.len()];
    for round in 0..plan.rounds {
        servers::in_folder(folder, "round", |at| {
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
pub(super) fn compare(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let rows = ROWS.into_iter().filter(|it| it.1 != BENCHMARK || plan.benchmark.is_some());
    let (rows, flags): (Vec<_>, Vec<_>) = rows.filter(|it| plan.has_row(it.0)).unzip();
    let names = names(plan)?;
    let figures = measure_all(harness, plan, &flags)?;
    let others = names[1..].iter().flat_map(|name| [name, "ratio"]);
    let table = plan.start_table(&Vec::from_iter(["workload", "Kiva"].into_iter().chain(others)));
    for (row, rounds) in rows.iter().zip(&figures) {
        let cell = |at: usize| {
            format!("{}, {}", rate(median(rounds, |it| it[at].per_second)), cpu(rounds, at))
        };
        let mut cells = vec![(*row).to_owned(), cell(0)];
        cells.extend((1..names.len()).flat_map(|at| [cell(at), ratio(rounds, 0, at)]));
        table.row(&cells);
    }
    Ok(())
}

/// Times puts at fixed rates, and plots their percentiles.
pub(super) fn latency(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let flags = RATES.map(|rate| format!("--clients 256 --keys 1000 --rate {rate}"));
    let names = names(plan)?;
    let figures = measure_all(harness, plan, &flags)?;
    let mut columns = vec!["puts".to_owned()];
    columns.extend(RATES.map(|per_second| rate(per_second.into())));
    let table = plan.start_table(&columns);
    let mut curves = Vec::new();
    for (at, name) in names.iter().enumerate() {
        for (which, percentile) in ["p50", "p99"].iter().enumerate() {
            let times =
                figures.iter().map(|it| median(it, |it| [it[at].p50_us, it[at].p99_us][which]));
            let name = format!("{name}, {percentile}");
            table.row(&Vec::from_iter([name.clone()].into_iter().chain(times.clone().map(time))));
            let points = RATES.into_iter().zip(times).map(|(rate, us)| (rate.into(), us / 1000.0));
            curves.push((name, points.collect()));
        }
    }
    let plot = plot::svg("Latency of puts at a fixed rate, in ms", "/s", &curves);
    std::fs::write(&plan.plot, plot).with_context(|| format!("write {}", plan.plot.display()))
}

/// Returns the cells for a figure of two systems: both medians, and their ratio.
fn compare_pairs(name: &str, pairs: &[[f64; 2]], unit: fn(f64) -> String) -> [String; 4] {
    let [one, other] = [0, 1].map(|side| unit(median(pairs, |pair| pair[side])));
    [name.to_owned(), one, other, spread(pairs.iter().map(|it| it[0] / it[1]))]
}

/// Loads 10 GiB, then overwrites them with five minutes of history, at a steady rate that makes
/// blob files due for garbage collection within the run.
pub(super) fn large(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    const MINUTES: u32 = 12;
    let flags = "etcd --auto-compaction-retention 5m";
    let Harness { binary, folder } = harness;
    let members = Members::start(binary, binary, flags, plan.replicas, folder)?;
    members.bench(&format!("--workload raw-get --warmup 0 {LARGE}"), 1)?;
    let puts = format!("--workload raw-put --warmup 0 --rate 600 {LARGE}");
    let mut bench = members.start_bench(&puts, 60 * MINUTES)?;
    let table = Table::start(&["minute", "puts", "p50", "p99", "slowest", "compacted"]);
    for minute in 1..=MINUTES {
        let before = members.compacted_mib()?;
        let seconds = &(0..60).map(|_| bench.next_report()).collect::<Result<Vec<_>>>()?;
        let compacted = members.compacted_mib()? - before;
        let of = |name: &'static str| move |it: &Value| it[name].as_f64().unwrap_or(f64::NAN);
        table.row(&[
            minute.to_string(),
            rate(median(seconds, of("per_second"))),
            time(median(seconds, of("p50_us"))),
            time(median(seconds, of("p99_us"))),
            time(seconds.iter().map(of("max_us")).fold(0.0, f64::max)),
            format!("{compacted:.0} MiB"),
        ]);
    }
    bench.wait_without_errors()?;
    println!("\npercentiles: median of the seconds; most memory of a member:");
    for server in &members.servers {
        println!("{:.0} MiB", server.memory("VmHWM")?);
    }
    Ok(())
}

/// Times timestamps and heartbeats while clients list, watch and write: on the scheduler, and on
/// another process, which takes the same share of the machine.
pub(super) fn timestamps(harness: Harness<'_>, plan: &Plan) -> Result<()> {
    let Harness { binary, folder } = harness;
    let cluster = harness.cluster(1, "")?;
    let both = [
        Members { client: binary, servers: Vec::new(), endpoints: cluster.schedulers() },
        Members::start(binary, binary, "etcd", 1, folder)?,
    ];
    let tso = format!("--workload tso --clients 1 --warmup 2 --seconds {}", plan.seconds);
    let under_load = |loaded: &Members<'_>| {
        loaded.bench(LIST, 1)?;
        let loads = [(LIST, 1), ("--workload watch", 1), ("--workload raw-put --keys 1000", 2)];
        let loads = loads.map(|(flags, more)| loaded.start_bench(flags, 2 * plan.seconds + more));
        let report = bench::run(&cluster, &tso)?;
        let time = Duration::from_secs(plan.seconds.into());
        let heartbeats = heartbeats::measure(&cluster.schedulers(), time)?;
        for load in loads {
            load?.wait()?;
        }
        Ok([report, heartbeats])
    };
    let rounds = (0..plan.rounds).map(|round| in_turn(round, &both, under_load));
    let rounds = rounds.collect::<Result<Vec<_>>>()?;
    let table = Table::start(&["one client", "load on the scheduler", "load beside it", "ratio"]);
    for (at, client) in ["timestamps", "heartbeats"].into_iter().enumerate() {
        let of = |name| {
            let pair = |both: &Vec<[Value; 2]>| {
                Ok([number(&both[0][at], name)?, number(&both[1][at], name)?])
            };
            rounds.iter().map(pair).collect::<Result<Vec<_>>>()
        };
        table.row(&compare_pairs(client, &of("per_second")?, rate));
        table.row(&compare_pairs("p99", &of("p99_us")?, time));
    }
    Ok(())
}
