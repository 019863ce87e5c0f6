//! MySQL's dates and times, whose months and days may be zero, and the zone of a session.
//!
//! A column holds a [`Time`] as a packed number, and a duration (`TIME`) as nanoseconds. Nothing
//! here knows the statement: an invalid value is an [`Error::Sql`] with TiDB's text, and the caller
//! decides whether that is a warning.

mod calendar;
pub(crate) mod duration;
mod format;
mod interval;
mod parse;
mod zone;

use std::fmt::Display;

use crate::error::{Error, Result, code};
use crate::types::{FieldType, SqlType};
pub(crate) use calendar::full_year;
pub(crate) use interval::{Interval, Unit};
pub(crate) use parse::{Parser, is_date_only};
pub(crate) use zone::SessionZone;

/// Microseconds of a second.
pub(crate) const SECOND: i64 = 1_000_000;
pub(crate) const MINUTE: i64 = 60 * SECOND;
pub(crate) const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// Fields of a `DATE`, `DATETIME` or `TIMESTAMP`. The default is the zero date.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Time {
    pub(crate) year: u64,
    pub(crate) month: u64,
    pub(crate) day: u64,
    pub(crate) hour: u64,
    pub(crate) minute: u64,
    pub(crate) second: u64,
    pub(crate) micros: u64,
}

impl Time {
    const MAX: Self = Self { micros: 999_999, ..Self::new([9999, 12, 31, 23, 59, 59]) };

    const fn new([year, month, day, hour, minute, second]: [u64; 6]) -> Self {
        Self { year, month, day, hour, minute, second, micros: 0 }
    }

    /// Decodes the stored number, whose order is that of the times.
    pub(crate) fn unpack(packed: i64) -> Self {
        let bits = |from: u32, count: u32| packed.cast_unsigned() >> from & ((1 << count) - 1);
        let months = bits(46, 18);
        Self {
            year: months / 13,
            month: months % 13,
            day: bits(41, 5),
            hour: bits(36, 5),
            minute: bits(30, 6),
            second: bits(24, 6),
            micros: bits(0, 24),
        }
    }

    pub(crate) fn pack(self) -> i64 {
        let Self { year, month, day, hour, minute, second, micros } = self;
        let date = (year * 13 + month) << 46 | day << 41;
        (date | hour << 36 | minute << 30 | second << 24 | micros).cast_signed()
    }

    /// Returns the form in which TiDB holds a time in memory.
    pub(crate) fn to_chunk(self, field_type: &FieldType) -> u64 {
        let Self { year, month, day, hour, minute, second, micros } = self;
        let kind = match field_type.sql {
            SqlType::Date => 0b1110,
            sql => field_type.fraction_digits() << 1 | u8::from(sql == SqlType::Timestamp),
        };
        let date = year << 50 | month << 46 | day << 41;
        date | hour << 36 | minute << 30 | second << 24 | micros << 4 | u64::from(kind)
    }

    pub(crate) fn to_text(self, field_type: &FieldType) -> String {
        match field_type.sql {
            SqlType::Date => self.date_text(),
            _ => self.datetime_text(field_type.fraction_digits()),
        }
    }

    pub(crate) fn date_text(self) -> String {
        format!("{:04}-{:02}-{:02}", self.year, self.month, self.day)
    }

