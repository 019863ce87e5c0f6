//! One stream as its connection sees it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Response;
use http_body::Body;
use tonic::Status;

use crate::flow_control::{ConnectionWindow, StreamWindow};
use crate::frame::{ErrorCode, FrameHead, ensure, flag};
use crate::head::MessageHead;
use crate::incoming::SharedStream;
use crate::limits::STALLED_CHUNK_SIZE_MIN;
use crate::output::OutputBuffer;

/// Future of a handler.
pub(crate) type HandlerFuture<B> = BoxFuture<'static, Result<Response<B>, Infallible>>;

/// Next part of the outgoing message.
pub(crate) enum Sending<B> {
    Response(HandlerFuture<B>),
    Body(B),
    Done,
}

/// Next part of the incoming message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Receiving {
    Response,
    Body,
    Done,
}

/// Reason why a stream sends no more for now.
pub(crate) enum SendStop {
    /// It waits for its handler, its body or its own window, or has sent everything.
    Idle,
    /// It waits for the socket, or for the window of the connection.
    Blocked,
    Failed,
}

pub(crate) struct OpenStream<B> {
    pub(crate) shared: Arc<SharedStream>,
    waker: Waker,
    pub(crate) sending: Sending<B>,
    /// Unsent rest of the last chunk of the body.
    pub(crate) chunk: Bytes,
    /// Size of that whole chunk, all of which stays in memory.
    chunk_size: usize,
    /// Data that has been sent.
    pub(crate) sent: u64,
    /// Value of `sent` at the last check that found progress, and the checks since.
    checked_sent: u64,
    stalled_checks: u32,
    /// Window for sending less the initial one, which the peer may change for all streams.
    pub(crate) credit: i64,
    pub(crate) is_blocked: bool,
    pub(crate) receiving: Receiving,
    window: StreamWindow,
    /// Data that `content-length` has announced and that has not arrived.
    pub(crate) content_left: Option<u64>,
}

impl<B: Body<Data = Bytes> + Unpin> OpenStream<B> {
    pub(crate) fn new(
        shared: Arc<SharedStream>,
        sending: Sending<B>,
        receiving: Receiving,
        window: &ConnectionWindow,
    ) -> Box<Self> {
        Box::new(Self {
            waker: shared.clone().into(),
            shared,
            sending,
            chunk: Bytes::new(),
            chunk_size: 0,
            sent: 0,
            checked_sent: 0,
            stalled_checks: 0,
            credit: 0,
            is_blocked: false,
            receiving,
            window: StreamWindow::new(window),
            content_left: None,
        })
    }

    pub(crate) fn on_data(
        &mut self,
        frame: FrameHead,
        data: &[u8],
        connection: &ConnectionWindow,
    ) -> Result<(), ErrorCode> {
        // Nothing follows the end of a stream (§5.1), and no data precedes the response (§8.1).
        ensure(self.receiving != Receiving::Done, ErrorCode::StreamClosed)?;
        ensure(self.receiving == Receiving::Body, ErrorCode::Protocol)?;
        self.window.on_data(frame.size as u32, connection)?;
        // A body of another length than announced is malformed (§8.1.1). Padding does not count.
        if let Some(left) = &mut self.content_left {
            *left = left.checked_sub(data.len() as u64).ok_or(ErrorCode::Protocol)?;
        }
        let is_last = frame.has(flag::END_STREAM);
        if is_last {
            self.on_end()?;
        }
        self.shared.deliver_data(data, frame.size, is_last);
        Ok(())
    }

    /// Receives a response or trailers.
    pub(crate) fn on_headers(&mut self, head: MessageHead, is_last: bool) -> Result<(), ErrorCode> {
        ensure(self.receiving != Receiving::Done, ErrorCode::StreamClosed)?;
        if self.receiving == Receiving::Body {
            // Headers after the first ones are trailers, which must end the stream (§8.1).
            let trailers = head.into_trailers().filter(|_| is_last).ok_or(ErrorCode::Protocol)?;
            self.on_end()?;
            self.shared.deliver(|it| (it.trailers, it.end) = (Some(trailers), Some(Ok(()))));
            return Ok(());
        }
        let response = head.into_response().ok_or(ErrorCode::Protocol)?;
        if response.0.is_informational() {
            // Any number of interim responses may precede the final one, and none is the end
            // (§8.1).
            return ensure(!is_last, ErrorCode::Protocol);
        }
        self.receiving = if is_last { Receiving::Done } else { Receiving::Body };
        let end = is_last.then_some(Ok(()));
        self.shared.deliver(|it| (it.response, it.end) = (Some(response), end));
        Ok(())
    }

