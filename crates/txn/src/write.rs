//! Write record: the result of a finished transaction on a key.
//!
//! ```text
//! write family:  memcomparable(key) !commit_ts(8)  →  write
//!
//! write = version(1) = 1
//!         kind(1)             'P' put, 'D' delete, 'L' lock only, 'R' rollback
//!         flags(1)
//!         start_ts(8)         big-endian
//!         [ length(1) value ] flag 0x01: short value of a put
//!         [ last_change(8) ]  flag 0x20: of a lock-only commit
//!
//! flags:  0x02  overlapped rollback: the transaction that started at the commit timestamp of
//!               this record is rolled back on this key
//!         0x04  protected: a rollback that must not be collapsed
//!         0x08  the long value of a put is in the value family, not in the default one
//!         0x10  the short value has 256 bytes more than its length says
//! ```
//!
//! A rollback has no commit timestamp. It is stored at the start timestamp of its transaction, or
//! [above it](mod@crate::rollback).

use bytes::Bytes;
use kiva_base::Timestamp;
use kiva_base::codec::DecodeError;
use kiva_base::error::LockKind;
use kiva_engine::VersionKind;

use crate::knobs::ROLLBACK_REACH_MS;
use crate::lock::Lock;
use crate::record::{
    RecordReader, ValueFamily, is_wide, put_short_value, put_timestamp, short_value_len,
};

const VERSION: u8 = 1;

const HAS_SHORT_VALUE: u8 = 0x01;
const HAS_OVERLAPPED_ROLLBACK: u8 = 0x02;
const IS_PROTECTED: u8 = 0x04;
const IN_VALUE_FAMILY: u8 = 0x08;
const IS_WIDE: u8 = 0x10;
const HAS_LAST_CHANGE: u8 = 0x20;

/// Bytes of a record before its short value.
const HEAD_SIZE: usize = 12;

/// Result of a finished transaction on a key (Percolator §2.2, the `write` column).
///
/// Invariants:
/// - Only a put has a short value, of at most 511 bytes. A put without one has a long value at
///   `start_ts` in `value_family`.
/// - Only a rollback is protected, and a rollback has no overlapped rollback.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// Kind of the write.
    pub kind: WriteKind,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Value of a put, if it is short.
    pub short_value: Option<Bytes>,
    /// Column family of the value of a put, if it is long.
    pub value_family: ValueFamily,
    /// Set if the transaction that started at this record's commit timestamp is rolled back on this
    /// key.
    pub has_overlapped_rollback: bool,
    /// Set for a rollback that must not be collapsed into a newer one.
    pub is_protected: bool,
    /// Timestamp since which the key has had no put or delete up to this record; zero if it never
    /// had one. Set only for a lock-only commit above many others, which reads then skip.
    pub last_change: Option<Timestamp>,
}

/// Kind of a write record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum WriteKind {
    /// Set a value.
    Put,
    /// Deleted the value.
    Delete,
    /// Changed no value, but excluded other writers.
    Lock,
    /// Rolled back.
    Rollback,
}

impl Write {
    /// Returns a record without flags.
    pub fn new(kind: WriteKind, start_ts: Timestamp, short_value: Option<Bytes>) -> Self {
        Self {
            kind,
            start_ts,
            short_value,
            value_family: ValueFamily::default(),
            has_overlapped_rollback: false,
            is_protected: false,
            last_change: None,
        }
    }

    /// Creates the commit record for `lock`. Returns `None` for a pessimistic lock, which has no
    /// value to commit.
    pub fn from_lock(lock: &Lock) -> Option<Self> {
        let kind = match lock.kind {
            LockKind::Put => WriteKind::Put,
            LockKind::Delete => WriteKind::Delete,
            LockKind::Lock => WriteKind::Lock,
            LockKind::Pessimistic => return None,
        };
        Some(Self {
            value_family: lock.value_family,
            ..Self::new(kind, lock.start_ts, lock.short_value.clone())
        })
    }

    /// Creates the rollback record for the transaction of `start_ts`.
    pub fn rollback(start_ts: Timestamp, is_protected: bool) -> Self {
        Self { is_protected, ..Self::new(WriteKind::Rollback, start_ts, None) }
    }

    /// Returns true if the record changes the value that a read returns.
    pub fn is_data(&self) -> bool {
        matches!(self.kind, WriteKind::Put | WriteKind::Delete)
    }

    /// Returns true if the value is stored outside the record.
    pub fn has_long_value(&self) -> bool {
        self.kind == WriteKind::Put && self.short_value.is_none()
    }

    /// Returns true if the record at `position` says that this transaction is rolled back.
    pub fn rolls_back(&self, start_ts: Timestamp, position: Timestamp) -> bool {
        match self.kind {
            WriteKind::Rollback => self.start_ts == start_ts,
            _ => self.has_overlapped_rollback && position == start_ts,
        }
    }

