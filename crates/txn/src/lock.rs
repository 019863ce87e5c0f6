//! Lock record: protects a key for a transaction until it is committed or rolled back.
//!
//! ```text
//! lock family:  memcomparable(key)  →  lock
//!
//! lock = version(1) = 1
//!        kind(1)                    'P' put, 'D' delete, 'L' lock only, 'S' pessimistic
//!        flags(1)
//!        start_ts(8)                big-endian, like all timestamps inside records
//!        varint(ttl_ms) varint(txn_size)
//!        varint(length) primary     unencoded key
//!        [ length(1) value ]              flag 0x01: short value of a put
//!        [ min_commit_ts(8) ]             flag 0x02: if not zero
//!        [ for_update_ts(8) ]             flag 0x04: if not zero
//!        [ varint(n) n × (varint(length) key) ]   flag 0x08: async commit, the secondaries
//!        [ varint(n) n × timestamp(8) ]           flag 0x10: overlapped rollbacks, n > 0
//!        [ varint(generation) ]           flag 0x20: of a large transaction, never zero
//!
//! flag 0x40: the long value of a put is in the value family, not in the default one
//! flag 0x80: the short value has 256 bytes more than its length says
//! ```
//!
//! Several transactions may share a key if none of them changes it. Their locks are stored in one
//! record:
//!
//! ```text
//! shared = version(1) = 2
//!          kind(1)                    'S' all are pessimistic, 'L' some are prewritten
//!          varint(n) n × (varint(length) lock)      n > 0, of kinds 'S' and 'L', by start_ts
//! ```

use std::num::NonZeroU64;

use bytes::Bytes;
use kiva_base::codec::{self, DecodeError};
use kiva_base::error::LockKind;
use kiva_base::{EncodedKey, Key, LockInfo, Timestamp};

use crate::record::{RecordReader, ValueFamily, is_wide, put_key, put_short_value, put_timestamp};
use crate::writer::MvccWriter;

const VERSION: u8 = 1;
const VERSION_SHARED: u8 = 2;

const HAS_SHORT_VALUE: u8 = 0x01;
const HAS_MIN_COMMIT_TS: u8 = 0x02;
const HAS_FOR_UPDATE_TS: u8 = 0x04;
const IS_ASYNC_COMMIT: u8 = 0x08;
const HAS_ROLLBACKS: u8 = 0x10;
const HAS_GENERATION: u8 = 0x20;
const IN_VALUE_FAMILY: u8 = 0x40;
const IS_WIDE: u8 = 0x80;

/// Lock of a transaction on a key (Percolator §2.2, the `lock` column).
///
/// Invariants:
/// - Only a put has a short value, of at most 511 bytes. A put without one has a long value at
///   `start_ts` in `value_family`.
/// - Only an async commit has secondaries.
/// - A shared lock changes no value and is committed in two phases. The locks in `shared_with` are
///   not shared themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lock {
    /// Kind of the write.
    pub kind: LockKind,
    /// Primary key of the transaction.
    pub primary: Key,
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Time to live in milliseconds, counted from the physical part of `start_ts`. Other clients
    /// may roll an older lock back.
    pub ttl_ms: u64,
    /// Number of keys of the transaction, as sent by its client.
    pub txn_size: u64,
    /// Value of a put, if it is short.
    pub short_value: Option<Bytes>,
    /// Column family of the value of a put, if it is long.
    pub value_family: ValueFamily,
    /// Least commit timestamp; zero if none is guaranteed.
    pub min_commit_ts: Timestamp,
    /// Timestamp up to which a pessimistic transaction has checked for conflicts; zero for
    /// optimistic transactions.
    pub for_update_ts: Timestamp,
    /// Secondary keys of an async commit, on its primary only. `None` for other transactions.
    pub async_commit: Option<Vec<Key>>,
    /// Start timestamps of transactions rolled back on this key while it was locked. The calculated
    /// commit timestamp may equal one of them, and then the write record must keep the rollback.
    pub rollbacks: Vec<Timestamp>,
    /// Generation of a large transaction that wrote the lock. A later generation replaces it.
    pub generation: Option<NonZeroU64>,
    /// Locks of the other transactions that share the key, by start timestamp. `None` for an
    /// exclusive lock.
    pub shared_with: Option<Vec<Lock>>,
}

