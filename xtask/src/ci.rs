//! All checks that a change has to pass: the [steps], in several [lanes].
//!
//! The machine that guards the main branch runs this command, so a pass here is a pass there. Cheap
//! steps come first, so that a misplaced comma is reported before ten minutes of tests.
//!
//! `--full` adds the slow steps. It takes hours, so it leaves out what the [record] has for the
//! same commit.

mod lanes;
mod programs;
mod record;
mod repeat;
mod runtime;
mod steps;

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};

use self::lanes::Lane;
use self::programs::StepContext;
use self::record::{Pass, PassRecord};
pub(crate) use self::steps::LAST_RELEASE;
use self::steps::{CiStep, STEPS, Tier};

/// Environment variable with the time limit of a test program, in seconds.
pub(crate) const TEST_TIMEOUT: &str = "KIVA_TEST_TIMEOUT_S";

/// Setting that gives a slow test program an hour.
pub(crate) const SLOW_TEST_TIMEOUT: (&str, &str) = (TEST_TIMEOUT, "3600");

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Add the slow steps, from `doc` on, and leave out those that have passed at this commit
    #[arg(long)]
    full: bool,
    /// Steps to run
    #[arg(long, value_delimiter = ',', value_parser = step_names())]
    only: Vec<String>,
    /// Steps to leave out
    #[arg(long, value_delimiter = ',', value_parser = step_names())]
    skip: Vec<String>,
    /// Continue after a failed step
    #[arg(long)]
    keep_going: bool,
    /// Print each step with the commit at which it has last passed, and run nothing
    #[arg(long, exclusive = true)]
    status: bool,
    /// Step that a lane has started this process for
    #[arg(long, hide = true, exclusive = true, value_parser = step_names())]
    execute: Option<String>,
}

fn step_names() -> Vec<&'static str> {
    STEPS.iter().map(|step| step.name).collect()
}

impl Plan {
    fn steps(&self) -> Vec<&'static CiStep> {
        let is_wanted = |step: &&CiStep| match &self.only[..] {
            [] => self.full || step.tier == Tier::Landing,
            only => only.iter().any(|name| name == step.name),
        };
        let is_skipped = |step: &CiStep| self.skip.iter().any(|name| name == step.name);
        STEPS.iter().filter(is_wanted).filter(|step| !is_skipped(step)).collect()
    }
}

/// Result of a step.
#[derive(Clone, Copy)]
enum Verdict {
    Passed(Duration),
    Failed(Duration),
    PassedBefore,
    /// Another step has failed.
    NotRun,
}

struct StepReport(&'static CiStep, Verdict);

impl fmt::Display for StepReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(CiStep { name, budget, .. }, verdict) = self;
        let (word, seconds) = match verdict {
            Verdict::Passed(elapsed) => ("ok", elapsed.as_secs()),
            Verdict::Failed(elapsed) => ("FAILED", elapsed.as_secs()),
            Verdict::PassedBefore => return write!(f, "{name:<18}ok in an earlier run"),
            Verdict::NotRun => return write!(f, "{name:<18}NOT RUN"),
        };
        let excess = if seconds > 60 * budget { "  over its budget" } else { "" };
        write!(f, "{name:<18}{word:<7}{} of {budget:>2} min{excess}", minutes(seconds))
    }
}

fn minutes(seconds: u64) -> String {
    format!("{:>3}:{:02}", seconds / 60, seconds % 60)
}

/// State of a run, which its lanes share.
struct CiRun<'a> {
    root: &'a Path,
    plan: &'a Plan,
    xtask: PathBuf,
    record: PassRecord,
    /// Commit for which the results count, if any.
    commit: Option<String>,
    has_failed: AtomicBool,
}

impl CiRun<'_> {
    /// Runs the chosen steps of a tier.
    fn run_tier(&self, tier: Tier) -> Vec<StepReport> {
        let steps = Vec::from_iter(self.plan.steps().into_iter().filter(|it| it.tier == tier));
        let has_one_lane = steps.iter().all(|step| step.lane == steps[0].lane);
        let run_lane = |lane: &Lane| {
            let place = if has_one_lane { Lane::Foreground } else { *lane };
            let own = steps.iter().filter(|step| step.lane == *lane);
            Vec::from_iter(own.map(|step| StepReport(step, self.run_step(step, place))))
        };
        let run_stage = |lanes| runtime::map_at_once(lanes, run_lane);
        Lane::STAGES.into_iter().flat_map(run_stage).flatten().collect()
    }

    fn run_step(&self, step: &'static CiStep, lane: Lane) -> Verdict {
        let has_passed = |commit| self.record.has_passed(step.name, commit);
        // The record outlives the target directory, so a build always runs.
        if self.plan.full && !step.is_build() && self.commit.as_deref().is_some_and(has_passed) {
            return Verdict::PassedBefore;
        }
        if self.has_failed.load(Ordering::Relaxed) && !self.plan.keep_going {
            return Verdict::NotRun;
        }
        let (result, elapsed) = timed(|| lane.run(self.root, &self.xtask, step.name));
        let passed = result.inspect_err(|error| println!("error: {error:#}")).unwrap_or(false);
        self.has_failed.fetch_or(!passed, Ordering::Relaxed);
        let recorded = match self.commit.clone() {
            Some(commit) if passed => {
                self.record.on_pass(step.name, Pass { commit, seconds: elapsed.as_secs() })
            }
            Some(commit) => self.record.on_failure(step.name, &commit),
            None => Ok(()),
        };
        if let Err(error) = recorded {
            println!("warning: the result is not recorded: {error:#}");
        }
        let verdict = if passed { Verdict::Passed(elapsed) } else { Verdict::Failed(elapsed) };
        println!("== {}\n", StepReport(step, verdict));
        verdict
    }
}

