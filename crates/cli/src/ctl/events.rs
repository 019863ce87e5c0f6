//! `kiva ctl events`: what has happened in the cluster.

use clap::Args;
use futures_util::future::join_all;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, note, printable};
use kiva_status::page::EVENTS_PATH;
use kiva_status::{EventSummary, tables};
use serde::Deserialize;

use super::http::{JsonClient, no_answer};

/// Flags of `kiva ctl events`.
#[derive(Debug, Args)]
pub(crate) struct EventsArgs {
    /// Number of events; the cluster keeps the last thousand
    #[arg(long, value_name = "N", default_value = "50")]
    limit: usize,
}

/// Answer of a member.
#[derive(Deserialize)]
struct EventList {
    /// False if it has reached no leader.
    is_current: bool,
    /// The last first.
    events: Vec<EventSummary>,
}

/// Prints the latest events, the oldest first.
pub(super) async fn run(
    args: &EventsArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let EventList { is_current, mut events } = fetch(connection).await?;
    if !is_current {
        note("warning: no leader of the scheduler answers, so the latest events may be missing");
    }
    events.truncate(args.limit);
    events.reverse();
    if out.is_json() {
        events.iter().try_for_each(|event| out.object(event))?;
    }
    let content = tables::events(&events);
    let mut table = Table::new(content.header);
    for row in &content.rows {
        table.row(row.iter().map(|cell| printable(cell)));
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

/// Returns the leader's list, or else the longest one.
async fn fetch(connection: &ConnectionArgs) -> Result<EventList, CliError> {
    let client = JsonClient::new(connection)?;
    let ask = async |address: &String| {
        let json = client.send_to(address, EVENTS_PATH, None).await?;
        EventList::deserialize(json)
            .map_err(|_| CliError::refused(format!("{address} has no list of events")))
    };
    let mut lists = Vec::new();
    let mut errors = Vec::new();
    for answer in join_all(connection.schedulers.iter().map(ask)).await {
        match answer {
            Ok(list) => lists.push(list),
            Err(error) => errors.push(error),
        }
    }
    let rank = |list: &EventList| (list.is_current, list.events.first().map(|it| it.number));
    lists.into_iter().max_by_key(rank).ok_or_else(|| no_answer(errors))
}
