//! Amounts of `INTERVAL`, and differences of times in its units.

use super::duration::{self, MICROSECOND};
use super::parse::{fraction, number, split_digits, split_while, trim};
use super::{DAY, HOUR, MINUTE, SECOND, Time, incorrect};
use crate::error::{Error, Result, code};

/// Fields from the longest to the shortest, with their months or else their microseconds.
const FIELDS: [(&str, Interval); 7] = [
    ("YEAR", Interval::months(12)),
    ("MONTH", Interval::months(1)),
    ("DAY", Interval::micros(DAY)),
    ("HOUR", Interval::micros(HOUR)),
    ("MINUTE", Interval::micros(MINUTE)),
    ("SECOND", Interval::micros(SECOND)),
    ("MICROSECOND", Interval::micros(1)),
];
/// Units that are not part of compound ones.
const MULTIPLES: [(&str, Interval); 2] =
    [("QUARTER", Interval::months(3)), ("WEEK", Interval::micros(7 * DAY))];

/// Unit such as `DAY`, or a compound one such as `DAY_SECOND`: its fields, the shortest last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Unit(&'static [(&'static str, Interval)]);

/// Amount of time, wide enough for any 64 bits of any unit. At most one field is not zero.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Interval {
    months: i128,
    micros: i128,
}

impl Unit {
    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        let find = |units: &[(&str, Interval)], name: &[u8]| {
            units.iter().position(|(it, _)| it.as_bytes().eq_ignore_ascii_case(name))
        };
        if let Some(position) = find(&MULTIPLES, name) {
            return Some(Self(&MULTIPLES[position..=position]));
        }
        let mut names = name.splitn(2, |byte| *byte == b'_');
        let first = find(&FIELDS, names.next()?)?;
        let last = names.next().map_or(Some(first), |name| find(&FIELDS, name))?;
        let is_in_months = |position: usize| FIELDS[position].1.months != 0;
        (first <= last && is_in_months(first) == is_in_months(last))
            .then(|| Self(&FIELDS[first..=last]))
    }

    pub(crate) fn is_compound(self) -> bool {
        self.0.len() > 1
    }

    /// Returns true for `SECOND`, the only unit whose amount keeps its fraction.
    pub(crate) fn is_second(self) -> bool {
        !self.is_compound() && self.step() == Interval::micros(SECOND)
    }

    /// Returns true if the unit can change the time of day.
    pub(crate) fn has_clock(self) -> bool {
        self.step().micros % i128::from(DAY) != 0
    }

    /// Returns so many of the shortest field.
    pub(crate) fn times(self, count: i64) -> Interval {
        Interval::default().plus(self.step(), count.into())
    }

    /// Reads `[-]digits[.digits]`, or the fields of a compound unit with anything between them.
    /// A flawed text has an error, and still a value.
    pub(crate) fn read(self, text: &[u8]) -> (Interval, Option<Error>) {
        let (size, flaw) =
            if self.is_compound() { self.read_fields(text) } else { self.read_number(text) };
        (if trim(text).starts_with(b"-") { size.negated() } else { size }, flaw)
    }

    /// Returns the whole units from one time to another.
    pub(crate) fn between(self, from: Time, to: Time) -> i64 {
        let micros = (to.day_number() - from.day_number()) * DAY + to.clock() - from.clock();
        let step = self.step();
        if step.months == 0 {
            return micros / step.micros as i64;
        }
        let (first, last) = if micros < 0 { (to, from) } else { (from, to) };
        let is_short = (last.day, last.clock()) < (first.day, first.clock());
        (months(last) - months(first) - i64::from(is_short)) / step.months as i64 * micros.signum()
    }

    /// Converts an amount of this unit to the nanoseconds that are added to a duration.
    pub(crate) fn to_duration(self, amount: Interval) -> Result<i64> {
        let limit = match self.step().micros {
            _ if self.is_second() => duration::MAX + SECOND - 1,
            // TiDB's bound for microseconds is a thousand times too low, and queries should have
            // the same result wherever they run.
            1 if !self.is_compound() => duration::MAX / 1_000,
            _ => duration::MAX,
        };
        if amount.months == 0 && amount.micros.abs() <= limit.into() {
            Ok(amount.micros as i64 * MICROSECOND)
        } else {
            Err(overflow("time"))
        }
    }

    fn step(self) -> Interval {
        self.0.last().map_or(Interval::micros(1), |(_, step)| *step)
    }

    fn read_number(self, text: &[u8]) -> (Interval, Option<Error>) {
        let (sign, unsigned) = split_while(text, |byte| b"+-".contains(byte));
        let (whole, rest) = split_digits(unsigned);
        let micros = fraction(split_digits(rest.strip_prefix(b".").unwrap_or_default()).0);
        let count = i128::from(number(whole));
        let flaw = match count > i128::from(i64::MAX) + i128::from(sign == b"-") {
            true => Some(malformed(text)),
            false if rest.is_empty() || self.is_second() => None,
            false => Some(Error::truncated("INTEGER", text)),
        };
        let remainder = if self.is_second() {
            Interval::micros(micros)
        } else {
            self.times((micros >= SECOND / 2).into())
        };
        (remainder.plus(self.step(), count), flaw)
    }

    /// Reads fields, of which the longest may be left out.
    fn read_fields(self, text: &[u8]) -> (Interval, Option<Error>) {
        let mut runs = text.rsplit(|byte| !byte.is_ascii_digit()).filter(|run| !run.is_empty());
        let mut size = Interval::default();
        let mut is_too_large = false;
        for ((_, step), run) in self.0.iter().rev().zip(&mut runs) {
            // Microseconds are written as a fraction.
            let count = if step.micros == 1 && run.len() < 6 {
                fraction(run).cast_unsigned()
            } else {
                number(run)
            };
            is_too_large |= count > i64::MAX.cast_unsigned();
            size = size.plus(*step, count.into());
        }
        match runs.next() {
            Some(_) => (Interval::default(), Some(malformed(text))),
            None => (size, is_too_large.then(|| malformed(text))),
        }
    }
}

