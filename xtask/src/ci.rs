//! All checks that a change has to pass, in order.
//!
//! The machine that guards the main branch runs this command, so a pass here is a pass there. Cheap
//! steps come first, so that a misplaced comma is reported before ten minutes of tests. The step
//! `test` is the README's `cargo test`, with more seeds; `processes` runs the binary of the same
//! build.
//!
//! `--full` adds the [slow steps](full), in several [lanes].

mod full;
mod lanes;
mod runtime;

use std::fmt;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};

use self::lanes::Lane;
use crate::{licenses, tidy};

/// The steps by name, in the order they run.
const STEPS: [&str; 6] = ["fmt", "tidy", "licenses", "clippy", "test", "processes"];

/// Lints every target. `--all-targets` alone leaves out the tests that `cargo test` does.
const CLIPPY: &str = "clippy --locked --all-features --all-targets --test=* -- -D warnings";

/// Runs the tests that start processes.
const PROCESS_TESTS: &str =
    "test --locked --no-fail-fast --test=cli --test=examples --test=failover --test=kill";

/// Seeds of the simulator's main workload; the others get a share. An optimised simulator would run
/// ten times as many in the same time, but takes longer than that to build.
const SEEDS: &str = "25";

/// Environment variable with the time limit of a test program, in seconds.
pub(crate) const TEST_TIMEOUT: &str = "KIVA_TEST_TIMEOUT_S";

/// Setting that gives a slow test program an hour.
pub(crate) const SLOW_TEST_TIMEOUT: (&str, &str) = (TEST_TIMEOUT, "3600");

/// Environment variable with the seed of all property tests.
const PROPERTY_SEED: &str = "PROPTEST_RNG_SEED";

/// Environment variable with the number of tests that run at once.
const TEST_THREADS: &str = "RUST_TEST_THREADS";

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Add the slow steps, from `doc` on
    #[arg(long)]
    full: bool,
    /// Steps to run
    #[arg(long, value_delimiter = ',', value_parser = all_steps())]
    only: Vec<String>,
    /// Steps to leave out
    #[arg(long, value_delimiter = ',', value_parser = all_steps())]
    skip: Vec<String>,
    /// Continue after a failed step
    #[arg(long)]
    keep_going: bool,
}

fn all_steps() -> Vec<&'static str> {
    [&STEPS[..], &full::STEPS].concat()
}

impl Plan {
    fn steps(&self) -> Vec<&'static str> {
        let mut steps = if self.full || !self.only.is_empty() { all_steps() } else { STEPS.into() };
        steps.retain(|step| self.only.is_empty() || self.only.iter().any(|name| name == step));
        steps.retain(|step| self.skip.iter().all(|name| name != step));
        steps
    }
}

/// Result of a step.
struct StepReport {
    step: &'static str,
    passed: bool,
    elapsed: Duration,
}

impl StepReport {
    /// Runs a step. One that cannot go on has failed, and `--keep-going` continues after it too.
    fn of(step: &'static str, run: impl FnOnce() -> Result<bool>) -> Self {
        let (result, elapsed) = timed(run);
        let passed = result.unwrap_or_else(|error| {
            println!("error: {error:#}");
            false
        });
        Self { step, passed, elapsed }
    }
}

impl fmt::Display for StepReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let word = if self.passed { "ok" } else { "FAILED" };
        write!(f, "{:<13}{word:<8}{:>7.1} s", self.step, self.elapsed.as_secs_f64())
    }
}

/// Runs the steps of `plan`; false when one failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let has_failed = AtomicBool::new(false);
    let in_turn = |lane: Lane, steps: &[&'static str]| {
        let mut reports = Vec::new();
        for step in steps {
            if has_failed.load(Ordering::Relaxed) && !plan.keep_going {
                break;
            }
            let report = StepReport::of(step, || lane.run(root, step));
            println!("== {report}\n");
            has_failed.fetch_or(!report.passed, Ordering::Relaxed);
            reports.push(report);
        }
        reports
    };
    let (first, slow): (Vec<_>, _) = plan.steps().into_iter().partition(|it| STEPS.contains(it));
    let (reports, elapsed) = timed(|| {
        let mut reports = in_turn(Lane::Foreground, &first);
        let lanes = lanes::assign(&slow);
        let of_lanes = runtime::map_at_once(&lanes, |(lane, steps)| in_turn(*lane, steps));
        reports.extend(of_lanes.into_iter().flatten());
        reports
    });
    let passed = !has_failed.into_inner();
    println!("== summary");
    for report in reports.into_iter().chain([StepReport { step: "all", passed, elapsed }]) {
        println!("   {report}");
    }
    Ok(passed)
}

