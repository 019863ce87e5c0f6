//! Search for the keys of a range that have write records after a timestamp, in bounded pages.

use bytes::Bytes;
use kiva_base::{EncodedKey, KeyRange, Timestamp, codec};
use kiva_engine::{Cf, EngineSnapshot, Order};

use crate::cursor::{Cursor, remaining_range};
use crate::knobs::{PAGE_BYTES_MAX, PAGE_RECORDS_MAX};
use crate::outcome::TxnError;

/// Calls `visit` for the first keys of `range` whose newest record is above `after`, with their
/// number of records. `visit` returns the bytes that it has added to the page.
///
/// Returns the range that is left; `None` at the end. A page ends between two keys.
pub(crate) fn visit_changed_keys(
    view: &dyn EngineSnapshot,
    range: &KeyRange,
    after: Timestamp,
    mut visit: impl FnMut(&EncodedKey, usize) -> Result<usize, TxnError>,
) -> Result<Option<KeyRange>, TxnError> {
    let mut cursor = Cursor::open(view, Cf::Write, range, Order::Forward)?;
    let mut examined = 0;
    let mut bytes = 0;
    while let Some((stored, _)) = cursor.current() {
        if PAGE_RECORDS_MAX.is_reached(examined) || PAGE_BYTES_MAX.is_reached(bytes) {
            return Ok(remaining_range(range, stored.to_vec(), Order::Forward));
        }
        let newest = codec::split_version(stored).map(|(key, ts)| (stored.slice_ref(key), ts));
        cursor.advance()?;
        examined += 1;
        // Raw data of earlier releases has no timestamp.
        let Some((key, commit_ts)) = newest else { continue };
        let older = skip_records(&mut cursor, &key)?;
        examined += older;
        if commit_ts > after {
            bytes += visit(&EncodedKey(key), 1 + older)?;
        }
    }
    Ok(None)
}

/// Moves the cursor past the records of a key, and returns their number.
fn skip_records(cursor: &mut Cursor<'_>, key: &Bytes) -> Result<usize, TxnError> {
    let mut skipped = 0;
    while cursor.current().is_some_and(|(stored, _)| stored.starts_with(key)) {
        cursor.advance()?;
        skipped += 1;
    }
    Ok(skipped)
}
