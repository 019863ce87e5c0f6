//! Functions of dates, times and durations.
//!
//! An invalid time is a truncation: it is `NULL` with a warning, or an error in a strict statement.
//! TiDB sends no `sql_mode`, so the zero date is always allowed.

mod add;
pub(super) mod cast;
mod unix;

use bytes::Bytes;

use super::EvalType::{self, Duration, Int, Real, String};
use super::kernel::{Call, Kernel, binary, per_row, total, unary};
use crate::column::{Element, Value};
use crate::context::Context;
use crate::error::{Error, Result, code};
use crate::time::duration::{self, MICROSECOND, Parsed};
use crate::time::{SECOND, Time, Unit, full_year, incorrect};
use crate::tipb::ScalarFuncSig::{self, *};
use crate::types::{FieldType, widen};

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        DateFormatSig => format(call),
        DateDiff => difference(call, |later, earlier| later.day_number() - earlier.day_number()),
        Date => of_time(call, |time| Some(time.date().pack())),
        Hour => of_duration(call, |nanos| duration::parts(nanos)[0]),
        Minute => of_duration(call, |nanos| duration::parts(nanos)[1]),
        Second => of_duration(call, |nanos| duration::parts(nanos)[2]),
        MicroSecond => of_duration(call, |nanos| duration::parts(nanos)[3]),
        Month => of_time(call, |time| Some(time.month.cast_signed())),
        MonthName => of_time(call, |time| time.month_name().map(Bytes::from)),
        DayOfMonth => of_time(call, |time| Some(time.day.cast_signed())),
        DayOfWeek => of_complete(call, |time| time.weekday() + 1),
        DayOfYear => of_complete(call, Time::day_of_year),
        WeekWithMode => week(call),
        WeekWithoutMode => of_complete(call, |time| time.week(0).1),
        WeekOfYear => of_complete(call, |time| time.week(3).1),
        Year => of_time(call, |time| Some(time.year.cast_signed())),
        SysDateWithFsp | SysDateWithoutFsp => Ok(unix::now(call)),
        UnixTimestampInt => unix::seconds(call),
        UnixTimestampDec => unix::fractional_seconds(call),
        MakeDate => make_date(call),
        MakeTime => make_time(call),
        TimeToSec => of_duration(call, |nanos| nanos / MICROSECOND / SECOND),
        FromUnixTime1Arg => unix::to_time(call),
        FromUnixTime2Arg => unix::to_text(call),
        FromDays => from_days(call),
        TimestampDiff => difference_in_unit(call),
        _ => return add::compile(signature, call),
    };
    kernel.map(Some)
}

/// Turns the error of an invalid time into `NULL`, if the statement tolerates truncation.
fn tolerate<T>(result: Result<T>, context: &mut Context) -> Result<Option<T>> {
    match result {
        Err(Error::Sql { code, message }) if code != code::UNKNOWN_TIME_ZONE => {
            context.truncated(code, message).map(|()| None)
        }
        other => other.map(Some),
    }
}

/// Returns a time, unless its month or its day is zero.
fn complete(time: Time, of: &FieldType, context: &mut Context) -> Result<Option<Time>> {
    if time.is_incomplete() {
        tolerate(Err(incorrect("datetime", time.to_text(of))), context)
    } else {
        Ok(Some(time))
    }
}

/// Removes the argument that names a unit, which the grammar of SQL makes a constant.
fn take_unit(call: &mut Call<'_>, position: usize) -> Result<Unit> {
    call.require(call.arguments.len() == 3)?;
    let unit = match call.arguments.remove(position).as_constant() {
        Some(Value::Bytes(name)) => Unit::parse(&name),
        _ => None,
    };
    unit.ok_or(Error::Malformed("plan: no such unit of time"))
}

fn of_time<R: Element>(
    call: &mut Call<'_>,
    part: impl Fn(Time) -> Option<R> + 'static,
) -> Result<Kernel> {
    call.expect([EvalType::Time])?;
    Ok(unary(move |packed: &i64, _| Ok(part(Time::unpack(*packed)))))
}

