//! `kiva ctl status`: the status page as text.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kiva_base::ClusterVersion;
use kiva_client::rpc::{ClusterNode, NodeVersion};
use kiva_client::{SchedulerClient, SchedulerError};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Colour, Output, Table, note, printable};
use kiva_status::page::JSON_PATH;
use kiva_status::tables::{self, StatusTable};
use kiva_status::{ClusterHealth, StatusDocument};
use serde_json::Value;

use super::http::{JsonClient, no_answer};

/// Version from which every member serves the status, also in `kiva etcd`.
const ALL_HAVE_STATUS: ClusterVersion = ClusterVersion(6);

/// Runs the command. The exit status is 1 unless the cluster is healthy.
pub(crate) async fn run(
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let (json, status) = fetch(connection).await?;
    if out.is_json() {
        // With the fields that only a later version knows.
        out.object(&json)?
    } else {
        show(&status, out)?
    }
    Ok(if status.health == ClusterHealth::Healthy { ExitStatus::Done } else { ExitStatus::Refused })
}

/// Returns the status as the scheduler's leader has it; `None` if a member is too old for that.
pub(super) async fn of_leader(
    connection: &ConnectionArgs,
    scheduler: &SchedulerClient,
) -> Result<Option<StatusDocument>, CliError> {
    let error = match fetch(connection).await {
        Ok((_, status)) if status.fault_tolerance.is_some() => return Ok(Some(status)),
        Ok((_, status)) => CliError::refused(status.summary),
        Err(error) => error,
    };
    let has_status = |it: &NodeVersion| {
        matches!(it.node, ClusterNode::Store(_))
            || it.report.is_some_and(|it| it.binary >= ALL_HAVE_STATUS)
    };
    match scheduler.upgrade_status().await {
        Ok(upgrade) if upgrade.nodes.iter().all(has_status) => Err(error),
        Ok(_) | Err(SchedulerError::Refused(_)) => Ok(None),
        Err(_) => Err(error),
    }
}

/// Warns of the rules and settings that the stores cannot satisfy, after a change.
pub(super) async fn warn_of_impossible_placement(connection: &ConnectionArgs) {
    let messages = fetch(connection).await.map(|(_, status)| status.messages).unwrap_or_default();
    for message in messages.iter().filter(|it| it.name == "placement_impossible") {
        note(&printable(&format!("warning: {} {}", message.text, message.advice)));
    }
}

/// Asks all members at once. One that reaches no leader is believed only if no other does.
pub(super) async fn fetch(
    connection: &ConnectionArgs,
) -> Result<(Value, StatusDocument), CliError> {
    let client = JsonClient::new(connection)?;
    let ask = async |address: &String| {
        let json = client.send_to(address, JSON_PATH, None).await?;
        match StatusDocument::from_json(json.to_string().as_bytes()) {
            Ok(status) if !status.summary.is_empty() => Ok((json, status)),
            _ => Err(CliError::new(
                ExitStatus::Unreachable,
                format!("{address} is no Kiva scheduler"),
            )),
        }
    };
    let mut answers = FuturesUnordered::from_iter(connection.schedulers.iter().map(ask));
    let mut leaderless = None;
    let mut errors = Vec::new();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) if answer.1.fault_tolerance.is_some() => return Ok(answer),
            Ok(answer) => leaderless = Some(answer),
            Err(error) => errors.push(error),
        }
    }
    leaderless.ok_or_else(|| no_answer(errors))
}

fn show(status: &StatusDocument, out: &mut Output) -> std::io::Result<()> {
    let colour = match status.health {
        ClusterHealth::Healthy => Colour::Green,
        ClusterHealth::Degraded => Colour::Yellow,
        ClusterHealth::Unknown | ClusterHealth::Unavailable => Colour::Red,
    };
    out.coloured_line(colour, &printable(&status.summary))?;
    for message in &status.messages {
        out.line(&printable(&format!("  {:7}  {}", message.severity.name(), message.text)))?;
        out.line(&printable(&format!("  {:7}  {}", "", message.advice)))?;
    }
    if let Some(bottleneck) = &status.limited_by {
        let stages = status.stages.iter().map(|it| format!("{} {} %", it.stage, it.percent));
        let lines = [
            ("load", tables::load(status)),
            ("time in", Vec::from_iter(stages).join(", ")),
            ("limited by", bottleneck.text.clone()),
            ("data", tables::data(status)),
            ("moving", tables::moving(status)),
        ];
        out.line("")?;
        for (name, text) in lines.iter().filter(|(_, text)| !text.is_empty()) {
            out.line(&printable(&format!("{name:10}  {text}")))?;
        }
    }
    let all = [
        tables::stores,
        tables::failure_domains,
        tables::members,
        tables::operators,
        tables::hot_regions,
        tables::slow_commands,
        tables::backups,
        tables::gc_barriers,
    ];
    all.iter().try_for_each(|table| show_table(table(status), out))
}

fn show_table(content: StatusTable, out: &mut Output) -> std::io::Result<()> {
    if content.rows.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(content.header);
    for row in &content.rows {
        table.row(row.iter().map(|cell| printable(cell)));
    }
    out.line(&format!("\n{}", content.title))?;
    out.table(&table)
}
