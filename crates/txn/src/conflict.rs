//! Write conflicts: of two concurrent transactions that write a key, the first to commit wins.

use kiva_base::error::{ConflictReason, KeyError};
use kiva_base::{Key, Timestamp};

use crate::flaw::{self, TxnFlaw};

/// Transaction that is about to write a key.
pub(crate) struct IntendedWrite<'a> {
    pub(crate) start_ts: Timestamp,
    pub(crate) key: &'a Key,
    pub(crate) primary: &'a Key,
}

/// Timestamps of a write record.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct RecordTimes {
    pub(crate) commit_ts: Timestamp,
    pub(crate) start_ts: Timestamp,
}

impl IntendedWrite<'_> {
    /// Returns the conflict with a record of the key, unless the snapshot includes that. The
    /// transaction's own rollback is a conflict wherever it lies.
    pub(crate) fn conflict(&self, record: RecordTimes, reason: ConflictReason) -> Option<KeyError> {
        let conflicts =
            record.commit_ts > self.start_ts || reason == ConflictReason::SelfRolledBack;
        (conflicts && !flaw::has(TxnFlaw::PrewriteIgnoresConflict)).then(|| KeyError::Conflict {
            start_ts: self.start_ts,
            conflict_start_ts: record.start_ts,
            conflict_commit_ts: record.commit_ts,
            key: self.key.clone(),
            primary: self.primary.clone(),
            reason,
        })
    }
}
