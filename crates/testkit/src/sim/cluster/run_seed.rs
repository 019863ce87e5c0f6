//! Runs one seed: chooses the cluster, the faults and the workload.

use std::time::Duration;

use clap::ValueEnum;
use kiva_api::store::RangeChange;
use kiva_base::Key;
use kiva_base::knob::with_tiny_knobs;
use kiva_client::IsolationLevel;
use kiva_kv::{ApiVersion, KeyMode};
use kiva_raftstore::options::Options;

use super::members::MemberCluster;
use super::{Incident, SimCluster, SimConfig, keys, knobs, simulate_swarm};
use crate::sim::faults::FaultTiming;
use crate::sim::runner::{catch_panics, run_workload};
use crate::sim::{
    DiskFault, EventTrace, FaultProfile, LinkConditions, Probability, RunFailure, RunSummary,
    SimContext, SimRng, StopMode, SystemUnderTest,
};
use crate::workload::bank::{ACCOUNTS, account};
use crate::workload::follow::FollowWorkload;
use crate::workload::long_reads::{self, LongReads};
use crate::workload::raw_snapshots::{self, RawSnapshotWorkload};
use crate::workload::rivals::{self, Contention, Retries, Rivals};
use crate::workload::swarm::SwarmFeatures;
use crate::workload::tenants::WithTenants;
use crate::workload::{self, Append, Bank, Lists, Register, SchedulerWorkload, Workload};

/// Time that the cluster has to recover after the last fault.
const RECOVERY_TIME: Duration = Duration::from_secs(40);
/// Time in which the administrator finishes the last incident.
const INCIDENT_TIME_MAX: Duration = Duration::from_secs(400);

/// Time after which the stores drop a raw snapshot whose release was lost.
const SNAPSHOT_TTL: Duration = Duration::from_secs(120);

/// Workload, with the cluster and the faults that go with it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
pub enum WorkloadKind {
    /// All transactional features and all faults, each of which the seed switches on or off.
    Swarm,
    /// Reads and writes of a few keys.
    Register,
    /// Lists that are written and read back, while logs are compacted constantly.
    Append,
    /// Reads and writes of a few keys, with membership changes and lost disks.
    Membership,
    /// Mostly reads, with leader transfers and paused processes.
    #[value(name = "leaders", alias = "leader-transfers")]
    LeaderTransfers,
    /// Mostly compare-and-swaps, often decided by one leader and proposed by the next.
    #[value(name = "swaps", alias = "compare-and-swaps")]
    CompareAndSwaps,
    /// Lists, with frequent splits and membership changes.
    Splits,
    /// Lists, with frequent splits and merges.
    Merges,
    /// Bank transfers between a thousand accounts in twenty initial regions.
    #[value(alias = "large-bank")]
    Bank,
    /// Preset of `swarm`: every way to read and to commit, with GC, splits and moves.
    Commits,
    /// Preset of `swarm`: the same with a change feed, and with merges.
    Feed,
    /// Preset of `swarm`: backups, restores and a feed, with imports and range deletions.
    Backup,
    /// Sequences of raw keys, and snapshots of them, with splits and merges.
    RawSnapshots,
    /// Snapshots that are read for longer than old versions are kept, under changing schedulers.
    LongReads,
    /// Transactions on lists by the real client, with splits and merges.
    Lists,
    /// The same with scans, and with most transactions serializable.
    Serializable,
    /// Transactions that contend without pauses; after the faults every client must commit.
    Rivals,
    /// Preset of `swarm`: atomic operations on two keys, with settled outcomes.
    Atomics,
    /// Lists, with splits, placed by the real scheduler.
    #[value(name = "place", alias = "placement")]
    Placement,
    /// Lists, on a cluster that bootstraps itself and has a careless administrator.
    Operations,
    /// Requests to the scheduler; its members run on the stores.
    #[value(name = "schedule", alias = "scheduler")]
    Scheduler,
    /// Keys, leases and watches of etcd's API; its members run on the stores.
    Etcd,
    /// Migration of these members from a model of etcd.
    Follow,
    /// Scheduler members that bootstrap themselves, and an operator who adds and removes them.
    Members,
}

impl WorkloadKind {
    /// Workloads of the raw API.
    pub const ALL: [Self; 7] = [
        Self::Register,
        Self::Append,
        Self::Membership,
        Self::LeaderTransfers,
        Self::CompareAndSwaps,
        Self::Splits,
        Self::Merges,
    ];

    /// Returns the command-line name.
    pub fn name(self) -> String {
        self.to_possible_value().expect("no workload is hidden").get_name().into()
    }

