//! Regions of 10 MiB, on stores with a given number of them.

use std::collections::BTreeMap;

use kiva_base::{KeyRange, Peer, PeerId, PeerRole};

use super::*;
use crate::cluster::StoreHealth;
use crate::store::StoreState;

const SIZE: u64 = 10 << 20;

fn store(id: u64) -> StoreId {
    StoreId::new(id).unwrap()
}

/// Stores with these ids, each with the data of this many regions.
fn stores<const N: usize>(sizes: [(u64, u64); N], replicas: usize) -> ClusterView {
    let mut cluster = ClusterView::healthy(20, replicas);
    cluster.stores.retain(|id, _| sizes.iter().any(|(known, _)| id.get() == *known));
    for (id, size) in sizes {
        set(&mut cluster, id, size);
    }
    cluster
}

fn set(cluster: &mut ClusterView, id: u64, size: u64) {
    let healthy = ClusterView::healthy(1, 3).stores.into_values().next().unwrap();
    cluster.stores.entry(store(id)).or_insert(healthy).weight_bytes = size * SIZE;
}

/// Region `id` with peers on these stores, of which the first leads.
fn region(id: u64, on: &[u64]) -> RegionHeartbeat {
    let mut report = RegionHeartbeat { size_bytes: SIZE, ..RegionHeartbeat::healthy(on) };
    report.region.id = RegionId::new(id).unwrap();
    report.region.range = KeyRange::new(vec![id as u8], vec![id as u8 + 1]).unwrap();
    report
}

/// Returns the moved region, its source and its target.
fn move_of(reports: &[RegionHeartbeat], cluster: &ClusterView) -> Option<(u64, u64, u64)> {
    let mut known = RegionMap::default();
    for report in reports {
        known.observe(report.clone()).unwrap();
    }
    let mut next = RegionId::new(1).unwrap();
    let (region, plan) = next_data_move(&known, cluster, &mut next, |_| true)?;
    match plan {
        OperatorPlan::ReplacePeer { old, store } => {
            Some((region.get(), old.store.get(), store.get()))
        }
        plan => panic!("{plan:?}"),
    }
}

/// Covers 3C-bal-single-replica, and 3C-bal-not-full in its second half.
#[test]
fn the_only_replica_moves_to_the_emptiest_store() {
    let alone = [region(1, &[4])];
    let mut cluster = stores([(1, 6), (2, 8), (3, 8), (4, 16)], 1);
    assert_eq!(move_of(&alone, &cluster), Some((1, 4, 1)));
    let mut report = alone[0].clone();
    let fresh = PeerId::new(99);
    report.leader = report.region.peers.first().copied();
    let plan = OperatorPlan::ReplacePeer { old: report.region.peers[0], store: store(1) };
    let steps = plan.steps(&report, &cluster, fresh).unwrap();
    let steps: Vec<_> = steps.iter().map(ToString::to_string).collect();
    let led = "if 14@4 leads, transfer leader to 99@1";
    assert_eq!(steps, ["add learner 99@1", "promote 99@1", led, "remove 14@4"]);

    cluster.stores.get_mut(&store(1)).unwrap().state = StoreState::Offline;
    set(&mut cluster, 2, 6);
    assert_eq!(move_of(&alone, &cluster), Some((1, 4, 2)));
    cluster.replicas = 3;
    assert_eq!(move_of(&alone, &cluster), None, "that is for the check of replicas");
    cluster.replicas = 1;
    assert_eq!(move_of(&alone, &cluster), Some((1, 4, 2)));
    assert_eq!(move_of(&[region(1, &[4, 3])], &cluster), None, "one too many");
}

/// Covers 3C-bal-three-replicas.
#[test]
fn one_of_three_replicas_moves_to_the_emptiest_healthy_store() {
    let three = [region(1, &[1, 2, 3])];
    let mut cluster = stores([(1, 16), (2, 15), (3, 14)], 3);
    assert_eq!(move_of(&three, &cluster), None);
    for (id, size) in [(4, 2), (5, 1), (6, 0)] {
        set(&mut cluster, id, size);
        assert_eq!(move_of(&three, &cluster), Some((1, 1, id)));
    }
    let mut die = |id| {
        cluster.stores.get_mut(&store(id)).unwrap().health = StoreHealth::Down;
        cluster.clone()
    };
    assert_eq!(move_of(&three, &die(6)), Some((1, 1, 5)));
    die(5);
    let mut cluster = die(4);
    set(&mut cluster, 7, 20);
    assert_eq!(move_of(&three, &cluster), None);
}

