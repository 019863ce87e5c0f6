//! Reports of the resolved timestamp of a store, which clients read from the scheduler.

use kiva_base::{KeyRange, Timestamp};
use kiva_proto::pdpb::ReportMinResolvedTsRequest;
use tonic::{Code, Status};

use super::HeartbeatTask;

impl HeartbeatTask {
    /// Reports the timestamp up to which every replica here can serve stale reads. Hibernating
    /// regions do not hold it back.
    pub(super) async fn report_resolved_ts(&mut self) -> Result<(), Status> {
        let least = self.router.safe_ts_in_range(&KeyRange::ALL).unwrap_or(Timestamp::MAX);
        let request = ReportMinResolvedTsRequest {
            header: self.scheduler.header(),
            store_id: self.ident.store.get(),
            min_resolved_ts: least.0,
        };
        match self.scheduler.pd.report_min_resolved_ts(request).await {
            // Members are upgraded one by one; an older one lacks this call.
            Err(status) if status.code() == Code::Unimplemented => Ok(()),
            answer => answer.map(drop),
        }
    }
}
