//! Scan of a segment: by its footer if it is valid, otherwise record by record.

use bytes::Bytes;
use kiva_base::RegionId;
use kiva_raft::Index;

use crate::disk::DiskFile;
use crate::footer_copy::FooterCopy;
use crate::format::{
    self, ALIGN, DirectoryItem, DirectoryItems, FooterEntry, RECORD_HEADER, RecordHeader,
    RecordKind, SEGMENT_HEADER, TRAILER, Trailer,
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
    /// Decodes the entries of a footer; `None` if one is invalid.
    pub(crate) fn all_of_footer(mut footer: Bytes) -> Option<Vec<Self>> {
        let mut records = Vec::new();
        while !footer.is_empty() {
            let FooterEntry { offset, payload_size, directory } =
                format::decode_footer_entry(&mut footer)?;
            indexing::is_valid(&directory, payload_size).then_some(())?;
            records.push(Self { offset: offset as usize, header: None, directory, payload_size });
        }
        Some(records)
    }

    /// Returns the record with a verified header at an offset.
    pub(crate) fn at(bytes: &Bytes, offset: usize, header: RecordHeader) -> Self {
        let start = offset + RECORD_HEADER;
        let directory = bytes.slice(start..start + header.directory_size as usize);
        Self { offset, header: Some(header), directory, payload_size: header.payload_size }
    }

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

impl Trailer {
    /// Reads the trailer of a segment. Returns `None` if it is missing or invalid.
    pub(crate) fn read(file: &dyn DiskFile, size: u64, segment: u32) -> Option<Self> {
        let mut bytes = [0; TRAILER];
        file.read_at(size.checked_sub(TRAILER as u64)?, &mut bytes).ok()?;
        Self::decode(&bytes, segment)
    }
}

impl SegmentScan {
    /// Reads the footer of a segment. Returns `None` if it is missing or invalid.
    pub(crate) fn footer(file: &dyn DiskFile, size: u64, segment: u32) -> Option<Self> {
        let trailer = Trailer::read(file, size, segment)?;
        let mut bytes = vec![0; trailer.size as usize];
        file.read_at(u64::from(trailer.footer), &mut bytes).ok()?;
        let offset = trailer.footer as usize;
        let header = RecordHeader::decode(&bytes, segment, offset)?;
        let end = RECORD_HEADER + header.directory_size as usize;
        (header.kind == RecordKind::Footer).then_some(())?;
        Some(Self {
            records: ScannedRecord::all_of_footer(Bytes::from(bytes).slice(RECORD_HEADER..end))?,
            unreadable: Vec::new(),
            end: offset + header.size(),
            is_sealed: true,
            incarnation: header.incarnation,
            synced: header.synced,
            base: header.position.checked_sub(offset as u64),
        })
    }

    /// Takes the first records from the copy of the footer if some cannot be read. Returns true
    /// then.
    pub(crate) fn complete(&mut self, bytes: &Bytes, segment: u32, copy: FooterCopy) -> bool {
        let Some(last) = copy.last else { return false };
        let upto = last.upto as usize;
        let is_needed = self.unreadable.first().map_or(self.end, |range| range.0) < upto;
        if is_needed {
            let rest = Self::records_from(bytes, segment, upto, last.incarnation);
            let records = copy.records.into_iter().chain(rest.records).collect();
            *self = Self { records, ..rest };
        }
        self.base = Some(last.base);
        self.synced = self.synced.max(last.base.saturating_add(upto as u64));
        self.incarnation = self.incarnation.max(last.incarnation);
        is_needed
    }

    /// Scans a segment record by record, and searches for the next valid one after a bad one.
    pub(crate) fn records(bytes: &Bytes, segment: u32) -> Self {
        Self::records_from(bytes, segment, SEGMENT_HEADER, 0)
    }

    /// Does the same from an offset, before which there are records of the incarnation `newest`.
    fn records_from(bytes: &Bytes, segment: u32, mut offset: usize, mut newest: u32) -> Self {
        let mut scan = Self { end: offset, ..Self::default() };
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
            let record = ScannedRecord::at(bytes, offset, header);
            let is_batch = header.kind == RecordKind::Batch;
            // An older incarnation after a newer one is the rest of a truncated tail, and must not
            // come back.
            if header.incarnation < newest
                || (is_batch && !indexing::is_valid(&record.directory, header.payload_size))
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
                scan.records.push(record);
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
