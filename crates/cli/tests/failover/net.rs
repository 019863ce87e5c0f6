//! Network of the cluster, with faults of single hosts.
//!
//! The loopback interface allows no faults. With *namespaces* each host has its own network,
//! connected to a bridge by a virtual cable:
//!
//! ```text
//!   test, scheduler ── bridge ══ host end ─ cable ─ eth0 ── host 0
//!        .1               ╚═════ host end ─ cable ─ eth0 ── host 1 …         .10 .11 …
//! ```
//!
//! The queueing discipline `blackhole` at either end of a cable drops all packets silently, like a
//! broken switch: connections are neither refused nor reset. Rules of nftables in a namespace drop
//! packets by sender and port, just as silently.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// Number of hosts with a namespace, and of replicas.
pub(crate) const HOSTS: usize = 3;

/// Number of networks created by this process, for unique names and addresses.
static NETWORKS: AtomicU32 = AtomicU32::new(0);

/// Network of the processes.
pub(crate) enum Net {
    /// Loopback interface with an address per store, so that no outgoing connection can take the
    /// port of a stopped store.
    Loopback,
    /// Network namespaces, one per store.
    Namespaces(Namespaces),
}

/// Packets of a store that are dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Partition {
    /// All packets.
    Both,
    /// Packets to the store.
    To,
    /// Packets from the store.
    From,
    /// Packets from the store to other stores, but not to clients and the scheduler.
    FromStores,
}

/// Bridge with a namespace for each store. Removed on drop.
pub(crate) struct Namespaces {
    /// Prefix of all names.
    name: String,
    /// First three parts of all addresses.
    subnet: String,
}

impl Net {
    /// Creates the namespaces, or returns the reason why this machine does not allow it.
    pub(crate) fn namespaces() -> Result<Self, String> {
        let number = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let process = std::process::id();
        let net = Namespaces {
            name: format!("kv{}x{number}", process % 100_000),
            // A rarely used range of private addresses.
            subnet: format!("10.{}.{}", 200 + number % 50, process % 250),
        };
        net.set_up()?;
        Ok(Self::Namespaces(net))
    }

    /// Creates the namespaces, each with an empty firewall.
    pub(crate) fn namespaces_with_firewall() -> Result<Self, String> {
        let net = Self::namespaces()?;
        let chain =
            |hook| format!("add chain ip faults {hook} {{ type filter hook {hook} priority 0; }}");
        let commands = format!("add table ip faults; {}; {}", chain("input"), chain("output"));
        (0..HOSTS).try_for_each(|host| net.try_nft(host, &commands))?;
        Ok(net)
    }

    /// Returns the address of a scheduler that runs on none of the hosts.
    pub(crate) fn scheduler(&self) -> String {
        match self {
            Self::Loopback => "127.0.0.1".to_owned(),
            Self::Namespaces(net) => format!("{}.1", net.subnet),
        }
    }

    /// Returns the address of a host.
    pub(crate) fn address(&self, host: usize) -> String {
        match self {
            Self::Loopback => format!("127.0.0.{}", 10 + host),
            Self::Namespaces(net) => net.host(host),
        }
    }

    /// Returns the command prefix that runs a process in the network of a store.
    pub(crate) fn prefix(&self, store: usize) -> Vec<String> {
        match self {
            Self::Loopback => Vec::new(),
            Self::Namespaces(net) => {
                ["ip", "netns", "exec", &net.namespace(store)].map(str::to_owned).into()
            }
        }
    }

    /// Starts or stops dropping packets of a store.
    pub(crate) fn partition(&self, store: usize, partition: Partition, on: bool) {
        let Self::Namespaces(net) = self else { panic!("loopback cannot be partitioned") };
        net.partition(store, partition, on).expect("a namespace of this test");
    }

    /// Drops the packets between these hosts that match `packets`, an expression of nftables.
    pub(crate) fn drop_packets(&self, from: &[usize], to: &[usize], packets: &str) {
        let senders = Vec::from_iter(from.iter().map(|host| self.address(*host))).join(", ");
        let rule = format!("add rule ip faults input ip saddr {{ {senders} }} {packets} drop");
        for host in to {
            self.nft(*host, &rule);
        }
    }

