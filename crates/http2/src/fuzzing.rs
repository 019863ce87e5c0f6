//! Entry point for fuzzers.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use http::{Request, Response};
use tonic::body::Body;

use crate::connection::{ConnectionRole, Http2Connection, RequestHandler};
use crate::incoming::{IncomingBody, SharedStream};
use crate::settings::Http2Settings;
use crate::stream::HandlerFuture;
use crate::wakeups::ConnectionWakeups;

/// Feeds frames, `step` bytes at a time, to a client with three calls and to a server that echoes.
/// Returns the bytes that the server sends. Panics if a stream is leaked.
pub fn exchange(frames: &[u8], step: usize) -> Vec<u8> {
    let echo = |request: Request<IncomingBody>| -> HandlerFuture<Body> {
        Box::pin(async { Ok(Response::new(Body::new(request.into_body()))) })
    };
    feed(ConnectionRole::Client, None, frames, step);
    feed(ConnectionRole::Server, Some(&echo), frames, step)
}

fn feed(
    role: ConnectionRole,
    handler: RequestHandler<'_, Body>,
    frames: &[u8],
    step: usize,
) -> Vec<u8> {
    let wakeups = Arc::new(ConnectionWakeups::new(&Http2Settings::MINIMAL));
    let mut connection = Http2Connection::new(role, Http2Settings::MINIMAL, wakeups.clone());
    let mut responses = Vec::new();
    let mut sent = Vec::new();
    while role == ConnectionRole::Client && responses.len() < 3 {
        let (stream, response) = SharedStream::new(&wakeups);
        connection.open("host", Request::new(Body::new(String::from("body"))), stream);
        responses.push(response);
    }
    // An empty `SETTINGS` frame, without which nearly every input would fail at once (§3.4).
    let settings = &b"\0\0\0\x04\0\0\0\0\0"[..];
    for input in std::iter::once(settings).chain(frames.chunks(step.max(1))) {
        let received = connection.receive(input, handler);
        connection.collect_wakeups();
        connection.run(|| true);
        let has_failed = received.map_err(|code| connection.go_away(code)).is_err();
        let context = &mut Context::from_waker(Waker::noop());
        let _ = connection.output.poll_write(Pin::new(&mut sent), context);
        if has_failed {
            break;
        }
    }
    drop((connection, responses));
    assert_eq!(Arc::strong_count(&wakeups), 1, "a stream outlives its connection");
    sent
}
