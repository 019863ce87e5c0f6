//! Pessimistic lock: locks a key before its new value is known.
//!
//! A pessimistic transaction detects a conflict when it locks the key and then continues at a newer
//! `for_update_ts`, instead of losing all its work at the prewrite. For each key:
//!
//! | state of the key | result |
//! |---|---|
//! | lock of another transaction | fails with that lock, for which the caller waits |
//! | own pessimistic lock | succeeds; a later `for_update_ts` replaces the earlier one |
//! | own prewrite lock, commit or rollback record | fails for good: the request is too late |
//! | write record above `for_update_ts` | write conflict; may be retried at a newer timestamp |
//! | none of these | locks the key |
//!
//! **Forced.** A transaction that has waited for the key may lock it despite a newer write
//! ([`PessimisticLock::is_forced`]). The lock then stores the commit timestamp of that write, and
//! the reply contains its value.
//!
//! Reads ignore pessimistic locks, since they write no value.
//!
//! **Shared.** Transactions that only need a key to stay unchanged may
//! [share](PessimisticLock::is_shared) its lock. A writer waits for all of them. A transaction that
//! holds the lock alone may upgrade it to an exclusive one.

use kiva_api::store::{LockedKey, PessimisticLock, PessimisticRollback};
use kiva_base::error::{Assertion, ConflictReason, KeyError, LockKind};
use kiva_base::{EncodedKey, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::knobs::SHARED_LOCKS_MAX;
use crate::limits::encode_key;
use crate::lock::Lock;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::read_rules::ResponseSize;
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::writer::MvccWriter;

impl Requirements for PessimisticLock {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(|(key, _)| key.encode()).collect()
    }

    /// Timestamp to which max-ts must be raised before the snapshot is taken, if the request reads
    /// values.
    fn max_ts(&self) -> Option<Timestamp> {
        let asserts = self.keys.iter().any(|(_, assertion)| *assertion == Assertion::NotExist);
        (reads_values(self) || asserts).then_some(self.for_update_ts).and_then(crate::raises_max_ts)
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.start_ts, self.for_update_ts, self.min_commit_ts])
    }
}

fn reads_values(request: &PessimisticLock) -> bool {
    request.returns_values || request.checks_existence || request.is_forced
}

/// Locks every key, or returns an error and locks none. Fails if the values exceed
/// `response_size_max` bytes.
pub fn pessimistic_lock(
    view: &dyn EngineSnapshot,
    request: &PessimisticLock,
    response_size_max: usize,
) -> Result<Outcome<KeyResult<Vec<LockedKey>>>, TxnError> {
    if request.locks_only_existing && !request.returns_values {
        let reason = "lock_only_if_exists requires return_values".to_owned();
        return Ok(Outcome::refused(KeyError::Abort(reason)));
    }
    if request.is_forced && request.keys.len() != 1 {
        let reason = "a forced pessimistic lock is limited to one key".to_owned();
        return Ok(Outcome::refused(KeyError::Abort(reason)));
    }
    if let Err(refusal) = encode_key(&request.primary) {
        return Ok(Outcome::refused(refusal));
    }
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::new();
    let mut found = Vec::with_capacity(request.keys.len());
    let mut size = ResponseSize::default();
    for (key, assertion) in &request.keys {
        match lock_key(&reader, &mut writer, request, key, *assertion)? {
            Ok(locked) => {
                if let Some(value) = &locked.value {
                    size.add(value.len(), Some(response_size_max))?;
                }
                found.push(locked);
            }
            Err(refusal) => return Ok(Outcome::refused(refusal)),
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(found) })
}

