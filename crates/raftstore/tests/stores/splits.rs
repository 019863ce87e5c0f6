//! Region splits on stores that are not always available.

use kiva_base::{Epoch, Peer, Region, RegionError};
use kiva_engine::{Cf, Size, WriteBatch};
use kiva_raft::{Body, EntryId, Index, Term, VoteReason};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::load::Access;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::router::RequestContext;
use kiva_raftstore::split::check::SizeBounds;
use kiva_testkit::stepped::{
    self, REGION, TestCluster, full_region, is_snapshot, peer, peer_id, put, put_batch,
    raft_envelope, region_id, store_id,
};

use crate::crash::crash_during;

/// Creates three stores, of which the first leads.
fn three() -> (TestCluster, Region) {
    (TestCluster::led(3), full_region(3))
}

fn bounds(regions: &[Region]) -> Vec<(&[u8], &[u8])> {
    regions.iter().map(|region| (&region.range.start()[..], &region.range.end()[..])).collect()
}

/// Covers 3B-one-split (both halves), 3B-split-notify and 3B-heartbeat-fields: no tick passes.
#[test]
fn both_halves_of_a_split_serve_and_are_reported_at_once() {
    let (mut cluster, region) = three();
    put(&mut cluster, 1, "a").unwrap();
    let before = cluster.stores[&1].reports.last().expect("it was reported").clone();
    cluster.store(1).reports.clear();
    let regions = cluster.split(1, &region, &["m"]).unwrap();
    // Covers 3B-split-heartbeat-copy: a queued report is a consistent copy.
    assert_eq!(before.record.region, region);
    assert_eq!(bounds(&regions), [(&b""[..], &b"m"[..]), (b"m", b"")]);
    for store in 1..=3 {
        let halves = [("", "m", Some(1)), ("m", "", Some(1))];
        let halves = halves.map(|(start, end, leader)| (start.into(), end.into(), leader));
        assert_eq!(cluster.regions(store), halves, "store {store}");
    }
    put(&mut cluster, 1, "b").unwrap();
    put(&mut cluster, 1, "x").unwrap();
    for region in &regions {
        let reports = cluster.store(1).reports.iter().filter(|it| it.record.region == *region);
        let last = reports.last().expect("it is reported");
        assert_eq!((last.leader.store, last.pending.len()), (store_id(1), 0));
    }
    // A key at which a region already begins is ignored.
    assert_eq!(cluster.split(1, &regions[1], &["m"]), Ok(vec![regions[1].clone()]));
}

/// Covers 3B-split-epoch-propose and 3B-split-key-invalid.
#[test]
fn a_split_with_a_stale_epoch_or_a_wrong_key_is_refused() {
    let (mut cluster, region) = three();
    let old = Region { epoch: Epoch { version: 0, ..region.epoch }, ..region.clone() };
    let refused = |answer: Result<_, ProposalError>| match answer {
        Err(ProposalError::Refused(refusal)) => refusal,
        other => panic!("{other:?}"),
    };
    let refusal = refused(cluster.split(1, &old, &["m"]));
    assert_eq!(refusal, RegionError::EpochNotMatch { current: vec![region.clone()] });
    assert!(matches!(refused(cluster.split(2, &region, &["m"])), RegionError::NotLeader { .. }));
    let halves = cluster.split(1, &region, &["m"]).unwrap();
    let refusal = refused(cluster.split(1, &halves[0], &["x"]));
    assert!(matches!(refusal, RegionError::KeyNotInRegion { .. }), "{refusal}");
}

/// Without ids there is no split, and the waiter gets an error.
#[test]
fn a_split_times_out_without_the_scheduler() {
    let (mut cluster, region) = three();
    cluster.assigns_ids = false;
    let router = cluster.router(1);
    let mut waiting = Box::pin(router.split(region.id, region.epoch.version, vec!["m".into()]));
    assert!(stepped::poll_once(&mut waiting).is_none());
    cluster.tick(100);
    assert!(stepped::poll_once(&mut waiting).is_none(), "the request is repeated");
    cluster.tick(110);
    let answer = stepped::poll_once(&mut waiting).expect("the request has timed out");
    assert!(matches!(answer, Err(ProposalError::Refused(RegionError::Other(_)))), "{answer:?}");
    cluster.assigns_ids = true;
    assert_eq!(cluster.split(1, &region, &["m"]).unwrap().len(), 2);
}

