//! Tuples as text: `("users", 7, -1.5, 2.5f32, true, null, b"\x00", uuid:…, stamp:…, (1, 2))`.

use kiva_client::tuple::{Element, Tuple};

use super::{parse_escaped, parse_hex, show_hex, show_text};

/// Formats a tuple on one line, as [`parse`] takes it.
pub(super) fn show(tuple: &Tuple) -> String {
    format!("({})", Vec::from_iter(tuple.0.iter().map(show_element)).join(", "))
}

pub(super) fn parse(argument: &str) -> Result<Tuple, String> {
    let mut rest = argument;
    match parse_element(&mut rest, 0) {
        Ok(Element::Nested(tuple)) if rest.trim().is_empty() => Ok(tuple),
        Ok(_) => Err("there is text behind its end".to_owned()),
        Err(reason) => Err(reason),
    }
    .map_err(|reason| format!(r#"{argument:?} is no tuple like ("users", 7): {reason}"#))
}

fn show_element(element: &Element) -> String {
    match element {
        Element::Null => "null".to_owned(),
        Element::Bytes(bytes) => format!("b\"{}\"", bytes.escape_ascii()),
        Element::Text(text) => format!("\"{}\"", show_text(text.as_bytes()).replace('"', "\\\"")),
        Element::Nested(tuple) => show(tuple),
        Element::Int(number) => number.to_string(),
        Element::Float32(number) => format!("{number:?}f32"),
        Element::Float64(number) => format!("{number:?}"),
        Element::Bool(is_true) => is_true.to_string(),
        Element::Uuid(bytes) => {
            let groups = [0..4, 4..6, 6..8, 8..10, 10..16].map(|group| show_hex(&bytes[group]));
            format!("uuid:{}", groups.join("-"))
        }
        Element::Versionstamp(bytes) => format!("stamp:{}", show_hex(bytes)),
    }
}

fn parse_element(rest: &mut &str, depth: usize) -> Result<Element, String> {
    if skip(rest, "(") {
        return parse_nested(rest, depth).map(Element::Nested);
    }
    // Python prints its tuples with single quotes.
    for quote in ["\"", "'"] {
        if skip(rest, &format!("b{quote}")) {
            return parse_string(rest, quote).map(Element::Bytes);
        }
        if skip(rest, quote) {
            let text = String::from_utf8(parse_string(rest, quote)?);
            return Ok(Element::Text(text.map_err(|_| "a string is not UTF-8: write b\"…\"")?));
        }
    }
    let (word, behind) = rest.split_at(rest.find([',', ')']).ok_or("a `)` is missing")?);
    *rest = behind;
    parse_word(word.trim()).ok_or_else(|| format!("{word:?} is no element; text needs quotes"))
}

fn parse_nested(rest: &mut &str, depth: usize) -> Result<Tuple, String> {
    if depth > Tuple::DEPTH_MAX {
        return Err("it is nested too deep".to_owned());
    }
    let mut elements = Vec::new();
    while !skip(rest, ")") {
        elements.push(parse_element(rest, depth + 1)?);
        if !skip(rest, ",") && !rest.starts_with(')') {
            return Err("a `,` or a `)` is missing".to_owned());
        }
    }
    Ok(Tuple(elements))
}

fn parse_string(rest: &mut &str, quote: &str) -> Result<Vec<u8>, String> {
    let is_end = |at: &usize| (at - rest[..*at].trim_end_matches('\\').len()).is_multiple_of(2);
    let end = rest.match_indices(quote).map(|(at, _)| at).find(is_end);
    let (inside, behind) = rest.split_at(end.ok_or("a quote is missing")?);
    *rest = &behind[quote.len()..];
    Ok(parse_escaped(inside)?.into())
}

fn parse_word(word: &str) -> Option<Element> {
    let bytes = |digits: &str| parse_hex(&digits.replace('-', "")).ok().map(Vec::from);
    let is_int = word.trim_start_matches(['+', '-']).bytes().all(|it| it.is_ascii_digit());
    Some(match (word, word.split_once(':'), word.strip_suffix("f32")) {
        ("null" | "None", ..) => Element::Null,
        ("true" | "True", ..) => Element::Bool(true),
        ("false" | "False", ..) => Element::Bool(false),
        (_, Some(("uuid", digits)), _) => Element::Uuid(bytes(digits)?.try_into().ok()?),
        (_, Some(("stamp", digits)), _) => Element::Versionstamp(bytes(digits)?.try_into().ok()?),
        (.., Some(number)) => Element::Float32(number.parse().ok()?),
        _ if is_int => Element::Int(word.parse().ok()?),
        _ => Element::Float64(word.parse().ok()?),
    })
}

/// Skips spaces, and returns true if it has also skipped `token`.
fn skip(rest: &mut &str, token: &str) -> bool {
    *rest = rest.trim_start();
    rest.strip_prefix(token).inspect(|behind| *rest = behind).is_some()
}

#[cfg(test)]
mod tests {
    use kiva_client::tuple::TupleError;
    use serde_json::Value;

    use super::*;

    #[test]
    fn tuples_have_the_same_bytes_as_in_python_and_typescript() {
        let vectors = include_str!("../../../../clients/tuples.json");
        let vectors: Value = serde_json::from_str(vectors).unwrap();
        let bytes = |digits: &Value| parse_hex(digits.as_str().unwrap()).unwrap();
        for vector in vectors["ascending"].as_array().unwrap() {
            let key = bytes(&vector["hex"]);
            let Some(text) = vector["text"].as_str() else {
                assert_eq!(Tuple::unpack(&key), Err(TupleError::IntTooLarge));
                continue;
            };
            assert_eq!(parse(text).unwrap().pack().0, key, "{text}");
            assert_eq!(show(&Tuple::unpack(&key).unwrap()), text);
        }
        for digits in vectors["malformed"].as_array().unwrap() {
            let unpacked = Tuple::unpack(&bytes(digits));
            assert!(matches!(unpacked, Err(TupleError::Malformed(_))), "{digits}");
        }
    }

    #[test]
    fn a_tuple_may_be_typed_as_python_prints_it() {
        assert_eq!(parse("('a\\\\', True,None , b'\"',)"), parse(r#"("a\\",true,null,b"\"")"#));
        assert_eq!(parse("('é',)"), Ok(Tuple::from(("é",))));
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, reason) in [
            ("(users, 7)", "needs quotes"),
            ("(\"users\" 7)", "`,`"),
            ("(\"users", "a quote"),
            ("(7", "`)`"),
            ("(7) 8", "behind its end"),
            (&format!("({})", "9".repeat(40)), "no element"),
            (&"(".repeat(10_000), "too deep"),
        ] {
            assert!(parse(text).unwrap_err().contains(reason), "{text}");
        }
    }
}
