//! Functions of mathematics.
//!
//! TiDB may compute the same function itself, for a constant or in another plan. Logarithms and
//! whole powers equal its results bit for bit. `EXP`, other powers and trigonometry come from
//! `libm`, which is the same on all platforms but may differ from Go in the last digits.

use std::cmp::Ordering;
use std::f64::consts::{LOG2_E, LOG10_E, PI};
use std::fmt::Arguments;

use bytes::Bytes;

use super::EvalType::{self, Int, Real};
use super::kernel::{Call, Kernel, binary, per_row, total, unary};
use super::row::{nullable, strict};
use crate::charset::valid_prefix;
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result, code};
use crate::tipb::ScalarFuncSig::{self, *};
use crate::types::{narrow, widen};

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        CeilIntToDec | FloorIntToDec => int_as_decimal(call),
        CeilIntToInt | FloorIntToInt | RoundInt => {
            call.expect([Int]).map(|_| total(|int: &i64| *int))
        }
        CeilDecToInt => decimal_as_int(call, ceiling),
        FloorDecToInt => decimal_as_int(call, floor),
        CeilDecToDec => of_decimal(call, ceiling),
        FloorDecToDec => of_decimal(call, floor),
        RoundDec => of_decimal(call, |it| Ok(it.round(0))),
        CeilReal => of_real(call, f64::ceil),
        FloorReal => of_real(call, f64::floor),
        RoundReal => of_real(call, |it| if it.is_nan() { 0.0 } else { it.round_ties_even() }),

        Log1Arg => logarithm(call, libm::log),
        Log2Args => logarithm_to_base(call),
        Log2 => logarithm(call, log2),
        Log10 => logarithm(call, |it| libm::log(it) * LOG10_E),
        Pow => power(call),
        Sqrt => of_real(call, f64::sqrt),
        Exp => overflowing(call, "exp", libm::exp),

        Acos => of_real(call, libm::acos),
        Asin => of_real(call, libm::asin),
        Atan1Arg => of_real(call, libm::atan),
        Atan2Args => {
            call.expect([Real; 2]).map(|_| binary(|y, x, _| Ok(Some(libm::atan2(*y, *x)))))
        }
        Cos => periodic(call, libm::cos),
        Cot => overflowing(call, "cot", |it| 1.0 / libm::tan(it)),
        Degrees => overflowing(call, "degrees", |it| it * 180.0 / PI),
        ScalarFuncSig::PI => call.expect([]).map(|_| per_row(|_, _, _| Ok(Some(PI)))),
        Radians => of_real(call, |it| it * (PI / 180.0)),
        Sin => periodic(call, libm::sin),

        RandWithSeedFirstGen => first_random(call),
        Conv => convert_base(call),
        Sign => call.expect([Real]).map(|_| total(sign)),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

fn int_as_decimal(call: &mut Call<'_>) -> Result<Kernel> {
    let [is_unsigned] = call.expect([Int])?.map(|it| it.is_unsigned);
    Ok(total(move |bits: &i64| Decimal::from(widen(*bits, is_unsigned))))
}

fn of_decimal(call: &mut Call<'_>, round: fn(&Decimal) -> Result<Decimal>) -> Result<Kernel> {
    call.expect([EvalType::Decimal])?;
    Ok(unary(move |decimal, _| round(decimal).map(Some)))
}

fn decimal_as_int(call: &mut Call<'_>, round: fn(&Decimal) -> Result<Decimal>) -> Result<Kernel> {
    call.expect([EvalType::Decimal])?;
    Ok(unary(move |decimal, _| {
        let int = narrow(round(decimal)?.to_i128(), false);
        int.map(Some).ok_or_else(|| Error::out_of_range("BIGINT", decimal))
    }))
}

fn ceiling(decimal: &Decimal) -> Result<Decimal> {
    round_towards(decimal, Ordering::Greater)
}

fn floor(decimal: &Decimal) -> Result<Decimal> {
    round_towards(decimal, Ordering::Less)
}

/// Returns the nearest integer that is equal to a decimal or on this side of it.
fn round_towards(decimal: &Decimal, side: Ordering) -> Result<Decimal> {
    let nearest = decimal.round(0);
    if decimal.cmp(&nearest) != side {
        return Ok(nearest);
    }
    nearest.add(&Decimal::from(side as i128)).ok_or_else(|| Error::out_of_range("DECIMAL", decimal))
}

