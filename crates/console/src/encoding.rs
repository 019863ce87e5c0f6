//! Encoding of binary keys and values in arguments and output.
//!
//! | encoding | argument | output |
//! |---|---|---|
//! | `text` | bytes of the argument | printable text unchanged, other bytes as `\xNN` |
//! | `hex` | hexadecimal digits, with or without `0x` | hexadecimal digits |
//! | `escaped` | text with escapes | ASCII with escapes |
//! | `tuple` | a tuple if it begins with `(`, else text | a tuple if it is one and unprintable |
//!
//! Escapes are `\xNN`, `\n`, `\r`, `\t`, `\0`, `\\`, `\"`, `\'`; each stands for one byte. Output
//! of `escaped` is valid input, and so is that of `text` if it has no escapes.

mod tuple;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use kiva_base::{Key, KeyRange};
use kiva_client::tuple::{Subspace, Tuple};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

/// Encoding of keys and values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Encoding {
    /// Unchanged; unprintable bytes are shown as \xNN
    Text,
    /// Hexadecimal digits
    Hex,
    /// ASCII, with \xNN, \n, \r, \t, \0, \\ for other bytes
    Escaped,
    /// Tuple keys, such as ("users", 7); all else is text
    Tuple,
}

/// Flags for the encoding.
#[derive(Debug, Clone, Args)]
pub struct EncodingArgs {
    /// Encoding of keys and values in arguments and output [default: text]
    #[arg(long, value_enum, global = true)]
    encoding: Option<Encoding>,
    /// Same as --encoding hex
    #[arg(long, global = true, conflicts_with = "encoding")]
    hex: bool,
    /// Same as --encoding tuple
    #[arg(long, global = true, conflicts_with_all = ["encoding", "hex"])]
    tuple: bool,
}

impl EncodingArgs {
    /// Returns the selected encoding.
    pub fn get(&self) -> Encoding {
        self.chosen().unwrap_or(Encoding::Text)
    }

    /// True if the encoding was set by a flag.
    pub fn is_chosen(&self) -> bool {
        self.chosen().is_some()
    }

    fn chosen(&self) -> Option<Encoding> {
        let short = self.hex.then_some(Encoding::Hex).or(self.tuple.then_some(Encoding::Tuple));
        short.or(self.encoding)
    }
}

impl Encoding {
    /// Decodes an argument.
    pub fn parse(self, argument: &str) -> Result<Bytes, String> {
        match self {
            Self::Tuple if argument.starts_with('(') => Ok(tuple::parse(argument)?.pack().0),
            Self::Text | Self::Tuple => Ok(Bytes::copy_from_slice(argument.as_bytes())),
            Self::Hex => parse_hex(argument),
            Self::Escaped => parse_escaped(argument),
        }
    }

    /// Decodes the argument of `--prefix`. A tuple stands for its subspace, as in the clients.
    pub fn parse_prefix(self, argument: &str) -> Result<KeyRange, String> {
        let prefix = self.parse(argument)?;
        let is_tuple = self == Self::Tuple && argument.starts_with('(') && !prefix.is_empty();
        Ok(if is_tuple {
            Subspace::from_raw_prefix(prefix).range()
        } else {
            KeyRange::prefix(prefix)
        })
    }

    /// Encodes bytes for display, on one line.
    pub fn show(self, bytes: &[u8]) -> String {
        match self {
            Self::Text => show_text(bytes),
            Self::Hex => show_hex(bytes),
            Self::Escaped => bytes.escape_ascii().to_string(),
            Self::Tuple => {
                // Some numbers and words are a valid tuple by chance.
                let text = show_text(bytes);
                let tuple = Tuple::unpack(bytes).ok().filter(|_| text.as_bytes() != bytes);
                tuple.map_or(text, |tuple| tuple::show(&tuple))
            }
        }
    }
}

fn parse_hex(argument: &str) -> Result<Bytes, String> {
    let digits = argument.strip_prefix("0x").unwrap_or(argument).as_bytes();
    if !digits.len().is_multiple_of(2) {
        return Err(format!("{argument:?} has an odd number of hexadecimal digits"));
    }
    let digit = |byte: u8| {
        char::from(byte)
            .to_digit(16)
            .and_then(|digit| u8::try_from(digit).ok())
            .ok_or_else(|| format!("{argument:?} is not hexadecimal"))
    };
    let pairs = digits.chunks_exact(2);
    pairs
        .map(|pair| Ok(digit(pair[0])? << 4 | digit(pair[1])?))
        .collect::<Result<Vec<u8>, String>>()
        .map(Bytes::from)
}

fn parse_escaped(argument: &str) -> Result<Bytes, String> {
    let mut out = Vec::with_capacity(argument.len());
    let mut rest = argument.bytes();
    while let Some(byte) = rest.next() {
        if byte != b'\\' {
            out.push(byte);
            continue;
        }
        out.push(match rest.next() {
            Some(b'n') => b'\n',
            Some(b'r') => b'\r',
            Some(b't') => b'\t',
            Some(b'0') => 0,
            Some(quoted @ (b'\\' | b'"' | b'\'')) => quoted,
            Some(b'x') => {
                let mut digit = || rest.next().and_then(|byte| char::from(byte).to_digit(16));
                match (digit(), digit()) {
                    // Two hexadecimal digits are below 256.
                    (Some(high), Some(low)) => (high << 4 | low) as u8,
                    _ => return Err(format!("{argument:?}: \\x needs two hexadecimal digits")),
                }
            }
            _ => {
                return Err(format!(
                    "{argument:?}: a backslash is written \\\\, other bytes \\xNN"
                ));
            }
        });
    }
    Ok(out.into())
}

