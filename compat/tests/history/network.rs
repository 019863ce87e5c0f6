//! Network whose links can be cut.
//!
//! Each store has a network namespace. The test's own namespace has the scheduler and the clients,
//! and routes all packets. A routing rule drops them, so no connection is refused or reset.
//!
//! ```text
//!   scheduler 10.0.0.1 ─┬─ router 10.0.0.3 ─┬─ store 10.0.1.0
//!   clients   10.0.0.2 ─┘                   └─ store 10.0.1.1 …
//! ```

use std::fs;
use std::process::Command;

pub const STORES: usize = 3;
pub const SCHEDULER: &str = "10.0.0.1";
const CLIENTS: &str = "10.0.0.2";
const ROUTER: &str = "10.0.0.3";
const ALL_STORES: &str = "10.0.1.0/24";

/// Other end of a store's link.
#[derive(Clone, Copy, Debug)]
pub enum Link {
    Scheduler,
    Stores,
    /// Loses only the store's packets, so that requests are executed without a reply.
    Clients,
}

/// Creates the stores' namespaces, which end with the test's.
pub fn create() {
    assert!(ip("link show up").is_empty(), "the network is in use: run `compat/run history`");
    ip("link set lo up");
    for address in [SCHEDULER, CLIENTS, ROUTER] {
        ip(&format!("address add {address} dev lo"));
    }
    fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("the namespace is ours");
    // By default, local delivery precedes all other rules.
    ip("rule add priority 2 table local");
    ip("rule delete priority 0");
    for store in 0..STORES {
        let name = format!("store{store}");
        let host = host(store);
        ip(&format!("netns add {name}"));
        ip(&format!("link add {name} up type veth peer name eth0 netns {name}"));
        ip(&format!("route add {host} dev {name} src {CLIENTS}"));
        ip(&format!("-n {name} link set lo up"));
        ip(&format!("-n {name} link set eth0 up"));
        ip(&format!("-n {name} address add {host} peer {ROUTER} dev eth0"));
        ip(&format!("-n {name} route add default via {ROUTER}"));
    }
}

/// Returns a store's IP address.
pub fn host(store: usize) -> String {
    format!("10.0.1.{store}")
}

/// Returns the command prefix that runs a process in a store's namespace.
pub fn prefix(store: usize) -> [String; 4] {
    ["ip", "netns", "exec", &format!("store{store}")].map(str::to_owned)
}

pub fn cut(store: usize, link: Link) {
    change_rules("add", store, link);
}

pub fn heal(store: usize, link: Link) {
    change_rules("delete", store, link);
}

fn change_rules(verb: &str, store: usize, link: Link) {
    let host = &*host(store);
    let directions = match link {
        Link::Scheduler => vec![(host, SCHEDULER), (SCHEDULER, host)],
        Link::Stores => vec![(host, ALL_STORES), (ALL_STORES, host)],
        Link::Clients => vec![(host, CLIENTS)],
    };
    for (from, to) in directions {
        ip(&format!("rule {verb} priority 1 from {from} to {to} blackhole"));
    }
}

fn ip(arguments: &str) -> String {
    kiva_launcher::output(Command::new("ip").args(arguments.split(' '))).expect("ip succeeds")
}
