//! Days and weeks of the proleptic Gregorian calendar.
//!
//! Libraries refuse what MySQL computes with: the 30th of February, and the year 10000 that
//! rounding can reach.

use super::{DAY, Time};

/// Days from 0000-01-01 to 1970-01-01.
const UNIX_EPOCH: i64 = 719_528;
/// Days from 0000-01-01 to 0000-03-01. In a year that begins with March, the leap day is the last.
const FIRST_MARCH: i64 = 60;
/// Days of 400 years.
const ERA: i64 = 146_097;

/// Completes a year of two digits: 70 is 1970, and 69 is 2069.
pub(crate) fn full_year(year: u64) -> u64 {
    match year {
        ..70 => year + 2000,
        70..100 => year + 1900,
        _ => year,
    }
}

/// Returns the days since 0000-01-01. Surplus days belong to the next month.
fn days(year: i64, month: i64, day: i64) -> i64 {
    let months = year * 12 + month - 3;
    let year = months.div_euclid(12);
    let month = months.rem_euclid(12);
    let leap_days = year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400);
    FIRST_MARCH + 365 * year + leap_days + (153 * month + 2) / 5 + day - 1
}

/// Like [`days`], as `TO_DAYS` counts: its year 0 has no leap day.
fn day_number(year: i64, month: i64, day: i64) -> i64 {
    days(year, month, day) + i64::from((year, month) < (0, 3))
}

/// Returns the date so many days after 0000-01-01, which must not be negative.
fn date_after(count: i64) -> Time {
    // The mean length of a year misses by at most one.
    let estimate = count * 400 / ERA + 1;
    let year = (estimate - 2..=estimate).rfind(|year| days(*year, 3, 1) <= count).unwrap_or(0);
    let since_march = count - days(year, 3, 1);
    let months = year * 12 + 2 + (5 * since_march + 2) / 153;
    let year = months / 12;
    let month = months % 12 + 1;
    Time::new([year, month, count - days(year, month, 0), 0, 0, 0].map(i64::cast_unsigned))
}

impl Time {
    /// Returns the time so many microseconds after 1970 began; `None` before the year 0.
    pub(super) fn from_micros(micros: i64) -> Option<Self> {
        let count = micros.div_euclid(DAY) + UNIX_EPOCH;
        (count >= 0).then(|| date_after(count).with_clock(micros.rem_euclid(DAY)))
    }

    /// Returns the microseconds since 1970 began, without regard to zones.
    pub(super) fn to_micros(self) -> i64 {
        (self.count(days) - UNIX_EPOCH) * DAY + self.clock()
    }

    /// Returns the date of `FROM_DAYS`, which is zero before the year 1 and after 10000-03-15.
    pub(crate) fn from_day_number(number: i64) -> Self {
        if (366..3_652_500).contains(&number) { date_after(number) } else { Self::default() }
    }

    /// Returns the number of `TO_DAYS`.
    pub(crate) fn day_number(self) -> i64 {
        self.count(day_number)
    }

    pub(crate) fn day_of_year(self) -> i64 {
        self.day_number() - day_number(self.year.cast_signed(), 1, 0)
    }

    /// Returns the days since Sunday.
    pub(crate) fn weekday(self) -> i64 {
        (self.count(days) + 6).rem_euclid(7)
    }

    /// Returns the week in a mode of `WEEK`, after the year to which it belongs.
    pub(crate) fn week(self, mode: i64) -> (i64, i64) {
        let is_from_monday = mode & 1 != 0;
        let is_never_zero = mode & 2 != 0;
        let first_week_days_min = if is_from_monday == (mode & 4 != 0) { 7 } else { 4 };
        let start = |year: i64| {
            let first_week_day = day_number(year, 1, first_week_days_min);
            first_week_day - (first_week_day + 6 - i64::from(is_from_monday)).rem_euclid(7)
        };
        let day = self.day_number();
        let own = self.year.cast_signed();
        let year = match is_never_zero {
            true if day < start(own) => own - 1,
            true if day >= start(own + 1) => own + 1,
            _ => own,
        };
        (year, (day - start(year)).div_euclid(7) + 1)
    }

    /// Returns the last day of the month; 31 for the month 0.
    pub(super) fn days_in_month(self) -> u64 {
        let last = |month: u64| days(self.year.cast_signed(), month.cast_signed() + 1, 0);
        (last(self.month) - Self { day: 0, ..self }.count(days)).cast_unsigned()
    }

    /// Returns true if the calendar has this time.
    pub(super) fn exists(self) -> bool {
        (1..=12).contains(&self.month)
            && (1..=self.days_in_month()).contains(&self.day)
            && self.hour < 24
            && self.minute < 60
            && self.second < 60
            && self.micros < 1_000_000
    }

    fn count(self, days: fn(i64, i64, i64) -> i64) -> i64 {
        days(self.year.cast_signed(), self.month.cast_signed(), self.day.cast_signed())
    }
}
