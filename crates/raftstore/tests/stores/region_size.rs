//! Region sizes are known without reading the data, also after splits, merges and snapshots.

use std::collections::BTreeMap;

use kiva_base::KeyRange;
use kiva_engine::{Cf, Engine, WriteBatch};
use kiva_raftstore::limits::FLUSHED_AFTER_TICKS;
use kiva_raftstore::message::AdminCommand;
use kiva_raftstore::options::Options;
use kiva_testkit::engine::TestEngine;
use kiva_testkit::stepped::{TestCluster, full_region, put};

const REPORT_TICKS: u32 = 20;

/// Creates three stores, led by the first. Table statistics include all written data, or none.
fn three(options: Options, tables_know: bool) -> TestCluster {
    let options = Options { report_ticks: REPORT_TICKS.into(), ..options };
    let mut cluster = TestCluster::with_regions(options, 3, &[full_region(3)]);
    if !tables_know {
        cluster.wrap_engine = Box::new(TestEngine::without_sizes);
        for number in 1..=3 {
            cluster.crash(number);
        }
    }
    cluster.elect(1);
    cluster
}

/// Writes twenty pairs on either side of "m".
fn fill(cluster: &mut TestCluster) {
    for number in 0..20 {
        put(cluster, 1, &format!("a{number}")).expect("it leads");
        put(cluster, 1, &format!("x{number}")).expect("it leads");
    }
}

/// Returns the reported number of pairs of each region, in key order.
fn reported(cluster: &mut TestCluster) -> Vec<u64> {
    for store in cluster.stores.values_mut() {
        store.reports.clear();
    }
    cluster.tick(2 * REPORT_TICKS);
    newest(cluster)
}

fn newest(cluster: &TestCluster) -> Vec<u64> {
    let reports = cluster.stores.values().flat_map(|store| &store.reports);
    let newest: BTreeMap<_, _> = reports
        .map(|report| {
            let start = report.record.region.range.start().clone();
            (start, report.approximate_size.keys)
        })
        .collect();
    newest.into_values().collect()
}

#[test]
fn the_number_of_pairs_is_known_after_a_split_a_restart_and_a_merge() {
    let mut cluster = three(Options::new(7), true);
    fill(&mut cluster);
    assert_eq!(reported(&mut cluster), [40]);
    let halves = cluster.split(1, &full_region(3), &["m"]).unwrap();
    assert_eq!(reported(&mut cluster), [20, 20]);
    for number in 1..=3 {
        cluster.crash(number);
    }
    cluster.tick(60);
    assert_eq!(reported(&mut cluster), [20, 20]);
    let leader = cluster.peer_for_key(1, "x").leader.expect("it has one").store.get();
    let into = AdminCommand::Merge(Box::new(halves[0].clone()));
    cluster.admin_on(leader, &halves[1], into).unwrap();
    cluster.tick(20);
    assert_eq!(reported(&mut cluster), [40]);
}

/// Recent writes are in no table.
#[test]
fn the_halves_of_a_region_begin_with_half_of_what_it_had() {
    let mut cluster = three(Options::new(7), false);
    fill(&mut cluster);
    assert_eq!(reported(&mut cluster), [40]);
    for store in cluster.stores.values_mut() {
        store.reports.clear();
    }
    cluster.split(1, &full_region(3), &["m"]).unwrap();
    assert_eq!(newest(&cluster), [20, 20], "they are reported at once");
    assert_eq!(reported(&mut cluster), [20, 20]);
}

#[test]
fn a_snapshot_brings_its_number_of_pairs() {
    let options = Options { log_entries_max: 10, log_gc_ticks: 1, ..Options::new(7) };
    let mut cluster = three(options, false);
    cluster.isolate(3);
    fill(&mut cluster);
    cluster.tick(5);
    cluster.heal();
    cluster.tick(60);
    assert_eq!(cluster.data(3).len(), 40);
    cluster.elect(3);
    assert_eq!(reported(&mut cluster), [40]);
}

/// An overwritten key is counted again, until the region is read for another reason.
#[test]
fn a_consistency_check_corrects_the_number_of_pairs() {
    for consistency_check_ticks in [1_000_000, 50] {
        let mut cluster = three(Options { consistency_check_ticks, ..Options::new(7) }, false);
        cluster.tick(1);
        for _ in 0..30 {
            put(&mut cluster, 1, "k").unwrap();
        }
        cluster.tick(60);
        let known = reported(&mut cluster);
        assert_eq!(known, [if consistency_check_ticks == 50 { 1 } else { 30 }]);
    }
}

/// Compactions drop expired and collected pairs without an entry in the log.
#[test]
fn a_region_whose_data_has_expired_becomes_small_whether_it_hibernates_or_not() {
    for hibernate_ticks in [40, 1_000_000] {
        let options = Options { hibernate_ticks, ..Options::new(7) };
        let mut cluster = TestCluster::led_with(options, 1);
        fill(&mut cluster);
        cluster.tick(2 * (FLUSHED_AFTER_TICKS as u32 + 2_000));
        assert_eq!(newest(&cluster), [40]);
        let mut expiry = WriteBatch::new();
        expiry.delete_range(Cf::Default, &KeyRange::ALL);
        cluster.store(1).engine.write(&expiry).unwrap();
        cluster.tick(FLUSHED_AFTER_TICKS as u32 + 2_000);
        assert_eq!(newest(&cluster), [0], "hibernation after {hibernate_ticks} ticks");
    }
}
