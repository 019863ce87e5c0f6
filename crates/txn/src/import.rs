//! Import: writes committed versions directly, without locks and without a conflict check.
//!
//! The client guarantees that no transaction uses the keys meanwhile: TiDB fills an index that is
//! not public yet, or an empty table. A repetition writes the same records again.

use bytes::Bytes;
use kiva_base::{ClusterVersion, EncodedKey, Key, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order, WriteBatch};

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

/// Returns true if there is a write record in the range of the keys, which is mostly new.
fn has_records(view: &dyn EngineSnapshot, request: &WriteVersions) -> Result<bool, TxnError> {
    let bounds = request.pairs.first().zip(request.pairs.last());
    let range = bounds.and_then(|((first, _), (last, _))| {
        KeyRange::new(first.encode().0, end_of_records(last.encode().as_bytes()))
    });
    let Some(range) = range else { return Ok(false) };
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
