//! Rounds of a fault under writes.

use std::time::Duration;

use kiva_testkit::check::OpOutcome;

use crate::client::ClientKind;
use crate::cluster::{Cluster, TIMEOUT};
use crate::fault::{Fault, Scenario};
use crate::load::{Inserts, Overwrites};
use crate::table::Table;

/// Minimum duration of a store's pause or network fault. It exceeds the lease of 400 ms and the
/// election timeout of a second, so that there is a new leader.
const OUTAGE: Duration = Duration::from_millis(2_500);

/// Duration of the load after the fault, when a returning store might cause errors.
const RECOVERY: Duration = Duration::from_millis(1_500);

/// Time after which a round of inserts stops waiting for writes, during the fault and again after
/// it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Rounds of a scenario on one cluster.
pub(crate) struct Rounds<'a> {
    pub(crate) scenario: Scenario,
    pub(crate) count: usize,
    pub(crate) cluster: Cluster,
    pub(crate) table: &'a mut Table,
}

impl<'a> Rounds<'a> {
    /// Starts the cluster, or returns the reason why this machine does not allow it.
    pub(crate) fn start(
        scenario: Scenario,
        count: usize,
        table: &'a mut Table,
    ) -> Result<Self, String> {
        Ok(Self { scenario, count, cluster: scenario.start_cluster()?, table })
    }

    /// Runs faults of the leader's store. The writers must recover while it lasts.
    pub(crate) async fn with_overwrites(mut self, clients: &ClientKind) {
        self.cluster.wait_until_healthy().await;
        let mut histories = Vec::with_capacity(self.count);
        for round in 0..self.count {
            histories.push(self.overwrite(round, clients).await);
        }
        // A later round must not have changed the data of an earlier one.
        for overwrites in &mut histories {
            overwrites.verify(&self.cluster).await;
        }
    }

    async fn overwrite(&mut self, round: usize, clients: &ClientKind) -> Overwrites {
        let scenario = self.scenario;
        let fault = scenario.fault;
        let cluster = &mut self.cluster;
        let mut overwrites = Overwrites::start(cluster, round, clients).await;
        let load = &mut overwrites.load;
        load.wait_for_progress(load.now()).await;
        let host = cluster.wait_until_healthy().await;

        let since = load.now();
        fault.begin(cluster, host, round).await;
        load.wait_for_progress(since).await;
        let gaps = load.successes().gaps(since);
        if matches!(fault, Fault::Freeze | Fault::Cable(_)) {
            tokio::time::sleep(OUTAGE.saturating_sub(load.now().since(since))).await;
        }
        fault.end(cluster, host);
        tokio::time::sleep(RECOVERY).await;
        load.wait_for_progress(load.now()).await;
        cluster.wait_until_healthy().await;

        load.stop().await;
        overwrites.verify(cluster).await;
        cluster.check();
        println!(
            "{scenario} {}: {} ms without a write, {} ms for the slowest writer; {} operations, {} \
             of them unknown",
            round + 1,
            gaps.all.as_millis(),
            gaps.slowest.as_millis(),
            overwrites.count(|_| true),
            overwrites.count(|outcome| matches!(outcome, OpOutcome::Unknown)),
        );
        self.table.add_gaps(scenario, clients.name(), gaps);
        overwrites
    }

    /// Runs faults of whole hosts. A round ends as soon as the fault has had time to act and all
    /// writers have resumed; then every acknowledged write is read back.
    pub(crate) async fn with_inserts(mut self, clients: &[ClientKind]) {
        for round in 0..self.count {
            self.insert(round, clients).await;
        }
    }

    async fn insert(&mut self, round: usize, clients: &[ClientKind]) {
        let scenario = self.scenario;
        let fault = scenario.fault;
        let cluster = &mut self.cluster;
        let victim = cluster.prepare(usize::from(fault.spares_the_scheduler())).await;
        let inserts = Inserts::start(cluster, round, clients).await;
        assert!(inserts.resume(TIMEOUT).await, "no writes before the fault");

        let mut since = inserts.load.now();
        for host in fault.hosts(victim) {
            let began = inserts.load.now();
            fault.begin(cluster, host, round).await;
            tokio::time::sleep(fault.duration(round)).await;
            if fault.leaves_a_majority() {
                inserts.resume(PATIENCE.saturating_sub(inserts.load.now().since(began))).await;
            }
            if let Some(observation) = fault.observe(cluster, round).await {
                self.table.observe(scenario, &observation);
            }
            fault.end(cluster, host);
        }
        if !fault.leaves_a_majority() {
            since = inserts.load.now();
        }
        inserts.resume(PATIENCE).await;

        let pauses = inserts.pauses(since);
        let lost = inserts.count_lost(cluster).await;
        cluster.check();
        fault.clean_up(cluster, victim);
        print!("{scenario} {}: host {victim}", round + 1);
        for (kind, pause) in pauses {
            print!("; {}: {} ms, {} lost", kind.name(), pause.as_millis(), lost[&kind]);
            self.table.add(scenario, kind.name(), pause, lost[&kind]);
        }
        println!();
    }
}
