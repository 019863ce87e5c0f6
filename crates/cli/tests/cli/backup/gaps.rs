//! Backups, the log and feeds across a loss of the range journal.

use std::fs;

use kiva_client::{Client, Options, Timestamp};
use kiva_engine::tree::TreeEngine;
use kiva_engine::{Cf, Engine, WriteBatch};
use rustix::process::Signal;

use super::{Site, commit, timestamp_of};
use crate::cluster::{TestDir, objects};
use crate::etcd::eventually;
use crate::process::{Server, kiva};

const REFUSAL: &str = "cannot tell which keys have changed";

/// Starts a scheduler on this directory, and the only store.
async fn start(dir: &TestDir, scheduler: &str) -> (Site, Server) {
    let server = dir.scheduler(scheduler);
    let store = dir.store("store", &server);
    let client = Client::connect([&server.address], Options::default()).await.expect("ready");
    (Site { server, client }, store)
}

#[tokio::test]
async fn a_recovered_scheduler_demands_a_full_backup_and_resets_feeds() {
    let dir = TestDir::new();
    let url = dir.path("backups");
    let (site, store) = start(&dir, "old").await;
    for key in ["a/1", "a/2"] {
        commit(&site.client, key, "old").await;
    }
    let before = timestamp_of(&site.json(&format!("backup create {url}")));
    site.destroy_range("a/2", "a/3").await;
    store.signal(Signal::TERM);
    site.server.kill();
    let from = dir.path("store");
    let new = dir.path("new");
    kiva(&["ctl", "recover", "scheduler", "--from-store", &from, "--data-dir", &new, "--yes"])
        .done();

    let (site, _store) = start(&dir, "new").await;
    site.fails(&format!("backup create {url} --incremental"), 1, REFUSAL);
    site.fails(&format!("backup log {url}"), 1, REFUSAL);
    let watch = format!("watch --prefix a/ --after {before} --until now");
    site.fails(&watch, 1, "the cluster was recovered or upgraded");
    let events = site.ctl(&format!("{watch} --resets")).done();
    let events = Vec::from_iter(events.lines().map(|line| line.split_once('\t').unwrap().1));
    assert_eq!(events, ["reset\ta/\ta0", "snapshot\ta/1\told"]);

    site.json(&format!("backup create {url}"));
    site.json(&format!("backup create {url} --incremental"));
    let _log = site.spawn(&format!("backup log {url} --interval 100ms"));
    commit(&site.client, "a/3", "new").await;
    let now = site.client.timestamp().await.unwrap();
    let restore = format!("restore {url} --prefix a/ --to-prefix b/");
    let plan = format!("{restore} --dry-run");
    eventually(async || (timestamp_of(&site.json(&plan)) > now).then_some(())).await;
    assert_eq!(site.json(&restore)["keys"], 2);
}

#[tokio::test]
async fn a_member_that_was_behind_says_since_when_and_demands_a_full_backup() {
    let dir = TestDir::new();
    let url = dir.path("backups");
    let (site, store) = start(&dir, "one").await;
    let backup = timestamp_of(&site.json(&format!("backup create {url}")));
    // Makes the scheduler save a window of timestamps that begins later.
    let later = Timestamp::new(backup.physical_ms() + 3_600_000, 0);
    site.client.scheduler().advance_timestamp(later).await.unwrap();
    let last = site.client.timestamp().await.unwrap();
    site.server.kill();
    store.kill();

    let recover = ["ctl", "recover", "member", "--data-dir", &dir.path("one"), "--yes", "--json"];
    let plan = objects(&kiva(&recover).done()).remove(0);
    let complete_ms = Timestamp(plan["safe_ts"].as_u64().unwrap()).physical_ms();
    assert!(complete_ms.abs_diff(last.physical_ms()) < 600_000, "{plan}");
    let (site, _store) = start(&dir, "one").await;
    site.fails(&format!("backup create {url} --incremental"), 1, REFUSAL);
}

#[tokio::test]
async fn backups_below_version_4_warn_and_nothing_builds_on_them_after_the_upgrade() {
    let dir = TestDir::new();
    let url = dir.path("backups");
    let first = dir.scheduler("one");
    first.ctl(&["upgrade", "hold"]).done();
    first.signal(Signal::TERM);
    let engine = TreeEngine::open(dir.path("one/data"), Default::default()).unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"s/version", &[1, 0, 0, 0, 0, 0, 0, 0, 3, 1]);
    batch.delete(Cf::Local, b"v");
    engine.write(&batch).and_then(|()| engine.flush()).unwrap();
    drop(engine);

    let (site, _store) = start(&dir, "one").await;
    let incremental = format!("backup create {url} --incremental");
    site.json(&format!("backup create {url}"));
    site.fails(&incremental, 0, "below cluster version 4");
    eventually(async || (site.ctl("upgrade finish").code == Some(0)).then_some(())).await;
    site.fails(&incremental, 1, REFUSAL);
    // It follows the upgrade at once, and still is a base, also at another path.
    site.json(&format!("backup create {url}"));
    fs::rename(&url, dir.path("moved")).unwrap();
    let next = site.ctl(&format!("backup create {} --incremental", dir.path("moved")));
    assert!(next.code == Some(0) && !next.stderr.contains("version 4"), "{next:?}");
}
