//! [`gc_range`]: finds the garbage of a range in bounded batches.

use std::mem;

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, WriteBatch};

use super::{GcDecision, KeyGc};
use crate::knobs::{GC_BYTES_MAX, GC_RECORDS_MAX, STEPS_BEFORE_SEEK};
use crate::outcome::TxnError;
use crate::reader::split_record_key;
use crate::write::{Write, WriteKind};
use crate::writer::MvccWriter;

/// Part of an encoded range that is still to be searched.
#[derive(Clone, Debug)]
pub struct GcCursor {
    range: KeyRange,
    /// Key that the range begins within. Its older records alone do not show that all of them are
    /// garbage, so the few that stay are searched again, from its newest one.
    unfinished: Option<EncodedKey>,
    /// True if the newest delete at or below the safe point stays.
    pub keeps_deletes: bool,
}

impl From<KeyRange> for GcCursor {
    fn from(range: KeyRange) -> Self {
        Self { range, unfinished: None, keeps_deletes: false }
    }
}

/// Garbage of the first part of a range.
#[derive(Debug)]
pub struct GcBatch {
    /// Deletes of write records and values. Later writes cannot make them visible again, because
    /// any version that hides them can only be hidden itself.
    pub batch: WriteBatch,
    /// Number of deleted records.
    pub records: usize,
    /// Start of the next search, once the batch is written; `None` at the end.
    pub remaining: Option<GcCursor>,
    /// Set if records remain that become garbage at a later safe point, even without further
    /// writes.
    pub has_future_garbage: bool,
    /// Set if a record stays only because of [`GcCursor::keeps_deletes`].
    pub has_kept_deletes: bool,
}

/// Searches the first records of an encoded range for garbage below `safe_point`. Records that
/// cannot be decoded stay: they may be raw data, or evidence of a fault.
pub fn gc_range(
    view: &dyn EngineSnapshot,
    cursor: &GcCursor,
    safe_point: Timestamp,
) -> Result<GcBatch, TxnError> {
    let GcCursor { ref range, ref unfinished, keeps_deletes } = *cursor;
    let from = |start: Bytes| KeyRange::new(start, range.end().clone()).unwrap_or(KeyRange::EMPTY);
    let continue_at =
        |start, unfinished| GcCursor { range: from(start), unfinished, keeps_deletes };
    let mut gc = RangeGc {
        safe_point,
        writer: MvccWriter::new(),
        records: 0,
        has_future_garbage: false,
        keeps_deletes,
        has_kept_deletes: false,
    };
    let first = unfinished.clone().unwrap_or_default();
    let mut key = KeyGcState::new(first, safe_point);
    let mut scanned_bytes = 0;
    let mut remaining = unfinished.as_ref().map(|key| continue_at(key.0.clone(), None));
    let mut iter = view.iter_uncached(Cf::Write, range);
    let is_key_complete = loop {
        let Some((stored, record)) = iter.next()? else { break true };
        scanned_bytes += stored.len() + record.len();
        let Ok((encoded_key, commit_ts)) = split_record_key(Cf::Write, &stored) else { continue };
        let Ok(write) = Write::decode(&record) else { continue };
        if encoded_key != key.encoded_key.as_bytes() {
            if !codec::is_encoded(encoded_key) {
                continue;
            }
            if unfinished.is_some() {
                break true;
            }
            let next = EncodedKey(stored.slice(..encoded_key.len()));
            if GC_RECORDS_MAX.is_reached(gc.records) || GC_BYTES_MAX.is_exceeded(scanned_bytes) {
                remaining = Some(continue_at(next.0, None));
                break true;
            }
            gc.finish(mem::replace(&mut key, KeyGcState::new(next, safe_point)));
        } else if GC_RECORDS_MAX.is_reached(gc.records) {
            remaining = Some(continue_at(stored, Some(key.encoded_key.clone())));
            break false;
        }
        gc.decide(&mut key, commit_ts, &write);
        // A hot key has far more versions above the safe point than below it.
        if key.retained == STEPS_BEFORE_SEEK.get() && commit_ts > safe_point {
            let older = from(key.encoded_key.append_ts(safe_point).into());
            iter = view.iter_uncached(Cf::Write, &older);
        }
    };
    if is_key_complete {
        gc.finish(key);
    }
    let RangeGc { writer, records, has_future_garbage, has_kept_deletes, .. } = gc;
    Ok(GcBatch {
        batch: writer.into_batch(),
        records,
        remaining,
        has_future_garbage,
        has_kept_deletes,
    })
}

struct RangeGc {
    safe_point: Timestamp,
    writer: MvccWriter,
    records: usize,
    has_future_garbage: bool,
    keeps_deletes: bool,
    has_kept_deletes: bool,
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
        match key.covering_delete {
            Some(_) if self.keeps_deletes => self.has_kept_deletes = true,
            Some(commit_ts) => self.remove(&key.encoded_key, commit_ts),
            None => {}
        }
    }

    fn remove(&mut self, key: &EncodedKey, commit_ts: Timestamp) {
        self.writer.delete_write(key, commit_ts);
        self.records += 1;
    }
}
