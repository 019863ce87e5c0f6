//! Tests that import reverses export, and that files of other programs can be read.

use std::collections::BTreeMap;

use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};

use super::*;

fn layout(format: RowFormat) -> RowLayout {
    RowLayout {
        format,
        key: "key".into(),
        value: "value".into(),
        ttl: Some(TTL.into()),
        is_ttl_asked: false,
        has_header: true,
        delimiter: None,
        reading: ReadArgs::default(),
    }
}

fn read_all(layout: &RowLayout, text: &[u8]) -> Result<(Vec<Row>, Vec<String>), RowError> {
    let mut rows = RowReader::new(text, layout.clone())?;
    let mut out = Vec::new();
    while let Some(row) = rows.next()? {
        out.push(row);
    }
    Ok((out, rows.remarks()))
}

fn read(layout: &RowLayout, text: &[u8]) -> Result<Vec<Row>, RowError> {
    read_all(layout, text).map(|(rows, _)| rows)
}

/// Reads the keys and values of a UTF-8 file.
fn pairs(layout: &RowLayout, text: &[u8]) -> Result<Vec<(String, String)>, String> {
    let text_of = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).expect("UTF-8");
    let rows = read(layout, text).map_err(|error| error.to_string())?;
    Ok(rows.iter().map(|row| (text_of(&row.key), text_of(&row.value))).collect())
}

fn write<'a>(
    layout: &RowLayout,
    rows: impl IntoIterator<Item = (&'a [u8], &'a [u8], u64)>,
) -> Vec<u8> {
    let mut out = Vec::new();
    let mut writer = RowWriter::new(&mut out, layout).expect("memory takes it");
    for (key, value, ttl) in rows {
        let written = writer.row(key, value, ttl);
        written.expect("the format holds it").expect("memory takes it");
    }
    out
}

fn error(format: RowFormat, text: &str) -> String {
    let read = read(&layout(format), text.as_bytes());
    read.expect_err("the text is wrong").to_string()
}

/// Generates byte strings with the special sequences of all formats.
fn bytes() -> impl Strategy<Value = Vec<u8>> {
    let pieces: [&[u8]; 26] = [
        b"\xEF\xBB\xBF",
        b"\xFF\xFE",
        b"\xFE\xFF",
        b"\0",
        b"\0\0",
        b"\n",
        b"\r",
        b"\r\n",
        b"\"",
        b"\"\"",
        b",",
        b";",
        b"\t",
        b"|",
        b" ",
        b"\\",
        b"_hex",
        b"0x00",
        b"007",
        b"1e5",
        b"null",
        b"key",
        b"value",
        "ü".as_bytes(),
        b"\xC3",
        b"#",
    ];
    let piece = prop_oneof![
        4 => select(pieces.to_vec()).prop_map(<[u8]>::to_vec),
        1 => vec(any::<u8>(), 0..8),
    ];
    vec(piece, 0..6).prop_map(|pieces| pieces.concat())
}

