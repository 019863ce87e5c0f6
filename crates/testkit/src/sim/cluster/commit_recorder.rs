//! Fills the [commit log](crate::check::commit_log) from the entries that replicas apply.
//!
//! A committed entry has no effect if its region has changed since it was proposed. So an operation
//! counts only if the engine shows its result. No later entry has undone that by then: it is
//! proposed only when some replica has applied this one. The exception are the pessimistic locks
//! that a leader moves from its memory to the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use kiva_base::error::LockKind;
use kiva_base::{EncodedKey, Key, RegionId, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Op, ops_of};
use kiva_kv::{ApiVersion, KeyMode};
use kiva_raft::{Entry, Index, Payload};
use kiva_raftstore::command::LogCommand;
use kiva_txn::TxnError;
use kiva_txn::reader::MvccReader;
use kiva_txn::write::{Write, WriteKind};

use super::keys;
use crate::check::commit_log::{Change, CommitLog};

/// Writer of a commit log.
pub(super) struct CommitRecorder {
    log: CommitLog,
    keys: BTreeMap<Key, EncodedKey>,
    /// Applied entries, each with the keys that no replica could read so far.
    unrecorded: BTreeMap<(RegionId, Index), Vec<Key>>,
}

impl CommitRecorder {
    pub(super) fn new(log: CommitLog, api: ApiVersion) -> Self {
        let stored = |key: &Key| EncodedKey(keys::stored(api, KeyMode::Txn, key));
        let keys = log.keys().keys().map(|key| (key.clone(), stored(key))).collect();
        Self { keys, log, unrecorded: BTreeMap::new() }
    }

    /// Returns the keys that some stores may have destroyed, and others not.
    pub(super) fn destroyed_keys(&self) -> Vec<EncodedKey> {
        self.log.destroyed_keys().iter().map(|key| self.keys[key].clone()).collect()
    }

    /// Records an entry that the replica of `view` has just applied, unless another one was first.
    pub(super) fn on_applied(
        &mut self,
        region: RegionId,
        entry: &Entry,
        view: &dyn EngineSnapshot,
    ) {
        let Payload::Command(bytes) = &entry.payload else { return };
        let Ok(LogCommand::Write { batches, .. }) = LogCommand::decode(bytes) else { return };
        let earlier = self.unrecorded.get(&(region, entry.index));
        if earlier.is_some_and(Vec::is_empty) {
            return;
        }
        let ops = Vec::from_iter(batches.into_iter().flat_map(ops_of).flatten());
        let mut records: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (encoded, commit_ts, write) in ops.iter().filter_map(written_record) {
            records.entry(encoded).or_default().push((commit_ts, write));
        }
        let deletions =
            Vec::from_iter(ops.iter().filter(|op| matches!(op, Op::DeleteRange { .. })));
        let reader = MvccReader::new(view);
        // A damaged replica leaves the rest to the next one.
        let due = self.keys.iter().filter(|(key, _)| earlier.is_none_or(|it| it.contains(key)));
        let failed = due.filter(|(key, stored)| {
            let written = records.remove(stored.as_bytes()).unwrap_or_default();
            let is_deleted = deletions.iter().any(|op| is_deleted_by(op, stored));
            self.record((key, stored), written, is_deleted, reader).is_err()
        });
        let failed = failed.map(|(key, _)| key.clone()).collect();
        self.unrecorded.insert((region, entry.index), failed);
    }

    /// Records the effect of an entry on one key.
    fn record(
        &self,
        (key, stored): (&Key, &EncodedKey),
        written: Vec<(Timestamp, Write)>,
        is_deleted: bool,
        reader: MvccReader<'_>,
    ) -> Result<(), TxnError> {
        for (commit_ts, write) in written {
            let change = match write.kind {
                WriteKind::Rollback => continue,
                _ if reader.record_at(stored, commit_ts)?.as_ref() != Some(&write) => continue,
                WriteKind::Lock => Change::Lock,
                WriteKind::Put | WriteKind::Delete => {
                    Change::Data(reader.value_of_write(stored, &write)?)
                }
            };
            self.log.add_version(key, write.start_ts, commit_ts, change);
        }
        if is_deleted
            && reader.newest_record(stored)?.is_none()
            && reader.lock(stored)?.is_none_or(|lock| lock.kind == LockKind::Pessimistic)
        {
            self.log.add_deletion(key);
        }
        Ok(())
    }
}

/// Returns the encoded key, the timestamp and the record that an operation writes.
fn written_record<'a>(op: &Op<'a>) -> Option<(&'a [u8], Timestamp, Write)> {
    let Op::Put { cf: Cf::Write, key, value } = *op else { return None };
    let (encoded, commit_ts) = codec::split_timestamp_desc(key).ok()?;
    Some((encoded, commit_ts, Write::decode(&Bytes::copy_from_slice(value)).ok()?))
}

/// Returns true if a range deletion covers the lock or some records of the key.
fn is_deleted_by(op: &Op<'_>, stored: &EncodedKey) -> bool {
    let Op::DeleteRange { cf: Cf::Write | Cf::Lock, start, end } = *op else { return false };
    *start <= stored.append_ts(Timestamp::ZERO)[..] && (end.is_empty() || stored.as_bytes() < end)
}
