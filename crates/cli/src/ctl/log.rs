//! `kiva ctl log`: inspection of the Raft log of a stopped store.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kiva_base::RegionId;
use kiva_console::encoding::show_hex;
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, counted, thousands};
use kiva_server::inspect::{
    self, Damage, EntryId, HardState, InspectedItem, InspectedRecord, Inspection, Tombstone,
    UnreadableRange,
};
use serde_json::{Value, json};

use super::region::parse_region;
use crate::exit;

/// Flags of `kiva ctl log`.
#[derive(Debug, Args)]
pub(crate) struct LogArgs {
    #[command(subcommand)]
    command: CtlLogCommand,
}

#[derive(Debug, Subcommand)]
enum CtlLogCommand {
    /// Show the records of the Raft log in the data directory of a stopped store, with a summary
    /// per region
    Inspect(InspectLogArgs),
}

/// Flags of `kiva ctl log inspect`.
#[derive(Debug, Args)]
#[command(
    after_help = "Works without a running cluster and changes nothing. Exits with status 1 if the \
log is damaged; an incomplete write at its end, as after a crash, is no damage.

Entries are shown as term/index. Replaced and obsolete records are shown until their segment is
deleted.

Examples:
  kiva ctl log inspect --data-dir data/store-0 --summary
  kiva ctl log inspect --data-dir data/store-0 --region 2 --json"
)]
struct InspectLogArgs {
    /// Data directory of the store
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Only records of this region
    #[arg(long, value_name = "ID", value_parser = parse_region)]
    region: Option<RegionId>,
    /// Only the summary
    #[arg(long)]
    summary: bool,
}

/// Runs the command.
pub(crate) fn run(args: &LogArgs, out: &mut Output) -> Result<ExitStatus, CliError> {
    let CtlLogCommand::Inspect(args) = &args.command;
    let mut regions = BTreeMap::new();
    let mut offsets = SegmentOffsets::default();
    let mut result = Ok(());
    // The header is printed with the first record, so that an error prints no empty table.
    let mut is_headed = args.summary || out.is_json();
    let inspection = inspect::log(&args.data_dir, &mut |mut record| {
        offsets.note(&record);
        record.items.retain(|item| args.region.is_none_or(|id| region_of(item) == Some(id)));
        record.corrupt.retain(|(region, _)| args.region.is_none_or(|id| id == *region));
        count(&record, &mut regions);
        let is_shown = args.region.is_none() || !record.items.is_empty();
        if !args.summary && is_shown && result.is_ok() {
            if !is_headed {
                is_headed = true;
                result = out.line(&row("position", "segment", "offset", "bytes", "content"));
            }
            if result.is_ok() {
                result = show(&record, out);
            }
        }
    })
    .map_err(exit::from_inspection)?;
    result?;
    summarize(&inspection, &regions, &offsets, out)?;
    match offsets.damaged(&inspection) {
        0 => Ok(ExitStatus::Done),
        count => Err(CliError::refused(format!(
            "the log is damaged in {}",
            counted(count as u64, "place")
        ))
        .with_hint(
            "regions that lost only entries get them from other stores; if the store does not \
             start, replace it by a new one (docs/operations.md)",
        )),
    }
}

/// Positions in the log, which distinguish damage from an incomplete write at the end.
#[derive(Default)]
struct SegmentOffsets {
    /// Log positions of the segments.
    bases: BTreeMap<u32, u64>,
    /// Log positions of records with damaged entries, one for each entry.
    bad: Vec<u64>,
}

impl SegmentOffsets {
    fn note(&mut self, record: &InspectedRecord) {
        self.bases.entry(record.segment).or_insert(record.position.0 - record.offset);
        self.bad.extend(record.corrupt.iter().map(|_| record.position.0));
    }

    /// True if an unreadable part lies below the synced position. Above it, the crash has
    /// interrupted a write.
    fn is_damaged(&self, lost: &UnreadableRange, inspection: &Inspection) -> bool {
        // The position of a segment without a readable record is unknown. The last segment always
        // has one.
        let base = self.bases.get(&lost.segment);
        base.is_none_or(|base| base + lost.start < inspection.known_durable.0)
    }

    fn damaged(&self, inspection: &Inspection) -> usize {
        let bad = self.bad.iter().filter(|position| **position < inspection.known_durable.0);
        let lost = inspection.unreadable.iter().filter(|lost| self.is_damaged(lost, inspection));
        bad.count() + lost.count()
    }
}