#[test]
fn import_is_the_inverse_of_export() {
    let numbered = RowLayout {
        has_header: false,
        key: "1".into(),
        value: "2".into(),
        ttl: Some("3".into()),
        is_ttl_asked: true,
        ..layout(RowFormat::Csv)
    };
    let layouts = [
        layout(RowFormat::Jsonl),
        RowLayout { is_ttl_asked: true, ..layout(RowFormat::Csv) },
        RowLayout { delimiter: Some(b';'), is_ttl_asked: true, ..layout(RowFormat::Csv) },
        RowLayout { key: "2".into(), value: "1".into(), ..numbered.clone() },
        numbered,
        layout(RowFormat::Lines),
    ];
    // Deterministic cases, without a file for failed ones.
    let config = Config { cases: 2_000, failure_persistence: None, ..Config::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(config.rng_algorithm);
    let mut runner = TestRunner::new_with_rng(config, rng);
    let row = (bytes(), prop_oneof![2 => Just(0), 1 => 1..u64::MAX]);
    let pairs = btree_map(bytes(), row, 0..5);
    let tried = runner.run(&pairs, |mut pairs: BTreeMap<Vec<u8>, (Vec<u8>, u64)>| {
        for layout in &layouts {
            if layout.format == RowFormat::Lines {
                pairs.retain(|key, _| !key.is_empty() && !key.iter().any(|b| b"\r\n".contains(b)));
                for row in pairs.values_mut() {
                    *row = (Vec::new(), 0);
                }
            }
            let rows = pairs.iter().map(|(key, (value, ttl))| (&key[..], &value[..], *ttl));
            let written = write(layout, rows);
            // An import specifies the columns, but not the delimiter.
            let plain = RowLayout { delimiter: None, ..layout.clone() };
            let back = read(&plain, &written);
            let back = back.map_err(|error| TestCaseError::fail(format!("{layout:?}: {error}")))?;
            let back: BTreeMap<_, _> = back
                .into_iter()
                .map(|row| (row.key.to_vec(), (row.value.to_vec(), row.ttl)))
                .collect();
            prop_assert_eq!(&back, &pairs, "{:?}: {}", layout, written.escape_ascii());
        }
        Ok(())
    });
    tried.unwrap_or_else(|failed| panic!("{failed}"));
}

#[test]
fn a_value_of_maximum_length_survives_json_escapes() {
    let layout = layout(RowFormat::Jsonl);
    let value = vec![1; 8_160 * 1024];
    let written = write(&layout, [(&b"k"[..], &value[..], 0)]);
    assert!(written.len() > 6 * value.len());
    assert!(read(&layout, &written).expect("exported by this test")[0].value == value);
}

#[test]
fn an_exported_file_is_reproduced_byte_for_byte() {
    let csv = "key,value\n\"\",empty\na,\nb,\"1,2\"\n\"c\"\"\",\"x\ny\"\nd, blanks stay \n";
    let jsonl = "{\"key\":\"a\",\"value\":\"ü\\n\"}\n{\"key_hex\":\"ff\",\"value\":\"\"}\n\
                 {\"key\":\"b\",\"value\":\"\",\"ttl_seconds\":30}\n";
    let lines = "a\nb b\nÜ\n";
    let files = [(RowFormat::Csv, csv), (RowFormat::Jsonl, jsonl), (RowFormat::Lines, lines)];
    for (format, text) in files {
        let layout = layout(format);
        let rows = read(&layout, text.as_bytes()).expect("our own form");
        let rows = rows.iter().map(|row| (&row.key[..], &row.value[..], row.ttl));
        assert_eq!(String::from_utf8(write(&layout, rows)).as_deref(), Ok(text));
    }
}

#[test]
fn rows_have_their_line_number() {
    let text = "\u{FEFF}key,value\r\na,\"1\n2\"\r\nb,3";
    let rows = read(&layout(RowFormat::Csv), text.as_bytes()).expect("valid");
    assert_eq!(rows.iter().map(|row| row.line).collect::<Vec<_>>(), [2, 4]);
    assert_eq!((&rows[0].key[..], &rows[0].value[..]), (&b"a"[..], &b"1\n2"[..]));
    assert_eq!((&rows[1].key[..], &rows[1].value[..]), (&b"b"[..], &b"3"[..]));
}

#[test]
fn columns_are_found_by_name_or_by_number() {
    let mut by_name = layout(RowFormat::Csv);
    by_name.key = "id".into();
    by_name.value = "name".into();
    let (rows, remarks) = read_all(&by_name, b"name,x,id\nn,1,k\n").expect("valid");
    assert_eq!((&rows[0].key[..], &rows[0].value[..]), (&b"k"[..], &b"n"[..]));
    assert_eq!(remarks, ["unused columns: x"]);

    let by_number = RowLayout { key: "3".into(), value: "1".into(), has_header: false, ..by_name };
    let rows = read(&by_number, b"n,1,k\n").expect("valid");
    assert_eq!((&rows[0].key[..], &rows[0].value[..]), (&b"k"[..], &b"n"[..]));
}

/// The same table in all the forms in which spreadsheets save it.
#[test]
fn tables_are_read_as_spreadsheets_save_them() {
    let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    };
    let forms: [Vec<u8>; 17] = [
        "key,value\npear,\"soft, green\"\nZürich,8000.50\n".into(),
        "key;value\npear;soft, green\nZürich;8000.50\n".into(),
        "key\tvalue\npear\tsoft, green\nZürich\t8000.50\n".into(),
        "sep=;\nkey;value\npear;soft, green\nZürich;8000.50\n".into(),
        "key,value\rpear,\"soft, green\"\rZürich,8000.50\r".into(),
        "key,value\r\npear,\"soft, green\"\nZürich,8000.50".into(),
        "key,value\n\npear,\"soft, green\"\n   \nZürich,8000.50\n\n\n".into(),
        "key,value\npear,\"soft, green\"\nZürich,8000.50\n,\n,\n".into(),
        "Prices of 2026,\n,\nkey,value\npear,\"soft, green\"\nZürich,8000.50\n".into(),
        "# from: stock\n# at: 12:00\nkey,value\npear,\"soft, green\"\nZürich,8000.50\n".into(),
        "Key,VALUE\npear,\"soft, green\"\nZürich,8000.50\n".into(),
        "key ,value \npear,\"soft, green\"\nZürich,8000.50\n".into(),
        "\"value\",\"key\"\n\"soft, green\",\"pear\"\n\"8000.50\",\"Zürich\"\n".into(),
        "\u{FEFF}key,value\npear,\"soft, green\"\nZürich,8000.50\n".into(),
        utf16("\u{FEFF}key,value\r\npear,\"soft, green\"\r\nZürich,8000.50\r\n", u16::to_le_bytes),
        utf16("\u{FEFF}key,value\npear,\"soft, green\"\nZürich,8000.50\n", u16::to_be_bytes),
        utf16("\u{FEFF}key\tvalue\r\npear\tsoft, green\r\nZürich\t8000.50", u16::to_le_bytes),
    ];
    let expected = [("pear", "soft, green"), ("Zürich", "8000.50")];
    let expected = expected.map(|(key, value)| (key.to_owned(), value.to_owned()));
    for form in forms {
        let found = pairs(&layout(RowFormat::Csv), &form);
        assert_eq!(found.as_deref(), Ok(&expected[..]), "{}", form.escape_ascii());
    }
}

