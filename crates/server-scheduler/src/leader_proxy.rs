//! Forwards requests to the leader of the scheduler.
//!
//! A member of the scheduler serves requests itself while it leads. Otherwise it forwards every
//! call to the leader, streams included, so that clients may connect to any member. While there is
//! no leader a call waits: an election takes less time than the retry of most clients.
//!
//! A call is forwarded only once. If it reaches a former leader, that sends it back. A stream
//! then fails, and any other call is tried again.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use axum::body::{Body, to_bytes};
use axum::http::header::{
    CONNECTION, CONTENT_TYPE, HOST, TE, TRANSFER_ENCODING, UPGRADE, USER_AGENT,
};
use axum::http::{Request, Response, StatusCode, Version};
use axum::response::IntoResponse;
use axum::{Json, Router};
use futures_util::future::BoxFuture;
use kiva_base::{Clock, IgnorePoison};
use kiva_net::{ConnectionDeadlines, Dialer};
use kiva_scheduler::LeadershipLost;
use kiva_server_rpc::access::{FORWARDED, mark_forwarded};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::grpc::{is_client_streaming, is_grpc};
use kiva_server_rpc::http;
use kiva_server_rpc::limits::REQUEST_SIZE_MAX;
use kiva_server_rpc::runtime::PortService;
use serde_json::json;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;
use tonic::transport::Channel;
use tower::{Service, ServiceExt};

use crate::limits::{LEADER_RETRY_INTERVAL, LEADER_WAIT_MAX, MISDIRECTED_WAIT};

/// Path of the standard health service, which every member also serves.
const HEALTH: &str = "/grpc.health.v1.Health/";

/// User agent of a forwarded call that had none. The channel would otherwise name its library.
pub(crate) const NO_AGENT: &str = "kiva-none";

/// Header of the response to a forwarded call that has reached a follower, and was not executed.
const MISDIRECTED: &str = "kiva-misdirected";

/// Calls that a new leader serves before it has loaded the regions: those by which clients find it,
/// learn the API version and get timestamps, and by which nodes confirm its clock.
const EARLY_CALLS: [&str; 6] = [
    "/pdpb.PD/Tso",
    "/pdpb.PD/GetMembers",
    "/pdpb.PD/GetClusterInfo",
    "/kivapb.Cluster/GetSettings",
    "/kivapb.Cluster/ReportVersion",
    "/kivapb.Cluster/Enrol",
];

/// Destination of the requests to a member's port.
#[derive(Clone)]
pub(crate) enum LeaderRoute {
    /// Local services: this member leads.
    Local(PortService),
    /// The same while it loads the regions, for which most calls have to wait.
    Loading(PortService),
    /// Another member leads. Its address is looked up for each attempt, because it may change.
    Remote(AddressLookup),
    /// No member leads, with the reason for clients that have waited long enough.
    NoLeader(Arc<str>),
}

/// Lookup of an address, if it is known.
pub(crate) type AddressLookup = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// Service of a member's port. Clones share the connection to the leader.
#[derive(Clone)]
pub(crate) struct LeaderProxy {
    dialer: Dialer,
    route: watch::Receiver<LeaderRoute>,
    connection: Arc<Mutex<Option<(String, Channel)>>>,
}

/// Request body, which can be sent again unless it is a stream.
enum RetryableBody {
    Once(Option<Body>),
    Buffered(axum::body::Bytes),
}

impl RetryableBody {
    fn next(&mut self) -> Option<Body> {
        match self {
            Self::Once(body) => body.take(),
            Self::Buffered(bytes) => Some(Body::from(bytes.clone())),
        }
    }
}

impl LeaderProxy {
    /// Creates a proxy that follows `route`, and connects to the leader with `dialer`.
    pub(crate) fn new(dialer: Dialer, route: watch::Receiver<LeaderRoute>) -> Self {
        Self { dialer, route, connection: Arc::default() }
    }

    /// Serves gRPC and HTTP requests through the proxy.
    pub(crate) fn into_port_service(self) -> PortService {
        let router = Router::new().fallback_service(self);
        PortService::from_router(router)
    }

    async fn serve(mut self, request: Request<Body>) -> Response<Body> {
        let is_grpc = request.headers().get(CONTENT_TYPE).is_some_and(is_grpc);
        let route = self.route.borrow_and_update().clone();
        if let LeaderRoute::Local(port_service) = route {
            return serve_locally(port_service, request).await;
        }
        let path = request.uri().path();
        // Endless requests can be sent only once.
        let is_stream = match is_client_streaming(path) {
            Some(is_stream) => is_stream,
            None if !is_grpc || path.starts_with(HEALTH) => false,
            // No member has this method. The body of the request may never end, so it is not read.
            None => return kiva_server_rpc::grpc::unsupported::response(path),
        };
        let (head, body) = request.into_parts();
        let mut retryable = if is_stream {
            RetryableBody::Once(Some(body))
        } else {
            match to_bytes(body, REQUEST_SIZE_MAX).await {
                Ok(bytes) => RetryableBody::Buffered(bytes),
                Err(error) => return unavailable_response(is_grpc, &error.to_string()),
            }
        };
        let arrived = SystemClock.now();
        let mut give_up = pin!(sleep(LEADER_WAIT_MAX));
        let mut reason: Arc<str> = LeadershipLost.to_string().into();
        loop {
            let route = self.route.borrow_and_update().clone();
            let is_forwarded = head.headers.contains_key(FORWARDED);
            match route {
                LeaderRoute::Loading(_) if !is_early(head.uri.path()) => {
                    reason = "not leader: this scheduler member still loads the regions".into();
                }
                LeaderRoute::Local(port_service) | LeaderRoute::Loading(port_service) => {
                    let Some(body) = retryable.next() else { break };
                    return serve_locally(port_service, Request::from_parts(head, body)).await;
                }
                LeaderRoute::Remote(find) if !is_forwarded => {
                    let address = find().unwrap_or_default();
                    if let Some(channel) = self.connection_to(&address).await {
                        let Some(body) = retryable.next() else { break };
                        match forward(channel, Request::from_parts(head.clone(), body)).await {
                            Some(answer) if !is_stream && is_misdirected(&answer) => {}
                            Some(answer) => return answer,
                            None => self.disconnect(&address),
                        }
                    }
                }
                LeaderRoute::Remote(_) if SystemClock.now() - arrived < MISDIRECTED_WAIT => {}
                LeaderRoute::Remote(_) => {
                    let refusal = unavailable_response(is_grpc, &LeadershipLost.to_string());
                    return ([(MISDIRECTED, "1")], refusal).into_response();
                }
                LeaderRoute::NoLeader(known) => reason = known,
            }
            tokio::select! {
                () = &mut give_up => break,
                changed = self.route.changed() => if changed.is_err() { break },
                // The leader may have been unreachable for a moment only.
                () = sleep(LEADER_RETRY_INTERVAL) => {}
            }
        }
        unavailable_response(is_grpc, &reason)
    }

