//! Commit: turns the locks of a transaction into write records.
//!
//! A missing lock alone is not an error: the response to an earlier commit may have been lost, or
//! another client may have resolved the lock. The write record of the transaction tells. Without a
//! record the commit fails, because success would lose the write.

use std::collections::BTreeSet;

use kiva_api::store::Commit;
use kiva_base::error::{KeyError, LockKind};
use kiva_base::{ClusterVersion, EncodedKey, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::lock::Lock;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::rollback::make_room_for_commit;
use crate::write::Write;
use crate::writer::MvccWriter;

impl Requirements for Commit {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(Key::encode).collect()
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.commit_ts])
    }
}

/// Commits every key, or none. Returns the commit timestamp. For a transaction that was committed
/// before this is the earlier timestamp; a client that lost the response to its 1PC request learns
/// it this way.
pub fn commit(
    view: &dyn EngineSnapshot,
    request: &Commit,
) -> Result<Outcome<KeyResult<Timestamp>>, TxnError> {
    commit_for_version(view, request, ClusterVersion::CURRENT)
}

/// Like [`commit`], with records that a cluster of this version can read.
pub fn commit_for_version(
    view: &dyn EngineSnapshot,
    request: &Commit,
    version: ClusterVersion,
) -> Result<Outcome<KeyResult<Timestamp>>, TxnError> {
    let reader = MvccReader::new(view);
    let outcome = commit_all(&reader, request, request.commit_ts, version)?;
    match outcome.reply {
        // Another process has committed some of the keys, and the others must follow them.
        Ok(earlier) if earlier != request.commit_ts && !outcome.batch.is_empty() => {
            commit_all(&reader, request, earlier, version)
        }
        _ => Ok(outcome),
    }
}

/// Commits the locked keys at `commit_ts`. Returns another timestamp if some key has one.
fn commit_all(
    reader: &MvccReader<'_>,
    request: &Commit,
    commit_ts: Timestamp,
    version: ClusterVersion,
) -> Result<Outcome<KeyResult<Timestamp>>, TxnError> {
    let mut writer = MvccWriter::for_version(version);
    let mut actual_commit_ts = commit_ts;
    for key in request.keys.iter().collect::<BTreeSet<_>>() {
        match commit_key(reader, &mut writer, key, request.start_ts, commit_ts)? {
            Ok(found) if found == commit_ts || flaw::has(TxnFlaw::RepeatedCommitReturnsNewTs) => {}
            Ok(earlier) => actual_commit_ts = earlier,
            Err(refusal) => return Ok(Outcome::refused(refusal)),
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(actual_commit_ts) })
}

/// Rejects a commit timestamp at or below the start timestamp.
pub(crate) fn check_commit_ts(start_ts: Timestamp, commit_ts: Timestamp) -> KeyResult<()> {
    if commit_ts <= start_ts {
        return Err(KeyError::Abort(format!(
            "commit timestamp {commit_ts} is not above start timestamp {start_ts}"
        )));
    }
    Ok(())
}

/// Returns the newest commit that the transaction has locked its keys over. Its own commit must be
/// later: that timestamp may have been calculated, so the scheduler may hand out the same one
/// again. Only the primary is checked, because its decision is final for the other keys.
fn newest_seen_commit(lock: &Lock, key: &Key) -> Timestamp {
    if lock.primary == *key && lock.kind != LockKind::Pessimistic {
        lock.for_update_ts
    } else {
        Timestamp::ZERO
    }
}

/// Commits one key, which must not occur twice in a batch. Returns the commit timestamp.
pub(crate) fn commit_key(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    key: &Key,
    start_ts: Timestamp,
    commit_ts: Timestamp,
) -> Result<KeyResult<Timestamp>, TxnError> {
    let encoded = match check_commit_ts(start_ts, commit_ts).and_then(|()| encode_key(key)) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Err(refusal)),
    };
    let Some(lock) = reader.own_lock(&encoded, start_ts)? else {
        return Ok(match reader.own_record(&encoded, start_ts)? {
            OwnRecord::Committed { commit_ts, .. } => Ok(commit_ts),
            OwnRecord::RolledBack | OwnRecord::Nothing => {
                Err(KeyError::TxnLockNotFound { key: key.clone() })
            }
        });
    };
    let min_commit_ts = lock.min_commit_ts.max(newest_seen_commit(&lock, key).next());
    // A leftover pessimistic lock has its own minimum, and must not keep others from resolving it.
    let is_too_early = commit_ts < min_commit_ts && lock.kind != LockKind::Pessimistic;
    if is_too_early && !flaw::has(TxnFlaw::CommitBelowMinCommitTs) {
        return Ok(Err(KeyError::CommitTsExpired {
            start_ts,
            attempted_commit_ts: commit_ts,
            key: key.clone(),
            min_commit_ts,
        }));
    }
    // A pessimistic lock has no value to commit, so it is only removed.
    if let Some(mut write) = Write::from_lock(&lock) {
        // Another transaction may have a rollback record here. The oracle never hands out a
        // timestamp twice, but commit timestamps may be calculated, or made up by a client.
        write.has_overlapped_rollback = make_room_for_commit(reader, writer, &encoded, commit_ts)?
            || lock.rollbacks.contains(&commit_ts);
        writer.put_commit(reader, (&encoded, commit_ts), write)?;
    }
    lock.release(&encoded, writer);
    Ok(Ok(commit_ts))
}
