//! Stress scenarios: clients that write lists and read them back, with one or several kinds of
//! faults.
//!
//! Each scenario runs one seed; a release requires `KIVA_STRESS_SEEDS=20`. At the end every list
//! must be complete, all replicas equal, no data of removed peers left, and compacted logs short.

use std::time::Duration;

use kiva_testkit::sim::cluster::{SimConfig, WorkloadKind};
use kiva_testkit::sim::faults::FaultTiming;
use kiva_testkit::sim::runner::{catch_panics, run_workload};
use kiva_testkit::sim::{
    DiskFault, EventTrace, FaultProfile, LinkConditions, Probability, RunFailure, SimCluster,
    SimContext, StopMode, SystemUnderTest,
};
use kiva_testkit::workload::append::{Append, Options};

/// Three phases of about five seconds each.
const FAULT_TIME: Duration = Duration::from_secs(15);
const RECOVERY_TIME: Duration = Duration::from_secs(40);

/// Stress scenario.
struct StressCase {
    clients: u64,
    profile: FaultProfile,
    changes_members: bool,
    splits: bool,
    /// Number of applied entries to keep in a log; twice as many are allowed.
    compact: Option<u64>,
}

/// Creates a scenario without faults.
fn stress(clients: u64) -> StressCase {
    StressCase {
        clients,
        profile: FaultProfile::none(FAULT_TIME),
        changes_members: false,
        splits: false,
        compact: None,
    }
}

impl StressCase {
    /// Loses one message in ten, and delays, duplicates or reorders others.
    fn lossy(mut self) -> Self {
        self.profile.poor_link_periods = Some(FaultTiming::ms(1..2, 60_000..60_001));
        self.profile.poor_link =
            LinkConditions { loss: Probability::percent(10), ..LinkConditions::LOSSY };
        self
    }

    /// Partitions the stores into two new groups every 500 to 700 ms.
    fn partitions(mut self) -> Self {
        self.profile.partitions = Some(FaultTiming::ms(500..700, 450..500));
        self
    }

    fn restarts(self) -> Self {
        self.restarts_with(StopMode::Graceful)
    }

    fn restarts_with(mut self, stop: StopMode) -> Self {
        self.profile.restarts = Some(FaultTiming::ms(4_000..5_000, 500..501));
        self.profile.restart_mode = stop;
        self
    }

    /// Adds and removes peers.
    fn conf_changes(mut self) -> Self {
        self.changes_members = true;
        self.profile.placement_changes = Some(FaultTiming::ms(100..700, 0..1));
        self
    }

    /// Splits regions, at random and when they have grown.
    fn splits(mut self) -> Self {
        self.splits = true;
        self.profile.placement_changes = Some(FaultTiming::ms(100..700, 0..1));
        self
    }

    fn compact(mut self, entries: u64) -> Self {
        self.compact = Some(entries);
        self
    }

    fn with(mut self, change: impl FnOnce(&mut FaultProfile)) -> Self {
        change(&mut self.profile);
        self
    }

    fn run(self) {
        let setting = std::env::var("KIVA_STRESS_SEEDS").ok();
        let seeds = setting.and_then(|seeds| seeds.parse().ok()).unwrap_or(1);
        for seed in 0..seeds {
            let trace = EventTrace::default();
            if let Err(failure) = catch_panics(|| self.run_seed(seed, &trace)) {
                panic!("seed {seed}: {failure}\n{}", trace.recent_lines());
            }
        }
    }

    fn run_seed(
        &self,
        seed: u64,
        trace: &EventTrace,
    ) -> Result<kiva_testkit::sim::RunSummary, RunFailure> {
        let mut sim = SimContext::new(seed, trace.clone());
        let mut config = SimConfig::random(&sim.rng);
        config.api = WorkloadKind::Append.api_version(seed);
        config.stores = 5;
        config.changes_members = self.changes_members;
        if self.splits {
            config.enable_splits(&sim.rng);
        }
        config.options.log_gc_ticks = 1;
        config.options.log_entries_max = self.compact.unwrap_or(128_000);
        let workload = Append::new(Options { clients: self.clients, ..Options::default() });
        let mut cluster = SimCluster::new(&mut sim, config);
        let summary =
            run_workload(&mut cluster, &mut sim, &workload, &self.profile, RECOVERY_TIME)?;
        cluster.check_invariants().map_err(RunFailure)?;
        let longest = cluster.log_lengths().into_iter().max().unwrap_or_default();
        match self.compact {
            Some(limit) if longest > 2 * limit => {
                Err(RunFailure(format!("a log keeps {longest} entries, the limit is {limit}")))
            }
            _ => Ok(summary),
        }
    }
}

