//! Salvage: names the keys that damaged files have cost, and gives them up.
//!
//! `kiva ctl data salvage` makes a stopped store start again, and `kiva ctl region salvage` makes
//! running regions readable.

pub(super) mod region;

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use kiva_console::encoding::{Encoding, EncodingArgs, serialize_bytes};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, counted};
use kiva_console::progress;
use kiva_server::inspect::InspectError;
use kiva_server::salvage::{LostEntry, LostKeys, Salvage};
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::json;

use super::delete_range::is_confirmed;
use super::region::bound;
use crate::exit;

/// Flags of `kiva ctl data salvage`.
#[derive(Debug, Args)]
#[command(after_help = "Reads all data and the Raft log, lists the keys and entries that damaged \
or missing files have cost, and asks before it gives any up. Those of a region with other replicas \
are requested after the start. In a region without, the listed keys, and those that a listed entry \
wrote, are afterwards missing or have older values, and a transaction may be visible in part: \
write them again, or restore them. Keys are shown as stored.

Examples:
  kiva ctl data salvage --data-dir data/store-0 --dry-run
  kiva ctl data salvage --data-dir data/store-0 --yes")]
pub(crate) struct SalvageArgs {
    /// Data directory of the store
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Only list the lost keys
    #[arg(long)]
    dry_run: bool,
    /// Skip the confirmation prompt
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    encoding: EncodingArgs,
}

/// Runs the command.
pub(crate) fn run(args: &SalvageArgs, out: &mut Output) -> Result<ExitStatus, CliError> {
    let salvage = Salvage::open(&args.data_dir).map_err(failure)?;
    let bar = progress::over_bytes(Some(salvage.size())).with_message("verifying");
    let lost = salvage.verify(&mut |bytes| bar.inc(bytes));
    bar.finish_and_clear();
    let lost = lost.map_err(failure)?;
    show(&lost, args.encoding.get(), out)?;
    let entries = salvage.verify_log().map_err(failure)?;
    show_entries(&entries, args.encoding.get(), out)?;
    let files = salvage.damaged_files();
    let has_hidden_records = salvage.has_hidden_records();
    let is_intact = lost.is_empty() && entries.is_empty() && files == 0 && !has_hidden_records;
    let is_applied = !is_intact && !args.dry_run;
    let all = Loss { ranges: lost.len(), entries: entries.len(), has_hidden_records };
    let given_up = Loss {
        ranges: lost.iter().filter(|it| !it.is_replicated).count(),
        entries: entries.iter().filter(|it| !it.is_replicated).count(),
        has_hidden_records,
    };
    let mut deleted_values = 0;
    if is_applied {
        if !salvage.can_rebuild() && lost.iter().any(|it| it.is_replicated) {
            return Err(CliError::refused(
                "below cluster version 5, a salvaged replica would differ from the others",
            )
            .with_hint("remove this store, and add an empty one: the others have its data"));
        }
        out.flush()?;
        if !args.yes && given_up != Loss::default() {
            confirm(&format!("give up {given_up}?"))?;
        }
        deleted_values = salvage.apply(&lost, &entries).map_err(failure)?;
    }
    let done = if is_applied { given_up } else { Loss::default() };
    let has_lost_votes = salvage.has_lost_votes();
    let summary = json!({ "kind": "summary", "damaged_files": files, "salvaged": is_applied,
        "given_up": done.ranges, "given_up_entries": done.entries,
        "deleted_values": deleted_values, "has_lost_votes": has_lost_votes,
        "has_hidden_records": has_hidden_records });
    out.answer(&summary, || {
        let outcome = match (is_intact, is_applied) {
            (true, _) if has_lost_votes => "all tables are intact".into(),
            (true, _) => "all data is intact".into(),
            (false, false) => format!("{all} lost; nothing was changed"),
            (false, true) if done == all => {
                format!("{}: start the store", describe(done, deleted_values))
            }
            (false, true) => format!(
                "{}, and marked {} for repair: start the store. If no replica has them, see \
                 `kiva ctl region salvage`",
                describe(done, deleted_values),
                Loss {
                    ranges: all.ranges - done.ranges,
                    entries: all.entries - done.entries,
                    has_hidden_records: false,
                }
            ),
        };
        let emptied = entries.iter().filter(|it| is_applied && !it.is_replicated);
        let regions = BTreeSet::from_iter(emptied.map(|it| it.region.id));
        let sweeps = regions.iter().map(|id| {
            format!("Then run `kiva ctl region salvage {id}`: a commit may lack its value.")
        });
        let lines = [outcome].into_iter().chain(sweeps);
        Vec::from_iter(lines.chain(has_lost_votes.then(|| LOST_VOTES.to_owned()))).join("\n")
    })?;
    Ok(ExitStatus::Done)
}

