//! Received part of a stream, from the connection to its reader.

use std::collections::VecDeque;
use std::mem;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::{Body, Frame};
use tonic::Status;

use crate::flow_control::ReadPosition;
use crate::limits::JOINED_SIZE_MAX;
use crate::wakeups::{ConnectionWakeups, lock};

/// State of a stream that its reader shares. It is also the waker of the stream.
pub(crate) struct SharedStream {
    /// Zero while a client's call waits for its start.
    pub(crate) id: AtomicU32,
    pub(crate) is_woken: AtomicBool,
    /// True if the reader has left before the end.
    pub(crate) is_abandoned: AtomicBool,
    pub(crate) position: ReadPosition,
    pub(crate) connection: Arc<ConnectionWakeups>,
    received: Mutex<ReceivedParts>,
}

/// Parts of a message that its reader has not taken, in their order.
#[derive(Default)]
pub(crate) struct ReceivedParts {
    pub(crate) response: Option<(StatusCode, HeaderMap)>,
    chunks: VecDeque<Vec<u8>>,
    last_chunk: Vec<u8>,
    pub(crate) trailers: Option<HeaderMap>,
    pub(crate) end: Option<Result<(), Status>>,
    reader: Option<Waker>,
}

impl SharedStream {
    /// Creates a stream that counts as woken until its first run, and its reader.
    pub(crate) fn new(connection: &Arc<ConnectionWakeups>) -> (Arc<Self>, IncomingBody) {
        let stream = Arc::new(Self {
            id: AtomicU32::new(0),
            is_woken: AtomicBool::new(true),
            is_abandoned: AtomicBool::new(false),
            position: ReadPosition::new(&connection.window),
            connection: connection.clone(),
            received: Mutex::default(),
        });
        (stream.clone(), IncomingBody { stream, has_ended: false })
    }

    /// Changes the received parts, and wakes their reader.
    pub(crate) fn deliver(&self, change: impl FnOnce(&mut ReceivedParts)) {
        let mut received = lock(&self.received);
        change(&mut received);
        let reader = received.reader.take();
        // The reader may run at once on another thread, and needs the lock.
        drop(received);
        if let Some(reader) = reader {
            reader.wake();
        }
    }

    /// Delivers the data of a frame that has `size` bytes with its padding.
    pub(crate) fn deliver_data(&self, data: &[u8], size: usize, is_last: bool) {
        let mut discarded = size;
        self.deliver(|received| {
            received.end = is_last.then_some(Ok(()));
            if self.is_abandoned.load(Ordering::Relaxed) {
                return;
            }
            let last = &mut received.last_chunk;
            if !last.is_empty() && last.len() + data.len() > JOINED_SIZE_MAX {
                received.chunks.push_back(mem::take(last));
            }
            last.extend_from_slice(data);
            discarded -= data.len();
        });
        // Padding and data without a reader count against the windows too (§6.1), and nobody else
        // would return them.
        if discarded > 0 {
            self.release(discarded as u32);
        }
    }

    /// Ends the message with an error, unless it has ended.
    pub(crate) fn fail(&self, error: Status) {
        // A complete response stays valid when a reset follows it (§8.1).
        self.deliver(|received| _ = received.end.get_or_insert(Err(error)));
    }

    fn release(&self, size: u32) {
        self.connection.release(size);
        if self.position.consume(size) {
            self.schedule();
        }
    }

    /// Makes the connection run the stream.
    pub(crate) fn schedule(&self) {
        // A stream is queued once, however often it is woken.
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            self.connection.wake(self.id.load(Ordering::Relaxed));
        }
    }
}

impl Wake for SharedStream {
    fn wake(self: Arc<Self>) {
        self.schedule();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.schedule();
    }
}

impl ReceivedParts {
    fn is_complete(&self) -> bool {
        matches!(self.end, Some(Ok(())))
            && self.chunks.is_empty()
            && self.last_chunk.is_empty()
            && self.trailers.is_none()
    }
}

/// Body of a request on the server, or of a response on the client. Dropping a response cancels
/// its call.
pub struct IncomingBody {
    stream: Arc<SharedStream>,
    has_ended: bool,
}

impl IncomingBody {
    /// Declares that the reader has memory for `size` more bytes, and will take them as they come.
    /// The peer may then send them however small the window of the stream is.
    pub fn expect(&self, size: usize) {
        if self.stream.position.expect(size) {
            self.stream.schedule();
        }
    }

    /// Returns the bytes that the peer may send on a new stream before anything is read.
    pub fn initial_window(&self) -> usize {
        self.stream.connection.window.initial() as usize
    }

    pub(crate) fn poll_response(
        &self,
        context: &Context<'_>,
    ) -> Poll<Result<(StatusCode, HeaderMap), Status>> {
        let mut received = lock(&self.stream.received);
        if let Some(response) = received.response.take() {
            return Poll::Ready(Ok(response));
        }
        if let Some(Err(error)) = &received.end {
            return Poll::Ready(Err(error.clone()));
        }
        received.reader = Some(context.waker().clone());
        Poll::Pending
    }
}

impl Body for IncomingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self { stream, has_ended } = self.get_mut();
        if *has_ended {
            return Poll::Ready(None);
        }
        let mut received = lock(&stream.received);
        // Data comes before the end, even an error: what has arrived before a reset is delivered.
        let data = received.chunks.pop_front();
        let data = data.unwrap_or_else(|| mem::take(&mut received.last_chunk));
        if !data.is_empty() {
            *has_ended = received.is_complete();
            drop(received);
            // Only now may the peer send more, so a reader that waits holds its sender back.
            stream.release(data.len() as u32);
            return Poll::Ready(Some(Ok(Frame::data(data.into()))));
        }
        match &received.end {
            Some(Ok(())) => {
                *has_ended = true;
                Poll::Ready(received.trailers.take().map(|it| Ok(Frame::trailers(it))))
            }
            Some(Err(error)) => {
                *has_ended = true;
                Poll::Ready(Some(Err(error.clone())))
            }
            None => {
                received.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.has_ended || lock(&self.stream.received).is_complete()
    }
}

impl Drop for IncomingBody {
    fn drop(&mut self) {
        if self.has_ended {
            return;
        }
        let mut received = lock(&self.stream.received);
        // Under the lock, so that each byte is released once: here, or by `deliver_data`.
        self.stream.is_abandoned.store(true, Ordering::Relaxed);
        let unread = mem::take(&mut *received);
        drop(received);
        let size = unread.chunks.iter().map(Vec::len).sum::<usize>() + unread.last_chunk.len();
        self.stream.release(size as u32);
        // The peer is still sending, so the connection may have to reset the stream.
        if unread.end.is_none() {
            self.stream.schedule();
        }
    }
}
