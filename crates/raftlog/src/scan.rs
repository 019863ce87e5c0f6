//! Scan of a segment: by its footer if it is valid, otherwise record by record.

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_raft::Index;

use crate::disk::DiskFile;
use crate::format::{
    self, ALIGN, DirectoryItem, DirectoryItems, RECORD_HEADER, RecordHeader, RecordKind,
    SEGMENT_HEADER, TRAILER, Trailer,
};
use crate::indexing;
use crate::writer::footer_size;

/// Record with an intact directory.
pub(crate) struct ScannedRecord {
    /// Offset in the segment.
    pub(crate) offset: usize,
    /// Unknown for records listed in a footer.
    pub(crate) header: Option<RecordHeader>,
    pub(crate) directory: Bytes,
    pub(crate) payload_size: u32,
}

impl ScannedRecord {
    /// Returns the offset of the payloads in the segment.
    pub(crate) fn payload_at(&self) -> usize {
        self.offset + RECORD_HEADER + self.directory.len()
    }
}

/// Contents of a segment.
#[derive(Default)]
pub(crate) struct SegmentScan {
    /// Records in order.
    pub(crate) records: Vec<ScannedRecord>,
    /// Byte ranges between valid records that hold none.
    pub(crate) unreadable: Vec<(usize, usize)>,
    /// End of the last valid record, including the footer.
    pub(crate) end: usize,
    /// True if the last record is the footer.
    pub(crate) is_sealed: bool,
    /// Largest incarnation of all records, including those of a truncated tail.
    pub(crate) incarnation: u32,
    /// Largest durable position stated by any record.
    pub(crate) synced: u64,
    /// Log position of the first byte, derived from the records.
    pub(crate) base: Option<u64>,
}

impl SegmentScan {
    /// Reads the footer of a segment. Returns `None` if it is missing or invalid.
    pub(crate) fn footer(file: &dyn DiskFile, size: u64, segment: u32) -> Option<Self> {
        let mut trailer = [0; TRAILER];
        file.read_at(size.checked_sub(TRAILER as u64)?, &mut trailer).ok()?;
        let trailer = Trailer::decode(&trailer, segment)?;
        let mut bytes = vec![0; trailer.size as usize];
        file.read_at(u64::from(trailer.footer), &mut bytes).ok()?;
        let offset = trailer.footer as usize;
        let header = RecordHeader::decode(&bytes, segment, offset)?;
        let end = RECORD_HEADER + header.directory_size as usize;
        let mut footer = Bytes::from(bytes).slice(RECORD_HEADER..end);
        let mut scan = Self {
            end: offset + header.size(),
            is_sealed: true,
            incarnation: header.incarnation,
            synced: header.synced,
            base: header.position.checked_sub(offset as u64),
            ..Self::default()
        };
        if header.kind != RecordKind::Footer {
            return None;
        }
        while !footer.is_empty() {
            let entry = format::decode_footer_entry(&mut footer)?;
            if !indexing::is_valid(&entry.directory, entry.payload_size) {
                return None;
            }
            scan.records.push(ScannedRecord {
                offset: entry.offset as usize,
                header: None,
                directory: entry.directory,
                payload_size: entry.payload_size,
            });
        }
        Some(scan)
    }

    /// Scans a segment record by record, and searches for the next valid one after a bad one.
    pub(crate) fn records(bytes: &Bytes, segment: u32) -> Self {
        let mut scan = Self { end: SEGMENT_HEADER, ..Self::default() };
        let mut newest = 0;
        let mut offset = SEGMENT_HEADER;
        while offset + RECORD_HEADER <= bytes.len() {
            // The scan goes on after bad bytes: only a later record can tell if they were durable
            // once.
            let Some(header) = RecordHeader::decode(&bytes[offset..], segment, offset) else {
                offset += ALIGN;
                continue;
            };
            // Records of a truncated tail still state correct durable positions.
            scan.synced = scan.synced.max(header.synced);
            scan.incarnation = scan.incarnation.max(header.incarnation);
            let directory = offset + RECORD_HEADER;
            let directory = bytes.slice(directory..directory + header.directory_size as usize);
            let is_batch = header.kind == RecordKind::Batch;
            // An older incarnation after a newer one is the rest of a truncated tail, and must not
            // come back.
            if header.incarnation < newest
                || (is_batch && !indexing::is_valid(&directory, header.payload_size))
            {
                offset += ALIGN;
                continue;
            }
            newest = header.incarnation;
            scan.base = scan.base.or(header.position.checked_sub(offset as u64));
            if offset > scan.end {
                scan.unreadable.push((scan.end, offset));
            }
            offset += header.size();
            scan.end = offset;
            scan.is_sealed = !is_batch;
            if is_batch {
                let offset = offset - header.size();
                let payload_size = header.payload_size;
                scan.records.push(ScannedRecord {
                    offset,
                    header: Some(header),
                    directory,
                    payload_size,
                });
            } else {
                break;
            }
        }
        scan
    }

    /// Sets the known end of the segment. Bytes before it without a record are unreadable, except
    /// the footer: it is redundant if all records are there.
    pub(crate) fn set_end(&mut self, end: usize) {
        if self.is_sealed || self.end >= end {
            return;
        }
        let footer: usize = self
            .records
            .iter()
            .filter(|record| !record.directory.is_empty())
            .map(|record| format::FOOTER_ENTRY + record.directory.len())
            .sum();
        if !self.unreadable.is_empty() || self.end + footer_size(footer) != end {
            self.unreadable.push((self.end, end));
        }
        self.end = end;
    }
}

/// Entry that fails its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct CorruptEntry {
    pub(crate) region: RegionId,
    pub(crate) index: Index,
    /// Offset of the payload in the segment.
    pub(crate) offset: u32,
}

/// Verifies the payload checksums of a record.
pub(crate) fn corrupt_entries(bytes: &[u8], record: &ScannedRecord) -> Vec<CorruptEntry> {
    let mut bad = Vec::new();
    let mut at = record.payload_at();
    for item in DirectoryItems::new(&record.directory) {
        let Ok(DirectoryItem::Region(item, runs)) = item else { continue };
        for (index, slot) in runs {
            let size = slot.size as usize;
            let body = bytes.get(at..at + size);
            let is_good = |body| size == 0 || crc32fast::hash(body) == slot.checksum;
            if !body.is_some_and(is_good) {
                bad.push(CorruptEntry { region: item.region, index, offset: at as u32 });
            }
            at += size;
        }
    }
    bad
}
