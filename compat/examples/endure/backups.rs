//! Backups of the cluster, and their comparison with it after a restore.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use kiva_launcher::{LaunchedNode, Process, ProcessCluster, output};

use crate::terminate;
use crate::zones::{Zones, schedulers};

const EXPORT: &str = "export - --txn --format jsonl";

/// Process of `kiva ctl backup log`.
pub struct LogBackup(Process);

impl LogBackup {
    /// Starts with a backup of the empty cluster, so that all data passes through the log.
    pub fn start(zones: &Zones) -> Result<Self> {
        zones.ctl("backup create logged --hold 1m")?;
        Self::resume(zones)
    }

    pub fn kill_and_resume(&mut self, zones: &Zones) -> Result<()> {
        self.0.kill()?;
        *self = Self::resume(zones)?;
        Ok(())
    }

    /// Ends the log, and returns a summary. The clients must have stopped.
    pub fn restore_and_compare(self, zones: &Zones) -> Result<String> {
        terminate(self.0).context("the log backup")?;
        compare_transactional_keys(zones, &restore(zones, "logged")?)
    }

    fn resume(zones: &Zones) -> Result<Self> {
        let mut log = zones.admin("ctl", "backup log logged --interval 5s");
        Process::spawn(log.stdout(Stdio::null())).map(Self)
    }
}

/// Checks a full backup, which also has etcd's keys, and returns a summary.
pub fn back_up_and_compare(zones: &Zones) -> Result<String> {
    zones.ctl("backup create last")?;
    let restored = restore(zones, "last")?;
    let etcd_keys = |flags: String| {
        // Skips the keys that begin with a slash: a backup leaves out those under /tidb/.
        let line = format!("get 0 --from-key --hex --command-timeout=60s --endpoints {flags}");
        output(Command::new("etcdctl").args(line.split(' ')).current_dir(&zones.folder))
    };
    let tls = "--cacert certs/ca.pem --cert certs/root.pem --key certs/root-key.pem";
    let original = etcd_keys(format!("{} {tls}", schedulers()))?;
    let count = compare(&original, &etcd_keys(restored.schedulers())?)? / 2;
    Ok(format!("{}, and {count} of etcd", compare_transactional_keys(zones, &restored)?))
}

fn restore(zones: &Zones, location: &str) -> Result<ProcessCluster> {
    let mut cluster = ProcessCluster::new(&zones.new_binary)?;
    cluster.flags.push("--stores=1".into());
    cluster.start(LaunchedNode::Playground)?;
    output(cluster.ctl_command(&["restore", location]).current_dir(&zones.folder))?;
    Ok(cluster)
}

fn compare_transactional_keys(zones: &Zones, restored: &ProcessCluster) -> Result<String> {
    let count = compare(&zones.ctl(EXPORT)?, &restored.ctl(&Vec::from_iter(EXPORT.split(' ')))?)?;
    Ok(format!("{count} equal keys"))
}

/// Returns the number of lines of two texts that must be equal.
fn compare(original: &str, restored: &str) -> Result<usize> {
    for (original, restored) in original.lines().zip(restored.lines()) {
        ensure!(original == restored, "{original:.200} is restored as {restored:.200}");
    }
    let [count, found] = [original, restored].map(|text| text.lines().count());
    ensure!(count == found && count > 0, "{found} of {count} lines are restored");
    Ok(count)
}
