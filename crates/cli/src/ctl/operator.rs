//! `kiva ctl operator`: administration of operators, the scheduler's changes of regions.

use clap::{Args, Subcommand, ValueEnum};
use kiva_base::{RegionId, StoreId};
use kiva_client::rpc::{FinishedOperator, OperatorInfo, OperatorKind, OperatorStatus};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::{Value, json};

use super::region::{INVALID_ID, parse_region};
use super::scan::parse_limit;

/// Flags of `kiva ctl operator`.
#[derive(Debug, Args)]
pub(crate) struct OperatorArgs {
    #[command(subcommand)]
    command: OperatorCommand,
}

#[derive(Debug, Subcommand)]
enum OperatorCommand {
    /// Show the running operators by region
    List {
        /// Include those that ended in the last ten minutes, most recent first
        #[arg(long)]
        ended: bool,
    },
    /// Show finished operators, most recent first, including those from before a restart
    History {
        /// Maximum number of operators
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = parse_limit)]
        limit: usize,
    },
    /// Start an operator; it replaces one that the scheduler has started itself
    Add {
        /// Kind of the operator
        #[arg(value_enum)]
        kind: KindArg,
        /// Region id
        #[arg(value_parser = parse_region)]
        region: RegionId,
        /// Store id; for merge the id of the neighbour region
        #[arg(value_name = "STORE|REGION")]
        with: u64,
    },
    /// Cancel the operator of a region
    Cancel {
        /// Region id
        #[arg(value_parser = parse_region)]
        region: RegionId,
    },
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum KindArg {
    TransferLeader,
    AddPeer,
    RemovePeer,
    Merge,
}

/// Runs the command.
pub(crate) async fn run(
    args: &OperatorArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    match args.command {
        OperatorCommand::List { ended } => show(&scheduler.operators(ended).await?, out)?,
        OperatorCommand::History { limit } => {
            show_outcomes(&scheduler.operator_history(limit).await?, out)?
        }
        OperatorCommand::Cancel { region } => {
            show(&[scheduler.cancel_operator(region).await?], out)?
        }
        OperatorCommand::Add { kind, region, with } => {
            let store = || StoreId::new(with).ok_or_else(|| CliError::usage(INVALID_ID));
            let operator = match kind {
                KindArg::Merge => {
                    let target = RegionId::new(with).ok_or_else(|| CliError::usage(INVALID_ID))?;
                    scheduler.merge(region, target).await?
                }
                KindArg::TransferLeader => {
                    scheduler.add_operator(OperatorKind::TransferLeader, region, store()?).await?
                }
                KindArg::AddPeer => {
                    scheduler.add_operator(OperatorKind::AddPeer, region, store()?).await?
                }
                KindArg::RemovePeer => {
                    scheduler.add_operator(OperatorKind::RemovePeer, region, store()?).await?
                }
            };
            show(&[operator], out)?;
        }
    }
    Ok(ExitStatus::Done)
}

fn show_outcomes(outcomes: &[FinishedOperator], out: &mut Output) -> Result<(), CliError> {
    let heads = ["ended", "region", "operator", "source", "status", "duration", "steps"];
    let mut table = Table::new(&heads);
    for FinishedOperator { operator, task, ended_ms } in outcomes {
        if out.is_json() {
            let mut object = object(operator);
            object["task"] = task.as_str().into();
            object["ended_ms"] = (*ended_ms).into();
            out.object(&object)?;
            continue;
        }
        let by = if task.is_empty() { "manual" } else { task };
        table.row([
            time_of_day(*ended_ms),
            operator.region.to_string(),
            operator.description.clone(),
            by.to_owned(),
            status(operator.status).to_owned(),
            format!("{:.1} s", operator.age.as_secs_f64()),
            steps(operator),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// Formats the time of day in UTC.
fn time_of_day(unix_ms: u64) -> String {
    let seconds = unix_ms / 1_000 % 86_400;
    format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60)
}

/// Prints operators as a table or as JSON objects.
pub(super) fn show(operators: &[OperatorInfo], out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["region", "operator", "status", "age", "steps"]);
    for operator in operators {
        if out.is_json() {
            out.object(&object(operator))?;
            continue;
        }
        table.row([
            operator.region.to_string(),
            operator.description.clone(),
            status(operator.status).to_owned(),
            format!("{} s", operator.age.as_secs()),
            steps(operator),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// Returns the JSON object of an operator.
pub(super) fn object(operator: &OperatorInfo) -> Value {
    json!({
        "region": operator.region.get(),
        "operator": operator.description,
        "status": status(operator.status),
        "age_ms": u64::try_from(operator.age.as_millis()).unwrap_or(u64::MAX),
        "steps": operator.steps,
        "done": operator.done,
    })
}

/// Returns a summary in one line.
pub(super) fn summary(operator: &OperatorInfo) -> String {
    let description = &operator.description;
    let status = status(operator.status);
    format!("{description}, {status}: {}", steps(operator))
}

fn steps(operator: &OperatorInfo) -> String {
    let mark = |(position, step): (usize, &String)| {
        if position < operator.done { format!("{step} (done)") } else { step.clone() }
    };
    operator.steps.iter().enumerate().map(mark).collect::<Vec<_>>().join("; ")
}

fn status(status: OperatorStatus) -> &'static str {
    match status {
        OperatorStatus::Running => "running",
        OperatorStatus::Success => "success",
        OperatorStatus::Timeout => "timeout",
        OperatorStatus::Cancelled => "cancelled",
        OperatorStatus::Replaced => "replaced",
    }
}
