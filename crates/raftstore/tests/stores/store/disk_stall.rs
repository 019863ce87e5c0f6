//! Leaders whose disks hang or are slow.

use kiva_raftstore::options::Options;
use kiva_testkit::stepped::{TestCluster, full_region, put};

/// Ticks of the second for which a leader waits for its disk.
const SECOND: u32 = 20;

fn leader_of(cluster: &TestCluster, key: &str) -> Option<u64> {
    cluster.stores.keys().copied().find(|store| cluster.peer_for_key(*store, key).is_serving)
}

#[test]
fn a_leader_with_a_hung_disk_resigns_and_stays_a_follower() {
    let mut cluster = TestCluster::led(3);
    cluster.store(1).is_disk_stalled = true;
    assert_eq!(cluster.try_put(1, "k", "first"), None);
    cluster.tick(SECOND - 1);
    assert_eq!(cluster.leader(), Some(1), "a hiccup costs no election");
    cluster.tick(2);
    let leader = cluster.leader().expect("the transfer takes no timeout");
    assert_ne!(leader, 1);
    assert_eq!(cluster.get(leader, "k"), Ok(Some("first".into())));

    let term = cluster.peer_info(leader).term;
    for _ in 0..10 {
        cluster.put(leader, "k", "second").unwrap();
        cluster.tick(SECOND);
    }
    assert_eq!((cluster.leader(), cluster.peer_info(leader).term), (Some(leader), term));
    assert_eq!(cluster.peer_info(1).leader.map(|it| it.store.get()), Some(leader));

    cluster.resume_disk(1);
    cluster.tick(4);
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("second"));
}

#[test]
fn only_the_first_region_waits_for_a_hung_disk() {
    let options = Options { hibernate_ticks: 20, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.split(1, &full_region(3), &["b", "c"]).unwrap();
    cluster.tick(3 * SECOND);
    cluster.store(1).is_disk_stalled = true;
    for (key, ticks) in [("a", SECOND + 1), ("b", 1)] {
        assert_eq!(cluster.write(1, key), None);
        cluster.tick(ticks);
        let leader = leader_of(&cluster, key).expect("another peer leads");
        put(&mut cluster, leader, key).unwrap();
    }

    cluster.resume_disk(1);
    cluster.store(1).is_disk_stalled = true;
    assert_eq!(cluster.write(1, "c"), None);
    cluster.tick(SECOND - 1);
    assert_eq!(leader_of(&cluster, "c"), Some(1), "the disk has worked in between");
}

#[test]
fn a_leader_stays_if_the_quorum_needs_its_disk() {
    for (voters, dead) in [(1, None), (2, None), (3, Some(3))] {
        let mut cluster = TestCluster::new(voters);
        let term = cluster.elect(1);
        cluster.put(1, "k", "old").unwrap();
        dead.into_iter().for_each(|store| cluster.isolate(store));
        cluster.store(1).is_disk_stalled = true;
        assert_eq!(cluster.try_put(1, "k", "new"), None);
        cluster.tick(10 * SECOND);
        assert_eq!(cluster.peer_info(1).term, term, "{voters} voters");
        assert_eq!(cluster.get(1, "k"), Ok(Some("old".into())), "{voters} voters");
    }
}

#[test]
fn a_leader_stays_if_all_disks_are_slow() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    (1..=3).for_each(|store| cluster.store(store).is_disk_stalled = true);
    for round in 0..5 {
        assert_eq!(cluster.try_put(1, "k", &round.to_string()), None);
        // The followers take two seconds, and the leader has just missed a sync.
        cluster.tick(2 * SECOND);
        (2..=3).for_each(|store| cluster.sync_once(store));
        cluster.tick(2 * SECOND);
        cluster.sync_once(1);
        assert_eq!(cluster.get(1, "k"), Ok(Some(round.to_string())));
    }
    assert_eq!(cluster.status(1).raft.hard_state.term.0, term.0);
}