    /// Connection to the leader, reused while its address stays the same.
    async fn connection_to(&self, address: &str) -> Option<Channel> {
        let known = self.connection.lock().ignore_poison().clone();
        if let Some((_, channel)) = known.filter(|(known, _)| known == address) {
            return Some(channel);
        }
        let endpoint = ConnectionDeadlines::PROXY.endpoint(http::url(address)).ok()?;
        let channel = self.dialer.connect(&endpoint).await.ok()?;
        let mut connection = self.connection.lock().ignore_poison();
        *connection = Some((address.to_owned(), channel.clone()));
        Some(channel)
    }

    fn disconnect(&self, address: &str) {
        let mut connection = self.connection.lock().ignore_poison();
        connection.take_if(|(known, _)| known == address);
    }
}

fn is_misdirected(answer: &Response<Body>) -> bool {
    answer.headers().contains_key(MISDIRECTED)
}

fn is_early(path: &str) -> bool {
    EARLY_CALLS.contains(&path) || path.starts_with(HEALTH)
}

async fn serve_locally(mut port_service: PortService, request: Request<Body>) -> Response<Body> {
    match port_service.call(request).await {
        Ok(answer) => answer,
        Err(never) => match never {},
    }
}

/// Sends a request to another member. `None` when the member is unreachable.
async fn forward(channel: Channel, request: Request<Body>) -> Option<Response<Body>> {
    let mut request = request.map(tonic::body::Body::new);
    let version = std::mem::replace(request.version_mut(), Version::HTTP_2);
    let headers = request.headers_mut();
    if version != Version::HTTP_2 {
        // These headers belong to the incoming connection.
        for name in [CONNECTION, HOST, TE, TRANSFER_ENCODING, UPGRADE] {
            headers.remove(name);
        }
    }
    headers.entry(USER_AGENT).or_insert(axum::http::HeaderValue::from_static(NO_AGENT));
    mark_forwarded(&mut request);
    let answer = match channel.oneshot(request).await {
        Ok(answer) => answer,
        Err(error) => {
            tracing::debug!(%error, "failed to forward a request to the leader");
            return None;
        }
    };
    let mut answer = answer.map(Body::new);
    *answer.version_mut() = version;
    Some(answer)
}

/// Response to a request that no member has served.
fn unavailable_response(is_grpc: bool, reason: &str) -> Response<Body> {
    if is_grpc {
        Status::unavailable(reason).into_http()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, Json(json!({ "error": reason }))).into_response()
    }
}

impl Service<Request<Body>> for LeaderProxy {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let front = self.clone();
        Box::pin(async move { Ok(front.serve(request).await) })
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a member with a fixed route, and returns its address.
    async fn member(route: LeaderRoute) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        kiva_server_rpc::runtime::spawn(async move {
            let route = watch::Sender::new(route);
            let proxy = LeaderProxy::new(Dialer::default(), route.subscribe());
            axum::serve(listener, Router::new().fallback_service(proxy)).await.unwrap();
        });
        address
    }

    #[tokio::test]
    async fn a_call_that_reaches_a_former_leader_goes_on_to_the_new_one() {
        let echo = PortService::from_router(Router::new().fallback(async |body: String| body));
        let leader = member(LeaderRoute::Local(echo)).await;
        let former = member(LeaderRoute::Remote(Arc::new(|| None))).await;
        let leaders = Mutex::new([former, leader].into_iter());
        let route = LeaderRoute::Remote(Arc::new(move || leaders.lock().unwrap().next()));
        let route = watch::Sender::new(route);
        let proxy = LeaderProxy::new(Dialer::default(), route.subscribe());
        let answer = proxy.serve(Request::post("/").body("call".into()).unwrap()).await;
        assert_eq!(to_bytes(answer.into_body(), 1024).await.unwrap(), "call");
    }

    #[tokio::test]
    async fn a_client_connects_and_gets_timestamps_while_the_leader_loads_its_regions() {
        let any = PortService::from_router(Router::new().fallback(async || "served"));
        let route = watch::Sender::new(LeaderRoute::Loading(any));
        for path in ["/pdpb.PD/GetMembers", "/kivapb.Cluster/GetSettings", "/pdpb.PD/Tso"] {
            let proxy = LeaderProxy::new(Dialer::default(), route.subscribe());
            let answer = proxy.serve(Request::post(path).body(Body::empty()).unwrap()).await;
            assert_eq!(to_bytes(answer.into_body(), 1024).await.unwrap(), "served", "{path}");
        }
    }
}