/// Runs the steps of `plan`; false when one failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    if let Some(step) = STEPS.iter().find(|step| plan.execute.as_deref() == Some(step.name)) {
        return (step.run)(&StepContext { root, is_optimised: step.tier == Tier::Full });
    }
    let record = PassRecord::open(root)?;
    if plan.status {
        return print_status(&record).map(|()| true);
    }
    let mut commit = record.clean_commit()?;
    let mut variables = std::env::vars_os().map(|(name, _)| name.display().to_string());
    if let Some(name) = variables.find(|name| changes_checks(name)) {
        println!("Results are not recorded, because {name} is set.");
        commit = None;
    } else if commit.is_none() {
        println!("Results are not recorded with uncommitted changes.");
    }
    let xtask = std::env::current_exe()?;
    let run = CiRun { root, plan, xtask, record, commit, has_failed: AtomicBool::new(false) };
    let (reports, elapsed) = timed(|| [Tier::Landing, Tier::Full].map(|tier| run.run_tier(tier)));
    println!("== summary");
    for report in reports.iter().flatten() {
        println!("   {report}");
    }
    for name in &plan.skip {
        println!("   {name:<18}SKIPPED");
    }
    let passed = !run.has_failed.into_inner() && (plan.skip.is_empty() || !forbids_skips());
    let word = if passed { "ok" } else { "FAILED" };
    println!("   {:<18}{word:<7}{}", "all", minutes(elapsed.as_secs()));
    Ok(passed)
}

/// Returns true if an environment variable may narrow a step, or give it another binary to test.
fn changes_checks(variable: &str) -> bool {
    variable.starts_with("KIVA_") && ![TEST_TIMEOUT, "KIVA_ETCD_BINARIES"].contains(&variable)
}

fn print_status(record: &PassRecord) -> Result<()> {
    let current = record.clean_commit()?;
    println!("{:<18}{:<9}{:<11}{:>6}", "step", "tier", "passed at", "time");
    for CiStep { name, tier, .. } in STEPS {
        let tier = if *tier == Tier::Full { "full" } else { "landing" };
        let last = record.last_pass(name).map_or("never".into(), |Pass { commit, seconds }| {
            let mark = if current.as_ref() == Some(&commit) { "  current" } else { "" };
            format!("{commit:<11.8}{}{mark}", minutes(seconds))
        });
        println!("{name:<18}{tier:<9}{last}");
    }
    Ok(())
}

/// Returns true if a check that cannot run has to fail, as in every step.
pub(crate) fn forbids_skips() -> bool {
    std::env::var("CI").is_ok_and(|value| value == "true")
}

/// Returns a command that may start cargo.
pub(crate) fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    // The outer cargo has described this package in variables. The build script of `ring` watches
    // them, and everything above it would be built again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// Runs cargo in the workspace, its output going straight to the terminal.
pub(crate) fn cargo(root: &Path, arguments: &[&str], environment: &[(&str, &str)]) -> Result<bool> {
    println!("   cargo {}", arguments.join(" "));
    let status = command(cargo_path())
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

    fn steps(flags: &[&str]) -> Vec<&'static str> {
        parse(flags).unwrap().steps().iter().map(|step| step.name).collect()
    }

    #[test]
    fn a_landing_has_the_official_clients_the_upgrade_and_the_seeded_bugs() {
        let landing = steps(&[]);
        for step in ["test", "rust", "go", "python", "java", "history", "upgrade", "seeded-bugs"] {
            assert!(landing.contains(&step), "{step}");
        }
        assert!(!landing.contains(&"drills"));
    }

    #[test]
    fn the_budgets_of_a_landing_fit_into_an_hour() {
        let landing = parse(&[]).unwrap().steps();
        let budget = |lane| -> u64 {
            landing.iter().filter(|step| step.lane == lane).map(|step| step.budget).sum()
        };
        let longest = |lanes: &[Lane]| lanes.iter().copied().map(budget).max().unwrap();
        assert!(Lane::STAGES.map(longest).iter().sum::<u64>() <= 60);
    }

    #[test]
    fn flags_choose_among_the_steps() {
        assert_eq!(steps(&["--full"]), step_names());
        assert_eq!(steps(&["--only", "drills,test,fmt"]), ["fmt", "test", "drills"]);
        assert_eq!(steps(&["--skip", "fmt,doc"]), steps(&[])[1..]);
    }

    #[test]
    fn a_run_with_another_binary_or_a_single_bug_does_not_count() {
        assert!(["KIVA_BIN", "KIVA_OLD_BIN", "KIVA_FLAW"].into_iter().all(changes_checks));
        assert!(![TEST_TIMEOUT, "CARGO_TARGET_DIR"].into_iter().any(changes_checks));
    }

    #[test]
    fn an_unknown_step_or_flag_is_an_error_that_lists_the_known() {
        let error = parse(&["--only", "tests"]).err().unwrap().to_string();
        assert!(error.contains("'tests'") && error.contains("licenses"), "{error}");
        assert!(parse(&["--only"]).is_err());
        assert!(parse(&["--quick"]).is_err());
    }
}
