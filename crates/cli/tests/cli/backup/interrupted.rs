//! `kill -9` of a backup and of a restore. A rate limit keeps them from finishing first.

use std::fs::File;
use std::time::SystemTime;

use serde_json::{Value, json};

use super::{Site, commit, files_below, folder, timestamp_of, txn_pairs};
use crate::etcd::eventually;

/// Takes over a second for the first region, and an hour for the second.
const SLOWLY: &str = "--rate-limit 100B --concurrency 1";

async fn two_regions() -> Site {
    let site = Site::start("1", "1").await;
    site.ctl("region split --mode txn a/2").done();
    commit(&site.client, "a/1", vec![1; 130]).await;
    commit(&site.client, "a/2", vec![2; 360_000]).await;
    site
}

#[tokio::test]
async fn a_running_backup_keeps_its_versions_and_a_killed_one_does_not_exist() {
    let site = two_regions().await;
    let (_folder, url) = folder();
    let ts = site.client.timestamp().await.expect("ready");
    let mut backup = site.spawn(&format!("backup create {url} --at {ts} {SLOWLY}"));
    let is_data = |path: &std::path::PathBuf| path.extension().is_some_and(|it| it == "data");
    eventually(async || files_below(&url).into_iter().find(is_data)).await;
    assert_eq!(site.collect_up_to(ts).await, ts);
    backup.kill().await.expect("it runs");

    let listed = site.ctl(&format!("backup list {url} --json"));
    assert!(listed.stdout.is_empty() && listed.stderr.contains("interrupted"), "{listed:?}");
    site.fails(&format!("restore {url}"), 1, "no complete backup");
    let expire = || site.json(&format!("backup expire {url} --keep 0s"))["abandoned"].clone();
    assert_eq!(expire(), json!([]), "it may still be running");
    for file in files_below(&url) {
        File::open(file)
            .and_then(|file| file.set_modified(SystemTime::UNIX_EPOCH))
            .expect("a file");
    }
    assert_ne!(expire(), json!([]));
    assert!(files_below(&url).is_empty());
    site.fails(&format!("backup create {url} --at {}", ts.prev()), 1, "garbage-collected");
}

#[tokio::test]
async fn a_killed_backup_resumes_as_of_its_own_moment() {
    let site = two_regions().await;
    let (_folder, url) = folder();
    let with_ending = |ending: &str| {
        Vec::from_iter(
            files_below(&url).into_iter().filter(|it| it.to_string_lossy().ends_with(ending)),
        )
    };
    site.client.raw().put("a/raw", "old").await.expect("ready");
    let (_, expected) = txn_pairs(&site.client, "a/").await;
    let mut backup = site.spawn(&format!("backup create {url} {SLOWLY}"));
    eventually(async || with_ending("checkpoint.jsonl").pop()).await;
    backup.kill().await.expect("it runs");
    commit(&site.client, "a/2", "late").await;
    site.client.raw().put("a/raw/late", "late").await.expect("ready");

    let files = with_ending(".data").len();
    site.fails(&format!("backup create {url} --resume"), 0, "resuming");
    assert_eq!((with_ending(".data").len(), with_ending("checkpoint.jsonl").len()), (files + 1, 0));
    assert_eq!(site.json(&format!("restore {url} --prefix a/ --to-prefix b/"))["keys"], 3);
    assert!(txn_pairs(&site.client, "b/").await.1 == expected);
}

#[tokio::test]
async fn a_hold_keeps_the_versions_for_an_incremental_backup_until_it_is_released() {
    let site = two_regions().await;
    let (_folder, url) = folder();
    let ts = timestamp_of(&site.json(&format!("backup create {url} --hold 1h")));
    assert_eq!(site.collect_up_to(ts).await, ts);
    site.ctl(&format!("backup release {url}")).done();
    site.collect_up_to(ts.next()).await;
    site.fails(&format!("backup create {url} --incremental"), 1, "create a full backup");
    site.fails(&format!("backup log {url}"), 1, "create a full backup");
}

#[tokio::test]
async fn a_killed_restore_is_unfinished_until_the_same_command_has_verified_it() {
    let site = two_regions().await;
    let (_folder, url) = folder();
    site.ctl(&format!("backup create {url}")).done();
    let unfinished = || site.json("cluster")["unfinished_restore"].clone();
    let interrupt = async |command: &str| {
        let mut restore = site.spawn(&format!("{command} {SLOWLY}"));
        eventually(async || (unfinished()["files_done"] == 1).then_some(())).await;
        restore.kill().await.expect("it runs");
    };
    let command = format!("restore {url} --prefix a/ --to-prefix b/");
    interrupt(&command).await;
    assert!(site.ctl("cluster").done().contains("1 of 2 files written"));
    let is_reported = || site.ctl("status").stdout.contains("A restore is unfinished");
    eventually(async || is_reported().then_some(())).await;
    site.fails(&format!("backup create {url}"), 1, "has an unfinished restore");
    site.fails(&format!("restore {url} --prefix a/ --to-prefix c/"), 1, "unfinished restore");
    let done = site.json(&command);
    assert_eq!((&done["resumed"], unfinished()), (&json!(true), Value::Null));
    assert!(!is_reported());
    assert!(txn_pairs(&site.client, "b/").await.1 == txn_pairs(&site.client, "a/").await.1);

    // A client changes a key whose file counts as written.
    let command = format!("restore {url} --prefix a/ --to-prefix c/");
    interrupt(&command).await;
    commit(&site.client, "c/1", "changed").await;
    site.fails(&command, 4, "differ from the backup");
    site.ctl(&format!("{command} --dry-run")).done();
    assert_ne!(unfinished(), Value::Null);
    site.ctl("restore --abandon").done();
    site.fails(&command, 1, "such as \"c/1\"");
}
