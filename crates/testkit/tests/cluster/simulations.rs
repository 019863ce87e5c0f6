//! Seeds of each workload. `cargo xtask ci` selects them by the name of this module.

use std::process::Command;
use std::time::Duration;

use kiva_api::commands::{COMMANDS, CommandInfo};
use kiva_client::{ApiVersion, IsolationLevel};
use kiva_testkit::sim::cluster::{
    CommandPlace, Incident, SimConfig, WorkloadKind, knobs, simulate, simulate_clients,
    simulate_swarm,
};
use kiva_testkit::sim::{EventTrace, Probability, RunSummary};
use kiva_testkit::workload::Lists;
use kiva_testkit::workload::long_reads::SNAPSHOT_LIFETIME;
use kiva_testkit::workload::rivals::{Contention, Retries, Rivals};
use kiva_testkit::workload::swarm::SwarmFeature::{Gets, Partitions, Puts, Users};
use kiva_testkit::workload::swarm::SwarmFeatures;

const FAULT_TIME: Duration = Duration::from_secs(6);

/// Merges need more time: regions must first be small and idle enough.
const FAULT_TIME_WITH_MERGES: Duration = Duration::from_secs(20);

fn seeds() -> u64 {
    let setting = std::env::var("KIVA_SIM_SEEDS").ok();
    setting.and_then(|seeds| seeds.parse().ok()).unwrap_or(WorkloadKind::ALL.len() as u64)
}

fn all_seeds_pass(kind: WorkloadKind) {
    let position =
        WorkloadKind::ALL.iter().position(|it| *it == kind).expect("the workload is in the list")
            as u64;
    let kinds = WorkloadKind::ALL.len() as u64;
    // A short run has a single seed, and those of the first two rounds leave out some faults.
    let first = 2 * kinds + position;
    let profile = kind.fault_profile(first, FAULT_TIME);
    assert!(profile.disk_faults.is_some(), "the first seed has no disk faults");
    pass((first..2 * kinds + seeds()).step_by(WorkloadKind::ALL.len()), kind);
}

fn pass(seeds: impl IntoIterator<Item = u64>, kind: WorkloadKind) -> Vec<RunSummary> {
    let fault_time = match kind {
        WorkloadKind::Merges | WorkloadKind::RawSnapshots => FAULT_TIME_WITH_MERGES,
        WorkloadKind::LongReads => SNAPSHOT_LIFETIME * 3 / 2,
        _ => FAULT_TIME,
    };
    pass_with(seeds, kind, fault_time, |_| {})
}

fn pass_with(
    seeds: impl IntoIterator<Item = u64>,
    kind: WorkloadKind,
    fault_time: Duration,
    adjust: impl Fn(&mut SimConfig),
) -> Vec<RunSummary> {
    let pass = |seed| {
        let run = |trace: &EventTrace| simulate(seed, kind, fault_time, trace, &adjust);
        run(&EventTrace::disabled()).unwrap_or_else(|failure| {
            // A trace takes time, so only a failed run is repeated with one.
            let trace = EventTrace::default();
            let _ = run(&trace);
            panic!("seed {seed} of {}: {failure}\n{}", kind.name(), trace.recent_lines())
        })
    };
    seeds.into_iter().map(pass).collect()
}

/// Keeps the replicas of neighbours on the same stores, and merges them at every opportunity.
fn force_merges(config: &mut SimConfig) {
    config.changes_members = false;
    config.merge_probability = Probability::percent(100);
}

/// Sums up a number that the verdicts of all runs report under this name.
fn sum_of_verdicts(runs: &[RunSummary], name: &str) -> u64 {
    let count = |run: &RunSummary| {
        let words: Vec<_> = run.verdict.split([' ', ',', ';']).collect();
        let found = words.windows(2).find(|pair| pair[1] == name);
        found.and_then(|pair| pair[0].parse::<u64>().ok()).expect("the verdict has this number")
    };
    runs.iter().map(count).sum()
}

