//! `kiva ctl raw delete-range`, with protection against accidental deletion: an unbounded range
//! needs an explicit flag, and on a terminal the command asks for confirmation.

use std::io::{self, BufRead, IsTerminal, Write};

use clap::Args;
use kiva_base::{Key, KeyRange};
use kiva_client::Raw;
use kiva_console::encoding::Encoding;
use kiva_console::exit::CliError;
use kiva_console::output::thousands;
use kiva_console::range::{bounds, range};

/// Maximum number of counted keys for the prompt.
const COUNTED_MAX: usize = 10_000;

/// Flags of `delete-range`.
#[derive(Debug, Args)]
#[command(after_help = "On a terminal the command counts the keys and asks for confirmation. An \
unbounded range needs an explicit flag; for the keys that begin with `app/` use --prefix app/.

Examples:
  kiva ctl raw delete-range --prefix app/
  kiva ctl raw delete-range user/100 user/200
  kiva ctl raw delete-range log/2026 --to-end --yes
  kiva ctl raw delete-range --all")]
pub(crate) struct DeleteRangeArgs {
    /// First key; with --from-start alone the end of the range
    start: Option<String>,
    /// End of the range, excluded
    end: Option<String>,
    /// Delete all keys with this prefix
    #[arg(long, value_name = "KEY", conflicts_with_all = ["start", "end"])]
    prefix: Option<String>,
    /// Delete all keys from START on
    #[arg(long, requires = "start", conflicts_with = "end")]
    to_end: bool,
    /// Delete all keys before the given one
    #[arg(long, requires = "start", conflicts_with_all = ["end", "to_end"])]
    from_start: bool,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["start", "end", "prefix"])]
    all: bool,
    /// Skip the confirmation prompt
    #[arg(long, visible_alias = "force")]
    yes: bool,
}

impl DeleteRangeArgs {
    /// Returns the range. An unbounded range without its flag is a usage error.
    pub(crate) fn range(&self, encoding: Encoding) -> Result<KeyRange, CliError> {
        if self.all {
            return Ok(KeyRange::ALL);
        }
        if let Some(prefix) = &self.prefix {
            return match encoding.parse_prefix(prefix).map_err(CliError::usage)? {
                range if range == KeyRange::ALL => Err(CliError::usage(
                    "the prefix is empty and would match every key: use --all for that",
                )),
                range => Ok(range),
            };
        }
        let (start, end) = if self.from_start {
            bounds(&None, &self.start, encoding)?
        } else {
            bounds(&self.start, &self.end, encoding)?
        };
        match (start.is_empty(), end.is_empty()) {
            (true, true) => Err(CliError::usage(
                "missing range: use --prefix KEY, START and END, or --all for every key",
            )),
            (false, true) if !self.to_end => {
                let start = encoding.show(&start);
                Err(CliError::usage(format!(
                    "the range has no end: use --prefix {start} for the keys that begin with \
                     {start}, or --to-end for all keys from there on"
                )))
            }
            (true, false) if !self.from_start => Err(CliError::usage(format!(
                "the range has no start: use --from-start for all keys before {}",
                encoding.show(&end)
            ))),
            _ => range(start, end),
        }
    }

    /// Asks for confirmation on a terminal, unless `--yes` is set.
    pub(crate) async fn confirm(
        &self,
        raw: &Raw,
        range: &KeyRange,
        encoding: Encoding,
    ) -> Result<(), CliError> {
        if self.yes || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
            return Ok(());
        }
        let keys = raw.scan_keys(range.clone(), COUNTED_MAX + 1).await.map_err(|error| {
            CliError::from(error)
                .with_context("cannot count the keys")
                .with_hint("--yes deletes them without counting, also if they are damaged")
        })?;
        let Some(question) = question(&keys, encoding) else {
            return Ok(());
        };
        if is_confirmed(&question, &mut io::stdin().lock(), &mut io::stderr().lock())? {
            Ok(())
        } else {
            Err(CliError::refused("nothing was deleted"))
        }
    }
}

/// Returns the prompt for `keys`; `None` for an empty range.
fn question(keys: &[Key], encoding: Encoding) -> Option<String> {
    let show = |key: &Key| encoding.show(key.as_bytes());
    let count = thousands(keys.len().min(COUNTED_MAX) as u64);
    Some(match keys {
        [] => return None,
        [key] => format!("delete 1 key, {}?", show(key)),
        [first, ..] if keys.len() > COUNTED_MAX => {
            format!("delete more than {count} keys, from {} on?", show(first))
        }
        [first, .., last] => format!("delete {count} keys, {} to {}?", show(first), show(last)),
    })
}

/// Asks `question` and reads the answer. End of input means no.
pub(crate) fn is_confirmed(
    question: &str,
    answer: &mut impl BufRead,
    out: &mut impl Write,
) -> io::Result<bool> {
    write!(out, "{question} [y/N] ")?;
    out.flush()?;
    let mut line = String::new();
    answer.read_line(&mut line)?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: DeleteRangeArgs,
    }

    fn range_of(line: &str) -> Result<KeyRange, CliError> {
        let words = line.split_whitespace().map(|word| word.trim_matches('\''));
        let line = Line::try_parse_from(["delete-range"].into_iter().chain(words));
        line.map_err(CliError::usage)?.args.range(Encoding::Text)
    }

    #[test]
    fn an_unbounded_range_needs_a_flag() {
        let between = |start: &'static str, end: &'static str| range(start.into(), end.into());
        assert_eq!(range_of("a b"), between("a", "b"));
        assert_eq!(range_of("--prefix app/"), between("app/", "app0"));
        assert_eq!(range_of("a --to-end"), between("a", ""));
        assert_eq!(range_of("--from-start b"), between("", "b"));
        assert_eq!(range_of("--all"), Ok(KeyRange::ALL));
        for (line, flag) in [
            ("app/", "--prefix app/"),
            ("app/ ''", "--to-end"),
            ("'' b", "--from-start"),
            ("", "--all"),
            ("'' ''", "--all"),
            ("--prefix=", "--all"),
        ] {
            let failure = range_of(line).expect_err("an end is open");
            assert_eq!(failure.status, kiva_console::exit::ExitStatus::Usage, "{line}");
            assert!(failure.message.contains(flag), "{line}: {failure:?}");
        }
        for line in ["--all a", "--prefix a b", "a b --to-end", "--to-end", "--from-start"] {
            assert!(range_of(line).is_err(), "{line}");
        }
    }

    #[test]
    fn only_yes_confirms() {
        let keys: Vec<_> = ["a", "b", "c"].map(Key::from).into();
        assert_eq!(question(&[], Encoding::Text), None);
        let question = question(&keys, Encoding::Text).expect("there are keys");
        assert_eq!(question, "delete 3 keys, a to c?");
        for (answer, agreed) in [("y\n", true), ("YES\n", true), ("\n", false), ("", false)] {
            let mut asked = Vec::new();
            let found = is_confirmed(&question, &mut answer.as_bytes(), &mut asked);
            assert_eq!(found.ok(), Some(agreed), "{answer:?}");
            assert_eq!(asked, b"delete 3 keys, a to c? [y/N] ");
        }
    }
}
