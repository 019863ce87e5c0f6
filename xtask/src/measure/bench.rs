//! Runs of `kiva bench`. Flags are separated by spaces, and its errors go to our standard error.

use std::io::BufRead;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use kiva_launcher::{Process, ProcessCluster};
use serde_json::Value;

use crate::servers;

/// Runs `kiva bench` on a cluster, and returns its final report.
pub(crate) fn run(cluster: &ProcessCluster, flags: &str) -> Result<Value> {
    let flags = format!("--schedulers {} {flags}", cluster.schedulers());
    Ok(RunningBench::start(&cluster.binary, &flags)?.wait()?.total)
}

/// Returns a number of a report.
pub(crate) fn number(report: &Value, name: &str) -> Result<f64> {
    report[name].as_f64().with_context(|| format!("no `{name}` in {report}"))
}

/// Process of `kiva bench`.
pub(super) struct RunningBench {
    process: Process,
    flags: String,
}

/// Reports of a run that has ended.
pub(super) struct BenchReports {
    /// One for each second that has not been read before.
    pub(super) seconds: Vec<Value>,
    pub(super) total: Value,
}

impl RunningBench {
    pub(super) fn start(binary: &Path, flags: &str) -> Result<Self> {
        let mut command = Command::new(binary);
        command.args(["bench", "--json"]).args(flags.split_whitespace()).stdout(Stdio::piped());
        Ok(Self { process: Process::spawn(&mut command)?, flags: flags.to_owned() })
    }

    /// Waits for the report of the next second.
    pub(super) fn next_report(&mut self) -> Result<Value> {
        let line = self.process.stdout().lines().next();
        Ok(serde_json::from_str(&line.with_context(|| format!("kiva bench {}", self.flags))??)?)
    }

    /// Waits for the end.
    pub(super) fn wait(mut self) -> Result<BenchReports> {
        let output = std::io::read_to_string(self.process.stdout())?;
        let status = self.process.wait()?;
        ensure!(status.success(), "kiva bench {}: {status}", self.flags);
        let mut seconds = servers::objects(&output)?;
        let total = seconds.pop().context("no figures")?;
        Ok(BenchReports { seconds, total })
    }

    /// Waits for the end, and returns the final report. Fails if a request has failed.
    pub(super) fn wait_without_errors(self) -> Result<Value> {
        let flags = self.flags.clone();
        let total = self.wait()?.total;
        ensure!(number(&total, "errors")? == 0.0, "kiva bench {flags}: {total}");
        Ok(total)
    }
}