/// Sums up the faults of this kind in all runs.
fn fault_count(runs: &[RunSummary], name: &str) -> u64 {
    runs.iter().filter_map(|run| run.faults.get(name)).sum()
}

/// Checks that the runs have sent all commands that have their place in this workload.
fn assert_commands_sent(runs: &[RunSummary], kind: WorkloadKind) {
    for CommandInfo { method, .. } in COMMANDS {
        let is_sent = runs.iter().any(|run| run.coverage.commands.contains(method));
        let is_due = CommandPlace::of(method) == Some(CommandPlace::SentBy(kind));
        assert!(is_sent || !is_due, "no seed has sent {method}");
    }
}

/// Under version 2 the neighbouring keyspaces are in use too.
#[test]
fn seeds_draw_every_api_version_that_serves_a_workload() {
    use ApiVersion::{V1, V1Ttl, V2};
    let cases = [(WorkloadKind::Splits, &[V1, V1Ttl, V2][..]), (WorkloadKind::Lists, &[V1, V2])];
    for (kind, versions) in cases {
        for &api in versions {
            let seed = (0..versions.len() as u64).find(|seed| kind.api_version(*seed) == api);
            let seed = seed.unwrap_or_else(|| panic!("no seed draws version {api}"));
            let trace = EventTrace::disabled();
            let check = |config: &mut SimConfig| assert_eq!(config.api, api);
            let run = simulate(seed, kind, FAULT_TIME, &trace, check)
                .unwrap_or_else(|it| panic!("seed {seed} of {}: {it}", kind.name()));
            assert_eq!(run.verdict.ends_with("keyspace scans"), api == V2, "{}", run.verdict);
        }
    }
}

/// Code behind a threshold that no seed crosses is not simulated. `--coverage` lists the same.
#[test]
#[ignore = "needs an optimised build"]
fn seeds_cross_every_threshold_that_has_no_reason_to_be_missed() {
    let must_be_crossed = |knob: &_| knobs::reason_to_miss(*knob).is_none();
    let mut missed = Vec::from_iter(knobs::all().filter(must_be_crossed));
    for seed in 0..2_000 {
        let runs = pass_with([seed], WorkloadKind::Swarm, FAULT_TIME, |config| {
            if seed % 2 == 1 {
                config.use_tree(seed);
            }
        });
        missed.retain(|knob| !runs[0].coverage.thresholds.contains(knob));
        if missed.is_empty() {
            return println!("all thresholds are crossed by seed {seed}");
        }
    }
    let names = Vec::from_iter(missed.iter().map(|knob| knob.as_str()));
    panic!("no seed has crossed {names:?}: shrink them further, or state why in `reason_to_miss`");
}

/// Every fourth seed runs on the LSM tree.
#[test]
fn all_features_together_equal_a_replay_of_their_commits() {
    let pass = |seed: u64| {
        pass_with([seed], WorkloadKind::Swarm, FAULT_TIME, |config| {
            if seed % 4 == 3 {
                config.use_tree(seed);
            }
        })
    };
    let runs = Vec::from_iter((0..seeds().div_ceil(2)).flat_map(pass));
    for name in ["committed", "failed", "read"] {
        assert!(sum_of_verdicts(&runs, name) > 10 * runs.len() as u64, "too few {name}");
    }
    for name in ["bulk", "fed"] {
        assert!(runs.len() < 10 || sum_of_verdicts(&runs, name) > 0, "no {name}");
    }
    if runs.len() >= 100 {
        assert_commands_sent(&runs, WorkloadKind::Swarm);
    }
}

#[test]
fn every_command_has_a_workload_or_a_reason() {
    for CommandInfo { method, .. } in COMMANDS {
        assert!(CommandPlace::of(method).is_some(), "add {method} to `CommandPlace::of`");
    }
    assert_commands_sent(&pass([0], WorkloadKind::Register), WorkloadKind::Register);
}

