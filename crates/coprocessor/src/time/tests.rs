//! Tests of the calendar, and of parsing and printing times.

use jiff::civil::Date;
use proptest::prelude::*;

use super::duration::Parsed;
use super::*;

fn time(text: &str) -> Time {
    Parser::new(&SessionZone::new("UTC", 0), 6).text(text.as_bytes()).unwrap()
}

#[test]
fn days_and_weeks_are_those_of_the_gregorian_calendar() {
    let first = Date::constant(1, 1, 1);
    // Every day around a century without a leap day, and a sample of all others.
    for count in (693_000..696_000).chain((0..3_652_059).step_by(997)) {
        let date = first + jiff::Span::new().days(count);
        let time = Time::from_day_number(366 + count);
        let iso = date.iso_week_date();
        assert_eq!(time.date_text(), date.to_string());
        assert_eq!(time.day_number(), 366 + count);
        assert_eq!(time.day_of_year(), i64::from(date.day_of_year()));
        assert_eq!(time.days_in_month(), date.days_in_month() as u64);
        assert_eq!(time.weekday(), i64::from(date.weekday().to_sunday_zero_offset()));
        assert_eq!(time.week(3), (iso.year().into(), iso.week().into()), "{date}");
    }
}

#[test]
fn the_mode_decides_the_weeks_at_the_turn_of_a_year() {
    for (date, weeks) in [
        ("2000-01-01", [0, 0, 52, 52, 0, 0, 52, 52]),
        ("2008-12-31", [52, 53, 52, 1, 53, 52, 53, 52]),
        ("2023-01-01", [1, 0, 1, 52, 1, 0, 1, 52]),
        ("2024-01-01", [0, 1, 53, 1, 1, 1, 1, 1]),
    ] {
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7].map(|mode| time(date).week(mode).1), weeks, "{date}");
    }
}

#[test]
fn texts_are_parsed_loosely() {
    let zone = SessionZone::new("", 3_600);
    for (text, expected) in [
        ("2026-1-2", "2026-01-02 00:00:00.00"),
        (" 69^12@31T1.2.3.456 ", "2069-12-31 01:02:03.46 and a rest"),
        ("70.01.02", "1970-01-02 00:00:00.00"),
        ("00-00-00", "0000-00-00 00:00:00.00"),
        ("2026-01-02-03:04", "2026-01-02 03:04:00.00"),
        ("2026-12-31 23:59:59.995", "2027-01-01 00:00:00.00"),
        ("2026-01-02 03:04:05 06", "2026-01-02 03:04:05.00 and a rest"),
        ("2026-01-02 03:04:05-02:30", "2026-01-02 06:34:05.00"),
        ("2026-01-02T03:04:05.1Z", "2026-01-02 04:04:05.10"),
        ("26012", "2026-01-02 00:00:00.00"),
        ("20260102.03045", "2026-01-02 03:04:05.00"),
        ("2601020304.5", "2026-01-02 03:04:05.00"),
        ("260102030405.5", "2026-01-02 03:04:05.50"),
        ("2026-00-31", "2026-00-31 00:00:00.00"),
        ("", "Incorrect datetime value: ''"),
        ("2026", "Incorrect time value: '2026'"),
        ("2026-01-02x", "Incorrect datetime value: '2026-01-02x'"),
        ("2026-02-29", "Incorrect datetime value: '2026-2-29'"),
        ("2026-01-02 24:00:00", "Incorrect time value: '24'"),
        ("2026-01-02 03:04:05+14:01", "Incorrect datetime value: '2026-01-02 03:04:05+14:01'"),
        ("9999-12-31 23:59:59.999", "Incorrect time value: '{10000 1 1 0 0 0 0}'"),
    ] {
        let mut parser = Parser::new(&zone, 2);
        let parsed = parser.text(text.as_bytes()).and_then(|time| time.check(true));
        let shown = parsed.map_or_else(|error| error.to_string(), |time| time.datetime_text(2));
        assert_eq!(shown + if parser.is_truncated { " and a rest" } else { "" }, expected);
    }
    assert!(time("2026-00-31").check(false).is_err());
}

#[test]
fn the_size_of_a_number_decides_its_fields() {
    for (number, expected) in [
        (100, None),
        (101, Some(20_000_101)),
        (691_231, Some(20_691_231)),
        (700_100, None),
        (700_101, Some(19_700_101)),
        (1_000_101, Some(1_000_101)),
        (100_999_999, None),
        (101_000_001, Some(20_000_101_000_001)),
        (991_231_235_959, Some(19_991_231_235_959)),
        (i64::MAX, None),
        (i64::MIN, None),
    ] {
        let read = Time::from_number(number).ok();
        assert_eq!(read.map(|(time, sql)| time.to_number(sql)), expected, "{number}");
    }
}

