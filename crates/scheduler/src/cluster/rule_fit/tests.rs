//! Stores 1 and 2 in zone a, 3 in b, 4 in c, with rules about zones.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;
use crate::regions::RegionHeartbeat;
use crate::rules::Rules;
use crate::store::{Store, StoreView};

fn store(id: u64) -> StoreId {
    StoreId::new(id).unwrap()
}

fn view(id: u64, zone: &str) -> (StoreId, StoreView) {
    let view = StoreView::new(Store {
        labels: vec![("zone".to_owned(), zone.to_owned())],
        ..Store::new(store(id), String::new())
    });
    (store(id), view)
}

fn cluster(wanted: &[(RuleRole, u32, &str)]) -> ClusterView {
    let mut rules = Rules::default();
    for (number, (role, count, zones)) in wanted.iter().enumerate() {
        rules.put(Rule {
            name: number.to_string(),
            level: 0,
            range: KeyRange::ALL,
            role: *role,
            count: *count,
            constraints: vec![format!("zone={zones}").parse().unwrap()],
        });
    }
    let stores = BTreeMap::from([view(1, "a"), view(2, "a"), view(3, "b"), view(4, "c")]);
    let locations = Locations::new(&[], &stores);
    ClusterView { rules: Arc::new(rules), locations, ..ClusterView::healthy(4, 3) }
}

#[test]
fn without_rules_the_default_number_of_replicas_applies() {
    let region = RegionHeartbeat::healthy(&[1, 2, 3]).region;
    let cluster = cluster(&[]);
    assert_eq!(cluster.desired_peers(&region), DesiredPeers { voters: 3, learners: 0 });
    assert!(
        cluster.has_desired_peers(&region)
            && cluster.misplaced_peers(&region, PeerRole::Voter).is_empty()
    );
}

#[test]
fn assigned_stores_move_to_other_slots_if_necessary() {
    let cluster = cluster(&[(RuleRole::Voter, 1, "a|b"), (RuleRole::Voter, 1, "a")]);
    // Store 1 gets the first slot that fits, and leaves it to store 3.
    let misplaced =
        |on: &[u64]| cluster.misplaced_peers(&RegionHeartbeat::healthy(on).region, PeerRole::Voter);
    assert_eq!(misplaced(&[1, 3]), []);
    assert_eq!(misplaced(&[1, 4]), [PeerId::new(14).unwrap()]);
    assert_eq!(misplaced(&[3, 4]), [PeerId::new(14).unwrap()]);
    let region = RegionHeartbeat::healthy(&[1, 4]).region;
    let old = region.peers[1];
    let suits = |id| cluster.rules_allow(&region, Some(&old), PeerRole::Voter, store(id));
    assert_eq!([2, 3, 4].map(suits), [true, true, false]);
}

#[test]
fn a_follower_votes_and_does_not_lead() {
    let cluster = cluster(&[
        (RuleRole::Voter, 2, "a"),
        (RuleRole::Follower, 1, "b"),
        (RuleRole::Learner, 1, "c"),
    ]);
    let mut region = RegionHeartbeat::healthy(&[1, 2, 3]).region;
    assert_eq!(cluster.desired_peers(&region), DesiredPeers { voters: 3, learners: 1 });
    assert_eq!(
        [1, 2, 3].map(|id| cluster.rules_allow_leader(&region, store(id))),
        [true, true, false]
    );
    let mut learner = RegionHeartbeat::healthy(&[4]).region.peers[0];
    learner.role = PeerRole::Learner;
    region.peers.push(learner);
    assert!(cluster.has_desired_peers(&region) && cluster.has_no_orphan_learner(&region));
    assert!(!ClusterView::healthy(4, 3).has_no_orphan_learner(&region));
}
