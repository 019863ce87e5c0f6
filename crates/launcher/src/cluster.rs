//! Clusters with a process per node.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::ports::free_address;
use crate::process::{Process, ProcessLog, READY, START_TIMEOUT, output};
use crate::proxy::Proxy;

/// Name of a node. Stores are killed first, because they log the loss of their scheduler.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LaunchedNode {
    /// Store with this index.
    Store(usize),
    /// Scheduler member `m{index}`. The others join member 0.
    Member(usize),
    /// Whole cluster in one process, with new ports at each start.
    Playground,
}

struct NodeSlot {
    process: Option<Process>,
    /// Address after the first start, kept for restarts.
    address: Option<String>,
    log: Arc<ProcessLog>,
}

/// Nodes in a temporary directory.
///
/// Dropping it kills them, and panics if one has exited by itself or logged a panic: a test then
/// fails even if every reply was correct.
pub struct ProcessCluster {
    /// Binary for the next starts and for `ctl`.
    pub binary: PathBuf,
    /// Further flags of scheduler members and playgrounds.
    pub flags: Vec<String>,
    /// Timeout for a node's `ready` line.
    pub start_timeout: Duration,
    /// True to print the nodes' warnings instead of keeping their logs.
    pub shows_warnings: bool,
    nodes: BTreeMap<LaunchedNode, NodeSlot>,
    proxies: BTreeMap<LaunchedNode, Proxy>,
    directory: TempDir,
}

impl ProcessCluster {
    /// Returns a cluster without nodes, in the system's temporary directory.
    pub fn new(binary: impl Into<PathBuf>) -> Result<Self> {
        Self::new_in(binary, &std::env::temp_dir())
    }

    /// Returns a cluster without nodes, in a new directory below `parent`.
    pub fn new_in(binary: impl Into<PathBuf>, parent: &Path) -> Result<Self> {
        Ok(Self {
            binary: binary.into(),
            flags: Vec::new(),
            start_timeout: START_TIMEOUT,
            shows_warnings: false,
            nodes: BTreeMap::new(),
            proxies: BTreeMap::new(),
            directory: TempDir::with_prefix_in("kiva-cluster-", parent)?,
        })
    }

    /// Returns a cluster without nodes for the client suites, which name the binary in `KIVA_BIN`.
    pub fn from_env() -> Result<Self> {
        let hint = "KIVA_BIN is not set: run compat/run, or set it to a built `kiva` binary";
        let mut cluster = Self::new(std::env::var_os("KIVA_BIN").context(hint)?)?;
        cluster.start_timeout = Duration::from_secs(60);
        Ok(cluster)
    }

    /// Sets the configuration file for the next starts of a subcommand, such as `store`.
    pub fn configure(&self, subcommand: &str, text: &str) -> Result<()> {
        Ok(fs::write(self.config_file(subcommand), text)?)
    }

    fn config_file(&self, subcommand: &str) -> PathBuf {
        self.directory.path().join(format!("{subcommand}.toml"))
    }

    /// Returns a node's data directory.
    pub fn data_dir(&self, node: LaunchedNode) -> PathBuf {
        self.directory.path().join(format!("{node:?}").replace(['(', ')'], ""))
    }

    /// Starts a node, or restarts it on its address and data, and waits until it is ready.
    pub fn start(&mut self, node: LaunchedNode) -> Result<()> {
        self.start_on(node, "127.0.0.1", &[])
    }

    /// Starts a store on its own loopback address. Tries five times, because another process may
    /// hold the port briefly while the store is down.
    pub fn start_store(&mut self, index: usize) -> Result<()> {
        let host = format!("127.0.0.{}", 20 + index);
        let mut start = || self.start_on(LaunchedNode::Store(index), &host, &[]);
        (1..5).fold(start(), |outcome, _| outcome.or_else(|_| start()))
    }

    /// Starts a new store or member that advertises a proxy as its address for clients and stores.
    pub fn start_behind_proxy(&mut self, node: LaunchedNode) -> Result<()> {
        let address = free_address();
        self.proxies.insert(node, Proxy::start(&address)?);
        let log = ProcessLog::new(&format!("{node:?}"));
        self.nodes.insert(node, NodeSlot { process: None, address: Some(address), log });
        self.start(node)
    }

    /// Returns the nodes' proxies.
    pub fn proxies(&self) -> impl Iterator<Item = &Proxy> {
        self.proxies.values()
    }

    /// Starts a node on `host`. The command `prefix` may select a network namespace.
    pub fn start_on(&mut self, node: LaunchedNode, host: &str, prefix: &[String]) -> Result<()> {
        let free = format!("{host}:0");
        let address = self.address(node).unwrap_or(&free);
        let (subcommand, flags) = match node {
            LaunchedNode::Store(_) => {
                let schedulers = self.schedulers();
                (
                    "store",
                    format!("--addr {address} --status-addr {free} --schedulers {schedulers}"),
                )
            }
            LaunchedNode::Member(index) => {
                ("scheduler", format!("--name m{index} --addr {address} --peer-addr 127.0.0.1:0"))
            }
            LaunchedNode::Playground => {
                ("playground", "--port 0 --store-port 0 --status-port 0".to_owned())
            }
        };
        let words = Vec::from_iter(prefix.iter().map(OsStr::new).chain([self.binary.as_os_str()]));
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg(subcommand).args(flags.split(' '));
        if let Some(proxy) = self.proxies.get(&node) {
            command.args(["--advertise-addr", proxy.address()]);
        }
        if let LaunchedNode::Member(1..) = node {
            command.args(["--join", self.address(LaunchedNode::Member(0)).context("no member 0")?]);
        }
        if !matches!(node, LaunchedNode::Store(_)) {
            command.args(&self.flags);
        }
        if self.config_file(subcommand).exists() {
            command.arg("--config").arg(self.config_file(subcommand));
        }
        if self.shows_warnings {
            command.env("RUST_LOG", "warn");
        }
        self.start_together(vec![(node, command)])
    }

