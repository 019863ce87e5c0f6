//! Stores that replicate, with only the faults that a test injects: refused requests, reads, and
//! restarts.

mod backlog;
mod disk_stall;
mod elections;
mod slow_link;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_base::{Epoch, RaftTerm, RegionError};
use kiva_engine::{Cf, Engine};
use kiva_raft::Body;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::router::RequestContext;
use kiva_raftstore::transport::{Content, Envelope};
use kiva_testkit::engine::EngineCall;
use kiva_testkit::stepped::{
    self, REGION, TestCluster, is_snapshot, learner, peer, put_batch, store_id,
};

#[test]
fn a_write_is_applied_on_every_replica() {
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "k", "v").unwrap();
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("v"));
    cluster.tick(4);
    for number in 2..=3 {
        assert_eq!(cluster.stored_value(number, "k").as_deref(), Some("v"), "store {number}");
    }
}

/// Covers 2B-not-leader-hint.
#[test]
fn a_follower_names_the_leader_and_proposes_nothing() {
    let mut cluster = TestCluster::new(3);
    let refusal = cluster.router(2).replica(&cluster.request_context(2)).err();
    let hint = |leader| Some(RegionError::NotLeader { region: stepped::region_id(REGION), leader });
    assert_eq!(refusal, hint(None), "no leader is known yet");
    cluster.elect(1);
    let last = cluster.status(1).raft.last;
    assert_eq!(cluster.router(2).replica(&cluster.request_context(2)).err(), hint(Some(peer(1))));
    cluster.run_until_idle();
    assert_eq!(cluster.status(1).raft.last, last);
}

/// Covers 2B-wrong-store, 2B-wrong-peer, 2B-region-not-found and 2B-stale-term.
#[test]
fn the_request_context_is_checked_in_protocol_order() {
    let mut cluster = TestCluster::led(3);
    cluster.elect(2);
    cluster.elect(1);
    let router = cluster.router(1);
    let good = cluster.request_context(1);
    let refused =
        |header: RequestContext| router.replica(&header).err().expect("refused").to_string();
    assert!(router.replica(&good).is_ok());
    let wrong_store = RequestContext { store: 9, region: 77, ..good };
    assert_eq!(refused(wrong_store), "request for store 9 received by store 1");
    assert_eq!(
        refused(RequestContext { region: 77, peer: 9, ..good }),
        "region 77 is not on this store"
    );
    assert_eq!(refused(RequestContext { region: 0, ..good }), "region 0 is not on this store");
    assert_eq!(
        refused(RequestContext { peer: 9, epoch: None, ..good }),
        "request for peer 9 received by peer 101"
    );
    let term = cluster.peer_info(1).term.0;
    assert!(term >= 3, "three elections were held");
    assert!(router.replica(&RequestContext { term: term - 1, ..good }).is_ok());
    let stale = RequestContext { term: term - 2, epoch: None, ..good };
    assert_eq!(refused(stale), RegionError::StaleCommand.to_string());
    assert_eq!(refused(RequestContext { epoch: None, ..good }), "the request has no region epoch");
    let other = RequestContext { epoch: Some(Epoch { conf_ver: 1, version: 2 }), ..good };
    assert!(matches!(router.replica(&other), Err(RegionError::EpochNotMatch { .. })));
}

/// Facts on which a write was decided may have changed in a later term.
#[test]
fn a_write_decided_in_an_earlier_term_is_refused() {
    let mut cluster = TestCluster::new(3);
    let old = cluster.elect(1);
    cluster.elect(2);
    let new = cluster.elect(1);
    assert!(new > old);
    let replica = cluster.replica(1, "").unwrap();
    let refused = cluster.run(replica.propose(old, put_batch("k", b"v"), Box::new(())));
    assert_eq!(refused, Err(ProposalError::Refused(RegionError::StaleCommand)));
    assert_eq!(cluster.stored_value(1, "k"), None);
}

