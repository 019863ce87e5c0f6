//! Numbers as text.

use crate::context::Context;
use crate::error::Result;

/// Removes the blanks around a text, also those beyond ASCII.
pub(super) fn trim(text: &[u8]) -> &[u8] {
    str::from_utf8(text).map_or_else(|_| text.trim_ascii(), |it| it.trim().as_bytes())
}

fn after_digits(text: &[u8], start: usize) -> usize {
    start + text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count()
}

fn after_sign(text: &[u8], start: usize) -> usize {
    start + usize::from(matches!(text.get(start), Some(b'+' | b'-')))
}

/// Returns the integer at the start of a text, saturated, and its size; `None` if there is none.
pub(super) fn integer(text: &[u8]) -> Option<(i128, usize)> {
    let start = after_sign(text, 0);
    let end = Some(after_digits(text, start)).filter(|end| *end > start)?;
    let magnitude = text[start..end].iter().fold(0_i128, |number, digit| {
        number.saturating_mul(10).saturating_add((digit - b'0').into())
    });
    Some((if text[0] == b'-' { -magnitude } else { magnitude }, end))
}

/// Splits a text after the longest start that is a number, which may be empty.
pub(super) fn split(text: &[u8]) -> (&str, &[u8]) {
    let mut end = after_digits(text, after_sign(text, 0));
    if text.get(end) == Some(&b'.') {
        end = after_digits(text, end + 1);
    }
    if !text[..end].iter().any(u8::is_ascii_digit) {
        end = 0;
    } else if let [b'e' | b'E', exponent @ ..] = &text[end..] {
        end += integer(exponent).map_or(0, |(_, size)| 1 + size);
    }
    (str::from_utf8(&text[..end]).unwrap_or_default(), &text[end..])
}

/// Returns the floating-point number at the start of a text, and reports any rest.
pub(in crate::expr) fn number<'a>(
    text: &'a [u8],
    name: &str,
    context: &mut Context,
) -> Result<&'a str> {
    let text = trim(text);
    match split(text) {
        ("", [0, ..]) => context.incorrect(name, b"").map(|()| "0"),
        ("", []) => Ok("0"),
        ("", _) => context.incorrect(name, text).map(|()| "0"),
        (number, [] | [0, ..]) => Ok(number),
        (number, [b'e' | b'E'] | [b'e' | b'E', 0, ..] | [b'e' | b'E', b'+' | b'-', 0, ..])
            if !number.contains(['e', 'E']) =>
        {
            Ok(number)
        }
        (number, _) => context.incorrect(name, text).map(|()| number),
    }
}

/// Formats a `FLOAT` or a `DOUBLE` without an exponent. A distance of vectors can be infinite.
pub(super) fn positional(real: f64, is_float: bool) -> String {
    let text = if is_float { (real as f32).to_string() } else { real.to_string() };
    match &text[..] {
        "inf" => "+Inf".to_owned(),
        "-inf" => "-Inf".to_owned(),
        _ => text,
    }
}

/// Formats a whole number as TiDB's messages do.
pub(super) fn scientific(real: f64) -> String {
    match format!("{real:e}").split_once('e') {
        Some((digits, exponent)) if real.abs() >= 1e6 => {
            format!("{digits}e+{exponent:0>2}")
        }
        _ => positional(real, false),
    }
}
