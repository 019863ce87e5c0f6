//! Witnesses that are workloads, narrowed to the faults and settings that a bug needs.
//!
//! No seed is pinned, because every change moves the random draws. So at least half of all seeds
//! should find the bug: `KIVA_WITNESS_SEEDS=20` prints how many of that number do.

use std::time::Duration;

use kiva_etcd::flaw::EtcdFlaw;
use kiva_testkit::seeded_bug::SeededBug;
use kiva_testkit::sim::cluster::WorkloadKind::{self, *};
use kiva_testkit::sim::cluster::{
    Incident, SimConfig, TroubleKind, simulate_clients, simulate_swarm,
};
use kiva_testkit::sim::faults::FaultTiming;
use kiva_testkit::sim::{
    EventTrace, FaultProfile, LinkConditions, Probability, RunFailure, RunSummary,
};
use kiva_testkit::witness::Witness;
use kiva_testkit::workload::swarm::{SwarmFeature, SwarmFeatures};

use crate::seeds;

const SEEDS: u64 = 10;
const FAULT_TIME: Duration = Duration::from_secs(15);

/// Workload, its faults, and the settings that the seed does not choose.
struct Narrowed(WorkloadKind, FaultProfile, fn(&mut SimConfig));

/// `swarm` with just these features.
struct SwarmOf(&'static [SwarmFeature]);

/// `swarm` with restarts, these further features, and this trouble in every round.
struct Restarts(&'static [SwarmFeature], TroubleKind);

/// `swarm` with users, and only these other features.
struct Rights(&'static [SwarmFeature]);

/// Returns true if one of the first seeds shows the bug.
fn is_found(
    bug: &dyn SeededBug,
    run: impl Fn(u64, &dyn Fn(&mut SimConfig)) -> Result<RunSummary, RunFailure>,
) -> bool {
    if let Ok(count) = std::env::var("KIVA_WITNESS_SEEDS") {
        let shows = |seed: &u64| seeds::find(bug, *seed..seed + 1, &run).is_ok();
        let found = (0..count.parse().expect("a number")).filter(shows).count();
        println!("{bug:?}: {found} of {count} seeds");
    }
    seeds::find(bug, 0..SEEDS, run).inspect_err(|reason| println!("{bug:?}: {reason}")).is_ok()
}

impl<F: SeededBug> Witness<F> for Narrowed {
    fn finds(self, bug: F) -> bool {
        let Self(kind, faults, narrow) = self;
        is_found(&bug, |seed, plant| {
            let trace = EventTrace::disabled();
            simulate_clients(seed, kind, &*kind.workload(seed), &faults, &trace, |config| {
                narrow(config);
                plant(config);
            })
        })
    }
}

impl<F: SeededBug> Witness<F> for SwarmOf {
    fn finds(self, bug: F) -> bool {
        is_found(&bug, |seed, plant| {
            let features = SwarmFeatures::of_seed(seed).only(self.0);
            simulate_swarm(seed, &features, Duration::from_secs(1), &EventTrace::disabled(), plant)
        })
    }
}

impl<F: SeededBug> Witness<F> for Rights {
    fn finds(self, bug: F) -> bool {
        is_found(&bug, |seed, plant| {
            let features = SwarmFeatures::of_seed(seed).only(&[SwarmFeature::Users]).with(self.0);
            // Each change takes about a second.
            simulate_swarm(seed, &features, Duration::from_secs(8), &EventTrace::disabled(), plant)
        })
    }
}

impl<F: SeededBug> Witness<F> for Restarts {
    fn finds(self, bug: F) -> bool {
        is_found(&bug, |seed, plant| {
            let features = SwarmFeatures::of_seed(seed).only(&[SwarmFeature::Maintenance]);
            let trace = EventTrace::disabled();
            simulate_swarm(seed, &features.with(self.0), Duration::from_secs(1), &trace, |config| {
                config.only_trouble = Some(self.1);
                plant(config);
            })
        })
    }
}

fn calm() -> FaultProfile {
    FaultProfile::none(FAULT_TIME)
}

fn partitions() -> FaultProfile {
    FaultProfile { partitions: Some(FaultTiming::ms(500..1_000, 1_000..2_500)), ..calm() }
}

fn lossy_links() -> FaultProfile {
    let poor_link_periods = Some(FaultTiming::ms(10..20, 5_000..6_000));
    FaultProfile { poor_link_periods, poor_link: LinkConditions::LOSSY, ..calm() }
}

fn leader_transfers() -> FaultProfile {
    FaultProfile { placement_changes: Some(FaultTiming::ms(50..300, 0..1)), ..calm() }
}

/// Removes the delays and crashes that would leave little work in a run.
fn brisk(config: &mut SimConfig) {
    config.stores = 3;
    config.is_overloaded = false;
    config.has_slow_tasks = false;
    config.request_delays = Probability::NEVER;
    config.task_stalls = Probability::NEVER;
    config.injected_crashes = Probability::NEVER;
    config.damages_logs = false;
}

fn etcd(config: &mut SimConfig) -> &mut kiva_etcd::Options {
    config.etcd.as_mut().expect("the workload uses etcd's API")
}

/// Makes watches read the history, one revision at a time.
fn lagging_watches(config: &mut SimConfig) {
    brisk(config);
    etcd(config).ring_size = 1;
    etcd(config).watch_step_size = 1;
}

fn short_logs(config: &mut SimConfig) {
    brisk(config);
    config.options.log_entries_max = 10;
    config.options.log_gc_ticks = 1;
    etcd(config).ring_size = 1 << 20;
}

fn tiny_entries(config: &mut SimConfig) {
    brisk(config);
    etcd(config).entry_size = 1;
}

fn delayed_proposals(config: &mut SimConfig) {
    brisk(config);
    config.request_delays = Probability::percent(10);
    etcd(config).pipeline_delay = Duration::ZERO;
    etcd(config).entry_size = 1 << 20;
}

fn only(config: &mut SimConfig, incident: Incident) {
    brisk(config);
    config.is_calm = true;
    config.only_incident = Some(incident);
}

/// Lets other calls notice the new leader before a heartbeat does.
fn deposed_scheduler(config: &mut SimConfig) {
    only(config, Incident::DeposedLeader);
    config.store_down = kiva_scheduler::ScheduleConfig::default().store_down;
    config.heartbeat_interval = kiva_control::limits::STORE_HEARTBEAT_INTERVAL;
}

kiva_testkit::witnesses! {
    EtcdFlaw::ProgressOvertakesEvents => Narrowed(Etcd, calm(), lagging_watches),
    EtcdFlaw::DeleteAtCompactionSwept => Narrowed(Etcd, calm(), lagging_watches),
    EtcdFlaw::CompactedWatchContinues => Narrowed(Etcd, calm(), lagging_watches),
    EtcdFlaw::RevisionSplitInCatchUp => Narrowed(Etcd, calm(), lagging_watches),
    EtcdFlaw::SnapshotSkipsEvents => Narrowed(Etcd, partitions(), short_logs),
    EtcdFlaw::LocalLinearizableRead => Narrowed(Etcd, partitions(), brisk),
    EtcdFlaw::UnknownWriteRetried => Narrowed(Etcd, lossy_links(), brisk),
    EtcdFlaw::PartialRevisionKept => Narrowed(Etcd, leader_transfers(), tiny_entries),
    EtcdFlaw::CompareMissesBatch => Narrowed(Etcd, calm(), brisk),
    EtcdFlaw::BatchOvertakes => Narrowed(Etcd, calm(), delayed_proposals),
    EtcdFlaw::RenewalIgnored => Narrowed(Etcd, calm(), brisk),
    TxnFlaw::DeletionEntersNextKeyspace =>
        Narrowed(Register, calm(), |config| config.api = kiva_kv::ApiVersion::V2),
    StoreFlaw::StreamStaysOnOldMember => Narrowed(Operations, calm(), deposed_scheduler),
    StoreFlaw::NoHandover => SwarmOf(&[SwarmFeature::GoClient, SwarmFeature::RustClient]),
    SchedulerFlaw::PresentVotersExcuse => Restarts(&[SwarmFeature::Moves], TroubleKind::LostDisk),
    SchedulerFlaw::IdleLinksIgnored => Restarts(&[], TroubleKind::Cut),
    SchedulerFlaw::NewestStoreOwnsAddress => Restarts(&[], TroubleKind::ReusedAddress),
    SchedulerFlaw::PermitsDecidedApart => Restarts(&[SwarmFeature::Members], TroubleKind::Calm),
    SchedulerFlaw::MembersUnasked =>
        Rights(&[SwarmFeature::Members, SwarmFeature::SchedulerOutages]),
    SchedulerFlaw::ImportUnconfirmed => Rights(&[]),
    SchedulerFlaw::RecoveryKeepsPolicyVersion => Rights(&[SwarmFeature::JournalLosses]),
    SchedulerFlaw::AcceptedStaleReport => Narrowed(Scheduler, calm(), brisk),
    SchedulerFlaw::DiscoveryBeforeIdentity =>
        Narrowed(Members, calm(), |config| only(config, Incident::LostDirectory)),
    SchedulerFlaw::UnstartedLearnerPromoted =>
        Narrowed(Members, calm(), |config| only(config, Incident::UnstartedMember)),
}
