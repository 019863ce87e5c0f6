//! Client end of a connection, and a channel that opens one whenever it needs one.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::{fmt, io};

use futures_util::future::BoxFuture;
use http::{Request, Response, Version};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::Handle;
use tonic::Status;
use tonic::body::Body;

use crate::connection::{ConnectionRole, Http2Connection, unsent};
use crate::incoming::{IncomingBody, SharedStream};
use crate::runtime::{SocketDriver, spawn, yield_round};
use crate::settings::Http2Settings;
use crate::wakeups::{ConnectionWakeups, NO_STREAM, lock};

/// Stream of bytes to a server.
pub trait ClientSocket: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ClientSocket for S {}

type Connecting = BoxFuture<'static, io::Result<Box<dyn ClientSocket>>>;

/// Transport of gRPC clients. It connects with its first call, and again after a failure. Clones
/// share the connection, which closes after the last clone and the last call.
///
/// No call is ever sent twice.
#[derive(Clone)]
pub struct Http2Channel(Arc<ChannelState>);

struct ChannelState {
    authority: Arc<str>,
    settings: Http2Settings,
    connect: Box<dyn Fn() -> Connecting + Send + Sync>,
    runtime: Handle,
    current: Mutex<Option<Arc<ClientConnection>>>,
}

struct ClientConnection {
    authority: Arc<str>,
    wakeups: Arc<ConnectionWakeups>,
    queue: Mutex<CallQueue>,
    /// Set while the socket is open, and locked during a round.
    driver: Mutex<Option<SocketDriver<Box<dyn ClientSocket>, Body>>>,
}

/// Calls without a stream.
#[derive(Default)]
struct CallQueue {
    calls: VecDeque<(Request<Body>, Arc<SharedStream>)>,
    /// True if no more are added.
    is_closed: bool,
}

/// Task of a connection. However it ends, no call is left waiting.
struct ConnectionTask(Arc<ClientConnection>);

impl Http2Channel {
    /// Creates a channel whose connections run on the current runtime.
    pub fn new(
        authority: &str,
        settings: Http2Settings,
        connect: impl Fn() -> Connecting + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(ChannelState {
            authority: authority.into(),
            settings,
            connect: Box::new(connect),
            runtime: Handle::current(),
            current: Mutex::default(),
        }))
    }

    /// Returns true if a failed call has certainly not been processed by the server.
    pub fn is_unsent(status: &Status) -> bool {
        std::error::Error::source(status).is_some_and(|it| it.is::<tonic::ConnectError>())
    }

    /// Starts a call.
    pub fn send(&self, request: Request<Body>) -> ChannelFuture {
        let ChannelState { authority, settings, connect, runtime, current } = &*self.0;
        let mut current = lock(current);
        // The queue stays locked from the check on, so a call is either refused with the others
        // when the connection closes, or goes to a new one.
        if let Some(connection) = &*current
            && let queue = &mut *lock(&connection.queue)
            && !queue.is_closed
        {
            return connection.enqueue(queue, request);
        }
        let connection = Arc::new(ClientConnection {
            authority: authority.clone(),
            wakeups: Arc::new(ConnectionWakeups::new(settings)),
            queue: Mutex::default(),
            driver: Mutex::default(),
        });
        let response = connection.enqueue(&mut lock(&connection.queue), request);
        *current = Some(connection.clone());
        spawn(runtime, ConnectionTask(connection).run(connect(), *settings));
        response
    }

    /// Runs `produce`, and writes what it has added to the bodies of open calls from this thread,
    /// which saves waking another one. Never blocks: a busy connection is left to its task.
    pub fn write_inline<T>(&self, produce: impl FnOnce() -> T) -> T {
        let Some(connection) = lock(&self.0.current).clone() else { return produce() };
        let Ok(mut driver) = connection.driver.try_lock() else { return produce() };
        let Some(driver) = &mut *driver else { return produce() };
        // Without its waker, `produce` cannot wake the task. If it is woken already, it will write.
        let Some(task) = connection.wakeups.unpark() else { return produce() };
        let produced = produce();
        // A socket that is full has to wake the task, since this thread will not come back.
        let context = &mut Context::from_waker(&task);
        driver.connection.collect_wakeups();
        // After an error the task fails to write as well.
        let is_parked = driver.send(context).is_ok() && driver.park(context);
        // Only the task opens streams and closes the connection, and its wakeups were taken here.
        if !is_parked || driver.connection.is_idle() || !lock(&connection.queue).calls.is_empty() {
            task.wake();
        }
        produced
    }
}

