//! MySQL's `TIME`: a signed number of nanoseconds, of which only whole microseconds are used.

use super::parse::{
    is_space, number, rounded_fraction, split_digits, split_number, split_while, trim,
};
use super::{HOUR, MINUTE, Parser, SECOND, Time, fraction_text};
use crate::error::{Error, Result};

/// Nanoseconds of a microsecond.
pub(crate) const MICROSECOND: i64 = 1_000;
/// Microseconds of 838:59:59.
pub(crate) const MAX: i64 = 839 * HOUR - SECOND;

/// Result of parsing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Parsed {
    Exact(i64),
    /// Duration that was clamped, or that is followed by other text.
    Truncated(i64),
    Invalid,
}

pub(crate) fn to_text(nanos: i64, digits: u8) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    let [hours, minutes, seconds, micros] = parts(nanos);
    let fraction = fraction_text(micros.cast_unsigned(), digits);
    format!("{sign}{hours:02}:{minutes:02}:{seconds:02}{fraction}")
}

/// Returns the hours, minutes, seconds and microseconds, without the sign.
pub(crate) fn parts(nanos: i64) -> [i64; 4] {
    let micros = (nanos / MICROSECOND).abs();
    [micros / HOUR, micros / MINUTE % 60, micros / SECOND % 60, micros % SECOND]
}

/// Returns `hhmmss` and the microseconds, both with the sign.
pub(crate) fn to_number(nanos: i64) -> (i64, i64) {
    let [hours, minutes, seconds, micros] = parts(nanos).map(|part| part * nanos.signum());
    (hours * 10_000 + minutes * 100 + seconds, micros)
}

pub(crate) fn round(nanos: i64, digits: u8) -> i64 {
    super::round(nanos / MICROSECOND, digits).saturating_mul(MICROSECOND)
}

/// Returns the time of day.
pub(crate) fn from_time(time: Time, digits: u8) -> i64 {
    round(time.clock() * MICROSECOND, digits)
}

/// Reads `hhmmss`, or the time of day of `[YY]YYMMDDhhmmss`.
pub(crate) fn from_number(number: i64) -> Result<i64> {
    if number >= 10_000_000_000
        && let Ok(time) = Time::from_number(number).and_then(|(time, _)| time.check(false))
    {
        return Ok(from_time(time, 0));
    }
    if number.unsigned_abs() > 8_385_959 {
        return Err(Error::out_of_range("Duration", number));
    }
    match micros(split_number(number)) {
        Some(micros) => Ok(micros * number.signum() * MICROSECOND),
        None => Err(Error::truncated("time", number.unsigned_abs().to_string().as_bytes())),
    }
}

impl Parser<'_> {
    /// Parses `[-][days ]hh[:mm[:ss]][.fraction]`, `[-]hhmmss[.fraction]`, or a date with a time.
    pub(crate) fn duration(&mut self, text: &[u8], digits: u8, allows_incomplete: bool) -> Parsed {
        let text = trim(text);
        match parse(text, digits) {
            Parsed::Truncated(_) | Parsed::Invalid if starts_with_date(text) => {
                let time = self.text(text).and_then(|time| time.check(allows_incomplete));
                time.map_or(Parsed::Invalid, |time| Parsed::Exact(from_time(time, digits)))
            }
            parsed => parsed,
        }
    }
}

/// Parses a duration that is not a date.
pub(crate) fn parse(text: &[u8], digits: u8) -> Parsed {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |rest| (-1, skip_spaces(rest)));
    let Some(([hours, minutes, seconds], rest)) = fields(text) else { return Parsed::Invalid };
    let rest = skip_spaces(rest);
    let (fraction, rest) = rest.strip_prefix(b".").map_or((&[][..], rest), split_digits);
    // A long text with a rest is more likely a date.
    match micros([hours, minutes, seconds]).filter(|_| rest.is_empty() || text.len() < 12) {
        Some(whole) => match whole + rounded_fraction(fraction, digits) {
            micros @ ..=MAX if rest.is_empty() => Parsed::Exact(sign * micros * MICROSECOND),
            micros => Parsed::Truncated(sign * micros.min(MAX) * MICROSECOND),
        },
        None => Parsed::Invalid,
    }
}

/// Adds up fields, or at least enough of them to exceed [`MAX`]. `None` if one is invalid.
fn micros([hours, minutes, seconds]: [u64; 3]) -> Option<i64> {
    let sum = || ((hours.min(839) * 60 + minutes) * 60 + seconds).cast_signed() * SECOND;
    (minutes < 60 && seconds < 60).then(sum)
}

/// Returns the hours, minutes and seconds at the start of a text, and its rest.
fn fields(text: &[u8]) -> Option<([u64; 3], &[u8])> {
    let (first, rest) = integer(text)?;
    if rest.first().is_some_and(is_space)
        && let Some(([hours, minutes, seconds], rest)) = with_colons(skip_spaces(rest))
    {
        return Some(([first.saturating_mul(24).saturating_add(hours), minutes, seconds], rest));
    }
    let delimited = after_colon(rest).and_then(|_| with_colons(text));
    Some(delimited.unwrap_or((split_number(first.cast_signed()), rest)))
}

fn with_colons(text: &[u8]) -> Option<([u64; 3], &[u8])> {
    let (hours, mut rest) = integer(text)?;
    let mut fields = [hours, 0, 0];
    for field in &mut fields[1..] {
        let Some(after) = after_colon(rest) else { break };
        (*field, rest) = integer(after)?;
    }
    Some((fields, rest))
}

fn starts_with_date(text: &[u8]) -> bool {
    let is_separator = |byte: &u8| byte.is_ascii_punctuation() && !b"$+<=>^`|~".contains(byte);
    let after_day = || {
        let mut rest = integer(text)?.1;
        for _ in ["month", "day"] {
            rest = integer(rest.split_first().filter(|(byte, _)| is_separator(byte))?.1)?.1;
        }
        rest.first()
    };
    matches!(split_digits(text).0.len(), 12 | 14) || matches!(after_day(), Some(b' ' | b'T'))
}

fn integer(text: &[u8]) -> Option<(u64, &[u8])> {
    let (digits, rest) = split_digits(text);
    let value = number(digits);
    (!digits.is_empty() && value <= i64::MAX.cast_unsigned()).then_some((value, rest))
}

fn after_colon(text: &[u8]) -> Option<&[u8]> {
    skip_spaces(text).strip_prefix(b":").map(skip_spaces)
}

fn skip_spaces(text: &[u8]) -> &[u8] {
    split_while(text, is_space).1
}
