//! The scheduler's policies balance a cluster, and move little data for it.
#![expect(clippy::unwrap_used, reason = "a failure fails the test")]

use std::time::Duration;

use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_testkit::placement::{BalanceResult, Case, CaseEvent, run, svg, terminal};
use kiva_testkit::sim::cluster::SimConfig;
use kiva_testkit::sim::runner::run_workload;
use kiva_testkit::sim::{
    DiskFault, EventTrace, Fault, FaultProfile, Probability, SimCluster, SimContext,
    SystemUnderTest,
};
use kiva_testkit::workload::append::{Append, Options};

fn run_case(name: &str) -> BalanceResult {
    run(&Case::from_name(name).unwrap(), SchedulerFlaws::NONE).unwrap()
}

/// Checks that a cluster settles in time, stays settled, and moved hardly more data than needed.
fn check_result(result: &BalanceResult, limit: Duration) {
    assert!(result.settled_after.unwrap() <= limit, "{:?}", result.settled_after);
    assert_eq!(result.moved_after_settling, 0);
    let (moved, minimum) = (result.moved_bytes, result.minimum_bytes);
    assert!(moved <= minimum + minimum / 10, "{moved} bytes moved, the minimum is {minimum}");
}

#[test]
fn a_new_store_gets_its_share() {
    let result = run_case("join");
    check_result(&result, Duration::from_secs(600));
    assert!(result.imbalance.data <= 10 && result.imbalance.leaders <= 5, "{:?}", result.imbalance);
    assert!(terminal(&result).contains("store 4"));
    assert!(svg(&Case::from_name("join").unwrap(), &result).contains("<title>store 4</title>"));
}

#[test]
fn replicas_of_failed_stores_are_replaced() {
    for name in ["death", "zone"] {
        let result = run_case(name);
        check_result(&result, Duration::from_secs(900));
        assert!(
            result.imbalance.data <= 10 && result.imbalance.leaders <= 10,
            "{:?}",
            result.imbalance
        );
    }
}

#[test]
fn read_hotspots_are_spread() {
    let result = run_case("hot");
    assert!(result.settled_after.is_some(), "the cluster never settles");
    assert!(result.imbalance.reads <= 20, "{:?}", result.imbalance);
}

#[test]
fn a_slow_store_loses_its_leaders_and_gets_them_back() {
    let result = run_case("sick");
    check_result(&result, Duration::from_secs(300));
    let leader_counts = result.samples.iter().map(|(_, stores)| stores[0].leaders);
    assert_eq!(leader_counts.min(), Some(0));
    assert!(result.imbalance.leaders <= 10, "{:?}", result.imbalance);
}

#[test]
fn a_slow_store_loses_the_leaders_that_load_balancing_has_just_given_it() {
    let event = CaseEvent::SlowDiskAfterHotspot(10_000);
    let case = Case { event, ..Case::from_name("hot").unwrap() };
    let result = run(&case, SchedulerFlaws::NONE).unwrap();
    assert_eq!(result.samples.iter().map(|(_, stores)| stores[1].leaders).min(), Some(0));
}

/// Adds these milliseconds to the syncs of three stores. Returns the ticks that outliers have spent
/// with leaders, and without.
fn outlier_ticks(seed: u64, sync_ms: [u64; 3]) -> [u64; 2] {
    let mut sim = SimContext::new(seed, EventTrace::default());
    let mut config = SimConfig::random(&sim.rng);
    (config.stores, config.scheduler_places, config.is_overloaded) = (3, true, false);
    (config.request_delays, config.task_stalls) = (Probability::NEVER, Probability::NEVER);
    config.split_keys = (1..9).map(|client| format!("append-{client}").into()).collect();
    let mut cluster = SimCluster::new(&mut sim, config);
    for (host, ms) in cluster.hosts().into_iter().zip(sync_ms) {
        cluster.inject(&Fault::Disk(host, DiskFault::Slow(Duration::from_millis(ms))), &mut sim);
    }
    let workload = Append::new(Options { clients: 9, ..Options::default() });
    // A store that happens to lead the regions of only two clients gathers its score slowly.
    let (profile, recovery) =
        (FaultProfile::none(Duration::from_secs(14)), Duration::from_secs(40));
    let run = run_workload(&mut cluster, &mut sim, &workload, &profile, recovery).unwrap();
    ["leading outlier ticks", "evicted ticks"].map(|it| run.faults.get(it).copied().unwrap_or(0))
}

#[test]
fn a_store_with_a_slower_disk_than_its_followers_loses_its_leaders() {
    for (seed, sync_ms) in (0..).zip([[50, 0, 0], [0, 30, 0], [10, 10, 300]]) {
        let [leading, evicted] = outlier_ticks(seed, sync_ms);
        // Up to 20 ticks until the store reports it, 10 until the patrol, and the transfers.
        assert!(leading < 40 && evicted > 40, "{sync_ms:?}: {leading} and {evicted} ticks");
    }
}

#[test]
fn no_store_is_an_outlier_where_other_leaders_would_do_no_better() {
    for (seed, sync_ms) in (0..).zip([[4, 0, 0], [50, 50, 0], [50, 50, 50], [60, 40, 40]]) {
        assert_eq!(outlier_ticks(seed, sync_ms), [0, 0], "{sync_ms:?}");
    }
}
