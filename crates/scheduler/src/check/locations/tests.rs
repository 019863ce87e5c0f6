//! Stores in zones and on hosts: 1 and 2 in zone a, 3 and 4 in b, 5 in c; 1 and 2 on one host.

use std::collections::BTreeMap;

use kiva_base::{DiskHealth, StoreId};

use super::*;
use crate::balance;
use crate::check::replicas;
use crate::cluster::Locations;
use crate::regions::RegionMap;
use crate::store::{Store, StoreView};

const PLACES: [(&str, &str); 5] = [("a", "1"), ("a", "1"), ("b", "3"), ("b", "4"), ("c", "5")];

fn view(id: StoreId, (zone, host): (&str, &str)) -> StoreView {
    let labels = [("zone", zone), ("disk", "fast"), ("host", host)];
    let labels = labels.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
    let store = Store { labels, ..Store::new(id, String::new()) };
    StoreView::new(store)
}

/// The first `count` stores, with these location labels.
fn cluster(count: u64, labels: &[&str]) -> ClusterView {
    let mut cluster = ClusterView::healthy(count, 3);
    let views = cluster.stores.keys().zip(PLACES).map(|(id, place)| (*id, view(*id, place)));
    let labels: Vec<_> = labels.iter().map(|label| (*label).to_owned()).collect();
    cluster.locations = Locations::new(&labels, &BTreeMap::from_iter(views));
    cluster
}

/// Returns the source and the target of a moved peer.
fn moved(plan: Option<OperatorPlan>) -> Option<(u64, u64)> {
    match plan? {
        OperatorPlan::ReplacePeer { old, store } => Some((old.store.get(), store.get())),
        plan => panic!("{plan:?}"),
    }
}

#[test]
fn a_peer_that_shares_a_zone_moves_to_another() {
    let on = |stores: &[u64], count, labels: &[&str]| {
        moved(locations(&RegionHeartbeat::healthy(stores), &cluster(count, labels)))
    };
    let both = ["zone", "host"];
    assert_eq!(on(&[1, 2, 3], 5, &both), Some((1, 5)));
    assert_eq!(on(&[1, 3, 5], 5, &both), None);
    assert_eq!(on(&[1, 3, 4], 5, &both), Some((3, 5)));
    // One of the two zones has two peers, which should be on different hosts.
    assert_eq!(on(&[1, 2, 3], 4, &both), Some((1, 4)));
    assert_eq!(on(&[1, 3, 4], 4, &both), None);
    assert_eq!(on(&[1, 2, 3], 5, &[]), None, "no label is configured");
    // A label that no store has puts all stores into one location.
    assert_eq!(on(&[1, 2, 3], 5, &["row"]), None);
}

#[test]
fn a_new_peer_gets_its_own_zone_and_a_surplus_one_leaves_a_shared_zone() {
    let mut cluster = cluster(5, &["zone"]);
    let mut peers = |id: u64, count| {
        cluster.stores.get_mut(&StoreId::new(id).unwrap()).unwrap().peers = count;
    };
    peers(5, 400);
    let target = StoreId::new(5).unwrap();
    assert_eq!(
        replicas(&RegionHeartbeat::healthy(&[1, 3]), &cluster),
        Some(OperatorPlan::AddPeer(target))
    );
    for (extra, on) in [(4, [1, 3, 4, 5]), (2, [2, 1, 3, 5])] {
        let report = RegionHeartbeat::healthy(&on);
        let Some(OperatorPlan::RemovePeer(gone)) = replicas(&report, &cluster) else {
            panic!("{on:?}")
        };
        // Of the two in one zone, the one that does not lead, on the store with more peers.
        assert!(
            gone.store.get() != 5 && (on[0] == 1 || gone.store.get() == 1),
            "{extra}: {gone:?}"
        );
    }
}

#[test]
fn equal_shares_are_not_worth_a_shared_zone() {
    let mut cluster = cluster(4, &["zone"]);
    for (id, mib) in [(1, 900), (2, 0), (3, 500), (4, 200)] {
        let store = cluster.stores.get_mut(&StoreId::new(id).unwrap()).unwrap();
        store.weight_bytes = mib << 20;
    }
    cluster.replicas = 2;
    let mut regions = RegionMap::default();
    regions.observe(RegionHeartbeat::healthy(&[1, 3])).unwrap();
    let mut next = kiva_base::RegionId::new(1).unwrap();
    let plan = balance::next_data_move(&regions, &cluster, &mut next, |_| true);
    assert_eq!(moved(plan.map(|(_, plan)| plan)), Some((1, 2)));
    // Store 2 is slow: 4 is in the zone of the other peer, though it has less data than 1.
    cluster.stores.get_mut(&StoreId::new(2).unwrap()).unwrap().stats.disk = DiskHealth::Slow;
    let plan = balance::next_data_move(&regions, &cluster, &mut next, |_| true);
    assert_eq!(moved(plan.map(|(_, plan)| plan)), Some((3, 4)));
}

#[test]
fn with_an_isolation_level_a_lost_peer_is_replaced_only_within_its_zone() {
    let repair = |level, down, stores: &[u64]| {
        let mut cluster = cluster(5, &["zone", "host"]);
        std::sync::Arc::make_mut(&mut cluster.config).set("isolation-level", level).unwrap();
        let down = cluster.stores.get_mut(&StoreId::new(down).unwrap()).unwrap();
        down.health = crate::cluster::StoreHealth::Down;
        moved(replicas(&RegionHeartbeat::healthy(stores), &cluster))
    };
    assert_eq!(repair("", 5, &[1, 3, 5]), Some((5, 4)));
    assert_eq!(repair("host", 5, &[1, 3, 5]), Some((5, 4)));
    assert_eq!(repair("zone", 5, &[1, 3, 5]), None);
    assert_eq!(repair("zone", 3, &[1, 3, 5]), Some((3, 4)));
}
