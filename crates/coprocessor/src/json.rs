//! JSON documents in TiDB's binary form, which are read in place.
//!
//! ```text
//!  document   type │ value
//!  array      count(4) │ size(4) │ { type │ offset(4) } │ values
//!  object     count(4) │ size(4) │ { offset(4) │ size(2) } │ { type │ offset(4) } │ keys │ values
//! ```
//!
//! Numbers are little-endian, offsets count from the start of their array or object, and keys
//! ascend bytewise. `null`, `true` and `false` take the place of their offset.
//!
//! A lookup checks only the bytes that it touches. A walk also checks that values do not overlap
//! and are not nested too deeply, so it takes linear time and a bounded stack on any bytes.

pub(crate) mod edit;
mod grammar;
pub(crate) mod order;
mod parse;
mod path;
mod print;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use kiva_base::codec::{decode_varint, encode_varint};

use crate::error::{Error, Result, code};
use crate::limits::{JSON_DEPTH_MAX, JSON_SIZE_MAX, MEMORY_MAX};
use crate::time::Time;
use crate::types::{FieldType, SqlType};
pub(crate) use grammar::is_valid;
pub(crate) use parse::{parse, unquote};
pub(crate) use path::{Path, extract};

const OBJECT: u8 = 0x01;
const ARRAY: u8 = 0x03;
const LITERAL: u8 = 0x04;
const INT: u8 = 0x09;
const UNSIGNED: u8 = 0x0A;
const DOUBLE: u8 = 0x0B;
const STRING: u8 = 0x0C;
const OPAQUE: u8 = 0x0D;
const DATE: u8 = 0x0E;
const DATETIME: u8 = 0x0F;
const TIMESTAMP: u8 = 0x10;
const DURATION: u8 = 0x11;

const HEADER_SIZE: usize = 8;
const KEY_ENTRY_SIZE: usize = 6;
const VALUE_ENTRY_SIZE: usize = 5;

/// Most values that are held apart from their document, so that they fit the memory of a request.
const VALUES_MAX: usize = MEMORY_MAX / size_of::<Member<'_>>();

const MALFORMED: Error = Error::Malformed("JSON");
const TOO_LARGE: Error = Error::TooLarge { what: "JSON document", limit: JSON_SIZE_MAX };

