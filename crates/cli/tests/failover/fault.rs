//! Faults, and the course of a round.

use std::fmt;
use std::time::Duration;

use kiva_launcher::LaunchedNode::Store;
use rustix::process::Signal;

use crate::client::ClientKind;
use crate::cluster::Cluster;
use crate::load::{self, Load};
use crate::net::Partition;

/// Number of successful writes per writer after which the load counts as recovered.
const PROGRESS_COUNT: usize = 25;

/// Minimum duration of a pause or network fault. It exceeds the lease of 400 ms and the election
/// timeout of a second, so that there is a new leader.
const OUTAGE: Duration = Duration::from_millis(2_500);

/// Duration of the load after the fault, when a returning store might cause errors.
const RECOVERY: Duration = Duration::from_millis(1_500);

/// Fault of the leader's store, or another event.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fault {
    Kill,
    Pause,
    Partition,
    DropInbound,
    DropOutbound,
    IsolateFromStores,
    Replace,
    Split,
    /// Kills the leader of the scheduler.
    Scheduler,
    /// No fault: two stores join and one is decommissioned.
    Move,
}

impl Fault {
    pub(crate) const ALL: [Self; 10] = [
        Self::Kill,
        Self::Pause,
        Self::Partition,
        Self::DropInbound,
        Self::DropOutbound,
        Self::IsolateFromStores,
        Self::Replace,
        Self::Split,
        Self::Scheduler,
        Self::Move,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Partition => "cut",
            Self::DropInbound => "deaf",
            Self::DropOutbound => "mute",
            Self::IsolateFromStores => "apart",
            Self::Replace => "replace",
            Self::Split => "split",
            Self::Scheduler => "scheduler",
            Self::Move => "move",
        }
    }

    fn partition(self) -> Option<Partition> {
        match self {
            Self::Partition => Some(Partition::Both),
            Self::DropInbound => Some(Partition::To),
            Self::DropOutbound => Some(Partition::From),
            Self::IsolateFromStores => Some(Partition::FromStores),
            _ => None,
        }
    }

    pub(crate) fn needs_namespaces(self) -> bool {
        self.partition().is_some()
    }

    /// Shortens the time until the peers of a lost store are replaced, half an hour by default.
    /// Stores send a heartbeat every ten seconds.
    pub(crate) fn scheduler_settings(self) -> &'static str {
        if self == Self::Replace { "store-down-ms = 15000\n" } else { "" }
    }

    async fn begin(self, cluster: &mut Cluster, index: usize, round: usize) {
        match (self, self.partition()) {
            (Self::Split, _) => cluster.split(&load::middle(round)).await,
            (_, Some(partition)) => cluster.net.partition(index, partition, true),
            (Self::Pause, _) => cluster.nodes.process(Store(index)).send(Signal::STOP),
            _ => cluster.nodes.kill(Store(index)).expect("a running store"),
        }
    }

    async fn end(self, cluster: &mut Cluster, index: usize) {
        match (self, self.partition()) {
            (Self::Split, _) => {}
            (_, Some(partition)) => cluster.net.partition(index, partition, false),
            (Self::Pause, _) => cluster.nodes.process(Store(index)).send(Signal::CONT),
            (Self::Replace, _) => {
                cluster.nodes.erase(Store(index)).expect("a stopped store");
                cluster.start_store(index);
            }
            _ => cluster.start_store(index),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Result of a round.
pub(crate) struct Round {
    pub(crate) load: Load,
    /// Longest time without a successful write: of all writers, and of the one affected most.
    pub(crate) gaps: (Duration, Duration),
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (operations, unknown) = self.load.counts();
        let (gap, slowest) = (self.gaps.0.as_millis(), self.gaps.1.as_millis());
        write!(
            f,
            "{gap} ms without a write, {slowest} ms for the slowest writer; {operations} \
             operations, {unknown} of them unknown"
        )
    }
}

/// Runs a round: healthy cluster, fault of the leader's store, recovery of the load, end of the
/// fault.
pub(crate) async fn round(
    fault: Fault,
    round: usize,
    cluster: &mut Cluster,
    clients: &ClientKind,
) -> Round {
    let mut load = Load::start(cluster, round, clients).await;
    cluster.wait_until_healthy().await;
    load.wait_for_progress(load.now(), PROGRESS_COUNT).await;
    let index = cluster.leader().await;

    let since = load.now();
    fault.begin(cluster, index, round).await;
    load.wait_for_progress(since, PROGRESS_COUNT).await;
    let gaps = load.gaps(since);
    if matches!(fault, Fault::Kill | Fault::Replace | Fault::Split) {
        fault.end(cluster, index).await;
    } else {
        tokio::time::sleep(OUTAGE.saturating_sub(load.now().since(since))).await;
        fault.end(cluster, index).await;
    }
    tokio::time::sleep(RECOVERY).await;
    load.wait_for_progress(load.now(), PROGRESS_COUNT).await;
    cluster.wait_until_healthy().await;

    load.stop().await;
    load.read_all_keys(cluster).await;
    load.check_history();
    cluster.nodes.check().expect("no node fails");
    Round { load, gaps }
}
