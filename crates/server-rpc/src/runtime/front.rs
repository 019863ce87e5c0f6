//! Runtimes of a [front service](super::FrontService), so that its load delays nothing else on its
//! port.
//!
//! A gRPC client sends its first request only after the server's greeting. So every connection
//! starts on a runtime of the port. If the front service claims its first request, it moves, with
//! its socket and all its requests, that one included. Health checks do not count: any client may
//! begin with one.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::thread;

use axum::http::Request;
use kiva_net::{ByteStream, Listener};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::Handle;

use super::{
    ConnectionCount, PortService, RunningServer, Shutdown, ShutdownTrigger, TaskGuard, new_runtime,
    serve, shutdown,
};

/// Threads that take over the connections of a front service.
pub struct FrontRuntimes {
    runtimes: Arc<[Arc<FrontRuntime>]>,
    threads: Vec<thread::JoinHandle<()>>,
    /// Ends the threads.
    alive: ShutdownTrigger,
}

/// One runtime with its services.
pub(super) struct FrontRuntime {
    handle: Handle,
    service: PortService,
    load: Arc<AtomicUsize>,
}

impl FrontRuntimes {
    /// Starts `count` runtimes. `make` is called once for each, and may spawn tasks there.
    pub fn start(name: &str, count: usize, make: impl Fn() -> PortService) -> io::Result<Self> {
        let (alive, end) = shutdown();
        let mut runtimes = Vec::new();
        let mut threads = Vec::new();
        for position in 0..count {
            let runtime = new_runtime()?;
            let mut end = end.clone();
            let handle = runtime.handle().clone();
            let thread = thread::Builder::new().name(format!("{name}-{position}"));
            threads.push(thread.spawn(move || runtime.block_on(end.requested()))?);
            let service = {
                let _entered = handle.enter();
                make()
            };
            runtimes.push(Arc::new(FrontRuntime { handle, service, load: Arc::default() }));
        }
        Ok(Self { runtimes: runtimes.into(), threads, alive })
    }

    /// Like [`serve`]. These runtimes end after those of the port.
    pub fn serve(
        self,
        name: &str,
        listener: Listener,
        threads: usize,
        make: impl Fn() -> PortService + Send + Sync + 'static,
        shutdown: Shutdown,
    ) -> io::Result<RunningServer> {
        let Self { runtimes, threads: own, alive } = self;
        let make = move || {
            let _alive = &alive;
            PortService { front_runtimes: Some(runtimes.clone()), ..make() }
        };
        let mut server = serve(name, listener, threads, make, shutdown)?;
        server.threads.extend(own);
        Ok(server)
    }
}

/// Runtime of one connection, chosen at its first request. Clones share the choice.
#[derive(Clone, Default)]
pub(super) struct Affinity(Arc<OnceLock<Option<MoveTarget>>>);

/// Runtime that a connection has moved to, and counts for.
type MoveTarget = (Arc<FrontRuntime>, ConnectionCount);

impl Affinity {
    /// Returns the services for a request that has arrived at `port`.
    pub(super) fn service<'a, B>(
        &'a self,
        port: &'a PortService,
        request: &Request<B>,
    ) -> &'a PortService {
        if self.0.get().is_none()
            && request.uri().path().starts_with("/grpc.health.")
            && !port.is_claimed(request)
        {
            return port;
        }
        let chosen = self.0.get_or_init(|| {
            let runtimes = port.front_runtimes.as_ref().filter(|_| port.is_claimed(request))?;
            let runtime = runtimes.iter().min_by_key(|it| it.load.load(Ordering::Relaxed))?;
            Some((runtime.clone(), ConnectionCount::on(&runtime.load)))
        });
        chosen.as_ref().map_or(port, |(runtime, _)| &runtime.service)
    }

    /// Drives the connection: here, and after its move on the other runtime.
    pub(super) async fn drive(&self, connection: impl Future<Output = ()> + Send + 'static) {
        let mut connection = Box::pin(connection);
        let moved = poll_fn(|context| match connection.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(None),
            Poll::Pending => self.moved_to().map_or(Poll::Pending, |to| Poll::Ready(Some(to))),
        });
        if let Some(runtime) = moved.await {
            let task = runtime.spawn(connection);
            let _guard = TaskGuard(task.abort_handle());
            let _ = task.await;
        }
    }

    /// Returns a socket that follows the connection.
    pub(super) fn socket(&self, stream: ByteStream) -> MovableSocket {
        MovableSocket { stream: Some(stream), affinity: self.clone(), has_moved: false }
    }

    pub(super) fn moved_to(&self) -> Option<&Handle> {
        self.0.get()?.as_ref().map(|(runtime, _)| &runtime.handle)
    }
}

