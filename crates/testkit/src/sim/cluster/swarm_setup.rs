//! Cluster and faults of the workload `swarm`, by the features of its seed.

use std::time::Duration;

use kiva_kv::{ApiVersion, KeyMode};
use kiva_raftstore::options::Options;

use super::{SimConfig, WorkloadKind, keys, simulate_clients};
use crate::sim::faults::FaultTiming;
use crate::sim::{
    DiskFault, EventTrace, FaultProfile, LinkConditions, Probability, RunFailure, RunSummary,
    SimRng, StopMode,
};
use crate::workload::swarm::SwarmFeature::{self, *};
use crate::workload::swarm::{self, Swarm, SwarmFeatures};

/// Runs a seed of `swarm` with these features.
pub fn simulate_swarm(
    seed: u64,
    features: &SwarmFeatures,
    fault_duration: Duration,
    trace: &EventTrace,
    adjust: impl FnOnce(&mut SimConfig),
) -> Result<RunSummary, RunFailure> {
    let workload = Swarm::new(features.clone());
    let profile = fault_profile(seed, features, fault_duration);
    let run = simulate_clients(seed, WorkloadKind::Swarm, &workload, &profile, trace, |config| {
        configure(config, seed, features);
        adjust(config);
        let has_files = config.tree.is_some();
        // A test may also switch on damage, or take memory away, through `adjust`.
        if !config.damages_files()
            && !config.is_short_of_memory()
            && features.faults().all(|it| it >= DamagedFiles && !has_files)
        {
            workload.expect_no_overload();
            // The simulator's own limit would turn a short backlog of a tiny tree into one.
            config.write_rate_min = kiva_kv::Options::new(0).write_rate_min;
        }
    });
    let mut run = run.map_err(|failure| RunFailure(format!("{failure}\n{features}")))?;
    let everywhere = features.enabled.iter().filter(|it| has_happened(**it, &run));
    let everywhere = Vec::from_iter(everywhere);
    for used in workload.used_features() {
        let features = used.iter().chain(everywhere.iter().copied());
        run.coverage.add_meeting(features.map(ToString::to_string).collect());
    }
    Ok(run)
}

/// Returns true for a fault or a background job that the run has had. It counts for all keys.
fn has_happened(feature: SwarmFeature, run: &RunSummary) -> bool {
    let events: &[&str] = match feature {
        LongValues | ManyKeys => return true,
        Disconnects => &["disconnected clients"],
        Gc => &["collecting stores"],
        Splits => &["splits"],
        Merges => &["merges"],
        Moves => &["changed groups"],
        Members => &["scheduler elections"],
        Maintenance => &["stopped nodes", "stopped zones"],
        Upgrade => &["upgrades"],
        Users => &["changes of users"],
        Crashes => &["shutdowns", "kills", "power losses", "injected crashes"],
        Pauses => &["pauses"],
        Partitions => &["partitions", "one-way partitions"],
        LinkLosses => &["lost links"],
        SchedulerOutages => &["scheduler outages"],
        JournalLosses => &["journal losses"],
        PoorLinks => &["periods of degraded links"],
        WrongClocks => &["clock jumps"],
        TimeJumps => &["time jumps"],
        DiskFaults => &["slow disks", "stalled disks", "failed syncs", "full disks"],
        SlowThreads => &["stalled tasks", "delayed requests"],
        NearlyFullDisks => &["nearly full disks"],
        DamagedLogs => &["damaged logs"],
        DamagedFiles => &["damaged files"],
        BadSectors => &["bad sectors"],
        ReadErrors => &["periods of read errors"],
        WrongReads => &["periods of wrong reads"],
        _ => &[],
    };
    events.iter().any(|event| run.faults.contains_key(event))
}

