//! Cluster versions, drains and checks of the configuration. `compat/upgrade` runs two binaries.

use std::fs;
use std::path::Path;

use kiva_base::ClusterVersion;
use kiva_engine::tree::{Options, TreeEngine};
use kiva_engine::{Cf, Engine, WriteBatch};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::{TestDir, objects, replicated};
use crate::monitoring::{eventually, get, is_alive_but_not_ready, scrape};
use crate::process::{Server, kiva};

fn json(server: &Server, args: &[&str]) -> Value {
    let lines = server.ctl(&[args, &["--json"]].concat()).done();
    serde_json::from_str(lines.lines().next().expect("an object")).expect("an object a line")
}

fn wait_for_status(server: &Server, holds: impl Fn(&Value) -> bool) {
    eventually(|| holds(&json(server, &["upgrade", "status"])).then_some(()));
}

fn wait_until_ready(address: &str) {
    eventually(|| (get(address, "/readyz").0 == 200).then_some(()));
}

fn wait_for_check(server: &Server) {
    eventually(|| (server.ctl(&["upgrade", "check"]).code == Some(0)).then_some(()));
}

/// Starts the only member of a cluster.
fn member(dir: &Path, settings: &str) -> Server {
    let file = dir.join("scheduler.toml");
    let fixed = format!(
        "[scheduler]\nname = 'one'\naddr = '127.0.0.1:0'\npeer-addr = '127.0.0.1:0'\n\
         data-dir = '{}'\n",
        dir.display()
    );
    fs::write(&file, fixed + settings).expect("a temporary directory");
    Server::start(&["scheduler", "--config", file.to_str().expect("UTF-8 paths")])
}

/// Creates the directory of a member as a binary of version 1 leaves it.
fn member_of_version_1(dir: &Path) {
    let server = member(dir, "");
    // Afterwards the log has no entry left that would found etcd's group again.
    wait_until_ready(&server.address);
    assert!(server.signal(Signal::TERM).status.success());
    // Resets the generation, by which the member would miss its folder `etcd`.
    let path = dir.to_str().expect("UTF-8 paths");
    kiva(&["ctl", "recover", "member", "--data-dir", path, "--yes"]).done();
    let engine = TreeEngine::open(dir.join("data"), Options::default()).expect("a stopped member");
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, b"s/version");
    batch.delete(Cf::Write, b"etcd-founder");
    batch.delete(Cf::Local, b"v");
    engine.write(&batch).and_then(|()| engine.flush()).expect("a working disk");
    fs::remove_dir_all(dir.join("etcd")).expect("the group was founded");
}

#[test]
fn a_held_upgrade_keeps_new_features_disabled_until_it_is_resumed() {
    let dir = tempfile::tempdir().unwrap();
    member_of_version_1(dir.path());
    let server = member(dir.path(), "");
    wait_for_status(&server, |status| status["finishes_in_s"].as_u64() > Some(80_000));
    let held = json(&server, &["upgrade", "hold"]);
    assert_eq!((&held["cluster_version"], &held["finishes_in_s"]), (&1.into(), &Value::Null));
    assert!(server.signal(Signal::TERM).status.success());

    let current = ClusterVersion::CURRENT.0;
    let server = member(dir.path(), "upgrade-delay-ms = 0");
    wait_for_status(&server, |status| status["nodes"][0]["binary_version"] == current);
    let refused = server.ctl(&["config", "set", "merges-max", "1"]);
    assert!(refused.stderr.contains("kiva ctl upgrade finish"), "{refused:?}");
    wait_until_ready(&server.address);
    assert!(!dir.path().join("etcd").exists());

    server.ctl(&["upgrade", "resume"]).done();
    wait_for_status(&server, |status| status["nodes"][0]["version_in_use"] == current);
    server.ctl(&["config", "set", "merges-max", "1"]).done();
}

#[test]
fn a_drained_store_leads_nothing_until_the_drain_is_cancelled() {
    let server = Server::playground(&[]);
    replicated(&server, 3);
    wait_for_check(&server);
    let stores = server.ctl(&["store", "list", "--json"]).done();
    let stores = stores.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let store = stores.max_by_key(|store| store["leaders"].as_u64()).unwrap();
    let id = store["id"].to_string();
    let status_address = store["status_address"].as_str().unwrap();
    let draining = || {
        let status = json(&server, &["upgrade", "status"]);
        assert_eq!(status["cluster_version"], status["target_version"]);
        let nodes = status["nodes"].as_array().unwrap().iter();
        let nodes = nodes.filter(|node| node["is_draining"] == true);
        nodes.map(|node| node["id"].to_string()).collect::<Vec<_>>()
    };

    server.ctl(&["store", "drain", &id, "--timeout", "120"]).done();
    assert_eq!(json(&server, &["store", "show", &id])["leaders"], 0);
    assert_eq!(draining(), [id.as_str()]);
    is_alive_but_not_ready(status_address, "[-]drain");
    server.ctl(&["raw", "put", "k", "v"]).done();

    let stores = objects(&server.ctl(&["store", "list", "--json"]).done());
    let other = stores.iter().find(|it| it["id"] != store["id"]).unwrap()["id"].to_string();
    let second_drain = || server.ctl(&["store", "drain", &other, "--timeout=2"]).stderr;
    eventually(|| second_drain().contains("cannot stop").then_some(()));
    assert_eq!(draining(), [id.as_str()]);

    server.ctl(&["store", "drain", &id, "--cancel"]).done();
    assert_eq!(draining(), [""; 0]);
    wait_until_ready(status_address);
    assert_eq!(server.ctl(&["store", "drain", "999"]).code, Some(1));
}

