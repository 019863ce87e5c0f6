//! Texts of `DATE_FORMAT`.

use super::Time;
use crate::error::{Error, Result};
use crate::limits::DATE_FORMAT_SIZE_MAX;

const MONTHS: [&str; 12] = [
    "January",
    "February",
    "March",
    "April",
    "May",
    "June",
    "July",
    "August",
    "September",
    "October",
    "November",
    "December",
];
const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];

/// Meaning of a specifier.
enum Piece {
    /// Number with its least count of digits.
    Number(u64, u32),
    Text(&'static str),
    Layout(&'static str),
    /// Day of the month with its English suffix.
    Ordinal,
}

impl Time {
    /// Returns the English name of the month; `None` if that is zero.
    pub(crate) fn month_name(self) -> Option<&'static str> {
        MONTHS.get(self.month.checked_sub(1)? as usize).copied()
    }

    /// Replaces the specifiers of a layout. An unknown one stands for its letter.
    pub(crate) fn format(self, layout: &[u8]) -> Result<Vec<u8>> {
        let mut out = Vec::with_capacity(32);
        self.append(layout, &mut out)?;
        Ok(out)
    }

    fn append(self, layout: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let mut bytes = layout.iter().copied();
        while let Some(byte) = bytes.next() {
            if byte != b'%' {
                out.push(byte);
            } else if let Some(letter) = bytes.next() {
                match self.piece(letter) {
                    Some(Piece::Number(number, width)) => append_number(number, width, out),
                    Some(Piece::Text(text)) => out.extend(text.as_bytes()),
                    Some(Piece::Layout(layout)) => self.append(layout.as_bytes(), out)?,
                    Some(Piece::Ordinal) => append_ordinal(self.day, out),
                    None => out.push(letter),
                }
            }
            if out.len() > DATE_FORMAT_SIZE_MAX {
                return Err(Error::TooLarge {
                    what: "formatted date",
                    limit: DATE_FORMAT_SIZE_MAX,
                });
            }
        }
        Ok(())
    }

    fn piece(self, letter: u8) -> Option<Piece> {
        use Piece::{Layout, Number, Ordinal, Text};
        let weekday = || WEEKDAYS[self.weekday() as usize];
        let week = |mode| Number(self.week(mode).1.cast_unsigned(), 2);
        // MySQL prints the year before 0 as an unsigned integer of 32 bits.
        let week_year = |mode| Number((self.week(mode).0 as u32).into(), 4);
        let half_day_hour = (self.hour + 11) % 12 + 1;
        Some(match letter {
            b'Y' => Number(self.year, 4),
            b'y' => Number(self.year % 100, 2),
            b'm' => Number(self.month, 2),
            b'c' => Number(self.month, 1),
            b'M' => Text(self.month_name()?),
            b'b' => Text(&self.month_name()?[..3]),
            b'd' => Number(self.day, 2),
            b'e' => Number(self.day, 1),
            b'D' => Ordinal,
            b'j' => Number(self.day_of_year().cast_unsigned(), 3),
            b'w' => Number(self.weekday().cast_unsigned(), 1),
            b'W' => Text(weekday()),
            b'a' => Text(&weekday()[..3]),
            b'U' => week(0),
            b'u' => week(1),
            b'V' => week(2),
            b'v' => week(3),
            b'X' => week_year(2),
            b'x' => week_year(3),
            b'H' => Number(self.hour, 2),
            b'k' => Number(self.hour, 1),
            b'h' | b'I' => Number(half_day_hour, 2),
            b'l' => Number(half_day_hour, 1),
            b'p' => Text(if self.hour < 12 { "AM" } else { "PM" }),
            b'i' => Number(self.minute, 2),
            b'S' | b's' => Number(self.second, 2),
            b'f' => Number(self.micros, 6),
            b'T' => Layout("%H:%i:%s"),
            b'r' => Layout("%h:%i:%s %p"),
            _ => return None,
        })
    }
}

fn append_number(number: u64, width: u32, out: &mut Vec<u8>) {
    let count = width.max(number.checked_ilog10().unwrap_or(0) + 1);
    out.extend((0..count).rev().map(|place| b'0' + (number / 10_u64.pow(place) % 10) as u8));
}

fn append_ordinal(day: u64, out: &mut Vec<u8>) {
    append_number(day, 1, out);
    out.extend(match day {
        1 | 21 | 31 => b"st",
        2 | 22 => b"nd",
        3 | 23 => b"rd",
        _ => b"th",
    });
}
