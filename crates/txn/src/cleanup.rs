//! Cleanup: the older request that checks a lock and rolls it back.

use kiva_api::store::Cleanup;
use kiva_base::error::KeyError;
use kiva_base::{EncodedKey, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::limits::encode_key;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::rollback::{Protection, RollbackBounds, roll_back_lock, roll_back_missing};
use crate::writer::MvccWriter;

impl Requirements for Cleanup {
    fn keys(&self) -> Vec<EncodedKey> {
        vec![self.key.encode()]
    }

    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.start_ts)
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::rollback(self.start_ts)
    }
}

/// Returns the commit timestamp if the transaction is committed on this key, `None` once it is
/// rolled back. Fails while the lock is alive.
pub fn cleanup(
    view: &dyn EngineSnapshot,
    request: &Cleanup,
    bounds: RollbackBounds,
) -> Result<Outcome<KeyResult<Option<Timestamp>>>, TxnError> {
    let encoded = match encode_key(&request.key) {
        Ok(encoded) => encoded,
        Err(refusal) => return Ok(Outcome::refused(refusal)),
    };
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::for_rollbacks(bounds);
    let lock = reader.lock_for_txn(&encoded, request.start_ts)?;
    if let Some(lock) = lock.as_ref().filter(|lock| lock.start_ts == request.start_ts) {
        // An async commit may already be committed, and this key alone cannot tell.
        let is_alive = !request.current_ts.is_zero() && !lock.is_expired(request.current_ts);
        let is_async = lock.async_commit.is_some() && !flaw::has(TxnFlaw::CleanupEndsAsyncCommit);
        if is_alive || is_async {
            let info = lock.info(&request.key);
            return Ok(Outcome::refused(KeyError::Locked(Box::new(info))));
        }
        let protection = Protection::of_primary(lock, &request.key);
        roll_back_lock(&reader, &mut writer, &encoded, lock, protection)?;
    } else {
        match reader.own_record(&encoded, request.start_ts)? {
            OwnRecord::Committed { commit_ts } => {
                return Ok(Outcome::unchanged(Ok(Some(commit_ts))));
            }
            OwnRecord::RolledBack => {}
            OwnRecord::Nothing => {
                roll_back_missing(&reader, &mut writer, &encoded, request.start_ts, lock)?;
            }
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(None) })
}
