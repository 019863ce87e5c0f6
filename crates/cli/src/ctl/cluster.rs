//! `kiva ctl cluster`: overview of a cluster.

use std::time::Duration;

use kiva_backup::unfinished_restore;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, counted, thousands};
use serde_json::{Value, json};
use tokio::time::timeout;

use super::{operator, store};

/// Longest wait for the state of a restore. It is kept by etcd's group, which may be unavailable
/// while the rest of the overview is not.
const RESTORE_STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command.
pub(crate) async fn run(
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let client = connection.connect(connection.options()).await?;
    let scheduler = client.scheduler();
    let restore = timeout(RESTORE_STATE_TIMEOUT, unfinished_restore(&client)).await;
    let restore = restore.ok().and_then(Result::ok).flatten();
    let members = scheduler.members().await?;
    let leader = members.members.iter().find(|member| members.leader == Some(member.id));
    let leader = leader.map(|member| member.name.as_str());
    let stores = store::all(&scheduler).await?;
    let operators = scheduler.operators(false).await?;
    // Each region has one leader.
    let led: u64 = stores.iter().map(|found| found.leaders).sum();
    let bytes: u64 = stores.iter().map(|found| found.size_bytes).sum();
    if out.is_json() {
        out.object(&json!({
            "cluster": members.cluster.get(),
            "scheduler": leader,
            "members": members.members.len(),
            "regions_led": led,
            "approximate_size": bytes,
            "unfinished_restore": restore.map(|restore| json!({
                "location": restore.location,
                "backup": restore.backup,
                "timestamp": restore.timestamp,
                "files": restore.files,
                "files_done": restore.files_done,
            })),
            "stores": stores.iter().map(store::object).collect::<Vec<Value>>(),
            "operators": operators.iter().map(operator::object).collect::<Vec<Value>>(),
        }))?;
        return Ok(ExitStatus::Done);
    }
    let leader = leader.unwrap_or("none");
    for (name, value) in [
        ("cluster", members.cluster.to_string()),
        (
            "scheduler",
            format!("leader {leader}, {}", counted(members.members.len() as u64, "member")),
        ),
        ("regions", format!("{} with a leader", thousands(led))),
        ("data", format!("about {} bytes in all replicas", thousands(bytes))),
    ] {
        out.line(&format!("{name:9}  {value}"))?;
    }
    if let Some(restore) = restore {
        out.line(&format!("restore    UNFINISHED: {restore}"))?;
    }
    out.line("")?;
    store::show(&stores, out)?;
    if !operators.is_empty() {
        out.line("")?;
        operator::show(&operators, out)?;
    }
    Ok(ExitStatus::Done)
}
