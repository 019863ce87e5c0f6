//! One accepted connection, from its handshake to its end.

use std::convert::Infallible;
use std::future::{pending, ready};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};

use axum::http::{Request, Response};
use futures_util::future::{Either, OptionFuture};
use futures_util::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use kiva_net::coalesce_writes;
use tracing::{debug, warn};

use super::connections::{ConnectionSlot, evicted};
use super::front::Affinity;
use super::security::{self, RequestGuard, SecuredConnection};
use super::{AcceptedConnection, PortLimits, PortService, Shutdown};
use crate::access::AccessDenied;
use crate::call_memory::CallMemory;
use crate::connection_memory::{ConnectionKind, ConnectionMemory};
use crate::limits::{
    ANONYMOUS_STREAMS_MAX, ANONYMOUS_WINDOW, CONNECTION_WINDOW, ERROR_RESETS_MAX,
    HANDSHAKE_TIMEOUT, HEADER_READ_TIMEOUT, HEADERS_SIZE_MAX, HTTP_FRAME_SIZE, KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT, PENDING_RESETS_MAX, REFUSAL_LOG_INTERVAL, STREAM_WINDOW, STREAMS_MAX,
};
use crate::read_budget::{FirstBytes, with_read_budget};
use crate::request_memory::CountedRequest;
use crate::response_memory::{CountedResponse, backpressure};
use crate::throttle::is_due;

/// State that the requests of a connection share.
struct OpenConnection {
    affinity: Affinity,
    port_service: PortService,
    guard: RequestGuard,
    limits: Arc<PortLimits>,
    slot: Option<ConnectionSlot>,
    memory: Arc<ConnectionMemory>,
    has_request: AtomicBool,
}

/// Serves one connection until it closes, or until its requests are answered after a requested
/// shutdown.
pub(super) async fn handle_connection(
    affinity: Affinity,
    connection: AcceptedConnection,
    port_service: PortService,
    mut shutdown: Shutdown,
) {
    let AcceptedConnection { stream, security, limits, slot, load: _load } = connection;
    let stream = match stream.attach() {
        Ok(stream) => stream,
        Err(error) => return debug!(%error, "failed to accept a connection"),
    };
    let addresses = stream.addresses();
    let secured = tokio::select! {
        biased;
        secured = security.secure(stream, &affinity) => secured,
        () = evicted(slot.as_ref()) => return warn_of_limit(&limits, "closing an unused one"),
        () = shutdown.requested() => None,
    };
    let Some(SecuredConnection { stream, guard, certificate, count: _count }) = secured else {
        return;
    };
    let kind = if guard.is_anonymous() {
        slot.iter().for_each(ConnectionSlot::mark_anonymous);
        ConnectionKind::Anonymous
    } else {
        port_service.admission.clone().map_or(ConnectionKind::Other, ConnectionKind::Store)
    };
    let memory = limits.memory.connection(kind);
    let has_request = AtomicBool::new(false);
    let open = OpenConnection { affinity, port_service, guard, limits, slot, memory, has_request };
    let (stream, flusher) = coalesce_writes(stream);
    let http = open.http_builder();
    let service = service_fn(|request| open.serve(request));
    let served = with_read_budget(stream, async |mut socket| {
        socket.mask = open.port_service.front.is_some().then(Default::default);
        let first_bytes = socket.first_bytes();
        let mut http_connection = pin!(http.serve_connection(TokioIo::new(socket), service));
        let ended = tokio::select! {
            ended = http_connection.as_mut() => ended,
            () = security::revoked(certificate) => Ok(()),
            () = open.silent(&first_bytes) => Err("it has sent no request".into()),
            () = evicted(open.slot.as_ref()) => {
                warn_of_limit(&open.limits, "closing an unused one");
                Ok(())
            }
            () = open.memory.overdue() => {
                if let Some((peer, _)) = addresses
                    && is_due(format!("{} unread", peer.ip()), REFUSAL_LOG_INTERVAL)
                {
                    warn!(%peer, "closing a connection: its client does not read its responses");
                }
                Ok(())
            }
            () = shutdown.requested() => {
                http_connection.as_mut().graceful_shutdown();
                http_connection.await
            }
        };
        (ended, first_bytes)
    });
    let (ended, first_bytes) = match flusher.drive(served).await {
        Ok(served) => served,
        Err(error) => return debug!(%error, "connection closed"),
    };
    if first_bytes.is_tls()
        && let Some((peer, address)) = addresses
    {
        // Logged once: such a client retries all the time, and its own error message says little.
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            warn!(%peer, %address, "a client speaks TLS, but TLS is off on this port");
        });
    }
    if let Err(error) = ended {
        // Disconnects and malformed input are routine.
        debug!(%error, "connection closed");
    }
}

