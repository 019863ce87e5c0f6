//! Limits of the servers as a table: for each the request just past it and the largest honest use
//! below it, with the outcome, its time and the peak memory.
//!
//! The cases are played by a test of `cli`, `tests/cli/limits.rs`, which describes them.

use std::path::Path;

use anyhow::Result;

use crate::{ci, dist};

#[derive(clap::Parser)]
pub(crate) struct Plan {
    /// Words that select limits; all if empty
    #[arg(long, default_value = "")]
    only: String,
    #[command(flatten)]
    binary: dist::BinaryArg,
}

/// Builds the binary and lets the test print its table; false when a case has failed.
pub(crate) fn run(root: &Path, plan: &Plan) -> Result<bool> {
    let binary = plan.binary.or_built(root)?;
    let environment = [
        ("KIVA_BIN", &*binary.display().to_string()),
        ("KIVA_LIMITS_ONLY", &plan.only),
        ci::SLOW_TEST_TIMEOUT,
    ];
    let test = ["test", "--locked", "--test", "cli", "--"];
    let filter = ["--ignored", "--nocapture", "--exact", "limits::table"];
    ci::cargo(root, &[&test[..], &filter].concat(), &environment)
}
