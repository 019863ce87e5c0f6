//! Memory accounting of unread responses.
//!
//! A response stays in memory until the client reads it, so a client that requests much and reads
//! nothing would fill the memory. A chunk therefore counts until its connection has sent it. Beyond
//! the connection's share:
//!
//! | response | consequence |
//! |---|---|
//! | of a stream | the stream waits before its next chunk |
//! | of any other call | it is sent, and the next calls of the connection wait until it is read |
//!
//! [Urgent](CallMemory::is_urgent) calls and streams never wait. The others do not wait long for a
//! stream that is not read, because that one is then reset.
//!
//! Calls that run already can still exceed the limit of the port many times over. As a last resort
//! the response to a store's read is replaced by `server is busy`, and the client repeats the read.
//! Other responses are dropped then, and the client learns that the outcome is unknown.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, stream};
use hyper::body::{Frame, SizeHint};
use kiva_api::admission::AdmissionClass;
use kiva_api::commands::COMMANDS;
use kiva_base::RegionError;
use tonic::Status;

use crate::call_deadline::GrpcDeadline;
use crate::grpc::gateway::error_line;
use crate::grpc::{MethodInfo, busy_response};
use crate::grpc_message;
use crate::limits::COUNTED_CHUNK_SIZE_MIN;
use crate::memory::call::CallMemory;

/// Class of the chunks of streams and of HTTP responses.
const STREAMED: AdmissionClass = AdmissionClass::LongRead;

/// Response body whose chunks count until they are sent.
pub(crate) struct CountedResponse {
    body: Body,
    call: Arc<CallMemory>,
    deadline: Option<GrpcDeadline>,
    /// Size of the latest chunk; `None` before the first.
    chunk_size: Option<usize>,
    /// Wait of a stream for its client.
    pause: Option<BoxFuture<'static, ()>>,
}

impl CountedResponse {
    /// Adds accounting to a body.
    pub(crate) fn new(body: Body, call: Arc<CallMemory>, deadline: Option<GrpcDeadline>) -> Self {
        Self { body, call, deadline, chunk_size: None, pause: None }
    }

    fn is_stream(&self) -> bool {
        self.call.method().is_some_and(|method| method.is_server_streaming)
    }

    fn count(&mut self, chunk: Bytes) -> Result<Bytes, RegionError> {
        let has_started = self.chunk_size.replace(chunk.len()).is_some();
        let call = &self.call;
        let size = chunk.len();
        if size < COUNTED_CHUNK_SIZE_MIN || call.is_batch {
            return Ok(chunk);
        }
        let held = if has_started || self.is_stream() || call.is_between_nodes() {
            call.connection.track_response(STREAMED, size)
        } else if let Some(class) = call.method().and_then(read_class) {
            call.connection.reserve_read(class, size)?
        } else {
            call.connection.reserve_response(response_class(call), size)?
        };
        Ok(hold(chunk, held))
    }

    /// Returns the body that takes the place of a response for which there is no memory.
    fn replacement(&self, busy: RegionError) -> Result<Body, axum::Error> {
        let status = dropped_response(&busy);
        if !self.call.is_grpc {
            return Err(axum::Error::new(status));
        }
        let read = self.call.method().filter(|method| read_class(method).is_some());
        Ok(match read.and_then(|method| busy_response(method, busy)) {
            Some(response) => response.into_body(),
            None => only_status(status),
        })
    }

    /// Replaces the rest of a stream by a status.
    fn end_with(
        &mut self,
        status: Status,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.deadline = None;
        self.pause = None;
        self.body =
            if self.call.is_grpc { only_status(status) } else { error_line(&status).into() };
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn poll_counted(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        if self.pause.is_none()
            && let Some(pause) = self.call.connection.pause_stream(self.chunk_size.unwrap_or(0))
            && self.is_stream()
            && !self.call.is_batch
            && !self.call.is_urgent()
        {
            self.pause = Some(Box::pin(pause));
        }
        if let Some(pause) = &mut self.pause {
            ready!(pause.as_mut().poll(context));
            self.pause = None;
        }
        let chunk = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
            Some(Ok(frame)) => match frame.into_data() {
                Ok(chunk) => chunk,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            },
            end => return Poll::Ready(end),
        };
        if self.call.has_admission()
            && self.is_stream()
            && let Err(revoked) = self.call.check_rights()
        {
            return self.end_with(revoked, context);
        }
        match self.count(chunk) {
            Ok(chunk) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Err(busy) => {
                self.body = self.replacement(busy)?;
                Pin::new(&mut self.body).poll_frame(context)
            }
        }
    }
}

impl HttpBody for CountedResponse {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        let polled = this.poll_counted(context);
        // A stream that waits is between two messages, where it can end.
        let (Poll::Pending, Some(deadline)) = (&polled, &mut this.deadline) else { return polled };
        let status = ready!(deadline.poll(this.call.connection.clock(), context));
        this.end_with(status, context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the wait of a new call for its client to read earlier responses, if it has to wait.
pub(crate) fn backpressure(call: &CallMemory) -> Option<BoxFuture<'_, ()>> {
    let connection = &call.connection;
    // Saves the lookup of the method.
    if !connection.has_unread_responses() {
        return None;
    }
    let class = call.method().and_then(read_class).unwrap_or_else(|| response_class(call));
    let has_to_wait = connection.is_at_share(class) && !call.is_urgent();
    has_to_wait.then(|| connection.pause_call(class).boxed())
}

/// Returns the body of a gRPC response without messages.
fn only_status(status: Status) -> Body {
    Body::new(grpc_message::response(stream::empty(), async { status }))
}

/// Returns the class of a response that is neither a stream nor that of a store's read.
fn response_class(call: &CallMemory) -> AdmissionClass {
    if call.is_grpc { AdmissionClass::PointRead } else { STREAMED }
}

/// Returns the admission class of a store's method that is known to change nothing.
fn read_class(method: &MethodInfo) -> Option<AdmissionClass> {
    method.region_error_field?;
    match method.path.rsplit_once('/')?.1 {
        // Services of their own: change feeds and raw snapshots.
        "ScanChanges" | "Step" => Some(AdmissionClass::LongRead),
        // TinyKV has the same names.
        name => COMMANDS.iter().find(|it| it.method == name)?.memory.read_class(),
    }
}

/// Returns the status of a call that was executed, and whose response was dropped.
pub fn dropped_response(busy: &RegionError) -> Status {
    Status::unavailable(format!("the response was dropped, and the outcome is unknown: {busy}"))
}

/// Attaches reservations to bytes, which release them when they are dropped.
pub fn hold(bytes: Bytes, reservations: impl Send + 'static) -> Bytes {
    Bytes::from_owner(CountedBytes { bytes, _reservations: reservations })
}

struct CountedBytes<P> {
    bytes: Bytes,
    _reservations: P,
}

impl<P> AsRef<[u8]> for CountedBytes<P> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
