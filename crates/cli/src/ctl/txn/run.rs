//! `kiva ctl txn run`: a transaction of several statements.

use std::io::{self, IsTerminal};

use kiva_base::Key;
use kiva_client::{Client, IsolationLevel, Transaction};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::EncodingArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{OnOutputError, Output, note};
use kiva_console::signals::Signals;
use kiva_server_rpc::runtime::blocking;

use super::pages::{self, ScanSource};
use super::settle;
use super::statement::{TxnStatement, parse, read_line};
use super::writes::KeyWrite;
use crate::ctl::scan::{self, Style};

pub(super) const HELP: &str = "Statements, one per line, with quotes and comments as in a shell:
  get KEY [--for-update [--no-wait|--skip-locked]]
  scan [--prefix PREFIX] [--limit N] [--reverse] … [--for-update [--no-wait|--skip-locked]]
  put KEY VALUE [KEY VALUE …]
  delete KEY …
  add|min|max KEY NUMBER
  put-commit-ts KEY
  settle START_TS KEY
  commit
  rollback

--for-update locks the keys until the end. It waits for the locks of others; --no-wait fails
instead, and --skip-locked leaves their keys out.

Each is answered at once. Nothing is written without `commit`.";

/// Runs the transaction on standard input, and leaves no locks.
///
/// A signal before the commit rolls back and ends the process. One during the commit has no
/// effect, because the caller needs the outcome.
pub(super) async fn run(
    level: IsolationLevel,
    flags: &EncodingArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let client = connection.connect(connection.options()).await?;
    let txn = client.begin_with(level).await?;
    let mut signals = Signals::listen()?;
    let script = TxnScript { client: &client, txn, flags, written: None };
    let ended = match signals.interrupt(script.statements(out)).await {
        Ok(Ok(Some(script))) => script.commit(connection, out).await,
        Ok(Ok(None)) => Ok(()),
        Ok(Err(error)) => Err(error),
        Err(signal) => {
            note("interrupted: nothing is written");
            // A second signal does not wait for a cluster that may be unreachable.
            let _ = signals.interrupt(client.close()).await;
            signal.exit()
        }
    };
    client.close().await;
    ended?;
    out.flush()?;
    // The exit status of a signal during the commit would hide its outcome.
    if signals.was_received().await {
        return Ok(());
    }
    signals.interrupt(blocking(check_end)).await.unwrap_or_else(|signal| signal.exit())
}

/// Open transaction, which executes statements.
struct TxnScript<'a> {
    client: &'a Client,
    txn: Transaction,
    flags: &'a EncodingArgs,
    /// First written key, by which an unknown outcome can be settled.
    written: Option<Key>,
}

impl TxnScript<'_> {
    /// Executes statements, and returns the transaction if it is to be committed.
    async fn statements(mut self, out: &mut Output) -> Result<Option<Self>, CliError> {
        let is_interactive = io::stdin().is_terminal();
        if is_interactive {
            note(HELP);
        }
        // The caller may rely on what it reads, so nothing is committed after a lost answer.
        out.set_on_error(OnOutputError::Stop);
        let mut number = 0;
        while let Some(line) = blocking(read_line).await? {
            number += 1;
            let executed = match parse(&line) {
                Ok(None) => continue,
                Ok(Some(TxnStatement::Commit)) => {
                    out.set_on_error(OnOutputError::GoOn);
                    return Ok(Some(self));
                }
                Ok(Some(TxnStatement::Rollback)) => return Ok(None),
                Ok(Some(statement)) => self.execute(statement, out).await,
                Err(error) => Err(error),
            };
            match executed {
                Ok(()) => {}
                // A person can correct a typo, but the rest of a script relies on this line.
                Err(error) if is_interactive && error.status == ExitStatus::Usage => {
                    note(&error.message)
                }
                Err(error) => return Err(error.with_context(format!("line {number}"))),
            }
            out.flush()?;
        }
        if self.written.is_some() {
            return Err(CliError::usage(
                "the input has ended without `commit`: nothing is written",
            ));
        }
        Ok(None)
    }

    /// Executes a read or a write.
    async fn execute(&mut self, statement: TxnStatement, out: &mut Output) -> Result<(), CliError> {
        let encoding = self.flags.get();
        match statement {
            TxnStatement::Get { key, plain, locking } => {
                let key = Key(encoding.parse(&key).map_err(CliError::usage)?);
                let value = match locking.wait() {
                    None => self.txn.get(key.clone()).await?,
                    Some(wait) => {
                        let found = self.txn.batch_get_for_update_with(vec![key.clone()], wait);
                        found.await.map_err(super::contention_failure)?.pop().map(|it| it.value)
                    }
                };
                scan::show_value(&key, value.as_deref(), Style::new(self.flags, &plain), out)?;
            }
            TxnStatement::Scan { scan: args, locking } => {
                let source = match locking.wait() {
                    None => ScanSource::Transaction(&self.txn),
                    Some(_) if args.reverse => {
                        return Err(CliError::usage(
                            "--for-update locks keys in ascending order: leave out --reverse",
                        ));
                    }
                    Some(wait) => ScanSource::ForUpdate(&mut self.txn, wait),
                };
                pages::show(source, args.range(encoding)?, &args, self.flags, out).await?;
            }
            TxnStatement::Put { pairs } => {
                self.write(&KeyWrite::puts(scan::pairs(&pairs, encoding)?))
            }
            TxnStatement::Delete { keys } => {
                self.write(&KeyWrite::deletes(scan::keys(&keys, encoding)?))
            }
            TxnStatement::Atomic(command) => self.write(&[command.parse(encoding)?]),
            TxnStatement::Settle(args) => {
                settle::show(self.client, args.start_ts(), args.key(encoding)?, out).await?;
            }
            TxnStatement::Commit | TxnStatement::Rollback => {}
        }
        Ok(())
    }

    fn write(&mut self, writes: &[KeyWrite]) {
        for write in writes {
            self.written.get_or_insert_with(|| write.key().clone());
            write.apply(&mut self.txn);
        }
    }

    async fn commit(self, connection: &ConnectionArgs, out: &mut Output) -> Result<(), CliError> {
        let start_ts = self.txn.start_ts();
        let committed = self.txn.commit_settled().await;
        let failure = |error| settle::commit_failure(error, self.written.as_ref(), connection);
        settle::show_commit(start_ts, committed.map_err(failure)?, out)
    }
}

/// Fails if a script continues after the end of its transaction.
fn check_end() -> Result<(), CliError> {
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
