//! Index entries.
//!
//! The key has the sort keys of strings, which cannot be turned back. So the value *restores* them.
//!
//! | layout | value |
//! |---|---|
//! | old | `0`, or an integer handle |
//! | extensible | size of the tail, options, tail: an integer handle or padding |
//! | clustered | size of the tail, 125, 1, options, tail |

use bytes::Bytes;

use super::{
    ColumnSource, HANDLE_OFFSET, INDEX_DATUMS_OFFSET, MALFORMED_KEY, datum, row, table_id,
    table_key,
};
use crate::collation::Collation;
use crate::column::Value;
use crate::error::{Error, Result};
use crate::types::{FieldType, SqlType};

/// Marks of the clustered layout and of the options, in their order.
const CLUSTERED: u8 = 125;
const COMMON_HANDLE: u8 = 127;
const PARTITION: u8 = 126;

/// Most trailing blanks: an indexed string is shorter.
const BLANKS_MAX: i64 = 1 << 16;

const MALFORMED: Error = Error::Malformed("index entry");

/// Returns a column of an entry of an index with so many indexed columns.
pub(super) fn value(
    source: &ColumnSource,
    of: &FieldType,
    indexed: usize,
    key: &Bytes,
    value: &Bytes,
) -> Result<Value> {
    match *source {
        // Only strings and handles need the value of the entry.
        ColumnSource::Index { position, .. } if position < indexed && !of.is_string() => {
            datum_of_key(key, position)
        }
        _ => IndexEntry::parse(key, value)?.value(source, of, indexed),
    }
}

/// Returns the key of the row of an entry; `None` if the entry names another partition.
pub(super) fn row_key(
    indexed: usize,
    has_common_handle: bool,
    key: &Bytes,
    value: &Bytes,
) -> Result<Option<Bytes>> {
    let entry = IndexEntry::parse(key, value)?;
    let in_key = datums_of_key(key, indexed)?;
    if !entry.partition.is_empty() {
        return Ok(None);
    }
    let keyspace = key.len() - table_key(key).len();
    let mut row_key = [&key[..keyspace + HANDLE_OFFSET - 1], b"r"].concat();
    match (has_common_handle, entry.common_handle) {
        (true, []) => row_key.extend(in_key),
        (true, in_value) => row_key.extend(in_value),
        (false, _) => match entry.int_handle()? {
            Value::Int(handle) => row_key.extend((handle ^ i64::MIN).to_be_bytes()),
            _ => return Err(MALFORMED),
        },
    }
    Ok(Some(row_key.into()))
}

fn datum_of_key(key: &Bytes, position: usize) -> Result<Value> {
    datum::decode(key, datums_of_key(key, position)?)
}

/// Returns the datums of a key from a position on.
fn datums_of_key(key: &[u8], position: usize) -> Result<&[u8]> {
    datum::skip(table_key(key).get(INDEX_DATUMS_OFFSET..).ok_or(MALFORMED_KEY)?, position)
}

/// Parts of an index entry. Those that it lacks are empty.
struct IndexEntry<'a> {
    key: &'a Bytes,
    value: &'a Bytes,
    is_clustered: bool,
    int_handle: &'a [u8],
    common_handle: &'a [u8],
    partition: &'a [u8],
    /// Row of format 2.
    restored: &'a [u8],
}

impl<'a> IndexEntry<'a> {
    fn parse(key: &'a Bytes, value: &'a Bytes) -> Result<Self> {
        let split = |bytes: &'a [u8], at| bytes.split_at_checked(at).ok_or(MALFORMED);
        let (is_clustered, rest, tail_size) = match &value[..] {
            [size @ (0 | 1), CLUSTERED, 1, rest @ ..] if !(8..=9).contains(&value.len()) => {
                (true, rest, usize::from(*size))
            }
            [size, rest @ ..] if value.len() > 9 => (false, rest, usize::from(*size)),
            old => (false, old, old.len()),
        };
        let (mut options, tail) = split(rest, rest.len().checked_sub(tail_size).ok_or(MALFORMED)?)?;
        let mut common_handle = &[][..];
        let mut partition = &[][..];
        if let [COMMON_HANDLE, high, low, rest @ ..] = options {
            (common_handle, options) = split(rest, u16::from_be_bytes([*high, *low]).into())?;
        }
        if let [PARTITION, rest @ ..] = options {
            (partition, options) = split(rest, 8)?;
        }
        let restored = if options.first() == Some(&row::FORMAT_2) { options } else { &[] };
        let int_handle = tail.get(..8).unwrap_or_default();
        Ok(Self { key, value, is_clustered, int_handle, common_handle, partition, restored })
    }

    fn value(&self, source: &ColumnSource, of: &FieldType, indexed: usize) -> Result<Value> {
        match *source {
            ColumnSource::Index { id, position } => {
                self.restore(id, of, self.datum(position, indexed)?)
            }
            ColumnSource::TableId if self.partition.is_empty() => table_id(self.key),
            ColumnSource::TableId => datum::ordered_int(self.partition).map(Value::Int),
            _ => self.int_handle(),
        }
    }

    fn int_handle(&self) -> Result<Value> {
        if self.int_handle.is_empty() {
            let start = self.key.len().checked_sub(9).ok_or(MALFORMED_KEY)?;
            return datum::decode(self.key, &self.key[start..]);
        }
        Ok(Value::Int(datum::big_endian(self.int_handle)?.cast_signed()))
    }

    fn datum(&self, position: usize, indexed: usize) -> Result<Value> {
        if position >= indexed && !self.common_handle.is_empty() {
            return datum::decode(self.value, datum::skip(self.common_handle, position - indexed)?);
        }
        datum_of_key(self.key, position)
    }

    fn restore(&self, id: i64, of: &FieldType, in_key: Value) -> Result<Value> {
        let Value::Bytes(text) = &in_key else { return Ok(in_key) };
        if !(self.is_clustered && matches!(of.collation(), Ok(Collation::Padded))) {
            return Ok(row::find(self.value, self.restored, id, of)?.unwrap_or(in_key));
        }
        // The key lacks only the trailing blanks, whose number is stored.
        match row::find(self.value, self.restored, id, &FieldType::new(SqlType::Int))? {
            Some(Value::Int(blanks @ 1..=BLANKS_MAX)) => {
                Ok(Value::Bytes([&text[..], &vec![b' '; blanks as usize]].concat().into()))
            }
            Some(Value::Int(0) | Value::Null) | None => Ok(in_key),
            Some(_) => Err(MALFORMED),
        }
    }
}
