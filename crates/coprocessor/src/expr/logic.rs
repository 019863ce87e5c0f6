//! Logic with three values, and operators on bits.

use super::EvalType;
use super::kernel::{Call, Kernel, binary, per_row, total};
use crate::error::Result;

/// True, false, or `None` for `NULL`.
type Truth = Option<bool>;

pub(super) fn and(call: &mut Call<'_>) -> Result<Kernel> {
    connect(call, |left, right| match (left, right) {
        (Some(false), _) | (_, Some(false)) => Some(false),
        _ => left.and(right),
    })
}

pub(super) fn or(call: &mut Call<'_>) -> Result<Kernel> {
    connect(call, |left, right| match (left, right) {
        (Some(true), _) | (_, Some(true)) => Some(true),
        _ => left.and(right),
    })
}

pub(super) fn xor(call: &mut Call<'_>) -> Result<Kernel> {
    connect(call, |left, right| Some(left? != right?))
}

fn connect(call: &mut Call<'_>, rule: impl Fn(Truth, Truth) -> Truth + 'static) -> Result<Kernel> {
    call.expect_conditions(2)?;
    Ok(per_row(move |columns, row, _| {
        Ok(rule(columns[0].truth(row), columns[1].truth(row)).map(i64::from))
    }))
}

/// `NOT`, `IS TRUE` and `IS FALSE`.
pub(super) fn test(call: &mut Call<'_>, rule: fn(Truth) -> Truth) -> Result<Kernel> {
    call.expect_conditions(1)?;
    Ok(per_row(move |columns, row, _| Ok(rule(columns[0].truth(row)).map(i64::from))))
}

pub(super) fn is_null(call: &Call<'_>) -> Result<Kernel> {
    call.require(call.arguments.len() == 1)?;
    Ok(per_row(|columns, row, _| Ok(Some(i64::from(columns[0].is_null(row))))))
}

pub(super) fn bits(call: &mut Call<'_>, rule: fn(u64, u64) -> u64) -> Result<Kernel> {
    call.expect([EvalType::Int; 2])?;
    Ok(binary(move |left: &i64, right, _| {
        Ok(Some(rule(left.cast_unsigned(), right.cast_unsigned()).cast_signed()))
    }))
}

pub(super) fn invert_bits(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::Int])?;
    Ok(total(|bits: &i64| !bits))
}
