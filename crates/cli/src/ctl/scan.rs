//! Arguments for keys, values and ranges, and output of pairs.

use std::fs::File;
use std::io::{self, Read};
use std::sync::Once;

use bytes::Bytes;
use clap::Args;
use kiva_base::{Key, KeyRange};
use kiva_client::KvPair;
use kiva_client::tuple::Tuple;
use kiva_console::encoding::{Encoding, EncodingArgs, PairLine, serialize_bytes};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, note};
use kiva_console::range::RangeArgs;
use serde::ser::{Serialize, SerializeMap, Serializer};

/// Flags for a scan.
#[derive(Debug, Args)]
pub(crate) struct ScanArgs {
    #[command(flatten)]
    range: RangeArgs,
    /// Maximum number of pairs
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = parse_limit)]
    pub(crate) limit: usize,
    /// Scan in reverse key order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Show only the keys
    #[arg(long)]
    pub(crate) keys_only: bool,
    #[command(flatten)]
    pub(crate) plain: PlainArgs,
}

impl ScanArgs {
    /// Returns the range.
    pub(crate) fn range(&self, encoding: Encoding) -> Result<KeyRange, CliError> {
        self.range.get(encoding)
    }

    /// Prints a hint at `--limit` if the scan has reached it.
    pub(crate) fn note_limit(&self, shown: usize) {
        note_limit(shown, self.limit);
    }
}

/// Prints a hint at `--limit` if the result has reached it.
pub(crate) fn note_limit(shown: usize, limit: usize) {
    if shown == limit {
        note(&format!("stopped at the limit of {limit}; there may be more (use --limit N)"));
    }
}

/// Parses a count of at least one.
pub(crate) fn parse_limit(argument: &str) -> Result<usize, String> {
    match argument.parse() {
        Ok(0) => Err("must be at least 1".to_owned()),
        Ok(limit) => Ok(limit),
        Err(_) => Err("not a count".to_owned()),
    }
}

/// JSON object of a key.
pub(crate) struct KeyLine<'a>(pub(crate) &'a Key);

impl Serialize for KeyLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        serialize_bytes(&mut map, "key", self.0.as_bytes())?;
        map.end()
    }
}

/// Rendering of keys and values in plain output.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Style {
    encoding: Encoding,
    is_raw: bool,
    /// Prints a hint about `--raw` when something was escaped.
    explains: bool,
}

impl Style {
    /// Creates the style from the flags of a command.
    pub(crate) fn new(encoding: &EncodingArgs, plain: &PlainArgs) -> Self {
        let explains = !encoding.is_chosen();
        Self { encoding: encoding.get(), is_raw: plain.raw, explains }
    }

    /// Prints fields separated by tabs, and a line feed.
    fn line(self, fields: &[&[u8]], out: &mut Output) -> Result<(), CliError> {
        if self.is_raw {
            out.bytes(&[&fields.join(&b'\t')[..], b"\n"].concat())?;
            return Ok(());
        }
        let shown = fields.iter().map(|field| self.encoding.show(field));
        out.line(&shown.collect::<Vec<_>>().join("\t"))?;
        Ok(())
    }

    /// Prints a hint at `--raw` if `shown` contains escapes.
    fn explain<'a>(self, shown: impl IntoIterator<Item = &'a [u8]>, out: &Output) {
        let is_escaped = |bytes: &[u8]| self.encoding.show(bytes).as_bytes() != bytes;
        let is_explained = self.explains && !self.is_raw && !out.is_json();
        if is_explained && let Some(bytes) = shown.into_iter().find(|it| is_escaped(it)) {
            let hint = match Tuple::unpack(bytes) {
                Ok(_) => "--tuple for tuple keys, or --raw",
                Err(_) => "--raw",
            };
            // A long scan is printed in pages.
            static HINT: Once = Once::new();
            HINT.call_once(|| {
                note(&format!("shown with escapes; use {hint} for the unchanged bytes"))
            });
        }
    }
}

/// Flag for unescaped output.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct PlainArgs {
    /// Print keys and values as raw bytes, without escapes; `get` prints no line feed either,
    /// except on a terminal
    #[arg(long)]
    raw: bool,
}

/// Value of a key, from an argument or a file.
#[derive(Debug, Args)]
pub(crate) struct ValueArgs {
    /// Value to write
    #[arg(required_unless_present = "value_file")]
    value: Option<String>,
    /// Read the value from this file as raw bytes; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    value_file: Option<String>,
}

impl ValueArgs {
    /// Returns the bytes of the value.
    pub(crate) fn get(&self, encoding: Encoding) -> Result<Bytes, CliError> {
        match (&self.value, &self.value_file) {
            (Some(value), _) => encoding.parse(value).map_err(CliError::usage),
            (None, Some(file)) => read_value(file),
            (None, None) => Err(CliError::usage("missing value")),
        }
    }
}

