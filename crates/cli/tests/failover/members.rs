//! Timestamps while members of the scheduler are killed.
//!
//! Every round kills the leader of the scheduler with `kill -9` and restarts it on its directory. A
//! client that has seen a timestamp, its own or another client's, must get a larger one, because
//! snapshots depend on it.
#![expect(clippy::print_stdout, reason = "prints progress")]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kiva_client::Client;

use crate::client::ClientKind;
use crate::load::{Load, Worker};
use crate::rounds::Rounds;

const CLIENTS: u64 = 4;
/// Pause between requests.
const INTERVAL: Duration = Duration::from_millis(2);

/// Runs the rounds under one load, so that timestamps are compared across all of them.
pub(crate) async fn run(rounds: Rounds<'_>) {
    let Rounds { scenario, count, mut cluster, table } = rounds;
    cluster.wait_until_healthy().await;
    let mut load = Load::default();
    let last = Arc::new(AtomicU64::new(0));
    for _ in 0..CLIENTS {
        let worker = load.add_measured();
        load.spawn(request_timestamps(worker, cluster.admin().await, last.clone()));
    }
    for round in 0..count {
        load.wait_for_progress(load.now()).await;
        let leader = cluster.wait_until_healthy().await;
        let since = load.now();
        scenario.fault.begin(&mut cluster, leader, round).await;
        load.wait_for_progress(load.now()).await;
        let gaps = load.successes().gaps(since);
        println!(
            "{scenario} {}: {} ms without a timestamp, {} ms for the slowest client",
            round + 1,
            gaps.all.as_millis(),
            gaps.slowest.as_millis()
        );
        table.add_gaps(scenario, ClientKind::Kiva.name(), gaps);
        scenario.fault.end(&mut cluster, leader);
        cluster.wait_until_healthy().await;
    }
    load.wait_for_progress(load.now()).await;
    load.stop().await;
}

/// Requests timestamps continuously. `last` is the largest one that any client has received.
async fn request_timestamps(worker: Worker, client: Client, last: Arc<AtomicU64>) {
    while !worker.is_stopped() {
        let before = last.load(Ordering::SeqCst);
        let found = client.timestamp().await.expect("within the timeout");
        assert!(found.0 > before, "{} was given after {before}", found.0);
        last.fetch_max(found.0, Ordering::SeqCst);
        worker.record_success();
        tokio::time::sleep(INTERVAL).await;
    }
}