    pub(crate) fn datetime_text(self, digits: u8) -> String {
        let Self { year, month, day, hour, minute, second, micros } = self;
        let fraction = fraction_text(micros, digits);
        format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction}")
    }

    /// Returns `YYYYMMDD` for a date and `YYYYMMDDhhmmss` for other types.
    pub(crate) fn to_number(self, sql: SqlType) -> i64 {
        let fields = [self.year, self.month, self.day, self.hour, self.minute, self.second];
        let count = if sql == SqlType::Date { 3 } else { 6 };
        fields[..count].iter().fold(0, |number, field| number * 100 + field.cast_signed())
    }

    pub(crate) fn is_zero(self) -> bool {
        self == Self::default()
    }

    /// Returns true if the month or the day is zero.
    pub(crate) fn is_incomplete(self) -> bool {
        self.month == 0 || self.day == 0
    }

    /// Returns midnight of the same day.
    pub(crate) fn date(self) -> Self {
        Self::new([self.year, self.month, self.day, 0, 0, 0])
    }

    /// Returns the microseconds since midnight.
    pub(crate) fn clock(self) -> i64 {
        ((self.hour * 60 + self.minute) * 60 + self.second).cast_signed() * SECOND
            + self.micros.cast_signed()
    }

    /// Replaces the time of day by microseconds since midnight.
    fn with_clock(self, clock: i64) -> Self {
        let [hour, minute, second, micros] =
            [clock / HOUR, clock / MINUTE % 60, clock / SECOND % 60, clock % SECOND]
                .map(i64::cast_unsigned);
        Self { hour, minute, second, micros, ..self }
    }

    /// Rounds the fraction. Fails if that passes the midnight of a day that the calendar lacks.
    pub(crate) fn round(self, digits: u8, zone: &SessionZone) -> Result<Self> {
        let micros = round(self.micros.cast_signed(), digits);
        if micros < SECOND {
            return Ok(Self { micros: micros.cast_unsigned(), ..self });
        }
        let whole = Self { micros: 0, ..self };
        match zone.instant(whole)? {
            Some(instant) => zone.time_at(instant + SECOND),
            None if whole.clock() + SECOND < DAY => Ok(whole.with_clock(whole.clock() + SECOND)),
            None => Err(incorrect("time", self.datetime_text(6))),
        }
    }

    /// Fails unless a `DATETIME` can hold the fields.
    pub(crate) fn check(self, allows_incomplete: bool) -> Result<Self> {
        let Self { year, month, day, hour, minute, second, .. } = self;
        if self.is_incomplete() && !allows_incomplete && !self.date().is_zero() {
            return Err(incorrect("datetime", self.date_text()));
        }
        if self > Self::MAX {
            return Err(self.nonexistent());
        }
        if month > 12 || day > self.days_in_month() {
            return Err(incorrect("datetime", format_args!("{year}-{month}-{day}")));
        }
        match [(hour, 24), (minute, 60), (second, 60)].iter().find(|(field, end)| field >= end) {
            Some((field, _)) => Err(incorrect("time", field)),
            None => Ok(self),
        }
    }

    /// Returns the error for a time that the calendar, the zone or the range of a type lacks.
    pub(crate) fn nonexistent(self) -> Error {
        incorrect("time", self.fields_text())
    }

    fn fields_text(self) -> String {
        let Self { year, month, day, hour, minute, second, micros } = self;
        format!("{{{year} {month} {day} {hour} {minute} {second} {micros}}}")
    }
}

/// Returns the error for a value that is not one of the named type.
pub(crate) fn incorrect(name: &str, value: impl Display) -> Error {
    let message = format!("Incorrect {name} value: '{:.128}'", value.to_string());
    Error::sql(code::TRUNCATED_WRONG_VALUE, message)
}

/// Returns the microseconds that the last of so many digits of a fraction stands for.
pub(crate) fn resolution(digits: u8) -> i64 {
    10_i64.pow(6_u8.saturating_sub(digits).into())
}

/// Rounds microseconds to so many digits of a second. A half goes up, also below zero.
pub(crate) fn round(micros: i64, digits: u8) -> i64 {
    let unit = resolution(digits);
    micros.saturating_add(unit / 2).div_euclid(unit).saturating_mul(unit)
}

fn fraction_text(micros: u64, digits: u8) -> String {
    match usize::from(digits) {
        0 => String::new(),
        width => format!(".{:0width$}", micros / resolution(digits).cast_unsigned()),
    }
}

#[cfg(test)]
mod tests;
