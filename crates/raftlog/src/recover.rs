//! Recovery: reads the log, truncates a torn end and reports damage.
//!
//! 1. Files are classified by their first bytes: in use, or prepared.
//! 2. Full segments are read by their footers, the last one record by record. The durable positions
//!    stated by the records decide which bad bytes are damage, and where the torn end begins. The
//!    [copy of its footer](crate::footer_copy) stands in for damaged directories.
//! 3. Directories are replayed, oldest first.
//! 4. Data above the durable position is written and synced again. It could be read, but after a
//!    failed sync the page cache may show bytes that are not on the disk.
//! 5. A first record states the durable position and the damage. Its incarnation invalidates all
//!    records of a truncated tail.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use bytes::Bytes;
use kiva_base::IgnorePoison;
use kiva_base::map::SeededMap;

use crate::batch::{LogBatch, RewrittenState};
use crate::disk::{Disk, OpenMode};
use crate::disk_space::DiskSpaceMonitor;
use crate::footer_copy::{CopyExtent, FooterCopy};
use crate::format::{
    self, DecodedHeader, DirectoryItem, DirectoryItems, RECORD_HEADER, RecordHeader,
    SEGMENT_HEADER, SegmentHeader, TRAILER, Trailer,
};
use crate::index::{PayloadCursor, RegionIndex};
use crate::limits::{SEGMENT_SIZE_MIN, SEGMENTS_PREPARED_MAX};
use crate::scan::{CorruptEntry, SegmentScan, corrupt_entries};
use crate::segment::{self, PreparedSegment, Segment, SpareSegments};
use crate::shared::{LogCounters, Shared, StoreItems};
use crate::slow_store::SlowStoreDetector;
use crate::writer::SegmentWriter;
use crate::{
    Log, LogOpenError, LogWriteError, OpenedLog, Options, RecoveredRegion, UnreadableRange,
};

/// Unreadable sectors of a segment beyond which the disk counts as away. Each may take seconds.
const BAD_SECTORS_MAX: usize = 16;

/// Segment file in use.
pub(crate) struct SegmentFile {
    prepared: PreparedSegment,
    /// `None` if it is damaged.
    header: Option<SegmentHeader>,
    /// Contents of the file, if all of it was read.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) scan: SegmentScan,
    /// Offsets of the sectors that could not be read, and count as zeros, with the last error.
    failed: Option<(Vec<usize>, io::Error)>,
}

/// Files in the log directory.
#[derive(Default)]
pub(crate) struct LogFiles {
    pub(crate) used: BTreeMap<u32, SegmentFile>,
    /// Prepared files without data.
    unused: Vec<PreparedSegment>,
    /// Numbers of files without data that are too short, or have a bad sector.
    incomplete: Vec<u32>,
}

/// Log as found on the disk.
#[derive(Default)]
pub(crate) struct RecoveredLog {
    pub(crate) used: BTreeMap<u32, SegmentFile>,
    unused: Vec<PreparedSegment>,
    /// Numbers of the files to remove.
    obsolete: Vec<u32>,
    /// All segments up to this one are dropped.
    pub(crate) dropped: u32,
    /// End of the last segment.
    pub(crate) end: usize,
    /// Segments in which a read error may hide records, with that error.
    pub(crate) hiding: Vec<(u32, io::Error)>,
    /// True if those may be the last records. All of their segment then counts as written.
    pub(crate) is_end_hidden: bool,
    /// Largest durable position stated by a record or a segment header.
    known_durable: u64,
    /// Damaged entries of the last segment.
    bad: Vec<CorruptEntry>,
    /// Copy of the last segment's footer.
    copy: CopyExtent,
    /// True if some records are known only from it.
    is_copy_used: bool,
}

