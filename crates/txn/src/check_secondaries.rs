//! Check secondaries: checks whether an async commit has all its locks.
//!
//! An async commit is committed once every key is locked, and no single key can tell. A reader that
//! finds the primary locked therefore checks the secondaries, region by region. The answer is
//! final: a key without a lock gets a rollback record that rejects a late prewrite, and then the
//! transaction can never have all its locks.

use kiva_api::store::{CheckSecondaries, Secondaries};
use kiva_base::error::LockKind;
use kiva_base::{EncodedKey, Key, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::flaw::{self, TxnFlaw};
use crate::limits::{CHECKED_LOCKS_SIZE_MAX, encode_key, lock_size};
use crate::outcome::{KeyResult, Outcome, TxnError};
use crate::read_rules::ResponseSize;
use crate::reader::{MvccReader, OwnRecord};
use crate::requirements::{Requirements, StoredTs};
use crate::rollback::{Protection, RollbackBounds, roll_back_lock, roll_back_missing};
use crate::writer::MvccWriter;

impl Requirements for CheckSecondaries {
    fn keys(&self) -> Vec<EncodedKey> {
        self.keys.iter().map(Key::encode).collect()
    }

    /// Timestamp to which max-ts must be raised before the snapshot is taken: a rollback record may
    /// be written at the start timestamp.
    fn max_ts(&self) -> Option<Timestamp> {
        crate::raises_max_ts(self.start_ts)
    }

    fn stored_ts(&self) -> StoredTs {
        StoredTs::rollback(self.start_ts)
    }
}

/// Checks the keys in order, up to the first key without a prewrite lock.
pub fn check_secondaries(
    view: &dyn EngineSnapshot,
    request: &CheckSecondaries,
    bounds: RollbackBounds,
) -> Result<Outcome<KeyResult<Secondaries>>, TxnError> {
    let start_ts = request.start_ts;
    let reader = MvccReader::new(view);
    let mut locks = Vec::new();
    let mut size = ResponseSize::default();
    for key in &request.keys {
        let encoded = match encode_key(key) {
            Ok(encoded) => encoded,
            Err(refusal) => return Ok(Outcome::refused(refusal)),
        };
        let lock = reader.lock_for_txn(&encoded, start_ts)?;
        let own = lock.as_ref().filter(|lock| lock.start_ts == start_ts);
        if let Some(own) = own.filter(|own| own.kind != LockKind::Pessimistic) {
            let info = own.info(key);
            size.add(lock_size(&info), Some(CHECKED_LOCKS_SIZE_MAX))?;
            locks.push(info);
            continue;
        }
        let mut writer = MvccWriter::for_rollbacks(bounds);
        let found = match (reader.own_record(&encoded, start_ts)?, own) {
            (OwnRecord::Committed { commit_ts }, _) => Secondaries::Committed { commit_ts },
            (OwnRecord::RolledBack, _) => Secondaries::RolledBack,
            // The pessimistic lock was never prewritten. The rollback rejects the prewrite if it
            // still arrives.
            (OwnRecord::Nothing, Some(own)) => {
                roll_back_lock(&reader, &mut writer, &encoded, own, Protection::Protected)?;
                Secondaries::RolledBack
            }
            (OwnRecord::Nothing, None) if flaw::has(TxnFlaw::CheckedSecondaryNotRolledBack) => {
                Secondaries::RolledBack
            }
            (OwnRecord::Nothing, None) => {
                roll_back_missing(&reader, &mut writer, &encoded, start_ts, lock)?;
                Secondaries::RolledBack
            }
        };
        return Ok(Outcome { batch: writer.into_batch(), reply: Ok(found) });
    }
    Ok(Outcome::unchanged(Ok(Secondaries::Locked(locks))))
}
