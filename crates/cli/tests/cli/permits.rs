//! Permits to stop stores, members and zones.

use std::thread;

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{TestDir, objects, replicated};
use crate::monitoring::{eventually, get};
use crate::process::{CommandResult, Server, kiva};

/// Three members and three stores, one of each in the zones a, b and c.
pub(crate) struct ThreeZones {
    pub(crate) dir: TestDir,
    /// Client addresses of the members, with commas.
    pub(crate) schedulers: String,
    /// Command lines and running processes: the members, then the stores.
    nodes: Vec<(String, Option<Server>)>,
}

impl ThreeZones {
    pub(crate) fn start() -> Self {
        let dir = TestDir::new();
        let [clients, peers] = [(); 2].map(|()| [(); 3].map(|()| kiva_launcher::free_address()));
        let schedulers = clients.each_ref().map(ToString::to_string).join(",");
        let [a, b, c] = &peers;
        let zones = || ["a", "b", "c"].into_iter().enumerate();
        let members = zones().map(|(at, zone)| {
            format!(
                "scheduler --name {zone} --zone {zone} --data-dir {} --addr {} --peer-addr {} \
                 --initial-cluster a={a},b={b},c={c}",
                dir.path(&format!("member-{zone}")),
                clients[at],
                peers[at],
            )
        });
        let stores = zones().map(|(_, zone)| {
            let [address, status] = [(); 2].map(|()| kiva_launcher::free_address());
            format!(
                "store --labels zone={zone} --data-dir {} --addr {address} --status-addr {status} \
                 --schedulers {schedulers}",
                dir.path(&format!("store-{zone}"))
            )
        });
        let nodes = members.chain(stores).map(|line| (line, None)).collect();
        let mut cluster = Self { dir, schedulers, nodes };
        cluster.start_nodes(&[0, 1, 2, 3, 4, 5]);
        replicated(cluster.nodes[0].1.as_ref().expect("it runs"), 3);
        eventually(|| (cluster.ctl("upgrade check").code == Some(0)).then_some(()));
        cluster
    }

    /// Starts nodes side by side, because a member waits for the others.
    pub(crate) fn start_nodes(&mut self, positions: &[usize]) {
        thread::scope(|scope| {
            let nodes = self.nodes.iter_mut().enumerate();
            for (_, (line, server)) in nodes.filter(|(at, _)| positions.contains(at)) {
                scope.spawn(|| *server = Some(Server::start(&Vec::from_iter(line.split(' ')))));
            }
        });
    }

    pub(crate) fn stop(&mut self, position: usize, signal: Signal) {
        self.nodes[position].1.take().expect("it runs").signal(signal);
    }

    pub(crate) fn ctl(&self, line: &str) -> CommandResult {
        let words = ["ctl", "--schedulers", &self.schedulers].into_iter().chain(line.split(' '));
        kiva(&Vec::from_iter(words))
    }

    /// Returns the id of the store in a zone.
    fn store(&self, zone: &str) -> String {
        let status = objects(&self.ctl("status --json").stdout).remove(0);
        let mut stores = status["stores"].as_array().expect("a list").iter();
        stores.find(|it| it["labels"][0][1] == zone).expect("it has one")["id"].to_string()
    }

    /// Returns the number of nodes with a permit; `None` without a leader.
    fn permits(&self) -> Option<usize> {
        let status = objects(&self.ctl("status --json").stdout).pop()?;
        let nodes = ["members", "stores"].into_iter().filter_map(|it| status[it].as_array());
        let has_permit = |node: &&Value| !node["standing"]["permit_expires_in_s"].is_null();
        status["fault_tolerance"].is_object().then(|| nodes.flatten().filter(has_permit).count())
    }
}