/// Opens the log on `disk`.
pub(crate) fn open(disk: Arc<dyn Disk>, options: Options) -> Result<OpenedLog, LogOpenError> {
    // Offsets within a segment have 32 bits.
    let segment_size = options.segment_size.clamp(SEGMENT_SIZE_MIN, u64::from(u32::MAX) / 2);
    let options = Options { segment_size };
    let mut found = read_log(&*disk)?;
    if let Some((number, source)) = found.hiding.drain(..).next() {
        return Err(LogOpenError::HiddenRecords { file: segment::file_name(number), source });
    }

    // Finish the file operations that a crash interrupted.
    let last = found.used.keys().next_back().copied();
    let mut spares =
        SpareSegments { ready: VecDeque::new(), next: last.map_or(1, |last| last + 1) };
    let mut obsolete = std::mem::take(&mut found.obsolete);
    for prepared in found.unused.drain(..) {
        // Prepared files are taken in order, so only those that continue the numbers are of use.
        let is_next = prepared.number == spares.next && last.is_some();
        let is_wanted = spares.ready.len() < SEGMENTS_PREPARED_MAX;
        if !is_next || !is_wanted || prepared.size != options.segment_size {
            obsolete.push(prepared.number);
            continue;
        }
        spares.next += 1;
        spares.ready.push_back(prepared);
    }
    if !obsolete.is_empty() {
        for number in obsolete {
            disk.remove(&segment::file_name(number))?;
        }
        disk.sync_directory()?;
    }
    if last.is_none() {
        let number = spares.next;
        spares.next += 1;
        let prepared = segment::create(&*disk, number, options.segment_size)?;
        let header = SegmentHeader { number, base: 0, dropped: found.dropped };
        prepared.file.write_at(0, &header.encode())?;
        let scan = SegmentScan { end: SEGMENT_HEADER, ..SegmentScan::default() };
        let used = SegmentFile { prepared, header: Some(header), bytes: None, scan, failed: None };
        found.used.insert(number, used);
        found.end = SEGMENT_HEADER;
        found.copy = CopyExtent::default();
    }
    let shared = build_shared(disk, options, spares, &found)?;
    let lost = replay(&shared, &found);
    write_first_record(&shared, &found)?;
    Ok(opened_log(shared, lost))
}

/// Opens the log on `disk` for reading, without any change; `None` if there is none.
pub(crate) fn open_read_only(disk: Arc<dyn Disk>) -> Result<Option<OpenedLog>, LogOpenError> {
    let found = read_log(&*disk)?;
    if found.used.is_empty() {
        return Ok(None);
    }
    let spares = SpareSegments { ready: VecDeque::new(), next: 0 };
    let shared = build_shared(disk, Options::default(), spares, &found)?;
    let lost = replay(&shared, &found);
    shared.fail(io::ErrorKind::ReadOnlyFilesystem.into());
    Ok(Some(OpenedLog { has_hidden_records: !found.hiding.is_empty(), ..opened_log(shared, lost) }))
}

/// Reads the log, and finds its end. Changes nothing.
pub(crate) fn read_log(disk: &dyn Disk) -> Result<RecoveredLog, LogOpenError> {
    let mut files = read_files(disk)?;
    files.set_ends()?;
    let mut found = find_end(files.used);
    // A crash may have kept a dropped file, which must not be replayed.
    let gone = found.used.extract_if(..=found.dropped, |_, _| true).map(|(number, _)| number);
    found.obsolete = gone.chain(files.incomplete).collect();
    found.hiding.retain(|(number, _)| *number > found.dropped);
    Ok(RecoveredLog { unused: files.unused, ..found })
}