/// Applies a function whose result is `NULL` outside of its domain.
fn of_real(call: &mut Call<'_>, function: fn(f64) -> f64) -> Result<Kernel> {
    call.expect([Real])?;
    Ok(unary(move |real: &f64, _| Ok(Some(function(*real)).filter(|it| !it.is_nan()))))
}

/// Applies a sine or cosine. As in TiDB, that of an infinite distance of vectors is NaN.
fn periodic(call: &mut Call<'_>, function: fn(f64) -> f64) -> Result<Kernel> {
    call.expect([Real])?;
    Ok(total(move |real: &f64| function(*real)))
}

fn overflowing(call: &mut Call<'_>, name: &'static str, of: fn(f64) -> f64) -> Result<Kernel> {
    call.expect([Real])?;
    Ok(unary(move |real: &f64, _| finite(of(*real), format_args!("{name}({real})"))))
}

fn finite(result: f64, call: Arguments<'_>) -> Result<Option<f64>> {
    if result.is_finite() {
        return Ok(Some(result));
    }
    // A distance of vectors can be infinite.
    let call = call.to_string().replace("-inf", "-Inf").replace("inf", "+Inf");
    Err(Error::out_of_range("DOUBLE", call))
}

fn sign(real: &f64) -> i64 {
    real.partial_cmp(&0.0).map_or(0, |order| order as i64)
}

fn logarithm(call: &mut Call<'_>, function: fn(f64) -> f64) -> Result<Kernel> {
    call.expect([Real])?;
    Ok(unary(
        move |real: &f64, context| {
            if *real > 0.0 { Ok(Some(function(*real))) } else { no_logarithm(context) }
        },
    ))
}

fn logarithm_to_base(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Real; 2])?;
    Ok(binary(|base: &f64, real, context| {
        if *base > 0.0 && *base != 1.0 && *real > 0.0 {
            Ok(Some(libm::log(*real) / libm::log(*base)))
        } else {
            no_logarithm(context)
        }
    }))
}

fn no_logarithm(context: &mut Context) -> Result<Option<f64>> {
    context.warn(code::INVALID_LOGARITHM, "Invalid argument for logarithm".to_owned());
    Ok(None)
}

fn log2(real: f64) -> f64 {
    let (mantissa, exponent) = libm::frexp(real);
    libm::log(mantissa) * LOG2_E + f64::from(exponent)
}

fn power(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([Real; 2])?;
    Ok(binary(|base: &f64, exponent, _| {
        let result = whole_power(*base, *exponent).unwrap_or_else(|| libm::pow(*base, *exponent));
        finite(result, format_args!("pow({base}, {exponent})"))
    }))
}

/// Computes a power by squaring, which rounds as in Go. `None` unless the exponent is whole and
/// the result far from the limits of the type.
fn whole_power(base: f64, exponent: f64) -> Option<f64> {
    let count = exponent.abs() as u64;
    // The conversion saturates, and would make 2⁶⁴ odd.
    if count as f64 != exponent.abs() || count == u64::MAX {
        return None;
    }
    let squares = std::iter::successors(Some(base), |square| Some(square * square));
    let factors = (0..u64::BITS - count.leading_zeros()).zip(squares);
    let product: f64 = factors.filter(|(bit, _)| count >> bit & 1 == 1).map(|it| it.1).product();
    product.is_normal().then_some(if exponent < 0.0 { 1.0 / product } else { product })
}

/// `RAND` with a seed that is not constant: the first number of MySQL's generator.
fn first_random(call: &mut Call<'_>) -> Result<Kernel> {
    const MODULUS: u32 = (1 << 30) - 1;
    call.expect([Int])?;
    Ok(nullable(|row, _| {
        let seed = row.int_or(0, 0)? as u32;
        let one = seed.wrapping_mul(0x1_0001).wrapping_add(55_555_555) % MODULUS;
        let other = seed.wrapping_mul(0x1000_0001) % MODULUS;
        Ok(Some(f64::from((3 * one + other) % MODULUS) / f64::from(MODULUS)))
    }))
}

/// `CONV`. Numbers have 64 bits, and a negative base makes them signed.
fn convert_base(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([EvalType::String, Int, Int])?;
    Ok(strict(|row, _| {
        let from = row.int_or(1, 0)?;
        let to = row.int_or(2, 0)?;
        let [from_radix @ 2..=36, to_radix @ 2..=36] = [from, to].map(i64::unsigned_abs) else {
            return Ok(None);
        };
        let number = parse_prefix(row.text(0)?, from_radix as u32)?;
        let bits = if from < 0 { number.clamp(i64::MIN.into(), i64::MAX.into()) } else { number };
        Ok(Some(format_in(widen(bits as i64, to > 0), to_radix)))
    }))
}

