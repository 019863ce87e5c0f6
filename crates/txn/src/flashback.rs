//! Flashback: finds the versions that reset keys to their state at an earlier timestamp.
//!
//! No history is removed. Each key that has changed since gets a new version with its old value, or
//! a delete, which is [written like an import](mod@crate::import). The caller keeps other writers
//! out, and has rolled back all locks.

use bytes::Bytes;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_engine::EngineSnapshot;

use crate::changed_keys::visit_changed_keys;
use crate::outcome::TxnError;
use crate::reader::{MvccReader, decode_lock_key};
use crate::write::WriteKind;

/// Request for the old values of the first changed keys in a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FindOldValues {
    /// Encoded range to search.
    pub range: KeyRange,
    /// Timestamp of the state to restore.
    pub version: Timestamp,
    /// Start timestamp of the flashback. Keys that it has written already are skipped.
    pub start_ts: Timestamp,
}

/// Page of old values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OldValues {
    /// Keys in ascending order, each with its old value, if it had one. May be empty although
    /// changed keys remain.
    pub pairs: Vec<(Key, Option<Bytes>)>,
    /// Range still to be searched; `None` at the end.
    pub remaining: Option<KeyRange>,
}

/// Returns the old values of the first keys that have changed since the version.
pub fn find_old_values(
    view: &dyn EngineSnapshot,
    request: &FindOldValues,
) -> Result<OldValues, TxnError> {
    let reader = MvccReader::new(view);
    let mut pairs = Vec::new();
    let remaining = visit_changed_keys(view, &request.range, request.version, |key, _| {
        let Some((commit_ts, newest)) = reader.newest_data(key, Timestamp::MAX)? else {
            return Ok(0);
        };
        if commit_ts <= request.version || newest.start_ts == request.start_ts {
            return Ok(0);
        }
        let value = match reader.newest_data(key, request.version)? {
            Some((_, old)) => reader.value_of_write(key, &old)?,
            None => None,
        };
        // A later delete may have calculated a timestamp above the commit of the flashback.
        if value.is_none() && newest.kind == WriteKind::Delete && commit_ts <= request.start_ts {
            return Ok(0);
        }
        let size = key.as_bytes().len() + value.as_ref().map_or(0, Bytes::len);
        pairs.push((decode_lock_key(&key.0)?, value));
        Ok(size)
    })?;
    Ok(OldValues { pairs, remaining })
}
