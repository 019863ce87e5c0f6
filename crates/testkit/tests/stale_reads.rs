//! Stale reads in the simulator: clients write in transactions, and replicas serve stale reads
//! without asking the leader. All replicas must return the same data at a timestamp, and no later
//! write may change it, despite faults of processes and links.

use std::time::Duration;

use kiva_testkit::sim::cluster::{SimConfig, WorkloadKind};
use kiva_testkit::sim::runner::{catch_panics, run_workload};
use kiva_testkit::sim::{EventTrace, SimCluster, SimContext};

const FAULT_TIME: Duration = Duration::from_secs(6);
const RECOVERY_TIME: Duration = Duration::from_secs(40);

fn seeds() -> u64 {
    let setting = std::env::var("KIVA_PAST_SEEDS").ok();
    setting.and_then(|seeds| seeds.parse().ok()).unwrap_or(12)
}

#[test]
fn stale_reads_are_equal_and_final() {
    let mut stale_reads = 0;
    for seed in 0..seeds() {
        let kind =
            [WorkloadKind::LeaderTransfers, WorkloadKind::Register, WorkloadKind::Membership]
                [(seed % 3) as usize];
        let trace = EventTrace::default();
        let result = catch_panics(|| {
            let mut sim = SimContext::new(seed, trace.clone());
            let mut config = SimConfig::random(&sim.rng);
            config.changes_members = kind == WorkloadKind::Membership;
            config.uses_transactions = true;
            // These clients need a version with transactions, like those of a bank.
            config.api = WorkloadKind::Bank.api_version(seed);
            let mut cluster = SimCluster::new(&mut sim, config);
            let profile = kind.fault_profile(seed, FAULT_TIME);
            let summary = run_workload(
                &mut cluster,
                &mut sim,
                &*kind.workload(seed),
                &profile,
                RECOVERY_TIME,
            )?;
            stale_reads += cluster.stale_read_count();
            Ok(summary)
        });
        if let Err(failure) = result {
            panic!("seed {seed} of {}: {failure}\n{}", kind.name(), trace.recent_lines());
        }
    }
    assert!(stale_reads as u64 > 10 * seeds(), "stale reads at only {stale_reads} timestamps");
}
