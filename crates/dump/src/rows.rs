//! File formats for import and export.
//!
//! | format | row | after import and export |
//! |---|---|---|
//! | `csv` | record of RFC 4180, with columns for key and value | these two columns |
//! | `jsonl` | line with a JSON object, with members for key and value | these two members |
//! | `lines` | line with a key; the value is empty | the line |
//!
//! Bytes are imported verbatim, and whitespace is trimmed only with a flag. Import reverses export
//! for every pair. Conversely, an imported file is exported byte for byte if it has the form of an
//! export: rows in key order, no repeated key, lines that end in a line feed, and
//!
//! - in `csv` a header with the names of key and value in this order, and quotes only around the
//!   empty key and around fields with a delimiter, quote, carriage return or line feed;
//! - in `jsonl` no spaces between tokens, the key before the value, no other members, and only
//!   mandatory escapes. Bytes that are not UTF-8 are hexadecimal digits under the name of the
//!   member with the suffix `_hex`.
//!
//! [`text`] handles character encodings and line endings, [`csv`] the peculiarities of spreadsheet
//! exports. The error for an ambiguous file names the flag that resolves it. An unclosed quote,
//! text after a closing quote, or a record with missing or additional fields is an error with its
//! line number, and never ends up in a value.

mod csv;
mod jsonl;
#[cfg(test)]
mod tests;
mod text;

use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use kiva_console::exit::CliError;

use self::text::Charset;

/// Maximum size of a line or record in bytes. A value may have 8 MiB, and JSON escapes some
/// characters with six bytes. The limit protects the memory from a file without line endings.
const RECORD_SIZE_MAX: usize = 50 * 1024 * 1024;

/// Default name of the TTL column or member.
pub(super) const TTL: &str = "ttl_seconds";

/// File format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RowFormat {
    /// Comma-separated values, RFC 4180
    Csv,
    /// A JSON object on each line
    Jsonl,
    /// A key per line, with empty values
    Lines,
}

/// Flags for the file format.
#[derive(Debug, Args)]
pub(crate) struct FormatArgs {
    /// File format [default: by extension: .csv, .tsv, .jsonl, .ndjson, .txt]
    #[arg(long, value_enum)]
    format: Option<RowFormat>,
    /// Column (csv) or member (jsonl) of the key; without a header the column number, from 1
    #[arg(long, value_name = "NAME")]
    key_column: Option<String>,
    /// Column (csv) or member (jsonl) of the value; without a header the column number, from 1
    #[arg(long, value_name = "NAME")]
    value_column: Option<String>,
    /// Column (csv) or member (jsonl) of the TTL of raw keys in seconds; without a header the
    /// column number [default: ttl_seconds]
    #[arg(long, value_name = "NAME", conflicts_with = "no_ttl")]
    ttl_column: Option<String>,
    /// Ignore TTLs: imported keys never expire
    #[arg(long)]
    no_ttl: bool,
    /// The csv file has no header
    #[arg(long)]
    no_header: bool,
    /// Delimiter of a csv file, or tab [default: comma; import detects others by the header]
    #[arg(long, value_name = "CHARACTER", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
}

/// Flags for reading files of other programs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Args)]
pub(crate) struct ReadArgs {
    /// Character encoding of the file, such as utf-16le, windows-1252 or shift_jis, or bytes for
    /// none [default: by byte order mark, else bytes]
    #[arg(long, value_name = "NAME", value_parser = text::parse_charset)]
    charset: Option<Charset>,
    /// Keep or trim whitespace around unquoted fields and lines
    #[arg(long, value_enum, value_name = "KEEP|TRIM")]
    whitespace: Option<Whitespace>,
    /// Number of lines to skip before the table
    #[arg(long = "skip-lines", value_name = "N")]
    skipped: Option<u64>,
}

/// Treatment of surrounding whitespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Whitespace {
    Keep,
    Trim,
}