#[test]
fn durations_are_parsed_loosely() {
    let zone = SessionZone::new("UTC", 0);
    for (text, expected) in [
        ("1:2", "01:02:00.0"),
        ("102", "00:01:02.0"),
        ("- 2 3 : 4:5.06", "-51:04:05.1"),
        ("2 3", "51:00:00.0"),
        ("0:59:59.95", "01:00:00.0"),
        ("2026-01-02 03:04:05.67", "03:04:05.7"),
        ("260102030405", "03:04:05.0"),
        ("2026-01-02", "00:20:26.0 truncated"),
        ("838:59:59.1", "838:59:59.0 truncated"),
        ("-99999999999999999 1", "-838:59:59.0 truncated"),
        ("1:60", "invalid"),
        ("1:02 am", "01:02:00.0 truncated"),
        ("1:02 and more", "invalid"),
        ("1:02:03 and more", "invalid"),
        ("", "invalid"),
    ] {
        let shown = match Parser::new(&zone, 6).duration(text.as_bytes(), 1, true) {
            Parsed::Exact(nanos) => duration::to_text(nanos, 1),
            Parsed::Truncated(nanos) => duration::to_text(nanos, 1) + " truncated",
            Parsed::Invalid => "invalid".to_owned(),
        };
        assert_eq!(shown, expected, "{text}");
    }
}

#[test]
fn every_specifier_is_formatted() {
    let layout =
        b"%Y %y %m %c %M %b %d %e %D %j %w %W %a|%U %u %V %v %X %x|%k %l %I %f %T %r|%%%q%";
    assert_eq!(
        String::from_utf8(time("2021-01-02 00:04:05.06").format(layout).unwrap()).unwrap(),
        "2021 21 01 1 January Jan 02 2 2nd 002 6 Saturday Sat|00 00 52 53 2020 2020|\
         0 12 12 060000 00:04:05 12:04:05 AM|%q"
    );
    let long = Time::MAX.format("%r".repeat(100_000).as_bytes());
    assert!(matches!(long, Err(Error::TooLarge { .. })));
}

#[test]
fn timestamps_follow_daylight_saving_time_and_zero_stays_zero() {
    for (name, local, utc) in [
        ("Europe/Berlin", "2026-01-31 23:30:00.25", "2026-01-31 22:30:00.25"),
        ("Europe/Berlin", "2026-08-01 00:30:00.25", "2026-07-31 22:30:00.25"),
        // These hours are repeated.
        ("Europe/Berlin", "2026-10-25 02:30:00", "2026-10-25 01:30:00"),
        ("America/New_York", "2026-11-01 01:30:00", "2026-11-01 05:30:00"),
        ("Asia/Tokyo", "0000-00-00", "0000-00-00"),
    ] {
        let zone = SessionZone::new(name, 0);
        let local = time(local).pack();
        let utc = time(utc).pack();
        assert_eq!((zone.to_local(utc).unwrap(), zone.to_utc(local).unwrap()), (local, utc));
    }
    let unknown = SessionZone::new("Nowhere", 0).to_local(0);
    assert!(matches!(unknown, Err(Error::Sql { code: 1298, .. })));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_text_or_stored_value_panics(
        text in "([-+:. TZé]{0,2}[019]{0,4}(9{20})?){0,8}",
        bits: i64,
        unit in "YEAR|WEEK|SECOND|MICROSECOND|YEAR_MONTH|DAY_MICROSECOND",
    ) {
        let zone = SessionZone::new("America/New_York", 0);
        let text = text.as_bytes();
        let stored = Time::unpack(bits);
        let mut parser = Parser::new(&zone, 3);
        let parsed = parser.text(text).unwrap_or(Time::MAX);
        parser.duration(text, 6, true);
        let unit = Unit::parse(unit.as_bytes()).unwrap();
        for interval in [unit.read(text).0, unit.times(bits)] {
            prop_assert!(parsed.plus(interval).unwrap_or_default() <= Time::MAX);
            unit.to_duration(interval).ok();
        }
        unit.between(stored, parsed);
        stored.round(0, &zone).ok();
        zone.nearest_instant(stored).unwrap();
        stored.format(b"%j%W%M%X%u%f%r").unwrap();
        duration::to_number(duration::round(bits, 0));
    }
}