/// Maximum size of a `--value-file`. Stores have a lower limit, which their error names.
const VALUE_FILE_MAX: u64 = 16 * 1024 * 1024;

/// Reads a file of bounded size; `-` is standard input.
pub(crate) fn read_value(name: &str) -> Result<Bytes, CliError> {
    let mut value = Vec::new();
    let file: io::Result<Box<dyn Read>> = match name {
        "-" => Ok(Box::new(io::stdin())),
        name => File::open(name).map(|file| Box::new(file) as _),
    };
    let read = file.and_then(|file| file.take(VALUE_FILE_MAX + 1).read_to_end(&mut value));
    read.map_err(|error| CliError::refused(format!("cannot read {name}: {error}")))?;
    if value.len() as u64 > VALUE_FILE_MAX {
        Err(CliError::refused(format!("{name} exceeds the maximum size of a value")))
    } else {
        Ok(value.into())
    }
}

/// Prints keys, one per line.
pub(crate) fn show_keys(keys: &[Key], style: Style, out: &mut Output) -> Result<(), CliError> {
    for key in keys {
        if out.is_json() {
            out.object(&KeyLine(key))?
        } else {
            style.line(&[key.as_bytes()], out)?
        }
    }
    style.explain(keys.iter().map(Key::as_bytes), out);
    Ok(())
}

/// Prints pairs, one per line, as key, tab and value.
pub(crate) fn show_pairs(pairs: &[KvPair], style: Style, out: &mut Output) -> Result<(), CliError> {
    for pair in pairs {
        if out.is_json() {
            out.object(&PairLine(&pair.key, Some(&pair.value)))?
        } else {
            style.line(&[pair.key.as_bytes(), &pair.value], out)?
        }
    }
    let shown = pairs.iter().flat_map(|pair| [pair.key.as_bytes(), &pair.value]);
    style.explain(shown, out);
    Ok(())
}

/// Prints the value of a key; an absent key is reported on stderr.
pub(crate) fn show_value(
    key: &Key,
    value: Option<&[u8]>,
    style: Style,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    match value {
        Some(value) if out.is_json() => out.object(&PairLine(key, Some(value)))?,
        // Without a line feed, the output is exactly the value.
        Some(value) if style.is_raw && !out.is_terminal() => out.bytes(value)?,
        Some(value) => {
            style.line(&[value], out)?;
            style.explain([value], out);
        }
        None => {
            if out.is_json() {
                out.object(&PairLine(key, None))?;
            }
            note(&format!("not found: {}", style.encoding.show(key.as_bytes())));
            return Ok(ExitStatus::Refused);
        }
    }
    Ok(ExitStatus::Done)
}

/// Parses a list of keys.
pub(crate) fn keys(arguments: &[String], encoding: Encoding) -> Result<Vec<Key>, CliError> {
    let parse = |argument: &String| encoding.parse(argument).map(Key).map_err(CliError::usage);
    arguments.iter().map(parse).collect()
}

/// Parses alternating keys and values.
pub(crate) fn pairs(arguments: &[String], encoding: Encoding) -> Result<Vec<KvPair>, CliError> {
    let parse = |argument: &String| encoding.parse(argument).map_err(CliError::usage);
    let pairs =
        arguments.chunks(2).map(|pair| match pair {
            [key, value] => Ok(KvPair { key: Key(parse(key)?), value: parse(value)? }),
            _ => Err(CliError::usage("the last key has no value")
                .with_hint("write KEY VALUE KEY VALUE …")),
        });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use kiva_console::range::range;

    use super::*;

    #[test]
    fn a_range_that_runs_backward_is_refused() {
        assert!(range("a".into(), "b".into()).is_ok());
        assert!(range("a".into(), "".into()).is_ok());
        let failure = range("b".into(), "a".into()).expect_err("runs backward");
        assert_eq!(failure.status, ExitStatus::Usage);
    }

    #[test]
    fn pairs_need_an_even_number_of_arguments() {
        let arguments = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let read = pairs(&arguments("a 1 b 2"), Encoding::Text).expect("two pairs");
        assert_eq!(read.len(), 2);
        assert!(pairs(&arguments("a 1 b"), Encoding::Text).is_err());
        assert!(pairs(&arguments("zz 1"), Encoding::Hex).is_err());
    }

    #[test]
    fn binary_survives_json() {
        let json = |key: &'static [u8], value| {
            serde_json::to_string(&PairLine(&Key::from(key), value)).expect("a JSON object")
        };
        assert_eq!(json(b"k", Some(b"\n")), r#"{"key":"k","value":"\n"}"#);
        assert_eq!(json(b"\xFF", None), r#"{"key_hex":"ff","value":null}"#);
        assert_eq!(json(b"k", Some(b"\xFE\x01")), r#"{"key":"k","value_hex":"fe01"}"#);
    }
}