/// Covers 3B-split-data-recheck.
#[test]
fn a_write_decided_before_a_split_is_refused_after_it() {
    let (mut cluster, region) = three();
    let before = cluster.replica(1, "x").unwrap();
    let view = cluster.run(before.read_view()).unwrap();
    let halves = cluster.split(1, &region, &["m"]).unwrap();
    let answer = cluster.run(before.propose(view.term, put_batch("x", b"lost"), Box::new(())));
    let current = vec![halves[0].clone()];
    assert_eq!(answer, Err(RegionError::EpochNotMatch { current }.into()));
    assert_eq!(cluster.stored_value(1, "x"), None);
    // A request with the old epoch is answered with both halves.
    let header = RequestContext { epoch: Some(region.epoch), ..cluster.request_context(1) };
    let refusal = cluster.router(1).replica(&header).err();
    assert_eq!(refusal, Some(RegionError::EpochNotMatch { current: halves }));
    // A read view has no key of its own, and would be taken for one of the old range.
    let answer = cluster.run(before.read_view());
    assert!(matches!(answer, Err(RegionError::EpochNotMatch { .. })));
}

/// Covers 3B-split-create-race, 3B-split-pending-votes and OPT-pv-split-region: on store 3 the vote
/// request arrives before the split is applied. It creates no peer, and no timeout is needed
/// afterwards.
#[test]
fn a_vote_request_before_the_split_is_buffered() {
    let (mut cluster, region) = three();
    cluster.message_filter = Box::new(|envelope| envelope.to.store != store_id(2));
    cluster.store(3).is_apply_stalled = true;
    cluster.split(1, &region, &["m"]).unwrap();
    assert_eq!(cluster.regions(3).len(), 1);
    assert_eq!(cluster.router(3).regions().len(), 1, "no peer is there yet");
    assert_eq!(cluster.regions(1)[1].2, None, "it lacks a vote");
    cluster.resume_apply(3);
    assert_eq!(cluster.regions(3)[1], ("m".into(), String::new(), Some(1)));
    put(&mut cluster, 1, "x").unwrap();
}

/// Covers OPT-ri-split: the read waits for its index to be applied, and the split comes first.
#[test]
fn a_read_waiting_for_its_index_fails_after_a_split() {
    let (mut cluster, region) = three();
    let replica = cluster.any_replica(2);
    cluster.store(2).is_apply_stalled = true;
    cluster.split(1, &region, &["m"]).unwrap();
    let mut reading = Box::pin(replica.read_view());
    assert!(cluster.poll(reading.as_mut()).is_none(), "its store is behind");
    cluster.resume_apply(2);
    let answer = cluster.run(reading.as_mut());
    assert!(matches!(answer, Err(RegionError::EpochNotMatch { .. })));
}

/// Covers OPT-lease-split: the new half is led by the same store, but gets its lease from its own
/// group only.
#[test]
fn a_new_half_inherits_no_lease() {
    let (mut cluster, region) = three();
    // The other stores do not answer for a region that they do not know yet.
    cluster.message_filter = Box::new(move |envelope| envelope.region == region_id(REGION));
    let halves = cluster.split(1, &region, &["m"]).unwrap();
    assert!(cluster.router(1).holds_lease(halves[0].id));
    assert!(!cluster.router(1).holds_lease(halves[1].id));
    assert!(matches!(cluster.replica(1, "x").err(), Some(RegionError::NotLeader { .. })));
    cluster.heal();
    cluster.tick(60);
    assert!(cluster.regions(1)[1].2.is_some());
}

