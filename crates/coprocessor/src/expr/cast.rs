//! Casts between numbers and strings, and the choice among all casts.

use bytes::Bytes;
use prost::Message;

use super::kernel::{Call, Kernel, unary};
use super::string::character_starts;
use super::{EvalType, date};
use crate::column::Element;
use crate::context::Context;
use crate::decimal::{Decimal, SCALE_MAX};
use crate::error::{Error, Result, code};
use crate::limits::CAST_LENGTH_MAX;
use crate::time::{Time, duration};
use crate::tipb::InUnionMetadata;
use crate::types::{FieldType, SqlType, narrow, widen};

pub(super) fn compile(call: &mut Call<'_>, from: EvalType) -> Result<Kernel> {
    let [from] = call.expect([from])?;
    kernel(&from, &call.result, InUnionMetadata::decode(call.metadata)?.in_union)
}

/// Returns the cast. In a `UNION`, a negative number becomes an unsigned zero.
pub(super) fn kernel(from: &FieldType, to: &FieldType, in_union: bool) -> Result<Kernel> {
    use EvalType::{Decimal as Exact, Duration, Int, Real, String};
    if from.sql == SqlType::Json || to.sql == SqlType::Json {
        return super::json::cast::kernel(from, to);
    }
    let target = Target { to: to.clone(), stops_at_zero: in_union && to.is_unsigned };
    let (from, is_unsigned) = (from.clone(), from.is_unsigned);
    // As in TiDB, a negative integer wraps if it becomes any unsigned number.
    let wraps = is_unsigned || to.is_unsigned && !in_union;
    Ok(match (EvalType::of(&from), EvalType::of(to)) {
        (Int, Int) => cast(target, move |to, bits: &i64, _| {
            Ok(if to.stops_at_zero && !is_unsigned { *bits.max(&0) } else { *bits })
        }),
        (Int, Real) => {
            cast(target, move |to, bits: &i64, _| Ok(to.real(widen(*bits, wraps) as f64)))
        }
        (Int, Exact) => cast(target, move |to, bits: &i64, context| {
            to.decimal(widen(*bits, wraps).into(), context)
        }),
        (Int, String) => cast(target, move |to, bits: &i64, context| match (from.sql, bits) {
            (SqlType::Year, 0) => to.string("0000", context),
            _ => to.string(widen(*bits, is_unsigned).to_string(), context),
        }),
        (Real, Int) => cast(target, |to, real: &f64, context| {
            let int = real.round_ties_even() as i128;
            match int < 0 && to.to.is_unsigned && !to.stops_at_zero {
                true => to.int(int, context).map(|_| int.max(i64::MIN.into()) as i64),
                false => to.int(int, context),
            }
        }),
        (Real, Real) => cast(target, |to, real: &f64, _| Ok(to.real(*real))),
        (Real, Exact) => {
            cast(target, |to, real: &f64, context| to.parse(&real.to_string(), context))
        }
        (Real, String) => cast(target, move |to, real: &f64, context| match from.sql {
            SqlType::Float => to.string((*real as f32).to_string(), context),
            _ => to.string(real.to_string(), context),
        }),
        (Exact, Int) => cast(target, |to, it: &Decimal, context| to.int(it.to_i128(), context)),
        (Exact, Real) => cast(target, |to, it: &Decimal, _| Ok(to.real(it.to_f64()))),
        (Exact, Exact) => cast(target, |to, it: &Decimal, context| to.decimal(it.clone(), context)),
        (Exact, String) => {
            cast(target, |to, it: &Decimal, context| to.string(it.to_string(), context))
        }
        (String, Int) => cast(target, Target::parse_int),
        (String, Real) => cast(target, |to, text: &Bytes, context| {
            let real: f64 = number(text, "DOUBLE", context)?.parse().unwrap_or_default();
            if real.is_infinite() {
                context.incorrect("DOUBLE", text)?;
            }
            Ok(to.real(real.clamp(f64::MIN, f64::MAX)))
        }),
        (String, Exact) => cast(target, |to, text: &Bytes, context| {
            to.parse(number(text, "DECIMAL", context)?, context)
        }),
        (String, String) => {
            cast(target, |to, text: &Bytes, context| to.string(text.clone(), context))
        }
        (EvalType::Time, String) => cast(target, move |to, packed: &i64, context| {
            to.string(Time::unpack(*packed).to_text(&from), context)
        }),
        (Duration, String) => cast(target, move |to, nanos: &i64, context| {
            to.string(duration::to_text(*nanos, from.fraction_digits()), context)
        }),
        (EvalType::Time | Duration, Exact) => cast(target, move |to, value: &i64, context| {
            to.decimal(date::cast::to_decimal(*value, &from), context)
        }),
        (EvalType::Time | Duration, _) | (_, EvalType::Time | Duration) => {
            date::cast::kernel(&from, to)?
        }
        (from, to) => return Err(Error::Unsupported(format!("a cast from {from:?} to {to:?}"))),
    })
}

/// Returns the cast that cuts a string to the length of a type, but does not pad it.
pub(super) fn unpadded(to: &FieldType) -> Result<Kernel> {
    kernel(&FieldType::new(SqlType::Text), &FieldType { sql: SqlType::Text, ..to.clone() }, false)
}

