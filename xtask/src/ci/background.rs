//! Steps that run beside the others, on the processor time that those leave.
//!
//! Steps with servers spend most of their time waiting for elections and timeouts. Steps that only
//! compute do not mind being slow, so they get the lowest priority, and delay no server.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use super::cargo_path;
use crate::compat;

/// Lowest priority, as an argument of `nice`.
const NICENESS: &str = "19";

/// Runs a step in a process of its own. Its output goes to a file, which is printed if it fails.
pub(super) fn run_step(root: &Path, step: &str) -> Result<bool> {
    let folder = compat::target_dir(root)?.join("ci");
    fs::create_dir_all(&folder)?;
    let path = folder.join(format!("{step}.log"));
    let log = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    println!("== {step}: in the background, see {}", path.display());
    let mut command = Command::new("nice");
    command.args(["-n", NICENESS, &cargo_path(), "xtask", "ci", "--only", step]);
    command.current_dir(root).stdout(log.try_clone()?).stderr(log);
    let passed = command.status().context("nice could not be started")?.success();
    if !passed {
        println!("{}", String::from_utf8_lossy(&fs::read(&path)?));
    }
    Ok(passed)
}
