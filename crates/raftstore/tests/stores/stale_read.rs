//! Stale reads, as far as replication is concerned: validity of safe timestamps, and the events
//! that reset them. The observer in these tests knows no locks, so every timestamp is safe at once.

use std::collections::VecDeque;
use std::sync::Arc;

use kiva_base::{RegionError, Timestamp};
use kiva_engine::Cf;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::router::ReadView;
use kiva_raftstore::transport::{Content, Envelope};
use kiva_testkit::stepped::{
    self, Lockless, REGION, TestCluster, full_region, peer, poll_once, region_id, store_id,
};

/// Creates three stores that update safe timestamps on every tick; the peer on store 1 leads.
fn cluster() -> TestCluster {
    let mut cluster = TestCluster::new(3);
    cluster.options.safe_ts_ticks = 1;
    cluster.observer = Some(Arc::new(Lockless));
    // Restarted, to set the observer.
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    cluster
}

fn safe_ts(cluster: &TestCluster, number: u64) -> Timestamp {
    cluster.router(number).safe_ts(region_id(REGION))
}

/// Returns the value of a stale read.
fn shown(cluster: &TestCluster, number: u64, ts: Timestamp) -> Result<Option<String>, RegionError> {
    let view = cluster.any_replica(number).stale_read_view(ts)?;
    let value = view.snapshot.get(Cf::Default, b"k").expect("memory");
    Ok(value.map(|value| String::from_utf8(value.to_vec()).expect("text")))
}

#[test]
fn every_replica_serves_stale_reads_without_messages() {
    let mut cluster = cluster();
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(4);
    let messages: Vec<_> = cluster
        .sent
        .iter()
        .filter(|envelope| matches!(&envelope.content, Content::SafeTs(safe) if safe.len() == 1))
        .collect();
    assert!(!messages.is_empty());
    cluster.message_filter = Box::new(|_| false);
    for number in 1..=3 {
        let ts = safe_ts(&cluster, number);
        assert!(!ts.is_zero());
        assert_eq!(shown(&cluster, number, ts), Ok(Some("v".into())), "store {number}");
        let refused = RegionError::DataIsNotReady {
            region: region_id(REGION),
            peer: peer(number).id,
            safe_ts: ts,
        };
        assert_eq!(shown(&cluster, number, ts.next()), Err(refused));
    }
}

#[test]
fn a_safe_ts_waits_for_unapplied_entries() {
    let mut cluster = cluster();
    cluster.tick(4);
    let before = safe_ts(&cluster, 3);
    assert!(!before.is_zero());
    // Store 3 receives safe timestamps, and nothing else.
    cluster.message_filter = Box::new(|envelope| {
        envelope.to.store != store_id(3) || matches!(envelope.content, Content::SafeTs(_))
    });
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(4);
    assert!(safe_ts(&cluster, 2) > before);
    assert_eq!(cluster.stored_value(3, "k"), None);
    let still = safe_ts(&cluster, 3);
    assert!(still < safe_ts(&cluster, 2), "store 3 lacks an entry that may be below");
    cluster.heal();
    cluster.tick(10);
    let ts = safe_ts(&cluster, 3);
    assert!(ts > still);
    assert_eq!(shown(&cluster, 3, ts), Ok(Some("v".into())));
}

/// A deposed leader does not know later commits, regardless of the time.
#[test]
fn a_leader_without_a_lease_does_not_advance_the_safe_ts() {
    let mut cluster = cluster();
    cluster.tick(4);
    // Store 1 still gets timestamps, but no messages.
    cluster.isolate(1);
    cluster.tick(cluster.options.lease_ticks + 1);
    let known = safe_ts(&cluster, 1);
    let leader = loop {
        cluster.tick(1);
        if let Some(leader) = (2..=3).find(|number| cluster.peer_info(*number).is_serving) {
            break leader;
        }
    };
    cluster.put(leader, "k", "new").unwrap();
    cluster.tick(4);
    assert_eq!(safe_ts(&cluster, 1), known);
    assert!(safe_ts(&cluster, leader) > known);
    cluster.heal();
    cluster.tick(20);
    assert_eq!(shown(&cluster, 1, safe_ts(&cluster, 1)), Ok(Some("new".into())));
}

