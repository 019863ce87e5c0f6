//! SQL types, and the four forms in which their values are held.

use std::rc::Rc;

use bytes::Bytes;

use crate::charset::Charset;
use crate::collation::Collation;
use crate::error::{Error, Result};
use crate::tipb;

/// Type of a column or an expression, as far as a store has to tell them apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SqlType {
    Int,
    Year,
    Bit,
    Float,
    Double,
    Decimal,
    Date,
    DateTime,
    /// NB: values of this type are in UTC, except while a function works on them.
    Timestamp,
    Duration,
    Enum,
    Set,
    /// `CHAR` or `BINARY`.
    Char,
    /// All other strings, and the type of `NULL`.
    Text,
    Json,
    Vector,
}

/// Form of the values of a column.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Storage {
    /// Also packed times, nanoseconds, and the numbers of enums and sets.
    Int,
    Real,
    Decimal,
    /// Also JSON and vectors in their binary forms.
    Bytes,
}

/// Type with its attributes.
#[derive(Clone, Debug)]
pub(crate) struct FieldType {
    pub(crate) sql: SqlType,
    /// MySQL's code of the type as it was declared, which JSON keeps with a value.
    pub(crate) code: u8,
    pub(crate) is_unsigned: bool,
    /// True for an integer that becomes `true` or `false` in JSON.
    pub(crate) is_boolean: bool,
    /// True if a cast to this type parses a string, instead of making it a JSON string.
    pub(crate) parses_json: bool,
    pub(crate) is_nullable: bool,
    /// Digits, characters or bits, if they are limited.
    pub(crate) length: Option<usize>,
    /// Digits after the point, if they are fixed.
    pub(crate) scale: Option<u8>,
    pub(crate) charset: Charset,
    pub(crate) collation_id: i32,
    /// Names of the values of an enum or a set.
    pub(crate) names: Rc<[Bytes]>,
}

const NOT_NULL_FLAG: u32 = 1;
const UNSIGNED_FLAG: u32 = 32;
const PARSE_TO_JSON_FLAG: u32 = 1 << 18;
const BOOLEAN_FLAG: u32 = 1 << 19;

impl FieldType {
    /// Creates a type without attributes.
    pub(crate) fn new(sql: SqlType) -> Self {
        Self {
            sql,
            code: 0,
            is_unsigned: false,
            is_boolean: false,
            parses_json: false,
            is_nullable: true,
            length: None,
            scale: None,
            charset: Charset::Binary,
            collation_id: 63,
            names: Rc::default(),
        }
    }

    pub(crate) fn decode(message: &tipb::FieldType) -> Result<Self> {
        let sql = match message.tp {
            1..=3 | 8 | 9 => SqlType::Int,
            4 => SqlType::Float,
            5 => SqlType::Double,
            7 => SqlType::Timestamp,
            10 | 14 => SqlType::Date,
            11 => SqlType::Duration,
            12 => SqlType::DateTime,
            13 => SqlType::Year,
            16 => SqlType::Bit,
            225 => SqlType::Vector,
            245 => SqlType::Json,
            246 => SqlType::Decimal,
            247 => SqlType::Enum,
            248 => SqlType::Set,
            254 => SqlType::Char,
            0 | 6 | 15 | 249..=253 | 255 => SqlType::Text,
            other => return Err(Error::Unsupported(format!("the type {other}"))),
        };
        let is_unsigned = match sql {
            SqlType::Bit | SqlType::Enum | SqlType::Set => true,
            SqlType::Duration => false,
            _ => message.flag & UNSIGNED_FLAG != 0,
        };
        Ok(Self {
            sql,
            code: message.tp as u8,
            is_unsigned,
            is_boolean: message.flag & BOOLEAN_FLAG != 0,
            parses_json: message.flag & PARSE_TO_JSON_FLAG != 0,
            is_nullable: message.flag & NOT_NULL_FLAG == 0,
            length: usize::try_from(message.flen).ok(),
            scale: u8::try_from(message.decimal).ok(),
            charset: Charset::from_name(&message.charset),
            // A cast to `BINARY` carries the collation of the connection.
            collation_id: match (sql, &message.charset[..]) {
                (SqlType::Char | SqlType::Text, b"binary") => 63,
                _ => message.collate,
            },
            names: if message.elems.is_empty() { Rc::default() } else { message.elems[..].into() },
        })
    }

    pub(crate) fn of_column(column: &tipb::ColumnInfo) -> Result<Self> {
        Self::decode(&tipb::FieldType {
            tp: column.tp,
            flag: column.flag.cast_unsigned(),
            flen: column.column_len,
            decimal: column.decimal,
            collate: column.collation,
            charset: Bytes::new(),
            elems: column.elems.clone(),
        })
    }

    pub(crate) fn storage(&self) -> Storage {
        match self.sql {
            SqlType::Float | SqlType::Double => Storage::Real,
            SqlType::Decimal => Storage::Decimal,
            SqlType::Char | SqlType::Text | SqlType::Json | SqlType::Vector => Storage::Bytes,
            _ => Storage::Int,
        }
    }

    pub(crate) fn is_string(&self) -> bool {
        matches!(self.sql, SqlType::Char | SqlType::Text)
    }

    /// Returns true for `BINARY`, `VARBINARY` and the blobs.
    pub(crate) fn is_binary_string(&self) -> bool {
        matches!(self.code, 15 | 249..=254) && self.collation_id.unsigned_abs() == 63
    }

    /// Returns true for a timestamp, also after its conversion to the zone of the session.
    pub(crate) fn is_declared_timestamp(&self) -> bool {
        self.code == 7
    }

    pub(crate) fn has_names(&self) -> bool {
        matches!(self.sql, SqlType::Enum | SqlType::Set)
    }

    pub(crate) fn is_time(&self) -> bool {
        matches!(self.sql, SqlType::Date | SqlType::DateTime | SqlType::Timestamp)
    }

    pub(crate) fn collation(&self) -> Result<Collation> {
        Collation::from_id(self.collation_id)
    }

    /// Returns the digits of the fraction of a second.
    pub(crate) fn fraction_digits(&self) -> u8 {
        self.scale.unwrap_or(0).min(6)
    }

    /// Returns the text of an enum or a set, or the bytes of a bit field.
    pub(crate) fn bytes_of(&self, number: i64) -> Bytes {
        match self.sql {
            SqlType::Enum => {
                let position = usize::try_from(number).ok().and_then(|it| it.checked_sub(1));
                position.and_then(|at| self.names.get(at)).cloned().unwrap_or_default()
            }
            SqlType::Set => {
                let members =
                    self.names.iter().zip(0..64).filter(|(_, bit)| number >> bit & 1 == 1);
                Vec::from_iter(members.map(|(name, _)| &name[..])).join(&b',').into()
            }
            _ => {
                let size = self.length.unwrap_or(64).div_ceil(8).clamp(1, 8);
                Bytes::copy_from_slice(&number.to_be_bytes()[8 - size..])
            }
        }
    }
}

/// Returns the number that the bits of a signed or unsigned integer stand for.
pub(crate) fn widen(bits: i64, is_unsigned: bool) -> i128 {
    if is_unsigned { bits.cast_unsigned().into() } else { bits.into() }
}

/// Returns the bits of a number, if a signed or unsigned integer can hold it.
pub(crate) fn narrow(number: i128, is_unsigned: bool) -> Option<i64> {
    (widen(number as i64, is_unsigned) == number).then_some(number as i64)
}
