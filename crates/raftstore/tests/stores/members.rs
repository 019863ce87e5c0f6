//! Membership changes as administrators make them, step by step.

mod log_loss;
mod recovery;

use std::collections::BTreeMap;

use kiva_base::{Epoch, Peer, RegionError, fixtures};
use kiva_raft::Body;
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::limits::SNAPSHOT_RETENTION;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_raftstore::placement::PlacementCommand;
use kiva_raftstore::proposal::ProposalError;
use kiva_raftstore::router::RequestContext;
use kiva_raftstore::transport::Content;
use kiva_testkit::stepped::{REGION, TestCluster, learner, peer, peer_id, region_id};

/// Returns a later peer on the same store.
fn again(store: u64, life: u64) -> Peer {
    Peer { id: peer_id(100 * life + store), ..peer(store) }
}

/// Changes the members and waits until all stores know.
fn change(cluster: &mut TestCluster, change: PeerChange) {
    cluster.change_peer(change).expect("one at a time is possible");
    cluster.tick(10);
}

/// Writes a key and returns the stores that have it.
fn put(cluster: &mut TestCluster, key: &str) -> Vec<u64> {
    let leader = cluster.leader().expect("there is a leader");
    cluster.put(leader, key, "v").expect("a majority is there");
    cluster.tick(10);
    cluster
        .stores
        .keys()
        .copied()
        .filter(|store| cluster.stored_value(*store, key).is_some())
        .collect()
}

/// Covers 3B-transfer-leader: each new leader reports to the scheduler within a second.
#[test]
fn leader_transfers_are_reported_to_the_scheduler() {
    let mut cluster = TestCluster::led(5);
    for number in [1, 2, 3, 4, 5] {
        cluster.admin(AdminCommand::TransferLeader(peer(number))).unwrap();
        cluster.tick(20);
        let reports = cluster.stores.values().flat_map(|store| &store.reports);
        let newest = reports.max_by_key(|report| report.term).unwrap();
        assert_eq!(newest.leader, peer(number));
    }
}

/// Covers 3B-basic-conf-change.
#[test]
fn removed_peers_lose_their_data_and_added_peers_catch_up() {
    let mut cluster = TestCluster::led(5);
    let before = cluster.peer_info(1).region.epoch.conf_ver;
    for store in 2..=5 {
        change(&mut cluster, PeerChange::Remove(peer(store)));
    }
    assert_eq!(put(&mut cluster, "k1"), [1]);
    change(&mut cluster, PeerChange::Add(again(2, 2)));
    assert_eq!(put(&mut cluster, "k2"), [1, 2]);
    assert!(cluster.stored_value(2, "k1").is_some(), "missed writes arrive with a snapshot");
    change(&mut cluster, PeerChange::Add(again(3, 2)));
    change(&mut cluster, PeerChange::Remove(again(2, 2)));
    assert_eq!(put(&mut cluster, "k3"), [1, 3]);
    assert_eq!((cluster.stored_value(2, "k1"), cluster.stored_value(2, "k2")), (None, None));
    change(&mut cluster, PeerChange::Add(again(2, 3)));
    change(&mut cluster, PeerChange::Remove(again(2, 3)));
    change(&mut cluster, PeerChange::Add(again(2, 4)));
    change(&mut cluster, PeerChange::Remove(again(3, 2)));
    assert_eq!(put(&mut cluster, "k4"), [1, 2]);
    let has_all =
        |store| (1..=4).all(|key| cluster.stored_value(store, &format!("k{key}")).is_some());
    assert!(has_all(1) && has_all(2));
    assert!(cluster.data(3).is_empty() && cluster.data(4).is_empty() && cluster.data(5).is_empty());
    assert!(cluster.peer_info(1).region.epoch.conf_ver >= before + 10);
}

/// Requests a change that has to wait for answers, and returns its result.
fn change_slowly(cluster: &mut TestCluster, changes: Vec<PeerChange>) -> Result<(), ProposalError> {
    let router = cluster.router(1);
    let epoch = cluster.peer_info(1).region.epoch;
    let command = AdminCommand::ChangePeers(changes);
    let mut answer = Box::pin(router.admin(region_id(REGION), epoch, command));
    let mut result = cluster.poll(&mut answer);
    for _ in 0..2 * cluster.options.election_ticks {
        cluster.tick(1);
        result = result.or_else(|| cluster.poll(&mut answer));
    }
    result.expect("an answer within an election timeout")
}