/// Covers INV-linearizable, INV-durable, INV-one-reply and INV-one-leader.
#[test]
fn keys_are_linearizable() {
    all_seeds_pass(WorkloadKind::Register);
}

/// Covers INV-durable for lists, read as ranges, over logs that are compacted constantly.
#[test]
fn lists_stay_complete() {
    all_seeds_pass(WorkloadKind::Append);
}

/// Covers INV-no-residue and INV-at-most-once, with membership changes and lost disks.
#[test]
fn membership_changes_lose_nothing() {
    all_seeds_pass(WorkloadKind::Membership);
}

/// Covers OPT-lease-linearizable.
#[test]
fn reads_are_never_stale_during_leader_changes() {
    all_seeds_pass(WorkloadKind::LeaderTransfers);
}

#[test]
#[ignore = "searches for a failing seed; the full tier runs it"]
fn only_quorum_reads_survive_pauses_in_which_the_clock_stands_still() {
    for kind in [WorkloadKind::LeaderTransfers, WorkloadKind::Scheduler, WorkloadKind::Etcd] {
        let failure = |seed, quorum_reads| {
            let failure = simulate(seed, kind, FAULT_TIME, &EventTrace::with_limit(0), |config| {
                config.pauses_stop_clocks = true;
                config.options.quorum_reads = quorum_reads;
            });
            failure.err().map(|failure| failure.to_string())
        };
        let breaks_lease = |seed: &u64| failure(*seed, false).is_some();
        let first = (0..100).find(breaks_lease).expect("some pause outlasts a lease");
        for seed in first..first + seeds().div_ceil(20) {
            assert_eq!(failure(seed, true), None, "seed {seed} of {}", kind.name());
        }
    }
}

/// Covers INV-linearizable for writes that are decided by one leader and proposed by the next.
#[test]
fn writes_of_a_deposed_leader_are_not_applied_later() {
    all_seeds_pass(WorkloadKind::CompareAndSwaps);
}

/// Covers 3B-scan-across-split and INV-store-ranges: lists are scanned across boundaries that move
/// meanwhile.
#[test]
fn lists_stay_complete_during_splits() {
    all_seeds_pass(WorkloadKind::Splits);
}

/// Regions are merged constantly, with membership changes and leader transfers.
#[test]
fn lists_stay_complete_during_merges() {
    let runs = pass(0..seeds().div_ceil(5), WorkloadKind::Merges);
    if runs.len() >= 10 {
        let merges = fault_count(&runs, "merges");
        assert!(merges >= runs.len() as u64, "{merges} merges");
    }
}

/// A response has room for eight pairs. Only scans split regions, and merges undo that.
#[test]
fn lists_that_exceed_a_response_stay_complete() {
    let shrink_responses = |config: &mut SimConfig| {
        config.response_size_max = 8 * kiva_txn::limits::PAIR_MEMORY;
        config.splits = false;
        config.options.region_bounds = kiva_raftstore::options::Options::new(0).region_bounds;
    };
    let kind = WorkloadKind::Merges;
    let mut runs = pass_with(0..seeds().div_ceil(10), kind, FAULT_TIME, shrink_responses);
    if runs.len() >= 5 {
        runs.extend(pass_with(0..2, kind, FAULT_TIME_WITH_MERGES, |config| {
            shrink_responses(config);
            force_merges(config);
        }));
        assert!(fault_count(&runs, "splits") > 0 && fault_count(&runs, "merges") > 0);
    }
}

#[test]
fn every_way_to_commit_is_atomic_and_isolated() {
    let runs = pass(0..seeds(), WorkloadKind::Commits);
    // Without commits nothing can be lost, and few seeds prove little either way.
    if runs.len() >= 50 {
        let committed = sum_of_verdicts(&runs, "committed");
        let splits = fault_count(&runs, "splits");
        assert!(fault_count(&runs, "throttled ticks") > 0, "flow control has delayed no write");
        assert!(fault_count(&runs, "log fetches") > 0, "no entries were fetched");
        assert!(committed > 15 * runs.len() as u64, "{committed} committed");
        assert!(splits > runs.len() as u64, "{splits} splits");
    }
}