    /// Returns true if a newer rollback on the same key may replace the record.
    pub fn is_collapsible(&self) -> bool {
        self.kind == WriteKind::Rollback && !self.is_protected
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        assert!(
            self.short_value.is_none() || self.kind == WriteKind::Put,
            "a write of kind {:?} has no value",
            self.kind
        );
        let mut flags = 0;
        let mut set = |flag, is_set| flags |= if is_set { flag } else { 0 };
        set(HAS_SHORT_VALUE, self.short_value.is_some());
        set(IS_WIDE, is_wide(self.short_value.as_ref()));
        set(HAS_OVERLAPPED_ROLLBACK, self.has_overlapped_rollback);
        set(IS_PROTECTED, self.is_protected);
        set(HAS_LAST_CHANGE, self.last_change.is_some());
        set(IN_VALUE_FAMILY, self.has_long_value() && self.value_family == ValueFamily::Value);
        assert!(
            flags & allowed_flags(self.kind) == flags,
            "flags {flags:#04x} do not go with {:?}",
            self.kind
        );

        let value_len = self.short_value.as_ref().map_or(0, Bytes::len);
        let mut out = Vec::with_capacity(HEAD_SIZE + value_len);
        out.extend([VERSION, kind_byte(self.kind), flags]);
        put_timestamp(self.start_ts, &mut out);
        if let Some(value) = &self.short_value {
            put_short_value(value, &mut out);
        }
        if let Some(last_change) = self.last_change {
            put_timestamp(last_change, &mut out);
        }
        out
    }

    /// Returns the position of the value if the record is a put of a short value with no other
    /// flag. The value is the rest of the record.
    pub(crate) fn short_value_offset(record: &[u8]) -> Option<usize> {
        let (&[version, kind, flags, .., len], value) = record.split_first_chunk::<HEAD_SIZE>()?;
        let is_put = [version, kind, flags & !IS_WIDE]
            == [VERSION, kind_byte(WriteKind::Put), HAS_SHORT_VALUE];
        (is_put && short_value_len(len, flags & IS_WIDE != 0) == value.len()).then_some(HEAD_SIZE)
    }

    /// Returns the effect of a record on its key; `None` if it is no record.
    pub fn version_kind(record: &[u8]) -> Option<VersionKind> {
        if Self::short_value_offset(record).is_some() {
            return Some(VersionKind::Put);
        }
        Some(match Self::decode(&Bytes::copy_from_slice(record)).ok()?.kind {
            WriteKind::Put => VersionKind::Put,
            WriteKind::Delete => VersionKind::Delete,
            WriteKind::Lock | WriteKind::Rollback => VersionKind::Unchanged,
        })
    }

    /// Decodes a record.
    pub fn decode(record: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = RecordReader::new(record);
        if fields.byte("the version of a write record")? != VERSION {
            return Err(DecodeError::Malformed("the version of a write record"));
        }
        let kind = kind_from_byte(fields.byte("the kind of a write record")?)?;
        let flags = fields.byte("the flags of a write record")?;
        let has = |flag| flags & flag != 0;
        let excluded = if has(HAS_SHORT_VALUE) { IN_VALUE_FAMILY } else { IS_WIDE };
        if flags & !allowed_flags(kind) != 0 || has(excluded) {
            return Err(DecodeError::Malformed("the flags of a write record"));
        }
        let start_ts = fields.timestamp("the start timestamp of a write record")?;
        let short_value =
            has(HAS_SHORT_VALUE).then(|| fields.short_value(has(IS_WIDE))).transpose()?;
        let last_change =
            has(HAS_LAST_CHANGE).then(|| fields.timestamp("the last change of a key"));
        let last_change = last_change.transpose()?;
        fields.finish("the end of a write record")?;
        let is_long = kind == WriteKind::Put && short_value.is_none();
        Ok(Self {
            kind,
            start_ts,
            value_family: ValueFamily::from_flag(is_long, has(IN_VALUE_FAMILY)),
            short_value,
            has_overlapped_rollback: has(HAS_OVERLAPPED_ROLLBACK),
            is_protected: has(IS_PROTECTED),
            last_change,
        })
    }
}

const fn allowed_flags(kind: WriteKind) -> u8 {
    match kind {
        WriteKind::Put => HAS_SHORT_VALUE | IS_WIDE | HAS_OVERLAPPED_ROLLBACK | IN_VALUE_FAMILY,
        WriteKind::Delete => HAS_OVERLAPPED_ROLLBACK,
        WriteKind::Lock => HAS_OVERLAPPED_ROLLBACK | HAS_LAST_CHANGE,
        WriteKind::Rollback => IS_PROTECTED,
    }
}

const fn kind_byte(kind: WriteKind) -> u8 {
    match kind {
        WriteKind::Put => b'P',
        WriteKind::Delete => b'D',
        WriteKind::Lock => b'L',
        WriteKind::Rollback => b'R',
    }
}

const fn kind_from_byte(byte: u8) -> Result<WriteKind, DecodeError> {
    match byte {
        b'P' => Ok(WriteKind::Put),
        b'D' => Ok(WriteKind::Delete),
        b'L' => Ok(WriteKind::Lock),
        b'R' => Ok(WriteKind::Rollback),
        _ => Err(DecodeError::Malformed("the kind of a write record")),
    }
}

/// Returns true if a rollback record is too far above a transaction to concern it.
pub(crate) fn is_out_of_reach(rollback_ts: Timestamp, ts: Timestamp) -> bool {
    ROLLBACK_REACH_MS.is_exceeded(rollback_ts.physical_ms().saturating_sub(ts.physical_ms()))
}

#[cfg(test)]
mod tests;
