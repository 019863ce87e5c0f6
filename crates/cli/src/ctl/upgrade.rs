//! `kiva ctl upgrade`: the state and the end of a rolling upgrade.

mod check;
mod pods;

use std::time::Duration;

use clap::{Args, Subcommand};
use kiva_base::Feature;
use kiva_client::SchedulerClient;
use kiva_client::rpc::{NodeVersion, UpgradeAction, UpgradeStatus};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// Pause between two looks at a cluster that is catching up with a command.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Flags of `kiva ctl upgrade`.
#[derive(Debug, Args)]
#[command(after_help = "Replace one node at a time: the members of the scheduler first, then the \
stores. Every node can go back to the old binary until the upgrade is finished.

Examples:
  kiva ctl upgrade check       before the first restart
  kiva ctl member drain a      before the restart of a member
  kiva ctl store drain 4       before the restart of a store
  kiva ctl upgrade status
  kiva ctl upgrade finish      when all nodes have the new binary
  kiva ctl upgrade check --schedulers a:2380      `kiva etcd` answers on its peer port")]
pub(crate) struct UpgradeArgs {
    #[command(subcommand)]
    command: UpgradeCommand,
}

#[derive(Debug, Subcommand)]
enum UpgradeCommand {
    /// Show the cluster version and the binary of each node
    Status,
    /// Check that the cluster can spare a node for a restart; exit status 1 if not
    Check,
    /// Raise the cluster version and enable its features; there is no way back
    Finish,
    /// Keep upgrades from finishing by themselves
    Hold,
    /// Let upgrades finish by themselves again
    Resume,
    /// Restart outdated pods one by one, each after the check; the Helm chart runs this
    Pods(pods::PodsArgs),
}

/// Runs the command.
pub(crate) async fn run(
    args: &UpgradeArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    execute(args, connection, out).await.map_err(add_peer_port_hint)
}

/// The client port of `kiva etcd` serves only what etcd's users and roles protect.
fn add_peer_port_hint(failure: CliError) -> CliError {
    if !failure.message.contains("is an etcd server") {
        return failure;
    }
    failure.with_hint("for `kiva etcd`, give --schedulers its peer addresses, such as HOST:2380")
}

async fn execute(
    args: &UpgradeArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let connect = async || connection.connect(connection.options()).await.map(|it| it.scheduler());
    let status = match &args.command {
        UpgradeCommand::Pods(args) => return pods::run(args, connection, out).await,
        UpgradeCommand::Check => return check::run(connection, &connect().await?, out).await,
        UpgradeCommand::Status => connect().await?.upgrade_status().await?,
        UpgradeCommand::Finish => finish(&connect().await?, connection.timeout).await?,
        UpgradeCommand::Hold => connect().await?.change_upgrade(UpgradeAction::Hold).await?,
        UpgradeCommand::Resume => connect().await?.change_upgrade(UpgradeAction::Resume).await?,
    };
    if out.is_json() {
        out.object(&object(&status))?
    } else {
        show(&status, out)?
    }
    Ok(ExitStatus::Done)
}

/// Finishes the upgrade, and waits until all nodes use the new version.
async fn finish(scheduler: &SchedulerClient, timeout: Duration) -> Result<UpgradeStatus, CliError> {
    let mut status = scheduler.change_upgrade(UpgradeAction::Finish).await?;
    let give_up = Instant::now() + timeout;
    loop {
        let version = status.cluster_version;
        let is_behind = |node: &&NodeVersion| node.report.is_some_and(|it| it.in_use < version);
        let Some(behind) = status.nodes.iter().find(is_behind) else { return Ok(status) };
        if Instant::now() >= give_up {
            let message = format!("the upgrade is finished, but {} has not followed", behind.node);
            return Err(CliError::new(ExitStatus::Unknown, message)
                .with_hint("see its log, and `kiva ctl upgrade status`"));
        }
        sleep(POLL_INTERVAL).await;
        status = scheduler.upgrade_status().await?;
    }
}

fn disabled_features(status: &UpgradeStatus) -> Vec<&'static str> {
    let disabled = Feature::ALL.iter().filter(|it| !status.cluster_version.allows(**it));
    disabled.map(|feature| feature.name()).collect()
}

fn object(status: &UpgradeStatus) -> Value {
    let node = |node: &NodeVersion| {
        json!({
            "kind": node.node.kind(),
            "id": node.node.id().get(),
            "address": node.address,
            "binary_version": node.report.map(|it| it.binary.0),
            "version_in_use": node.report.map(|it| it.in_use.0),
            "is_draining": node.is_draining,
        })
    };
    json!({
        "cluster_version": status.cluster_version.0,
        "target_version": status.target_version.0,
        "is_held": status.is_held,
        "finishes_in_s": status.finishes_in.map(|time| time.as_secs()),
        "disabled_features": disabled_features(status),
        "nodes": status.nodes.iter().map(node).collect::<Vec<_>>(),
    })
}

fn show(status: &UpgradeStatus, out: &mut Output) -> Result<(), CliError> {
    out.line(&format!("cluster version {}: {}", status.cluster_version, summary(status)))?;
    let disabled = disabled_features(status);
    if !disabled.is_empty() {
        out.line(&format!("disabled until then: {}", disabled.join(", ")))?;
    }
    out.line("")?;
    let mut table = Table::new(&["node", "address", "binary", "in use", ""]);
    for node in &status.nodes {
        table.row([
            node.node.to_string(),
            node.address.clone(),
            node.report.map_or("older, or down".to_owned(), |it| it.binary.to_string()),
            node.report.map_or(String::new(), |it| it.in_use.to_string()),
            if node.is_draining { "draining" } else { "" }.to_owned(),
        ]);
    }
    Ok(out.table(&table)?)
}

/// Says what happens next.
fn summary(status: &UpgradeStatus) -> String {
    let UpgradeStatus { cluster_version, target_version: target, is_held, .. } = *status;
    let outdated = status.outdated().count();
    let all = status.nodes.len();
    if cluster_version == target {
        return ["up to date", if is_held { "; upgrades are held" } else { "" }].concat();
    }
    let next = match status.finishes_in {
        _ if outdated > 0 => format!("needs the new binary on {outdated} of {all} nodes"),
        Some(time) => {
            let minutes = time.as_secs().div_ceil(60);
            let hours = minutes / 60;
            let minutes = minutes % 60;
            format!("finishes in {hours} h {minutes} min, or with `kiva ctl upgrade finish`")
        }
        None => "finishes with `kiva ctl upgrade finish`".to_owned(),
    };
    format!("the upgrade to {target} {}{next}", if is_held { "is held, and " } else { "" })
}
