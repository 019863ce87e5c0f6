//! GBK and GB18030-2022, a character at a time. A code is its bytes as a big-endian number.
//!
//! The library implements the Encoding Standard of browsers. The standard and TiDB differ from it
//! in a few characters of the private use area.

use encoding_rs::{DecoderResult, GB18030};

/// Characters whose codes differ from the library's: all but the first gave their two bytes to
/// regular characters in 2022.
#[rustfmt::skip]
const EXCEPTIONS: [(char, u32); 19] = [
    ('\u{E5E5}', 0xA3A0),      ('\u{E78D}', 0x8431_8236), ('\u{E78E}', 0x8431_8238),
    ('\u{E78F}', 0x8431_8237), ('\u{E790}', 0x8431_8239), ('\u{E791}', 0x8431_8330),
    ('\u{E792}', 0x8431_8331), ('\u{E793}', 0x8431_8332), ('\u{E794}', 0x8431_8333),
    ('\u{E795}', 0x8431_8334), ('\u{E796}', 0x8431_8335), ('\u{E81E}', 0x8235_9037),
    ('\u{E826}', 0x8235_9038), ('\u{E82B}', 0x8235_9039), ('\u{E82C}', 0x8235_9130),
    ('\u{E832}', 0x8235_9131), ('\u{E843}', 0x8235_9132), ('\u{E854}', 0x8235_9133),
    ('\u{E864}', 0x8235_9134),
];

pub(crate) fn encode_gb18030(character: char) -> u32 {
    if character.is_ascii() {
        return character.into();
    }
    exception(character).unwrap_or_else(|| {
        let mut utf8 = [0; 4];
        let mut code = [0; 4];
        let text = character.encode_utf8(&mut utf8);
        let (_, _, size) =
            GB18030.new_encoder().encode_from_utf8_without_replacement(text, &mut code, true);
        code_of(&code[..size])
    })
}

pub(crate) fn encode_gbk(character: char) -> Option<u32> {
    may_be_in_gbk(character).then(|| encode_gb18030(character)).filter(|code| *code <= 0xFFFF)
}

/// Decodes the first character. Returns it with its size.
pub(super) fn decode_gb18030(bytes: &[u8]) -> Option<(char, usize)> {
    let bytes = match *bytes {
        [ascii @ ..0x80, ..] => return Some((ascii.into(), 1)),
        [_, b'0'..=b'9', ..] => bytes.get(..4)?,
        _ => bytes.get(..2)?,
    };
    let code = code_of(bytes);
    let exception = EXCEPTIONS.iter().find(|it| it.1 == code).map(|it| it.0);
    Some((exception.or_else(|| decode(bytes))?, bytes.len()))
}

/// Like [`decode_gb18030`]. TiDB decodes the euro sign, although it does not encode it.
pub(super) fn decode_gbk(bytes: &[u8]) -> Option<(char, usize)> {
    match *bytes {
        [ascii @ ..0x80, ..] => Some((ascii.into(), 1)),
        _ => Some((decode(bytes.get(..2)?).filter(|it| *it == '€' || may_be_in_gbk(*it))?, 2)),
    }
}

/// Returns the bytes of a code.
pub(super) fn bytes_of(code: u32) -> impl Iterator<Item = u8> {
    code.to_be_bytes().into_iter().skip((code.leading_zeros() as usize / 8).min(3))
}

/// Returns true for the characters that had two bytes in GB18030-2000, and now have four.
pub(crate) fn has_moved(character: char) -> bool {
    character == '\u{E7C7}' || exception(character).is_some_and(|code| code > 0xFFFF)
}

fn exception(character: char) -> Option<u32> {
    if character < EXCEPTIONS[0].0 {
        return None;
    }
    EXCEPTIONS.binary_search_by_key(&character, |it| it.0).ok().map(|at| EXCEPTIONS[at].1)
}

/// Returns false for the characters with two bytes that only GB18030 has.
fn may_be_in_gbk(character: char) -> bool {
    !matches!(u32::from(character), 0x1E3F | 0x20AC | 0x9FB4..=0xF8FF | 0xFE10..=0xFE19)
}

fn decode(bytes: &[u8]) -> Option<char> {
    let mut decoder = GB18030.new_decoder_without_bom_handling();
    let mut units = [0; 4];
    let (result, _, count) = decoder.decode_to_utf16_without_replacement(bytes, &mut units, true);
    // Browsers take this byte for a euro sign.
    if result != DecoderResult::InputEmpty || bytes[0] == 0x80 {
        return None;
    }
    char::decode_utf16(units[..count].iter().copied()).next()?.ok()
}

fn code_of(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0, |code, byte| code << 8 | u32::from(*byte))
}
