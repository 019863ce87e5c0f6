//! Blind search: the ordinary workloads find each seeded bug too, given enough seeds.
//!
//! ```sh
//! cargo test --profile sim -p kiva-testkit --test seeded_bugs -- --ignored --nocapture
//! ```

use std::time::Duration;

use kiva_base::flaw::SeededFlaws;
use kiva_etcd::flaw::EtcdFlaw;
use kiva_raftstore::flaw::StoreFlaw;
use kiva_scheduler::flaw::SchedulerFlaw;
use kiva_testkit::seeded_bug::SeededBug;
use kiva_testkit::sim::EventTrace;
use kiva_testkit::sim::cluster::{SimConfig, WorkloadKind, simulate};
use kiva_txn::flaw::TxnFlaw;

/// Maximum number of seeds per bug: some minutes.
const SEEDS_MAX: u64 = 3_000;

/// Returns the workload for a seed: all in turn, or the only one that triggers the bug often
/// enough.
fn workload_kind(flaw: StoreFlaw, seed: u64) -> WorkloadKind {
    match flaw {
        StoreFlaw::NoHandover => WorkloadKind::Swarm,
        StoreFlaw::TermUnchecked => WorkloadKind::CompareAndSwaps,
        StoreFlaw::ReadBeforeTermStart => WorkloadKind::LeaderTransfers,
        StoreFlaw::RemovalSentBeforeCommitSaved | StoreFlaw::RemovedPeerLeavesSnapshot => {
            WorkloadKind::Membership
        }
        StoreFlaw::EpochUnchecked | StoreFlaw::SplitNotDurable => WorkloadKind::Splits,
        StoreFlaw::MergeUnprepared
        | StoreFlaw::PrepareMergeNotDurable
        | StoreFlaw::CommitMergeNotDurable
        | StoreFlaw::ReadWhileMerging
        | StoreFlaw::RollbackMergeUnchecked
        | StoreFlaw::SplitBeforeMergeCleanup
        | StoreFlaw::MergeSourceRemovedEarly
        | StoreFlaw::MergeStateReused => WorkloadKind::Merges,
        StoreFlaw::SnapshotKeepsOldRange
        | StoreFlaw::SplitKeepsRange
        | StoreFlaw::ApplyStateForgotten => WorkloadKind::Splits,
        StoreFlaw::ExcludedReplicaDeleted
        | StoreFlaw::VotersUnchecked
        | StoreFlaw::StreamStaysOnOldMember => WorkloadKind::Operations,
        StoreFlaw::LaggingPeerRemoved
        | StoreFlaw::NewMemberToldRemoved
        | StoreFlaw::ReadOfDeletedReplica => WorkloadKind::Membership,
        StoreFlaw::SnapshotWithoutGcWatermark | StoreFlaw::FollowerReadTsLost => WorkloadKind::Bank,
        _ => WorkloadKind::ALL[(seed % WorkloadKind::ALL.len() as u64) as usize],
    }
}

/// Runs a seed with so many seconds of faults, and returns the failure in one line.
fn failure(
    bug: Option<&dyn SeededBug>,
    seed: u64,
    kind: WorkloadKind,
    seconds: u64,
) -> Option<String> {
    let plant = |config: &mut SimConfig| {
        bug.inspect(|bug| bug.plant(config));
    };
    let run = simulate(seed, kind, Duration::from_secs(seconds), &EventTrace::with_limit(0), plant);
    kiva_txn::flaw::plant(SeededFlaws::NONE);
    let failure = run.err()?;
    let failure = failure.0.lines().next().unwrap_or_default();
    Some(format!("seed {seed}, {}: {failure}", kind.name()))
}

/// Runs seeds until each bug is found; `KIVA_FLAW` selects a single bug. `choose` returns the
/// workload of a bug and a seed, with its seconds of faults.
fn find_bugs<F: SeededBug + Copy>(flaws: &[F], choose: impl Fn(F, u64) -> (WorkloadKind, u64)) {
    std::panic::set_hook(Box::new(|_| {}));
    let chosen = std::env::var("KIVA_FLAW").ok();
    let is_chosen = |flaw: &&F| chosen.as_ref().is_none_or(|name| *name == format!("{flaw:?}"));
    let mut missed = Vec::new();
    for &flaw in flaws.iter().filter(is_chosen) {
        let run = |seed, bug: Option<&dyn SeededBug>| {
            let (kind, seconds) = choose(flaw, seed);
            failure(bug, seed, kind, seconds)
        };
        let found = (0..SEEDS_MAX).find_map(|seed| Some((seed, run(seed, Some(&flaw))?)));
        let verdict = found.ok_or("not found".to_owned()).and_then(|(seed, failure)| {
            run(seed, None).map_or(Ok(failure), |own| Err(format!("fails without the bug: {own}")))
        });
        match verdict {
            Ok(failure) => println!("{flaw:?}: {failure}"),
            Err(reason) => {
                println!("{flaw:?}: {reason}");
                missed.push(flaw);
            }
        }
    }
    let _ = std::panic::take_hook();
    assert!(missed.is_empty(), "not found: {missed:?}");
}

