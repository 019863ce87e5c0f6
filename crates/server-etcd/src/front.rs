//! Routes requests for etcd's API to its services, before a port forwards anything to the
//! scheduler's leader.

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Request, Response};
use futures_util::future::BoxFuture;
use kiva_etcd::EtcdError;
use kiva_server_rpc::grpc::gateway::is_txn_path;
use kiva_server_rpc::grpc::is_grpc;
use kiva_server_rpc::monitor::log_level;
use kiva_server_rpc::runtime::FrontService;
use kiva_server_transport::network::GROUP_HEADER;
use tokio::time::timeout;
use tower::Service;

use crate::error::status;
use crate::host::EtcdHandle;
use crate::http;
#[cfg(feature = "etcd")]
use crate::service::{EtcdApi, gateway};

/// Beginnings of the paths that a scheduler's port leaves to etcd's API. `/health` is not among
/// them: the scheduler has its own.
const PATHS: [&str; 7] =
    ["/etcdserverpb.", "/v3", "/version", "/livez", "/ready", "/metrics", "/log-level"];

/// Client port on one runtime.
pub struct ClientFront {
    host: EtcdHandle,
    http: Router,
    #[cfg(feature = "etcd")]
    api: EtcdApi,
}

impl ClientFront {
    /// Creates the front on the current runtime.
    pub fn start(host: EtcdHandle) -> Arc<Self> {
        let http = if host.config.is_standalone() {
            // Everything else that changes such a member is subject to etcd's users and roles.
            http::routes(host.clone())
        } else {
            http::routes(host.clone()).merge(log_level::routes())
        };
        Arc::new(Self {
            http,
            #[cfg(feature = "etcd")]
            api: EtcdApi::start(host.clone()),
            host,
        })
    }
}

impl FrontService for ClientFront {
    fn claims(&self, path: &str, _: &HeaderMap) -> bool {
        // The transaction service explains by itself that there are no stores.
        (self.host.config.is_standalone() && !is_txn_path(path))
            || PATHS.iter().any(|start| path.starts_with(start))
    }

    fn cors_origins(&self) -> &[String] {
        &self.host.config.cors_origins
    }

    fn serve(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        if request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
            #[cfg(feature = "etcd")]
            return Box::pin(async move { Ok(self.api.serve_grpc(request).await) });
            #[cfg(not(feature = "etcd"))]
            return Box::pin(async {
                Ok(tonic::Status::unimplemented("built without the feature `etcd`").into_http())
            });
        }
        #[cfg(feature = "etcd")]
        if let Some(method) = gateway::method(request.uri().path()) {
            return Box::pin(async move { Ok(gateway::serve(&self.api, method, request).await) });
        }
        Box::pin(self.http.clone().call(request))
    }
}

/// Peer port: Raft messages of the group, and forwarded commands.
pub struct PeerFront(pub EtcdHandle);

impl FrontService for PeerFront {
    fn claims(&self, path: &str, headers: &HeaderMap) -> bool {
        path.starts_with("/kivaetcdpb.") || headers.contains_key(GROUP_HEADER)
    }

    fn serve(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        Box::pin(async move {
            let group = match self.0.group.get() {
                Some(group) => Ok(group),
                None => timeout(kiva_server_transport::limits::LINK_TIMEOUT, self.0.opened()).await,
            };
            match group {
                Ok(group) => group.peers.clone().call(request).await,
                Err(_) => Ok(status(EtcdError::NO_LEADER).into_http()),
            }
        })
    }
}