/// Covers 2B-stale-command: the old leader's entry is replaced while it is isolated, and its client
/// learns that it will never be applied.
#[test]
fn a_replaced_proposal_is_refused() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    cluster.isolate(1);
    let replica = cluster.replica(1, "").unwrap();
    let mut waiting = Box::pin(replica.propose(term, put_batch("k", b"lost"), Box::new(())));
    assert!(cluster.poll(&mut waiting).is_none(), "no majority, no answer");
    let leader = loop {
        cluster.tick(1);
        if let Some(leader) = (2..=3).find(|number| cluster.peer_info(*number).is_serving) {
            break leader;
        }
    };
    cluster.put(leader, "k", "durable").unwrap();
    assert!(cluster.poll(&mut waiting).is_none(), "it cannot know yet");
    cluster.heal();
    cluster.tick(10);
    let answer = cluster.run(waiting);
    assert_eq!(answer, Err(ProposalError::Refused(RegionError::StaleCommand)));
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("durable"));
}

/// The client gets a response before the network recovers.
#[test]
fn an_isolated_deposed_leader_answers_unknown() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    cluster.isolate(1);
    let replica = cluster.replica(1, "").unwrap();
    let mut waiting = Box::pin(replica.propose(term, put_batch("k", b"v"), Box::new(())));
    assert!(cluster.poll(&mut waiting).is_none(), "no majority, no answer");
    // The leader checks its quorum once per election timeout, and the others elect a new one within
    // two.
    cluster.tick(22);
    assert_eq!(cluster.poll(&mut waiting), Some(Err(ProposalError::Unknown)));
}

/// Covers 2B-empty-leader-entry.
#[test]
fn an_election_applies_an_empty_entry() {
    let mut cluster = TestCluster::new(3);
    let before = cluster.status(1).state.applied.index;
    cluster.elect(1);
    assert!(cluster.status(1).state.applied.index > before);
    assert_eq!(cluster.stored_value(1, "k"), None);
}

/// Another peer may lead and write between a request and its response. A write decided on the
/// response must fail then, even if the same store leads again.
#[test]
fn a_read_view_has_the_term_of_its_request() {
    let mut cluster = TestCluster::new(3);
    let before = cluster.elect(1);
    let replica = cluster.replica(1, "").unwrap();
    cluster.elect(2);
    cluster.put(2, "k", "theirs").unwrap();
    assert!(cluster.elect(1) > before);
    let view = cluster.run(replica.read_view()).unwrap();
    assert_eq!(view.term, before);
    let proposed = cluster.run(replica.propose(view.term, put_batch("k", b"ours"), Box::new(())));
    assert_eq!(proposed, Err(RegionError::StaleCommand.into()));
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("theirs"));
}

/// Covers 2B-snap-read: a view shows data and range of its moment.
#[test]
fn a_read_view_is_a_snapshot() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    cluster.put(1, "k", "old").unwrap();
    let replica = cluster.replica(1, "").unwrap();
    let view = cluster.run(replica.read_view()).unwrap();
    cluster.put(1, "k", "new").unwrap();
    let value = view.snapshot.get(Cf::Default, b"k").unwrap();
    assert_eq!(value.as_deref(), Some(&b"old"[..]));
    assert_eq!((view.term, view.region.id.get()), (term, REGION));
}

/// A leader with a recent quorum answers alone; later it needs a confirmation, and without a
/// majority it does not answer.
#[test]
fn a_lease_avoids_the_read_index_and_expires() {
    let mut cluster = TestCluster::led(3);
    cluster.tick(4);
    cluster.sent.clear();
    let replica = cluster.replica(1, "").unwrap();
    cluster.run(replica.read_view()).unwrap();
    assert!(cluster.sent.is_empty(), "no message was needed");
    cluster.message_filter = Box::new(|_| false);
    cluster.advance(cluster.options.tick * cluster.options.lease_ticks);
    let mut reading = Box::pin(replica.read_view());
    assert!(cluster.poll(&mut reading).is_none(), "no confirmation arrives");
    assert!(!cluster.sent.is_empty(), "a confirmation was requested");
    cluster.heal();
    cluster.tick(4);
    cluster.run(reading).unwrap();
}

