//! JSON lines: one object per line.

mod shallow;

use std::io::{self, Write};

use bytes::Bytes;
use kiva_console::encoding::{Encoding, show_hex};
use serde_json::{Map, Value};

use super::{LineReader, Remarks, Row, RowError, RowLayout, without_end};

/// Returns the next row.
pub(super) fn next(
    input: &mut LineReader<'_>,
    layout: &RowLayout,
    remarks: &mut Remarks,
) -> Result<Option<Row>, RowError> {
    let text = loop {
        let Some(text) = input.next()? else {
            return Ok(None);
        };
        if !text.trim_ascii().is_empty() {
            break text;
        }
        remarks.blank.add(input.line);
    };
    let line = input.line;
    let wrong = |what: String| RowError::new(line, what);
    let text = without_end(&text, input.end);
    let object = match shallow::parse(text, &|name| is_used(name, layout)) {
        Ok(Value::Object(object)) => object,
        Ok(_) => return Err(wrong(format!("not a JSON object; {ONE_A_LINE}"))),
        Err(error) => return Err(wrong(not_json(text, &error))),
    };
    Ok(Some(Row {
        line,
        key: member(&object, &layout.key).map_err(wrong)?,
        value: member(&object, &layout.value).map_err(wrong)?,
        ttl: layout.ttl.as_ref().map_or(Ok(0), |name| ttl(&object, name)).map_err(wrong)?,
    }))
}

/// Returns true if a member may hold the key, the value or the TTL.
fn is_used(name: &str, layout: &RowLayout) -> bool {
    let mut used = [&layout.key, &layout.value].into_iter().chain(&layout.ttl);
    used.clone().any(|it| it == name) || {
        let name = super::plain_name(name);
        used.any(|it| name == super::plain_name(it) || name == super::plain_name(&hex_name(it)))
    }
}

/// Returns the name of the member that has the bytes of `name` as hexadecimal digits.
fn hex_name(name: &str) -> String {
    format!("{name}_hex")
}

/// Hint for JSON that spans several lines.
const ONE_A_LINE: &str = "write one object per line, like `jq -c`";

/// Formats a parser error without the line number, which refers to the single line that was parsed.
fn not_json(text: &[u8], error: &serde_json::Error) -> String {
    if std::str::from_utf8(text).is_err() {
        return "not UTF-8: use --charset with the encoding of the file, such as windows-1252"
            .into();
    }
    let what = error.to_string();
    let what = what.split(" at line ").next().unwrap_or_default();
    let what = format!("not JSON: {what}, column {}", error.column());
    if error.is_eof() && matches!(text.trim_ascii(), b"[" | b"{") {
        format!("{what}; {ONE_A_LINE}")
    } else {
        what
    }
}

/// Returns a member by name. Without an exact match, case and whitespace are ignored.
fn find<'a>(object: &'a Map<String, Value>, name: &str) -> Result<Option<&'a Value>, String> {
    if let Some(found) = object.get(name) {
        return Ok(Some(found));
    }
    let position = super::find_name(object.keys().map(String::as_str), name)?;
    Ok(position.and_then(|position| object.values().nth(position)))
}

fn member(object: &Map<String, Value>, name: &str) -> Result<Bytes, String> {
    let hex = hex_name(name);
    match (find(object, name)?, find(object, &hex)?) {
        (Some(_), Some(_)) => Err(format!("there are both {name:?} and {hex:?}")),
        (Some(Value::String(text)), None) => Ok(Bytes::copy_from_slice(text.as_bytes())),
        (None, Some(Value::String(digits))) => Encoding::Hex.parse(digits),
        (None, None) => {
            Err(format!("there is no member {name:?}; set it with --key-column or --value-column"))
        }
        (Some(Value::Null), None) => {
            Err(format!("{name:?} is null; write \"\" if it is empty, or remove the line"))
        }
        _ => Err(format!("{name:?} is not a string; write it in quotes")),
    }
}

/// Returns the TTL of a row in seconds, zero without one.
fn ttl(object: &Map<String, Value>, name: &str) -> Result<u64, String> {
    match object.get(name) {
        None | Some(Value::Null) => Ok(0),
        Some(Value::String(digits)) => super::parse_ttl(digits),
        Some(other) => super::parse_ttl(&other.to_string()),
    }
}

/// Writes a row as an object.
pub(super) fn write_object(
    out: &mut impl Write,
    layout: &RowLayout,
    key: &[u8],
    value: &[u8],
    ttl: u64,
) -> io::Result<()> {
    out.write_all(b"{")?;
    write_member(out, &layout.key, key)?;
    out.write_all(b",")?;
    write_member(out, &layout.value, value)?;
    if let (Some(name), 1..) = (&layout.ttl, ttl) {
        out.write_all(b",")?;
        serde_json::to_writer(&mut *out, name)?;
        write!(out, ":{ttl}")?;
    }
    out.write_all(b"}\n")
}

fn write_member(out: &mut impl Write, name: &str, bytes: &[u8]) -> io::Result<()> {
    let (name, text) = match std::str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.to_owned()),
        Err(_) => (hex_name(name), show_hex(bytes)),
    };
    serde_json::to_writer(&mut *out, &name)?;
    out.write_all(b":")?;
    serde_json::to_writer(out, &text)?;
    Ok(())
}
