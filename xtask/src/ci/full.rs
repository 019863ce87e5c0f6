//! Slow steps of `cargo xtask ci --full`, most of which need more than Rust.
//!
//! Those with servers under load use the binary in `KIVA_BIN`, or else build one with `dist`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail};

use super::lanes::Lane;
use super::{SLOW_TEST_TIMEOUT, cargo, cargo_test};
use crate::{Task, compat, dist};

/// Names of the steps, in their order.
pub(super) const STEPS: [&str; 13] = [
    "doc",
    "features",
    "packages",
    "compat",
    "migration",
    "upgrade",
    "drills",
    "limits",
    "workloads",
    "failover",
    "counts",
    "simulations",
    "seeded-bugs",
];

/// Commits from which a cluster can be upgraded, the oldest first.
const RELEASES: [&str; 3] = ["797f41b", "c654ccd2", "fc6f21b1"];

/// Builds with fewer features than the step `clippy` has.
const FEATURE_SETS: [&str; 4] = [
    "--workspace",
    "-p kiva --no-default-features",
    "-p kiva-testkit --features=placement",
    "-p kiva-testkit --features=stepped",
];

/// Runs the simulator's tests, optimised. With the seeded bugs, which are off until a test enables
/// one, so that the search for them reuses this build.
const SIMULATOR_TESTS: &str = "test --locked --profile=sim -p kiva-testkit --features=seeded-bugs";

/// Arguments of `cargo test` that search for seeded bugs without an optimised build.
const SEEDED_BUGS: [&str; 2] =
    ["-p kiva-raft seeded_bugs", "-p kiva-raftstore --test=stores detected"];

/// Returns the lane of a step. `compat` takes almost as long as all other steps with servers.
pub(super) fn lane_of(step: &str) -> Lane {
    match step {
        "compat" => Lane::Background,
        "doc" | "features" | "simulations" | "seeded-bugs" => Lane::Idle,
        _ => Lane::Foreground,
    }
}

/// Runs a step; false when it failed.
pub(super) fn run_step(root: &Path, step: &str) -> Result<bool> {
    let run_task = |words: &[&str]| {
        let binary = dist::chosen_or_built(root)?.display().to_string();
        Task::from_words(&[words, &["--binary", &binary]].concat())?.run(root)
    };
    let run_cargo = |line: &str| cargo(root, &Vec::from_iter(line.split(' ')), &[]);
    match step {
        "doc" => cargo(
            root,
            &["doc", "--workspace", "--all-features", "--no-deps", "--locked"],
            &[("RUSTDOCFLAGS", "-D warnings")],
        ),
        "features" => {
            all(FEATURE_SETS, |set| run_cargo(&format!("clippy --locked {set} -- -D warnings")))
        }
        "packages" => passes(script(root, "packaging/check")?.arg(dist::chosen_or_built(root)?)),
        "compat" => compat::run(root),
        "migration" => migration(root),
        "upgrade" => all(RELEASES, |commit| passes(script(root, "compat/upgrade")?.arg(commit))),
        "drills" => drills(root),
        "limits" | "counts" => run_task(&[step]),
        "workloads" => Ok(check_ycsb(root)? && run_task(&[step])?),
        "failover" => run_task(&["failover", "--rounds", "2", "--client", "both"]),
        "simulations" => {
            let line =
                format!("{SIMULATOR_TESTS} --test=cluster --test=stress -- --include-ignored");
            cargo_test(root, &line, &[("KIVA_SIM_SEEDS", "500"), ("KIVA_STRESS_SEEDS", "3")])
        }
        "seeded-bugs" => {
            let search = |tests| format!("test --locked --features=seeded-bugs {tests}");
            let mut lines = Vec::from(SEEDED_BUGS.map(search));
            lines.push(format!(
                "{SIMULATOR_TESTS} -p kiva-txn --test=exhaustive --test=seeded_bugs"
            ));
            all(lines, |line| cargo_test(root, &line, &[]))
        }
        other => bail!("no step is called `{other}`"),
    }
}

/// Lints and tests the program around go-ycsb, whose dependencies `.ci/run` does not build.
fn check_ycsb(root: &Path) -> Result<bool> {
    all(["vet", "test"], |verb| {
        passes(Command::new("go").arg(verb).current_dir(root.join("compat/ycsb")))
    })
}

/// Runs apart from `compat`, because the writers' pause is a figure of an optimised build.
fn migration(root: &Path) -> Result<bool> {
    let mut run = script(root, "compat/run")?;
    run.env("CARGO_TARGET_DIR", compat::target_dir(root)?.join("compat"));
    passes(run.args(["migration", "--check-pause"]))
}

fn drills(root: &Path) -> Result<bool> {
    let entries = fs::read_dir(root.join("drills"))?;
    let mut drills = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    drills
        .retain(|path| path.extension().is_some_and(|it| it == "sh") && !path.ends_with("lib.sh"));
    drills.sort();
    // The step `upgrade` has left it there.
    let old = compat::target_dir(root)?.join(format!("kiva-{}", RELEASES[0]));
    all(drills, |drill| passes(script(root, drill)?.env("KIVA_OLD_BIN", &old)))
}

/// Runs a check for every item, also after one has failed.
fn all<T>(items: impl IntoIterator<Item = T>, check: impl Fn(T) -> Result<bool>) -> Result<bool> {
    items.into_iter().try_fold(true, |passed, item| Ok(check(item)? && passed))
}

fn script(root: &Path, path: impl AsRef<Path>) -> Result<Command> {
    let mut script = Command::new(root.join(path));
    script.current_dir(root).env("KIVA_BIN", dist::chosen_or_built(root)?);
    script.env("CARGO_TARGET_DIR", compat::target_dir(root)?).envs([SLOW_TEST_TIMEOUT]);
    Ok(script)
}

fn passes(script: &mut Command) -> Result<bool> {
    let name = script.get_program().display().to_string();
    let status = script.status().with_context(|| format!("{name} could not be started"))?;
    println!("   {name}: {}", if status.success() { "ok" } else { "FAILED" });
    Ok(status.success())
}