/// Store 3 has died too recently for any timer to notice, in a busy or a hibernating region.
#[test]
fn a_change_that_would_cost_the_majority_is_refused() {
    let harmful = [
        vec![PeerChange::Remove(peer(2))],
        vec![PeerChange::Add(learner(2))],
        vec![PeerChange::Add(learner(2)), PeerChange::Add(learner(4))],
    ];
    for (changes, hibernates) in harmful.iter().flat_map(|it| [(it, false), (it, true)]) {
        let mut cluster = TestCluster::led(3);
        cluster.put(1, "k", "v").unwrap();
        if hibernates {
            cluster.tick(u32::try_from(2 * cluster.options.hibernate_ticks).unwrap());
        }
        assert_eq!(cluster.status(1).raft.is_quiescent, hibernates);
        cluster.stores.remove(&3);
        let refused = change_slowly(&mut cluster, changes.clone()).unwrap_err().to_string();
        assert!(refused.contains("only 1 of its 2 voters would be alive"), "{refused}");
        assert_eq!(put(&mut cluster, "k2"), [1, 2]);
        change(&mut cluster, PeerChange::Remove(peer(3)));
        assert_eq!(cluster.peer_info(1).region.peers, [peer(1), peer(2)]);
    }
}

#[test]
fn a_dead_learner_does_not_become_the_second_voter() {
    let mut cluster = TestCluster::with(2, 1);
    cluster.elect(1);
    change(&mut cluster, PeerChange::Add(learner(2)));
    cluster.stores.remove(&2);
    change_slowly(&mut cluster, vec![PeerChange::Add(peer(2))]).unwrap_err();
    assert_eq!(put(&mut cluster, "k"), [1]);
}

/// Removes the leader: it transfers leadership first, and the request is repeated at the new
/// leader.
fn remove_leader(cluster: &mut TestCluster, leader: Peer) {
    let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(leader)]);
    let refused = cluster.admin(remove.clone()).expect_err("it leads");
    assert!(matches!(refused, ProposalError::Refused(RegionError::NotLeader { .. })), "{refused}");
    cluster.tick(20);
    cluster.admin(remove).expect("there is another leader");
    cluster.tick(20);
}

/// Covers 3B-conf-change-remove-leader.
#[test]
fn a_leader_can_be_removed_added_back_and_removed_from_a_group_of_two() {
    let mut cluster = TestCluster::led(5);
    remove_leader(&mut cluster, peer(1));
    assert_eq!(put(&mut cluster, "k1"), [2, 3, 4, 5]);
    change(&mut cluster, PeerChange::Add(again(1, 2)));
    assert!(cluster.stored_value(1, "k1").is_some());
    cluster.elect(1);
    assert_eq!(put(&mut cluster, "k2"), [1, 2, 3, 4, 5]);
    for store in 2..=4 {
        change(&mut cluster, PeerChange::Remove(peer(store)));
    }
    remove_leader(&mut cluster, again(1, 2));
    assert_eq!(put(&mut cluster, "k3"), [5]);
    change(&mut cluster, PeerChange::Add(again(1, 3)));
    assert_eq!(put(&mut cluster, "k4"), [1, 5]);
    assert!(cluster.stored_value(1, "k3").is_some());
}

/// Covers 3B-conf-change-during-snapshot: the peer is removed while its snapshot is being sent, and
/// while it is being installed.
#[test]
fn a_peer_can_be_removed_while_it_receives_a_snapshot() {
    for installs in [false, true] {
        let mut cluster = TestCluster::with(3, 2);
        cluster.elect(1);
        cluster.put(1, "k", "v").unwrap();
        cluster.delays_snapshots = !installs;
        cluster.store(3).is_task_stalled = installs;
        cluster.change_peer(PeerChange::Add(peer(3))).unwrap();
        cluster.tick(10);
        assert_eq!(cluster.status(3).is_installing, installs);
        change(&mut cluster, PeerChange::Remove(peer(3)));
        cluster.resume_snapshots();
        cluster.tick(30);
        cluster.resume_tasks(3);
        cluster.tick(60);
        assert!(cluster.data(3).is_empty(), "installs: {installs}");
        assert!(cluster.router(3).regions().is_empty(), "installs: {installs}");
        // The received snapshot has to expire, because no event announces that it is useless.
        cluster.advance(SNAPSHOT_RETENTION);
        let now = cluster.time.now();
        cluster.stores[&3].snapshot_dir.gc(now).unwrap();
        assert!(cluster.stores[&3].snapshot_dir.list().is_empty(), "installs: {installs}");
    }
}

