//! Life cycle of a replica: creation, transfer, truncation, replacement and destruction.

use std::sync::Arc;

use kiva_base::{Epoch, Peer, RegionError};
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raft::{Body, EntryId, Index, Round, Term, VoteReason};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::transport::Envelope;
use kiva_testkit::stepped::{
    self, REGION, TestCluster, full_region, is_snapshot, learner, peer, peer_id, put_batch,
    raft_envelope, region_id, removal, store_id,
};

/// Returns a message to an unknown peer of store 2.
fn unheard(body: Body) -> Envelope {
    let envelope = raft_envelope(REGION, peer(1), peer(2), Term(6), body);
    Envelope { epoch: Epoch { conf_ver: 2, version: 1 }, ..envelope }
}

/// Covers 2B-initial-msg and OPT-pv-create-peer.
#[test]
fn only_messages_to_a_new_member_create_a_peer() {
    let last = EntryId::new(Term(5), Index(9));
    let round = Round(1);
    let reason = VoteReason::Timeout;
    let cases = [
        (Body::PreVote { last }, true),
        (Body::Vote { last, reason }, true),
        (Body::Heartbeat { commit: Index(0), round }, true),
        (Body::Heartbeat { commit: Index(7), round }, false),
        (Body::VoteReply { granted: true }, false),
        (Body::AppendAccepted { matched: last, round }, false),
        (Body::TimeoutNow { round }, false),
        (Body::NewerTerm, false),
    ];
    for (body, creates) in cases {
        let mut cluster = TestCluster::with(2, 1);
        let name = body.name();
        cluster.stores[&2].opened.inbox.deliver([unheard(body)]);
        cluster.run_until_idle();
        assert_eq!(cluster.router(2).regions().len(), usize::from(creates), "{name}");
    }
}

/// Covers 2C-apply-uninitialised: a peer that never had a range deletes no data.
#[test]
fn an_uninitialized_peer_clears_no_data() {
    let mut cluster = TestCluster::with(2, 1);
    let mut foreign = WriteBatch::new();
    foreign.put(Cf::Local, b"z", b"of the store itself");
    cluster.store(2).engine.write(&foreign).unwrap();
    cluster.stores[&2]
        .opened
        .inbox
        .deliver([unheard(Body::PreVote { last: EntryId::new(Term(5), Index(9)) })]);
    cluster.run_until_idle();
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.change_peer(PeerChange::Add(learner(2))).unwrap();
    cluster.tick(10);
    assert_eq!(cluster.stored_value(2, "k").as_deref(), Some("v"));
    let view = cluster.store(2).engine.snapshot();
    assert!(view.get(Cf::Local, b"z").unwrap().is_some());
}

