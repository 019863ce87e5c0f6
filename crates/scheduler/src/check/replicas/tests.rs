//! A single region, with stores in different conditions.

use std::time::Duration;

use kiva_base::{DiskHealth, PeerId, RaftTerm, StoreId};

use super::*;
use crate::cluster::StoreCondition;
use crate::config::ScheduleConfig;
use crate::operator::OperatorStep;
use crate::regions::DownPeer;
use crate::store::StoreStats;

fn store(id: u64) -> StoreId {
    StoreId::new(id).unwrap()
}

fn peer(id: u64, on: u64, role: PeerRole) -> Peer {
    Peer { id: PeerId::new(id).unwrap(), store: store(on), role }
}

fn set(cluster: &mut ClusterView, id: u64, change: impl FnOnce(&mut StoreCondition)) {
    change(cluster.stores.get_mut(&store(id)).unwrap());
}

fn steps(report: &RegionHeartbeat, cluster: &ClusterView) -> Vec<String> {
    let plan = replicas(report, cluster).expect("there is something to do");
    let steps = plan.steps(report, cluster, PeerId::new(99)).expect("it can be done");
    steps.iter().map(OperatorStep::to_string).collect()
}

#[test]
fn a_healthy_region_is_left_alone() {
    assert_eq!(replicas(&RegionHeartbeat::healthy(&[1, 2, 3]), &ClusterView::healthy(4, 3)), None);
    assert_eq!(
        replicas(&RegionHeartbeat::healthy(&[1]), &ClusterView::healthy(1, 3)),
        None,
        "there is no other store"
    );
}

#[test]
fn nothing_is_decided_on_uncertain_information() {
    let cluster = ClusterView::healthy(4, 3);
    let incomplete = RegionHeartbeat::healthy(&[1, 2]);
    assert!(replicas(&incomplete, &cluster).is_some());
    let unreported = RegionHeartbeat { term: RaftTerm(0), ..incomplete.clone() };
    let joint = RegionHeartbeat { is_joint: true, ..incomplete.clone() };
    let without = RegionHeartbeat { leader: None, ..incomplete.clone() };
    for report in [unreported, joint, without] {
        assert_eq!(replicas(&report, &cluster), None);
    }
    for health in [StoreHealth::Disconnected, StoreHealth::Down] {
        let mut cluster = cluster.clone();
        set(&mut cluster, 1, |store| store.health = health);
        assert_eq!(replicas(&incomplete, &cluster), None, "the leader is unreachable");
    }
}

/// Covers 3C-replica-checker: an offline store with a pending peer is emptied, the leader's too.
#[test]
fn a_store_that_is_emptied_keeps_its_peers_until_others_have_caught_up() {
    let mut cluster = ClusterView::healthy(4, 3);
    set(&mut cluster, 3, |store| store.state = StoreState::Offline);
    let mut report = RegionHeartbeat::healthy(&[1, 2, 3]);
    report.pending = vec![report.region.peers[2]];
    let replace = ["add learner 99@4", "if 13@3 leads, transfer leader to 11@1"];
    let rest = ["promote 99@4 and demote 13@3", "remove 13@3"];
    assert_eq!(steps(&report, &cluster), [replace, rest].concat());

    report.leader = Some(report.region.peers[2]);
    report.pending.clear();
    let steps = steps(&report, &cluster);
    assert!(steps[1].starts_with("if 13@3 leads"), "{steps:?}");

    set(&mut cluster, 4, |store| store.state = StoreState::Offline);
    assert_eq!(replicas(&report, &cluster), None, "there is no place for it");
}

#[test]
fn the_only_peer_is_not_removed_before_another_leads() {
    let mut cluster = ClusterView::healthy(2, 1);
    set(&mut cluster, 1, |store| store.state = StoreState::Offline);
    let expected = [
        "add learner 99@2",
        "promote 99@2",
        "if 11@1 leads, transfer leader to 99@2",
        "remove 11@1",
    ];
    assert_eq!(steps(&RegionHeartbeat::healthy(&[1]), &cluster), expected);
}