/// Covers 2B-one-partition. No messages travel between the two partitions, so in the new majority
/// only store 3 has the acknowledged write, and only it can lead.
#[test]
fn a_majority_continues_and_a_minority_stalls() {
    let mut cluster = TestCluster::led(5);
    cluster.partition(3);
    cluster.put(1, "k", "first").unwrap();
    assert_eq!(cluster.get(1, "k"), Ok(Some("first".into())));
    cluster.tick(10);
    assert_eq!([4, 5].map(|number| cluster.stored_value(number, "k")), [None, None]);

    cluster.partition(2);
    cluster.tick(60);
    assert_eq!([3, 4, 5].map(|number| cluster.peer_info(number).is_serving), [true, false, false]);
    assert_eq!(cluster.get(3, "k"), Ok(Some("first".into())));
    cluster.put(3, "k", "second").unwrap();
    cluster.tick(4);
    let values = [1, 2, 3, 4, 5].map(|number| cluster.stored_value(number, "k"));
    assert_eq!(values.map(Option::unwrap), ["first", "first", "second", "second", "second"]);

    cluster.heal();
    cluster.tick(10);
    cluster.put(3, "later", "v").unwrap();
    cluster.tick(4);
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("second"));
    assert_eq!(cluster.stored_value(1, "later").as_deref(), Some("v"));
}

/// Covers 2B-minority-read: the majority has newer data; the old leader serves no reads, and
/// refuses them when it learns of the new term.
#[test]
fn an_isolated_leader_serves_no_reads() {
    let mut cluster = TestCluster::led(5);
    cluster.put(1, "k", "old").unwrap();
    cluster.partition(2);
    let replica = cluster.replica(1, "").unwrap();
    cluster.advance(cluster.options.tick * cluster.options.lease_ticks);
    let mut reading = Box::pin(replica.read_view());
    assert!(cluster.poll(&mut reading).is_none());
    cluster.tick(60);
    let leader =
        (3..=5).find(|number| cluster.peer_info(*number).is_serving).expect("a new leader");
    cluster.put(leader, "k", "new").unwrap();
    cluster.heal();
    cluster.tick(20);
    let answer = cluster.run(reading).err().expect("it must not show the old value");
    assert!(matches!(answer, RegionError::NotLeader { .. }), "{answer}");
}

/// A follower reads all acknowledged writes, after it has asked the leader.
#[test]
fn a_follower_reads_once_the_leader_has_confirmed() {
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "k", "v").unwrap();
    let replica = cluster.any_replica(2);
    let mut reading = Box::pin(replica.read_view());
    let mut answer = cluster.poll(&mut reading);
    for _ in 0..4 {
        if answer.is_none() {
            cluster.tick(1);
            answer = cluster.poll(&mut reading);
        }
    }
    let view = answer.expect("confirmed within a heartbeat").unwrap();
    let value = view.snapshot.get(Cf::Default, b"k").unwrap();
    assert_eq!(value.as_deref(), Some(&b"v"[..]));
}

/// A reply of the leader that arrives after a restart of the follower belongs to a read from before
/// it.
#[test]
fn a_read_confirmation_from_before_a_restart_confirms_no_later_read() {
    let is_confirmation = |it: &Envelope| {
        let Content::Raft(message) = &it.content else { return false };
        it.to.store == store_id(2) && matches!(message.body, Body::ReadConfirmed { .. })
    };
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "k", "old").unwrap();
    let read = |cluster: &TestCluster| {
        let replica = cluster.any_replica(2);
        Box::pin(async move { replica.read_view().await.map(drop) })
    };

    cluster.message_filter = Box::new(move |it| !is_confirmation(it));
    let mut before = read(&cluster);
    assert!(cluster.poll(&mut before).is_none());
    cluster.tick(1);
    let late = cluster.sent.iter().find(|it| is_confirmation(it)).cloned();
    let late = late.expect("the leader has confirmed the read");

    // Each start of a store draws a seed.
    cluster.options.seed += 1_000;
    cluster.crash(2);
    cluster.tick(3);
    cluster.isolate(2);
    cluster.put(1, "k", "new").unwrap();
    let mut after = read(&cluster);
    assert!(cluster.poll(&mut after).is_none());
    cluster.store(2).opened.inbox.deliver([late]);
    assert!(cluster.poll(&mut after).is_none(), "the old value would be visible");
}

