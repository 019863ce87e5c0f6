//! Timestamps as times of day, and as names of backups.

use kiva_base::Timestamp;

const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// Formats the physical part in UTC, such as `2026-08-22T14:02:11.250Z`.
pub fn format_time(ts: Timestamp) -> String {
    match jiff::Timestamp::from_millisecond(ts.physical_ms() as i64) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => ts.to_string(),
    }
}

/// Parses a timestamp, or a time of RFC 3339. A time stands for the last timestamp of its
/// millisecond, so it includes everything that [`format_time`] shows with it.
pub fn parse_time(text: &str) -> Result<Timestamp, String> {
    if let Ok(ts) = text.parse() {
        // Unix seconds, milliseconds and microseconds would all be timestamps of 1970.
        return Some(Timestamp(ts)).filter(|ts| ts.physical_ms() > YEAR_MS).ok_or_else(|| {
            "this is no timestamp of `kiva ctl tso`; give a time as `date -u +%FT%TZ` prints it"
                .into()
        });
    }
    let time = text.parse::<jiff::Timestamp>().ok();
    let ms = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    match ms.filter(|&ms| ms < Timestamp::MAX.physical_ms()) {
        Some(ms) => Ok(Timestamp::new(ms + 1, 0).prev()),
        None => Err("expected a time with its zone, such as 2026-08-22T14:02:11Z or \
                     2026-08-22T16:02:11+02:00, or a timestamp of `kiva ctl tso`"
            .to_owned()),
    }
}

/// Returns the name of the backup at `ts`: its time without colons, which some file systems lack.
pub(crate) fn backup_name(ts: Timestamp) -> String {
    format_time(ts).replace(':', "-")
}

/// Returns the time in a name of a backup, in Unix milliseconds; `None` for any other name.
pub(crate) fn name_ms(name: &str) -> Option<u64> {
    let (date, time) = name.split_once('T')?;
    let ts = parse_time(&format!("{date}T{}", time.replace('-', ":"))).ok()?;
    (backup_name(ts) == name).then(|| ts.physical_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_includes_its_whole_millisecond() {
        let ts = Timestamp::new(1_787_407_331_250, 9);
        assert_eq!(format_time(ts), "2026-08-22T14:02:11.250Z");
        let parsed = parse_time("2026-08-22T16:02:11.25+02:00").unwrap();
        assert_eq!(parsed.next(), Timestamp::new(1_787_407_331_251, 0));
        assert_eq!(parse_time(&ts.to_string()), Ok(ts));
        for wrong in [
            "2026-08-22T14:02:11",
            "yesterday",
            "1787407331",
            "1960-01-01T00:00:00Z",
            "9999-01-01T00Z",
        ] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_names_of_backups_have_a_time() {
        let name = backup_name(Timestamp::new(1_787_407_331_000, 9));
        assert_eq!(name, "2026-08-22T14-02-11.000Z");
        assert_eq!(name_ms(&name), Some(1_787_407_331_000));
        for other in ["2026-08-22T14-02-11Z", "Taxes", "log-00", ""] {
            assert_eq!(name_ms(other), None, "{other}");
        }
    }
}