/// Covers 2C-apply-clears-old (store side), 2C-last-below-snapshot and 2C-read-after-snapshot.
#[test]
fn a_snapshot_replaces_the_existing_data() {
    let options = Options { log_entries_max: 10, log_gc_ticks: 2, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.put(1, "gone", "v").unwrap();
    cluster.tick(4);
    assert!(cluster.stored_value(3, "gone").is_some());
    cluster.isolate(3);
    let replica = cluster.replica(1, "").unwrap();
    let mut batch = WriteBatch::new();
    batch.delete(Cf::Default, b"gone");
    let term = cluster.peer_info(1).term;
    cluster.run(replica.propose(term, batch, Box::new(()))).unwrap();
    for number in 0..40 {
        cluster.put(1, &format!("k{number:02}"), "v").unwrap();
        cluster.tick(1);
    }
    cluster.heal();
    cluster.tick(30);
    assert_eq!(cluster.stored_value(3, "gone"), None);
    let status = cluster.status(3);
    assert!(status.raft.first > Index(40), "the log begins behind the snapshot: {status:?}");
    assert_eq!(status.state.applied.index, cluster.status(1).state.applied.index);
    cluster.elect(3);
    let replica = cluster.replica(3, "").unwrap();
    let view = cluster.run(replica.read_view()).unwrap();
    assert!(view.snapshot.get(Cf::Default, b"k39").unwrap().is_some());
    assert!(view.snapshot.get(Cf::Default, b"gone").unwrap().is_none());
}

/// Covers 2C-compact-restart and 3B-log-gc-per-region: the truncation is stored in `data`, the
/// entries are deleted after the next flush, and a crash in between loses nothing.
#[test]
fn a_truncation_survives_a_crash_before_the_entries_are_gone() {
    let options = Options { log_entries_max: 10, log_gc_ticks: 2, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    for number in 0..60 {
        cluster.put(1, &format!("k{number:02}"), "v").unwrap();
        cluster.tick(1);
    }
    cluster.tick(10);
    for number in 1..=3 {
        let state = cluster.status(number).state;
        let behind = state.applied.index.since(state.truncated.index);
        assert!(behind <= 20, "store {number} keeps {behind} entries");
        // The engine is flushed, but the log does not know yet.
        cluster.store(number).engine.flush().unwrap();
    }
    let before = cluster.status(2).state;
    for number in 1..=3 {
        cluster.crash(number);
    }
    assert_eq!(cluster.status(2).state.truncated, before.truncated);
    assert_eq!(cluster.status(2).raft.first, before.truncated.index.next());
    cluster.elect(2);
    for number in 1..=3 {
        cluster.flush(number);
    }
    cluster.put(2, "late", "v").unwrap();
    assert_eq!(cluster.stored_value(2, "k00").as_deref(), Some("v"));
}

/// Covers 3B-add-back-same-store: messages to the newer peer destroy the old one first.
#[test]
fn a_newer_peer_on_the_same_store_replaces_a_stale_one() {
    let mut cluster = TestCluster::led(3);
    cluster.isolate(3);
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    let newer = Peer { id: peer_id(900), ..peer(3) };
    cluster.change_peer(PeerChange::Add(newer)).unwrap();
    assert_eq!(cluster.peer_info(3).peer, peer(3), "it has not heard");
    cluster.heal();
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(20);
    assert_eq!(cluster.peer_info(3).peer.id, newer.id);
    assert_eq!(cluster.stored_value(3, "k").as_deref(), Some("v"));
}

/// Covers 3B-uninitialised-removed: a peer that never received its snapshot is notified like the
/// others.
#[test]
fn an_uninitialized_peer_is_destroyed_when_removed() {
    let mut cluster = TestCluster::with(2, 1);
    cluster.elect(1);
    cluster.message_filter = Box::new(|envelope| !is_snapshot(envelope));
    cluster.change_peer(PeerChange::Add(learner(2))).unwrap();
    cluster.tick(10);
    assert!(cluster.status(2).record.is_none(), "no snapshot has come");
    cluster.change_peer(PeerChange::Remove(learner(2))).unwrap();
    cluster.heal();
    cluster.tick(60);
    let view = cluster.store(2).engine.snapshot();
    let range = kiva_base::KeyRange::ALL;
    let mut local = view.iter(Cf::Local, &range, kiva_engine::Order::Forward);
    assert_eq!(local.next().unwrap(), None);
}

/// Covers 3B-destroy-twice: a repeated notice of its removal does a peer no harm.
#[test]
fn a_peer_is_destroyed_once() {
    let mut cluster = TestCluster::led(3);
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    let notice = removal();
    cluster.stores[&3].opened.inbox.deliver([notice.clone(), notice.clone()]);
    cluster.run_until_idle();
    cluster.stores[&3].opened.inbox.deliver([notice]);
    cluster.tick(10);
    assert!(cluster.router(3).regions().is_empty());
    cluster.put(1, "k", "v").unwrap();
}

/// Covers 3B-self-remove-stop and 3B-router-close: waiters of a destroyed peer are answered.
#[test]
fn pending_writes_at_a_removed_peer_are_answered() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    let replica = cluster.replica(1, "").unwrap();
    cluster.isolate(1);
    let mut waiting = Box::pin(replica.propose(term, put_batch("k", b"v"), Box::new(())));
    assert!(cluster.poll(&mut waiting).is_none());
    cluster.tick(60);
    let leader =
        (2..=3).find(|number| cluster.peer_info(*number).is_serving).expect("a new leader");
    let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(peer(1))]);
    cluster.admin_on(leader, &full_region(3), remove).unwrap();
    cluster.heal();
    cluster.tick(60);
    assert!(cluster.router(1).regions().is_empty());
    let answer = cluster.run(waiting).unwrap_err();
    assert!(
        matches!(
            answer,
            ProposalError::Unknown | ProposalError::Refused(RegionError::StaleCommand)
        ),
        "{answer}"
    );
    let late = cluster.run(replica.propose(term, put_batch("k", b"w"), Box::new(()))).unwrap_err();
    assert!(matches!(late, ProposalError::Refused(RegionError::RegionNotFound { .. })), "{late}");
}

/// The others have elected a leader, and there are no further writes: no new entry replaces the
/// later ones here. Their latches are released all the same.
#[test]
fn a_deposed_leader_releases_latches_of_replaced_entries() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    let replica = cluster.replica(1, "").unwrap();
    cluster.isolate(1);
    let latch = Arc::new(());
    for _ in 0..8 {
        let batch = put_batch("k", b"v");
        assert!(cluster.poll(replica.propose(term, batch, Box::new(latch.clone()))).is_none());
    }
    cluster.tick(60);
    assert_eq!(Arc::strong_count(&latch), 9, "they may be applied yet");
    cluster.heal();
    cluster.tick(60);
    assert_eq!(Arc::strong_count(&latch), 1);
}

