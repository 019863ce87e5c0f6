//! Casts to times and durations, and from them to numbers.

use bytes::Bytes;

use super::tolerate;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result, code};
use crate::expr::EvalType;
use crate::expr::kernel::{Kernel, total, unary};
use crate::time::duration::{self, MICROSECOND, Parsed};
use crate::time::{Interval, Parser, SECOND, Time, resolution};
use crate::types::{FieldType, SqlType};

/// Instants that a `TIMESTAMP` can hold.
const TIMESTAMPS: std::ops::Range<i64> = SECOND..(1 << 31) * SECOND;

/// Returns a cast whose result needs no fitting to a length: any but those to decimals and strings.
pub(in crate::expr) fn kernel(from: &FieldType, to: &FieldType) -> Result<Kernel> {
    let from = from.clone();
    let to = to.clone();
    Ok(match (EvalType::of(&from), EvalType::of(&to)) {
        (_, EvalType::Time) => return to_time(from, to),
        (_, EvalType::Duration) => return to_duration(&from, to.fraction_digits()),
        (EvalType::Time, EvalType::Int) => unary(move |packed: &i64, context| {
            Ok(Some(Time::unpack(*packed).round(0, &context.zone)?.to_number(from.sql)))
        }),
        (EvalType::Duration, EvalType::Int) if to.sql == SqlType::Year => {
            unary(|nanos: &i64, context| Ok(Some(today_at(*nanos, context)?.year.cast_signed())))
        }
        (EvalType::Duration, EvalType::Int) => {
            total(|nanos: &i64| duration::to_number(duration::round(*nanos, 0)).0)
        }
        (EvalType::Time | EvalType::Duration, EvalType::Real) => {
            total(move |value: &i64| to_decimal(*value, &from).to_f64())
        }
        _ => return Err(unsupported(&from)),
    })
}

/// Returns the number that the digits of a time or a duration spell.
pub(in crate::expr) fn to_decimal(value: i64, of: &FieldType) -> Decimal {
    let ((whole, micros), digits) = match (of.sql, Time::unpack(value)) {
        (SqlType::Duration, _) => (duration::to_number(value), of.fraction_digits()),
        (sql, time) if sql == SqlType::Date || time.is_zero() => ((time.to_number(sql), 0), 0),
        (sql, time) => ((time.to_number(sql), time.micros.cast_signed()), of.fraction_digits()),
    };
    let unscaled = i128::from(whole) * i128::from(SECOND) + i128::from(micros);
    Decimal::from_unscaled(unscaled / i128::from(resolution(digits)), digits)
}

/// Casts a string to a type of time, in the zone of the session.
pub(super) fn parse_time(
    text: &[u8],
    to: &FieldType,
    context: &mut Context,
) -> Result<Option<Time>> {
    let mut parser = Parser::new(&context.zone, to.fraction_digits());
    let parsed = parser.text(text);
    if parser.is_truncated {
        warn_of_rest(text, context);
    }
    fit(parsed, to, context)
}

/// Casts a string to nanoseconds.
fn parse_duration(text: &[u8], digits: u8, context: &mut Context) -> Result<Option<i64>> {
    Ok(match read_duration(text, digits, context)? {
        Parsed::Exact(nanos) | Parsed::Truncated(nanos) => Some(nanos),
        Parsed::Invalid => None,
    })
}

/// Returns the time that is so many nanoseconds after the last midnight.
pub(super) fn today_at(nanos: i64, context: &Context) -> Result<Time> {
    context.zone.time_at(context.now_micros)?.date().plus(Interval::micros(nanos / MICROSECOND))
}

/// Casts a time to another type of time.
fn convert_time(time: Time, to: &FieldType, context: &mut Context) -> Result<Option<Time>> {
    let fitted = fit(Ok(time), to, context)?;
    fitted.map(|time| time.round(to.fraction_digits(), &context.zone)).transpose()
}

