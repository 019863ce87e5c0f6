//! Checks behind the probes of a store.

use std::sync::Arc;

use kiva_base::Clock;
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
