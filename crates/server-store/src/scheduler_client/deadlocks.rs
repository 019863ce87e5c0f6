//! Detection of deadlocks that span several stores: see [`kiva_scheduler::deadlock`].

use std::mem;

use kiva_base::error::WaitFor;
use kiva_base::{Moment, StoreId};
use kiva_kv::Executor;
use kiva_proto::kivapb::ReportWaitsRequest;
use kiva_scheduler::limits::LOCK_WAIT_TTL;
use kiva_scheduler::wire;
use kiva_server_rpc::runtime::Shutdown;
use tokio::time::sleep;
use tonic::Status;

use super::SchedulerConnection;
use crate::limits::{LOCK_WAITS_INTERVAL, LOCK_WAITS_REPORTED_MAX};

/// Reports lock waits of this store to the scheduler while there are any, and aborts those that the
/// scheduler finds in a cycle. Ends with `shutdown`.
pub(crate) async fn break_deadlocks(
    mut scheduler: SchedulerConnection,
    store: StoreId,
    executor: Executor,
    mut shutdown: Shutdown,
) {
    // Suspected cycles, with the time of their first detection.
    let mut suspected: Vec<(Vec<WaitFor>, Moment)> = Vec::new();
    loop {
        tokio::select! {
            biased;
            () = shutdown.requested() => return,
            () = sleep(LOCK_WAITS_INTERVAL) => {}
        }
        let before = mem::take(&mut suspected);
        let mut waits = executor.lock_waits();
        if waits.is_empty() {
            continue;
        }
        waits.truncate(LOCK_WAITS_REPORTED_MAX);
        let circles = match scheduler.report_waits(store, waits).await {
            Ok(circles) => circles,
            Err(status) => {
                // The waits end with their timeouts.
                tracing::debug!(%status, "deadlock detection unavailable");
                continue;
            }
        };
        let now = executor.clock().now();
        for cycle in circles {
            let known = before.iter().find(|(known, _)| *known == cycle);
            let since = known.map_or(now, |(_, since)| *since);
            if now.since(since) >= LOCK_WAIT_TTL {
                executor.break_deadlock(cycle);
            } else {
                suspected.push((cycle, since));
            }
        }
    }
}

impl SchedulerConnection {
    async fn report_waits(
        &mut self,
        store: StoreId,
        waits: Vec<WaitFor>,
    ) -> Result<Vec<Vec<WaitFor>>, Status> {
        let request = ReportWaitsRequest {
            header: self.header(),
            store_id: store.get(),
            waits: waits.into_iter().map(wire::wait_to_wire).collect(),
        };
        let circles =
            self.cluster_service.report_waits(request).await?.into_inner().circles.into_iter();
        let cycle = circles.map(|cycle| cycle.waits.into_iter().map(wire::wait_from_wire));
        Ok(cycle.map(Iterator::collect).collect())
    }
}