/// Covers OPT-apply-split: a write, a split and another write under the old range are applied in
/// one batch. The last one has no effect, and the new region starts with the first.
#[test]
fn writes_after_a_split_in_one_batch_use_the_new_range() {
    let (mut cluster, region) = three();
    let replica = cluster.replica(1, "x").unwrap();
    let term = cluster.peer_info(1).term;
    let write = |key: &str| Box::pin(replica.propose(term, put_batch(key, b"value"), Box::new(())));
    cluster.store(1).is_apply_stalled = true;
    let mut first = write("x1");
    let mut last = write("x2");
    assert!(cluster.poll(first.as_mut()).is_none());
    let router = cluster.router(1);
    let mut split = Box::pin(router.split(region.id, region.epoch.version, vec!["m".into()]));
    assert!(cluster.poll(split.as_mut()).is_none());
    assert!(cluster.poll(last.as_mut()).is_none());
    cluster.resume_apply(1);
    assert_eq!(cluster.run(first), Ok(()));
    assert!(matches!(
        cluster.run(last),
        Err(ProposalError::Refused(RegionError::EpochNotMatch { .. }))
    ));
    assert_eq!(cluster.run(split).unwrap().len(), 2);
    assert_eq!(
        (cluster.stored_value(1, "x1").as_deref(), cluster.stored_value(1, "x2")),
        (Some("value"), None)
    );
    cluster.tick(4);
    assert_eq!(cluster.data(1), cluster.data(2));
}

/// Creates a peer on store 2 for the region that the next split makes, by a message of its third
/// peer.
fn make_too_early(cluster: &mut TestCluster) {
    // The next ids: region 1000, and peers 1001 to 1003.
    let last = EntryId::new(Term(5), Index(5));
    let vote = Body::Vote { last, reason: VoteReason::Timeout };
    let from = Peer { id: peer_id(1_003), ..peer(3) };
    let to = Peer { id: peer_id(1_002), ..peer(2) };
    cluster.stores[&2].opened.inbox.deliver([raft_envelope(1_000, from, to, Term(90), vote)]);
    cluster.run_until_idle();
    assert_eq!(cluster.router(2).regions().len(), 2);
}

/// A peer created by a message, on a store that did not know the region, becomes the peer of the
/// split and keeps its vote.
#[test]
fn a_peer_created_before_the_split_keeps_its_term() {
    let (mut cluster, region) = three();
    make_too_early(&mut cluster);
    cluster.split(1, &region, &["m"]).unwrap();
    let core = &cluster.stores[&2].opened.loops[0];
    let peers: Vec<_> = core.store.statuses().filter(|it| it.peer.id == peer_id(1_002)).collect();
    assert_eq!(peers.len(), 1);
    assert!(peers[0].record.is_some() && peers[0].raft.hard_state.term >= Term(90));
    cluster.tick(60);
    assert_eq!(cluster.regions(2).len(), 2);
    assert!(cluster.regions(2).iter().all(|(_, _, leader)| leader.is_some()));
}

/// The new leader finds that peer without a log. Its data is on the store, and about to be durable:
/// a snapshot would overwrite it. Seed 512266 of the simulator.
#[test]
fn a_peer_waiting_for_a_split_refuses_snapshots() {
    let (mut cluster, region) = three();
    make_too_early(&mut cluster);
    cluster.store(2).is_task_stalled = true;
    cluster.split(1, &region, &["m"]).unwrap();
    cluster.tick(60);
    assert!(cluster.sent.iter().any(is_snapshot));
    cluster.run_next_task(2);
    cluster.resume_tasks(2);
    put(&mut cluster, 1, "x").unwrap();
    cluster.tick(60);
    assert_eq!(cluster.data(2), cluster.data(1));
    assert_eq!(cluster.router(2).ranges(), cluster.router(1).ranges());
}

/// Covers 3B-one-split (the store that was away), 3B-split-vs-snapshot-overlap and
/// 3B-snapshot-after-split-cleanup: the missed entries are truncated, so the store gets a snapshot
/// of either half, and keys deleted meanwhile are gone.
#[test]
fn a_store_that_missed_a_split_gets_both_halves() {
    let options = Options { log_entries_max: 10, log_gc_ticks: 1, ..Options::new(7) };
    let region = full_region(3);
    let mut cluster = TestCluster::led_with(options, 3);
    put(&mut cluster, 1, "x-gone").unwrap();
    cluster.isolate(3);
    cluster.split(1, &region, &["m"]).unwrap();
    let gone = cluster.replica(1, "x-gone").unwrap();
    let view = cluster.run(gone.read_view()).unwrap();
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, b"x-gone");
    cluster.run(gone.propose(view.term, batch, Box::new(()))).unwrap();
    for number in 0..80 {
        put(&mut cluster, 1, &format!("a{number}")).unwrap();
        put(&mut cluster, 1, &format!("x{number}")).unwrap();
        cluster.tick(1);
    }
    cluster.heal();
    cluster.tick(200);
    assert_eq!(cluster.regions(3).len(), 2);
    assert_eq!(cluster.data(3), cluster.data(1));
    assert_eq!(cluster.router(3).ranges(), cluster.router(1).ranges());
    let sent = cluster.sent.iter().filter(|it| it.to.store == store_id(3));
    assert!(sent.filter(|it| is_snapshot(it)).count() >= 2);
}