/// Covers OPT-ri-destroyed: one read waits for confirmation, another until its index is applied.
#[test]
fn pending_reads_at_a_removed_peer_are_answered() {
    let mut cluster = TestCluster::led(3);
    cluster.tick(4);
    cluster.store(3).is_apply_stalled = true;
    cluster.put(1, "k", "v").unwrap();
    let replica = cluster.any_replica(3);
    let mut confirmed = Box::pin(replica.read_view());
    assert!(stepped::poll_once(&mut confirmed).is_none());
    cluster.tick(4);
    assert!(cluster.poll(&mut confirmed).is_none(), "its index is not applied");
    cluster.isolate(3);
    let mut unconfirmed = Box::pin(replica.read_view());
    assert!(cluster.poll(&mut unconfirmed).is_none(), "no message gets through");
    cluster.stores[&3].opened.inbox.deliver([removal()]);
    cluster.run_until_idle();
    for reading in [confirmed, unconfirmed] {
        let answer = cluster.run(reading).err().expect("it is gone");
        assert!(matches!(answer, RegionError::RegionNotFound { .. }), "{answer}");
    }
}

/// Covers OPT-pv-pair-isolated: two peers are removed while they can reach only each other.
#[test]
fn two_peers_removed_during_a_partition_disturb_no_election() {
    let mut cluster = TestCluster::new(5);
    let term = cluster.elect(1);
    cluster.partition(3);
    for number in [4, 5] {
        cluster.change_peer(PeerChange::Remove(peer(number))).unwrap();
    }
    cluster.tick(100);
    assert_eq!(
        [4, 5].map(|number| cluster.router(number).regions().len()),
        [1, 1],
        "no notice has reached them"
    );
    cluster.heal();
    cluster.tick(60);
    assert_eq!([4, 5].map(|number| cluster.router(number).regions().len()), [0, 0]);
    assert_eq!((cluster.leader(), cluster.peer_info(1).term), (Some(1), term));
    cluster.put(1, "k", "v").unwrap();
}

/// Covers 3B-transfer-epoch and 3B-transfer-snapshotting, and OPT-snap-no-transfer.
#[test]
fn leader_transfer_refuses_lagging_targets_and_stale_epochs() {
    let mut cluster = TestCluster::with(3, 2);
    cluster.elect(1);
    let transfer = |to| AdminCommand::TransferLeader(to);
    let stale = Epoch { conf_ver: 0, version: 1 };
    let router = cluster.router(1);
    let refused = cluster.run(router.admin(region_id(REGION), stale, transfer(peer(2))));
    assert!(matches!(refused, Err(ProposalError::Refused(RegionError::EpochNotMatch { .. }))));
    cluster.message_filter = Box::new(|envelope| !is_snapshot(envelope));
    cluster.change_peer(PeerChange::Add(peer(3))).unwrap();
    cluster.tick(4);
    let refused = cluster.admin(transfer(peer(3))).unwrap_err().to_string();
    assert_eq!(refused, "peer 103 is still receiving a snapshot");
    let refused = cluster.admin(transfer(peer(9))).unwrap_err().to_string();
    assert_eq!(refused, "peer 109 is not a voter of region 2");
    assert_eq!(cluster.leader(), Some(1));
}

/// Some clients give up when told that a store is busy, but continue when told the new leader.
#[test]
fn a_write_waits_during_a_leader_transfer_and_learns_the_new_leader() {
    for is_answered in [true, false] {
        let mut cluster = TestCluster::led(3);
        let (hold, held) = std::sync::mpsc::channel();
        cluster.message_filter = Box::new(move |envelope| {
            let is_held = envelope.to.store == store_id(2);
            if is_held {
                hold.send(envelope.clone()).unwrap();
            }
            !is_held
        });
        cluster.admin(AdminCommand::TransferLeader(peer(2))).unwrap();
        let replica = cluster.replica(1, "k").unwrap();
        let term = cluster.peer_info(1).term;
        let mut write = Box::pin(replica.propose(term, put_batch("k", b"v"), Box::new(())));
        assert_eq!(cluster.poll(&mut write), None);
        if is_answered {
            // The transfer fails. The same leader continues, and executes the write.
            cluster.tick(20);
            assert_eq!(cluster.poll(&mut write), Some(Ok(())));
            continue;
        }
        cluster.heal();
        cluster.stores[&2].opened.inbox.deliver(held.try_iter());
        cluster.tick(4);
        let refused = cluster.poll(&mut write).expect("another one leads");
        let leader = Some(peer(2));
        let expected = RegionError::NotLeader { region: region_id(REGION), leader };
        assert_eq!(refused, Err(expected.into()));
    }
}

