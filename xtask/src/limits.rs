//! Limits of the servers as a table: for each the request just past it, the refusal, its time and
//! the peak memory.
//!
//! The cases are played by a test of `cli`, `tests/cli/limits.rs`, which describes them.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::{ci, dist};

/// Options of the task.
#[derive(Default)]
pub(crate) struct Plan {
    binary: Option<PathBuf>,
    /// Words in the limits to play; all of them when empty.
    only: String,
}

impl Plan {
    pub(crate) fn parse(flags: &[String]) -> Result<Self> {
        let mut plan = Self::default();
        for pair in crate::pairs(flags) {
            let (flag, value) = pair?;
            match flag {
                "--binary" => plan.binary = Some(std::path::absolute(value)?),
                "--only" => plan.only = value.clone(),
                _ => bail!("`{flag}` is not expected here; see `cargo xtask --help`"),
            }
        }
        Ok(plan)
    }
}

/// Builds the binary and lets the test print its table; false when a case has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = dist::given_or_built(plan.binary.as_deref(), root)?;
    let status = Command::new(ci::cargo_path())
        .args(["test", "--package", "kiva-cli", "--locked", "--test", "cli", "--"])
        .args(["--ignored", "--nocapture", "--exact", "limits::table"])
        .current_dir(root)
        .env("KIVA_BIN", binary)
        .env("KIVA_LIMITS_ONLY", &plan.only)
        .status()
        .context("cargo could not be started")?;
    Ok(status.success())
}
