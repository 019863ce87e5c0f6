//! Lanes of slow steps, which run at the same time.
//!
//! Steps with servers spend most of their time waiting for elections and timeouts, so two of them
//! fit side by side. Steps that only compute get the lowest priority, and delay no server.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::cargo_path;
use crate::compat;

/// Place where a step runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Lane {
    /// In this process, with its output on the terminal.
    Foreground,
    /// In another process, with its output in a file.
    Background,
    /// The same, on the processor time that the others leave.
    Idle,
}

/// Assigns the steps to their lanes. Steps of a single lane run in the foreground.
pub(super) fn assign(steps: &[&'static str]) -> Vec<(Lane, Vec<&'static str>)> {
    let mut lanes = BTreeMap::<_, Vec<_>>::new();
    for step in steps {
        lanes.entry(super::full::lane_of(step)).or_default().push(*step);
    }
    if lanes.len() == 1 {
        return vec![(Lane::Foreground, steps.to_vec())];
    }
    lanes.into_iter().collect()
}

impl Lane {
    /// Runs a step; false when it failed.
    pub(super) fn run(self, root: &Path, step: &str) -> Result<bool> {
        match self {
            Self::Foreground => {
                println!("== {step}");
                super::run_step(root, step)
            }
            Self::Background => run_with_log(root, step, "0"),
            Self::Idle => run_with_log(root, step, "19"),
        }
    }
}

/// Runs a step in a process of its own. Its output goes to a file, which is printed if it fails.
fn run_with_log(root: &Path, step: &str, niceness: &str) -> Result<bool> {
    let folder = compat::target_dir(root)?.join("ci");
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{step}.log"));
    let log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    println!("== {step}: in the background, see {}", path.display());
    let mut command = Command::new("nice");
    command.args(["-n", niceness, &cargo_path(), "xtask", "ci", "--only", step]);
    command.current_dir(root).stdout(log.try_clone()?).stderr(log);
    let passed = command.status().context("nice could not be started")?.success();
    if !passed {
        println!("{}", String::from_utf8_lossy(&fs::read(&path)?));
    }
    Ok(passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_keep_their_order_within_a_lane() {
        let expected = [
            (Lane::Foreground, vec!["upgrade", "drills"]),
            (Lane::Background, vec!["compat"]),
            (Lane::Idle, vec!["doc"]),
        ];
        assert_eq!(assign(&["doc", "compat", "upgrade", "drills"]), expected);
    }

    /// The process of a background step would otherwise start another one, without end.
    #[test]
    fn a_single_step_runs_in_the_foreground() {
        assert_eq!(assign(&["doc"]), [(Lane::Foreground, vec!["doc"])]);
    }
}
