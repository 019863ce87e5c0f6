//! Threads, tasks and sockets: one listener, and one single-threaded runtime per core behind it.
//!
//! ```text
//!              ┌─ runtime 0: connections, their requests, their streams
//!  listener ───┼─ runtime 1
//!              └─ runtime …        a new connection goes to the one with the fewest
//! ```
//!
//! Two single-threaded runtimes serve up to twice as much as one with two threads, because a
//! request never changes its core. Handlers share state through `Arc`; a runtime has only caches
//! and its [batched wakeups](crate::wake_batch) for itself. A single listener, instead of one per
//! runtime on a shared port, distributes even two connections evenly, and no second process can
//! bind the same port without an error.
//!
//! A connection speaks HTTP/1.1 or HTTP/2, detected by its first bytes, within TLS if the listener
//! has it. Each request is [checked](crate::access) and [counted](crate::memory::call), and then
//! routed by [`PortService`] to gRPC or HTTP handlers by its content type.
//!
//! Invariants:
//!
//! - Malformed input ends its connection, a panic in a handler ends its request; no other
//!   connection or request is affected. Any other panic fails the server, see [`Supervisor`].
//! - After [`ShutdownTrigger::request`] no connection is accepted, and requests in progress have
//!   some time to complete: more while their bytes move, and [`SHUTDOWN_TIME_MAX`] at most.
//!   Handlers of endless streams watch [`Shutdown`] themselves.
#![expect(
    clippy::disallowed_methods,
    reason = "this is where the threads and tasks of a server start"
)]

mod background;
mod connection;
mod connections;
mod cors;
mod front;
mod progress;
mod security;
mod supervisor;
mod websocket;

use std::convert::Infallible;
use std::future::Future;
use std::hash::{BuildHasher, Hasher};
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::{io, thread};

use axum::Router;
use axum::body::{Body, HttpBody};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Request, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use kiva_net::{Acceptor, ByteStream, DetachedStream, Listener};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tonic::service::Routes;
use tower::Service;
use tracing::{debug, warn};

use crate::access::UserTable;
use crate::clock::SystemClock;
use crate::config::ConnectionConfig;
use crate::decompression;
use crate::grpc::{BATCH_COMMANDS, is_grpc, is_gzip};
use crate::limits::{ACCEPT_PAUSE, ACCEPT_QUEUE_MAX, REFUSAL_LOG_INTERVAL, SHUTDOWN_TIME_MAX};
use crate::memory::port::{BackpressureCounts, PortMemory, StoreAdmission};
use crate::resources::MemoryLimit;
use crate::throttle::is_due;
use connection::handle_connection;
use connections::{ConnectionSlot, ConnectionTable};
use front::{Affinity, FrontRuntime};

pub use background::{BackgroundRuntime, join_runtime};
pub use front::FrontRuntimes;
pub(crate) use security::PortSecurity;
pub use supervisor::{ServerFailure, Supervisor};

/// Triggers a graceful shutdown, also when dropped, so that a failed start-up leaves nothing
/// running.
#[derive(Debug)]
pub struct ShutdownTrigger(watch::Sender<bool>);

/// Signal to shut down. Clones watch the same trigger, and have the same supervisor.
#[derive(Clone, Debug)]
pub struct Shutdown(watch::Receiver<bool>, Supervisor);

/// Creates a trigger with its signal.
pub fn shutdown() -> (ShutdownTrigger, Shutdown) {
    let (sender, receiver) = watch::channel(false);
    (ShutdownTrigger(sender), Shutdown(receiver, Supervisor::default()))
}

impl ShutdownTrigger {
    /// Requests the shutdown. Further calls have no effect.
    pub fn request(&self) {
        self.0.send_replace(true);
    }
}

impl Shutdown {
    /// Ready once the shutdown is requested, and from then on.
    pub async fn requested(&mut self) {
        // An error means that the trigger was dropped, which requests the shutdown too.
        let _ = self.0.wait_for(|&requested| requested).await;
    }

    /// True once the shutdown is requested.
    pub fn is_requested(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }

    /// Returns the supervisor of the server that this signal stops.
    pub fn supervisor(&self) -> &Supervisor {
        &self.1
    }

    /// Makes this the signal of a part of another server, which fails with it.
    pub fn supervised_by(self, supervisor: Supervisor) -> Self {
        Self(self.0, supervisor)
    }
}

