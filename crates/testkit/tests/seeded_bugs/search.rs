//! Blind search: the ordinary workloads find each seeded bug too, given enough seeds.
//!
//! ```sh
//! cargo test --profile sim -p kiva-testkit --test seeded_bugs -- --ignored --nocapture
//! ```

use std::time::Duration;

use kiva_engine::flaw::EngineFlaw;
use kiva_etcd::flaw::EtcdFlaw;
use kiva_raftstore::flaw::StoreFlaw;
use kiva_scheduler::flaw::SchedulerFlaw;
use kiva_testkit::seeded_bug::SeededBug;
use kiva_testkit::sim::cluster::{SimConfig, WorkloadKind, simulate, simulate_swarm};
use kiva_testkit::sim::{EventTrace, RunFailure, RunSummary};
use kiva_testkit::workload::swarm::{SwarmFeature, SwarmFeatures};
use kiva_txn::flaw::TxnFlaw;

use crate::seeds;

/// Maximum number of seeds per bug: some minutes.
const SEEDS_MAX: u64 = 3_000;

/// Returns the workload for a seed: all in turn, or the only one that triggers the bug often
/// enough.
fn workload_kind(flaw: StoreFlaw, seed: u64) -> WorkloadKind {
    match flaw {
        StoreFlaw::NoHandover | StoreFlaw::LagUnreported => WorkloadKind::Swarm,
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
        StoreFlaw::SnapshotWithoutGcWatermark | StoreFlaw::FollowerReadTsLost => {
            WorkloadKind::Commits
        }
        _ => WorkloadKind::ALL[(seed % WorkloadKind::ALL.len() as u64) as usize],
    }
}

/// Returns the switches of `swarm` for a bug that random ones hardly ever show.
fn swarm_features(flaw: TxnFlaw) -> Option<&'static [SwarmFeature]> {
    use SwarmFeature::*;
    match flaw {
        TxnFlaw::RenewedLockUnchecked => Some(&[Puts, LockingScans, SlowTxns, Crashes]),
        TxnFlaw::LateLockStays => Some(&[Gets, Puts, Service, RangeDeletions]),
        TxnFlaw::CommitTsBeforeMaxTsSync => {
            Some(&[Gets, Puts, OnePhase, AsyncCommit, RustClient, SlowTxns, SchedulerOutages])
        }
        TxnFlaw::OldestOfBatchHidesRollbacks => {
            Some(&[Atomics, Settles, OldStarts, Bursts, TimeJumps])
        }
        TxnFlaw::TimerPassesNoWakeupOn => Some(&[LockingGets, Puts, GoClient, RustClient]),
        TxnFlaw::SettleIgnoresJournal => Some(&[Puts, Settles, RangeDeletions]),
        TxnFlaw::ImportHiddenByLockCommit => Some(&[Gets, Locks, OnePhase, Imports]),
        TxnFlaw::RollbackReplacesRecord => Some(&[
            Gets,
            Puts,
            Deletes,
            Inserts,
            Settles,
            EqualTimestamps,
            Gc,
            Disconnects,
            Crashes,
        ]),
        _ => None,
    }
}

/// Finds bugs with ordinary workloads. `choose` returns the workload of a bug and a seed, with its
/// seconds of faults.
fn find_bugs<F: SeededBug + Copy>(flaws: &[F], choose: impl Fn(F, u64) -> (WorkloadKind, u64)) {
    search(flaws, |flaw, seed, plant| {
        let (kind, seconds) = choose(flaw, seed);
        simulate(seed, kind, Duration::from_secs(seconds), &EventTrace::disabled(), plant)
            .map_err(|failure| RunFailure(format!("{}: {failure}", kind.name())))
    });
}