/// Reads the log directory. Changes nothing.
pub(crate) fn read_files(disk: &dyn Disk) -> Result<LogFiles, LogOpenError> {
    let mut files = LogFiles::default();
    for name in disk.list()? {
        let Some(number) = segment::file_number(&name) else { continue };
        let file = disk.open(&name, OpenMode::Existing)?;
        let size = file.size()?;
        let mut head = [0; SEGMENT_HEADER + RECORD_HEADER];
        if size < (head.len() + TRAILER) as u64 {
            files.incomplete.push(number);
            continue;
        }
        let decoded = file.read_at(0, &mut head).map(|()| SegmentHeader::decode(&head));
        let copy_base = || FooterCopy::read(&*file, size, number).last.map(|it| it.base);
        let is_begun = || {
            format::may_be_record(&head[SEGMENT_HEADER..])
                || copy_base().is_some()
                || SegmentScan::footer(&*file, size, number).is_some()
        };
        let prepared = PreparedSegment { number, file: Arc::clone(&file), size, is_new: false };
        let header = match decoded.unwrap_or(DecodedHeader::Bad) {
            DecodedHeader::Newer(format) => {
                return Err(LogOpenError::NewerFormat { file: name, format });
            }
            DecodedHeader::Header(header) if header.number == number => Some(header),
            // Recycled, and not written since.
            DecodedHeader::Header(_) => {
                files.unused.push(prepared);
                continue;
            }
            // Zeros in a segment with records are a damaged header.
            DecodedHeader::Zeros if !is_begun() => {
                files.unused.push(prepared);
                continue;
            }
            DecodedHeader::Zeros | DecodedHeader::Bad => None,
        };
        let scan = SegmentScan::default();
        let mut used = SegmentFile { prepared, header, bytes: None, scan, failed: None };
        match SegmentScan::footer(&*file, size, number) {
            Some(scan) => used.scan = scan,
            None => used.read_records()?,
        }
        used.scan.base = used.scan.base.or_else(copy_base);
        if header.is_none() && used.scan.base.is_none() {
            if used.failed.is_none() {
                // The header was torn when the segment began, so nothing in it was durable.
                files.unused.push(used.prepared);
                continue;
            }
            // A segment begins only after the one before it is sealed.
            let previous = files.used.get(&(number - 1));
            let follows_spare = files.unused.last().is_some_and(|it| it.number == number - 1)
                || files.incomplete.last() == Some(&(number - 1));
            if follows_spare || previous.is_some_and(|it| it.sealed_end().is_none()) {
                files.incomplete.push(number);
                continue;
            }
            used.scan.base = previous.and_then(|it| Some(it.base() + it.sealed_end()?));
        }
        files.used.insert(number, used);
    }
    Ok(files)
}

impl SegmentFile {
    /// Returns the log position of the first byte.
    pub(crate) fn base(&self) -> u64 {
        self.header.map(|header| header.base).or(self.scan.base).unwrap_or(0)
    }

    /// Returns the size of the file.
    pub(crate) fn size(&self) -> u64 {
        self.prepared.size
    }

    /// Returns the offset after the footer, if it has one. The trailer vouches for a damaged one.
    fn sealed_end(&self) -> Option<u64> {
        if self.scan.is_sealed {
            return Some(self.scan.end as u64);
        }
        let PreparedSegment { number, file, size, .. } = &self.prepared;
        Trailer::read(&**file, *size, *number).map(|it| u64::from(it.footer) + u64::from(it.size))
    }

    pub(crate) fn footer_copy(&self) -> FooterCopy {
        let PreparedSegment { number, file, size, .. } = &self.prepared;
        FooterCopy::read(&**file, *size, *number)
    }

    /// Scans all records.
    pub(crate) fn read_records(&mut self) -> io::Result<()> {
        let mut bytes = vec![0; self.prepared.size as usize];
        let file = &self.prepared.file;
        self.failed = None;
        if file.read_at(0, &mut bytes).is_err() {
            let size = file.sector_size();
            for (sector, at) in bytes.chunks_mut(size).zip((0..).step_by(size)) {
                let Err(error) = file.read_at(at as u64, sector) else { continue };
                sector.fill(0);
                let mut failed = self.failed.take().map_or(Vec::new(), |(failed, _)| failed);
                if failed.len() == BAD_SECTORS_MAX {
                    return Err(error);
                }
                failed.push(at);
                self.failed = Some((failed, error));
            }
        }
        let bytes = Bytes::from(bytes);
        let base = self.scan.base;
        self.scan = SegmentScan::records(&bytes, self.prepared.number);
        self.scan.base = self.scan.base.or(base);
        self.bytes = Some(bytes);
        Ok(())
    }

    /// Converts to a segment of the log.
    fn segment(&self, end: usize) -> Segment {
        let prepared = PreparedSegment { file: Arc::clone(&self.prepared.file), ..self.prepared };
        Segment::new(prepared, self.base(), end as u64)
    }
}

