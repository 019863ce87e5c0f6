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
use crate::time::{Interval, SECOND, Time, Unit, is_date_only};
use crate::tipb::ScalarFuncSig::{self, *};
use crate::types::{FieldType, SqlType, widen};

pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let (types, is_negated) = match signature {
        AddDateStringString => ([String, String], false),
        AddDateStringInt => ([String, Int], false),
        AddDateStringReal => ([String, Real], false),
        AddDateStringDecimal => ([String, Decimal], false),
        AddDateIntString => ([Int, String], false),
        AddDateIntInt => ([Int, Int], false),
        AddDateIntReal => ([Int, Real], false),
        AddDateIntDecimal => ([Int, Decimal], false),
        AddDateRealString => ([Real, String], false),
        AddDateRealInt => ([Real, Int], false),
        AddDateRealReal => ([Real, Real], false),
        AddDateRealDecimal => ([Real, Decimal], false),
        AddDateDecimalString => ([Decimal, String], false),
        AddDateDecimalInt => ([Decimal, Int], false),
        AddDateDecimalReal => ([Decimal, Real], false),
        AddDateDecimalDecimal => ([Decimal, Decimal], false),
        AddDateDatetimeString => ([EvalType::Time, String], false),
        AddDateDatetimeInt => ([EvalType::Time, Int], false),
        AddDateDatetimeReal => ([EvalType::Time, Real], false),
        AddDateDatetimeDecimal => ([EvalType::Time, Decimal], false),
        AddDateDurationString | AddDateDurationStringDatetime => ([Duration, String], false),
        AddDateDurationInt | AddDateDurationIntDatetime => ([Duration, Int], false),
        AddDateDurationReal | AddDateDurationRealDatetime => ([Duration, Real], false),
        AddDateDurationDecimal | AddDateDurationDecimalDatetime => ([Duration, Decimal], false),
        SubDateStringString => ([String, String], true),
        SubDateStringInt => ([String, Int], true),
        SubDateStringReal => ([String, Real], true),
        SubDateStringDecimal => ([String, Decimal], true),
        SubDateIntString => ([Int, String], true),
        SubDateIntInt => ([Int, Int], true),
        SubDateIntReal => ([Int, Real], true),
        SubDateIntDecimal => ([Int, Decimal], true),
        SubDateRealString => ([Real, String], true),
        SubDateRealInt => ([Real, Int], true),
        SubDateRealReal => ([Real, Real], true),
        SubDateRealDecimal => ([Real, Decimal], true),
        SubDateDecimalString => ([Decimal, String], true),
        SubDateDecimalInt => ([Decimal, Int], true),
        SubDateDecimalReal => ([Decimal, Real], true),
        SubDateDecimalDecimal => ([Decimal, Decimal], true),
        SubDateDatetimeString => ([EvalType::Time, String], true),
        SubDateDatetimeInt => ([EvalType::Time, Int], true),
        SubDateDatetimeReal => ([EvalType::Time, Real], true),
        SubDateDatetimeDecimal => ([EvalType::Time, Decimal], true),
        SubDateDurationString | SubDateDurationStringDatetime => ([Duration, String], true),
        SubDateDurationInt | SubDateDurationIntDatetime => ([Duration, Int], true),
        SubDateDurationReal | SubDateDurationRealDatetime => ([Duration, Real], true),
        SubDateDurationDecimal | SubDateDurationDecimalDatetime => ([Duration, Decimal], true),
        _ => return Ok(None),
    };
    kernel(call, types, is_negated).map(Some)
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
