//! Values as bytes that compare like them, for groups, orders and sets.

use std::cmp::Ordering;

use kiva_base::codec::encode_bytes;

use crate::codec::datum::ordered_real;
use crate::collation::Collation;
use crate::column::Value;
use crate::error::Result;
use crate::json::{Json, order};
use crate::types::{FieldType, SqlType, widen};
use crate::vector::Vector;

/// Encoder of the sort keys of one type. No key is a prefix of another, and `NULL` is the smallest.
#[derive(Clone, Copy)]
pub(crate) struct SortKeyEncoder {
    sql: SqlType,
    is_unsigned: bool,
    collation: Collation,
}

impl SortKeyEncoder {
    pub(crate) fn new(field_type: &FieldType) -> Result<Self> {
        let collation =
            if field_type.is_string() { field_type.collation()? } else { Collation::Binary };
        Ok(Self { sql: field_type.sql, is_unsigned: field_type.is_unsigned, collation })
    }

    pub(crate) fn append(self, value: &Value, key: &mut Vec<u8>) {
        key.push(match value {
            Value::Null => 0,
            Value::Int(..0) if !self.is_unsigned => 1,
            _ => 2,
        });
        match value {
            Value::Null => {}
            Value::Int(bits) => key.extend(bits.to_be_bytes()),
            Value::Real(real) => key.extend(ordered_real(*real + 0.0)),
            Value::Decimal(decimal) => decimal.append_sort_key(key),
            Value::Bytes(bytes) => {
                let start = key.len();
                // A damaged document or vector sorts last, and is reported when it is read.
                if self.append_bytes(bytes, key).is_err() {
                    key.truncate(start);
                    key.push(u8::MAX);
                    encode_bytes(bytes, key);
                }
            }
        }
    }

    /// Compares two values like their keys, mostly without encoding them.
    pub(crate) fn compare(self, left: &Value, right: &Value) -> Ordering {
        match (left, right) {
            (Value::Int(left), Value::Int(right)) => {
                widen(*left, self.is_unsigned).cmp(&widen(*right, self.is_unsigned))
            }
            (Value::Real(left), Value::Real(right)) => (left + 0.0).total_cmp(&(right + 0.0)),
            (Value::Decimal(left), Value::Decimal(right)) => left.cmp(right),
            (Value::Bytes(left), Value::Bytes(right))
                if matches!(self.sql, SqlType::Char | SqlType::Text) =>
            {
                self.collation.compare(left, right)
            }
            _ => {
                let mut keys = [Vec::new(), Vec::new()];
                self.append(left, &mut keys[0]);
                self.append(right, &mut keys[1]);
                keys[0].cmp(&keys[1])
            }
        }
    }

    fn append_bytes(self, bytes: &[u8], key: &mut Vec<u8>) -> Result<()> {
        match self.sql {
            SqlType::Json => order::append_sort_key(Json::decode(bytes)?, key)?,
            SqlType::Vector => Vector::decode(bytes)?.append_sort_key(key),
            _ => encode_bytes(&self.collation.sort_key(bytes), key),
        }
        Ok(())
    }
}

/// Reverses the order of sort keys.
pub(crate) fn invert(key: &mut [u8]) {
    for byte in key {
        *byte = !*byte;
    }
}
