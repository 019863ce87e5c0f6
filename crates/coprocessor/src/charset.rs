//! Character sets.
//!
//! TiDB stores and computes all text as UTF-8, whatever its character set. That only decides the
//! conversion from and to binary strings, and the case of some letters. Latin-1 is UTF-8 that is
//! never validated.

mod case;
pub(crate) mod gb;

use std::borrow::Cow;

/// Character set of a string type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Charset {
    Binary,
    Ascii,
    Latin1,
    Utf8,
    Utf8mb4,
    Gbk,
    Gb18030,
}

impl Charset {
    /// Decodes a name. Like TiDB, takes an unknown one for `binary`.
    pub(crate) fn from_name(name: &[u8]) -> Self {
        let all = [Self::Utf8mb4, Self::Utf8, Self::Ascii, Self::Latin1, Self::Gbk, Self::Gb18030];
        all.into_iter().find(|it| it.name().as_bytes() == name).unwrap_or(Self::Binary)
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Binary => "binary",
            Self::Ascii => "ascii",
            Self::Latin1 => "latin1",
            Self::Utf8 => "utf8",
            Self::Utf8mb4 => "utf8mb4",
            Self::Gbk => "gbk",
            Self::Gb18030 => "gb18030",
        }
    }

    /// Converts UTF-8 to this character set. Fails with the first character that it lacks.
    pub(crate) fn encode(self, text: &[u8]) -> Result<Cow<'_, [u8]>, char> {
        let encode = match self {
            Self::Gbk if !text.is_ascii() => gb::encode_gbk,
            Self::Gb18030 if !text.is_ascii() => |it| Some(gb::encode_gb18030(it)),
            _ => return Ok(text.into()),
        };
        let mut bytes = Vec::with_capacity(text.len());
        for character in characters(text) {
            bytes.extend(gb::bytes_of(encode(character).ok_or(character)?));
        }
        Ok(bytes.into())
    }

    /// Converts bytes of this character set to UTF-8; `None` if they are invalid.
    pub(crate) fn decode(self, mut bytes: &[u8]) -> Option<Cow<'_, [u8]>> {
        let decode = match self {
            _ if bytes.is_ascii() => return Some(bytes.into()),
            Self::Binary | Self::Latin1 => return Some(bytes.into()),
            Self::Ascii => return None,
            Self::Utf8 | Self::Utf8mb4 => return str::from_utf8(bytes).ok().map(|_| bytes.into()),
            Self::Gbk => gb::decode_gbk,
            Self::Gb18030 => gb::decode_gb18030,
        };
        let mut text = String::with_capacity(bytes.len());
        while !bytes.is_empty() {
            let (character, size) = decode(bytes)?;
            text.push(character);
            bytes = &bytes[size..];
        }
        Some(text.into_bytes().into())
    }
}

/// Returns the characters of UTF-8. As in TiDB, each invalid byte is one U+FFFD.
pub(crate) fn characters(text: &[u8]) -> impl Iterator<Item = char> {
    characters_or(text, char::REPLACEMENT_CHARACTER)
}

/// Returns a text up to its first byte that is not UTF-8.
pub(crate) fn valid_prefix(text: &[u8]) -> &str {
    str::from_utf8(text).unwrap_or_else(|_| text.utf8_chunks().next().map_or("", |it| it.valid()))
}

/// Returns a text in which each byte that is not UTF-8 is replaced.
pub(crate) fn repaired(text: &[u8], replacement: char) -> Cow<'_, str> {
    str::from_utf8(text).map_or_else(|_| characters_or(text, replacement).collect(), Cow::Borrowed)
}

fn characters_or(text: &[u8], replacement: char) -> impl Iterator<Item = char> {
    text.utf8_chunks().flat_map(move |chunk| {
        chunk.valid().chars().chain(chunk.invalid().iter().map(move |_| replacement))
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the CRC-32 of the results, each after a byte with its size.
    fn checksum(results: impl Iterator<Item = Vec<u8>>) -> u32 {
        let mut all = Vec::new();
        for result in results {
            all.push(result.len() as u8);
            all.extend_from_slice(&result);
        }
        crc32fast::hash(&all)
    }

    /// Returns the checksum of a function of the characters below U+2CEA1, for which TiDB has
    /// tables, and of every 251st after it.
    pub(crate) fn checksum_of_characters(function: impl Fn(&str) -> Vec<u8>) -> u32 {
        let characters = ('\0'..'\u{2CEA1}').chain(('\u{2CEA2}'..=char::MAX).step_by(251));
        checksum(characters.map(|it| function(it.encode_utf8(&mut [0; 4]))))
    }

    #[test]
    fn cases_have_the_checksums_of_tidb() {
        for (charset, checksums) in [
            (Charset::Utf8mb4, [0xEF09_898E, 0xE6E8_30AE]),
            (Charset::Gbk, [0x7C40_F5D6, 0x1B33_B94F]),
            (Charset::Gb18030, [0x8B87_FF92, 0xE1C3_5C77]),
        ] {
            let found = [Charset::to_upper, Charset::to_lower].map(|convert| {
                let convert = |it| convert(charset, it);
                checksum_of_characters(|it| String::from_iter(it.chars().map(convert)).into())
            });
            assert_eq!(found, checksums, "{charset:?}");
        }
    }

    #[test]
    fn all_pairs_of_bytes_are_decoded_as_in_tidb() {
        for (charset, expected) in [(Charset::Gbk, 0x0976_C0A3), (Charset::Gb18030, 0x6C5C_C190)] {
            let decode = |it: u16| charset.decode(&it.to_be_bytes()).unwrap_or_default().into();
            assert_eq!(checksum((0..=u16::MAX).map(decode)), expected, "{charset:?}");
        }
    }

    #[test]
    fn conversions_are_reversible_or_fail() {
        for (charset, text, bytes) in [
            (Charset::Gbk, "a一", &b"a\xD2\xBB"[..]),
            (Charset::Gb18030, "€😀", b"\xA2\xE3\x94\x39\xFC\x36"),
            (Charset::Gb18030, "\u{E78D}\u{FE10}", b"\x84\x31\x82\x36\xA6\xD9"),
            (Charset::Gb18030, "\u{FFFD}", b"\x84\x31\xA4\x37"),
            (Charset::Latin1, "é", b"\xC3\xA9"),
        ] {
            assert_eq!(charset.encode(text.as_bytes()).unwrap(), bytes);
            assert_eq!(charset.decode(bytes).unwrap(), text.as_bytes());
        }
        assert_eq!(Charset::Gbk.encode("一€".as_bytes()), Err('€'));
        for charset in [Charset::Ascii, Charset::Utf8, Charset::Gbk, Charset::Gb18030] {
            assert_eq!(charset.decode(b"a\x81\x30\x81"), None);
        }
    }
}
