//! Rules for received frames. An error that is returned ends the connection.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use http_body::Body;
use tonic::Status;

use super::{
    ConnectionRole, ConnectionStage, Http2Connection, RequestHandler, SHUTDOWN_PING, unsent,
};
use crate::flow_control::PROBE_PING;
use crate::frame::ErrorCode::{self, FlowControl, FrameSize, Protocol};
use crate::frame::{
    CONNECTION, DEFAULT_FRAME_SIZE, FRAME_SIZE_MAX, FrameHead, HEADER_SIZE, NUMBER_MAX, ensure,
    exactly, flag, kind, number, payload_size, setting,
};
use crate::head::MessageHead;
use crate::incoming::SharedStream;
use crate::limits::{ERROR_RESETS_MAX, HEADER_BLOCK_FACTOR, OUTPUT_SIZE};
use crate::stream::{OpenStream, Receiving, Sending};

type FrameOutcome = Result<(), ErrorCode>;

impl<B: Body<Data = Bytes> + Unpin> Http2Connection<B> {
    /// Processes the next bytes after the preface, which may end anywhere.
    pub(crate) fn receive(
        &mut self,
        mut input: &[u8],
        handler: RequestHandler<'_, B>,
    ) -> FrameOutcome {
        while !input.is_empty() {
            // A whole frame is processed where it lies. Only one that a read has cut is copied.
            if self.partial.is_empty()
                && let Some(frame) = input.split_off(..self.frame_size(input)?)
            {
                self.on_frame(frame, handler)?;
                continue;
            }
            // A cut header takes two passes: its bytes first, and then the payload that it
            // announces.
            let missing = self.frame_size(&self.partial)? - self.partial.len();
            let (part, rest) = input.split_at(missing.min(input.len()));
            self.partial.reserve_exact(missing);
            self.partial.extend_from_slice(part);
            input = rest;
            if self.partial.len() == self.frame_size(&self.partial)? {
                let frame = std::mem::take(&mut self.partial);
                self.on_frame(&frame, handler)?;
            }
        }
        Ok(())
    }

    /// Returns the size of the first frame with its header, as far as the bytes tell.
    fn frame_size(&self, bytes: &[u8]) -> Result<usize, ErrorCode> {
        let size = FrameHead::parse(bytes).map_or(0, |frame| frame.size);
        // Checked before any of the payload is kept, or a peer could claim 16 MiB (§4.2).
        ensure(size <= self.settings.frame_size_max as usize, FrameSize)?;
        Ok(HEADER_SIZE + size)
    }

    fn on_frame(&mut self, bytes: &[u8], handler: RequestHandler<'_, B>) -> FrameOutcome {
        let frame = FrameHead::parse(bytes).ok_or(FrameSize)?;
        let payload = &bytes[HEADER_SIZE..];
        // A peer that does not begin with its settings may not speak HTTP/2 at all (§3.4).
        ensure(self.peer_streams_max.is_some() || frame.kind == kind::SETTINGS, Protocol)?;
        // Nothing may come between the frames of a header block (§4.3), so one buffer serves all
        // streams.
        ensure(self.block.is_none() || frame.kind == kind::CONTINUATION, Protocol)?;
        // Only clients open streams, with odd and ascending ids. Skipped ones count as closed
        // (§5.1.1).
        let was_opened = frame.stream % 2 == 1 && frame.stream <= self.last_stream;
        match (frame.kind, frame.stream) {
            (kind::DATA, _) if was_opened => self.on_data(frame, payload),
            (kind::HEADERS, 1..) if frame.has(flag::END_HEADERS) => {
                self.on_block(frame, frame.unpadded(payload)?, handler)
            }
            (kind::HEADERS, 1..) => {
                self.block = Some((frame, frame.unpadded(payload)?.to_vec()));
                Ok(())
            }
            (kind::CONTINUATION, _) => self.on_continuation(frame, payload, handler),
            // Priorities are deprecated (§5.3.2), so only their form is checked.
            (kind::PRIORITY, id @ 1..) => ensure(dependency(payload)? != id, Protocol),
            // §5.1 forbids this frame and `WINDOW_UPDATE` before the headers of a stream. gRPC's C
            // core sends it if a call is cancelled early, and grpc-go ignores both.
            (kind::RST_STREAM, id @ 1..) => {
                exactly(payload).map(|code| self.on_reset(id, u32::from_be_bytes(code)))
            }
            (kind::SETTINGS, CONNECTION) if frame.has(flag::ACK) => {
                self.window.on_settings_ack();
                ensure(payload.is_empty(), FrameSize)
            }
            (kind::SETTINGS, CONNECTION) => self.on_settings(payload),
            (kind::PING, CONNECTION) => {
                exactly(payload).map(|payload| self.on_ping(frame, payload))
            }
            (kind::GOAWAY, CONNECTION) => self.on_go_away(payload),
            (kind::WINDOW_UPDATE, id) => {
                self.on_window_update(id, number(exactly(payload)?).into())
            }
            // A client cannot push (§8.4), and ours has forbidden it to the server (§6.5.2).
            (kind::PUSH_PROMISE, _) => Err(Protocol),
            // Types of extensions are ignored (§5.5). A known type gets here only with a stream id
            // that it must not have, such as `DATA` before the headers (§5.1).
            (other, _) => ensure(other > kind::CONTINUATION, Protocol),
        }
    }

