//! Consistency checks detect divergent replicas, which a snapshot then replaces in place.

use bytes::Bytes;
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raftlog::disk::{Disk, OpenMode};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::digest::DigestFilter;
use kiva_raftstore::options::Options;
use kiva_testkit::stepped::{TestCluster, peer, put_batch};

/// Creates one region on this many stores, with frequent consistency checks. The first store leads,
/// and all have a key.
fn cluster(stores: u64) -> TestCluster {
    let options = Options {
        consistency_check_ticks: 5,
        expiry_filter: |_| Some(Box::new(Old)),
        ..Options::new(7)
    };
    let mut cluster = TestCluster::led_with(options, stores);
    cluster.put(1, "a", "1").expect("it leads");
    // Followers apply the write with the next heartbeat.
    cluster.tick(2);
    cluster
}

/// Filter that excludes values with the text `old`.
struct Old;

impl DigestFilter for Old {
    fn includes(&mut self, _: Cf, _: &Bytes, value: &Bytes) -> bool {
        value != "old"
    }
}

/// Changes a value in the engine of one store.
fn corrupt(cluster: &TestCluster, number: u64, key: &str, value: &[u8]) {
    cluster.stores[&number].engine.write(&put_batch(key, value)).expect("memory");
}

fn members(cluster: &TestCluster, number: u64) -> Vec<u64> {
    cluster.peer_info(number).region.peers.iter().map(|peer| peer.store.get()).collect()
}

/// Returns the number of checks with equal and with different replicas.
fn compared(cluster: &TestCluster) -> (u64, u64) {
    let tallies = cluster.stores.values().map(|store| {
        let tally = store.opened.router.consistency_results();
        (tally.consistent(), tally.divergent())
    });
    tallies.fold((0, 0), |(a, b), (equal, different)| (a + equal, b + different))
}

#[test]
fn consistent_replicas_are_left_alone() {
    let mut cluster = cluster(3);
    cluster.tick(60);
    let (equal, different) = compared(&cluster);
    assert!(equal >= 5, "{equal}");
    assert_eq!((different, members(&cluster, 1)), (0, vec![1, 2, 3]));
}

#[test]
fn a_divergent_replica_keeps_its_data_until_a_snapshot_has_arrived() {
    let mut cluster = cluster(3);
    corrupt(&cluster, 2, "a", b"2");
    cluster.fails_snapshot_reads = true;
    cluster.tick(150);
    assert_eq!(cluster.stored_value(2, "a").as_deref(), Some("2"));
    cluster.fails_snapshot_reads = false;
    cluster.tick(150);
    assert_whole(&mut cluster);
}

#[test]
fn a_divergent_replica_goes_on_voting_if_another_one_fails_during_its_snapshot() {
    let mut cluster = cluster(3);
    corrupt(&cluster, 2, "a", b"2");
    cluster.delays_snapshots = true;
    cluster.tick(20);
    assert_eq!(cluster.delayed_snapshots(), 1);
    cluster.isolate(3);
    cluster.tick(30);
    cluster.put(1, "b", "2").expect("stores 1 and 2 are a majority");
}

/// Checks that all three replicas are members, have the same data, and need no more snapshots.
fn assert_whole(cluster: &mut TestCluster) {
    let leader = cluster.leader().expect("there is a majority");
    cluster.sent.clear();
    cluster.put(leader, "last", "1").expect("it leads");
    cluster.tick(200);
    assert_eq!(members(cluster, leader), [1, 2, 3]);
    assert_eq!(cluster.stored_value(1, "a").as_deref(), Some("1"));
    assert_eq!([cluster.data(2), cluster.data(3)], [cluster.data(1), cluster.data(1)]);
    assert!(!cluster.sent.iter().any(kiva_testkit::stepped::is_snapshot));
}

