//! Dates and times from texts and numbers, with the liberties that TiDB allows.
//!
//! ```text
//!  2026-12-31 23:59:59.5+08:00    any punctuation between the fields, the last three optional
//!  261231235959.5                 no punctuation: the number of digits decides
//! ```

use super::{HOUR, MINUTE, SECOND, SessionZone, Time, full_year, incorrect, resolution, round};
use crate::error::{Error, Result, code};
use crate::types::SqlType;

/// Parser of one value. Its results still need a [`Time::check`].
pub(crate) struct Parser<'a> {
    zone: &'a SessionZone,
    /// Digits to which the fraction is rounded.
    digits: u8,
    /// True if the end of the text was ignored, which deserves a warning also before an error.
    pub(crate) is_truncated: bool,
}

/// End of a text that looks like an offset from UTC.
#[derive(Clone, Copy, Default)]
struct Suffix<'a> {
    is_negative: bool,
    /// Empty for `Z`.
    hours: &'a [u8],
    minutes: &'a [u8],
    /// True if it may also be the last fields: `-12:30` may, `-1230` and `Z` may not.
    is_ambiguous: bool,
}

impl<'a> Parser<'a> {
    pub(crate) fn new(zone: &'a SessionZone, digits: u8) -> Self {
        Self { zone, digits, is_truncated: false }
    }

    /// Parses a string. A time with an offset is converted to the zone of the session.
    pub(crate) fn text(&mut self, text: &[u8]) -> Result<Time> {
        let invalid = |name| incorrect(name, String::from_utf8_lossy(text));
        let (rest, mut suffix) = split_suffix(text);
        let (rest, mut fraction) = self.split_fraction(rest);
        let mut fields = split_fields(rest).unwrap_or_default();

        // A point or a sign is a mere separator while fields are missing.
        let lacks_fields = |it: &[&[u8]]| it.len() < 6 && !matches!(it, [one] if one.len() > 4);
        if !fraction.is_empty() && lacks_fields(&fields) {
            fields.push(std::mem::take(&mut fraction));
        }
        if let Some(it) = suffix.take_if(|it| it.is_ambiguous && lacks_fields(&fields)) {
            fields.extend([it.hours, it.minutes].into_iter().filter(|field| !field.is_empty()));
        }

        let (numbers, has_seconds) = match fields[..] {
            [] | [_, _] => return Err(invalid("datetime")),
            [text @ [.., last]] if matches!(text.len(), 7 | 11) && !last.is_ascii_digit() => {
                return Err(invalid("datetime"));
            }
            [digits] => self.compact(digits, fraction).ok_or_else(|| invalid("time"))?,
            _ => (self.separated(&fields, fraction, text)?, fields.len() >= 6),
        };
        let time = representable(numbers).ok_or_else(|| invalid("datetime"))?;
        let time = if has_seconds { self.with_fraction(time, fraction)? } else { time };
        let Some(suffix) = suffix else { return Ok(time) };
        let offset = suffix.offset().filter(|_| has_seconds).ok_or_else(|| invalid("datetime"))?;
        if !time.exists() {
            return Err(time.nonexistent());
        }
        self.zone.time_at(time.to_micros() - offset)
    }

    /// Parses the text of a real or a decimal. The fraction of a date is dropped.
    pub(crate) fn number(&self, text: &str, allows_incomplete: bool) -> Result<Time> {
        if text.starts_with("0.0") {
            return Ok(Time::default());
        }
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let number = whole.parse().ok().filter(|_| !whole.starts_with('-'));
        let time =
            number.and_then(|it| Time::from_number(it).ok()?.0.check(allows_incomplete).ok());
        let time = time.ok_or_else(|| incorrect("datetime", text))?;
        if whole == "0" || whole.len() > 8 {
            self.with_fraction(time, fraction.as_bytes())
        } else {
            Ok(time)
        }
    }

