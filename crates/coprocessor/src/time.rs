//! MySQL's dates and times, whose months and days may be zero, and the zone of a session.

use std::cell::OnceCell;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone};

use crate::error::{Error, Result, code};
use crate::types::{FieldType, SqlType};

/// Fields of a `DATE`, `DATETIME` or `TIMESTAMP`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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
        let Self { year, month, day, hour, minute, second, micros } = self;
        let date = format!("{year:04}-{month:02}-{day:02}");
        match field_type.sql {
            SqlType::Date => date,
            _ => {
                format!("{date} {hour:02}:{minute:02}:{second:02}{}", fraction(micros, field_type))
            }
        }
    }

    /// Rounds to the digits of a type. A `DATE` then loses its time of day.
    pub(crate) fn fit(self, field_type: &FieldType) -> Self {
        let unit = 10_u64.pow(6 - u32::from(field_type.fraction_digits()));
        let micros = (self.micros + unit / 2) / unit * unit;
        let next_second = || self.to_civil()?.checked_add(SignedDuration::from_secs(1)).ok();
        let rounded = match micros {
            ..1_000_000 => Self { micros, ..self },
            _ => Self { micros: 0, ..next_second().map_or(self, |next| self.with_civil(next)) },
        };
        match field_type.sql {
            SqlType::Date => Self { hour: 0, minute: 0, second: 0, micros: 0, ..rounded },
            _ => rounded,
        }
    }

    /// Returns the time in the calendar; `None` if a part of its date is zero or invalid.
    fn to_civil(self) -> Option<DateTime> {
        let [month, day, hour, minute, second] =
            [self.month, self.day, self.hour, self.minute, self.second].map(|it| it as i8);
        DateTime::new(self.year as i16, month, day, hour, minute, second, 0).ok()
    }

    fn with_civil(self, civil: DateTime) -> Self {
        let [month, day, hour, minute, second] =
            [civil.month(), civil.day(), civil.hour(), civil.minute(), civil.second()]
                .map(|it| it as u64);
        Self { year: civil.year().max(0) as u64, month, day, hour, minute, second, ..self }
    }
}

/// Formats nanoseconds as a `TIME`.
pub(crate) fn duration_text(nanos: i64, field_type: &FieldType) -> String {
    let (sign, micros) = (if nanos < 0 { "-" } else { "" }, nanos.unsigned_abs() / 1_000);
    let (seconds, fraction) = (micros / 1_000_000, fraction(micros % 1_000_000, field_type));
    format!("{sign}{:02}:{:02}:{:02}{fraction}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

fn fraction(micros: u64, field_type: &FieldType) -> String {
    let mut text = format!(".{micros:06}");
    text.truncate(match field_type.fraction_digits() {
        0 => 0,
        digits => usize::from(digits) + 1,
    });
    text
}

/// Time zone of the session. It is looked up at the first timestamp.
pub(crate) struct SessionZone {
    name: String,
    /// Seconds east of UTC, for a zone without a name.
    offset: i64,
    zone: OnceCell<Option<TimeZone>>,
}

impl SessionZone {
    pub(crate) fn new(name: &str, offset: i64) -> Self {
        Self { name: name.to_owned(), offset, zone: OnceCell::new() }
    }

    /// Converts a packed time from UTC.
    pub(crate) fn to_local(&self, packed: i64) -> Result<i64> {
        Ok(convert(packed, &TimeZone::UTC, self.zone()?))
    }

    /// Converts a packed time to UTC.
    pub(crate) fn to_utc(&self, packed: i64) -> Result<i64> {
        Ok(convert(packed, self.zone()?, &TimeZone::UTC))
    }

    fn zone(&self) -> Result<&TimeZone> {
        let zone = self.zone.get_or_init(|| match self.name.as_str() {
            "" => Offset::from_seconds(self.offset.try_into().ok()?).ok().map(TimeZone::fixed),
            "System" => Some(TimeZone::system()),
            name => TimeZone::get(name).ok(),
        });
        zone.as_ref().ok_or_else(|| Error::Sql {
            code: code::UNKNOWN_TIME_ZONE,
            message: format!("Unknown or incorrect time zone: '{}'", self.name),
        })
    }
}

/// Converts between zones. The zero timestamp is the same in all.
fn convert(packed: i64, from: &TimeZone, to: &TimeZone) -> i64 {
    let time = Time::unpack(packed);
    let moment = time.to_civil().and_then(|civil| from.to_timestamp(civil).ok());
    moment.map_or(packed, |moment| time.with_civil(to.to_datetime(moment)).pack())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounding_carries_into_the_next_year() {
        let last = Time {
            year: 2026,
            month: 12,
            day: 31,
            hour: 23,
            minute: 59,
            second: 59,
            micros: 960_000,
        };
        let texts = [2, 1].map(|scale| {
            let field_type = FieldType { scale: Some(scale), ..FieldType::new(SqlType::DateTime) };
            last.fit(&field_type).to_text(&field_type)
        });
        assert_eq!(texts, ["2026-12-31 23:59:59.96", "2027-01-01 00:00:00.0"]);
    }

    #[test]
    fn timestamps_follow_daylight_saving_time_and_zero_stays_zero() {
        let zone = SessionZone::new("Europe/Berlin", 0);
        let field_type = FieldType { scale: Some(3), ..FieldType::new(SqlType::Timestamp) };
        for (month, local) in [(1, "2026-01-31 23:30:00.250"), (7, "2026-08-01 00:30:00.250")] {
            let utc = Time {
                year: 2026,
                month,
                day: 31,
                hour: 22,
                minute: 30,
                second: 0,
                micros: 250_000,
            };
            let converted = zone.to_local(utc.pack()).unwrap();
            assert_eq!(Time::unpack(converted).to_text(&field_type), local);
            assert_eq!(zone.to_utc(converted).unwrap(), utc.pack());
        }
        assert_eq!(zone.to_local(0).unwrap(), 0);
        let unknown = SessionZone::new("Nowhere", 0).to_local(0);
        assert!(matches!(unknown, Err(Error::Sql { code: 1298, .. })));
    }
}
