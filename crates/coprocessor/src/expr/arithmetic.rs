//! Arithmetic. A result that its type cannot hold is an error; a division by zero is `NULL`.

use std::fmt::Display;

use super::EvalType;
use super::kernel::{Call, Kernel, binary, total, unary};
use crate::context::Context;
use crate::decimal::{Decimal, SCALE_MAX};
use crate::error::{Error, Result};
use crate::types::{narrow, widen};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operator {
    Plus,
    Minus,
    Multiply,
    Divide,
    Modulo,
}

impl Operator {
    fn divides(self) -> bool {
        matches!(self, Self::Divide | Self::Modulo)
    }

    fn overflow(self, name: &str, left: impl Display, right: impl Display) -> Error {
        let sign = ["+", "-", "*", "/", "%"][self as usize];
        Error::out_of_range(name, format_args!("({left} {sign} {right})"))
    }
}

fn int_name(is_unsigned: bool) -> &'static str {
    if is_unsigned { "BIGINT UNSIGNED" } else { "BIGINT" }
}

pub(super) fn int(call: &mut Call<'_>, operator: Operator) -> Result<Kernel> {
    let mut are_unsigned = call.expect([EvalType::Int; 2])?.map(|it| it.is_unsigned);
    // As in TiDB, a negative factor wraps if the other one is unsigned.
    if operator == Operator::Multiply && are_unsigned.contains(&true) {
        are_unsigned = [true; 2];
    }
    let [is_left_unsigned, is_right_unsigned] = are_unsigned;
    // The result type has the effect of `NO_UNSIGNED_SUBTRACTION`.
    let is_unsigned = match operator {
        Operator::Minus => call.result.is_unsigned,
        Operator::Modulo => is_left_unsigned,
        _ => is_left_unsigned || is_right_unsigned,
    };
    Ok(binary(move |left: &i64, right, context| {
        let left = widen(*left, is_left_unsigned);
        let right = widen(*right, is_right_unsigned);
        let result = match operator {
            _ if operator.divides() && right == 0 => return context.divided_by_zero(),
            Operator::Plus => left + right,
            Operator::Minus => left - right,
            Operator::Multiply => left.saturating_mul(right),
            Operator::Divide => left / right,
            Operator::Modulo => left % right,
        };
        let overflow = || match operator {
            Operator::Divide => {
                Error::out_of_range(int_name(is_unsigned), format_args!("({left}, {right})"))
            }
            _ => operator.overflow(int_name(is_unsigned), left, right),
        };
        narrow(result, is_unsigned).map(Some).ok_or_else(overflow)
    }))
}

pub(super) fn real(call: &mut Call<'_>, operator: Operator) -> Result<Kernel> {
    call.expect([EvalType::Real; 2])?;
    Ok(binary(move |left: &f64, right, context| {
        let result = match operator {
            _ if operator.divides() && *right == 0.0 => return context.divided_by_zero(),
            Operator::Plus => left + right,
            Operator::Minus => left - right,
            Operator::Multiply => left * right,
            Operator::Divide => left / right,
            Operator::Modulo => left % right,
        };
        // As in TiDB, only a sum or a difference takes NaN for an overflow.
        let is_additive = matches!(operator, Operator::Plus | Operator::Minus);
        if result.is_finite() || result.is_nan() && !is_additive {
            Ok(Some(result))
        } else {
            Err(operator.overflow("DOUBLE", format_args!("{left:?}"), format_args!("{right:?}")))
        }
    }))
}

pub(super) fn decimal(call: &mut Call<'_>, operator: Operator) -> Result<Kernel> {
    call.expect([EvalType::Decimal; 2])?;
    let scale = call.result.scale.unwrap_or(0).min(SCALE_MAX);
    Ok(binary(move |left: &Decimal, right, context| {
        let result = match operator {
            _ if operator.divides() && right.is_zero() => return context.divided_by_zero(),
            Operator::Plus => left.add(right),
            Operator::Minus => left.add(&right.negated()),
            Operator::Multiply => left.multiply(right),
            Operator::Divide => quotient(left, right, scale, context)?,
            Operator::Modulo => Some(left.div_rem(right).1),
        };
        result.map(Some).ok_or_else(|| operator.overflow("DECIMAL", left, right))
    }))
}

/// Divides by a number other than zero, with at least so many digits after the point if they fit.
fn quotient(
    left: &Decimal,
    right: &Decimal,
    scale: u8,
    context: &mut Context,
) -> Result<Option<Decimal>> {
    let more = context.division_digits;
    match left.divide(right, more) {
        Some(cut) if cut.is_cut_quotient(left, right, more) => {
            context.incorrect("DECIMAL", cut.to_string().as_bytes()).map(|()| Some(cut))
        }
        whole => Ok(whole.map(|it| it.padded(scale))),
    }
}

/// `DIV` of decimals.
pub(super) fn whole_quotient(call: &mut Call<'_>) -> Result<Kernel> {
    let is_unsigned = call.expect([EvalType::Decimal; 2])?.iter().any(|it| it.is_unsigned);
    Ok(binary(move |left: &Decimal, right, context| {
        if right.is_zero() {
            return context.divided_by_zero();
        }
        let overflow =
            || Error::out_of_range(int_name(is_unsigned), format_args!("({left} DIV {right})"));
        narrow(left.div_rem(right).0.to_i128(), is_unsigned).map(Some).ok_or_else(overflow)
    }))
}

pub(super) fn negate(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    let [is_unsigned] = call.expect([of])?.map(|it| it.is_unsigned);
    Ok(match of {
        EvalType::Real => total(|real: &f64| -real),
        EvalType::Decimal => total(Decimal::negated),
        _ => unary(move |bits: &i64, _| {
            let int = widen(*bits, is_unsigned);
            let overflow = || Error::out_of_range("BIGINT", format_args!("-{int}"));
            narrow(-int, false).map(Some).ok_or_else(overflow)
        }),
    })
}

pub(super) fn absolute(call: &mut Call<'_>, of: EvalType) -> Result<Kernel> {
    let [is_unsigned] = call.expect([of])?.map(|it| it.is_unsigned);
    Ok(match of {
        EvalType::Real => total(|real: &f64| real.abs()),
        EvalType::Decimal => {
            total(|it: &Decimal| if it.is_negative() { it.negated() } else { it.clone() })
        }
        _ => unary(move |bits: &i64, _| {
            let overflow = || Error::out_of_range("BIGINT", format_args!("abs({bits})"));
            narrow(widen(*bits, is_unsigned).abs(), is_unsigned).map(Some).ok_or_else(overflow)
        }),
    })
}
