//! Region merges on stores that are not always available.

mod flashback;

use bytes::Bytes;
use kiva_base::{KeyRange, PeerRole, Region, RegionError};
use kiva_engine::Engine;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::meta::{self, RegionRecord};
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::transport::{Content, Envelope, MergeMsg};
use kiva_testkit::stepped::{
    self, REGION, TestCluster, full_region, peer, put, region_id, store_id,
};

use crate::crash::crash_during;

/// Creates three stores, of which the first leads two regions that meet at "m".
fn two(options: Options) -> (TestCluster, [Region; 2]) {
    let mut cluster = TestCluster::led_with(options, 3);
    let halves = cluster.split(1, &full_region(3), &["m"]).expect("the region can be split");
    put(&mut cluster, 1, "a").expect("the left half serves");
    put(&mut cluster, 1, "x").expect("the right half serves");
    (cluster, halves.try_into().expect("two halves"))
}

/// Merges the first region into the second, through the store that leads it.
fn merge(
    cluster: &mut TestCluster,
    number: u64,
    source: &Region,
    into: &Region,
) -> Result<(), ProposalError> {
    cluster.admin_on(number, source, AdminCommand::Merge(Box::new(into.clone())))
}

/// Changes the members of the region with this key, which the first store leads.
fn change_peers(cluster: &mut TestCluster, key: &str, change: PeerChange) {
    let command = AdminCommand::ChangePeers(vec![change]);
    cluster.admin_on(1, &cluster.region(1, key), command).expect("one at a time");
    cluster.tick(10);
}

fn assert_is_one(cluster: &TestCluster) {
    for store in 1..=3 {
        let found = cluster.regions(store);
        assert!(
            matches!(&found[..], [(start, end, Some(_))] if start.is_empty() && end.is_empty())
        );
        assert_eq!(cluster.router(store).ranges().len(), 1, "store {store}");
        let stored = meta::load_regions(&*cluster.stores[&store].engine.snapshot());
        let stored = stored.expect("whole");
        assert!(matches!(&stored[..], [(record, _)] if record.merge.is_none()), "{stored:?}");
        assert_eq!(cluster.data(store), cluster.data(1), "store {store}");
    }
}

/// In either direction, and also with leaders on different stores.
#[test]
fn a_merged_region_serves_at_once() {
    for (source, leader) in [(0, 1), (1, 1), (0, 2), (1, 3)] {
        let (mut cluster, halves) = two(Options::new(7));
        if leader != 1 {
            transfer(&mut cluster, ["a", "x"][source], leader as usize - 1);
        }
        let target = &halves[1 - source];
        let source = &halves[source];
        merge(&mut cluster, leader, source, target).unwrap();
        cluster.run_until_idle();
        // No tick has passed.
        put(&mut cluster, 1, "b").unwrap();
        put(&mut cluster, 1, "y").unwrap();
        cluster.tick(10);
        assert_is_one(&cluster);
        assert_eq!(cluster.data(3).len(), 4);
        let newest = cluster.peer_for_key(1, "a").region.epoch;
        assert!(newest.version > halves[0].epoch.version);
        // The merged region can be split again.
        let region = cluster.region(1, "a");
        assert_eq!(cluster.split(1, &region, &["g"]).unwrap().len(), 2);
    }
}

/// A merge needs all replicas. Without one of them the region is unavailable for a moment, and then
/// rolls back.
#[test]
fn a_merge_without_all_replicas_is_rolled_back() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.isolate(3);
    merge(&mut cluster, 1, &right, &left).unwrap();
    let refusal = put(&mut cluster, 1, "y").unwrap_err();
    assert!(matches!(&refusal, ProposalError::Refused(RegionError::Merging { .. })), "{refusal}");
    put(&mut cluster, 1, "b").unwrap();
    cluster.tick(50);
    put(&mut cluster, 1, "y").unwrap();
    cluster.heal();
    cluster.tick(50);
    assert_eq!(cluster.regions(3).len(), 2);
    assert_eq!(cluster.data(3), cluster.data(1));
}

