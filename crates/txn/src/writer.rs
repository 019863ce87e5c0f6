//! [`MvccWriter`]: builds the batch of one command from locks, values and write records.

use bytes::Bytes;
use kiva_base::{ClusterVersion, EncodedKey, Feature, Timestamp};
use kiva_engine::{Cf, WriteBatch};

use crate::knobs::SHORT_VALUE_SIZE_MAX;
use crate::limits::NARROW_VALUE_SIZE_MAX;
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::reader::MvccReader;
use crate::record::ValueFamily;
use crate::rollback::RollbackBounds;
use crate::write::{Write, WriteKind};

/// Collects the changes of a command. Only this type knows the stored keys and column families.
#[derive(Debug)]
pub struct MvccWriter {
    batch: WriteBatch,
    /// Version that must be able to read the new values.
    version: ClusterVersion,
    /// Timestamp up to which the snapshot may lack records that other replicas have.
    gc_watermark: Timestamp,
}

impl Default for MvccWriter {
    fn default() -> Self {
        Self::for_version(ClusterVersion::CURRENT)
    }
}

impl MvccWriter {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch whose values are stored as a cluster of this version expects.
    pub fn for_version(version: ClusterVersion) -> Self {
        Self { batch: WriteBatch::new(), version, gc_watermark: Timestamp::ZERO }
    }

    /// Creates an empty batch that may get rollback records.
    pub(crate) fn for_rollbacks(bounds: RollbackBounds) -> Self {
        Self { gc_watermark: bounds.gc_watermark, ..Self::for_version(bounds.version) }
    }

    pub(crate) fn allows(&self, feature: Feature) -> bool {
        self.version.allows(feature)
    }

    pub(crate) fn gc_watermark(&self) -> Timestamp {
        self.gc_watermark
    }

    /// Returns true if a value belongs inside its lock and write records.
    pub fn is_short(&self, value: &[u8]) -> bool {
        let is_wide = self.version.allows(Feature::WideShortValues);
        !SHORT_VALUE_SIZE_MAX.is_exceeded(value.len())
            && (is_wide || value.len() <= NARROW_VALUE_SIZE_MAX)
    }

    /// Returns the write record of a put, and writes its value if it is long.
    pub fn record_of_put(&mut self, key: &EncodedKey, start_ts: Timestamp, value: &Bytes) -> Write {
        if self.is_short(value) {
            return Write::new(WriteKind::Put, start_ts, Some(value.clone()));
        }
        let value_family = self.put_value(key, start_ts, value);
        Write { value_family, ..Write::new(WriteKind::Put, start_ts, None) }
    }

    /// Writes or replaces the lock of the key.
    pub fn put_lock(&mut self, key: &EncodedKey, lock: &Lock) {
        self.batch.put(Cf::Lock, key.as_bytes(), &lock.encode());
    }

    /// Removes the lock of the key.
    pub fn delete_lock(&mut self, key: &EncodedKey) {
        self.batch.delete(Cf::Lock, key.as_bytes());
    }

    /// Writes a long value. Returns its column family, which the lock or write record must store.
    ///
    /// No other function chooses this family.
    #[must_use = "the record must store the returned value family"]
    pub fn put_value(
        &mut self,
        key: &EncodedKey,
        start_ts: Timestamp,
        value: &[u8],
    ) -> ValueFamily {
        let is_separate = self.version.allows(Feature::SeparateFamilies);
        let family = if is_separate { ValueFamily::Value } else { ValueFamily::Default };
        self.batch.put(family.cf(), &key.append_ts(start_ts), value);
        family
    }

    /// Deletes a long value from the family that its record names.
    pub fn delete_value(&mut self, key: &EncodedKey, start_ts: Timestamp, family: ValueFamily) {
        self.batch.delete(family.cf(), &key.append_ts(start_ts));
    }

    /// Writes or replaces the record at this timestamp.
    pub fn put_write(&mut self, key: &EncodedKey, commit_ts: Timestamp, write: &Write) {
        self.batch.put(Cf::Write, &key.append_ts(commit_ts), &write.encode());
    }

    /// Writes the newest commit record of a key, which `reader` must show with all its puts and
    /// deletes.
    pub(crate) fn put_commit(
        &mut self,
        reader: &MvccReader<'_>,
        (key, commit_ts): (&EncodedKey, Timestamp),
        mut write: Write,
    ) -> Result<(), TxnError> {
        if write.kind == WriteKind::Lock && self.version.allows(Feature::LastChange) {
            write.last_change = reader.distant_last_change(key, commit_ts)?;
        }
        self.put_write(key, commit_ts, &write);
        Ok(())
    }

    /// Deletes the record at this timestamp.
    pub fn delete_write(&mut self, key: &EncodedKey, commit_ts: Timestamp) {
        self.batch.delete(Cf::Write, &key.append_ts(commit_ts));
    }

    /// Returns the collected batch.
    pub fn into_batch(self) -> WriteBatch {
        self.batch
    }
}