    /// Drops all packets to a port, also those of clients.
    pub(crate) fn close_port(&self, host: usize, port: u16) {
        self.nft(host, &format!("add rule ip faults input tcp dport {port} drop"));
    }

    /// Drops all packets that enter or leave a host.
    pub(crate) fn isolate(&self, host: usize) {
        self.nft(
            host,
            "add rule ip faults input iif eth0 drop; add rule ip faults output oif eth0 drop",
        );
    }

    /// Empties all firewalls.
    pub(crate) fn repair(&self) {
        for host in 0..HOSTS {
            self.nft(host, "flush table ip faults");
        }
    }

    fn nft(&self, host: usize, commands: &str) {
        self.try_nft(host, commands).expect("a firewall of this test");
    }

    fn try_nft(&self, host: usize, commands: &str) -> Result<(), String> {
        let Self::Namespaces(net) = self else { panic!("loopback has no firewall") };
        run(&format!("ip netns exec {} nft {commands}", net.namespace(host)))
    }
}

impl Namespaces {
    fn namespace(&self, store: usize) -> String {
        format!("{}s{store}", self.name)
    }

    fn host_end(&self, store: usize) -> String {
        format!("{}h{store}", self.name)
    }

    fn host(&self, store: usize) -> String {
        format!("{}.{}", self.subnet, 10 + store)
    }

    fn set_up(&self) -> Result<(), String> {
        let Self { name, subnet } = self;
        run(&format!("ip link add {name} type bridge"))?;
        run(&format!("ip addr add {subnet}.1/24 dev {name}"))?;
        run(&format!("ip link set {name} up"))?;
        for store in 0..HOSTS {
            let (namespace, end, host) =
                (self.namespace(store), self.host_end(store), self.host(store));
            run(&format!("ip netns add {namespace}"))?;
            run(&format!("ip link add {end} type veth peer name eth0 netns {namespace}"))?;
            run(&format!("ip link set {end} master {name} up"))?;
            run(&format!("ip -n {namespace} addr add {host}/24 dev eth0"))?;
            run(&format!("ip -n {namespace} link set eth0 up"))?;
            run(&format!("ip -n {namespace} link set lo up"))?;
            // Tests the faults once, so that an unsupported one skips the test instead of failing
            // it.
            for on in [true, false] {
                self.partition(store, Partition::Both, on)?;
            }
        }
        Ok(())
    }

    fn partition(&self, store: usize, partition: Partition, on: bool) -> Result<(), String> {
        let (namespace, end) = (self.namespace(store), self.host_end(store));
        let verb = if on { "add" } else { "del" };
        if matches!(partition, Partition::Both | Partition::To) {
            run(&format!("tc qdisc {verb} dev {end} root blackhole"))?;
        }
        if matches!(partition, Partition::Both | Partition::From) {
            run(&format!("tc -n {namespace} qdisc {verb} dev eth0 root blackhole"))?;
        }
        if partition == Partition::FromStores {
            for other in (0..HOSTS).filter(|other| *other != store) {
                let host = self.host(other);
                run(&format!("ip -n {namespace} route {verb} blackhole {host}/32"))?;
            }
        }
        Ok(())
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // The setup may have failed halfway.
        for store in 0..HOSTS {
            let _ = run(&format!("ip link del {}", self.host_end(store)));
            let _ = run(&format!("ip netns del {}", self.namespace(store)));
        }
        let _ = run(&format!("ip link del {}", self.name));
    }
}

/// Runs a system command.
pub(crate) fn run(command: &str) -> Result<(), String> {
    let mut words = command.split(' ');
    let program = words.next().expect("a command has a name");
    let output = Command::new(program)
        .args(words)
        .output()
        .map_err(|error| format!("`{command}`: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err(format!("`{command}`: {}", stderr.trim_end()))
    }
}
