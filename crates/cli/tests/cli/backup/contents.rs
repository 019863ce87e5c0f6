//! Every kind of key comes back, and every damaged file is found.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use kiva_client::{ApiVersion, Timestamp, Ttl};

use super::{Site, commit, files_below, folder, raw_pairs, timestamp_of, txn_pairs};
use crate::etcd::eventually;

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test]
async fn all_keys_are_restored_into_a_cluster_of_another_size_with_an_earlier_clock() {
    let source = Site::start("1", "1").await;
    let target = Site::start("2", "1").await;
    let (_folder, url) = folder();
    let now = source.client.timestamp().await.expect("ready");
    let ahead = Timestamp::new(now.physical_ms() + 3_600_000, 0);
    source.client.scheduler().advance_timestamp(ahead).await.expect("less than a day");
    source.ctl("region split n user:1042").done();
    commit(&source.client, "large", vec![7; 8_160 * 1024]).await;
    for key in [&b"\0"[..], b"user:104", b"user:1042", &[0xFF; 9]] {
        commit(&source.client, key, key).await;
        for cf in ["default", "lock", "write"] {
            source.client.raw().with_cf(cf).put(key, cf).await.expect("ready");
        }
    }
    commit(&source.client, "o", "").await;
    source.client.raw().put(vec![b'k'; 8 * 1024], "longest key").await.expect("ready");
    let (_, expected) = txn_pairs(&source.client, "").await;
    let backup = source.json(&format!("backup create {url}"));
    assert_eq!((&backup["records"], &backup["has_unversioned_keys"]), (&19.into(), &true.into()));
    commit(&source.client, "later", "not in the backup").await;

    let plan = target.ctl(&format!("restore {url} --dry-run")).done();
    assert!(plan.contains("  raw keys of column family lock\n"), "{plan}");
    assert_eq!(txn_pairs(&target.client, "").await.1, []);
    let regions = || target.ctl("region list --json").done().lines().count();
    let regions_before = regions();
    assert_eq!(target.json(&format!("restore {url}"))["keys"], 19);
    let (restored_at, restored) = txn_pairs(&target.client, "").await;
    assert!(restored == expected && restored_at > timestamp_of(&backup));
    for cf in ["default", "lock", "write"] {
        assert_eq!(raw_pairs(&target.client, cf).await, raw_pairs(&source.client, cf).await);
    }
    assert_eq!(regions(), regions_before + 1, "a region begins after the large value");

    target.fails(&format!("restore {url} --txn --prefix user:"), 1, "such as \"user:104\"");
    let moved = target.json(&format!("restore {url} --txn --prefix user: --to-prefix old:"));
    assert_eq!(moved["keys"], 2);
    let old = txn_pairs(&target.client, "old:");
    let users = txn_pairs(&source.client, "user:");
    assert_eq!(old.await.1, users.await.1);
    target.fails(&format!("backup create {url} --incremental"), 1, "is of another cluster");
}