    /// Splits off the digits after the last punctuation other than a sign, if that is a point.
    fn split_fraction<'t>(&mut self, text: &'t [u8]) -> (&'t [u8], &'t [u8]) {
        match text.iter().rposition(|byte| byte.is_ascii_punctuation() && !b"+-".contains(byte)) {
            Some(point @ 1..) if text[point] == b'.' => {
                let (fraction, rest) = split_digits(&text[point + 1..]);
                self.is_truncated |= !rest.is_empty();
                (trim_end(&text[..point], u8::is_ascii_punctuation), fraction)
            }
            _ => (text, &[]),
        }
    }

    /// Reads fields without separators. Returns them, and whether the seconds are among them.
    fn compact(&mut self, text: &[u8], fraction: &[u8]) -> Option<([u64; 6], bool)> {
        let has_seconds = matches!(text.len(), 11 | 12 | 14);
        let (year, rest) = match text.len() {
            8 | 14 => (number(&text[..4]), &text[4..]),
            5..=12 => (full_year(number(&text[..2])), &text[2..]),
            _ => return None,
        };
        // After whole fields, the digits behind a point are further fields.
        let more = if matches!(text.len(), 5 | 6 | 8..=10) { fraction } else { &[] };
        let mut numbers = [year, 0, 0, 0, 0, 0];
        for (place, field) in numbers[1..].iter_mut().zip(rest.chunks(2).chain(more.chunks(2))) {
            let (digits, _) = split_digits(field);
            self.is_truncated |= digits.is_empty();
            *place = number(digits);
        }
        self.is_truncated |= more.len() > if text.len() > 8 { 2 } else { 6 };
        Some((numbers, has_seconds))
    }

    fn separated(&mut self, fields: &[&[u8]], fraction: &[u8], text: &[u8]) -> Result<[u64; 6]> {
        self.is_truncated |= fields.len() > 6;
        let mut numbers = [0; 6];
        for (place, field) in numbers.iter_mut().zip(fields) {
            *place = number(split_digits(field).0);
            if !field.last().is_some_and(u8::is_ascii_digit) || *place > i64::MAX.cast_unsigned() {
                let message = incorrect("datetime", String::from_utf8_lossy(text)).to_string();
                return Err(Error::sql(code::INCORRECT_DATETIME, message));
            }
        }
        if fields[0].len() <= 2 && (numbers != [0; 6] || !fraction.is_empty()) {
            numbers[0] = full_year(numbers[0]);
        }
        Ok(numbers)
    }

    fn with_fraction(&self, time: Time, fraction: &[u8]) -> Result<Time> {
        match rounded_fraction(fraction, self.digits) {
            SECOND => {
                let instant = self.zone.instant(time)?.ok_or_else(|| time.nonexistent())?;
                self.zone.time_at(instant + SECOND)
            }
            micros => Ok(Time { micros: micros.cast_unsigned(), ..time }),
        }
    }
}

impl Suffix<'_> {
    /// Returns the microseconds east of UTC; `None` beyond 14 hours, and for `-00:00`.
    fn offset(self) -> Option<i64> {
        let [hours, minutes] = [self.hours, self.minutes].map(|it| number(it).cast_signed());
        let size = hours * HOUR + minutes * MINUTE;
        let is_valid = minutes < 60 && size <= 14 * HOUR && (size > 0 || !self.is_negative);
        is_valid.then_some(if self.is_negative { -size } else { size })
    }
}

impl Time {
    /// Reads `[YY]YYMMDD[hhmmss]`, and returns whether that is a `DATE` or a `DATETIME`.
    pub(crate) fn from_number(number: i64) -> Result<(Self, SqlType)> {
        const CLOCK: i64 = 1_000_000;
        let invalid = || incorrect("time", number);
        let (date, clock, sql) = match number {
            0 => return Ok((Self::default(), SqlType::Date)),
            ..0 => return Err(invalid()),
            1..=99_991_231 => (number, 0, SqlType::Date),
            _ => (number / CLOCK, number % CLOCK, SqlType::DateTime),
        };
        let date = match date * CLOCK + clock {
            ..101_000_000 | 691_231_235_960..700_101_000_000 => return Err(invalid()),
            101_000_000..=691_231_235_959 => date + 20_000_000,
            700_101_000_000..=991_231_235_959 => date + 19_000_000,
            _ => date,
        };
        let [[year, month, day], [hour, minute, second]] = [date, clock].map(split_number);
        let time = representable([year, month, day, hour, minute, second]).ok_or_else(invalid)?;
        Ok((time, sql))
    }
}