impl LogFiles {
    /// Sets the end of each segment but the last to the beginning of the next one. The last segment
    /// is scanned even if it has a footer, which may have reached the disk before the records it
    /// lists.
    pub(crate) fn set_ends(&mut self) -> io::Result<()> {
        let bases: Vec<(u32, u64)> =
            self.used.iter().map(|(number, used)| (*number, used.base())).collect();
        for pair in bases.windows(2) {
            let (number, base) = pair[0];
            let (next, end) = pair[1];
            let Some(used) = self.used.get_mut(&number) else { continue };
            let size = used.prepared.size;
            let is_next = next == number + 1 && (base..base + size).contains(&end);
            // Without its successor the end is unknown, and all of the file may have had records.
            used.scan.set_end(if is_next { end - base } else { size } as usize);
        }
        match self.used.values_mut().next_back() {
            Some(last) if last.bytes.is_none() => last.read_records(),
            _ => Ok(()),
        }
    }
}

impl RecoveredLog {
    /// Notes the read errors that may hide records.
    fn find_hidden_records(&mut self) {
        let last = self.used.keys().next_back().copied();
        for (number, used) in &mut self.used {
            let Some((failed, _)) = &used.failed else { continue };
            let scan = &used.scan;
            let durable = self.known_durable.saturating_sub(used.base()) as usize;
            let size = used.prepared.file.sector_size();
            // The checksum of a readable header also covers its directory, in the next sectors.
            let rest = used.bytes.as_ref().and_then(|bytes| bytes.get(scan.end..));
            let next =
                rest.filter(|it| format::may_be_record(it)).and_then(RecordHeader::claimed_size);
            let next_end = scan.end + next.unwrap_or(RECORD_HEADER);
            // Zeros there would pass for the torn end of a crash.
            let is_at_end = |at: &usize| *at + size > durable.min(scan.end) && *at < next_end;
            let is_in_gap = |at: &usize| {
                scan.unreadable.iter().any(|(start, end)| at < end && *start < at + size)
            };
            if Some(*number) == last && failed.iter().any(is_at_end) {
                self.is_end_hidden = true;
                self.known_durable = used.base() + used.size() - TRAILER as u64;
            } else if !failed.iter().any(is_in_gap) {
                continue;
            }
            self.hiding.extend(used.failed.take().map(|(_, error)| (*number, error)));
        }
    }
}

/// Finds the end of the log in the last segment.
fn find_end(used: BTreeMap<u32, SegmentFile>) -> RecoveredLog {
    let mut found = RecoveredLog { used, ..RecoveredLog::default() };
    if let Some(last) = found.used.values_mut().next_back() {
        let copy = last.footer_copy();
        found.copy = copy.extent;
        let bytes = last.bytes.clone().unwrap_or_default();
        found.is_copy_used = last.scan.complete(&bytes, last.prepared.number, copy);
    }
    let headers = found.used.values().filter_map(|used| used.header).map(|header| header.base);
    let records = found.used.values().map(|used| used.scan.synced);
    found.known_durable = headers.chain(records).max().unwrap_or(0);
    found.find_hidden_records();
    if let Some(last) = found.used.values_mut().next_back() {
        let bytes = last.bytes.clone().unwrap_or_default();
        let durable = found.known_durable.saturating_sub(last.base()) as usize;
        let scan = &mut last.scan;
        // Unsynced writes reach the disk in any order, so valid records may follow a hole. The log
        // ends at the first hole above the durable position: nothing after it was acknowledged.
        let torn = scan.unreadable.iter().map(|range| range.0).find(|start| *start >= durable);
        let mut end = torn.unwrap_or(scan.end);
        for record in &scan.records {
            if record.offset >= end {
                break;
            }
            let bad = corrupt_entries(&bytes, record);
            // A bad payload above that position is a torn write too. Below it, the entry may have
            // been acknowledged, and has to be reported as lost.
            if !bad.is_empty() && record.offset >= durable {
                end = record.offset;
                break;
            }
            found.bad.extend(bad);
        }
        if end < scan.end {
            scan.records.retain(|record| record.offset < end);
            scan.unreadable.retain(|range| range.0 < end);
            scan.is_sealed = false;
        }
        // Records that were durable have vanished. Taking the log for a shorter one would let this
        // store forget entries and votes on which others rely.
        if end < durable {
            scan.unreadable.push((end, durable));
            end = durable;
        }
        found.end = end;
    }
    let headers = found.used.values().filter_map(|used| used.header);
    let headers = headers.map(|header| header.dropped).max().unwrap_or(0);
    let records = found.used.values().flat_map(|used| &used.scan.records);
    let items = records.flat_map(|record| DirectoryItems::new(&record.directory));
    let dropped = items.filter_map(|item| match item {
        Ok(DirectoryItem::Dropped(segment)) => Some(segment),
        _ => None,
    });
    found.dropped = dropped.max().unwrap_or(0).max(headers);
    found
}