#[tokio::test]
async fn keyspaces_ttls_and_the_keys_of_a_database_are_restored_with_the_right_key_only() {
    let source = Site::start("1", "2").await;
    let target = Site::start("1", "2").await;
    let (_folder, url) = folder();
    let (_keys, keys) = folder();
    for (name, digit) in [("right", "1"), ("wrong", "2")] {
        fs::write(format!("{keys}/{name}"), digit.repeat(64) + "\n").expect("writable");
    }
    let keyed = format!("{url} --key-file {keys}/right");
    let enter = async |site: &Site, keyspace| {
        site.client.with_keyspace(ApiVersion::V2, keyspace).await.expect("a known keyspace")
    };
    for key in ["mSecret", "tSecret"] {
        commit(&source.client, key, "Secret").await;
    }
    let default = enter(&source, "DEFAULT").await;
    default.raw().put("deleted", "Secret").await.expect("ready");
    source.ctl(&format!("backup create {keyed}")).done();
    source.ctl("keyspace add Secret").done();
    let added = enter(&source, "Secret").await;
    commit(&added, "txn", "Secret").await;
    added.raw().put_with_ttl("expiring", "Secret", HOUR).await.expect("ready");
    added.raw().put("lasting", "Secret").await.expect("ready");
    default.raw().delete("deleted").await.expect("ready");
    source.ctl(&format!("backup create {keyed} --incremental")).done();

    let files = files_below(&url);
    assert_eq!(files.len(), 7, "two manifests and five data files");
    for file in files {
        let mut bytes = fs::read(&file).expect("readable");
        let text = String::from_utf8_lossy(&bytes);
        assert!(!text.contains("Secret") && !text.contains("536563726574"), "{file:?}");
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(&file, &bytes).expect("writable");
        let name = file.strip_prefix(&url).expect("below").display();
        let result = source.ctl(&format!("backup verify {keyed}"));
        let is_named = (result.stdout + &result.stderr).contains(&format!("{name} is damaged"));
        assert!(is_named && result.code == Some(1), "{name}: {}", result.stderr);
        bytes[middle] ^= 1;
        fs::write(&file, &bytes).expect("writable");
    }
    assert_eq!(source.json(&format!("backup verify {keyed}"))["files"], 7);
    assert_eq!(source.json(&format!("backup show {url}"))["kind"], "incremental");
    target.fails(&format!("restore {url}"), 1, "give its key with --key-file");
    target.fails(&format!("restore {url} --key-file {keys}/wrong"), 1, "with another key");

    assert_eq!(target.json(&format!("restore {keyed}"))["keys"], 5);
    target.ctl(&format!("restore {keyed} --only-keyspace Secret --to-keyspace copy")).done();
    assert_eq!(target.ctl("txn get mSecret --api-version 1").done(), "Secret\n");
    assert_eq!(target.ctl("txn get tSecret --api-version 1").done(), "Secret\n");
    assert_eq!(raw_pairs(&enter(&target, "DEFAULT").await, "default").await, []);
    for restored in [enter(&target, "Secret").await, enter(&target, "copy").await] {
        assert_eq!(txn_pairs(&restored, "").await.1, txn_pairs(&added, "").await.1);
        assert_eq!(restored.raw().get_ttl("lasting").await, Ok(Some(Ttl::Never)));
        let ttl = restored.raw().get_ttl("expiring").await;
        let is_kept = |left| (HOUR / 2..HOUR * 2).contains(&left);
        assert!(matches!(ttl, Ok(Some(Ttl::Left(left))) if is_kept(left)), "{ttl:?}");
    }

    let with_ttl = Site::start("1", "1ttl").await;
    with_ttl.fails(&format!("restore {keyed}"), 1, "create a cluster with --api-version 2");
    with_ttl.client.raw().put_with_ttl("a/key", "value", HOUR).await.expect("ready");
    with_ttl.ctl(&format!("backup create {url}")).done();
    with_ttl.fails(&format!("backup log {url}"), 1, "only raw keys");
    with_ttl.ctl(&format!("restore {url} --prefix a/ --to-prefix b/")).done();
    assert!(matches!(with_ttl.client.raw().get_ttl("b/key").await, Ok(Some(Ttl::Left(_)))));
}

#[tokio::test]
async fn raw_keys_are_as_of_the_moment_of_the_backup() {
    let site = Site::start("2", "1").await;
    let (_folder, url) = folder();
    site.ctl("region split --mode raw a/2 a/3").done();
    let raw = site.client.raw();
    for (key, size) in [("a/1", 1), ("a/2", 600), ("a/3", 1)] {
        raw.put(key, vec![1; size]).await.expect("ready");
    }
    // The second region takes three seconds, in which the third one changes.
    let mut backup = site.spawn(&format!("backup create {url} --rate-limit 100B --concurrency 1"));
    let is_data = |path: &PathBuf| path.extension().is_some_and(|it| it == "data");
    eventually(async || files_below(&url).into_iter().find(is_data)).await;
    raw.put("a/3", "changed").await.expect("the pause is over");
    raw.put("a/4", "added").await.expect("ready");
    assert!(backup.wait().await.expect("it runs").success());

    let shown = site.json(&format!("backup show {url}"));
    assert_eq!(shown["raw_timestamp"], shown["timestamp"]);
    assert_eq!(site.json(&format!("restore {url} --prefix a/ --to-prefix b/"))["keys"], 3);
    assert_eq!(raw.get("b/3").await, Ok(Some(vec![1].into())));

    let loose = site.ctl(&format!("backup create {url} --no-raw-snapshot"));
    assert!(loose.stderr.contains("without a snapshot"), "{loose:?}");
}
