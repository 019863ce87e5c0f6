//! Snapshots for followers that are too far behind for the log.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use kiva_base::{Epoch, KeyRange, Peer, PeerRole, Region, fixtures};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raft::{Body, Index};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::PeerStatus;
use kiva_raftstore::meta::{self, INITIAL_ENTRY};
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::transport::Content;
use kiva_testkit::engine::EngineCall;
use kiva_testkit::stepped::{TestCluster, context, peer, peer_id, put_batch, region_id, store_id};

/// Number of applied entries above which the log is compacted.
const ENTRIES_MAX: u64 = 10;

fn options() -> Options {
    Options { log_entries_max: ENTRIES_MAX, log_gc_ticks: 1, ..Options::new(7) }
}

/// Returns a region with a peer on each of three stores.
fn region(id: u64, start: &'static str, end: &'static str) -> Region {
    let on = |number| Peer { id: peer_id(id * 100 + number), ..peer(number) };
    fixtures::region(id, start, end, Epoch::FIRST, (1..=3).map(on).collect())
}

/// Creates three stores with the same regions.
fn cluster(regions: &[Region]) -> TestCluster {
    TestCluster::with_regions(options(), 3, regions)
}

/// Returns the status of a region's peer on a store.
fn status(cluster: &TestCluster, number: u64, region: u64) -> PeerStatus {
    let mut statuses = cluster.stores[&number].opened.loops[0].store.statuses();
    let is_it = |status: &PeerStatus| status.peer.id.get() / 100 == region;
    statuses.find(is_it).expect("a peer of this region")
}

/// Returns the store that leads a region, and waits until there is one.
fn leader_of(cluster: &mut TestCluster, region: u64) -> u64 {
    for _ in 0..200 {
        let leads = |peer_info: &std::sync::Arc<kiva_raftstore::read_delegate::PeerInfo>| {
            peer_info.region.id.get() == region && peer_info.is_serving
        };
        let mut stores = cluster.stores.iter();
        let leader = stores.find(|(_, store)| store.opened.router.regions().iter().any(leads));
        if let Some((number, _)) = leader {
            return *number;
        }
        cluster.tick(1);
    }
    panic!("region {region} has no leader");
}

/// Writes through the leader; must succeed at once.
fn write(cluster: &mut TestCluster, region: u64, change: impl FnOnce(&mut WriteBatch)) {
    let leader = leader_of(cluster, region);
    let router = cluster.router(leader);
    let peer_infos = router.regions();
    let peer_info = peer_infos.iter().find(|it| it.region.id.get() == region).expect("it leads");
    let mut batch = WriteBatch::new();
    change(&mut batch);
    let replica = router.replica(&context(peer_info)).expect("it leads");
    cluster.run(replica.propose(peer_info.term, batch, Box::new(()))).expect("accepted");
}

fn put(cluster: &mut TestCluster, region: u64, key: &str) {
    write(cluster, region, |batch| batch.put(Cf::Default, key.as_bytes(), b"v"));
}

/// Writes numbered keys with this prefix, one per tick.
fn put_many(cluster: &mut TestCluster, region: u64, prefix: &str, count: u32) {
    for number in 0..count {
        put(cluster, region, &format!("{prefix}{number:02}"));
        cluster.tick(1);
    }
}

/// Isolates store 3 and writes more entries than the log keeps.
fn leave_store_behind(cluster: &mut TestCluster, region: u64) {
    cluster.isolate(3);
    put_many(cluster, region, "a", 25);
}

fn snapshots_sent(cluster: &TestCluster) -> Vec<Index> {
    let last = |envelope: &kiva_raftstore::transport::Envelope| match &envelope.content {
        Content::Raft(message) => match &message.body {
            Body::Snapshot(snapshot) => Some(snapshot.last.index),
            _ => None,
        },
        _ => None,
    };
    cluster.sent.iter().filter_map(last).collect()
}

fn is_caught_up(cluster: &TestCluster, region: u64) -> bool {
    let applied = |number| status(cluster, number, region).state.applied;
    applied(1) == applied(2) && applied(2) == applied(3)
}

