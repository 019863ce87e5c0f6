//! `KvGC`, with which older collectors ask each region to delete its old versions.

use std::sync::Arc;

use kiva_base::Timestamp;
use kiva_kv::Error;
use kiva_proto::kvrpcpb::{GcRequest, GcResponse};

use super::Methods;

impl Methods {
    /// Passes the safe point on to the scheduler, with the next report. All stores then collect all
    /// their regions, so the one in the request does not matter.
    pub(super) async fn kv_gc(self: Arc<Self>, request: GcRequest) -> Result<GcResponse, Error> {
        let hints = self.executor.concurrency_manager().gc_hints();
        hints.request_safe_point(Timestamp(request.safe_point));
        Ok(GcResponse::default())
    }
}