/// For ambiguous files the user has to decide by a flag.
#[test]
fn the_first_line_of_an_error_names_the_flag() {
    let charset =
        |name| ReadArgs { charset: text::parse_charset(name).ok(), ..ReadArgs::default() };
    let trim = ReadArgs { whitespace: Some(Whitespace::Trim), ..ReadArgs::default() };
    let skip = ReadArgs { skipped: Some(1), ..ReadArgs::default() };
    let no_head = RowLayout {
        has_header: false,
        key: "1".into(),
        value: "2".into(),
        ..layout(RowFormat::Csv)
    };
    let plain = layout(RowFormat::Csv);
    let lines = layout(RowFormat::Lines);
    let wide: &[u8] = b"a\0b\0\n\0c\0\n\0";
    /// Layout and content of a file that cannot be imported, the flag in the error, the layout with
    /// that flag, and the imported rows.
    type Case<'a> = (&'a RowLayout, &'a [u8], &'a str, RowLayout, &'a [(&'a str, &'a str)]);
    let cases: [Case<'_>; 7] = [
        (
            &plain,
            b"key, value\na, 1\n",
            "--whitespace trim",
            plain.clone().read_as(&trim),
            &[("a", "1")],
        ),
        (
            &plain,
            b"key, value\na, \"1, 2\" \n",
            "--whitespace trim",
            plain.clone().read_as(&trim),
            &[("a", "1, 2")],
        ),
        (
            &plain,
            b"id,name\nkey,value\na,1\n",
            "--skip-lines 1",
            plain.clone().read_as(&skip),
            &[("a", "1")],
        ),
        (
            &no_head,
            b"a;1\n",
            "--delimiter ';'",
            RowLayout { delimiter: Some(b';'), ..no_head.clone() },
            &[("a", "1")],
        ),
        (
            &RowLayout { delimiter: Some(b','), ..plain.clone() },
            b"key\tvalue\na\t1\n",
            "--delimiter tab",
            plain.clone(),
            &[("a", "1")],
        ),
        (
            &lines,
            wide,
            "--charset utf-16le",
            lines.clone().read_as(&charset("utf-16le")),
            &[("ab", ""), ("c", "")],
        ),
        (
            &lines,
            wide,
            "--charset bytes",
            lines.clone().read_as(&charset("bytes")),
            &[("a\0b\0", ""), ("\0c\0", ""), ("\0", "")],
        ),
    ];
    for (layout, text, flag, explicit, expected) in cases {
        let error = pairs(layout, text).expect_err("it could mean two things");
        assert!(error.contains(flag), "{error}");
        let found = pairs(&explicit, text).expect("the flag tells");
        let found: Vec<_> = found.iter().map(|(key, value)| (&key[..], &value[..])).collect();
        assert_eq!(found, expected, "{flag}");
    }
}