/// Summary of the records of one region.
#[derive(Default)]
struct RegionLogSummary {
    entries: u64,
    bytes: u64,
    lowest: Option<EntryId>,
    highest: Option<EntryId>,
    bad: u64,
    hard_state: Option<HardState>,
    tombstone: Option<Tombstone>,
    damage: Option<Damage>,
}

fn region_of(item: &InspectedItem) -> Option<RegionId> {
    match item {
        InspectedItem::Region { region, .. } | InspectedItem::Tombstone(region, _) => Some(*region),
        InspectedItem::Ident(_) | InspectedItem::Dropped(_) => None,
    }
}

fn count(record: &InspectedRecord, regions: &mut BTreeMap<RegionId, RegionLogSummary>) {
    for (region, _) in &record.corrupt {
        regions.entry(*region).or_default().bad += 1;
    }
    for item in &record.items {
        let Some(region) = region_of(item) else { continue };
        let summary = regions.entry(region).or_default();
        match item {
            InspectedItem::Tombstone(_, tombstone) => summary.tombstone = *tombstone,
            InspectedItem::Region { hard_state, damage, runs, .. } => {
                summary.hard_state = hard_state.or(summary.hard_state);
                summary.damage = damage.or(summary.damage);
                for run in runs {
                    summary.entries += run.last.index.since(run.first.index) + 1;
                    summary.bytes += run.bytes;
                    let by_index = |id: &EntryId| id.index;
                    summary.lowest =
                        summary.lowest.into_iter().chain([run.first]).min_by_key(by_index);
                    summary.highest =
                        summary.highest.into_iter().chain([run.last]).max_by_key(by_index);
                }
            }
            InspectedItem::Ident(_) | InspectedItem::Dropped(_) => {}
        }
    }
}

/// Formats a line of the record table. The column widths are fixed, because the log is read only
/// once.
fn row(position: &str, segment: &str, offset: &str, bytes: &str, content: &str) -> String {
    format!("{position:>14}  {segment:>7}  {offset:>9}  {bytes:>9}  {content}")
        .trim_end()
        .to_owned()
}

fn show(record: &InspectedRecord, out: &mut Output) -> io::Result<()> {
    if out.is_json() {
        return out.object(&record_object(record));
    }
    let content = record.items.iter().map(InspectedItem::to_string);
    let bad = record.corrupt.iter();
    let bad = bad.map(|(region, index)| format!("region {region}: entry {index} is DAMAGED"));
    let mut content: Vec<_> = content.chain(bad).collect();
    if content.is_empty() {
        content.push(format!("synced up to {}", record.synced));
    }
    for (number, content) in content.iter().enumerate() {
        let line = match number {
            0 => row(
                &record.position.to_string(),
                &record.segment.to_string(),
                &record.offset.to_string(),
                &record.payload_bytes.to_string(),
                content,
            ),
            _ => row("", "", "", "", content),
        };
        out.line(&line)?;
    }
    Ok(())
}

fn summarize(
    inspection: &Inspection,
    regions: &BTreeMap<RegionId, RegionLogSummary>,
    offsets: &SegmentOffsets,
    out: &mut Output,
) -> io::Result<()> {
    if out.is_json() {
        for (region, summary) in regions {
            out.object(&region_object(*region, summary))?;
        }
        let lost = inspection.unreadable.iter().map(|lost| {
            json!({ "segment": lost.segment, "start": lost.start, "end": lost.end,
                    "is_damaged": offsets.is_damaged(lost, inspection) })
        });
        return out.object(&json!({
            "kind": "log",
            "segments": inspection.segments,
            "records": inspection.records,
            "entries": inspection.entries,
            "bad_entries": inspection.corrupt_entries,
            "end": inspection.end.0,
            "vouched": inspection.known_durable.0,
            "unreadable": lost.collect::<Vec<_>>(),
        }));
    }
    let mut table = Table::new(&[
        "region", "entries", "first", "last", "bytes", "term", "vote", "commit", "remarks",
    ]);
    for (region, summary) in regions {
        let shown = |id: Option<EntryId>| id.map(|id| id.to_string()).unwrap_or_default();
        let state = summary.hard_state.unwrap_or_default();
        table.row([
            region.to_string(),
            thousands(summary.entries),
            shown(summary.lowest),
            shown(summary.highest),
            thousands(summary.bytes),
            state.term.to_string(),
            state.vote.map_or_else(|| "none".to_owned(), |vote| vote.to_string()),
            state.commit.to_string(),
            remarks(summary),
        ]);
    }
    out.line("")?;
    out.table(&table)?;
    out.line("")?;
    let segments = counted(inspection.segments, "segment");
    let records = counted(inspection.records, "record");
    let entries = counted(inspection.entries, "entry");
    out.line(&format!("{segments}, {records}, {entries}"))?;
    out.line(&format!("ends at {}, synced up to {}", inspection.end, inspection.known_durable))?;
    for lost in &inspection.unreadable {
        let kind = if offsets.is_damaged(lost, inspection) {
            "DAMAGED"
        } else {
            "incomplete write after a crash"
        };
        let location = match lost.end {
            Some(end) => format!("bytes {} to {end} of segment {}", lost.start, lost.segment),
            None => format!("segment {}, which is missing", lost.segment),
        };
        out.line(&format!("{kind}: {location}"))?;
    }
    match inspection.corrupt_entries {
        0 => Ok(()),
        bad => out.line(&format!("DAMAGED: {}", counted(bad, "entry"))),
    }
}

