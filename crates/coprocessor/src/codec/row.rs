//! Rows. Format 1 alternates datums of ids and values. Format 2 has a directory:
//!
//! ```text
//!  128 │ flags │ values(2) │ nulls(2) │ ids of values │ ids of nulls │ ends of values │ values
//! ```

use bytes::Bytes;

use super::datum;
use crate::column::Value;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::types::{FieldType, SqlType, Storage};

/// First byte of format 2.
pub(super) const FORMAT_2: u8 = 128;
/// Flag of a row with ids and ends of four bytes, instead of one and two.
const LARGE: u8 = 1;

const MALFORMED: Error = Error::Malformed("row");

/// Returns the value of a column; `None` if `row`, which is a part of `owner`, lacks it.
pub(super) fn find(owner: &Bytes, row: &[u8], id: i64, of: &FieldType) -> Result<Option<Value>> {
    let found = match *row {
        [FORMAT_2, flags, ..] if flags & LARGE == 0 => find_in_directory::<1, 2>(row, id),
        [FORMAT_2, ..] => find_in_directory::<4, 4>(row, id),
        _ => return find_in_datums(owner, row, id),
    };
    Ok(match found.ok_or(MALFORMED)? {
        Field::Missing => None,
        Field::Null => Some(Value::Null),
        Field::Value(bytes) => Some(match of.storage() {
            Storage::Int => Value::Int(integer(bytes, of).ok_or(MALFORMED)?),
            Storage::Real => Value::Real(datum::real(bytes)?),
            Storage::Decimal => Value::Decimal(Decimal::decode(bytes)?.0),
            Storage::Bytes => Value::Bytes(owner.slice_ref(bytes)),
        }),
    })
}

enum Field<'a> {
    Missing,
    Null,
    Value(&'a [u8]),
}

/// Searches a row of format 2 with ids and ends of these sizes; `None` if it is malformed.
fn find_in_directory<const ID: usize, const END: usize>(row: &[u8], id: i64) -> Option<Field<'_>> {
    let (head, rest) = row.split_at_checked(6)?;
    let [values, nulls] = [&head[2..4], &head[4..]].map(|count| little_endian(count) as usize);
    let (value_ids, rest) = rest.split_at_checked(values * ID)?;
    let (null_ids, rest) = rest.split_at_checked(nulls * ID)?;
    let (ends, data) = rest.split_at_checked(values * END)?;
    let search = |ids: &[u8]| {
        ids.as_chunks::<ID>().0.binary_search_by_key(&id, |it| little_endian(it) as i64).ok()
    };
    let Some(position) = search(value_ids) else {
        return Some(search(null_ids).map_or(Field::Missing, |_| Field::Null));
    };
    let end = |position: usize| little_endian(&ends.as_chunks::<END>().0[position]) as usize;
    data.get(position.checked_sub(1).map_or(0, end)..end(position)).map(Field::Value)
}

fn find_in_datums(owner: &Bytes, mut row: &[u8], id: i64) -> Result<Option<Value>> {
    // A row without columns is a single `NULL`.
    while row.len() > 1 {
        if datum::decode(owner, row)? == Value::Int(id) {
            return datum::decode(owner, datum::skip(row, 1)?).map(Some);
        }
        row = datum::skip(row, 2)?;
    }
    Ok(None)
}

fn integer(bytes: &[u8], of: &FieldType) -> Option<i64> {
    let unused_bits = 64 - 8 * Some(bytes.len()).filter(|size| matches!(size, 1 | 2 | 4 | 8))?;
    let bits = little_endian(bytes).cast_signed();
    // A year is signed, whatever its flag says.
    let is_signed = of.sql == SqlType::Year || !(of.is_unsigned || of.is_time());
    Some(if is_signed { bits << unused_bits >> unused_bits } else { bits })
}

fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
