//! Iterator over the visible version of each key.

use std::iter;

use bytes::{Buf, Bytes, BytesMut};
use kiva_api::store::{Pair, Scan};
use kiva_base::error::{KeyError, LockKind};
use kiva_base::{EncodedKey, Key, KeyRange, Timestamp, codec};
use kiva_engine::knobs::DEAD_STRETCH_MIN;
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::cursor::Cursor;
use crate::flaw::{self, TxnFlaw};
use crate::knobs::STEPS_BEFORE_SEEK;
use crate::long_values::LongValues;
use crate::outcome::{KeyResult, TxnError};
use crate::read_rules::{Isolation, LockCheck, ReadRules};
use crate::reader::{MvccReader, corrupt, decode_lock_entry, decode_write, end_of_records};
use crate::record::ValueFamily;
use crate::write::{Write, WriteKind};

/// Size of one allocation for returned keys, in bytes.
const KEY_BUFFER_BYTES: usize = 4 * 1024;

/// Parameters of a scan other than its range and limit.
#[derive(Clone, Copy)]
pub(super) struct ScanMode {
    pub(super) version: Timestamp,
    pub(super) order: Order,
    pub(super) key_only: bool,
}

impl From<&Scan> for ScanMode {
    fn from(request: &Scan) -> Self {
        Self { version: request.version, order: request.order, key_only: request.key_only }
    }
}

/// Column families that a scanner reads.
#[derive(Clone, Copy)]
pub(super) enum ScanSources {
    Records,
    RecordsAndLocks,
}

/// Iterates over write records, and optionally over locks in parallel, since a key may have only
/// one of the two.
pub(super) struct Scanner<'a> {
    mode: ScanMode,
    rules: &'a ReadRules,
    reader: MvccReader<'a>,
    locks: Option<Cursor<'a>>,
    records: Cursor<'a>,
    long_values: LongValues<'a>,
    /// Long values in the default family, written by earlier releases.
    legacy_values: LongValues<'a>,
    /// Encoded key that is read, or was read last. Empty before the first.
    key: Vec<u8>,
    /// Buffer for returned keys, which share one allocation.
    user_keys: BytesMut,
    deleted: DeletedKeys,
}

/// Keys without a value that a scan has just passed.
#[derive(Default)]
struct DeletedKeys {
    /// Empty if there are none.
    first: Vec<u8>,
    /// Steps of the cursor of records over them.
    steps: u64,
}

impl<'a> Scanner<'a> {
    /// Opens a scanner of a range.
    pub(super) fn open(
        view: &'a dyn EngineSnapshot,
        mode: ScanMode,
        rules: &'a ReadRules,
        range: &KeyRange,
        sources: ScanSources,
    ) -> Result<Self, TxnError> {
        let open = |cf| Cursor::open(view, cf, range, mode.order);
        Ok(Self {
            mode,
            rules,
            reader: MvccReader::new(view),
            locks: match sources {
                ScanSources::Records => None,
                ScanSources::RecordsAndLocks => Some(open(Cf::Lock)?),
            },
            records: open(Cf::Write)?,
            long_values: LongValues::new(view, range, mode.order, ValueFamily::Value),
            legacy_values: LongValues::new(view, range, mode.order, ValueFamily::Default),
            key: Vec::new(),
            user_keys: BytesMut::new(),
            deleted: DeletedKeys::default(),
        })
    }

    /// Returns the key that was read last.
    pub(super) fn last_key(&self) -> Option<EncodedKey> {
        (!self.key.is_empty()).then(|| self.encoded())
    }

    /// Returns the next pair or error.
    pub(super) fn next(&mut self) -> Result<Option<KeyResult<Pair>>, TxnError> {
        while self.advance_to_next_key()? {
            let answer = match self.take_short_value()? {
                Some(value) => {
                    self.end_deleted_keys();
                    Ok(Some(value))
                }
                None => self.read_and_skip()?,
            };
            match answer {
                Ok(None) => {}
                Ok(Some(value)) => {
                    let key = self.user_key()?;
                    return Ok(Some(Ok(Pair::Value { key, value, commit_ts: Timestamp::ZERO })));
                }
                Err(KeyError::Locked(lock)) => return Ok(Some(Ok(Pair::Locked(lock)))),
                Err(refusal) => return Ok(Some(Err(refusal))),
            }
        }
        self.end_deleted_keys();
        Ok(None)
    }

    /// Ends the deleted keys before the current key, and tells the engine if they were costly.
    #[inline]
    fn end_deleted_keys(&mut self) {
        let DeletedKeys { first, steps } = &mut self.deleted;
        if !first.is_empty() && DEAD_STRETCH_MIN.is_reached(*steps) {
            let next = Some(&*self.key).filter(|key| !key.is_empty());
            self.records.report_deleted(first, next, *steps);
        }
        first.clear();
        *steps = 0;
    }

