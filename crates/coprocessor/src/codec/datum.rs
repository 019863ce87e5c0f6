//! Datums: values after a flag that tells their encoding.

use bytes::Bytes;
use kiva_base::codec::{decode_bytes, decode_varint, encode_varint};

use crate::column::Value;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::json::Json;
use crate::types::{FieldType, SqlType};

const NULL: u8 = 0;
const ORDERED_BYTES: u8 = 1;
const BYTES: u8 = 2;
const ORDERED_INT: u8 = 3;
const ORDERED_UINT: u8 = 4;
const REAL: u8 = 5;
const DECIMAL: u8 = 6;
const DURATION: u8 = 7;
const INT: u8 = 8;
const UINT: u8 = 9;
const JSON: u8 = 10;
const VECTOR: u8 = 20;

const SIGN: u64 = 1 << 63;
const MALFORMED: Error = Error::Malformed("datum");

/// Decodes the datum at the start of `input`, which is a part of `owner`.
pub(crate) fn decode(owner: &Bytes, input: &[u8]) -> Result<Value> {
    let (flag, body, _) = split(input)?;
    Ok(match flag {
        NULL => Value::Null,
        ORDERED_BYTES => Value::Bytes(decode_bytes(body)?.0.into()),
        ORDERED_INT | DURATION => Value::Int(ordered_int(body)?),
        ORDERED_UINT => Value::Int(big_endian(body)?.cast_signed()),
        REAL => Value::Real(real(body)?),
        DECIMAL => Value::Decimal(Decimal::decode(body)?.0),
        INT => Value::Int(unzigzag(decode_varint(body)?.0)),
        UINT => Value::Int(decode_varint(body)?.0.cast_signed()),
        _ => Value::Bytes(owner.slice_ref(body)),
    })
}

/// Returns the bytes after so many datums.
pub(crate) fn skip(input: &[u8], count: usize) -> Result<&[u8]> {
    (0..count).try_fold(input, |rest, _| Ok(split(rest)?.2))
}

/// Returns the flag of the first datum, its body, and the rest.
fn split(input: &[u8]) -> Result<(u8, &[u8], &[u8])> {
    let (&flag, mut body) = input.split_first().ok_or(MALFORMED)?;
    let size = match flag {
        NULL => 0,
        ORDERED_BYTES => {
            let last = body.chunks_exact(9).position(|group| group[8] != 0xFF);
            9 * (last.ok_or(MALFORMED)? + 1)
        }
        BYTES => {
            let size;
            (size, body) = decode_varint(body)?;
            usize::try_from(unzigzag(size)).map_err(|_| MALFORMED)?
        }
        ORDERED_INT | ORDERED_UINT | REAL | DURATION => 8,
        DECIMAL => Decimal::stored_size(body)?,
        INT | UINT => body.len() - decode_varint(body)?.1.len(),
        JSON => body.len() - Json::split(body)?.1.len(),
        VECTOR => 4 + 4 * little_endian(body)?,
        _ => return Err(MALFORMED),
    };
    let (body, rest) = body.split_at_checked(size).ok_or(MALFORMED)?;
    Ok((flag, body, rest))
}

/// Appends a value in its compact form.
pub(crate) fn encode(value: &Value, field_type: &FieldType, out: &mut Vec<u8>) {
    match value {
        Value::Null => out.push(NULL),
        Value::Int(nanos) if field_type.sql == SqlType::Duration => {
            out.push(DURATION);
            out.extend((nanos.cast_unsigned() ^ SIGN).to_be_bytes());
        }
        Value::Int(bits) if field_type.is_unsigned || field_type.is_time() => {
            out.push(UINT);
            encode_varint(bits.cast_unsigned(), out);
        }
        Value::Int(int) => {
            out.push(INT);
            encode_varint(zigzag(*int), out);
        }
        Value::Real(real) => {
            out.push(REAL);
            out.extend(ordered_real(*real));
        }
        Value::Decimal(decimal) => {
            out.push(DECIMAL);
            // TiDB's statistics compare the bytes of a sample with those of a constant.
            decimal.encode(field_type.length.unwrap_or_default(), out);
        }
        Value::Bytes(bytes) => {
            match field_type.sql {
                SqlType::Json => out.push(JSON),
                SqlType::Vector => out.push(VECTOR),
                _ => {
                    out.push(BYTES);
                    encode_varint(zigzag(bytes.len() as i64), out);
                }
            }
            out.extend_from_slice(bytes);
        }
    }
}

pub(crate) fn big_endian(input: &[u8]) -> Result<u64> {
    Ok(u64::from_be_bytes(*input.first_chunk().ok_or(MALFORMED)?))
}

/// Decodes an integer whose bytes compare like it.
pub(crate) fn ordered_int(input: &[u8]) -> Result<i64> {
    Ok((big_endian(input)? ^ SIGN).cast_signed())
}

/// Encodes a number so that its bytes compare like it.
pub(crate) fn ordered_real(real: f64) -> [u8; 8] {
    (if real >= 0.0 { real.to_bits() | SIGN } else { !real.to_bits() }).to_be_bytes()
}

/// Decodes the result of [`ordered_real`].
pub(crate) fn real(input: &[u8]) -> Result<f64> {
    let bits = big_endian(input)?;
    Ok(f64::from_bits(if bits & SIGN != 0 { bits & !SIGN } else { !bits }))
}

fn little_endian(input: &[u8]) -> Result<usize> {
    Ok(u32::from_le_bytes(*input.first_chunk().ok_or(MALFORMED)?) as usize)
}

fn zigzag(int: i64) -> u64 {
    (int << 1 ^ int >> 63).cast_unsigned()
}

fn unzigzag(bits: u64) -> i64 {
    (bits >> 1).cast_signed() ^ -(bits & 1).cast_signed()
}
