//! [`gc_range`]: finds the garbage of a range in bounded batches.

use std::mem;

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, WriteBatch};

use super::{GcDecision, KeyGc};
use crate::limits::{GC_BYTES_MAX, GC_RECORDS_MAX};
use crate::outcome::TxnError;
use crate::reader::split_record_key;
use crate::write::{Write, WriteKind};
use crate::writer::MvccWriter;

/// Garbage of the first part of a range.
#[derive(Debug)]
pub struct GcBatch {
    /// Deletes of write records and values. Later writes cannot make them visible again, because
    /// any version that hides them can only be hidden itself.
    pub batch: WriteBatch,
    /// Number of deleted records.
    pub records: usize,
    /// Range still to be searched once the batch is written; `None` at the end.
    pub remaining: Option<KeyRange>,
    /// Set if records remain that become garbage at a later safe point, even without further
    /// writes.
    pub has_future_garbage: bool,
}

/// Searches the first records of an encoded range for garbage below `safe_point`. Records that
/// cannot be decoded stay: they may be raw data, or evidence of a fault.
pub fn gc_range(
    view: &dyn EngineSnapshot,
    range: &KeyRange,
    safe_point: Timestamp,
) -> Result<GcBatch, TxnError> {
    let mut gc =
        RangeGc { safe_point, writer: MvccWriter::new(), records: 0, has_future_garbage: false };
    let mut key = KeyGcState::new(EncodedKey(Bytes::new()), safe_point);
    let mut scanned_bytes = 0;
    let mut remaining = None;
    let mut iter = view.iter_uncached(Cf::Write, range);
    while let Some((stored, record)) = iter.next()? {
        scanned_bytes += stored.len() + record.len();
        let Ok((encoded_key, commit_ts)) = split_record_key(Cf::Write, &stored) else { continue };
        let Ok(write) = Write::decode(&record) else { continue };
        let is_next_key = encoded_key != key.encoded_key.as_bytes();
        if is_next_key && !codec::is_encoded(encoded_key) {
            continue;
        }
        if is_next_key {
            let next = KeyGcState::new(EncodedKey(stored.slice(..encoded_key.len())), safe_point);
            gc.finish(mem::replace(&mut key, next));
        }
        if gc.records >= GC_RECORDS_MAX || (is_next_key && scanned_bytes > GC_BYTES_MAX) {
            // The newest versions of a key with many versions were checked; the next batch
            // continues with the older ones.
            remaining = KeyRange::new(key.encoded_key.0.clone(), range.end().clone());
            break;
        }
        gc.decide(&mut key, commit_ts, &write);
    }
    if remaining.is_none() {
        gc.finish(key);
    }
    let RangeGc { writer, records, has_future_garbage, .. } = gc;
    Ok(GcBatch { batch: writer.into_batch(), records, remaining, has_future_garbage })
}

struct RangeGc {
    safe_point: Timestamp,
    writer: MvccWriter,
    records: usize,
    has_future_garbage: bool,
}

/// State of garbage collection within one key, from its newest record to its oldest.
struct KeyGcState {
    encoded_key: EncodedKey,
    gc: KeyGc,
    /// Number of records that stay.
    retained: usize,
    /// Newest delete at or below the safe point. It hides older versions and is removed after all
    /// of them.
    covering_delete: Option<Timestamp>,
}

impl KeyGcState {
    fn new(encoded_key: EncodedKey, safe_point: Timestamp) -> Self {
        Self { encoded_key, gc: KeyGc::new(safe_point), retained: 0, covering_delete: None }
    }
}

impl RangeGc {
    fn decide(&mut self, key: &mut KeyGcState, commit_ts: Timestamp, write: &Write) {
        let is_covering = !key.gc.is_hidden && commit_ts <= self.safe_point;
        match key.gc.decide(commit_ts, write) {
            GcDecision::Keep => {
                key.retained += 1;
                self.has_future_garbage |= key.retained > 1 || write.kind != WriteKind::Put;
                return;
            }
            _ if is_covering && write.kind == WriteKind::Delete => {
                key.covering_delete = Some(commit_ts);
                return;
            }
            GcDecision::DropRecord => {}
            GcDecision::DropRecordAndValue => {
                self.writer.delete_value(&key.encoded_key, write.start_ts, write.value_family);
            }
        }
        self.remove(&key.encoded_key, commit_ts);
    }

    /// Removes the pending delete, once all records of the key were checked.
    fn finish(&mut self, key: KeyGcState) {
        if let Some(commit_ts) = key.covering_delete {
            self.remove(&key.encoded_key, commit_ts);
        }
    }

    fn remove(&mut self, key: &EncodedKey, commit_ts: Timestamp) {
        self.writer.delete_write(key, commit_ts);
        self.records += 1;
    }
}