/// The leader keeps the log entries that a store misses during a restart.
#[test]
fn a_store_that_is_back_within_a_minute_needs_no_snapshot() {
    let options = Options { log_gc_ticks: 1, ..Options::new(7) };
    let regions = [region(2, "", "")];
    let mut cluster = TestCluster::with_regions(options, 3, &regions);
    cluster.elect(1);
    let mut come_back_after = |ticks: u32| {
        cluster.isolate(3);
        for number in 0..ticks / 10 {
            put(&mut cluster, 2, &format!("a{number:03}"));
            cluster.tick(10);
        }
        cluster.sent.clear();
        cluster.heal();
        cluster.tick(30);
        assert!(is_caught_up(&cluster, 2));
        snapshots_sent(&cluster).len()
    };
    assert_eq!(come_back_after(1_000), 0);
    assert_eq!(come_back_after(1_300), 1, "the log is not kept for ever");
}

/// Covers 2C-one-snapshot.
#[test]
fn a_store_that_was_away_catches_up_by_a_snapshot() {
    let mut cluster = cluster(&[region(2, "", "")]);
    let lock = |cluster: &TestCluster, number: u64, key: &str| {
        cluster.stores[&number].engine.snapshot().get(Cf::Lock, key.as_bytes()).expect("memory")
    };
    cluster.elect(2);
    for key in ["early", "gone"] {
        write(&mut cluster, 2, |batch| batch.put(Cf::Lock, key.as_bytes(), b"v"));
    }
    cluster.tick(4);
    for number in 1..=3 {
        assert!(lock(&cluster, number, "gone").is_some(), "store {number}");
        assert_eq!(
            status(&cluster, number, 2).state.truncated,
            INITIAL_ENTRY,
            "nothing was cut yet"
        );
    }
    cluster.isolate(1);
    for number in 0..15 {
        let key = format!("late{number:02}");
        write(&mut cluster, 2, |batch| batch.put(Cf::Lock, key.as_bytes(), b"v"));
        cluster.tick(1);
    }
    write(&mut cluster, 2, |batch| batch.delete(Cf::Lock, b"gone"));
    cluster.tick(4);
    assert!(lock(&cluster, 1, "late00").is_none() && lock(&cluster, 1, "gone").is_some());
    cluster.sent.clear();
    cluster.heal();
    cluster.tick(30);
    assert_eq!(snapshots_sent(&cluster).len(), 1);
    for restarts in 0..2 {
        for key in ["early", "late00", "late14"] {
            assert!(lock(&cluster, 1, key).is_some(), "{key} after {restarts} restarts");
        }
        assert!(lock(&cluster, 1, "gone").is_none(), "after {restarts} restarts");
        cluster.crash(1);
        cluster.tick(30);
    }
    for number in 1..=3 {
        let state = status(&cluster, number, 2).state;
        let kept = state.applied.index.since(state.truncated.index);
        assert!(kept <= 2 * ENTRIES_MAX, "store {number} keeps {kept} entries");
    }
}

