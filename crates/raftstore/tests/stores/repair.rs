//! Replicas fetch the ranges that they have lost from each other.

use std::sync::mpsc;

use kiva_base::{ClusterVersion, Key, KeyRange, Timestamp};
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::limits::{LOG_RETENTION_TICKS, PATCH_BYTES};
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::meta::raise_cluster_version;
use kiva_raftstore::options::Options;
use kiva_raftstore::repair::RepairMsg;
use kiva_raftstore::transport::Content;
use kiva_testkit::stepped::{REGION, TestCluster, is_snapshot, peer, put_batch, region_id};

/// Creates one region with the keys `a`, `b` and `c`, which hibernates.
fn cluster(version: ClusterVersion) -> TestCluster {
    let mut cluster = TestCluster::led_with(Options::new(7), 3);
    for (store, key) in [(1, "a"), (2, "b"), (3, "c")] {
        raise_cluster_version(&cluster.stores[&store].engine, version).expect("memory");
        cluster.put(1, key, "1").expect("it leads");
    }
    cluster.tick(Options::new(7).hibernate_ticks as u32 + 50);
    cluster
}

fn lose(cluster: &TestCluster, store: u64, prefix: &'static str) {
    cluster.stores[&store].engine.lose(Cf::Default, KeyRange::prefix(prefix));
}

fn is_beyond_repair(cluster: &TestCluster, store: u64) -> bool {
    cluster
        .router(store)
        .read_delegate(region_id(REGION))
        .expect("it has a replica")
        .is_beyond_repair()
}

#[test]
fn a_damaged_leader_resigns_at_once_and_may_lead_again_after_its_repair() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    lose(&cluster, 1, "a");
    cluster.tick(3);
    assert!(cluster.leader().is_some_and(|leader| leader != 1));
    // As the scheduler asks at once, if it prefers that store.
    assert!(cluster.admin(AdminCommand::TransferLeader(peer(1))).is_err());
    cluster.tick(40);
    assert_eq!((cluster.data(1), cluster.router(1).damaged_regions()), (cluster.data(2), vec![]));
    cluster.admin(AdminCommand::TransferLeader(peer(1))).expect("it is whole");
    assert!(!cluster.sent.iter().any(is_snapshot));
}

#[test]
fn one_good_copy_of_each_key_is_enough() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    let whole = cluster.data(1);
    for (store, key) in [(1, "a"), (1, "b"), (2, "b"), (2, "c"), (3, "c"), (3, "a")] {
        lose(&cluster, store, key);
    }
    cluster.tick(30);
    for store in 1..=3 {
        assert_eq!(
            (&cluster.data(store), cluster.router(store).damaged_regions()),
            (&whole, vec![])
        );
    }
}

/// The only good copy is on a replica that gets no entries, or the receiver gets none.
#[test]
fn a_patch_is_brought_to_the_applied_index_of_its_receiver() {
    for (lagging, value) in [(3, Some("2")), (2, None)] {
        let mut cluster = cluster(ClusterVersion::CURRENT);
        cluster.message_filter = Box::new(move |it| {
            it.to.store.get() != lagging || matches!(it.content, Content::Repair(_))
        });
        cluster.put(1, "a", "2").expect("it leads");
        cluster.tick(3);
        lose(&cluster, 1, "a");
        lose(&cluster, 2, "a");
        cluster.tick(5);
        assert_eq!(cluster.stored_value(2, "a").as_deref(), value);
        cluster.heal();
        cluster.tick(60);
        for store in 1..=3 {
            assert_eq!(cluster.stored_value(store, "a").as_deref(), Some("2"));
        }
    }
}

#[test]
fn a_large_range_comes_in_parts_up_to_the_largest_value() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    let sizes = [PATCH_BYTES - 100, 10 << 20, PATCH_BYTES, 1];
    for store in cluster.stores.values() {
        for (number, size) in sizes.into_iter().enumerate() {
            store.engine.write(&put_batch(&format!("b{number}"), &vec![7; size])).unwrap();
        }
    }
    lose(&cluster, 2, "");
    cluster.tick(1);
    assert_eq!(cluster.stored_value(2, "c"), None);
    cluster.tick(10);
    assert!(cluster.data(2) == cluster.data(1));
}

/// The others have collected a delete and the put below it, and the receiver has lost the delete.
#[test]
fn a_patch_revives_no_key_that_its_source_has_collected() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    let [put, delete, watermark] = [10_000, 20_000, 30_000].map(|ms| Timestamp::new(ms, 0));
    for router in [1, 3].map(|store| cluster.router(store)) {
        router.gc_watermark().raise(watermark, &**router.engine()).unwrap();
    }
    let key = Key::from("k").encode();
    let engine = cluster.stores[&2].engine.clone();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Write, &key.append_ts(put), b"put");
    engine.write(&batch).unwrap();
    engine.lose(Cf::Write, KeyRange::prefix(key.append_ts(delete)));
    cluster.tick(10);
    let record = engine.snapshot().iter(Cf::Write, &KeyRange::ALL, Order::Forward).next().unwrap();
    assert_eq!((engine.lost_ranges(), record), (vec![], None));
    assert_eq!(cluster.router(2).gc_watermark().get(), watermark);
}

