//! Memory accounting of incoming requests.
//!
//! Large requests arrive concurrently and in chunks: a thousand clients with a megabyte each would
//! fill the memory before the first request is complete. So a message counts from its first chunk
//! until it is answered: by the size in its gRPC header, and once it is complete, with its decoded
//! fields too. An HTTP body counts by its announced length.
//!
//! A request for which there is no memory waits in line before its handler has it. Its stream is
//! not read meanwhile, so flow control stops the client after the first window, and other streams
//! of the connection go on. The wait ends at the deadline of the call, or on a store shortly before
//! it. A request that has memory and whose client falls silent is ended, so the line moves.

mod runtime;

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, HttpBody};
use axum::http::Request;
use axum::http::header::CONTENT_LENGTH;
use bytes::Bytes;
use futures_util::future::{BoxFuture, select};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use kiva_http2::IncomingBody;
use tonic::Status;

use crate::grpc::{FIELD_MEMORY, FIELDS_MAX, FieldCounter};
use crate::grpc_message::HEADER_SIZE;
use crate::limits::{
    CHUNKED_BODY_SIZE, CONTENDED_TRANSFER_TIMEOUT, DISCARD_TIMEOUT, HTTP_FRAME_SIZE,
    INITIAL_WINDOW, INSPECTED_MESSAGE_SIZE_MIN, LARGE_MESSAGE_SIZE_MIN, NODE_FIELDS_FACTOR,
    NODE_REQUEST_SIZE_MAX, PROGRESS_SIZE_MIN, STREAM_WINDOW, TRANSFER_CHECK_INTERVAL,
    TRANSFER_TIMEOUT,
};
use crate::memory::call::CallMemory;
use runtime::try_spawn;

/// Body of a request as it arrives.
pub(crate) trait ArrivingBody:
    HttpBody<Data = Bytes, Error: Into<BoxError> + Send> + Unpin + Send + 'static
{
    /// Lets the client send `size` more bytes, for which there is memory.
    fn expect(&self, _size: usize) {}

    /// Returns the bytes that arrive before any are read.
    fn initial_window(&self) -> usize {
        INITIAL_WINDOW as usize
    }
}

/// HTTP/1.1, where the flow control is that of TCP.
impl ArrivingBody for Body {}

impl ArrivingBody for IncomingBody {
    fn expect(&self, size: usize) {
        self.expect(size);
    }

    fn initial_window(&self) -> usize {
        self.initial_window()
    }
}

/// Request body that is counted while it is read.
pub(crate) struct CountedRequest<B: ArrivingBody> {
    /// `None` after its end.
    body: Option<B>,
    call: Arc<CallMemory>,
    meter: MessageMeter,
    /// Bytes of an HTTP body so far, those that its header announces, and its memory.
    http_size: usize,
    content_length: Option<usize>,
    http_memory: usize,
    wait: Option<ClientWait>,
    /// Wait for memory, and the chunk that needs it.
    reserving: Option<BoxFuture<'static, Result<(), Status>>>,
    held_back: Option<Frame<Bytes>>,
}

/// Wait for the rest of a message.
struct ClientWait {
    /// Time since the last progress, without the time in which the server did not read.
    silence: Duration,
    /// Bytes since then.
    received: usize,
    next_check: BoxFuture<'static, ()>,
}

/// Memory that a call has to have before it gets a chunk, in bytes.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct MemoryNeed {
    /// Largest message that begins in the chunk.
    message: usize,
    /// Largest decoded size of the fields of a message that ends in it.
    fields: usize,
}

/// Reader of the gRPC messages in a sequence of chunks, which reserves memory for them.
#[derive(Default)]
pub(crate) struct MessageMeter {
    /// Header of the next message, and the number of its bytes read so far.
    header: [u8; HEADER_SIZE],
    header_read: usize,
    /// Bytes of the latest message that have not arrived.
    left: usize,
    fields: Option<FieldCounter>,
}

impl<B: ArrivingBody> CountedRequest<B> {
    /// Adds accounting to the body of a request.
    pub(crate) fn wrap(request: Request<B>, call: Arc<CallMemory>) -> Request<Self> {
        let announced = (!call.is_grpc).then(|| request.headers().get(CONTENT_LENGTH)).flatten();
        let content_length = announced.and_then(|it| it.to_str().ok()?.parse().ok());
        request.map(|body| Self {
            body: Some(body),
            call,
            meter: MessageMeter::default(),
            http_size: 0,
            content_length,
            http_memory: 0,
            wait: None,
            reserving: None,
            held_back: None,
        })
    }