const LOST_VOTES: &str = "The Raft log has lost records of unknown regions. The store starts with \
its replicas excluded, and their regions replace them. For a region without a majority of other \
replicas, see `kiva ctl recover stores`.";

/// Numbers of key ranges and of log entries.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Loss {
    ranges: usize,
    entries: usize,
    /// True if it includes the records that read errors hide.
    has_hidden_records: bool,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = counted(self.ranges as u64, "range");
        let entries = format!(
            "{} log {}",
            self.entries,
            ["entries", "entry"][usize::from(self.entries == 1)]
        );
        let parts = [
            (self.ranges > 0 || *self == Self::default()).then_some(&*ranges),
            (self.entries > 0).then_some(&*entries),
            self.has_hidden_records.then_some("the log records behind read errors"),
        ];
        f.write_str(&Vec::from_iter(parts.into_iter().flatten()).join(" and "))
    }
}

fn describe(given_up: Loss, deleted_values: u64) -> String {
    match deleted_values {
        0 => format!("gave up {given_up}"),
        count => format!("gave up {given_up} and {}", counted(count, "transactional value")),
    }
}

fn confirm(question: &str) -> Result<(), CliError> {
    let is_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    if is_terminal && is_confirmed(question, &mut io::stdin().lock(), &mut io::stderr().lock())? {
        return Ok(());
    }
    Err(CliError::refused("nothing was changed")
        .with_hint("copy the damaged files, and add --yes to give up the listed keys"))
}

fn failure(error: InspectError) -> CliError {
    match error {
        InspectError::OwnRecordsLost { .. } | InspectError::Meta(_) => CliError::refused(error)
            .with_hint("replace the store by an empty one; without replicas, restore a backup"),
        InspectError::Member { .. } => CliError::refused(error).with_hint(
            "start it, and the other members repair it. The only member continues without a \
             damaged log after `kiva ctl recover member`, and needs a backup for damaged tables",
        ),
        error => exit::from_inspection(error),
    }
}

fn show(lost: &[LostKeys], encoding: Encoding, out: &mut Output) -> Result<(), CliError> {
    if out.is_json() {
        return Ok(lost.iter().try_for_each(|keys| out.object(&LostLine(keys)))?);
    }
    let mut table = Table::new(&["region", "family", "start", "end", "file", "remedy"]);
    for keys in lost {
        table.row([
            keys.region.id.to_string(),
            keys.cf.name().to_owned(),
            bound(keys.range.start(), "-∞", encoding),
            bound(keys.range.end(), "+∞", encoding),
            keys.path.file_name().unwrap_or_default().display().to_string(),
            remedy(keys.is_replicated),
        ]);
    }
    if !lost.is_empty() {
        out.table(&table)?;
    }
    Ok(())
}

fn show_entries(lost: &[LostEntry], encoding: Encoding, out: &mut Output) -> Result<(), CliError> {
    let mut table = Table::new(&["region", "start", "end", "log entry", "term", "remedy"]);
    for LostEntry { region, id, is_replicated } in lost {
        if out.is_json() {
            out.object(&json!({ "kind": "lost_entry", "region": region.id.get(),
                "index": id.index.0, "term": id.term.0, "is_replicated": is_replicated }))?;
        }
        table.row([
            region.id.to_string(),
            bound(region.range.start(), "-∞", encoding),
            bound(region.range.end(), "+∞", encoding),
            id.index.to_string(),
            id.term.to_string(),
            remedy(*is_replicated),
        ]);
    }
    if !lost.is_empty() && !out.is_json() {
        out.table(&table)?;
    }
    Ok(())
}

fn remedy(is_replicated: bool) -> String {
    if is_replicated { "ask other replicas" } else { "none: no good copy" }.into()
}

/// JSON object of a lost range.
struct LostLine<'a>(&'a LostKeys);

impl Serialize for LostLine<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(keys) = self;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("kind", "lost")?;
        map.serialize_entry("region", &keys.region.id.get())?;
        map.serialize_entry("family", keys.cf.name())?;
        serialize_bytes(&mut map, "start", keys.range.start())?;
        serialize_bytes(&mut map, "end", keys.range.end())?;
        map.serialize_entry("file", &keys.path.to_string_lossy())?;
        map.serialize_entry("is_replicated", &keys.is_replicated)?;
        map.end()
    }
}
