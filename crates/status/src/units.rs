//! Numbers for people: about three digits and a unit.

/// Formats a size with a binary unit.
pub fn bytes(size: u64) -> String {
    scaled(size, 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB", " PiB"])
}

/// Formats a number of things.
pub fn count(number: u64) -> String {
    scaled(number, 1000.0, &["", "k", "M", "G"])
}

/// Formats a latency.
pub fn micros(micros: u64) -> String {
    scaled(micros, 1000.0, &[" µs", " ms", " s"])
}

/// Formats an age in its largest sensible unit, rounded down.
pub fn seconds(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a number with a regular noun.
pub fn plural(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats a time in Unix milliseconds.
pub fn time(time_ms: u64) -> String {
    let time =
        i64::try_from(time_ms).ok().and_then(|it| jiff::Timestamp::from_millisecond(it).ok());
    time.map(|time| time.strftime("%F %T UTC").to_string()).unwrap_or_default()
}

fn scaled(number: u64, base: f64, units: &[&str]) -> String {
    let mut value = number as f64;
    let mut unit = 0;
    while value >= 999.5 && unit + 1 < units.len() {
        value /= base;
        unit += 1;
    }
    let digits = usize::from(unit > 0 && value < 99.95);
    format!("{value:.digits$}{}", units[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_about_three_digits() {
        assert_eq!(
            [0, 999, 1_000, 12_345, 999_499].map(count),
            ["0", "999", "1.0k", "12.3k", "999k"]
        );
        assert_eq!([count(999_500), micros(180_000)], ["1.0M", "180 ms"]);
        assert_eq!([bytes(3 << 29), bytes(u64::MAX)], ["1.5 GiB", "16384 PiB"]);
        assert_eq!([119, 120, 7_200, 172_800].map(seconds), ["119 s", "2 min", "2 h", "2 days"]);
        assert_eq!([time(86_401_000), time(u64::MAX)], ["1970-01-02 00:00:01 UTC", ""]);
    }
}
