//! Adjacent regions, most of them small.

use kiva_base::api_version::ApiVersion;
use kiva_base::{Epoch, KeyRange, RaftTerm, RegionId, RegionLoad, StoreId, fixtures};

use super::*;
use crate::region_labels::{LabelPatch, LabelRule, RegionLabel};

const COUNT: u64 = MERGE_REGIONS_MIN as u64 + 8;

fn key(number: u64) -> Vec<u8> {
    match number {
        0 => Vec::new(),
        number => format!("k{number:04}").into_bytes(),
    }
}

/// Adjacent regions 1 to `COUNT`, each on these stores, with a size of one byte.
fn row(stores: &[u64]) -> RegionMap {
    let mut regions = RegionMap::default();
    for number in 1..=COUNT {
        regions.observe(report(number, stores)).unwrap();
    }
    regions
}

fn report(number: u64, stores: &[u64]) -> RegionHeartbeat {
    let peer = |store: &u64| fixtures::voter(1_000 * store + number, *store);
    let peers: Vec<_> = stores.iter().map(peer).collect();
    let end = if number == COUNT { Vec::new() } else { key(number) };
    let region = fixtures::region(number, key(number - 1), end, Epoch::FIRST, peers.clone());
    let leader = Some(peers[0]);
    let size_bytes = 1;
    RegionHeartbeat { leader, term: RaftTerm(6), size_bytes, ..RegionHeartbeat::new(region) }
}

fn plan(regions: &RegionMap, number: u64) -> Option<OperatorPlan> {
    let report = regions.by_id(RegionId::new(number).unwrap()).unwrap();
    merge(report, &ClusterView::healthy(4, 3), regions, |_| false)
}

fn into(number: u64) -> Option<OperatorPlan> {
    RegionId::new(number).map(OperatorPlan::Merge)
}

#[test]
fn a_small_region_is_merged_into_its_smaller_neighbour() {
    let mut regions = row(&[1, 2, 3]);
    assert_eq!((plan(&regions, 1), plan(&regions, COUNT)), (into(2), into(COUNT - 1)));
    regions.observe(RegionHeartbeat { size_bytes: 9, ..report(4, &[1, 2, 3]) }).unwrap();
    assert_eq!((plan(&regions, 5), plan(&regions, 3)), (into(6), into(2)));
    // Merged regions must not become too large.
    for number in [4, 6] {
        let large = RegionHeartbeat { size_bytes: MERGED_BYTES_MAX, ..report(number, &[1, 2, 3]) };
        regions.observe(large).unwrap();
    }
    assert_eq!(plan(&regions, 5), None);
}

#[test]
fn a_busy_or_large_region_is_not_small() {
    let small = report(1, &[1]);
    let load = RegionLoad { keys_read: MERGE_KEYS_PER_S_MAX + 1, ..RegionLoad::default() };
    assert!(is_small(&small));
    assert!(!is_small(&RegionHeartbeat { load, ..small.clone() }));
    assert!(!is_small(&RegionHeartbeat { size_bytes: MERGED_BYTES_MAX, ..small.clone() }));
    assert!(!is_small(&RegionHeartbeat { keys: MERGED_KEYS_MAX, ..small }));
}

#[test]
fn peers_move_to_the_stores_of_the_neighbour() {
    let mut regions = row(&[1, 2, 3]);
    regions.observe(report(1, &[2, 3, 4])).unwrap();
    let old = report(1, &[4]).region.peers[0];
    assert_eq!(
        plan(&regions, 1),
        Some(OperatorPlan::ReplacePeer { old, store: StoreId::new(1).unwrap() })
    );
}

/// Returns the stores between which region 1 moves a peer first, on its way to those of region 2.
fn first_move(cluster: &ClusterView, from: &[u64], to: &[u64]) -> Option<(u64, u64)> {
    let mut regions = row(to);
    regions.observe(report(1, from)).unwrap();
    match merge(&report(1, from), cluster, &regions, |_| false)? {
        OperatorPlan::ReplacePeer { old, store } => Some((old.store.get(), store.get())),
        plan => panic!("{plan:?}"),
    }
}

