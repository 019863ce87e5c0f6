//! `kivatxnpb.Txn`: the service in gRPC.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http;
use futures_util::{StreamExt, TryStreamExt};
use kiva_proto::kivatxnpb::txn_server::{Txn, TxnServer};
use kiva_proto::kivatxnpb::{
    BeginRequest, BeginResponse, CommitRequest, CommitResponse, GetRequest, GetResponse,
    ScanRequest, ScanResponse, SettleRequest, SettleResponse, WatchRequest, WatchResponse,
};
use kiva_server_rpc::grpc::Served;
use kiva_server_rpc::grpc::gateway::TXN_GRPC_PREFIX;
use kiva_server_rpc::limits::{REQUEST_SIZE_MAX, RESPONSE_SIZE_MAX};
use tonic::codegen::{BoxStream, Service};
use tonic::{Request, Response, Status};

use crate::admission::CallOrigin;
use crate::service::TxnService;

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

fn origin<T>(request: &Request<T>) -> CallOrigin {
    CallOrigin::of(request.extensions())
}

#[tonic::async_trait]
impl Txn for GrpcTxn {
    async fn begin(&self, request: Request<BeginRequest>) -> Served<BeginResponse> {
        Ok(Response::new(self.0.begin(origin(&request), request.into_inner()).await?))
    }

    async fn get(&self, request: Request<GetRequest>) -> Served<GetResponse> {
        Ok(Response::new(self.0.get(origin(&request), request.into_inner()).await?))
    }

    async fn scan(&self, request: Request<ScanRequest>) -> Served<ScanResponse> {
        Ok(Response::new(self.0.scan(origin(&request), request.into_inner()).await?))
    }

    async fn commit(&self, request: Request<CommitRequest>) -> Served<CommitResponse> {
        Ok(Response::new(self.0.commit(origin(&request), request.into_inner()).await?))
    }

    async fn settle(&self, request: Request<SettleRequest>) -> Served<SettleResponse> {
        Ok(Response::new(self.0.settle(origin(&request), request.into_inner()).await?))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Served<BoxStream<WatchResponse>> {
        let events = self.0.watch(origin(&request), request.into_inner()).await?;
        let responses = events.map_ok(|event| WatchResponse { event: Some(event) });
        Ok(Response::new(responses.map_err(Status::from).boxed()))
    }
}
