//! `kiva ctl recover`: recovery from a majority that is lost for good.

mod scheduler;
mod stores;

use std::io::{self, IsTerminal};

use clap::{Args, Subcommand};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;

use super::delete_range::is_confirmed;

/// Flags of `kiva ctl recover`.
#[derive(Debug, Args)]
#[command(
    after_help = "A recovery can lose acknowledged writes. If a machine or its disk can come \
back, start it instead. Recover the scheduler first, then the stores.

Examples:
  kiva ctl recover stores --lost 4,5 --dry-run
  kiva ctl recover member --data-dir data/a
  kiva ctl recover scheduler --from-store data/store-0 --data-dir data/new-scheduler"
)]
pub(crate) struct RecoverArgs {
    #[command(subcommand)]
    command: RecoverCommand,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, Subcommand)]
enum RecoverCommand {
    /// Continue regions without a majority from their best surviving replicas
    Stores(stores::RecoverStoresArgs),
    /// Make a stopped member of the scheduler, or of `kiva etcd`, the only one
    Member(scheduler::RecoverMemberArgs),
    /// Create a new scheduler for stores that have lost all members of theirs
    Scheduler(scheduler::RecoverSchedulerArgs),
}

/// Flags that answer the question before a change.
#[derive(Debug, Args)]
struct Consent {
    /// Show what is lost and what would be done, and change nothing
    #[arg(long, global = true, conflicts_with = "yes")]
    dry_run: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long, global = true)]
    yes: bool,
}

/// Runs the command.
pub(crate) async fn run(
    args: RecoverArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let consent = &args.consent;
    match args.command {
        RecoverCommand::Stores(args) => stores::run(&args, consent, connection, out).await?,
        RecoverCommand::Member(args) => scheduler::run_member(&args, consent, out)?,
        RecoverCommand::Scheduler(args) => scheduler::run_scheduler(&args, consent, out)?,
    }
    Ok(ExitStatus::Done)
}

impl Consent {
    /// Returns false for a dry run, and an error unless the change is confirmed.
    fn ask(&self, question: &str, out: &mut Output) -> Result<bool, CliError> {
        out.flush()?;
        if self.dry_run || self.yes {
            return Ok(self.yes);
        }
        if !io::stdin().is_terminal() {
            let hint = "read the plan above, and confirm it with --yes";
            return Err(CliError::refused("nothing was changed").with_hint(hint));
        }
        if is_confirmed(question, &mut io::stdin().lock(), &mut io::stderr().lock())? {
            return Ok(true);
        }
        Err(CliError::refused("nothing was changed"))
    }
}
