//! Cluster of processes on three hosts.

mod health;
mod shim;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;
use std::time::{Duration, SystemTime};

use kiva_client::{Client, Options};
use kiva_launcher::LaunchedNode::{self, Member, Store};
use kiva_launcher::{ProcessCluster, Signal};
use tempfile::TempDir;
use tonic::transport::Channel;

pub(crate) use self::health::REGION_KEYS;
use self::shim::ShimControl;
use crate::net::{HOSTS, Net};

/// Timeout of any wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);

/// Timeout of a call to a member of `kiva etcd`, after which its client tries the next member.
const ETCD_TIMEOUT: Duration = Duration::from_secs(1);

/// Ports behind a firewall, whose rules name them. Each namespace has its own.
pub(crate) const CLIENT_PORT: u16 = 2379;
pub(crate) const PEER_PORT: u16 = 2380;
pub(crate) const STORE_PORT: u16 = 20160;

/// Servers on each host.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Layout {
    /// A store. The scheduler runs beside the hosts, where no fault reaches it.
    Stores,
    /// A scheduler member.
    Members,
    /// A scheduler member and a store, behind a firewall.
    Kv,
    /// A member of `kiva etcd`, behind a firewall.
    Etcd,
}

impl Layout {
    pub(crate) fn has_firewall(self) -> bool {
        matches!(self, Self::Kv | Self::Etcd)
    }

    fn nodes_on(self, host: usize) -> Vec<LaunchedNode> {
        match self {
            Self::Stores => vec![Store(host)],
            Self::Members | Self::Etcd => vec![Member(host)],
            Self::Kv => vec![Member(host), Store(host)],
        }
    }
}

/// Cluster, which has no processes until [`start`](Self::start).
pub(crate) struct Cluster {
    pub(crate) layout: Layout,
    /// Before the network, so that they are dropped first.
    pub(crate) nodes: ProcessCluster,
    pub(crate) net: Net,
    /// Nodes that the next start or repair starts.
    down: Vec<LaunchedNode>,
    /// Empty unless clocks or disks are to fail.
    shims: BTreeMap<LaunchedNode, ShimControl>,
    shim_directory: TempDir,
}

impl Cluster {
    pub(crate) fn new(layout: Layout, net: Net) -> Self {
        let mut down = Vec::from_iter((0..HOSTS).flat_map(|host| layout.nodes_on(host)));
        if layout == Layout::Stores {
            down.push(Member(0));
        }
        Self {
            layout,
            nodes: ProcessCluster::new(binary()).expect("a temporary directory"),
            net,
            down,
            shims: BTreeMap::new(),
            shim_directory: tempfile::tempdir().expect("a temporary directory"),
        }
    }

    /// Prepares faults of clocks and disks, or returns the reason why this machine does not allow
    /// them. It precedes the start.
    pub(crate) fn preload_shim(&mut self) -> Result<(), String> {
        let directory = self.shim_directory.path();
        let library = shim::compile(directory)?;
        for (number, node) in self.down.iter().enumerate() {
            let path = directory.join(format!("{number}.shim"));
            self.shims.insert(*node, ShimControl::create(library.clone(), path));
        }
        Ok(())
    }

    /// Adds a node, which runs after the next start.
    pub(crate) fn add(&mut self, node: LaunchedNode) {
        self.down.push(node);
    }

    /// Starts the nodes that are down, on their existing data.
    pub(crate) fn start(&mut self) {
        let mut down = std::mem::take(&mut self.down);
        down.sort();
        let (members, stores): (Vec<_>, Vec<_>) =
            down.into_iter().partition(|node| matches!(node, Member(_)));
        // A store is ready when it has reached the scheduler.
        for nodes in [members, stores] {
            if self.layout.has_firewall() {
                let commands = nodes.into_iter().map(|node| (node, self.command(node))).collect();
                self.nodes.start_together(commands).expect("the servers start");
            } else {
                for node in nodes {
                    self.start_on_free_port(node);
                }
            }
        }
    }

    fn start_on_free_port(&mut self, node: LaunchedNode) {
        let started = match node {
            Store(host) => {
                self.nodes.start_on(node, &self.net.address(host), &self.net.prefix(host))
            }
            _ => self.nodes.start_on(node, &self.net.scheduler(), &[]),
        };
        started.expect("the server starts");
    }

