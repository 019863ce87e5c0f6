//! `DATE_ADD` and `DATE_SUB`.

use std::borrow::Cow;

use bytes::Bytes;

use super::cast::{parse_time, today_at};
use super::{complete, take_unit, tolerate};
use crate::column::{Column, Element, Value};
use crate::context::Context;
use crate::decimal;
use crate::error::{Error, Result};
use crate::expr::EvalType::{self, Decimal, Duration, Int, Real, String};
use crate::expr::cast::number;
use crate::expr::kernel::{Call, Kernel, per_row};
use crate::expr::signature::unsupported;
use crate::time::{Interval, SECOND, Time, Unit, is_date_only};
use crate::types::{FieldType, SqlType, widen};

const AMOUNTS: [EvalType; 4] = [String, Int, Real, Decimal];

/// Type of the first argument, with the signatures that add and that subtract each of [`AMOUNTS`].
const SIGNATURES: [(EvalType, [[i32; 4]; 2]); 7] = [
    (String, [[6092, 6093, 6118, 6094], [6099, 6100, 6109, 6101]]),
    (Int, [[6095, 6096, 6119, 6120], [6102, 6103, 6110, 6111]]),
    (Real, [[6128, 6129, 6130, 6131], [6136, 6137, 6138, 6139]]),
    (Decimal, [[6132, 6133, 6134, 6135], [6140, 6141, 6142, 6143]]),
    (EvalType::Time, [[6097, 6098, 6121, 6122], [6104, 6105, 6112, 6113]]),
    (Duration, [[6123, 6124, 6125, 6126], [6114, 6115, 6116, 6117]]),
    // These have units of days or more, and result in times.
    (Duration, [[6144, 6145, 6146, 6147], [6148, 6149, 6150, 6151]]),
];

pub(super) fn compile(signature: i32, call: &mut Call<'_>) -> Result<Kernel> {
    let found = SIGNATURES.iter().find_map(|(start, signatures)| {
        Some((*start, signatures.as_flattened().iter().position(|it| *it == signature)?))
    });
    let (start, position) = found.ok_or_else(|| unsupported(signature))?;
    kernel(call, [start, AMOUNTS[position % 4]], position >= 4)
}

fn kernel(call: &mut Call<'_>, [start, amount]: [EvalType; 2], is_negated: bool) -> Result<Kernel> {
    let unit = take_unit(call, 2)?;
    let [_, field_type] = call.expect([start, amount])?;
    let amount = Amount { unit, field_type, is_negated };
    Ok(match start {
        Duration if call.result.sql == SqlType::Duration => {
            of_integer(move |nanos, value, context| amount.add_to_duration(nanos, value, context))
        }
        Duration => of_integer(move |nanos, value, context| {
            Ok(amount.add(today_at(nanos, context)?, value, context)?.map(Time::pack))
        }),
        EvalType::Time => of_integer(move |packed, value, context| {
            Ok(amount.add(Time::unpack(packed), value, context)?.map(Time::pack))
        }),
        _ => per_row(move |columns, row, context| amount.add_as_text(columns, row, context)),
    })
}

/// Applies a function to a time or a duration, and the amount.
fn of_integer(add: impl Fn(i64, Value, &mut Context) -> Result<Option<i64>> + 'static) -> Kernel {
    per_row(move |columns, row, context| match i64::values(&columns[0])?.get(row) {
        Some(start) => add(*start, columns[1].get(row), context),
        None => Ok(None),
    })
}

/// Meaning of the second argument.
struct Amount {
    unit: Unit,
    field_type: FieldType,
    is_negated: bool,
}

impl Amount {
    fn add(&self, time: Time, value: Value, context: &mut Context) -> Result<Option<Time>> {
        let Some((interval, flaw)) = self.read(value, context)? else { return Ok(None) };
        // A time moves by whatever was read, but a duration does not.
        tolerate(flaw.map_or(Ok(()), Err), context)?;
        tolerate(time.plus(interval), context)
    }

    fn add_to_duration(
        &self,
        nanos: i64,
        value: Value,
        context: &mut Context,
    ) -> Result<Option<i64>> {
        let Some((interval, flaw)) = self.read(value, context)? else { return Ok(None) };
        let more = self.unit.to_duration(interval).and_then(|more| flaw.map_or(Ok(more), Err));
        Ok(tolerate(more, context)?.map(|more| nanos.saturating_add(more)))
    }

