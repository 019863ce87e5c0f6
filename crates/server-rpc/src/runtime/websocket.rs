//! WebSockets on etcd's JSON gateway.
//!
//! An upgraded connection is served as one POST request, so it passes the same checks and limits.
//! Messages of the client form the body, and each line of the response becomes a message.

use std::convert::Infallible;

use axum::BoxError;
use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL};
use axum::http::{HeaderValue, Method, Request, Response};
use bytes::Bytes;
use futures_util::{Sink, SinkExt, StreamExt, stream};
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{Error, Message};

use crate::grpc::gateway;
use crate::limits::{WEBSOCKET_FRAME_SIZE, WEBSOCKET_MESSAGE_SIZE_MAX};

/// Returns the response that switches protocols, if a request asks for that.
pub(super) fn accept<B>(request: &Request<B>) -> Option<Response<Body>> {
    request.headers().get(SEC_WEBSOCKET_KEY)?;
    gateway::method(request.uri().path())?;
    let mut response = create_response_with_body(request, Body::empty).ok()?;
    if token(request).is_some() {
        response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("Bearer"));
    }
    Some(response)
}

/// Returns the token of a browser, which can set no header but the list of subprotocols.
fn token<B>(request: &Request<B>) -> Option<HeaderValue> {
    let protocols = request.headers().get(SEC_WEBSOCKET_PROTOCOL)?.as_bytes();
    HeaderValue::from_bytes(protocols.strip_prefix(b"Bearer,")?.trim_ascii()).ok()
}

/// Serves an accepted request until the client leaves or the response ends.
pub(super) async fn relay<F: Future<Output = Result<Response<Body>, Infallible>>>(
    mut request: Request<()>,
    serve: impl FnOnce(Request<Body>) -> F,
) -> Result<(), BoxError> {
    let socket = TokioIo::new(hyper::upgrade::on(&mut request).await?);
    let config = WebSocketConfig::default()
        .read_buffer_size(WEBSOCKET_FRAME_SIZE)
        .write_buffer_size(0)
        .max_write_buffer_size(2 * WEBSOCKET_FRAME_SIZE)
        .max_frame_size(Some(WEBSOCKET_MESSAGE_SIZE_MAX))
        .max_message_size(Some(WEBSOCKET_MESSAGE_SIZE_MAX));
    let socket = WebSocketStream::from_raw_socket(socket, Role::Server, Some(config)).await;
    let (outgoing, mut incoming) = socket.split();

    *request.method_mut() = Method::POST;
    request.headers_mut().remove(CONTENT_TYPE);
    if let Some(token) = token(&request) {
        request.headers_mut().insert(AUTHORIZATION, token);
    }
    let (sender, mut chunks) = mpsc::channel::<Result<Bytes, Infallible>>(1);
    let body = Body::from_stream(stream::poll_fn(move |context| chunks.poll_recv(context)));
    let response = serve(request.map(|()| body));
    let receive = async {
        while let Some(message) = incoming.next().await.transpose()? {
            if message.is_text() || message.is_binary() {
                // A unary call has dropped its body.
                let _ = sender.send(Ok(message.into_data())).await;
            }
        }
        Ok(())
    };
    tokio::select! {
        ended = receive => ended,
        ended = async { send_lines(response.await?.into_body(), outgoing).await } => ended,
    }
}

/// Sends each line as a message, in small frames: the body is counted as memory, and a copy is not.
async fn send_lines(
    body: Body,
    mut socket: impl Sink<Message, Error = Error> + Unpin,
) -> Result<(), BoxError> {
    let frame =
        |data, kind, is_last| Message::Frame(Frame::message(data, OpCode::Data(kind), is_last));
    let mut chunks = body.into_data_stream();
    let mut kind = Data::Text;
    while let Some(chunk) = chunks.next().await.transpose()? {
        for part in chunk.chunks(WEBSOCKET_FRAME_SIZE) {
            for part in part.split_inclusive(|&byte| byte == b'\n') {
                let last = part.strip_suffix(b"\n");
                let data = chunk.slice_ref(last.unwrap_or(part));
                socket.send(frame(data, kind, last.is_some())).await?;
                kind = if last.is_some() { Data::Text } else { Data::Continue };
            }
        }
    }
    if kind == Data::Continue {
        socket.send(frame(Bytes::new(), kind, true)).await?;
    }
    Ok(socket.close().await?)
}
