//! `kiva ctl region`: administration of regions.

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kiva_base::{Key, KeyRange, Peer, PeerRole, RegionId, StoreId};
use kiva_client::KeyMode;
use kiva_client::rpc::{OperatorKind, RegionDetail, RegionInfo, RegionOrder};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs, serialize_bytes};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, counted, thousands};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value, json};

use super::salvage::region::RegionSalvageArgs;
use super::scan::{note_limit, parse_limit};
use super::{operator, region_check, region_tree, salvage};

/// Flags of `kiva ctl region`.
#[derive(Debug, Args)]
#[command(
    after_help = "Range bounds are shown as stored: transactional keys, and all keys of API \
version 2, are memcomparable (groups of eight bytes and a padding byte).

Examples:
  kiva ctl region list
  kiva ctl region list --hot
  kiva ctl region find alice --mode txn
  kiva ctl region show 2
  kiva ctl region why 2
  kiva ctl region split g p
  kiva ctl region merge 5 4
  kiva ctl region transfer-leader 2 4
  kiva ctl region scatter
  kiva ctl region check
  kiva ctl region salvage --dry-run"
)]
pub(crate) struct RegionArgs {
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(subcommand)]
    command: RegionCommand,
}

#[derive(Debug, Subcommand)]
enum RegionCommand {
    /// Show regions in key order
    List {
        /// Show the regions with the highest load instead
        #[arg(long)]
        hot: bool,
        /// Maximum number of regions
        #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = parse_limit)]
        limit: usize,
    },
    /// Show regions in key order with their sizes as bars
    Tree {
        /// Maximum number of regions
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = parse_limit)]
        limit: usize,
    },
    /// Show the region that contains a key
    Find {
        /// Key to find
        key: String,
        /// Key mode: raw or transactional
        #[arg(long, value_enum, default_value = "raw")]
        mode: ModeArg,
    },
    /// Show the details of a region
    Show {
        /// Region id
        #[arg(value_parser = parse_region)]
        region: RegionId,
    },
    /// Explain the placement of a region
    Why {
        /// Region id
        #[arg(value_parser = parse_region)]
        region: RegionId,
    },
    /// Split regions at these keys
    ///
    /// Waits some seconds, and exits with status 1 if some splits are not finished by then.
    Split {
        /// Keys at which new regions begin
        #[arg(required = true)]
        keys: Vec<String>,
        /// Key mode: raw or transactional
        #[arg(long, value_enum, default_value = "raw")]
        mode: ModeArg,
    },
    /// Merge a region into its neighbour
    ///
    /// Waits some seconds, and exits with status 1 if the merge is not finished by then.
    Merge {
        /// Id of the region to merge
        #[arg(value_parser = parse_region)]
        region: RegionId,
        /// Id of the neighbour that takes over its keys
        #[arg(value_parser = parse_region)]
        target: RegionId,
    },
    /// Distribute the peers and leaders of regions over all stores
    ///
    /// Useful before writing to regions that were just split. Returns immediately. Each region
    /// moves at most one peer, so repeating the command may improve the result.
    Scatter {
        /// Region ids [default: all regions]
        #[arg(value_parser = parse_region)]
        regions: Vec<RegionId>,
    },
    /// Transfer the leadership of a region to its peer on a store
    TransferLeader(PeerArgs),
    /// Add a peer to a region on a store
    ///
    /// If a further voter in that zone, rack or host would weaken the region, the new peer replaces
    /// the one that is there.
    AddPeer(PeerArgs),
    /// Remove the peer of a region from a store
    ///
    /// A working voter that the location labels or placement rules need is replaced first. Refused
    /// if no store can take its place.
    RemovePeer(PeerArgs),
    /// Compare the replicas of a region, or of all regions
    ///
    /// Every store returns checksums of its data. Replicas that have applied the same log entry
    /// must agree in all readable data. Exits with status 1 if replicas differ, and 3 if some could
    /// not be compared because a store is down or the write load is too high.
    Check {
        /// Region id [default: all regions]
        #[arg(value_parser = parse_region)]
        region: Option<RegionId>,
    },
    /// Give up the keys that damaged files have cost on all replicas
    ///
    /// Lists them, and asks. Afterwards they are missing or have older values, and a transaction
    /// may be visible in part: write them again, or restore them.
    Salvage(RegionSalvageArgs),
}

