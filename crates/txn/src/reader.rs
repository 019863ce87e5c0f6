//! [`MvccReader`]: reads locks, write records and long values from one snapshot.
//!
//! Write records of a key are sorted newest first, so the newest record at or below `ts` is the
//! first of a range. The record of a transaction is found by its **start** timestamp, which is a
//! field of the record. The search can end at that timestamp, because a transaction commits after
//! it starts.
//!
//! Raw data of earlier releases may lie among locks and records and is skipped
//! ([`crate::classify`]).

use bytes::Bytes;
use kiva_base::{EncodedKey, Key, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Iter, Order};

use crate::classify::is_txn_record;
use crate::knobs::STEPS_BEFORE_SEEK;
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::record::ValueFamily;
use crate::write::{Write, WriteKind, is_out_of_reach};

/// Reader for MVCC data in one snapshot.
#[derive(Clone, Copy)]
pub struct MvccReader<'a> {
    view: &'a dyn EngineSnapshot,
}

/// Record that a transaction left on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OwnRecord {
    /// Commit record.
    Committed {
        /// Commit timestamp of the transaction.
        commit_ts: Timestamp,
    },
    /// Rollback record, or an overlapped rollback in another transaction's commit record.
    RolledBack,
    /// No record.
    Nothing,
}

impl<'a> MvccReader<'a> {
    /// Creates a reader for this snapshot.
    pub fn new(view: &'a dyn EngineSnapshot) -> Self {
        Self { view }
    }

