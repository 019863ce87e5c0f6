//! Rules of the functions for `NULL`, truth and wrong arguments.

use crate::expr::tests::{check, check_json};
use crate::tipb::ScalarFuncSig::*;

#[test]
fn null_is_a_value_in_a_document_but_no_path_or_key() {
    check_json(&[
        (JsonArraySig, "NULL, json'1'", "[null, 1]"),
        (JsonObjectSig, "'a', json'1', 'a', NULL", r#"{"a": null}"#),
        (JsonObjectSig, "NULL, json'1'", "3158: JSON documents may not contain NULL member names."),
        (JsonSetSig, "json'[]', '$[0]', NULL, '$[1]', json'2'", "[null, 2]"),
        (JsonSetSig, "json'[]', NULL, json'1'", "NULL"),
        (JsonExtractSig, "json'[1]', '$[0]', NULL", "NULL"),
        (JsonExtractSig, "NULL, 'no path'", "NULL"),
        (JsonRemoveSig, "json'[1,2,3]', '$[0]', '$[1]'", "[2]"),
        (JsonMergeSig, "json'1', json'2'", "[1, 2] (1681)"),
        (JsonMergeSig, "json'1', NULL", "NULL"),
        (JsonMergePatchSig, "NULL, json'{}'", "NULL"),
        (JsonMergePatchSig, r#"NULL, json'1', json'{"a":2}'"#, r#"{"a": 2}"#),
    ]);
}

#[test]
fn only_the_number_zero_is_false() {
    check(&[
        (UnaryNotJSON, "json'0'", "1"),
        (UnaryNotJSON, "json'-0.0'", "1"),
        (UnaryNotJSON, "json'false'", "0"),
        (UnaryNotJSON, "json'null'", "0"),
        (UnaryNotJSON, r#"json'"0"'"#, "0"),
        (UnaryNotJSON, "NULL", "NULL"),
    ]);
}

#[test]
fn tests_and_measures_of_documents() {
    check(&[
        (InJson, "json'1', NULL, json'1.0'", "1"),
        (InJson, "json'1', NULL, json'true'", "NULL"),
        (NullEQJson, "json'null', NULL", "0"),
        (JsonContainsSig, "json'[1]', json'1', '$[1]'", "NULL"),
        (JsonLengthSig, "json'[[1,2]]', '$[0]'", "2"),
        (JsonLengthSig, "json'null'", "1"),
        (JsonTypeSig, "json'9223372036854775808'", "'UNSIGNED INTEGER'"),
        (JsonValidOthersSig, "1", "0"),
        (JsonUnquoteSig, r#"'"a\tb\ud83d\ude00"'"#, "'a\tb😀'"),
        (JsonUnquoteSig, r#"'"a\tb'"#, r#"'"a\tb'"#),
        (JsonUnquoteSig, r#"'"\ud800"'"#, "1105: Invalid unicode: d800"),
    ]);
}