#[test]
fn a_peer_moves_within_its_zone_and_only_if_all_can() {
    let mut cluster = ClusterView::located(&["a", "b", "c", "a", "b", "c"], 3);
    for target in [[5, 4, 3], [4, 5, 3]] {
        let moved = first_move(&cluster, &[1, 2, 3], &target);
        assert!(matches!(moved, Some((1, 4) | (2, 5))), "{moved:?}");
    }
    assert_eq!(first_move(&cluster, &[1, 2, 3], &[4, 5, 2]), None, "the neighbour lacks a zone");
    assert_eq!(first_move(&cluster, &[1, 2, 3], &[4, 5]), None, "it lacks a voter");
    cluster.stores.get_mut(&StoreId::new(5).unwrap()).unwrap().stats.capacity = 1_000;
    assert_eq!(first_move(&cluster, &[1, 2, 3], &[4, 5, 3]), None, "store 5 is full");
}

#[test]
fn the_neighbour_that_needs_fewer_moves_is_chosen_and_none_is_followed_on_its_way() {
    let mut regions = row(&[1, 2, 3]);
    regions.observe(report(1, &[2, 3, 4])).unwrap();
    regions.observe(RegionHeartbeat { size_bytes: 9, ..report(3, &[1, 2, 3]) }).unwrap();
    assert_eq!(plan(&regions, 2), into(3));
    let first = report(1, &[2, 3, 4]);
    assert_eq!(merge(&first, &ClusterView::healthy(4, 3), &regions, |it| it.get() == 2), None);
}

#[test]
fn regions_are_not_merged_across_initial_boundaries() {
    let mut regions = row(&[1, 2, 3]);
    let fence = ApiVersion::V1.required_split_keys().pop().unwrap();
    let mut last = report(COUNT, &[1, 2, 3]);
    last.region.range = KeyRange::new(fence.clone(), "").unwrap();
    last.region.epoch.version += 1;
    let mut before = report(COUNT - 1, &[1, 2, 3]);
    before.region.range = KeyRange::new(key(COUNT - 2), fence).unwrap();
    before.region.epoch.version += 1;
    regions.observe(before).unwrap();
    regions.observe(last).unwrap();
    assert_eq!(plan(&regions, COUNT), None);
    assert_eq!(plan(&regions, COUNT - 1), into(COUNT - 2));
}

#[test]
fn the_label_with_the_highest_index_can_deny_merges() {
    let rule = |index: u32, label: &str, value: &str, (first, last): (u64, u64)| LabelRule {
        name: index.to_string(),
        index,
        labels: vec![RegionLabel { key: label.to_owned(), value: value.to_owned(), ttl: None }],
        ranges: vec![KeyRange::new(key(first - 1), key(last)).unwrap()],
        start_ms: 0,
    };
    let put = vec![
        rule(1, "merge_option", "deny", (2, 5)),
        rule(2, "merge_option", "allow", (4, 5)),
        rule(3, "schedule", "deny", (6, 6)),
    ];
    let regions = row(&[1, 2, 3]);
    let mut cluster = ClusterView::healthy(4, 3);
    Arc::make_mut(&mut cluster.region_labels).apply(LabelPatch { put, ..LabelPatch::default() });
    let plans: Vec<_> =
        regions.iter().take(7).map(|it| merge(it, &cluster, &regions, |_| false)).collect();
    assert_eq!(plans, [None, None, None, into(5), into(4), None, into(8)]);
}

#[test]
fn a_cluster_with_few_regions_keeps_them() {
    let mut regions = RegionMap::default();
    for number in 1..=MERGE_REGIONS_MIN as u64 {
        regions.observe(report(number, &[1, 2, 3])).unwrap();
    }
    assert_eq!(plan(&regions, 2), None);
}

#[test]
fn an_unhealthy_region_is_not_merged() {
    let mut regions = row(&[1, 2, 3]);
    let well = report(2, &[1, 2, 3]);
    let behind = RegionHeartbeat { pending: vec![well.region.peers[1]], ..well };
    regions.observe(behind).unwrap();
    assert_eq!((plan(&regions, 2), plan(&regions, 1)), (None, None));
}