    /// Starts nodes by the caller's commands, to which it adds the data directories. All start at
    /// once, because the founders of a group wait for each other.
    pub fn start_together(&mut self, commands: Vec<(LaunchedNode, Command)>) -> Result<()> {
        thread::scope(|scope| {
            let mut starts = Vec::new();
            for (node, mut command) in commands {
                command.arg("--data-dir").arg(self.data_dir(node));
                let log = ProcessLog::new(&format!("{node:?}"));
                let slot = self.nodes.entry(node).or_insert(NodeSlot {
                    process: None,
                    address: None,
                    log,
                });
                let log = (!self.shows_warnings).then(|| slot.log.clone());
                let timeout = self.start_timeout;
                let start = move || Process::start(&mut command, READY, timeout, log.as_ref());
                starts.push((node, scope.spawn(start)));
            }
            for (node, start) in starts {
                let process = start.join().expect("a start does not panic")?;
                ensure!(!process.address.is_empty(), "`ready` names no address");
                let slot = self.nodes.get_mut(&node).expect("inserted above");
                slot.address = Some(process.address.clone());
                slot.process = Some(process);
            }
            Ok(())
        })
    }

    /// Returns a node's address, also while it is down.
    pub fn address(&self, node: LaunchedNode) -> Option<&str> {
        self.nodes.get(&node)?.address.as_deref()
    }

    /// Returns the schedulers' client addresses, separated by commas.
    pub fn schedulers(&self) -> String {
        let members = self.nodes.range(LaunchedNode::Member(0)..);
        Vec::from_iter(members.filter_map(|(_, slot)| slot.address.as_deref())).join(",")
    }

    /// Returns the number of stores ever started.
    pub fn store_count(&self) -> usize {
        self.nodes.range(..LaunchedNode::Member(0)).count()
    }

    /// Returns a node's process. Panics if it is down.
    pub fn process(&self, node: LaunchedNode) -> &Process {
        self.nodes[&node].process.as_ref().expect("a running node")
    }

    /// Removes a node's process from the cluster, so that it may exit.
    pub fn take(&mut self, node: LaunchedNode) -> Result<Process> {
        let process = self.nodes.get_mut(&node).and_then(|slot| slot.process.take());
        process.with_context(|| format!("{node:?} is not running"))
    }

    /// Returns a node's log.
    pub fn log(&self, node: LaunchedNode) -> String {
        self.nodes[&node].log.text()
    }

    /// Waits for some words in the log of any node, which arrives through a pipe. Returns false if
    /// they do not come.
    pub(crate) fn wait_for_log(&self, words: &str) -> bool {
        let began = Instant::now();
        while !self.nodes.values().any(|node| node.log.text().contains(words)) {
            if began.elapsed() > START_TIMEOUT {
                return false;
            }
            thread::sleep(Duration::from_millis(10));
        }
        true
    }

    /// Sends SIGKILL to a node. Fails if it had exited by itself.
    pub fn kill(&mut self, node: LaunchedNode) -> Result<()> {
        self.take(node)?.kill().with_context(|| self.nodes[&node].log.tail())
    }

    /// Kills all running nodes, and returns them.
    fn kill_all(&mut self) -> Result<Vec<LaunchedNode>> {
        let running = self.nodes.iter().filter(|(_, slot)| slot.process.is_some());
        let running = Vec::from_iter(running.map(|(node, _)| *node));
        running.iter().try_for_each(|node| self.kill(*node))?;
        Ok(running)
    }

    /// Kills all nodes of a cluster with one scheduler, and restarts them. The scheduler's address
    /// changes, so clients have to reconnect.
    pub fn kill_and_restart(&mut self) -> Result<()> {
        let killed = self.kill_all()?;
        self.nodes.entry(LaunchedNode::Member(0)).and_modify(|slot| slot.address = None);
        killed.into_iter().rev().try_for_each(|node| match node {
            LaunchedNode::Store(index) => self.start_store(index),
            _ => self.start(node),
        })
    }

    /// Deletes a stopped node's data. Its next start creates a new node on another address.
    pub fn erase(&mut self, node: LaunchedNode) -> Result<()> {
        let slot = self.nodes.get_mut(&node).filter(|slot| slot.process.is_none());
        slot.with_context(|| format!("{node:?} is not stopped"))?.address = None;
        Ok(fs::remove_dir_all(self.data_dir(node))?)
    }

    /// Fails if a node has exited by itself or logged a panic.
    pub fn check(&mut self) -> Result<()> {
        for (node, NodeSlot { process, log, .. }) in &mut self.nodes {
            let is_running = process.as_mut().is_none_or(Process::is_running);
            ensure!(is_running, "{node:?} exited by itself\n{}", log.tail());
            ensure!(!log.text().contains("panicked at"), "{node:?} panicked\n{}", log.tail());
        }
        Ok(())
    }

    /// Returns a `kiva ctl` command for this cluster.
    pub fn ctl_command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.args(["ctl", "--timeout", "60", "--schedulers", &self.schedulers()]);
        command.args(arguments);
        command
    }

    /// Runs `kiva ctl` and returns its output.
    pub fn ctl(&self, arguments: &[&str]) -> Result<String> {
        output(&mut self.ctl_command(arguments))
    }
}

impl Drop for ProcessCluster {
    fn drop(&mut self) {
        // A second panic during unwinding would abort the process and hide both.
        if !thread::panicking() {
            self.kill_all().and_then(|_| self.check()).expect("no node fails");
        }
    }
}