#[test]
fn a_removed_replica_serves_no_stale_reads() {
    let mut cluster = cluster();
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(4);
    let before = cluster.any_replica(3);
    let ts = safe_ts(&cluster, 3);
    assert!(before.stale_read_view(ts).is_ok());
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    cluster.tick(20);
    assert_eq!(cluster.stored_value(3, "k"), None, "its data is deleted");
    assert!(before.stale_read_view(ts).is_err(), "also with a replica handle from before");
}

/// After a split the safe timestamp says nothing about the keys of the new region. Readers run on
/// other threads, and may ask in the middle of an iteration or with a handle from before.
#[test]
fn a_safe_ts_after_a_split_does_not_cover_the_old_range() {
    let mut cluster = cluster();
    cluster.tick(4);
    cluster.store(3).is_apply_stalled = true;
    cluster.split(1, &full_region(3), &["b"]).unwrap();
    cluster.tick(4);
    let before = cluster.any_replica(3);
    let ts = safe_ts(&cluster, 1);
    cluster.apply_held_back(3);
    let now = cluster.time.now();
    let pair = &mut cluster.store(3).opened.loops[0];
    let mut messages = VecDeque::new();
    pair.mailbox.take(&mut messages);
    pair.store.begin(now);
    for message in messages {
        pair.store.handle(message, now);
    }
    assert_eq!(cluster.any_replica(3).region(), before.region(), "the split is not published yet");
    assert!(before.stale_read_view(ts).is_err());
    cluster.run_until_idle();
    assert_eq!(safe_ts(&cluster, 3), ts);
    let refusal = before.stale_read_view(ts).err();
    assert!(matches!(refusal, Some(RegionError::EpochNotMatch { .. })), "{refusal:?}");
}

/// A snapshot of a smaller range deletes the other keys before the peer learns of its new range.
#[test]
fn a_replica_serves_no_stale_reads_while_it_installs_a_snapshot() {
    let mut cluster = cluster();
    cluster.options.log_entries_max = 10;
    cluster.options.log_gc_ticks = 1;
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(4);
    let ts = safe_ts(&cluster, 3);
    assert_eq!(shown(&cluster, 3, ts), Ok(Some("v".into())));
    let is_late = |it: &&Envelope| it.to == peer(3) && matches!(it.content, Content::SafeTs(_));
    let late = cluster.sent.iter().rfind(is_late).cloned();
    cluster.isolate(3);
    for _ in 0..25 {
        cluster.put(1, "a", "v").unwrap();
        cluster.tick(1);
    }
    cluster.store(3).is_task_stalled = true;
    cluster.message_filter = Box::new(|it| !matches!(it.content, Content::SafeTs(_)));
    while !cluster.status(3).is_installing {
        cluster.tick(1);
    }
    cluster.stores[&3].opened.inbox.deliver(late);
    cluster.run_until_idle();
    assert!(shown(&cluster, 3, ts).is_err());
    cluster.heal();
    cluster.resume_tasks(3);
    cluster.tick(4);
    assert_eq!(shown(&cluster, 3, ts), Ok(Some("v".into())));
}

/// Pauses the leader on store 1 with its clock, replaces "old" by "new" under another leader, and
/// resumes store 1 before it hears of that. Only store 1 has the setting.
fn resumed_after_a_pause(quorum_reads: bool) -> TestCluster {
    let mut cluster = cluster();
    cluster.options.quorum_reads = quorum_reads;
    cluster.crash(1);
    cluster.elect(1);
    cluster.put(1, "k", "old").expect("it leads");
    cluster.tick(4);
    for number in 1..=3 {
        assert_eq!(shown(&cluster, number, safe_ts(&cluster, 1)), Ok(Some("old".into())));
    }
    let paused = cluster.stores.remove(&1).expect("it runs");
    cluster.clock(1).stop();
    cluster.tick(40);
    cluster.put(cluster.leader().expect("the others elect one"), "k", "new").expect("it leads");
    cluster.isolate(1);
    cluster.clock(1).resume();
    cluster.stores.insert(1, paused);
    cluster
}

