//! Faults, and the clusters that suffer them. "The host" leads the written region, and the
//! scheduler or etcd's group if it runs a member.

use std::fmt;
use std::time::Duration;

use kiva_base::Key;
use kiva_client::KeyMode;
use kiva_launcher::LaunchedNode::Store;
use kiva_launcher::Signal;

use crate::cluster::Layout::{self, Etcd, Kv, Members, Stores};
use crate::cluster::{CLIENT_PORT, Cluster, PEER_PORT, STORE_PORT};
use crate::load;
use crate::net::{HOSTS, Net, Partition};

/// Step of a wall clock in seconds.
const CLOCK_STEP_S: i64 = 3 * 60 * 60;

/// Shortens the time until the peers of a lost store are replaced, half an hour by default. Stores
/// send a heartbeat every ten seconds.
const QUICK_REPLACEMENT: &str = "[scheduler]\nstore-down-ms = 15000\n";

/// Fault of a host or of the network between hosts, or another event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    /// The processes of the host get `kill -9`, and restart on their directories.
    Kill,
    /// The store gets `kill -9`, and a new one starts in an empty directory.
    Replace,
    /// The host's cable drops packets, which needs no firewall.
    Cable(Partition),
    /// No fault: the region splits in the middle of the written keys.
    Split,
    /// No fault: two stores join and one is decommissioned.
    Move,
    /// The host loses all packets.
    Isolate,
    /// The same, until TCP has backed off and the scheduler has given up on the store.
    Long,
    /// The host loses power: its processes end, and no connection is reset.
    DeadHost,
    /// The host is cut off from the other hosts, but not from clients.
    CutPeers,
    /// The host receives nothing from the other hosts.
    Deaf,
    /// The other hosts receive nothing from it.
    Mute,
    /// The other hosts cannot connect to it; it can connect to them.
    ClosedPorts,
    /// The host cannot connect to the others; they can connect to it.
    NoDialing,
    /// The host is cut off from one other host; the third reaches both.
    Bridge,
    /// No store reaches the scheduler.
    NoScheduler,
    /// The store that leads the region is cut off from the other stores.
    CutStore,
    /// The store that leads the region is cut off from stores, scheduler and clients.
    DarkStore,
    /// All stores are cut off from each other, but reach the scheduler.
    CutAllStores,
    /// All hosts are cut off from each other.
    Blackout,
    /// Each host is isolated in turn.
    Rolling,
    /// A fifth of the packets between hosts is lost.
    Loss,
    /// The processes of the host are stopped by `SIGSTOP`.
    Freeze,
    /// The wall clock of the host steps by three hours, forward and back in alternate rounds.
    Clock,
    /// The host is cut off from the others, one of which is three hours ahead.
    ClockElection,
    /// Syncs of the host hang.
    Disk,
    /// Syncs of the store that leads the region hang.
    DiskStore,
}

/// Names of the faults, and the layouts in which they have that name.
const FAULTS: [(Fault, &str, &[Layout]); 31] = [
    (Fault::Kill, "kill", &[Stores]),
    (Fault::Freeze, "pause", &[Stores]),
    (Fault::Cable(Partition::Both), "cut", &[Stores]),
    (Fault::Cable(Partition::To), "deaf", &[Stores]),
    (Fault::Cable(Partition::From), "mute", &[Stores]),
    (Fault::Cable(Partition::FromStores), "apart", &[Stores]),
    (Fault::Replace, "replace", &[Stores]),
    (Fault::Split, "split", &[Stores]),
    (Fault::Move, "move", &[Stores]),
    (Fault::Kill, "scheduler", &[Members]),
    (Fault::Isolate, "isolate", &[Kv, Etcd]),
    (Fault::Long, "long", &[Kv, Etcd]),
    (Fault::DeadHost, "dead-host", &[Kv, Etcd]),
    (Fault::CutPeers, "cut-peers", &[Kv, Etcd]),
    (Fault::Deaf, "deaf", &[Kv, Etcd]),
    (Fault::Mute, "mute", &[Kv, Etcd]),
    (Fault::ClosedPorts, "closed-ports", &[Kv, Etcd]),
    (Fault::NoDialing, "no-dialing", &[Kv, Etcd]),
    (Fault::Bridge, "bridge", &[Kv, Etcd]),
    (Fault::NoScheduler, "no-scheduler", &[Kv]),
    (Fault::CutStore, "cut-store", &[Kv]),
    (Fault::DarkStore, "dark-store", &[Kv]),
    (Fault::CutAllStores, "cut-all-stores", &[Kv]),
    (Fault::Blackout, "blackout", &[Kv, Etcd]),
    (Fault::Rolling, "rolling", &[Kv, Etcd]),
    (Fault::Loss, "loss", &[Kv, Etcd]),
    (Fault::Freeze, "freeze", &[Kv, Etcd]),
    (Fault::Clock, "clock", &[Kv, Etcd]),
    (Fault::ClockElection, "clock-election", &[Kv]),
    (Fault::Disk, "disk", &[Kv, Etcd]),
    (Fault::DiskStore, "disk-store", &[Kv]),
];

