//! Inspection of a log on disk, for administrators.

use std::fmt;

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_raft::{EntryId, HardState, Index};

use crate::disk::Disk;
use crate::format::{DirectoryItem, DirectoryItems, EntryKind};
use crate::scan::{ScannedRecord, corrupt_entries};
use crate::{Damage, LogOpenError, Position, Tombstone, UnreadableRange, recover};

/// Record found by [`inspect`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InspectedRecord {
    /// Segment number.
    pub segment: u32,
    /// Offset in the segment.
    pub offset: u64,
    /// Size of the payloads in bytes.
    pub payload_bytes: u64,
    /// Position in the log.
    pub position: Position,
    /// Durable position when the record was written.
    pub synced: Position,
    /// Number of times the log had been opened.
    pub incarnation: u32,
    /// Items of the record; a mark has none.
    pub items: Vec<InspectedItem>,
    /// Entries that fail their checksum.
    pub corrupt: Vec<(RegionId, Index)>,
}

/// Item of a record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum InspectedItem {
    /// State and entries of a region.
    Region {
        /// Region id.
        region: RegionId,
        /// Sequence number of the item in its region.
        sequence: u32,
        /// Reset: the log continues after this entry.
        start: Option<EntryId>,
        /// Term, vote and commit index.
        hard_state: Option<HardState>,
        /// Entry before the first live one, if GC rewrote the item.
        rewritten_start: Option<EntryId>,
        /// Lost data.
        damage: Option<Damage>,
        /// True if the region was removed.
        is_removed: bool,
        /// Runs of entries.
        runs: Vec<InspectedRun>,
    },
    /// Identity of the store.
    Ident(Bytes),
    /// All segments up to this one are obsolete.
    Dropped(u32),
    /// Tombstone of a region; `None` clears it.
    Tombstone(RegionId, Option<Tombstone>),
}

/// Consecutive entries in a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InspectedRun {
    /// First entry.
    pub first: EntryId,
    /// Last entry.
    pub last: EntryId,
    /// Size of the payloads in bytes.
    pub bytes: u64,
    /// Number of membership changes.
    pub membership_changes: usize,
    /// Number of entries that were lost before they were rewritten here.
    pub lost: usize,
}

/// Summary of an inspected log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Inspection {
    /// Segments in use.
    pub segments: u64,
    /// Valid records.
    pub records: u64,
    /// Entries in these records, including replaced and compacted ones.
    pub entries: u64,
    /// Entries that fail their checksum.
    pub corrupt_entries: u64,
    /// End of the readable log.
    pub end: Position,
    /// Largest durable position stated in the log: bad bytes below it are damage, above it the torn
    /// end of a crash.
    pub known_durable: Position,
    /// Position below which the directory of every record has a second copy.
    pub copied: Position,
    /// Ranges between records that hold none.
    pub unreadable: Vec<UnreadableRange>,
}

/// Reads the log on `disk`, record by record. Changes nothing. The store must not run: a write in
/// progress looks torn.
pub fn inspect(
    disk: &dyn Disk,
    visit: &mut dyn FnMut(InspectedRecord),
) -> Result<Inspection, LogOpenError> {
    let mut files = recover::read_files(disk)?;
    files.set_ends()?;
    let mut inspection = Inspection::default();
    let last = files.used.keys().next_back().copied();
    for (number, used) in &mut files.used {
        let end = used.scan.end;
        used.read_records()?;
        if Some(*number) != last {
            used.scan.set_end(end);
        }
        let bytes = used.bytes.take().unwrap_or_default();
        inspection.segments += 1;
        inspection.end = Position(used.base() + used.scan.end as u64);
        inspection.copied = Position(used.base() + u64::from(used.footer_copy().extent.upto));
        inspection.known_durable =
            inspection.known_durable.max(inspection.copied).max(Position(used.scan.synced));
        for (start, end) in &used.scan.unreadable {
            let start = *start as u64;
            let end = Some(*end as u64);
            inspection.unreadable.push(UnreadableRange { segment: *number, start, end });
        }
        for record in &used.scan.records {
            let inspected = inspect_record(*number, used.base(), record, &bytes);
            inspection.records += 1;
            inspection.corrupt_entries += inspected.corrupt.len() as u64;
            inspection.entries += inspected.entries();
            visit(inspected);
        }
    }
    Ok(inspection)
}

fn inspect_record(
    segment: u32,
    base: u64,
    record: &ScannedRecord,
    bytes: &[u8],
) -> InspectedRecord {
    let header = record.header.as_ref();
    let bad = corrupt_entries(bytes, record);
    InspectedRecord {
        segment,
        offset: record.offset as u64,
        payload_bytes: u64::from(record.payload_size),
        position: Position(base + record.offset as u64),
        synced: Position(header.map_or(0, |header| header.synced)),
        incarnation: header.map_or(0, |header| header.incarnation),
        items: DirectoryItems::new(&record.directory)
            .filter_map(|item| Some(item.ok()?.into()))
            .collect(),
        corrupt: bad.iter().map(|bad| (bad.region, bad.index)).collect(),
    }
}