fn cast<A: Element, R: Element>(
    target: Target,
    convert: impl Fn(&Target, &A, &mut Context) -> Result<R> + 'static,
) -> Kernel {
    unary(move |value, context| convert(&target, value, context).map(Some))
}

/// Type to which results are fitted.
struct Target {
    to: FieldType,
    stops_at_zero: bool,
}

impl Target {
    fn int(&self, int: i128, context: &mut Context) -> Result<i64> {
        let int = if self.stops_at_zero { int.max(0) } else { int };
        if let Some(bits) = narrow(int, self.to.is_unsigned) {
            return Ok(bits);
        }
        let message = format!("constant {int} overflows bigint");
        context.overflowed(Error::Sql { code: code::OUT_OF_RANGE, message })?;
        Ok(match self.to.is_unsigned {
            true => int.clamp(0, u64::MAX.into()) as i64,
            false => int.clamp(i64::MIN.into(), i64::MAX.into()) as i64,
        })
    }

    /// Parses an integer. One that fits 64 bits with the other sign keeps its bits.
    fn parse_int(&self, text: &Bytes, context: &mut Context) -> Result<i64> {
        let trimmed = text.trim_ascii();
        let sign = usize::from(matches!(trimmed, [b'+' | b'-', ..]));
        let size = sign + digits(&trimmed[sign..]);
        let magnitude = trimmed[sign..size].iter().fold(0_i128, |number, digit| {
            number.saturating_mul(10).saturating_add((digit - b'0').into())
        });
        let int = if trimmed.starts_with(b"-") { -magnitude } else { magnitude };
        let clamped =
            int.clamp(if self.stops_at_zero { 0 } else { i64::MIN.into() }, u64::MAX.into());
        if size == sign || size < trimmed.len() || clamped != int && !self.stops_at_zero {
            context.incorrect("INTEGER", trimmed)?;
        }
        Ok(clamped as i64)
    }

    fn real(&self, real: f64) -> f64 {
        if self.stops_at_zero { real.max(0.0) } else { real }
    }

    fn parse(&self, number: &str, context: &mut Context) -> Result<Decimal> {
        let decimal = match Decimal::parse(number) {
            Some(decimal) => decimal,
            None => {
                context.incorrect("DECIMAL", number.as_bytes())?;
                Decimal::largest(81, 0, number.starts_with('-'))
            }
        };
        self.decimal(decimal, context)
    }

    fn decimal(&self, decimal: Decimal, context: &mut Context) -> Result<Decimal> {
        let decimal = if self.to.is_unsigned && decimal.is_negative() { 0.into() } else { decimal };
        let (Some(length), Some(scale)) = (self.to.length, self.to.scale) else {
            return Ok(decimal);
        };
        let (length, scale) = (length.min(81), scale.min(SCALE_MAX));
        let rounded = decimal.round(scale);
        if rounded.is_zero() || rounded.integer_digits() + usize::from(scale) <= length {
            return Ok(rounded);
        }
        context.overflowed(Error::out_of_range("DECIMAL", format_args!("({length}, {scale})")))?;
        Ok(Decimal::largest(length, scale, decimal.is_negative()))
    }

    /// Cuts a string to its length, and pads a `BINARY` with zeros.
    fn string(&self, text: impl Into<Bytes>, context: &mut Context) -> Result<Bytes> {
        let (text, is_binary) = (text.into(), self.to.collation_id.unsigned_abs() == 63);
        let Some(length) = self.to.length else { return Ok(text) };
        if is_binary && self.to.sql == SqlType::Char && text.len() < length {
            if length > CAST_LENGTH_MAX {
                return Err(Error::TooLarge { what: "padding of a cast", limit: CAST_LENGTH_MAX });
            }
            return Ok([&text[..], &vec![0; length - text.len()]].concat().into());
        }
        let end = match is_binary || text.len() <= length {
            true => length.min(text.len()),
            false => character_starts(&text).nth(length).unwrap_or(text.len()),
        };
        if end < text.len() {
            let count = if is_binary { text.len() } else { character_starts(&text).count() };
            let message = format!("Data Too Long, field len {length}, data len {count}");
            context.truncated(code::DATA_TOO_LONG, message)?;
        }
        Ok(text.slice(..end))
    }
}

fn digits(text: &[u8]) -> usize {
    text.iter().take_while(|byte| byte.is_ascii_digit()).count()
}

/// Returns the longest start of a text that is a number, and reports any rest.
pub(super) fn number<'a>(text: &'a [u8], name: &str, context: &mut Context) -> Result<&'a str> {
    let text = text.trim_ascii();
    let after_sign = |at: usize| at + usize::from(matches!(text.get(at), Some(b'+' | b'-')));
    let after_digits = |at: usize| at + digits(&text[at..]);
    let mut end = after_digits(after_sign(0));
    if text.get(end) == Some(&b'.') {
        end = after_digits(end + 1);
    }
    if !text[..end].iter().any(u8::is_ascii_digit) {
        end = 0;
    } else if matches!(text.get(end), Some(b'e' | b'E')) && digits(&text[after_sign(end + 1)..]) > 0
    {
        end = after_digits(after_sign(end + 1));
    }
    if end < text.len() {
        context.incorrect(name, text)?;
    }
    Ok(str::from_utf8(&text[..end]).ok().filter(|it| !it.is_empty()).unwrap_or("0"))
}
