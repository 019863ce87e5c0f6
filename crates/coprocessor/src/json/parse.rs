//! Documents from text.
//!
//! `serde_json` checks the grammar. The values are read here, because TiDB accepts what that
//! library refuses (invalid UTF-8, half a surrogate pair), and takes `-0` for an integer.

use std::borrow::Cow;

use bytes::Bytes;
use serde::de::IgnoredAny;

use super::{Json, TOO_LARGE, VALUE_ENTRY_SIZE, array, object, too_deep};
use crate::error::{Error, Result, code};
use crate::limits::{JSON_DEPTH_MAX, JSON_SIZE_MAX};

/// TiDB's reason for every mistake in the grammar.
const NOT_ONE_VALUE: &str = "The document root must not be followed by other values.";

pub(crate) fn is_valid(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

pub(crate) fn parse(text: &[u8]) -> Result<Bytes> {
    match text {
        [] => Err(invalid("The document is empty")),
        _ if is_valid(text) => Parser { rest: text, values: 0 }.value(0),
        _ => Err(invalid(NOT_ONE_VALUE)),
    }
}

/// Returns the content of a quoted string, and any other text as it is.
pub(crate) fn unquote(text: &[u8]) -> Result<Cow<'_, [u8]>> {
    let [b'"', content @ .., b'"'] = text else { return Ok(text.into()) };
    if !is_valid(text) {
        return Err(invalid(NOT_ONE_VALUE));
    }
    unescape(content, |half, rest| match take_code_unit(rest) {
        Some(_) => Ok(()),
        None => Err(Error::sql(code::UNKNOWN, format!("Invalid unicode: {half:04x}"))),
    })
}

/// Reader of a valid text.
struct Parser<'a> {
    rest: &'a [u8],
    /// Number of values so far.
    values: usize,
}

impl<'a> Parser<'a> {
    fn value(&mut self, depth: usize) -> Result<Bytes> {
        self.values += 1;
        if depth > JSON_DEPTH_MAX {
            return Err(too_deep());
        } else if self.values > JSON_SIZE_MAX / (VALUE_ENTRY_SIZE + size_of::<Bytes>()) {
            return Err(TOO_LARGE);
        }
        Ok(match self.token() {
            b"[" => array(&decode_all(&self.items(depth)?)?)?,
            b"{" => {
                let items = self.items(depth)?;
                let items = decode_all(&items)?;
                let members = items.chunks_exact(2).filter_map(|pair| match pair[0] {
                    Json::String(key) => Some((key, pair[1])),
                    _ => None,
                });
                object(members.collect())?
            }
            b"null" => Json::Null.encode(),
            b"true" => Json::Bool(true).encode(),
            b"false" => Json::Bool(false).encode(),
            [b'"', content @ .., b'"'] => {
                Json::String(&unescape(&repair(content), |_, _| Ok(()))?).encode()
            }
            digits => number(&String::from_utf8_lossy(digits))?.encode(),
        })
    }

    /// Reads the elements of an array, or the keys and values of an object, and its end.
    fn items(&mut self, depth: usize) -> Result<Vec<Bytes>> {
        let mut items = Vec::new();
        loop {
            self.skip_separators();
            if let [b']' | b'}', rest @ ..] = self.rest {
                self.rest = rest;
                return Ok(items);
            }
            items.push(self.value(depth + 1)?);
        }
    }

    fn skip_separators(&mut self) {
        let size = self.rest.iter().take_while(|it| is_separator(**it)).count();
        self.rest = &self.rest[size..];
    }

    fn token(&mut self) -> &'a [u8] {
        self.skip_separators();
        let is_end = |it: &u8| is_separator(*it) || matches!(it, b']' | b'}');
        let size = match self.rest {
            [b'[' | b'{', ..] => Some(1),
            [b'"', content @ ..] => closing_quote(content).map(|at| at + 2),
            other => other.iter().position(is_end),
        };
        let token;
        (token, self.rest) = self.rest.split_at(size.unwrap_or(self.rest.len()));
        token
    }
}

fn is_separator(byte: u8) -> bool {
    byte.is_ascii_whitespace() || matches!(byte, b',' | b':')
}

fn decode_all(documents: &[Bytes]) -> Result<Vec<Json<'_>>> {
    documents.iter().map(|it| Json::decode(it)).collect()
}

/// Returns the position of the first quote that is not escaped.
pub(super) fn closing_quote(text: &[u8]) -> Option<usize> {
    let mut is_escaped = false;
    text.iter().position(|byte| {
        let is_end = *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_end
    })
}

fn number(text: &str) -> Result<Json<'static>> {
    let real = || text.parse().ok().filter(|it: &f64| it.is_finite()).map(Json::Double);
    let int = text.parse().map(Json::Int).or_else(|_| text.parse().map(Json::Unsigned));
    int.ok().or_else(real).ok_or_else(|| {
        invalid(&format!("strconv.ParseFloat: parsing {text:?}: value out of range"))
    })
}

/// Replaces each byte that is not UTF-8 by U+FFFD.
fn repair(text: &[u8]) -> Cow<'_, [u8]> {
    if str::from_utf8(text).is_ok() {
        return text.into();
    }
    let chunks = text
        .utf8_chunks()
        .map(|chunk| chunk.valid().to_owned() + &"\u{FFFD}".repeat(chunk.invalid().len()));
    String::from_iter(chunks).into_bytes().into()
}

/// Resolves valid escapes. Half a surrogate pair becomes U+FFFD, unless `on_half` fails, which
/// gets it with the text after it.
fn unescape(
    mut text: &[u8],
    on_half: impl Fn(u16, &mut &[u8]) -> Result<()>,
) -> Result<Cow<'_, [u8]>> {
    let mut out = Vec::new();
    while let Some(at) = text.iter().position(|byte| *byte == b'\\') {
        out.extend_from_slice(&text[..at]);
        text = &text[at..];
        let Some(unit) = take_code_unit(&mut text) else {
            out.extend(text.get(1).map(|letter| match letter {
                b'b' => 0x08,
                b'f' => 0x0C,
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                other => *other,
            }));
            text = text.get(2..).unwrap_or_default();
            continue;
        };
        let mut after_pair = text;
        let units = [unit].into_iter().chain(take_code_unit(&mut after_pair));
        let character = char::decode_utf16(units).next().and_then(|it| it.ok());
        match character.map(char::len_utf16) {
            Some(1) => {}
            Some(_) => text = after_pair,
            None => on_half(unit, &mut text)?,
        }
        let character = character.unwrap_or(char::REPLACEMENT_CHARACTER);
        out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    }
    Ok(if out.is_empty() { text.into() } else { [&out, text].concat().into() })
}

/// Reads `\uXXXX`.
fn take_code_unit(text: &mut &[u8]) -> Option<u16> {
    let (digits, rest) = text.strip_prefix(b"\\u")?.split_at_checked(4)?;
    let unit = u16::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()?;
    *text = rest;
    Some(unit)
}

fn invalid(reason: &str) -> Error {
    Error::sql(code::INVALID_JSON_TEXT, format!("Invalid JSON text: {reason:.192}"))
}
