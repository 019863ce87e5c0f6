//! Routes of etcd's gRPC services and of their JSON gateway.

use std::pin::pin;
use std::sync::OnceLock;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response};
use kiva_etcd::EtcdError;
use kiva_etcd::limits::REQUEST_TIMEOUT;
use kiva_net::Identity;
use kiva_proto::etcdserverpb::auth_server::AuthServer;
use kiva_proto::etcdserverpb::cluster_server::ClusterServer;
use kiva_proto::etcdserverpb::kv_server::KvServer;
use kiva_proto::etcdserverpb::lease_server::LeaseServer;
use kiva_proto::etcdserverpb::maintenance_server::MaintenanceServer;
use kiva_proto::etcdserverpb::watch_server::WatchServer;
use kiva_proto::kivaetcdpb::migration_server::MigrationServer;
use kiva_proto::v3electionpb::election_server::ElectionServer;
use kiva_proto::v3lockpb::lock_server::LockServer;
use kiva_server_rpc::access::Caller;
use kiva_server_rpc::runtime::spawn;
use kiva_server_rpc::wake_batch::WakeBatch;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::Service;

use super::list::ListResult;
use super::{CERTIFICATE_USER, EtcdService, REQUIRES_LEADER, RESTRICTED, status};
use crate::counts::calls::RuntimeCalls;
use crate::host::EtcdHandle;
use crate::limits::ETCD_REQUEST_SLACK;

/// etcd's API on one runtime.
pub(crate) struct EtcdApi {
    host: EtcdHandle,
    wakeups: WakeBatch,
    calls: RuntimeCalls,
    grpc: OnceLock<EtcdRoutes>,
}

/// Services of an open replica. The busiest one is called without a router.
struct EtcdRoutes {
    kv: KvServer<EtcdService>,
    others: Routes,
}

impl EtcdApi {
    /// Creates the API on the current runtime.
    pub(crate) fn start(host: EtcdHandle) -> Self {
        let wakeups = WakeBatch::default();
        spawn(host.stop.supervisor().task("the delivery of answers", wakeups.driver()));
        Self { calls: host.metrics.calls.add_runtime(), host, wakeups, grpc: OnceLock::new() }
    }

    /// Serves a gRPC call on a connection's task.
    pub(crate) async fn serve_grpc(&self, request: Request<Body>) -> Response<Body> {
        let call = self.calls.start(request.uri().path());
        call.respond(self.wakeups.wait_for(pin!(self.call(request))).await).map(Body::new)
    }

    /// Returns the size limit of a message.
    pub(super) fn message_size_max(&self) -> usize {
        self.host.config.max_request_bytes as usize + ETCD_REQUEST_SLACK
    }

    /// Serves a gRPC call.
    pub(super) async fn call(&self, mut request: Request<Body>) -> Response<tonic::body::Body> {
        if self.grpc.get().is_none()
            && let Some(disabled) = self.host.awaits_upgrade()
        {
            return Status::failed_precondition(disabled.to_string()).into_http();
        }
        if self.host.config.has_certificate_users {
            let name = request.extensions().get::<Identity>().map(|it| it.name.as_bytes());
            // Always set, which replaces a value that the client has sent.
            let name = name.and_then(|name| HeaderValue::from_bytes(name).ok());
            let name = name.unwrap_or(HeaderValue::from_static(""));
            request.headers_mut().insert(CERTIFICATE_USER, name);
        }
        let caller =
            request.extensions().get::<Caller>().map(|it| (it.clone(), request.uri().clone()));
        if caller.as_ref().is_some_and(|(caller, _)| caller.restricted_name().is_some()) {
            request.headers_mut().insert(RESTRICTED, HeaderValue::from_static("1"));
        }
        let routes = match self.grpc.get() {
            Some(routes) => Some(routes),
            None => Box::pin(timeout(REQUEST_TIMEOUT, self.routes())).await.ok(),
        };
        let lacks_leader = self.host.phase.borrow().is_leaderless
            && request.headers().get(REQUIRES_LEADER).is_some_and(|it| it == "true");
        let Some(routes) = routes.filter(|_| !lacks_leader) else {
            return status(EtcdError::NO_LEADER).into_http();
        };
        let is_kv = request.uri().path().starts_with("/etcdserverpb.KV/");
        let request = request.map(|body| self.calls.receive(body));
        let Ok(mut response) = if is_kv {
            routes.kv.clone().call(request.map(tonic::body::Body::new)).await
        } else {
            routes.others.clone().call(request).await
        };
        if let Some((caller, uri)) = caller
            && Status::from_header_map(response.headers())
                .is_some_and(|it| it.code() == Code::PermissionDenied)
        {
            caller.record_refusal(uri.path(), "make this call with these keys of etcd's API");
        }
        let Some(list) = response.extensions_mut().remove::<ListResult>() else { return response };
        list.into_response().map(tonic::body::Body::new)
    }

    async fn routes(&self) -> &EtcdRoutes {
        let group = self.host.opened().await.clone();
        // A group with keys goes on serving while the leader of the scheduler is not upgraded.
        if group.member.local_view().is_ok_and(|view| view.state.revision == 1) {
            self.host.with_all_pairs().await;
        }
        let service = EtcdService {
            host: self.host.clone(),
            member: group.member.clone(),
            group,
            wakeups: self.wakeups.clone(),
        };
        let limit = self.message_size_max();
        let (_, health) = tonic_health::server::health_reporter();
        self.grpc.get_or_init(|| EtcdRoutes {
            kv: KvServer::new(service.clone()).max_decoding_message_size(limit),
            others: Routes::new(health)
                .add_service(WatchServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(LeaseServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(ClusterServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(
                    MaintenanceServer::new(service.clone()).max_decoding_message_size(limit),
                )
                .add_service(AuthServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(LockServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(ElectionServer::new(service.clone()).max_decoding_message_size(limit))
                .add_service(MigrationServer::new(service.clone()).max_decoding_message_size(limit))
                .prepare(),
        })
    }
}
