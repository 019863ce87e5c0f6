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

/// Defines methods that decode a command, pass it to a method of `self`, and encode the reply.
macro_rules! methods {
    ($($name:ident($request:ty) -> $response:ty = $($run:ident).+($command:ty);)*) => {$(
        pub(super) async fn $name(self: Arc<Self>, request: $request) -> Result<$response, Error> {
            let target = self.target(&request.context);
            let reply = self.$($run).+(&target, <$command>::decode(request)).await;
            reply.map(|reply| <$response>::from_reply(Ok(reply)))
        }
    )*};
}

impl Methods {
    methods! {
        raw_batch_get(RawBatchGetRequest) -> RawBatchGetResponse = executor.read(RawBatchGet);
        raw_get_key_ttl(RawGetKeyTtlRequest) -> RawGetKeyTtlResponse = executor.read(RawGetTtl);
        raw_batch_delete(RawBatchDeleteRequest) -> RawBatchDeleteResponse
            = dispatch(RawBatchDelete);
        raw_delete_range(RawDeleteRangeRequest) -> RawDeleteRangeResponse
            = dispatch(RawDeleteRange);
        raw_scan(RawScanRequest) -> RawScanResponse = executor.read(RawScan);
        raw_batch_scan(RawBatchScanRequest) -> RawBatchScanResponse = executor.read(RawBatchScan);
        raw_compare_and_swap(RawCasRequest) -> RawCasResponse = dispatch(RawCompareAndSwap);
        raw_checksum(RawChecksumRequest) -> RawChecksumResponse = executor.read(RawChecksum);
    }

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

    pub(super) fn raw_put(
        self: Arc<Self>,
        request: RawPutRequest,
    ) -> impl MethodFuture<RawPutResponse> {
        let target = self.target(&request.context);
        let command = RawBatchPut::from(RawPut::decode(request));
        async move {
            self.dispatch(&target, command).await.map(|reply| RawPutResponse::from_reply(Ok(reply)))
        }
    }

    pub(super) async fn raw_batch_put(
        self: Arc<Self>,
        request: RawBatchPutRequest,
    ) -> Result<RawBatchPutResponse, Error> {
        let target = self.target(&request.context);
        Ok(RawBatchPutResponse::from_reply(match RawBatchPut::decode(request) {
            Ok(command) => self.dispatch(&target, command).await.map(Ok)?,
            Err(refusal) => Err(refusal),
        }))
    }

    pub(super) async fn raw_delete(
        self: Arc<Self>,
        request: RawDeleteRequest,
    ) -> Result<RawDeleteResponse, Error> {
        let target = self.target(&request.context);
        let reply = self.dispatch(&target, RawBatchDelete::from(RawDelete::decode(request))).await;
        reply.map(|reply| RawDeleteResponse::from_reply(Ok(reply)))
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
