//! Clusters without sockets, on real directories.

use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::{self};

use futures_executor::block_on;
use kiva_client::{ApiVersion, FeedEvent, KeyRange, Options, ReadFrom};
use kiva_node::{Cluster, ClusterOpenError, ClusterOptions};

fn open(path: &Path, options: &ClusterOptions) -> Cluster {
    Cluster::open_with(path, options).expect("the cluster opens")
}

#[test]
fn data_survives_until_the_next_opening() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::open(dir.path()).expect("a new cluster");
    let client = cluster.client();
    block_on(async {
        client.raw().put("fruit", "apple").await.expect("a raw put");
        let mut txn = client.begin().await.expect("a timestamp");
        txn.put("a", "1");
        txn.put("b", "2");
        txn.commit().await.expect("no conflict");
    });
    cluster.close().expect("a clean stop");

    let cluster = Cluster::open(dir.path()).expect("the same cluster");
    let client = cluster.client();
    block_on(async {
        assert_eq!(client.raw().get("fruit").await, Ok(Some("apple".into())));
        let txn = client.begin().await.expect("a timestamp");
        assert_eq!(txn.get("b").await, Ok(Some("2".into())));
    });
}

#[test]
fn closing_and_dropping_leave_no_locks() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut cluster = Cluster::open(dir.path()).expect("a new cluster");
    for end in [drop, |cluster: Cluster| cluster.close().expect("a clean stop")] {
        let client = cluster.client();
        block_on(async {
            let mut txn = client.begin().await.expect("a timestamp");
            // So many requests that most are still to be sent after the commit of the primary.
            for number in 0..100 {
                txn.put(format!("{number:04}").repeat(1_000), vec![0; 32 * 1024]);
            }
            txn.commit().await.expect("no conflict");
        });
        end(cluster);
        cluster = Cluster::open(dir.path()).expect("the same cluster");
        let client = cluster.client();
        let now = block_on(client.timestamp()).expect("a timestamp");
        assert_eq!(block_on(client.settle_transactions(now)), Ok(Vec::new()));
    }
}

#[test]
fn an_open_directory_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::open(dir.path()).expect("a new cluster");
    let refused = Cluster::open(dir.path()).err().expect("it is open");
    assert!(refused.to_string().contains("in use"), "{refused}");
    block_on(cluster.client().raw().put("k", "v")).expect("the first one goes on");
    drop(cluster);
    Cluster::open(dir.path()).expect("it was closed");
}

#[test]
fn three_stores_have_all_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = ClusterOptions { stores: Some(3), ..ClusterOptions::default() };
    let cluster = open(dir.path(), &options);
    let client = cluster.client();
    block_on(async {
        assert_eq!(client.scheduler().stores().await.map(|stores| stores.len()), Ok(3));
        let mut txn = client.begin().await.expect("a timestamp");
        txn.put("k", "v");
        txn.commit().await.expect("no conflict");
        let now = client.timestamp().await.expect("a timestamp");
        let snapshot = client.snapshot(now).with_read_from(ReadFrom::AnyReplica);
        assert_eq!(snapshot.get("k").await, Ok(Some("v".into())));
    });
    drop(cluster);

    let one = ClusterOptions { stores: Some(1), ..ClusterOptions::default() };
    let refused = Cluster::open_with(dir.path(), &one).err();
    assert!(matches!(refused, Some(ClusterOpenError::MissingStores { found: 3, .. })));
    let cluster = Cluster::open(dir.path()).expect("all stores of the directory");
    assert_eq!(block_on(cluster.client().scheduler().stores()).map(|stores| stores.len()), Ok(3));
}

#[test]
fn a_directory_that_has_lost_a_store_is_refused() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut options = ClusterOptions { stores: Some(2), ..ClusterOptions::default() };
    options.config.scheduler.replicas = Some(2);
    let cluster = open(dir.path(), &options);
    let scheduler = cluster.client().scheduler();
    let regions = || block_on(scheduler.regions(KeyRange::ALL, 100)).expect("a scheduler");
    // The second peer is a learner at first.
    while !regions().iter().all(|it| matches!(it.region.peers[..], [a, b] if a.role == b.role)) {
        thread::yield_now();
    }
    drop(cluster);
    std::fs::remove_dir_all(dir.path().join("store-1")).expect("it was created");
    let refused = Cluster::open(dir.path()).err().expect("no region could elect a leader");
    assert!(refused.to_string().contains("put their folders back"), "{refused}");
}

#[test]
fn clients_use_the_api_version_of_the_cluster() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = ClusterOptions { api_version: Some(ApiVersion::V2), ..Default::default() };
    let cluster = open(dir.path(), &options);
    let client = cluster.connect(Options::default()).expect("the default keyspace exists");
    block_on(client.raw().put("k", "v")).expect("a raw put");
    assert_eq!(block_on(cluster.client().raw().get("k")), Ok(Some("v".into())));
    drop(cluster);
    let other = ClusterOptions { api_version: Some(ApiVersion::V1), ..Default::default() };
    let refused = Cluster::open_with(dir.path(), &other).err().expect("it has another version");
    assert!(matches!(refused, ClusterOpenError::Scheduler(_)), "{refused}");
}

#[test]
fn change_feeds_and_raw_snapshots_are_served() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let cluster = Cluster::open(dir.path()).expect("a new cluster");
    let client = cluster.client();
    block_on(async {
        let mut txn = client.begin().await.expect("a transaction");
        let feed = client.watch(KeyRange::ALL).after(txn.start_ts());
        txn.put("k", "v");
        txn.commit().await.expect("a commit");
        let mut feed = feed.start().await.expect("a feed");
        let event = feed.next().await.expect("an event");
        assert!(matches!(event, Some(FeedEvent::Resolved(_))), "{event:?}");
        let event = feed.next().await.expect("an event");
        assert!(matches!(event, Some(FeedEvent::Commit(_))), "{event:?}");
        client.raw_snapshot().await.expect("a snapshot").release().await;
    });
}

/// Directory for [`writes_until_it_is_killed`].
const KILLED_DIR: &str = "KIVA_TEST_KILLED_DIR";

/// Process of the next test, not a test of its own.
#[test]
#[ignore = "started by the test of killed processes"]
fn writes_until_it_is_killed() {
    let Some(dir) = std::env::var_os(KILLED_DIR) else { return };
    let cluster = Cluster::open(dir).expect("a new cluster");
    block_on(cluster.client().raw().put("k", "acknowledged")).expect("a raw put");
    // Dies here, as if by a signal: nothing is closed or flushed.
    std::process::abort();
}

#[test]
fn acknowledged_writes_survive_a_killed_process() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let this = std::env::current_exe().expect("the path of this test");
    let ended = Command::new(this)
        .args(["--exact", "writes_until_it_is_killed", "--ignored"])
        .env(KILLED_DIR, dir.path())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    assert!(ended.is_ok_and(|status| status.code().is_none()), "it dies by a signal");
    let cluster = Cluster::open(dir.path()).expect("the lock has gone with its process");
    assert_eq!(block_on(cluster.client().raw().get("k")), Ok(Some("acknowledged".into())));
}
