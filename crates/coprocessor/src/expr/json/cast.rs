//! Casts from and to JSON.

use std::borrow::Cow;

use bytes::Bytes;

use super::bounded;
use crate::column::{Column, Element, Value};
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::expr::kernel::{Kernel, chain, total, unary};
use crate::expr::{EvalType, cast};
use crate::json::{self, Json};
use crate::limits::CAST_LENGTH_MAX;
use crate::time::{Time, duration};
use crate::types::{FieldType, SqlType, narrow};

/// Returns a cast of which at least one side is JSON.
pub(in crate::expr) fn kernel(from: &FieldType, to: &FieldType) -> Result<Kernel> {
    if to.sql == SqlType::Json { to_json(from.clone(), to) } else { from_json(to.clone()) }
}

fn to_json(from: FieldType, to: &FieldType) -> Result<Kernel> {
    Ok(match EvalType::of(&from) {
        EvalType::Int if from.is_boolean => total(|int: &i64| Json::Bool(*int != 0).encode()),
        EvalType::Int if from.is_unsigned || from.sql == SqlType::Year => {
            total(|bits: &i64| Json::Unsigned(bits.cast_unsigned()).encode())
        }
        EvalType::Int => total(|int: &i64| Json::Int(*int).encode()),
        EvalType::Real => total(|real: &f64| Json::Double(*real).encode()),
        EvalType::Decimal => total(|it: &Decimal| Json::Double(it.to_f64()).encode()),
        EvalType::String if from.is_binary_string() => opaque(&from)?,
        EvalType::String if to.parses_json => bounded(json::parse),
        EvalType::String => bounded(|text| Ok(Json::String(text).encode())),
        EvalType::Time => {
            let sql = if from.is_declared_timestamp() { SqlType::Timestamp } else { from.sql };
            total(move |packed: &i64| Json::Time(sql, Time::unpack(*packed)).encode())
        }
        EvalType::Duration => total(|nanos: &i64| Json::Duration(*nanos).encode()),
        EvalType::Json => total(Bytes::clone),
        EvalType::Vector => {
            return Err(Error::Unsupported("a cast of a vector to JSON".to_owned()));
        }
    })
}

/// Keeps a binary string as it is, and one of the type `BINARY` in its full length.
fn opaque(from: &FieldType) -> Result<Kernel> {
    let length = from.length.filter(|length| from.sql == SqlType::Char && *length > 0);
    if length > Some(CAST_LENGTH_MAX) {
        return Err(Error::TooLarge { what: "padding of a cast", limit: CAST_LENGTH_MAX });
    }
    let code = from.code;
    Ok(bounded(move |bytes| {
        let mut bytes = bytes.to_vec();
        bytes.resize(length.unwrap_or(bytes.len()), 0);
        Ok(Json::Opaque(code, &bytes).encode())
    }))
}

/// As in TiDB, a time or a duration of a document keeps its whole fraction, whatever the type.
fn from_json(to: FieldType) -> Result<Kernel> {
    let from = |sql| cast::kernel(&FieldType::new(sql), &to, false);
    Ok(match EvalType::of(&to) {
        EvalType::Int => {
            let round = from(SqlType::Double)?;
            each(move |value, context| match value {
                Json::Double(real) => apply(&round, real, context),
                Json::String(text) => parse_int(text, context).map(Some),
                _ => int(value, to.is_unsigned, context).map(Some),
            })
        }
        EvalType::Real => {
            let parse = from(SqlType::Text)?;
            each(move |value, context| real(value, &parse, context))
        }
        EvalType::Decimal => {
            let plain = FieldType::new(SqlType::Decimal);
            let [parse, from_real] = [SqlType::Text, SqlType::Double]
                .map(|sql| cast::kernel(&FieldType::new(sql), &plain, false));
            let parse = parse?;
            let from_real = from_real?;
            let exact = each(move |value, context| match value {
                Json::String(text) => apply(&parse, Bytes::copy_from_slice(text), context),
                Json::Double(real) => apply(&from_real, real, context),
                _ => Ok(Some(Decimal::from(integer(value, "DECIMAL", context)?))),
            });
            chain(exact, from(SqlType::Decimal)?)
        }
        EvalType::String => {
            let print = bounded(|document| Ok(Json::decode(document)?.to_text()?.into()));
            chain(print, cast::unpadded(&to)?)
        }
        EvalType::Time => {
            let parse = from(SqlType::Text)?;
            let from_duration = from(SqlType::Duration)?;
            each(move |value, context| match value {
                Json::Time(_, time) if to.sql == SqlType::Date => Ok(Some(time.date().pack())),
                Json::Time(_, time) => Ok(Some(time.pack())),
                Json::Duration(nanos) => apply(&from_duration, nanos, context),
                Json::String(text) => apply(&parse, unquoted(text), context),
                _ if to.sql == SqlType::Date => no_time(value, "date", context),
                _ => no_time(value, "datetime", context),
            })
        }
        EvalType::Duration => {
            let parse = from(SqlType::Text)?;
            each(move |value, context| match value {
                Json::Time(_, time) => Ok(Some(duration::from_time(time, 6))),
                Json::Duration(nanos) => Ok(Some(nanos)),
                Json::String(text) => Ok(apply(&parse, unquoted(text), context)?.or(Some(0))),
                _ => no_time(value, if context.is_filtering { "time" } else { "TIME" }, context),
            })
        }
        other => return Err(Error::Unsupported(format!("a cast from JSON to {other:?}"))),
    })
}