    /// Returns the command of a node behind a firewall.
    fn command(&self, node: LaunchedNode) -> Command {
        let (Member(host) | Store(host)) = node else { unreachable!("no host has a playground") };
        let ip = self.net.address(host);
        let founders = |scheme: &str| {
            let entry = |host| format!("m{host}={scheme}{}:{PEER_PORT}", self.net.address(host));
            Vec::from_iter((0..HOSTS).map(entry)).join(",")
        };
        let arguments = match (node, self.layout) {
            (Store(_), _) => {
                format!("store --addr {ip}:{STORE_PORT} --schedulers {}", self.nodes.schedulers())
            }
            (_, Layout::Etcd) => format!(
                "etcd --name m{host} --listen-client-urls http://{ip}:{CLIENT_PORT} \
                 --listen-peer-urls http://{ip}:{PEER_PORT} --initial-cluster {}",
                founders("http://")
            ),
            _ => format!(
                "scheduler --name m{host} --addr {ip}:{CLIENT_PORT} --peer-addr {ip}:{PEER_PORT} \
                 --initial-cluster {}",
                founders("")
            ),
        };
        let mut command = Command::new("env");
        command.args(self.net.prefix(host));
        command.args(self.shims.get(&node).into_iter().flat_map(ShimControl::prefix));
        command.arg(binary()).args(arguments.split(' '));
        command
    }

    /// Returns the client addresses of the members.
    pub(crate) fn addresses(&self) -> Vec<String> {
        self.nodes.schedulers().split(',').map(str::to_owned).collect()
    }

    /// Creates a client.
    pub(crate) async fn client(&self, options: Options) -> Client {
        Client::connect(self.addresses(), options).await.expect("the scheduler answers")
    }

    /// Creates a client that waits out any fault.
    pub(crate) async fn admin(&self) -> Client {
        self.client(Options { timeout: TIMEOUT, ..Options::default() }).await
    }

    /// Returns new connections to the members of `kiva etcd`.
    pub(crate) fn etcd_channels(&self) -> Vec<Channel> {
        let channel = |address| {
            let endpoint = Channel::from_shared(format!("http://{address}")).expect("an address");
            endpoint.connect_timeout(ETCD_TIMEOUT).timeout(ETCD_TIMEOUT).connect_lazy()
        };
        self.addresses().into_iter().map(channel).collect()
    }

    /// Kills the processes of a host.
    pub(crate) fn kill(&mut self, host: usize) {
        for node in self.layout.nodes_on(host) {
            self.kill_node(node);
        }
    }

    pub(crate) fn kill_node(&mut self, node: LaunchedNode) {
        self.nodes.kill(node).expect("a running server");
        self.down.push(node);
    }

    pub(crate) fn signal(&self, host: usize, signal: Signal) {
        for node in self.layout.nodes_on(host) {
            self.nodes.process(node).send(signal);
        }
    }

    pub(crate) fn shift_clock(&self, host: usize, seconds: i64) {
        for node in self.layout.nodes_on(host) {
            self.shims[&node].shift_clock(seconds);
        }
    }

    pub(crate) fn hang_disk(&self, host: usize) {
        for node in self.layout.nodes_on(host) {
            self.shims[&node].hang_syncs();
        }
    }

    pub(crate) fn hang_disk_of_store(&self, host: usize) {
        self.shims[&Store(host)].hang_syncs();
    }

    /// Repairs firewalls, clocks and disks, and starts the processes that were killed.
    pub(crate) fn repair(&mut self) {
        if self.layout.has_firewall() {
            self.net.repair();
        }
        for shim in self.shims.values() {
            shim.repair();
        }
        self.start();
    }

    /// Checks that no process has exited by itself or panicked.
    pub(crate) fn check(&mut self) {
        self.nodes.check().expect("no node fails");
    }

    /// Returns the first line of `kiva ctl status`.
    pub(crate) fn status(&self) -> String {
        let schedulers = self.nodes.schedulers();
        let arguments = ["ctl", "--schedulers", &schedulers, "status"];
        let output = Command::new(binary()).args(arguments).output().expect("the binary runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        format!("status: {}", text.lines().next().unwrap_or_default())
    }

    /// Returns how far a new timestamp is ahead of this machine's clock.
    pub(crate) async fn timestamp_lead_s(&self) -> i64 {
        let timestamp = self.admin().await.timestamp().await.expect("the scheduler answers");
        let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock after 1970");
        (timestamp.physical_ms() / 1_000) as i64 - now.as_secs() as i64
    }
}

/// Returns the binary to test: that of this build, or `KIVA_BIN`.
fn binary() -> OsString {
    std::env::var_os("KIVA_BIN").unwrap_or_else(|| env!("CARGO_BIN_EXE_kiva").into())
}
