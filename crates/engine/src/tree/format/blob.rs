//! Value separation: a large value is written once to a blob file, and compactions move only its
//! position.
//!
//! ```text
//! pointer = varint(file) varint(offset) varint(size of frame) varint(size of value) header
//! ```
//!
//! The header is a copy of the first bytes of the value, as many as the compaction filter needs.

use super::encoding::{ByteReader, put_varints};
use super::frame::FrameHandle;

/// Entry of a table in place of a separated value.
pub(crate) struct BlobPointer<'a> {
    pub(crate) file: u64,
    pub(crate) handle: FrameHandle,
    pub(crate) value_len: usize,
    pub(crate) header: &'a [u8],
}

impl<'a> BlobPointer<'a> {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varints(out, [self.file]);
        self.handle.encode(out);
        put_varints(out, [self.value_len as u64]);
        out.extend_from_slice(self.header);
    }

    #[inline]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut fields = ByteReader(bytes);
        let file = fields.varint()?;
        let handle = FrameHandle::decode(&mut fields)?;
        Some(Self { file, handle, value_len: fields.size()?, header: fields.0 })
    }
}
