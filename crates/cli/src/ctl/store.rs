//! `kiva ctl store`: administration of stores.

use clap::{Args, Subcommand};
use kiva_base::{PeerRole, StoreId};
use kiva_client::SchedulerClient;
use kiva_client::rpc::{
    LEADS_ALL, RegionDetail, RegionOrder, SlowStoreCause, StoreDetail, StoreHealth, StoreInfo,
    StoreSettings, StoreStatus,
};
use kiva_console::connection::ConnectionArgs;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, counted, thousands};
use serde_json::{Map, Value, json};

use super::region::{DetailLine, parse_store};
use super::scan::{note_limit, parse_limit};
use super::{compact, drain};

/// Flags of `kiva ctl store`.
#[derive(Debug, Args)]
pub(crate) struct CtlStoreArgs {
    #[command(subcommand)]
    command: StoreCommand,
}

#[derive(Debug, Subcommand)]
enum StoreCommand {
    /// Show all stores, without removed ones
    List,
    /// Show the details of a store
    Show {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
    },
    /// Decommission a store: move its data to others, then remove it permanently; it serves
    /// requests meanwhile
    Remove {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
        /// Cancel the removal
        #[arg(long)]
        cancel: bool,
    },
    /// Get a permit to stop a store, and wait until it leads no region
    Drain(drain::StoreDrainArgs),
    /// Free the disk space of deleted, replaced and expired data now
    Compact(compact::CompactArgs),
    /// Set labels of a store, in addition to its own
    Label {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
        /// Labels; an empty value removes a label
        #[arg(required = true, value_name = "NAME=VALUE")]
        labels: Vec<String>,
    },
    /// Set the share of leaders and data of a store, relative to other stores (default 1)
    Weight {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
        /// Share of leaders; 0 for none, all for as many as possible
        #[arg(long, value_name = "PART", value_parser = parse_leaders)]
        leaders: Option<u32>,
        /// Share of data
        #[arg(long, value_name = "PART", value_parser = parse_part)]
        data: Option<u32>,
    },
    /// Limit the number of peers that move to a store at the same time
    Limit {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
        /// Maximum number of peers; 0 for the setting `arriving-max`
        peers: u32,
    },
    /// Show the regions with a peer on a store, in key order
    Regions {
        /// Store id
        #[arg(value_parser = parse_store)]
        store: StoreId,
        /// Maximum number of regions
        #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = parse_limit)]
        limit: usize,
    },
}

/// Runs the command.
pub(crate) async fn run(
    args: &CtlStoreArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let client = connection.connect(connection.options()).await?;
    let scheduler = client.scheduler();
    match args.command {
        StoreCommand::List => list(&all(&scheduler).await?, out),
        StoreCommand::Show { store } => describe(&find(&scheduler, store).await?, out),
        StoreCommand::Remove { store, cancel } => {
            describe(&scheduler.remove_store(store, cancel).await?, out)
        }
        StoreCommand::Drain(ref args) => drain::run_store(args, &scheduler, connection, out).await,
        StoreCommand::Compact(ref args) => compact::run(args, &scheduler, connection, out).await,
        StoreCommand::Label { store, ref labels } => {
            let labels: Vec<_> =
                labels.iter().map(|it| parse_label(it)).collect::<Result<_, _>>()?;
            let mut settings = find(&scheduler, store).await?.ways;
            for (name, value) in labels {
                settings.labels.retain(|(other, _)| *other != name);
                settings.labels.extend((!value.is_empty()).then_some((name, value)));
            }
            describe(&scheduler.set_store_settings(store, settings).await?, out)
        }
        StoreCommand::Weight { store, leaders, data } => {
            let mut settings = find(&scheduler, store).await?.ways;
            settings.leader_weight = leaders.unwrap_or(settings.leader_weight);
            settings.data_weight = data.unwrap_or(settings.data_weight);
            describe(&scheduler.set_store_settings(store, settings).await?, out)
        }
        StoreCommand::Limit { store, peers } => {
            let mut settings = find(&scheduler, store).await?.ways;
            settings.arriving_max = peers;
            describe(&scheduler.set_store_settings(store, settings).await?, out)
        }
        StoreCommand::Regions { store, limit } => {
            let found = scheduler.list_regions(RegionOrder::Key, Some(store), limit).await?;
            note_limit(found.len(), limit);
            regions(&found, store, out)
        }
    }
}