fn to_time(from: FieldType, to: FieldType) -> Result<Kernel> {
    let packed = |time: Result<Option<Time>>| time.map(|time| time.map(Time::pack));
    let number = move |text: String, to: &FieldType, context: &mut Context| {
        let parser = Parser::new(&context.zone, to.fraction_digits());
        packed(fit(parser.number(&text, context.allows_incomplete_dates()), to, context))
    };
    Ok(match EvalType::of(&from) {
        EvalType::Int if from.sql == SqlType::Year => total(|year: &i64| {
            Time { year: (*year).clamp(0, 9999).cast_unsigned(), ..Time::default() }.pack()
        }),
        EvalType::Int => unary(move |number: &i64, context| {
            packed(fit(Time::from_number(*number).map(|(time, _)| time), &to, context))
        }),
        EvalType::Real => unary(move |it: &f64, context| number(it.to_string(), &to, context)),
        EvalType::Decimal => {
            unary(move |it: &Decimal, context| number(it.to_string(), &to, context))
        }
        EvalType::String => unary(move |it: &Bytes, context| packed(parse_time(it, &to, context))),
        // A stored value stays valid in its own type, whatever mode has allowed it.
        EvalType::Time if from.sql == to.sql => unary(move |it: &i64, context| {
            Ok(Some(Time::unpack(*it).round(to.fraction_digits(), &context.zone)?.pack()))
        }),
        EvalType::Time => {
            unary(move |it: &i64, context| packed(convert_time(Time::unpack(*it), &to, context)))
        }
        EvalType::Duration => unary(move |nanos: &i64, context| {
            packed(convert_time(today_at(*nanos, context)?, &to, context))
        }),
        EvalType::Json | EvalType::Vector => return Err(unsupported(&from)),
    })
}

fn to_duration(from: &FieldType, digits: u8) -> Result<Kernel> {
    let number = move |text: String, context: &mut Context| {
        Ok(match read_duration(text.as_bytes(), digits, context)? {
            Parsed::Exact(nanos) => Some(nanos),
            Parsed::Truncated(_) | Parsed::Invalid => None,
        })
    };
    Ok(match EvalType::of(from) {
        EvalType::Int => unary(|it: &i64, context| tolerate(duration::from_number(*it), context)),
        EvalType::Real => unary(move |it: &f64, context| number(it.to_string(), context)),
        EvalType::Decimal => unary(move |it: &Decimal, context| number(it.to_string(), context)),
        EvalType::String => unary(move |it: &Bytes, context| parse_duration(it, digits, context)),
        EvalType::Time => total(move |it: &i64| duration::from_time(Time::unpack(*it), digits)),
        EvalType::Duration => total(move |nanos: &i64| duration::round(*nanos, digits)),
        EvalType::Json | EvalType::Vector => return Err(unsupported(from)),
    })
}

fn unsupported(from: &FieldType) -> Error {
    Error::Unsupported(format!("this cast from {:?}", from.sql))
}

/// Checks a time against the range of a type. A `DATE` then loses its time of day.
fn fit(time: Result<Time>, to: &FieldType, context: &mut Context) -> Result<Option<Time>> {
    let checked = time.and_then(|time| match to.sql {
        SqlType::Timestamp if !time.is_zero() => fit_timestamp(time, context),
        SqlType::Date => time.check(context.allows_incomplete_dates()).map(Time::date),
        _ => time.check(context.allows_incomplete_dates()),
    });
    tolerate(checked, context)
}

fn fit_timestamp(time: Time, context: &mut Context) -> Result<Time> {
    let instant = context.zone.nearest_instant(time)?.filter(|it| TIMESTAMPS.contains(it));
    let nearest = context.zone.time_at(instant.ok_or_else(|| time.nonexistent())?)?;
    if nearest != time {
        context.warn(code::SKIPPED_TIMESTAMP, context.zone.skipped(time));
    }
    Ok(nearest)
}

/// Parses a duration, and reports all but an exact one.
fn read_duration(text: &[u8], digits: u8, context: &mut Context) -> Result<Parsed> {
    let mut parser = Parser::new(&context.zone, 6);
    let parsed = parser.duration(text, digits, context.allows_incomplete_dates());
    if parser.is_truncated {
        warn_of_rest(text.trim_ascii(), context);
    }
    if !matches!(parsed, Parsed::Exact(_)) {
        context.incorrect("time", text)?;
    }
    Ok(parsed)
}

/// Reports text after a time. That is a warning even in a strict statement.
fn warn_of_rest(text: &[u8], context: &mut Context) {
    context.warn(code::TRUNCATED_WRONG_VALUE, Error::truncated("datetime", text).to_string());
}