/// Region and store of a peer.
#[derive(Debug, Args)]
struct PeerArgs {
    /// Region id
    #[arg(value_parser = parse_region)]
    region: RegionId,
    /// Store id
    #[arg(value_parser = parse_store)]
    store: StoreId,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum ModeArg {
    Raw,
    Txn,
}

impl From<ModeArg> for KeyMode {
    fn from(mode: ModeArg) -> Self {
        match mode {
            ModeArg::Raw => Self::Raw,
            ModeArg::Txn => Self::Txn,
        }
    }
}

/// Parses a region id.
pub(super) fn parse_region(text: &str) -> Result<RegionId, String> {
    text.parse().ok().and_then(RegionId::new).ok_or_else(|| INVALID_ID.to_owned())
}

/// Parses a store id.
pub(super) fn parse_store(text: &str) -> Result<StoreId, String> {
    text.parse().ok().and_then(StoreId::new).ok_or_else(|| INVALID_ID.to_owned())
}

/// Error message for an invalid id.
pub(super) const INVALID_ID: &str = "an id is a positive number";

/// Runs the command.
pub(crate) async fn run(
    args: RegionArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let encoding = args.encoding.get();
    match args.command {
        RegionCommand::List { hot: true, limit } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            let regions = scheduler.list_regions(RegionOrder::Load, None, limit).await?;
            if regions.is_empty() {
                kiva_console::output::note("no region has had any load lately");
            }
            show_load(&regions, encoding, out)?;
        }
        RegionCommand::List { hot: false, limit } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            let regions = scheduler.regions(KeyRange::ALL, limit).await?;
            show(&regions, encoding, out)?;
            note_limit(regions.len(), limit);
        }
        RegionCommand::Tree { limit } => {
            let client = connection.connect(connection.options()).await?;
            return region_tree::run(&client, limit, encoding, out).await;
        }
        RegionCommand::Find { key, mode } => {
            let key = Key(encoding.parse(&key).map_err(CliError::usage)?);
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            match scheduler.region_of(&key, mode.into()).await? {
                Some(region) => show(&[region], encoding, out)?,
                None => {
                    return Err(CliError::refused("no region contains this key")
                        .with_hint("start a store: the first one creates the first region"));
                }
            }
        }
        RegionCommand::Show { region } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            match scheduler.describe_region(region).await? {
                Some(found) => describe(&found, encoding, out)?,
                None => {
                    return Err(CliError::refused(format!("no region has the id {region}"))
                        .with_hint("see `kiva ctl region list`"));
                }
            }
        }
        RegionCommand::Why { region } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            for line in scheduler.explain_region(region).await? {
                out.answer(&json!({ "region": region.get(), "reason": line }), || line.clone())?;
            }
        }
        RegionCommand::Split { keys, mode } => {
            let keys = keys.iter().map(|key| encoding.parse(key).map(Key));
            let keys = keys.collect::<Result<Vec<_>, _>>().map_err(CliError::usage)?;
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            let region_ids = scheduler.split(&keys, mode.into()).await?;
            let mut regions = Vec::with_capacity(region_ids.len());
            for region in &region_ids {
                regions.extend(scheduler.region(*region).await?);
            }
            show(&regions, encoding, out)?;
            if region_ids.len() < keys.len() {
                let count = region_ids.len();
                let all = keys.len();
                return Err(CliError::refused(format!(
                    "only {count} of {all} splits are finished"
                ))
                .with_hint(
                    "regions without a leader cannot be split: see `kiva ctl region list`",
                ));
            }
        }
        RegionCommand::Merge { region, target } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            scheduler.merge(region, target).await?;
            for _ in 0..MERGE_POLLS_MAX {
                if scheduler.region(region).await?.is_none() {
                    show(&Vec::from_iter(scheduler.region(target).await?), encoding, out)?;
                    return Ok(ExitStatus::Done);
                }
                tokio::time::sleep(MERGE_POLL_INTERVAL).await;
            }
            return Err(CliError::refused(format!("region {region} is not merged yet"))
                .with_hint("a merge needs all replicas: see `kiva ctl region show`"));
        }
        RegionCommand::Scatter { regions } => {
            let scheduler = connection.connect(connection.options()).await?.scheduler();
            let regions = if regions.is_empty() {
                let all = scheduler.regions(KeyRange::ALL, usize::MAX).await?;
                all.iter().map(|found| found.region.id).collect()
            } else {
                regions
            };
            let percentage = scheduler.scatter(&regions).await?;
            let count = regions.len();
            if out.is_json() {
                out.object(&json!({ "regions": count, "percentage": percentage }))?;
            } else {
                let regions = counted(count as u64, "region");
                out.line(&format!("{percentage} % of {regions} are being scattered"))?;
            }
            if percentage < 100 {
                return Err(CliError::refused("some regions have no leader, or another operator")
                    .with_hint("see `kiva ctl operator list`, and retry"));
            }
        }
        RegionCommand::TransferLeader(peer_args) => {
            add_operator(OperatorKind::TransferLeader, peer_args, connection, out).await?;
        }
        RegionCommand::AddPeer(peer_args) => {
            add_operator(OperatorKind::AddPeer, peer_args, connection, out).await?
        }
        RegionCommand::RemovePeer(peer_args) => {
            add_operator(OperatorKind::RemovePeer, peer_args, connection, out).await?
        }
        RegionCommand::Salvage(args) => {
            return salvage::region::run(&args, connection, encoding, out).await;
        }
        RegionCommand::Check { region } => {
            let client = connection.connect(connection.options()).await?;
            let regions = match region {
                Some(region) => vec![region],
                None => {
                    let all = client.scheduler().regions(KeyRange::ALL, usize::MAX).await?;
                    all.iter().map(|found| found.region.id).collect()
                }
            };
            return region_check::run(&client, &regions, out).await;
        }
    }
    Ok(ExitStatus::Done)
}

