//! Calls with constants, written as `type:value`. A result is followed by the codes of warnings.

use std::borrow::Cow;

use bytes::Bytes;

use crate::column::{Column, Value};
use crate::context::Context;
use crate::decimal::Decimal;
use crate::error::{Error, Result};
use crate::expr::kernel::Call;
use crate::expr::{Expr, Node, signature};
use crate::time::duration::{self, Parsed};
use crate::time::{Parser, SessionZone, Time};
use crate::tipb::DagRequest;
use crate::tipb::ScalarFuncSig::{self, *};
use crate::types::{FieldType, SqlType};

/// Flags of a `SELECT`.
const TOLERANT: u64 = 2 | 32 | 64 | 128;
/// 2026-06-30 23:30:00.5 in UTC, which is the 1st of July in the zone of the tests.
const NOW: i64 = 1_782_862_200_500_000;

/// Parses the name of a type, which may end with its scale.
fn field_type(name: &str) -> FieldType {
    let (name, scale) = name.split_at(name.trim_end_matches(char::is_numeric).len());
    let sql = match name {
        "int" => SqlType::Int,
        "year" => SqlType::Year,
        "real" => SqlType::Double,
        "dec" => SqlType::Decimal,
        "date" => SqlType::Date,
        "dt" => SqlType::DateTime,
        "ts" => SqlType::Timestamp,
        "time" => SqlType::Duration,
        _ => SqlType::Text,
    };
    FieldType { scale: scale.parse().ok(), ..FieldType::new(sql) }
}

fn constant(argument: &str) -> Expr {
    let (name, text) = argument.split_once(':').unwrap();
    let of = field_type(name);
    let zone = SessionZone::new("UTC", 0);
    let value = match (of.sql, duration::parse(text.as_bytes(), 6)) {
        _ if text == "NULL" => Value::Null,
        (SqlType::Int | SqlType::Year, _) => Value::Int(text.parse().unwrap()),
        (SqlType::Double, _) => Value::Real(text.parse().unwrap()),
        (SqlType::Decimal, _) => Value::Decimal(Decimal::parse(text).unwrap()),
        (SqlType::Text, _) => Value::Bytes(Bytes::copy_from_slice(text.as_bytes())),
        (SqlType::Duration, Parsed::Exact(nanos)) => Value::Int(nanos),
        _ => Value::Int(Parser::new(&zone, 6).text(text.as_bytes()).unwrap().pack()),
    };
    Expr::constant(of, value).unwrap()
}

fn evaluate(expression: &Expr, context: &mut Context) -> Result<Column> {
    match &expression.node {
        Node::Function(kernel, arguments) => {
            let columns = arguments.iter().map(|it| evaluate(it, context).map(Cow::Owned));
            kernel(&columns.collect::<Result<Vec<_>>>()?, 1, context)
        }
        Node::Constant(column) => Ok(column.clone()),
        _ => unreachable!("all arguments are constants"),
    }
}

fn run(signature: ScalarFuncSig, arguments: &str, result: &str, flags: u64) -> Result<String> {
    let arguments = arguments.split_terminator(", ").map(constant).collect();
    let mut call = Call { arguments, result: field_type(result), metadata: &[] };
    let node = Node::Function(signature::compile(signature, &mut call)?, call.arguments);
    let plan = DagRequest { flags, time_zone_name: "Europe/Berlin".into(), ..Default::default() };
    let mut context = Context::new(&plan);
    let of = call.result;
    context.now_micros = NOW;
    let text = match evaluate(&Expr { field_type: of.clone(), node }, &mut context)?.get(0) {
        Value::Null => "NULL".to_owned(),
        Value::Int(packed) if of.is_time() => Time::unpack(packed).to_text(&of),
        Value::Int(it) if of.sql == SqlType::Duration => {
            duration::to_text(it, of.fraction_digits())
        }
        Value::Int(int) => int.to_string(),
        Value::Real(real) => real.to_string(),
        Value::Decimal(decimal) => decimal.to_string(),
        Value::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
    };
    Ok(context.warnings.iter().fold(text, |text, warning| format!("{text} !{}", warning.code)))
}

