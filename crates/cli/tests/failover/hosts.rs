//! Faults of whole hosts that leave their processes running: networks, clocks and disks.
//!
//! Three hosts run a scheduler member and a store each (`kv`), or a member of `kiva etcd` (`etcd`).
//! Before each round the leader of a region moves to the host that the fault will hit. A round ends
//! as soon as the fault has had time to act and all writers have resumed; then every acknowledged
//! write is read back. [`fault`] lists the faults.
#![expect(clippy::disallowed_methods, reason = "measures real time")]

mod cluster;
mod fault;
mod shim;
mod writers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::{Duration, Instant};

use self::cluster::HostCluster;
pub(crate) use self::fault::HostScenario;
use self::writers::{WriterKind, Writers};
use crate::client::ClientKind;
use crate::cluster::TIMEOUT;
use crate::net::Net;

/// Longest acceptable pause of a client that reaches a majority.
const TARGET: Duration = Duration::from_secs(5);

/// Time after which a round stops waiting for writes, during the fault and again after it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Results by scenario.
#[derive(Default)]
pub(crate) struct HostTable {
    rows: Vec<Row>,
}

struct Row {
    scenario: HostScenario,
    rounds: usize,
    /// Longest pause of each round.
    pauses: BTreeMap<WriterKind, Vec<Duration>>,
    lost_writes: usize,
    observations: BTreeSet<String>,
}

/// Runs `rounds` of a scenario on a new cluster.
pub(crate) async fn run(
    scenario: HostScenario,
    rounds: usize,
    clients: &[ClientKind],
    table: &mut HostTable,
) {
    let cluster = Net::namespaces_with_firewall().and_then(|net| HostCluster::start(net, scenario));
    let mut cluster = match cluster {
        Ok(cluster) => cluster,
        Err(reason) => return println!("SKIPPED {scenario}: {reason}"),
    };
    let mut row = Row {
        scenario,
        rounds,
        pauses: BTreeMap::new(),
        lost_writes: 0,
        observations: BTreeSet::new(),
    };
    for round in 0..rounds {
        run_round(&mut row, round, &mut cluster, clients).await;
    }
    table.rows.push(row);
}

async fn run_round(row: &mut Row, round: usize, cluster: &mut HostCluster, clients: &[ClientKind]) {
    let scenario = row.scenario;
    let fault = scenario.fault;
    let victim = cluster.prepare(fault.spares_the_scheduler()).await;
    let writers = Writers::start(cluster, round, clients).await;
    assert!(writers.resume(Instant::now(), TIMEOUT).await, "no writes before the fault");

    let mut since = Instant::now();
    for host in fault.hosts(victim) {
        let began = Instant::now();
        fault.begin(cluster, host, round);
        tokio::time::sleep(fault.duration(round)).await;
        if fault.leaves_a_majority() {
            writers.resume(Instant::now(), PATIENCE.saturating_sub(began.elapsed())).await;
        }
        row.observations.extend(fault.observe(cluster, round).await);
        fault.end(cluster, host);
    }
    if !fault.leaves_a_majority() {
        since = Instant::now();
    }
    writers.resume(Instant::now(), PATIENCE).await;

    let pauses = writers.pauses(since);
    let lost_writes = writers.count_lost(cluster).await;
    cluster.check();
    fault.clean_up(cluster, victim);
    let shown = pauses.iter().map(|(kind, pause)| format!("{kind:?} {} ms", pause.as_millis()));
    let shown = Vec::from_iter(shown).join(", ");
    println!("{scenario} {}: host {victim}; {shown}; {lost_writes} lost", round + 1);
    row.lost_writes += lost_writes;
    for (kind, pause) in pauses {
        row.pauses.entry(kind).or_default().push(pause);
    }
}

impl HostTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the number of acknowledged writes that could not be read back.
    pub(crate) fn lost_writes(&self) -> usize {
        self.rows.iter().map(|row| row.lost_writes).sum()
    }
}

impl fmt::Display for HostTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "rounds in which no writer paused for more than {TARGET:?}, and the longest pause; \
             without a majority, from the repair\n"
        )?;
        writeln!(
            f,
            "| fault | rounds | Kiva, raw | Kiva, transactions | official client | etcd client | \
             lost writes | observed |"
        )?;
        writeln!(f, "|---|---:|---:|---:|---:|---:|---:|---|")?;
        for row in &self.rows {
            write!(f, "| {} | {} |", row.scenario, row.rounds)?;
            for kind in WriterKind::ALL {
                if let Some(pauses) = row.pauses.get(&kind) {
                    let in_time = pauses.iter().filter(|pause| **pause <= TARGET).count();
                    let longest = pauses.iter().max().copied().unwrap_or_default();
                    write!(f, " {in_time}, {:.1} s", longest.as_secs_f64())?;
                }
                write!(f, " |")?;
            }
            let observations = Vec::from_iter(row.observations.iter().cloned()).join("; ");
            writeln!(f, " {} | {observations} |", row.lost_writes)?;
        }
        Ok(())
    }
}