    fn on_data(&mut self, frame: FrameHead, payload: &[u8]) -> FrameOutcome {
        let id = frame.stream;
        let data = frame.unpadded(payload)?;
        // The peer has counted the frame with its padding (§6.1), whatever becomes of it here.
        // Otherwise the two ends would disagree on the window from now on (§6.9).
        self.window.on_data(frame.size as u32)?;
        let stream = self.streams.get_mut(&id);
        let error = match stream.map(|stream| stream.on_data(frame, data, &self.window)) {
            Some(Ok(())) => {
                self.after_frame(frame);
                return Ok(());
            }
            Some(Err(code)) => Some(code),
            // It may have been sent before our reset arrived (§5.4.2).
            None => (id > self.last_reset).then_some(ErrorCode::StreamClosed),
        };
        // No reader will return these bytes, and the window would shrink by them for good.
        self.wakeups.release(frame.size as u32);
        error.map_or(Ok(()), |code| self.stream_error(id, code))
    }

    /// Closes a stream after its last frame at once, because the peer may reuse its place.
    fn after_frame(&mut self, frame: FrameHead) {
        if frame.has(flag::END_STREAM)
            && let Some(stream) = self.streams.get(&frame.stream)
        {
            match (&stream.sending, self.role) {
                (Sending::Done, _) => drop(self.streams.remove(&frame.stream)),
                // The response has ended before the request, whose rest the next run cancels.
                (_, ConnectionRole::Client) => stream.shared.schedule(),
                (_, ConnectionRole::Server) => {}
            }
        }
    }

    fn stream_error(&mut self, id: u32, code: ErrorCode) -> FrameOutcome {
        self.reset(id, code);
        // A reset stream does not count against the limit of streams, so nothing else would stop a
        // peer that only provokes resets (§10.5).
        self.error_resets += 1;
        ensure(self.error_resets <= ERROR_RESETS_MAX, ErrorCode::EnhanceYourCalm)
    }

    fn on_continuation(
        &mut self,
        frame: FrameHead,
        payload: &[u8],
        handler: RequestHandler<'_, B>,
    ) -> FrameOutcome {
        // It must continue an unfinished block of the same stream (§6.10).
        let begun = self.block.take().filter(|(first, _)| first.stream == frame.stream);
        let (mut first, mut block) = begun.ok_or(Protocol)?;
        // The headers count too, so that even empty frames cannot prolong a block for ever. A block
        // cannot be skipped without decoding it, so the connection ends (§10.5.1).
        first.size += HEADER_SIZE + frame.size;
        let size_max = HEADER_BLOCK_FACTOR * self.settings.headers_size_max as usize;
        ensure(first.size <= size_max, ErrorCode::EnhanceYourCalm)?;
        block.extend_from_slice(payload);
        if frame.has(flag::END_HEADERS) {
            return self.on_block(first, &block, handler);
        }
        self.block = Some((first, block));
        Ok(())
    }