/// Complete description of a file, from flags, file name and detection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RowLayout {
    /// File format.
    pub(crate) format: RowFormat,
    /// Column of the key: its name, or its number without a header.
    key: String,
    /// Column of the value.
    value: String,
    /// Column of the TTL; `None` with `--no-ttl`.
    ttl: Option<String>,
    /// True if `--ttl-column` was set.
    is_ttl_asked: bool,
    /// True if a csv file has a header.
    has_header: bool,
    /// Delimiter of a csv file, if known.
    delimiter: Option<u8>,
    /// Options of import.
    reading: ReadArgs,
}

impl FormatArgs {
    /// Returns the layout of the file `name`.
    pub(crate) fn layout(&self, name: &str) -> Result<RowLayout, CliError> {
        let (format, delimiter) = match self.format {
            Some(format) => (format, None),
            None => guess(name).ok_or_else(|| {
                CliError::usage(format!(
                    "unknown file extension of {name:?}: use --format csv, jsonl or lines"
                ))
            })?,
        };
        let has_header = !self.no_header;
        let or = |given: &Option<String>, head: &str, number: &str| match given {
            Some(given) => given.clone(),
            None if has_header => head.to_owned(),
            None => number.to_owned(),
        };
        if self.no_header && format != RowFormat::Csv {
            return Err(CliError::usage("--no-header is for csv files only"));
        }
        let columns = [&self.key_column, &self.value_column, &self.ttl_column];
        if columns.iter().any(|column| column.is_some()) && format == RowFormat::Lines {
            return Err(CliError::usage("the format lines has no columns"));
        }
        let layout = RowLayout {
            format,
            key: or(&self.key_column, "key", "1"),
            value: or(&self.value_column, "value", "2"),
            ttl: (!self.no_ttl).then(|| or(&self.ttl_column, TTL, TTL)),
            is_ttl_asked: self.ttl_column.is_some(),
            has_header,
            delimiter: self.delimiter.or(delimiter),
            reading: ReadArgs::default(),
        };
        layout.check()?;
        Ok(layout)
    }
}

impl RowLayout {
    /// Sets the options of import.
    pub(super) fn read_as(self, reading: &ReadArgs) -> Self {
        Self { reading: reading.clone(), ..self }
    }

    /// Refuses duplicate names, including names with the `_hex` suffix.
    fn check(&self) -> Result<(), CliError> {
        let names: Vec<_> = [Some(&self.key), Some(&self.value), self.ttl.as_ref()]
            .into_iter()
            .flatten()
            .flat_map(|name| match self.format {
                RowFormat::Jsonl => vec![name.clone(), format!("{name}_hex")],
                RowFormat::Csv | RowFormat::Lines => vec![name.clone()],
            })
            .collect();
        let twice = names.iter().enumerate().find(|(at, name)| names[..*at].contains(name));
        match twice {
            Some((_, name)) => Err(CliError::usage(format!(
                "{name:?} is used twice: set different names with --key-column, --value-column and \
                 --ttl-column, or use --no-ttl"
            ))),
            None => Ok(()),
        }
    }

    /// True if exported rows include TTLs. For `csv` this needs `--ttl-column`.
    pub(super) fn holds_ttl(&self) -> bool {
        match self.format {
            RowFormat::Csv => self.ttl.is_some() && self.is_ttl_asked,
            RowFormat::Jsonl => self.ttl.is_some(),
            RowFormat::Lines => false,
        }
    }

    /// True with `--no-ttl`.
    pub(super) fn is_ttl_left_out(&self) -> bool {
        self.ttl.is_none()
    }

    /// Writes a record of a csv file.
    fn write_record(
        &self,
        out: &mut impl Write,
        key: &[u8],
        value: &[u8],
        ttl: &[u8],
    ) -> io::Result<()> {
        let is_turned = !self.has_header && self.key == "2";
        let fields = if is_turned { [value, key, ttl] } else { [key, value, ttl] };
        let count = if self.holds_ttl() { 3 } else { 2 };
        csv::write_record(out, self.delimiter, &fields[..count], usize::from(is_turned))
    }

