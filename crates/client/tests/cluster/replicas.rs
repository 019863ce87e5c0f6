//! Follower reads and stale reads: choice of the replica, and failover to the leader.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_base::{KeyRange, PeerId, RegionError, RegionId, StoreId, Timestamp};
use kiva_client::{ReadFrom, Snapshot};
use kiva_testkit::client_world::{CallFault, FOLLOWER, World};

use crate::resolver::crash_after;
use crate::transaction::write;

const READ_MODES: [(ReadFrom, &str); 2] =
    [(ReadFrom::AnyReplica, " any replica"), (ReadFrom::StaleReplica, " stale read")];

/// Creates a region with three replicas and some data.
fn world(read_from: ReadFrom) -> (World, Snapshot) {
    let world = World::txn(&["m", "t"]);
    let client = world.client();
    write(&world, &client, &["a", "b"]);
    let snapshot = client.snapshot(world.run(client.timestamp()).unwrap());
    // The followers learn a safe timestamp above that of the snapshot.
    world.stores().tick(2);
    world.trace();
    (world, snapshot.with_read_from(read_from))
}

#[test]
fn reads_are_spread_over_all_replicas() {
    for (read_from, mode) in READ_MODES {
        let (world, snapshot) = world(read_from);
        for _ in 0..90 {
            assert_eq!(world.run(snapshot.get("a")), Ok(Some("a".into())));
        }
        let mut requests: BTreeMap<String, usize> = BTreeMap::new();
        for line in world.trace() {
            *requests.entry(line).or_default() += 1;
        }
        let expected = [1, 2, 3].map(|store| format!("s{store} KvGet r1 a{mode}"));
        assert!(requests.keys().eq(&expected), "{requests:?}");
        assert!(requests.values().all(|count| *count > 15), "{requests:?}");
    }
}

#[test]
fn reads_stay_in_the_zone_of_the_client_while_it_has_a_replica() {
    for (read_from, mode) in READ_MODES {
        let (world, _) = world(read_from);
        let client = world.client().in_zone("zone-3");
        let snapshot = client.snapshot(world.run(client.timestamp()).unwrap());
        let snapshot = snapshot.with_read_from(read_from);
        world.stores().tick(2);
        let read = || {
            world.trace();
            for _ in 0..20 {
                assert_eq!(world.run(snapshot.get("a")), Ok(Some("a".into())));
            }
            world.trace().iter().filter(|it| **it == format!("s3 KvGet r1 a{mode}")).count()
        };
        assert_eq!(read(), 20);
        world.state().down.insert(3);
        assert_eq!(read(), 0);
    }
}

/// After any error the leader is asked at once, and its route stays cached.
#[test]
fn a_read_falls_back_to_the_leader_when_a_replica_fails() {
    let region = RegionId::new(1).unwrap();
    let store = StoreId::new(9).unwrap();
    let peer = PeerId::new(102).unwrap();
    for (read_from, mode) in READ_MODES {
        let refusals = [
            RegionError::DataIsNotReady { region, peer, safe_ts: Timestamp::ZERO },
            RegionError::NotLeader { region, leader: None },
            RegionError::RegionNotFound { region: 1 },
            RegionError::EpochNotMatch { current: vec![] },
            RegionError::ServerIsBusy { reason: "disk full".into() },
            RegionError::StoreNotMatch { requested: 2, actual: store },
        ];
        let silence = [CallFault::LoseBefore, CallFault::Unsent];
        for fault in refusals.map(CallFault::Refuse).into_iter().chain(silence) {
            let (world, snapshot) = world(read_from);
            let began = world.elapsed();
            world.fault(FOLLOWER, fault);
            while !world.state().faults.is_empty() {
                world.trace();
                assert_eq!(world.run(snapshot.get("a")), Ok(Some("a".into())));
            }
            let trace = world.trace();
            assert!(trace[0].contains(&format!("{mode}: ")), "{trace:?}");
            assert_eq!(trace[1..], ["s1 KvGet r1 a"]);
            assert_eq!(world.elapsed(), began);
        }
    }
}

/// The leader itself may refuse a stale read, and is then asked for a normal one.
#[test]
fn a_stale_read_on_a_new_leader_is_retried() {
    let (world, snapshot) = world(ReadFrom::StaleReplica);
    let region = RegionId::new(1).unwrap();
    let peer = PeerId::new(101).unwrap();
    for _ in 0..9 {
        let error = RegionError::DataIsNotReady { region, peer, safe_ts: Timestamp::ZERO };
        world.fault("KvGet", CallFault::Refuse(error));
        assert_eq!(world.run(snapshot.get("a")), Ok(Some("a".into())));
    }
    let trace = world.trace();
    assert!(trace.contains(&"s1 KvGet r1 a stale read: refused".to_owned()), "{trace:?}");
    assert_eq!(trace.iter().filter(|line| *line == "s1 KvGet r1 a").count(), 9, "{trace:?}");
}

/// A store that does not answer stays marked as unreachable for a while.
#[test]
fn an_unreachable_replica_is_skipped() {
    let (world, snapshot) = world(ReadFrom::AnyReplica);
    world.state().down.insert(3);
    for _ in 0..30 {
        assert_eq!(world.run(snapshot.get("a")), Ok(Some("a".into())));
    }
    let trace = world.trace();
    assert_eq!(trace.iter().filter(|line| line.contains("unreachable")).count(), 1, "{trace:?}");
}

#[test]
fn stale_reads_work_without_a_leader() {
    let (world, snapshot) = world(ReadFrom::StaleReplica);
    world.state().down.insert(1);
    let scan = snapshot.scan(KeyRange::new("a", "c").unwrap(), 9);
    let found = world.run(scan).expect("two replicas have it");
    assert_eq!(found.len(), 2);
}

/// Locks found by a follower read are resolved through the leaders.
#[test]
fn a_lock_found_by_a_follower_read_is_resolved_on_the_leader() {
    let world = World::txn(&["m", "t"]);
    let client = world.client();
    write(&world, &client, &["a"]);
    // Leaves a lock without a commit.
    crash_after(&world, 1, &["a"]);
    world.advance_clock(Duration::from_secs(4));
    world.run(async {
        let snapshot = client.snapshot(client.timestamp().await.unwrap());
        let found = snapshot.with_read_from(ReadFrom::AnyReplica).get("a").await;
        assert_eq!(found, Ok(Some("a".into())));
    });
    assert!(world.locks().is_empty());
    let mut trace = world.trace();
    trace.retain(|line| line.starts_with('s') && !line.contains("KvGet"));
    assert!(
        trace.iter().all(|line| line.starts_with("s1 ") && !line.contains(" of ")),
        "{trace:?}"
    );
}

#[test]
fn raw_keys_are_read_from_any_replica_and_written_by_the_leader() {
    let world = World::raw(&["m", "t"]);
    let raw = world.client().raw().from_any_replica();
    for _ in 0..20 {
        world.run(raw.put("a", "1")).unwrap();
        assert_eq!(world.run(raw.get("a")), Ok(Some("1".into())));
    }
    let trace = world.trace();
    let puts: Vec<_> = trace.iter().filter(|line| line.contains("RawPut")).collect();
    assert!(puts.iter().all(|line| *line == "s1 RawPut r1 a"), "{puts:?}");
    assert!(trace.iter().any(|line| line.ends_with("RawGet r1 a any replica")), "{trace:?}");
}
