//! Checks behind the probes of a store.

use std::sync::Arc;

use kiva_base::{Clock, ClusterVersion};
use kiva_control::agent::StoreAgent;
use kiva_raftstore::router::Router;
use kiva_server_rpc::monitor::Monitor;

use crate::limits::{ELECTION_POLL_INTERVAL, SCHEDULER_SILENCE_MAX};
use crate::scheduler_client::SchedulerConnection;

/// Makes readiness depend on answers of the scheduler.
pub(super) fn watch_scheduler(
    monitor: &Monitor,
    scheduler: &SchedulerConnection,
    clock: Arc<dyn Clock>,
) {
    let calls = scheduler.metrics().clone();
    monitor.add_readiness("scheduler", move || match clock.now().since(calls.last_answer()) {
        silence if silence < SCHEDULER_SILENCE_MAX => Ok(()),
        silence => Err(format!("no scheduler has answered for {} s", silence.as_secs())),
    });
}

/// Keeps the store unready until the returned future has seen every region apply the entries that
/// it knew as committed. After a crash the engine lacks the latest of them.
pub(super) fn watch_log_replay(
    monitor: Monitor,
    router: Router,
    clock: Arc<dyn Clock>,
) -> impl Future<Output = ()> + Send {
    const CHECK: &str = "log_replayed";
    monitor.add_readiness(CHECK, || Err("regions are applying their logs".into()));
    async move {
        for info in router.regions() {
            let mut committed = None;
            while let Some(status) = router.inspect(info.region.id).await
                && !status.is_destroying
                && status.raft.applied < *committed.get_or_insert(status.raft.hard_state.commit)
            {
                clock.sleep(ELECTION_POLL_INTERVAL).await;
            }
        }
        monitor.add_readiness(CHECK, || Ok(()));
    }
}

/// Makes the store unready until it has caught up and during a drain, and publishes its reports.
pub(super) fn watch_agent(monitor: &Monitor, agent: &StoreAgent) {
    monitor.watch_catch_up();
    let lifecycle = agent.lifecycle.clone();
    monitor.add_readiness("drain", move || {
        if lifecycle.is_draining() {
            Err("the store is drained for a restart".into())
        } else {
            Ok(())
        }
    });
    let executor = agent.executor.clone();
    monitor.add_metrics(move |out| {
        out.gauge("kiva_cluster_version", "Cluster version in use, and that of the binary.")
            .sample(&[("type", "in_use")], u64::from(executor.cluster_version().0))
            .sample(&[("type", "binary")], u64::from(ClusterVersion::CURRENT.0));
        out.gauge("kiva_peers_without_leader", "Peers of this store that wait for a leader.")
            .sample(&[], executor.router().leaderless_regions().len());
    });
}
