//! Order and containment of values.

use std::cmp::Ordering;

use kiva_base::codec::encode_bytes;

use super::Json;
use crate::codec::datum::ordered_real;
use crate::error::Result;
use crate::types::SqlType;

/// Distance below which TiDB takes a double for equal to an integer.
const TOLERANCE: f64 = 1e-8;

impl Json<'_> {
    /// Returns the result of `JSON_TYPE`.
    pub(crate) fn type_name(self) -> &'static str {
        self.class().1
    }

    /// Returns the rank of the type, which decides between unlike values, and its name.
    fn class(self) -> (u8, &'static str) {
        match self {
            Self::Null => (1, "NULL"),
            Self::Int(_) => (2, "INTEGER"),
            Self::Unsigned(_) => (2, "UNSIGNED INTEGER"),
            Self::Double(_) => (2, "DOUBLE"),
            Self::String(_) => (3, "STRING"),
            Self::Object(_) => (4, "OBJECT"),
            Self::Array(_) => (5, "ARRAY"),
            Self::Bool(_) => (6, "BOOLEAN"),
            Self::Time(SqlType::Date, _) => (7, "DATE"),
            Self::Duration(_) => (8, "TIME"),
            Self::Time(..) => (9, "DATETIME"),
            Self::Opaque(15 | 249..=254, _) => (12, "BLOB"),
            Self::Opaque(16, _) => (11, "BIT"),
            Self::Opaque(..) => (10, "OPAQUE"),
        }
    }

    pub(crate) fn integer(self) -> Option<i128> {
        match self {
            Self::Int(int) => Some(int.into()),
            Self::Unsigned(int) => Some(int.into()),
            _ => None,
        }
    }
}

/// Compares arrays by their elements, and objects by their size and then their members.
pub(crate) fn compare(left: Json<'_>, right: Json<'_>) -> Result<Ordering> {
    let to_integer = |real: f64, other: Json<'_>| {
        let distance = real - other.integer().unwrap_or_default() as f64;
        if distance.abs() < TOLERANCE { Ordering::Equal } else { distance.total_cmp(&0.0) }
    };
    let is_unequal = |it: &Result<Ordering>| !matches!(it, Ok(Ordering::Equal));
    Ok(match (left, right) {
        _ if left.class().0 != right.class().0 => left.class().0.cmp(&right.class().0),
        (Json::Bool(left), Json::Bool(right)) => left.cmp(&right),
        (Json::Double(left), Json::Double(right)) => (left + 0.0).total_cmp(&(right + 0.0)),
        (Json::Double(left), _) => to_integer(left, right),
        (_, Json::Double(right)) => to_integer(right, left).reverse(),
        (Json::String(left), Json::String(right))
        | (Json::Opaque(_, left), Json::Opaque(_, right)) => left.cmp(right),
        (Json::Time(_, left), Json::Time(_, right)) => left.pack().cmp(&right.pack()),
        (Json::Duration(left), Json::Duration(right)) => left.cmp(&right),
        (Json::Array(left), Json::Array(right)) => {
            let pairs = left.values().zip(right.values());
            let first = pairs.map(|(left, right)| compare(left?, right?)).find(is_unequal);
            first.transpose()?.unwrap_or(left.count.cmp(&right.count))
        }
        (Json::Object(left), Json::Object(right)) if left.count != right.count => {
            left.count.cmp(&right.count)
        }
        (Json::Object(left), Json::Object(right)) => {
            let mut orders = left.members().zip(right.members()).map(|(left, right)| {
                let (left_key, left) = left?;
                let (right_key, right) = right?;
                Ok(left_key.cmp(right_key).then(compare(left, right)?))
            });
            orders.find(is_unequal).transpose()?.unwrap_or(Ordering::Equal)
        }
        _ => left.integer().cmp(&right.integer()),
    })
}

pub(crate) fn are_equal(left: Json<'_>, right: Json<'_>) -> Result<bool> {
    Ok(compare(left, right)?.is_eq())
}

/// Appends bytes that have the order of [`compare`], but without its tolerance, which is not
/// transitive.
pub(crate) fn append_sort_key(value: Json<'_>, key: &mut Vec<u8>) -> Result<()> {
    key.push(value.class().0);
    match value {
        Json::Null => {}
        Json::Int(int) => append_integer(int.into(), key),
        Json::Unsigned(int) => append_integer(int.into(), key),
        Json::Double(real) => append_number(real, 0, key),
        Json::Bool(is_true) => key.push(is_true.into()),
        Json::String(bytes) | Json::Opaque(_, bytes) => encode_bytes(bytes, key),
        Json::Time(_, time) => key.extend(time.pack().to_be_bytes()),
        Json::Duration(nanos) => key.extend((nanos ^ i64::MIN).to_be_bytes()),
        Json::Array(array) => {
            array.values().try_for_each(|element| append_sort_key(element?, key))?;
            key.push(0);
        }
        Json::Object(object) => {
            key.extend((object.count as u32).to_be_bytes());
            for member in object.members() {
                let (name, value) = member?;
                encode_bytes(name, key);
                append_sort_key(value, key)?;
            }
        }
    }
    Ok(())
}

fn append_integer(int: i128, key: &mut Vec<u8>) {
    append_number(int as f64, (int - int as f64 as i128) as i16, key);
}

/// Appends the nearest double, and the small rest that only a large integer has.
fn append_number(nearest: f64, rest: i16, key: &mut Vec<u8>) {
    key.extend(ordered_real(nearest + 0.0));
    key.extend((rest ^ i16::MIN).to_be_bytes());
}

/// `JSON_CONTAINS`.
pub(crate) fn contains(whole: Json<'_>, part: Json<'_>) -> Result<bool> {
    match (whole, part) {
        (Json::Object(whole), Json::Object(part)) => all(part.members(), |(key, value)| {
            whole.get(key)?.map_or(Ok(false), |found| contains(found, value))
        }),
        (Json::Array(_), Json::Array(part)) => all(part.values(), |it| contains(whole, it)),
        (Json::Array(whole), _) => any(whole.values(), |it| contains(it, part)),
        _ => are_equal(whole, part),
    }
}

/// `MEMBER OF`.
pub(crate) fn is_member(value: Json<'_>, of: Json<'_>) -> Result<bool> {
    match of {
        Json::Array(array) => any(array.values(), |it| are_equal(it, value)),
        _ => are_equal(of, value),
    }
}

fn any<T>(
    items: impl Iterator<Item = Result<T>>,
    test: impl Fn(T) -> Result<bool>,
) -> Result<bool> {
    items.map(|item| test(item?)).find(|it| !matches!(it, Ok(false))).unwrap_or(Ok(false))
}

fn all<T>(
    items: impl Iterator<Item = Result<T>>,
    test: impl Fn(T) -> Result<bool>,
) -> Result<bool> {
    Ok(!any(items, |item| Ok(!test(item)?))?)
}
