//! Outcomes of transactions: their output, and `kiva ctl txn settle` for unknown ones.

use clap::Args;
use kiva_base::{Key, Timestamp};
use kiva_client::{ApiVersion, Client, CommitError, TxnReadError};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, show_hex};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use serde_json::json;

pub(super) const HELP: &str = "A commit that ends with exit status 4 prints this command. The \
answer is final: a transaction that is not committed is rolled back, also if it is still running, \
and its work can be repeated. The exit status is 0 for both answers.";

/// Arguments of `kiva ctl txn settle`.
#[derive(Debug, Args)]
pub(super) struct SettleArgs {
    /// Start timestamp of the transaction
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    start_ts: u64,
    /// Any key that the transaction writes; with another key the answer may be wrong
    #[arg(allow_negative_numbers = true)]
    key: String,
}

impl SettleArgs {
    /// Returns the start timestamp.
    pub(super) fn start_ts(&self) -> Timestamp {
        Timestamp(self.start_ts)
    }

    /// Returns the key.
    pub(super) fn key(&self, encoding: Encoding) -> Result<Key, CliError> {
        Ok(Key(encoding.parse(&self.key).map_err(CliError::usage)?))
    }
}

/// Settles a transaction, and prints its outcome.
pub(super) async fn show(
    client: &Client,
    start_ts: Timestamp,
    key: Key,
    out: &mut Output,
) -> Result<(), CliError> {
    let commit_ts = client.settle(start_ts, key).await.map_err(|error| match error {
        TxnReadError::TooOld { .. } => CliError::new(
            ExitStatus::Unknown,
            format!(
                "the outcome of transaction {start_ts} is no longer known: it is below the GC safe \
                 point, or a range deletion, an import, a flashback or a salvage may have removed \
                 its records"
            ),
        )
        .with_hint("settle it by another of its keys, or read them to find out"),
        error => error.into(),
    })?;
    let object = json!({
        "start_ts": start_ts.0,
        "committed": commit_ts.is_some(),
        "commit_ts": commit_ts.map(|ts| ts.0),
    });
    out.answer(&object, || match commit_ts {
        Some(commit_ts) => format!("committed at {}", commit_ts.0),
        None => "rolled back".to_owned(),
    })?;
    Ok(())
}

/// Prints the timestamps of a commit, if the output is JSON.
pub(super) fn show_commit(
    start_ts: Timestamp,
    commit_ts: Option<Timestamp>,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        let commit_ts = commit_ts.map(|ts| ts.0);
        out.object(&json!({ "start_ts": start_ts.0, "commit_ts": commit_ts }))?;
    }
    Ok(())
}

/// Converts the error of a commit that writes `key`. For an unknown outcome the hint is the command
/// that settles it.
pub(super) fn commit_failure(
    error: CommitError,
    key: Option<&Key>,
    connection: &ConnectionArgs,
) -> CliError {
    if let (CommitError::Undetermined { start_ts, .. }, Some(key)) = (&error, key) {
        let command = settle_command(*start_ts, key, connection);
        return CliError::from(error).with_hint(format!("to find out, run: {command}"));
    }
    super::contention_failure(error)
}

/// Returns the command for a shell. It names cluster and keyspace, because any other would answer
/// "rolled back".
fn settle_command(start_ts: Timestamp, key: &Key, connection: &ConnectionArgs) -> String {
    let quote = |word: &str| shlex::try_quote(word).unwrap_or_default().into_owned();
    let text = Encoding::Text.show(key.as_bytes());
    let key = if text.as_bytes() == key.as_bytes() && !text.starts_with('-') {
        quote(&text)
    } else {
        format!("{} --hex", show_hex(key.as_bytes()))
    };
    let schedulers = quote(&connection.schedulers.join(","));
    let command = format!("kiva ctl txn settle {} {key} --schedulers {schedulers}", start_ts.0);
    if connection.api_version() == ApiVersion::V2 {
        format!("{command} --api-version 2 --keyspace {}", quote(&connection.keyspace))
    } else {
        command
    }
}
