//! Traffic between zones: its compression, and an artificial delay.
//!
//! Bandwidth between zones is scarce or costs money, and within one the processor is. The receiver
//! of a greeting from another zone asks for compression, so an older binary never gets any.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use kiva_base::{Clock, Moment};
use kiva_raftstore::transport::Envelope;
use kiva_server_rpc::limits::NODE_REQUEST_SIZE_MAX;
use tonic::Status;

/// Header of a response that asks for compression, and its value.
pub(super) const COMPRESSION_HEADER: (&str, &str) = ("kiva-compression", "lz4");

/// Size below which compression saves less than the headers of a packet take.
const COMPRESSED_SIZE_MIN: usize = 128;

/// Most bytes that LZ4 makes of one.
const EXPANSION_MAX: usize = 255;

/// Returns the compressed bytes with true, or the same ones if that saves nothing.
pub(super) fn compress(plain: Bytes) -> (Bytes, bool) {
    let block =
        (plain.len() >= COMPRESSED_SIZE_MIN).then(|| lz4_flex::compress_prepend_size(&plain));
    match block.filter(|block| block.len() < plain.len()) {
        Some(block) => (block.into(), true),
        None => (plain, false),
    }
}

/// Undoes [`compress`].
pub(super) fn decompress(bytes: Bytes, is_compressed: bool) -> Result<Bytes, Status> {
    if !is_compressed {
        return Ok(bytes);
    }
    let plain = bytes.split_first_chunk().and_then(|(size, block)| {
        let size = u32::from_le_bytes(*size) as usize;
        let is_plausible = size <= NODE_REQUEST_SIZE_MAX.min(block.len() * EXPANSION_MAX);
        is_plausible.then(|| lz4_flex::decompress(block, size).ok())?
    });
    plain.map(Bytes::from).ok_or_else(|| Status::invalid_argument("malformed compression"))
}

/// Frames that have arrived, and wait for the time that a distant link would take.
pub(super) struct DelayLine {
    delay: Duration,
    frames: VecDeque<(Moment, Vec<Envelope>)>,
}

impl DelayLine {
    pub(super) fn new(delay: Duration) -> Self {
        Self { delay, frames: VecDeque::new() }
    }

    /// Holds a frame back. Returns it if there is no delay.
    pub(super) fn hold(
        &mut self,
        frame: Vec<Envelope>,
        clock: &dyn Clock,
    ) -> Option<Vec<Envelope>> {
        if self.delay.is_zero() {
            return Some(frame);
        }
        self.frames.push_back((clock.now() + self.delay, frame));
        None
    }

    /// Waits until the oldest frame is due.
    pub(super) async fn next(&mut self, clock: &dyn Clock) -> Vec<Envelope> {
        let Some((due, _)) = self.frames.front() else { return pending().await };
        if *due > clock.now() {
            clock.sleep(due.since(clock.now())).await;
        }
        self.frames.pop_front().map(|(_, frame)| frame).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_shrinks_is_compressed() {
        for (size, shrinks) in [(10, false), (1_000, true), (NODE_REQUEST_SIZE_MAX / 8, true)] {
            let plain = Bytes::from(vec![7; size]);
            let (sent, is_compressed) = compress(plain.clone());
            assert_eq!(is_compressed, shrinks);
            assert!(decompress(sent, is_compressed).unwrap() == plain);
        }
    }

    #[test]
    fn a_size_that_the_block_cannot_have_is_refused() {
        for bytes in [&b""[..], b"\x01", b"\xff\xff\xff\x00\x10a", b"\x09\x00\x00\x00\xf0"] {
            assert!(decompress(Bytes::from_static(bytes), true).is_err(), "{bytes:?}");
        }
    }
}