/// Value in a document.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Json<'a> {
    Null,
    Bool(bool),
    Int(i64),
    Unsigned(u64),
    Double(f64),
    String(&'a [u8]),
    /// Binary string, with MySQL's code of its type.
    Opaque(u8, &'a [u8]),
    /// Date, datetime or timestamp, without a zone.
    Time(SqlType, Time),
    /// Nanoseconds.
    Duration(i64),
    Array(Container<'a>),
    Object(Container<'a>),
}

/// Array or object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Container<'a> {
    bytes: &'a [u8],
    count: usize,
    /// Offset of the first entry of a value.
    entries: usize,
    /// Number of containers around this one.
    depth: usize,
}

/// Key and value in an object.
pub(crate) type Member<'a> = (&'a [u8], Json<'a>);

impl<'a> Json<'a> {
    pub(crate) fn decode(document: &'a [u8]) -> Result<Self> {
        Ok(Self::split(document)?.0)
    }

    /// Decodes the document at the start of `input`, and returns it with the rest.
    pub(crate) fn split(input: &'a [u8]) -> Result<(Self, &'a [u8])> {
        let (kind, value) = input.split_first().ok_or(MALFORMED)?;
        Self::read(*kind, value, 0).ok_or(MALFORMED)
    }

    fn read(kind: u8, input: &'a [u8], depth: usize) -> Option<(Self, &'a [u8])> {
        let word = || input.split_first_chunk().map(|(it, rest)| (u64::from_le_bytes(*it), rest));
        let string = |input: &'a [u8]| {
            let (size, rest) = decode_varint(input).ok()?;
            rest.split_at_checked(size.try_into().ok()?)
        };
        let time = |sql| word().map(|(it, rest)| (Self::Time(sql, read_time(it)), rest));
        match kind {
            OBJECT => Container::read(input, KEY_ENTRY_SIZE, depth, Self::Object),
            ARRAY => Container::read(input, 0, depth, Self::Array),
            LITERAL => match input.split_first()? {
                (0, rest) => Some((Self::Null, rest)),
                (literal, rest) => Some((Self::Bool(*literal == 1), rest)),
            },
            INT => word().map(|(it, rest)| (Self::Int(it.cast_signed()), rest)),
            UNSIGNED => word().map(|(it, rest)| (Self::Unsigned(it), rest)),
            DOUBLE => word().map(|(it, rest)| (Self::Double(f64::from_bits(it)), rest)),
            STRING => string(input).map(|(it, rest)| (Self::String(it), rest)),
            OPAQUE => string(input.get(1..)?).map(|(it, rest)| (Self::Opaque(input[0], it), rest)),
            DATE => time(SqlType::Date),
            DATETIME => time(SqlType::DateTime),
            TIMESTAMP => time(SqlType::Timestamp),
            DURATION => Some((Self::Duration(word()?.0.cast_signed()), input.get(12..)?)),
            _ => None,
        }
    }

    /// Returns the value as a document of its own.
    pub(crate) fn encode(self) -> Bytes {
        let mut document = Vec::with_capacity(self.size_max() + 1);
        document.push(0);
        document[0] = self.append(&mut document);
        document.into()
    }

    fn size_max(self) -> usize {
        match self {
            Self::String(bytes) | Self::Opaque(_, bytes) => bytes.len() + 6,
            Self::Array(it) | Self::Object(it) => it.bytes.len(),
            _ => 12,
        }
    }

    /// Appends the value, and returns its type.
    fn append(self, out: &mut Vec<u8>) -> u8 {
        let string = |bytes: &[u8], out: &mut Vec<u8>| {
            encode_varint(bytes.len() as u64, out);
            out.extend_from_slice(bytes);
        };
        match self {
            Self::Null => out.push(0),
            Self::Bool(is_true) => out.push(if is_true { 1 } else { 2 }),
            Self::Int(int) => out.extend(int.to_le_bytes()),
            Self::Unsigned(int) => out.extend(int.to_le_bytes()),
            Self::Double(real) => out.extend(real.to_le_bytes()),
            Self::String(bytes) => string(bytes, out),
            Self::Opaque(code, bytes) => {
                out.push(code);
                string(bytes, out);
            }
            // The lowest bits, which tell the type in a chunk, are zero for a plain datetime.
            Self::Time(_, time) => {
                out.extend(time.to_chunk(&FieldType::new(SqlType::DateTime)).to_le_bytes());
            }
            // A duration has all six digits of its fraction.
            Self::Duration(nanos) => out.extend(nanos.to_le_bytes().iter().chain(&[6, 0, 0, 0])),
            Self::Array(it) | Self::Object(it) => out.extend_from_slice(it.bytes),
        }
        self.kind()
    }

    fn kind(self) -> u8 {
        match self {
            Self::Null | Self::Bool(_) => LITERAL,
            Self::Int(_) => INT,
            Self::Unsigned(_) => UNSIGNED,
            Self::Double(_) => DOUBLE,
            Self::String(_) => STRING,
            Self::Opaque(..) => OPAQUE,
            Self::Time(SqlType::Date, _) => DATE,
            Self::Time(SqlType::Timestamp, _) => TIMESTAMP,
            Self::Time(..) => DATETIME,
            Self::Duration(_) => DURATION,
            Self::Array(_) => ARRAY,
            Self::Object(_) => OBJECT,
        }
    }

    pub(crate) fn container(self) -> Option<Container<'a>> {
        if let Self::Array(it) | Self::Object(it) = self { Some(it) } else { None }
    }

    /// Returns the elements of an array. Any other value is its own only element.
    pub(crate) fn elements(self) -> Result<Vec<Self>> {
        let Self::Array(array) = self else { return Ok(vec![self]) };
        check_count(array.count)?;
        array.values().collect()
    }

    /// Fails if a value is nested more deeply than TiDB allows.
    pub(crate) fn check_depth(self) -> Result<()> {
        match self.container() {
            Some(it) if it.depth >= JSON_DEPTH_MAX && it.count > 0 => Err(too_deep()),
            Some(it) => it.values().try_for_each(|value| value?.check_depth()),
            None => Ok(()),
        }
    }
}