fn lock_key(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    request: &PessimisticLock,
    key: &Key,
    assertion: Assertion,
) -> Result<KeyResult<LockedKey>, TxnError> {
    let encoded = match encode_key(key) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Err(refusal)),
    };
    // Locks with which the new one shares the key.
    let mut others = Vec::new();
    let own = match reader.lock_for_txn(&encoded, request.start_ts)? {
        Some(lock) if lock.start_ts != request.start_ts => {
            let has_room = !SHARED_LOCKS_MAX.is_reached(lock.all().count());
            if !request.is_shared || lock.shared_with.is_none() || !has_room {
                return Ok(Err(KeyError::Locked(Box::new(lock.info(key)))));
            }
            others = lock.into_all();
            None
        }
        Some(lock) if lock.kind != LockKind::Pessimistic => {
            return Ok(Err(txn_ended(request.start_ts, "has already prewritten this key")));
        }
        Some(Lock { shared_with: Some(others), .. })
            if !request.is_shared && !others.is_empty() =>
        {
            let others = Lock::shared_by(others).expect("not empty");
            return Ok(Err(KeyError::Locked(Box::new(others.info(key)))));
        }
        own => own,
    };
    let mut for_update_ts = request.for_update_ts;
    let mut over = None;
    let must_be_absent = assertion == Assertion::NotExist;
    let reads_value = reads_values(request) || must_be_absent;
    let newest = if own.is_none() || reads_value {
        reader.newest_record_for(&encoded, for_update_ts.max(request.start_ts))?
    } else {
        None
    };
    if own.is_none() {
        match reader.own_record_given(&encoded, request.start_ts, newest.as_ref())? {
            OwnRecord::Nothing => {}
            OwnRecord::RolledBack => {
                return Ok(Err(txn_ended(request.start_ts, "is rolled back")));
            }
            OwnRecord::Committed { .. } => {
                return Ok(Err(txn_ended(request.start_ts, "is committed")));
            }
        }
        if let Some((commit_ts, ref write)) = newest
            && commit_ts > for_update_ts
            && !flaw::has(TxnFlaw::PessimisticLockIgnoresConflict)
        {
            let conflict = write_conflict(request, key, write.start_ts, commit_ts);
            if !request.is_forced {
                return Ok(Err(conflict));
            }
            for_update_ts = commit_ts;
            over = Some(conflict);
        }
    }
    // Without a conflict no write is newer than `for_update_ts`, and a forced lock returns the
    // newest value.
    let data = match reads_value {
        false => None,
        true if flaw::has(TxnFlaw::PessimisticLockIgnoresConflict) => {
            reader.newest_data(&encoded, request.for_update_ts)?
        }
        true => reader.newest_data_given(&encoded, newest)?,
    };
    let value = match data {
        Some((_, write)) => reader.value_of_write(&encoded, &write)?,
        None => None,
    };
    let exists = value.is_some();
    if must_be_absent && exists {
        return Ok(Err(over.unwrap_or_else(|| KeyError::AlreadyExist { key: key.clone() })));
    }
    if request.locks_only_existing && !exists {
        // The key is not locked, so the conflict cannot be ignored.
        return Ok(over.map_or_else(|| Ok(LockedKey::default()), Err));
    }
    // Repeats the conflict of an earlier attempt of this request whose response was lost.
    let earlier = own.as_ref().map_or(for_update_ts, |own| own.for_update_ts);
    let conflict_ts = if request.is_forced && earlier > request.for_update_ts {
        earlier
    } else {
        Timestamp::ZERO
    };
    put_pessimistic_lock(writer, request, &encoded, own, others, for_update_ts);
    let value = value.filter(|_| request.returns_values || request.is_forced);
    Ok(Ok(LockedKey { value, exists, conflict_ts }))
}

fn put_pessimistic_lock(
    writer: &mut MvccWriter,
    request: &PessimisticLock,
    key: &EncodedKey,
    own: Option<Lock>,
    others: Vec<Lock>,
    for_update_ts: Timestamp,
) {
    // An exclusive lock is never downgraded to a shared one.
    let shared_with = match &own {
        Some(own) => own.shared_with.clone().filter(|_| request.is_shared),
        None => request.is_shared.then_some(others),
    };
    // A late duplicate of the request must not undo a newer one.
    if own
        .as_ref()
        .is_some_and(|own| own.for_update_ts >= for_update_ts && own.shared_with == shared_with)
    {
        return;
    }
    let for_update_ts =
        own.as_ref().map_or(for_update_ts, |own| own.for_update_ts.max(for_update_ts));
    let (ttl_ms, min_commit_ts) =
        own.map_or((0, Timestamp::ZERO), |own| (own.ttl_ms, own.min_commit_ts));
    let lock = Lock {
        min_commit_ts: min_commit_ts.max(request.min_commit_ts),
        for_update_ts,
        shared_with,
        ..Lock::new(
            LockKind::Pessimistic,
            request.primary.clone(),
            request.start_ts,
            ttl_ms.max(request.ttl_ms),
        )
    };
    writer.put_lock(key, &lock);
}

fn txn_ended(start_ts: Timestamp, why: &str) -> KeyError {
    KeyError::Abort(format!("transaction {start_ts} {why}: {}", PessimisticLock::TXN_ENDED))
}

fn write_conflict(
    request: &PessimisticLock,
    key: &Key,
    conflict_start_ts: Timestamp,
    conflict_commit_ts: Timestamp,
) -> KeyError {
    KeyError::Conflict {
        start_ts: request.start_ts,
        conflict_start_ts,
        conflict_commit_ts,
        key: key.clone(),
        primary: request.primary.clone(),
        reason: ConflictReason::PessimisticRetry,
    }
}

impl Requirements for PessimisticRollback {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(Key::encode).collect()
    }
}

/// Removes the transaction's own pessimistic locks and ignores all others. Writes no rollback
/// record, because the transaction continues.
pub fn pessimistic_rollback(
    view: &dyn EngineSnapshot,
    request: &PessimisticRollback,
) -> Result<Outcome<KeyResult<()>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::new();
    for key in &request.keys {
        let Ok(encoded) = encode_key(key) else { continue };
        let own = reader.own_lock(&encoded, request.start_ts)?;
        if let Some(lock) = own
            && lock.kind == LockKind::Pessimistic
            && lock.for_update_ts <= request.for_update_ts
        {
            lock.release(&encoded, &mut writer);
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(()) })
}
