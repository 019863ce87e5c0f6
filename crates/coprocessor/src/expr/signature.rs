//! Table of the functions by their number in `tipb.ScalarFuncSig`.

use std::cmp::Ordering;

use super::EvalType::{self, Decimal, Duration, Int, Json, Real, String, Time, Vector};
use super::arithmetic::{self, Operator};
use super::control::ShortCircuit;
use super::kernel::{Call, Kernel};
use super::{
    cast, compare, control, date, hash, json, like, logic, math, regexp, string, uuid, vector,
};
use crate::error::{Error, Result};

/// Types in the order of most families.
const TYPES: [EvalType; 7] = [Int, Real, Decimal, String, Time, Duration, Json];

/// `<`, `<=`, `>`, `>=`, `=` and `<>`, ten numbers apart.
const COMPARISONS: [fn(Ordering) -> bool; 6] = [
    Ordering::is_lt,
    Ordering::is_le,
    Ordering::is_gt,
    Ordering::is_ge,
    Ordering::is_eq,
    Ordering::is_ne,
];

/// Checks and converts the arguments of a call, and returns its function.
pub(super) fn compile(signature: i32, call: &mut Call<'_>) -> Result<Kernel> {
    let unsupported = || unsupported(signature);
    let nth = |position: i32| TYPES.get(position as usize).copied().ok_or_else(unsupported);
    match signature {
        1..=66 => cast::compile(call, nth(signature / 10)?),
        100..=156 => {
            compare::compare(call, nth(signature % 10)?, COMPARISONS[signature as usize / 10 - 10])
        }
        160..=166 => compare::null_safe_equal(call, nth(signature - 160)?),
        4001..=4006 => compare::is_in(call, nth(signature - 4001)?),

        200 => arithmetic::real(call, Operator::Plus),
        204 => arithmetic::real(call, Operator::Minus),
        208 => arithmetic::real(call, Operator::Multiply),
        211 => arithmetic::real(call, Operator::Divide),
        215 => arithmetic::real(call, Operator::Modulo),
        201 => arithmetic::decimal(call, Operator::Plus),
        205 => arithmetic::decimal(call, Operator::Minus),
        209 => arithmetic::decimal(call, Operator::Multiply),
        212 => arithmetic::decimal(call, Operator::Divide),
        216 => arithmetic::decimal(call, Operator::Modulo),
        203 => arithmetic::int(call, Operator::Plus),
        207 => arithmetic::int(call, Operator::Minus),
        210 | 218 => arithmetic::int(call, Operator::Multiply),
        213 => arithmetic::int(call, Operator::Divide),
        223..=226 => arithmetic::int(call, Operator::Modulo),
        214 => arithmetic::whole_quotient(call),
        2101 | 2102 => arithmetic::absolute(call, Int),
        2103 | 2104 => arithmetic::absolute(call, nth(signature - 2102)?),
        3108..=3110 => arithmetic::negate(call, nth(signature - 3108)?),

        3101 => logic::and(call),
        3102 => logic::or(call),
        3103 => logic::xor(call),
        3104..=3107 | 3145..=3147 => logic::test(call, |truth| truth.map(|it| !it)),
        3142..=3144 => logic::test(call, |truth| truth),
        3122..=3124 => logic::test(call, |truth| Some(truth == Some(true))),
        3125..=3127 => logic::test(call, |truth| Some(truth == Some(false))),
        3111..=3117 | 5155 => logic::is_null(call),
        3118 => logic::bits(call, |left, right| left & right),
        3119 => logic::bits(call, |left, right| left | right),
        3120 => logic::bits(call, |left, right| left ^ right),
        3121 => logic::invert_bits(call),
        3129 => logic::bits(call, |bits, by| bits.unbounded_shl(by.min(64) as u32)),
        3130 => logic::bits(call, |bits, by| bits.unbounded_shr(by.min(64) as u32)),

        4101..=4106 => control::coalesce(call, nth(signature - 4101)?),
        4201..=4207 => control::coalesce(call, nth(signature - 4201)?),
        4107..=4112 => control::case(call, nth(signature - 4107)?),
        4208..=4214 => control::case(call, nth(signature - 4208)?),
        4113 => control::coalesce(call, Json),
        4114 => control::case(call, Json),

        4007 | 5001..=5029 => json::compile(signature, call),
        5110..=5117 | 5183 | 5188 => vector::compile(signature, call),
        5146..=5148 => compare::compare(call, Vector, COMPARISONS[signature as usize - 5146]),
        5151..=5153 => compare::compare(call, Vector, COMPARISONS[signature as usize - 5148]),
        5154 => compare::null_safe_equal(call, Vector),

        6001..=6151 => date::compile(signature, call),

        4310 => like::compile(call),
        4313..=4319 => regexp::compile(signature, call),
        2139 | 4504..=4510 => hash::compile(signature, call),
        2105..=2152 => math::compile(signature, call),
        4569..=4577 => uuid::compile(signature, call),
        7001..=7072 => string::compile(signature, call),
        _ => Err(unsupported()),
    }
}

/// Returns the rule of a function that does not need all its arguments in every row.
pub(super) fn short_circuit(signature: i32) -> Option<ShortCircuit> {
    match signature {
        3101 => Some(ShortCircuit::And),
        3102 => Some(ShortCircuit::Or),
        4101..=4106 | 4113 | 4201..=4207 => Some(ShortCircuit::Coalesce),
        4107..=4112 | 4114 | 4208..=4214 => Some(ShortCircuit::Case),
        7009 => Some(ShortCircuit::Element),
        _ => None,
    }
}

/// Returns true for a cast of `TIME` whose argument is a cast of JSON.
pub(super) fn is_cast_of_json_time(signature: i32, of_argument: i32) -> bool {
    matches!(signature, 50..=53 | 55) && of_argument == 65
}

pub(super) fn unsupported(signature: i32) -> Error {
    Error::Unsupported(format!("the function with the signature {signature}"))
}