/// Writes that were applied but not flushed are replayed from the log, once.
#[test]
fn a_crash_of_every_store_loses_nothing_that_was_acknowledged() {
    let mut cluster = TestCluster::led(3);
    for number in 0..20 {
        cluster.put(1, &format!("k{number}"), "v").unwrap();
    }
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.elect(2);
    for number in 0..20 {
        assert_eq!(
            cluster.stored_value(2, &format!("k{number}")).as_deref(),
            Some("v"),
            "k{number}"
        );
    }
}

/// Covers 2C-compact-lagging: a replica that needs truncated entries gets a snapshot.
#[test]
fn a_replica_that_lags_too_far_gets_a_snapshot() {
    let options = Options { log_entries_max: 10, log_gc_ticks: 2, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.put(1, "early", "v").unwrap();
    cluster.isolate(3);
    for number in 0..40 {
        cluster.put(1, &format!("k{number:02}"), "v").unwrap();
        cluster.tick(1);
    }
    let truncated = cluster.status(1).state.truncated;
    assert!(truncated.index > cluster.status(3).raft.last, "the log has moved on");
    cluster.flush(1);
    cluster.sent.clear();
    cluster.heal();
    cluster.tick(30);
    assert_eq!(cluster.stored_value(3, "k39").as_deref(), Some("v"));
    assert_eq!(cluster.sent.iter().filter(|it| is_snapshot(it)).count(), 1);
    // The replica is a normal member afterwards, even after a crash.
    cluster.crash(3);
    cluster.elect(3);
    cluster.put(3, "late", "v").unwrap();
    assert_eq!(cluster.stored_value(3, "early").as_deref(), Some("v"));
}

/// Covers 3B-pending-peers (store side) and 3A-new-node-empty: a peer is created by a message, gets
/// its data by a snapshot, and is a voter after that.
#[test]
fn a_new_peer_is_initialized_by_a_snapshot() {
    let mut cluster = TestCluster::with(3, 2);
    cluster.elect(1);
    cluster.put(1, "k", "v").unwrap();
    cluster.change_peer(PeerChange::Add(learner(3))).unwrap();
    cluster.tick(10);
    assert_eq!(cluster.stored_value(3, "k").as_deref(), Some("v"));
    cluster.change_peer(PeerChange::Add(peer(3))).unwrap();
    cluster.tick(4);
    assert_eq!(cluster.peer_info(3).region.epoch.conf_ver, 3);
    assert!(cluster.peer_info(3).region.peers.contains(&peer(3)));
    cluster.elect(3);
    cluster.put(3, "k", "w").unwrap();
}

/// Covers 3B-destroy-residue, 3B-tombstone-persist and 3B-message-to-older-peer.
#[test]
fn a_removed_peer_leaves_nothing_and_does_not_come_back() {
    let mut cluster = TestCluster::led(3);
    cluster.put(1, "k", "v").unwrap();
    cluster.tick(4);
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    let late: Vec<_> =
        cluster.sent.iter().filter(|envelope| envelope.to == peer(3)).cloned().collect();
    cluster.tick(10);
    assert!(cluster.router(3).regions().is_empty());
    let everything = |cluster: &TestCluster, cf| {
        let view = cluster.stores[&3].engine.snapshot();
        let range = kiva_base::KeyRange::ALL;
        let mut pairs = view.iter(cf, &range, kiva_engine::Order::Forward);
        std::iter::from_fn(move || pairs.next().expect("memory")).count()
    };
    assert_eq!((everything(&cluster, Cf::Default), everything(&cluster, Cf::Local)), (0, 0));
    cluster.crash(3);
    cluster.stores[&3].opened.inbox.deliver(late);
    cluster.tick(10);
    assert!(cluster.router(3).regions().is_empty(), "the tombstone is durable");
    // A newer peer can be added on the same store.
    let newer = kiva_base::Peer { id: stepped::peer_id(900), ..peer(3) };
    cluster.change_peer(PeerChange::Add(newer)).unwrap();
    cluster.tick(10);
    assert_eq!(cluster.stored_value(3, "k").as_deref(), Some("v"));
    assert_eq!(cluster.peer_info(3).peer.id.get(), 900);
}

/// Covers 3B-stale-peer-isolated.
#[test]
fn a_peer_removed_during_a_partition_is_destroyed() {
    let mut cluster = TestCluster::led(3);
    cluster.isolate(3);
    cluster.change_peer(PeerChange::Remove(peer(3))).unwrap();
    cluster.tick(30);
    assert_eq!(cluster.router(3).regions().len(), 1, "the peer does not know yet");
    cluster.heal();
    cluster.tick(60);
    assert!(cluster.router(3).regions().is_empty());
    assert_eq!(cluster.peer_info(1).term, cluster.peer_info(2).term);
}

/// Covers 3B-stale-peer-isolated for a learner, which never campaigns and so gets no refusal: it
/// asks the scheduler when its leader has been silent for long. Seed 201732 of the simulator's
/// `membership`.
#[test]
fn a_learner_with_a_silent_leader_asks_the_scheduler() {
    let mut cluster = TestCluster::new(3);
    cluster.options.stale_peer_check_ticks = 50;
    cluster.crash(3);
    cluster.elect(1);
    cluster.change_peer(PeerChange::Add(learner(3))).unwrap();
    cluster.tick(60);
    assert_eq!(cluster.store(3).stale_peer_checks, 0, "its leader is heard");
    cluster.isolate(3);
    cluster.tick(100);
    assert!(cluster.store(3).stale_peer_checks > 0);
}

/// Probes of a scheduler member rely on this. The learner may also be a voter whose leader died
/// before it had announced the promotion.
#[test]
fn a_learner_does_not_report_a_silent_leader() {
    let mut cluster = TestCluster::new(3);
    cluster.options.hibernate_ticks = kiva_raftstore::options::NEVER_TICKS;
    cluster.crash(3);
    cluster.elect(1);
    cluster.change_peer(PeerChange::Add(learner(3))).unwrap();
    cluster.tick(60);
    assert_eq!(cluster.router(3).regions()[0].leader, Some(peer(1)));
    cluster.isolate(3);
    cluster.tick(30);
    assert_eq!(cluster.router(3).regions()[0].leader, None);
}

/// Covers 3B-remove-leader-of-two: a leader transfers leadership instead of removing itself.
#[test]
fn a_leader_does_not_remove_itself() {
    let mut cluster = TestCluster::led(2);
    let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(peer(1))]);
    let refused = cluster.admin(remove.clone()).unwrap_err();
    assert!(matches!(refused, ProposalError::Refused(RegionError::NotLeader { .. })), "{refused}");
    cluster.tick(10);
    assert_eq!(cluster.leader(), Some(2));
    cluster.admin(remove).unwrap();
    cluster.tick(10);
    assert!(cluster.router(1).regions().is_empty());
    cluster.put(2, "k", "alone").unwrap();
}