    /// Adds to a string or a number. The result has only as many fields as it needs.
    fn add_as_text(
        &self,
        columns: &[Cow<'_, Column>],
        row: usize,
        context: &mut Context,
    ) -> Result<Option<Bytes>> {
        let Some((time, mut of)) = read_time(columns[0].get(row), context)? else {
            return Ok(None);
        };
        if self.unit.has_clock() {
            of.sql = SqlType::DateTime;
        }
        let Some(time) = complete(time, &of, context)? else { return Ok(None) };
        Ok(self.add(time, columns[1].get(row), context)?.map(|sum| {
            of.scale = Some(if sum.micros == 0 { 0 } else { 6 });
            sum.to_text(&of).into()
        }))
    }

    /// Returns the interval with its flaw, if it has one; `None` for `NULL`.
    fn read(
        &self,
        value: Value,
        context: &mut Context,
    ) -> Result<Option<(Interval, Option<Error>)>> {
        let Self { unit, field_type, .. } = self;
        let is_whole = !unit.is_compound() && !unit.is_second();
        let (interval, flaw) = match value {
            Value::Null => return Ok(None),
            Value::Int(count) if !unit.is_compound() && (count >= 0 || !field_type.is_unsigned) => {
                (unit.times(count), None)
            }
            Value::Int(bits) => {
                unit.read(widen(bits, field_type.is_unsigned).to_string().as_bytes())
            }
            Value::Real(real) => match field_type.scale.map(usize::from) {
                Some(scale) => unit.read(format!("{real:.scale$}").as_bytes()),
                None => unit.read(real.to_string().as_bytes()),
            },
            Value::Decimal(decimal) if is_whole => {
                let count = decimal.to_i128();
                let clamped = count.clamp(i64::MIN.into(), i64::MAX.into());
                if clamped != count {
                    context.incorrect("DECIMAL", decimal.to_string().as_bytes())?;
                }
                (unit.times(clamped as i64), None)
            }
            Value::Decimal(decimal) => unit.read(decimal.to_string().as_bytes()),
            Value::Bytes(text) if is_whole => {
                unit.read(leading_integer(text.trim_ascii(), context)?)
            }
            Value::Bytes(text) if unit.is_second() => {
                unit.read(leading_decimal(&text, context)?.to_string().as_bytes())
            }
            Value::Bytes(text) => unit.read(&text),
        };
        Ok(Some((if self.is_negated { interval.negated() } else { interval }, flaw)))
    }
}

/// Returns the sign and the digits at the start of a text, and reports any rest.
fn leading_integer<'a>(text: &'a [u8], context: &mut Context) -> Result<&'a [u8]> {
    let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
    let end = sign + text[sign..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    if end == sign || end < text.len() {
        context.incorrect("DECIMAL", text)?;
    }
    Ok(&text[..end])
}

/// Returns the number at the start of a text, and reports any rest.
fn leading_decimal(text: &[u8], context: &mut Context) -> Result<decimal::Decimal> {
    let number = number(text, "DECIMAL", context)?;
    let parsed = decimal::Decimal::parse(number);
    if parsed.is_none() || text.trim_ascii().is_empty() {
        context.incorrect("DECIMAL", text)?;
    }
    Ok(parsed.unwrap_or_else(|| i128::MAX.into()))
}

/// Reads a string or a number as a time, and returns the type that its form suggests.
fn read_time(value: Value, context: &mut Context) -> Result<Option<(Time, FieldType)>> {
    let (whole, micros, scale) = match value {
        Value::Null => return Ok(None),
        Value::Bytes(text) => {
            let sql = if is_date_only(&text) { SqlType::Date } else { SqlType::DateTime };
            let of = FieldType { scale: Some(6), ..FieldType::new(SqlType::DateTime) };
            return Ok(parse_time(&text, &of, context)?.map(|time| (time, FieldType { sql, ..of })));
        }
        Value::Int(number) => (number, 0, 0),
        Value::Real(real) => (real as i64, (real.fract() * 1e6).round() as u64, 0),
        Value::Decimal(decimal) => {
            let micros = decimal.to_unscaled(6);
            let whole = (micros / i128::from(SECOND)).clamp(i64::MIN.into(), i64::MAX.into());
            (whole as i64, (micros % i128::from(SECOND)) as u64, decimal.shown_digits())
        }
    };
    let time = Time::from_number(whole).and_then(|(time, sql)| {
        let time = time.check(context.allows_incomplete_dates())?;
        let (micros, scale) = if sql == SqlType::Date { (0, 0) } else { (micros, scale) };
        Ok((Time { micros, ..time }, FieldType { scale: Some(scale), ..FieldType::new(sql) }))
    });
    tolerate(time, context)
}
