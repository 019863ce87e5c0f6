//! The scheduler's policies balance a cluster, and move little data for it.
#![expect(clippy::unwrap_used, reason = "a failure fails the test")]

use std::time::Duration;

use kiva_scheduler::flaw::SchedulerFlaws;
use kiva_testkit::placement::{
    BalanceResult, Case, CaseEvent, FatalFailures, Topology, run, svg, terminal,
};
use kiva_testkit::sim::cluster::SimConfig;
use kiva_testkit::sim::runner::run_workload;
use kiva_testkit::sim::{
    DiskFault, EventTrace, Fault, FaultProfile, Probability, SimCluster, SimContext, SimRng,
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
    let moved = result.moved_bytes;
    let minimum = result.minimum_bytes;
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

#[test]
fn a_small_disk_gets_a_small_share_and_refuses_no_write() {
    let result = run_to_rest(Case::from_name("small").unwrap());
    assert_eq!(result.refusing_regions, 0);
    let (_, stores) = result.samples.last().unwrap();
    assert!((1..stores[0].bytes / 5).contains(&stores[4].bytes), "{stores:?}");
}

#[test]
fn small_stores_are_balanced_beside_large_ones_that_have_every_region() {
    let topology = Topology { disks: &[9_000, 9_000, 400, 400, 400], ..Topology::FLAT };
    let case = Case { stores: 3, topology, event: CaseEvent::StoresJoin(2), ..zones() };
    let result = run_to_rest(case);
    let (_, stores) = result.samples.last().unwrap();
    let peers = Vec::from_iter(stores.iter().map(|it| it.bytes / (case.region_mib << 20)));
    assert!(
        peers[..2] == [24, 24] && peers[2..].iter().all(|it| (7..=9).contains(it)),
        "{peers:?}"
    );
}

#[test]
fn a_store_whose_disk_fills_sheds_its_leaders_and_then_its_peers() {
    let topology = Topology { disks: &[200], ..Topology::FLAT };
    let join = Case { regions: 60, region_mib: 480, ..Case::from_name("join").unwrap() };
    let result = run_to_rest(Case { stores: 6, topology, event: CaseEvent::DiskFills(70), ..join });
    assert_eq!(result.refusing_regions, 0);
    // The first sample is of the end of the event.
    let first = || result.samples[1..].iter().map(|(_, stores)| stores[0]);
    let without_leaders = first().find(|it| it.leaders == 0).unwrap();
    assert_eq!(without_leaders.bytes, first().next().unwrap().bytes, "the leaders go first");
    assert!(first().next_back().unwrap().bytes < without_leaders.bytes / 2);
    assert!(result.moved_bytes <= result.minimum_bytes * 13 / 10, "{}", result.moves);
}

#[test]
fn a_scatter_spreads_all_peers_and_leaders() {
    for topology in [Topology::FLAT, Topology::ZONES] {
        let result = run_to_rest(Case { topology, ..Case::from_name("spread").unwrap() });
        check_result(&result, Duration::from_secs(300));
        let imbalance = result.imbalance;
        assert!(imbalance.data <= 10 && imbalance.leaders <= 15, "{imbalance:?}");
    }
}

#[test]
fn a_drain_does_not_wait_for_moves_to_a_store_that_has_failed() {
    let case = Case { event: CaseEvent::TargetFailure, ..Case::from_name("join").unwrap() };
    let result = run_to_rest(case);
    let drained = result.samples.iter().find(|(_, stores)| stores[0].leaders == 0);
    assert!(drained.is_some_and(|(at, _)| at.as_secs() <= 60), "{drained:?}");
}

#[test]
fn few_large_writes_are_spread_like_many_small_ones() {
    assert!(run_to_rest(Case { event: CaseEvent::LargeWrites(40), ..zones() }).moves > 0);
}

#[test]
fn few_large_reads_are_spread_like_many_small_ones() {
    let transfers =
        |mib| run_to_rest(Case { event: CaseEvent::LargeReads(mib), ..zones() }).transfers;
    assert!(transfers(40) > transfers(0));
}

#[test]
fn any_cluster_comes_to_rest_with_few_needless_moves() {
    use CaseEvent::{Nothing, StoreFailure, StoreRemoval, StoresJoin};
    let seeds = std::env::var("KIVA_SIM_SEEDS").map_or(6, |it| it.parse().unwrap());
    for seed in 0..seeds {
        let mut rng = SimRng::from_seed(seed);
        let disks: [&[u64]; 3] = [&[500], &[400, 800], &[2_000, 500, 1_000, 200, 1_000]];
        let topology = Topology {
            disks: rng.choose(&disks).unwrap(),
            is_unequal: rng.index(2) == 0,
            ..*rng.choose(&[Topology::FLAT, Topology::ZONES]).unwrap()
        };
        let events = [Nothing, StoresJoin(1), StoresJoin(4), StoreFailure(1), StoreRemoval(1)];
        let event = *rng.choose(&events).unwrap();
        let stores = rng.number(9..16);
        let case = Case { stores, regions: 100, topology, event, seed: Some(seed), ..zones() };
        let result = run_to_rest(case);
        let needed = result.minimum_bytes / (case.region_mib << 20);
        assert!(result.moves <= needed * 13 / 10, "{} moves for {needed}: {case:?}", result.moves);
        assert_eq!(result.refusing_regions, 0, "{case:?}");
    }
}

/// One failure is tolerated, and three domains have the data.
const THREE_DOMAINS: FatalFailures = FatalFailures { majority: 2, data: 3 };
const TWO_DOMAINS: FatalFailures = FatalFailures { majority: 1, data: 2 };

/// Returns a case with few regions at random places in three zones, and no event.
fn zones() -> Case {
    Case { regions: 24, region_mib: 96, merges: false, ..Case::from_name("merge").unwrap() }
}

/// Runs a case under the invariant, and checks that the cluster comes to rest.
fn run_to_rest(case: Case) -> BalanceResult {
    let result = run(&case, SchedulerFlaws::NONE).unwrap_or_else(|it| panic!("{it}\n{case:?}"));
    assert!(result.settled_after.is_some() && result.moved_after_settling == 0, "{case:?}");
    result
}

#[test]
fn isolation_survives_merges_which_need_few_moves() {
    let result = run_to_rest(Case::from_name("merge").unwrap());
    let BalanceResult { merges, moves, .. } = result;
    assert!(merges >= 200 - 64, "{merges} merges");
    // Two neighbours differ in one and a half stores on average.
    assert!(2 * moves <= 3 * merges, "{moves} moves for {merges} merges");
    assert_eq!(result.weakest, [THREE_DOMAINS]);
}

#[test]
fn isolation_survives_merges_among_hosts_rules_weights_and_unequal_disks() {
    let hosts = Topology { levels: &["zone", "host"], ..Topology::ZONES };
    let cases = [
        (6, Topology { is_unequal: true, ..Topology::ZONES }, CaseEvent::StoresJoin(1)),
        (9, Topology { has_rules: true, ..hosts }, CaseEvent::StoreRemoval(1)),
        (8, Topology { zones: 2, is_unequal: true, ..hosts }, CaseEvent::Nothing),
        (8, Topology { zones: 4, ..Topology::ZONES }, CaseEvent::StoreFailure(1)),
    ];
    for (seed, (stores, topology, event)) in (0..).zip(cases) {
        let merges = Case { regions: 100, seed: Some(seed), ..Case::from_name("merge").unwrap() };
        let result = run_to_rest(Case { stores, topology, event, ..merges });
        assert!(result.merges >= 100 - 64, "{} merges with {topology:?}", result.merges);
        assert_eq!(result.weakest.last(), Some(&THREE_DOMAINS), "{topology:?}");
    }
}

#[test]
fn isolation_survives_moves_of_hot_leaders() {
    let result = run_to_rest(Case { event: CaseEvent::WriteHotspot(10_000), ..zones() });
    assert!(result.moves > 0);
}

#[test]
fn isolation_of_voters_is_not_traded_for_distance_to_a_learner() {
    let topology = Topology { has_rules: true, is_unequal: true, ..Topology::ZONES };
    let result = run_to_rest(Case { stores: 9, topology, ..zones() });
    assert_eq!(result.weakest, [THREE_DOMAINS]);
}

#[test]
fn isolation_survives_any_request_of_an_administrator() {
    for (seed, event) in (0..).zip([CaseEvent::Nothing, CaseEvent::StoreRemoval(1)]) {
        let topology = Topology { is_unequal: true, ..Topology::ZONES };
        let case = Case { stores: 9, topology, seed: Some(seed), requests: 200, event, ..zones() };
        let result = run_to_rest(case);
        assert!(result.accepted_requests >= 50, "{}", result.accepted_requests);
        assert_eq!((result.weakest, result.voter_counts), (vec![THREE_DOMAINS], [3].into()));
    }
}

#[test]
fn isolation_gives_way_to_the_loss_or_removal_of_a_whole_zone() {
    for event in [CaseEvent::StoreFailure(2), CaseEvent::StoreRemoval(2)] {
        let result = run_to_rest(Case { event, ..zones() });
        let (_, stores) = result.samples.last().unwrap();
        let others = stores.iter().filter(|it| it.store.get() % 3 != 0);
        assert_eq!(others.map(|it| it.bytes).sum::<u64>(), (3 * 24 * 96) << 20, "{event:?}");
        assert_eq!(result.weakest, [TWO_DOMAINS]);
    }
}

#[test]
fn isolation_gives_way_to_a_new_number_of_replicas() {
    let one = FatalFailures { majority: 1, data: 1 };
    let cases: [(&[u64], _); 3] = [(&[5], THREE_DOMAINS), (&[5, 1], one), (&[1, 3], THREE_DOMAINS)];
    for (counts, weakest) in cases {
        let result = run_to_rest(Case { event: CaseEvent::Replicas(counts), ..zones() });
        assert_eq!(result.voter_counts, [*counts.last().unwrap() as usize].into());
        assert_eq!(result.weakest, [weakest]);
    }
}

/// Adds these milliseconds to the syncs of three stores. Returns the ticks that outliers have spent
/// with leaders, and without.
fn outlier_ticks(seed: u64, sync_ms: [u64; 3]) -> [u64; 2] {
    let mut sim = SimContext::new(seed, EventTrace::disabled());
    let mut config = SimConfig::random(&sim.rng);
    config.stores = 3;
    config.scheduler_places = true;
    config.is_overloaded = false;
    config.request_delays = Probability::NEVER;
    config.task_stalls = Probability::NEVER;
    config.split_keys = (1..9).map(|client| format!("append-{client}").into()).collect();
    let mut cluster = SimCluster::new(&mut sim, config);
    for (host, ms) in cluster.hosts().into_iter().zip(sync_ms) {
        cluster.inject(&Fault::Disk(host, DiskFault::Slow(Duration::from_millis(ms))), &mut sim);
    }
    let workload = Append::new(Options { clients: 9, ..Options::default() });
    // A store that happens to lead the regions of only two clients gathers its score slowly.
    let profile = FaultProfile::none(Duration::from_secs(14));
    let recovery = Duration::from_secs(40);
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

#[test]
fn leaders_come_to_rest_in_the_first_preferred_zone_that_works() {
    let topology = Topology { scheduler_settings: &[("leader-zones", "2,1")], ..Topology::ZONES };
    for (event, leading) in [
        (CaseEvent::StoresJoin(3), &[3, 6, 9][..]),
        (CaseEvent::ReadHotspot(10_000), &[3, 6]),
        (CaseEvent::StoreFailure(2), &[2, 5]),
    ] {
        let result = run_to_rest(Case { topology, event, ..zones() });
        let (_, stores) = result.samples.last().unwrap();
        let found = stores.iter().filter(|it| it.leaders > 0).map(|it| it.store.get());
        assert_eq!(Vec::from_iter(found), leading, "{event:?}");
    }
}

#[test]
fn with_an_isolation_level_a_lost_zone_is_not_copied_into_the_others() {
    let scheduler_settings = &[("isolation-level", "zone")];
    let topology = Topology { scheduler_settings, ..Topology::ZONES };
    let even = Case { topology, seed: None, ..zones() };
    assert_eq!(run_to_rest(Case { event: CaseEvent::StoreFailure(2), ..even }).moves, 0);
    let repaired = run_to_rest(Case { event: CaseEvent::StoreFailure(1), ..even });
    assert!(repaired.moves > 0 && repaired.weakest == [THREE_DOMAINS], "{}", repaired.moves);
}
