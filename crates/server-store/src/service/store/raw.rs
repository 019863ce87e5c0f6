//! Methods of the raw API.

use std::sync::Arc;

use kiva_api::store::{
    RawBatchDelete, RawBatchGet, RawBatchPut, RawBatchScan, RawChecksum, RawCompareAndSwap,
    RawDelete, RawDeleteRange, RawGet, RawGetTtl, RawPut, RawScan,
};
use kiva_api::wire::ReplyMessage;
use kiva_kv::{Error, Refusal};
use kiva_proto::kvrpcpb::*;

use super::{MethodFuture, Methods};

impl Methods {
    pub(super) fn raw_get(
        self: Arc<Self>,
        request: RawGetRequest,
    ) -> impl MethodFuture<RawGetResponse> {
        let target = self.target(&request.context);
        let command = RawGet::decode(request);
        async move {
            self.executor
                .read(&target, command)
                .await
                .map(|reply| RawGetResponse::from_reply(Ok(reply)))
        }
    }

    pub(super) async fn raw_batch_get(
        self: Arc<Self>,
        request: RawBatchGetRequest,
    ) -> Result<RawBatchGetResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.read(&target, RawBatchGet::decode(request)).await;
        reply.map(|reply| RawBatchGetResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_get_key_ttl(
        self: Arc<Self>,
        request: RawGetKeyTtlRequest,
    ) -> Result<RawGetKeyTtlResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.read(&target, RawGetTtl::decode(request)).await;
        reply.map(|reply| RawGetKeyTtlResponse::from_reply(Ok(reply)))
    }

    pub(super) fn raw_put(
        self: Arc<Self>,
        request: RawPutRequest,
    ) -> impl MethodFuture<RawPutResponse> {
        let target = self.target(&request.context);
        let command = RawBatchPut::from(RawPut::decode(request));
        async move {
            self.write(&target, command).await.map(|reply| RawPutResponse::from_reply(Ok(reply)))
        }
    }

    pub(super) async fn raw_batch_put(
        self: Arc<Self>,
        request: RawBatchPutRequest,
    ) -> Result<RawBatchPutResponse, Error> {
        let target = self.target(&request.context);
        Ok(RawBatchPutResponse::from_reply(match RawBatchPut::decode(request) {
            Ok(command) => self.write(&target, command).await.map(Ok)?,
            Err(refusal) => Err(refusal),
        }))
    }

    pub(super) async fn raw_delete(
        self: Arc<Self>,
        request: RawDeleteRequest,
    ) -> Result<RawDeleteResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.write(&target, RawBatchDelete::from(RawDelete::decode(request))).await;
        reply.map(|reply| RawDeleteResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_batch_delete(
        self: Arc<Self>,
        request: RawBatchDeleteRequest,
    ) -> Result<RawBatchDeleteResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.write(&target, RawBatchDelete::decode(request)).await;
        reply.map(|reply| RawBatchDeleteResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_delete_range(
        self: Arc<Self>,
        request: RawDeleteRangeRequest,
    ) -> Result<RawDeleteRangeResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.delete_range(&target, RawDeleteRange::decode(request)).await;
        reply.map(|reply| RawDeleteRangeResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_scan(
        self: Arc<Self>,
        request: RawScanRequest,
    ) -> Result<RawScanResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.read(&target, RawScan::decode(request)).await;
        reply.map(|reply| RawScanResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_batch_scan(
        self: Arc<Self>,
        request: RawBatchScanRequest,
    ) -> Result<RawBatchScanResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.read(&target, RawBatchScan::decode(request)).await;
        reply.map(|reply| RawBatchScanResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_compare_and_swap(
        self: Arc<Self>,
        request: RawCasRequest,
    ) -> Result<RawCasResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.write(&target, RawCompareAndSwap::decode(request)).await;
        reply.map(|reply| RawCasResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_checksum(
        self: Arc<Self>,
        request: RawChecksumRequest,
    ) -> Result<RawChecksumResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.executor.read(&target, RawChecksum::decode(request)).await;
        reply.map(|reply| RawChecksumResponse::from_reply(Ok(reply)))
    }

    pub(super) async fn raw_coprocessor(
        self: Arc<Self>,
        _request: RawCoprocessorRequest,
    ) -> Result<RawCoprocessorResponse, Error> {
        Err(Refusal::NoPlugin)?
    }

    pub(super) async fn unsafe_destroy_range(
        self: Arc<Self>,
        request: UnsafeDestroyRangeRequest,
    ) -> Result<UnsafeDestroyRangeResponse, Error> {
        // In other requests an empty bound means unbounded. Here a client that has forgotten to set
        // one would irrecoverably lose all of its data.
        if request.start_key.is_empty() || request.end_key.is_empty() {
            return Err(Refusal::OpenRange)?;
        }
        let start = request.start_key.into();
        let end = request.end_key.into();
        self.executor.destroy_range(&start, &end).await?;
        Ok(UnsafeDestroyRangeResponse::default())
    }
}
