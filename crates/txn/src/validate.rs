//! Validation of the reads of a serializable transaction.

use kiva_base::{KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::flaw::{self, TxnFlaw};
use crate::outcome::TxnError;
use crate::reader::end_of_records;

/// Records that one validation reads at most, on the thread of a connection.
const RECORDS_MAX: usize = 1024;

/// Versions of a key after which a seek is cheaper than further steps.
const VERSIONS_BEFORE_SEEK: usize = 8;

/// Returns the range of the lock and all versions of a stored key.
pub fn records_of(key: &bytes::Bytes) -> Option<KeyRange> {
    KeyRange::new(key.clone(), end_of_records(key))
}

/// Returns true if it is certain that these stored ranges have no lock, and no record above
/// `start_ts`. Gives up on ranges with many records.
pub fn are_unchanged(
    view: &dyn EngineSnapshot,
    ranges: &[KeyRange],
    start_ts: Timestamp,
) -> Result<bool, TxnError> {
    let mut examined = 0;
    for range in ranges {
        let is_locked = view.iter(Cf::Lock, range, Order::Forward).next_key()?.is_some();
        if is_locked && !flaw::has(TxnFlaw::ValidationIgnoresLocks) {
            return Ok(false);
        }
        let mut records = view.iter(Cf::Write, range, Order::Forward);
        let mut current = bytes::Bytes::new();
        let mut versions = 0;
        while let Some((stored, _)) = records.next_key()? {
            examined += 1;
            let older = codec::split_version(&stored).filter(|(_, ts)| *ts <= start_ts);
            let Some((key, _)) = older.filter(|_| examined <= RECORDS_MAX) else {
                return Ok(false);
            };
            versions += 1;
            if *key != current {
                current = stored.slice_ref(key);
                versions = 1;
            } else if versions == VERSIONS_BEFORE_SEEK {
                let rest = KeyRange::new(end_of_records(key), range.end().clone());
                records = view.iter(Cf::Write, &rest.unwrap_or(KeyRange::EMPTY), Order::Forward);
            }
        }
    }
    Ok(true)
}
