//! Statements of `kiva ctl txn run`, and their input.

use std::io::{self, BufRead, Read};

use clap::{Args, Parser};
use kiva_client::LockWait;
use kiva_console::exit::CliError;

use super::settle::SettleArgs;
use super::writes::AtomicCommand;
use crate::ctl::scan::{PlainArgs, ScanArgs};

/// Longest statement in bytes: the largest request.
const LINE_SIZE_MAX: usize = 16 * 1024 * 1024;

/// Line of the input.
#[derive(Parser)]
#[command(no_binary_name = true, disable_help_subcommand = true)]
pub(super) enum TxnStatement {
    Get {
        #[arg(allow_negative_numbers = true)]
        key: String,
        #[command(flatten)]
        plain: PlainArgs,
        #[command(flatten)]
        locking: LockingArgs,
    },
    Scan {
        #[command(flatten)]
        scan: ScanArgs,
        #[command(flatten)]
        locking: LockingArgs,
    },
    Put {
        #[arg(required = true, allow_hyphen_values = true, value_name = "KEY VALUE")]
        pairs: Vec<String>,
    },
    Delete {
        #[arg(required = true, allow_hyphen_values = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    #[command(flatten)]
    Atomic(AtomicCommand),
    #[command(alias = "outcome")]
    Settle(SettleArgs),
    Commit,
    Rollback,
}

/// Flags of a read that locks its keys.
#[derive(Args)]
pub(super) struct LockingArgs {
    #[arg(long)]
    for_update: bool,
    #[arg(long, requires = "for_update", conflicts_with = "skip_locked")]
    no_wait: bool,
    #[arg(long, requires = "for_update")]
    skip_locked: bool,
}

impl LockingArgs {
    /// Returns the reaction to the locks of others; `None` for a read without locks.
    pub(super) fn wait(&self) -> Option<LockWait> {
        self.for_update.then_some(match (self.no_wait, self.skip_locked) {
            (true, _) => LockWait::NoWait,
            (_, true) => LockWait::SkipLocked,
            _ => LockWait::Wait,
        })
    }
}

/// Reads a line of standard input; `None` at its end.
pub(super) fn read_line() -> Result<Option<String>, CliError> {
    let mut line = Vec::new();
    match io::stdin().lock().take(LINE_SIZE_MAX as u64).read_until(b'\n', &mut line)? {
        0 => Ok(None),
        LINE_SIZE_MAX => Err(CliError::usage("a statement must be shorter than 16 MiB")),
        _ => String::from_utf8(line).map(Some).map_err(|_| {
            CliError::usage("the input is not UTF-8").with_hint("convert it, or use --hex")
        }),
    }
}

/// Parses a line; `None` if it is empty or a comment.
pub(super) fn parse(line: &str) -> Result<Option<TxnStatement>, CliError> {
    let words = shlex::split(line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']));
    let mut words = words.ok_or_else(|| CliError::usage("a quote is not closed"))?;
    let Some(name) = words.first_mut() else { return Ok(None) };
    name.make_ascii_lowercase();
    TxnStatement::try_parse_from(words).map(Some).map_err(|error| {
        let text = error.to_string();
        let reason = text.split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
        CliError::usage(Vec::from_iter(reason.split_whitespace()).join(" "))
            .with_hint("`kiva ctl txn run --help` lists the statements")
    })
}