/// Covers 3B-stale-peer-whole-group: all peers that it knows are gone. Only the scheduler knows of
/// its removal.
#[test]
fn a_stale_peer_asks_the_scheduler_whether_it_still_exists() {
    let mut cluster = TestCluster::new(5);
    cluster.options.stale_peer_check_ticks = 50;
    cluster.crash(3);
    cluster.elect(1);
    cluster.isolate(3);
    change(&mut cluster, PeerChange::Remove(peer(3)));
    let epoch = cluster.peer_info(1).region.epoch;
    for store in [1, 2, 4, 5] {
        cluster.stores.remove(&store);
    }
    cluster.heal();
    cluster.tick(200);
    assert!(cluster.store(3).stale_peer_checks > 0);
    assert_eq!(cluster.router(3).regions().len(), 1);
    cluster.router(3).on_placement_command(PlacementCommand::PeerRemoved {
        region: region_id(REGION),
        peer: peer(3),
        epoch,
    });
    cluster.tick(2);
    assert!(cluster.router(3).regions().is_empty() && cluster.data(3).is_empty());
}

/// Covers 3B-remove-leader-of-two: a tenth of all messages is lost, or exactly the one that tells
/// the other peer of its leader's removal. In each of a thousand runs the remaining peer serves.
#[test]
fn the_remaining_peer_of_two_serves_despite_message_loss() {
    for run in 0..1_000_u64 {
        let mut cluster = TestCluster::led(2);
        let mut state = run.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let loses_one = run % 4 == 0;
        cluster.message_filter = Box::new(move |envelope| {
            let is_commit = match &envelope.content {
                Content::Raft(message) => matches!(message.body, Body::Append { .. }),
                _ => false,
            };
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            if loses_one { !(is_commit && state % 3 == 0) } else { state % 10 != 0 }
        });
        let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(peer(1))]);
        for _ in 0..400 {
            cluster.tick(1);
            let Some(leader) = cluster.leader() else { continue };
            if cluster.peer_info(leader).region.peers.len() == 1 {
                break;
            }
            let router = cluster.router(leader);
            let epoch = cluster.peer_info(leader).region.epoch;
            let _ = cluster.poll(router.admin(region_id(REGION), epoch, remove.clone()));
        }
        cluster.heal();
        cluster.tick(60);
        assert_eq!(cluster.leader(), Some(2), "run {run}");
        cluster.put(2, "k", "alone").unwrap();
        assert!(cluster.router(1).regions().is_empty(), "run {run}");
    }
}

/// Covers 3B-split-many, without its faults: five stores share 500 regions, and twenty clients
/// write to all of them. Every region keeps its leader and every write is answered.
#[test]
fn five_hundred_regions_on_five_stores_serve_twenty_clients() {
    const REGIONS: u64 = 500;
    let key = |number: u64| format!("k{number:04}");
    let regions = (0..REGIONS).map(|number| {
        let start = if number == 0 { String::new() } else { key(number) };
        let end = if number + 1 == REGIONS { String::new() } else { key(number + 1) };
        let stores = (0..3).map(|place| (number + place) % 5 + 1);
        let peers =
            stores.map(|store| Peer { id: peer_id(10 * (number + 1) + store), ..peer(store) });
        fixtures::region(number + 1, start, end, Epoch::FIRST, peers.collect())
    });
    let regions: Vec<_> = regions.collect();
    let mut cluster = TestCluster::with_regions(Options::new(7), 5, &regions);
    cluster.tick(40);
    let mut terms = BTreeMap::new();
    for step in 0..40 {
        for client in 0..20 {
            let number = (step * 20 + client) * 7 % REGIONS;
            let place = number + 1;
            let peer_info = (1..=5)
                .filter_map(|store| {
                    let all = cluster.router(store).regions();
                    all.into_iter().find(|it| it.region.id == region_id(place) && it.is_serving)
                })
                .next()
                .unwrap_or_else(|| panic!("region {place} has no leader"));
            let leader = peer_info.peer.store.get();
            let first = *terms.entry(place).or_insert(peer_info.term);
            assert_eq!(first, peer_info.term, "region {place} has lost its leader");
            assert_eq!(cluster.write(leader, &key(number)), Some(Ok(())), "region {place}");
        }
        cluster.tick(1);
    }
}