/// Returns the faults that are on.
fn fault_profile(seed: u64, features: &SwarmFeatures, duration: Duration) -> FaultProfile {
    let mut rng = SimRng::from_seed(seed).stream("swarm faults");
    let mut all = FaultProfile::everything(duration);
    let links = [LinkConditions::POOR, LinkConditions::LOSSY, LinkConditions::LONG_DELAYS];
    all.poor_link = links[rng.index(links.len())].clone();
    all.disk_fault_kinds.extend([DiskFault::SyncFailure, DiskFault::Full]);
    // Only a membership change replaces a replica that has lost its log.
    if features.has(Moves) {
        all.stop_modes.push(StopMode::DiskLoss);
        all.disk_fault_kinds.push(DiskFault::BitFlip);
    }
    let only_with = |feature, timing: Option<FaultTiming>| timing.filter(|_| features.has(feature));
    FaultProfile {
        crashes: only_with(Crashes, all.crashes),
        stop_modes: if features.has(Crashes) { all.stop_modes } else { Vec::new() },
        pauses: only_with(Pauses, all.pauses),
        partitions: only_with(Partitions, all.partitions),
        one_way_partitions: only_with(Partitions, all.one_way_partitions),
        link_losses: only_with(LinkLosses, Some(FaultTiming::ms(500..5_000, 500..8_000))),
        scheduler_outages: only_with(
            SchedulerOutages,
            Some(FaultTiming::ms(1_500..7_000, 0..5_000)),
        ),
        poor_link_periods: only_with(PoorLinks, all.poor_link_periods),
        clock_jumps: only_with(WrongClocks, all.clock_jumps),
        time_jumps: only_with(TimeJumps, Some(FaultTiming::ms(1_000..6_000, 0..1))),
        drift_max: if features.has(WrongClocks) { all.drift_max } else { 0 },
        disk_faults: only_with(DiskFaults, all.disk_faults),
        write_stalls: only_with(DiskFaults, all.write_stalls),
        placement_changes: Some(FaultTiming::ms(100..1_500, 0..1)),
        ..all
    }
}

/// Switches the background jobs and the faults within stores.
fn configure(config: &mut SimConfig, seed: u64, features: &SwarmFeatures) {
    let with = |feature, percent| Probability::percent(u32::from(features.has(feature)) * percent);
    let mut rng = SimRng::from_seed(seed).stream("swarm cluster");
    let middle = keys::stored(config.api, KeyMode::Txn, &swarm::key(features.keys() / 2));
    config.split_keys = Vec::from_iter(rng.happens(Probability::percent(70)).then_some(middle));
    // Only placement changes split regions: versions alone would soon give each key its own.
    config.options.region_bounds = Options::new(0).region_bounds;
    config.splits = features.has(Splits);
    config.is_overloaded &= features.has(DiskFaults);
    config.merge_probability = with(Merges, 60);
    config.changes_members = features.has(Moves);
    config.has_scheduler_group = features.has(Members);
    config.loses_range_journal = features.has(JournalLosses) && !features.has(Members);
    config.is_upgrading = features.has(Upgrade);
    // Below cluster version 6 a rollback can revive a key that a replica has collected.
    config.version_lifetime.take_if(|_| !features.has(Gc) || features.has(Upgrade));
    config.disconnects = with(Disconnects, [1, 10, 30][rng.index(3)]);
    config.request_delays = with(SlowThreads, [1, 10][rng.index(2)]);
    config.task_stalls = with(SlowThreads, 2);
    config.has_maintenance = features.has(Maintenance);
    config.has_users = features.has(Users);
    // A cluster has one restore at a time, and under version 2 the tenants have raw keys.
    config.restores_users = !features.has(Backups) && config.api == ApiVersion::V1;
    config.fills_disks = features.has(NearlyFullDisks);
    // Below cluster version 7, a damaged entry needs a leader with a whole log.
    config.damages_logs = features.has(DamagedLogs) && !features.has(Upgrade);
    config.flips_bits = features.has(DamagedFiles);
    config.has_bad_sectors = features.has(BadSectors);
    config.fails_reads = features.has(ReadErrors);
    config.reads_zeros = features.has(WrongReads);
    config.has_slow_tasks = features.has(SlowThreads);
    config.recent_commits_size_max = [1_000, 1 << 20, 1 << 20][rng.index(3)];
    if features.has(ManyKeys) {
        config.expect_many_keys();
    }
}
