//! Faults of hosts. "The host" leads the scheduler or etcd's group, and the region.

use std::fmt;
use std::time::Duration;

use rustix::process::Signal;

use super::cluster::{CLIENT_PORT, HOSTS, HostCluster, PEER_PORT, Product, STORE_PORT};

/// Step of a wall clock in seconds.
const CLOCK_STEP_S: i64 = 3 * 60 * 60;

/// Fault of a host, or of the network between hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HostFault {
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

/// Names of the faults, and whether they apply to `kiva etcd`.
const FAULTS: [(HostFault, &str, bool); 21] = [
    (HostFault::Isolate, "isolate", true),
    (HostFault::Long, "long", true),
    (HostFault::DeadHost, "dead-host", true),
    (HostFault::CutPeers, "cut-peers", true),
    (HostFault::Deaf, "deaf", true),
    (HostFault::Mute, "mute", true),
    (HostFault::ClosedPorts, "closed-ports", true),
    (HostFault::NoDialing, "no-dialing", true),
    (HostFault::Bridge, "bridge", true),
    (HostFault::NoScheduler, "no-scheduler", false),
    (HostFault::CutStore, "cut-store", false),
    (HostFault::DarkStore, "dark-store", false),
    (HostFault::CutAllStores, "cut-all-stores", false),
    (HostFault::Blackout, "blackout", true),
    (HostFault::Rolling, "rolling", true),
    (HostFault::Loss, "loss", true),
    (HostFault::Freeze, "freeze", true),
    (HostFault::Clock, "clock", true),
    (HostFault::ClockElection, "clock-election", false),
    (HostFault::Disk, "disk", true),
    (HostFault::DiskStore, "disk-store", false),
];

/// Fault with the product that suffers it, named like `kv:isolate`.
#[derive(Clone, Copy)]
pub(crate) struct HostScenario {
    pub(super) product: Product,
    pub(super) fault: HostFault,
    name: &'static str,
}

impl HostScenario {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        [Product::Kv, Product::Etcd].into_iter().flat_map(|product| {
            let faults = FAULTS.into_iter().filter(move |it| product == Product::Kv || it.2);
            faults.map(move |(fault, name, _)| Self { product, fault, name })
        })
    }

    /// True for the name of this scenario, and for that of its product.
    pub(crate) fn is_selected_by(self, name: &str) -> bool {
        name == self.product.name() || name == self.to_string()
    }
}

impl fmt::Display for HostScenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.product.name(), self.name)
    }
}

impl HostFault {
    /// True if the fault hits a host whose member does not lead the scheduler.
    pub(super) fn spares_the_scheduler(self) -> bool {
        matches!(self, Self::CutStore | Self::DarkStore | Self::DiskStore)
    }

    pub(super) fn leaves_a_majority(self) -> bool {
        !matches!(self, Self::CutAllStores | Self::Blackout)
    }

    pub(super) fn needs_shim(self) -> bool {
        matches!(self, Self::Clock | Self::ClockElection | Self::Disk | Self::DiskStore)
    }

    /// Returns the hosts that the fault hits, one after another.
    pub(super) fn hosts(self, first: usize) -> impl Iterator<Item = usize> {
        let count = if self == Self::Rolling { HOSTS } else { 1 };
        (first..first + count).map(|host| host % HOSTS)
    }

    /// Returns the minimum duration of the fault. Effects that take long to appear do not depend
    /// on a race, so only the first round waits for them.
    pub(super) fn duration(self, round: usize) -> Duration {
        Duration::from_secs(match (self, round) {
            (Self::Long, 0) => 65,
            (Self::Blackout | Self::CutAllStores | Self::NoScheduler, 0) => 30,
            (Self::Long, _) => 8,
            // The scheduler notices its disk only with the next window of timestamps.
            (Self::Disk | Self::Loss, _) => 4,
            _ => 2,
        })
    }

    pub(super) fn begin(self, cluster: &mut HostCluster, host: usize, round: usize) {
        let [next, last] = [1, 2].map(|step| (host + step) % HOSTS);
        let (own, others, all) = (&[host][..], &[next, last][..], &[host, next, last][..]);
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
    pub(super) async fn observe(self, cluster: &HostCluster, round: usize) -> Option<String> {
        match (self, cluster.product) {
            (Self::CutAllStores | Self::NoScheduler, _) if round == 0 => Some(cluster.status()),
            (Self::Clock | Self::ClockElection, Product::Kv) => {
                Some(format!("timestamps {} min ahead", cluster.timestamp_lead_s().await / 60))
            }
            _ => None,
        }
    }

    pub(super) fn end(self, cluster: &mut HostCluster, host: usize) {
        cluster.repair();
        if self == Self::Freeze {
            cluster.signal(host, Signal::CONT);
        }
    }

    /// Prepares the next round. A store whose disk has hung leads nothing for half a minute, unless
    /// it is restarted.
    pub(super) fn clean_up(self, cluster: &mut HostCluster, host: usize) {
        if matches!(self, Self::Disk | Self::DiskStore) {
            cluster.restart_store(host);
        }
    }
}
