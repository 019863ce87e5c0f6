//! The official clients against the binary built here.
//!
//! `compat/` is a workspace of its own, because the clients bring old versions of crates that no
//! other build should need. `compat/run` says how it is run; this task hands over the path of an
//! optimised binary.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{ci, dist};

/// Runs `compat/run` with `KIVA_BIN` and `CARGO_TARGET_DIR` set; false when it fails.
pub(crate) fn run(root: &Path) -> Result<bool> {
    let binary = dist::chosen_or_built(root)?;
    println!("   compat/run with KIVA_BIN={}", binary.display());
    let status = Command::new("bash")
        .arg(root.join("compat/run"))
        .current_dir(root.join("compat"))
        .env("KIVA_BIN", &binary)
        .env("CARGO_TARGET_DIR", target_dir(root)?.join("compat"))
        .envs([ci::SLOW_TEST_TIMEOUT])
        .status()
        .context("bash could not be started")?;
    Ok(status.success())
}

/// Builds the official client as a program that takes commands line by line, and returns its path.
pub(crate) fn client(root: &Path) -> Result<PathBuf> {
    example(root, "line-client")
}

/// Builds a program around the official client, and says where it is.
pub(crate) fn example(root: &Path, name: &str) -> Result<PathBuf> {
    let target = target_dir(root)?.join("compat");
    let directory = target.to_str().context("the target directory has no name in Unicode")?;
    let build = ["build", "--locked", "--example", name];
    let is_built = ci::cargo(&root.join("compat"), &build, &[("CARGO_TARGET_DIR", directory)])?;
    ensure!(is_built, "the official client could not be built");
    Ok(target.join("debug").join("examples").join(name))
}

/// Returns cargo's target directory. The environment, configuration files and the default decide
/// it, so cargo is asked.
pub(crate) fn target_dir(root: &Path) -> Result<PathBuf> {
    let metadata = ci::metadata(root, &["--no-deps"])?;
    let directory = metadata["target_directory"]
        .as_str()
        .context("cargo metadata names no target directory")?;
    Ok(PathBuf::from(directory))
}