impl<'a> Container<'a> {
    fn read(
        input: &'a [u8],
        key_entry_size: usize,
        depth: usize,
        variant: fn(Self) -> Json<'a>,
    ) -> Option<(Json<'a>, &'a [u8])> {
        let count = number_at(input, 0)?;
        let (bytes, rest) = input.split_at_checked(number_at(input, 4)?)?;
        let fits =
            count <= bytes.len().checked_sub(HEADER_SIZE)? / (key_entry_size + VALUE_ENTRY_SIZE);
        let entries = || HEADER_SIZE + count * key_entry_size;
        fits.then(|| (variant(Self { bytes, count, entries: entries(), depth }), rest))
    }

    pub(crate) fn count(self) -> usize {
        self.count
    }

    pub(crate) fn values(self) -> impl Iterator<Item = Result<Json<'a>>> {
        let mut free = self.entries + self.count * VALUE_ENTRY_SIZE;
        (0..self.count).map(move |position| self.value_from(position, &mut free))
    }

    /// Returns the members of an object.
    fn members(self) -> impl Iterator<Item = Result<Member<'a>>> {
        let mut room = self.bytes.len();
        self.values().enumerate().map(move |(position, value)| {
            let key = self.key(position)?;
            room = room.checked_sub(key.len()).ok_or(MALFORMED)?;
            Ok((key, value?))
        })
    }

    fn value(self, position: usize) -> Result<Json<'a>> {
        self.value_from(position, &mut { HEADER_SIZE })
    }

    /// Returns a value that must not start before `free`, and moves that offset past it.
    fn value_from(self, position: usize, free: &mut usize) -> Result<Json<'a>> {
        // Merges and extractions add levels that TiDB does not check.
        if self.depth >= 2 * JSON_DEPTH_MAX {
            return Err(too_deep());
        }
        let mut read = || {
            let entry = self.bytes.get(self.entries + position * VALUE_ENTRY_SIZE..)?;
            let (&kind, entry) = entry.split_first()?;
            if kind == LITERAL {
                return Some(Json::read(kind, entry, 0)?.0);
            }
            let offset = number_at(entry, 0).filter(|offset| offset >= free)?;
            let (value, rest) = Json::read(kind, self.bytes.get(offset..)?, self.depth + 1)?;
            *free = self.bytes.len() - rest.len();
            Some(value)
        };
        read().ok_or(MALFORMED)
    }

    fn key(self, position: usize) -> Result<&'a [u8]> {
        let read = || {
            let entry = self.bytes.get(HEADER_SIZE + position * KEY_ENTRY_SIZE..)?;
            let size = u16::from_le_bytes(*entry.get(4..)?.first_chunk()?);
            self.bytes.get(number_at(entry, 0)?..)?.get(..size.into())
        };
        read().ok_or(MALFORMED)
    }

    /// Searches a key of an object.
    fn position(self, key: &[u8]) -> Result<Option<usize>> {
        let mut start = 0;
        let mut end = self.count;
        while start < end {
            let middle = start.midpoint(end);
            match self.key(middle)?.cmp(key) {
                std::cmp::Ordering::Less => start = middle + 1,
                std::cmp::Ordering::Equal => return Ok(Some(middle)),
                std::cmp::Ordering::Greater => end = middle,
            }
        }
        Ok(None)
    }

    fn get(self, key: &[u8]) -> Result<Option<Json<'a>>> {
        self.position(key)?.map(|position| self.value(position)).transpose()
    }
}

