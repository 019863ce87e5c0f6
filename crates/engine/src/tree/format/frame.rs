//! Frames: the unit of reading, compression and checksums in tables and blob files.
//!
//! ```text
//! frame = 00 content checksum(4)
//!       | 01 varint(size of content) lz4(content) checksum(4)
//!       | 02 varint(size of content) zstd(content) checksum(4)
//! ```
//!
//! The checksum depends on the file and the offset, so a frame in the wrong place is damage too.

use std::cell::RefCell;

use bytes::{Buf, Bytes};
use xxhash_rust::xxh3::xxh3_64;
use zstd::bulk::{Compressor, Decompressor};

use super::encoding::{ByteReader, put_varints};
use crate::limits::{COMPRESSION_BACKOFF_MAX, FRAME_SIZE_MAX, ZSTD_LEVEL};
use crate::tree::Compression;

const PLAIN: u8 = 0;
const LZ4: u8 = 1;
const ZSTD: u8 = 2;

/// Most bytes to which LZ4 expands one.
const LZ4_RATIO_MAX: usize = 255;
/// The same for zstd.
const ZSTD_RATIO_MAX: usize = 32 * 1024;
/// Bound of offsets: beyond any file, and so low that adding a length cannot overflow.
const OFFSET_END: u64 = 1 << 48;

thread_local! {
    /// State of zstd, which costs more to create than a block to decompress.
    static DECOMPRESSOR: RefCell<Decompressor<'static>> = RefCell::default();
}

/// Position of a frame in its file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHandle {
    pub(crate) offset: u64,
    pub(crate) len: usize,
}

impl FrameHandle {
    pub(crate) fn encode(self, out: &mut Vec<u8>) {
        put_varints(out, [self.offset, self.len as u64]);
    }

    #[inline]
    pub(crate) fn decode(fields: &mut ByteReader<'_>) -> Option<Self> {
        let offset = fields.varint()?;
        let len = fields.size()?;
        (len <= FRAME_SIZE_MAX && offset < OFFSET_END).then_some(Self { offset, len })
    }

    pub(crate) fn end(self) -> u64 {
        self.offset + self.len as u64
    }
}

/// Encoder of the frames of one file. It backs off from content that does not compress.
#[derive(Default)]
pub(crate) struct FrameEncoder {
    /// `None` for LZ4.
    zstd: Option<Compressor<'static>>,
    compressed: Vec<u8>,
    /// Number of attempts that have failed in a row.
    failures: u32,
    /// Number of frames before the next attempt.
    pub(crate) backoff: u32,
}

impl FrameEncoder {
    pub(crate) fn new(compression: Compression) -> Self {
        let zstd = (compression == Compression::Zstd).then(|| Compressor::new(ZSTD_LEVEL).ok());
        Self { zstd: zstd.flatten(), ..Self::default() }
    }

    /// Appends the frame for an offset in a file.
    pub(crate) fn encode(&mut self, content: &[u8], file: u64, offset: u64, out: &mut Vec<u8>) {
        let start = out.len();
        let tag = if self.zstd.is_some() { ZSTD } else { LZ4 };
        if let Some(compressed) = self.compress(content) {
            put_varints(out, [tag.into(), content.len() as u64]);
            out.extend_from_slice(compressed);
        } else {
            out.push(PLAIN);
            out.extend_from_slice(content);
        }
        out.extend(checksum(&out[start..], file, offset));
    }

    /// Compresses the content if that saves an eighth.
    fn compress(&mut self, content: &[u8]) -> Option<&[u8]> {
        if self.backoff > 0 {
            self.backoff -= 1;
            return None;
        }
        let len_max = lz4_flex::block::get_maximum_output_size(content.len());
        self.compressed.resize(len_max.max(self.compressed.len()), 0);
        let len = match &mut self.zstd {
            Some(zstd) => zstd.compress_to_buffer(content, &mut self.compressed[..]).ok()?,
            None => lz4_flex::block::compress_into(content, &mut self.compressed).ok()?,
        };
        if len < content.len() / 8 * 7 {
            self.failures = 0;
            return Some(&self.compressed[..len]);
        }
        self.backoff = self.failures;
        self.failures = (self.failures + 1).min(COMPRESSION_BACKOFF_MAX);
        None
    }
}

/// Verifies a frame and returns its content.
pub(crate) fn decode(mut frame: Bytes, file: u64, offset: u64) -> Option<Bytes> {
    let (body, sum) = frame.split_last_chunk()?;
    if *sum != checksum(body, file, offset) {
        return None;
    }
    frame.truncate(body.len());
    decompress(frame)
}

/// Returns the content of a frame without its checksum.
pub(crate) fn decompress(mut body: Bytes) -> Option<Bytes> {
    let tag = body.try_get_u8().ok()?;
    let ratio_max = match tag {
        PLAIN => return Some(body),
        LZ4 => LZ4_RATIO_MAX,
        ZSTD => ZSTD_RATIO_MAX,
        _ => return None,
    };
    let mut fields = ByteReader(&body);
    // The size is allocated before anything is decompressed.
    let size = fields.size().filter(|it| *it <= FRAME_SIZE_MAX.min(ratio_max * body.len()))?;
    let content = if tag == LZ4 {
        lz4_flex::block::decompress(fields.0, size).ok()?
    } else {
        DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress(fields.0, size)).ok()?
    };
    (content.len() == size).then(|| content.into())
}

fn checksum(body: &[u8], file: u64, offset: u64) -> [u8; 4] {
    let place = kiva_base::split_mix::mix(file.rotate_left(32) ^ offset);
    ((xxh3_64(body) ^ place) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_valid_only_unchanged_and_in_its_place() {
        for (content, compression) in [
            (&b"short"[..], Compression::Zstd),
            (&[7; 1000], Compression::Lz4),
            (&[7; 1000], Compression::Zstd),
        ] {
            let mut frame = Vec::new();
            FrameEncoder::new(compression).encode(content, 3, 40, &mut frame);
            assert!(frame.len() < 30);
            let at = |file, offset| decode(frame.clone().into(), file, offset);
            assert_eq!([at(3, 40), at(4, 40), at(3, 41)], [Some(content.into()), None, None]);
            for position in 0..frame.len() {
                let mut damaged = frame.clone();
                damaged[position] ^= 1;
                assert_eq!(decode(damaged.into(), 3, 40), None);
            }
        }
    }
}