/// Covers 3B-stale-peer-behind-split and 3B-split-removed-store: the peer on store 3 missed the
/// split and its removal from the left half. The right half has the peers that the region had then,
/// and keeps its data.
#[test]
fn removing_a_stale_peer_keeps_the_other_half() {
    let (mut cluster, region) = three();
    put(&mut cluster, 1, "x").unwrap();
    cluster.isolate(3);
    let halves = cluster.split(1, &region, &["m"]).unwrap();
    let stores = |region: &Region| region.peers.iter().map(|it| it.store).collect::<Vec<_>>();
    assert_eq!(stores(&halves[1]), stores(&region));
    let change = AdminCommand::ChangePeers(vec![PeerChange::Remove(halves[0].peers[2])]);
    cluster.admin_on(1, &halves[0], change).unwrap();
    cluster.heal();
    cluster.tick(300);
    assert_eq!(cluster.regions(3), [("m".into(), String::new(), Some(1))]);
    assert_eq!(cluster.stored_value(3, "x").as_deref(), Some("value"));
}

/// Covers 3B-split-check-size, from a write to the resulting regions.
#[test]
fn a_growing_region_is_split() {
    let piece = 500;
    let max = 800;
    let keys = u64::MAX;
    grows(SizeBounds { max: Size { bytes: max, keys }, piece: Size { bytes: piece, keys } });
    // The same limits in pairs of 13 bytes.
    let piece = piece / 13 + 1;
    let max = max / 13;
    let bytes = u64::MAX;
    grows(SizeBounds { max: Size { bytes, keys: max }, piece: Size { bytes, keys: piece } });
}

fn grows(region_bounds: SizeBounds) {
    let options = Options { region_bounds, ..Options::new(7) };
    let region = full_region(1);
    let mut cluster = TestCluster::of(options, [(1, vec![region])]);
    cluster.tick(1);
    for number in 0..200 {
        put(&mut cluster, 1, &format!("key-{number:04}")).expect("it leads");
        cluster.tick(1);
    }
    // After a split a region is not checked for a while, and reports periodically.
    cluster.tick(1_300);
    // 13 bytes each.
    let regions = cluster.regions(1);
    assert!((4..=5).contains(&regions.len()), "{regions:?}");
    let reports = &cluster.stores[&1].reports;
    let sizes = reports.iter().map(|report| report.approximate_size.bytes);
    assert!(sizes.max() > Some(500));
    // Overwriting a key does not increase the size.
    let before = regions.len();
    for _ in 0..200 {
        put(&mut cluster, 1, "key-0000").expect("it leads");
    }
    cluster.tick(3);
    assert_eq!(cluster.regions(1).len(), before);
}

/// Covers 3B-split-then-restart-all.
#[test]
fn fifty_regions_survive_a_restart() {
    let (mut cluster, region) = three();
    let keys: Vec<_> = (1..50).map(|number| format!("k{number:02}")).collect();
    let keys: Vec<_> = keys.iter().map(String::as_str).collect();
    assert_eq!(cluster.split(1, &region, &keys).unwrap().len(), 50);
    let ranges = cluster.router(1).ranges();
    for store in 1..=3 {
        cluster.crash(store);
    }
    cluster.tick(60);
    for store in 1..=3 {
        assert_eq!(cluster.router(store).ranges(), ranges);
        assert!(cluster.regions(store).iter().all(|(_, _, leader)| leader.is_some()));
    }
}

/// Covers 3B-split-apply-atomic: the machine crashes in every operation of its log and its engine.
/// Afterwards it has one region or all of them, and all acknowledged writes.
#[test]
fn a_split_is_atomic() {
    let outcomes = crash_during(&[full_region(1)], 40, |cluster| {
        let router = cluster.router(1);
        let split = router.split(region_id(REGION), 1, vec!["m".into(), "p".into()]);
        matches!(cluster.poll(split), Some(Ok(_)))
    });
    assert!(outcomes.iter().all(|it| matches!(it, (1, false) | (3, _))), "{outcomes:?}");
    let split = outcomes.iter().filter(|(regions, _)| *regions == 3).count();
    let unsplit = outcomes.len() - split;
    assert!(unsplit > 3 && split > 3, "{unsplit} times unsplit, {split} times split");
}

