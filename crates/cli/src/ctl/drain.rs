//! `kiva ctl store drain`, `member drain` and `zone drain`: permits to stop.

use std::time::Duration;

use clap::{Args, Subcommand};
use kiva_base::StoreId;
use kiva_client::rpc::{ClusterNode, PermitAnswer, StopTarget};
use kiva_client::{SchedulerClient, SchedulerError};
use kiva_console::connection::{ConnectionArgs, parse_seconds};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, note, printable, thousands};
use kiva_console::progress;
use kiva_control::drain::{Drain, DrainError};
use kiva_server_rpc::clock::SystemClock;
use kiva_server_rpc::runtime::random_seed;
use serde_json::json;

use super::region::parse_store;
use super::status;

/// Flags of each drain.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Time after which the permit expires, unless its holder has restarted and caught up by then
    #[arg(long = "for", value_name = "SECONDS", value_parser = parse_seconds)]
    #[arg(default_value = "600")]
    time: Duration,
    /// Time to wait for a permit, and for each leader to move [default: --timeout]
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds)]
    wait: Option<Duration>,
    /// Return the permit now
    #[arg(long)]
    cancel: bool,
}

/// Flags of `kiva ctl store drain`.
#[derive(Debug, Args)]
pub(crate) struct StoreDrainArgs {
    /// Store id, or its advertised HOST:PORT [env: KIVA_STORE]
    #[arg(value_parser = parse_name, required = std::env::var_os("KIVA_STORE").is_none())]
    store: Option<StopTarget>,
    #[command(flatten)]
    drain: DrainArgs,
}

/// Subcommands of `kiva ctl zone`.
#[derive(Debug, Subcommand)]
pub(crate) enum ZoneCommand {
    /// Get permits to stop all stores and members of a zone, and wait until they lead nothing
    Drain {
        /// Value of the stores' label `zone`, and of the members' --zone
        zone: String,
        #[command(flatten)]
        drain: DrainArgs,
    },
}

/// Parses the id of a store, or its address for a hook that does not know the id.
fn parse_name(text: &str) -> Result<StopTarget, String> {
    if text.contains(':') {
        Ok(StopTarget::StoreAt(text.into()))
    } else {
        parse_store(text).map(|id| StopTarget::Nodes(vec![ClusterNode::Store(id)]))
    }
}

/// Runs `kiva ctl store drain`.
pub(super) async fn run_store(
    args: &StoreDrainArgs,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let of_variable = || parse_name(&std::env::var("KIVA_STORE").unwrap_or_default());
    let target = args.store.clone().map_or_else(of_variable, Ok);
    let target = target.map_err(|error| CliError::usage(format!("KIVA_STORE: {error}")))?;
    run(target, &args.drain, scheduler, connection, out).await
}

/// Runs `kiva ctl zone`.
pub(super) async fn run_zone(
    ZoneCommand::Drain { zone, drain }: ZoneCommand,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    run(StopTarget::Zone(zone), &drain, &scheduler, connection, out).await
}

/// Drains a target, or ends that.
pub(super) async fn run(
    target: StopTarget,
    &DrainArgs { time, wait: patience, cancel }: &DrainArgs,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let answer = if cancel {
        ask(target.clone(), Duration::ZERO, 0, scheduler, connection).await?
    } else {
        let timeout = patience.unwrap_or(connection.timeout);
        let drain = Drain { target: target.clone(), time, timeout };
        wait(&drain, scheduler, connection).await?
    };
    for warning in &answer.warnings {
        note(&printable(&format!("warning: {warning}")));
    }
    let node = |it: &ClusterNode| json!({ "kind": it.kind(), "id": it.id().get() });
    let nodes = Vec::from_iter(answer.nodes.iter().map(node));
    let object = match &answer.nodes[..] {
        [only] if !matches!(target, StopTarget::Zone(_)) => {
            json!({ "id": only.id().get(), "is_draining": !cancel, "nodes": nodes })
        }
        _ => json!({ "is_draining": !cancel, "nodes": nodes }),
    };
    let name = name(&target, &answer);
    let is_member = matches!(target, StopTarget::MemberNamed(_));
    out.answer(&object, || match (cancel, is_member) {
        (true, false) => format!("{name} may lead regions again"),
        (true, true) => format!("{name} may lead again"),
        (false, false) => format!("{name} leads no region: restart it within {time:?}"),
        (false, true) => format!("{name} may stop: restart it within {time:?}"),
    })?;
    Ok(ExitStatus::Done)
}

