//! Encoding and decoding of the fields that lock and write records share.
//!
//! A record begins with its format version and ends with its last field. Trailing bytes, unknown
//! flags and non-canonical values are errors, so that each record has exactly one encoding.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use kiva_base::codec::{self, DecodeError};
use kiva_base::{Key, Timestamp};
use kiva_engine::Cf;

use crate::limits::{NARROW_VALUE_SIZE_MAX, SHORT_VALUE_SIZE_MAX};

/// Column family of a long value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum ValueFamily {
    /// Value family, which holds nothing else.
    #[default]
    Value,
    /// Default family, among raw values; written at cluster version 1.
    Default,
}

impl ValueFamily {
    /// Returns the column family.
    pub fn cf(self) -> Cf {
        match self {
            Self::Value => Cf::Value,
            Self::Default => Cf::Default,
        }
    }

    /// Returns the family of a decoded record. Without a long value the flag is irrelevant.
    pub(crate) fn from_flag(is_long: bool, is_in_value_family: bool) -> Self {
        if is_long && !is_in_value_family { Self::Default } else { Self::Value }
    }
}

/// Format versions reserved for records. Hardly any raw value begins with such a byte.
const VERSIONS: RangeInclusive<u8> = 1..=15;

/// Returns true if the bytes begin like a lock or write record of this format version or a later
/// one. Such bytes are never raw data, even if they cannot be decoded.
pub(crate) fn has_format_version(record: &[u8]) -> bool {
    record.first().is_some_and(|version| VERSIONS.contains(version))
}

/// Reads the fields of one record in order. Byte strings share the record's buffer.
pub(crate) struct RecordReader {
    rest: Bytes,
}

impl RecordReader {
    pub(crate) fn new(record: &Bytes) -> Self {
        Self { rest: record.clone() }
    }

    pub(crate) fn byte(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        let [byte, ..] = self.rest[..] else {
            return Err(DecodeError::Truncated(field));
        };
        self.rest.advance(1);
        Ok(byte)
    }

    pub(crate) fn varint(&mut self, field: &'static str) -> Result<u64, DecodeError> {
        let (value, after) = codec::decode_varint(&self.rest).map_err(|error| match error {
            DecodeError::Truncated(_) => DecodeError::Truncated(field),
            DecodeError::Malformed(_) => DecodeError::Malformed(field),
        })?;
        let size = self.rest.len() - after.len();
        // A longer encoding of the same number would give the record a second encoding.
        if size > 1 && self.rest[size - 1] == 0 {
            return Err(DecodeError::Malformed(field));
        }
        self.rest.advance(size);
        Ok(value)
    }

    pub(crate) fn timestamp(&mut self, field: &'static str) -> Result<Timestamp, DecodeError> {
        let Some(bytes) = self.rest.first_chunk() else {
            return Err(DecodeError::Truncated(field));
        };
        let ts = Timestamp(u64::from_be_bytes(*bytes));
        self.rest.advance(size_of::<u64>());
        Ok(ts)
    }

    pub(crate) fn key(&mut self, field: &'static str) -> Result<Key, DecodeError> {
        let len = self.varint(field)?;
        self.take(len, field).map(Key)
    }

    pub(crate) fn short_value(&mut self, is_wide: bool) -> Result<Bytes, DecodeError> {
        let low_byte = self.byte("a short value")?;
        self.take(short_value_len(low_byte, is_wide) as u64, "a short value")
    }

    /// Reads the number of items that take at least one byte each. A wrong number is detected
    /// before memory is allocated for it.
    pub(crate) fn count(&mut self, field: &'static str) -> Result<usize, DecodeError> {
        let count = self.varint(field)?;
        match usize::try_from(count) {
            Ok(count) if count <= self.rest.len() => Ok(count),
            _ => Err(DecodeError::Truncated(field)),
        }
    }

    pub(crate) fn finish(self, record: &'static str) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Malformed(record)) }
    }

    fn take(&mut self, len: u64, field: &'static str) -> Result<Bytes, DecodeError> {
        match usize::try_from(len) {
            Ok(len) if len <= self.rest.len() => Ok(self.rest.split_to(len)),
            _ => Err(DecodeError::Truncated(field)),
        }
    }
}

pub(crate) fn put_timestamp(ts: Timestamp, out: &mut Vec<u8>) {
    out.extend_from_slice(&ts.0.to_be_bytes());
}

pub(crate) fn put_key(key: &Key, out: &mut Vec<u8>) {
    codec::encode_varint(key.as_bytes().len() as u64, out);
    out.extend_from_slice(key.as_bytes());
}

/// Returns true if the length of a short value has a ninth bit, which is a flag of its record.
pub(crate) fn is_wide(short_value: Option<&Bytes>) -> bool {
    short_value.is_some_and(|value| value.len() > NARROW_VALUE_SIZE_MAX)
}

pub(crate) fn short_value_len(low_byte: u8, is_wide: bool) -> usize {
    usize::from(is_wide) << u8::BITS | usize::from(low_byte)
}

/// Appends a short value with the low byte of its length.
pub(crate) fn put_short_value(value: &[u8], out: &mut Vec<u8>) {
    assert!(value.len() <= SHORT_VALUE_SIZE_MAX, "a value of {} bytes is not short", value.len());
    out.push(value.len() as u8);
    out.extend_from_slice(value);
}
