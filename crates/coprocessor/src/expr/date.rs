//! Parts of dates and times.

use super::EvalType;
use super::kernel::{Call, Kernel, total};
use crate::error::Result;
use crate::time::Time;

pub(super) fn of_time(call: &mut Call<'_>, part: fn(Time) -> u64) -> Result<Kernel> {
    call.expect([EvalType::Time])?;
    Ok(total(move |packed: &i64| part(Time::unpack(*packed)).cast_signed()))
}

/// Takes a part of the microseconds of a duration, without its sign.
pub(super) fn of_duration(call: &mut Call<'_>, part: fn(u64) -> u64) -> Result<Kernel> {
    call.expect([EvalType::Duration])?;
    Ok(total(move |nanos: &i64| part(nanos.unsigned_abs() / 1_000).cast_signed()))
}
