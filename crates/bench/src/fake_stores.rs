//! `kiva fake-stores`: loads a scheduler with the reports of idle stores in three zones, and times
//! its timestamps meanwhile.

use std::num::NonZeroU32;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use clap::Args;
use futures_util::future::try_join_all;
use kiva_client::Client;
use kiva_client::rpc::ConfigChange;
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::Output;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::grpc::fake_store::{FakeCluster, FakeStore};
use crate::runtime;

/// Pause between two timestamps.
const PROBE_PAUSE: Duration = Duration::from_millis(1);

/// Flags of `kiva fake-stores`.
#[derive(Debug, Args)]
#[command(
    after_help = "Prints a JSON object when the measurement begins, and one at its end. The \
scheduler must be new, and is of no use afterwards."
)]
pub struct FakeStoresArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Number of stores in each of the three zones
    #[arg(long, value_name = "N", default_value = "3")]
    stores_per_zone: NonZeroU32,
    /// Number of regions that each store leads
    #[arg(long, value_name = "N", default_value = "1000")]
    leaders: NonZeroU32,
    /// Time between the first heartbeats of all regions and the measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 10)]
    warmup: u32,
    /// Duration of the measurement
    #[arg(long, value_name = "N", default_value_t = 60)]
    seconds: u32,
}

/// Runs the stores on one thread, and takes timestamps on another.
pub fn run_fake_stores(args: &FakeStoresArgs) -> Result<ExitStatus, CliError> {
    let mut out = Output::new(true);
    let instructions = AtomicU64::new(0);
    // The stores tell whether they have started, and end when nobody listens any more.
    let (started, has_started) = mpsc::unbounded_channel();
    let stores = |_| async {
        tokio::select! {
            failed = run_stores(args, &instructions, || _ = started.send(true)) => {
                let _ = started.send(false);
                failed
            }
            () = started.closed() => Ok(()),
        }
    };
    let probing = probe(args, has_started, &instructions, &mut out);
    let (mut ran, probed) = runtime::on_threads(1, stores, probing)?;
    out.finish(ran.remove(0).and(probed).map(|()| ExitStatus::Done))
}

async fn run_stores(
    args: &FakeStoresArgs,
    instructions: &AtomicU64,
    on_reported: impl FnOnce(),
) -> Result<(), CliError> {
    let stores_per_zone = args.stores_per_zone.get().into();
    let leaders = args.leaders.get().into();
    let cluster = FakeCluster::create(&args.connection, stores_per_zone, leaders).await?;
    pause_placement(&args.connection.connect(args.connection.options()).await?, true).await?;
    let mut running = Vec::new();
    for index in 0..cluster.stores() {
        running.push(FakeStore::register(&cluster, index).await?);
    }
    let (reported, mut reports) = mpsc::unbounded_channel::<()>();
    let running = running.iter().map(|store| store.run(reported.clone(), instructions));
    let running = try_join_all(Vec::from_iter(running));
    drop(reported);
    let announce = async {
        reports.recv().await;
        on_reported();
        Ok(())
    };
    tokio::try_join!(running, announce).map(drop)
}

/// Pauses or resumes the balancers, for which the cluster is uneven until all stores have reported.
async fn pause_placement(client: &Client, is_paused: bool) -> Result<(), CliError> {
    for task in ["leaders", "data"] {
        let change = ConfigChange::Pause { task: task.to_owned(), is_paused };
        client.scheduler().change_config(change).await?;
    }
    Ok(())
}

async fn probe(
    args: &FakeStoresArgs,
    mut has_started: mpsc::UnboundedReceiver<bool>,
    instructions: &AtomicU64,
    out: &mut Output,
) -> Result<(), CliError> {
    if has_started.recv().await != Some(true) {
        return Ok(());
    }
    let client = args.connection.connect(args.connection.options()).await?;
    sleep(Duration::from_secs(args.warmup.into())).await;
    pause_placement(&client, false).await?;
    client.timestamp().await?;
    out.object(&json!({ "measuring": true }))?;
    out.flush()?;
    let end = runtime::now() + Duration::from_secs(args.seconds.into());
    let mut waits = Vec::new();
    while waits.is_empty() || runtime::now() < end {
        let before = runtime::now();
        client.timestamp().await?;
        waits.push(runtime::now() - before);
        sleep(PROBE_PAUSE).await;
    }
    waits.sort_unstable();
    let wait_us = |per_mille: usize| waits[(waits.len() - 1) * per_mille / 1_000].as_micros();
    Ok(out.object(&json!({
        "p50_us": wait_us(500),
        "p999_us": wait_us(999),
        "max_us": wait_us(1_000),
        "instructions": instructions.load(Ordering::Relaxed),
    }))?)
}
