//! Recovery of real processes from a lost majority of stores, and from a lost scheduler.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::rpc::RegionOrder;
use kiva_client::{Client, Options};
use kiva_net::Dialer;
use kiva_proto::kivapb::DescribeStoreRequest;
use kiva_proto::kivapb::cluster_client::ClusterClient;
use kiva_proto::pdpb::RequestHeader;
use rustix::process::Signal;
use serde_json::json;

use crate::accounts::region_of;
use crate::cluster::{TestDir, objects, replicated};
use crate::etcd::eventually;
use crate::process::{Server, kiva};

/// Returns the id in the directory of a stopped store.
fn store_id(dir: &TestDir, name: &str) -> String {
    let shown = kiva(&["ctl", "--json", "data", "inspect", "--data-dir", &dir.path(name)]).done();
    objects(&shown)[0]["store"].to_string()
}

fn timestamp(scheduler: &Server) -> u64 {
    objects(&scheduler.ctl(&["tso", "--json"]).done())[0]["timestamp"].as_u64().expect("a number")
}

#[tokio::test]
async fn regions_continue_from_the_last_of_three_stores() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let [a, b, c] = ["a", "b", "c"].map(|name| dir.store(name, &scheduler));
    scheduler.ctl(&["region", "split", "m"]).done();
    replicated(&scheduler, 3);
    scheduler.ctl(&["txn", "put", "kept", "1"]).done();
    scheduler.ctl(&["raw", "put", "raw", "2"]).done();
    let backups = dir.path("backups");
    let incremental = ["backup", "create", &backups, "--incremental"];
    scheduler.ctl(&["backup", "create", &backups]).done();
    scheduler.ctl(&["recover", "stores", "--yes"]).done();
    scheduler.ctl(&incremental).done();
    let client = Client::connect([&scheduler.address], Options::default()).await.expect("ready");
    let mut unfinished = client.begin_large().await.expect("ready").with_flush_size(1);
    for key in ["half", "x", "y", "z"] {
        unfinished.put(key, "never committed").await.expect("no conflict");
    }
    std::mem::forget(unfinished);
    // The survivor has everything once all replicas agree.
    scheduler.ctl(&["region", "check"]).done();
    let idle = scheduler.ctl(&["recover", "stores"]).done();
    assert!(idle.contains("every key has a region with a majority"), "{idle}");
    a.kill();
    b.kill();
    let lost = [store_id(&dir, "a"), store_id(&dir, "b")].join(",");

    let unnamed = scheduler.ctl(&["recover", "stores", "--yes"]);
    assert_eq!(unnamed.code, Some(3), "{unnamed:?}");
    assert!(unnamed.stderr.contains(&format!("--lost ({lost})")), "{unnamed:?}");
    let stores = objects(&scheduler.ctl(&["store", "list", "--json"]).done());
    let all = Vec::from_iter(stores.iter().map(|store| store["id"].to_string())).join(",");
    let too_many = scheduler.ctl(&["recover", "stores", "--lost", &all, "--yes"]);
    assert!(too_many.stderr.contains("is running, so it is not lost"), "{too_many:?}");
    let unconfirmed = scheduler.ctl(&["recover", "stores", "--lost", &lost]);
    assert_eq!(unconfirmed.code, Some(1), "{unconfirmed:?}");
    assert!(unconfirmed.stdout.contains("writes that only lost stores had"), "{unconfirmed:?}");

    let done = scheduler.ctl(&["recover", "stores", "--lost", &lost, "--yes", "--json"]).done();
    let done = objects(&done);
    assert_eq!(done.iter().filter(|it| it["kind"] == "range").count(), 3, "{done:?}");
    assert_eq!(done.last(), Some(&json!({ "kind": "recovered" })));
    assert_eq!(scheduler.ctl(&["txn", "get", "kept"]).done(), "1\n");
    assert_eq!(scheduler.ctl(&["raw", "get", "raw"]).done(), "2\n");
    scheduler.ctl(&["txn", "put", "half", "3"]).done();
    assert_eq!(scheduler.ctl(&["txn", "get", "x"]).code, Some(1));
    let refused = scheduler.ctl(&incremental);
    assert!(refused.stderr.contains("create a full backup"), "{refused:?}");
    scheduler.ctl(&["backup", "create", &backups]).done();
    scheduler.ctl(&incremental).done();
    // A client from before finds the new regions.
    client.raw().put("raw", "4").await.expect("the region has a leader");

    let fenced = dir.start_refused("a", &scheduler);
    assert!(fenced.stderr.contains("tombstone"), "{fenced:?}");
    let _new = ["d", "e"].map(|name| dir.store(name, &scheduler));
    replicated(&scheduler, 3);
    // The others can elect a leader once they have applied the last promotion.
    scheduler.ctl(&["region", "check"]).done();
    c.kill();
    assert_eq!(scheduler.ctl(&["raw", "get", "raw"]).done(), "4\n");
}