/// Covers 3C-bal-five-replicas.
#[test]
fn one_of_five_replicas_leaves_the_fullest_store() {
    let mut cluster = stores([(1, 4), (2, 5), (3, 6), (4, 7), (5, 28), (6, 1)], 5);
    assert_eq!(move_of(&[region(1, &[1, 2, 3, 4, 5])], &cluster), Some((1, 5, 6)));
    set(&mut cluster, 7, 5);
    assert_eq!(move_of(&[region(1, &[1, 2, 3, 4, 5])], &cluster), Some((1, 5, 6)));
    assert_eq!(move_of(&[region(1, &[2, 3, 4, 5, 6])], &cluster), Some((1, 5, 1)));
    for (id, size) in [(11, 29), (12, 9), (13, 9)] {
        set(&mut cluster, id, size);
    }
    assert_eq!(move_of(&[region(1, &[2, 3, 11, 12, 13])], &cluster), Some((1, 11, 6)));
}

/// Covers 3C-bal-pending-first.
#[test]
fn a_peer_that_lacks_its_data_moves_first() {
    let cluster = stores([(1, 16), (2, 7), (3, 15), (4, 10)], 3);
    let mut third = region(3, &[2, 1, 3]);
    third.pending = vec![third.region.peers[1]];
    let all = [region(1, &[1, 2, 3]), region(2, &[1, 2, 3]), third];
    assert_eq!(move_of(&all, &cluster), Some((3, 1, 4)));
    assert_eq!(move_of(&all[..2], &cluster), Some((1, 1, 4)));
    // Followers are the next best.
    let all = [region(1, &[1, 2, 3]), region(2, &[2, 1, 3])];
    assert_eq!(move_of(&all, &cluster), Some((2, 1, 4)));
}

/// Covers 3C-bal-tolerance.
#[test]
fn stores_that_are_two_regions_apart_are_equal() {
    for (more, moves) in [(2 * SIZE - 1, false), (2 * SIZE, false), (2 * SIZE + 1, true)] {
        let mut cluster = stores([(1, 9), (2, 5), (3, 5), (4, 5)], 3);
        cluster.stores.get_mut(&store(1)).unwrap().weight_bytes = 5 * SIZE + more;
        assert_eq!(move_of(&[region(1, &[1, 2, 3])], &cluster).is_some(), moves, "{more}");
    }
}

/// Covers 3C-bal-next-source and 3C-bal-down-source.
#[test]
fn if_the_fullest_store_cannot_give_the_next_one_does() {
    let mut cluster = stores([(1, 30), (2, 20), (3, 15), (4, 15), (5, 0)], 3);
    // Store 1 has only a region that lacks a peer.
    let all = [region(1, &[1, 2]), region(2, &[2, 3, 4])];
    assert_eq!(move_of(&all, &cluster), Some((2, 2, 5)));
    let all = [region(1, &[1, 3, 4]), region(2, &[2, 3, 4])];
    assert_eq!(move_of(&all, &cluster), Some((1, 1, 5)));
    cluster.stores.get_mut(&store(1)).unwrap().health = StoreHealth::Down;
    assert_eq!(move_of(&all, &cluster), Some((2, 2, 5)), "the check of replicas sees to store 1");
}

/// Covers 3C-bal-no-pingpong: two empty stores join three full ones.
#[test]
fn balancing_ends_and_nothing_moves_back() {
    let mut known = RegionMap::default();
    for id in 1..=60 {
        let mut report = region(id, &[[1, 2, 3], [2, 3, 1], [3, 1, 2]][id as usize % 3]);
        // From 5 % of a region to two regions.
        report.size_bytes = SIZE / 20 * (id * 7 % 40 + 1);
        known.observe(report).unwrap();
    }
    let weigh = |known: &RegionMap| {
        let mut cluster = stores([(1, 0), (2, 0), (3, 0), (4, 0), (5, 0)], 3);
        for (id, store) in &mut cluster.stores {
            store.weight_bytes = known.store_regions(*id).weight_bytes;
        }
        cluster
    };
    let mut next = RegionId::new(1).unwrap();
    let mut last = BTreeMap::new();
    let mut quiet = 0;
    for round in 0.. {
        // Two fifths of 180 peers have to move.
        assert!(round < 100, "no end");
        let Some((id, plan)) = next_data_move(&known, &weigh(&known), &mut next, |_| true) else {
            quiet += 1;
            if quiet > 20 {
                break;
            }
            continue;
        };
        quiet = 0;
        let OperatorPlan::ReplacePeer { old, store } = plan else { panic!("{plan:?}") };
        let before = last.insert(id, (old.store, store));
        assert_ne!(before, Some((store, old.store)), "region {id} goes back");
        let mut report = RegionHeartbeat::clone(known.by_id(id).unwrap());
        let new = Peer { id: PeerId::new(1_000 + round).unwrap(), store, role: PeerRole::Voter };
        report.region.peers.retain(|peer| peer.id != old.id);
        report.region.peers.push(new);
        report.leader = report.region.peers.first().copied();
        report.region.epoch.conf_ver += 2;
        known.observe(report).unwrap();
    }
    let weights: Vec<_> = weigh(&known).stores.values().map(|store| store.weight_bytes).collect();
    let least = weights.iter().min().unwrap();
    let most = weights.iter().max().unwrap();
    assert!(most - least <= 4 * SIZE, "{weights:?}");
}