impl OpenConnection {
    fn http_builder(&self) -> auto::Builder<Affinity> {
        let mut http = auto::Builder::new(self.affinity.clone());
        http.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
        http.http2()
            .timer(TokioTimer::new())
            .max_header_list_size(HEADERS_SIZE_MAX)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT);
        if self.memory.is_anonymous() {
            http.http1().max_buf_size(HEADERS_SIZE_MAX as usize);
            http.http2()
                .initial_stream_window_size(ANONYMOUS_WINDOW)
                .initial_connection_window_size(ANONYMOUS_WINDOW)
                .max_concurrent_streams(ANONYMOUS_STREAMS_MAX);
        } else {
            http.http2()
                .initial_stream_window_size(STREAM_WINDOW)
                .initial_connection_window_size(CONNECTION_WINDOW)
                .max_frame_size(HTTP_FRAME_SIZE)
                .max_concurrent_streams(STREAMS_MAX)
                .max_pending_accept_reset_streams(PENDING_RESETS_MAX)
                .max_local_error_reset_streams(ERROR_RESETS_MAX);
        }
        http
    }

    /// Checks a request and serves it, with its memory counted in both directions.
    fn serve(
        &self,
        mut request: Request<Incoming>,
    ) -> impl Future<Output = Result<Response<CountedResponse>, Infallible>> + Send + use<> {
        self.has_request.store(true, Ordering::Relaxed);
        let call = CallMemory::open(self.memory.clone(), &mut request);
        let mut request = request.map(|body| CountedRequest::new(body, call.clone()));
        let served = match self.admit(&mut request) {
            Ok(()) => {
                Either::Left(self.affinity.service(&self.port_service, &request).serve(request))
            }
            Err(denied) => Either::Right(ready(Ok(denied.into_response(request.headers())))),
        };
        let served = OptionFuture::from(backpressure(&call)).then(|_| served);
        served.map_ok(|response| call.finish(response).map(|body| CountedResponse::new(body, call)))
    }

    fn admit<B>(&self, request: &mut Request<B>) -> Result<(), AccessDenied> {
        self.guard.admit(request, self.port_service.users.as_ref())?;
        let Some(slot) = &self.slot else { return Ok(()) };
        slot.on_call(|| self.guard.caller(request)).map_err(|limit| {
            warn_of_limit(&self.limits, "refusing the calls of a new client");
            AccessDenied::TooManyConnections(limit)
        })
    }

    /// Resolves if the client has not begun in time. One that speaks HTTP/2 may stay idle as long
    /// as it answers pings, because gRPC clients connect ahead of their calls.
    async fn silent(&self, first_bytes: &FirstBytes) {
        self.limits.memory.clock().sleep(HANDSHAKE_TIMEOUT).await;
        let may_idle = first_bytes.has_preface() && !self.memory.is_anonymous();
        if may_idle || self.has_request.load(Ordering::Relaxed) {
            pending::<()>().await;
        }
    }
}

/// Logs what is done about too many connections, unless that was logged a moment ago.
pub(super) fn warn_of_limit(limits: &PortLimits, action: &str) {
    if is_due(format!("connections {action}"), REFUSAL_LOG_INTERVAL) {
        let limit = limits.connections.clients_max();
        warn!(limit, "too many connections: {action}");
    }
}