/// Interval and number of checks for the end of a merge, five seconds in total.
const MERGE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const MERGE_POLLS_MAX: usize = 100;

/// Starts an operator and prints it. The operator continues in the background.
async fn add_operator(
    kind: OperatorKind,
    peer_args: PeerArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<(), CliError> {
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let operator = scheduler.add_operator(kind, peer_args.region, peer_args.store).await?;
    operator::show(&[operator], out)
}

/// Prints the details of a region.
fn describe(found: &RegionDetail, encoding: Encoding, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        out.object(&DetailLine(found))?;
        return Ok(());
    }
    show(std::slice::from_ref(&found.info), encoding, out)?;
    let down = found.down.iter().map(|(down, since)| format!("{} ({since:?})", peer(down)));
    let list =
        |peers: Vec<String>| if peers.is_empty() { "none".to_owned() } else { peers.join(" ") };
    out.line("")?;
    out.line(&format!("down      {}", list(down.collect())))?;
    out.line(&format!("pending   {}", list(found.pending.iter().map(peer).collect())))?;
    let size = thousands(found.size_bytes);
    let keys = counted(found.keys, "key");
    out.line(&format!("size      about {size} bytes, {keys}"))?;
    let reads = thousands(found.load.keys_read);
    let writes = thousands(found.load.keys_written);
    out.line(&format!("load      {reads} reads/s, {writes} writes/s"))?;
    let doing = found.operator.as_ref().map_or("none".to_owned(), operator::summary);
    out.line(&format!("operator  {doing}"))?;
    Ok(())
}

