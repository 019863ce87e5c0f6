//! Output of commands: aligned tables or text, or one JSON object per line with `--json`. Coloured
//! only on a terminal.
//!
//! A command does its work even if nobody reads its output. So a failed write is only remembered,
//! and [`Output::finish`] decides about the exit status:
//!
//! | result of the command | output closed | output failed otherwise, as on a full disk |
//! |---|---|---|
//! | success | success | an error that says that only the output is lost |
//! | other | unchanged | unchanged |

use std::io::{self, BufWriter, IsTerminal, Write};

use serde::Serialize;
use unicode_width::UnicodeWidthStr;

use crate::encoding::Encoding;
use crate::exit::{CliError, ExitStatus};

/// Standard output as text or JSON.
pub struct Output {
    out: BufWriter<io::Stdout>,
    json: bool,
    is_coloured: bool,
    on_error: OnOutputError,
    /// First error of a write. Nothing is written after it, so that the output has no gap.
    error: Option<io::Error>,
}

/// Reaction to a failed write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum OnOutputError {
    /// Discard the rest of the output, and go on.
    GoOn,
    /// Return the error: the work is useless without a reader.
    Stop,
}

impl Output {
    /// Returns the output; JSON if `json` is set.
    pub fn new(json: bool) -> Self {
        Self {
            out: BufWriter::new(io::stdout()),
            json,
            is_coloured: wants_colour(&io::stdout()),
            on_error: OnOutputError::GoOn,
            error: None,
        }
    }

    /// Prints the whole output of a command that has done its work.
    pub fn print(text: impl AsRef<[u8]>) -> Result<ExitStatus, CliError> {
        let mut out = Self::new(false);
        out.bytes(text.as_ref())?;
        out.finish(Ok(ExitStatus::Done))
    }

    /// Sets the reaction to failed writes, which is to go on by default.
    pub fn set_on_error(&mut self, on_error: OnOutputError) {
        self.on_error = on_error;
    }

    /// True for JSON output.
    pub fn is_json(&self) -> bool {
        self.json
    }

    /// True after a failed write, from which on all output is discarded.
    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Writes a line of text.
    pub fn line(&mut self, line: &str) -> io::Result<()> {
        self.bytes(line.as_bytes())?;
        self.bytes(b"\n")
    }

    /// Writes a line of text, bold and in a colour on a terminal.
    pub fn coloured_line(&mut self, colour: Colour, line: &str) -> io::Result<()> {
        if self.is_coloured {
            self.line(&format!("\x1b[1;{}m{line}\x1b[0m", colour as u8))
        } else {
            self.line(line)
        }
    }

    /// Writes bytes verbatim.
    pub fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write(|out| out.write_all(bytes))
    }

    /// True if standard output is a terminal.
    pub fn is_terminal(&self) -> bool {
        self.out.get_ref().is_terminal()
    }

    /// Writes a JSON object.
    pub fn object(&mut self, object: &impl Serialize) -> io::Result<()> {
        self.write(|out| Ok(serde_json::to_writer(out, object)?))?;
        self.bytes(b"\n")
    }

    /// Writes the object in JSON output, else the line.
    pub fn answer(
        &mut self,
        object: &impl Serialize,
        line: impl FnOnce() -> String,
    ) -> io::Result<()> {
        if self.json { self.object(object) } else { self.line(&line()) }
    }

    /// Writes a table, with a bold header on a terminal. JSON output has no tables.
    pub fn table(&mut self, table: &Table) -> io::Result<()> {
        if self.json {
            return Ok(());
        }
        for (position, line) in table.lines().enumerate() {
            if position == 0 && self.is_coloured {
                self.line(&format!("\x1b[1m{line}\x1b[0m"))?
            } else {
                self.line(&line)?
            }
        }
        Ok(())
    }

    /// Flushes the buffer.
    pub fn flush(&mut self) -> io::Result<()> {
        self.write(Write::flush)
    }

    /// Flushes the buffer, also after an error of the command, and returns the final result.
    pub fn finish(mut self, result: Result<ExitStatus, CliError>) -> Result<ExitStatus, CliError> {
        self.on_error = OnOutputError::GoOn;
        self.flush()?;
        // A reader that closes its pipe, as `head` does, has all that it wants.
        let lost = self.error.filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
        match (result, lost) {
            (Ok(ExitStatus::Done), Some(error)) => Err(CliError::refused(format!(
                "the command has succeeded, but its output is lost: {error}"
            ))),
            (result, _) => result,
        }
    }

    fn write(
        &mut self,
        write: impl FnOnce(&mut BufWriter<io::Stdout>) -> io::Result<()>,
    ) -> io::Result<()> {
        if self.error.is_none() {
            self.error = write(&mut self.out).err();
        }
        match &self.error {
            Some(error) if self.on_error == OnOutputError::Stop => {
                let message = format!("stopped early, because the output failed: {error}");
                Err(io::Error::new(error.kind(), message))
            }
            _ => Ok(()),
        }
    }
}

