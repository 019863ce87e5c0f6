//! Import: writes committed versions directly, without locks and without a conflict check.
//!
//! The client guarantees that no transaction uses the keys meanwhile: TiDB fills an index that is
//! not public yet, or an empty table. The batch depends on the request alone, so a repetition
//! writes the same records again.

use bytes::Bytes;
use kiva_base::{ClusterVersion, EncodedKey, Key, Timestamp, codec};
use kiva_engine::WriteBatch;

use crate::limits::NARROW_VALUE_SIZE_MAX;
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
pub fn write_versions(request: &WriteVersions, version: ClusterVersion) -> WriteBatch {
    let WriteVersions { start_ts, commit_ts, ref pairs } = *request;
    let mut writer = MvccWriter::for_version(version);
    for (key, value) in pairs {
        let key = key.encode();
        let write = match value {
            Some(value) => writer.record_of_put(&key, start_ts, value),
            None => Write::new(WriteKind::Delete, start_ts, None),
        };
        writer.put_write(&key, commit_ts, &write);
    }
    writer.into_batch()
}
