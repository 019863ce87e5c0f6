//! Server end of a connection.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::Request;
use http_body::Body;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::connection::{ConnectionRole, Http2Connection};
use crate::incoming::IncomingBody;
use crate::runtime::{SocketDriver, yield_round};
use crate::settings::Http2Settings;
use crate::stream::HandlerFuture;
use crate::wakeups::ConnectionWakeups;

/// Future that serves a connection, and polls its handlers. It fails if the client disconnects.
pub struct ServerConnection<S, B, H> {
    driver: SocketDriver<S, B>,
    handler: H,
}

impl<S, B, H> ServerConnection<S, B, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body<Data = Bytes> + Unpin,
    H: Fn(Request<IncomingBody>) -> HandlerFuture<B> + Unpin,
{
    /// Serves a socket from which the [preface](crate::PREFACE) has been read.
    pub fn new(socket: S, settings: Http2Settings, handler: H) -> Self {
        let wakeups = Arc::new(ConnectionWakeups::new(&settings));
        let connection = Http2Connection::new(ConnectionRole::Server, settings, wakeups);
        Self { driver: SocketDriver::new(socket, connection), handler }
    }

    /// Makes the future end once the requests in progress, and those on their way, are answered.
    pub fn graceful_shutdown(&mut self) {
        self.driver.connection.shut_down();
    }

    /// Resets the streams whose client does not read a large chunk, and returns their number. To be
    /// called at intervals: a stream is reset when it has sent less than `progress_min` bytes since
    /// `checks_max` calls. Streams that wait for the socket are left alone.
    pub fn reset_stalled(&mut self, progress_min: u64, checks_max: u32) -> usize {
        self.driver.connection.reset_stalled(progress_min, checks_max)
    }

    /// Polls the future. Asks `yields` between creating handlers and polling them, so that its
    /// owner can move it to the runtime that a request calls for.
    pub fn poll_serve(
        &mut self,
        context: &mut Context<'_>,
        yields: impl FnOnce() -> bool,
    ) -> Poll<io::Result<()>> {
        let Self { driver, handler } = self;
        let received = driver.receive(context, Some(handler));
        if received.is_ok() && yields() {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        driver.keep_alive(context)?;
        // Handlers still get what a client has sent just before it disconnected.
        received.and(driver.send(context))?;
        if driver.connection.is_draining() && driver.connection.is_idle() {
            return driver.poll_close(context);
        }
        if !driver.park(context) {
            yield_round(context);
        }
        Poll::Pending
    }
}

impl<S, B, H> Future for ServerConnection<S, B, H>
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: Body<Data = Bytes> + Unpin,
    H: Fn(Request<IncomingBody>) -> HandlerFuture<B> + Unpin,
{
    type Output = io::Result<()>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().poll_serve(context, || false)
    }
}