    fn on_block(
        &mut self,
        frame: FrameHead,
        mut block: &[u8],
        handler: RequestHandler<'_, B>,
    ) -> FrameOutcome {
        let id = frame.stream;
        let is_last = frame.has(flag::END_STREAM);
        let mut head = MessageHead::default();
        // Even ids belong to pushed streams (§5.1.1).
        ensure(id % 2 == 1, Protocol)?;
        if frame.has(flag::PRIORITY) {
            let priority = block.split_off(..payload_size::PRIORITY).ok_or(FrameSize)?;
            head.is_malformed = dependency(priority)? == id;
        }
        // Even a block that is ignored changes the table, and later ones refer to that (§4.3).
        head.read(&mut self.decoder, block, self.settings.headers_size_max as usize)?;
        if id > self.last_stream {
            return self.on_request(id, head, is_last, handler);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            // Headers may cross our reset (§5.4.2), but an id is never used again (§5.1.1).
            return ensure(id <= self.last_reset, ErrorCode::StreamClosed);
        };
        let received = stream.on_headers(head, is_last).map(|()| self.after_frame(frame));
        received.or_else(|code| self.stream_error(id, code))
    }

    fn on_request(
        &mut self,
        id: u32,
        head: MessageHead,
        is_last: bool,
        handler: RequestHandler<'_, B>,
    ) -> FrameOutcome {
        // A client has no handler: this is a response on a stream that it has not opened.
        let handler = handler.ok_or(Protocol)?;
        let is_full = self.streams.len() >= self.settings.streams_max as usize;
        let is_refused = is_full || self.is_draining();
        // Also for a refused stream, whose data may follow and would end the connection if the
        // stream counted as idle (§5.1).
        self.last_stream = id;
        if is_refused {
            // This code promises that no handler has seen the call, so the client may repeat it
            // (§5.1.2, §8.7).
            self.reset(id, ErrorCode::RefusedStream);
            return Ok(());
        }
        if head.is_oversized {
            // A status tells the client why (§10.5.1), and the reset after it stops a body (§8.1).
            let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
            self.output.headers(id, &[(":status", status.as_str())], &HeaderMap::new(), true);
            return if is_last { Ok(()) } else { self.stream_error(id, ErrorCode::NoError) };
        }
        let (shared, body) = SharedStream::new(&self.wakeups);
        let content_left = head.content_length;
        // A malformed request costs its own stream only (§8.1.1).
        let lacks_content = is_last && content_left.is_some_and(|left| left > 0);
        let Some(request) = head.into_request(body).filter(|_| !lacks_content) else {
            return self.stream_error(id, Protocol);
        };
        if is_last {
            shared.deliver(|received| received.end = Some(Ok(())));
        }
        let receiving = if is_last { Receiving::Done } else { Receiving::Body };
        let sending = Sending::Response(handler(request));
        let mut stream = OpenStream::new(shared, sending, receiving, &self.window);
        stream.content_left = content_left;
        self.insert(id, stream);
        // Rare errors must not add up to the end of a connection that lasts for months.
        self.error_resets = self.error_resets.saturating_sub(1);
        Ok(())
    }

    fn on_reset(&mut self, id: u32, code: u32) {
        // This drops the handler, so a client that opens and resets streams leaves no work behind.
        // A reset is never answered, which could loop (§5.4.2).
        let Some(stream) = self.streams.remove(&id) else { return };
        stream.shared.fail(
            // A refused call is safe to repeat (§8.7), unless a response belies the refusal.
            if code == ErrorCode::RefusedStream as u32 && stream.receiving == Receiving::Response {
                unsent("the server has refused the stream")
            } else if code == ErrorCode::Cancel as u32 {
                Status::cancelled("the peer has cancelled the call")
            } else {
                Status::internal(format!("the peer has reset the stream with error {code}"))
            },
        );
    }