/// Covers 2C-generate-async: while a snapshot is in transit for two seconds, no write is delayed.
/// The received data is exactly that of the snapshot's index.
#[test]
fn a_slow_snapshot_delays_no_write_and_is_consistent() {
    let mut cluster = cluster(&[region(2, "", "m"), region(3, "m", "")]);
    leave_store_behind(&mut cluster, 2);
    start_sending(&mut cluster);
    let leader = leader_of(&mut cluster, 2);
    let before = status(&cluster, leader, 2).state.applied.index;
    for number in 0..40 {
        // Each write completes before the next tick.
        put(&mut cluster, 2, &format!("b{number:02}"));
        put(&mut cluster, 3, &format!("n{number:02}"));
        cluster.tick(1);
    }
    assert_eq!(cluster.delayed_snapshots(), 1, "there is no second one meanwhile");
    cluster.store(3).is_task_stalled = true;
    cluster.resume_snapshots();
    let received = cluster.stores[&3].snapshot_dir.list();
    let [received] = received.as_slice() else { panic!("one snapshot: {received:?}") };
    assert!(received.id.last.index <= before);
    let file = cluster.stores[&3].snapshot_dir.get(received.id).expect("it is whole");
    let mut pairs = file.pairs().expect("memory");
    let mut keys = Vec::new();
    while let Some((_, key, _)) = pairs.next_pair().expect("memory") {
        keys.push(String::from_utf8(key.to_vec()).expect("text"));
    }
    let expected: Vec<_> = (0..25).map(|number| format!("a{number:02}")).collect();
    assert_eq!(keys, expected, "as of index {}", received.id.last.index);
    drop((pairs, file));
    cluster.resume_tasks(3);
    cluster.tick(10);
    assert!(is_caught_up(&cluster, 2));
    assert!(cluster.stored_value(3, "b39").is_some());
}

/// Covers 2C-generate-fails: a leader that cannot read a snapshot continues to serve, retries with
/// backoff, and succeeds as soon as possible.
#[test]
fn a_failed_snapshot_is_retried_with_backoff() {
    let mut cluster = cluster(&[region(2, "", "")]);
    leave_store_behind(&mut cluster, 2);
    cluster.fails_snapshot_reads = true;
    cluster.sent.clear();
    cluster.heal();
    for number in 0..400 {
        put(&mut cluster, 2, &format!("b{number:03}"));
        cluster.tick(1);
    }
    let tries = snapshots_sent(&cluster).len();
    assert!((5..15).contains(&tries), "{tries} in 20 seconds");
    assert_eq!(cluster.stored_value(3, "b000"), None);
    cluster.fails_snapshot_reads = false;
    cluster.tick(100);
    assert!(is_caught_up(&cluster, 2));
    assert!(cluster.stored_value(3, "b399").is_some());
}

/// A store with a nearly full disk continues to serve its data, and catches up when space is free.
#[test]
fn a_follower_with_a_full_disk_is_sent_its_snapshot_later() {
    let mut cluster = cluster(&[region(2, "", "")]);
    leave_store_behind(&mut cluster, 2);
    let disk = cluster.stores[&3].machine.snapshots.clone();
    disk.set_capacity(100);
    let untouched = disk.operations();
    cluster.sent.clear();
    cluster.heal();
    put_many(&mut cluster, 2, "b", 100);
    let tries = snapshots_sent(&cluster).len();
    assert!((2..10).contains(&tries), "{tries} in 5 seconds");
    assert_eq!(disk.operations(), untouched, "nothing was begun");
    assert_eq!(cluster.stored_value(3, "b00"), None);
    disk.set_capacity(u64::MAX);
    cluster.tick(100);
    assert!(is_caught_up(&cluster, 2));
    assert!(cluster.stored_value(3, "b99").is_some());
}

/// Covers 2C-generate-stale: the log was compacted beyond the snapshot before it arrived. The
/// snapshot is used, and the next one has the missing entries.
#[test]
fn a_snapshot_older_than_the_log_leaves_no_gap() {
    let mut cluster = cluster(&[region(2, "", "")]);
    leave_store_behind(&mut cluster, 2);
    start_sending(&mut cluster);
    put_many(&mut cluster, 2, "b", 40);
    let leader = leader_of(&mut cluster, 2);
    cluster.flush(leader);
    cluster.sent.clear();
    cluster.resume_snapshots();
    cluster.tick(10);
    let sent = snapshots_sent(&cluster);
    let truncated = status(&cluster, leader, 2).state.truncated.index;
    assert!(sent.len() == 2 && sent[0] < truncated, "{sent:?}, the log begins behind {truncated}");
    assert!(is_caught_up(&cluster, 2));
    for key in ["a00", "a24", "b00", "b20", "b39"] {
        assert!(cluster.stored_value(3, key).is_some(), "{key}");
    }
}