/// Fault with the layout that suffers it, named like `kill` or `kv:isolate`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Scenario {
    pub(crate) layout: Layout,
    pub(crate) fault: Fault,
    name: &'static str,
}

impl Scenario {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        [Stores, Members, Kv, Etcd].into_iter().flat_map(|layout| {
            let faults = FAULTS.into_iter().filter(move |it| it.2.contains(&layout));
            faults.map(move |(fault, name, _)| Self { layout, fault, name })
        })
    }

    /// True for the name of this scenario, and for that of its group.
    pub(crate) fn is_selected_by(self, name: &str) -> bool {
        Some(name) == self.group() || name == self.to_string()
    }

    fn group(self) -> Option<&'static str> {
        match self.layout {
            Stores | Members => None,
            Kv => Some("kv"),
            Etcd => Some("etcd"),
        }
    }

    /// Starts a cluster that can suffer the fault, or returns the reason why this machine does not
    /// allow it.
    pub(crate) fn start_cluster(self) -> Result<Cluster, String> {
        let net = match self.fault {
            _ if self.layout.has_firewall() => Net::namespaces_with_firewall()?,
            Fault::Cable(_) => Net::namespaces()?,
            _ => Net::Loopback,
        };
        let mut cluster = Cluster::new(self.layout, net);
        if self.fault.needs_shim() {
            cluster.preload_shim()?;
        }
        if self.fault == Fault::Replace {
            cluster.nodes.configure("scheduler", QUICK_REPLACEMENT).expect("a writable file");
        }
        cluster.start();
        Ok(cluster)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.group() {
            Some(group) => write!(f, "{group}:{}", self.name),
            None => f.write_str(self.name),
        }
    }
}

impl Fault {
    /// True if the fault hits a host whose member does not lead the scheduler.
    pub(crate) fn spares_the_scheduler(self) -> bool {
        matches!(self, Self::CutStore | Self::DarkStore | Self::DiskStore)
    }

    pub(crate) fn leaves_a_majority(self) -> bool {
        !matches!(self, Self::CutAllStores | Self::Blackout)
    }

    fn needs_shim(self) -> bool {
        matches!(self, Self::Clock | Self::ClockElection | Self::Disk | Self::DiskStore)
    }

    /// Returns the hosts that the fault hits, one after another.
    pub(crate) fn hosts(self, first: usize) -> impl Iterator<Item = usize> {
        let count = if self == Self::Rolling { HOSTS } else { 1 };
        (first..first + count).map(|host| host % HOSTS)
    }

    /// Returns the minimum duration of a fault behind firewalls. Effects that take long to appear
    /// do not depend on a race, so only the first round waits for them.
    pub(crate) fn duration(self, round: usize) -> Duration {
        Duration::from_secs(match (self, round) {
            (Self::Long, 0) => 65,
            (Self::Blackout | Self::CutAllStores | Self::NoScheduler, 0) => 30,
            (Self::Long, _) => 8,
            // The scheduler notices its disk only with the next window of timestamps.
            (Self::Disk | Self::Loss, _) => 4,
            _ => 2,
        })
    }