impl Lock {
    /// Returns an exclusive lock without a value or any optional field.
    pub fn new(kind: LockKind, primary: Key, start_ts: Timestamp, ttl_ms: u64) -> Self {
        Self {
            kind,
            primary,
            start_ts,
            ttl_ms,
            txn_size: 0,
            short_value: None,
            value_family: ValueFamily::default(),
            min_commit_ts: Timestamp::ZERO,
            for_update_ts: Timestamp::ZERO,
            async_commit: None,
            rollbacks: Vec::new(),
            generation: None,
            shared_with: None,
        }
    }

    /// Encodes the record.
    pub fn encode(&self) -> Vec<u8> {
        match &self.shared_with {
            None => self.encode_one(),
            Some(others) => {
                let all: Vec<_> = in_order(self, others).collect();
                let kind = if all.iter().all(|lock| lock.kind == LockKind::Pessimistic) {
                    LockKind::Pessimistic
                } else {
                    LockKind::Lock
                };
                let mut out = vec![VERSION_SHARED, kind_byte(kind)];
                codec::encode_varint(all.len() as u64, &mut out);
                for lock in all {
                    assert!(lock.is_shareable(), "{lock:?} cannot be shared");
                    put_key(&Key(lock.encode_one().into()), &mut out);
                }
                out
            }
        }
    }

    fn encode_one(&self) -> Vec<u8> {
        assert!(
            self.short_value.is_none() || self.kind == LockKind::Put,
            "a lock of kind {:?} has no value",
            self.kind
        );
        let mut flags = 0;
        let mut set = |flag, is_set| flags |= if is_set { flag } else { 0 };
        set(HAS_SHORT_VALUE, self.short_value.is_some());
        set(IS_WIDE, is_wide(self.short_value.as_ref()));
        set(HAS_MIN_COMMIT_TS, !self.min_commit_ts.is_zero());
        set(HAS_FOR_UPDATE_TS, !self.for_update_ts.is_zero());
        set(IS_ASYNC_COMMIT, self.async_commit.is_some());
        set(HAS_ROLLBACKS, !self.rollbacks.is_empty());
        set(HAS_GENERATION, self.generation.is_some());
        set(IN_VALUE_FAMILY, self.has_long_value() && self.value_family == ValueFamily::Value);

        let mut out = vec![VERSION, kind_byte(self.kind), flags];
        put_timestamp(self.start_ts, &mut out);
        codec::encode_varint(self.ttl_ms, &mut out);
        codec::encode_varint(self.txn_size, &mut out);
        put_key(&self.primary, &mut out);
        if let Some(value) = &self.short_value {
            put_short_value(value, &mut out);
        }
        for ts in [self.min_commit_ts, self.for_update_ts] {
            if !ts.is_zero() {
                put_timestamp(ts, &mut out);
            }
        }
        if let Some(secondaries) = &self.async_commit {
            codec::encode_varint(secondaries.len() as u64, &mut out);
            for key in secondaries {
                put_key(key, &mut out);
            }
        }
        if !self.rollbacks.is_empty() {
            codec::encode_varint(self.rollbacks.len() as u64, &mut out);
            for &ts in &self.rollbacks {
                put_timestamp(ts, &mut out);
            }
        }
        if let Some(generation) = self.generation {
            codec::encode_varint(generation.get(), &mut out);
        }
        out
    }

    /// Decodes a record. Returns the lock of the oldest transaction if the key is shared.
    pub fn decode(record: &Bytes) -> Result<Self, DecodeError> {
        if record.first() != Some(&VERSION_SHARED) {
            return Self::decode_one(record);
        }
        let mut fields = RecordReader::new(record);
        fields.byte("the version of a lock")?;
        let kind = fields.byte("the kind of a shared lock")?;
        let count = fields.count("the number of locks in a shared lock")?;
        let mut locks: Vec<Self> = Vec::new();
        for _ in 0..count {
            let Key(record) = fields.key("a member of a shared lock")?;
            let lock = Self::decode_one(&record)?;
            let is_next = locks.last().is_none_or(|last| last.start_ts < lock.start_ts);
            if !is_next || !lock.is_shareable() {
                return Err(DecodeError::Malformed("a member of a shared lock"));
            }
            locks.push(lock);
        }
        fields.finish("the end of a shared lock")?;
        let lock = Self::shared_by(locks).ok_or(DecodeError::Malformed("a shared lock"))?;
        let has_kind = lock.all().all(|lock| lock.kind == LockKind::Pessimistic);
        if kind != kind_byte(if has_kind { LockKind::Pessimistic } else { LockKind::Lock }) {
            return Err(DecodeError::Malformed("the kind of a shared lock"));
        }
        Ok(lock)
    }

