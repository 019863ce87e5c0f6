//! Rollback: removes the locks of a transaction and writes rollback records.
//!
//! A rolled back transaction may still have a prewrite in flight. The rollback record at its start
//! timestamp rejects that prewrite, so one is written even if no lock was found.
//!
//! **Collapsing.** A key on which many transactions fail would accumulate a record for each. A
//! newer rollback therefore replaces the next older one: a late prewrite of the older transaction
//! then conflicts with the newer record. A *protected* record stays, because it is the only trace
//! of the decision on the primary. A rollback more than an hour later neither replaces nor
//! conflicts, so a record with a wrong timestamp cannot block its key for ever.
//!
//! **Displacement.** Another transaction may have committed at exactly the start timestamp. Each
//! replica collects garbage at its own pace, so that record must be neither rewritten nor replaced:
//!
//! ```text
//!   leader     delete 20, put 10     a rewritten put 10 comes back on a replica without both
//!   leader     nothing               a rollback at 20 uncovers put 10 on a replica with both
//! ```
//!
//! So a rollback record takes the first free timestamp that is above the GC watermark, where the
//! leader sees all records, and not below the start. A later commit at that timestamp moves it on,
//! or, at the start timestamp itself, keeps it as a flag: an *overlapped* rollback.

use std::collections::BTreeSet;

use kiva_api::store::Rollback;
use kiva_base::error::KeyError;
use kiva_base::{ClusterVersion, EncodedKey, Feature, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::lock::Lock;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::write::{Write, WriteKind, is_out_of_reach};
use crate::writer::MvccWriter;

/// State of a store that decides where its rollback records may go.
#[derive(Clone, Copy, Debug)]
pub struct RollbackBounds {
    /// Timestamp up to which records may be garbage-collected.
    pub gc_watermark: Timestamp,
    /// Version that must be able to read the records.
    pub version: ClusterVersion,
}

impl Default for RollbackBounds {
    fn default() -> Self {
        Self { gc_watermark: Timestamp::ZERO, version: ClusterVersion::CURRENT }
    }
}

impl Requirements for Rollback {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(Key::encode).collect()
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.start_ts])
    }
}

/// Rolls back every key, or none. Fails if the transaction is committed on one of them.
pub fn rollback(
    view: &dyn EngineSnapshot,
    request: &Rollback,
    bounds: RollbackBounds,
) -> Result<Outcome<KeyResult<()>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::for_rollbacks(bounds);
    for key in request.keys.iter().collect::<BTreeSet<_>>() {
        if let Err(refusal) = roll_back_key(&reader, &mut writer, key, request.start_ts)? {
            return Ok(Outcome::refused(refusal));
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(()) })
}

/// Rolls back one key, which must not occur twice in a batch.
pub(crate) fn roll_back_key(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &Key,
    start_ts: Timestamp,
) -> Result<KeyResult<()>, TxnError> {
    let encoded = match encode_key(key) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let lock = reader.lock_for_txn(&encoded, start_ts)?;
    if let Some(lock) = lock.as_ref().filter(|lock| lock.start_ts == start_ts) {
        let protection = Protection::of_primary(lock, key);
        roll_back_lock(reader, writer, &encoded, lock, protection)?;
        return Ok(Ok(()));
    }
    Ok(match reader.own_record(&encoded, start_ts)? {
        OwnRecord::Committed { commit_ts } => Err(KeyError::Abort(format!(
            "transaction {start_ts} is committed at {commit_ts} and cannot be rolled back"
        ))),
        OwnRecord::RolledBack => Ok(()),
        OwnRecord::Nothing => {
            write_rollback(reader, writer, &encoded, start_ts, Protection::Plain)?;
            Ok(())
        }
    })
}

/// Protection of a rollback record against collapsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    /// A newer rollback may replace the record.
    Plain,
    /// The record must stay.
    Protected,
}

impl Protection {
    /// Returns the protection of the record that replaces `lock`. The record of the primary decides
    /// the transaction.
    pub(crate) fn of_primary(lock: &Lock, key: &Key) -> Self {
        if lock.primary == *key { Self::Protected } else { Self::Plain }
    }
}