    pub(crate) async fn begin(self, cluster: &mut Cluster, host: usize, round: usize) {
        let [next, last] = [1, 2].map(|step| (host + step) % HOSTS);
        let own = &[host][..];
        let others = &[next, last][..];
        let all = &[host, next, last][..];
        let net = &cluster.net;
        let cut = |one, other, packets: &str| {
            net.drop_packets(one, other, packets);
            net.drop_packets(other, one, packets);
        };
        let cut_all = |packets: &str| {
            cut(own, others, packets);
            cut(&others[..1], &others[1..], packets);
        };
        let to_servers = format!("tcp dport {{ {CLIENT_PORT}, {PEER_PORT}, {STORE_PORT} }}");
        let to_scheduler = format!("tcp dport {CLIENT_PORT}");
        let to_store = format!("tcp dport {STORE_PORT}");
        match self {
            Self::Kill | Self::Replace => cluster.kill(host),
            Self::Cable(partition) => net.partition(host, partition, true),
            Self::Split => split(cluster, load::middle(round)).await,
            Self::Move => unreachable!("it has no rounds"),
            Self::Isolate | Self::Long | Self::Rolling => net.isolate(host),
            Self::DeadHost => {
                net.isolate(host);
                cluster.kill(host);
            }
            Self::CutPeers => cut(own, others, ""),
            Self::Deaf => net.drop_packets(others, own, ""),
            Self::Mute => net.drop_packets(own, others, ""),
            Self::ClosedPorts => net.drop_packets(others, own, &to_servers),
            Self::NoDialing => net.drop_packets(own, others, &to_servers),
            Self::Bridge => cut(own, &others[..1], ""),
            Self::NoScheduler => net.drop_packets(all, all, &to_scheduler),
            Self::CutStore => cut(own, others, &to_store),
            Self::DarkStore => {
                net.close_port(host, STORE_PORT);
                net.drop_packets(own, others, &to_store);
                net.drop_packets(own, all, &to_scheduler);
            }
            Self::CutAllStores => cut_all(&to_store),
            Self::Blackout => cut_all(""),
            Self::Loss => cut_all("numgen random mod 100 < 20"),
            Self::Freeze => cluster.signal(host, Signal::STOP),
            Self::Clock if round.is_multiple_of(2) => cluster.shift_clock(host, CLOCK_STEP_S),
            Self::Clock => cluster.shift_clock(host, -CLOCK_STEP_S),
            Self::ClockElection => {
                cluster.shift_clock(next, CLOCK_STEP_S);
                cut(own, others, "");
            }
            Self::Disk => cluster.hang_disk(host),
            Self::DiskStore => cluster.hang_disk_of_store(host),
        }
    }

    /// Returns what the cluster says at the end of the fault, where that is of interest.
    pub(crate) async fn observe(self, cluster: &Cluster, round: usize) -> Option<String> {
        match (self, cluster.layout) {
            (Self::CutAllStores | Self::NoScheduler, _) if round == 0 => Some(cluster.status()),
            (Self::Clock | Self::ClockElection, Kv) => {
                Some(format!("timestamps {} min ahead", cluster.timestamp_lead_s().await / 60))
            }
            _ => None,
        }
    }

    pub(crate) fn end(self, cluster: &mut Cluster, host: usize) {
        match self {
            Self::Cable(partition) => cluster.net.partition(host, partition, false),
            Self::Replace => cluster.nodes.erase(Store(host)).expect("a stopped store"),
            Self::Freeze => cluster.signal(host, Signal::CONT),
            _ => {}
        }
        cluster.repair();
    }

    /// Prepares the next round. A store whose disk has hung leads nothing for half a minute, unless
    /// it is restarted.
    pub(crate) fn clean_up(self, cluster: &mut Cluster, host: usize) {
        if matches!(self, Self::Disk | Self::DiskStore) && cluster.layout == Kv {
            cluster.kill_node(Store(host));
            cluster.start();
        }
    }
}

async fn split(cluster: &Cluster, key: Key) {
    let regions = cluster.admin().await.scheduler().split(&[key], KeyMode::Raw).await;
    assert_eq!(regions.expect("the scheduler answers").len(), 1, "one region starts at the key");
}
