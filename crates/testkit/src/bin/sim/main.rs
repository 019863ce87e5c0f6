//! Simulates seeds, and prints the trace of the first one that fails.
//!
//! ```sh
//! cargo sim --seed 42
//! ```
//!
//! Each seed runs a cluster of three or five stores, with the real store loop, Raft log and
//! replication, on faulty disks, clocks and networks: see `kiva_testkit::sim::cluster`.
#![expect(clippy::print_stdout, reason = "a program talks to its user")]

mod coverage;
mod options;
mod runtime;

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::Duration;

use kiva_testkit::sim::cluster::{SimConfig, WorkloadKind, simulate, simulate_swarm};
use kiva_testkit::sim::coverage::Coverage;
use kiva_testkit::sim::{EventTrace, RunFailure, RunSummary};
use options::Options;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let options = Options::from_args();
    let workloads = &options.workload;
    let mut totals = RunTotals::default();
    let mut failed = 0_u64;
    for seed in options.seed..options.seed.saturating_add(options.seeds) {
        let workload = workloads[(seed % workloads.len() as u64) as usize];
        if options.quiet {
            let trace = EventTrace::disabled();
            match runtime::timed(|| simulate_seed(seed, workload, &options, &trace)) {
                (Ok(summary), cpu_time) => {
                    totals.add(&summary, cpu_time);
                    if totals.seeds % 100 == 0 {
                        println!("up to seed {seed}: {totals}");
                    }
                    continue;
                }
                (Err(failure), _) => println!("seed {seed} is replayed with a trace: {failure}"),
            }
        }
        let trace = EventTrace::with_limit(options.lines);
        let (result, cpu_time) = runtime::timed(|| simulate_seed(seed, workload, &options, &trace));
        let hash = trace.hash();
        let failure = match result {
            Ok(_) if options.quiet => RunFailure("not deterministic: the replay passes".into()),
            Ok(summary) => {
                println!("seed {seed} {} {hash}: {}", workload.name(), summary.verdict);
                let api = workload.api_version(seed);
                println!("    API version {api}, {}", fault_list(&summary.faults));
                totals.add(&summary, cpu_time);
                let second_trace = EventTrace::with_limit(options.lines);
                if options.twice {
                    let _ = simulate_seed(seed, workload, &options, &second_trace);
                }
                if options.twice && second_trace.hash() != hash {
                    RunFailure(format!(
                        "not deterministic: the second run has the hash {}",
                        second_trace.hash()
                    ))
                } else {
                    continue;
                }
            }
            Err(failure) => failure,
        };
        if !options.keep_going {
            print!("{}", trace.recent_lines());
        }
        println!("\nseed {seed} {} {hash} FAILED: {failure}", workload.name());
        println!("to reproduce:\n  {}", repro_command(seed, workload, &options));
        if !options.keep_going {
            return ExitCode::FAILURE;
        }
        failed += 1;
    }
    println!("{totals}");
    if options.coverage {
        coverage::print(&totals.coverage);
    }
    if failed > 0 {
        println!("{failed} more seeds FAILED");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn repro_command(seed: u64, workload: WorkloadKind, options: &Options) -> String {
    let name = workload.name();
    let seconds = options.seconds;
    let mut command = format!("cargo sim --seed {seed} --workload {name} --seconds {seconds}");
    for (flag, features) in [("--with", &options.with), ("--without", &options.without)] {
        command.extend(features.iter().map(|feature| format!(" {flag} {feature}")));
    }
    for (flag, knobs) in [("--tiny", &options.tiny), ("--real", &options.real)] {
        command.extend(knobs.iter().map(|knob| format!(" {flag} {knob}")));
    }
    command.extend(options.flaw.map(|bug| format!(" --flaw {bug:?}")));
    command + if options.tree { " --tree" } else { "" }
}

fn simulate_seed(
    seed: u64,
    workload: WorkloadKind,
    options: &Options,
    trace: &EventTrace,
) -> Result<RunSummary, RunFailure> {
    let fault_time = Duration::from_secs(options.seconds);
    let adjust = |config: &mut SimConfig| {
        if options.tree {
            config.use_tree(seed);
        }
        config.tiny_knobs.extend(&options.tiny);
        config.tiny_knobs.retain(|knob| !options.real.contains(knob));
        if let Some(bug) = options.flaw {
            bug.plant(config);
        }
    };
    let Some(features) = workload.swarm_features(seed) else {
        return simulate(seed, workload, fault_time, trace, adjust);
    };
    let features = features.with(&options.with).without(&options.without);
    simulate_swarm(seed, &features, fault_time, trace, adjust)
}

fn fault_list(faults: &BTreeMap<&'static str, u64>) -> String {
    let faults: Vec<_> = faults.iter().map(|(name, count)| format!("{count} {name}")).collect();
    if faults.is_empty() { "no faults".into() } else { faults.join(", ") }
}

/// Totals of all seeds.
#[derive(Default)]
struct RunTotals {
    seeds: u64,
    steps: u64,
    simulated: Duration,
    cpu_time: Duration,
    coverage: Coverage,
}

impl RunTotals {
    fn add(&mut self, summary: &RunSummary, cpu_time: Duration) {
        self.seeds += 1;
        self.coverage.extend(&summary.coverage);
        self.steps += summary.steps;
        self.simulated += summary.simulated;
        self.cpu_time += cpu_time;
    }
}

impl std::fmt::Display for RunTotals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let hours = self.simulated.as_secs_f64() / 3_600.0;
        let per_minute = hours / (self.cpu_time.as_secs_f64() / 60.0).max(1e-9);
        write!(
            f,
            "{} seeds, {} steps, {hours:.2} simulated hours in {:.1} s of CPU time: \
             {per_minute:.2} hours per minute",
            self.seeds,
            self.steps,
            self.cpu_time.as_secs_f64()
        )
    }
}