    /// Returns the snapshot.
    pub fn view(&self) -> &'a dyn EngineSnapshot {
        self.view
    }

    /// Returns the lock of the key; the oldest one if it is shared.
    pub fn lock(&self, key: &EncodedKey) -> Result<Option<Lock>, TxnError> {
        match self.view.get(Cf::Lock, key.as_bytes())? {
            Some(record) => decode_lock(key.as_bytes(), &record),
            None => Ok(None),
        }
    }

    /// Returns the lock of the key; that of this transaction if it is one of several.
    pub fn lock_for_txn(
        &self,
        key: &EncodedKey,
        start_ts: Timestamp,
    ) -> Result<Option<Lock>, TxnError> {
        Ok(self.lock(key)?.map(|lock| lock.for_txn(start_ts)))
    }

    /// Returns the lock of this transaction, ignoring those of others.
    pub fn own_lock(
        &self,
        key: &EncodedKey,
        start_ts: Timestamp,
    ) -> Result<Option<Lock>, TxnError> {
        Ok(self.lock_for_txn(key, start_ts)?.filter(|lock| lock.start_ts == start_ts))
    }

    /// Iterates over the write records of the key at or below `from`, newest first.
    pub fn records(&self, key: &EncodedKey, from: Timestamp) -> WriteRecords {
        let range = KeyRange::new(key.append_ts(from), end_of_records(key.as_bytes()))
            .expect("the records of a key are in order");
        let size = key.as_bytes().len() + codec::TIMESTAMP_SIZE;
        WriteRecords { iter: self.view.iter(Cf::Write, &range, Order::Forward), key_size: size }
    }

    /// Returns the newest write record of any kind.
    pub fn newest_record(&self, key: &EncodedKey) -> Result<Option<(Timestamp, Write)>, TxnError> {
        self.records(key, Timestamp::MAX).next()
    }

    /// Returns the newest write record that can be a conflict for a transaction at `ts`. That is
    /// any but a rollback [far above](is_out_of_reach).
    pub(crate) fn newest_record_for(
        &self,
        key: &EncodedKey,
        ts: Timestamp,
    ) -> Result<Option<(Timestamp, Write)>, TxnError> {
        let mut records = self.records(key, Timestamp::MAX);
        while let Some((commit_ts, write)) = records.next()? {
            if write.kind != WriteKind::Rollback || !is_out_of_reach(write.start_ts, ts) {
                return Ok(Some((commit_ts, write)));
            }
        }
        Ok(None)
    }

    /// Returns the newest put or delete at or below `at`.
    pub fn newest_data(
        &self,
        key: &EncodedKey,
        at: Timestamp,
    ) -> Result<Option<(Timestamp, Write)>, TxnError> {
        let mut records = self.records(key, at);
        while let Some((commit_ts, write)) = records.next()? {
            if write.is_data() {
                return Ok(Some((commit_ts, write)));
            }
            match write.last_change.filter(|ts| *ts < commit_ts) {
                Some(Timestamp::ZERO) => break,
                Some(last_change) => records = self.records(key, last_change),
                None => {}
            }
        }
        Ok(None)
    }

    /// Returns the [last change](Write::last_change) for a lock-only commit, unless it is so near
    /// that steps cost less than a seek.
    pub(crate) fn distant_last_change(
        &self,
        key: &EncodedKey,
        commit_ts: Timestamp,
    ) -> Result<Option<Timestamp>, TxnError> {
        let mut records = self.records(key, commit_ts);
        for _ in STEPS_BEFORE_SEEK.rounds() {
            match records.next()? {
                Some((_, Write { last_change: Some(ts), .. })) => return Ok(Some(ts)),
                Some((_, write)) if !write.is_data() => {}
                _ => return Ok(None),
            }
        }
        Ok(Some(self.newest_data(key, commit_ts)?.map(|(ts, _)| ts).unwrap_or_default()))
    }

    /// Returns the newest put or delete, given the [newest record](Self::newest_record), which
    /// mostly saves a seek.
    pub(crate) fn newest_data_given(
        &self,
        key: &EncodedKey,
        newest: Option<(Timestamp, Write)>,
    ) -> Result<Option<(Timestamp, Write)>, TxnError> {
        match newest {
            Some((_, write)) if !write.is_data() => self.newest_data(key, Timestamp::MAX),
            data => Ok(data),
        }
    }

    /// Returns true if a write was committed on the key after this timestamp. Skips newer rollback
    /// records.
    pub fn has_commit_after(&self, key: &EncodedKey, ts: Timestamp) -> Result<bool, TxnError> {
        let mut records = self.records(key, Timestamp::MAX);
        while let Some((commit_ts, write)) = records.next()? {
            if commit_ts <= ts {
                break;
            }
            if write.kind != WriteKind::Rollback {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the write record at exactly this timestamp.
    pub fn record_at(
        &self,
        key: &EncodedKey,
        commit_ts: Timestamp,
    ) -> Result<Option<Write>, TxnError> {
        let record_key = key.append_ts(commit_ts);
        match self.view.get(Cf::Write, &record_key)? {
            Some(record) => decode_write(&record_key, &record),
            None => Ok(None),
        }
    }

    /// Returns the record that the transaction of `start_ts` left on the key, below any number of
    /// newer ones.
    pub fn own_record(&self, key: &EncodedKey, start_ts: Timestamp) -> Result<OwnRecord, TxnError> {
        let mut found = OwnRecord::Nothing;
        let mut records = self.records(key, Timestamp::MAX);
        while let Some((commit_ts, write)) = records.next()?.filter(|(ts, _)| *ts >= start_ts) {
            if write.rolls_back(start_ts, commit_ts) {
                // A leader that had collected the commit record may have written it above that.
                found = OwnRecord::RolledBack;
            } else if write.start_ts == start_ts {
                return Ok(OwnRecord::Committed { commit_ts });
            }
            if commit_ts == start_ts {
                break;
            }
        }
        Ok(found)
    }

    /// Returns the [own record](Self::own_record), given the [newest](Self::newest_record), which
    /// mostly saves a seek.
    pub(crate) fn own_record_given(
        &self,
        key: &EncodedKey,
        start_ts: Timestamp,
        newest: Option<&(Timestamp, Write)>,
    ) -> Result<OwnRecord, TxnError> {
        match newest {
            Some((commit_ts, _)) if *commit_ts >= start_ts => self.own_record(key, start_ts),
            _ => Ok(OwnRecord::Nothing),
        }
    }

    /// Returns the long value that the transaction of `start_ts` wrote to this family.
    pub fn long_value(
        &self,
        key: &EncodedKey,
        start_ts: Timestamp,
        family: ValueFamily,
    ) -> Result<Option<Bytes>, TxnError> {
        Ok(self.view.get(family.cf(), &key.append_ts(start_ts))?)
    }

    /// Returns the value of a write record; `None` unless it is a put.
    pub fn value_of_write(
        &self,
        key: &EncodedKey,
        write: &Write,
    ) -> Result<Option<Bytes>, TxnError> {
        if write.has_long_value() {
            self.expect_long_value(key, write.start_ts, write.value_family).map(Some)
        } else {
            Ok(write.short_value.clone())
        }
    }

    /// Returns the value of a lock; `None` unless it is a put.
    pub fn value_of_lock(&self, key: &EncodedKey, lock: &Lock) -> Result<Option<Bytes>, TxnError> {
        if lock.has_long_value() {
            self.expect_long_value(key, lock.start_ts, lock.value_family).map(Some)
        } else {
            Ok(lock.short_value.clone())
        }
    }

    /// Returns a long value that a lock or write record refers to, and fails if it is missing.
    pub(crate) fn expect_long_value(
        &self,
        key: &EncodedKey,
        start_ts: Timestamp,
        family: ValueFamily,
    ) -> Result<Bytes, TxnError> {
        self.long_value(key, start_ts, family)?
            .ok_or_else(|| TxnError::MissingValue { key: key.clone(), start_ts })
    }
}

/// Iterator over the write records of one key, newest first.
pub struct WriteRecords {
    iter: Box<dyn Iter>,
    /// Length of a stored key with its timestamp.
    key_size: usize,
}

impl WriteRecords {
    /// Returns the next record with its commit timestamp.
    #[expect(
        clippy::should_implement_trait,
        reason = "a fallible step, as the engine's iterators have it"
    )]
    pub fn next(&mut self) -> Result<Option<(Timestamp, Write)>, TxnError> {
        while let Some((key, record)) = self.iter.next()? {
            if key.len() == self.key_size
                && let Some(write) = decode_write(&key, &record)?
            {
                let (_, commit_ts) = split_record_key(Cf::Write, &key)?;
                return Ok(Some((commit_ts, write)));
            }
        }
        Ok(None)
    }
}

