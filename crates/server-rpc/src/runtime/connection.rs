//! One accepted connection, from its handshake to its end.

use std::convert::Infallible;
use std::future::{pending, poll_fn, ready};
use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Once, OnceLock};
use std::task::Poll;

use axum::BoxError;
use axum::body::Body;
use axum::http::{Method, Request, Response};
use futures_util::future::{Either, select};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kiva_http2::{Http2Settings, PREFACE, ServerConnection};
use kiva_net::MaybeTlsStream;
use tokio::io::AsyncReadExt;
use tracing::{debug, warn};

use super::connections::{ConnectionSlot, evicted};
use super::front::{Affinity, MovableSocket};
use super::progress::{self, CountedSocket};
use super::security::{self, RequestGuard, SecuredConnection};
use super::{AcceptedConnection, PortLimits, PortService, Shutdown, cors, websocket};
use crate::access::AccessDenied;
use crate::call_deadline::GrpcDeadline;
use crate::limits::{
    ANONYMOUS_STREAMS_MAX, ANONYMOUS_WINDOW, CONNECTION_WINDOW, HANDSHAKE_TIMEOUT,
    HEADER_READ_TIMEOUT, HEADERS_SIZE_MAX, HTTP_FRAME_SIZE, INITIAL_WINDOW, PROGRESS_SIZE_MIN,
    REFUSAL_LOG_INTERVAL, STREAM_WINDOW, WINDOW_GROWTH_MAX,
};
use crate::memory::call::CallMemory;
use crate::memory::connection::ConnectionMemory;
use crate::memory::port::ConnectionKind;
use crate::memory::request::{ArrivingBody, CountedRequest};
use crate::memory::response::{CountedResponse, backpressure};
use crate::throttle::is_due;

/// Start of a TLS handshake of any version.
const TLS_HANDSHAKE: &[u8] = &[0x16, 3];

type SecuredSocket = CountedSocket<MaybeTlsStream<MovableSocket>>;

/// State that the requests of a connection share.
struct OpenConnection {
    affinity: Affinity,
    port_service: PortService,
    guard: RequestGuard,
    limits: Arc<PortLimits>,
    slot: Option<ConnectionSlot>,
    memory: Arc<ConnectionMemory>,
    peer: Option<SocketAddr>,
    has_request: AtomicBool,
    /// Checks for which a stream may be stalled, while a check is due; zero otherwise.
    stream_check: AtomicU32,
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
        if let Some(slot) = &slot {
            slot.mark_anonymous();
        }
        ConnectionKind::Anonymous
    } else {
        port_service.admission.clone().map_or(ConnectionKind::Other, ConnectionKind::Store)
    };
    let open = OpenConnection {
        affinity,
        port_service,
        guard,
        memory: ConnectionMemory::open(&limits.memory, kind),
        limits,
        slot,
        peer: addresses.map(|(peer, _)| peer),
        has_request: AtomicBool::new(false),
        stream_check: AtomicU32::new(0),
    };
    let mut stop = shutdown.clone();
    let is_http2 = AtomicBool::new(false);
    let interrupted = async {
        tokio::select! {
            () = security::revoked(certificate) => {}
            () = open.silent(&is_http2) => debug!("closing a connection without a request"),
            () = evicted(open.slot.as_ref()) => {
                warn_of_limit(&open.limits, "closing an unused one");
            }
            () = progress::unread_responses(&open.memory, |checks| {
                open.stream_check.store(checks, Ordering::Relaxed);
            }) => open.on_stalled(1, "closing a connection"),
            () = stop.requested().then(|()| progress::end_of_transfers(&open.memory)) => {
                if is_due("shutdown".to_owned(), REFUSAL_LOG_INTERVAL) {
                    warn!("shutdown timeout: aborting requests in progress");
                }
            }
        }
    };
    let served = async {
        open.guard.wait_for_users(open.port_service.users.as_ref()).await;
        let mut stream = CountedSocket { socket: stream, memory: open.memory.clone() };
        let first = tokio::select! {
            first = read_preface(&mut stream) => first?,
            () = shutdown.requested() => return Ok(()),
        };
        if first.starts_with(TLS_HANDSHAKE)
            && let Some((peer, address)) = addresses
        {
            // Logged once: such a client retries all the time, and its own error says little.
            static LOGGED: Once = Once::new();
            LOGGED.call_once(|| {
                warn!(%peer, %address, "a client speaks TLS, but TLS is off on this port");
            });
        }
        is_http2.store(first == PREFACE, Ordering::Relaxed);
        if first == PREFACE {
            Ok(open.serve_http2(stream, shutdown).await?)
        } else {
            Box::pin(open.serve_http1(&first, stream, shutdown)).await
        }
    };
    if let Either::Left((Err(error), _)) = select(pin!(served), rarely_woken(interrupted)).await {
        // Disconnects and malformed input are routine.
        debug!(%error, "connection closed");
    }
}

