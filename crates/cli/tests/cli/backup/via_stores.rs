//! Backups and restores that the stores execute.

use std::collections::BTreeSet;
use std::fs;

use kiva_client::KvPair;

use super::{Site, commit, files_below, folder, raw_pairs, txn_pairs};

/// Returns the contents of the files of a backup, except for its manifest.
fn data_files(url: &str) -> BTreeSet<Vec<u8>> {
    let files = files_below(url).into_iter().filter(|file| !file.ends_with("manifest.jsonl"));
    files.map(|file| fs::read(file).expect("readable")).collect()
}

#[tokio::test]
async fn stores_and_command_write_the_same_files_and_restore_each_others() {
    let site = Site::start("3", "1").await;
    // More than one file in one region.
    let pair = |number: usize| KvPair {
        key: format!("t/{number:04}").into(),
        value: format!("{number:08}").repeat(2_000).into(),
    };
    site.client.bulk_put((0..1_200).map(pair).collect()).await.expect("ready");
    site.client.raw().put("raw", "value").await.expect("ready");
    site.ctl("region split t/1150 --mode txn").done();
    let (_one, by_stores) = folder();
    let (_other, by_command) = folder();
    site.json(&format!("backup create {by_stores} --via stores"));
    site.json(&format!("backup create {by_command} --via command"));
    assert_eq!(data_files(&by_stores).len(), 4);
    assert!(data_files(&by_stores) == data_files(&by_command));

    commit(&site.client, "t/0001", "changed").await;
    let mut deletion = site.client.begin().await.expect("ready");
    deletion.delete("t/0002");
    deletion.commit().await.expect("no rival");
    let expected = (txn_pairs(&site.client, "").await.1, raw_pairs(&site.client, "default").await);
    for (url, backup, restore) in
        [(by_stores, "stores", "command"), (by_command, "command", "stores")]
    {
        let changes = site.json(&format!("backup create {url} --incremental --via {backup}"));
        assert_eq!(changes["records"], 3);
        let target = Site::start("1", "1").await;
        assert_eq!(target.json(&format!("restore {url} --via {restore}"))["keys"], 1_200);
        let found =
            (txn_pairs(&target.client, "").await.1, raw_pairs(&target.client, "default").await);
        assert!(found == expected, "restored via {restore}");
    }
}

#[tokio::test]
async fn a_key_does_not_reach_the_stores_without_tls() {
    let site = Site::start("1", "1").await;
    commit(&site.client, "a", "b").await;
    let (_folder, path) = folder();
    fs::write(format!("{path}/key"), "ab".repeat(32)).expect("writable");
    let create = format!("backup create {path}/backups --key-file {path}/key");
    site.fails(&format!("{create} --via stores"), 1, "only over TLS");
    assert_eq!(site.json(&create)["records"], 1);
}

#[cfg(target_os = "linux")]
#[test]
fn a_backup_keeps_no_file_that_only_the_store_can_read() {
    use crate::process::{Server, kiva_after, preload};

    let (folder, path) = folder();
    let script = preload("other_user", folder.path());
    let line = "playground --stores 1 --port 0 --store-port 0 --status-port 0";
    let as_other_user = format!("{script}; export OTHER_USER=1");
    let server = Server::start_after(&as_other_user, &Vec::from_iter(line.split(' ')));
    let ctl = |line: String| {
        let line = format!("ctl --schedulers {} {line}", server.address);
        kiva_after(&script, &Vec::from_iter(line.split(' ')))
    };
    // Several tasks run at once.
    for key in ["a", "b", "c", "d"] {
        ctl(format!("txn put {key} value")).done();
        ctl(format!("region split {key} --mode txn")).done();
    }
    let created = ctl(format!("backup create {path}/backups"));
    assert!(created.stderr.contains("its files are not readable here"), "{created:?}");
    created.done();
    ctl(format!("backup verify {path}/backups")).done();
}
