//! Fits numbers and strings to the type of a cast, with the warnings of TiDB.

use bytes::Bytes;

use super::numeral;
use crate::context::Context;
use crate::decimal::{DIGITS_MAX, Decimal, SCALE_MAX};
use crate::error::{Error, Result, code};
use crate::expr::string::character_starts;
use crate::limits::CAST_LENGTH_MAX;
use crate::types::{FieldType, SqlType, narrow};

const WRAPPED_TO_SIGNED: &str =
    "Cast to signed converted positive out-of-range integer to its negative complement";
const WRAPPED_TO_UNSIGNED: &str =
    "Cast to unsigned converted negative integer to it's positive complement";

/// Type to which results are fitted.
pub(super) struct Target {
    pub(super) to: FieldType,
    /// True for an unsigned result in a `UNION`, where a negative number becomes zero.
    pub(super) stops_at_zero: bool,
}

impl Target {
    /// Returns the nearest integer of the type, and whether that is another one.
    fn clamp(&self, int: i128) -> (i64, bool) {
        let int = if self.stops_at_zero { int.max(0) } else { int };
        let clamped = if self.to.is_unsigned {
            int.clamp(0, u64::MAX.into())
        } else {
            int.clamp(i64::MIN.into(), i64::MAX.into())
        };
        (clamped as i64, clamped != int)
    }

    pub(super) fn round_real(&self, real: f64, context: &mut Context) -> Result<i64> {
        let real = real.round_ties_even();
        let (bits, is_clamped) = self.clamp(real as i128);
        // The largest signed integer is rounded up when it becomes a double.
        if !is_clamped || !self.to.is_unsigned && real == i64::MAX as f64 {
            return Ok(bits);
        }
        context.overflowed(constant_overflows(&numeral::scientific(real), "bigint"))?;
        Ok(if real < 0.0 && !context.is_insert() { real as i64 } else { bits })
    }

    pub(super) fn round_decimal(&self, decimal: &Decimal, context: &mut Context) -> Result<i64> {
        let (bits, is_clamped) = self.clamp(decimal.to_i128());
        if is_clamped {
            let text = decimal.to_string();
            context.clamped(Error::out_of_range("BIGINT", &text), "DECIMAL", text.as_bytes())?;
        }
        Ok(bits)
    }

    /// Parses an integer. One that fits 64 bits with the other sign keeps its bits.
    pub(super) fn parse_int(&self, text: &Bytes, context: &mut Context) -> Result<i64> {
        let text = numeral::trim(text);
        let is_negative = matches!(text, [b'-', _, ..]);
        if is_negative && self.stops_at_zero {
            return Ok(0);
        }
        let (int, size) = numeral::integer(text).unwrap_or_default();
        let rest = (size == 0 || size < text.len()).then(|| context.incorrect("INTEGER", text));
        let Some(bits) = narrow(int, !is_negative) else {
            let name = if is_negative { "BIGINT" } else { "BIGINT UNSIGNED" };
            let error = Error::out_of_range(name, text[..size].escape_ascii());
            context.clamped(error, "INTEGER", text)?;
            return Ok(if is_negative { i64::MIN } else { -1 });
        };
        rest.transpose()?;
        if is_negative && self.to.is_unsigned {
            context.warn(code::WRAPPED_TO_UNSIGNED, WRAPPED_TO_UNSIGNED.to_owned());
        } else if !is_negative && !self.to.is_unsigned && bits < 0 {
            context.warn(code::WRAPPED_TO_SIGNED, WRAPPED_TO_SIGNED.to_owned());
        }
        Ok(bits)
    }

    pub(super) fn real(&self, real: f64) -> f64 {
        if self.stops_at_zero { real.max(0.0) } else { real }
    }

    pub(super) fn parse_real(&self, text: &Bytes, context: &mut Context) -> Result<f64> {
        let real: f64 = numeral::number(text, "DOUBLE", context)?.parse().unwrap_or_default();
        if real.is_infinite() {
            context.incorrect("DOUBLE", numeral::trim(text))?;
        }
        let real = self.real(real.clamp(f64::MIN, f64::MAX));
        if self.to.sql == SqlType::Float && real.abs() > f32::MAX.into() {
            return Err(constant_overflows(&numeral::scientific(real), "float"));
        }
        Ok(real)
    }

