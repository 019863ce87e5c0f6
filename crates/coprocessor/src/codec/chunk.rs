//! Results as columns, in the form that TiDB has in memory.
//!
//! ```text
//!  rows(4) │ nulls(4) │ bitmap, if there are nulls │ offsets, for a variable size │ values
//! ```

use std::ops::Range;

use crate::column::{Column, Value};
use crate::error::Result;
use crate::time::{SessionZone, Time};
use crate::types::{FieldType, SqlType, Storage};

/// Appends some rows of a column.
pub(crate) fn encode(
    column: &Column,
    of: &FieldType,
    rows: Range<usize>,
    zone: &SessionZone,
    out: &mut Vec<u8>,
) -> Result<()> {
    let nulls = rows.clone().filter(|row| column.is_null(*row)).count();
    out.extend([rows.len() as u32, nulls as u32].map(u32::to_le_bytes).as_flattened());
    if nulls > 0 {
        let bitmap = out.len();
        out.resize(bitmap + rows.len().div_ceil(8), 0);
        for (at, row) in rows.clone().enumerate() {
            out[bitmap + at / 8] |= u8::from(!column.is_null(row)) << (at % 8);
        }
    }
    let size = fixed_size(of);
    let offsets = out.len();
    if size.is_none() {
        out.resize(offsets + 8 * (rows.len() + 1), 0);
    }
    let start = out.len();
    for (count, row) in (1..).zip(rows) {
        append(column.get(row), of, zone, out)?;
        match size {
            Some(size) => out.resize(start + count * size, 0),
            None => {
                let end = (out.len() - start) as u64;
                out[offsets + 8 * count..][..8].copy_from_slice(&end.to_le_bytes());
            }
        }
    }
    Ok(())
}

fn fixed_size(of: &FieldType) -> Option<usize> {
    match (of.sql, of.storage()) {
        (SqlType::Bit | SqlType::Enum | SqlType::Set, _) | (_, Storage::Bytes) => None,
        (SqlType::Float, _) => Some(4),
        (_, Storage::Decimal) => Some(40),
        _ => Some(8),
    }
}

fn append(value: Value, of: &FieldType, zone: &SessionZone, out: &mut Vec<u8>) -> Result<()> {
    match (value, of.sql) {
        (Value::Null, _) => {}
        (Value::Int(utc), SqlType::Timestamp) => {
            out.extend(Time::unpack(zone.to_local(utc)?).to_chunk(of).to_le_bytes());
        }
        (Value::Int(packed), SqlType::Date | SqlType::DateTime) => {
            out.extend(Time::unpack(packed).to_chunk(of).to_le_bytes());
        }
        (Value::Int(number), SqlType::Enum | SqlType::Set) => {
            out.extend(number.to_le_bytes());
            out.extend_from_slice(&of.bytes_of(number));
        }
        (Value::Int(bits), SqlType::Bit) => out.extend_from_slice(&of.bytes_of(bits)),
        (Value::Int(int), _) => out.extend(int.to_le_bytes()),
        (Value::Real(real), SqlType::Float) => out.extend((real as f32).to_le_bytes()),
        (Value::Real(real), _) => out.extend(real.to_le_bytes()),
        (Value::Decimal(decimal), _) => out.extend(decimal.to_chunk()),
        (Value::Bytes(bytes), _) => out.extend_from_slice(&bytes),
    }
    Ok(())
}
