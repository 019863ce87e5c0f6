//! Busy regions on stores 1 to 3 of four, each led by store 1.

use kiva_base::{KeyRange, Peer, PeerId, PeerRole, RegionLoad};

use super::*;

/// Region `id` on these stores, with this many keys read and written per second.
fn region(id: u64, on: &[u64], keys_read: u64, keys_written: u64) -> RegionHeartbeat {
    let mut report = RegionHeartbeat::healthy(on);
    report.region.id = RegionId::new(id).unwrap();
    report.region.range = KeyRange::new(vec![id as u8], vec![id as u8 + 1]).unwrap();
    report.load = RegionLoad { keys_read, keys_written, ..RegionLoad::default() };
    report
}

fn cluster() -> ClusterView {
    ClusterView { hot_keys_per_s: 1_000, ..ClusterView::healthy(4, 3) }
}

/// Moves all regions that need it, one after the other.
fn plans(
    all: impl IntoIterator<Item = RegionHeartbeat>,
    moved: &mut RecentLoadMoves,
) -> Vec<(u64, OperatorPlan)> {
    let mut regions = RegionMap::default();
    for report in all {
        regions.observe(report).unwrap();
    }
    let mut plans = Vec::new();
    while let Some(found) = next_load_move(&regions, &cluster(), moved, |id| !moved.contains(id)) {
        moved.record(&found, regions.by_id(found.region).unwrap(), Moment::default());
        plans.push((found.region.get(), found.plan));
    }
    plans
}

fn peer(on: u64) -> Peer {
    let id = PeerId::new(10 + on).unwrap();
    Peer { id, store: StoreId::new(on).unwrap(), role: PeerRole::Voter }
}

#[test]
fn read_load_is_spread_by_leader_transfers() {
    let all = (1..=4).map(|id| region(id, &[1, 2, 3], 5_000, 0));
    let mut moved = RecentLoadMoves::default();
    let found = plans(all.clone(), &mut moved);
    let move_leader = OperatorPlan::MoveLeader { old: peer(1), store: StoreId::new(4).unwrap() };
    let transfers =
        [(1, OperatorPlan::TransferLeader(peer(2))), (2, OperatorPlan::TransferLeader(peer(3)))];
    assert_eq!(found, [&transfers[..], &[(3, move_leader)]].concat());
    // The first heartbeats of the new leaders report no load yet.
    let mut after: Vec<_> = all.collect();
    for (report, on) in after.iter_mut().zip([2, 3]) {
        report.leader = Some(peer(on));
        report.load = RegionLoad::default();
    }
    assert_eq!(plans(after, &mut moved), []);
}

#[test]
fn write_load_is_spread_by_moving_replicas() {
    let all = [region(1, &[1, 2, 3], 0, 4_000), region(2, &[1, 2, 3], 0, 3_000)];
    let to = StoreId::new(4).unwrap();
    let found = plans(all, &mut RecentLoadMoves::default());
    assert_eq!(found, [(2, OperatorPlan::ReplacePeer { old: peer(3), store: to })]);
}

#[test]
fn a_region_with_all_the_load_of_its_store_stays() {
    assert_eq!(plans([region(1, &[1, 2, 3], 90_000, 0)], &mut RecentLoadMoves::default()), []);
    // Regions with little load are not moved either.
    let small = (1..=9).map(|id| region(id, &[1, 2, 3], 900, 0));
    assert_eq!(plans(small, &mut RecentLoadMoves::default()), []);
}

#[test]
fn a_moved_region_stays_for_a_while() {
    let mut moved = RecentLoadMoves::default();
    let all = (1..=4).map(|id| region(id, &[1, 2, 3], 5_000, 0));
    plans(all, &mut moved);
    let first = RegionId::new(1).unwrap();
    moved.remove_expired(Moment::after_start(LOAD_MOVE_COOLDOWN / 2));
    assert!(moved.contains(first));
    moved.remove_expired(Moment::after_start(LOAD_MOVE_COOLDOWN));
    assert!(!moved.contains(first));
}