    /// Returns true if the clients use transactions.
    fn uses_transactions(self) -> bool {
        matches!(
            self,
            Self::Swarm
                | Self::Bank
                | Self::Commits
                | Self::Feed
                | Self::Backup
                | Self::LongReads
                | Self::Lists
                | Self::Serializable
                | Self::Rivals
                | Self::Atomics
        )
    }

    /// Draws the API version of the cluster, among those that serve this workload.
    pub fn api_version(self, seed: u64) -> ApiVersion {
        let versions: &[ApiVersion] = match self {
            // Their keys are not those of stores.
            Self::Scheduler | Self::Etcd | Self::Follow | Self::Members => &[ApiVersion::V1],
            _ if self.uses_transactions() => &[ApiVersion::V1, ApiVersion::V2],
            _ => &[ApiVersion::V1, ApiVersion::V1Ttl, ApiVersion::V2],
        };
        // A few consecutive seeds have every version. Their order is random, or the version would
        // be tied to other choices by the remainder of the seed.
        let count = versions.len() as u64;
        let mut order = versions.to_vec();
        SimRng::from_seed(seed / count).stream("API version").shuffle(&mut order);
        order[(seed % count) as usize]
    }

    /// Returns the features of `swarm`, or of one of its presets.
    pub fn swarm_features(self, seed: u64) -> Option<SwarmFeatures> {
        match self {
            Self::Swarm => Some(SwarmFeatures::of_seed(seed)),
            Self::Commits => Some(SwarmFeatures::commits(seed)),
            Self::Feed => Some(SwarmFeatures::feed(seed)),
            Self::Atomics => Some(SwarmFeatures::atomics(seed)),
            Self::Backup => Some(SwarmFeatures::backup(seed)),
            _ => None,
        }
    }

    /// Creates the clients of any other workload.
    pub fn workload(self, seed: u64) -> Box<dyn Workload> {
        match self {
            Self::Swarm | Self::Commits | Self::Feed | Self::Atomics | Self::Backup => {
                panic!("use `simulate_swarm`")
            }
            Self::Register | Self::Membership => {
                Box::new(Register::new(workload::register::Options::default()))
            }
            Self::Append | Self::Splits | Self::Merges | Self::Placement => {
                Box::new(Append::new(workload::append::Options::default()))
            }
            Self::Operations => {
                let pause = Duration::ZERO..Duration::from_millis(150);
                Box::new(Append::new(workload::append::Options { pause, ..Default::default() }))
            }
            Self::Bank => Box::new(Bank::default()),
            Self::RawSnapshots => Box::new(RawSnapshotWorkload::default()),
            // The operator is the only client.
            Self::Members => Box::new(Register::new(workload::register::Options {
                clients: 0,
                keys: 0,
                ..Default::default()
            })),
            Self::LongReads => Box::new(LongReads::default()),
            Self::Lists => Box::new(Lists::default()),
            Self::Serializable => Box::new(Lists::serializable(IsolationLevel::Serializable)),
            Self::Rivals => Box::new(Rivals::new(Contention::of_seed(seed), Retries::Run)),
            Self::Scheduler => Box::new(SchedulerWorkload::default()),
            Self::Follow => Box::new(FollowWorkload::default()),
            Self::Etcd => Box::new(workload::etcd::EtcdWorkload::default()),
            Self::LeaderTransfers => {
                let mix = workload::register::OperationMix {
                    get: 80,
                    put: 14,
                    delete: 2,
                    compare_and_swap: 4,
                };
                let options = workload::register::Options { mix, keys: 2, ..Default::default() };
                Box::new(Register::new(options))
            }
            Self::CompareAndSwaps => {
                let mix = workload::register::OperationMix {
                    get: 20,
                    put: 10,
                    delete: 10,
                    compare_and_swap: 60,
                };
                let options = workload::register::Options { mix, keys: 2, ..Default::default() };
                Box::new(Register::new(options))
            }
        }
    }