/// Covers 3B-epoch-check: the client's epoch is current, stale, newer, or missing.
#[test]
fn a_request_with_a_wrong_epoch_is_refused() {
    let mut cluster = TestCluster::led(3);
    let region = cluster.peer_info(1).region.clone();
    cluster.split(1, &region, &["m"]).unwrap();
    let now = cluster.peer_info(1).region.epoch;
    let replica_epoch = |epoch: Option<Epoch>| {
        let header = RequestContext { epoch, ..cluster.request_context(1) };
        cluster.router(1).replica(&header).map(|replica| replica.region().epoch)
    };
    assert_eq!(replica_epoch(Some(now)).ok(), Some(now));
    // `conf_ver` does not concern keys.
    assert!(replica_epoch(Some(Epoch { conf_ver: now.conf_ver - 1, ..now })).is_ok());
    let refusal = |epoch| replica_epoch(epoch).expect_err("the epoch is wrong");
    let stale = refusal(Some(Epoch { version: now.version - 1, ..now }));
    assert!(matches!(&stale, RegionError::EpochNotMatch { current } if current.len() == 2));
    let newer = refusal(Some(Epoch { version: now.version + 1, ..now }));
    assert!(matches!(&newer, RegionError::EpochNotMatch { current } if current.len() == 1));
    assert!(matches!(refusal(None), RegionError::Other(_)));
}

#[test]
fn late_messages_do_not_revive_a_removed_peer() {
    let mut cluster = TestCluster::led(3);
    let late = Vec::from_iter(cluster.sent.drain(..).filter(|it| it.to == peer(3)));
    change(&mut cluster, PeerChange::Remove(peer(3)));
    cluster.crash(3);
    cluster.sent.clear();
    cluster.stores[&3].opened.inbox.deliver(late);
    cluster.run_until_idle();
    let mut answers = cluster.sent.iter().filter(|it| it.from == peer(3));
    assert!(!answers.any(|it| matches!(it.content, Content::Raft(_))));
}

#[test]
fn the_last_voter_remembers_the_removal_of_the_other_after_a_power_loss() {
    let mut cluster = TestCluster::led(2);
    cluster.change_peer(PeerChange::Remove(peer(2))).unwrap();
    cluster.run_until_idle();
    assert!(cluster.router(2).regions().is_empty());
    cluster.crash(1);
    cluster.tick(60);
    assert_eq!(put(&mut cluster, "k"), [1]);
}

/// It may be the only one that knows of the commit.
#[test]
fn a_leader_that_commits_its_own_removal_stays_until_it_is_told_to_go() {
    let mut cluster = TestCluster::led(3);
    put(&mut cluster, "k");
    // Only the second store saves the entry, so it is the next leader.
    cluster.store(1).is_disk_stalled = true;
    cluster.message_filter = Box::new(|it| match &it.content {
        Content::Raft(message) => it.to != peer(3) || !matches!(message.body, Body::Append { .. }),
        _ => true,
    });
    let remove = AdminCommand::ChangePeers(vec![PeerChange::Remove(peer(2))]);
    let router = cluster.router(1);
    assert!(cluster.poll(router.admin(region_id(REGION), Epoch::FIRST, remove)).is_none());
    cluster.tick(2);
    cluster.message_filter = Box::new(|it| {
        it.from != peer(1) && it.to != peer(1) && !matches!(it.content, Content::Removed)
    });
    cluster.tick(100);
    assert_eq!(cluster.peer_info(3).region.peers, [peer(1), peer(3)]);
    assert!(cluster.stored_value(2, "k").is_some());

    cluster.resume_disk(1);
    cluster.heal();
    cluster.tick(200);
    assert_eq!(cluster.stored_value(2, "k"), None);
}

#[test]
fn the_scheduler_removes_a_peer_that_has_missed_changes_only_if_it_is_no_member() {
    let mut cluster = TestCluster::led(5);
    put(&mut cluster, "k");
    cluster.isolate(3);
    for (removed, has_data) in [(5, true), (3, false)] {
        change(&mut cluster, PeerChange::Remove(peer(removed)));
        let known = cluster.region(1, "k");
        if let Some(removal) =
            PlacementCommand::for_known_region(&known, peer(3), cluster.options.flaws)
        {
            cluster.router(3).on_placement_command(removal);
        }
        cluster.tick(2);
        assert_eq!(cluster.stored_value(3, "k").is_some(), has_data);
    }
}

kiva_testkit::witnesses! {
    StoreFlaw::LaggingPeerRemoved =>
        the_scheduler_removes_a_peer_that_has_missed_changes_only_if_it_is_no_member,
    StoreFlaw::NoTombstone => late_messages_do_not_revive_a_removed_peer,
    StoreFlaw::RemovedPeerDestroyedEarly =>
        a_leader_that_commits_its_own_removal_stays_until_it_is_told_to_go,
    StoreFlaw::RemovalSentBeforeCommitSaved =>
        the_last_voter_remembers_the_removal_of_the_other_after_a_power_loss,
    StoreFlaw::VotersUnchecked => a_change_that_would_cost_the_majority_is_refused,
}