fn remarks(summary: &RegionLogSummary) -> String {
    let mut remarks = Vec::new();
    if let Some(Tombstone { peer_id_max, .. }) = &summary.tombstone {
        remarks.push(format!("peers up to {peer_id_max} are destroyed"));
    }
    if let Some(Damage { index, is_state_lost }) = &summary.damage {
        let votes = if *is_state_lost { ", including votes" } else { "" };
        remarks.push(format!("lost from entry {index} on{votes}"));
    }
    if summary.bad > 0 {
        remarks.push(format!("{} DAMAGED", counted(summary.bad, "entry")));
    }
    remarks.join("; ")
}

fn entry(id: EntryId) -> Value {
    json!({ "term": id.term.0, "index": id.index.0 })
}

fn state(state: HardState) -> Value {
    let HardState { term, vote, commit } = state;
    json!({ "term": term.0, "vote": vote.map(|vote| vote.get()), "commit": commit.0 })
}

fn damage(damage: Damage) -> Value {
    json!({ "index": damage.index.0, "is_state_lost": damage.is_state_lost })
}

fn tombstone(tombstone: Tombstone) -> Value {
    let Tombstone { peer_id_max, epoch } = tombstone;
    json!({
        "peer_id_max": peer_id_max.get(),
        "epoch": { "conf_ver": epoch.conf_ver, "version": epoch.version },
    })
}

fn record_object(record: &InspectedRecord) -> Value {
    let bad = record.corrupt.iter();
    let bad = bad.map(|(region, index)| json!({ "region": region.get(), "index": index.0 }));
    json!({
        "kind": "record",
        "position": record.position.0,
        "segment": record.segment,
        "offset": record.offset,
        "bytes": record.payload_bytes,
        "synced": record.synced.0,
        "incarnation": record.incarnation,
        "items": record.items.iter().map(item_object).collect::<Vec<_>>(),
        "bad": bad.collect::<Vec<_>>(),
    })
}

fn item_object(item: &InspectedItem) -> Value {
    match item {
        InspectedItem::Ident(ident) => json!({ "ident_hex": show_hex(ident) }),
        InspectedItem::Dropped(segment) => json!({ "dropped_segments": segment }),
        InspectedItem::Tombstone(region, found) => {
            json!({ "region": region.get(), "tombstone": found.map(tombstone) })
        }
        InspectedItem::Region {
            region,
            sequence,
            start,
            hard_state,
            rewritten_start: repeated,
            damage: lost,
            is_removed,
            runs,
        } => {
            let runs = runs.iter().map(|run| {
                json!({
                    "first": entry(run.first),
                    "last": entry(run.last),
                    "bytes": run.bytes,
                    "memberships": run.membership_changes,
                    "lost": run.lost,
                })
            });
            json!({
                "region": region.get(),
                "sequence": sequence,
                "start": start.map(entry),
                "hard_state": hard_state.map(state),
                "repeated": repeated.map(entry),
                "damage": lost.map(damage),
                "is_removed": is_removed,
                "entries": runs.collect::<Vec<_>>(),
            })
        }
    }
}

fn region_object(region: RegionId, summary: &RegionLogSummary) -> Value {
    json!({
        "kind": "region",
        "region": region.get(),
        "entries": summary.entries,
        "bytes": summary.bytes,
        "lowest": summary.lowest.map(entry),
        "highest": summary.highest.map(entry),
        "hard_state": summary.hard_state.map(state),
        "tombstone": summary.tombstone.map(tombstone),
        "damage": summary.damage.map(damage),
        "bad_entries": summary.bad,
    })
}
