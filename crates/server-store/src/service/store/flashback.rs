//! Methods for TiDB's `FLASHBACK CLUSTER`.

use std::sync::Arc;

use kiva_base::Timestamp;
use kiva_kv::{Error, Flashback};
use kiva_proto::kvrpcpb::{
    FlashbackToVersionRequest, FlashbackToVersionResponse, PrepareFlashbackToVersionRequest,
    PrepareFlashbackToVersionResponse,
};

use super::Methods;

// Both futures are boxed, or they would enlarge the futures of all commands of a batch.
impl Methods {
    pub(super) async fn kv_prepare_flashback_to_version(
        self: Arc<Self>,
        request: PrepareFlashbackToVersionRequest,
    ) -> Result<PrepareFlashbackToVersionResponse, Error> {
        let target = self.target(&request.context);
        let flashback = Flashback {
            start: request.start_key.into(),
            end: request.end_key.into(),
            version: Timestamp(request.version),
            start_ts: Timestamp(request.start_ts),
        };
        Box::pin(self.executor.prepare_flashback(&target, &flashback)).await?;
        Ok(PrepareFlashbackToVersionResponse::default())
    }

    pub(super) async fn kv_flashback_to_version(
        self: Arc<Self>,
        request: FlashbackToVersionRequest,
    ) -> Result<FlashbackToVersionResponse, Error> {
        let target = self.target(&request.context);
        let flashback = Flashback {
            start: request.start_key.into(),
            end: request.end_key.into(),
            version: Timestamp(request.version),
            start_ts: Timestamp(request.start_ts),
        };
        Box::pin(self.executor.flashback(&target, &flashback, Timestamp(request.commit_ts)))
            .await?;
        Ok(FlashbackToVersionResponse::default())
    }
}
