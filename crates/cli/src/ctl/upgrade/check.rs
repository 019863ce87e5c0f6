//! `kiva ctl upgrade check`: whether the cluster can spare a node for a restart, by its status.

mod old_scheduler;

use kiva_client::SchedulerClient;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use kiva_status::{RestartCheck, StatusDocument};
use serde_json::json;

use crate::ctl::status;

/// Prints all checks.
pub(super) async fn run(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let status = fetch(connection, scheduler).await?;
    let mut table = Table::new(&["check", "result", ""]);
    for RestartCheck { name, is_required, fault } in status.restart_checks() {
        let result = match fault {
            None => "ok",
            Some(_) if is_required => "failed",
            Some(_) => "warning",
        };
        if out.is_json() {
            out.object(&json!({ "check": name, "result": result, "reason": fault }))?;
        }
        table.row([name.to_owned(), result.to_owned(), fault.unwrap_or_default()]);
    }
    out.table(&table)?;
    if status.restart_obstacle().is_some() {
        return Err(CliError::refused("the cluster cannot spare a node now").with_hint(
            "start the nodes that are down, wait for them to catch up, and check again",
        ));
    }
    Ok(ExitStatus::Done)
}

/// Fails with the first fault that forbids a restart.
pub(super) async fn require(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
) -> Result<(), CliError> {
    let obstacle = fetch(connection, scheduler).await?.restart_obstacle();
    obstacle.map_or(Ok(()), |fault| Err(CliError::refused(fault)))
}

async fn fetch(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
) -> Result<StatusDocument, CliError> {
    match status::of_leader(connection, scheduler).await? {
        Some(status) if status.nodes().all(|(_, node)| node.can_stop.is_some()) => Ok(status),
        status => old_scheduler::status(scheduler, status.and_then(|it| it.fault_tolerance)).await,
    }
}
