//! Cluster with TLS and users. Each zone is a network namespace with a member and a store.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use kiva_launcher::LaunchedNode::{self, Member, Playground, Store};
use kiva_launcher::{ProcessCluster, output};
use serde_json::Value;

use crate::{network, retry, terminate};

pub const ZONES: [usize; network::STORES] = [0, 1, 2];

/// Zone whose processes last from the upgrade to the end, so that a leak shows in them.
pub const LASTING_ZONE: usize = 0;

/// Budgets and periods that are small enough to be reached many times in an hour.
const CONFIG: &str = "
[scheduler.etcd]
retention-ms = 60000
log-entries-max = 4000
cache-bytes = 4194304
[store]
memory-bytes = 268435456
region-max-bytes = 25165824
region-piece-bytes = 16777216
scrub-interval-ms = 30000
";

const SETUP: [&str; 8] = [
    "config set gc-life-ms 60000",
    "user add root",
    "user grant root admin",
    "role add lists",
    "role grant lists readwrite --txn --prefix list/",
    "user add app",
    "user grant app lists",
    "auth enable",
];

pub struct Zones {
    pub cluster: ProcessCluster,
    /// Binary of all commands, and of the nodes after the upgrade.
    pub new_binary: PathBuf,
    /// Working directory of all processes, with certificates and backups.
    pub folder: PathBuf,
}

impl Zones {
    pub fn start(old_binary: &Path, new_binary: &Path) -> Result<Self> {
        network::create();
        let cluster = ProcessCluster::new(old_binary)?;
        let folder = cluster.data_dir(Store(0)).with_file_name("");
        fs::write(folder.join("kiva.toml"), CONFIG)?;
        let node = format!("node {}", ZONES.map(network::host).join(" "));
        for line in ["ca", &node, "client root", "client app"] {
            output(
                Command::new(new_binary).arg("cert").args(line.split(' ')).current_dir(&folder),
            )?;
        }
        let mut zones = Self { cluster, new_binary: new_binary.into(), folder };
        zones.start_nodes(&all_nodes())?;
        retry(|| {
            let status = zones.ctl("status")?;
            ensure!(status.contains("whole zone, and"), "{status}");
            Ok(())
        })?;
        for line in SETUP {
            zones.ctl(line)?;
        }
        let denied = output(&mut zones.as_user("app", "ctl", "txn put other 1"));
        ensure!(
            denied.is_err_and(|it| it.to_string().contains("may not")),
            "users are not enforced"
        );
        Ok(zones)
    }

    pub fn start_nodes(&mut self, nodes: &[LaunchedNode]) -> Result<()> {
        let commands = nodes.iter().map(|node| (*node, self.server(*node))).collect();
        self.cluster.start_together(commands)
    }

    /// Restarts a node, and waits until another one may stop.
    pub fn restart(&mut self, node: LaunchedNode) -> Result<()> {
        terminate(self.cluster.take(node)?).with_context(|| format!("{node:?}"))?;
        self.start_nodes(&[node])?;
        self.wait_until_whole()
    }

    pub fn wait_until_whole(&mut self) -> Result<()> {
        self.cluster.check()?;
        for node in all_nodes() {
            // Nodes repair a divergent replica by themselves, which would hide it.
            let log = self.cluster.log(node).to_ascii_lowercase();
            ensure!(!log.contains("replicas differ"), "{node:?} has found a divergent replica");
        }
        retry(|| self.ctl("upgrade check")).map(drop)
    }

    pub fn compare_replicas(&self) -> Result<()> {
        let check = retry(|| {
            let check = self.admin("ctl", "region check").output()?;
            ensure!(check.status.code() != Some(3), "some replicas do not answer: {check:?}");
            Ok(check)
        })?;
        ensure!(check.status.success(), "{check:?}");
        Ok(())
    }

    /// Returns a command that finds the certificate of this name in its environment.
    pub fn with_certificate(&self, name: &str, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.folder).env("KIVA_CA_PATH", "certs/ca.pem");
        command.env("KIVA_CERT_PATH", format!("certs/{name}.pem"));
        command.env("KIVA_KEY_PATH", format!("certs/{name}-key.pem"));
        command
    }

    /// Returns a command of `kiva` for the administrator.
    pub fn admin(&self, subcommand: &str, line: &str) -> Command {
        self.as_user("root", subcommand, line)
    }

    pub fn ctl(&self, line: &str) -> Result<String> {
        output(&mut self.admin("ctl", line))
    }

    pub fn ctl_objects(&self, line: &str) -> Result<Vec<Value>> {
        let lines = self.ctl(&format!("--json {line}"))?;
        Ok(lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
    }

    /// Writes a line for each figure: resource, node, seconds and amount, separated by tabs.
    pub fn sample(&self, elapsed: Duration, file: &mut File) -> Result<()> {
        let mut write = |resource: &str, node: LaunchedNode, amount: f64| {
            writeln!(file, "{resource}\t{node:?}\t{}\t{amount}", elapsed.as_secs())
        };
        for node in [Member(LASTING_ZONE), Store(LASTING_ZONE)] {
            let process = self.cluster.process(node);
            let id = process.id().as_raw_nonzero();
            let count = |name| fs::read_dir(format!("/proc/{id}/{name}")).map(Iterator::count);
            write("memory, MiB", node, process.memory("VmRSS")?)?;
            write("open files", node, count("fd")? as f64)?;
            write("threads", node, count("task")? as f64)?;
        }
        for node in all_nodes() {
            // It fails if a file disappears meanwhile.
            let du =
                retry(|| output(Command::new("du").arg("-sm").arg(self.cluster.data_dir(node))))?;
            write("disk, MiB", node, du.split('\t').next().context("no size")?.parse()?)?;
        }
        Ok(())
    }

    pub fn save_logs(&self, path: &Path) -> Result<()> {
        let mut file = File::create(path)?;
        for node in all_nodes() {
            writeln!(file, "--- {node:?}\n{}", self.cluster.log(node))?;
        }
        println!("the logs of all nodes are in {}", path.display());
        Ok(())
    }

    fn as_user(&self, user: &str, subcommand: &str, line: &str) -> Command {
        let mut command = self.with_certificate(user, &self.new_binary);
        command.args([subcommand, "--timeout=60", "--schedulers", &schedulers()]);
        command.args(line.split(' '));
        command
    }

    fn server(&self, node: LaunchedNode) -> Command {
        let (Member(zone) | Store(zone)) = node else { unreachable!("there is no {Playground:?}") };
        let host = network::host(zone);
        let line = if let Member(_) = node {
            let initial = ZONES.map(|it| format!("{it}={}:2380", network::host(it))).join(",");
            format!(
                "scheduler --name {zone} --zone {zone} --addr {host}:2379 --peer-addr {host}:2380 \
                 --location-labels zone --initial-cluster {initial}"
            )
        } else {
            format!("store --labels zone={zone} --addr {host}:20160 --schedulers {}", schedulers())
        };
        let [program, prefix @ ..] = network::prefix(zone);
        let mut command = self.with_certificate("node", program);
        command.args(prefix).arg(&self.cluster.binary).args(line.split(' '));
        command.arg("--config=kiva.toml");
        command
    }
}

pub fn schedulers() -> String {
    ZONES.map(|zone| format!("{}:2379", network::host(zone))).join(",")
}

fn all_nodes() -> Vec<LaunchedNode> {
    [ZONES.map(Member), ZONES.map(Store)].concat()
}