/// Returns the cast of JSON to a type of `TIME`, followed by another cast. As in TiDB, a duration
/// of a document has six digits in between, and a time is not rounded to those of its own type.
pub(in crate::expr) fn through_duration(time: FieldType, to: FieldType) -> Result<Kernel> {
    let first = from_json(time.clone())?;
    let declared = cast::kernel(&time, &to, false)?;
    let exact = cast::kernel(&FieldType { scale: Some(6), ..time.clone() }, &to, false)?;
    let digits = time.fraction_digits();
    Ok(Box::new(move |columns, rows, context| {
        let documents = Bytes::values(&columns[0])?;
        let durations = first(columns, rows, context)?;
        let value = |row| {
            let (Some(document), Value::Int(nanos)) = (documents.get(row), durations.get(row))
            else {
                return Ok(Value::Null);
            };
            let (second, nanos) = match (Json::decode(document)?, EvalType::of(&to)) {
                (Json::Duration(_), _) => (&exact, nanos),
                (_, EvalType::Duration) if to.fraction_digits() == digits => {
                    return Ok(Value::Int(nanos));
                }
                (_, EvalType::Int) if digits == 0 => (&declared, nanos - nanos % 1_000_000_000),
                _ => (&declared, nanos),
            };
            Ok(second(&[Cow::Owned(i64::column(vec![Some(nanos)]))], 1, context)?.get(0))
        };
        Column::collect(to.storage(), (0..rows).map(value))
    }))
}

fn each<R: Element>(
    convert: impl Fn(Json<'_>, &mut Context) -> Result<Option<R>> + 'static,
) -> Kernel {
    unary(move |document: &Bytes, context| convert(Json::decode(document)?, context))
}

/// Casts a scalar of a document like a value of its SQL type.
fn apply<A: Element, R: Element>(
    cast: &Kernel,
    value: A,
    context: &mut Context,
) -> Result<Option<R>> {
    let result = cast(&[Cow::Owned(A::column(vec![Some(value)]))], 1, context)?;
    Ok(R::values(&result)?.get(0).cloned())
}

fn unquoted(text: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&json::unquote(text).unwrap_or(text.into()))
}

fn no_time(value: Json<'_>, name: &str, context: &mut Context) -> Result<Option<i64>> {
    context.incorrect(name, value.to_text()?.as_bytes()).map(|()| None)
}

/// Returns an integer or a truth value as a number. Reports anything else, which counts as zero.
fn integer(value: Json<'_>, name: &str, context: &mut Context) -> Result<i128> {
    match (value, value.integer()) {
        (Json::Bool(is_true), _) => Ok(is_true.into()),
        (_, Some(int)) => Ok(int),
        _ => context.incorrect(name, value.to_text()?.as_bytes()).map(|()| 0),
    }
}

fn real(value: Json<'_>, parse: &Kernel, context: &mut Context) -> Result<Option<f64>> {
    match value {
        Json::Double(real) => Ok(Some(real)),
        Json::String(text) if text.trim_ascii().is_empty() => {
            context.incorrect("DOUBLE", b"").map(|()| Some(0.0))
        }
        Json::String(text) => apply(parse, Bytes::copy_from_slice(text), context),
        _ => Ok(Some(integer(value, "FLOAT", context)? as f64)),
    }
}

/// Clamps an integer to the type, but a negative one keeps its bits in an unsigned type.
fn int(value: Json<'_>, is_unsigned: bool, context: &mut Context) -> Result<i64> {
    let max = if is_unsigned { u64::MAX.into() } else { i128::from(i64::MAX) };
    let int = integer(value, "INTEGER", context)?;
    if int > max {
        context.overflowed(cast::constant_overflows(&int.to_string(), "bigint"))?;
    }
    Ok(int.min(max) as i64)
}

/// Rounds the number at the start of a text. Its sign, not the cast, decides whether it is signed.
fn parse_int(text: &[u8], context: &mut Context) -> Result<i64> {
    if text.trim_ascii().is_empty() {
        context.incorrect("DOUBLE", b"")?;
    }
    let number = cast::number(text, "DOUBLE", context)?;
    let is_unsigned = !text.starts_with(b"-");
    let rounded = Decimal::parse(number).map(|it| it.round(0));
    if let Some(bits) = rounded.as_ref().and_then(|it| narrow(it.to_i128(), is_unsigned)) {
        return Ok(bits);
    }
    // TiDB does not expand an exponent to more than 21 digits.
    let is_expanded = |it: &Decimal| it.integer_digits() <= 21 || !number.contains(['e', 'E']);
    context.overflowed(match rounded.filter(is_expanded) {
        Some(int) if is_unsigned => Error::out_of_range("BIGINT UNSIGNED", int),
        Some(int) => Error::out_of_range("BIGINT", int),
        None => Error::out_of_range("BIGINT", String::from_utf8_lossy(text.trim_ascii())),
    })?;
    Ok(match (is_unsigned, number.starts_with('-')) {
        (true, true) => 0,
        (true, false) => u64::MAX.cast_signed(),
        (false, _) => i64::MIN,
    })
}