/// Runs seeds until each bug is found; `KIVA_FLAW` selects a single bug. `run_seed` also gets a
/// function that plants the bug.
fn search<F: SeededBug + Copy>(
    flaws: &[F],
    run_seed: impl Fn(F, u64, &dyn Fn(&mut SimConfig)) -> Result<RunSummary, RunFailure>,
) {
    std::panic::set_hook(Box::new(|_| {}));
    let chosen = std::env::var("KIVA_FLAW").ok();
    let is_chosen = |flaw: &&F| chosen.as_ref().is_none_or(|name| *name == format!("{flaw:?}"));
    let mut missed = Vec::new();
    for &flaw in flaws.iter().filter(is_chosen) {
        match seeds::find(&flaw, 0..SEEDS_MAX, |seed, plant| run_seed(flaw, seed, plant)) {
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
        // `swarm` finds these too, but only on the tree.
        StoreFlaw::RemovalWithoutRead,
        StoreFlaw::PatchWithoutReplay,
    ];
    let flaws = StoreFlaw::ALL.iter().copied().filter(|flaw| !stepped.contains(flaw));
    let (of_logs, others): (Vec<_>, Vec<_>) =
        flaws.partition(|flaw| *flaw == StoreFlaw::EntriesOnlyBySnapshot);
    search(&of_logs, |_, seed, plant| {
        let features =
            SwarmFeatures::of_seed(seed).only(&[SwarmFeature::Puts, SwarmFeature::DamagedLogs]);
        simulate_swarm(seed, &features, Duration::from_secs(8), &EventTrace::disabled(), plant)
    });
    find_bugs(&others, |flaw, seed| (workload_kind(flaw, seed), 20));
}

/// Seeded bugs of transactions, each with a workload that uses the broken rule.
#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_transactions_is_found() {
    // Only their witnesses find these.
    let stepped = [
        // They need a message that arrives at one specific moment.
        TxnFlaw::CheckedSecondaryNotRolledBack,
        TxnFlaw::FallbackIgnoresAsyncLocks,
        // It needs tables with whole blocks of deleted keys.
        TxnFlaw::ScanSkipsLaterDeletes,
        // It needs an import that loses its client between a read of its keys and their validation.
        TxnFlaw::ImportNotedByCaller,
        // It needs a damaged record, which no fault makes.
        TxnFlaw::OneFailsItsBatch,
        // It needs an acknowledged async commit whose locks all stay until they expire.
        TxnFlaw::CleanupEndsAsyncCommit,
        // It needs a feed that is called again after its retries have run out.
        TxnFlaw::FeedForgetsFailedRequest,
        // The checker accepts any deadlock.
        TxnFlaw::HolderQueuesForItsKey,
        // It needs the real threshold of reports, and ten thousands of keys.
        TxnFlaw::SkipEndsDeletedKeys,
    ];
    let flaws = TxnFlaw::ALL.iter().copied().filter(|flaw| !stepped.contains(flaw));
    let (rare, common): (Vec<_>, Vec<_>) = flaws.partition(|flaw| swarm_features(*flaw).is_some());
    search(&rare, |flaw, seed, plant| {
        let features = SwarmFeatures::of_seed(seed).only(swarm_features(flaw).unwrap_or_default());
        simulate_swarm(seed, &features, Duration::from_secs(8), &EventTrace::disabled(), plant)
    });
    find_bugs(&common, |flaw, _| {
        let workload = match flaw {
            TxnFlaw::FeedIgnoresElection | TxnFlaw::FeedIgnoresEviction => WorkloadKind::Feed,
            TxnFlaw::RawSnapshotWithoutPause => WorkloadKind::RawSnapshots,
            TxnFlaw::DeletionEntersNextKeyspace => WorkloadKind::Register,
            TxnFlaw::ValidationIgnoresLocks
            | TxnFlaw::ValidationIgnoresInFlight
            | TxnFlaw::ValidationInTheFuture => WorkloadKind::Serializable,
            TxnFlaw::AtomicRepeatsCommit
            | TxnFlaw::AtomicIgnoresRollback
            | TxnFlaw::AtomicIgnoresEarlierOfBatch => WorkloadKind::Atomics,
            TxnFlaw::ReservationsIgnored => WorkloadKind::Rivals,
            TxnFlaw::LockExcusesConflict
            | TxnFlaw::RepeatedCommitReturnsNewTs
            | TxnFlaw::AtomicIgnoresRead
            | TxnFlaw::FallbackForEveryClient
            | TxnFlaw::CommitWaitGivesUp
            | TxnFlaw::ReservationRefusesAll
            | TxnFlaw::RepetitionSoughtTooLate
            | TxnFlaw::ReservedKeysTriedOneByOne
            | TxnFlaw::ResumedCommitFailsAlone => WorkloadKind::Swarm,
            _ => WorkloadKind::Commits,
        };
        (workload, 12)
    });
}

/// The rules of cost and the final state show these, on a tree with tiny blocks.
#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_the_engine_is_found() {
    use SwarmFeature::*;
    use kiva_engine::knobs::{BLOCK_SIZE, DEAD_STRETCH_MIN, PARTITION_BLOCKS};
    search(EngineFlaw::ALL, |flaw, seed, plant| {
        let features = SwarmFeatures::of_seed(seed).only(match flaw {
            EngineFlaw::DeletedKeysStayInTinyTables => &[Puts, Deletes, ManyKeys, Queues],
            EngineFlaw::StretchCompactedAgain => &[Puts, Deletes],
            EngineFlaw::BadSectorIgnored => &[Puts, BadSectors],
            EngineFlaw::UnreadableForGood => &[Puts, WrongReads],
        });
        simulate_swarm(seed, &features, Duration::from_secs(8), &EventTrace::disabled(), |config| {
            config.use_tree(seed);
            let tiny = [BLOCK_SIZE.name(), PARTITION_BLOCKS.name(), DEAD_STRETCH_MIN.name()];
            config.tiny_knobs.extend(tiny);
            plant(config);
        })
    });
}

#[test]
#[ignore = "needs an optimised build"]
fn every_seeded_bug_of_the_scheduler_is_found() {
    let narrow = [
        // These need zones, which only the placement model has.
        SchedulerFlaw::IsolationUnchecked,
        SchedulerFlaw::MergeIgnoresIsolation,
        // These need features that few seeds have together, and that their witnesses switch on.
        SchedulerFlaw::PresentVotersExcuse,
        SchedulerFlaw::IdleLinksIgnored,
        SchedulerFlaw::PermitsDecidedApart,
        SchedulerFlaw::NewestStoreOwnsAddress,
        SchedulerFlaw::MembersUnasked,
        SchedulerFlaw::ImportUnconfirmed,
        SchedulerFlaw::RecoveryKeepsPolicyVersion,
        SchedulerFlaw::PolicyWithoutLease,
    ];
    let flaws = SchedulerFlaw::ALL.iter().copied().filter(|flaw| !narrow.contains(flaw));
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