    fn decode_one(record: &Bytes) -> Result<Self, DecodeError> {
        let mut fields = RecordReader::new(record);
        if fields.byte("the version of a lock")? != VERSION {
            return Err(DecodeError::Malformed("the version of a lock"));
        }
        let kind = kind_from_byte(fields.byte("the kind of a lock")?)?;
        let flags = fields.byte("the flags of a lock")?;
        let has = |flag| flags & flag != 0;
        let has_value = has(HAS_SHORT_VALUE) || has(IN_VALUE_FAMILY);
        let excluded = if has(HAS_SHORT_VALUE) { IN_VALUE_FAMILY } else { IS_WIDE };
        if (has_value && kind != LockKind::Put) || has(excluded) {
            return Err(DecodeError::Malformed("the flags of a lock"));
        }
        let start_ts = fields.timestamp("the start timestamp of a lock")?;
        let ttl_ms = fields.varint("the TTL of a lock")?;
        let txn_size = fields.varint("the txn_size of a lock")?;
        let primary = fields.key("the primary of a lock")?;
        let short_value =
            has(HAS_SHORT_VALUE).then(|| fields.short_value(has(IS_WIDE))).transpose()?;
        let mut optional_timestamp = |is_present: bool, field| {
            if is_present {
                match fields.timestamp(field)? {
                    Timestamp::ZERO => Err(DecodeError::Malformed(field)),
                    ts => Ok(ts),
                }
            } else {
                Ok(Timestamp::ZERO)
            }
        };
        let min_commit_ts =
            optional_timestamp(has(HAS_MIN_COMMIT_TS), "the min_commit_ts of a lock")?;
        let for_update_ts =
            optional_timestamp(has(HAS_FOR_UPDATE_TS), "the for_update_ts of a lock")?;
        let async_commit = has(IS_ASYNC_COMMIT)
            .then(|| {
                let count = fields.count("the secondaries of a lock")?;
                (0..count)
                    .map(|_| fields.key("a secondary of a lock"))
                    .collect::<Result<Vec<_>, _>>()
            })
            .transpose()?;
        let rollbacks = if has(HAS_ROLLBACKS) {
            let count = fields.count("the rollbacks of a lock")?;
            if count == 0 {
                return Err(DecodeError::Malformed("the rollbacks of a lock"));
            }
            (0..count)
                .map(|_| fields.timestamp("a rollback of a lock"))
                .collect::<Result<Vec<_>, _>>()?
        } else {
            Vec::new()
        };
        let generation = has(HAS_GENERATION)
            .then(|| {
                let number = fields.varint("the generation of a lock")?;
                NonZeroU64::new(number).ok_or(DecodeError::Malformed("the generation of a lock"))
            })
            .transpose()?;
        fields.finish("the end of a lock")?;
        let is_long = kind == LockKind::Put && short_value.is_none();
        Ok(Self {
            kind,
            primary,
            start_ts,
            ttl_ms,
            txn_size,
            short_value,
            value_family: ValueFamily::from_flag(is_long, has(IN_VALUE_FAMILY)),
            min_commit_ts,
            for_update_ts,
            async_commit,
            rollbacks,
            generation,
            shared_with: None,
        })
    }

    /// Combines the locks of several transactions, the oldest first. Returns `None` for an empty
    /// list.
    pub fn shared_by(mut locks: Vec<Self>) -> Option<Self> {
        if locks.is_empty() {
            return None;
        }
        let others = locks.split_off(1);
        locks.pop().map(|first| Self { shared_with: Some(others), ..first })
    }

