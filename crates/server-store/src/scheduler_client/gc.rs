//! Garbage collection on this store, up to the cluster's safe point.

use kiva_base::Timestamp;
use kiva_kv::Executor;
use kiva_kv::gc::GcWorker;
use kiva_proto::pdpb::GetGcSafePointRequest;
use kiva_server_rpc::runtime::Shutdown;
use tokio::time::sleep;
use tonic::Status;

use super::SchedulerConnection;
use crate::limits::SAFE_POINT_POLL_INTERVAL;

/// Deletes old versions once for each new safe point. Ends with `shutdown`, also in the middle of a
/// run.
pub(crate) async fn run_gc(
    mut scheduler: SchedulerConnection,
    executor: Executor,
    mut shutdown: Shutdown,
) {
    let collecting = async {
        let mut worker = GcWorker::default();
        let mut collected = Timestamp::ZERO;
        loop {
            sleep(SAFE_POINT_POLL_INTERVAL).await;
            let safe_point = match scheduler.safe_point().await {
                Ok(safe_point) if safe_point > collected => safe_point,
                Ok(_) => continue,
                Err(status) => {
                    tracing::debug!(%status, "cannot fetch the GC safe point");
                    continue;
                }
            };
            match worker.run(&executor, safe_point).await {
                Ok(records) => {
                    tracing::debug!(%safe_point, records, "deleted old versions");
                    collected = safe_point;
                }
                Err(error) => tracing::warn!(%error, "failed to delete old versions"),
            }
        }
    };
    tokio::select! {
        biased;
        () = shutdown.requested() => {}
        () = collecting => {}
    }
}

impl SchedulerConnection {
    async fn safe_point(&mut self) -> Result<Timestamp, Status> {
        let request = GetGcSafePointRequest { header: self.header() };
        let answer = self.pd.get_gc_safe_point(request).await?.into_inner();
        Ok(Timestamp(answer.safe_point))
    }
}