/// Transfers the leadership of the region with this key.
fn transfer(cluster: &mut TestCluster, key: &str, to: usize) {
    let leader = cluster.peer_for_key(1, key).leader.expect("there is a leader").store.get();
    let region = cluster.region(1, key);
    let command = AdminCommand::TransferLeader(region.peers[to]);
    cluster.admin_on(leader, &region, command).expect("it can go");
    cluster.tick(2);
}

/// The source is prepared, but the merge is not committed yet.
#[test]
fn a_merge_continues_after_leader_changes() {
    let is_request = |it: &Envelope| matches!(it.content, Content::Merge(MergeMsg::Request { .. }));
    // The target gets another leader, which receives the request.
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = Box::new(move |it| !is_request(it));
    transfer(&mut cluster, "a", 1);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(1);
    transfer(&mut cluster, "a", 2);
    assert_eq!(cluster.regions(1).len(), 2);
    cluster.heal();
    cluster.tick(6);
    assert_is_one(&cluster);

    // The leader of the source fails. The next one has the prepared merge in its log, and either
    // finishes it or rolls it back; in both cases the keys are soon available.
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = Box::new(move |it| !is_request(it));
    transfer(&mut cluster, "a", 1);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(1);
    cluster.crash(1);
    cluster.heal();
    cluster.tick(60);
    let leader = cluster.peer_for_key(1, "x").leader.expect("there is a leader").store.get();
    put(&mut cluster, leader, "y").unwrap();
    cluster.tick(10);
    for store in 2..=3 {
        assert_eq!(cluster.router(store).ranges(), cluster.router(1).ranges());
        assert_eq!(cluster.data(store), cluster.data(1));
    }
}

/// The target was split or has other members when it receives the request: it refuses a merge
/// prepared for its old epoch at once.
#[test]
fn a_target_that_has_changed_refuses_the_merge() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.split(1, &left, &["g"]).unwrap();
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.run_until_idle();
    put(&mut cluster, 1, "y").unwrap();
    assert_eq!(cluster.regions(2).len(), 3);
    // Regions that are not adjacent, or on other stores, are refused, too.
    let first = cluster.peer_for_key(1, "a");
    let last = cluster.peer_for_key(1, "x");
    let refused = merge(&mut cluster, 1, &last.region, &first.region).unwrap_err();
    assert!(refused.to_string().contains("not adjacent"), "{refused}");
    let change = AdminCommand::ChangePeers(vec![PeerChange::Remove(first.region.peers[2])]);
    cluster.admin_on(1, &first.region, change).unwrap();
    let first = cluster.peer_for_key(1, "a");
    let second = cluster.peer_for_key(1, "h");
    let refused = merge(&mut cluster, 1, &second.region, &first.region).unwrap_err();
    assert!(refused.to_string().contains("same stores"), "{refused}");
}

/// Isolates a store as soon as a source requests the merge: the store has all the data by then, but
/// misses everything that follows.
fn cut_off_when_asked(store: u64) -> Box<dyn FnMut(&Envelope) -> bool> {
    let mut is_cut = false;
    Box::new(move |it| {
        is_cut |= matches!(it.content, Content::Merge(MergeMsg::Request { .. }));
        !is_cut || (it.to.store != store_id(store) && it.from.store != store_id(store))
    })
}

/// A store that missed the merge catches up from the log, or by a snapshot of the merged region.
#[test]
fn a_store_that_missed_the_merge_catches_up() {
    for is_log_short in [false, true] {
        let options = Options { log_entries_max: 10, log_gc_ticks: 1, ..Options::new(7) };
        let (mut cluster, [left, right]) =
            two(if is_log_short { options } else { Options::new(7) });
        cluster.message_filter = cut_off_when_asked(3);
        merge(&mut cluster, 1, &right, &left).unwrap();
        cluster.tick(5);
        assert_eq!((cluster.regions(1).len(), cluster.regions(3).len()), (1, 2));
        for number in 0..60 {
            put(&mut cluster, 1, &format!("a{number}")).unwrap();
            put(&mut cluster, 1, &format!("x{number}")).unwrap();
            cluster.tick(1);
        }
        // No split before the store is back: it would look as if the merge had never happened.
        let region = cluster.region(1, "a");
        let refused = cluster.split(1, &region, &["m"]).unwrap_err();
        assert!(refused.to_string().contains("has merged"), "{refused}");
        cluster.heal();
        cluster.tick(100);
        assert_is_one(&cluster);
        assert_eq!(cluster.split(1, &region, &["m"]).unwrap().len(), 2);
    }
}

