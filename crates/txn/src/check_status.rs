//! Check status: reads the state of a transaction from its primary key.
//!
//! A reader or writer blocked by a lock checks the primary of that lock. "Committed" and "rolled
//! back" are final, and this command makes the state final where it can: an expired lock is rolled
//! back, and a key without lock or record gets a rollback record that rejects a late prewrite.
//!
//! Until its other locks expire, a transaction without lock or record is "not found", because its
//! prewrite may still come. A newer rollback record may have collapsed its own, but proves nothing:
//! a pessimistic transaction can still write an unlocked primary below it.
//!
//! A live lock may be *pushed*: if its `min_commit_ts` is in use, it is raised above the caller's
//! timestamp, and the caller may read below the lock without waiting.

use kiva_api::store::{CheckStatus, StatusAction, TxnStatus};
use kiva_base::error::{KeyError, LockKind};
use kiva_base::{EncodedKey, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::lock::Lock;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::rollback::{Protection, RollbackBounds, roll_back_lock, roll_back_missing};
use crate::writer::MvccWriter;

impl Requirements for CheckStatus {
    fn keys(&self) -> Vec<EncodedKey> {
        vec![self.primary.encode()]
    }

    /// Timestamp to which max-ts must be raised before the snapshot is taken: the largest one in
    /// the request except `MAX`.
    fn max_ts(&self) -> Option<Timestamp> {
        [self.lock_ts, self.caller_start_ts, self.current_ts]
            .into_iter()
            .filter_map(crate::raises_max_ts)
            .max()
    }

    fn stored_ts(&self) -> StoredTs {
        // A pushed `min_commit_ts` is covered by the check of max-ts.
        if self.rollback_if_not_exist {
            StoredTs::rollback(self.lock_ts)
        } else {
            StoredTs::of([self.lock_ts])
        }
    }
}

/// Reads the lock and the records of the primary, and rolls the transaction back if its lock has
/// expired or is missing.
pub fn check_status(
    view: &dyn EngineSnapshot,
    request: &CheckStatus,
    bounds: RollbackBounds,
) -> Result<Outcome<KeyResult<TxnStatus>>, TxnError> {
    let encoded = match encode_key(&request.primary) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Outcome::refused(refusal)),
    };
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::for_rollbacks(bounds);
    let found = reader.lock_for_txn(&encoded, request.lock_ts)?;
    let reply = match found {
        Some(lock) if lock.start_ts == request.lock_ts => {
            let is_not_primary = request.verify_is_primary && lock.primary != request.primary;
            let is_pessimistic = lock.kind == LockKind::Pessimistic;
            if is_not_primary && (!is_pessimistic || request.resolving_pessimistic_lock) {
                let info = lock.info(&request.primary);
                return Ok(Outcome::refused(KeyError::PrimaryMismatch(Box::new(info))));
            }
            if is_not_primary {
                // Left by a late duplicate of a lock request that named an earlier primary. This
                // lock protects no write and decides no transaction.
                lock.release(&encoded, &mut writer);
                check_missing(&reader, &mut writer, request, &encoded, None)?
            } else {
                Ok(check_lock(&reader, &mut writer, request, &encoded, lock)?)
            }
        }
        other_lock => check_missing(&reader, &mut writer, request, &encoded, other_lock)?,
    };
    Ok(match reply {
        Ok(status) => Outcome { batch: writer.into_batch(), reply: Ok(status) },
        Err(refusal) => Outcome::refused(refusal),
    })
}

/// Checks a transaction whose lock was found.
fn check_lock(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    request: &CheckStatus,
    key: &EncodedKey,
    mut lock: Lock,
) -> Result<TxnStatus, TxnError> {
    // If its other locks all exist the transaction is committed. Only the secondaries can tell.
    let must_check_secondaries =
        !request.force_sync_commit && !flaw::has(TxnFlaw::AsyncCommitExpiresOnPrimary);
    if lock.async_commit.is_some() && must_check_secondaries {
        return Ok(alive(request, &lock, StatusAction::None));
    }
    if lock.is_expired(request.current_ts) {
        if lock.kind == LockKind::Pessimistic && request.resolving_pessimistic_lock {
            lock.release(key, writer);
            let action = StatusAction::TtlExpirePessimisticRollback;
            return Ok(TxnStatus::RolledBack { action });
        }
        roll_back_lock(reader, writer, key, &lock, Protection::Protected)?;
        let action = StatusAction::TtlExpireRollback;
        return Ok(TxnStatus::RolledBack { action });
    }
    let caller = request.caller_start_ts;
    if !lock.min_commit_ts.is_zero() && caller != Timestamp::MAX && caller >= lock.min_commit_ts {
        // No transaction could commit after a push to `MAX`.
        let current_ts = crate::raises_max_ts(request.current_ts).unwrap_or_default();
        lock.min_commit_ts = caller.next().max(current_ts);
        if !flaw::has(TxnFlaw::PushedMinCommitTsNotSaved) {
            writer.put_lock(key, &lock);
        }
    }
    let is_pushed = !caller.is_zero() && lock.min_commit_ts > caller;
    let action = if is_pushed || caller == Timestamp::MAX {
        StatusAction::MinCommitTsPushed
    } else {
        StatusAction::None
    };
    Ok(alive(request, &lock, action))
}

fn alive(request: &CheckStatus, lock: &Lock, action: StatusAction) -> TxnStatus {
    let mut info = lock.info(&request.primary);
    // Clients read zero as "not alive".
    info.ttl_ms = info.ttl_ms.max(1);
    TxnStatus::Alive { lock: Box::new(info), action }
}

/// Checks a transaction without a lock here. `foreign` is the lock of another transaction.
fn check_missing(
    reader: &MvccReader<'_>,
    writer: &mut MvccWriter,
    request: &CheckStatus,
    key: &EncodedKey,
    other_lock: Option<Lock>,
) -> Result<KeyResult<TxnStatus>, TxnError> {
    let action = match reader.own_record(key, request.lock_ts)? {
        OwnRecord::Committed { commit_ts } => return Ok(Ok(TxnStatus::Committed { commit_ts })),
        OwnRecord::RolledBack => StatusAction::None,
        OwnRecord::Nothing if !request.rollback_if_not_exist => {
            return Ok(Err(KeyError::TxnNotFound {
                start_ts: request.lock_ts,
                primary: request.primary.clone(),
            }));
        }
        OwnRecord::Nothing if request.resolving_pessimistic_lock => {
            StatusAction::LockNotExistDoNothing
        }
        OwnRecord::Nothing => {
            roll_back_missing(reader, writer, key, request.lock_ts, other_lock)?;
            StatusAction::LockNotExistRollback
        }
    };
    Ok(Ok(TxnStatus::RolledBack { action }))
}