#[test]
fn windows_charsets_are_read_on_request() {
    let text = b"key,value\nZ\xFCrich,1\n";
    let (rows, remarks) = read_all(&layout(RowFormat::Csv), text).expect("bytes are bytes");
    assert_eq!(&rows[0].key[..], b"Z\xFCrich");
    assert!(remarks[0].contains("--charset"), "{remarks:?}");
    let charset = |name: &str| {
        let charset = text::parse_charset(name).expect("a known charset");
        let reading = ReadArgs { charset: Some(charset), ..ReadArgs::default() };
        layout(RowFormat::Csv).read_as(&reading)
    };
    let found = pairs(&charset("windows-1252"), text);
    assert_eq!(found, Ok(vec![("Zürich".to_owned(), "1".to_owned())]));
    let refused = pairs(&charset("utf-8"), text).expect_err("not UTF-8");
    assert!(refused.contains("this is not UTF-8"), "{refused}");
    assert!(text::parse_charset("klingon").is_err());
}

#[test]
fn whitespace_is_kept_with_a_warning_unless_trimmed() {
    let layout = layout(RowFormat::Lines);
    let (rows, remarks) = read_all(&layout, b"a \n\nb\n").expect("lines are keys");
    assert_eq!(rows.iter().map(|row| &row.key[..]).collect::<Vec<_>>(), [&b"a "[..], b"b"]);
    assert!(remarks[0].contains("skipped empty lines: 1, the first is 2"));
    assert!(remarks[1].contains("--whitespace trim"), "{remarks:?}");
    let trim = ReadArgs { whitespace: Some(Whitespace::Trim), ..ReadArgs::default() };
    let rows = read(&layout.read_as(&trim), b"a \n \nb\n").expect("lines are keys");
    assert_eq!(rows.iter().map(|row| &row.key[..]).collect::<Vec<_>>(), [b"a", b"b"]);
}