/// Returns the details of a store that has to exist.
pub(super) async fn find(
    scheduler: &SchedulerClient,
    store: StoreId,
) -> Result<StoreDetail, CliError> {
    scheduler.describe_store(store).await?.ok_or_else(|| {
        CliError::refused(format!("no store has the id {store}"))
            .with_hint("see `kiva ctl store list`")
    })
}

fn parse_label(label: &str) -> Result<(String, String), CliError> {
    let malformed = || CliError::usage("a label is written NAME=VALUE");
    let (name, value) = label.split_once('=').ok_or_else(malformed)?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Parses a share relative to other stores, and returns it in percent.
fn parse_part(text: &str) -> Result<u32, String> {
    let part = text.parse().ok().filter(|part| (0.01..=100.0).contains(part));
    let part: f64 = part.ok_or("a share is a number from 0.01 to 100, where 1 is the default")?;
    Ok((part * 100.0).round() as u32)
}

fn parse_leaders(text: &str) -> Result<u32, String> {
    match text {
        "all" => Ok(LEADS_ALL),
        "0" => Ok(0),
        part => parse_part(part),
    }
}

/// Describes the settings of a store; empty for the defaults.
fn describe_settings(settings: &StoreSettings) -> String {
    let part = |percent: u32| f64::from(percent) / 100.0;
    let leaders = match settings.leader_weight {
        100 => None,
        0 => Some("no leaders".to_owned()),
        LEADS_ALL => Some("as many leaders as possible".to_owned()),
        weight => Some(format!("{} times the leaders", part(weight))),
    };
    let data = (settings.data_weight != 100)
        .then(|| format!("{} times the data", part(settings.data_weight)));
    let limit = (settings.arriving_max > 0)
        .then(|| format!("at most {}", counted(settings.arriving_max.into(), "incoming peer")));
    leaders.into_iter().chain(data).chain(limit).collect::<Vec<_>>().join(", ")
}

/// Returns all stores with their details, without removed ones.
pub(super) async fn all(scheduler: &SchedulerClient) -> Result<Vec<StoreDetail>, CliError> {
    let mut all = Vec::new();
    for store in scheduler.stores().await? {
        // The store may have been removed since.
        all.extend(scheduler.describe_store(store.id).await?);
    }
    Ok(all)
}

/// Prints stores as a table or as JSON.
fn list(stores: &[StoreDetail], out: &mut Output) -> Result<ExitStatus, CliError> {
    if out.is_json() {
        for found in stores {
            out.object(&object(found))?;
        }
    } else {
        show(stores, out)?;
    }
    Ok(ExitStatus::Done)
}

/// Prints a table of stores.
pub(super) fn show(stores: &[StoreDetail], out: &mut Output) -> Result<(), CliError> {
    let headings = ["id", "state", "address", "leaders", "peers", "bytes", "labels"];
    let mut table = Table::new(&headings);
    for found in stores {
        let store = &found.store;
        table.row([
            store.id.to_string(),
            match (found.health, found.late) {
                (StoreHealth::Up, None) => state(store.state).to_owned(),
                (StoreHealth::Up, Some(by)) => format!("{}, {}", state(store.state), slowness(by)),
                (silent, _) => format!("{}, {}", state(store.state), health(silent)),
            },
            store.address.clone(),
            thousands(found.leaders),
            thousands(found.peers),
            thousands(found.size_bytes),
            labels(store),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// Returns the JSON object of a store.
pub(super) fn object(found: &StoreDetail) -> Value {
    let StoreDetail { store, disk, .. } = found;
    let labels = store.labels.iter();
    let labels: Map<String, Value> =
        labels.map(|(name, value)| (name.clone(), Value::from(value.as_str()))).collect();
    let disk = disk.map(|disk| {
        json!({
            "capacity": disk.capacity,
            "available": disk.available,
            "used": disk.used,
        })
    });
    json!({
        "id": store.id.get(),
        "state": state(store.state),
        "health": health(found.health),
        "late": found.late.map(slowness),
        "address": store.address,
        "status_address": store.status_address,
        "version": store.version,
        "labels": labels,
        "disk": disk,
        "peers": found.peers,
        "leaders": found.leaders,
        "pending_peers": found.pending,
        "approximate_size": found.size_bytes,
        "leader_weight": found.ways.leader_weight,
        "data_weight": found.ways.data_weight,
        "arriving_max": found.ways.arriving_max,
        "log_position": found.log_position,
        "lost_below": found.lost_below,
    })
}

/// Prints the regions with a peer on a store.
fn regions(
    found: &[RegionDetail],
    store: StoreId,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    if out.is_json() {
        for region in found {
            out.object(&DetailLine(region))?;
        }
        return Ok(ExitStatus::Done);
    }
    let mut table = Table::new(&["region", "peer", "role", "bytes", "keys", "reads/s", "writes/s"]);
    for region in found {
        let Some(peer) = region.info.region.peer_on(store) else { continue };
        let is_leader = region.info.leader.is_some_and(|leader| leader.id == peer.id);
        let role = match peer.role {
            _ if is_leader => "leader",
            PeerRole::Voter => "follower",
            PeerRole::Learner => "learner",
        };
        table.row([
            region.info.region.id.to_string(),
            peer.id.to_string(),
            role.to_owned(),
            thousands(region.size_bytes),
            thousands(region.keys),
            thousands(region.load.keys_read),
            thousands(region.load.keys_written),
        ]);
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

/// Prints the details of a store.
fn describe(found: &StoreDetail, out: &mut Output) -> Result<ExitStatus, CliError> {
    let StoreDetail { store, disk, .. } = found;
    if out.is_json() {
        out.object(&object(found))?;
        return Ok(ExitStatus::Done);
    }
    let disk = disk.map_or("not reported yet".to_owned(), |disk| {
        let of = |bytes| thousands(bytes);
        let used = of(disk.used);
        let free = of(disk.available);
        let all = of(disk.capacity);
        format!("{used} bytes used, {free} free of {all}")
    });
    let lost_peers = match found.lost_below {
        0 => "complete".to_owned(),
        id => format!("was incomplete: the affected peers, with ids below {id}, get replaced"),
    };
    let late =
        found.late.map(slowness).map(|late| format!(", {late}: leaders move to other stores"));
    for (name, value) in [
        ("store", format!("{} at {}", store.id, store.address)),
        (
            "state",
            [state(store.state), ", ", health(found.health), &late.unwrap_or_default()].concat(),
        ),
        ("disk", disk),
        (
            "regions",
            format!(
                "{}, {}, {} pending, about {} bytes",
                counted(found.peers, "peer"),
                counted(found.leaders, "leader"),
                thousands(found.pending),
                thousands(found.size_bytes),
            ),
        ),
        ("log", format!("synced to byte {}; {lost_peers}", thousands(found.log_position))),
        ("labels", labels(store)),
        ("settings", describe_settings(&found.ways)),
    ] {
        if !value.is_empty() {
            out.line(&format!("{name:8}  {value}"))?;
        }
    }
    Ok(ExitStatus::Done)
}

fn labels(store: &StoreInfo) -> String {
    let labels = store.labels.iter().map(|(name, value)| format!("{name}={value}"));
    labels.collect::<Vec<_>>().join(",")
}

fn health(health: StoreHealth) -> &'static str {
    match health {
        StoreHealth::Up => "connected",
        StoreHealth::Disconnected => "disconnected",
        StoreHealth::Down => "down",
    }
}

/// Names the cause of high latency.
fn slowness(late: SlowStoreCause) -> &'static str {
    match late {
        SlowStoreCause::Disk => "slow disk",
        SlowStoreCause::Engine => "engine behind",
    }
}

fn state(state: StoreStatus) -> &'static str {
    match state {
        StoreStatus::Up => "up",
        StoreStatus::Offline => "offline",
        StoreStatus::Tombstone => "tombstone",
    }
}
