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
pub fn duration(text: &str) -> Option<Duration> {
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

/// Formats a time in UTC, such as `2026-08-21T00:57:58Z`, at most in the year 9999.
pub(super) fn date_to_text(unix_seconds: u64) -> String {
    let time = unix_seconds.try_into().ok().and_then(|it| jiff::Timestamp::from_second(it).ok());
    format!("{:.0}", time.unwrap_or(jiff::Timestamp::MAX))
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
