//! Rules of the functions for `NULL`, truth and wrong arguments.

use crate::expr::tests::{check, check_json};

#[test]
fn null_is_a_value_in_a_document_but_no_path_or_key() {
    check_json(&[
        (5010, "NULL, json'1'", "[null, 1]"),
        (5009, "'a', json'1', 'a', NULL", r#"{"a": null}"#),
        (5009, "NULL, json'1'", "3158: JSON documents may not contain NULL member names."),
        (5004, "json'[]', '$[0]', NULL, '$[1]', json'2'", "[null, 2]"),
        (5004, "json'[]', NULL, json'1'", "NULL"),
        (5001, "json'[1]', '$[0]', NULL", "NULL"),
        (5001, "NULL, 'no path'", "NULL"),
        (5007, "json'[1,2,3]', '$[0]', '$[1]'", "[2]"),
        (5008, "json'1', json'2'", "[1, 2] (1681)"),
        (5008, "json'1', NULL", "NULL"),
        (5015, "NULL, json'{}'", "NULL"),
        (5015, r#"NULL, json'1', json'{"a":2}'"#, r#"{"a": 2}"#),
    ]);
}

#[test]
fn only_the_number_zero_is_false() {
    check(&[
        (3107, "json'0'", "1"),
        (3107, "json'-0.0'", "1"),
        (3107, "json'false'", "0"),
        (3107, "json'null'", "0"),
        (3107, r#"json'"0"'"#, "0"),
        (3107, "NULL", "NULL"),
    ]);
}

#[test]
fn tests_and_measures_of_documents() {
    check(&[
        (4007, "json'1', NULL, json'1.0'", "1"),
        (4007, "json'1', NULL, json'true'", "NULL"),
        (166, "json'null', NULL", "0"),
        (5012, "json'[1]', json'1', '$[1]'", "NULL"),
        (5024, "json'[[1,2]]', '$[0]'", "2"),
        (5024, "json'null'", "1"),
        (5003, "json'9223372036854775808'", "'UNSIGNED INTEGER'"),
        (5027, "1", "0"),
        (5002, r#"'"a\tb\ud83d\ude00"'"#, "'a\tb😀'"),
        (5002, r#"'"a\tb'"#, r#"'"a\tb'"#),
        (5002, r#"'"\ud800"'"#, "1105: Invalid unicode: d800"),
    ]);
}