/// Merges are rare in the runs above, whose replicas keep moving apart.
#[test]
fn transactions_are_atomic_during_merges() {
    let seeds = 0..seeds().div_ceil(10);
    let runs = pass_with(seeds, WorkloadKind::Commits, FAULT_TIME_WITH_MERGES, force_merges);
    if runs.len() >= 5 {
        let merges = fault_count(&runs, "merges");
        assert!(merges >= 3, "{merges} merges");
    }
}

/// A few entries exceed the budget of a follower, which then drops appends.
#[test]
fn the_total_of_a_bank_is_constant_while_followers_are_over_their_budget() {
    let adjust = |config: &mut SimConfig| config.options.entry_memory_max = 50;
    let runs = pass_with(0..seeds().div_ceil(10), WorkloadKind::Bank, FAULT_TIME, adjust);
    if runs.len() >= 5 {
        let dropped = fault_count(&runs, "dropped appends");
        assert!(dropped >= runs.len() as u64, "{dropped} dropped appends");
    }
}

/// One or two writes take all the memory of a store, so most of them wait.
#[test]
fn transactions_commit_while_commands_wait_for_memory() {
    let adjust = |config: &mut SimConfig| config.command_memory_max = 30;
    let runs = pass_with(0..seeds().div_ceil(10), WorkloadKind::Commits, FAULT_TIME, adjust);
    let committed = sum_of_verdicts(&runs, "committed");
    assert!(runs.len() < 5 || committed > 10 * runs.len() as u64, "{committed} committed");
}

/// Covers 4B-bank: a thousand accounts in twenty regions, under all faults.
#[test]
fn the_total_of_a_bank_is_constant() {
    let runs = pass(0..seeds().div_ceil(20), WorkloadKind::Bank);
    assert!(
        sum_of_verdicts(&runs, "committed") > 10 * runs.len() as u64,
        "too few transactions committed"
    );
}

/// A copy that is fed by the change feed equals the commits at each resolved timestamp.
#[test]
fn the_change_feed_has_every_transaction_once_whole_and_in_order() {
    let mut runs = pass(0..seeds().div_ceil(4), WorkloadKind::Feed);
    if runs.len() >= 10 {
        runs.extend(pass_with(0..2, WorkloadKind::Feed, FAULT_TIME_WITH_MERGES, force_merges));
        for name in ["fed", "parts"] {
            assert!(sum_of_verdicts(&runs, name) > 10 * runs.len() as u64, "too few {name}");
        }
        assert!(fault_count(&runs, "splits") > 0 && fault_count(&runs, "merges") > 0);
    }
}

#[test]
fn restores_and_feeds_include_imports_and_range_deletions() {
    let runs = pass(0..seeds().div_ceil(8), WorkloadKind::Backup);
    if runs.len() >= 3 {
        for name in ["restored", "resets"] {
            assert!(sum_of_verdicts(&runs, name) >= runs.len() as u64, "too few {name}");
        }
        assert!(sum_of_verdicts(&runs, "gaps") > 0);
    }
    for run in runs.chunks(1).filter(|run| fault_count(run, "journal losses") == 0) {
        assert_eq!(sum_of_verdicts(run, "gaps"), 0, "a full backup was demanded needlessly");
    }
}

#[test]
fn a_takeover_from_etcd_loses_nothing_and_happens_only_on_request() {
    let runs = pass(0..seeds().div_ceil(2), WorkloadKind::Follow);
    for name in ["revisions", "takeovers", "outdated", "stopped", "disarms", "crashes"] {
        assert!(runs.len() < 25 || sum_of_verdicts(&runs, name) > 0, "no {name}");
    }
}

