//! Locations with several series, with lost files, and without any.

use std::fs;

use super::{Site, commit, files_below, folder, timestamp_of};
use crate::etcd::eventually;
use crate::monitoring::get;

async fn two_keys() -> Site {
    let site = Site::start("1", "1").await;
    commit(&site.client, "orders/1", "one").await;
    commit(&site.client, "users/1", "two").await;
    site
}

#[tokio::test]
async fn a_partial_backup_does_not_take_over_a_location() {
    let site = two_keys().await;
    let (_folder, url) = folder();
    let nightly = site.json(&format!("backup create {url}"));
    site.fails(&format!("backup create {url} --prefix orders/"), 0, "begins the series");
    assert!(site.ctl(&format!("backup list {url}")).done().contains("full, some keys"));
    let series = nightly["series"].as_str().expect("a series");
    for command in ["backup create --incremental", "backup log", "backup verify", "restore"] {
        site.fails(&format!("{command} {url}"), 1, &format!("series {series} has cluster"));
    }
    assert_eq!(site.json(&format!("backup verify {url} --series latest"))["records"], 1);
    site.fails(&format!("restore {url} --series other"), 1, "no complete backup in series other");
    let next = site.json(&format!("backup create {url} --incremental --series {series}"));
    assert_eq!(next["base"], nightly["name"]);
    assert_eq!(site.json(&format!("restore {url} --series {series} --to-prefix old/"))["keys"], 2);
}

#[tokio::test]
async fn expiry_keeps_the_last_backup_that_has_its_files() {
    let site = two_keys().await;
    let (_folder, url) = folder();
    let names = [(); 3].map(|()| site.json(&format!("backup create {url}"))["name"].clone());
    let latest = files_below(format!("{url}/{}", names[2].as_str().expect("a name")));
    let data = latest.iter().find(|file| file.extension().is_some_and(|it| it == "data"));
    fs::remove_file(data.expect("a data file")).expect("writable");
    let expired = site.json(&format!("backup expire {url} --keep-last 1"));
    assert_eq!(expired["backups"].as_array(), Some(&names[..1].to_vec()));
    assert_eq!(expired["unusable"][0], names[2]);
}

#[tokio::test]
async fn a_log_shows_in_the_status_and_ends_when_its_location_is_gone() {
    let site = two_keys().await;
    let (_folder, parent) = folder();
    let url = format!("{parent}/share");
    let moved = format!("{parent}/moved");
    site.client.raw().put("raw", "value").await.expect("ready");
    let base = site.json(&format!("backup create {url}"));
    let name = base["name"].as_str().expect("a name");
    let base_ms = timestamp_of(&base).physical_ms();
    let mut log = site.spawn(&format!("backup log {url} --interval 100ms"));
    let status = || -> serde_json::Value {
        serde_json::from_str(&site.ctl("status --json").stdout).expect("a document")
    };
    eventually(async || status()["backups"][1]["time_ms"].as_u64().filter(|&ms| ms > base_ms))
        .await;
    assert_eq!(status()["backups"][0]["time_ms"], base_ms);
    let (_, metrics) = get(&site.server.address, "/metrics");
    assert!(metrics.contains("\nkiva_backup_age_seconds "));
    assert!(metrics.contains("\nkiva_backup_location_age_seconds{location="));

    fs::rename(&url, &moved).expect("writable");
    assert_eq!(eventually(async || log.try_wait().expect("a child")).await.code(), Some(1));
    // A segment may have been on its way.
    let _ = fs::remove_dir_all(&url);
    for command in ["list", "verify", "expire --keep 1d", "log", "create --incremental"] {
        site.fails(&format!("backup {command} {url}"), 1, "no complete backup");
    }
    site.fails(&format!("backup create {url}"), 0, "is it mounted?");
    fs::remove_dir_all(&url).expect("writable");
    site.ctl(&format!("backup release {url}")).done();
    let status = status();
    assert!(
        status["backups"][0].is_null() && !status.to_string().contains("backup-log"),
        "{status}"
    );

    site.fails(&format!("restore {moved} --to-prefix old/"), 0, "raw keys are as of");
    site.fails(&format!("backup remove {moved} {name}"), 1, "the log builds on");
    site.ctl(&format!("backup remove {moved} {name} --with-log")).done();
    assert!(files_below(&moved).is_empty());
}
