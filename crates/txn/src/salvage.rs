//! Salvage: turns the puts whose long values were given up into deletes.
//!
//! Such a record would fail every read of its key. Without it the key would have whatever older
//! version a replica has not collected yet, and its transaction would lose its outcome.

use bytes::Bytes;
use kiva_base::error::LockKind;
use kiva_base::{EncodedKey, KeyRange, Timestamp, successor};
use kiva_engine::{Cf, EngineSnapshot, Order, WriteBatch};

use crate::classify::is_txn_record;
use crate::knobs::{GC_BYTES_MAX, GC_RECORDS_MAX};
use crate::lock::Lock;
use crate::outcome::TxnError;
use crate::reader::split_record_key;
use crate::record::ValueFamily;
use crate::write::{Write, WriteKind};
use crate::writer::MvccWriter;

/// Search for such records in an encoded range.
#[derive(Clone)]
pub struct MissingValues {
    /// Parts that are left, the next one last.
    remaining: Vec<(Cf, KeyRange)>,
}

impl MissingValues {
    /// Begins a search. Locks come first, because they may be committed meanwhile.
    pub fn new(range: &KeyRange) -> Self {
        Self { remaining: vec![(Cf::Write, range.clone()), (Cf::Lock, range.clone())] }
    }

    /// Returns the changes for some more records, one for each; `None` at the end.
    pub fn next_batch(
        &mut self,
        view: &dyn EngineSnapshot,
    ) -> Result<Option<WriteBatch>, TxnError> {
        let Some((cf, range)) = self.remaining.pop() else { return Ok(None) };
        let mut writer = MvccWriter::new();
        let mut records = view.iter_uncached(cf, &range);
        let mut count = 0;
        let mut size = 0;
        while let Some((stored, record)) = records.next()? {
            if count == GC_RECORDS_MAX.get() || size > GC_BYTES_MAX.get() {
                self.remaining
                    .extend(KeyRange::new(stored, range.end().clone()).map(|it| (cf, it)));
                break;
            }
            count += 1;
            size += stored.len() + record.len();
            match cf {
                _ if !is_txn_record(cf, &stored, &record) => {}
                Cf::Lock => check_lock(view, &EncodedKey(stored), &record, &mut writer)?,
                _ => check_write(view, &stored, &record, &mut writer)?,
            }
        }
        Ok(Some(writer.into_batch()))
    }
}

fn check_lock(
    view: &dyn EngineSnapshot,
    key: &EncodedKey,
    record: &Bytes,
    writer: &mut MvccWriter,
) -> Result<(), TxnError> {
    if let Some(lock) = Lock::decode(record).ok().filter(Lock::has_long_value)
        && is_missing(view, key, lock.start_ts, lock.value_family)?
    {
        writer.put_lock(
            key,
            &Lock { kind: LockKind::Delete, value_family: ValueFamily::default(), ..lock },
        );
    }
    Ok(())
}

fn check_write(
    view: &dyn EngineSnapshot,
    stored: &Bytes,
    record: &Bytes,
    writer: &mut MvccWriter,
) -> Result<(), TxnError> {
    let (key, commit_ts) = split_record_key(Cf::Write, stored)?;
    let key = EncodedKey(stored.slice_ref(key));
    if let Some(write) = Write::decode(record).ok().filter(Write::has_long_value)
        && is_missing(view, &key, write.start_ts, write.value_family)?
    {
        let delete =
            Write { kind: WriteKind::Delete, value_family: ValueFamily::default(), ..write };
        writer.put_write(&key, commit_ts, &delete);
    }
    Ok(())
}

/// Looks for a value without reading it.
fn is_missing(
    view: &dyn EngineSnapshot,
    key: &EncodedKey,
    start_ts: Timestamp,
    family: ValueFamily,
) -> Result<bool, TxnError> {
    let stored = key.append_ts(start_ts);
    let only =
        KeyRange::new(stored.clone(), successor(&stored)).expect("a key precedes its successor");
    Ok(view.iter(family.cf(), &only, Order::Forward).next_key()?.is_none())
}