/// Covers 2C-then-entries: entries after a snapshot are accepted while it is being installed, and
/// applied afterwards.
#[test]
fn entries_after_a_snapshot_are_applied_after_it() {
    let mut cluster = cluster(&[region(2, "", "")]);
    leave_store_behind(&mut cluster, 2);
    start_installing(&mut cluster);
    let old = status(&cluster, 3, 2);
    write(&mut cluster, 2, |batch| batch.put(Cf::Default, b"a00", b"newer"));
    write(&mut cluster, 2, |batch| batch.delete(Cf::Default, b"a01"));
    cluster.tick(6);
    let status_now = status(&cluster, 3, 2);
    assert!(status_now.is_installing);
    assert!(status_now.raft.last > old.raft.last, "entries have come: {:?}", status_now.raft);
    assert_eq!(status_now.state, old.state, "nothing is applied before the snapshot is there");
    assert_eq!(cluster.stored_value(3, "a00"), None);
    cluster.resume_tasks(3);
    cluster.tick(4);
    assert_eq!(cluster.stored_value(3, "a00").as_deref(), Some("newer"));
    assert_eq!(cluster.stored_value(3, "a01"), None);
    assert!(cluster.stored_value(3, "a24").is_some());
    let status_now = status(&cluster, 3, 2);
    assert_eq!(status_now.state.applied.index, status_now.raft.last);
    assert!(is_caught_up(&cluster, 2));
}

/// Garbage that was found in the old data must not be deleted from the new data.
#[test]
fn gc_pauses_while_a_snapshot_is_installed() {
    let mut cluster = cluster(&[region(2, "", "")]);
    leave_store_behind(&mut cluster, 2);
    start_installing(&mut cluster);
    let watermark = cluster.router(3).gc_watermark().clone();
    let is_paused = move || watermark.unless_installing(|| ()).is_none();
    let paused_writes = Arc::new(AtomicUsize::new(0));
    let counter = paused_writes.clone();
    let is_paused_now = is_paused.clone();
    let watch = move |call: EngineCall<'_>| {
        let is_paused_write = matches!(call, EngineCall::BeforeWrite(_)) && is_paused_now();
        counter.fetch_add(is_paused_write.into(), Ordering::Relaxed);
    };
    let engine = cluster.store(3).engine.clone().watched(watch);
    cluster.take_next_task(3).run(&engine).unwrap();
    assert!(cluster.stored_value(3, "a00").is_some());
    assert_eq!((paused_writes.load(Ordering::Relaxed), is_paused()), (1, false));
}

/// Lets the leader send a snapshot, and holds it back in transit.
fn start_sending(cluster: &mut TestCluster) {
    cluster.delays_snapshots = true;
    cluster.heal();
    while cluster.delayed_snapshots() == 0 {
        cluster.tick(1);
    }
}

/// Lets store 3 receive its snapshot of region 2, and holds back the installation.
fn start_installing(cluster: &mut TestCluster) {
    cluster.store(3).is_task_stalled = true;
    cluster.heal();
    while !status(cluster, 3, 2).is_installing {
        cluster.tick(1);
    }
}

/// Returns three regions whose apply states share the only slot of the ring on store 3. Messages
/// of region 2 do not reach that store any more.
fn sharing_one_slot() -> TestCluster {
    let regions = [region(2, "", "k"), region(3, "k", "s"), region(4, "s", "")];
    let options = Options { apply_ring_slots: 1, ..options() };
    let mut cluster = TestCluster::with_regions(options, 3, &regions);
    cluster.isolate(3);
    cluster.tick(40);
    for (id, key) in [(2, "a"), (3, "k"), (4, "s")] {
        put(&mut cluster, id, key);
    }
    cluster.heal();
    cluster.tick(10);
    apply_together(&mut cluster, &[(2, "b"), (3, "l"), (4, "t")]);
    cluster.message_filter = Box::new(|it| it.region.get() != 2 || it.to.store.get() != 3);
    cluster
}