/// A store missed the merge and was replaced meanwhile. Its data is useless, and is deleted when it
/// comes back.
#[test]
fn a_store_replaced_during_the_merge_is_cleared() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = cut_off_when_asked(3);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(5);
    change_peers(&mut cluster, "a", PeerChange::Remove(left.peers[2]));
    let region = cluster.region(1, "a");
    assert_eq!(
        cluster.split(1, &region, &["m"]).unwrap().len(),
        2,
        "all remaining stores have finished the merge"
    );
    cluster.heal();
    cluster.tick(200);
    assert!(cluster.router(3).regions().is_empty() && cluster.router(3).ranges().is_empty());
    assert!(cluster.data(3).is_empty());
}

/// The same, but the region adds a new peer on that store before it is back. The old data of the
/// source overlaps the new snapshot, and is deleted.
#[test]
fn a_store_that_gets_a_new_peer_drops_the_old_source() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = cut_off_when_asked(3);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(5);
    let newcomer = kiva_base::Peer { id: stepped::peer_id(2_000), ..peer(3) };
    for change in [PeerChange::Remove(left.peers[2]), PeerChange::Add(newcomer)] {
        change_peers(&mut cluster, "a", change);
    }
    let target = left.id;
    cluster.message_filter = Box::new(move |it| it.region == target);
    cluster.tick(20);
    cluster.heal();
    cluster.tick(200);
    assert_is_one(&cluster);
}

/// A learner missed its removal, and its region was merged afterwards. It never requests votes, and
/// the scheduler does not know its region any more; the other members do.
#[test]
fn a_learner_that_missed_its_removal_and_a_merge_is_cleared() {
    let mut region = full_region(3);
    region.peers[2].role = PeerRole::Learner;
    let options = Options { stale_peer_check_ticks: 60, ..Options::new(7) };
    let mut cluster = TestCluster::with_regions(options, 3, std::slice::from_ref(&region));
    cluster.elect(1);
    let halves = cluster.split(1, &region, &["m"]).unwrap();
    put(&mut cluster, 1, "x").unwrap();
    cluster.tick(5);
    assert_eq!(cluster.regions(3).len(), 2);
    cluster.isolate(3);
    for half in &halves {
        let change = AdminCommand::ChangePeers(vec![PeerChange::Remove(half.peers[2])]);
        cluster.admin_on(1, half, change).unwrap();
    }
    cluster.tick(5);
    let now = ["a", "x"].map(|key| cluster.region(1, key));
    merge(&mut cluster, 1, &now[1], &now[0]).unwrap();
    cluster.tick(30);
    assert_eq!((cluster.regions(1).len(), cluster.regions(3).len()), (1, 2));
    cluster.heal();
    cluster.tick(200);
    assert!(cluster.router(3).regions().is_empty() && cluster.data(3).is_empty());
}

/// The stale peer reaches no store that knows of the merge: only the scheduler can tell that
/// another region has its keys. Seed 12003448 of the simulator's `lists`.
#[test]
fn a_stale_peer_of_a_merged_region_is_cleared_by_the_scheduler() {
    let (mut cluster, halves) = two(Options::new(7));
    cluster.tick(5);
    let stale = RegionRecord::new(halves[1].clone());
    let answer =
        |version| PlacementCommand::for_replaced_region(&stale, halves[1].peers[2], version);
    assert_eq!(answer(full_region(3).epoch.version), None, "the split is not reported yet");
    cluster.isolate(3);
    for (key, half) in ["a", "x"].into_iter().zip(&halves) {
        change_peers(&mut cluster, key, PeerChange::Remove(half.peers[2]));
    }
    let now = ["a", "x"].map(|key| cluster.region(1, key));
    merge(&mut cluster, 1, &now[1], &now[0]).unwrap();
    cluster.tick(30);
    assert_eq!((cluster.regions(3).len(), cluster.data(3).len()), (2, 2));
    let version = cluster.peer_for_key(1, "x").region.epoch.version;
    cluster.router(3).on_placement_command(answer(version).expect("the version is later"));
    cluster.run_until_idle();
    assert_eq!((cluster.regions(3).len(), cluster.stored_value(3, "x")), (1, None));
}

