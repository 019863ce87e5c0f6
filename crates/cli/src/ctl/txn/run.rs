//! `kiva ctl txn run`: a transaction of several statements.

use std::io::{self, BufRead, IsTerminal, Read};

use clap::Parser;
use kiva_base::Key;
use kiva_client::Transaction;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{OnOutputError, Output, note};
use kiva_server_rpc::runtime::blocking;

use crate::ctl::scan::{self, PlainArgs, ScanArgs, Style};

pub(super) const HELP: &str = "Statements, one per line, with quotes and comments as in a shell:
  get KEY
  scan [--prefix PREFIX] [--limit N] [--reverse] …
  put KEY VALUE [KEY VALUE …]
  delete KEY …
  commit
  rollback

Each is answered at once. Nothing is written without `commit`.";

/// Longest statement in bytes: the largest request.
const LINE_SIZE_MAX: usize = 16 * 1024 * 1024;

#[derive(Parser)]
#[command(no_binary_name = true, disable_help_subcommand = true)]
enum TxnStatement {
    Get {
        #[arg(allow_negative_numbers = true)]
        key: String,
        #[command(flatten)]
        plain: PlainArgs,
    },
    Scan(ScanArgs),
    Put {
        #[arg(required = true, allow_hyphen_values = true, value_name = "KEY VALUE")]
        pairs: Vec<String>,
    },
    Delete {
        #[arg(required = true, allow_hyphen_values = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    Commit,
    Rollback,
}

/// Executes statements, and returns the transaction if it is to be committed.
pub(super) async fn statements(
    mut txn: Transaction,
    encoding: &EncodingArgs,
    out: &mut Output,
) -> Result<Option<Transaction>, CliError> {
    let is_interactive = io::stdin().is_terminal();
    if is_interactive {
        note(HELP);
    }
    // The caller may rely on what it reads, so nothing is committed after a lost answer.
    out.set_on_error(OnOutputError::Stop);
    let (mut number, mut has_writes) = (0, false);
    while let Some(line) = blocking(read_line).await? {
        number += 1;
        let executed = match parse(&line) {
            Ok(None) => continue,
            Ok(Some(TxnStatement::Commit)) => {
                out.set_on_error(OnOutputError::GoOn);
                return Ok(Some(txn));
            }
            Ok(Some(TxnStatement::Rollback)) => return Ok(None),
            Ok(Some(statement)) => execute(statement, &mut txn, encoding, out).await,
            Err(error) => Err(error),
        };
        match executed {
            Ok(is_write) => has_writes |= is_write,
            // A person can correct a typo, but the rest of a script relies on this line.
            Err(error) if is_interactive && error.status == ExitStatus::Usage => {
                note(&error.message)
            }
            Err(error) => return Err(error.with_context(format!("line {number}"))),
        }
        out.flush()?;
    }
    if has_writes {
        return Err(CliError::usage("the input has ended without `commit`: nothing is written"));
    }
    Ok(None)
}

/// Fails if a script continues after the end of its transaction.
pub(super) fn check_end() -> Result<(), CliError> {
    while !io::stdin().is_terminal()
        && let Some(line) = read_line()?
    {
        if !matches!(parse(&line), Ok(None)) {
            let reason = "the first transaction is done, but later statements were not executed";
            return Err(CliError::usage(reason).with_hint("run the command once per transaction"));
        }
    }
    Ok(())
}

fn read_line() -> Result<Option<String>, CliError> {
    let mut line = Vec::new();
    match io::stdin().lock().take(LINE_SIZE_MAX as u64).read_until(b'\n', &mut line)? {
        0 => Ok(None),
        LINE_SIZE_MAX => Err(CliError::usage("a statement must be shorter than 16 MiB")),
        _ => String::from_utf8(line).map(Some).map_err(|_| {
            CliError::usage("the input is not UTF-8").with_hint("convert it, or use --hex")
        }),
    }
}

fn parse(line: &str) -> Result<Option<TxnStatement>, CliError> {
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

/// Executes a read or a write, and returns true for a write.
async fn execute(
    statement: TxnStatement,
    txn: &mut Transaction,
    flags: &EncodingArgs,
    out: &mut Output,
) -> Result<bool, CliError> {
    let encoding = flags.get();
    match &statement {
        TxnStatement::Get { key, plain } => {
            let key = Key(encoding.parse(key).map_err(CliError::usage)?);
            let value = txn.get(key.clone()).await?;
            scan::show_value(&key, value.as_deref(), Style::new(flags, plain), out)?;
        }
        TxnStatement::Scan(args) => {
            let range = args.range(encoding)?;
            let pairs = if args.reverse {
                txn.scan_reverse(range, args.limit).await?
            } else {
                txn.scan(range, args.limit).await?
            };
            args.show(&pairs, Style::new(flags, &args.plain), out)?;
        }
        TxnStatement::Put { pairs } => {
            scan::pairs(pairs, encoding)?.into_iter().for_each(|it| txn.put(it.key, it.value));
        }
        TxnStatement::Delete { keys } => {
            scan::keys(keys, encoding)?.into_iter().for_each(|key| txn.delete(key));
        }
        TxnStatement::Commit | TxnStatement::Rollback => {}
    }
    Ok(matches!(statement, TxnStatement::Put { .. } | TxnStatement::Delete { .. }))
}