/// Defines a test for each scenario, with its id and its faults.
macro_rules! stress_tests {
    ($($(#[$doc:meta])* $name:ident: $row:expr;)*) => {
        $($(#[$doc])* #[test] fn $name() { $row.run(); })*
    };
}

stress_tests! {
    /// Covers 2B-basic.
    one_client: stress(1);
    /// Covers 2B-concurrent.
    five_clients: stress(5);
    /// Covers 2B-unreliable.
    messages_are_lost: stress(5).lossy();
    /// Covers 2B-many-partitions-one-client.
    partitions_and_one_client: stress(1).partitions();
    /// Covers 2B-partition-many-clients.
    partitions_and_five_clients: stress(5).partitions();
    /// Covers 2B-persist-one-client.
    restarts_and_one_client: stress(1).restarts();
    /// Covers 2B-persist-concurrent.
    restarts_and_five_clients: stress(5).restarts();
    /// Covers 2B-persist-unreliable.
    restarts_and_lost_messages: stress(5).lossy().restarts();
    /// Covers 2B-persist-partition.
    restarts_and_partitions: stress(5).partitions().restarts();
    /// Covers 2B-persist-partition-unreliable.
    restarts_partitions_and_lost_messages: stress(5).lossy().partitions().restarts();
    /// Covers 2B-kill.
    a_store_is_killed_every_half_second: stress(5).with(|profile| {
        profile.crashes = Some(FaultTiming::ms(500..501, 100..900));
        profile.stop_modes = vec![StopMode::Killed, StopMode::PowerLoss];
        profile.down_max = 2;
    });
    /// Covers 2B-kill-all.
    all_stores_lose_power: stress(5).restarts_with(StopMode::PowerLoss);
    /// Covers 2B-slow-disk (the checker's half).
    disks_are_slow: stress(5).with(|profile| {
        profile.disk_faults = Some(FaultTiming::ms(200..1_500, 500..2_000));
        profile.disk_fault_kinds = [10, 100, 300, 500]
            .map(|ms| DiskFault::Slow(Duration::from_millis(ms)))
            .to_vec();
    });
    /// Covers 2B-pause.
    processes_pause: stress(5).with(|profile| {
        profile.pauses = Some(FaultTiming::ms(500..3_000, 1_500..3_000));
        profile.down_max = 2;
    });
    /// Covers 2B-asymmetric (the checker's half).
    partitions_in_one_direction: stress(5).with(|profile| {
        profile.one_way_partitions = Some(FaultTiming::ms(100..1_000, 500..3_000));
    });
    /// Covers 2C-recover.
    compacted_logs_and_restarts: stress(1).restarts().compact(100);
    /// Covers 2C-recover-many-clients.
    compacted_logs_and_many_clients: stress(20).restarts().compact(100);
    /// Covers 2C-unreliable.
    compacted_logs_and_lost_messages: stress(5).lossy().compact(100);
    /// Covers 2C-unreliable-recover.
    compacted_logs_lost_messages_and_restarts: stress(5).lossy().restarts().compact(100);
    /// Covers 2C-unreliable-recover-partition.
    compacted_logs_and_all_faults:
        stress(5).lossy().partitions().restarts().compact(100);
    /// Covers 3B-conf-change-recover.
    membership_changes: stress(1).restarts().conf_changes();
    /// Covers 3B-conf-change-recover-many-clients.
    membership_changes_and_many_clients: stress(20).restarts().conf_changes();
    /// Covers 3B-conf-change-unreliable.
    membership_changes_and_lost_messages: stress(5).lossy().conf_changes();
    /// Covers 3B-conf-change-unreliable-recover.
    membership_changes_lost_messages_and_restarts:
        stress(5).lossy().restarts().conf_changes();
    /// Covers 3B-conf-change-snapshot-unreliable-recover.
    membership_changes_with_compacted_logs:
        stress(5).lossy().restarts().conf_changes().compact(100);
    /// Covers 3B-split-recover.
    splits_with_restarts: stress(1).restarts().splits();
    /// Covers 3B-split-recover-many-clients.
    splits_and_many_clients: stress(20).restarts().splits();
    /// Covers 3B-split-unreliable.
    splits_and_lost_messages: stress(5).lossy().splits();
    /// Covers 3B-split-unreliable-recover.
    splits_lost_messages_and_restarts:
        stress(5).lossy().restarts().splits();
    /// Covers 3B-split-conf-change-snapshot-unreliable-recover.
    splits_and_membership_changes:
        stress(5).lossy().restarts().conf_changes().splits().compact(100);
    /// Covers 3B-split-conf-change-snapshot-unreliable-recover-partition.
    splits_membership_changes_and_all_faults:
        stress(5).lossy().partitions().restarts().conf_changes().splits().compact(100);
    /// Covers 3B-conf-change-snapshot-unreliable-recover-partition.
    membership_changes_and_all_faults:
        stress(5).lossy().partitions().restarts().conf_changes().compact(100);
}