/// Handlers of one port: gRPC services for requests with a gRPC content type, HTTP routes for all
/// others.
#[derive(Clone)]
pub struct PortService {
    grpc: Router,
    http: Router,
    /// Limits of a store, which then apply to the memory of requests and responses.
    admission: Option<StoreAdmission>,
    /// Users to whom the port is restricted, if it serves Kiva's clients.
    users: Option<UserTable>,
    connections: ConnectionConfig,
    front: Option<Arc<dyn FrontService>>,
    /// Runtimes that take over the connections of `front`.
    front_runtimes: Option<Arc<[Arc<FrontRuntime>]>>,
    cleanup: Option<Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>>,
}

/// Service that takes its requests before the routes of a port see them.
pub trait FrontService: Send + Sync {
    /// Returns true for a request of this service.
    fn claims(&self, path: &str, headers: &HeaderMap) -> bool;
    /// Returns the origins of other sites whose pages may use the port.
    fn cors_origins(&self) -> &[String] {
        &[]
    }
    /// Serves a request.
    fn serve(
        self: Arc<Self>,
        request: Request<Body>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>>;
}

impl PortService {
    /// Combines gRPC services and HTTP routes. An unknown gRPC method is answered with
    /// `UNIMPLEMENTED`.
    pub fn new(grpc: Routes, http: Router) -> Self {
        let grpc = crate::grpc::unsupported::with_answers(grpc.prepare().into_axum_router());
        Self { http: http.with_state(()), ..Self::from_router(grpc) }
    }

    /// Counts requests and responses towards the limits of a store instead of those of the port.
    pub fn with_memory_accounting(self, admission: StoreAdmission) -> Self {
        Self { admission: Some(admission), ..self }
    }

    /// Sets work that a shutdown awaits after the last request, before the runtime ends.
    pub fn with_cleanup(
        self,
        cleanup: impl Fn() -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { cleanup: Some(Arc::new(cleanup)), ..self }
    }

    /// Enforces users and roles, if there is a table of them.
    pub fn with_users(self, users: Option<UserTable>) -> Self {
        Self { users, ..self }
    }

    /// Sets the ceilings and the keepalive of connections. Their number holds for all ports of the
    /// process, which share its file descriptors.
    pub fn with_connections(self, connections: ConnectionConfig) -> Self {
        connections::PROCESS.configure(connections.max_connections);
        Self { connections, ..self }
    }

    /// Puts a service in front of the routes.
    pub fn with_front(self, front: Arc<dyn FrontService>) -> Self {
        Self { front: Some(front), ..self }
    }

    /// Passes the gRPC calls of all other services to a proxy.
    pub fn with_grpc_fallback<S>(self, proxy: S) -> Self
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future: Send>,
        S: Clone + Send + Sync + 'static,
    {
        Self { grpc: self.grpc.fallback_service(proxy).with_state(()), ..self }
    }

    /// Puts the routes of gRPC services in front of the present ones.
    pub fn with_grpc_routes(self, routes: Router) -> Self {
        Self { grpc: routes.fallback_service(self.grpc).with_state(()), ..self }
    }

    /// Puts HTTP routes in front of the present ones.
    pub fn with_http_routes(self, routes: Router) -> Self {
        Self { http: routes.fallback_service(self.http).with_state(()), ..self }
    }

    /// Serves gRPC and HTTP with the same router.
    pub fn from_router(router: Router) -> Self {
        Self {
            grpc: router.clone(),
            http: router,
            admission: None,
            users: None,
            connections: ConnectionConfig::default(),
            front: None,
            front_runtimes: None,
            cleanup: None,
        }
    }

    fn is_claimed<B>(&self, request: &Request<B>) -> bool {
        self.front.as_ref().is_some_and(|it| it.claims(request.uri().path(), request.headers()))
    }
}

impl<B> Service<Request<B>> for PortService
where
    B: HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Both routers are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.serve(request)
    }
}

impl PortService {
    fn serve<B>(&self, request: Request<B>) -> <Self as Service<Request<B>>>::Future
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<axum::BoxError>,
    {
        if let Some(front) = &self.front
            && self.is_claimed(&request)
            && !is_gzip(request.headers())
        {
            return front.clone().serve(request.map(Body::new));
        }
        if !request.headers().get(CONTENT_TYPE).is_some_and(is_grpc) {
            return Box::pin(self.http.clone().call(request));
        }
        if is_gzip(request.headers()) && request.uri().path() != BATCH_COMMANDS {
            return self.serve(decompression::inflated(request.map(Body::new)));
        }
        Box::pin(self.grpc.clone().call(request))
    }
}