    /// Returns the faults to inject.
    pub fn fault_profile(self, seed: u64, fault_duration: Duration) -> FaultProfile {
        let everything = FaultProfile::everything(fault_duration);
        let mut profile = match seed / Self::ALL.len() as u64 % 8 {
            0 => FaultProfile::network(fault_duration),
            4 => FaultProfile {
                poor_link: LinkConditions::LONG_DELAYS,
                ..FaultProfile::network(fault_duration)
            },
            1 | 5 => FaultProfile::processes(fault_duration),
            2 | 6 => everything,
            _ => FaultProfile { poor_link: LinkConditions::LOSSY, ..everything },
        };
        if profile.disk_faults.is_some() && self != Self::Members {
            let more = [DiskFault::SyncFailure, DiskFault::Full, DiskFault::BitFlip];
            profile.disk_fault_kinds.extend(more);
        }
        match self {
            Self::Swarm | Self::Commits | Self::Feed | Self::Atomics | Self::Backup => {
                panic!("use `simulate_swarm`")
            }
            Self::Register | Self::Append => {}
            Self::Operations | Self::Members if is_calm(seed) => {
                return FaultProfile::none(fault_duration);
            }
            // Under faults few readers are steady for the whole lifetime of a snapshot.
            Self::LongReads if seed.is_multiple_of(4) => return FaultProfile::none(fault_duration),
            Self::Members => profile.clock_jumps = None,
            Self::Placement | Self::Operations => {
                // Nobody sets a clock right again, so the status would keep warning.
                profile.clock_jumps.take_if(|_| self == Self::Operations);
                // Stores that are down for long enough are replaced.
                profile.down_max = 1;
                profile.disk_fault_kinds.retain(|fault| *fault != DiskFault::BitFlip);
            }
            Self::Membership
            | Self::Splits
            | Self::Merges
            | Self::Bank
            | Self::RawSnapshots
            | Self::LongReads
            | Self::Lists
            | Self::Serializable
            | Self::Rivals => {
                // Wrong clocks would outvote the scheduler's, and change the speed of timestamps.
                profile.clock_jumps.take_if(|_| self == Self::LongReads);
                profile.placement_changes = Some(FaultTiming::ms(100..1_500, 0..1));
                if !profile.stop_modes.is_empty() {
                    profile.stop_modes.push(StopMode::DiskLoss);
                }
            }
            Self::LeaderTransfers | Self::Scheduler => {
                profile.placement_changes = Some(FaultTiming::ms(50..1_000, 0..1));
                profile.pauses = Some(FaultTiming::ms(300..2_000, 50..2_000));
                profile.down_max = usize::MAX;
                profile.drift_max = 50_000;
            }
            Self::Etcd | Self::Follow => {
                profile.placement_changes = Some(FaultTiming::ms(100..2_000, 0..1));
                // A damaged log costs a member its disk, and the server replaces members.
                profile.disk_fault_kinds.retain(|fault| *fault != DiskFault::BitFlip);
            }
            Self::CompareAndSwaps => {
                profile.placement_changes = Some(FaultTiming::ms(50..500, 0..1))
            }
        }
        profile
    }
}

/// Returns true for the seeds in which the administrator causes the only faults.
fn is_calm(seed: u64) -> bool {
    seed.is_multiple_of(2)
}

/// Runs a seed: injects faults for `fault_duration`, then waits until the cluster has settled.
pub fn simulate(
    seed: u64,
    kind: WorkloadKind,
    fault_duration: Duration,
    trace: &EventTrace,
    adjust: impl FnOnce(&mut SimConfig),
) -> Result<RunSummary, RunFailure> {
    if let Some(features) = kind.swarm_features(seed) {
        return simulate_swarm(seed, &features, fault_duration, trace, adjust);
    }
    let followed = (kind == WorkloadKind::Follow).then(FollowWorkload::default);
    let workload = followed.clone().map_or_else(|| kind.workload(seed), |it| Box::new(it));
    let profile = kind.fault_profile(seed, fault_duration);
    simulate_clients(seed, kind, &*workload, &profile, trace, |config| {
        config.followed = followed;
        adjust(config);
    })
}