#[test]
fn a_divergent_leader_transfers_leadership_and_is_replaced() {
    let mut cluster = cluster(3);
    corrupt(&cluster, 1, "b", b"never written");
    cluster.tick(100);
    assert_ne!(cluster.leader(), Some(1));
    assert_whole(&mut cluster);
    assert_eq!(cluster.stored_value(1, "b"), None);
}

#[test]
fn two_replicas_that_differ_have_no_majority() {
    let mut cluster = cluster(2);
    corrupt(&cluster, 2, "a", b"2");
    cluster.tick(60);
    let (_, different) = compared(&cluster);
    assert!(different > 0);
    assert_eq!(members(&cluster, 1), [1, 2]);
}

#[test]
fn expired_values_are_no_difference() {
    let mut cluster = cluster(3);
    cluster.put(1, "a", "old").unwrap();
    // Simulates a compaction that has deleted the value.
    let mut gone = WriteBatch::new();
    gone.delete(Cf::Default, b"a");
    cluster.stores[&3].engine.write(&gone).unwrap();
    cluster.tick(60);
    assert_eq!((compared(&cluster).1, members(&cluster, 1)), (0, vec![1, 2, 3]));
}

/// Damages an entry in the log of a store and restarts it. The crash has lost all applied data, so
/// the store needs the entry.
fn damage_log(cluster: &mut TestCluster, number: u64) {
    let written = "needle";
    cluster.put(1, "b", written).expect("it leads");
    cluster.put(1, "c", "3").expect("it leads");
    cluster.tick(2);
    let machine = cluster.stores.remove(&number).expect("a store of the cluster").machine;
    let found = machine.crash(&mut |_| 0);
    let name = kiva_raftlog::file_name(1);
    let file = found.disk.open(&name, OpenMode::Existing).expect("it is there");
    let mut bytes = vec![0; file.size().expect("memory") as usize];
    file.read_at(0, &mut bytes).expect("memory");
    let at = bytes.windows(written.len()).position(|window| window == written.as_bytes());
    found.disk.flip_bit(&name, at.expect("it was written") as u64, 0);
    cluster.start(number, found).expect("a store that can be opened");
}

#[test]
fn a_replica_that_has_lost_an_entry_it_needs_is_replaced() {
    // The first store has all entries, so it can be elected, but it cannot apply them.
    for damaged in [1, 2] {
        let mut cluster = cluster(3);
        damage_log(&mut cluster, damaged);
        cluster.tick(200);
        assert_ne!(cluster.leader(), Some(damaged));
        assert_whole(&mut cluster);
        assert_eq!(cluster.stored_value(damaged, "b").as_deref(), Some("needle"));
    }
}

/// The manual's remedy: the other replica is no majority, so it can send no snapshot in place.
#[test]
fn one_of_two_replicas_that_has_lost_an_entry_can_be_removed() {
    for (damaged, whole) in [(1, 2), (2, 1)] {
        let mut cluster = cluster(2);
        damage_log(&mut cluster, damaged);
        cluster.tick(200);
        cluster.change_peer(PeerChange::Remove(peer(damaged))).expect("both acknowledge it");
        cluster.put(whole, "d", "4").expect("it leads alone");
        assert_eq!(cluster.stored_value(whole, "b").as_deref(), Some("needle"));
    }
}

#[test]
fn a_replica_that_applies_a_check_together_with_writes_is_consistent() {
    let mut cluster = cluster(3);
    for round in 0..10 {
        cluster.isolate(3);
        for tick in 0..7 {
            cluster.put(1, "a", &format!("{round} {tick}")).unwrap();
            cluster.tick(1);
        }
        cluster.heal();
        cluster.tick(4);
    }
    let (equal, different) = compared(&cluster);
    assert!(equal > 0 && different == 0, "{equal} equal, {different} different");
}

kiva_testkit::witnesses! {
    StoreFlaw::DigestOfLaterState =>
        a_replica_that_applies_a_check_together_with_writes_is_consistent,
}