/// Covers 3C-replica-checker: a lost store is replaced, a dead learner removed directly.
#[test]
fn a_peer_that_is_down_is_removed() {
    let mut cluster = ClusterView::healthy(4, 3);
    set(&mut cluster, 3, |store| store.health = StoreHealth::Down);
    let expected = ["add learner 99@4", "promote 99@4 and demote 13@3", "remove 13@3"];
    assert_eq!(steps(&RegionHeartbeat::healthy(&[1, 2, 3]), &cluster), expected);

    let mut report = RegionHeartbeat::healthy(&[1, 2, 4]);
    report.region.peers.push(peer(13, 3, PeerRole::Learner));
    report.pending = vec![peer(13, 3, PeerRole::Learner)];
    assert_eq!(steps(&report, &cluster), ["remove 13@3"]);

    // A peer on an unknown store is down, and so is one on a tombstone.
    cluster.stores.remove(&store(3));
    assert_eq!(steps(&RegionHeartbeat::healthy(&[1, 2, 3]), &cluster), expected);
}

#[test]
fn a_learner_is_promoted_after_it_has_caught_up() {
    let cluster = ClusterView::healthy(4, 3);
    let mut report = RegionHeartbeat::healthy(&[1, 2]);
    let learner = peer(14, 4, PeerRole::Learner);
    report.region.peers.push(learner);
    report.pending = vec![learner];
    assert_eq!(replicas(&report, &cluster), None);
    report.pending.clear();
    assert_eq!(steps(&report, &cluster), ["promote 14@4"]);
}

#[test]
fn a_peer_can_be_down_although_its_store_is_up() {
    let cluster = ClusterView::healthy(4, 3);
    let mut report = RegionHeartbeat::healthy(&[1, 2, 3]);
    let mut down = |seconds| {
        report.down = vec![DownPeer { peer: report.region.peers[2], seconds }];
        replicas(&report, &cluster)
    };
    let store_down = ScheduleConfig::default().store_down.as_secs();
    assert_eq!(down(store_down - 1), None);
    let old = peer(13, 3, PeerRole::Voter);
    assert_eq!(down(store_down), Some(OperatorPlan::ReplacePeer { old, store: store(4) }));
}

#[test]
fn a_peer_that_lost_its_log_is_removed_only_if_the_rest_has_a_majority() {
    let mut cluster = ClusterView::healthy(3, 3);
    set(&mut cluster, 3, |store| store.lost_peers.below = 14);
    let report = RegionHeartbeat::healthy(&[1, 2, 3]);
    assert_eq!(steps(&report, &cluster), ["remove 13@3"]);
    // One of the two remaining peers is disconnected: the region must not shrink now.
    set(&mut cluster, 2, |store| store.health = StoreHealth::Disconnected);
    assert_eq!(replicas(&report, &cluster), None);
    // A peer that was placed later did not lose anything.
    set(&mut cluster, 2, |store| store.health = StoreHealth::Up);
    set(&mut cluster, 3, |store| store.lost_peers.below = 13);
    assert_eq!(replicas(&report, &cluster), None);
}

#[test]
fn a_full_or_slow_store_gets_no_peer_but_an_overloaded_one_does() {
    let report = RegionHeartbeat::healthy(&[1, 2]);
    let with = |stats| {
        let mut cluster = ClusterView::healthy(3, 3);
        set(&mut cluster, 3, |store| store.stats = stats);
        replicas(&report, &cluster)
    };
    let stats = StoreStats { capacity: 1_000, available: 50, ..StoreStats::default() };
    assert_eq!(with(stats), Some(OperatorPlan::AddPeer(store(3))));
    assert_eq!(with(StoreStats { available: 49, ..stats }), None);
    assert_eq!(with(StoreStats { disk: DiskHealth::Slow, ..stats }), None);
    assert_eq!(with(StoreStats { disk: DiskHealth::Outlier, ..stats }), with(stats));
    assert_eq!(with(StoreStats { is_busy: true, ..stats }), Some(OperatorPlan::AddPeer(store(3))));
}

#[test]
fn health_depends_on_missing_heartbeats() {
    let store_down = |seconds| ScheduleConfig {
        store_down: Duration::from_secs(seconds),
        ..ScheduleConfig::default()
    };
    let policy = store_down(60);
    let health = |seconds| crate::cluster::health_after(Duration::from_secs(seconds), &policy);
    assert_eq!([health(0), health(19)], [StoreHealth::Up; 2]);
    assert_eq!([health(20), health(59)], [StoreHealth::Disconnected; 2]);
    assert_eq!(health(60), StoreHealth::Down);
    assert_eq!(
        crate::cluster::health_after(Duration::from_secs(2), &store_down(2)),
        StoreHealth::Down
    );
}
