//! Times and durations in Go's format, which clients of PD parse.

use std::time::Duration;

const UNITS: [(&str, f64); 8] = [
    ("ns", 1e-9),
    ("us", 1e-6),
    // The micro sign, and the Greek letter mu.
    ("\u{b5}s", 1e-6),
    ("\u{3bc}s", 1e-6),
    ("ms", 1e-3),
    ("s", 1.0),
    ("m", 60.0),
    ("h", 3_600.0),
];

/// Parses a duration such as `1h`, `30m0s` or `1.5s`, rounded to milliseconds. `None` if it is
/// invalid.
pub(super) fn duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut seconds = 0.0;
    while !rest.is_empty() {
        let is_number = |other: char| other.is_ascii_digit() || other == '.';
        let (number, behind) = rest.split_at(rest.find(|other| !is_number(other))?);
        let end = behind.find(is_number).unwrap_or(behind.len());
        let (unit, behind) = behind.split_at(end);
        let (_, size) = UNITS.iter().find(|(name, _)| *name == unit)?;
        seconds += number.parse::<f64>().ok()? * size;
        rest = behind;
    }
    let milliseconds = (seconds * 1_000.0).round();
    let is_one = !text.is_empty() && milliseconds < u64::MAX as f64;
    is_one.then(|| Duration::from_millis(milliseconds as u64))
}

/// Formats a duration in hours, minutes and seconds, without leading zero units.
pub(super) fn duration_to_text(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let ms = duration.subsec_millis();
    let fraction = match ms {
        0 => String::new(),
        ms => format!(".{ms:03}").trim_end_matches('0').to_owned(),
    };
    match (seconds / 3_600, seconds / 60 % 60, seconds % 60) {
        (0, 0, 0) if ms > 0 => format!("{ms}ms"),
        (0, 0, seconds) => format!("{seconds}{fraction}s"),
        (0, minutes, seconds) => format!("{minutes}m{seconds}{fraction}s"),
        (hours, minutes, seconds) => format!("{hours}h{minutes}m{seconds}{fraction}s"),
    }
}

/// Formats a time in UTC, such as `2026-08-21T00:57:58Z`.
pub(super) fn date_to_text(unix_seconds: u64) -> String {
    let mut days = unix_seconds / 86_400;
    let time = unix_seconds % 86_400;
    let is_leap = |year: u64| {
        year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400))
    };
    // Every 400 years have the same number of days.
    let mut year = 1970 + days / 146_097 * 400;
    days %= 146_097;
    while days >= 365 + u64::from(is_leap(year)) {
        days -= 365 + u64::from(is_leap(year));
        year += 1;
    }
    let february = 28 + u64::from(is_leap(year));
    let mut month = 1;
    for length in [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if days < length {
            break;
        }
        days -= length;
        month += 1;
    }
    let hour = time / 3_600;
    let minute = time / 60 % 60;
    let second = time % 60;
    format!("{year:04}-{month:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", days + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_and_written_as_go_does() {
        for (text, ms, written) in [
            ("0", 0, "0s"),
            ("0s", 0, "0s"),
            ("60s", 60_000, "1m0s"),
            ("1h", 3_600_000, "1h0m0s"),
            ("30m0s", 1_800_000, "30m0s"),
            ("1h15m30.918s", 4_530_918, "1h15m30.918s"),
            ("1.5s", 1_500, "1.5s"),
            ("300ms", 300, "300ms"),
            ("2000us", 2, "2ms"),
        ] {
            let found = duration(text).unwrap_or_else(|| panic!("{text} is one"));
            assert_eq!(found, Duration::from_millis(ms), "{text}");
            assert_eq!(duration_to_text(found), written);
            assert_eq!(duration(written), Some(found));
        }
        for text in ["", "5", "s", "1x", "-1s", "1 s", "1..5s", "99999999999999999999h"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn dates_follow_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_735_689_599, "2024-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (12_622_780_800, "2370-01-01T00:00:00Z"),
        ] {
            assert_eq!(date_to_text(seconds), text);
        }
    }
}