impl From<DirectoryItem<'_>> for InspectedItem {
    fn from(item: DirectoryItem<'_>) -> Self {
        match item {
            DirectoryItem::Ident(ident) => Self::Ident(Bytes::copy_from_slice(ident)),
            DirectoryItem::Dropped(segment) => Self::Dropped(segment),
            DirectoryItem::Tombstone(region, tombstone) => Self::Tombstone(region, tombstone),
            DirectoryItem::Region(item, entries) => {
                let mut runs: Vec<InspectedRun> = Vec::new();
                for (index, slot) in entries {
                    let id = EntryId::new(slot.term, index);
                    let bytes = u64::from(slot.size);
                    let membership_changes = usize::from(slot.kind == EntryKind::Membership);
                    let lost = usize::from(slot.kind == EntryKind::Lost);
                    match runs.last_mut() {
                        Some(run) if run.last.index.next() == index => {
                            run.last = id;
                            run.bytes += bytes;
                            run.membership_changes += membership_changes;
                            run.lost += lost;
                        }
                        _ => {
                            runs.push(InspectedRun {
                                first: id,
                                last: id,
                                bytes,
                                membership_changes,
                                lost,
                            });
                        }
                    }
                }
                Self::Region {
                    region: item.region,
                    sequence: item.sequence,
                    start: item.start,
                    hard_state: item.hard_state,
                    rewritten_start: item.rewritten_start,
                    damage: item.damage,
                    is_removed: item.is_removed,
                    runs,
                }
            }
        }
    }
}

impl InspectedRecord {
    fn entries(&self) -> u64 {
        let runs = self.items.iter().flat_map(|item| match item {
            InspectedItem::Region { runs, .. } => runs.as_slice(),
            _ => &[],
        });
        runs.map(|run| run.last.index.since(run.first.index) + 1).sum()
    }
}

/// Formats one line for the record, and one for each item.
impl fmt::Display for InspectedRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { segment, offset, payload_bytes, position, synced, incarnation, .. } = self;
        write!(f, "segment {segment} at {offset}: position {position}, {payload_bytes} bytes")?;
        write!(f, ", durable up to {synced}, incarnation {incarnation}")?;
        if self.items.is_empty() {
            write!(f, ", mark")?;
        }
        for item in &self.items {
            write!(f, "\n  {item}")?;
        }
        for (region, index) in &self.corrupt {
            write!(f, "\n  region {region}: entry {index} is DAMAGED")?;
        }
        Ok(())
    }
}

impl fmt::Display for InspectedItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (region, sequence) = match self {
            Self::Ident(ident) => return write!(f, "identity of {} bytes", ident.len()),
            Self::Dropped(segment) => return write!(f, "segments up to {segment} are obsolete"),
            Self::Tombstone(region, None) => return write!(f, "region {region}: no tombstone"),
            Self::Tombstone(region, Some(tombstone)) => {
                let Tombstone { peer_id_max, epoch } = tombstone;
                let conf_ver = epoch.conf_ver;
                let version = epoch.version;
                write!(f, "region {region}: peers up to {peer_id_max} are destroyed")?;
                return write!(f, ", epoch {conf_ver}.{version}");
            }
            Self::Region { region, sequence, .. } => (region, sequence),
        };
        write!(f, "region {region} #{sequence}:")?;
        let Self::Region { start, hard_state, rewritten_start, damage, is_removed, runs, .. } =
            self
        else {
            return Ok(());
        };
        if *is_removed {
            write!(f, " removed")?;
        }
        if let Some(start) = start {
            write!(f, " reset to {start}")?;
        }
        if let Some(HardState { term, vote, commit }) = hard_state {
            write!(f, " term {term}")?;
            if let Some(vote) = vote {
                write!(f, " vote {vote}")?;
            }
            write!(f, " commit {commit}")?;
        }
        if let Some(start) = rewritten_start {
            write!(f, " rewritten, starts after {start}")?;
        }
        if let Some(Damage { index, is_state_lost }) = damage {
            let what = if *is_state_lost { ", votes too" } else { "" };
            write!(f, " lost from {index} on{what}")?;
        }
        for InspectedRun { first, last, bytes, membership_changes, lost } in runs {
            write!(f, " entries {first}..={last} of {bytes} bytes")?;
            if *membership_changes > 0 {
                write!(f, ", {membership_changes} membership changes")?;
            }
            if *lost > 0 {
                write!(f, ", {lost} lost")?;
            }
        }
        Ok(())
    }
}