/// Colour of text, with its ANSI code.
#[derive(Clone, Copy)]
pub enum Colour {
    /// Failure.
    Red = 31,
    /// Success.
    Green = 32,
    /// Warning.
    Yellow = 33,
}

/// Escapes the characters of a text that would control a terminal.
pub fn printable(text: &str) -> String {
    // Keys in the text are escaped already, so backslashes stay as they are.
    let parts = text.split('\\').map(|part| Encoding::Text.show(part.as_bytes()));
    Vec::from_iter(parts).join("\\")
}

/// Prints a note to stderr, so that stdout has only the result.
pub fn note(remark: &str) {
    // An error of stderr itself cannot be reported.
    let _ = writeln!(io::stderr().lock(), "kiva: {remark}");
}

/// Warns if this build is unoptimised, so that nobody takes its speed for the product's.
pub fn warn_if_unoptimised(subcommand: &str) {
    // The profile, not this crate's level of optimisation: `release` has none for some crates.
    if cfg!(debug_assertions) {
        note(&format!(
            "this build is unoptimised, and several times slower; for speed, run \
             `cargo run --release -- {subcommand}`"
        ));
    }
}

/// True if a stream is a terminal and `NO_COLOR` is not set.
pub fn wants_colour(stream: &impl IsTerminal) -> bool {
    stream.is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
}

/// Table; each row has as many cells as the header.
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Returns an empty table with this header.
    pub fn new(heads: &[&str]) -> Self {
        Self { rows: vec![heads.iter().map(|head| (*head).to_owned()).collect()] }
    }

    /// Adds a row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        self.rows.push(cells.into_iter().collect());
    }

    /// Formats the rows with two spaces between columns and no trailing spaces.
    fn lines(&self) -> impl Iterator<Item = String> + '_ {
        let columns = self.rows.first().map_or(0, Vec::len);
        let width = |column| {
            let cells = self.rows.iter().filter_map(move |row| row.get(column));
            cells.map(|cell: &String| cell.width()).max()
        };
        let widths: Vec<usize> = (0..columns).map(|c| width(c).unwrap_or(0)).collect();
        self.rows.iter().map(move |row| {
            let cells = row.iter().zip(&widths);
            let pad = |(cell, width): (&String, &usize)| {
                cell.clone() + &" ".repeat(width.saturating_sub(cell.width()))
            };
            let padded = cells.map(pad);
            padded.collect::<Vec<_>>().join("  ").trim_end().to_owned()
        })
    }
}

/// Formats a number with thousands separators.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::with_capacity(digits.len() + digits.len() / 3);
    for (position, digit) in digits.chars().enumerate() {
        if position > 0 && (digits.len() - position).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// Formats a number with a regular noun: "1 entry", "1,024 entries", "2 keys".
pub fn counted(number: u64, noun: &str) -> String {
    let digits = thousands(number);
    match noun.strip_suffix('y') {
        _ if number == 1 => format!("{digits} {noun}"),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => format!("{digits} {stem}ies"),
        _ => format!("{digits} {noun}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up_and_lines_end_with_text() {
        let mut table = Table::new(&["id", "address", "state"]);
        table.row(["1".into(), "127.0.0.1:20160".into(), "up".into()]);
        table.row(["12".into(), "ö".into(), String::new()]);
        // Wide characters take two columns, combining ones none.
        table.row(["123".into(), "世界".into(), "up".into()]);
        table.row(["4".into(), printable("o\u{308}"), "up".into()]);
        table.row(["5".into(), printable("สวัสดี"), "up".into()]);
        let lines: Vec<_> = table.lines().collect();
        assert_eq!(
            lines,
            [
                "id   address          state",
                "1    127.0.0.1:20160  up",
                "12   ö",
                "123  世界             up",
                "4    o\u{308}                up",
                "5    สวัสดี             up",
            ]
        );
    }

    #[test]
    fn large_numbers_are_grouped() {
        let shown: Vec<_> = [0, 999, 1_000, 1_234_567].map(thousands).into();
        assert_eq!(shown, ["0", "999", "1,000", "1,234,567"]);
    }

    #[test]
    fn only_one_thing_is_singular() {
        assert_eq!([0, 1, 1_001].map(|it| counted(it, "key")), ["0 keys", "1 key", "1,001 keys"]);
        assert_eq!([1, 2].map(|it| counted(it, "entry")), ["1 entry", "2 entries"]);
    }
}
