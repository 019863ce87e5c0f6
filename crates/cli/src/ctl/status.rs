//! `kiva ctl status`: the status page as text.

use axum::body::{Body, to_bytes};
use axum::http::Request;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use kiva_net::Dialer;
use kiva_server::http::url;
use kiva_server::limits::STATUS_SIZE_MAX;
use kiva_status::page::JSON_PATH;
use kiva_status::tables::{self, StatusTable};
use kiva_status::{ClusterHealth, StatusDocument};
use serde_json::Value;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use crate::connection::ConnectionArgs;
use crate::exit::{CONNECT_HINT, CliError, ExitStatus};
use crate::output::{Colour, Output, Table, printable};

/// Runs the command. The exit status is 1 unless the cluster is healthy.
pub(crate) async fn run(
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let (json, status) = fetch(connection).await?;
    match out.is_json() {
        // With the fields that only a later version knows.
        true => out.object(&json)?,
        false => show(&status, out)?,
    }
    Ok(if status.health == ClusterHealth::Healthy { ExitStatus::Done } else { ExitStatus::Refused })
}

/// Asks all members at once. One that reaches no leader is believed only if no other does.
async fn fetch(connection: &ConnectionArgs) -> Result<(Value, StatusDocument), CliError> {
    let dialer = connection.dialer()?;
    let ask = async |address: &String| {
        let answer = tokio::time::timeout(connection.timeout, ask(&dialer, address)).await;
        answer.unwrap_or(Err("no answer in time".into())).map_err(|why| format!("{address}: {why}"))
    };
    let mut answers = FuturesUnordered::from_iter(connection.schedulers.iter().map(ask));
    let (mut leaderless, mut errors) = (None, Vec::new());
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(answer) if answer.1.fault_tolerance.is_some() => return Ok(answer),
            Ok(answer) => leaderless = Some(answer),
            Err(error) => errors.push(error),
        }
    }
    leaderless.ok_or_else(|| {
        let message = printable(&format!("no status from {}", errors.join("; ")));
        CliError::new(ExitStatus::Unreachable, message).with_hint(CONNECT_HINT)
    })
}

async fn ask(dialer: &Dialer, address: &str) -> Result<(Value, StatusDocument), String> {
    let endpoint = Endpoint::from_shared(url(address)).map_err(root_cause)?;
    let channel = dialer.connect(&endpoint).await.map_err(root_cause)?;
    let request = Request::get(JSON_PATH).body(tonic::body::Body::empty()).map_err(root_cause)?;
    let (head, body) = channel.oneshot(request).await.map_err(root_cause)?.into_parts();
    let body = to_bytes(Body::new(body), STATUS_SIZE_MAX).await.map_err(root_cause)?;
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    if !head.status.is_success() {
        return Err(json["error"].as_str().map_or(head.status.to_string(), str::to_owned));
    }
    match serde_json::from_value::<StatusDocument>(json.clone()) {
        Ok(status) if !status.summary.is_empty() => Ok((json, status)),
        _ => Err("the answer is not the status of a Kiva scheduler".into()),
    }
}

fn root_cause(error: impl std::error::Error + 'static) -> String {
    let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
    causes.last().unwrap_or(&error).to_string()
}

fn show(status: &StatusDocument, out: &mut Output) -> std::io::Result<()> {
    let colour = match status.health {
        ClusterHealth::Healthy => Colour::Green,
        ClusterHealth::Degraded => Colour::Yellow,
        ClusterHealth::Unavailable => Colour::Red,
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
        tables::members,
        tables::operators,
        tables::hot_regions,
        tables::slow_commands,
        tables::gc_barriers,
    ];
    all.iter().try_for_each(|table| show_table(table(status), out))
}

fn show_table(content: StatusTable, out: &mut Output) -> std::io::Result<()> {
    if content.rows.is_empty() {
        return Ok(());
    }
    let mut table = Table::new(content.header);
    content.rows.iter().for_each(|row| table.row(row.iter().map(|cell| printable(cell))));
    out.line(&format!("\n{}", content.title))?;
    out.table(&table)
}