/// Parses the sign and the digits at the start of a text.
fn parse_prefix(text: &[u8], radix: u32) -> Result<i128> {
    let text = valid_prefix(text).trim_start();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let digits = unsigned.split(|it: char| !it.is_digit(radix)).next().unwrap_or_default();
    match u64::from_str_radix(digits, radix).map(i128::from) {
        Ok(magnitude) => Ok(if text.starts_with('-') { -magnitude } else { magnitude }),
        Err(_) if digits.is_empty() => Ok(0),
        Err(_) => Err(Error::out_of_range("BIGINT UNSIGNED", digits)),
    }
}

fn format_in(number: i128, radix: u64) -> Bytes {
    const DIGITS: &[u8; 36] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let magnitude = number.unsigned_abs() as u64;
    let quotients = std::iter::successors(Some(magnitude), |it| (*it >= radix).then(|| it / radix));
    let mut text = Vec::from_iter(quotients.map(|it| DIGITS[(it % radix) as usize]));
    text.extend((number < 0).then_some(b'-'));
    text.reverse();
    text.into()
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn decimals_round_away_from_zero_and_reals_to_even() {
        check(&[
            (RoundDec, "-2.5", "-3"),
            (RoundReal, "-2.5e0", "-2e0"),
            (CeilDecToInt, "1.001", "2"),
            (CeilDecToInt, "-1.999", "-1"),
            (CeilDecToDec, "-0.7", "0"),
            (CeilDecToDec, "99999999999999999999.1", "100000000000000000000"),
            (FloorDecToInt, "-1.001", "-2"),
            (FloorDecToDec, "3.000", "3"),
            (FloorDecToDec, "2.999", "2"),
        ]);
    }

    #[test]
    fn arguments_outside_of_the_domain_are_null_or_an_error() {
        check(&[
            (Log1Arg, "0e0", "NULL (3020)"),
            (Log2Args, "1e0, 5e0", "NULL (3020)"),
            (Sqrt, "-1e0", "NULL"),
            (Acos, "1.1e0", "NULL"),
            (Cot, "0e0", "1690: DOUBLE value is out of range in 'cot(0)'"),
            (Exp, "7.1e2", "1690: DOUBLE value is out of range in 'exp(710)'"),
            (Pow, "-8e0, 5e-1", "1690: DOUBLE value is out of range in 'pow(-8, 0.5)'"),
            (Pow, "0e0, -1e0", "1690: DOUBLE value is out of range in 'pow(0, -1)'"),
        ]);
    }

    #[test]
    fn results_have_the_last_digits_of_tidb() {
        check(&[
            (Log10, "1e15", "1.4999999999999998e1"),
            (Log2, "3e0", "1.5849625007211563e0"),
            (Log2, "1e0", "0e0"),
            (Log2, "1.024e3", "1e1"),
            (Pow, "1.1e0, 1e1", "2.593742460100002e0"),
            (Pow, "2e0, -1.074e3", "5e-324"),
            (RandWithSeedFirstGen, "1", "4.0540353712197724e-1"),
            (RandWithSeedFirstGen, "NULL", "1.5522042769493574e-1"),
            (Sign, "-0e0", "0"),
        ]);
    }

    #[test]
    fn bases_are_converted_in_64_bits() {
        check(&[
            (Conv, "' 6eZ', 18, 8", "'172'"),
            (Conv, "'-17', 10, -18", "'-H'"),
            (Conv, "'-1', 10, 16", "'FFFFFFFFFFFFFFFF'"),
            (Conv, "'FFFFFFFFFFFFFFFF', -16, 16", "'7FFFFFFFFFFFFFFF'"),
            (Conv, "'8000000000000000', 16, -16", "'-8000000000000000'"),
            (Conv, "'-x', 10, 2", "'0'"),
            (Conv, "'1', -9223372036854775808, 2", "NULL"),
            (
                Conv,
                "'zzzzzzzzzzzzz', 36, 2",
                "1690: BIGINT UNSIGNED value is out of range in 'zzzzzzzzzzzzz'",
            ),
        ]);
    }
}
