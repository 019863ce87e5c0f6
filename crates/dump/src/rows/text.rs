//! Character encodings and line endings of imported files.
//!
//! | file | decoded as |
//! |---|---|
//! | UTF-8 byte order mark | bytes after the mark |
//! | UTF-16 byte order mark | UTF-16 |
//! | every second byte zero | refused: ambiguous without `--charset` |
//! | anything else | bytes |
//!
//! Exported keys may begin with the bytes of a byte order mark. Such a file is preceded by a UTF-8
//! mark, see [`needs_bom`].

use std::io::{self, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_16BE, UTF_16LE};

use super::{RowError, RowFormat};

/// UTF-8 byte order mark.
pub(super) const BOM: &[u8] = b"\xEF\xBB\xBF";

/// Size of the prefix that detection looks at: some thousand rows, or a long header.
const PEEKED: u64 = 64 * 1024;

/// Buffer size of the decoder.
const DECODED: usize = 16 * 1024;

/// Character encoding of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Charset {
    /// No encoding: bytes are imported verbatim.
    Bytes,
    /// Text, transcoded to UTF-8.
    Text(&'static Encoding),
}

/// Parses an encoding label of the WHATWG standard, or `bytes`.
pub(super) fn parse_charset(argument: &str) -> Result<Charset, String> {
    match argument {
        "bytes" => Ok(Charset::Bytes),
        label => Encoding::for_label_no_replacement(label.as_bytes())
            .map(Charset::Text)
            .ok_or_else(|| "write utf-8, utf-16le, windows-1252, shift_jis, … or bytes".to_owned()),
    }
}

/// Reads the beginning of the input, and returns it with a reader for the complete input.
pub(super) fn peek<'a>(
    mut input: impl Read + 'a,
) -> Result<(Vec<u8>, Box<dyn Read + 'a>), RowError> {
    let mut first = Vec::new();
    let read = (&mut input).take(PEEKED).read_to_end(&mut first);
    read.map_err(|error| RowError::unreadable(1, &error))?;
    let all = Cursor::new(first.clone()).chain(input);
    Ok((first, Box::new(all)))
}

/// Strips the byte order mark, and transcodes to UTF-8 where the encoding is known.
pub(super) fn decode<'a>(
    input: impl Read + 'a,
    charset: Option<Charset>,
) -> Result<Box<dyn Read + 'a>, RowError> {
    let (first, mut input) = peek(input)?;
    let charset = match charset {
        Some(charset) => charset,
        None if first.starts_with(BOM) => {
            let skipped = input.read_exact(&mut [0; BOM.len()]);
            skipped.map_err(|error| RowError::unreadable(1, &error))?;
            Charset::Bytes
        }
        None => guess(&first)?,
    };
    Ok(match charset {
        Charset::Bytes => input,
        Charset::Text(encoding) => Box::new(Transcoder::new(input, encoding)),
    })
}

/// Detects the encoding from a prefix of the file.
fn guess(first: &[u8]) -> Result<Charset, RowError> {
    let marked = match first {
        [0xFF, 0xFE, ..] => Some(UTF_16LE),
        [0xFE, 0xFF, ..] => Some(UTF_16BE),
        _ => None,
    };
    if let Some(encoding) = marked {
        // Binary keys may begin with the same bytes, but their lines end with one byte instead of
        // two.
        let is_end = |pair: &[u8]| {
            if encoding == UTF_16LE {
                matches!(pair, b"\n\0" | b"\r\0")
            } else {
                matches!(pair, b"\0\n" | b"\0\r")
            }
        };
        let is_text = first.chunks_exact(2).any(is_end) || !first.contains(&b'\n');
        return Ok(if is_text { Charset::Text(encoding) } else { Charset::Bytes });
    }
    let pairs = first.chunks_exact(2).take(1024);
    let count = pairs.len();
    for (name, zero, other) in [("utf-16le", 1, 0), ("utf-16be", 0, 1)] {
        let zeros = pairs.clone().filter(|pair| pair[zero] == 0).count();
        let fits = pairs.clone().all(|pair| pair[other] != 0 && pair[zero] != b'\n');
        let begins = pairs.clone().take(2).all(|pair| pair[zero] == 0);
        if count > 1 && begins && fits && zeros * 4 >= count * 3 {
            return Err(RowError::new(
                1,
                format!(
                    "every second byte is zero: use --charset {name} for text from Windows, or \
                     --charset bytes to import the zeros"
                ),
            ));
        }
    }
    Ok(Charset::Bytes)
}

/// True if detection would misinterpret a file that begins with `first`.
pub(super) fn needs_bom(first: &[u8]) -> bool {
    matches!(first, [0xEF | 0xFE | 0xFF, ..]) || first.contains(&0)
}

/// Detects the line terminator: LF (also for CRLF), or CR as on classic Mac OS.
pub(super) fn line_end(first: &[u8], format: RowFormat) -> u8 {
    if format == RowFormat::Lines && first.contains(&b'\n') {
        return b'\n';
    }
    let mut is_quoted = false;
    for (position, byte) in first.iter().enumerate() {
        match byte {
            b'"' if format == RowFormat::Csv => is_quoted = !is_quoted,
            b'\r' if !is_quoted && first.get(position + 1) != Some(&b'\n') => return b'\r',
            b'\r' | b'\n' if !is_quoted => return b'\n',
            _ => {}
        }
    }
    b'\n'
}

/// Streaming decoder to UTF-8. Malformed input is an error, never replaced.
struct Transcoder<R> {
    input: R,
    encoding: &'static Encoding,
    decoder: Decoder,
    raw: Vec<u8>,
    raw_at: usize,
    text: Vec<u8>,
    text_at: usize,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// More input may follow.
    Open,
    /// Decoded completely.
    Over,
    /// Malformed input at the current position.
    Malformed,
}

impl<R: Read> Transcoder<R> {
    fn new(input: R, encoding: &'static Encoding) -> Self {
        Self {
            input,
            encoding,
            decoder: encoding.new_decoder_with_bom_removal(),
            raw: Vec::new(),
            raw_at: 0,
            text: Vec::new(),
            text_at: 0,
            state: State::Open,
        }
    }

    /// Decodes the next buffer.
    fn fill(&mut self) -> io::Result<()> {
        let mut is_last = false;
        if self.raw_at == self.raw.len() {
            self.raw.clear();
            self.raw_at = 0;
            is_last = (&mut self.input).take(DECODED as u64).read_to_end(&mut self.raw)? == 0;
        }
        self.text.resize(DECODED, 0);
        self.text_at = 0;
        let (result, read, written) = self.decoder.decode_to_utf8_without_replacement(
            &self.raw[self.raw_at..],
            &mut self.text,
            is_last,
        );
        self.raw_at += read;
        self.text.truncate(written);
        match result {
            DecoderResult::Malformed(..) => self.state = State::Malformed,
            DecoderResult::InputEmpty if is_last => self.state = State::Over,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => {}
        }
        Ok(())
    }
}

impl<R: Read> Read for Transcoder<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.text_at == self.text.len() {
            match self.state {
                State::Open => self.fill()?,
                State::Over => return Ok(0),
                State::Malformed => {
                    let name = self.encoding.name();
                    let what =
                        format!("this is not {name}: use --charset with the encoding of the file");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
            }
        }
        let read = (&self.text[self.text_at..]).read(out)?;
        self.text_at += read;
        Ok(read)
    }
}
