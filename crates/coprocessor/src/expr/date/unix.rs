//! Conversions between local times and seconds since 1970, and the current time.

use bytes::Bytes;

use crate::column::Value;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::Result;
use crate::expr::EvalType;
use crate::expr::kernel::{Call, Kernel, per_row, unary};
use crate::time::{SECOND, Time, resolution, round};

/// End of the instants that MySQL converts, in January 3001.
const INSTANT_END: i64 = 32_536_771_200 * SECOND;

/// `SYSDATE`. The type of the result repeats its argument.
pub(super) fn now(call: &mut Call<'_>) -> Kernel {
    let digits = call.result.fraction_digits();
    per_row(move |_, _, context| {
        Ok(Some(context.zone.time_at(round(context.now_micros, digits))?.pack()))
    })
}

/// `UNIX_TIMESTAMP` of a time without a fraction.
pub(super) fn seconds(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Time])?;
    Ok(unary(|packed: &i64, context| {
        let instant = context.zone.nearest_instant(Time::unpack(*packed))?;
        Ok(Some(instant.filter(is_in_range).unwrap_or(0) / SECOND))
    }))
}

/// `UNIX_TIMESTAMP` of other times. As in TiDB, a time that the clocks skip is 0 only here.
pub(super) fn fractional_seconds(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Time])?;
    let digits = call.result.fraction_digits();
    Ok(unary(move |packed: &i64, context| {
        let instant = context.zone.instant(Time::unpack(*packed))?.filter(is_in_range);
        let seconds =
            |micros: i64| Decimal::from_unscaled((micros / resolution(digits)).into(), digits);
        Ok(Some(instant.map(seconds).unwrap_or_default()))
    }))
}

/// `FROM_UNIXTIME` without a layout.
pub(super) fn to_time(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Decimal])?;
    let digits = call.result.scale.unwrap_or(6);
    Ok(unary(move |it: &Decimal, context| Ok(time_at(it, digits, context)?.map(Time::pack))))
}

/// `FROM_UNIXTIME` with a layout.
pub(super) fn to_text(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Decimal, EvalType::String])?;
    let digits = call.result.scale.unwrap_or(6);
    Ok(per_row(move |columns, row, context| match (columns[0].get(row), columns[1].get(row)) {
        (Value::Decimal(seconds), Value::Bytes(layout)) => {
            let time = time_at(&seconds, digits, context)?;
            time.map(|time| time.format(&layout).map(Bytes::from)).transpose()
        }
        _ => Ok(None),
    }))
}

fn is_in_range(instant: &i64) -> bool {
    (SECOND..INSTANT_END).contains(instant)
}

fn time_at(seconds: &Decimal, digits: u8, context: &Context) -> Result<Option<Time>> {
    if seconds.is_negative() || seconds.to_unscaled(6) >= INSTANT_END.into() {
        return Ok(None);
    }
    let digits = digits.min(6);
    let instant = seconds.round(digits).to_unscaled(6) as i64;
    context.zone.time_at(instant).map(Some)
}