    /// Iterates over all locks of the key, by start timestamp.
    pub fn all(&self) -> impl Iterator<Item = &Self> {
        in_order(self, self.shared_with.as_deref().unwrap_or_default())
    }

    /// Returns the lock of this transaction if it shares the key, else the lock unchanged.
    pub fn for_txn(self, start_ts: Timestamp) -> Self {
        let is_member = |others: &Vec<Self>| others.iter().any(|lock| lock.start_ts == start_ts);
        if !self.shared_with.as_ref().is_some_and(is_member) {
            return self;
        }
        let mut locks = self.into_all();
        let position = locks.iter().position(|lock| lock.start_ts == start_ts);
        let own = locks.remove(position.expect("it is among them"));
        Self { shared_with: Some(locks), ..own }
    }

    /// Returns all locks of the key as separate ones, by start timestamp.
    pub fn into_all(mut self) -> Vec<Self> {
        let mut locks = self.shared_with.take().unwrap_or_default();
        let position = locks.partition_point(|lock| lock.start_ts < self.start_ts);
        locks.insert(position, self);
        locks
    }

    /// Removes this lock from its key. Locks of other transactions that share the key stay.
    pub(crate) fn release(&self, key: &EncodedKey, writer: &mut MvccWriter) {
        match self.shared_with.clone().and_then(Self::shared_by) {
            Some(others) => writer.put_lock(key, &others),
            None => writer.delete_lock(key),
        }
    }

    /// Returns true if the lock changes no value and is committed in two phases.
    fn is_shareable(&self) -> bool {
        matches!(self.kind, LockKind::Lock | LockKind::Pessimistic)
            && self.async_commit.is_none()
            && self.generation.is_none()
    }

    /// Describes this lock on `key` for a client.
    pub fn info(&self, key: &Key) -> LockInfo {
        LockInfo {
            primary: self.primary.clone(),
            start_ts: self.start_ts,
            key: key.clone(),
            ttl_ms: self.ttl_ms,
            txn_size: self.txn_size,
            kind: self.kind,
            for_update_ts: self.for_update_ts,
            use_async_commit: self.async_commit.is_some(),
            min_commit_ts: self.min_commit_ts,
            secondaries: self.async_commit.clone().unwrap_or_default(),
            ms_since_last_update: 0,
            shared: match &self.shared_with {
                None => Vec::new(),
                Some(_) => self
                    .all()
                    .map(|lock| Self { shared_with: None, ..lock.clone() }.info(key))
                    .collect(),
            },
        }
    }

    /// Returns true if the TTL is over at `now`. Only physical parts count, and the last
    /// millisecond still belongs to the lock. Not decisive for async commits, which no TTL ends.
    pub fn is_expired(&self, now: Timestamp) -> bool {
        self.start_ts.physical_ms().saturating_add(self.ttl_ms) < now.physical_ms()
    }

    /// Returns true if the value is stored outside the record.
    pub fn has_long_value(&self) -> bool {
        self.kind == LockKind::Put && self.short_value.is_none()
    }
}

/// Inserts a lock into a list sorted by start timestamp.
fn in_order<'a>(lock: &'a Lock, others: &'a [Lock]) -> impl Iterator<Item = &'a Lock> {
    let position = others.partition_point(|other| other.start_ts < lock.start_ts);
    let (before, after) = others.split_at(position);
    before.iter().chain(std::iter::once(lock)).chain(after)
}

/// Returns true for the record of one pessimistic lock or several.
pub fn is_pessimistic(record: &[u8]) -> bool {
    record.get(1) == Some(&kind_byte(LockKind::Pessimistic))
}

const fn kind_byte(kind: LockKind) -> u8 {
    match kind {
        LockKind::Put => b'P',
        LockKind::Delete => b'D',
        LockKind::Lock => b'L',
        LockKind::Pessimistic => b'S',
    }
}

const fn kind_from_byte(byte: u8) -> Result<LockKind, DecodeError> {
    match byte {
        b'P' => Ok(LockKind::Put),
        b'D' => Ok(LockKind::Delete),
        b'L' => Ok(LockKind::Lock),
        b'S' => Ok(LockKind::Pessimistic),
        _ => Err(DecodeError::Malformed("the kind of a lock")),
    }
}

#[cfg(test)]
mod tests;
