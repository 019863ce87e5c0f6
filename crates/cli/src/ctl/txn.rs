//! `kiva ctl txn`: reads and writes in transactions.

mod run;

use clap::{Args, Subcommand};
use kiva_base::{Key, Timestamp};
use kiva_client::{IsolationLevel, KvPair, Snapshot, Transaction};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use kiva_server_rpc::runtime::blocking;
use serde_json::json;

use super::scan::{self, PlainArgs, ScanArgs, Style};

/// Flags of `kiva ctl txn`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  kiva ctl txn put alice 90 bob 110      atomic
  kiva ctl txn get alice
  kiva ctl txn scan --prefix a
  kiva ctl txn get alice --at 445566778899001122
  kiva ctl txn run --serializable        statements from standard input")]
pub(crate) struct TxnArgs {
    #[command(flatten)]
    encoding: EncodingArgs,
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
    let encoding = args.encoding.get();
    let style = |plain: &PlainArgs| Style::new(&args.encoding, plain);
    match args.command {
        TxnCommand::Run { serializable } => {
            let level =
                if serializable { IsolationLevel::Serializable } else { IsolationLevel::Snapshot };
            let client = connection.connect(connection.options()).await?;
            if let Some(txn) =
                run::statements(client.begin_with(level).await?, &args.encoding, out).await?
            {
                commit(txn, out).await?;
            }
            out.flush()?;
            blocking(run::check_end).await?;
        }
        TxnCommand::Get { key, at, plain } => {
            let key = Key(encoding.parse(&key).map_err(CliError::usage)?);
            let value = snapshot(connection, &at).await?.get(key.clone()).await?;
            return scan::show_value(&key, value.as_deref(), style(&plain), out);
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
            let mut transaction = begin(connection).await?;
            for pair in pairs {
                transaction.put(pair.key, pair.value);
            }
            commit(transaction, out).await?;
        }
        TxnCommand::Delete { keys } => {
            let keys = scan::keys(&keys, encoding)?;
            let mut transaction = begin(connection).await?;
            for key in keys {
                transaction.delete(key);
            }
            commit(transaction, out).await?;
        }
        TxnCommand::Scan { scan: args, at } => {
            let (range, limit) = (args.range(encoding)?, args.limit);
            let (snapshot, style) = (snapshot(connection, &at).await?, style(&args.plain));
            if args.keys_only && !args.reverse {
                let keys = snapshot.scan_keys(range, limit).await?;
                scan::show_keys(&keys, style, out)?;
                args.note_limit(keys.len());
            } else {
                let pairs = if args.reverse {
                    snapshot.scan_reverse(range, limit).await?
                } else {
                    snapshot.scan(range, limit).await?
                };
                args.show(&pairs, style, out)?;
            }
        }
    }
    Ok(ExitStatus::Done)
}

async fn begin(connection: &ConnectionArgs) -> Result<Transaction, CliError> {
    let client = connection.connect(connection.options()).await?;
    Ok(client.begin().await?)
}

async fn snapshot(connection: &ConnectionArgs, at: &AtArgs) -> Result<Snapshot, CliError> {
    let client = connection.connect(connection.options()).await?;
    let version = match at.at {
        Some(version) => Timestamp(version),
        None => client.timestamp().await?,
    };
    Ok(client.snapshot(version))
}

/// Commits, including the secondaries, because the process exits next. Prints the timestamps as
/// JSON.
async fn commit(transaction: Transaction, out: &mut Output) -> Result<(), CliError> {
    let start_ts = transaction.start_ts();
    let committed = transaction.commit_primary().await?;
    let commit_ts = match committed {
        Some(committed) => {
            if let Some(secondaries) = committed.secondaries {
                secondaries.await;
            }
            Some(committed.commit_ts)
        }
        None => None,
    };
    if out.is_json() {
        let commit_ts = commit_ts.map(|ts| ts.0);
        out.object(&json!({ "start_ts": start_ts.0, "commit_ts": commit_ts }))?;
    }
    Ok(())
}
