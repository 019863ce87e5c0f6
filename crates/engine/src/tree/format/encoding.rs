//! Fields of the engine's files: varints, byte strings with a length, and little-endian numbers.

use bytes::Bytes;
use kiva_base::codec::{decode_varint, encode_varint};

use crate::tree::span::KeySpan;

/// Appends numbers as varints.
#[inline]
pub(crate) fn put_varints<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    for number in numbers {
        encode_varint(number, out);
    }
}

/// Appends a key with its length.
pub(crate) fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    encode_varint(key.len() as u64, out);
    out.extend_from_slice(key);
}

pub(crate) fn put_span(out: &mut Vec<u8>, span: &KeySpan) {
    put_key(out, &span.start);
    put_key(out, &span.end);
}

/// Reader of fields at the front of a slice. All methods return `None` when it is too short.
pub(crate) struct ByteReader<'a>(pub(crate) &'a [u8]);

impl<'a> ByteReader<'a> {
    #[inline]
    pub(crate) fn varint(&mut self) -> Option<u64> {
        let (number, rest) = decode_varint(self.0).ok()?;
        self.0 = rest;
        Some(number)
    }

    /// Reads a varint that fits into 32 bits.
    #[inline]
    pub(crate) fn size(&mut self) -> Option<usize> {
        u32::try_from(self.varint()?).ok().map(|size| size as usize)
    }

    pub(crate) fn key(&mut self) -> Option<Bytes> {
        let len = self.size()?;
        self.bytes(len).map(Bytes::copy_from_slice)
    }

    pub(crate) fn span(&mut self) -> Option<KeySpan> {
        Some(KeySpan { start: self.key()?, end: self.key()? }).filter(|span| !span.is_empty())
    }

    pub(crate) fn bytes(&mut self, len: usize) -> Option<&'a [u8]> {
        self.0.split_off(..len)
    }

    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.bytes(N)?.try_into().ok()
    }

    pub(crate) fn u8(&mut self) -> Option<u8> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn u128(&mut self) -> Option<u128> {
        self.array().map(u128::from_le_bytes)
    }
}
