//! A region on stores 1 to 3, led by store 1, with different leader counts.

use kiva_base::{DiskHealth, StoreId};

use super::*;
use crate::store::{StoreState, StoreStats};

fn region() -> RegionHeartbeat {
    RegionHeartbeat::healthy(&[1, 2, 3])
}

/// Stores with these numbers of leaders.
fn leading(counts: [usize; 3]) -> ClusterView {
    let mut cluster = ClusterView::healthy(3, 3);
    for (store, leaders) in cluster.stores.values_mut().zip(counts) {
        store.leaders = leaders;
    }
    cluster
}

/// Returns the store that the leader moves to.
fn to(report: &RegionHeartbeat, cluster: &ClusterView) -> Option<u64> {
    match leaders(report, cluster)? {
        OperatorPlan::TransferLeader(peer) => Some(peer.store.get()),
        plan => panic!("{plan:?}"),
    }
}

/// Covers 3C-balance-leader, with the two below.
#[test]
fn leaders_move_to_the_store_with_the_fewest_until_balanced() {
    assert_eq!(to(&region(), &leading([10, 5, 2])), Some(3));
    assert_eq!(to(&region(), &leading([4, 0, 0])), Some(2));
    assert_eq!(to(&region(), &leading([3, 0, 0])), None, "a few have to be somewhere");
    assert_eq!(to(&region(), &leading([1_000, 960, 950])), None);
    assert_eq!(to(&region(), &leading([1_000, 960, 940])), Some(3));
}

#[test]
fn an_overloaded_store_transfers_all_leaders_and_gets_none() {
    let slow = StoreStats { disk: DiskHealth::Slow, ..StoreStats::default() };
    let busy = StoreStats { is_busy: true, ..StoreStats::default() };
    for late in [slow, busy] {
        let mut cluster = leading([1, 900, 800]);
        let mut set = |number, stats| {
            cluster.stores.get_mut(&StoreId::new(number).unwrap()).unwrap().stats = stats;
            to(&region(), &cluster)
        };
        assert_eq!(set(1, late), Some(3));
        assert_eq!(set(3, late), Some(2));
        assert_eq!(set(2, late), None, "it would be as bad anywhere");
        set(2, StoreStats::default());
        set(3, StoreStats::default());
        assert_eq!(set(1, StoreStats::default()), None);
    }
}

#[test]
fn only_a_healthy_voter_can_lead() {
    let cluster = leading([100, 0, 50]);
    assert_eq!(to(&region(), &cluster), Some(2));
    let mut leaving = cluster.clone();
    leaving.stores.get_mut(&StoreId::new(2).unwrap()).unwrap().state = StoreState::Offline;
    assert_eq!(to(&region(), &leaving), Some(3));
    let mut silent = cluster.clone();
    silent.stores.get_mut(&StoreId::new(2).unwrap()).unwrap().is_silent = true;
    assert_eq!(to(&region(), &silent), Some(3));
    let behind = RegionHeartbeat { pending: vec![region().region.peers[1]], ..region() };
    assert_eq!(to(&behind, &cluster), Some(3));
    let mut learner = region();
    learner.region.peers[1].role = PeerRole::Learner;
    assert_eq!(to(&learner, &cluster), Some(3));
    assert_eq!(to(&RegionHeartbeat { is_joint: true, ..region() }, &cluster), None);
    assert_eq!(to(&RegionHeartbeat { leader: None, ..region() }, &cluster), None);
}

#[test]
fn leaders_go_to_the_first_preferred_zone_that_can_lead_and_stay() {
    let mut cluster = ClusterView::located(&["a/1", "b/1", "c/1"], 3);
    let prefer = |cluster: &mut ClusterView, zones| {
        std::sync::Arc::make_mut(&mut cluster.config).set("leader-zones", zones).unwrap();
        to(&region(), cluster)
    };
    assert_eq!(prefer(&mut cluster, "c,b"), Some(3));
    cluster.stores.get_mut(&StoreId::new(3).unwrap()).unwrap().stats.is_busy = true;
    assert_eq!(prefer(&mut cluster, "c,b"), Some(2));
    assert_eq!(prefer(&mut cluster, "c,a"), None);
    cluster.stores.get_mut(&StoreId::new(1).unwrap()).unwrap().leaders = 100;
    assert_eq!(prefer(&mut cluster, "a"), None, "the zone comes before the balance");
    assert_eq!(prefer(&mut cluster, ""), Some(2));
}