    /// Moves to the next key that has a lock or a record. Returns false at the end.
    fn advance_to_next_key(&mut self) -> Result<bool, TxnError> {
        // Skips raw data of earlier releases.
        let encoded_len = loop {
            match self.records.current().map(|(key, _)| codec::split_version(key)) {
                Some(None) => self.records.advance()?,
                found => break found.flatten().map(|(encoded_key, _)| encoded_key.len()),
            }
        };
        if let Some(locks) = &mut self.locks {
            while let Some((key, _)) = locks.current()
                && !codec::is_encoded(key)
            {
                locks.advance()?;
            }
        }
        let locked = self.locks.as_ref().and_then(Cursor::current).map(|(key, _)| &key[..]);
        let written = self.records.current().zip(encoded_len).map(|((key, _), size)| &key[..size]);
        let first = match (locked, written, self.mode.order) {
            (Some(a), Some(b), Order::Forward) => Some(a.min(b)),
            (Some(a), Some(b), Order::Reverse) => Some(a.max(b)),
            (a, b, _) => a.or(b),
        };
        self.key.clear();
        self.key.extend_from_slice(first.unwrap_or_default());
        Ok(first.is_some())
    }

    fn encoded(&self) -> EncodedKey {
        EncodedKey(Bytes::copy_from_slice(&self.key))
    }

    /// Decodes the current key.
    fn user_key(&mut self) -> Result<Key, TxnError> {
        if self.user_keys.capacity() < self.key.len() {
            self.user_keys = BytesMut::with_capacity(self.key.len().max(KEY_BUFFER_BYTES));
        }
        codec::decode_whole(&self.key, &mut self.user_keys)
            .map_err(|source| corrupt(Cf::Write, &self.key, source))?;
        Ok(Key(self.user_keys.split().freeze()))
    }

    /// Takes the value of the current key if its first record is visible and has it, as for most
    /// keys, and moves past it. Unlike [`Self::read`], this changes no reference count.
    fn take_short_value(&mut self) -> Result<Option<Bytes>, TxnError> {
        let ScanMode { version, order, key_only } = self.mode;
        let is_plain = order == Order::Forward
            && self.locks.is_none()
            && self.rules.isolation != Isolation::ReadCommittedCheckTs;
        let Some((stored, record)) = self.records.current().filter(|_| is_plain) else {
            return Ok(None);
        };
        let is_visible = codec::split_timestamp_desc(stored).is_ok_and(|(_, ts)| ts <= version);
        let Some(offset) = Write::short_value_offset(record).filter(|_| is_visible) else {
            return Ok(None);
        };
        Ok(self.records.take_key(&self.key)?.map(|(_, mut record)| {
            record.advance(if key_only { record.len() } else { offset });
            record
        }))
    }

    /// Reads the current key, and moves past it and the deleted keys that the engine knows of.
    fn read_and_skip(&mut self) -> Result<KeyResult<Option<Bytes>>, TxnError> {
        let steps_before = self.records.steps();
        let bound = self.deleted_until();
        // No compaction makes a key skippable that was written later.
        let is_too_new = self.record_ts() > Some(self.mode.version);
        let answer = self.read()?;
        let is_deleted = matches!(answer, Ok(None)) && !is_too_new;
        if !is_deleted {
            self.end_deleted_keys();
        } else if self.deleted.first.is_empty() {
            self.deleted.first.extend_from_slice(&self.key);
        }
        self.skip_current_key()?;
        if let Some(bound) = bound {
            self.skip_to_key_at(&bound)?;
        }
        if is_deleted {
            self.deleted.steps += self.records.steps() - steps_before;
        }
        Ok(answer)
    }

    /// Returns the bound of the deleted keys that follow the current one. Asks only among such.
    fn deleted_until(&self) -> Option<Bytes> {
        // If the key has only a lock, the cursor is at the next one, which the bound leaves out.
        if self.deleted.first.is_empty() || self.record_ts().is_none() {
            return None;
        }
        let is_flawed = flaw::has(TxnFlaw::ScanSkipsLaterDeletes);
        self.records.deleted_until(if is_flawed { Timestamp::MAX } else { self.mode.version })
    }

    /// Moves the cursor of records to a bound, or to the key among whose records that lies.
    fn skip_to_key_at(&mut self, bound: &[u8]) -> Result<(), TxnError> {
        let order = self.mode.order;
        let target = match (codec::encoded_prefix_len(bound), order) {
            (Some(len), Order::Forward) => bound[..len].to_vec(),
            (Some(len), Order::Reverse) => end_of_records(&bound[..len]),
            (None, _) => bound.to_vec(),
        };
        let is_reached = |stored: &[u8]| match order {
            Order::Forward => *stored >= *target,
            Order::Reverse => *stored < *target,
        };
        if !self.records.step_until(is_reached)? {
            if flaw::has(TxnFlaw::SkipEndsDeletedKeys) {
                self.deleted = DeletedKeys::default();
            }
            self.records.seek(target)?;
        }
        Ok(())
    }