/// Socket that is polled by the runtime of its connection.
pub(super) struct MovableSocket {
    /// `None` after a failed move.
    stream: Option<ByteStream>,
    affinity: Affinity,
    has_moved: bool,
}

impl MovableSocket {
    fn stream(&mut self) -> io::Result<Pin<&mut ByteStream>> {
        if !self.has_moved
            && let Some(runtime) = self.affinity.moved_to()
            && let Some(stream) = self.stream.take()
        {
            let _entered = runtime.enter();
            self.stream = Some(stream.detach()?.attach()?);
            self.has_moved = true;
        }
        self.stream.as_mut().map(Pin::new).ok_or_else(|| io::ErrorKind::NotConnected.into())
    }
}

impl AsyncRead for MovableSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream()?.poll_read(context, buffer)
    }
}

impl AsyncWrite for MovableSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream()?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.as_ref().is_some_and(ByteStream::is_write_vectored)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream()?.poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::net::TcpListener;

    use axum::Router;
    use axum::body::{Body, to_bytes};
    use axum::http::{HeaderMap, Response};
    use futures_util::future::BoxFuture;
    use tonic::transport::Channel;
    use tower::ServiceExt;

    use super::super::FrontService;
    use super::*;

    async fn thread_name() -> String {
        thread::current().name().unwrap_or_default().to_owned()
    }

    struct NamingFront;

    impl FrontService for NamingFront {
        fn claims(&self, path: &str, _: &HeaderMap) -> bool {
            path == "/front"
        }

        fn serve(
            self: Arc<Self>,
            _: Request<Body>,
        ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
            Box::pin(async { Ok(Response::new(thread_name().await.into())) })
        }
    }

    async fn served_by(channel: &Channel, path: &str) -> String {
        let request = Request::get(path).body(tonic::body::Body::empty()).unwrap();
        let body = channel.clone().oneshot(request).await.unwrap().into_body();
        String::from_utf8(to_bytes(Body::new(body), 100).await.unwrap().into()).unwrap()
    }

    #[tokio::test]
    async fn a_connection_of_the_front_service_needs_no_thread_of_the_port() {
        // A request for `/block` occupies its thread from one meeting to the next.
        let meeting = Arc::new(std::sync::Barrier::new(2));
        let blocked = meeting.clone();
        let make = move || {
            let blocked = blocked.clone();
            let block = axum::routing::get(async move || _ = [blocked.wait(), blocked.wait()]);
            PortService::from_router(Router::new().route("/block", block).fallback(thread_name))
                .with_front(Arc::new(NamingFront))
        };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (trigger, stop) = shutdown();
        let front = FrontRuntimes::start("front", 2, make.clone()).unwrap();
        let server = front.serve("port", listener.into(), 1, make, stop).unwrap();
        let endpoint = Channel::from_shared(format!("http://{}", server.address())).unwrap();
        let mut channels = Vec::new();
        for (first, thread) in [("/", "port-0"), ("/front", "front-0"), ("/front", "front-1")] {
            let channel = endpoint.connect().await.unwrap();
            for path in [first, "/front", "/"] {
                assert_eq!(served_by(&channel, path).await, thread, "{path} after {first}");
            }
            channels.push(channel);
        }
        let checked = endpoint.connect().await.unwrap();
        assert_eq!(served_by(&checked, "/grpc.health.v1.Health/Check").await, "port-0");
        assert_eq!(served_by(&checked, "/front").await, "front-0");

        let meet = || {
            let meeting = meeting.clone();
            super::super::blocking(move || meeting.wait())
        };
        let beside = async {
            meet().await;
            assert_eq!(served_by(&channels[1], "/front").await, "front-0");
            meet().await;
        };
        tokio::join!(served_by(&channels[0], "/block"), beside);
        drop(trigger);
        super::super::blocking(|| server.join()).await;
    }
}