/// Writes one key in each region; store 3 learns of all commits in one iteration.
fn apply_together(cluster: &mut TestCluster, writes: &[(u64, &str)]) {
    for (region, key) in writes.iter() {
        put(cluster, *region, key);
    }
    let held = cluster.stores.remove(&3).expect("it runs");
    cluster.sent.clear();
    cluster.tick(2);
    held.opened.inbox.deliver(cluster.sent.drain(..).filter(|it| it.to.store.get() == 3));
    cluster.stores.insert(3, held);
    cluster.run_until_idle();
}

/// Returns the index up to which store 3 would consider region 2 applied after a restart.
fn stored_applied(cluster: &TestCluster) -> Index {
    let state = meta::load_apply_state(&*cluster.stores[&3].engine.snapshot(), region_id(2));
    state.expect("whole").expect("the region has data").applied.index
}

/// Other regions overwrite the slot after the snapshot is installed, and before the apply loop
/// learns of that. Seed 12004033 of the simulator's `large-bank`.
#[test]
fn the_apply_state_of_a_snapshot_is_not_overwritten() {
    let mut cluster = sharing_one_slot();
    put_many(&mut cluster, 2, "a", 25);
    start_installing(&mut cluster);
    cluster.store(3).is_apply_stalled = true;
    apply_together(&mut cluster, &[(3, "m"), (4, "u")]);
    cluster.resume_tasks(3);
    let installed = stored_applied(&cluster);
    cluster.resume_apply(3);
    assert!(stored_applied(&cluster) >= installed, "the applied index went back from {installed}");
    cluster.flush(3);
    cluster.crash(3);
    cluster.tick(30);
    assert!(is_caught_up(&cluster, 2));
}

/// Other regions overwrite the slot while the tombstone is not durable. After a crash the peer is
/// back, and must not apply its entries a second time.
#[test]
fn the_apply_state_of_a_peer_stays_until_it_is_destroyed() {
    let mut cluster = sharing_one_slot();
    let PeerStatus { peer, state, .. } = status(&cluster, 3, 2);
    assert_eq!(stored_applied(&cluster), state.applied.index);
    cluster.store(3).is_task_stalled = true;
    let region = region_id(2);
    let epoch = Epoch { conf_ver: 9, version: 1 };
    cluster.router(3).on_placement_command(PlacementCommand::PeerRemoved { region, peer, epoch });
    cluster.run_until_idle();
    apply_together(&mut cluster, &[(3, "m"), (4, "u")]);
    assert_eq!(stored_applied(&cluster), state.applied.index);
}

/// A replica has not applied a membership change when it receives a snapshot with a later
/// membership. Consensus uses the later one already.
#[test]
fn a_change_of_members_may_be_overtaken_by_a_snapshot() {
    let mut cluster = cluster(&[region(2, "", "")]);
    cluster.elect(1);
    cluster.store(3).is_apply_stalled = true;
    let learner = Peer { id: peer_id(204), store: store_id(4), role: PeerRole::Learner };
    cluster.change_peer(PeerChange::Add(learner)).unwrap();
    leave_store_behind(&mut cluster, 2);
    cluster.change_peer(PeerChange::Remove(learner)).unwrap();
    cluster.heal();
    while !status(&cluster, 3, 2).is_installing {
        cluster.tick(1);
    }
    cluster.resume_apply(3);
    cluster.tick(4);
    assert_eq!(status(&cluster, 3, 2).record, status(&cluster, 1, 2).record);
    assert!(is_caught_up(&cluster, 2));
}

