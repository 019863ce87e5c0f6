//! Tables of behaviour, with documents and results as text.

use proptest::prelude::*;

use super::*;

fn document(text: &str) -> Bytes {
    parse(text.as_bytes()).unwrap()
}

fn view(document: &Bytes) -> Json<'_> {
    Json::decode(document).unwrap()
}

fn path(text: &str) -> Path {
    Path::parse(text.as_bytes()).unwrap()
}

/// Returns the text of a document, or the code of an error.
fn shown(result: Result<Bytes>) -> String {
    match result {
        Ok(document) => view(&document).to_text().unwrap(),
        Err(Error::Sql { code, .. }) => format!("error {code}"),
        Err(other) => other.to_string(),
    }
}

#[test]
fn a_document_has_the_bytes_that_tidb_stores() {
    let stored = [
        &[1, 2, 0, 0, 0, 47, 0, 0, 0][..],
        &[30, 0, 0, 0, 1, 0, 31, 0, 0, 0, 1, 0],
        &[3, 32, 0, 0, 0, 4, 1, 0, 0, 0],
        b"ab",
        &[1, 0, 0, 0, 15, 0, 0, 0, 12, 13, 0, 0, 0, 1, b'x'],
    ];
    assert_eq!(document(r#"{"b": true, "a": ["x"]}"#), stored.concat());
}

#[test]
fn texts_are_normalized() {
    let nested = |depth| format!("{}1{}", "[".repeat(depth), "]".repeat(depth));
    let long_key = format!(r#"{{"{}": 1}}"#, "k".repeat(1 << 16));
    for (text, expected) in [
        (r#" {"b":1,"aa":[ ],"b":{}} "#, r#"{"aa": [], "b": {}}"#),
        ("[-0, -0.0, 1.0, 1E2, 0.1]", "[0, -0.0, 1.0, 100.0, 0.1]"),
        ("[1e15, 1e14, 1e-15, 1.5e-16]", "[1e15, 100000000000000.0, 0.000000000000001, 1.5e-16]"),
        ("18446744073709551615", "18446744073709551615"),
        ("18446744073709551616", "1.8446744073709552e19"),
        (r#""\/\b\u0001\u2028\"\\""#, r#""/\b\u0001\u2028\"\\""#),
        (r#""\ud83d\ude00 \ud83d\u0041 \ude00""#, "\"😀 \u{FFFD}A \u{FFFD}\""),
        ("", "error 3140"),
        ("1e400", "error 3140"),
        (&nested(100), &nested(100)),
        (&nested(101), "error 3157"),
        (&nested(10_000), "error 3157"),
        (&nested(10_001), "error 3140"),
        (&long_key, "error 8129"),
    ] {
        assert_eq!(shown(parse(text.as_bytes())), expected, "{text:.60}");
    }
    assert_eq!(shown(parse(b"\"a\xE2\x82\"")), "\"a\u{FFFD}\u{FFFD}\"");
}

#[test]
fn only_the_grammar_decides_validity() {
    for text in r#"-0.0e+0 1E400 "\ud800" [[],{}] {"":{"a":[1]},"":2} "\/""#.split(' ') {
        assert!(is_valid(format!("\t{text}\r\n").as_bytes()), "{text}");
    }
    let texts = r#"01 - +1 1. .5 1e 1e+-1 1.2.3 1e1e1 True nul [1,] [,1] [1 [1} [1]] [1:2] 1,2 {1:2}
        {"a"} {"a":} {"a":1,} {"a",1} " "a"b "\x" "\u12" "\u12g4" "\" """" 'a'"#;
    for text in texts.split_whitespace().chain(["", " ", "1 2", "\"\n\"", "\x0C1"]) {
        assert!(!is_valid(text.as_bytes()), "{text}");
    }
}

#[test]
fn paths_match_values() {
    let root = document(r#"{"a": [1, [2, 3], {"a": 4}], "b c": 5, "*": 6}"#);
    for (paths, expected) in [
        (&["$.a[1][last]"][..], "3"),
        (&[r#" $ . "b c" [0] [last] "#], "5"),
        (&["$.a[last-3]"], "NULL"),
        (&["$.a[3]"], "NULL"),
        (&["$.a[0][*]"], "NULL"),
        (&["$.a[0][0 to 5]"], "[1]"),
        (&["$.a[last-1 to 9]"], r#"[[2, 3], {"a": 4}]"#),
        (&["$.a[last-5 to 1]"], "NULL"),
        (&["$.*[1]"], "[[2, 3]]"),
        (&["$.a**.a"], "[4]"),
        (&["$.a[1]**[0]"], "[2, 3]"),
        (&["$.a[0]", "$.c"], "[1]"),
        (&["$.a[0]", "$.a[0]"], "[1, 1]"),
    ] {
        let parsed = Vec::from_iter(paths.iter().map(|it| std::borrow::Cow::Owned(path(it))));
        let found = extract(view(&root), &parsed).transpose();
        assert_eq!(found.map_or("NULL".to_owned(), shown), expected, "{paths:?}");
    }
}

#[test]
fn a_wrong_path_is_reported_with_its_position() {
    for (text, position) in [
        ("", 1),
        ("a", 1),
        ("$a", 1),
        ("$.", 2),
        ("$.1a", 4),
        ("$.\"ä", 4),
        ("$**", 3),
        ("$***.a", 3),
        ("$[-1]", 2),
        ("$[1", 2),
        ("$[2 to 1]", 8),
        ("$[4294967296]", 2),
    ] {
        let error = Path::parse(text.as_bytes()).unwrap_err().to_string();
        assert!(error.ends_with(&format!("position {position}.")), "{text}: {error}");
    }
}

#[test]
fn edits_differ_in_what_has_to_exist() {
    let remove: edit::Edit = |root, path, _| edit::remove(root, path);
    let edits = [edit::set, edit::insert, edit::replace, edit::append, remove];
    for (text, at, expected) in [
        ("[1]", "$[0]", ["[9]", "[1]", "[9]", "[[1, 9]]", "[]"]),
        ("[1]", "$[5]", ["[1, 9]", "[1, 9]", "[1]", "[1]", "[1]"]),
        ("[1]", "$[5][0]", ["[1]"; 5]),
        ("[1]", "$.a", ["[1]"; 5]),
        ("1", "$[0]", ["9", "1", "9", "[1, 9]", "1"]),
        ("1", "$[1]", ["[1, 9]", "[1, 9]", "1", "1", "1"]),
        ("1", "$", ["9", "1", "9", "[1, 9]", "error 3153"]),
        ("[{}]", "$[0].a", [r#"[{"a": 9}]"#, r#"[{"a": 9}]"#, "[{}]", "[{}]", "[{}]"]),
        ("[1]", "$[*]", ["error 3149"; 5]),
    ] {
        let results = edits.map(|edit| shown(edit(view(&document(text)), &path(at), Json::Int(9))));
        assert_eq!(results, expected, "{text} {at}");
    }
}

#[test]
fn a_merge_keeps_both_values_and_a_patch_the_last() {
    for (left, right, merged, patched) in [
        ("1", "[2]", "[1, 2]", "[2]"),
        ("[1]", r#"{"a": null}"#, r#"[1, {"a": null}]"#, "{}"),
        (r#"{"a": 1}"#, r#"{"a": null}"#, r#"{"a": [1, null]}"#, "{}"),
        (
            r#"{"a": {"b": 1}}"#,
            r#"{"a": {"b": 2}}"#,
            r#"{"a": {"b": [1, 2]}}"#,
            r#"{"a": {"b": 2}}"#,
        ),
    ] {
        let left = document(left);
        let right = document(right);
        assert_eq!(shown(edit::merge(&[view(&left), view(&right)])), merged);
        assert_eq!(shown(edit::patch(view(&left), view(&right))), patched);
    }
}

#[test]
fn containment_looks_into_arrays_and_membership_does_not() {
    for (whole, part, expected) in [
        ("[1, [2]]", "2", [true, false]),
        ("[1, [2]]", "[2, 1.0]", [true, false]),
        ("[1, [2]]", "[2]", [true, true]),
        ("1", "[1]", [false, false]),
        ("1", "1.000000001", [true, true]),
        (r#"{"a": [1, 2], "b": 3}"#, r#"{"a": 2}"#, [true, false]),
        (r#"{"a": 1}"#, r#"{"a": 1, "b": 1}"#, [false, false]),
    ] {
        let whole = document(whole);
        let part = document(part);
        let whole = view(&whole);
        let part = view(&part);
        let found = [order::contains(whole, part), order::is_member(part, whole)];
        assert_eq!(found.map(Result::unwrap), expected, "{whole:?} {part:?}");
    }
}

fn sort_key(value: Json<'_>) -> Result<Vec<u8>> {
    let mut key = Vec::new();
    order::append_sort_key(value, &mut key).map(|()| key)
}

#[test]
fn comparisons_and_sort_keys_have_one_order() {
    let texts = r#"null -1e30 -1 0.5 9223372036854775806 9223372036854775807 18446744073709551615
        1e30 "" "B" "a" {} {"a":2} {"b":1} {"a":1,"b":1} [] [null] [1] [1,1] [2] false true"#;
    let mut ascending = Vec::from_iter(texts.split_whitespace().map(document));
    let time = Time::unpack(1 << 60);
    let others = [
        Json::Time(SqlType::Date, time),
        Json::Duration(-1),
        Json::Duration(1),
        Json::Time(SqlType::Timestamp, time),
        Json::Opaque(16, b"b"),
        Json::Opaque(15, b"a"),
    ];
    ascending.extend(others.map(Json::encode));
    for (one, left) in ascending.iter().map(view).enumerate() {
        for (other, right) in ascending.iter().map(view).enumerate() {
            let by_keys = sort_key(left).unwrap().cmp(&sort_key(right).unwrap());
            let orders = [order::compare(left, right).unwrap(), by_keys];
            assert_eq!(orders, [one.cmp(&other); 2], "{left:?} {right:?}");
        }
    }
    assert_eq!(sort_key(Json::Int(0)).unwrap(), sort_key(Json::Double(-0.0)).unwrap());
}

#[test]
fn values_that_overlap_or_nest_without_end_are_refused() {
    let mut overlapping = document("[[], []]").to_vec();
    overlapping.copy_within(10..14, 15);
    assert!(matches!(Json::decode(&overlapping).unwrap().to_text(), Err(Error::Malformed(_))));

    let deep = (0..1_000).fold(document("1"), |inner, _| array(&[view(&inner)]).unwrap());
    assert!(matches!(view(&deep).to_text(), Err(Error::Sql { code: 3157, .. })));
}

proptest! {
    #[test]
    fn damaged_documents_do_not_panic(damage: [(prop::sample::Index, u8); 2]) {
        let mut bytes = document(r#"{"a": [1, "x", null, {"b": 2.5}], "c": {}}"#).to_vec();
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Ok(root) = Json::decode(&bytes) {
            let _ = (root.to_text(), sort_key(root), order::contains(root, root));
            let _ = extract(root, &[std::borrow::Cow::Owned(path("$**[0]"))]);
            let _ = (edit::set(root, &path("$.a[3].c"), root), edit::remove(root, &path("$.c")));
            let _ = (edit::merge(&[root, root]), edit::patch(root, root));
        }
    }

    #[test]
    fn odd_texts_do_not_panic(text in r#"[$]?([\[\]{}.*,:" 1ä-]|\\u?|d83d|last|to){0,12}"#) {
        let _ = (parse(text.as_bytes()), unquote(text.as_bytes()), Path::parse(text.as_bytes()));
    }
}