/// Removes the transaction's own lock and its value, and writes a rollback record.
pub(crate) fn roll_back_lock(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &EncodedKey,
    lock: &Lock,
    protection: Protection,
) -> Result<(), TxnError> {
    lock.release(key, writer);
    if lock.has_long_value() {
        writer.delete_value(key, lock.start_ts, lock.value_family);
    }
    write_rollback(reader, writer, key, lock.start_ts, protection)
}

/// Writes a protected rollback record for a transaction with neither lock nor record on the key.
/// `lock` is that of another transaction, if any.
pub(crate) fn roll_back_missing(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &EncodedKey,
    start_ts: Timestamp,
    lock: Option<Lock>,
) -> Result<(), TxnError> {
    // The commit timestamp of an async commit is calculated and may still become `start_ts`. Its
    // lock remembers the rollback, and its commit record then gets the flag.
    if let Some(mut lock) = lock
        && lock.async_commit.is_some()
        && lock.min_commit_ts <= start_ts
        && !lock.rollbacks.contains(&start_ts)
    {
        lock.rollbacks.push(start_ts);
        writer.put_lock(key, &lock);
    }
    write_rollback(reader, writer, key, start_ts, Protection::Protected)
}

fn write_rollback(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &EncodedKey,
    start_ts: Timestamp,
    protection: Protection,
) -> Result<(), TxnError> {
    let displaces =
        writer.allows(Feature::DisplacedRollbacks) && !flaw::has(TxnFlaw::RollbackReplacesRecord);
    let position = if displaces {
        first_free(reader, key, start_ts.max(writer.gc_watermark().next()))?
    } else {
        match reader.record_at(key, start_ts)? {
            Some(other) if other.kind != WriteKind::Rollback => {
                writer.put_write(key, start_ts, &Write { has_overlapped_rollback: true, ..other });
                // Collapsing here would make a repetition remove another record each time.
                return Ok(());
            }
            // It is displaced, so the cluster has risen, and this store does not know that yet.
            Some(other) if other.start_ts != start_ts => first_free(reader, key, start_ts)?,
            _ => start_ts,
        }
    };
    let is_protected = protection == Protection::Protected;
    writer.put_write(key, position, &Write::rollback(start_ts, is_protected));
    if position == start_ts
        && let Some((older_ts, older)) = reader.records(key, start_ts.prev()).next()?
        && older_ts < start_ts
        && older.is_collapsible()
        && !is_out_of_reach(start_ts, older.start_ts)
    {
        writer.delete_write(key, older_ts);
    }
    Ok(())
}

/// Saves the rollback record, if any, that a commit record is about to replace. Returns true if the
/// commit record has to carry it as a flag.
pub(crate) fn make_room_for_commit(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &EncodedKey,
    commit_ts: Timestamp,
) -> Result<bool, TxnError> {
    let Some(record) = reader.record_at(key, commit_ts)? else { return Ok(false) };
    let is_displaced = record.kind == WriteKind::Rollback && record.start_ts != commit_ts;
    if is_displaced {
        // The lock has kept other commits out, so no replica has one above.
        writer.put_write(key, first_free(reader, key, commit_ts)?, &record);
    }
    Ok(!is_displaced)
}

/// Returns true if the key has a rollback record of a transaction. Unlike
/// [`MvccReader::own_record`], it does not read all newer records. So it may miss one that was
/// written below the GC safe point, where no outcome can be settled.
pub(crate) fn is_rolled_back(
    reader: &MvccReader<'_>,
    key: &EncodedKey,
    start_ts: Timestamp,
) -> Result<bool, TxnError> {
    let mut position = start_ts;
    while position < Timestamp::MAX
        && let Some(record) = reader.record_at(key, position)?
    {
        if record.rolls_back(start_ts, position) {
            return Ok(true);
        }
        position = position.next();
    }
    Ok(false)
}

/// Returns the first timestamp from `position` on at which the key has no record.
fn first_free(
    reader: &MvccReader<'_>,
    key: &EncodedKey,
    mut position: Timestamp,
) -> Result<Timestamp, TxnError> {
    while position < Timestamp::MAX && reader.record_at(key, position)?.is_some() {
        position = position.next();
    }
    Ok(position)
}