/// Handle of a running server. The threads go on when it is dropped; [`RunningServer::join`] waits
/// for them.
#[derive(Debug)]
pub struct RunningServer {
    address: SocketAddr,
    security: Arc<PortSecurity>,
    backpressure: Arc<BackpressureCounts>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl RunningServer {
    /// Bound address. Port 0 has been replaced by the port that the system chose.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the certificates and the counters of the port.
    pub(crate) fn security(&self) -> Arc<PortSecurity> {
        self.security.clone()
    }

    /// Returns the counters of the port's memory limits.
    pub(crate) fn backpressure(&self) -> Arc<BackpressureCounts> {
        self.backpressure.clone()
    }

    /// Waits until the server has ended after a requested shutdown, at most a little longer than
    /// [`SHUTDOWN_TIME_MAX`].
    pub fn join(self) {
        for thread in self.threads {
            if thread.join().is_err() {
                // The thread has printed its panic; the others are still joined.
                warn!(address = %self.address, "server thread panicked");
            }
        }
    }
}

/// Serves `listener` on `threads` runtimes, at least one, until `shutdown` is requested. `make` is
/// called once on each runtime, and may spawn tasks there.
///
/// Returns when all threads have started; after an error none is left running.
pub fn serve(
    name: &str,
    listener: impl Into<Listener>,
    threads: usize,
    make: impl Fn() -> PortService + Send + Sync + 'static,
    shutdown: Shutdown,
) -> io::Result<RunningServer> {
    let limits = PortLimits {
        memory: PortMemory::new(MemoryLimit::of_process().port_budget(), Arc::new(SystemClock)),
        connections: connections::PROCESS.clone(),
    };
    serve_within(limits, name, listener.into(), threads, Arc::new(make), shutdown)
}

/// Limits that the connections of a port share.
struct PortLimits {
    memory: PortMemory,
    connections: Arc<ConnectionTable>,
}

/// Serves a port. Not generic, so that the HTTP server is compiled once.
fn serve_within(
    limits: PortLimits,
    name: &str,
    listener: Listener,
    threads: usize,
    make: Arc<dyn Fn() -> PortService + Send + Sync>,
    shutdown: Shutdown,
) -> io::Result<RunningServer> {
    let address = listener.address()?;
    let security = Arc::new(PortSecurity::new(listener.tls().cloned()));
    let runtimes = (0..=threads.max(1)).map(|_| new_runtime()).collect::<io::Result<Vec<_>>>()?;
    let mut runtimes = runtimes.into_iter();
    let accepting = runtimes.next().expect("one more runtime than threads was created");
    let listener = {
        let _entered = accepting.enter();
        listener.into_acceptor()?
    };

    let supervisor = shutdown.supervisor().clone();
    let mut handles = Vec::new();
    let mut workers = Vec::new();
    for (position, runtime) in runtimes.enumerate() {
        let (sender, receiver) = mpsc::channel(ACCEPT_QUEUE_MAX);
        let make = Arc::clone(&make);
        let shutdown = shutdown.clone();
        let run = supervisor.thread("a thread of a port", move || {
            runtime.block_on(async { run_worker(receiver, make(), shutdown).await })
        });
        let handle = thread::Builder::new().name(format!("{name}-{position}")).spawn(run)?;
        handles.push(handle);
        workers.push(WorkerHandle { sender, load: Arc::default() });
    }
    let backpressure = limits.memory.counts.clone();
    let port = AcceptingPort { security: security.clone(), limits: Arc::new(limits), workers };
    let run = supervisor.thread("the listener of a port", move || {
        accepting.block_on(accept(listener, port, shutdown));
    });
    let handle = thread::Builder::new().name(format!("{name}-accept")).spawn(run)?;
    handles.push(handle);
    Ok(RunningServer { address, security, backpressure, threads: handles })
}

/// Runs `work`, which may block on the disk, on a thread of the blocking pool.
///
/// The work runs to its end even when the caller is cancelled.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // Blocking tasks are cancelled only while the runtime is dropped, and this future is no
            // longer polled then.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Starts a long read on a thread of the blocking pool. A few per core run at a time, so that
/// short ones overtake long ones.
pub fn spawn_read(read: Box<dyn FnOnce() + Send>) {
    static THREADS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(4 * cores()));
    spawn(async {
        let _permit = THREADS.acquire().await;
        blocking(read).await;
    });
}

/// Spawns `task` on this runtime. The task must end by itself, or on [`Shutdown`]. One that
/// outlives a request has to be [supervised](Supervisor::task).
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task);
}

