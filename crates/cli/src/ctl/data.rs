//! `kiva ctl data`: inspection and salvage of the data of a stopped store.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use kiva_base::{KeyRange, RegionId};
use kiva_console::encoding::{Encoding, EncodingArgs, serialize_bytes};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, thousands};
use kiva_server::inspect::{ApplyState, Cf, Data, RegionRecord};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::json;

use super::region::{bound, parse_region, peer, peer_object};
use super::salvage;
use crate::exit;

/// Flags of `kiva ctl data`.
#[derive(Debug, Args)]
pub(crate) struct DataArgs {
    #[command(subcommand)]
    command: DataCommand,
}

#[derive(Debug, Subcommand)]
enum DataCommand {
    /// Show regions, column families and optionally keys in the data directory of a stopped store
    Inspect(InspectDataArgs),
    /// List the keys that damaged files have cost a stopped store, and make it start again
    Salvage(salvage::SalvageArgs),
}

/// Flags of `kiva ctl data inspect`.
#[derive(Debug, Args)]
#[command(
    after_help = "Works without a running cluster. Reads all data to count it. Keys are shown \
as stored: transactional keys, and all keys of API version 2, are memcomparable (groups of eight \
bytes and a padding byte), followed by a timestamp in the column families value and write.

Examples:
  kiva ctl data inspect --data-dir data/store-0
  kiva ctl data inspect --data-dir data/store-0 --region 2 --keys 20 --cf write"
)]
struct InspectDataArgs {
    /// Data directory of the store
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Only this region
    #[arg(long, value_name = "ID", value_parser = parse_region)]
    region: Option<RegionId>,
    /// Show the first N keys of each column family, with the sizes of their values
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    keys: usize,
    /// Only this column family
    #[arg(long, value_enum, value_name = "FAMILY")]
    cf: Option<CfArg>,
    #[command(flatten)]
    encoding: EncodingArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum CfArg {
    Default,
    Lock,
    Write,
    Value,
    RawDefault,
    RawLock,
    RawWrite,
    Local,
}

impl From<CfArg> for Cf {
    fn from(cf: CfArg) -> Self {
        match cf {
            CfArg::Default => Self::Default,
            CfArg::Lock => Self::Lock,
            CfArg::Write => Self::Write,
            CfArg::Value => Self::Value,
            CfArg::RawDefault => Self::RawDefault,
            CfArg::RawLock => Self::RawLock,
            CfArg::RawWrite => Self::RawWrite,
            CfArg::Local => Self::Local,
        }
    }
}

/// Runs the command.
pub(crate) fn run(args: &DataArgs, out: &mut Output) -> Result<ExitStatus, CliError> {
    match &args.command {
        DataCommand::Inspect(args) => inspect(args, out),
        DataCommand::Salvage(args) => salvage::run(args, out),
    }
}

fn inspect(args: &InspectDataArgs, out: &mut Output) -> Result<ExitStatus, CliError> {
    let encoding = args.encoding.get();
    let data = Data::open(&args.data_dir).map_err(exit::from_inspection)?;
    let ident = data.ident().map_err(exit::from_inspection)?.ok_or_else(|| {
        CliError::refused(format!("{} has no store yet", args.data_dir.display()))
            .with_hint("a store is initialised when it first reaches a scheduler")
    })?;
    out.answer(
        &json!({
            "kind": "store",
            "cluster": ident.cluster.get(),
            "store": ident.store.get(),
            "api_version": ident.api.to_string(),
        }),
        || format!("store {} of cluster {}, API version {}", ident.store, ident.cluster, ident.api),
    )?;
    let mut regions = data.regions().map_err(exit::from_inspection)?;
    let mut range = KeyRange::ALL;
    if let Some(id) = args.region {
        regions.retain(|(record, _)| record.region.id == id);
        let Some((record, _)) = regions.first() else {
            return Err(CliError::refused(format!("region {id} has no data on this store"))
                .with_hint("the Raft log may have its state: kiva ctl log inspect --region"));
        };
        range = record.region.range.clone();
    }
    show_regions(&regions, encoding, out)?;
    // Local records belong to no region.
    let families = Cf::ALL.into_iter().filter(|cf| args.region.is_none() || *cf != Cf::Local);
    let families = families.filter(|cf| args.cf.is_none_or(|name| *cf == Cf::from(name)));
    let families: Vec<_> = families.collect();
    show_families(&data, &families, &range, out)?;
    if args.keys > 0 {
        show_keys(&data, &families, &range, args.keys, encoding, out)?;
    }
    Ok(ExitStatus::Done)
}

fn show_regions(
    regions: &[(RegionRecord, ApplyState)],
    encoding: Encoding,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut table =
        Table::new(&["region", "start", "end", "epoch", "peers", "applied", "truncated"]);
    for found in regions {
        if out.is_json() {
            out.object(&StoredRegionLine(found))?;
            continue;
        }
        let (RegionRecord { region, .. }, state) = found;
        let peers: Vec<_> = region.peers.iter().map(peer).collect();
        table.row([
            region.id.to_string(),
            bound(region.range.start(), "-∞", encoding),
            bound(region.range.end(), "+∞", encoding),
            format!("{}:{}", region.epoch.conf_ver, region.epoch.version),
            peers.join(" "),
            state.applied.to_string(),
            state.truncated.to_string(),
        ]);
    }
    if !out.is_json() {
        out.line("")?;
        out.table(&table)?;
    }
    Ok(())
}

fn show_families(
    data: &Data,
    families: &[Cf],
    range: &KeyRange,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut table = Table::new(&["family", "keys", "key bytes", "value bytes"]);
    for cf in families {
        let found = data.count(*cf, range).map_err(exit::from_inspection)?;
        if out.is_json() {
            out.object(&json!({
                "kind": "family",
                "family": cf.name(),
                "keys": found.pairs,
                "key_bytes": found.key_bytes,
                "value_bytes": found.value_bytes,
            }))?;
            continue;
        }
        let numbers = [found.pairs, found.key_bytes, found.value_bytes].map(thousands);
        table.row([cf.name().to_owned()].into_iter().chain(numbers));
    }
    if !out.is_json() {
        out.line("")?;
        out.table(&table)?;
    }
    Ok(())
}

fn show_keys(
    data: &Data,
    families: &[Cf],
    range: &KeyRange,
    limit: usize,
    encoding: Encoding,
    out: &mut Output,
) -> Result<(), CliError> {
    let mut table = Table::new(&["family", "key", "value bytes"]);
    for cf in families {
        for (key, value) in data.pairs(*cf, range, limit).map_err(exit::from_inspection)? {
            if out.is_json() {
                out.object(&StoredKeyLine {
                    family: cf.name(),
                    key: &key,
                    value_bytes: value.len(),
                })?;
                continue;
            }
            let size = thousands(value.len() as u64);
            table.row([cf.name().to_owned(), encoding.show(&key), size]);
        }
    }
    if !out.is_json() {
        out.line("")?;
        out.table(&table)?;
    }
    Ok(())
}

/// JSON object of a region.
struct StoredRegionLine<'a>(&'a (RegionRecord, ApplyState));

