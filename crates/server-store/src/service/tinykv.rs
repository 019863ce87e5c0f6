//! `tinykvpb.TinyKv`: the protocol of TinyKV, which TinySQL speaks.
//!
//! It is a subset of TiKV's protocol under other names, so each method calls its namesake in
//! [`StoreService`]. Three methods convert messages with other numbers.

use kiva_api::wire::StoreResponse;
use kiva_proto::tikvpb::tikv_server::Tikv;
use kiva_proto::tinykvpb::tiny_kv_server::{TinyKv, TinyKvServer};
use kiva_proto::tinykvpb::*;
use kiva_proto::{coprocessor, kvrpcpb};
use kiva_server_rpc::delegate_methods;
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use tonic::{Code, Request, Response, Status};

use super::store::StoreService;

/// Service of a store under the names of TinyKV.
pub(crate) struct TinyKvStore(StoreService);

/// Service for the routes of a store's port.
pub(crate) fn store_server(service: StoreService) -> TinyKvServer<TinyKvStore> {
    TinyKvServer::new(TinyKvStore(service))
        .max_decoding_message_size(REQUEST_SIZE_MAX)
        .max_encoding_message_size(RESPONSE_SIZE_MAX)
}

#[tonic::async_trait]
impl TinyKv for TinyKvStore {
    delegate_methods! {
        kv_get(kvrpcpb::GetRequest) -> kvrpcpb::GetResponse;
        kv_scan(kvrpcpb::ScanRequest) -> kvrpcpb::ScanResponse;
        kv_commit(kvrpcpb::CommitRequest) -> kvrpcpb::CommitResponse;
        kv_batch_rollback(kvrpcpb::BatchRollbackRequest) -> kvrpcpb::BatchRollbackResponse;
        kv_resolve_lock(kvrpcpb::ResolveLockRequest) -> kvrpcpb::ResolveLockResponse;
        raw_get(kvrpcpb::RawGetRequest) -> kvrpcpb::RawGetResponse;
        raw_put(kvrpcpb::RawPutRequest) -> kvrpcpb::RawPutResponse;
        raw_delete(kvrpcpb::RawDeleteRequest) -> kvrpcpb::RawDeleteResponse;
        coprocessor(coprocessor::Request) -> coprocessor::Response;
    }

    async fn kv_prewrite(
        &self,
        request: Request<PrewriteRequest>,
    ) -> Served<kvrpcpb::PrewriteResponse> {
        let (metadata, extensions, request) = request.into_parts();
        match prewrite_request(request) {
            Ok(request) => {
                self.0.kv_prewrite(Request::from_parts(metadata, extensions, request)).await
            }
            Err(reason) => {
                let mut response = kvrpcpb::PrewriteResponse::default();
                response.refuse(reason);
                Ok(Response::new(response))
            }
        }
    }

    async fn kv_check_txn_status(
        &self,
        request: Request<CheckTxnStatusRequest>,
    ) -> Served<CheckTxnStatusResponse> {
        let response = self.0.kv_check_txn_status(request.map(status_request)).await?;
        status_response(response.into_inner()).map(Response::new)
    }

    async fn raw_scan(&self, request: Request<RawScanRequest>) -> Served<RawScanResponse> {
        match self.0.raw_scan(request.map(scan_request)).await {
            // This protocol has a field for a refusal.
            Err(refusal) if refusal.code() == Code::InvalidArgument => {
                let error = refusal.message().to_owned();
                Ok(Response::new(RawScanResponse { error, ..Default::default() }))
            }
            answer => Ok(answer?.map(scan_response)),
        }
    }
}

/// Converts a prewrite, or returns the reason for its refusal.
fn prewrite_request(request: PrewriteRequest) -> Result<kvrpcpb::PrewriteRequest, String> {
    let PrewriteRequest { context, mutations, primary_lock, start_version, lock_ttl } = request;
    let mutations = mutations.into_iter().map(|Mutation { op, key, value }| {
        let op = match Op::try_from(op) {
            Ok(Op::Put) => kvrpcpb::Op::Put,
            Ok(Op::Del) => kvrpcpb::Op::Del,
            Ok(Op::Lock) => kvrpcpb::Op::Lock,
            Ok(Op::Rollback) | Err(_) => {
                return Err(format!("a prewrite has the operation {op}: send Put, Del or Lock"));
            }
        };
        Ok(kvrpcpb::Mutation { op: op.into(), key, value, ..Default::default() })
    });
    Ok(kvrpcpb::PrewriteRequest {
        context,
        mutations: mutations.collect::<Result<_, _>>()?,
        primary_lock,
        start_version,
        lock_ttl,
        ..Default::default()
    })
}

/// Converts a status check. Without a timestamp of the caller it never pushes the transaction.
fn status_request(request: CheckTxnStatusRequest) -> kvrpcpb::CheckTxnStatusRequest {
    let CheckTxnStatusRequest { context, primary_key, lock_ts, current_ts } = request;
    kvrpcpb::CheckTxnStatusRequest {
        context,
        primary_key,
        lock_ts,
        current_ts,
        // The response cannot say "not found yet".
        rollback_if_not_exist: true,
        ..Default::default()
    }
}

/// Converts the status of a transaction. A refusal becomes a gRPC status: the response has no field
/// for it, and an empty one would make the client roll back a transaction that may have committed.
fn status_response(
    response: kvrpcpb::CheckTxnStatusResponse,
) -> Result<CheckTxnStatusResponse, Status> {
    let kvrpcpb::CheckTxnStatusResponse {
        region_error,
        error,
        lock_ttl,
        commit_version,
        action,
        ..
    } = response;
    match error {
        None => Ok(CheckTxnStatusResponse { region_error, lock_ttl, commit_version, action }),
        Some(error) => Err(Status::failed_precondition(error.abort)),
    }
}

fn scan_request(request: RawScanRequest) -> kvrpcpb::RawScanRequest {
    let RawScanRequest { context, start_key, limit, cf } = request;
    kvrpcpb::RawScanRequest { context, start_key, limit, cf, ..Default::default() }
}

fn scan_response(response: kvrpcpb::RawScanResponse) -> RawScanResponse {
    let kvrpcpb::RawScanResponse { region_error, kvs } = response;
    RawScanResponse { region_error, error: String::new(), kvs }
}