/// Spawns `task` on this runtime, and aborts it when the returned guard is dropped.
pub fn spawn_guarded(task: impl Future<Output = ()> + Send + 'static) -> TaskGuard {
    TaskGuard(tokio::spawn(task).abort_handle())
}

/// Guard of a spawned task, which aborts it on drop.
#[must_use = "the task ends with it"]
pub struct TaskGuard(AbortHandle);

impl Drop for TaskGuard {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Unpredictable number for ids and hash seeds. Never zero.
pub fn random_seed() -> u64 {
    // The standard library seeds its hasher from the system's random generator.
    let mut hasher = std::hash::RandomState::new().build_hasher();
    hasher.write_u64(u64::from(std::process::id()));
    hasher.finish().max(1)
}

/// Default number of runtimes: one per core available to this process.
pub fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn new_runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_all().build()
}

/// Connection queue and load of one runtime.
struct WorkerHandle {
    sender: mpsc::Sender<AcceptedConnection>,
    load: Arc<AtomicUsize>,
}

/// State of the thread that accepts the connections of a port.
struct AcceptingPort {
    security: Arc<PortSecurity>,
    limits: Arc<PortLimits>,
    workers: Vec<WorkerHandle>,
}

/// Accepted connection on its way to a runtime.
struct AcceptedConnection {
    stream: DetachedStream,
    security: Arc<PortSecurity>,
    limits: Arc<PortLimits>,
    /// `None` within the process, where a connection takes no file descriptor.
    slot: Option<ConnectionSlot>,
    load: ConnectionCount,
}

/// Counts one connection of a runtime until it is dropped.
struct ConnectionCount(Arc<AtomicUsize>);

impl ConnectionCount {
    fn on(load: &Arc<AtomicUsize>) -> Self {
        load.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(load))
    }
}

impl Drop for ConnectionCount {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn accept(mut listener: Acceptor, port: AcceptingPort, mut shutdown: Shutdown) {
    let mut upkeep = pin!(port.security.maintain());
    loop {
        let accepted = tokio::select! {
            biased;
            () = shutdown.requested() => return,
            () = &mut upkeep => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok(stream) => {
                if let Err(error) = dispatch(stream, &port).await {
                    debug!(%error, "failed to accept a connection");
                }
            }
            Err(error) => {
                // The error may concern only a peer that hung up early, so the loop continues.
                // Without the pause, a process that has run out of file descriptors would spin
                // here.
                if is_due(format!("accept {error}"), REFUSAL_LOG_INTERVAL) {
                    warn!(%error, "failed to accept connections");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn dispatch(stream: ByteStream, port: &AcceptingPort) -> io::Result<()> {
    let AcceptingPort { security, limits, workers } = port;
    let slot = match stream {
        ByteStream::Local(_) => None,
        ByteStream::Tcp(_) | ByteStream::Unix(_) => {
            let Some(slot) = limits.connections.open() else {
                connection::warn_of_limit(limits, "closing a new one");
                return Ok(());
            };
            Some(slot)
        }
    };
    let worker = workers
        .iter()
        .min_by_key(|worker| worker.load.load(Ordering::Relaxed))
        .expect("a server has at least one runtime");
    security.on_connection();
    let stream = stream.detach()?;
    let load = ConnectionCount::on(&worker.load);
    let connection = AcceptedConnection {
        stream,
        security: security.clone(),
        limits: limits.clone(),
        slot,
        load,
    };
    // Fails only after the runtime has ended; the connection is closed then.
    let _ = worker.sender.send(connection).await;
    Ok(())
}

async fn run_worker(
    mut receiver: mpsc::Receiver<AcceptedConnection>,
    port_service: PortService,
    mut shutdown: Shutdown,
) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            () = shutdown.requested() => break,
            connection = receiver.recv() => match connection {
                Some(connection) => {
                    let service = port_service.clone();
                    let shutdown = shutdown.clone();
                    connections.spawn(async move {
                        let affinity = Affinity::default();
                        let own = affinity.clone();
                        affinity.drive(handle_connection(own, connection, service, shutdown)).await;
                    });
                }
                // The listener has ended; only open connections are left.
                None => break,
            },
            Some(_) = connections.join_next(), if !connections.is_empty() => {}
        }
    }
    shutdown.requested().await;
    let finished = async { while connections.join_next().await.is_some() {} };
    if tokio::time::timeout(SHUTDOWN_TIME_MAX, finished).await.is_err() {
        warn!("shutdown timeout: aborting requests in progress");
    }
    if let Some(cleanup) = &port_service.cleanup {
        cleanup().await;
    }
}

#[cfg(test)]
mod tests;
