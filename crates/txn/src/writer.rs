//! [`MvccWriter`]: builds the batch of one command from locks, values and write records.

use kiva_base::{EncodedKey, Timestamp};
use kiva_engine::{Cf, WriteBatch};

use crate::lock::Lock;
use crate::record::ValueFamily;
use crate::write::Write;

/// Collects the changes of a command. Only this type knows the stored keys and column families.
#[derive(Debug, Default)]
pub struct MvccWriter {
    batch: WriteBatch,
    /// Family of new long values.
    value_family: ValueFamily,
}

impl MvccWriter {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates an empty batch whose long values go to this family.
    pub fn with_value_family(value_family: ValueFamily) -> Self {
        Self { value_family, ..Self::default() }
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
        let family = self.value_family;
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

    /// Deletes the record at this timestamp.
    pub fn delete_write(&mut self, key: &EncodedKey, commit_ts: Timestamp) {
        self.batch.delete(Cf::Write, &key.append_ts(commit_ts));
    }

    /// Returns the collected batch.
    pub fn into_batch(self) -> WriteBatch {
        self.batch
    }
}