#[test]
fn a_raw_snapshot_is_of_one_moment() {
    let kind = WorkloadKind::RawSnapshots;
    let mut runs = pass(0..seeds().div_ceil(4), kind);
    if runs.len() >= 10 {
        runs.extend(pass_with(0..2, kind, FAULT_TIME_WITH_MERGES, force_merges));
        assert!(sum_of_verdicts(&runs, "snapshots") > 5 * runs.len() as u64, "too few snapshots");
        assert!(fault_count(&runs, "splits") > 0 && fault_count(&runs, "merges") > 0);
    }
}

#[test]
fn a_snapshot_in_use_holds_the_safe_point_up_to_its_lifetime() {
    let runs = pass(0..seeds().div_ceil(16), WorkloadKind::LongReads);
    if runs.len() >= 4 {
        assert!(sum_of_verdicts(&runs, "late") > 5 * runs.len() as u64, "too few late reads");
        assert!(sum_of_verdicts(&runs, "expired") > 0, "no snapshot has reached its lifetime");
    }
}

#[test]
#[ignore = "searches for a failing seed; the full tier runs it"]
fn the_same_readers_lose_their_snapshots_without_the_hold() {
    let failure = (0..10).find_map(|seed| {
        let trace = EventTrace::with_limit(0);
        simulate(seed, WorkloadKind::LongReads, SNAPSHOT_LIFETIME, &trace, |config| {
            config.snapshot_lifetime = Duration::ZERO;
        })
        .err()
    });
    let failure = failure.expect("some seed fails").to_string();
    assert!(failure.contains("is lost after"), "{failure}");
}

/// Lists and inserted keys, checked by observed dependencies. Snapshot isolation allows write skew,
/// so it must occur: a test that never sees it would not see worse anomalies.
#[test]
fn transactions_satisfy_snapshot_isolation() {
    let runs = pass(0..seeds().div_ceil(2), WorkloadKind::Lists);
    assert!(runs.len() < 20 || sum_of_verdicts(&runs, "skewed") > 0, "no write skew occurred");
}

#[test]
fn serializable_transactions_have_no_write_skew_beside_snapshot_ones() {
    let runs = pass(0..seeds().div_ceil(3), WorkloadKind::Serializable);
    assert!(sum_of_verdicts(&runs, "committed") > 10 * runs.len() as u64, "too few commits");
}

#[test]
#[ignore = "searches for a failing seed; the full tier runs it"]
fn the_same_transactions_have_write_skew_without_the_option() {
    let failure = (0..20).find_map(|seed| {
        let clients = Lists::serializable(IsolationLevel::Snapshot);
        let trace = EventTrace::default();
        let faults = WorkloadKind::Serializable.fault_profile(seed, FAULT_TIME);
        simulate_clients(seed, WorkloadKind::Serializable, &clients, &faults, &trace, |_| {}).err()
    });
    let failure = failure.expect("some seed fails").to_string();
    assert!(failure.contains("forbidden cycle"), "{failure}");
}

/// Each kind of contention has one short seed, because clients without pauses take many steps.
#[test]
fn every_rival_commits_in_time_and_exactly_once() {
    let kinds = Contention::ALL.len() as u64;
    pass_with(0..kinds, WorkloadKind::Rivals, FAULT_TIME / 3, |_| {});
    pass(kinds..seeds() / 2, WorkloadKind::Rivals);
}

#[test]
fn a_slow_report_starves_if_it_only_backs_off() {
    let clients = Rivals::new(Contention::SlowReport, Retries::Backoff);
    let trace = EventTrace::disabled();
    let faults = WorkloadKind::Rivals.fault_profile(0, Duration::ZERO);
    let run = simulate_clients(0, WorkloadKind::Rivals, &clients, &faults, &trace, |_| {});
    let failure = run.expect_err("the report never commits").to_string();
    assert_eq!(failure.lines().next(), Some("clients starve, without a commit in 2s: c0"));
}

