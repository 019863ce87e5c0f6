//! Decoders of requests and tokens, with wrong input and with seeded garbage.

use std::time::Duration;

use kiva_base::{KeyRange, Timestamp, split_mix, successor};
use kiva_client::Priority;
use kiva_server_txn::check_json;
use kiva_txn_service::limits::TOKEN_SIZE_MAX;
use kiva_txn_service::token;

/// Damaged copies of each valid input.
const MUTATIONS: usize = 3_000;

/// A request to each method, with all of its fields.
const VALID: [(&str, &str); 7] = [
    ("begin", r#"{"retry":"AQgF","keyspace":"shop","encoding":"text"}"#),
    ("get", r#" {"start_ts":"7","keys":["YQ==",""],"encoding":"base64"}"#),
    ("scan", r#"{"start_ts":7,"range":{"start":"a","end":null},"limit":5000,"reverse":true}"#),
    (
        "commit",
        r#"{"start_ts":"7","mutations":[{"op":"put","key":"a","value":"\",\u00e9"},
        {"op":"delete","key":"b"},{"op":"add","key":"c","operand":-9223372036854775808},
        {"op":"min","key":"d","operand":"-7"},{"op":"put_commit_ts","key":"e"}],
        "reads":[{"key":"a"},{"prefix":"p"},{}],"scanned":[{"end":"z"}],"retry":"AQgF"}"#,
    ),
    ("hold", r#"{"name":"cache","ts":"7","ttl_seconds":60}"#),
    ("settle", r#"{"start_ts":18446744073709551614,"key":"a"}"#),
    ("watch", r#"{"range":{"prefix":"a"},"after":"0","snapshot":true,"old_values":true}"#),
];

/// Pieces that take a parser to its other states.
const PIECES: [&str; 12] =
    ["\"", "\\", "{", "}", "[", "]", ",", "null", "-", "1e999", "99999999999999999999", "\\ud800"];

fn damaged(valid: &[u8], seed: &mut u64) -> Vec<u8> {
    let mut below = |bound: usize| (split_mix::next(seed) % bound.max(1) as u64) as usize;
    let mut bytes = valid.to_vec();
    for _ in 0..=below(3) {
        let start = below(bytes.len());
        let end = bytes.len().min(start + below(4));
        let piece = match below(3) {
            0 => Vec::new(),
            1 => vec![below(256) as u8],
            _ => PIECES[below(PIECES.len())].into(),
        };
        bytes.splice(start..end, piece);
    }
    bytes
}

fn priority(keys: impl Iterator<Item = Vec<u8>>) -> Priority {
    let range = |key: Vec<u8>| KeyRange::new(key.clone(), successor(&key));
    let ranges = Vec::from_iter(keys.filter_map(range));
    let hold = Duration::from_millis(20);
    Priority { age: Timestamp(5), losses: 2, hold, reads: ranges.clone(), writes: ranges }
}

#[test]
fn a_damaged_request_is_accepted_or_refused_as_invalid() {
    let mut seed = 1;
    for (method, valid) in VALID {
        assert_eq!(check_json(method, valid.as_bytes()), Ok(()), "{method}");
        let bodies = (0..MUTATIONS).map(|_| damaged(valid.as_bytes(), &mut seed));
        let errors = Vec::from_iter(bodies.filter_map(|body| check_json(method, &body).err()));
        assert!((MUTATIONS / 2..MUTATIONS).contains(&errors.len()), "{method}: {}", errors.len());
        assert_eq!(errors.iter().find(|error| error.name() != "invalid"), None, "{method}");
    }
}

#[test]
fn each_wrong_request_is_told_what_is_wrong() {
    let mutation = |fields| format!(r#"{{"mutations":[{{"key":"a",{fields}}}]}}"#);
    for (method, body, reason) in [
        ("begin", " ", "the body is empty"),
        ("begin", "key=secret", "no JSON object"),
        ("begin", "[]", "no JSON object"),
        ("begin", "\u{feff}{}", "byte order mark"),
        ("begin", "{} {}", "invalid JSON: trailing characters"),
        ("begin", r#"{"retry":"#, "invalid JSON: EOF"),
        ("begin", r#"{"retyr":"a"}"#, "unknown field `retyr`"),
        ("begin", r#"{"retry":""}"#, "no token"),
        ("begin", r#"{"retry":"AAAA"}"#, "no token"),
        ("begin", r#"{"encoding":"hex"}"#, "`text` or `base64`"),
        ("get", "{}", "missing field `keys`"),
        ("get", r#"{"keys":"secret"}"#, "found a string, expected a sequence"),
        ("get", r#"{"keys":[],"keys":[]}"#, "duplicate field"),
        ("get", r#"{"keys":["secret!"],"encoding":"base64"}"#, "not Base64"),
        ("get", r#"{"keys":[],"start_ts":18446744073709551616}"#, "at most 64 bits"),
        ("get", r#"{"keys":[],"start_ts":"18446744073709551615"}"#, "in the future"),
        ("get", r#"{"keys":[],"start_ts":-1}"#, "`start_ts` is outside the range"),
        ("get", r#"{"keys":[],"start_ts":1.5}"#, "whole number"),
        ("scan", r#"{"range":{"start":"b","end":"a"}}"#, "ends before its start"),
        ("scan", r#"{"range":{"start":"b","prefix":"a"}}"#, "either `prefix`"),
        ("scan", r#"{"range":{"key":"a"}}"#, "no `key`"),
        ("scan", r#"{"range":{},"limit":0}"#, "`limit` must not be zero"),
        ("commit", r#"{"mutations":[],"start_ts":"0"}"#, "`start_ts` must not be zero"),
        ("commit", r#"{"mutations":[],"reads":[{}]}"#, "needs the `start_ts`"),
        ("commit", r#"{"mutations":[{"op":"delete"}]}"#, "missing field `key`"),
        ("commit", &mutation(r#""op":"put""#), "put has `value`"),
        ("commit", &mutation(r#""op":"add","value":"1""#), "have `operand`"),
        ("commit", &mutation(r#""op":"set""#), "unknown variant `set`"),
        ("commit", &mutation(r#""op":"add","operand":9223372036854775808"#), "outside the range"),
        ("hold", r#"{"name":"cache","ttl_seconds":60}"#, "has a `ts`"),
        ("hold", r#"{"name":"gc_worker","ts":7,"ttl_seconds":60}"#, "reserved"),
        ("settle", r#"{"key":"a"}"#, "missing field `start_ts`"),
        ("watch", "{}", "missing field `range`"),
        ("put", "{}", "no such method"),
    ] {
        let error = check_json(method, body.as_bytes()).unwrap_err();
        let text = error.to_string();
        assert!(text.contains(reason) && !text.contains("secret"), "{body}: {text}");
        assert_eq!(error.name(), "invalid", "{body}");
    }
}

#[test]
fn requests_above_a_limit_are_too_large() {
    let long_key = format!(r#"{{"keys":["{}"]}}"#, "k".repeat(9_000));
    let many_keys = format!(r#"{{"keys":[{}""]}}"#, r#""","#.repeat(300_000));
    for body in [long_key, many_keys] {
        assert_eq!(check_json("get", body.as_bytes()).unwrap_err().name(), "too_large");
    }
}

#[test]
fn a_damaged_token_is_refused_or_survives_a_round_trip() {
    let sent = priority((0..4).map(|byte| vec![byte; 3]));
    let valid = token::encode(sent.clone());
    assert_eq!(token::decode(&valid), Ok(sent));
    let mut seed = 1;
    let tokens = (0..MUTATIONS).map(|_| damaged(&valid, &mut seed));
    let accepted = Vec::from_iter(tokens.filter_map(|it| token::decode(&it).ok()));
    assert!((1..MUTATIONS / 2).contains(&accepted.len()), "{}", accepted.len());
    for priority in accepted {
        assert_eq!(token::decode(&token::encode(priority.clone())), Ok(priority));
    }
}

#[test]
fn a_token_of_long_keys_fits_into_a_trailer_and_covers_them() {
    let keys = (0..Priority::RANGES_MAX).map(|it| [&b"inv/"[..], &[it as u8; 8_000]].concat());
    let encoded = token::encode(priority(keys.clone()));
    assert!(encoded.len() <= TOKEN_SIZE_MAX);
    let Priority { reads, writes, .. } = token::decode(&encoded).unwrap();
    for ranges in [reads, writes] {
        assert!(keys.clone().all(|key| ranges.iter().any(|range| range.contains(&key))));
        assert!(ranges.iter().all(|it| it.intersect(&KeyRange::prefix("inv/")) == *it));
    }
}