#[test]
fn a_bad_line_is_named() {
    let csv = |text: &str| error(RowFormat::Csv, text);
    assert_eq!(csv("key,value\na,1\nb\n"), "line 3: 1 field, where the header has 2");
    assert!(csv("key,value\na,1\n,2\n").starts_with("line 3: the key is empty"));
    assert!(csv("key,value\n,\na,1\n").starts_with("line 2: the key is empty"));
    assert!(csv("key,value\na,1\n\"\",2\n").starts_with("line 3: the key is empty"));
    assert_eq!(csv("key,value\na,\"1\nb,2\n"), "line 2: a quote is never closed");
    assert!(csv("key,value\na,\"1\"x\n").starts_with("line 2: text after"));
    assert!(csv("key,value\na,5\" pipe\n").starts_with("line 2: a quote in an unquoted field"));
    assert!(csv("key,value\na,1\rb,2\n").starts_with("line 2: a carriage return"));
    assert!(csv("id,value\n").contains("no column \"key\""));
    assert!(csv("key,key,value\n").contains("two columns"));
    assert!(csv("").contains("empty"));
    let jsonl = |text: &str| error(RowFormat::Jsonl, text);
    let good = "{\"key\":\"a\",\"value\":\"1\"}\n";
    assert!(jsonl(&format!("{good}{{\"key\":\n")).starts_with("line 2: not JSON"));
    assert!(jsonl(&format!("{good}[1]\n")).starts_with("line 2: not a JSON object"));
    assert!(jsonl("[\n{}\n]\n").contains("per line"));
    assert!(jsonl(&format!("{good}{{\"key\":\"a\"}}")).contains("no member \"value\""));
    assert!(jsonl("{\"key\":1,\"value\":\"\"}\n").contains("not a string"));
    assert!(jsonl("{\"key_hex\":\"0\",\"value\":\"\"}\n").contains("odd"));
    assert!(jsonl("{\"key\":\"a\",\"value\":\"\",\"ttl_seconds\":1.5}\n").contains("--no-ttl"));
    let empty = "{\"key\":\"\",\"value\":\"\"}\n";
    assert!(jsonl(&format!("{empty}{empty}")).starts_with("line 2: the key is empty"));
}

#[test]
fn the_lines_format_refuses_data_it_would_lose() {
    let layout = layout(RowFormat::Lines);
    let write = |key: &[u8], value: &[u8]| {
        RowWriter::new(Vec::new(), &layout).expect("memory takes it").row(key, value, 0)
    };
    assert!(write(b"a", b"").is_ok());
    assert!(write(b"a", b"1").is_err_and(|message| message.contains("lost")));
    assert!(write(b"a\nb", b"").is_err_and(|message| message.contains("line")));
    assert!(write(b"", b"").is_err_and(|message| message.contains("empty")));
}

#[test]
fn duplicate_column_names_are_refused() {
    let named = |key: &str, value: &str| {
        let key = key.to_owned();
        let value = value.to_owned();
        RowLayout { key, value, ..layout(RowFormat::Jsonl) }.check()
    };
    assert!(named("id", "name").is_ok());
    for (key, value) in [("id", "id"), ("id", "id_hex"), ("id_hex", "id"), ("id", TTL)] {
        assert!(named(key, value).is_err(), "{key} {value}");
    }
}

#[test]
fn the_file_extension_selects_the_format() {
    assert_eq!(guess("a/b.csv"), Some((RowFormat::Csv, None)));
    assert_eq!(guess("a/B.CSV"), Some((RowFormat::Csv, None)));
    assert_eq!(guess("b.tsv"), Some((RowFormat::Csv, Some(b'\t'))));
    assert_eq!(guess("b.ndjson"), Some((RowFormat::Jsonl, None)));
    assert_eq!(guess("words.txt"), Some((RowFormat::Lines, None)));
    assert_eq!(guess("-"), None);
    assert_eq!(parse_delimiter("tab"), Ok(b'\t'));
    assert!(parse_delimiter("\"").is_err() && parse_delimiter("::").is_err());
}

#[test]
fn a_record_has_a_limited_number_of_fields() {
    let row = |fields: usize| format!("key,value\nk{}\n", ",".repeat(fields - 1));
    assert_eq!(error(RowFormat::Csv, &row(65_536)), "line 2: 65536 fields, where the header has 2");
    let refused = error(RowFormat::Csv, &row(65_537));
    assert!(refused.starts_with("line 2: more than 65536 fields"), "{refused}");
}
