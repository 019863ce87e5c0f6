//! Frames and error codes.

/// First bytes from a client (RFC 9113 §3.4).
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Bytes before the payload of a frame (§4.1).
pub(crate) const HEADER_SIZE: usize = 9;
/// Stream id of the frames that concern the whole connection (§5.1.1).
pub(crate) const CONNECTION: u32 = 0;
/// Largest stream id (§5.1.1), and largest window (§6.9.1).
pub(crate) const NUMBER_MAX: u32 = i32::MAX as u32;
/// Window of a new connection, and of its streams until settings change theirs (§6.9.2).
pub(crate) const DEFAULT_WINDOW: u32 = 65_535;
/// Payload that every peer accepts, and the least that it may announce (§4.2).
pub(crate) const DEFAULT_FRAME_SIZE: u32 = 16_384;
/// Largest payload that a peer may announce: the length of a frame has 24 bits (§4.2).
pub(crate) const FRAME_SIZE_MAX: u32 = (1 << 24) - 1;

/// Sizes of the fixed parts of payloads, in bytes.
pub(crate) mod payload_size {
    /// Stream dependency and weight, in `HEADERS` (§6.2) and `PRIORITY` (§6.3).
    pub(crate) const PRIORITY: usize = 5;
    /// Identifier and value of one setting (§6.5.1).
    pub(crate) const SETTING: usize = 6;
    /// Opaque bytes that the answer repeats (§6.7).
    pub(crate) const PING: usize = 8;
    /// Last stream and error code. Debug data may follow (§6.8).
    pub(crate) const GOAWAY: usize = 8;
}

/// Types of frames (§6).
pub(crate) mod kind {
    pub(crate) const DATA: u8 = 0;
    pub(crate) const HEADERS: u8 = 1;
    pub(crate) const PRIORITY: u8 = 2;
    pub(crate) const RST_STREAM: u8 = 3;
    pub(crate) const SETTINGS: u8 = 4;
    pub(crate) const PUSH_PROMISE: u8 = 5;
    pub(crate) const PING: u8 = 6;
    pub(crate) const GOAWAY: u8 = 7;
    pub(crate) const WINDOW_UPDATE: u8 = 8;
    pub(crate) const CONTINUATION: u8 = 9;
}

/// Flags of frames. The meaning of a bit depends on the type (§4.1).
pub(crate) mod flag {
    pub(crate) const END_STREAM: u8 = 1;
    pub(crate) const ACK: u8 = 1;
    pub(crate) const END_HEADERS: u8 = 4;
    pub(crate) const PADDED: u8 = 8;
    pub(crate) const PRIORITY: u8 = 0x20;
}

/// Identifiers of settings (§6.5.2).
pub(crate) mod setting {
    pub(crate) const HEADER_TABLE_SIZE: u16 = 1;
    pub(crate) const ENABLE_PUSH: u16 = 2;
    pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
    pub(crate) const INITIAL_WINDOW_SIZE: u16 = 4;
    pub(crate) const MAX_FRAME_SIZE: u16 = 5;
    pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;
}

/// Reason for the end of a stream or a connection (§7).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// Fails with `code` unless the condition holds.
#[inline]
pub(crate) fn ensure(condition: bool, code: ErrorCode) -> Result<(), ErrorCode> {
    if condition { Ok(()) } else { Err(code) }
}

/// Header of a frame.
#[derive(Clone, Copy)]
pub(crate) struct FrameHead {
    pub(crate) size: usize,
    pub(crate) kind: u8,
    pub(crate) flags: u8,
    pub(crate) stream: u32,
}

impl FrameHead {
    /// Reads the first header, if it is complete.
    #[inline]
    pub(crate) fn parse(bytes: &[u8]) -> Option<Self> {
        let [high, middle, low, kind, flags, stream @ ..] = *bytes.first_chunk::<HEADER_SIZE>()?;
        let size = u32::from_be_bytes([0, high, middle, low]) as usize;
        Some(Self { size, kind, flags, stream: number(stream) })
    }

    #[inline]
    pub(crate) fn encode(self) -> [u8; HEADER_SIZE] {
        let [_, high, middle, low] = (self.size as u32).to_be_bytes();
        let [a, b, c, d] = self.stream.to_be_bytes();
        [high, middle, low, self.kind, self.flags, a, b, c, d]
    }

    #[inline]
    pub(crate) fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload without its padding.
    #[inline]
    pub(crate) fn unpadded(self, payload: &[u8]) -> Result<&[u8], ErrorCode> {
        if !self.has(flag::PADDED) {
            return Ok(payload);
        }
        // The first byte has the length of the padding at the end. Padding that is longer than the
        // rest of the frame ends the connection (§6.1, §6.2).
        let (&padding, rest) = payload.split_first().ok_or(ErrorCode::FrameSize)?;
        Ok(&rest[..rest.len().checked_sub(padding.into()).ok_or(ErrorCode::Protocol)?])
    }
}

/// Reads a number of 31 bits. The bit before it is reserved (§4.1), or a flag that we ignore.
#[inline]
pub(crate) fn number(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & NUMBER_MAX
}

/// Returns a payload that must have `N` bytes.
pub(crate) fn exactly<const N: usize>(payload: &[u8]) -> Result<[u8; N], ErrorCode> {
    payload.try_into().map_err(|_| ErrorCode::FrameSize)
}
