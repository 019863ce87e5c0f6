//! Memory accounting of incoming requests.
//!
//! Large requests arrive concurrently and in chunks: a thousand clients with a megabyte each would
//! fill the memory before the first request is complete. So a message counts from its first chunk
//! until it is answered: by the size in its gRPC header, and once it is complete, with its decoded
//! fields too. An HTTP body counts by the bytes that have arrived.
//!
//! A request beyond the limits is refused before its handler has it. So is one whose client stops
//! sending in the middle. A request that lacks only the memory for its fields first waits for
//! others of its connection: TiKV's Rust client repeats all keys of a transaction in each of 16
//! concurrent prewrites, and does not retry on a busy server.

mod runtime;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::BoxError;
use axum::body::HttpBody;
use bytes::Bytes;
use futures_util::future::{BoxFuture, select};
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use tonic::Status;

use crate::call_memory::CallMemory;
use crate::grpc::{FIELD_MEMORY, FIELDS_MAX, FieldCounter};
use crate::grpc_message::HEADER_SIZE;
use crate::limits::{
    CONTENDED_TRANSFER_TIMEOUT, DISCARD_TIMEOUT, INSPECTED_MESSAGE_SIZE_MIN,
    LARGE_MESSAGE_SIZE_MIN, NODE_FIELDS_FACTOR, NODE_REQUEST_SIZE_MAX, REQUEST_SIZE_MAX,
    TRANSFER_CHECK_INTERVAL, TRANSFER_TIMEOUT,
};
use runtime::try_spawn;

/// Body of a request as it arrives.
pub(crate) trait ArrivingBody:
    HttpBody<Data = Bytes, Error: Into<BoxError> + Send> + Unpin + Send + 'static
{
}

impl<B> ArrivingBody for B where
    B: HttpBody<Data = Bytes, Error: Into<BoxError> + Send> + Unpin + Send + 'static
{
}

/// Request body that is counted while it is read.
pub(crate) struct CountedRequest<B: ArrivingBody> {
    /// `None` after its end.
    body: Option<B>,
    call: Arc<CallMemory>,
    meter: MessageMeter,
    /// Bytes of an HTTP body so far.
    http_size: usize,
    wait: Option<ClientWait>,
    /// Last chunk of a request that waits for memory.
    held_back: Option<BoxFuture<'static, Result<Frame<Bytes>, Status>>>,
}

/// Wait for the rest of a message.
struct ClientWait {
    /// Time spent waiting, without the time in which the server did not read.
    waited: Duration,
    received: usize,
    next_check: BoxFuture<'static, ()>,
}

/// Reader of the gRPC messages in a sequence of chunks, which reserves memory for them.
#[derive(Default)]
pub(crate) struct MessageMeter {
    /// Header of the next message, and the number of its bytes read so far.
    header: [u8; HEADER_SIZE],
    header_read: usize,
    /// Size of the latest message, and its bytes that have not arrived.
    size: usize,
    left: usize,
    fields: Option<FieldCounter>,
    /// Memory of the complete message once it is decoded, until that is reserved.
    decoded: Option<usize>,
}

impl<B: ArrivingBody> CountedRequest<B> {
    /// Adds accounting to a body.
    pub(crate) fn new(body: B, call: Arc<CallMemory>) -> Self {
        Self {
            body: Some(body),
            call,
            meter: MessageMeter::default(),
            http_size: 0,
            wait: None,
            held_back: None,
        }
    }

    fn on_chunk(&mut self, chunk: &[u8]) -> Result<(), Status> {
        if let Some(wait) = &mut self.wait {
            wait.received += chunk.len();
            // A frame of a batch stream has no size limit, and so gets more time as it goes on.
            let is_last = self.call.is_grpc && chunk.len() >= self.meter.left;
            if (is_last && self.meter.header_read == 0) || wait.received > REQUEST_SIZE_MAX {
                self.wait = None;
            }
        }
        if self.call.is_grpc {
            return self.meter.count(chunk, &self.call);
        }
        // The gateway counts the objects of a stream one by one.
        if self.call.is_client_streaming() {
            return Ok(());
        }
        self.http_size += chunk.len();
        self.call.check_size(self.http_size)?;
        // Buffers grow by doubling.
        self.call.reserve(self.http_size, self.http_size.next_power_of_two())
    }