/// Waits until the target of a drain may stop.
async fn wait(
    drain: &Drain,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
) -> Result<PermitAnswer, CliError> {
    let mut bar = None;
    let show = |left| {
        let (bar, all) =
            bar.get_or_insert_with(|| (progress::over_count(left, "moving leaders"), left));
        bar.set_position(*all - left);
    };
    let requester = random_seed();
    let ask = |target, time| ask(target, time, requester, scheduler, connection);
    let drained = drain.run(&SystemClock, ask, show).await;
    if let Some((bar, _)) = bar {
        bar.finish_and_clear();
    }
    let answer = match drained {
        Ok(answer) => return Ok(answer),
        Err(DrainError::Call(error)) => return Err(error),
        Err(DrainError::GaveUp(answer)) => answer,
    };
    let name = name(&drain.target, &answer);
    Err(match answer.obstacle {
        Some(obstacle) => CliError::refused(printable(&format!("{name} cannot stop: {obstacle}")))
            .with_hint("see `kiva ctl status`, and repeat the command"),
        None => CliError::refused(format!("{name} keeps {} leaders", thousands(answer.leaders)))
            .with_hint(
                "a leader needs another healthy voter to move to, and the task `leaders` must not \
                 be paused: see `kiva ctl region why`",
            ),
    })
}

fn name(target: &StopTarget, answer: &PermitAnswer) -> String {
    match target {
        StopTarget::StoreAt(_) => StopTarget::Nodes(answer.nodes.clone()).to_string(),
        target => printable(&target.to_string()),
    }
}

/// Returns true for the refusal of a scheduler up to release 0.5.
pub(super) fn lacks_permits(error: &SchedulerError) -> bool {
    matches!(error, SchedulerError::Refused(reason) if reason.contains("without permits to stop"))
}

async fn ask(
    target: StopTarget,
    time: Duration,
    requester: u64,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
) -> Result<PermitAnswer, CliError> {
    let error = match scheduler.change_permits(target.clone(), time, requester).await {
        Err(error) if lacks_permits(&error) => error,
        answer => return Ok(answer?),
    };
    let store = match &target {
        StopTarget::Nodes(nodes) => match nodes[..] {
            [ClusterNode::Store(id)] => id,
            _ => return Err(error.into()),
        },
        StopTarget::StoreAt(address) => {
            let mut stores = scheduler.stores().await?;
            let found = Vec::from_iter(stores.extract_if(.., |it| it.address == *address));
            let [store] = &found[..] else {
                let count = found.len();
                return Err(CliError::refused(format!(
                    "{count} stores have the address {address:?}"
                ))
                .with_hint("give an id of `kiva ctl store list`"));
            };
            store.id
        }
        StopTarget::MemberNamed(name) if !time.is_zero() => {
            let members =
                status::of_leader(connection, scheduler).await?.unwrap_or_default().members;
            let Some(own) = members.into_iter().find(|it| it.name == *name) else {
                return Err(error.into());
            };
            let mut answer = PermitAnswer::default();
            answer.obstacle = own.standing.stop_obstacle;
            answer
                .warnings
                .push("this leader has no permits: stop no other member meanwhile".into());
            return Ok(answer);
        }
        _ => return Err(error.into()),
    };
    ask_earlier_release(store, time, scheduler, connection).await
}

/// Gets an answer from the status of a scheduler that drains any store on request.
async fn ask_earlier_release(
    store: StoreId,
    time: Duration,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
) -> Result<PermitAnswer, CliError> {
    let mut answer = PermitAnswer::default();
    answer.nodes.push(ClusterNode::Store(store));
    if !time.is_zero() {
        let stores = status::of_leader(connection, scheduler).await?.unwrap_or_default().stores;
        let own = stores.into_iter().find(|it| it.id == store.get()).unwrap_or_default();
        if own.standing.can_stop == Some(false) {
            answer.warnings.push("regions with fewer than three voters pause meanwhile".into());
        }
        answer.obstacle = own.standing.stop_obstacle;
        answer.changed.extend(answer.nodes.iter().filter(|_| !own.is_draining));
    }
    if answer.obstacle.is_none() {
        scheduler.drain_store(store, time).await?;
        answer.leaders = scheduler.describe_store(store).await?.map_or(0, |it| it.leaders);
    }
    Ok(answer)
}