/// Returns true if a text has the form of a date without a time of day.
pub(crate) fn is_date_only(text: &[u8]) -> bool {
    match split_fields(text).as_deref() {
        Some([digits]) => matches!(digits.len(), 5 | 6 | 8),
        fields => matches!(fields, Some([_, _, _])),
    }
}

/// Returns the time, unless a field needs more bits than TiDB has for it.
fn representable(fields: [u64; 6]) -> Option<Time> {
    let fits = fields.iter().zip([14, 4, 5, 5, 6, 6]).all(|(field, bits)| field >> bits == 0);
    fits.then(|| Time::new(fields))
}

fn split_suffix(text: &[u8]) -> (&[u8], Option<Suffix<'_>>) {
    if let [rest @ .., b'Z'] = text {
        return (trim_end(rest, u8::is_ascii_punctuation), Some(Suffix::default()));
    }
    let Some(sign @ 1..) = text.iter().rposition(|byte| b"+-".contains(byte)) else {
        return (text, None);
    };
    let (hours, minutes, is_ambiguous) = match &text[sign + 1..] {
        it @ [_, _] => (it, &[][..], true),
        it @ [_, _, _, _] => (&it[..2], &it[2..], false),
        it @ [_, _, b':', _, _] => (&it[..2], &it[3..], true),
        _ => return (text, None),
    };
    if !hours.iter().chain(minutes).all(u8::is_ascii_digit) {
        return (text, None);
    }
    let suffix = Suffix { is_negative: text[sign] == b'-', hours, minutes, is_ambiguous };
    (trim_end(&text[..sign], u8::is_ascii_punctuation), Some(suffix))
}

/// Splits a text into runs of digits. The last one includes the last byte, whatever that is.
fn split_fields(text: &[u8]) -> Option<Vec<&[u8]>> {
    let mut rest = trim(text);
    rest.first().filter(|byte| byte.is_ascii_digit())?;
    let mut fields = Vec::with_capacity(8);
    loop {
        let (digits, after) = split_digits(rest);
        // A seventh field is too many, whatever follows it.
        if after.len() <= 1 || fields.len() == 6 {
            fields.push(rest);
            return Some(fields);
        }
        let is_separator = |byte: &u8| match fields.len() {
            2 => byte.is_ascii_punctuation() || is_space(byte) || *byte == b'T',
            5 => !byte.is_ascii_digit(),
            _ => byte.is_ascii_punctuation(),
        };
        after.first().filter(|byte| is_separator(byte))?;
        rest = split_while(after, is_separator).1;
        fields.push(digits);
    }
}

/// Splits off the last two pairs of digits of a number.
pub(super) fn split_number(number: i64) -> [u64; 3] {
    let number = number.unsigned_abs();
    [number / 10_000, number / 100 % 100, number % 100]
}

/// Returns the value of digits, and saturates.
pub(super) fn number(digits: &[u8]) -> u64 {
    let append = |sum: u64, digit: &u8| sum.saturating_mul(10).saturating_add((digit & 15).into());
    digits.iter().fold(0, append)
}

/// Returns the whole microseconds in the digits after a point.
pub(super) fn fraction(digits: &[u8]) -> i64 {
    let count = digits.len().min(6);
    number(&digits[..count]).cast_signed() * resolution(count as u8)
}

/// Like [`fraction`], rounded to so many digits. The result may be a whole second.
pub(super) fn rounded_fraction(text: &[u8], digits: u8) -> i64 {
    let is_up = digits >= 6 && text.get(6).is_some_and(|digit| *digit >= b'5');
    round(fraction(text), digits) + i64::from(is_up)
}

pub(super) fn split_while(text: &[u8], matches: impl Fn(&u8) -> bool) -> (&[u8], &[u8]) {
    text.split_at(text.iter().take_while(|byte| matches(byte)).count())
}

pub(super) fn split_digits(text: &[u8]) -> (&[u8], &[u8]) {
    split_while(text, u8::is_ascii_digit)
}

pub(super) fn is_space(byte: &u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

pub(super) fn trim(text: &[u8]) -> &[u8] {
    trim_end(split_while(text, is_space).1, is_space)
}

fn trim_end(text: &[u8], matches: fn(&u8) -> bool) -> &[u8] {
    &text[..text.iter().rposition(|byte| !matches(byte)).map_or(0, |last| last + 1)]
}