/// Simulates twelve seconds with 2,000 key accesses each, and two idle ones.
fn ask_for_keys(cluster: &mut TestCluster, key: impl Fn(u32) -> u32) {
    for second in 0..12 {
        let replica = cluster.replica(1, "").expect("it leads");
        cluster.run(replica.read_view()).expect("it leads");
        for n in 0..2_000 {
            let stored = format!("k{:04}", key(2_000 * second + n));
            replica.count_access(Access::Read, stored.as_bytes());
        }
        cluster.tick(20);
    }
    cluster.tick(40);
}

#[test]
fn a_busy_region_is_split_at_its_load_median() {
    let options = Options { region_load_max: 1_000, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    // No split key divides the load of a single key, or of the newest keys.
    ask_for_keys(&mut cluster, |_| 7);
    ask_for_keys(&mut cluster, |n| n / 3);
    assert_eq!(cluster.regions(1).len(), 1);
    ask_for_keys(&mut cluster, |n| n % 1_000);
    let regions = cluster.regions(1);
    assert_eq!(regions.len(), 2);
    let middle: u32 = regions[1].0.trim_start_matches('k').parse().unwrap();
    assert!((400..600).contains(&middle), "{middle}");
    // Busy regions report their load every ten seconds.
    let busiest = cluster.stores[&1].reports.iter().map(|report| report.load.keys_read).max();
    assert_eq!(busiest, Some(2_000));
}

#[test]
fn lasting_reads_count_by_their_bytes_and_a_passing_scan_hardly_does() {
    let mut cluster = TestCluster::led_with(Options { report_ticks: 20, ..Options::new(7) }, 1);
    let mut read_for = |seconds, bytes| {
        for _ in 0..seconds {
            let replica = cluster.replica(1, "").expect("it leads");
            cluster.run(replica.read_view()).expect("it leads");
            replica.count_read_bytes(bytes);
            cluster.tick(20);
        }
        cluster.stores[&1].reports.last().expect("it reports").load.bytes_read
    };
    assert!((1..100_000).contains(&read_for(3, 1_000_000)));
    assert!((950_000..=1_000_000).contains(&read_for(120, 1_000_000)));
    assert_eq!(read_for(3, 0), 0);
}

#[test]
fn the_applied_index_of_an_idle_part_outlasts_the_writes_of_the_others() {
    let mut cluster = TestCluster::led_with(Options { apply_ring_slots: 2, ..Options::new(7) }, 1);
    let idle = cluster.split(1, &full_region(1), &["g", "m"]).unwrap()[0].id;
    let saved = [["a", "x"], ["h", "x"]].map(|keys| {
        for _ in 0..5 {
            // Regions that are applied together share a record of their states.
            let replicas = keys.map(|key| (cluster.replica(1, key).unwrap(), key));
            let mut writes = replicas.each_ref().map(|(replica, key)| {
                Box::pin(replica.propose(
                    replica.term(),
                    stepped::put_batch(key, b"v"),
                    Box::new(()),
                ))
            });
            assert!(writes.iter_mut().all(|write| stepped::poll_once(write).is_none()));
            cluster.run_until_idle();
        }
        let view = cluster.router(1).engine().snapshot();
        kiva_raftstore::meta::load_apply_state(&*view, idle).unwrap().unwrap().applied
    });
    assert_eq!(saved[0], saved[1]);
}

kiva_testkit::witnesses! {
    StoreFlaw::EpochUnchecked => writes_after_a_split_in_one_batch_use_the_new_range,
    StoreFlaw::SplitNotDurable => a_split_is_atomic,
    StoreFlaw::SplitKeepsRange => both_halves_of_a_split_serve_and_are_reported_at_once,
    StoreFlaw::ApplyStateForgotten =>
        the_applied_index_of_an_idle_part_outlasts_the_writes_of_the_others,
    StoreFlaw::SplitReportedLate => both_halves_of_a_split_serve_and_are_reported_at_once,
    StoreFlaw::SnapshotDuringSplit => a_peer_waiting_for_a_split_refuses_snapshots,
}
