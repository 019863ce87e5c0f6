//! Validation of the reads of a serializable transaction.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::flaw::{self, TxnFlaw};
use crate::knobs::{VALIDATION_RECORDS_MAX, VALIDATION_STEPS_BEFORE_SEEK};
use crate::outcome::TxnError;
use crate::reader::{decode_lock_key, decode_write, end_of_records};
use crate::write::Write;

/// Returns the range of the lock and all versions of a stored key.
pub fn records_of(key: &Bytes) -> Option<KeyRange> {
    KeyRange::new(key.clone(), end_of_records(key))
}

/// State of the ranges that a transaction has read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReadCheck {
    /// They have no lock, and no write above the start timestamp.
    Unchanged,
    /// They have such a write, which is final.
    Changed(NewerWrite),
    /// They have a lock, or too many records to tell.
    Uncertain,
}

/// Put or delete that was committed after the start of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewerWrite {
    /// Key that was written.
    pub key: Key,
    /// Start timestamp of the writer.
    pub start_ts: Timestamp,
    /// Commit timestamp of the writer.
    pub commit_ts: Timestamp,
}

/// Checks whether these stored ranges are as they were at `start_ts`.
pub fn check_reads(
    view: &dyn EngineSnapshot,
    ranges: &[KeyRange],
    start_ts: Timestamp,
) -> Result<ReadCheck, TxnError> {
    let mut examined = 0;
    for range in ranges {
        let mut records = view.iter(Cf::Write, range, Order::Forward);
        let mut current = Bytes::new();
        let mut versions = 0;
        while let Some((stored, _)) = records.next_key()? {
            examined += 1;
            let version = codec::split_version(&stored)
                .filter(|_| !VALIDATION_RECORDS_MAX.is_exceeded(examined));
            let Some((key, commit_ts)) = version else { return Ok(ReadCheck::Uncertain) };
            if commit_ts > start_ts {
                // Rollbacks and mere locks change no value, and rivals leave many of them.
                if let Some(write) = data_record(view, &stored)? {
                    let key = decode_lock_key(&stored.slice_ref(key))?;
                    let start_ts = write.start_ts;
                    return Ok(ReadCheck::Changed(NewerWrite { key, start_ts, commit_ts }));
                }
                continue;
            }
            versions += 1;
            if *key != current {
                current = stored.slice_ref(key);
                versions = 1;
            } else if VALIDATION_STEPS_BEFORE_SEEK.is_reached(versions) {
                let rest = KeyRange::new(end_of_records(key), range.end().clone());
                records = view.iter(Cf::Write, &rest.unwrap_or(KeyRange::EMPTY), Order::Forward);
            }
        }
    }
    for range in ranges {
        let is_locked = view.iter(Cf::Lock, range, Order::Forward).next_key()?.is_some();
        if is_locked && !flaw::has(TxnFlaw::ValidationIgnoresLocks) {
            return Ok(ReadCheck::Uncertain);
        }
    }
    Ok(ReadCheck::Unchanged)
}

/// Returns the write record of a stored key, if it is a put or a delete.
fn data_record(view: &dyn EngineSnapshot, stored: &[u8]) -> Result<Option<Write>, TxnError> {
    let Some(record) = view.get(Cf::Write, stored)? else { return Ok(None) };
    Ok(decode_write(stored, &record)?.filter(Write::is_data))
}