/// Reads until the bytes are the preface of HTTP/2, or differ from it.
async fn read_preface(stream: &mut SecuredSocket) -> io::Result<Vec<u8>> {
    let mut first = [0; PREFACE.len()];
    let mut size = 0;
    while size < first.len() && PREFACE.starts_with(&first[..size]) {
        match stream.read(&mut first[size..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            more => size += more,
        }
    }
    Ok(first[..size].to_vec())
}

/// Gives a future a waker of its own, so that it is not polled with every request.
fn rarely_woken(future: impl Future<Output = ()>) -> impl Future<Output = ()> + Unpin {
    FuturesUnordered::from_iter([future]).collect()
}

impl OpenConnection {
    async fn serve_http2(
        &self,
        mut stream: SecuredSocket,
        mut shutdown: Shutdown,
    ) -> io::Result<()> {
        let handler = |request| self.serve(request).boxed();
        let mut connection = ServerConnection::new(&mut stream, self.http2_settings(), handler);
        let served = poll_fn(|context| {
            if let checks @ 1.. = self.stream_check.load(Ordering::Relaxed) {
                self.stream_check.store(0, Ordering::Relaxed);
                let count = connection.reset_stalled(PROGRESS_SIZE_MIN as u64, checks);
                self.on_stalled(count, "resetting a stream");
            }
            let was_here = self.affinity.moved_to().is_none();
            connection.poll_serve(context, || was_here && self.affinity.moved_to().is_some())
        });
        if let Either::Left((ended, _)) = select(served, rarely_woken(shutdown.requested())).await {
            return ended;
        }
        connection.graceful_shutdown();
        connection.await?;
        // The kernel may still have the end of a response. Input to a closed socket, such as a
        // window update, would make it drop that.
        Box::pin(tokio::io::copy(&mut stream, &mut tokio::io::sink())).await.map(drop)
    }

    fn http2_settings(&self) -> Http2Settings {
        let config = &self.port_service.connections;
        let settings = Http2Settings {
            initial_window: INITIAL_WINDOW,
            stream_window: STREAM_WINDOW,
            growth_max: self.memory.request_limit().min(WINDOW_GROWTH_MAX) as u32,
            connection_window: CONNECTION_WINDOW,
            frame_size_max: HTTP_FRAME_SIZE,
            streams_max: config.max_concurrent_streams,
            headers_size_max: HEADERS_SIZE_MAX,
            keepalive: config.keepalive(),
        };
        if !self.memory.is_anonymous() {
            return settings;
        }
        Http2Settings {
            initial_window: ANONYMOUS_WINDOW,
            stream_window: ANONYMOUS_WINDOW,
            growth_max: 0,
            connection_window: ANONYMOUS_WINDOW,
            frame_size_max: Http2Settings::MINIMAL.frame_size_max,
            streams_max: ANONYMOUS_STREAMS_MAX,
            ..settings
        }
    }

    async fn serve_http1(
        &self,
        first: &[u8],
        stream: SecuredSocket,
        mut shutdown: Shutdown,
    ) -> Result<(), BoxError> {
        let mut http = http1::Builder::new();
        // The timeout runs between requests too. Clients keep their connections for later ones, and
        // do not repeat a POST that crosses the close.
        http.header_read_timeout(None);
        if self.memory.is_anonymous() {
            http.timer(TokioTimer::new()).header_read_timeout(HEADER_READ_TIMEOUT);
            http.max_buf_size(HEADERS_SIZE_MAX as usize);
        }
        let (rest, writer) = tokio::io::split(stream);
        let socket = TokioIo::new(tokio::io::join(Cursor::new(first.to_vec()).chain(rest), writer));
        let serve = |request: Request<Body>| self.serve(request).map_ok(|it| it.map(Body::new));
        let upgraded = OnceLock::new();
        let service = service_fn(|request: Request<Incoming>| {
            match websocket::accept(&request).filter(|_| !self.memory.is_anonymous()) {
                Some(response) => {
                    upgraded.get_or_init(|| request.map(drop));
                    ready(Ok(response)).left_future()
                }
                None => serve(request.map(Body::new)).right_future(),
            }
        });
        let mut connection = pin!(http.serve_connection(socket, service).with_upgrades());
        tokio::select! {
            ended = connection.as_mut() => ended?,
            () = shutdown.requested() => {
                connection.as_mut().graceful_shutdown();
                connection.await?;
            }
        }
        let Some(request) = upgraded.get().cloned() else { return Ok(()) };
        tokio::select! {
            ended = websocket::relay(request, serve) => ended,
            () = shutdown.requested() => Ok(()),
        }
    }

    /// Checks a request and serves it, with its memory counted in both directions.
    fn serve<B: ArrivingBody>(
        &self,
        mut request: Request<B>,
    ) -> impl Future<Output = Result<Response<CountedResponse>, Infallible>> + Send + use<B> {
        self.has_request.store(true, Ordering::Relaxed);
        let call = CallMemory::open(self.memory.clone(), &mut request);
        let mut deadline = call.timeout.map(|it| GrpcDeadline::after(it, self.memory.clock()));
        let mut request = CountedRequest::wrap(request, call.clone());
        let front = self.port_service.front.as_ref();
        let origin =
            front.and_then(|it| cors::take_origin(it.cors_origins(), request.headers_mut()));
        let mut served = match self.admit(&mut request, &call) {
            Ok(()) if origin.is_some() && request.method() == Method::OPTIONS => {
                ready(Ok(Response::default())).boxed()
            }
            Ok(()) => self.affinity.service(&self.port_service, &request).serve(request),
            Err(denied) => ready(Ok(denied.into_response(request.headers()))).boxed(),
        };
        if let Some(origin) = origin {
            served = served.map_ok(|response| cors::allow(origin, response)).boxed();
        }
        async move {
            let response = {
                let mut answered = pin!(async {
                    // Not before the first poll: calls that have arrived together run one by one.
                    if let Some(wait) = backpressure(&call) {
                        wait.await;
                    }
                    let Ok(response) = served.await;
                    match call.finish(response) {
                        Ok(response) => response,
                        Err(read) => Box::pin(call.repeat(read)).await,
                    }
                });
                poll_fn(|context| match (answered.as_mut().poll(context), &mut deadline) {
                    (Poll::Pending, Some(deadline)) => {
                        deadline.poll(call.connection.clock(), context).map(|it| call.expire(it))
                    }
                    (polled, _) => polled,
                })
                .await
            };
            Ok(response.map(|body| CountedResponse::new(body, call, deadline)))
        }
    }

    /// Counts and logs the end of responses that their client does not read.
    fn on_stalled(&self, count: usize, action: &str) {
        if count == 0 {
            return;
        }
        self.memory.counts.stalls.fetch_add(count as u64, Ordering::Relaxed);
        if let Some(peer) = self.peer
            && is_due(format!("{} {action}", peer.ip()), REFUSAL_LOG_INTERVAL)
        {
            warn!(%peer, "{action}: its client does not read its responses");
        }
    }

    fn admit<B>(&self, request: &mut Request<B>, call: &CallMemory) -> Result<(), AccessDenied> {
        if let Some(admission) = self.guard.admit(request, self.port_service.users.as_ref())? {
            call.set_admission(admission);
        }
        let Some(slot) = &self.slot else { return Ok(()) };
        slot.on_call(|| self.guard.caller(request)).map_err(|limit| {
            warn_of_limit(&self.limits, "refusing the calls of a new client");
            AccessDenied::TooManyConnections(limit)
        })
    }

    /// Resolves if the client has not begun in time. One that speaks HTTP/2 may stay idle as long
    /// as it answers pings, because gRPC clients connect ahead of their calls.
    async fn silent(&self, is_http2: &AtomicBool) {
        self.memory.clock().sleep(HANDSHAKE_TIMEOUT).await;
        let may_idle = is_http2.load(Ordering::Relaxed) && !self.memory.is_anonymous();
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
