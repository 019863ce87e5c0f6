//! Timestamps while members of the scheduler are killed.
//!
//! Every round kills the leader of the scheduler with `kill -9` and restarts it on its directory. A
//! client that has seen a timestamp, its own or another client's, must get a larger one, because
//! snapshots depend on it.
#![expect(clippy::disallowed_methods, reason = "waits for real processes")]
#![expect(clippy::print_stdout, reason = "prints progress")]

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use kiva_client::Client;
use kiva_launcher::LaunchedNode::Member;
use kiva_launcher::ProcessCluster;
use tokio::task::JoinSet;

use crate::cluster::{TIMEOUT, binary, patient_client};
use crate::fault::Fault;
use crate::success_times::SuccessTimes;
use crate::table::Table;

const MEMBERS: usize = 3;
const CLIENTS: u64 = 4;
/// Number of timestamps per client after which they count as available.
const PROGRESS_COUNT: usize = 25;
/// Pause between requests, and polling interval.
const INTERVAL: Duration = Duration::from_millis(2);

/// Scheduler members by index.
struct Members {
    nodes: ProcessCluster,
    admin: Client,
}

impl Members {
    async fn start() -> Self {
        let mut nodes = ProcessCluster::new(binary()).expect("a temporary directory");
        (0..MEMBERS).for_each(|index| nodes.start(Member(index)).expect("the member starts"));
        let members = Self { admin: patient_client(&nodes).await, nodes };
        members.wait_until_healthy().await;
        members
    }

    /// Waits until all members are voters and respond.
    async fn wait_until_healthy(&self) {
        let began = Instant::now();
        loop {
            let found = self.admin.scheduler().list_members().await;
            let counts = found.as_ref().map_or(0, |members| {
                members.iter().filter(|member| member.is_voter && member.is_heard).count()
            });
            if counts == MEMBERS {
                return;
            }
            assert!(began.elapsed() < TIMEOUT, "not healthy: {found:?}");
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Returns the index of the leader.
    async fn leader(&self) -> usize {
        let members = self.admin.scheduler().members().await.expect("the members answer");
        let leader = members.members.iter().find(|member| Some(member.id) == members.leader);
        let name = &leader.expect("a leader").name;
        (0..MEMBERS).find(|index| *name == format!("m{index}")).expect("a member of this test")
    }
}

/// Clients that request timestamps continuously.
struct TimestampLoad {
    success_times: SuccessTimes,
    /// Largest timestamp received by any client.
    last: AtomicU64,
    is_stopped: AtomicBool,
}

impl TimestampLoad {
    async fn run(self: Arc<Self>, client_number: u64, client: Client) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            let before = self.last.load(Ordering::SeqCst);
            let found = client.timestamp().await.expect("within the timeout");
            assert!(found.0 > before, "{} was given after {before}", found.0);
            self.last.fetch_max(found.0, Ordering::SeqCst);
            self.success_times.record(client_number);
            tokio::time::sleep(INTERVAL).await;
        }
    }

    async fn wait_for_progress(&self) {
        let (since, began) = (self.success_times.now(), Instant::now());
        while !self.success_times.all_succeeded(since, PROGRESS_COUNT) {
            assert!(began.elapsed() < TIMEOUT, "no progress of timestamps");
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Kills the leader `rounds` times.
pub(crate) async fn run(rounds: usize, table: &mut Table) {
    let mut members = Members::start().await;
    let load = Arc::new(TimestampLoad {
        success_times: SuccessTimes::new(CLIENTS),
        last: AtomicU64::new(0),
        is_stopped: AtomicBool::new(false),
    });
    let mut clients = JoinSet::new();
    for client_number in 0..CLIENTS {
        clients.spawn(load.clone().run(client_number, patient_client(&members.nodes).await));
    }
    for round in 0..rounds {
        load.wait_for_progress().await;
        let leader = members.leader().await;
        let since = load.success_times.now();
        members.nodes.kill(Member(leader)).expect("a running leader");
        load.wait_for_progress().await;
        let gaps = load.success_times.gaps(since);
        let (all, per_client) = (gaps.0.as_millis(), gaps.1.as_millis());
        println!(
            "scheduler {}: {all} ms without a timestamp, {per_client} ms for the slowest client",
            round + 1
        );
        table.add(Fault::Scheduler, gaps);
        members.nodes.start(Member(leader)).expect("the member restarts");
        members.wait_until_healthy().await;
    }
    load.wait_for_progress().await;
    load.is_stopped.store(true, Ordering::Relaxed);
    while let Some(result) = clients.join_next().await {
        result.expect("monotonic timestamps");
    }
}