/// Covers OPT-async-leader (store side): the followers form a quorum without the leader's disk.
#[test]
fn a_leader_with_a_stalled_disk_commits_first_and_applies_later() {
    let mut cluster = TestCluster::new(3);
    let term = cluster.elect(1);
    cluster.store(1).is_disk_stalled = true;
    let replica = cluster.replica(1, "").unwrap();
    let mut waiting = Box::pin(replica.propose(term, put_batch("k", b"v"), Box::new(())));
    assert!(cluster.poll(&mut waiting).is_none(), "it is not durable here");
    cluster.tick(4);
    assert_eq!(cluster.stored_value(1, "k"), None, "applied never passes the log");
    assert_eq!(cluster.stored_value(2, "k"), None, "no follower is ahead of its leader");
    cluster.resume_disk(1);
    cluster.run(waiting).unwrap();
    assert_eq!(cluster.stored_value(1, "k").as_deref(), Some("v"));
    cluster.tick(4);
    assert_eq!(cluster.stored_value(2, "k").as_deref(), Some("v"), "a majority has it");
}

/// Covers OPT-lease-send-time's other half: no lease survives a pause that is longer.
#[test]
fn a_paused_leader_confirms_its_leadership_before_reading() {
    let mut cluster = TestCluster::led(3);
    cluster.tick(4);
    let replica = cluster.replica(1, "").unwrap();
    cluster.advance(Duration::from_secs(5));
    let mut reading = Box::pin(replica.read_view());
    assert!(stepped::poll_once(&mut reading).is_none(), "the loop has not run since the pause");
    cluster.tick(60);
    // By now there is a leader, possibly another one. The read was either confirmed or refused.
    if let Err(refusal) = cluster.run(reading) {
        assert!(matches!(refusal, RegionError::NotLeader { .. }), "{refusal}");
    }
}