impl Interval {
    const fn months(count: i64) -> Self {
        Self { months: count as i128, micros: 0 }
    }

    pub(crate) const fn micros(count: i64) -> Self {
        Self { months: 0, micros: count as i128 }
    }

    pub(crate) fn negated(self) -> Self {
        Self::default().plus(self, -1)
    }

    fn plus(self, step: Self, count: i128) -> Self {
        Self {
            months: self.months + step.months * count,
            micros: self.micros + step.micros * count,
        }
    }
}

impl Time {
    /// Adds an interval. A day that the new month lacks becomes its last one, and a result in the
    /// year 0 has the zero date.
    pub(crate) fn plus(self, interval: Interval) -> Result<Self> {
        if !self.exists() {
            return Err(self.nonexistent());
        }
        let sum = match interval.months {
            0 => (interval.micros + i128::from(self.to_micros()))
                .try_into()
                .ok()
                .and_then(Self::from_micros),
            more => u32::try_from(more + i128::from(months(self))).ok().map(|months| {
                let months = u64::from(months);
                let moved = Self { year: months / 12, month: months % 12 + 1, ..self };
                Self { day: self.day.min(moved.days_in_month()), ..moved }
            }),
        };
        match sum.filter(|sum| *sum <= Self::MAX).ok_or_else(|| overflow("datetime"))? {
            sum @ Self { year: 0, .. } => Ok(Self { month: 0, day: 0, ..sum }),
            sum => Ok(sum),
        }
    }
}

/// Returns the months since January of the year 0.
fn months(time: Time) -> i64 {
    (time.year * 12 + time.month).cast_signed() - 1
}

fn malformed(text: &[u8]) -> Error {
    incorrect("datetime", String::from_utf8_lossy(text))
}

fn overflow(name: &str) -> Error {
    let message = format!("Datetime function: {name} field overflow");
    Error::sql(code::DATETIME_OVERFLOW, message)
}
