//! Values as bytes that compare like them, for groups, orders and sets.

use kiva_base::codec::encode_bytes;

use crate::codec::datum::ordered_real;
use crate::collation::Collation;
use crate::column::Value;
use crate::error::{Error, Result};
use crate::types::{FieldType, SqlType};

/// Encoder of the sort keys of one type. No key is a prefix of another, and `NULL` is the smallest.
#[derive(Clone, Copy)]
pub(crate) struct SortKeyEncoder {
    is_unsigned: bool,
    collation: Collation,
}

impl SortKeyEncoder {
    pub(crate) fn new(field_type: &FieldType) -> Result<Self> {
        let collation = match field_type.sql {
            SqlType::Json | SqlType::Vector => {
                return Err(Error::Unsupported("comparisons of JSON and vectors".to_owned()));
            }
            _ if field_type.is_string() => field_type.collation()?,
            _ => Collation::Binary,
        };
        Ok(Self { is_unsigned: field_type.is_unsigned, collation })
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
            Value::Bytes(text) => encode_bytes(&self.collation.sort_key(text), key),
        }
    }
}

/// Reverses the order of sort keys.
pub(crate) fn invert(key: &mut [u8]) {
    key.iter_mut().for_each(|byte| *byte = !*byte);
}
