//! `kiva ctl hot`: load per store, with the regions that cause it.

use std::collections::BTreeMap;

use clap::{Args, Subcommand};
use kiva_base::StoreId;
use kiva_client::rpc::{RegionDetail, RegionOrder};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, thousands};
use serde_json::json;

/// Maximum number of regions, ordered by load.
const REGIONS_MAX: usize = 10_000;

/// Maximum number of regions listed per store.
const NAMED_MAX: usize = 5;

/// Flags of `kiva ctl hot`.
#[derive(Debug, Args)]
pub(crate) struct HotArgs {
    #[command(subcommand)]
    kind: Kind,
}

#[derive(Debug, Clone, Copy, Subcommand)]
enum Kind {
    /// Show the read load of each store, caused by its leaders
    Read,
    /// Show the write load of each store, caused by all its replicas
    Write,
}

/// Load of a store.
#[derive(Default)]
struct StoreLoad {
    keys: u64,
    regions: Vec<(u64, u64)>,
}

/// Runs the command.
pub(crate) async fn run(
    args: &HotArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let found = scheduler.list_regions(RegionOrder::Load, None, REGIONS_MAX).await?;
    let stores = scheduler.stores().await?;
    let mut loads: BTreeMap<StoreId, StoreLoad> =
        stores.iter().map(|store| (store.id, StoreLoad::default())).collect();
    for region in &found {
        let (keys, store_ids) = load_of(region, args.kind);
        for store in store_ids.into_iter().filter(|_| keys > 0) {
            let load = loads.entry(store).or_default();
            load.keys = load.keys.saturating_add(keys);
            load.regions.push((keys, region.info.region.id.get()));
        }
    }
    let mut table = Table::new(&["store", "keys/s", "regions", "hottest regions"]);
    for (store, mut load) in loads {
        load.regions.sort_by(|one, other| other.cmp(one));
        if out.is_json() {
            let regions = load.regions.iter().map(|(keys, id)| json!({ "id": id, "keys": keys }));
            let regions: Vec<_> = regions.collect();
            out.object(&json!({ "store": store.get(), "keys": load.keys, "regions": regions }))?;
            continue;
        }
        let named = load.regions.iter().take(NAMED_MAX);
        let named = named.map(|(keys, region)| format!("{region} ({})", thousands(*keys)));
        table.row([
            store.to_string(),
            thousands(load.keys),
            thousands(load.regions.len() as u64),
            named.collect::<Vec<_>>().join(", "),
        ]);
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

/// Returns the load of a region and the stores that carry it.
fn load_of(region: &RegionDetail, kind: Kind) -> (u64, Vec<StoreId>) {
    match kind {
        Kind::Read => {
            let leader = region.info.leader.map(|leader| leader.store);
            (region.load.keys_read, leader.into_iter().collect())
        }
        Kind::Write => {
            let peers = region.info.region.peers.iter();
            (region.load.keys_written, peers.map(|peer| peer.store).collect())
        }
    }
}