    fn on_end(&mut self) -> Result<(), ErrorCode> {
        ensure(self.content_left.is_none_or(|left| left == 0), ErrorCode::Protocol)?;
        self.receiving = Receiving::Done;
        Ok(())
    }

    /// Lets the peer send more, if that is due.
    pub(crate) fn update_window(
        &mut self,
        id: u32,
        connection: &mut ConnectionWindow,
        output: &mut OutputBuffer,
    ) {
        if self.receiving != Receiving::Done {
            let shared = &self.shared.connection.window;
            self.window.update(id, &self.shared.position, shared, connection, output);
        }
    }

    /// Returns the number of checks in a row at which the peer has kept a large chunk waiting for
    /// the window of this stream, without taking `progress_min` bytes.
    pub(crate) fn check_stall(&mut self, progress_min: u64, output: &OutputBuffer) -> u32 {
        // Only its own window counts. A stream that waits for the socket or the connection's window
        // may well have a reader.
        let is_waiting = !self.chunk.is_empty()
            && self.chunk_size >= STALLED_CHUNK_SIZE_MIN
            && output.stream_window + self.credit <= 0;
        if is_waiting && self.sent - self.checked_sent < progress_min {
            self.stalled_checks = self.stalled_checks.saturating_add(1);
        } else {
            self.checked_sent = self.sent;
            self.stalled_checks = 0;
        }
        self.stalled_checks
    }

    /// Polls the handler and the body, and writes all frames that are due and allowed.
    pub(crate) fn send(&mut self, id: u32, output: &mut OutputBuffer) -> SendStop {
        // Before the polls, or a wakeup during them would be lost.
        self.shared.is_woken.swap(false, Ordering::AcqRel);
        let context = &mut Context::from_waker(&self.waker);
        if let Sending::Response(handler) = &mut self.sending {
            let Poll::Ready(Ok(response)) = handler.as_mut().poll(context) else {
                return SendStop::Idle;
            };
            let status = response.status();
            // gRPC's errors have no body, and clients expect them in one frame that ends the
            // stream.
            let is_last = response.body().is_end_stream();
            output.headers(id, &[(":status", status.as_str())], response.headers(), is_last);
            self.sending =
                if is_last { Sending::Done } else { Sending::Body(response.into_body()) };
        }
        let Sending::Body(body) = &mut self.sending else { return SendStop::Idle };
        loop {
            // The body is polled only when its last chunk is gone, so a slow peer slows the
            // producer down instead of filling the memory.
            if self.chunk.is_empty() {
                match Pin::new(&mut *body).poll_frame(context) {
                    Poll::Pending => return SendStop::Idle,
                    Poll::Ready(Some(Err(_))) => return SendStop::Failed,
                    // An empty frame needs no window (§6.9.1), and neither do trailers (§6.9).
                    Poll::Ready(None) => break output.data(id, Bytes::new(), true),
                    Poll::Ready(Some(Ok(frame))) => match frame.trailers_ref() {
                        Some(trailers) => break output.headers(id, &[], trailers, true),
                        None => {
                            self.chunk = frame.into_data().unwrap_or_default();
                            self.chunk_size = self.chunk.len();
                        }
                    },
                }
                continue;
            }
            let size = match (output.stream_window + self.credit, output.room()) {
                // Settings can shrink a window below zero (§6.9.2).
                (..=0, _) => return SendStop::Idle,
                (_, 0) => return SendStop::Blocked,
                (window, room) => room.min(window as usize).min(self.chunk.len()),
            };
            self.credit -= size as i64;
            self.sent += size as u64;
            let is_last = size == self.chunk.len() && body.is_end_stream();
            output.data(id, self.chunk.split_to(size), is_last);
            if is_last {
                break;
            }
        }
        self.sending = Sending::Done;
        SendStop::Idle
    }
}

impl<B> Drop for OpenStream<B> {
    fn drop(&mut self) {
        self.window.close(&self.shared.connection.window);
        // Later wakeups have nothing to run.
        self.shared.is_woken.store(true, Ordering::Release);
        if self.receiving != Receiving::Done {
            self.shared.fail(Status::unavailable("the connection was closed"));
        }
    }
}