    fn on_chunk(&mut self, chunk: &[u8]) -> Result<MemoryNeed, Status> {
        if self.meter.left > 0 || self.http_size > 0 {
            self.call.connection.uploads.count(chunk.len());
        }
        if let Some(wait) = &mut self.wait {
            wait.received += chunk.len();
            let is_last = self.call.is_grpc && chunk.len() >= self.meter.left;
            if is_last || wait.received >= PROGRESS_SIZE_MIN {
                wait.silence = Duration::ZERO;
                wait.received = 0;
            }
        }
        if self.call.is_grpc {
            return self.meter.count(chunk, &self.call);
        }
        // The gateway counts the objects of a stream one by one.
        if self.call.is_client_streaming() {
            return Ok(MemoryNeed::default());
        }
        self.http_size += chunk.len();
        self.call.check_size(self.http_size)?;
        // All at once: requests that queue again as they grow would keep their bytes meanwhile.
        let expected = match self.content_length {
            Some(length) => length.min(NODE_REQUEST_SIZE_MAX),
            None if self.http_size < LARGE_MESSAGE_SIZE_MIN / 2 => 0,
            None => CHUNKED_BODY_SIZE,
        };
        // Buffers grow by doubling.
        self.http_memory = self.http_size.max(expected).next_power_of_two();
        Ok(MemoryNeed { message: self.http_memory, fields: 0 })
    }

    /// Begins the wait for memory.
    fn reserve(&mut self, need: MemoryNeed) {
        let call = self.call.clone();
        // Each message of a busy stream queues anew, or the stream would keep its place for ever.
        if call.is_grpc && need.message > 0 && call.is_client_streaming() {
            call.release_messages();
        }
        let window = match &self.body {
            Some(body) if !call.is_client_streaming() => body.initial_window(),
            // The window of a stream has grown.
            _ => STREAM_WINDOW as usize,
        };
        // The chunk with the header has left the window.
        call.set_window(window + HTTP_FRAME_SIZE as usize);
        self.reserving = Some(Box::pin(async move { need.reserve(&call).await }));
    }

    /// Waits for the client. Ready if the request is refused meanwhile.
    fn poll_refusal(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let Self { call, meter, .. } = self;
        let is_unfinished = if call.is_grpc { meter.left > 0 } else { !call.is_client_streaming() };
        // The handler asks for more, so it has the memory. That holds for a batch stream too.
        let expected = if call.is_grpc { meter.left } else { self.http_memory - self.http_size };
        if let Some(body) = self.body.as_ref().filter(|_| expected > 0) {
            body.expect(expected);
        }
        if !is_unfinished {
            if call.is_client_streaming() {
                call.release_messages();
            }
            if !call.holds_memory() {
                self.wait = None;
                return Poll::Pending;
            }
        }
        let connection = &call.connection;
        let check_later = || connection.clock().sleep(TRANSFER_CHECK_INTERVAL);
        let wait = self.wait.get_or_insert_with(|| ClientWait {
            silence: Duration::ZERO,
            received: 0,
            next_check: check_later(),
        });
        loop {
            ready!(wait.next_check.as_mut().poll(context));
            if is_unfinished {
                connection.uploads.check(connection.clock().now());
            }
            wait.next_check = check_later();
            wait.silence += TRANSFER_CHECK_INTERVAL;
            // An idle stream keeps a buffer, which mostly is not worth its end.
            let is_idle = !is_unfinished && call.is_client_streaming();
            let is_in_the_way = if is_idle {
                connection.has_stream_buffers_in_the_way()
            } else {
                connection.has_requests_in_the_way()
            };
            if (wait.silence >= TRANSFER_TIMEOUT && !is_idle)
                || (wait.silence >= CONTENDED_TRANSFER_TIMEOUT && is_in_the_way)
            {
                connection.counts.stalls.fetch_add(1, Ordering::Relaxed);
                let seconds = wait.silence.as_secs();
                return Poll::Ready(call.refuse(Status::deadline_exceeded(format!(
                    "the server has waited {seconds} s for the rest of the request: send it again"
                ))));
            }
        }
    }
}

impl MemoryNeed {
    async fn reserve(self, call: &CallMemory) -> Result<(), Status> {
        call.reserve_message(self.message).await?;
        call.reserve_fields(self.fields).await
    }
}