    pub(super) fn real_to_decimal(&self, real: f64, context: &mut Context) -> Result<Decimal> {
        // A distance of vectors can be infinite.
        if real.is_infinite() {
            return Err(Error::truncated("DECIMAL", b"Inf"));
        }
        let text = format!("{real:e}");
        let Some(decimal) = Decimal::parse(&text) else {
            let text = numeral::scientific(real);
            context.clamped(Error::out_of_range("DECIMAL", &text), "DECIMAL", text.as_bytes())?;
            return self.decimal(Decimal::largest(DIGITS_MAX, 0, real < 0.0), context);
        };
        self.decimal(decimal, context)
    }

    pub(super) fn parse_decimal(&self, text: &Bytes, context: &mut Context) -> Result<Decimal> {
        let text = numeral::trim(text);
        let (number, rest) = numeral::split(text);
        if number.is_empty() {
            let unsigned = text.strip_prefix(b"-").or(text.strip_prefix(b"+")).unwrap_or(text);
            context.incorrect("DECIMAL", unsigned)?;
            return self.decimal(Decimal::default(), context);
        }
        let has_64_bits = |it: &str| it.parse::<i64>().is_ok() || it.parse::<u64>().is_ok();
        if number.split_once(['e', 'E']).is_some_and(|(_, exponent)| !has_64_bits(exponent)) {
            context.truncated(code::BAD_NUMBER, "Bad Number".to_owned())?;
            return self.decimal(Decimal::default(), context);
        }
        let Some(decimal) = Decimal::parse(number) else {
            context.overflowed(Error::out_of_range("DECIMAL", number))?;
            return self.decimal(Decimal::largest(DIGITS_MAX, 0, text[0] == b'-'), context);
        };
        if !rest.is_empty() || decimal.is_zero() && has_significant_digit(number) {
            context.incorrect("DECIMAL", text)?;
        }
        self.decimal(decimal, context)
    }

    pub(super) fn decimal(&self, decimal: Decimal, context: &mut Context) -> Result<Decimal> {
        let decimal = if self.stops_at_zero && decimal.is_negative() { 0.into() } else { decimal };
        let fitted = match (self.to.length, self.to.scale) {
            (Some(length), Some(scale)) => {
                fit(&decimal, length.min(DIGITS_MAX), scale.min(SCALE_MAX), context)?
            }
            _ => decimal,
        };
        Ok(if self.to.is_unsigned && fitted.is_negative() { 0.into() } else { fitted })
    }

    /// Cuts a string to its length, and pads a `BINARY` with zeros.
    pub(super) fn string(&self, text: impl Into<Bytes>, context: &mut Context) -> Result<Bytes> {
        let text = text.into();
        let is_binary = self.to.collation_id.unsigned_abs() == 63;
        let Some(length) = self.to.length else { return Ok(text) };
        if is_binary && self.to.sql == SqlType::Char && text.len() < length {
            if length > CAST_LENGTH_MAX {
                return Err(Error::TooLarge { what: "padding of a cast", limit: CAST_LENGTH_MAX });
            }
            return Ok([&text[..], &vec![0; length - text.len()]].concat().into());
        }
        let end = if is_binary || text.len() <= length {
            length.min(text.len())
        } else {
            character_starts(&text).nth(length).unwrap_or(text.len())
        };
        let is_padding = |byte: &u8| !is_binary && self.to.sql == SqlType::Char && *byte == b' ';
        if !text[end..].iter().all(is_padding) {
            let count = if is_binary { text.len() } else { character_starts(&text).count() };
            let message = format!("Data Too Long, field len {length}, data len {count}");
            context.truncated(code::DATA_TOO_LONG, message)?;
        }
        Ok(text.slice(..end))
    }
}

/// Rounds a decimal to a scale, and clamps it to a number of digits.
fn fit(decimal: &Decimal, length: usize, scale: u8, context: &mut Context) -> Result<Decimal> {
    let rounded = decimal.rescale(scale);
    if !rounded.is_zero() && rounded.integer_digits() + usize::from(scale) > length {
        context.overflowed(Error::out_of_range("DECIMAL", format_args!("({length}, {scale})")))?;
        return Ok(Decimal::largest(length, scale, decimal.is_negative()));
    }
    if rounded != *decimal {
        // Only a warning, also where a truncation is an error.
        let message = format!("Truncated incorrect DECIMAL value: '{decimal}'");
        context.warn(code::TRUNCATED_WRONG_VALUE, message);
    }
    Ok(rounded)
}

fn has_significant_digit(number: &str) -> bool {
    number.bytes().take_while(|it| !matches!(it, b'e' | b'E')).any(|it| matches!(it, b'1'..=b'9'))
}

pub(in crate::expr) fn constant_overflows(constant: &str, name: &str) -> Error {
    Error::sql(code::OUT_OF_RANGE, format!("constant {constant} overflows {name}"))
}
