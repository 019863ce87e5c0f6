//! Lanes of steps, which run at the same time.
//!
//! Steps with servers spend most of their time waiting for elections and timeouts, so two of them
//! fit side by side. Steps that only compute get the lowest priority, and delay no server.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::compat;

/// Place where a step runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lane {
    /// Before the tests. Builds would hold these up at cargo's lock.
    First,
    /// Beside the first lane, for builds in other directories: each fills the other's downloads and
    /// serial parts. Its output is in a file.
    OtherBuilds,
    /// With its output on the terminal.
    Foreground,
    /// With its output in a file, which is printed if it fails.
    Background,
    /// The same, on the processor time that the others leave.
    Idle,
}

impl Lane {
    /// Lanes that run at the same time, in two stages.
    pub(super) const STAGES: [&[Self]; 2] =
        [&[Self::First, Self::OtherBuilds], &[Self::Foreground, Self::Background, Self::Idle]];

    /// Runs a step in a process of its own, by the program `xtask`; false when it failed.
    pub(super) fn run(self, root: &Path, xtask: &Path, step: &str) -> Result<bool> {
        let mut command = Command::new("nice");
        command.args(["-n", if self == Self::Idle { "19" } else { "0" }]).arg(xtask);
        // With this variable a suite fails where it would skip a part.
        command.args(["ci", "--execute", step]).current_dir(root).env("CI", "true");
        let log = compat::target_dir(root)?.join(format!("ci/{step}.log"));
        let has_log = !matches!(self, Self::First | Self::Foreground);
        if has_log {
            fs::create_dir_all(log.with_file_name(""))?;
            let file =
                File::create(&log).with_context(|| format!("cannot create {}", log.display()))?;
            command.stdout(file.try_clone()?).stderr(file);
            println!("== {step}: in the background, see {}", log.display());
        } else {
            println!("== {step}");
        }
        let passed = command.status().context("nice could not be started")?.success();
        if has_log && !passed {
            println!("{}", String::from_utf8_lossy(&fs::read(&log)?));
        }
        Ok(passed)
    }
}