    /// Refuses column numbers that an export cannot produce.
    pub(super) fn check_export(&self) -> Result<(), CliError> {
        let number = |name: &String| name.parse::<usize>().ok();
        let numbers = (number(&self.key), number(&self.value));
        let ttl = self.ttl.as_ref().filter(|_| self.holds_ttl()).and_then(number);
        let is_written = matches!(ttl, None | Some(3))
            && matches!(numbers, (None | Some(1), None | Some(2)) | (Some(2), Some(1)));
        if self.has_header || is_written {
            Ok(())
        } else {
            Err(CliError::usage(
                "without a header the exported columns are 1 and 2, and 3 for --ttl-column",
            ))
        }
    }
}

fn guess(name: &str) -> Option<(RowFormat, Option<u8>)> {
    match Path::new(name).extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "csv" => Some((RowFormat::Csv, None)),
        "tsv" | "tab" => Some((RowFormat::Csv, Some(b'\t'))),
        "jsonl" | "ndjson" => Some((RowFormat::Jsonl, None)),
        "txt" => Some((RowFormat::Lines, None)),
        _ => None,
    }
}

fn parse_delimiter(argument: &str) -> Result<u8, String> {
    match argument.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [b'"' | b'\r' | b'\n'] => Err("cannot be a delimiter".to_owned()),
        [one] if one.is_ascii() => Ok(*one),
        _ => Err("must be one ASCII character, or tab".to_owned()),
    }
}

/// Parses a TTL in whole seconds.
fn parse_ttl(digits: &str) -> Result<u64, String> {
    let wrong = || format!("{digits} is not a whole number of seconds: use --no-ttl to ignore it");
    digits.parse().map_err(|_| wrong())
}

/// Returns the position of a name. Without an exact match, case and whitespace are ignored.
fn find_name<'a>(
    names: impl Iterator<Item = &'a str> + Clone,
    wanted: &str,
) -> Result<Option<usize>, String> {
    let is_alike = |name: &str| plain_name(name) == plain_name(wanted);
    let exact: Vec<_> = names.clone().enumerate().filter(|(_, name)| *name == wanted).collect();
    let found = if exact.is_empty() {
        names.enumerate().filter(|(_, name)| is_alike(name)).collect()
    } else {
        exact
    };
    match found[..] {
        [] => Ok(None),
        [(position, _)] => Ok(Some(position)),
        _ => Err(format!("there are two columns {wanted:?}")),
    }
}

/// Returns a name without case and surrounding whitespace.
fn plain_name(name: &str) -> String {
    name.trim().to_lowercase()
}

/// True if there is whitespace at the beginning or end.
fn is_padded(bytes: &[u8]) -> bool {
    bytes.trim_ascii().len() < bytes.len()
}

/// Row of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Row {
    /// Number of its first line, from 1.
    pub(crate) line: u64,
    /// Key. Only the first row may have an empty one.
    pub(crate) key: Bytes,
    /// Value.
    pub(crate) value: Bytes,
    /// TTL in seconds, zero without one.
    pub(crate) ttl: u64,
}

/// Error in the input.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct RowError {
    /// Line number, from 1.
    pub(crate) line: u64,
    /// Description of the problem.
    pub(crate) message: String,
}

impl RowError {
    fn new(line: u64, message: impl Into<String>) -> Self {
        Self { line, message: message.into() }
    }

    fn unreadable(line: u64, error: &io::Error) -> Self {
        Self::new(line, format!("cannot be read: {error}"))
    }
}

impl fmt::Display for RowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

/// Observations about a file, reported after the import.
#[derive(Debug, Default)]
struct Remarks {
    /// Lines skipped above the table.
    above: u64,
    /// Empty lines.
    blank: Occurrences,
    /// Rows with whitespace around key or value.
    padded: Occurrences,
    /// Rows that are not valid UTF-8.
    not_utf8: Occurrences,
}

/// Count and first line of an observation.
#[derive(Debug, Default)]
struct Occurrences {
    count: u64,
    line: u64,
}

impl Occurrences {
    fn add(&mut self, line: u64) {
        if self.count == 0 {
            self.line = line;
        }
        self.count += 1;
    }
}