fn run_step(root: &Path, step: &str) -> Result<bool> {
    match step {
        "fmt" => cargo(root, &["fmt", "--all", "--check"], &[]),
        "tidy" => tidy::run(root),
        "licenses" => licenses::run(root),
        "clippy" => cargo(root, &Vec::from_iter(CLIPPY.split(' ')), &[]),
        "test" => cargo_test(root, "test --locked --no-fail-fast", &[("KIVA_SIM_SEEDS", SEEDS)]),
        "processes" => Ok(cargo(root, &["build", "--locked", "--examples"], &[])?
            && cargo_test(root, PROCESS_TESTS, &[])?),
        slow => full::run_step(root, slow),
    }
}

/// Runs tests by a line of cargo's arguments.
fn cargo_test(root: &Path, line: &str, environment: &[(&str, &str)]) -> Result<bool> {
    // The same commit gets the same verdict. Without a seed, random inputs are new each time.
    let seed = std::env::var(PROPERTY_SEED).unwrap_or_else(|_| "1".into());
    // One more than cores, because tests with sockets and processes mostly wait.
    let threads = (std::thread::available_parallelism()?.get() + 1).to_string();
    let threads = std::env::var(TEST_THREADS).unwrap_or(threads);
    let common = [(PROPERTY_SEED, &*seed), (TEST_THREADS, &threads), SLOW_TEST_TIMEOUT];
    cargo(root, &Vec::from_iter(line.split(' ')), &[environment, &common].concat())
}

/// Runs cargo in the workspace, its output going straight to the terminal.
pub(crate) fn cargo(root: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Result<bool> {
    println!("   cargo {}", arguments.join(" "));
    let mut command = Command::new(cargo_path());
    // The outer cargo has described this package in variables. The build script of `ring` watches
    // them, and everything above it would be built again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    let status = command
        .args(arguments)
        .envs(environment.iter().copied())
        .current_dir(root)
        .status()
        .context("cargo could not be started")?;
    Ok(status.success())
}

/// The cargo that started this program, so that both are of the pinned toolchain.
pub(crate) fn cargo_path() -> String {
    std::env::var("CARGO").unwrap_or_else(|_| "cargo".into())
}

#[expect(clippy::disallowed_methods, reason = "says how long a step took; nothing depends on it")]
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let start = std::time::Instant::now();
    let value = work();
    (value, start.elapsed())
}

/// Returns cargo's metadata of the workspace.
pub(crate) fn metadata(root: &Path, flags: &[&str]) -> Result<serde_json::Value> {
    let mut command = Command::new(cargo_path());
    command.args(["metadata", "--format-version=1", "--locked"]).args(flags).current_dir(root);
    Ok(serde_json::from_str(&kiva_launcher::output(&mut command)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &[&str]) -> Result<Plan> {
        Ok(clap::Parser::try_parse_from([&["ci"], flags].concat())?)
    }

    #[test]
    fn without_flags_everything_runs_in_order() {
        assert_eq!(parse(&[]).unwrap().steps(), STEPS);
    }

    #[test]
    fn only_and_skip_choose_among_the_steps() {
        assert_eq!(parse(&["--only", "test,fmt"]).unwrap().steps(), ["fmt", "test"]);
        let plan = parse(&["--skip", "clippy,doc", "--keep-going"]).unwrap();
        assert_eq!(plan.steps(), ["fmt", "tidy", "licenses", "test", "processes"]);
        assert!(plan.keep_going);
    }

    #[test]
    fn slow_steps_run_on_request() {
        assert_eq!(parse(&["--full"]).unwrap().steps(), [&STEPS[..], &full::STEPS].concat());
        assert_eq!(parse(&["--only", "drills,fmt"]).unwrap().steps(), ["fmt", "drills"]);
    }

    #[test]
    fn an_unknown_step_or_flag_is_an_error_that_lists_the_known() {
        let error = parse(&["--only", "tests"]).err().unwrap().to_string();
        assert!(error.contains("'tests'") && error.contains("licenses"), "{error}");
        assert!(parse(&["--only"]).is_err());
        assert!(parse(&["--quick"]).is_err());
    }
}
