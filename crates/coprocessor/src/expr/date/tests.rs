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
    let (of, zone) = (field_type(name), SessionZone::new("UTC", 0));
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

fn run(signature: i32, arguments: &str, result: &str, flags: u64) -> Result<String> {
    let arguments = arguments.split_terminator(", ").map(constant).collect();
    let mut call = Call { arguments, result: field_type(result), metadata: &[] };
    let node = Node::Function(signature::compile(signature, &mut call)?, call.arguments);
    let plan = DagRequest { flags, time_zone_name: "Europe/Berlin".into(), ..Default::default() };
    let (mut context, of) = (Context::new(&plan), call.result);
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

fn check(table: &[(i32, &str, &str, &str)]) {
    let wrong =
        Vec::from_iter(table.iter().filter_map(|(signature, arguments, result, expected)| {
            let actual = run(*signature, arguments, result, TOLERANT).unwrap();
            (actual != *expected).then(|| format!("{signature}({arguments}) is {actual}"))
        }));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn casts_to_times_round_and_check() {
    check(&[
        (5, "int:260102", "dt", "2026-01-02 00:00:00"),
        (5, "int:20260230", "date", "NULL !1292"),
        (5, "year:2026", "date", "2026-00-00"),
        (14, "real:20260102.9", "dt1", "2026-01-02 00:00:00.0"),
        (24, "dec:20260102030459.96", "dt1", "2026-01-02 03:05:00.0"),
        (24, "dec:-1.5", "dt", "NULL !1292"),
        (34, "text:2026-01-02 23:59:59.5", "date", "2026-01-03"),
        (34, "text:2026-01-02 03:04:05.6 PM", "dt1", "2026-01-02 03:04:05.6 !1292"),
        (34, "text:2026-01-02x", "date", "NULL !8034"),
        (44, "dt1:2026-01-02 23:59:59.5", "date", "2026-01-02"),
        (44, "dt1:2026-12-31 23:59:59.5", "dt", "2027-01-01 00:00:00"),
        (44, "dt1:2026-00-00 03:04:59.5", "dt", "2026-00-00 03:05:00"),
        (44, "ts:2026-07-01 12:00:00", "dt", "2026-07-01 14:00:00"),
        (44, "dt:2026-03-29 02:30:00", "ts", "2026-03-29 03:00:00 !8179"),
        (44, "dt:1970-01-01 01:00:00", "ts", "NULL !1292"),
        (54, "time:-1:00:00", "dt", "2026-06-30 23:00:00"),
    ]);
}

#[test]
fn casts_of_durations_and_to_numbers_spell_the_digits() {
    check(&[
        (6, "int:-10203", "time", "-01:02:03"),
        (6, "int:20260102030405", "time", "03:04:05"),
        (6, "int:160", "time", "NULL !1292"),
        (6, "int:8390000", "time", "NULL !1690"),
        (15, "real:8390000", "time", "NULL !1292"),
        (25, "dec:59.95", "time1", "00:01:00.0"),
        (35, "text:839:00:00", "time", "838:59:59 !1292"),
        (45, "dt1:2026-01-02 23:59:59.5", "time", "24:00:00"),
        (55, "time1:-0:00:01.5", "time", "-00:00:01"),
        (40, "dt1:2026-01-02 03:04:59.5", "int", "20260102030500"),
        (40, "date:2026-01-02", "int", "20260102"),
        (41, "dt1:2026-01-02 03:04:05.5", "real", "20260102030405.5"),
        (42, "dt3:2026-01-02 03:04:05.5", "dec", "20260102030405.500"),
        (50, "time1:1:02:59.5", "int", "10300"),
        (50, "time:1:00:00", "year", "2026"),
        (52, "time2:-0:00:00.25", "dec", "-0.25"),
    ]);
}

#[test]
fn only_some_functions_accept_incomplete_dates() {
    check(&[
        (6012, "dt:2026-00-02 03:04:05", "date", "2026-00-02"),
        (6018, "date:2026-03-00", "text", "March"),
        (6018, "date:2026-00-03", "text", "NULL"),
        (6023, "date:2026-02-30", "int", "2"),
        (6024, "date:2026-03-00", "int", "NULL !1292"),
        (6025, "date:2024-01-01, int:NULL", "int", "0"),
        (6025, "date:2024-01-01, int:-6", "int", "53"),
        (6001, "date:0000-00-00, text:%Y", "text", "NULL"),
        (6001, "date:2026-00-00, text:%Y", "text", "NULL !1292"),
        (6003, "date:2026-00-00, date:2026-01-00", "int", "NULL !1292 !1292"),
        (6003, "dt:2026-01-01 00:00:00, dt:2025-12-31 23:59:59", "int", "1"),
        (6108, "text:MONTH, date:2026-01-31, date:2026-02-28", "int", "0"),
        (6108, "text:QUARTER, dt:2026-07-01 12:00:00, dt:2026-01-01 12:00:01", "int", "-1"),
        (6108, "text:HOUR, date:2026-03-29, date:2026-03-30", "int", "24"),
    ]);
}

#[test]
fn times_are_built_from_numbers() {
    check(&[
        (6034, "", "dt", "2026-07-01 01:30:01"),
        (6066, "dt:2026-03-29 02:30:00", "int", "1774746000"),
        (6066, "dt:1970-01-01 00:59:59", "int", "0"),
        (6067, "dt6:1970-01-01 01:00:01.999", "dec2", "1.99"),
        (6088, "dec:1.9999995", "dt6", "1970-01-01 01:00:02.000000"),
        (6088, "dec:32536771200", "dt0", "NULL"),
        (6088, "dec:-0.0000001", "dt6", "NULL"),
        (6089, "dec:1782862200, text:%e. %M", "text", "1. July"),
        (6069, "int:24, int:366", "date", "2024-12-31"),
        (6069, "int:9999, int:366", "date", "NULL"),
        (6070, "int:-1, int:59, real:59.95", "time1", "-02:00:00.0"),
        (6070, "int:900, int:0, real:0", "time", "838:59:59"),
        (6070, "int:1, int:60, real:0", "time", "NULL"),
        (6075, "time1:-1:00:01.9", "int", "-3601"),
        (6106, "int:365", "date", "0000-00-00"),
        (6106, "int:3652425", "date", "NULL"),
    ]);
}

#[test]
fn intervals_are_added_in_all_forms() {
    check(&[
        (6098, "date:2024-01-31, int:1, text:MONTH", "date", "2024-02-29"),
        (6105, "date:2024-02-29, int:4, text:QUARTER", "date", "2023-02-28"),
        (6098, "date:9999-12-31, int:1, text:DAY", "date", "NULL !1441"),
        (6105, "dt:0001-01-01 00:00:00, int:1, text:SECOND", "dt", "0000-00-00 23:59:59"),
        (6098, "date:2026-02-30, int:1, text:DAY", "date", "NULL !1292"),
        (6097, "date:2026-01-01, text:-1 2:3, text:DAY_SECOND", "dt", "2025-12-31 22:57:57"),
        (6097, "date:2026-01-01, text:1:2:3, text:HOUR_MINUTE", "dt", "2026-01-01 00:00:00 !1292"),
        (6097, "date:2026-01-01, text:1.9, text:WEEK", "date", "2026-01-08 !1292"),
        (6122, "date:2026-01-01, dec:1.5, text:DAY", "date", "2026-01-03"),
        (6122, "date:2026-01-01, dec:1.10, text:YEAR_MONTH", "date", "2027-11-01"),
        (6093, "text:2026-1-1, int:1, text:DAY", "text", "2026-01-02"),
        (6093, "text:2026-1-1, int:24, text:HOUR", "text", "2026-01-02 00:00:00"),
        (6092, "text:260101, text:1e-1, text:SECOND", "text", "2026-01-01 00:00:00.100000"),
        (6096, "int:260101, int:5, text:SECOND_MICROSECOND", "text", "2026-01-01 00:00:00.500000"),
        (6142, "dec:20260101000001.5, real:0.5, text:SECOND", "text", "2026-01-01 00:00:01"),
        (6129, "real:0, int:1, text:DAY", "text", "NULL !1292"),
        (6115, "time:1:00:00, int:90, text:MINUTE", "time", "-00:30:00"),
        (6124, "time:1:00:00, int:839, text:HOUR", "time", "NULL !1441"),
        (6145, "time:25:00:00, int:1, text:DAY", "dt", "2026-07-03 01:00:00"),
    ]);
}

#[test]
fn a_strict_statement_fails_where_a_query_warns() {
    let error = run(34, "text:2026-00-01", "date", 8).unwrap_err();
    assert_eq!(error.to_string(), "Incorrect datetime value: '2026-00-01'");
    let error = run(6098, "date:9999-12-31, int:1, text:DAY", "date", 8);
    assert!(matches!(error, Err(Error::Sql { code: 1441, .. })));
    let error = run(6098, "date:2026-01-01, int:1, text:MONTH_DAY", "date", TOLERANT);
    assert!(matches!(error, Err(Error::Malformed(_))));
}
