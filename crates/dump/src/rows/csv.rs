//! Comma-separated values (RFC 4180). Recognises titles, blank rows and other delimiters of
//! spreadsheet exports, and refuses ambiguous input.

use std::io::{self, Write};
use std::iter;

use bytes::Bytes;

use super::{LineReader, RECORD_SIZE_MAX, Remarks, Row, RowError, RowLayout, Whitespace};

/// Default delimiter.
pub(super) const COMMA: u8 = b',';

/// Delimiters that detection tries.
const DELIMITERS: [u8; 4] = [COMMA, b';', b'\t', b'|'];

/// Maximum number of lines to search for the header. Reports have a few title lines above it.
const HEAD_LINES_MAX: usize = 20;

/// Maximum number of fields of a record, four times the columns of a spreadsheet. An empty field
/// takes one byte in the file and 32 in memory.
const FIELDS_MAX: usize = 65_536;

/// Positions of key, value and TTL in a record.
#[derive(Debug)]
pub(crate) struct CsvColumns {
    key: usize,
    value: usize,
    ttl: Option<usize>,
    count: usize,
    /// Whitespace around the names of key or value.
    is_padded: bool,
    /// Names of the unused columns.
    pub(super) unused: Vec<String>,
}

/// Field of a record.
#[derive(Debug, Default)]
struct Field {
    bytes: Vec<u8>,
    is_quoted: bool,
}

impl Field {
    fn is_padded(&self) -> bool {
        !self.is_quoted && super::is_padded(&self.bytes)
    }
}

/// Record with the number of its first line.
struct CsvRecord {
    line: u64,
    fields: Vec<Field>,
}

impl CsvRecord {
    /// True for an empty line.
    fn is_blank(&self) -> bool {
        matches!(&self.fields[..], [only] if !only.is_quoted && only.bytes.trim_ascii().is_empty())
    }

    /// True for a row of bare delimiters, as spreadsheets append to a table.
    fn is_bare(&self) -> bool {
        self.fields.iter().all(|field| !field.is_quoted && field.bytes.is_empty())
    }

    /// True for a title, a comment or a `sep=` line: at most one field is not empty.
    fn is_title(&self) -> bool {
        self.fields.iter().filter(|field| !field.bytes.trim_ascii().is_empty()).count() <= 1
    }
}

/// Detects the delimiter and the number of lines above the header, from the beginning of the file.
/// The error for an ambiguous file names the flag that resolves it.
pub(super) fn begin(first: &[u8], end: u8, layout: &mut RowLayout) -> Result<u64, RowError> {
    let skipped = layout.reading.skipped;
    let mut lines = LineReader::new(first, end);
    for _ in 0..skipped.unwrap_or(0) {
        lines.next()?;
    }
    let table = lines.bytes as usize;
    let at = |offset: u64, delimiter| {
        let rest = first.get(offset as usize..).unwrap_or_default();
        // Errors are reported later, when the record is read again.
        read(&mut LineReader::new(rest, end), delimiter, layout.reading.whitespace).ok().flatten()
    };
    if !layout.has_header {
        let fields = |delimiter| at(table as u64, delimiter).map_or(0, |row| row.fields.len());
        let other = DELIMITERS.into_iter().find(|delimiter| fields(*delimiter) > 1);
        if let (None, 0..=1, Some(other)) = (layout.delimiter, fields(COMMA), other) {
            let line = skipped.unwrap_or(0) + 1;
            return Err(RowError::new(line, separated(other)));
        }
        return Ok(skipped.unwrap_or(0));
    }
    let mut above: Vec<u64> = Vec::new();
    while above.len() < HEAD_LINES_MAX {
        let offset = lines.bytes;
        let found = DELIMITERS.into_iter().chain(layout.delimiter).find(|delimiter| {
            at(offset, *delimiter).is_some_and(|head| by_name(&head, layout).is_ok())
        });
        let Some(delimiter) = found else {
            above.push(offset);
            match lines.next()? {
                Some(_) if skipped.is_none() => continue,
                _ => break,
            }
        };
        let line = skipped.unwrap_or(0) + above.len() as u64;
        if layout.delimiter.is_some_and(|given| given != delimiter) {
            return Err(RowError::new(line + 1, separated(delimiter)));
        }
        let are_titles = above.iter().all(|offset| {
            at(*offset, delimiter).is_none_or(|record| record.is_blank() || record.is_title())
        });
        if !are_titles {
            let what = format!(
                "there is no column {:?} in this line, but in line {}: use --skip-lines {line} if \
                 the table begins there",
                layout.key,
                line + 1
            );
            return Err(RowError::new(1, what));
        }
        layout.delimiter = Some(delimiter);
        return Ok(line);
    }
    Ok(skipped.unwrap_or(0))
}

