//! Servers and clients on pipes.

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use kiva_http2::{
    ClientSocket, Http2Channel, Http2Settings, IncomingBody, PREFACE, ServerConnection,
};
use tokio::io::{AsyncReadExt, DuplexStream, duplex};
use tonic::Status;
use tonic::body::Body;

/// Returns a pipe to a new task. Its odd size cuts frames anywhere.
pub(crate) fn pipe_to<F>(server: impl FnOnce(DuplexStream) -> F) -> DuplexStream
where
    F: Future<Output = ()> + Send + 'static,
{
    let (near, far) = duplex(1021);
    tokio::spawn(server(far));
    near
}

/// Serves a connection that echoes requests, but for `/panic` and `/hang`. `/shutdown` begins a
/// graceful shutdown, and is answered late.
pub(crate) async fn serve(mut socket: DuplexStream) {
    socket.read_exact(&mut [0; PREFACE.len()]).await.expect("a preface");
    let shutdown = tokio::sync::Notify::new();
    let handler = |request: Request<IncomingBody>| {
        if request.uri().path() == "/shutdown" {
            shutdown.notify_one();
        }
        let echo = async {
            match request.uri().path() {
                "/panic" => panic!("as requested"),
                "/hang" => std::future::pending().await,
                "/shutdown" => turns(200).await,
                _ => {}
            }
            let (head, body) = request.into_parts();
            let mut response = Response::new(body);
            *response.headers_mut() = head.headers;
            Ok(response)
        };
        echo.boxed()
    };
    let mut connection = ServerConnection::new(socket, Http2Settings::MINIMAL, handler);
    if until(shutdown.notified(), &mut connection).await.is_none() {
        connection.graceful_shutdown();
        let _ = connection.await;
    }
}

pub(crate) fn channel_to<F>(server: fn(DuplexStream) -> F, settings: Http2Settings) -> Http2Channel
where
    F: Future<Output = ()> + Send + 'static,
{
    Http2Channel::new("host", settings, move || {
        async move { Ok(Box::new(pipe_to(server)) as Box<dyn ClientSocket>) }.boxed()
    })
}

pub(crate) async fn call(channel: &Http2Channel, path: &str, body: Bytes) -> Result<Bytes, Status> {
    let request = Request::post(path).body(Body::new(Full::new(body))).expect("a path");
    Ok(channel.send(request).await?.collect().await?.to_bytes())
}

/// Returns the result of a future, unless it is stuck.
pub(crate) async fn unless_stuck<T>(future: impl Future<Output = T>) -> Option<T> {
    until(turns(100_000), future).await
}

/// Returns the result of a future, or drops it at the `end`.
pub(crate) async fn until<T>(end: impl Future, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        result = future => Some(result),
        _ = end => None,
    }
}

/// Lets the other tasks run so many times.
pub(crate) async fn turns(count: usize) {
    for _ in 0..count {
        tokio::task::yield_now().await;
    }
}

/// Returns more bodies than there are streams, from empty to several windows long.
pub(crate) fn bodies() -> impl Iterator<Item = Bytes> {
    (0..40_usize).map(|n| (0..3 * n.pow(3)).map(|at| (n + at % 251) as u8).collect())
}
