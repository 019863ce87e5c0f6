//! Response to a list, encoded as it is sent.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint};

use crate::limits::CHUNK_SIZE;
use crate::pb::RangeResponse;

/// Number of the field `RangeResponse.kvs`.
const KVS: u32 = 2;
/// Number of the field `KeyValue.key`.
const KEY: u32 = 1;

/// Key, and the encoding of the other fields of its version.
pub(super) type StoredVersion = (Bytes, Bytes);

/// Iterator over the parts of an encoded `RangeResponse`.
#[derive(Clone)]
pub struct EncodedList {
    /// Fields beside the versions, until they are sent.
    others: Vec<u8>,
    versions: std::vec::IntoIter<StoredVersion>,
    size: usize,
}

impl EncodedList {
    pub(super) fn new(versions: Vec<StoredVersion>, others: &RangeResponse) -> Self {
        let others = others.encode_to_vec();
        let size = others.len() + versions.iter().map(size_of).sum::<usize>();
        Self { others, versions: versions.into_iter(), size }
    }

    /// Returns the most memory that the remaining parts take.
    pub fn memory(&self) -> usize {
        self.size + size_of_val(self.versions.as_slice())
    }

    /// Returns the bytes of the remaining parts.
    pub fn size(&self) -> usize {
        self.size
    }
}

impl Iterator for EncodedList {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let first = self.versions.as_slice().first().map_or(0, size_of);
        let mut part = Vec::with_capacity(self.size.min(CHUNK_SIZE).max(self.others.len() + first));
        part.append(&mut self.others);
        while let Some(next) = self.versions.as_slice().first()
            && part.len() + size_of(next) <= part.capacity()
            && let Some((key, stored)) = self.versions.next()
        {
            for (number, size) in [(KVS, field_size(key.len()) + stored.len()), (KEY, key.len())] {
                encode_key(number, WireType::LengthDelimited, &mut part);
                encode_varint(size as u64, &mut part);
            }
            part.extend_from_slice(&key);
            part.extend_from_slice(&stored);
        }
        self.size -= part.len();
        (!part.is_empty()).then(|| part.into())
    }
}

/// Returns the bytes of a version in a response.
pub(super) fn size_of((key, stored): &StoredVersion) -> usize {
    field_size(field_size(key.len()) + stored.len())
}

fn field_size(content: usize) -> usize {
    1 + encoded_len_varint(content as u64) + content
}