#[test]
fn atomic_operations_apply_exactly_once_in_the_order_of_their_commits() {
    let runs = pass(0..seeds().div_ceil(3), WorkloadKind::Atomics);
    assert!(sum_of_verdicts(&runs, "committed") > 20 * runs.len() as u64, "too few commits");
    for name in ["confirmed", "revoked", "refused"] {
        assert!(runs.len() < 9 || sum_of_verdicts(&runs, name) > 0, "none is {name}");
    }
}

/// Covers 3C-tso and 3C-id: scheduler members crash, pause and are partitioned, and no timestamp or
/// id is repeated or revoked.
#[test]
fn the_scheduler_never_repeats_or_revokes_an_answer() {
    pass(0..seeds().div_ceil(7), WorkloadKind::Scheduler);
}

/// The scheduler's own policies place the regions of stores that crash and are partitioned: no
/// region is left with too few replicas, and the cluster settles in the end.
#[test]
fn placement_keeps_all_replicas_and_settles() {
    pass(0..seeds().div_ceil(20), WorkloadKind::Placement);
}

/// Wrong directories, lost majorities and half-dead machines cost no acknowledged write, the status
/// agrees with the facts, and every repair ends with a healthy cluster.
#[test]
fn the_cluster_survives_its_administrator() {
    pass(0..seeds().div_ceil(5), WorkloadKind::Operations);
}

/// The sectors stay bad. A salvage, and for a majority a recovery, bring every write back.
#[test]
fn logs_that_end_in_bad_sectors_cost_no_write() {
    // Even seeds have no other faults.
    let runs = pass_with([0], WorkloadKind::Operations, Duration::ZERO, |config| {
        config.only_incident = Some(Incident::BadLogEnds);
        config.use_tree(0);
    });
    assert_eq!((fault_count(&runs, "salvaged logs"), fault_count(&runs, "recoveries")), (3, 1));
}

/// The damage stays. A salvage lists just the keys without a good copy, and a recovery warns of
/// them. Either a salvage or their deletion ends with a healthy cluster.
#[test]
fn the_tools_name_the_keys_that_have_no_good_copy() {
    let runs = pass_with([0, 2, 4, 6], WorkloadKind::Operations, Duration::ZERO, |config| {
        config.only_incident = Some(Incident::LostKeys);
        config.use_tree(0);
    });
    let salvages = fault_count(&runs, "salvages of keys");
    assert!((1..8).contains(&salvages), "{salvages} of 8 incidents end with a salvage");
    for name in ["ranges without a good copy", "plans with lost keys"] {
        assert!(fault_count(&runs, name) > 0, "no {name}");
    }
}

/// The user is served and refused by turns, also after a restore, and the workload never is.
#[test]
fn every_call_of_a_user_is_judged_by_its_rights() {
    let pass = |seed| {
        let features = SwarmFeatures::of_seed(seed).only(&[Users, Gets, Puts, Partitions]);
        let trace = EventTrace::disabled();
        simulate_swarm(seed, &features, FAULT_TIME, &trace, |_| {})
            .unwrap_or_else(|it| panic!("seed {seed}: {it}"))
    };
    let runs = Vec::from_iter((0..seeds().div_ceil(3)).map(pass));
    let events = ["admitted reads", "refused reads", "admitted calls of the workload"];
    for event in events.into_iter().chain(["restores of users"]) {
        assert!(fault_count(&runs, event) > 0, "no {event}");
    }
}

/// Members that never start, die as learners, lose their directories or are switched off after
/// their removal never cost a group its majority, and no second cluster appears. An older
/// copy and a lone start without a disk are refused, and the right directory never is.
#[test]
fn the_members_survive_their_operator() {
    pass(0..seeds().div_ceil(5), WorkloadKind::Members);
    // Even seeds have no other faults.
    let force = |config: &mut SimConfig| config.only_incident = Some(Incident::WrongDirectories);
    let runs = pass_with([0], WorkloadKind::Members, FAULT_TIME, force);
    for mistake in ["starts an older copy", "starts alone without a disk"] {
        assert!(fault_count(&runs, mistake) > 0, "nobody {mistake}");
    }
}