fn check(table: &[(ScalarFuncSig, &str, &str, &str)]) {
    let wrong =
        Vec::from_iter(table.iter().filter_map(|(signature, arguments, result, expected)| {
            let actual = run(*signature, arguments, result, TOLERANT).unwrap();
            (actual != *expected).then(|| format!("{signature:?}({arguments}) is {actual}"))
        }));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn casts_to_times_round_and_check() {
    check(&[
        (CastIntAsTime, "int:260102", "dt", "2026-01-02 00:00:00"),
        (CastIntAsTime, "int:20260230", "date", "NULL !1292"),
        (CastIntAsTime, "year:2026", "date", "2026-00-00"),
        (CastRealAsTime, "real:20260102.9", "dt1", "2026-01-02 00:00:00.0"),
        (CastDecimalAsTime, "dec:20260102030459.96", "dt1", "2026-01-02 03:05:00.0"),
        (CastDecimalAsTime, "dec:-1.5", "dt", "NULL !1292"),
        (CastStringAsTime, "text:2026-01-02 23:59:59.5", "date", "2026-01-03"),
        (CastStringAsTime, "text:2026-01-02 03:04:05.6 PM", "dt1", "2026-01-02 03:04:05.6 !1292"),
        (CastStringAsTime, "text:2026-01-02x", "date", "NULL !8034"),
        (CastTimeAsTime, "dt1:2026-01-02 23:59:59.5", "date", "2026-01-02"),
        (CastTimeAsTime, "dt1:2026-12-31 23:59:59.5", "dt", "2027-01-01 00:00:00"),
        (CastTimeAsTime, "dt1:2026-00-00 03:04:59.5", "dt", "2026-00-00 03:05:00"),
        (CastTimeAsTime, "ts:2026-07-01 12:00:00", "dt", "2026-07-01 14:00:00"),
        (CastTimeAsTime, "dt:2026-03-29 02:30:00", "ts", "2026-03-29 03:00:00 !8179"),
        (CastTimeAsTime, "dt:1970-01-01 01:00:00", "ts", "NULL !1292"),
        (CastDurationAsTime, "time:-1:00:00", "dt", "2026-06-30 23:00:00"),
    ]);
}

#[test]
fn casts_of_durations_and_to_numbers_spell_the_digits() {
    check(&[
        (CastIntAsDuration, "int:-10203", "time", "-01:02:03"),
        (CastIntAsDuration, "int:20260102030405", "time", "03:04:05"),
        (CastIntAsDuration, "int:160", "time", "NULL !1292"),
        (CastIntAsDuration, "int:8390000", "time", "NULL !1690"),
        (CastRealAsDuration, "real:8390000", "time", "NULL !1292"),
        (CastDecimalAsDuration, "dec:59.95", "time1", "00:01:00.0"),
        (CastStringAsDuration, "text:839:00:00", "time", "838:59:59 !1292"),
        (CastTimeAsDuration, "dt1:2026-01-02 23:59:59.5", "time", "24:00:00"),
        (CastDurationAsDuration, "time1:-0:00:01.5", "time", "-00:00:01"),
        (CastTimeAsInt, "dt1:2026-01-02 03:04:59.5", "int", "20260102030500"),
        (CastTimeAsInt, "date:2026-01-02", "int", "20260102"),
        (CastTimeAsReal, "dt1:2026-01-02 03:04:05.5", "real", "20260102030405.5"),
        (CastTimeAsDecimal, "dt3:2026-01-02 03:04:05.5", "dec", "20260102030405.500"),
        (CastDurationAsInt, "time1:1:02:59.5", "int", "10300"),
        (CastDurationAsInt, "time:1:00:00", "year", "2026"),
        (CastDurationAsDecimal, "time2:-0:00:00.25", "dec", "-0.25"),
    ]);
}

#[test]
fn only_some_functions_accept_incomplete_dates() {
    check(&[
        (Date, "dt:2026-00-02 03:04:05", "date", "2026-00-02"),
        (MonthName, "date:2026-03-00", "text", "March"),
        (MonthName, "date:2026-00-03", "text", "NULL"),
        (DayOfWeek, "date:2026-02-30", "int", "2"),
        (DayOfYear, "date:2026-03-00", "int", "NULL !1292"),
        (WeekWithMode, "date:2024-01-01, int:NULL", "int", "0"),
        (WeekWithMode, "date:2024-01-01, int:-6", "int", "53"),
        (DateFormatSig, "date:0000-00-00, text:%Y", "text", "NULL"),
        (DateFormatSig, "date:2026-00-00, text:%Y", "text", "NULL !1292"),
        (DateDiff, "date:2026-00-00, date:2026-01-00", "int", "NULL !1292 !1292"),
        (DateDiff, "dt:2026-01-01 00:00:00, dt:2025-12-31 23:59:59", "int", "1"),
        (TimestampDiff, "text:MONTH, date:2026-01-31, date:2026-02-28", "int", "0"),
        (
            TimestampDiff,
            "text:QUARTER, dt:2026-07-01 12:00:00, dt:2026-01-01 12:00:01",
            "int",
            "-1",
        ),
        (TimestampDiff, "text:HOUR, date:2026-03-29, date:2026-03-30", "int", "24"),
    ]);
}

#[test]
fn times_are_built_from_numbers() {
    check(&[
        (SysDateWithoutFsp, "", "dt", "2026-07-01 01:30:01"),
        (UnixTimestampInt, "dt:2026-03-29 02:30:00", "int", "1774746000"),
        (UnixTimestampInt, "dt:1970-01-01 00:59:59", "int", "0"),
        (UnixTimestampDec, "dt6:1970-01-01 01:00:01.999", "dec2", "1.99"),
        (FromUnixTime1Arg, "dec:1.9999995", "dt6", "1970-01-01 01:00:02.000000"),
        (FromUnixTime1Arg, "dec:32536771200", "dt0", "NULL"),
        (FromUnixTime1Arg, "dec:-0.0000001", "dt6", "NULL"),
        (FromUnixTime2Arg, "dec:1782862200, text:%e. %M", "text", "1. July"),
        (MakeDate, "int:24, int:366", "date", "2024-12-31"),
        (MakeDate, "int:9999, int:366", "date", "NULL"),
        (MakeTime, "int:-1, int:59, real:59.95", "time1", "-02:00:00.0"),
        (MakeTime, "int:900, int:0, real:0", "time", "838:59:59"),
        (MakeTime, "int:1, int:60, real:0", "time", "NULL"),
        (TimeToSec, "time1:-1:00:01.9", "int", "-3601"),
        (FromDays, "int:365", "date", "0000-00-00"),
        (FromDays, "int:3652425", "date", "NULL"),
    ]);
}

#[test]
fn intervals_are_added_in_all_forms() {
    check(&[
        (AddDateDatetimeInt, "date:2024-01-31, int:1, text:MONTH", "date", "2024-02-29"),
        (SubDateDatetimeInt, "date:2024-02-29, int:4, text:QUARTER", "date", "2023-02-28"),
        (AddDateDatetimeInt, "date:9999-12-31, int:1, text:DAY", "date", "NULL !1441"),
        (
            SubDateDatetimeInt,
            "dt:0001-01-01 00:00:00, int:1, text:SECOND",
            "dt",
            "0000-00-00 23:59:59",
        ),
        (AddDateDatetimeInt, "date:2026-02-30, int:1, text:DAY", "date", "NULL !1292"),
        (
            AddDateDatetimeString,
            "date:2026-01-01, text:-1 2:3, text:DAY_SECOND",
            "dt",
            "2025-12-31 22:57:57",
        ),
        (
            AddDateDatetimeString,
            "date:2026-01-01, text:1:2:3, text:HOUR_MINUTE",
            "dt",
            "2026-01-01 00:00:00 !1292",
        ),
        (AddDateDatetimeString, "date:2026-01-01, text:1.9, text:WEEK", "date", "2026-01-08 !1292"),
        (AddDateDatetimeDecimal, "date:2026-01-01, dec:1.5, text:DAY", "date", "2026-01-03"),
        (
            AddDateDatetimeDecimal,
            "date:2026-01-01, dec:1.10, text:YEAR_MONTH",
            "date",
            "2027-11-01",
        ),
        (AddDateStringInt, "text:2026-1-1, int:1, text:DAY", "text", "2026-01-02"),
        (AddDateStringInt, "text:2026-1-1, int:24, text:HOUR", "text", "2026-01-02 00:00:00"),
        (
            AddDateStringString,
            "text:260101, text:1e-1, text:SECOND",
            "text",
            "2026-01-01 00:00:00.100000",
        ),
        (
            AddDateIntInt,
            "int:260101, int:5, text:SECOND_MICROSECOND",
            "text",
            "2026-01-01 00:00:00.500000",
        ),
        (
            SubDateDecimalReal,
            "dec:20260101000001.5, real:0.5, text:SECOND",
            "text",
            "2026-01-01 00:00:01",
        ),
        (AddDateRealInt, "real:0, int:1, text:DAY", "text", "NULL !1292"),
        (SubDateDurationInt, "time:1:00:00, int:90, text:MINUTE", "time", "-00:30:00"),
        (AddDateDurationInt, "time:1:00:00, int:839, text:HOUR", "time", "NULL !1441"),
        (AddDateDurationIntDatetime, "time:25:00:00, int:1, text:DAY", "dt", "2026-07-03 01:00:00"),
    ]);
}

#[test]
fn a_strict_statement_fails_where_a_query_warns() {
    let error = run(CastStringAsTime, "text:2026-00-01", "date", 8).unwrap_err();
    assert_eq!(error.to_string(), "Incorrect datetime value: '2026-00-01'");
    let error = run(AddDateDatetimeInt, "date:9999-12-31, int:1, text:DAY", "date", 8);
    assert!(matches!(error, Err(Error::Sql { code: 1441, .. })));
    let error = run(AddDateDatetimeInt, "date:2026-01-01, int:1, text:MONTH_DAY", "date", TOLERANT);
    assert!(matches!(error, Err(Error::Malformed(_))));
}
