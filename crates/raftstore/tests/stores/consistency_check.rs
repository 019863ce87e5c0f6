//! Consistency checks detect and remove divergent replicas, and damaged ones report themselves.

use bytes::Bytes;
use kiva_base::{KeyRange, Peer, PeerId};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raftlog::disk::{Disk, OpenMode};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::digest::DigestFilter;
use kiva_raftstore::limits::LAST_FOLLOWER_ELECTION_TIMEOUTS;
use kiva_raftstore::message::AdminCommand;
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
fn a_divergent_replica_is_removed_and_can_be_replaced() {
    let mut cluster = cluster(3);
    corrupt(&cluster, 2, "a", b"2");
    cluster.tick(60);
    assert_eq!(members(&cluster, 1), [1, 3]);
    assert_eq!(cluster.stored_value(2, "a"), None, "what it had is cleared away");
    // The scheduler replaces the missing peer.
    let new = Peer { id: PeerId::new(202).unwrap(), ..peer(2) };
    cluster.change_peer(PeerChange::Add(new)).unwrap();
    cluster.tick(60);
    assert_eq!(cluster.stored_value(2, "a").as_deref(), Some("1"));
    assert_eq!(members(&cluster, 1).len(), 3);
}

#[test]
fn a_divergent_leader_transfers_leadership_and_is_removed() {
    let mut cluster = cluster(3);
    corrupt(&cluster, 1, "b", b"never written");
    cluster.tick(100);
    let leader = cluster.leader().expect("the others are enough");
    assert_ne!(leader, 1);
    assert_eq!(members(&cluster, leader), [2, 3]);
    assert_eq!(cluster.stored_value(leader, "b"), None);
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
fn a_replica_that_has_lost_an_entry_it_needs_is_removed() {
    let mut cluster = cluster(3);
    damage_log(&mut cluster, 2);
    cluster.tick(60);
    assert_eq!(members(&cluster, 1), [1, 3]);
    assert_eq!(cluster.stored_value(2, "a"), None, "what it had is cleared away");
}

#[test]
fn a_leader_that_has_lost_an_entry_transfers_leadership_and_is_removed() {
    let mut cluster = cluster(3);
    damage_log(&mut cluster, 1);
    // The store has all entries, so it can be elected, but it cannot apply them.
    cluster.tick(200);
    let leader = cluster.leader().expect("the others are enough");
    assert_ne!(leader, 1);
    assert_eq!(members(&cluster, leader), [2, 3]);
}

/// Creates one region that hibernates, on stores of which some then lose a key.
fn with_lost_key(stores: u64, damaged: &[u64]) -> TestCluster {
    let mut cluster = TestCluster::led_with(Options::new(7), stores);
    cluster.put(1, "a", "1").expect("it leads");
    cluster.tick(Options::new(7).hibernate_ticks as u32 + 50);
    for number in damaged {
        cluster.stores[number].engine.set_lost(&[KeyRange::prefix("a")]);
    }
    cluster
}

#[test]
fn a_damaged_leader_gives_up_its_lead_at_once_and_is_removed() {
    let mut cluster = with_lost_key(3, &[1]);
    assert_eq!(cluster.stores[&1].opened.router.damaged_regions().len(), 1);
    cluster.tick(3);
    let leader = cluster.leader().filter(|leader| *leader != 1).expect("another one leads");
    // As the scheduler asks at once, if it prefers that store.
    assert!(cluster.admin(AdminCommand::TransferLeader(peer(1))).is_err());
    cluster.tick(60);
    assert_eq!(members(&cluster, leader), [2, 3]);
    assert_eq!(cluster.stores[&1].opened.router.damaged_regions(), []);
}

#[test]
fn of_two_damaged_replicas_the_second_waits_for_the_successor_of_the_first() {
    let mut cluster = with_lost_key(3, &[2, 3]);
    cluster.tick(200);
    assert_eq!(members(&cluster, 1).len(), 2);
    // Without a successor it goes too, which makes room for one.
    cluster.tick(LAST_FOLLOWER_ELECTION_TIMEOUTS * Options::new(7).election_ticks);
    assert_eq!(members(&cluster, 1), [1]);
}

#[test]
fn without_a_whole_replica_none_is_removed_and_the_region_serves() {
    for stores in [1, 3] {
        let all = Vec::from_iter(1..=stores);
        let mut cluster = with_lost_key(stores, &all);
        cluster.tick(300);
        let leader = cluster.leader().expect("the lead has come to rest");
        assert_eq!(members(&cluster, leader), all);
        cluster.put(leader, "b", "2").expect("it leads");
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
