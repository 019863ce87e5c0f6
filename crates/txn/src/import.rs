//! Import: writes committed versions directly, without locks and without a conflict check.
//!
//! The client guarantees that no transaction uses the keys meanwhile: TiDB fills an index that is
//! not public yet, or an empty table. A repetition writes the same records again.
//!
//! It takes no latches. So a lock-only commit that is decided at the same time may get a
//! [last change](Write::last_change) that skips the new version. Such a commit follows other
//! records without data, so the caller [finds](keys_to_repair) those keys afterwards, and
//! [repairs](repair_last_changes) them under their latches.

use bytes::Bytes;
use kiva_base::{ClusterVersion, EncodedKey, Key, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order, VersionKind, WriteBatch};

use crate::cursor::Cursor;
use crate::flaw::{self, TxnFlaw};
use crate::limits::NARROW_VALUE_SIZE_MAX;
use crate::outcome::TxnError;
use crate::reader::{MvccReader, end_of_records};
use crate::requirements::Requirements;
use crate::write::{Write, WriteKind};
use crate::writer::MvccWriter;

/// Request to write a committed version of each key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WriteVersions {
    /// Start timestamp of the records.
    pub start_ts: Timestamp,
    /// Commit timestamp of the records.
    pub commit_ts: Timestamp,
    /// Keys in ascending order, each with its value, or `None` for a delete.
    pub pairs: Vec<(Key, Option<Bytes>)>,
}

impl WriteVersions {
    /// Returns an upper bound of the bytes that a pair takes in the batch.
    pub fn stored_size(key: &[u8], value: &[u8]) -> usize {
        /// Timestamps, tags and lengths.
        const RECORD_OVERHEAD: usize = 28;
        let records = if value.len() <= NARROW_VALUE_SIZE_MAX { 1 } else { 2 };
        records * (codec::encoded_len(key.len()) + RECORD_OVERHEAD) + value.len()
    }
}

impl Requirements for WriteVersions {
    fn keys(&self) -> Vec<EncodedKey> {
        self.pairs.iter().map(|(key, _)| key.encode()).collect()
    }
}

/// Returns the batch with the versions.
pub fn write_versions(
    view: &dyn EngineSnapshot,
    request: &WriteVersions,
    version: ClusterVersion,
) -> Result<WriteBatch, TxnError> {
    let WriteVersions { start_ts, commit_ts, ref pairs } = *request;
    let mut writer = MvccWriter::for_version(version);
    let has_records = has_records(view, request)?;
    for (key, value) in pairs {
        let key = key.encode();
        if has_records {
            rewrite_newer_records(&MvccReader::new(view), &mut writer, &key, commit_ts)?;
        }
        let write = match value {
            Some(value) => writer.record_of_put(&key, start_ts, value),
            None => Write::new(WriteKind::Delete, start_ts, None),
        };
        writer.put_write(&key, commit_ts, &write);
    }
    Ok(writer.into_batch())
}

/// Returns the keys of an applied request that have a record without data above their last earlier
/// change.
pub fn keys_to_repair(
    view: &dyn EngineSnapshot,
    request: &WriteVersions,
) -> Result<Vec<Key>, TxnError> {
    let range = range_of_records(request).filter(|_| !flaw::has(TxnFlaw::ImportHiddenByLockCommit));
    let Some(range) = range else { return Ok(Vec::new()) };
    let mut records = Cursor::open(view, Cf::Write, &range, Order::Forward)?;
    let mut keys = Vec::new();
    for (key, _) in &request.pairs {
        let encoded = key.encode();
        if !records.step_until(|stored| stored >= encoded.as_bytes())? {
            records.seek(encoded.0.to_vec())?;
        }
        while let Some((stored, record)) = records.current()
            && stored.starts_with(encoded.as_bytes())
        {
            if Write::version_kind(record) == Some(VersionKind::Unchanged) {
                keys.push(key.clone());
                break;
            } else if codec::split_version(stored).is_some_and(|(_, ts)| ts < request.commit_ts) {
                break;
            }
            records.advance()?;
        }
    }
    Ok(keys)
}

/// Request to make reads of these keys find their imported versions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepairLastChanges {
    /// Commit timestamp of the versions.
    pub commit_ts: Timestamp,
    /// Keys that [`keys_to_repair`] has returned.
    pub keys: Vec<Key>,
}

/// Returns the batch with the corrected records, which is mostly empty.
pub fn repair_last_changes(
    view: &dyn EngineSnapshot,
    request: &RepairLastChanges,
) -> Result<WriteBatch, TxnError> {
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::new();
    for key in &request.keys {
        rewrite_newer_records(&reader, &mut writer, &key.encode(), request.commit_ts)?;
    }
    Ok(writer.into_batch())
}

fn range_of_records(request: &WriteVersions) -> Option<KeyRange> {
    let ((first, _), (last, _)) = request.pairs.first().zip(request.pairs.last())?;
    KeyRange::new(first.encode().0, end_of_records(last.encode().as_bytes()))
}

/// Returns true if there is a write record in the range of the keys, which is mostly new.
fn has_records(view: &dyn EngineSnapshot, request: &WriteVersions) -> Result<bool, TxnError> {
    let Some(range) = range_of_records(request) else { return Ok(false) };
    Ok(view.iter(Cf::Write, &range, Order::Forward).next_key()?.is_some())
}

/// Corrects the newer lock-only commits of a key that would let reads skip a version, and repeats
/// the first delete above it. If the import holds no GC barrier, another replica may have collected
/// that one, and would show the version for ever.
fn rewrite_newer_records(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &EncodedKey,
    version_ts: Timestamp,
) -> Result<(), TxnError> {
    let mut records = reader.records(key, Timestamp::MAX);
    let mut first_delete = None;
    while let Some((commit_ts, write)) = records.next()?.filter(|(ts, _)| *ts > version_ts) {
        if write.kind == WriteKind::Delete {
            first_delete = Some((commit_ts, write));
        } else if write.last_change.is_some_and(|ts| ts < version_ts) {
            writer.put_write(key, commit_ts, &Write { last_change: Some(version_ts), ..write });
        }
    }
    if let Some((commit_ts, delete)) = first_delete {
        writer.put_write(key, commit_ts, &delete);
    }
    Ok(())
}
