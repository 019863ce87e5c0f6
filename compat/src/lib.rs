//! Playgrounds for tests with official clients.
//!
//! ```text
//!   test ── Playground::start ──► kiva playground --port 0 …     one process per test
//!    │                              │ stdout: ready 127.0.0.1:41234
//!    └── tikv-client ──────────────►│ stderr: shown when the test fails
//! ```
//!
//! Every test has its own process, with free ports and its own directory, so tests neither wait for
//! nor affect each other. The environment variable `KIVA_BIN` names the binary under test;
//! `compat/run` builds it and sets the variable.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use kiva_launcher::ProcessCluster;
pub use kiva_launcher::{Playground, PlaygroundApi as ApiVersion};
use serde_json::Value;

/// Runner of `kiva ctl`, valid until the scheduler restarts on another address.
#[derive(Clone)]
pub struct Ctl {
    binary: PathBuf,
    schedulers: String,
}

impl Ctl {
    /// Returns the runner for a cluster.
    pub fn new(cluster: &ProcessCluster) -> Self {
        Self { binary: cluster.binary.clone(), schedulers: cluster.schedulers() }
    }

    /// Runs a command, and returns the JSON objects it prints. Fails unless it succeeds.
    pub fn run(&self, arguments: &[&str]) -> Result<Vec<Value>> {
        let ctl = ["ctl", "--schedulers", &self.schedulers, "--timeout", "30", "--json"];
        let lines = kiva_launcher::output(Command::new(&self.binary).args(ctl).args(arguments))?;
        lines.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
    }
}