/// The scheduler's answer is late: the peer has joined the merge since its query, and the target on
/// its store needs its data.
#[test]
fn a_member_of_a_merge_ignores_that_its_region_is_replaced() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = cut_off_when_asked(3);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(10);
    let version = cluster.peer_for_key(1, "x").region.epoch.version;
    let prepared = cluster.region(3, "x");
    assert_eq!((prepared.id, cluster.regions(1).len()), (right.id, 1));
    for asked in [right.clone(), prepared] {
        let answer = PlacementCommand::for_replaced_region(
            &RegionRecord::new(asked),
            right.peers[2],
            version,
        );
        cluster.router(3).on_placement_command(answer.expect("the version is later"));
    }
    cluster.run_until_idle();
    assert!(cluster.stored_value(3, "x").is_some());
    cluster.heal();
    cluster.tick(50);
    assert_is_one(&cluster);
}

/// On one store the split that created the target is not applied yet. That store could not take
/// over the source, so the merge has to wait.
#[test]
fn a_target_missing_on_one_store_delays_the_merge() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    let behind = left.id;
    cluster.message_filter = Box::new(move |it| it.to.store != store_id(3) || it.region != behind);
    let middle = cluster.split(1, &left, &["g"]).unwrap().remove(1);
    assert_eq!((cluster.regions(1).len(), cluster.regions(3).len()), (3, 2));
    merge(&mut cluster, 1, &right, &middle).unwrap();
    cluster.tick(60);
    assert_eq!((cluster.regions(1).len(), cluster.regions(3).len()), (3, 2));
    put(&mut cluster, 1, "y").expect("the merge was rolled back");
    cluster.heal();
    cluster.tick(60);
    let [middle, right] = ["h", "x"].map(|key| cluster.region(1, key));
    merge(&mut cluster, 1, &right, &middle).unwrap();
    cluster.tick(20);
    assert_eq!(cluster.regions(1).len(), 2);
    assert_eq!(cluster.regions(3), cluster.regions(1));
    assert_eq!(cluster.data(3), cluster.data(1));
}

/// The other stores have destroyed the source when this one has taken it over, but not durably.
/// Their messages must not destroy it here: after a crash the log has to take it over again.
#[test]
fn a_crash_before_the_merge_is_durable_loses_nothing() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    cluster.message_filter = cut_off_when_asked(3);
    merge(&mut cluster, 1, &right, &left).unwrap();
    cluster.tick(5);
    cluster.store(3).is_task_stalled = true;
    cluster.heal();
    cluster.tick(20);
    assert_eq!(cluster.router(3).ranges().len(), 1, "it has applied the merge");
    cluster.crash(3);
    cluster.tick(60);
    assert_is_one(&cluster);
}

/// The machine crashes in every operation of its log and its engine. Afterwards it has one region
/// or two, and all acknowledged writes.
#[test]
fn a_merge_is_atomic() {
    let [left, right] = halves();
    let outcomes = crash_during(&halves(), 80, |cluster| {
        let command = AdminCommand::Merge(Box::new(left.clone()));
        cluster.poll(cluster.router(1).admin(right.id, right.epoch, command)) == Some(Ok(()))
    });
    let joined = outcomes.iter().filter(|(regions, _)| *regions == 1).count();
    let apart = outcomes.len() - joined;
    assert!(apart > 3 && joined > 3, "{apart} times apart, {joined} times joined");
}

