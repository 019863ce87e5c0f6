//! `kivatxnpb.Txn`: the service in gRPC.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http;
use futures_util::{StreamExt, TryStreamExt};
use kiva_proto::kivatxnpb::txn_server::{Txn, TxnServer};
use kiva_proto::kivatxnpb::{
    BeginRequest, BeginResponse, CommitRequest, CommitResponse, GetRequest, GetResponse,
    HoldRequest, HoldResponse, ScanRequest, ScanResponse, SettleRequest, SettleResponse,
    WatchRequest, WatchResponse,
};
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::grpc::gateway::TXN_GRPC_PREFIX;
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use kiva_txn_service::TxnError;
use tonic::codegen::{BoxStream, Service};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Response, Status};

use crate::admission::CallOrigin;
use crate::service::{CLUSTER_HEADER, TxnService};

/// Trailer with the [name](TxnError::name) of an error. It tells the errors of the service from
/// those of the connection, which have the same status codes.
const CODE_TRAILER: &str = "kiva-code";

/// Trailer with the token of a conflict.
const RETRY_TRAILER: &str = "kiva-retry-bin";

struct GrpcTxn(Arc<TxnService>);

/// Returns the routes of all methods.
pub(crate) fn routes(service: Arc<TxnService>) -> Router {
    let server = TxnServer::new(GrpcTxn(service))
        .max_decoding_message_size(REQUEST_SIZE_MAX)
        .max_encoding_message_size(RESPONSE_SIZE_MAX);
    let serve = move |request: http::Request<Body>| {
        let response = server.clone().call(request.map(tonic::body::Body::new));
        async move {
            let Ok(response) = response.await;
            response.map(Body::new)
        }
    };
    Router::new().route(&format!("{TXN_GRPC_PREFIX}{{*method}}"), axum::routing::any(serve))
}

impl GrpcTxn {
    /// Checks the cluster of a request, and calls its method.
    async fn serve<'a, T, R, F: Future<Output = Result<R, TxnError>>>(
        &'a self,
        request: Request<T>,
        method: impl FnOnce(&'a TxnService, CallOrigin, T) -> F,
    ) -> Served<R> {
        let (headers, extensions, message) = request.into_parts();
        let expected = headers.get(CLUSTER_HEADER).map(MetadataValue::as_bytes);
        let cluster = self.0.check_cluster(expected).await.map_err(status)?;
        let result = method(&self.0, CallOrigin::of(&extensions), message).await;
        let mut response = Response::new(result.map_err(status)?);
        response.metadata_mut().insert(CLUSTER_HEADER, cluster.into());
        Ok(response)
    }
}

fn status(error: TxnError) -> Status {
    let mut trailers = MetadataMap::new();
    trailers.insert(CODE_TRAILER, MetadataValue::from_static(error.name()));
    let code = match &error {
        TxnError::Conflict { retry, .. } => {
            trailers.insert_bin(RETRY_TRAILER, MetadataValue::from_bytes(retry));
            Code::Aborted
        }
        TxnError::Unknown(_) => Code::Unknown,
        TxnError::Unavailable(_) => Code::Unavailable,
        TxnError::Invalid(_) => Code::InvalidArgument,
        TxnError::Denied(_) => Code::PermissionDenied,
        TxnError::TooOld(_) => Code::OutOfRange,
        TxnError::TooLarge(_) => Code::ResourceExhausted,
        TxnError::WrongCluster(_) => Code::FailedPrecondition,
    };
    Status::with_metadata(code, error.to_string(), trailers)
}

#[tonic::async_trait]
impl Txn for GrpcTxn {
    async fn begin(&self, request: Request<BeginRequest>) -> Served<BeginResponse> {
        self.serve(request, TxnService::begin).await
    }

    async fn get(&self, request: Request<GetRequest>) -> Served<GetResponse> {
        self.serve(request, TxnService::get).await
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Served<ScanResponse> {
        self.serve(request, TxnService::scan).await
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Served<CommitResponse> {
        self.serve(request, TxnService::commit).await
    }

    async fn settle(&self, request: Request<SettleRequest>) -> Served<SettleResponse> {
        self.serve(request, TxnService::settle).await
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Served<BoxStream<WatchResponse>> {
        let message = |event| WatchResponse { event: Some(event) };
        let response = self.serve(request, TxnService::watch).await?;
        Ok(response.map(|events| events.map_ok(message).map_err(status).boxed()))
    }

    async fn hold(&self, request: Request<HoldRequest>) -> Served<HoldResponse> {
        self.serve(request, TxnService::hold).await
    }
}