#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_stores_is_found() {
    // Only their stepped witnesses find these.
    let stepped = [
        StoreFlaw::StaleTermProposalsWait,
        StoreFlaw::MergedWithoutTombstone,
        StoreFlaw::SnapshotDuringSplit,
        StoreFlaw::DeadStoreIgnored,
        StoreFlaw::SplitReportedLate,
        StoreFlaw::LeaderMemoryLost,
    ];
    let flaws = StoreFlaw::ALL.iter().copied().filter(|flaw| !stepped.contains(flaw));
    find_bugs(&Vec::from_iter(flaws), |flaw, seed| (workload_kind(flaw, seed), 20));
}

/// Seeded bugs of transactions, each with a workload that uses the broken rule.
#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_transactions_is_found() {
    // This bug needs a message that arrives at one specific moment; the exhaustive test of two
    // transactions finds it.
    let flaws =
        TxnFlaw::ALL.iter().copied().filter(|flaw| *flaw != TxnFlaw::CheckedSecondaryNotRolledBack);
    find_bugs(&flaws.collect::<Vec<_>>(), |flaw, _| {
        let workload = match flaw {
            TxnFlaw::FeedIgnoresElection | TxnFlaw::FeedIgnoresEviction => WorkloadKind::Feed,
            TxnFlaw::RawSnapshotWithoutPause => WorkloadKind::RawSnapshots,
            TxnFlaw::DeletionEntersNextKeyspace => WorkloadKind::Register,
            TxnFlaw::ValidationIgnoresLocks
            | TxnFlaw::ValidationIgnoresInFlight
            | TxnFlaw::ValidationInTheFuture
            | TxnFlaw::ScanIgnoresRefilledRange => WorkloadKind::Serializable,
            TxnFlaw::AtomicRepeatsCommit
            | TxnFlaw::AtomicIgnoresRollback
            | TxnFlaw::AtomicIgnoresEarlierOfBatch => WorkloadKind::Atomics,
            TxnFlaw::ReservationsIgnored => WorkloadKind::Rivals,
            TxnFlaw::RenewedLockUnchecked
            | TxnFlaw::LockExcusesConflict
            | TxnFlaw::AtomicIgnoresRead
            | TxnFlaw::FallbackForEveryClient
            | TxnFlaw::RollbackReplacesRecord
            | TxnFlaw::ImportNotedByCaller
            | TxnFlaw::CommitWaitGivesUp
            | TxnFlaw::ReservationRefusesAll
            | TxnFlaw::FallbackIgnoresAsyncLocks
            | TxnFlaw::RepetitionSoughtTooLate
            | TxnFlaw::ResumedCommitFailsAlone => WorkloadKind::Swarm,
            _ => WorkloadKind::Bank,
        };
        (workload, 12)
    });
}

#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_the_scheduler_is_found() {
    // These need zones, which only the placement model has.
    let in_model = [SchedulerFlaw::IsolationUnchecked, SchedulerFlaw::MergeIgnoresIsolation];
    let flaws = SchedulerFlaw::ALL.iter().copied().filter(|flaw| !in_model.contains(flaw));
    find_bugs(&Vec::from_iter(flaws), |flaw, _| match flaw {
        SchedulerFlaw::UnjournaledImport
        | SchedulerFlaw::UnjournaledDeletion
        | SchedulerFlaw::UnrecordedJournalGap => (WorkloadKind::Backup, 6),
        SchedulerFlaw::AddressBansStore => (WorkloadKind::Operations, 20),
        SchedulerFlaw::DiscoveryBeforeIdentity
        | SchedulerFlaw::UnstartedLearnerPromoted
        | SchedulerFlaw::NewLeaderTrustsItsClock => (WorkloadKind::Members, 20),
        SchedulerFlaw::RemovalBeforeAddition | SchedulerFlaw::NoBalanceTolerance => {
            (WorkloadKind::Placement, 6)
        }
        _ => (WorkloadKind::Scheduler, 20),
    });
}

/// Seeded bugs of etcd's API.
#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_etcd_is_found() {
    find_bugs(EtcdFlaw::ALL, |_, _| (WorkloadKind::Etcd, 20));
}