#[test]
fn a_replica_that_is_away_with_the_last_copy_is_neither_removed_nor_given_up() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(3);
    lose(&cluster, 1, "a");
    lose(&cluster, 2, "a");
    cluster.tick(300);
    let refusal = cluster.change_peer(PeerChange::Remove(peer(3))).unwrap_err();
    assert!(refusal.to_string().contains("keeps its replicas"), "{refusal}");
    assert!(!is_beyond_repair(&cluster, 1));
    cluster.heal();
    cluster.tick(100);
    assert_eq!(cluster.stored_value(1, "a").as_deref(), Some("1"));
}

#[test]
fn without_a_good_copy_the_region_knows_that_and_serves_its_other_keys() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    for store in 1..=3 {
        lose(&cluster, store, "a");
    }
    cluster.tick(50);
    let leader = cluster.leader().expect("all are up");
    let term = cluster.peer_info(leader).term;
    cluster.tick(300);
    assert!((1..=3).all(|store| is_beyond_repair(&cluster, store)));
    assert_eq!(cluster.peer_info(leader).term, term, "the lead has come to rest");
    cluster.put(leader, "b", "2").expect("it leads");
}

#[test]
fn a_replica_that_differs_from_the_majority_sends_no_patch() {
    let mut cluster =
        TestCluster::led_with(Options { consistency_check_ticks: 5, ..Options::new(7) }, 3);
    for (store, value) in [(1, b"1"), (2, b"1"), (3, b"x")] {
        let engine = &cluster.stores[&store].engine;
        raise_cluster_version(engine, ClusterVersion::CURRENT).unwrap();
        engine.write(&put_batch("a", value)).unwrap();
    }
    cluster.delays_snapshots = true;
    cluster.tick(20);
    cluster.message_filter =
        Box::new(|it| it.from.store.get() != 1 || !matches!(it.content, Content::Repair(_)));
    lose(&cluster, 2, "a");
    cluster.tick(20);
    assert_eq!(cluster.stored_value(2, "a"), None);
    cluster.heal();
    cluster.resume_snapshots();
    cluster.tick(60);
    assert_eq!([cluster.data(2), cluster.data(3)], [cluster.data(1), cluster.data(1)]);
}

#[test]
fn an_older_cluster_sends_a_snapshot_instead() {
    let mut cluster = cluster(ClusterVersion(5));
    lose(&cluster, 1, "a");
    cluster.tick(60);
    assert_eq!(cluster.stored_value(1, "a").as_deref(), Some("1"));
    assert!(!cluster.sent.iter().any(|it| matches!(it.content, Content::Repair(_))));
}

#[test]
fn a_leader_with_unnoticed_damage_removes_no_replica() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.stores[&1].engine.set_unreadable(Some((Cf::Default, KeyRange::prefix("b"))));
    let refusal = cluster.change_peer(PeerChange::Remove(peer(3))).unwrap_err();
    assert!(refusal.to_string().contains("keeps its replicas"), "{refusal}");
    cluster.stores[&1].engine.set_unreadable(None);
    cluster.change_peer(PeerChange::Remove(peer(3))).expect("the leader is whole");
}

#[test]
fn the_log_is_kept_for_a_replica_that_is_away_with_the_last_copy() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    cluster.isolate(3);
    lose(&cluster, 1, "a");
    lose(&cluster, 2, "a");
    cluster.tick(50);
    let leader = cluster.leader().expect("two are a majority");
    for _ in 0..100 {
        cluster.put(leader, "b", "2").expect("it leads");
    }
    let last = cluster.status(leader).raft.last;
    cluster.tick(LOG_RETENTION_TICKS + 100);
    cluster.heal();
    cluster.tick(300);
    assert!((1..=3).all(|store| cluster.stored_value(store, "a").as_deref() == Some("1")));
    assert!(cluster.status(leader).state.truncated.index >= last, "the log shrinks again");
}

#[test]
fn a_patch_waits_for_a_step_of_garbage_collection() {
    let mut cluster = cluster(ClusterVersion::CURRENT);
    lose(&cluster, 2, "a");
    cluster.router(2).gc_watermark().unless_installing(|| cluster.tick(5));
    assert_eq!(cluster.stored_value(2, "a"), None);
    cluster.isolate(2);
    cluster.tick(2);
    assert_eq!(cluster.stored_value(2, "a").as_deref(), Some("1"));
}

/// The link carries a patch in 2.5 s, which is about 3 Mbit/s.
#[test]
fn a_slow_link_carries_few_patches_twice() {
    const PARTS: usize = 20;
    let mut cluster = cluster(ClusterVersion::CURRENT);
    for store in cluster.stores.values() {
        for number in 0..PARTS {
            store.engine.write(&put_batch(&format!("b{number}"), &vec![7; PATCH_BYTES])).unwrap();
        }
    }
    let (link, in_transit) = mpsc::channel();
    cluster.message_filter = Box::new(move |envelope| match &envelope.content {
        Content::Repair(it) if matches!(**it, RepairMsg::Patch(_)) => {
            link.send(envelope.clone()).unwrap();
            false
        }
        _ => true,
    });
    lose(&cluster, 2, "b");
    for _ in 0..2 * PARTS {
        cluster.tick(50);
        cluster.stores[&2].opened.inbox.deliver(in_transit.try_recv());
    }
    assert_eq!(cluster.stores[&2].engine.lost_ranges(), []);
}

kiva_testkit::witnesses! {
    StoreFlaw::RemovalWithoutRead => a_leader_with_unnoticed_damage_removes_no_replica,
    StoreFlaw::PatchWithoutReplay => a_patch_is_brought_to_the_applied_index_of_its_receiver,
}