#[test]
fn one_of_two_operators_wins_and_keeps_the_permit_through_a_restart_of_all_members() {
    let mut cluster = ThreeZones::start();
    let drains = ["a", "b"].map(|zone| format!("store drain {} --timeout 20", cluster.store(zone)));
    let results = thread::scope(|scope| {
        let running = drains.each_ref().map(|line| scope.spawn(|| cluster.ctl(line)));
        running.map(|it| it.join().unwrap())
    });
    let loser = results.iter().position(|it| it.code == Some(1)).expect("one is refused");
    assert_eq!(results[1 - loser].code, Some(0), "{results:?}");
    assert!(results[loser].stderr.contains("which has a permit to stop"), "{results:?}");
    assert_eq!(cluster.permits(), Some(1), "a refusal changes nothing");

    for member in 0..3 {
        cluster.stop(member, Signal::KILL);
    }
    cluster.start_nodes(&[0, 1, 2]);
    let again = || cluster.ctl(&drains[loser].replace(" 20", " 1"));
    eventually(|| again().stderr.contains("which has a permit to stop").then_some(()));

    let winner = 3 + (1 - loser);
    cluster.stop(winner, Signal::TERM);
    cluster.ctl("txn put k v").done();
    cluster.start_nodes(&[winner]);
    eventually(|| (cluster.ctl(&drains[loser]).code == Some(0)).then_some(()));
    assert_eq!(cluster.permits(), Some(1));
}

#[test]
fn a_drained_zone_can_stop_and_no_other_node_meanwhile() {
    let mut cluster = ThreeZones::start();
    let drained = cluster.ctl("zone drain a --timeout 120").done();
    assert_eq!(drained, "zone a leads no region: restart it within 600s\n");
    assert_eq!(cluster.permits(), Some(2));
    let refused = cluster.ctl("member drain b --timeout 1");
    assert!(refused.stderr.contains("member b cannot stop: writes would have to"), "{refused:?}");
    assert_eq!([refused.code, cluster.ctl("zone drain d").code], [Some(1); 2]);

    cluster.stop(0, Signal::KILL);
    cluster.stop(3, Signal::KILL);
    cluster.ctl("txn put k v").done();
    cluster.start_nodes(&[0, 3]);
    eventually(|| (cluster.permits() == Some(0)).then_some(()));
    cluster.ctl("member drain b --timeout 120").done();
    cluster.ctl("member drain b --cancel").done();
    assert_eq!(cluster.permits(), Some(0));
}

#[test]
fn an_empty_store_is_not_ready_and_none_can_stop_until_it_has_its_replicas() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let [first, _second] = ["a", "b"].map(|name| dir.store(name, &scheduler));
    replicated(&scheduler, 2);
    let drain = |more| scheduler.ctl(&["store", "drain", &first.address, more]);
    assert!(drain("--timeout=120").stderr.contains("fewer than three voters"));
    drain("--cancel").done();

    // It reaches the scheduler, but no snapshot reaches it.
    let [nowhere, probes] = [(); 2].map(|()| kiva_launcher::free_address());
    let third = dir.store_at("c", &scheduler, ["127.0.0.1:0", &nowhere, &probes]);
    let refused = drain("--timeout=3");
    assert!(refused.stderr.contains("would have to wait for a further voter"), "{refused:?}");
    assert_eq!(scheduler.ctl(&["upgrade", "check"]).code, Some(1));
    assert!(get(&probes, "/readyz").1.contains("[-]caught_up"));

    third.kill();
    let _third = dir.store_at("c", &scheduler, [&nowhere, &nowhere, &probes]);
    eventually(|| (get(&probes, "/readyz").0 == 200).then_some(()));
    assert_eq!(drain("--timeout=120").stderr, "");
}

#[test]
fn a_copied_address_is_refused_also_after_a_cold_start() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let any = "127.0.0.1:0";
    let address = kiva_launcher::free_address();
    let owner = dir.store_at("a", &scheduler, [&address, &address, any]);
    let other = dir.store("b", &scheduler);
    for server in [owner, other, scheduler] {
        server.kill();
    }

    // Until the first region is loaded, its store counts as empty and is refused in any case.
    let scheduler = dir.scheduler("one");
    eventually(|| (!scheduler.ctl(&["region", "list", "--json"]).stdout.is_empty()).then_some(()));
    let _other = dir.store_at("b", &scheduler, [any, &address, any]);
    let flags = ["--addr", &address, "--status-addr", any, "--schedulers", &scheduler.address];
    let owner = kiva(&[&["store", "--data-dir", &dir.path("a")][..], &flags].concat());
    let reason = format!("address {address} is already used by store");
    assert!(owner.code != Some(0) && owner.stderr.contains(&reason), "{owner:?}");
}