impl<B: ArrivingBody> HttpBody for CountedRequest<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(reserving) = &mut self.reserving {
            let reserved = ready!(reserving.as_mut().poll(context));
            self.reserving = None;
            let frame = self.held_back.take();
            return Poll::Ready(reserved.map(|()| frame).map_err(BoxError::from).transpose());
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let polled = Pin::new(body).poll_frame(context);
        // A client may hold back any part of its request, and so decide when that is executed.
        if polled.is_ready() {
            self.call.check_rights().map_err(|revoked| self.call.refuse(revoked))?;
        }
        match polled {
            Poll::Ready(Some(Ok(frame))) => {
                let need = match frame.data_ref() {
                    Some(chunk) => self.on_chunk(chunk)?,
                    None => MemoryNeed::default(),
                };
                if need == MemoryNeed::default() {
                    return Poll::Ready(Some(Ok(frame)));
                }
                self.held_back = Some(frame);
                self.reserve(need);
                self.poll_frame(context)
            }
            Poll::Ready(end) => {
                self.body = None;
                Poll::Ready(end.map(|failed| failed.map_err(Into::into)))
            }
            Poll::Pending => self.poll_refusal(context).map(|refusal| Some(Err(refusal.into()))),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.held_back.is_none() && self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        if self.held_back.is_some() {
            return SizeHint::new();
        }
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

/// Discards the rest of a request that was answered early. Otherwise it is reset, and a client
/// that is still sending may report that instead of the answer.
impl<B: ArrivingBody> Drop for CountedRequest<B> {
    fn drop(&mut self) {
        let Some(mut body) = self.body.take() else { return };
        // The client of a stream learns from the reset that it should stop.
        if body.is_end_stream() || self.call.is_client_streaming() {
            return;
        }
        let timeout = self.call.connection.clock().sleep(DISCARD_TIMEOUT);
        try_spawn(async move {
            let discard = async { while let Some(Ok(_)) = body.frame().await {} };
            select(std::pin::pin!(discard), timeout).await;
        });
    }
}

impl MessageMeter {
    /// Reads the next chunk, and waits for its memory. Fails if a message in it is refused.
    pub(crate) async fn feed(&mut self, chunk: &[u8], call: &CallMemory) -> Result<(), Status> {
        self.count(chunk, call)?.reserve(call).await
    }

    /// Like [`Self::feed`], but leaves the wait to the caller.
    fn count(&mut self, mut chunk: &[u8], call: &CallMemory) -> Result<MemoryNeed, Status> {
        let mut need = MemoryNeed::default();
        while !chunk.is_empty() {
            if self.left == 0 {
                let (new, rest) = chunk.split_at(chunk.len().min(HEADER_SIZE - self.header_read));
                self.header[self.header_read..][..new.len()].copy_from_slice(new);
                self.header_read += new.len();
                chunk = rest;
                if self.header_read == HEADER_SIZE {
                    need.message = need.message.max(self.begin_message(chunk.len(), call)?);
                }
            } else {
                let (content, rest) = chunk.split_at(chunk.len().min(self.left));
                self.left -= content.len();
                chunk = rest;
                need.fields = need.fields.max(self.count_fields(content, call)?);
            }
        }
        Ok(need)
    }

    /// Returns the memory of the message, of which `arrived` bytes are at hand.
    fn begin_message(&mut self, arrived: usize, call: &CallMemory) -> Result<usize, Status> {
        let [is_compressed, size @ ..] = self.header;
        let size = u32::from_be_bytes(size) as usize;
        *self = Self { left: size, ..Self::default() };
        if size < INSPECTED_MESSAGE_SIZE_MIN || call.is_batch {
            return Ok(0);
        }
        call.check_size(size)?;
        if is_compressed == 0 {
            self.fields = call.method().map(|method| FieldCounter::new(method.request, size));
        }
        // A small message that is complete takes no more than the state of its call.
        let is_free = size < LARGE_MESSAGE_SIZE_MIN && arrived >= size;
        // No service accepts more than this.
        Ok(if is_free { 0 } else { size.min(NODE_REQUEST_SIZE_MAX) })
    }

    /// Returns the memory of the decoded fields if the message is complete, and has many.
    fn count_fields(&mut self, content: &[u8], call: &CallMemory) -> Result<usize, Status> {
        let Some(counter) = &mut self.fields else { return Ok(0) };
        let Ok(fields) = counter.feed(content) else {
            return Err(call.refuse(Status::internal("a request is malformed")));
        };
        if fields > FIELDS_MAX
            && (fields > NODE_FIELDS_FACTOR * FIELDS_MAX || !call.is_between_nodes())
        {
            return Err(call.refuse(too_many_fields()));
        }
        let decoded = fields * FIELD_MEMORY;
        Ok(if self.left == 0 && decoded >= LARGE_MESSAGE_SIZE_MIN { decoded } else { 0 })
    }
}

/// Returns the refusal of a request that would take too much memory once it is decoded.
pub fn too_many_fields() -> Status {
    Status::out_of_range(format!(
        "a request has more than {FIELDS_MAX} fields: send fewer at a time"
    ))
}
