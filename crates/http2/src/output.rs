//! Frames on their way to the socket, and the peer's limits on them.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use http::HeaderMap;
use tokio::io::AsyncWrite;

use crate::frame::{
    CONNECTION, DEFAULT_FRAME_SIZE, DEFAULT_WINDOW, ErrorCode, FrameHead, flag, kind, payload_size,
};
use crate::head::is_hop_by_hop;
use crate::hpack::HpackEncoder;
use crate::limits::{COPIED_SIZE_MAX, KEPT_SIZE, OUTPUT_SIZE};

/// Sending side of a connection.
pub(crate) struct OutputBuffer {
    /// Unsent bytes, which continue in `tail`.
    chunks: VecDeque<Bytes>,
    chunks_size: usize,
    tail: BytesMut,
    /// Header block that is being encoded.
    block: Vec<u8>,
    pub(crate) encoder: HpackEncoder,
    pub(crate) frame_size_max: usize,
    /// Data that the connection may still send.
    pub(crate) window: i64,
    /// Initial window of a stream.
    pub(crate) stream_window: i64,
}

impl OutputBuffer {
    pub(crate) fn new(preface: &[u8]) -> Self {
        Self {
            chunks: VecDeque::new(),
            chunks_size: 0,
            tail: preface.into(),
            block: Vec::new(),
            encoder: HpackEncoder::new(),
            frame_size_max: DEFAULT_FRAME_SIZE as usize,
            window: DEFAULT_WINDOW.into(),
            stream_window: DEFAULT_WINDOW.into(),
        }
    }

    /// Returns the number of unsent bytes.
    #[inline]
    pub(crate) fn size(&self) -> usize {
        self.chunks_size + self.tail.len()
    }

    /// Returns the most data that the next frame may have.
    #[inline]
    pub(crate) fn room(&self) -> usize {
        // The window alone is no bound: a peer can grant a large one and not read (§10.5).
        if self.size() < OUTPUT_SIZE { self.frame_size_max.min(self.window as usize) } else { 0 }
    }

    pub(crate) fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let head = FrameHead { size: payload.len(), kind, flags, stream };
        self.tail.extend_from_slice(&head.encode());
        self.tail.extend_from_slice(payload);
    }

    pub(crate) fn settings(&mut self, settings: &[(u16, u32)]) {
        let mut payload = Vec::new();
        for (id, value) in settings {
            payload.extend(id.to_be_bytes());
            payload.extend(value.to_be_bytes());
        }
        self.frame(kind::SETTINGS, 0, CONNECTION, &payload);
    }

    pub(crate) fn ping(&mut self, payload: [u8; payload_size::PING]) {
        self.frame(kind::PING, 0, CONNECTION, &payload);
    }

    pub(crate) fn window_update(&mut self, stream: u32, size: u32) {
        self.frame(kind::WINDOW_UPDATE, 0, stream, &size.to_be_bytes());
    }

    pub(crate) fn go_away(&mut self, last_stream: u32, code: ErrorCode) {
        let payload = [last_stream, code as u32].map(u32::to_be_bytes);
        self.frame(kind::GOAWAY, 0, CONNECTION, payload.as_flattened());
    }

    pub(crate) fn data(&mut self, stream: u32, data: Bytes, is_last: bool) {
        self.window -= data.len() as i64;
        let flags = if is_last { flag::END_STREAM } else { 0 };
        if data.len() <= COPIED_SIZE_MAX {
            return self.frame(kind::DATA, flags, stream, &data);
        }
        let head = FrameHead { size: data.len(), kind: kind::DATA, flags, stream };
        self.tail.extend_from_slice(&head.encode());
        self.chunks_size += self.tail.len() + data.len();
        // The tail ends with the header of this frame, and has to leave before the data.
        self.chunks.extend([self.tail.split().freeze(), data]);
    }

    pub(crate) fn headers(
        &mut self,
        stream: u32,
        pseudo_fields: &[(&str, &str)],
        headers: &HeaderMap,
        is_last: bool,
    ) {
        let mut block = std::mem::take(&mut self.block);
        self.encoder.begin(&mut block);
        for (name, value) in pseudo_fields {
            self.encoder.encode(name, value.as_bytes(), &mut block);
        }
        // Handlers also serve HTTP/1.1, whose fields would make this message malformed (§8.2.2).
        for (name, value) in headers.iter().filter(|(name, _)| !is_hop_by_hop(name)) {
            self.encoder.encode(name.as_str(), value.as_bytes(), &mut block);
        }
        // The frames of a block follow each other directly (§4.3). The first one says that the
        // stream ends, and the last one that the block does (§8.1).
        let mut kind = kind::HEADERS;
        let mut flags = if is_last { flag::END_STREAM } else { 0 };
        let mut rest = &block[..];
        while let Some(part) = rest.split_off(..self.frame_size_max) {
            self.frame(kind, flags, stream, part);
            kind = kind::CONTINUATION;
            flags = 0;
        }
        self.frame(kind, flags | flag::END_HEADERS, stream, rest);
        block.clear();
        block.shrink_to(KEPT_SIZE);
        self.block = block;
    }

    /// Writes everything to the socket.
    pub(crate) fn poll_write(
        &mut self,
        mut socket: Pin<&mut impl AsyncWrite>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.size() > 0 {
            let written = if self.chunks.is_empty() {
                socket.as_mut().poll_write(context, &self.tail)
            } else {
                let parts = self.chunks.iter().map(|it| &it[..]).chain([&self.tail[..]]);
                let parts = Vec::from_iter(parts.map(IoSlice::new));
                socket.as_mut().poll_write_vectored(context, &parts)
            };
            match ready!(written)? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                size => self.advance(size),
            }
        }
        // TLS keeps bytes in a buffer of its own.
        socket.poll_flush(context)
    }

    fn advance(&mut self, mut size: usize) {
        self.chunks_size -= size.min(self.chunks_size);
        while let Some(sent) = self.chunks.pop_front_if(|chunk| chunk.len() <= size) {
            size -= sent.len();
        }
        match self.chunks.front_mut() {
            Some(chunk) => chunk.advance(size),
            None if size < self.tail.len() => self.tail.advance(size),
            None => {
                self.tail.clear();
                // This succeeds only for a buffer that a burst has enlarged, which an idle
                // connection should not keep.
                if self.tail.try_reclaim(KEPT_SIZE + 1) {
                    self.tail = BytesMut::with_capacity(KEPT_SIZE);
                }
            }
        }
    }
}
