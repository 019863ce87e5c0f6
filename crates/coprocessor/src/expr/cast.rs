//! Casts between numbers and strings, and the choice among all casts.

mod numeral;
mod target;

use bytes::Bytes;
use prost::Message;

use super::kernel::{Call, Kernel, unary};
use super::{EvalType, date};
use crate::column::Element;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::time::{Time, duration};
use crate::tipb::InUnionMetadata;
use crate::types::{FieldType, SqlType, widen};
pub(super) use numeral::number;
use target::Target;
pub(super) use target::constant_overflows;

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
    let from = from.clone();
    let is_unsigned = from.is_unsigned;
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
        (Real, Int) => cast(target, |to, real: &f64, context| to.round_real(*real, context)),
        (Real, Real) => cast(target, |to, real: &f64, _| Ok(to.real(*real))),
        (Real, Exact) => cast(target, |to, real: &f64, context| to.real_to_decimal(*real, context)),
        (Real, String) => cast(target, move |to, real: &f64, context| {
            to.string(numeral::positional(*real, from.sql == SqlType::Float), context)
        }),
        (Exact, Int) => cast(target, Target::round_decimal),
        (Exact, Real) => cast(target, |to, it: &Decimal, _| Ok(to.real(it.to_f64()))),
        (Exact, Exact) => cast(target, |to, it: &Decimal, context| to.decimal(it.clone(), context)),
        (Exact, String) => cast(target, |to, it: &Decimal, context| {
            to.string(it.with_all_digits().to_string(), context)
        }),
        (String, Int) => cast(target, Target::parse_int),
        (String, Real) => cast(target, Target::parse_real),
        (String, Exact) => cast(target, Target::parse_decimal),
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