fn separated(delimiter: u8) -> String {
    let flag = match delimiter {
        b'\t' => "tab".to_owned(),
        other => format!("'{}'", char::from(other)),
    };
    format!("the file has another delimiter: use --delimiter {flag}")
}

/// Returns the next row.
pub(super) fn next(
    input: &mut LineReader<'_>,
    layout: &RowLayout,
    columns: &mut Option<CsvColumns>,
    remarks: &mut Remarks,
) -> Result<Option<Row>, RowError> {
    let delimiter = layout.delimiter.unwrap_or(COMMA);
    let whitespace = layout.reading.whitespace;
    let mut is_first = false;
    let columns = match columns.as_ref() {
        Some(columns) => columns,
        None => {
            is_first = true;
            let Some(first) = filled(input, delimiter, whitespace, remarks)? else {
                return if layout.has_header {
                    Err(RowError::new(1, "the file is empty and has no header"))
                } else {
                    Ok(None)
                };
            };
            if layout.has_header {
                columns.insert(by_name(&first, layout)?)
            } else {
                let columns = columns.insert(by_number(&first, layout)?);
                return row(first, layout, columns, remarks).map(Some);
            }
        }
    };
    loop {
        let Some(record) = filled(input, delimiter, whitespace, remarks)? else {
            return Ok(None);
        };
        // Directly after the header it may be the empty key, as written by earlier versions.
        if record.is_bare() && record.fields.len() == columns.count && !is_first {
            remarks.blank.add(record.line);
            continue;
        }
        return row(record, layout, columns, remarks).map(Some);
    }
}

/// Reads the next record, skipping empty lines.
fn filled(
    input: &mut LineReader<'_>,
    delimiter: u8,
    whitespace: Option<Whitespace>,
    remarks: &mut Remarks,
) -> Result<Option<CsvRecord>, RowError> {
    loop {
        match read(input, delimiter, whitespace)? {
            Some(record) if record.is_blank() => remarks.blank.add(record.line),
            record => return Ok(record),
        }
    }
}

/// Converts a record to a row.
fn row(
    record: CsvRecord,
    layout: &RowLayout,
    columns: &CsvColumns,
    remarks: &mut Remarks,
) -> Result<Row, RowError> {
    let CsvRecord { line, mut fields } = record;
    if fields.len() != columns.count {
        let count = fields.len();
        let plural = if fields.len() == 1 { "" } else { "s" };
        let first = if layout.has_header { "header" } else { "first row" };
        let what = format!("{count} field{plural}, where the {first} has {}", columns.count);
        return Err(RowError::new(line, what));
    }
    let mut take = |position: usize| fields.get_mut(position).map(std::mem::take);
    let key = take(columns.key).unwrap_or_default();
    let value = take(columns.value).unwrap_or_default();
    let ttl = columns.ttl.and_then(&mut take).unwrap_or_default();
    if (key.is_padded() || value.is_padded()) && layout.reading.whitespace.is_none() {
        if columns.is_padded {
            let what = "there is whitespace around a field, as in the header: use --whitespace \
                        trim to remove it, or --whitespace keep";
            return Err(RowError::new(line, what));
        }
        remarks.padded.add(line);
    }
    if key.bytes.is_empty() && !key.is_quoted {
        let what = "the key is empty; if that is intended, write two quotes";
        return Err(RowError::new(line, what));
    }
    let ttl = match ttl.bytes.trim_ascii() {
        [] => 0,
        digits => super::parse_ttl(&String::from_utf8_lossy(digits))
            .map_err(|what| RowError::new(line, what))?,
    };
    Ok(Row { line, key: Bytes::from(key.bytes), value: Bytes::from(value.bytes), ttl })
}