impl tower::Service<Request<Body>> for Http2Channel {
    type Response = Response<Body>;
    type Error = Status;
    type Future = ChannelFuture;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> ChannelFuture {
        self.send(request)
    }
}

impl fmt::Debug for Http2Channel {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Http2Channel").field(&self.0.authority).finish()
    }
}

impl Drop for ChannelState {
    fn drop(&mut self) {
        if let Some(connection) = lock(&self.current).take() {
            lock(&connection.queue).is_closed = true;
            connection.wakeups.wake(NO_STREAM);
        }
    }
}

impl ClientConnection {
    fn enqueue(&self, queue: &mut CallQueue, request: Request<Body>) -> ChannelFuture {
        let (stream, body) = SharedStream::new(&self.wakeups);
        // Calls that have timed out must not pile up before a server that accepts none.
        if queue.calls.len() == queue.calls.capacity() {
            queue.calls.retain(|(_, stream)| !stream.is_abandoned.load(Ordering::Relaxed));
        }
        queue.calls.push_back((request, stream));
        // Behind other calls it needs no wakeup: they have caused one, or wait for a free stream.
        if queue.calls.len() == 1 {
            self.wakeups.wake(NO_STREAM);
        }
        ChannelFuture(Some(body))
    }

    /// Fails the calls without a stream, and leaves later ones to another connection.
    fn refuse_calls(&self, error: &Status) {
        let closed = CallQueue { calls: VecDeque::new(), is_closed: true };
        let queue = std::mem::replace(&mut *lock(&self.queue), closed);
        for (_, stream) in &queue.calls {
            stream.fail(error.clone());
        }
    }

    fn poll_round(&self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some(driver) = &mut *lock(&self.driver) else { return Poll::Ready(Ok(())) };
        driver.receive(context, None)?;
        let mut queue = lock(&self.queue);
        while driver.connection.can_open()
            && let Some((request, stream)) = queue.calls.pop_front()
        {
            if !stream.is_abandoned.load(Ordering::Relaxed) {
                driver.connection.open(&self.authority, request, stream);
            }
        }
        let has_calls = !queue.calls.is_empty();
        let is_closed = queue.is_closed;
        drop(queue);
        let is_draining = driver.connection.is_draining();
        if is_draining {
            self.refuse_calls(&unsent("the connection is closing"));
        }
        driver.keep_alive(context)?;
        driver.send(context)?;
        if (is_draining || (is_closed && !has_calls)) && driver.connection.is_idle() {
            // Nothing that is still unsent is worth waiting for.
            let _ = driver.poll_close(context);
            return Poll::Ready(Ok(()));
        }
        // Sending may have made room for a waiting call, which no wakeup would tell.
        if (has_calls && driver.connection.can_open()) || !driver.park(context) {
            yield_round(context);
        }
        Poll::Pending
    }
}

impl ConnectionTask {
    async fn run(self, connecting: Connecting, settings: Http2Settings) {
        let own = &self.0;
        let socket = match connecting.await {
            Ok(socket) => socket,
            Err(error) => return own.refuse_calls(&unsent(error)),
        };
        let connection =
            Http2Connection::new(ConnectionRole::Client, settings, own.wakeups.clone());
        *lock(&own.driver) = Some(SocketDriver::new(socket, connection));
        if let Err(error) = poll_fn(|context| own.poll_round(context)).await {
            let reason = format!("connection error: {error}");
            // Calls in the queue are safe to repeat. Those with a stream may have been processed
            // (§6.8), and get another error.
            own.refuse_calls(&unsent(&*reason));
            if let Some(mut driver) = lock(&own.driver).take() {
                driver.connection.fail_above(0, &Status::unavailable(reason));
            }
        }
    }
}

impl Drop for ConnectionTask {
    fn drop(&mut self) {
        self.0.refuse_calls(&unsent("the connection was closed"));
        lock(&self.0.driver).take();
    }
}

/// Future of a response. Dropping it cancels the call.
pub struct ChannelFuture(Option<IncomingBody>);

impl Future for ChannelFuture {
    type Output = Result<Response<Body>, Status>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let body = self.0.as_ref().expect("not polled after its end");
        let (status, headers) = ready!(body.poll_response(context))?;
        let mut response = Response::new(self.0.take().map_or_else(Body::empty, Body::new));
        *response.status_mut() = status;
        *response.version_mut() = Version::HTTP_2;
        *response.headers_mut() = headers;
        Poll::Ready(Ok(response))
    }
}
