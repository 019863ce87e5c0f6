//! `kiva ctl txn`: reads and writes in transactions.
//!
//! A command that may take locks closes its client before it ends, also after an error. Otherwise
//! the next reader or writer would wait until they expire.

mod pages;
mod run;
mod settle;
mod statement;
mod writes;

use std::cell::Cell;

use clap::{Args, Subcommand};
use kiva_base::{Key, Timestamp};
use kiva_client::{CommitError, IsolationLevel, KvPair, Snapshot};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

use self::pages::ScanSource;
use self::settle::SettleArgs;
use self::writes::{AtomicCommand, KeyWrite};
use super::scan::{self, PlainArgs, ScanArgs, Style};

/// Flags of `kiva ctl txn`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva ctl txn put alice 90 bob 110      atomic
  kiva ctl txn get alice
  kiva ctl txn add alice -10             never conflicts with another add
  kiva ctl txn scan --prefix a
  kiva ctl txn get alice --at 445566778899001122
  kiva ctl txn run --serializable        statements from standard input")]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    encoding: EncodingArgs,
    /// Exit with status 5 instead of 1 after a conflict, a deadlock, or a lock under --no-wait
    #[arg(long, global = true)]
    detailed_exit_code: bool,
    #[command(subcommand)]
    command: TxnCommand,
}

#[derive(Debug, Subcommand)]
enum TxnCommand {
    /// Show the value of a key
    Get {
        /// Key to read
        key: String,
        #[command(flatten)]
        at: AtArgs,
        #[command(flatten)]
        plain: PlainArgs,
    },
    /// Write keys in one transaction
    #[command(alias = "set")]
    Put {
        /// Keys, each followed by its value
        #[arg(required = true, value_name = "KEY VALUE")]
        pairs: Vec<String>,
        /// Read the value of a single KEY from this file as raw bytes; - for standard input
        #[arg(long, value_name = "FILE")]
        value_file: Option<String>,
    },
    /// Delete keys in one transaction; succeeds if they are absent
    #[command(aliases = ["del", "rm"])]
    Delete {
        /// Keys to delete
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
    },
    #[command(flatten)]
    Atomic(AtomicCommand),
    /// Show keys and values in key order, as a consistent snapshot
    #[command(aliases = ["list", "ls"])]
    Scan {
        #[command(flatten)]
        scan: ScanArgs,
        #[command(flatten)]
        at: AtArgs,
    },
    /// Run statements from standard input in one transaction
    #[command(after_help = run::HELP)]
    Run {
        /// Fail the commit if anything that was read or scanned has changed
        #[arg(long)]
        serializable: bool,
    },
    /// Show whether a transaction is committed; one that is still running is rolled back
    #[command(alias = "outcome", after_help = settle::HELP)]
    Settle(SettleArgs),
}

#[derive(Debug, Args)]
struct AtArgs {
    /// Read at this timestamp [default: now]
    #[arg(long, value_name = "TIMESTAMP")]
    at: Option<u64>,
}

/// Runs the command.
pub(crate) async fn run(
    args: TxnArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let mut result = execute(args.command, &args.encoding, connection, out).await;
    // Scripts that do not ask for more rely on status 1.
    if let Err(failure) = &mut result
        && failure.status == ExitStatus::Conflict
        && !args.detailed_exit_code
    {
        failure.status = ExitStatus::Refused;
    }
    result
}

async fn execute(
    command: TxnCommand,
    flags: &EncodingArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let encoding = flags.get();
    match command {
        TxnCommand::Get { key, at, plain } => {
            let key = Key(encoding.parse(&key).map_err(CliError::usage)?);
            let value = snapshot(connection, &at).await?.get(key.clone()).await?;
            return scan::show_value(&key, value.as_deref(), Style::new(flags, &plain), out);
        }
        TxnCommand::Put { pairs, value_file } => {
            let pairs = match (value_file, &pairs[..]) {
                (None, _) => scan::pairs(&pairs, encoding)?,
                (Some(file), [key]) => {
                    let key = Key(encoding.parse(key).map_err(CliError::usage)?);
                    vec![KvPair { key, value: scan::read_value(&file)? }]
                }
                (Some(_), _) => {
                    return Err(CliError::usage("--value-file needs exactly one KEY"));
                }
            };
            write(&KeyWrite::puts(pairs), connection, out).await?;
        }
        TxnCommand::Delete { keys } => {
            write(&KeyWrite::deletes(scan::keys(&keys, encoding)?), connection, out).await?;
        }
        TxnCommand::Atomic(command) => write(&[command.parse(encoding)?], connection, out).await?,
        TxnCommand::Scan { scan: args, at } => {
            let range = args.range(encoding)?;
            let source = ScanSource::Snapshot(&snapshot(connection, &at).await?);
            pages::show(source, range, &args, flags, out).await?;
        }
        TxnCommand::Run { serializable } => {
            let level =
                if serializable { IsolationLevel::Serializable } else { IsolationLevel::Snapshot };
            run::run(level, flags, connection, out).await?;
        }
        TxnCommand::Settle(args) => {
            let key = args.key(encoding)?;
            let client = connection.connect(connection.options()).await?;
            let shown = settle::show(&client, args.start_ts(), key, out).await;
            client.close().await;
            shown?;
        }
    }
    Ok(ExitStatus::Done)
}

async fn snapshot(connection: &ConnectionArgs, at: &AtArgs) -> Result<Snapshot, CliError> {
    let client = connection.connect(connection.options()).await?;
    let version = match at.at {
        Some(version) => Timestamp(version),
        None => client.timestamp().await?,
    };
    Ok(client.snapshot(version))
}

/// Commits writes in a transaction of their own.
async fn write(
    writes: &[KeyWrite],
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let client = connection.connect(connection.options()).await?;
    // That of the last attempt, which is the committed one.
    let start_ts = Cell::new(Timestamp::ZERO);
    let committed = client.write(|txn| {
        start_ts.set(txn.start_ts());
        for write in writes {
            write.apply(txn);
        }
    });
    let committed = committed.await;
    client.close().await;
    let key = writes.first().map(KeyWrite::key);
    let commit_ts = committed.map_err(|error| settle::commit_failure(error, key, connection))?;
    settle::show_commit(start_ts.get(), commit_ts, out)
}

/// Converts the error of a lock or a commit, and marks those that another attempt may avoid.
fn contention_failure(error: CommitError) -> CliError {
    if error.is_conflict() || error.is_locked() {
        CliError::new(ExitStatus::Conflict, error)
    } else {
        error.into()
    }
}