fn by_name(head: &CsvRecord, layout: &RowLayout) -> Result<CsvColumns, RowError> {
    let names = head.fields.iter();
    let names: Vec<_> =
        names.map(|name| String::from_utf8_lossy(&name.bytes).into_owned()).collect();
    let position = |wanted: &str| {
        super::find_name(names.iter().map(String::as_str), wanted)?.ok_or_else(|| {
            format!(
                "there is no column {wanted:?} among {names:?}; set it with --key-column or \
                 --value-column, or use --no-header"
            )
        })
    };
    let (key, value) = position(&layout.key)
        .and_then(|key| Ok((key, position(&layout.value)?)))
        .map_err(|what| RowError::new(head.line, what))?;
    let ttl = match &layout.ttl {
        // Optional without `--ttl-column`.
        Some(wanted) if !layout.is_ttl_asked => {
            super::find_name(names.iter().map(String::as_str), wanted)
        }
        Some(wanted) => position(wanted).map(Some),
        None => Ok(None),
    };
    let ttl = ttl.map_err(|what| RowError::new(head.line, what))?;
    let is_padded = [key, value].iter().any(|position| head.fields[*position].is_padded());
    let columns = CsvColumns { key, value, ttl, count: names.len(), is_padded, unused: Vec::new() };
    columns.check(head.line, |position| names[position].clone())
}

fn by_number(first: &CsvRecord, layout: &RowLayout) -> Result<CsvColumns, RowError> {
    let count = first.fields.len();
    let position = |number: &str| match number.parse() {
        Ok(number) if (1..=count).contains(&number) => Ok(number - 1),
        _ => {
            let what = format!("there is no column {number}: the first row has only {count}");
            Err(RowError::new(first.line, what))
        }
    };
    let key = position(&layout.key)?;
    let value = position(&layout.value)?;
    let asked = layout.ttl.as_ref().filter(|_| layout.is_ttl_asked);
    let ttl = asked.map(|number| position(number)).transpose()?;
    let columns = CsvColumns { key, value, ttl, count, is_padded: false, unused: Vec::new() };
    columns.check(first.line, |position| format!("{}", position + 1))
}

impl CsvColumns {
    /// Checks that the columns are distinct, and collects the names of the others.
    fn check(mut self, line: u64, name: impl Fn(usize) -> String) -> Result<Self, RowError> {
        if self.key == self.value {
            return Err(RowError::new(line, "key and value are the same column"));
        }
        if self.ttl.is_some_and(|ttl| [self.key, self.value].contains(&ttl)) {
            return Err(RowError::new(line, "the TTL column is also that of the key or the value"));
        }
        let used = [Some(self.key), Some(self.value), self.ttl];
        let unused = (0..self.count).filter(|position| !used.contains(&Some(*position)));
        self.unused = unused.map(name).collect();
        Ok(self)
    }
}

/// State of the parser within a record.
enum FieldState {
    /// At the start of a field.
    Start,
    /// In an unquoted field.
    Plain,
    /// In a quoted field, with the line of its opening quote.
    Quoted(u64),
    /// After a quote that ends the field, unless another one follows.
    Closed(u64),
}

