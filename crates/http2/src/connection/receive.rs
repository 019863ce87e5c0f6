//! Rules for received frames. An error that is returned ends the connection.

use bytes::Bytes;
use http::HeaderMap;
use http_body::Body;
use tonic::Status;

use super::{
    ConnectionRole, ConnectionStage, Http2Connection, RequestHandler, SHUTDOWN_PING, unsent,
};
use crate::flow_control::PROBE_PING;
use crate::frame::ErrorCode::{self, FlowControl, FrameSize, Protocol};
use crate::frame::{
    DEFAULT_FRAME_SIZE, FrameHead, HEADER_SIZE, NUMBER_MAX, ensure, exactly, flag, kind, number,
    setting,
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
            if self.partial.is_empty()
                && let Some(frame) = input.split_off(..self.frame_size(input)?)
            {
                self.on_frame(frame, handler)?;
                continue;
            }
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
        ensure(size <= self.settings.frame_size_max as usize, FrameSize)?;
        Ok(HEADER_SIZE + size)
    }

    fn on_frame(&mut self, bytes: &[u8], handler: RequestHandler<'_, B>) -> FrameOutcome {
        let frame = FrameHead::parse(bytes).ok_or(FrameSize)?;
        let payload = &bytes[HEADER_SIZE..];
        ensure(self.peer_streams_max.is_some() || frame.kind == kind::SETTINGS, Protocol)?;
        ensure(self.block.is_none() || frame.kind == kind::CONTINUATION, Protocol)?;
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
            (kind::PRIORITY, id @ 1..) => {
                let [parent @ .., _weight] = exactly::<5>(payload)?;
                ensure(number(parent) != id, Protocol)
            }
            // RFC 9113 §5.1 forbids this frame and `WINDOW_UPDATE` before the headers of a stream.
            // gRPC's C core sends it if a call is cancelled early, and grpc-go ignores both.
            (kind::RST_STREAM, id @ 1..) => {
                exactly(payload).map(|code| self.on_reset(id, u32::from_be_bytes(code)))
            }
            (kind::SETTINGS, 0) if frame.has(flag::ACK) => {
                self.window.on_settings_ack();
                ensure(payload.is_empty(), FrameSize)
            }
            (kind::SETTINGS, 0) => self.on_settings(payload),
            (kind::PING, 0) => exactly(payload).map(|payload| self.on_ping(frame, payload)),
            (kind::GOAWAY, 0) => self.on_go_away(payload),
            (kind::WINDOW_UPDATE, id) => {
                self.on_window_update(id, number(exactly(payload)?).into())
            }
            (kind::PUSH_PROMISE, _) => Err(Protocol),
            // Types of extensions are ignored.
            (other, _) => ensure(other > kind::CONTINUATION, Protocol),
        }
    }

    fn on_data(&mut self, frame: FrameHead, payload: &[u8]) -> FrameOutcome {
        let (id, data) = (frame.stream, frame.unpadded(payload)?);
        self.window.on_data(frame.size as u32)?;
        let stream = self.streams.get_mut(&id);
        let error = match stream.map(|stream| stream.on_data(frame, data, &self.window)) {
            Some(Ok(())) => {
                self.after_frame(frame);
                return Ok(());
            }
            Some(Err(code)) => Some(code),
            None => (id > self.last_reset).then_some(ErrorCode::StreamClosed),
        };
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
                (_, ConnectionRole::Client) => stream.shared.schedule(),
                (_, ConnectionRole::Server) => {}
            }
        }
    }

    fn stream_error(&mut self, id: u32, code: ErrorCode) -> FrameOutcome {
        self.reset(id, code);
        self.error_resets += 1;
        ensure(self.error_resets <= ERROR_RESETS_MAX, ErrorCode::EnhanceYourCalm)
    }

    fn on_continuation(
        &mut self,
        frame: FrameHead,
        payload: &[u8],
        handler: RequestHandler<'_, B>,
    ) -> FrameOutcome {
        let begun = self.block.take().filter(|(first, _)| first.stream == frame.stream);
        let (mut first, mut block) = begun.ok_or(Protocol)?;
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
        let (id, is_last) = (frame.stream, frame.has(flag::END_STREAM));
        let mut head = MessageHead::default();
        ensure(id % 2 == 1, Protocol)?;
        if frame.has(flag::PRIORITY) {
            let [parent @ .., _weight] = exactly::<5>(block.split_off(..5).ok_or(FrameSize)?)?;
            head.is_malformed = number(parent) == id;
        }
        // Even a block that is ignored changes the table.
        head.read(&mut self.decoder, block, self.settings.headers_size_max as usize)?;
        if id > self.last_stream {
            return self.on_request(id, head, is_last, handler);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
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
        let handler = handler.ok_or(Protocol)?;
        let is_full = self.streams.len() >= self.settings.streams_max as usize;
        let is_refused = is_full || self.is_draining();
        self.last_stream = id;
        if is_refused {
            self.reset(id, ErrorCode::RefusedStream);
            return Ok(());
        }
        if head.is_oversized {
            self.output.headers(id, &[(":status", "431")], &HeaderMap::new(), true);
            return if is_last { Ok(()) } else { self.stream_error(id, ErrorCode::NoError) };
        }
        let ((shared, body), content_left) =
            (SharedStream::new(&self.wakeups), head.content_length);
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
        let Some(stream) = self.streams.remove(&id) else { return };
        stream.shared.fail(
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
        let (settings, []) = payload.as_chunks::<6>() else { return Err(FrameSize) };
        self.peer_streams_max.get_or_insert(u32::MAX);
        for &[high, low, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([high, low]) {
                setting::HEADER_TABLE_SIZE => self.output.encoder.limit_table(value as usize),
                setting::ENABLE_PUSH => ensure(value <= 1, Protocol)?,
                setting::MAX_CONCURRENT_STREAMS => self.peer_streams_max = Some(value),
                setting::INITIAL_WINDOW_SIZE => {
                    ensure(value <= NUMBER_MAX, FlowControl)?;
                    (self.output.stream_window, self.has_new_windows) = (value.into(), true);
                }
                setting::MAX_FRAME_SIZE => {
                    ensure((DEFAULT_FRAME_SIZE..1 << 24).contains(&value), Protocol)?;
                    self.output.frame_size_max = OUTPUT_SIZE.min(value as usize);
                }
                _ => {}
            }
        }
        self.output.frame(kind::SETTINGS, flag::ACK, 0, &[]);
        Ok(())
    }

    fn on_ping(&mut self, frame: FrameHead, payload: [u8; 8]) {
        if !frame.has(flag::ACK) {
            self.output.frame(kind::PING, flag::ACK, 0, &payload);
        } else if payload == PROBE_PING {
            self.window.on_probe_ack();
        } else if payload == SHUTDOWN_PING && self.stage == ConnectionStage::Announced {
            self.go_away(ErrorCode::NoError);
        }
    }

    fn on_go_away(&mut self, payload: &[u8]) -> FrameOutcome {
        let [last @ .., _, _, _, _] = *payload.first_chunk::<8>().ok_or(FrameSize)?;
        // A client that goes away closes the connection itself.
        if self.role == ConnectionRole::Client {
            self.stage = ConnectionStage::Draining(number(last));
            self.fail_above(number(last), &unsent("the server is closing the connection"));
        }
        Ok(())
    }

    fn on_window_update(&mut self, id: u32, size: i64) -> FrameOutcome {
        let check = |window: i64| {
            ensure(size > 0, Protocol).and(ensure(window <= NUMBER_MAX.into(), FlowControl))
        };
        if id == 0 {
            self.output.window += size;
            return check(self.output.window);
        }
        let Some(stream) = self.streams.get_mut(&id) else { return Ok(()) };
        stream.credit += size;
        if !stream.chunk.is_empty() {
            stream.shared.schedule();
        }
        check(self.output.stream_window + stream.credit).or_else(|code| self.stream_error(id, code))
    }
}
