//! `kiva ctl store drain`: moves the leaders away from a store before its restart.

use std::time::Duration;

use clap::Args;
use kiva_base::StoreId;
use kiva_client::SchedulerClient;
use kiva_client::rpc::ClusterNode;
use kiva_console::connection::{ConnectionArgs, parse_seconds};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, note, thousands};
use kiva_console::progress;
use kiva_status::NodeStanding;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::region::parse_store;
use super::status;
use super::upgrade::POLL_INTERVAL;

/// Flags of `kiva ctl store drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Store id, or its advertised HOST:PORT [env: KIVA_STORE]
    #[arg(value_parser = parse_name, required = std::env::var_os("KIVA_STORE").is_none())]
    store: Option<StoreName>,
    /// Time after which the drain ends, unless the store has started again by then
    #[arg(long = "for", value_name = "SECONDS", value_parser = parse_seconds)]
    #[arg(default_value = "600")]
    time: Duration,
    /// End the drain now
    #[arg(long)]
    cancel: bool,
}

/// Store by its id, or by its address for a hook that does not know the id.
#[derive(Debug, Clone)]
enum StoreName {
    Id(StoreId),
    Address(String),
}

fn parse_name(text: &str) -> Result<StoreName, String> {
    if text.contains(':') {
        Ok(StoreName::Address(text.into()))
    } else {
        parse_store(text).map(StoreName::Id)
    }
}

/// Runs the command. Gives up when no leader has left for the timeout.
pub(super) async fn run(
    args: &DrainArgs,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let DrainArgs { time, cancel, .. } = *args;
    let of_variable = || parse_name(&std::env::var("KIVA_STORE").unwrap_or_default());
    let name = args.store.clone().map_or_else(of_variable, Ok);
    let store = match &name.map_err(|error| CliError::usage(format!("KIVA_STORE: {error}")))? {
        StoreName::Id(id) => *id,
        StoreName::Address(address) => {
            let stores = scheduler.stores().await?.into_iter().filter(|it| it.address == *address);
            // A replaced store has the address of its successor.
            stores.map(|store| store.id).max().ok_or_else(|| {
                CliError::refused(format!("no store has the address {address:?}"))
                    .with_hint("`kiva ctl store list` shows the addresses")
            })?
        }
    };
    if cancel {
        scheduler.drain_store(store, Duration::ZERO).await?;
    } else {
        // Before as well, because two drained stores would wait for each other.
        wait_until_dispensable(store, scheduler, connection).await?;
        scheduler.drain_store(store, time).await?;
        wait_for_no_leaders(store, time, scheduler, connection.timeout).await?;
        if wait_until_dispensable(store, scheduler, connection).await?.can_stop == Some(false) {
            note("warning: regions with fewer than three voters pause while this store is away");
        }
    }
    out.answer(&json!({ "id": store.get(), "is_draining": !cancel }), || {
        if cancel {
            format!("store {store} may lead regions again")
        } else {
            format!("store {store} leads no region: restart it within {time:?}")
        }
    })?;
    Ok(ExitStatus::Done)
}

/// Waits until the other voters of the store's regions can do without it, if they ever can.
async fn wait_until_dispensable(
    store: StoreId,
    scheduler: &SchedulerClient,
    connection: &ConnectionArgs,
) -> Result<NodeStanding, CliError> {
    let give_up = Instant::now() + connection.timeout;
    loop {
        let stores = status::of_leader(connection, scheduler).await?.unwrap_or_default().stores;
        let own = stores.into_iter().find(|it| it.id == store.get());
        let standing = own.unwrap_or_default().standing;
        let Some(obstacle) = &standing.stop_obstacle else { return Ok(standing) };
        if Instant::now() >= give_up {
            let message = format!("store {store} cannot stop: {obstacle}");
            return Err(CliError::refused(message)
                .with_hint("see `kiva ctl status`, and repeat the command"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_no_leaders(
    store: StoreId,
    time: Duration,
    scheduler: &SchedulerClient,
    timeout: Duration,
) -> Result<(), CliError> {
    let leaders = async || {
        Ok::<_, CliError>(scheduler.describe_store(store).await?.map_or(0, |it| it.leaders))
    };
    let all = leaders().await?;
    let bar = progress::over_count(all, "moving leaders");
    let mut left = all;
    let mut give_up = Instant::now() + timeout;
    while left > 0 && Instant::now() < give_up {
        sleep(POLL_INTERVAL).await;
        // A new leader of the scheduler does not know of the drain.
        let nodes = scheduler.upgrade_status().await?.nodes;
        if !nodes.iter().any(|it| it.node == ClusterNode::Store(store) && it.is_draining) {
            scheduler.drain_store(store, time).await?;
        }
        let now_left = leaders().await?;
        if now_left < left {
            left = now_left;
            give_up = Instant::now() + timeout;
            bar.set_position(all - left);
        }
    }
    bar.finish_and_clear();
    if left > 0 {
        let message = format!("store {store} is draining, but has {} leaders", thousands(left));
        return Err(CliError::refused(message).with_hint(
            "a leader needs another healthy voter to move to, and the task `leaders` must not be \
             paused: see `kiva ctl region why`",
        ));
    }
    Ok(())
}