/// Covers OPT-lease-pause: a thread pauses between its checks of the lease and the data, in either
/// order, and another peer leads when it continues.
#[test]
fn a_read_paused_midway_does_not_use_an_expired_lease() {
    for position in [0, 1] {
        let mut cluster = TestCluster::new(3);
        let naps = Arc::new([AtomicU64::new(0), AtomicU64::new(0)]);
        let time = cluster.time.clone();
        let at = naps.clone();
        cluster.wrap_engine = Box::new(move |engine| {
            let time = time.clone();
            let at = at.clone();
            let nap = move |position: usize| {
                time.advance(
                    time.now() + Duration::from_secs(at[position].swap(0, Ordering::Relaxed)),
                );
            };
            let watch = move |touch: EngineCall<'_>| match touch {
                EngineCall::BeforeSnapshot => nap(0),
                EngineCall::AfterSnapshot => nap(1),
                _ => {}
            };
            engine.watched(watch)
        });
        cluster.crash(1);
        cluster.elect(1);
        cluster.put(1, "k", "old").unwrap();
        cluster.tick(4);
        let replica = cluster.replica(1, "").unwrap();
        assert!(stepped::poll_once(&mut Box::pin(replica.read_view())).is_some(), "it has a lease");
        naps[position].store(5, Ordering::Relaxed);
        let mut reading = Box::pin(replica.read_view());
        assert!(stepped::poll_once(&mut reading).is_none(), "the lease is long over");
        cluster.isolate(1);
        cluster.tick(60);
        let leader =
            (2..=3).find(|number| cluster.peer_info(*number).is_serving).expect("a leader");
        cluster.put(leader, "k", "new").unwrap();
        cluster.heal();
        cluster.tick(20);
        let answer = cluster.run(reading).err().expect("it must not show the old value");
        assert!(matches!(answer, RegionError::NotLeader { .. }), "{answer}");
    }
}

#[test]
fn published_terms_only_grow() {
    let mut cluster = TestCluster::new(3);
    let mut before = RaftTerm(0);
    for number in [1, 2, 3, 1] {
        let now = cluster.elect(number);
        assert!(now > before, "term {now} after {before}");
        before = now;
    }
}

/// A silent peer is reported with the duration of its silence.
#[test]
fn a_silent_follower_is_reported_with_its_downtime() {
    let options = Options { report_ticks: 40, ..Options::new(7) };
    let mut cluster = TestCluster::led_with(options, 3);
    cluster.tick(60);
    assert!(cluster.store(1).reports.iter().all(|report| report.down.is_empty()));
    cluster.isolate(3);
    cluster.tick(200);
    let last = cluster.store(1).reports.last().expect("a report").down.clone();
    assert_eq!(last.len(), 1);
    assert_eq!(last[0].0, peer(3));
    assert!((7..=10).contains(&last[0].1), "silent for {} s of 10", last[0].1);
    cluster.heal();
    cluster.tick(60);
    assert!(cluster.store(1).reports.last().expect("a report").down.is_empty());
}

kiva_testkit::witnesses! {
    StoreFlaw::LeaseAfterPause => a_read_paused_midway_does_not_use_an_expired_lease,
    StoreFlaw::ProposalMatchedByIndex => a_replaced_proposal_is_refused,
    StoreFlaw::TermUnchecked => a_write_decided_in_an_earlier_term_is_refused,
    StoreFlaw::FollowerAppliesAhead => a_leader_with_a_stalled_disk_commits_first_and_applies_later,
    StoreFlaw::TimeoutReportedAsRefusal => an_isolated_deposed_leader_answers_unknown,
}