/// Builds the shared state, with an empty index.
fn build_shared(
    disk: Arc<dyn Disk>,
    options: Options,
    spares: SpareSegments,
    found: &RecoveredLog,
) -> io::Result<Arc<Shared>> {
    let mut segments = BTreeMap::new();
    let (last_number, last) = found.used.last_key_value().expect("there is at least one segment");
    for (number, used) in &found.used {
        let end = if number == last_number { found.end } else { used.scan.end };
        segments.insert(*number, Arc::new(used.segment(end)));
    }
    // Writing goes on in the last segment, whose footer must list its earlier records too.
    let mut footer = Vec::new();
    let mut copy = CopyExtent { footer_bytes: 0, ..found.copy };
    for record in last.scan.records.iter().filter(|record| !record.directory.is_empty()) {
        format::encode_footer_entry(
            record.offset as u32,
            record.directory.len() as u32,
            record.payload_size,
            &mut footer,
        );
        footer.extend_from_slice(&record.directory);
        if record.offset < copy.upto as usize {
            copy.footer_bytes = footer.len();
        }
    }
    // New records overwrite a truncated tail only in part. With a higher number than all of its
    // records, the next scan knows that those after them are stale.
    let incarnation = found.used.values().map(|used| used.scan.incarnation).max().unwrap_or(0);
    let end = last.base() + found.end as u64;
    let writer = SegmentWriter {
        segment: Arc::clone(&segments[last_number]),
        handles: segment::sync_handles(&*disk, *last_number)?,
        offset: found.end as u64,
        zeros_end: 0,
        incarnation: incarnation + 1,
        incarnation_start: end,
        footer,
        copy,
        is_sealed: last.scan.is_sealed,
        known_durable: end,
        data_end: end,
        buffer: Vec::new(),
    };
    Ok(Arc::new(Shared {
        disk,
        options,
        writer: Mutex::new(writer),
        sync_slots: Default::default(),
        durable: AtomicU64::new(end),
        regions: RwLock::new(SeededMap::default()),
        truncations: AtomicU32::new(0),
        segments: RwLock::new(segments),
        spares: Mutex::new(spares),
        store_items: Mutex::new(StoreItems::default()),
        dropped: AtomicU32::new(found.dropped),
        gc_lock: Mutex::default(),
        damage: Mutex::default(),
        poison: OnceLock::new(),
        counters: LogCounters::default(),
        disk_space: DiskSpaceMonitor::default(),
        slow_store: SlowStoreDetector::default(),
    }))
}

/// Replays all directories, oldest first. Returns the unreadable ranges.
fn replay(shared: &Shared, found: &RecoveredLog) -> Vec<UnreadableRange> {
    let mut lost = Vec::new();
    let last = found.used.keys().next_back().copied().unwrap_or(0);
    for number in found.dropped + 1..=last {
        let Some(used) = found.used.get(&number) else {
            lost.push(UnreadableRange { segment: number, start: 0, end: None });
            continue;
        };
        let mut unreadable = used.scan.unreadable.iter().peekable();
        let mut pass = |upto: usize, lost: &mut Vec<UnreadableRange>| {
            while let Some((start, end)) = unreadable.next_if(|range| range.0 < upto) {
                let start = *start as u64;
                let end = Some(*end as u64);
                lost.push(UnreadableRange { segment: number, start, end });
            }
        };
        for record in &used.scan.records {
            pass(record.offset, &mut lost);
            let mut cursor = PayloadCursor { segment: number, offset: record.payload_at() as u32 };
            for item in DirectoryItems::new(&record.directory) {
                let item = item.expect("validated by the scan");
                shared.index_item(item, &mut cursor, lost.len() as u32);
            }
        }
        pass(usize::MAX, &mut lost);
    }
    for bad in &found.bad {
        let region = shared.region(bad.region);
        let slot = region.lock().ignore_poison().slot(bad.index).copied();
        // Unless a later record has replaced or moved the entry.
        if let Some(slot) = slot.filter(|slot| (slot.segment, slot.offset) == (last, bad.offset)) {
            shared.mark_unreadable(bad.region, &region, bad.index, &slot);
        }
    }
    let unsound = found.used.iter().filter(|(_, it)| it.header.is_none() || it.failed.is_some());
    let unsound = unsound.map(|(number, _)| *number).chain(found.is_copy_used.then_some(last));
    // The gap of a missing segment is closed only when the next one is dropped too.
    let closing = lost.iter().filter_map(|range| found.used.range(range.segment..).next());
    for number in unsound.chain(closing.map(|(number, _)| *number)) {
        shared.on_damaged_segment(number);
    }
    shared.damage.lock().ignore_poison().kept.extend(lost.iter().map(|range| range.segment));
    for (id, region) in shared.all_regions() {
        let mut region = region.lock().ignore_poison();
        region.finish_recovery(lost.len() as u32);
        if !region.is_known() {
            // The region was removed, and has no handles yet.
            shared.remove_unknown(id);
        }
    }
    lost
}

