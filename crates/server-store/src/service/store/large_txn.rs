//! Methods for large (pipelined) transactions, which flush writes before the commit.

use std::sync::Arc;

use kiva_api::store::{BroadcastStatus, BufferBatchGet, LargeTxnStatus, Prewrite};
use kiva_api::wire::ReplyMessage;
use kiva_base::Timestamp;
use kiva_kv::{Dispatch, Error};
use kiva_proto::kvrpcpb::{
    BroadcastTxnStatusRequest, BroadcastTxnStatusResponse, BufferBatchGetRequest,
    BufferBatchGetResponse, FlushRequest, FlushResponse,
};

use super::Methods;

impl Methods {
    pub(super) async fn kv_flush(
        self: Arc<Self>,
        request: FlushRequest,
    ) -> Result<FlushResponse, Error> {
        let target = self.target(&request.context);
        Ok(FlushResponse::from_reply(match Prewrite::decode_flush(request) {
            Ok(command) => self.dispatch(&target, command).await?,
            Err(error) => Err(vec![error]),
        }))
    }

    pub(super) async fn kv_buffer_batch_get(
        self: Arc<Self>,
        request: BufferBatchGetRequest,
    ) -> Result<BufferBatchGetResponse, Error> {
        let target = self.target(&request.context);
        let command = BufferBatchGet::decode(request);
        Ok(BufferBatchGetResponse::from_reply(command.dispatch(&self.executor, &target).await?))
    }

    pub(super) async fn broadcast_txn_status(
        self: Arc<Self>,
        request: BroadcastTxnStatusRequest,
    ) -> Result<BroadcastTxnStatusResponse, Error> {
        let txn_status_cache = self.executor.concurrency_manager().txn_status_cache();
        for (start_ts, status) in BroadcastStatus::decode(request).txns {
            match status {
                LargeTxnStatus::Running(min_commit_ts) => {
                    txn_status_cache.update(start_ts, min_commit_ts);
                }
                LargeTxnStatus::Committed(commit_ts) => {
                    txn_status_cache.update(start_ts, commit_ts);
                }
                LargeTxnStatus::RolledBack => txn_status_cache.update(start_ts, Timestamp::MAX),
                LargeTxnStatus::Resolved => txn_status_cache.remove(start_ts),
            }
        }
        Ok(BroadcastTxnStatusResponse {})
    }
}
