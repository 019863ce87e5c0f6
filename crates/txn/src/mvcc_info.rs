//! MVCC inspection for administrators: all versions of one key, and a search for the keys of a
//! transaction.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::limits::{MVCC_INFO_RECORDS_MAX, encode_key};
use crate::lock::Lock;
use crate::outcome::{KeyResult, TxnError};
use crate::reader::{MvccReader, decode_lock_key};
use crate::write::Write;

/// Request for the lock and the write records of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MvccByKey {
    /// Key to inspect.
    pub key: Key,
}

/// Lock and write records of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyMvccInfo {
    /// Current lock.
    pub lock: Option<Lock>,
    /// Newest write records, at most [`MVCC_INFO_RECORDS_MAX`], newest first. Each has its commit
    /// timestamp, and its long value if it has one.
    pub records: Vec<(Timestamp, Write, Option<Bytes>)>,
}

/// Reads the records regardless of locks. Stops before the long values exceed `size_max` bytes.
pub fn mvcc_by_key(
    view: &dyn EngineSnapshot,
    request: &MvccByKey,
    size_max: usize,
) -> Result<KeyResult<KeyMvccInfo>, TxnError> {
    let key = match encode_key(&request.key) {
        Ok(key) => key,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let reader = MvccReader::new(view);
    let mut writes = reader.records(&key, Timestamp::MAX);
    let mut records = Vec::new();
    let mut size = 0;
    while records.len() < MVCC_INFO_RECORDS_MAX
        && let Some((commit_ts, write)) = writes.next()?
    {
        let long_value = if write.has_long_value() {
            reader.long_value(&key, write.start_ts, write.value_family)?
        } else {
            None
        };
        size += long_value.as_ref().map_or(0, Bytes::len);
        if size > size_max {
            break;
        }
        records.push((commit_ts, write, long_value));
    }
    Ok(Ok(KeyMvccInfo { lock: reader.lock(&key)?, records }))
}

/// Request for a key that a transaction has locked or written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MvccByStartTs {
    /// Start timestamp of the transaction.
    pub start_ts: Timestamp,
    /// Encoded range to search, already clamped to the region.
    pub range: KeyRange,
}

/// Returns the first key locked by the transaction, or else the first key with a record of it.
/// Scans every lock and every record before that. Skips records that cannot be decoded.
pub fn find_key_by_start_ts(
    view: &dyn EngineSnapshot,
    request: &MvccByStartTs,
) -> Result<Option<Key>, TxnError> {
    let mut locks = view.iter(Cf::Lock, &request.range, Order::Forward);
    while let Some((key, record)) = locks.next()? {
        let is_locked_by_txn =
            |lock: Lock| lock.all().any(|lock| lock.start_ts == request.start_ts);
        if codec::is_encoded(&key) && Lock::decode(&record).is_ok_and(is_locked_by_txn) {
            return decode_lock_key(&key).map(Some);
        }
    }
    let mut records = view.iter(Cf::Write, &request.range, Order::Forward);
    while let Some((stored, record)) = records.next()? {
        let Ok(write) = Write::decode(&record) else { continue };
        let Some((encoded_key, commit_ts)) = codec::split_version(&stored) else { continue };
        let is_flagged = write.has_overlapped_rollback && commit_ts == request.start_ts;
        if write.start_ts == request.start_ts || is_flagged {
            return decode_lock_key(&stored.slice_ref(encoded_key)).map(Some);
        }
    }
    Ok(None)
}