/// Covers 3B-remove-leader-general: the others elect a leader, and the old one serves no reads.
#[test]
fn a_leader_transfers_leadership_before_its_removal() {
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "k", "v").unwrap();
    let replica = cluster.replica(1, "").unwrap();
    assert!(
        cluster.change_peer(PeerChange::Remove(peer(1))).is_err(),
        "the leader transfers first"
    );
    cluster.tick(10);
    let leader = cluster.leader().expect("a new leader, without an election timeout");
    assert_ne!(leader, 1);
    cluster.change_peer(PeerChange::Remove(peer(1))).unwrap();
    cluster.tick(10);
    let refused = cluster.run(replica.read_view()).err().expect("it is gone");
    assert!(matches!(refused, RegionError::RegionNotFound { .. }), "{refused}");
    cluster.put(leader, "k", "w").unwrap();
}

/// Covers 2C-snapshot-gc's store side: an installed snapshot is deleted.
#[test]
fn an_installed_snapshot_leaves_no_file() {
    let mut cluster = TestCluster::with(2, 1);
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.change_peer(PeerChange::Add(learner(2))).unwrap();
    cluster.tick(10);
    assert_eq!(cluster.stored_value(2, "k").as_deref(), Some("v"));
    let now = cluster.time.now();
    cluster.stores[&2].snapshot_dir.gc(now).unwrap();
    assert!(cluster.stores[&2].snapshot_dir.list().is_empty());
}

/// Covers 2B-duplicate-retry and 2B-batch-order: entries are applied in log order, and the
/// operations of an entry in theirs.
#[test]
fn operations_are_applied_in_log_order() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    let replica = cluster.replica(1, "").unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Default, b"k", b"1");
    batch.delete(Cf::Default, b"k");
    batch.put(Cf::Default, b"k", b"2");
    batch.put(Cf::Default, b"gone", b"1");
    batch.delete(Cf::Default, b"gone");
    let twice = batch.clone();
    let first = replica.propose(term, batch, Box::new(()));
    let second = replica.propose(term, put_batch("k", b"3"), Box::new(()));
    let third = replica.propose(term, twice, Box::new(()));
    let mut all = Box::pin(async { (first.await, second.await, third.await) });
    let mut answers = cluster.poll(&mut all);
    while answers.is_none() {
        answers = cluster.poll(&mut all);
    }
    assert_eq!(answers, Some((Ok(()), Ok(()), Ok(()))));
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("2"));
    assert_eq!(cluster.stored_value(1, "gone"), None);
}

#[test]
fn a_new_leader_serves_no_read_before_it_has_applied_the_writes_of_the_last() {
    let mut cluster = TestCluster::led(3);
    cluster.tick(4);
    cluster.store(2).is_apply_stalled = true;
    cluster.put(1, "k", "v").unwrap();
    cluster.admin(AdminCommand::TransferLeader(peer(2))).unwrap();
    cluster.tick(1);
    let replica = cluster.replica(2, "k").unwrap();
    assert!(cluster.poll(replica.read_view()).is_none());
    cluster.resume_apply(2);
    assert_eq!(cluster.get(2, "k").unwrap().as_deref(), Some("v"));
}

/// Otherwise it could calculate a commit timestamp below that read.
#[test]
fn the_leader_learns_the_timestamp_of_a_follower_read() {
    let mut cluster = TestCluster::led(3);
    cluster.tick(4);
    let read_ts = kiva_base::Timestamp(1 << 60);
    let replica = cluster.any_replica(3);
    cluster.run(replica.read_view_at(read_ts)).unwrap();
    assert_eq!(cluster.executor(1).concurrency_manager().max_ts().get(), read_ts);
}

kiva_testkit::witnesses! {
    StoreFlaw::ReadBeforeTermStart =>
        a_new_leader_serves_no_read_before_it_has_applied_the_writes_of_the_last,
    StoreFlaw::FollowerReadTsLost => the_leader_learns_the_timestamp_of_a_follower_read,
    StoreFlaw::LatchReleasedEarly => a_deposed_leader_releases_latches_of_replaced_entries,
    StoreFlaw::ReadBeforeApplied => pending_reads_at_a_removed_peer_are_answered,
    StoreFlaw::NewMemberToldRemoved => only_messages_to_a_new_member_create_a_peer,
    StoreFlaw::BufferedWritesForgotten =>
        a_write_waits_during_a_leader_transfer_and_learns_the_new_leader,
    StoreFlaw::StaleTermProposalsWait => a_deposed_leader_releases_latches_of_replaced_entries,
}