#[test]
fn a_lease_outlasts_a_pause_in_which_the_clock_stands_still() {
    let mut cluster = resumed_after_a_pause(false);
    assert_eq!(cluster.get(1, "k"), Ok(Some("old".into())));
    let after_the_write = safe_ts(&cluster, 2);
    cluster.tick(2);
    assert_eq!(shown(&cluster, 1, after_the_write), Ok(Some("old".into())));
}

#[test]
fn quorum_reads_are_never_stale_after_such_a_pause() {
    let mut cluster = resumed_after_a_pause(true);
    let before = safe_ts(&cluster, 1);
    let replica = cluster.replica(1, "").expect("it has led");
    let mut reading = Box::pin(replica.read_view());
    cluster.tick(2);
    assert!(cluster.poll(&mut reading).is_none());
    assert_eq!(safe_ts(&cluster, 1), before);
    cluster.heal();
    cluster.tick(4);
    assert!(matches!(cluster.run(reading), Err(RegionError::NotLeader { .. })));
}

#[test]
fn a_region_with_quorum_reads_has_safe_timestamps_and_hibernates() {
    let mut cluster = cluster();
    cluster.options.quorum_reads = true;
    cluster.options.safe_ts_ticks = 7;
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(10);
    let first = safe_ts(&cluster, 3);
    cluster.tick(10);
    assert!(!first.is_zero() && safe_ts(&cluster, 3) > first);
    cluster.tick(300);
    assert!((1..=3).all(|number| cluster.status(number).raft.is_quiescent));
}

/// Returns a read on this store that the leader has confirmed, and that has not taken its snapshot.
fn confirmed_read(
    cluster: &mut TestCluster,
    number: u64,
) -> impl Future<Output = Result<ReadView, RegionError>> + Unpin + use<> {
    let replica = cluster.any_replica(number);
    let mut read = Box::pin(async move { replica.read_view().await });
    assert!(poll_once(&mut read).is_none());
    cluster.tick(4);
    read
}

#[test]
fn a_confirmed_read_fails_if_its_replica_is_removed_before_it_continues() {
    let mut cluster = cluster();
    cluster.put(1, "k", "v").unwrap();
    let mut undisturbed = confirmed_read(&mut cluster, 3);
    assert!(poll_once(&mut undisturbed).unwrap().is_ok());

    let mut read = confirmed_read(&mut cluster, 3);
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    cluster.tick(4);
    assert_eq!(cluster.stored_value(3, "k"), None);
    let error = poll_once(&mut read).unwrap().err();
    assert_eq!(error, Some(RegionError::RegionNotFound { region: REGION }));
}

/// The snapshot has a smaller range, and readers learn of it only after its installation.
#[test]
fn a_confirmed_read_fails_if_a_snapshot_replaces_its_data_before_it_continues() {
    let mut cluster = cluster();
    cluster.options.log_entries_max = 4;
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    let mut read = confirmed_read(&mut cluster, 3);
    cluster.isolate(3);
    cluster.split(1, &full_region(3), &["c"]).unwrap();
    for _ in 0..20 {
        stepped::put(&mut cluster, 1, "a").unwrap();
    }
    cluster.tick(2 * cluster.options.log_gc_ticks as u32);
    cluster.store(3).is_task_stalled = true;
    cluster.heal();
    cluster.tick(30);
    assert!(cluster.status(3).is_installing);
    let install = cluster.take_next_task(3);
    install.run(&cluster.store(3).engine).unwrap();
    assert_eq!(cluster.stored_value(3, "k"), None);
    let error = poll_once(&mut read).unwrap().err();
    assert_eq!(error, Some(RegionError::RegionNotFound { region: REGION }));
}

kiva_testkit::witnesses! {
    StoreFlaw::ReadUnconfirmed => quorum_reads_are_never_stale_after_such_a_pause,
    StoreFlaw::ReadOfDeletedReplica =>
        a_confirmed_read_fails_if_its_replica_is_removed_before_it_continues,
}
