//! Documents from text.

use std::borrow::Cow;

use bytes::Bytes;

use super::grammar::{Tokens, is_valid};
use super::{Json, array, check_count, object, too_deep};
use crate::error::{Error, Result, code};
use crate::limits::JSON_DEPTH_MAX;

/// TiDB's reason for every mistake in the grammar.
const NOT_ONE_VALUE: &str = "The document root must not be followed by other values.";

pub(crate) fn parse(text: &[u8]) -> Result<Bytes> {
    match text {
        [] => Err(invalid("The document is empty")),
        _ if is_valid(text) => Parser { tokens: Tokens(text), values: 0 }.value(0),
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
    tokens: Tokens<'a>,
    /// Number of values so far.
    values: usize,
}

impl Parser<'_> {
    fn value(&mut self, depth: usize) -> Result<Bytes> {
        self.values += 1;
        if depth > JSON_DEPTH_MAX {
            return Err(too_deep());
        }
        check_count(self.values)?;
        Ok(match self.tokens.next().unwrap_or_default() {
            b"[" => array(&decode_all(&self.items(b"]", depth)?)?)?,
            b"{" => {
                let items = self.items(b"}", depth)?;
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
    fn items(&mut self, end: &[u8], depth: usize) -> Result<Vec<Bytes>> {
        let mut items = Vec::new();
        while !self.tokens.accept(end) {
            items.push(self.value(depth + 1)?);
            let _ = self.tokens.accept(b",") || self.tokens.accept(b":");
        }
        Ok(items)
    }
}

fn decode_all(documents: &[Bytes]) -> Result<Vec<Json<'_>>> {
    documents.iter().map(|it| Json::decode(it)).collect()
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