#[test]
fn no_store_can_stop_while_another_reaches_only_the_scheduler() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let [_first, second, third] = ["a", "b", "c"].map(|name| dir.store(name, &scheduler));
    replicated(&scheduler, 3);
    wait_for_check(&scheduler);
    assert!(third.signal(Signal::TERM).status.success());

    let [nowhere, probes] = [(); 2].map(|()| kiva_launcher::free_address());
    let third = dir.store_at("c", &scheduler, ["127.0.0.1:0", &nowhere, &probes]);
    scheduler.ctl(&["raw", "put", "k", "v"]).done();
    let drain = || scheduler.ctl(&["store", "drain", &second.address, "--timeout=3"]);
    eventually(|| drain().stderr.contains("would have to wait").then_some(()));
    let check = scheduler.ctl(&["upgrade", "check"]);
    assert!(check.code == Some(1) && check.stdout.contains("would have to wait"), "{check:?}");
    is_alive_but_not_ready(&probes, "[-]caught_up");
    let stores_with = |gauge: &str| {
        let series = format!("{gauge}{{node=\"store");
        let samples = scrape(&scheduler.address).into_iter();
        samples.filter(|(name, value)| name.starts_with(&series) && *value == 1.0).count()
    };
    let gauges = || ["kiva_node_behind", "kiva_node_can_stop"].map(stores_with);
    // Only the store that is behind can stop.
    eventually(|| (gauges() == [1, 1]).then_some(()));

    third.kill();
    let _third = dir.store("c", &scheduler);
    wait_for_check(&scheduler);
    eventually(|| (gauges() == [0, 3]).then_some(()));
    for store in objects(&scheduler.ctl(&["store", "list", "--json"]).done()) {
        wait_until_ready(store["status_address"].as_str().unwrap());
    }
}

/// One of two voters cannot win an election, so it leads only by a transfer.
#[test]
fn a_stopping_store_hands_its_leaders_over_with_or_without_the_scheduler() {
    for change in ["resume", "pause"] {
        let dir = TestDir::new();
        let scheduler = dir.scheduler("one");
        scheduler.ctl(&["config", "set", "election-timeout-ms", "5000"]).done();
        scheduler.ctl(&["scheduler", change, "leaders"]).done();
        let [first, second] = ["a", "b"].map(|name| dir.store(name, &scheduler));
        let regions = replicated(&scheduler, 2).len();
        assert!(first.signal(Signal::TERM).status.success());
        eventually(|| {
            let stores = objects(&scheduler.ctl(&["store", "list", "--json"]).done());
            stores
                .into_iter()
                .find(|it| it["address"] == second.address && it["leaders"] == regions)
        });
    }
}

#[test]
fn check_config_names_the_wrong_setting_and_starts_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let data = path("new/data");
    let below_file = path("file/data");
    fs::write(path("file"), "[store]\nmemory = 1\n").unwrap();
    let store = ["store", "--check-config", "--schedulers", "127.0.0.1:1", "--data-dir"];
    let scheduler = ["scheduler", "--check-config", "--name", "one", "--data-dir"];
    for command in [store, scheduler] {
        assert!(kiva(&[&command[..], &[&data]].concat()).done().contains("is valid"));
    }
    let cases: [(_, &[&str], _); 4] = [
        (store, &[&below_file], "is not a directory"),
        (store, &[&data, "--config", &path("file")], "unknown field `memory`"),
        (store, &[&data, "--addr", "127.0.0.1:20180"], "has the port of `store.addr`"),
        (scheduler, &[&below_file], "`scheduler.data-dir`"),
    ];
    for (command, more, words) in cases {
        let result = kiva(&[&command[..], more].concat());
        assert_eq!(result.code, Some(2), "{result:?}");
        assert!(result.stderr.contains(words), "{result:?}");
    }
    assert!(!dir.path().join("new").exists());
}