/// Reads the next record, which may span several lines; `None` at the end.
fn read(
    input: &mut LineReader<'_>,
    delimiter: u8,
    whitespace: Option<Whitespace>,
) -> Result<Option<CsvRecord>, RowError> {
    let Some(mut line) = input.next()? else {
        return Ok(None);
    };
    let trims = whitespace == Some(Whitespace::Trim);
    let mut record = CsvRecord { line: input.line, fields: Vec::new() };
    let mut field = Field::default();
    let mut place = FieldState::Start;
    let mut size = 0;
    let finish = |mut field: Field| {
        if trims && !field.is_quoted {
            field.bytes = field.bytes.trim_ascii().to_vec();
        }
        field
    };
    loop {
        size += line.len();
        if size > RECORD_SIZE_MAX {
            return Err(input.too_long());
        }
        let wrong = |what: &str| Err(RowError::new(input.line, what));
        let nexts = line.iter().skip(1).copied().map(Some).chain(iter::once(None));
        for (&byte, next) in line.iter().zip(nexts) {
            let is_end =
                byte == input.end || input.end == b'\n' && byte == b'\r' && next == Some(b'\n');
            place = match place {
                FieldState::Quoted(opened) if byte == b'"' => FieldState::Closed(opened),
                FieldState::Quoted(opened) => {
                    field.bytes.push(byte);
                    FieldState::Quoted(opened)
                }
                FieldState::Closed(opened) if byte == b'"' => {
                    field.bytes.push(byte);
                    FieldState::Quoted(opened)
                }
                FieldState::Start if byte == b'"' => {
                    field.is_quoted = true;
                    FieldState::Quoted(input.line)
                }
                _ if byte == delimiter => {
                    if record.fields.len() + 1 == FIELDS_MAX {
                        return wrong(&format!(
                            "more than {FIELDS_MAX} fields; check delimiter and line endings"
                        ));
                    }
                    record.fields.push(finish(std::mem::take(&mut field)));
                    FieldState::Start
                }
                _ if is_end => {
                    record.fields.push(finish(field));
                    return Ok(Some(record));
                }
                FieldState::Closed(opened) if trims && byte == b' ' => FieldState::Closed(opened),
                FieldState::Closed(_) => {
                    return wrong(
                        "text after a closing quote; a quote in a field is written twice",
                    );
                }
                FieldState::Plain if byte == b'"' && field.bytes.trim_ascii().is_empty() => {
                    if !trims {
                        return wrong("whitespace before a quote: use --whitespace trim");
                    }
                    field = Field { bytes: Vec::new(), is_quoted: true };
                    FieldState::Quoted(input.line)
                }
                FieldState::Start | FieldState::Plain if byte == b'"' => {
                    return wrong(
                        "a quote in an unquoted field; put the field in quotes, and write the \
                         quote in it twice",
                    );
                }
                FieldState::Start | FieldState::Plain if byte == b'\r' => {
                    return wrong("a carriage return in an unquoted field");
                }
                FieldState::Start | FieldState::Plain => {
                    field.bytes.push(byte);
                    FieldState::Plain
                }
            };
        }
        line = match (input.next()?, place) {
            (Some(line), FieldState::Quoted(opened)) => {
                place = FieldState::Quoted(opened);
                line
            }
            (None, FieldState::Quoted(opened)) => {
                return Err(RowError::new(opened, "a quote is never closed"));
            }
            // Last line of the file, without a line feed.
            (_, FieldState::Start | FieldState::Plain | FieldState::Closed(_)) => {
                record.fields.push(finish(field));
                return Ok(Some(record));
            }
        };
    }
}

/// Writes a record. `key` is the position of the key, which is quoted if it is empty.
pub(super) fn write_record(
    out: &mut impl Write,
    delimiter: Option<u8>,
    fields: &[&[u8]],
    key: usize,
) -> io::Result<()> {
    let delimiter = delimiter.unwrap_or(COMMA);
    for (position, field) in fields.iter().enumerate() {
        if position > 0 {
            out.write_all(&[delimiter])?;
        }
        // An unquoted empty key would count as missing.
        if position == key && field.is_empty() {
            out.write_all(b"\"\"")?
        } else {
            write_field(out, delimiter, field)?
        }
    }
    out.write_all(b"\n")
}

fn write_field(out: &mut impl Write, delimiter: u8, field: &[u8]) -> io::Result<()> {
    let needs_quotes = |&byte: &u8| byte == delimiter || matches!(byte, b'"' | b'\r' | b'\n');
    if !field.iter().any(needs_quotes) {
        return out.write_all(field);
    }
    out.write_all(b"\"")?;
    for (position, part) in field.split(|&byte| byte == b'"').enumerate() {
        if position > 0 {
            out.write_all(b"\"\"")?;
        }
        out.write_all(part)?;
    }
    out.write_all(b"\"")
}