fn of_complete(call: &mut Call<'_>, part: fn(Time) -> i64) -> Result<Kernel> {
    let [of] = call.expect([EvalType::Time])?;
    Ok(unary(move |it: &i64, context| Ok(complete(Time::unpack(*it), &of, context)?.map(part))))
}

fn of_duration(call: &mut Call<'_>, part: impl Fn(i64) -> i64 + 'static) -> Result<Kernel> {
    call.expect([Duration])?;
    Ok(total(move |nanos: &i64| part(*nanos)))
}

/// `WEEK`, whose mode is 0 if it is `NULL`.
fn week(call: &mut Call<'_>) -> Result<Kernel> {
    let [of, _] = call.expect([EvalType::Time, Int])?;
    Ok(per_row(move |columns, row, context| {
        let Value::Int(packed) = columns[0].get(row) else { return Ok(None) };
        let mode = i64::values(&columns[1])?.get(row).map_or(0, |mode| *mode);
        Ok(complete(Time::unpack(packed), &of, context)?.map(|time| time.week(mode).1))
    }))
}

fn format(call: &mut Call<'_>) -> Result<Kernel> {
    let [of, _] = call.expect([EvalType::Time, String])?;
    Ok(per_row(move |columns, row, context| {
        let (Value::Int(packed), Value::Bytes(layout)) = (columns[0].get(row), columns[1].get(row))
        else {
            return Ok(None);
        };
        // TiDB's two exceptions: this layout needs no date, and the number 0 is silently `NULL`.
        if layout == "0" {
            return Ok(Some(layout));
        }
        if packed == 0 && of.fraction_digits() == 0 {
            return Ok(None);
        }
        let time = complete(Time::unpack(packed), &of, context)?;
        time.map(|time| time.format(&layout).map(Bytes::from)).transpose()
    }))
}

fn difference(
    call: &mut Call<'_>,
    measure: impl Fn(Time, Time) -> i64 + 'static,
) -> Result<Kernel> {
    let [left_type, right_type] = call.expect([EvalType::Time; 2])?;
    Ok(binary(move |left: &i64, right: &i64, context| {
        let left = complete(Time::unpack(*left), &left_type, context)?;
        let right = complete(Time::unpack(*right), &right_type, context)?;
        Ok(left.zip(right).map(|(left, right)| measure(left, right)))
    }))
}

fn difference_in_unit(call: &mut Call<'_>) -> Result<Kernel> {
    let unit = take_unit(call, 0)?;
    difference(call, move |from, to| unit.between(from, to))
}

fn from_days(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Int])?;
    Ok(unary(|number: &i64, _| Ok(date_of(*number))))
}

/// Returns the packed date with a number of `TO_DAYS`; `None` for one in the year 10000.
fn date_of(day_number: i64) -> Option<i64> {
    Some(Time::from_day_number(day_number)).filter(|date| date.year <= 9999).map(Time::pack)
}

fn make_date(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Int, Int])?;
    Ok(binary(|year: &i64, day: &i64, _| {
        let (0..=9999, 1..) = (year, day) else { return Ok(None) };
        let before = Time { year: full_year(year.cast_unsigned()), month: 1, ..Time::default() };
        Ok(date_of(before.day_number().saturating_add(*day)).filter(|packed| *packed != 0))
    }))
}

/// `MAKETIME`, which clamps without a warning.
fn make_time(call: &mut Call<'_>) -> Result<Kernel> {
    let [hours_type, ..] = call.expect([Int, Int, Real])?;
    let digits = call.result.fraction_digits();
    Ok(per_row(move |columns, row, _| {
        let (Value::Int(hours), Value::Int(minutes @ 0..60), Value::Real(seconds @ 0.0..60.0)) =
            (columns[0].get(row), columns[1].get(row), columns[2].get(row))
        else {
            return Ok(None);
        };
        // The seconds are rounded as they are written, not as the binary fraction that they are.
        let hours = widen(hours, hours_type.is_unsigned).clamp(-839, 839);
        Ok(
            match duration::parse(format!("{hours}:{minutes}:{}", seconds.abs()).as_bytes(), digits)
            {
                Parsed::Exact(nanos) | Parsed::Truncated(nanos) => Some(nanos),
                Parsed::Invalid => None,
            },
        )
    }))
}

#[cfg(test)]
mod tests;