#[tokio::test]
async fn the_plan_dates_a_survivor_that_was_down() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let [a, b, c] = ["a", "b", "c"].map(|name| dir.store(name, &scheduler));
    replicated(&scheduler, 3);
    let before = timestamp(&scheduler);
    let mut cluster =
        ClusterClient::connect(format!("http://{}", scheduler.address)).await.unwrap();
    let client = Client::connect([&scheduler.address], Options::default()).await.expect("ready");
    let cluster_id = client.scheduler().members().await.unwrap().cluster.get();
    let stores = client.scheduler().stores().await.unwrap();
    let survivor = stores.iter().find(|store| store.address == c.address).unwrap().id;
    // Raw keys have no timestamps by which the replica could be dated.
    eventually(async || {
        client.raw().put("k", "kept").await.ok()?;
        let header = Some(RequestHeader { cluster_id, ..Default::default() });
        let request = DescribeStoreRequest { header, store_id: survivor.get() };
        let log = cluster.describe_store(request).await.ok()?.into_inner().log?;
        (log.complete_ts > before).then_some(())
    })
    .await;
    c.kill();
    let killed = timestamp(&scheduler);
    eventually(async || {
        client.raw().put("k", "lost").await.ok()?;
        let regions = client.scheduler().list_regions(RegionOrder::Key, None, 10).await.ok()?;
        regions.iter().any(|region| !region.down.is_empty()).then_some(())
    })
    .await;
    a.kill();
    b.kill();
    let lost = [store_id(&dir, "a"), store_id(&dir, "b")].join(",");

    let _survivor = dir.store("c", &scheduler);
    let recover = ["recover", "stores", "--lost", &lost, "--dry-run"];
    let plan = scheduler.ctl(&recover).done();
    for words in ["was down or behind", "Writes since 20", "A backup or its log may be newer"] {
        assert!(plan.contains(words), "{plan}");
    }
    let plan = objects(&scheduler.ctl(&[&recover[..], &["--json"]].concat()).done());
    assert!((before..killed).contains(&plan[1]["safe_ts"].as_u64().unwrap()), "{plan:?}");
}

#[test]
fn keys_without_a_replica_are_empty_and_a_lost_store_that_returns_stops() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let lost = dir.store("lost", &scheduler);
    scheduler.ctl(&["raw", "put", "k", "old"]).done();
    let id = objects(&scheduler.ctl(&["store", "list", "--json"]).done())[0]["id"].to_string();
    lost.send(Signal::STOP);
    let _new = dir.store("new", &scheduler);
    let done = scheduler.ctl(&["recover", "stores", "--lost", &id, "--yes"]).done();
    assert!(done.contains("ALL DATA"), "{done}");
    assert_eq!(scheduler.ctl(&["raw", "get", "k"]).code, Some(1));
    scheduler.ctl(&["raw", "put", "k", "new"]).done();

    let stopped = lost.signal(Signal::CONT);
    assert!(stopped.stderr.contains("has declared this store lost"), "{}", stopped.stderr);
    assert_eq!(scheduler.ctl(&["raw", "get", "k"]).done(), "new\n");
}

#[test]
fn the_only_store_continues_from_an_older_copy() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let put = |name, key| {
        let store = dir.store(name, &scheduler);
        scheduler.ctl(&["raw", "put", key, "v"]).done();
        store.signal(Signal::TERM);
    };
    put("store", "old");
    dir.copy("store", "copy");
    put("store", "gone");
    // This start tells the scheduler how far the log has grown.
    dir.store("store", &scheduler).signal(Signal::TERM);

    let store = dir.store("copy", &scheduler);
    let plan = scheduler.ctl(&["recover", "stores", "--yes"]).done();
    assert!(plan.contains("Writes of ANY AGE may be lost"), "{plan}");
    store.signal(Signal::TERM);
    put("copy", "new");
    let original = dir.store("store", &scheduler).signal(Signal::TERM).stderr;
    assert!(original.contains("replicas do not vote or serve"), "{original}");
    let _store = dir.store("copy", &scheduler);
    let found = ["old", "gone", "new"].map(|key| scheduler.ctl(&["raw", "get", key]).code);
    assert_eq!(found, [Some(0), Some(1), Some(0)]);
}