/// Covers 2C-apply-range-change: the region became smaller while the store was away, and another
/// region has the rest.
#[test]
fn a_snapshot_of_a_smaller_range_gives_the_rest_away() {
    let newer = Epoch { conf_ver: 1, version: 2 };
    let old = region(2, "a", "d");
    let left = Region { epoch: newer, ..region(2, "a", "b") };
    let right = Region { epoch: newer, ..region(4, "b", "d") };
    let neighbour = region(5, "d", "");
    let now = vec![left, right, neighbour.clone()];
    let stores = [(1, now.clone()), (2, now), (3, vec![old, neighbour])];
    let mut cluster = TestCluster::of(options(), stores);
    for (key, value) in [("a1", "old"), ("b1", "old"), ("c1", "old"), ("d1", "kept")] {
        cluster.store(3).engine.write(&put_batch(key, value.as_bytes())).expect("memory");
    }
    cluster.isolate(3);
    put_many(&mut cluster, 2, "a2", 25);
    put_many(&mut cluster, 4, "b2", 25);
    // The right region first: the old region still owns its keys.
    cluster.message_filter =
        Box::new(|envelope| envelope.region.get() != 2 || envelope.to.store.get() != 3);
    cluster.tick(40);
    assert!(
        cluster.stored_value(3, "b200").is_none() && cluster.stored_value(3, "b1").is_some(),
        "it has to wait"
    );
    cluster.message_filter =
        Box::new(|envelope| envelope.region.get() != 4 || envelope.to.store.get() != 3);
    cluster.tick(140);
    assert!(cluster.stored_value(3, "a200").is_some());
    for gone in ["a1", "b1", "c1"] {
        assert_eq!(cluster.stored_value(3, gone), None, "{gone}");
    }
    assert!(cluster.stored_value(3, "d1").is_some(), "it is another region's");
    cluster.heal();
    cluster.tick(140);
    assert!(cluster.stored_value(3, "b200").is_some());
    assert!(is_caught_up(&cluster, 2) && is_caught_up(&cluster, 4));
    let mut ranges: Vec<_> = cluster
        .router(3)
        .regions()
        .iter()
        .map(|peer_info| peer_info.region.range.clone())
        .collect();
    ranges.sort_by(|one, other| one.start().cmp(other.start()));
    let expected = [("a", "b"), ("b", "d"), ("d", "")];
    assert_eq!(ranges, expected.map(|(start, end)| KeyRange::new(start, end).expect("forward")));
}

/// A peer removed during the installation of its first snapshot removes the installed data too.
#[test]
fn a_peer_that_is_removed_while_it_installs_leaves_nothing() {
    let mut of_two = region(2, "", "");
    let newcomer = of_two.peers.pop().expect("three");
    let mut cluster = cluster(&[of_two]);
    put(&mut cluster, 2, "a00");
    cluster.store(3).is_task_stalled = true;
    cluster.change_peer(PeerChange::Add(newcomer)).expect("accepted");
    cluster.tick(10);
    assert!(status(&cluster, 3, 2).is_installing);
    cluster.change_peer(PeerChange::Remove(newcomer)).expect("accepted");
    cluster.tick(60);
    assert!(cluster.router(3).regions().is_empty(), "it has been told");
    cluster.resume_tasks(3);
    cluster.tick(10);
    assert_eq!(cluster.stored_value(3, "a00"), None);
    assert_eq!(cluster.stores[&3].opened.loops[0].store.statuses().count(), 0);
}

/// The receiver must refuse reads of the versions that the sender has collected.
#[test]
fn a_snapshot_brings_the_gc_watermark_of_its_sender() {
    let mut cluster = cluster(&[region(2, "", "")]);
    let watermark = kiva_base::Timestamp(77);
    let sender = cluster.router(1);
    sender.gc_watermark().raise(watermark, &**sender.engine()).unwrap();
    leave_store_behind(&mut cluster, 2);
    start_installing(&mut cluster);
    cluster.resume_tasks(3);
    assert_eq!(cluster.router(3).gc_watermark().get(), watermark);
}

kiva_testkit::witnesses! {
    StoreFlaw::SnapshotNotFlushed => a_store_that_was_away_catches_up_by_a_snapshot,
    StoreFlaw::RemovedPeerLeavesSnapshot => a_peer_that_is_removed_while_it_installs_leaves_nothing,
    StoreFlaw::SnapshotKeepsOldRange => a_snapshot_of_a_smaller_range_gives_the_rest_away,
    StoreFlaw::SnapshotWithoutGcWatermark => a_snapshot_brings_the_gc_watermark_of_its_sender,
}