    fn on_settings(&mut self, payload: &[u8]) -> FrameOutcome {
        let (settings, []) = payload.as_chunks::<{ payload_size::SETTING }>() else {
            return Err(FrameSize);
        };
        // A peer that names no limit has none (§6.5.2).
        self.peer_streams_max.get_or_insert(u32::MAX);
        for &[high, low, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([high, low]) {
                setting::HEADER_TABLE_SIZE => self.output.encoder.limit_table(value as usize),
                setting::ENABLE_PUSH => ensure(value <= 1, Protocol)?,
                setting::MAX_CONCURRENT_STREAMS => self.peer_streams_max = Some(value),
                setting::INITIAL_WINDOW_SIZE => {
                    ensure(value <= NUMBER_MAX, FlowControl)?;
                    // This moves the windows of all open streams too (§6.9.2), which are relative.
                    self.output.stream_window = value.into();
                    self.has_new_windows = true;
                }
                setting::MAX_FRAME_SIZE => {
                    ensure((DEFAULT_FRAME_SIZE..=FRAME_SIZE_MAX).contains(&value), Protocol)?;
                    // A larger frame would overfill the output, and delay all others (§4.2).
                    self.output.frame_size_max = OUTPUT_SIZE.min(value as usize);
                }
                // Unknown settings are ignored, and the limit on headers is only advice (§6.5.2).
                _ => {}
            }
        }
        // Every frame after this one obeys the new values, on which the peer relies (§6.5.3).
        self.output.frame(kind::SETTINGS, flag::ACK, CONNECTION, &[]);
        Ok(())
    }

    fn on_ping(&mut self, frame: FrameHead, payload: [u8; payload_size::PING]) {
        if !frame.has(flag::ACK) {
            self.output.frame(kind::PING, flag::ACK, CONNECTION, &payload);
        } else if payload == PROBE_PING {
            self.window.on_probe_ack();
        } else if payload == SHUTDOWN_PING && self.stage == ConnectionStage::Announced {
            // The client has seen the announcement, and all that it sent before has arrived.
            self.go_away(ErrorCode::NoError);
        }
    }

    fn on_go_away(&mut self, payload: &[u8]) -> FrameOutcome {
        let [last @ .., _, _, _, _] =
            *payload.first_chunk::<{ payload_size::GOAWAY }>().ok_or(FrameSize)?;
        // A client that goes away closes the connection itself.
        if self.role == ConnectionRole::Client {
            self.stage = ConnectionStage::Draining(number(last));
            // The server never processes later streams, so they are safe to repeat (§8.7). Earlier
            // ones may still be answered (§6.8).
            self.fail_above(number(last), &unsent("the server is closing the connection"));
        }
        Ok(())
    }

    fn on_window_update(&mut self, id: u32, size: i64) -> FrameOutcome {
        // An increment of zero is an error (§6.9), and so is a window beyond 31 bits (§6.9.1).
        let check = |window: i64| {
            ensure(size > 0, Protocol).and(ensure(window <= NUMBER_MAX.into(), FlowControl))
        };
        if id == CONNECTION {
            self.output.window += size;
            return check(self.output.window);
        }
        // An update may cross the end of its stream (§6.9).
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.credit += size;
        if !stream.chunk.is_empty() {
            stream.shared.schedule();
        }
        check(self.output.stream_window + stream.credit).or_else(|code| self.stream_error(id, code))
    }
}

/// Returns the stream that a priority depends on. RFC 7540 §5.3.1 forbids its own.
fn dependency(priority: &[u8]) -> Result<u32, ErrorCode> {
    let [stream @ .., _weight] = exactly::<{ payload_size::PRIORITY }>(priority)?;
    Ok(number(stream))
}
