//! Steps on stores 1 to 9: three in each of the zones a, b and c, two of which share a host.

use std::sync::Arc;

use kiva_base::{DiskHealth, KeyRange, Peer, fixtures};

use super::*;
use crate::cluster::{StoreCondition, StoreHealth};
use crate::regions::DownPeer;
use crate::rules::{Rule, RuleRole};

const PLACES: [&str; 9] = ["a/1", "b/1", "c/1", "a/1", "b/1", "c/1", "a/2", "b/2", "c/2"];

fn cluster(replicas: usize) -> ClusterView {
    ClusterView::located(&PLACES, replicas)
}

fn store(cluster: &mut ClusterView, id: u64) -> &mut StoreCondition {
    cluster.stores.get_mut(&StoreId::new(id).unwrap()).unwrap()
}

fn peer(store: u64) -> Peer {
    fixtures::voter(10 + store, store)
}

fn promote(new: u64) -> OperatorStep {
    OperatorStep::Promote(peer(new))
}

fn swap(old: u64, new: u64) -> OperatorStep {
    OperatorStep::Swap { promoted: peer(new), demoted: peer(old) }
}

fn remove(old: u64) -> OperatorStep {
    OperatorStep::Remove(peer(old))
}

/// Returns `ok`, `rules`, or the level that the steps weaken.
fn verdict_on(cluster: &ClusterView, report: &RegionHeartbeat, steps: &[OperatorStep]) -> String {
    match IsolationCheck::new(report, cluster).check(steps) {
        Ok(()) => "ok".to_owned(),
        Err(Weakening::Rules) => "rules".to_owned(),
        Err(Weakening::Location(level)) => level,
    }
}

fn verdict(cluster: &ClusterView, voters: &[u64], step: OperatorStep) -> String {
    verdict_on(cluster, &RegionHeartbeat::healthy(voters), &[step])
}

fn with_rules(mut cluster: ClusterView, rules: &[(u32, &str)]) -> ClusterView {
    for (count, constraint) in rules {
        Arc::make_mut(&mut cluster.rules).put(Rule {
            name: (*constraint).to_owned(),
            level: 0,
            range: KeyRange::ALL,
            role: RuleRole::Voter,
            count: *count,
            constraints: vec![constraint.parse().unwrap()],
        });
    }
    cluster
}

#[test]
fn a_voter_may_move_within_its_zone_but_not_to_another_voter() {
    assert_eq!(verdict(&cluster(3), &[1, 2, 3], swap(1, 4)), "ok");
    assert_eq!(verdict(&cluster(3), &[1, 2, 3], swap(1, 8)), "zone");
    assert_eq!(verdict(&ClusterView::healthy(9, 3), &[1, 2, 3], swap(1, 8)), "ok", "no labels");
}

#[test]
fn the_outermost_level_that_differs_decides() {
    assert_eq!(verdict(&cluster(3), &[1, 7, 2], swap(7, 4)), "host");
    assert_eq!(
        verdict(&cluster(3), &[1, 7, 2], swap(7, 8)),
        "ok",
        "two voters share a zone anyway"
    );
    let places = ["a/1", "a/2", "a/3", "b/1", "c/1", "b/1"];
    assert_eq!(verdict(&ClusterView::located(&places, 5), &[1, 2, 3, 4, 5], swap(1, 6)), "ok");
}

#[test]
fn the_majority_and_the_data_both_count() {
    // Three zones have the data either way, but one gets three of five votes.
    assert_eq!(verdict(&cluster(5), &[1, 4, 2, 8, 3], swap(2, 7)), "zone");
    // Zone a has the majority either way, but gets the last copy.
    assert_eq!(verdict(&cluster(3), &[1, 7, 2], swap(2, 4)), "zone");
    // Five zones tolerate two failures, four zones only one.
    let five = ClusterView::located(&["a", "b", "c", "d", "e", "a"], 5);
    let report = RegionHeartbeat::healthy(&[1, 2, 3, 4, 5]);
    let tolerated = |added, removed| {
        let change = VoterChange { added: StoreId::new(added), removed: StoreId::new(removed) };
        IsolationCheck::new(&report, &five).isolation_after(change).levels[0].tolerated
    };
    assert_eq!([tolerated(0, 0), tolerated(6, 5), tolerated(0, 5)], [2, 1, 1]);
}

#[test]
fn each_step_is_checked_and_not_only_the_result() {
    let report = RegionHeartbeat::healthy(&[1, 2, 3]);
    let steps = |steps: &[_]| verdict_on(&cluster(3), &report, steps);
    assert_eq!(steps(&[promote(7), remove(1)]), "zone");
    assert_eq!(steps(&[remove(1), promote(7)]), "zone");
    assert_eq!(steps(&[OperatorStep::AddLearner(peer(7)), swap(1, 7), remove(1)]), "ok");
    assert_eq!(steps(&[OperatorStep::AddLearner(peer(7)), swap(1, 7), remove(2)]), "zone");
}

#[test]
fn a_joint_configuration_is_not_taken_for_four_voters() {
    let four = ClusterView::located(&["a", "b", "c", "d"], 3);
    let joint = RegionHeartbeat { is_joint: true, ..RegionHeartbeat::healthy(&[1, 2, 3, 4]) };
    assert_eq!(verdict_on(&four, &joint, &[swap(1, 4), remove(1)]), "ok");
}

