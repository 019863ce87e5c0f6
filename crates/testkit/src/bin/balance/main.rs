//! Evaluates the scheduler's policies on simulated clusters.
//!
//! ```sh
//! cargo balance [CASE...] [--svg FILE]
//! ```
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "a program talks to its user")]

use std::process::ExitCode;

use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_testkit::placement::{BalanceResult, Case, run, svg, terminal};

const USAGE: &str = "\
usage: balance [CASE...] [--svg FILE]

Simulates the scheduler's placement, and prints the time until the cluster settled,
the amount of data moved and its minimum, and the moves after that. Without a CASE
it runs all but the largest; --svg plots the last one.
";

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let mut cases = Vec::new();
    let mut plot_file = None;
    while let Some(argument) = arguments.next() {
        match (argument.as_str(), Case::from_name(&argument)) {
            (_, Some(case)) => cases.push(case),
            ("--svg", None) => plot_file = arguments.next(),
            _ => {
                eprint!("{USAGE}\ncases:\n");
                for case in Case::ALL {
                    eprintln!("  {:6} {}", case.name, case.description);
                }
                return ExitCode::from(2);
            }
        }
    }
    if cases.is_empty() {
        cases.extend(Case::ALL.into_iter().filter(|case| case.stores < 100));
    }
    for case in cases {
        println!("{}: {}, {} regions", case.name, case.description, case.regions);
        let result = match run(&case, SchedulerFlaws::NONE) {
            Ok(result) => result,
            Err(violation) => {
                println!("  {violation}");
                return ExitCode::FAILURE;
            }
        };
        println!("{}{}", terminal(&result), summary(&result));
        if let Some(file) = &plot_file
            && let Err(error) = std::fs::write(file, svg(&case, &result))
        {
            eprintln!("cannot write {file}: {error}");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn summary(result: &BalanceResult) -> String {
    let settled = result.settled_after.map_or("never".to_owned(), |time| format!("{time:.0?}"));
    let gib = |bytes: u64| bytes as f64 / (1_u64 << 30) as f64;
    let imbalance = result.imbalance;
    format!(
        "  settled after {settled}; {:.1} GiB moved, minimum {:.1}; {} moves, {} merges, {} leader \
         transfers; {} moves in the next ten minutes\n  fullest store above the mean: {} % in \
         data, {} % in leaders, {} % in reads\n",
        gib(result.moved_bytes),
        gib(result.minimum_bytes),
        result.moves,
        result.merges,
        result.transfers,
        result.moved_after_settling,
        imbalance.data,
        imbalance.leaders,
        imbalance.reads,
    )
}