/// Returns two adjacent regions on one store, as after a split.
fn halves() -> [Region; 2] {
    let (left, right) = KeyRange::ALL.split_at(&Bytes::from("m")).expect("inside");
    let right = Region { id: region_id(REGION + 1), range: right, ..full_region(1) };
    [Region { range: left, ..full_region(1) }, right]
}

/// The target's new peer on store 3 is receiving a snapshot from before the merge. To commit the
/// merge, it would need the source's data on that store, long after the others have deleted theirs.
/// Seed 900190 of the simulator's `merges`.
#[test]
fn a_target_that_is_receiving_a_snapshot_delays_the_merge() {
    let (mut cluster, [source, target]) = two(Options::new(7));
    change_peers(&mut cluster, "x", PeerChange::Remove(target.peers[2]));
    cluster.delays_snapshots = true;
    let newcomer = kiva_base::Peer { id: stepped::peer_id(2_000), ..peer(3) };
    change_peers(&mut cluster, "x", PeerChange::Add(newcomer));
    assert_eq!(cluster.delayed_snapshots(), 1);
    let into = cluster.region(1, "x");
    merge(&mut cluster, 1, &source, &into).unwrap();
    cluster.tick(60);
    assert_eq!(cluster.regions(1).len(), 2);
    cluster.resume_snapshots();
    cluster.tick(100);
    let [source, into] = ["a", "x"].map(|key| cluster.region(1, key));
    merge(&mut cluster, 1, &source, &into).unwrap();
    cluster.tick(20);
    assert_is_one(&cluster);
}

/// The target may have committed the merge, and written to the keys of the source.
#[test]
fn a_source_serves_nothing_until_its_target_answers() {
    let (mut cluster, [left, right]) = two(Options::new(7));
    transfer(&mut cluster, "a", 1);
    cluster.message_filter =
        Box::new(|it| !matches!(it.content, Content::Merge(MergeMsg::Request { .. })));
    merge(&mut cluster, 1, &right, &left).unwrap();
    for _ in 0..100 {
        cluster.tick(1);
        assert!(matches!(cluster.replica(1, "x"), Err(RegionError::Merging { .. })));
        assert!(!cluster.router(1).holds_lease(right.id));
    }
    cluster.heal();
    cluster.tick(20);
    let leader = cluster.peer_for_key(1, "x").leader.unwrap().store.get();
    put(&mut cluster, leader, "y").unwrap();
}

#[test]
fn a_replica_that_was_prepared_for_an_earlier_merge_does_not_count() {
    let (mut cluster, _) = two(Options::new(7));
    for absent in [3, 2] {
        cluster.isolate(absent);
        let [left, right] = ["a", "x"].map(|key| cluster.region(1, key));
        merge(&mut cluster, 1, &right, &left).unwrap();
        cluster.tick(50);
        assert_eq!(cluster.regions(1).len(), 2, "without store {absent}");
        cluster.heal();
        cluster.tick(50);
    }
}

kiva_testkit::witnesses! {
    StoreFlaw::MergeUnprepared => a_merge_without_all_replicas_is_rolled_back,
    StoreFlaw::PrepareMergeNotDurable => a_crash_before_the_merge_is_durable_loses_nothing,
    StoreFlaw::CommitMergeNotDurable => a_merge_is_atomic,
    StoreFlaw::ReadWhileMerging => a_source_serves_nothing_until_its_target_answers,
    StoreFlaw::RollbackMergeUnchecked => a_source_serves_nothing_until_its_target_answers,
    StoreFlaw::SplitBeforeMergeCleanup => a_store_that_missed_the_merge_catches_up,
    StoreFlaw::MergeSourceRemovedEarly => a_member_of_a_merge_ignores_that_its_region_is_replaced,
    StoreFlaw::MergeStateReused => a_replica_that_was_prepared_for_an_earlier_merge_does_not_count,
    StoreFlaw::MergedWithoutTombstone => [
        a_store_replaced_during_the_merge_is_cleared,
        a_store_that_gets_a_new_peer_drops_the_old_source,
        a_learner_that_missed_its_removal_and_a_merge_is_cleared,
    ],
}