#[tokio::test]
async fn stores_get_a_new_scheduler_from_one_of_their_directories() {
    let dir = TestDir::new();
    let old = dir.scheduler("old");
    let stores = ["a", "b", "c"].map(|name| dir.store(name, &old));
    replicated(&old, 3);
    // As after a restore from a cluster whose clock was an hour ahead.
    let before = Timestamp(timestamp(&old) + 3_600_000 * Timestamp::PER_MS);
    let client = Client::connect([&old.address], Options::default()).await.expect("ready");
    client.scheduler().advance_timestamp(before).await.expect("less than a day");
    old.ctl(&["txn", "put", "k", "old"]).done();
    old.ctl(&["region", "check"]).done();
    old.kill();
    fs::remove_dir_all(dir.path("old")).expect("it has a directory");

    let from = dir.path("a");
    let new = dir.path("new");
    let recover = ["ctl", "recover", "scheduler", "--from-store", &from, "--data-dir", &new];
    let in_use = kiva(&[&recover[..], &["--yes"]].concat());
    assert!(in_use.stderr.contains("is in use"), "{in_use:?}");
    for store in stores {
        store.kill();
    }
    let plan = kiva(&[&recover[..], &["--dry-run"]].concat()).done();
    assert!(plan.contains("3 replica(s)") && plan.contains("users and roles"), "{plan}");
    assert!(plan.contains("known to have run until: 20"), "{plan}");
    // As an interrupted attempt leaves it.
    fs::create_dir_all(dir.path("new/data")).expect("a new folder");
    kiva(&[&recover[..], &["--yes"]].concat()).done();
    let twice = kiva(&[&recover[..], &["--yes"]].concat());
    assert!(twice.stderr.contains("is not empty"), "{twice:?}");

    let new = dir.scheduler("new");
    let _stores = ["a", "b", "c", "d"].map(|name| dir.store(name, &new));
    assert!(timestamp(&new) > before.0);
    assert_eq!(new.ctl(&["txn", "get", "k", "--timeout", "60"]).done(), "old\n");
    new.ctl(&["region", "split", "m"]).done();
    new.ctl(&["txn", "put", "x", "new"]).done();
    assert_eq!(replicated(&new, 3).len(), 3);
}

#[test]
fn a_region_that_has_merged_since_the_copy_keeps_its_last_replica() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let store = dir.store("store", &scheduler);
    scheduler.ctl(&["region", "split", "m"]).done();
    scheduler.ctl(&["txn", "put", "x", "kept"]).done();
    store.signal(Signal::TERM);
    dir.copy("store", "copy");
    let store = dir.store("store", &scheduler);
    let [from, into] = ["x", "a"].map(|key| region_of(&scheduler, key)["id"].to_string());
    scheduler.ctl(&["region", "merge", &from, &into]).done();
    store.signal(Signal::TERM);
    // This start tells the scheduler how far the log has grown.
    dir.store("store", &scheduler).signal(Signal::TERM);

    let store = dir.store("copy", &scheduler);
    // Either outcome of the check, "keeping" or "deleting", is logged with these words.
    store.wait_for_log("replica: ");
    let plan = scheduler.ctl(&["recover", "stores", "--yes"]).done();
    assert_eq!(scheduler.ctl(&["txn", "get", "x"]).done(), "kept\n");
    assert!(plan.contains("all writes since the copy"), "{plan}");
}

#[tokio::test]
async fn an_interrupted_recovery_has_fenced_all_later_directories_and_goes_on() {
    let dir = TestDir::new();
    let scheduler = dir.scheduler("one");
    let start = |names: [&str; 3]| names.map(|name| dir.store(name, &scheduler));
    let stop = |stores: [Server; 3]| drop(stores.map(|store| store.signal(Signal::TERM)));
    let originals = ["a", "b", "c"];
    let copies = ["a-copy", "b-copy", "c-copy"];
    let stores = start(originals);
    replicated(&scheduler, 3);
    scheduler.ctl(&["raw", "put", "old", "v"]).done();
    stop(stores);
    for (from, to) in originals.into_iter().zip(copies) {
        dir.copy(from, to);
    }
    let stores = start(originals);
    scheduler.ctl(&["raw", "put", "gone", "v"]).done();
    scheduler.ctl(&["region", "check"]).done();
    stop(stores);
    // This start tells the scheduler how far the logs have grown.
    stop(start(originals));

    let stores = start(copies);
    let client = Client::connect([&scheduler.address], Options::default()).await.expect("ready");
    let recovery =
        kiva_server::recovery::connect(client, Dialer::Tcp, Duration::from_secs(30)).await.unwrap();
    let survey = recovery.survey(&BTreeSet::new()).await.unwrap();
    recovery.fence(&survey).await.unwrap();
    recovery.run(&survey, &survey.plan.steps[0]).await.unwrap();
    stop(stores);
    for name in originals {
        let log = dir.store(name, &scheduler).signal(Signal::TERM).stderr;
        assert!(log.contains("replicas do not vote or serve"), "{name}: {log}");
    }

    let _stores = start(copies);
    scheduler.ctl(&["recover", "stores", "--yes"]).done();
    let found = ["old", "gone"].map(|key| scheduler.ctl(&["raw", "get", key]).code);
    assert_eq!(found, [Some(0), Some(1)]);
}