/// Like [`simulate`], with other clients or faults on the cluster of a workload.
pub fn simulate_clients(
    seed: u64,
    kind: WorkloadKind,
    workload: &dyn Workload,
    profile: &FaultProfile,
    trace: &EventTrace,
    adjust: impl FnOnce(&mut SimConfig),
) -> Result<RunSummary, RunFailure> {
    catch_panics(|| {
        let mut sim = SimContext::new(seed, trace.clone());
        let mut config = SimConfig::random(&sim.rng);
        let api = kind.api_version(seed);
        config.api = api;
        let uses_transactions = kind.uses_transactions();
        let changes_members =
            matches!(kind, WorkloadKind::Membership | WorkloadKind::Splits | WorkloadKind::Merges);
        config.changes_members = changes_members || uses_transactions;
        if matches!(kind, WorkloadKind::Splits | WorkloadKind::Merges) {
            config.enable_splits(&sim.rng);
        }
        if kind == WorkloadKind::Merges {
            config.merge_probability = Probability::percent(80);
        }
        if uses_transactions {
            config.spares_majority = true;
            config.enable_splits(&sim.rng);
            config.merge_probability =
                Probability::percent([0, 50][sim.rng.stream("bank").index(2)]);
            config.enable_gc(&sim.rng);
        }
        config.commit_log = workload.commit_log();
        if kind == WorkloadKind::Bank {
            let boundary = |number: u64| keys::stored(api, KeyMode::Txn, &account(number));
            config.split_keys = (50..ACCOUNTS).step_by(50).map(boundary).collect();
            // Only random placement changes split regions: a limit on the keys would create
            // hundreds of them.
            config.options.region_bounds = Options::new(0).region_bounds;
            config.expect_many_keys();
        }
        if kind == WorkloadKind::Rivals {
            let boundary =
                |start: &&'static str| keys::stored(api, KeyMode::Txn, &Key::from(*start));
            config.split_keys = rivals::REGION_STARTS.iter().map(boundary).collect();
            config.options.region_bounds = Options::new(0).region_bounds;
            // A commit can be settled only above the safe point. No lifetime is long enough for
            // that, because clocks jump by up to an hour.
            config.version_lifetime = None;
            // Progress is promised only to clients that can reserve their keys.
            for knob in [
                kiva_kv::knobs::RESERVATIONS_SIZE_MAX.name(),
                kiva_kv::knobs::POLLS_MAX.name(),
                kiva_client::knobs::RESERVED_REGIONS_MAX.name(),
            ] {
                config.tiny_knobs.remove(&knob);
            }
        }
        if kind == WorkloadKind::LongReads {
            config.version_lifetime = Some(long_reads::VERSION_LIFETIME);
            config.snapshot_lifetime = long_reads::SNAPSHOT_LIFETIME;
            let term_s = [3, 7, 1_000][sim.rng.stream("terms").index(3)];
            config.scheduler_term = Some(Duration::from_secs(term_s));
        }
        if kind == WorkloadKind::RawSnapshots {
            config.changes_members = true;
            config.spares_majority = true;
            config.enable_splits(&sim.rng);
            config.merge_probability = Probability::percent(30);
            let boundary =
                |number| keys::stored(api, KeyMode::Raw, &Key(raw_snapshots::lane(number)));
            config.split_keys = (1..raw_snapshots::LANES).map(boundary).collect();
            config.options.region_bounds = Options::new(0).region_bounds;
        }
        if kind == WorkloadKind::Scheduler {
            config.host_scheduler();
        }
        if matches!(kind, WorkloadKind::Etcd | WorkloadKind::Follow) {
            config.spares_majority = true;
            config.host_etcd(&sim.rng);
        }
        if matches!(kind, WorkloadKind::Scheduler | WorkloadKind::Etcd) {
            config.draw_damage(&sim.rng);
        }
        if kind == WorkloadKind::Placement {
            config.enable_splits(&sim.rng);
            config.stores = 5;
            config.scheduler_places = true;
            config.flips_bits = true;
        }
        if kind == WorkloadKind::Operations {
            config.add_administrator(&sim.rng, is_calm(seed));
        }
        if kind == WorkloadKind::Members {
            config.has_users = sim.rng.stream("has users").index(2) == 0;
        }
        if kind == WorkloadKind::CompareAndSwaps {
            config.request_delays = Probability::percent(20);
        }
        config.injected_crash_modes = profile.stop_modes.clone();
        config.injected_crashes =
            Probability::percent([0, 10, 30][sim.rng.stream("ambushes").index(3)]);
        adjust(&mut config);
        let is_brief = config.only_incident == Some(Incident::UnstartedMember);
        let has_tenants = config.api == ApiVersion::V2;
        let expiry = match kind {
            WorkloadKind::Swarm => 3 * RangeChange::LEASE,
            WorkloadKind::RawSnapshots => SNAPSHOT_TTL,
            WorkloadKind::LongReads => 2 * long_reads::SNAPSHOT_LIFETIME,
            WorkloadKind::Operations | WorkloadKind::Members if !is_brief => INCIDENT_TIME_MAX,
            _ => Duration::ZERO,
        };
        let with_tenants = WithTenants::new(workload);
        let workload = if has_tenants { &with_tenants } else { workload };
        let tiny = config.tiny_knobs.clone();
        let run = || {
            let mut cluster: Box<dyn SystemUnderTest> = if kind == WorkloadKind::Members {
                let config = SimConfig { is_calm: is_calm(seed), ..config };
                Box::new(MemberCluster::new(&mut sim, config))
            } else {
                Box::new(SimCluster::new(&mut sim, config))
            };
            run_workload(&mut *cluster, &mut sim, workload, profile, RECOVERY_TIME + expiry)
        };
        let (result, crossed) = with_tiny_knobs(tiny.clone(), || catch_panics(run));
        let mut summary = result
            .map_err(|failure| RunFailure(format!("{failure}\n{}", knobs::describe(&tiny))))?;
        summary.coverage.thresholds = crossed;
        Ok(summary)
    })
}