    /// Waits for the client. Ready if the request is refused meanwhile.
    fn poll_refusal(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let Self { call, meter, .. } = self;
        if (INSPECTED_MESSAGE_SIZE_MIN..LARGE_MESSAGE_SIZE_MIN).contains(&meter.size)
            && !call.is_client_streaming()
            && let Err(refusal) = call.reserve(meter.size, meter.size)
        {
            return Poll::Ready(refusal);
        }
        let is_unfinished = if call.is_grpc { meter.left > 0 } else { !call.is_client_streaming() };
        if !is_unfinished && !call.release_messages() {
            self.wait = None;
            return Poll::Pending;
        }
        let check_later = || call.connection.clock().sleep(TRANSFER_CHECK_INTERVAL);
        let wait = self.wait.get_or_insert_with(|| ClientWait {
            waited: Duration::ZERO,
            received: 0,
            next_check: check_later(),
        });
        loop {
            ready!(wait.next_check.as_mut().poll(context));
            wait.next_check = check_later();
            wait.waited += TRANSFER_CHECK_INTERVAL;
            // An idle stream keeps a buffer, which mostly is not worth its end.
            let is_in_the_way =
                call.is_in_the_way() && (is_unfinished || call.connection.has_large_requests());
            if (wait.waited >= TRANSFER_TIMEOUT && is_unfinished)
                || (wait.waited >= CONTENDED_TRANSFER_TIMEOUT && is_in_the_way)
            {
                let seconds = wait.waited.as_secs();
                return Poll::Ready(call.refuse(Status::deadline_exceeded(format!(
                    "the server has waited {seconds} s for the rest of the request: send it again"
                ))));
            }
        }
    }
}

impl<B: ArrivingBody> HttpBody for CountedRequest<B> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if let Some(held_back) = &mut self.held_back {
            let frame = ready!(held_back.as_mut().poll(context));
            self.held_back = None;
            return Poll::Ready(Some(frame.map_err(BoxError::from)));
        }
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        match Pin::new(body).poll_frame(context) {
            Poll::Ready(Some(Ok(frame))) => {
                let counted = frame.data_ref().map_or(Ok(()), |chunk| self.on_chunk(chunk));
                if let Some(memory) = self.meter.decoded.take() {
                    let reserved = self.call.clone().reserve_decoded(self.meter.size, memory);
                    self.held_back = Some(Box::pin(async { reserved.await.map(|()| frame) }));
                    return self.poll_frame(context);
                }
                Poll::Ready(Some(counted.map(|()| frame).map_err(BoxError::from)))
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
    /// Reads the next chunk. Fails if a message in it is refused.
    pub(crate) fn feed(&mut self, chunk: &[u8], call: &CallMemory) -> Result<(), Status> {
        self.count(chunk, call)?;
        self.reserve_decoded(call)
    }

    fn reserve_decoded(&mut self, call: &CallMemory) -> Result<(), Status> {
        self.decoded.take().map_or(Ok(()), |memory| call.reserve(self.size, memory))
    }

    /// Like [`Self::feed`], but leaves the fields of a message that ends the chunk to the caller.
    fn count(&mut self, mut chunk: &[u8], call: &CallMemory) -> Result<(), Status> {
        while !chunk.is_empty() {
            self.reserve_decoded(call)?;
            if self.left == 0 {
                let (new, rest) = chunk.split_at(chunk.len().min(HEADER_SIZE - self.header_read));
                self.header[self.header_read..][..new.len()].copy_from_slice(new);
                self.header_read += new.len();
                chunk = rest;
                if self.header_read == HEADER_SIZE {
                    self.begin_message(call)?;
                }
            } else {
                let (content, rest) = chunk.split_at(chunk.len().min(self.left));
                self.left -= content.len();
                chunk = rest;
                self.count_fields(content, call)?;
            }
        }
        Ok(())
    }

    fn begin_message(&mut self, call: &CallMemory) -> Result<(), Status> {
        let [is_compressed, size @ ..] = self.header;
        let size = u32::from_be_bytes(size) as usize;
        *self = Self { size, left: size, ..Self::default() };
        if size < INSPECTED_MESSAGE_SIZE_MIN || call.is_batch {
            return Ok(());
        }
        call.check_size(size)?;
        if is_compressed == 0 {
            self.fields = call.method().map(|method| FieldCounter::new(method.request, size));
        }
        // No service accepts more than this.
        let size = size.min(NODE_REQUEST_SIZE_MAX);
        if size < LARGE_MESSAGE_SIZE_MIN { Ok(()) } else { call.reserve(size, size) }
    }

    fn count_fields(&mut self, content: &[u8], call: &CallMemory) -> Result<(), Status> {
        let Some(counter) = &mut self.fields else { return Ok(()) };
        let Ok(fields) = counter.feed(content) else {
            return Err(call.refuse(Status::internal("a request is malformed")));
        };
        if fields > FIELDS_MAX
            && (fields > NODE_FIELDS_FACTOR * FIELDS_MAX || !call.is_between_nodes())
        {
            return Err(call.refuse(too_many_fields()));
        }
        let decoded = fields * FIELD_MEMORY;
        if self.left == 0 && decoded >= LARGE_MESSAGE_SIZE_MIN {
            self.decoded = Some(self.size + decoded);
        }
        Ok(())
    }
}

/// Returns the refusal of a request that would take too much memory once it is decoded.
pub fn too_many_fields() -> Status {
    Status::out_of_range(format!(
        "a request has more than {FIELDS_MAX} fields: send fewer at a time"
    ))
}
