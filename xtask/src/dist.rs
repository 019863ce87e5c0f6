//! Build of the binary as it is packaged: with profile `dist`, slower to build and faster to run
//! than `--release`. Every measurement uses it.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::{ci, compat};

/// Builds `kiva` with profile `dist`, and returns its path.
pub(crate) fn build(root: &Path) -> Result<PathBuf> {
    let build = ["build", "--profile", "dist", "--package", "kiva-cli", "--locked"];
    ensure!(ci::cargo(root, &build, &[])?, "the build of the binary failed");
    Ok(compat::target_dir(root)?.join("dist").join("kiva"))
}

/// Returns the binary in `KIVA_BIN`, or else builds one.
pub(crate) fn chosen_or_built(root: &Path) -> Result<PathBuf> {
    match std::env::var_os("KIVA_BIN") {
        Some(binary) => Ok(std::path::absolute(binary)?),
        None => build(root),
    }
}

#[derive(clap::Args)]
pub(crate) struct BinaryArg {
    /// Kiva binary [default: a new build with the profile dist]
    // A list, so that a task may allow several.
    #[arg(long, action = clap::ArgAction::Set)]
    binary: Vec<PathBuf>,
}

impl BinaryArg {
    /// Returns the binary that the flag names, or builds one.
    pub(crate) fn or_built(&self, root: &Path) -> Result<PathBuf> {
        Ok(self.all_or_built(root)?.remove(0))
    }

    /// Returns the binaries that the flag names, or builds one.
    pub(crate) fn all_or_built(&self, root: &Path) -> Result<Vec<PathBuf>> {
        if self.binary.is_empty() {
            return Ok(vec![build(root)?]);
        }
        self.binary.iter().map(|binary| Ok(std::path::absolute(binary)?)).collect()
    }
}
