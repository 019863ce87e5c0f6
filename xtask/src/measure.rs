//! Measurements of real servers under load, and the parts that they share.
//!
//! | module | holds |
//! |---|---|
//! | this one | [`CommonFlags`], which give a measurement its [`Harness`] |
//! | [`mod@bench`] | the load: `kiva bench` and its reports |
//! | [`sample`] | rate, latency and CPU time of a run; rounds and their medians |
//! | [`table`], [`plot`] | the output |
//!
//! Each other module is the task of its name.

pub(crate) mod age;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod endure;
pub(crate) mod figures;
pub(crate) mod fill;
pub(crate) mod flood;
pub(crate) mod performance;
mod plot;
mod sample;
pub(crate) mod scale;
pub(crate) mod sustained;
mod table;

use std::path::{Path, PathBuf};

use anyhow::Result;
use kiva_launcher::ProcessCluster;

use crate::{dist, servers};

#[derive(clap::Args)]
pub(crate) struct CommonFlags {
    #[command(flatten)]
    pub(crate) binary: dist::BinaryArg,
    /// Parent directory for the servers' data
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) data_dir: PathBuf,
}

impl CommonFlags {
    /// Builds the binary unless a flag names it, and runs the task `name` in a new folder.
    fn run<T>(
        &self,
        root: &Path,
        name: &str,
        task: impl FnOnce(Harness<'_>) -> Result<T>,
    ) -> Result<T> {
        let binary = self.binary.or_built(root)?;
        servers::in_folder(&self.data_dir, name, |folder| task(Harness { binary: &binary, folder }))
    }
}

/// Binary and folder of a measurement.
#[derive(Clone, Copy)]
struct Harness<'a> {
    binary: &'a Path,
    /// Removed when the measurement ends.
    folder: &'a Path,
}

impl Harness<'_> {
    /// Starts a scheduler and stores with this configuration file.
    fn cluster(self, stores: usize, config: &str) -> Result<ProcessCluster> {
        servers::cluster(self.binary, stores, self.folder, config)
    }
}