/// Reader of rows.
pub(crate) struct RowReader<'a> {
    input: LineReader<'a>,
    layout: RowLayout,
    /// Columns of a csv file, after its header was read.
    columns: Option<csv::CsvColumns>,
    remarks: Remarks,
    is_begun: bool,
}

impl<'a> RowReader<'a> {
    /// Creates a reader. Detects encoding, line endings and delimiter from the beginning of
    /// `input`.
    pub(crate) fn new(input: impl Read + 'a, mut layout: RowLayout) -> Result<Self, RowError> {
        let text = text::decode(input, layout.reading.charset)?;
        let (first, text) = text::peek(text)?;
        let end = text::line_end(&first, layout.format);
        let above = match layout.format {
            RowFormat::Csv => csv::begin(&first, end, &mut layout)?,
            RowFormat::Jsonl | RowFormat::Lines => layout.reading.skipped.unwrap_or(0),
        };
        let mut input = LineReader::new(text, end);
        for _ in 0..above {
            input.next()?;
        }
        let remarks = Remarks { above, ..Remarks::default() };
        Ok(Self { input, layout, columns: None, remarks, is_begun: false })
    }

    /// Returns the next row; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Row>, RowError> {
        let Self { input, layout, columns, remarks, .. } = self;
        let row = match layout.format {
            RowFormat::Csv => csv::next(input, layout, columns, remarks),
            RowFormat::Jsonl => jsonl::next(input, layout, remarks),
            RowFormat::Lines => line(input, layout, remarks),
        }?;
        let Some(row) = row else {
            return Ok(None);
        };
        // In an export, which is sorted, an empty key comes first. Elsewhere the key is missing,
        // and such rows would overwrite each other.
        if row.key.is_empty() && self.is_begun {
            return Err(RowError::new(
                row.line,
                "the key is empty, which is allowed in the first row only",
            ));
        }
        self.is_begun = true;
        if [&row.key, &row.value].iter().any(|bytes| std::str::from_utf8(bytes).is_err())
            && self.layout.format != RowFormat::Jsonl
        {
            self.remarks.not_utf8.add(row.line);
        }
        Ok(Some(row))
    }

    /// Returns notes about the file.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let Remarks { above, blank, padded, not_utf8 } = &self.remarks;
        let unused = self.columns.as_ref().map_or(&[][..], |columns| &columns.unused);
        let mut remarks = Vec::new();
        if *above > 0 {
            remarks.push(format!("skipped lines above the table: {above}"));
        }
        if blank.count > 0 {
            let Occurrences { count, line } = blank;
            remarks.push(format!("skipped empty lines: {count}, the first is {line}"));
        }
        if padded.count > 0 {
            let Occurrences { count, line } = padded;
            remarks.push(format!(
                "rows with whitespace around key or value, which was kept: {count}, the first in \
                 line {line} (use --whitespace trim to remove it)"
            ));
        }
        if not_utf8.count > 0 {
            let Occurrences { count, line } = not_utf8;
            remarks.push(format!(
                "rows that are not UTF-8 and were imported as bytes: {count}, the first in line \
                 {line} (for another encoding use --charset, such as windows-1252)"
            ));
        }
        if !unused.is_empty() {
            remarks.push(format!("unused columns: {}", unused.join(", ")));
        }
        remarks
    }

    /// Returns the number of bytes read.
    pub(crate) fn bytes(&self) -> u64 {
        self.input.bytes
    }
}

/// Reads the next key of a file of lines.
fn line(
    input: &mut LineReader<'_>,
    layout: &RowLayout,
    remarks: &mut Remarks,
) -> Result<Option<Row>, RowError> {
    while let Some(line) = input.next()? {
        let mut key = without_end(&line, input.end);
        match layout.reading.whitespace {
            Some(Whitespace::Trim) => key = key.trim_ascii(),
            None if is_padded(key) => remarks.padded.add(input.line),
            _ => {}
        }
        if !key.is_empty() {
            let key = Bytes::copy_from_slice(key);
            return Ok(Some(Row { line: input.line, key, value: Bytes::new(), ttl: 0 }));
        }
        remarks.blank.add(input.line);
    }
    Ok(None)
}