fn show(regions: &[RegionInfo], encoding: Encoding, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        for region in regions {
            out.object(&RegionLine(region))?;
        }
        return Ok(());
    }
    let mut table = Table::new(&["id", "start", "end", "epoch", "leader", "peers"]);
    for RegionInfo { region, leader } in regions {
        let peers: Vec<_> = region.peers.iter().map(peer).collect();
        table.row([
            region.id.to_string(),
            bound(region.range.start(), "-∞", encoding),
            bound(region.range.end(), "+∞", encoding),
            format!("{}:{}", region.epoch.conf_ver, region.epoch.version),
            leader.as_ref().map_or_else(|| "none".to_owned(), peer),
            peers.join(" "),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// Prints the load of regions.
fn show_load(
    regions: &[RegionDetail],
    encoding: Encoding,
    out: &mut Output,
) -> Result<(), CliError> {
    if out.is_json() {
        for region in regions {
            out.object(&DetailLine(region))?;
        }
        return Ok(());
    }
    let names = ["id", "start", "end", "reads/s", "writes/s", "written bytes/s", "leader"];
    let mut table = Table::new(&names);
    for RegionDetail { info, load, .. } in regions {
        let range = &info.region.range;
        table.row([
            info.region.id.to_string(),
            bound(range.start(), "-∞", encoding),
            bound(range.end(), "+∞", encoding),
            thousands(load.keys_read),
            thousands(load.keys_written),
            thousands(load.bytes_written),
            info.leader.as_ref().map_or_else(|| "none".to_owned(), peer),
        ]);
    }
    out.table(&table)?;
    Ok(())
}

/// Formats the bound of a range, or its symbol for unbounded.
pub(super) fn bound(bytes: &[u8], unbounded: &str, encoding: Encoding) -> String {
    if bytes.is_empty() { unbounded.to_owned() } else { encoding.show(bytes) }
}

/// Formats a peer as `peer@store`, with a mark for learners.
pub(super) fn peer(peer: &Peer) -> String {
    format!("{}@{}{}", peer.id, peer.store, role(peer))
}

/// Returns the mark of a learner.
pub(super) fn role(peer: &Peer) -> &'static str {
    match peer.role {
        PeerRole::Voter => "",
        PeerRole::Learner => " (learner)",
    }
}

/// Returns the JSON object of a peer.
pub(super) fn peer_object(peer: &Peer) -> Value {
    json!({
        "id": peer.id.get(),
        "store": peer.store.get(),
        "is_learner": peer.role == PeerRole::Learner,
    })
}

/// JSON object of a region.
struct RegionLine<'a>(&'a RegionInfo);

impl RegionLine<'_> {
    fn serialize_into<M: SerializeMap>(&self, map: &mut M) -> Result<(), M::Error> {
        let RegionInfo { region, leader } = self.0;
        let peers: Vec<_> = region.peers.iter().map(peer_object).collect();
        let epoch = json!({
            "conf_ver": region.epoch.conf_ver,
            "version": region.epoch.version,
        });
        map.serialize_entry("id", &region.id.get())?;
        serialize_bytes(map, "start", region.range.start())?;
        serialize_bytes(map, "end", region.range.end())?;
        map.serialize_entry("epoch", &epoch)?;
        map.serialize_entry("leader", &leader.as_ref().map(peer_object))?;
        map.serialize_entry("peers", &peers)
    }
}

impl Serialize for RegionLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        self.serialize_into(&mut map)?;
        map.end()
    }
}

/// JSON object with the details of a region.
pub(super) struct DetailLine<'a>(pub(super) &'a RegionDetail);

impl Serialize for DetailLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let found = self.0;
        let down = |(down, since): &(Peer, Duration)| {
            let peer = peer_object(down);
            json!({ "peer": peer, "seconds": since.as_secs() })
        };
        let mut map = serializer.serialize_map(None)?;
        RegionLine(&found.info).serialize_into(&mut map)?;
        map.serialize_entry("term", &found.term.0)?;
        map.serialize_entry("down", &found.down.iter().map(down).collect::<Vec<_>>())?;
        let pending: Vec<_> = found.pending.iter().map(peer_object).collect();
        map.serialize_entry("pending", &pending)?;
        map.serialize_entry("approximate_size", &found.size_bytes)?;
        map.serialize_entry("approximate_keys", &found.keys)?;
        let load = json!({
            "keys_read": found.load.keys_read,
            "bytes_read": found.load.bytes_read,
            "keys_written": found.load.keys_written,
            "bytes_written": found.load.bytes_written,
        });
        map.serialize_entry("load", &load)?;
        map.serialize_entry("operator", &found.operator.as_ref().map(operator::object))?;
        map.end()
    }
}
