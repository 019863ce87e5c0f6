//! Methods for regions: split, health feedback, safe timestamp.

use std::sync::Arc;

use kiva_api::wire::boundaries::region_for;
use kiva_base::KeyRange;
use kiva_base::api_version::KeyMode;
use kiva_kv::Error;
use kiva_proto::kvrpcpb::{
    GetHealthFeedbackRequest, GetHealthFeedbackResponse, SplitRegionRequest, SplitRegionResponse,
    StoreSafeTsRequest, StoreSafeTsResponse,
};
use tonic::Status;

use super::Methods;

impl Methods {
    pub(super) async fn split_region(
        self: Arc<Self>,
        request: SplitRegionRequest,
    ) -> Result<SplitRegionResponse, Error> {
        let target = self.target(&request.context);
        let mode = if request.is_raw_kv { KeyMode::Raw } else { KeyMode::Txn };
        // Older clients send a single key in its own field, which takes precedence.
        let keys =
            if request.split_key.is_empty() { request.split_keys } else { vec![request.split_key] };
        let keys: Vec<_> = keys.into_iter().map(Into::into).collect();
        let regions = self.executor.split(&target, mode, &keys).await?;
        let regions: Vec<_> = regions.iter().map(|region| region_for(mode, region)).collect();
        Ok(SplitRegionResponse {
            region_error: None,
            left: regions.first().cloned(),
            right: regions.get(1).cloned(),
            regions,
        })
    }

    pub(super) async fn get_health_feedback(
        self: Arc<Self>,
        _request: GetHealthFeedbackRequest,
    ) -> Result<GetHealthFeedbackResponse, Error> {
        let health_feedback = Some(self.health.feedback());
        Ok(GetHealthFeedbackResponse { region_error: None, health_feedback })
    }

    /// Resolved timestamp of all regions in a range: up to it every replica here can serve stale
    /// reads. Zero when no region there is active.
    pub(super) fn store_safe_ts(
        &self,
        request: StoreSafeTsRequest,
    ) -> Result<StoreSafeTsResponse, Status> {
        let requested = request.key_range.unwrap_or_default();
        let range = KeyRange::new(requested.start_key, requested.end_key)
            .ok_or_else(|| Status::invalid_argument("`key_range` ends before it begins"))?;
        let safe_ts = self.executor.router().safe_ts_in_range(&range).unwrap_or_default().0;
        Ok(StoreSafeTsResponse { safe_ts })
    }
}