/// Reader of lines, with line numbers.
pub(crate) struct LineReader<'a> {
    input: Box<dyn BufRead + 'a>,
    /// Line terminator.
    end: u8,
    line: u64,
    bytes: u64,
}

impl<'a> LineReader<'a> {
    fn new(input: impl Read + 'a, end: u8) -> Self {
        Self { input: Box::new(BufReader::new(input)), end, line: 0, bytes: 0 }
    }

    /// Returns the next line including its terminator; `None` at the end.
    fn next(&mut self) -> Result<Option<Vec<u8>>, RowError> {
        let mut line = Vec::new();
        self.line += 1;
        let limit = RECORD_SIZE_MAX as u64 + 1;
        let read = (&mut self.input).take(limit).read_until(self.end, &mut line);
        read.map_err(|error| RowError::unreadable(self.line, &error))?;
        if line.len() > RECORD_SIZE_MAX {
            return Err(self.too_long());
        }
        self.bytes += line.len() as u64;
        Ok((!line.is_empty()).then_some(line))
    }

    fn too_long(&self) -> RowError {
        let limit = RECORD_SIZE_MAX / (1024 * 1024);
        RowError::new(self.line, format!("longer than {limit} MiB"))
    }
}

/// Strips the line terminator, LF, CRLF or CR.
fn without_end(line: &[u8], end: u8) -> &[u8] {
    match line.strip_suffix(&[end]) {
        Some(line) if end == b'\n' => line.strip_suffix(b"\r").unwrap_or(line),
        Some(line) => line,
        None => line,
    }
}

/// Writer of rows.
pub(crate) struct RowWriter<'a, W> {
    out: W,
    layout: &'a RowLayout,
    is_begun: bool,
}

impl<'a, W: Write> RowWriter<'a, W> {
    /// Creates a writer, and writes the header if there is one.
    pub(crate) fn new(out: W, layout: &'a RowLayout) -> io::Result<Self> {
        let mut writer = Self { out, layout, is_begun: false };
        if layout.format == RowFormat::Csv && layout.has_header {
            let ttl = layout.ttl.as_deref().unwrap_or_default();
            let mut head = Vec::new();
            let key = layout.key.as_bytes();
            let value = layout.value.as_bytes();
            layout.write_record(&mut head, key, value, ttl.as_bytes())?;
            writer.put(&head)?;
        }
        Ok(writer)
    }

    /// Writes a row. The error message is the reason why the format cannot represent it. A `ttl` of
    /// zero means no expiration.
    pub(crate) fn row(
        &mut self,
        key: &[u8],
        value: &[u8],
        ttl: u64,
    ) -> Result<io::Result<()>, String> {
        let mut row = Vec::with_capacity(key.len() + value.len() + 32);
        let written = match self.layout.format {
            RowFormat::Csv => {
                let ttl = if ttl > 0 { ttl.to_string() } else { String::new() };
                self.layout.write_record(&mut row, key, value, ttl.as_bytes())
            }
            RowFormat::Jsonl => jsonl::write_object(&mut row, self.layout, key, value, ttl),
            RowFormat::Lines => {
                let shown = key.escape_ascii();
                if key.is_empty() {
                    return Err("the format cannot represent an empty key".to_owned());
                }
                if key.iter().any(|byte| matches!(byte, b'\r' | b'\n')) {
                    return Err(format!("the key {shown} has a line break"));
                }
                if !value.is_empty() {
                    return Err(format!("the key {shown} has a value, which would be lost"));
                }
                row.extend_from_slice(key);
                row.push(b'\n');
                Ok(())
            }
        };
        Ok(written.and_then(|()| self.put(&row)))
    }

    /// Flushes the underlying writer.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }

    fn put(&mut self, record: &[u8]) -> io::Result<()> {
        if !self.is_begun && text::needs_bom(record) {
            self.out.write_all(text::BOM)?;
        }
        self.is_begun = true;
        self.out.write_all(record)
    }
}