impl Serialize for StoredRegionLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (RegionRecord { region, .. }, state) = self.0;
        let peers: Vec<_> = region.peers.iter().map(peer_object).collect();
        let epoch = json!({
            "conf_ver": region.epoch.conf_ver,
            "version": region.epoch.version,
        });
        let applied = json!({ "term": state.applied.term.0, "index": state.applied.index.0 });
        let truncated = json!({ "term": state.truncated.term.0, "index": state.truncated.index.0 });
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("kind", "region")?;
        map.serialize_entry("id", &region.id.get())?;
        serialize_bytes(&mut map, "start", region.range.start())?;
        serialize_bytes(&mut map, "end", region.range.end())?;
        map.serialize_entry("epoch", &epoch)?;
        map.serialize_entry("peers", &peers)?;
        map.serialize_entry("applied", &applied)?;
        map.serialize_entry("truncated", &truncated)?;
        map.end()
    }
}

/// JSON object of a key.
struct StoredKeyLine<'a> {
    family: &'static str,
    key: &'a [u8],
    value_bytes: usize,
}

impl Serialize for StoredKeyLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("kind", "key")?;
        map.serialize_entry("family", self.family)?;
        serialize_bytes(&mut map, "key", self.key)?;
        map.serialize_entry("value_bytes", &self.value_bytes)?;
        map.end()
    }
}
