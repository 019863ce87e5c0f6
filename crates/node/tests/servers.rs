//! Servers with sockets, on real directories.

use std::net::TcpListener;

use futures_executor::block_on;
use kiva_node::{ClusterListeners, ClusterOptions, Servers};

/// With `--store-port 0` this happens to a playground by chance.
#[test]
fn stores_restart_on_the_former_ports_of_each_other() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let sockets = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let run = |order: [usize; 3]| {
        let stores = order.map(|at| sockets[at].try_clone().expect("a descriptor").into()).into();
        let others = ClusterListeners::loopback(1, 0).expect("free ports");
        let listeners = ClusterListeners { stores, ..others };
        let servers = Servers::start(dir.path(), &ClusterOptions::default(), listeners);
        let servers = servers.expect("the servers start");
        block_on(servers.ready());
        Vec::from_iter(servers.stores().map(|store| store.id()))
    };
    assert_eq!(run([0, 1, 2]), run([1, 2, 0]));
}