/// Returns the first stored key after all records and values of `key`.
pub(crate) fn end_of_records(key: &[u8]) -> Vec<u8> {
    let mut end = Vec::with_capacity(key.len() + codec::TIMESTAMP_SIZE + 1);
    end.extend_from_slice(key);
    codec::encode_timestamp_desc(Timestamp::ZERO, &mut end);
    end.push(0);
    end
}

/// Decodes the lock of a stored key; `None` for raw data.
pub(crate) fn decode_lock(key: &[u8], record: &Bytes) -> Result<Option<Lock>, TxnError> {
    match Lock::decode(record) {
        Ok(lock) => Ok(Some(lock)),
        Err(source) if is_txn_record(Cf::Lock, key, record) => Err(corrupt(Cf::Lock, key, source)),
        Err(_) => Ok(None),
    }
}

/// Decodes a pair of the lock family into user key and lock; `None` for raw data.
pub(crate) fn decode_lock_entry(
    key: &Bytes,
    record: &Bytes,
) -> Result<Option<(Key, Lock)>, TxnError> {
    if !codec::is_encoded(key) {
        return Ok(None);
    }
    let lock = decode_lock(key, record)?;
    lock.map(|lock| Ok((decode_lock_key(key)?, lock))).transpose()
}

/// Decodes the write record of a stored key; `None` for raw data.
pub(crate) fn decode_write(key: &[u8], record: &Bytes) -> Result<Option<Write>, TxnError> {
    match Write::decode(record) {
        Ok(write) => Ok(Some(write)),
        Err(source) if is_txn_record(Cf::Write, key, record) => {
            Err(corrupt(Cf::Write, key, source))
        }
        Err(_) => Ok(None),
    }
}

/// Decodes a key of the lock family to the user key.
pub(crate) fn decode_lock_key(key: &Bytes) -> Result<Key, TxnError> {
    EncodedKey(key.clone()).decode().map_err(|source| corrupt(Cf::Lock, key, source))
}

/// Splits the stored key of a record or value into the encoded user key and the timestamp.
pub(crate) fn split_record_key(cf: Cf, key: &[u8]) -> Result<(&[u8], Timestamp), TxnError> {
    codec::split_timestamp_desc(key).map_err(|source| corrupt(cf, key, source))
}

pub(crate) fn corrupt(cf: Cf, key: &[u8], source: codec::DecodeError) -> TxnError {
    TxnError::Corrupt { cf, key: EncodedKey(Bytes::copy_from_slice(key)), source }
}