#[test]
fn a_learner_protects_nothing_and_counts_as_working_once_it_is_promoted() {
    let mut report = RegionHeartbeat::healthy(&[1, 2, 3, 7]);
    report.region.peers[3].role = PeerRole::Learner;
    report.down = vec![DownPeer { peer: peer(7), seconds: 1 }];
    let steps = [remove(7), swap(1, 7), swap(1, 8)];
    assert_eq!(steps.map(|step| verdict_on(&cluster(3), &report, &[step])), ["ok", "ok", "zone"]);
}

#[test]
fn a_store_without_a_label_may_be_anywhere() {
    let cluster = ClusterView::located(&["", "a/1", "b/1", "c/1", "", "c", "b"], 3);
    assert_eq!(verdict(&cluster, &[2, 3, 4], swap(4, 1)), "zone");
    assert_eq!(verdict(&cluster, &[1, 2, 3], swap(1, 5)), "ok");
    assert_eq!(verdict(&cluster, &[1, 2, 3], swap(2, 5)), "zone");
    assert_eq!(verdict(&cluster, &[2, 3, 4], swap(4, 6)), "ok", "its hosts are those of zone c");
}

#[test]
fn a_voter_that_does_not_work_may_be_removed_or_replaced_anywhere() {
    let failures: [fn(&mut StoreCondition); 3] = [
        |store| store.health = StoreHealth::Down,
        |store| store.health = StoreHealth::Disconnected,
        |store| store.lost_peers.below = 99,
    ];
    for fail in failures {
        let mut cluster = cluster(3);
        fail(store(&mut cluster, 3));
        let steps = [swap(3, 7), remove(3), swap(2, 7)];
        assert_eq!(steps.map(|step| verdict(&cluster, &[1, 2, 3], step)), ["ok", "ok", "zone"]);
    }
}

#[test]
fn a_store_is_emptied_into_another_zone_only_if_its_own_has_no_place() {
    let with_other_store = |change: fn(&mut StoreCondition), new| {
        let mut cluster = cluster(3);
        store(&mut cluster, 3).state = StoreState::Offline;
        store(&mut cluster, 6).state = StoreState::Offline;
        change(store(&mut cluster, 9));
        verdict(&cluster, &[1, 2, 3], swap(3, new))
    };
    assert_eq!(with_other_store(|_| {}, 7), "zone");
    assert_eq!(with_other_store(|it| it.health = StoreHealth::Disconnected, 7), "zone");
    assert_eq!(with_other_store(|it| it.stats.disk = DiskHealth::Slow, 7), "zone");
    assert_eq!(with_other_store(|it| it.health = StoreHealth::Down, 7), "ok");
    assert_eq!(with_other_store(|it| it.stats.capacity = 1_000, 7), "ok");
    assert_eq!(with_other_store(|it| it.state = StoreState::Offline, 7), "ok");
    assert_eq!(with_other_store(|it| it.state = StoreState::Offline, 4), "zone", "7 is better");
}

#[test]
fn a_store_that_the_region_cannot_use_is_no_reason_to_wait() {
    let mut cluster = ClusterView::located(&["a", "b", "c", "a", "c/9"], 3);
    store(&mut cluster, 3).state = StoreState::Offline;
    let mut report = RegionHeartbeat::healthy(&[1, 2, 3, 5]);
    report.region.peers[3].role = PeerRole::Learner;
    assert_eq!(verdict_on(&cluster, &report, &[swap(3, 4)]), "ok");
    assert_eq!(verdict(&cluster, &[1, 2, 3], swap(3, 4)), "zone");
    assert_eq!(verdict(&with_rules(cluster, &[(3, "host!=9")]), &[1, 2, 3], swap(3, 4)), "ok");
}

#[test]
fn the_number_of_voters_changes_on_demand_and_in_the_best_way() {
    assert_eq!(verdict(&cluster(5), &[1, 2, 3], promote(7)), "ok");
    assert_eq!(verdict(&cluster(5), &[1, 2, 3], promote(4)), "zone", "store 7 has its own host");
    assert_eq!(verdict(&cluster(3), &[1, 2, 3, 7, 8], remove(7)), "ok");
    assert_eq!(verdict(&cluster(3), &[1, 2, 3, 7, 8], remove(3)), "zone");
    assert_eq!(verdict(&cluster(1), &[1, 2, 3], remove(3)), "ok");
    // Nothing demands these, although no other choice is better.
    assert_eq!(verdict(&cluster(3), &[1, 2, 3], promote(7)), "zone");
    assert_eq!(verdict(&cluster(3), &[1, 2, 3], remove(3)), "zone");
    assert_eq!(verdict(&cluster(5), &[1, 2, 3], remove(3)), "zone");
    assert_eq!(verdict(&cluster(1), &[1, 2, 3], promote(7)), "zone");
    let no_choice = ClusterView::located(&["a", "b", "c", "a"], 3);
    assert_eq!(verdict(&no_choice, &[1, 2, 3], swap(3, 4)), "zone");
}

#[test]
fn rules_come_before_locations_and_before_the_removal_of_a_store() {
    let mut cluster = with_rules(cluster(3), &[(2, "zone=a"), (1, "zone=b")]);
    assert_eq!(verdict(&cluster, &[1, 2, 3], swap(3, 7)), "ok");
    assert_eq!(verdict(&cluster, &[1, 2, 7], swap(7, 3)), "rules");
    store(&mut cluster, 2).state = StoreState::Offline;
    assert_eq!(verdict(&cluster, &[1, 2, 7], swap(2, 3)), "rules");
}