/// Formats bytes as hexadecimal digits.
pub fn show_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Shows printable characters unchanged and escapes the others, which could move the cursor or
/// change the writing direction.
fn show_text(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        let mut previous = None;
        for character in chunk.valid().chars() {
            if is_shown(character, previous) {
                out.push(character);
                previous = Some(character);
            } else {
                escape(character.encode_utf8(&mut [0; 4]).as_bytes(), &mut out);
                previous = None;
            }
        }
        escape(chunk.invalid(), &mut out);
    }
    out
}

/// Returns true if a character needs no escape. `previous` is the one before it, unless that was
/// escaped.
fn is_shown(character: char, previous: Option<char>) -> bool {
    match character {
        '\\' => false,
        ' '..='~' => true,
        // Joiners and variation selectors shape Persian, Indic scripts and emoji. After ASCII they
        // would only make different keys look the same.
        '\u{34F}'
        | '\u{17B4}'..='\u{17B5}'
        | '\u{180B}'..='\u{180D}'
        | '\u{180F}'
        | '\u{200C}'..='\u{200D}'
        | '\u{FE00}'..='\u{FE0F}'
        | '\u{E0100}'..='\u{E01EF}' => previous.is_some_and(|it| !it.is_ascii()),
        // A combining mark needs a character to combine with, and the standard library escapes it
        // only at the start of a string.
        _ => {
            let text = String::from_iter(previous.into_iter().chain([character]));
            text.escape_debug().last() == Some(character)
        }
    }
}

fn escape(bytes: &[u8], out: &mut String) {
    out.extend(bytes.escape_ascii().map(char::from));
}

/// Serialises bytes as a member of a JSON object: text under `name`, other bytes as hexadecimal
/// digits under `NAME_hex`.
pub fn serialize_bytes<M: SerializeMap>(
    map: &mut M,
    name: &str,
    bytes: &[u8],
) -> Result<(), M::Error> {
    match std::str::from_utf8(bytes) {
        Ok(text) => map.serialize_entry(name, text),
        Err(_) => map.serialize_entry(&format!("{name}_hex"), &show_hex(bytes)),
    }
}

/// JSON object of a key and its value, which is `null` if absent.
pub struct PairLine<'a>(pub &'a Key, pub Option<&'a [u8]>);

impl Serialize for PairLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        serialize_bytes(&mut map, "key", self.0.as_bytes())?;
        match self.1 {
            Some(value) => serialize_bytes(&mut map, "value", value)?,
            None => map.serialize_entry("value", &())?,
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_and_escaped_read_back_what_they_show() {
        let all: Vec<u8> = (0..=255).collect();
        for encoding in [Encoding::Hex, Encoding::Escaped] {
            let shown = encoding.show(&all);
            assert!(shown.is_ascii() && !shown.contains('\n'));
            assert_eq!(encoding.parse(&shown).as_deref(), Ok(&all[..]));
        }
        assert_eq!(Encoding::Hex.parse("0x00fF").as_deref(), Ok(&b"\0\xFF"[..]));
    }

    #[test]
    fn text_is_shown_as_it_is_unless_it_could_move_the_cursor() {
        let show = |text: &str| Encoding::Text.show(text.as_bytes());
        assert_eq!(show("Grüße, 世界 \"'"), "Grüße, 世界 \"'");
        assert_eq!(show("a\x1b[2Jb\n"), r"a\x1b[2Jb\n");
        assert_eq!(show(r"back\slash"), r"back\\slash");
        assert_eq!(show("\u{202E}"), r"\xe2\x80\xae");
        assert_eq!(Encoding::Text.show(b"ok\xFF\xFE"), r"ok\xff\xfe");
    }

    #[test]
    fn combining_marks_are_shown_after_a_character() {
        let show = |text: &str| Encoding::Text.show(text.as_bytes());
        let persian = "می\u{200C}خواهم";
        for text in ["नमस्ते", "สวัสดี", "Vie\u{323}\u{302}t", "שָׁלוֹם", persian, "❤\u{FE0F}"]
        {
            assert_eq!(show(text), text);
        }
        assert_eq!(show("\u{301}a\n\u{301}"), r"\xcc\x81a\n\xcc\x81");
        assert_eq!(show("a\u{200D}b\u{FE0F}"), r"a\xe2\x80\x8db\xef\xb8\x8f");
        // Controls, directions, line separators, zero-width spaces and tags.
        let hidden = "\u{7F}\u{85}\u{9B}\u{61C}\u{200B}\u{200F}\u{2028}\u{202E}\u{2066}\u{E0041}";
        for character in hidden.chars() {
            let escaped = character.to_string().as_bytes().escape_ascii().to_string();
            assert_eq!(show(&format!("é{character}")), format!("é{escaped}"));
        }
    }

    #[test]
    fn invalid_escapes_are_named() {
        assert!(Encoding::Hex.parse("abc").is_err_and(|e| e.contains("odd")));
        assert!(Encoding::Hex.parse("zz").is_err_and(|e| e.contains("not hex")));
        assert!(Encoding::Hex.parse("0xé").is_err());
        assert!(Encoding::Escaped.parse(r"\x4").is_err_and(|e| e.contains("two")));
        assert!(Encoding::Escaped.parse(r"\q").is_err());
        assert!(Encoding::Escaped.parse("\\").is_err());
    }
}