/// Makes the recovered data durable and writes the first record.
fn write_first_record(shared: &Shared, found: &RecoveredLog) -> Result<(), LogWriteError> {
    let mut batch = LogBatch::new();
    for (id, region) in shared.all_regions() {
        let region = region.lock().ignore_poison();
        if !region.is_known() {
            continue;
        }
        // The evidence goes away with its segment, or when it is overwritten. A second restart must
        // still know.
        if let Some(damage) = region.lasting_damage() {
            let damage = Some(damage);
            let truncations = region.truncations;
            let state =
                RewrittenState { start: region.start(), hard_state: None, damage, truncations };
            batch.rewrite(id, state, &[]);
        }
    }
    let last = found.used.values().next_back().expect("there is at least one segment");
    let file = &last.prepared.file;
    let written = || {
        if last.header.is_none() {
            let number = last.prepared.number;
            let base = last.base();
            let header = SegmentHeader { number, base, dropped: found.dropped };
            file.write_at(0, &header.encode())?;
        }
        // After a failed sync the page cache may count these bytes as clean, and another sync alone
        // would not write them.
        let rewrite_from = found.known_durable.saturating_sub(last.base()) as usize;
        if let Some(bytes) =
            last.bytes.as_ref().and_then(|bytes| bytes.get(rewrite_from..found.end))
            && !bytes.is_empty()
            && last.header.is_some()
        {
            file.write_at(rewrite_from as u64, bytes)?;
        }
        file.sync()
    };
    written().map_err(|error| shared.fail(error))?;
    let end = if batch.is_empty() { shared.write_mark()? } else { shared.write(&batch)?.end };
    shared.sync(end)
}

fn opened_log(shared: Arc<Shared>, lost: Vec<UnreadableRange>) -> OpenedLog {
    let mut regions = BTreeMap::new();
    let mut damage = BTreeMap::new();
    for (id, region) in shared.all_regions() {
        let region = region.lock().ignore_poison();
        if !region.is_known() {
            continue;
        }
        regions.insert(id, recovered_region(&region));
        damage.extend(region.damage().map(|damage| (id, damage)));
    }
    shared.damage.lock().ignore_poison().regions.extend(damage.keys());
    let store_items = shared.store_items.lock().ignore_poison();
    let ident = store_items.ident.as_ref().map(|(ident, _)| ident.clone());
    let tombstones = &store_items.tombstones;
    let tombstones = tombstones.iter().map(|(id, (tombstone, _))| (*id, *tombstone)).collect();
    drop(store_items);
    let position = shared.durable();
    OpenedLog {
        log: Log { shared },
        regions,
        tombstones,
        ident,
        position,
        damage,
        unreadable: lost,
        has_hidden_records: false,
    }
}

fn recovered_region(region: &RegionIndex) -> RecoveredRegion {
    RecoveredRegion {
        start: region.start(),
        last: region.last(),
        hard_state: region.hard_state,
        damage: region.damage(),
    }
}