/// Encodes an array.
pub(crate) fn array(elements: &[Json<'_>]) -> Result<Bytes> {
    build(ARRAY, &[], elements)
}

/// Encodes an object. Of several members with one key, the last counts.
pub(crate) fn object(mut members: Vec<Member<'_>>) -> Result<Bytes> {
    members.reverse();
    members.sort_by_key(|(key, _)| *key);
    members.dedup_by_key(|(key, _)| *key);
    let (keys, values): (Vec<_>, Vec<_>) = members.into_iter().unzip();
    build(OBJECT, &keys, &values)
}

fn build(kind: u8, keys: &[&[u8]], values: &[Json<'_>]) -> Result<Bytes> {
    let entries = HEADER_SIZE + keys.len() * KEY_ENTRY_SIZE;
    let data = entries + values.len() * VALUE_ENTRY_SIZE;
    let sizes = keys.iter().map(|it| it.len()).chain(values.iter().map(|it| it.size_max()));
    let size_max = sizes.fold(data, usize::saturating_add);
    if size_max > JSON_SIZE_MAX {
        return Err(TOO_LARGE);
    }
    let mut out = Vec::with_capacity(1 + size_max);
    out.push(kind);
    out.resize(1 + data, 0);
    // Offsets do not count the type of the document.
    let end = |out: &[u8]| (out.len() as u32 - 1).to_le_bytes();
    let put = |out: &mut [u8], offset: usize, bytes: &[u8]| {
        out[1 + offset..][..bytes.len()].copy_from_slice(bytes);
    };
    for (key, entry) in keys.iter().zip((HEADER_SIZE..).step_by(KEY_ENTRY_SIZE)) {
        let offset = end(&out);
        let size = u16::try_from(key.len()).map_err(|_| key_too_long())?;
        put(&mut out, entry, &offset);
        put(&mut out, entry + 4, &size.to_le_bytes());
        out.extend_from_slice(key);
    }
    for (value, entry) in values.iter().zip((entries..).step_by(VALUE_ENTRY_SIZE)) {
        let mut offset = end(&out);
        let kind = value.append(&mut out);
        if let Some(literal) = out.pop_if(|_| kind == LITERAL) {
            offset = [literal, 0, 0, 0];
        }
        put(&mut out, entry, &[kind]);
        put(&mut out, entry + 1, &offset);
    }
    let header = [(values.len() as u32).to_le_bytes(), end(&out)];
    put(&mut out, 0, header.as_flattened());
    Ok(out.into())
}

/// Decodes the fields of a time, which are laid out as in a chunk.
fn read_time(word: u64) -> Time {
    let bits = |from: u32, count: u32| word >> from & ((1 << count) - 1);
    let year = bits(50, 14);
    let month = bits(46, 4);
    let day = bits(41, 5);
    let hour = bits(36, 5);
    let minute = bits(30, 6);
    let second = bits(24, 6);
    let micros = bits(4, 20);
    Time { year, month, day, hour, minute, second, micros }
}

fn number_at(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?) as usize)
}

fn check_count(values: usize) -> Result<()> {
    if values > VALUES_MAX {
        Err(Error::TooLarge { what: "list of JSON values", limit: MEMORY_MAX })
    } else {
        Ok(())
    }
}

fn too_deep() -> Error {
    Error::sql(code::JSON_TOO_DEEP, "The JSON document exceeds the maximum depth.")
}

fn key_too_long() -> Error {
    let message = "TiDB does not yet support JSON objects with the key length >= 65536";
    Error::sql(code::JSON_KEY_TOO_LONG, message)
}