    /// Returns the timestamp of the current record if it belongs to the key.
    fn record_ts(&self) -> Option<Timestamp> {
        let (key, ts) = codec::split_timestamp_desc(&self.records.current()?.0).ok()?;
        (key == self.key).then_some(ts)
    }

    /// Reads the value of the current key.
    fn read(&mut self) -> Result<KeyResult<Option<Bytes>>, TxnError> {
        let rules = self.rules;
        let version = self.mode.version;
        if let Some((locked, record)) = self.locks.as_ref().and_then(Cursor::current)
            && *locked == self.key
            && let Some((key, lock)) = decode_lock_entry(locked, record)?
        {
            match rules.check_lock(&key, &lock, version) {
                LockCheck::Ignore => {}
                LockCheck::ReadThrough if self.mode.key_only => {
                    let has_value = lock.kind == LockKind::Put;
                    return Ok(Ok(has_value.then(Bytes::new)));
                }
                LockCheck::ReadThrough => {
                    return Ok(Ok(self.reader.value_of_lock(&self.encoded(), &lock)?));
                }
                LockCheck::Blocked(refusal) => return Ok(Err(refusal)),
            }
        }
        if rules.isolation == Isolation::ReadCommittedCheckTs {
            let key = self.user_key()?;
            let encoded = self.encoded();
            if let Err(refusal) =
                rules.check_newer_records(&self.reader, &key, &encoded, version)?
            {
                return Ok(Err(refusal));
            }
        }
        let write = match self.mode.order {
            Order::Forward => self.newest_data_forward()?,
            Order::Reverse => self.newest_data_reverse()?,
        };
        Ok(Ok(match write {
            Some(write) if self.mode.key_only => (write.kind == WriteKind::Put).then(Bytes::new),
            Some(write) if write.has_long_value() => {
                let values = match write.value_family {
                    ValueFamily::Value => &mut self.long_values,
                    ValueFamily::Default => &mut self.legacy_values,
                };
                Some(values.get(&self.key, write.start_ts)?)
            }
            Some(write) => write.short_value,
            None => None,
        }))
    }

    /// Returns the newest put or delete of the key at or below the version, in a forward scan,
    /// which meets the newest record first.
    fn newest_data_forward(&mut self) -> Result<Option<Write>, TxnError> {
        self.skip_to_version()?;
        while let Some((commit_ts, write)) = self.record()? {
            // Raw data may have ended the search for the version early.
            if write.is_data() && commit_ts <= self.mode.version {
                return Ok(Some(write));
            }
            match write.last_change.filter(|ts| *ts < commit_ts) {
                Some(last_change) => self.records.seek(self.encoded().append_ts(last_change))?,
                None => self.records.advance()?,
            }
        }
        Ok(None)
    }

    /// Skips records of the key that are too new, and stops at the next key.
    fn skip_to_version(&mut self) -> Result<(), TxnError> {
        let key = &self.key;
        let version = self.mode.version;
        let is_reached = |record: &[u8]| match codec::split_timestamp_desc(record) {
            Ok((user_key, commit_ts)) => user_key != key || commit_ts <= version,
            // The error is reported when the record is read.
            Err(_) => true,
        };
        if !self.records.step_until(is_reached)? {
            self.records.seek(self.encoded().append_ts(version))?;
        }
        Ok(())
    }

    /// Returns the newest put or delete of the key at or below the version, in a reverse scan,
    /// which meets the oldest record first. For a key with many records a forward lookup is
    /// cheaper.
    fn newest_data_reverse(&mut self) -> Result<Option<Write>, TxnError> {
        let mut newest = None;
        for _ in STEPS_BEFORE_SEEK.rounds() {
            match self.record()? {
                Some((commit_ts, write)) if commit_ts <= self.mode.version => {
                    if write.is_data() {
                        newest = Some(write);
                    }
                    self.records.advance()?;
                }
                _ => return Ok(newest),
            }
        }
        let found = self.reader.newest_data(&self.encoded(), self.mode.version)?;
        Ok(found.map(|(_, write)| write))
    }

    /// Returns the current record if it belongs to the key.
    fn record(&mut self) -> Result<Option<(Timestamp, Write)>, TxnError> {
        while let Some((stored, record)) = self.records.current() {
            match codec::split_timestamp_desc(stored) {
                Ok((key, commit_ts)) if key == self.key => {
                    if let Some(write) = decode_write(stored, record)? {
                        return Ok(Some((commit_ts, write)));
                    }
                }
                _ if !stored.starts_with(&self.key) => break,
                _ => {}
            }
            // Skips raw data between the records.
            self.records.advance()?;
        }
        Ok(None)
    }

    /// Moves both cursors past the key and its remaining records.
    fn skip_current_key(&mut self) -> Result<(), TxnError> {
        let key = &self.key;
        for cursor in iter::once(&mut self.records).chain(&mut self.locks) {
            if cursor.current().is_some_and(|(stored, _)| stored.starts_with(key)) {
                cursor.take_key(key)?;
            }
        }
        Ok(())
    }
}
