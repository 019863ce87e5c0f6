//! Stamp locks: sets the values of prewritten keys to the commit timestamp of their transaction.
//!
//! In two-phase commit that timestamp is fetched after the prewrite. The client stamps the locks
//! before it commits the primary, so whoever resolves them later finds the final value. A lock
//! takes one stamp only: of two processes that commit the transaction, one must not change the
//! values that the other is about to commit.

use kiva_api::store::StampLocks;
use kiva_base::error::KeyError;
use kiva_base::{EncodedKey, Key};
use kiva_engine::EngineSnapshot;

use crate::limits::encode_key;
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::writer::MvccWriter;

impl Requirements for StampLocks {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(Key::encode).collect()
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::of([self.commit_ts])
    }
}

/// Stamps every key, or none. Keys that are committed already stay as they are.
pub fn stamp_locks(
    view: &dyn EngineSnapshot,
    request: &StampLocks,
) -> Result<Outcome<KeyResult<()>>, TxnError> {
    let reader = MvccReader::new(view);
    let mut writer = MvccWriter::new();
    for key in &request.keys {
        let encoded = match encode_key(key) {
            Ok(encoded) => encoded,
            Err(refusal) => return Ok(Outcome::refused(refusal)),
        };
        let Some(mut lock) = reader.own_lock(&encoded, request.start_ts)? else {
            match reader.own_record(&encoded, request.start_ts)? {
                OwnRecord::Committed { .. } => continue,
                OwnRecord::RolledBack | OwnRecord::Nothing => {
                    return Ok(Outcome::refused(KeyError::TxnLockNotFound { key: key.clone() }));
                }
            }
        };
        // An async commit may be committed already, with the value that it has.
        let value = lock.short_value.as_ref().filter(|_| lock.async_commit.is_none());
        let stamped = value.and_then(|value| str::from_utf8(value).ok()?.parse::<u64>().ok());
        let Some(stamped) = stamped else {
            let reason = "only the two-phase put of a number can take the commit timestamp";
            return Ok(Outcome::refused(KeyError::Abort(reason.into())));
        };
        if stamped == 0 {
            lock.short_value = Some(request.commit_ts.0.to_string().into());
            writer.put_lock(&encoded, &lock);
        } else if stamped != request.commit_ts.0 {
            return Ok(Outcome::refused(KeyError::TxnLockNotFound { key: key.clone() }));
        }
    }
    Ok(Outcome { batch: writer.into_batch(), reply: Ok(()) })
}