/// Flushes, compactions and garbage collection interleave with snapshots, splits and crashes.
#[test]
fn the_guarantees_hold_on_the_lsm_tree() {
    use WorkloadKind::{Append, Backup, Commits, Etcd, Merges};
    let pass = |seed: u64| {
        let kind = [Commits, Merges, Etcd, Append, Backup][seed as usize % 5];
        let trace = EventTrace::default();
        let run = simulate(seed, kind, FAULT_TIME, &trace, |config| config.use_tree(seed));
        (run.unwrap_or_else(|it| panic!("seed {seed} of {}: {it}", kind.name())), trace.hash())
    };
    let (runs, hashes): (Vec<_>, Vec<_>) = (0..(seeds() / 5).max(5)).map(pass).unzip();
    for name in ["flushes", "compactions", "table rewrites"] {
        assert!(fault_count(&runs, name) > runs.len() as u64, "too few {name}");
    }
    assert_eq!(pass(1).1, hashes[1], "not deterministic");
}

/// No client gets a wrong answer, and in the end every replica is whole.
#[test]
fn flipped_bits_in_tables_and_blob_files_heal() {
    use WorkloadKind::{Commits, Merges, Placement};
    let pass = |seed: u64| {
        let kind = [Placement, Commits, Merges][seed as usize % 3];
        pass_with([seed], kind, FAULT_TIME, |config| {
            config.stores = [3, 5][seed as usize % 2];
            config.flips_bits = true;
            config.use_tree(seed);
        })
    };
    let runs = Vec::from_iter((0..(seeds() / 5).max(6)).flat_map(pass));
    for name in ["damaged files", "patches"] {
        assert!(fault_count(&runs, name) > runs.len() as u64, "too few {name}");
    }
    assert!(runs.len() < 20 || fault_count(&runs, "times with three damaged stores") > 0);
}

#[test]
fn lists_stay_complete_with_spooled_snapshots() {
    let pass = |seed: u64| {
        simulate(seed, WorkloadKind::Append, FAULT_TIME, &EventTrace::disabled(), |config| {
            config.is_overloaded = true;
            config.chunk_size = 64;
            if seed.is_multiple_of(2) {
                config.use_tree(seed);
            }
        })
        .unwrap_or_else(|it| panic!("seed {seed}: {it}"))
    };
    let runs = Vec::from_iter((0..(seeds() / 8).max(3)).map(pass));
    let spooled = fault_count(&runs, "spooled chunks");
    assert!(spooled > runs.len() as u64, "{spooled} spooled chunks");
}

/// Two processes, because differences between processes must not matter.
#[test]
fn a_seed_gives_the_same_run_in_another_process() {
    let run_sim = || {
        let mut sim = Command::new(env!("CARGO_BIN_EXE_sim"));
        sim.args(["--seed", "6", "--seeds", "2", "--seconds", "3"]);
        let output = sim.output().expect("the simulator runs").stdout;
        let output = String::from_utf8(output).expect("the output is text");
        // The last line contains a real time.
        output.lines().filter(|line| line.starts_with("seed ")).map(str::to_owned).collect()
    };
    let one: Vec<String> = run_sim();
    let other: Vec<String> = run_sim();
    assert_eq!((one.len(), &one), (2, &other));
}

/// Checks linearizability, leases and watches of etcd's API.
#[test]
fn the_guarantees_of_etcd_hold() {
    let runs = pass(0..seeds().div_ceil(5), WorkloadKind::Etcd);
    for name in ["revisions", "unknown", "events", "compacted"] {
        assert!(sum_of_verdicts(&runs, name) > runs.len() as u64, "too few {name}");
    }
}
