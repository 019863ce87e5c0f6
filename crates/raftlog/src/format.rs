//! Encoding of segments: header, records, record directories, footer and trailer.
//!
//! `docs/formats.md` has the layout. Fixed-width numbers are little-endian, the others varints.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use kiva_base::codec::{DecodeError, decode_varint, encode_varint};
use kiva_base::{Epoch, PeerId, RegionId};
use kiva_raft::{EntryId, HardState, Index, NodeId, Term};

use crate::limits::{LOG_BATCH_SIZE_MAX, LOG_FORMAT};
use crate::{Damage, Tombstone, codec};

/// Size of a segment header in bytes.
pub(crate) const SEGMENT_HEADER: usize = 64;
/// Size of a record header in bytes.
pub(crate) const RECORD_HEADER: usize = 40;
/// Size of the trailer in bytes: the last bytes of a segment, with the location of its footer.
pub(crate) const TRAILER: usize = 24;
/// Alignment of records. The scan for the next valid record tries every multiple of it.
pub(crate) const ALIGN: usize = 8;
/// Size of the header of each directory in a footer, in bytes.
pub(crate) const FOOTER_ENTRY: usize = 12;
/// Size of the end of a chunk in the copy of a footer, in bytes.
pub(crate) const CHUNK_END: usize = 28;

const SEGMENT_MAGIC: &[u8; 7] = b"KIVALOG";
const RECORD_MAGIC: [u8; 4] = *b"\xC5rec";
const TRAILER_MAGIC: [u8; 4] = *b"\xC5end";

/// Rounds `size` up to the alignment of records.
pub(crate) const fn aligned(size: usize) -> usize {
    size.next_multiple_of(ALIGN)
}

/// First bytes of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    /// Segment number, as in the file name.
    pub(crate) number: u32,
    /// Log position of the first byte. All lower positions were durable when the header was
    /// written.
    pub(crate) base: u64,
    /// All segments up to this one are obsolete.
    pub(crate) dropped: u32,
}

/// Result of decoding the first bytes of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DecodedHeader {
    /// Valid header, possibly of the segment that the file held before it was recycled.
    Header(SegmentHeader),
    /// Only zeros: prepared, and not used since.
    Zeros,
    /// Header of a newer format than this program supports.
    Newer(u8),
    /// Invalid bytes.
    Bad,
}

impl SegmentHeader {
    /// Encodes the header.
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER] {
        let mut bytes = [0; SEGMENT_HEADER];
        bytes[..7].copy_from_slice(SEGMENT_MAGIC);
        bytes[7] = LOG_FORMAT;
        bytes[12..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.base.to_le_bytes());
        bytes[24..28].copy_from_slice(&self.dropped.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[12..]);
        bytes[8..12].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the first bytes of a file.
    pub(crate) fn decode(bytes: &[u8]) -> DecodedHeader {
        let Some(bytes) = bytes.get(..SEGMENT_HEADER) else { return DecodedHeader::Bad };
        if bytes.iter().all(|&byte| byte == 0) {
            return DecodedHeader::Zeros;
        }
        if bytes[..7] != *SEGMENT_MAGIC {
            return DecodedHeader::Bad;
        }
        // No checksum covers this byte, so no format will differ from ours in just one bit.
        if bytes[7] > LOG_FORMAT && (bytes[7] ^ LOG_FORMAT).count_ones() > 1 {
            return DecodedHeader::Newer(bytes[7]);
        }
        if bytes[7] != LOG_FORMAT || crc32fast::hash(&bytes[12..]) != u32_at(bytes, 8) {
            return DecodedHeader::Bad;
        }
        let number = u32_at(bytes, 12);
        let base = u64_at(bytes, 16);
        let dropped = u32_at(bytes, 24);
        DecodedHeader::Header(Self { number, base, dropped })
    }
}

/// Returns whether these bytes begin like a record.
pub(crate) fn may_be_record(bytes: &[u8]) -> bool {
    bytes.starts_with(&RECORD_MAGIC)
}

/// Kind of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordKind {
    /// Batch. An empty one is a mark: it only states the durable position.
    Batch,
    /// Footer: the directories of all records of the segment. Ends it.
    Footer,
}

/// First bytes of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RecordHeader {
    pub(crate) kind: RecordKind,
    pub(crate) directory_size: u32,
    pub(crate) payload_size: u32,
    /// Log position of the record.
    pub(crate) position: u64,
    /// Position up to which the log was durable when the record was written.
    pub(crate) synced: u64,
    /// Number of times the log had been opened. Records from a truncated tail have a smaller one
    /// than the records before them, and are ignored.
    pub(crate) incarnation: u32,
}

impl RecordHeader {
    /// Returns the size that these first bytes of a record state. Nothing has verified it.
    pub(crate) fn claimed_size(head: &[u8]) -> Option<usize> {
        let head = head.get(..RECORD_HEADER)?;
        Some(aligned(RECORD_HEADER + u32_at(head, 8) as usize + u32_at(head, 12) as usize))
    }

    /// Returns the size of the record in bytes, including padding.
    pub(crate) fn size(&self) -> usize {
        aligned(RECORD_HEADER + self.directory_size as usize + self.payload_size as usize)
    }

    /// Writes the header into the first bytes of `record`, which already has its directory.
    pub(crate) fn encode_into(&self, record: &mut [u8], segment: u32, offset: u32) {
        record[..4].copy_from_slice(&RECORD_MAGIC);
        record[8..12].copy_from_slice(&self.directory_size.to_le_bytes());
        record[12..16].copy_from_slice(&self.payload_size.to_le_bytes());
        record[16..24].copy_from_slice(&self.position.to_le_bytes());
        record[24..32].copy_from_slice(&self.synced.to_le_bytes());
        record[32..36].copy_from_slice(&self.incarnation.to_le_bytes());
        record[36] = match self.kind {
            RecordKind::Batch => 0,
            RecordKind::Footer => 1,
        };
        record[37..40].fill(0);
        let end = RECORD_HEADER + self.directory_size as usize;
        let checksum = checksum_at(segment, offset, &record[8..end]);
        record[4..8].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Decodes the header of the record at `offset` of a segment. Returns `None` unless the record
    /// was written at this offset and its directory is intact. Payloads are not checked.
    pub(crate) fn decode(record: &[u8], segment: u32, offset: usize) -> Option<Self> {
        if record.get(..4)? != RECORD_MAGIC {
            return None;
        }
        let head = record.get(..RECORD_HEADER)?;
        let kind = match head[36] {
            0 => RecordKind::Batch,
            1 => RecordKind::Footer,
            _ => return None,
        };
        let header = Self {
            kind,
            directory_size: u32_at(head, 8),
            payload_size: u32_at(head, 12),
            position: u64_at(head, 16),
            synced: u64_at(head, 24),
            incarnation: u32_at(head, 32),
        };
        record.get(..header.size())?;
        let end = RECORD_HEADER + header.directory_size as usize;
        let checksum = checksum_at(segment, offset as u32, &record[8..end]);
        (checksum == u32_at(head, 4)).then_some(header)
    }
}

fn checksum_at(segment: u32, offset: u32, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    let mut place = [0; 8];
    place[..4].copy_from_slice(&segment.to_le_bytes());
    place[4..].copy_from_slice(&offset.to_le_bytes());
    hasher.update(&place);
    hasher.update(bytes);
    hasher.finalize()
}

/// Last bytes of a full segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Trailer {
    /// Offset of the footer.
    pub(crate) footer: u32,
    /// Size of the footer record in bytes.
    pub(crate) size: u32,
}

impl Trailer {
    /// Encodes the trailer.
    pub(crate) fn encode(&self, segment: u32) -> [u8; TRAILER] {
        let mut bytes = [0; TRAILER];
        bytes[..4].copy_from_slice(&TRAILER_MAGIC);
        bytes[8..12].copy_from_slice(&self.footer.to_le_bytes());
        bytes[12..16].copy_from_slice(&self.size.to_le_bytes());
        bytes[16..20].copy_from_slice(&segment.to_le_bytes());
        let checksum = crc32fast::hash(&bytes[8..]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the last bytes of the file of `segment`.
    pub(crate) fn decode(bytes: &[u8; TRAILER], segment: u32) -> Option<Self> {
        let is_good = bytes[..4] == TRAILER_MAGIC
            && crc32fast::hash(&bytes[8..]) == u32_at(bytes, 4)
            && u32_at(bytes, 16) == segment;
        is_good.then(|| Self { footer: u32_at(bytes, 8), size: u32_at(bytes, 12) })
    }
}

/// Last bytes of a chunk in the [copy of a footer](crate::footer_copy).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ChunkEnd {
    /// Size and checksum of the footer entries before it.
    pub(crate) size: u32,
    pub(crate) checksum: u32,
    /// Offset below which this chunk and the earlier ones list all records, which were durable.
    pub(crate) upto: u32,
    /// Least incarnation of the records from `upto` on.
    pub(crate) incarnation: u32,
    /// See [`SegmentHeader::base`].
    pub(crate) base: u64,
}

impl ChunkEnd {
    /// Encodes it for this offset of a segment.
    pub(crate) fn encode(&self, segment: u32, offset: u32) -> [u8; CHUNK_END] {
        let mut bytes = [0; CHUNK_END];
        let fields = [self.size, self.checksum, self.upto, self.incarnation];
        bytes[4..20].copy_from_slice(fields.map(u32::to_le_bytes).as_flattened());
        bytes[20..].copy_from_slice(&self.base.to_le_bytes());
        let checksum = checksum_at(segment, offset, &bytes[4..]);
        bytes[..4].copy_from_slice(&checksum.to_le_bytes());
        bytes
    }

    /// Decodes the bytes at this offset of a segment.
    pub(crate) fn decode(bytes: &[u8; CHUNK_END], segment: u32, offset: u32) -> Option<Self> {
        let [size, checksum, upto, incarnation] = [4, 8, 12, 16].map(|at| u32_at(bytes, at));
        let end = Self { size, checksum, upto, incarnation, base: u64_at(bytes, 20) };
        (checksum_at(segment, offset, &bytes[4..]) == u32_at(bytes, 0)).then_some(end)
    }
}

/// Appends the header of one record's directory to a footer.
pub(crate) fn encode_footer_entry(
    offset: u32,
    directory_size: u32,
    payload_size: u32,
    out: &mut Vec<u8>,
) {
    for number in [offset, directory_size, payload_size] {
        out.extend_from_slice(&number.to_le_bytes());
    }
}

/// Footer entry of one record: its offset, the size of its payloads, and its directory.
pub(crate) struct FooterEntry {
    pub(crate) offset: u32,
    pub(crate) payload_size: u32,
    pub(crate) directory: Bytes,
}

/// Returns the offset of the record in the first entry of a footer, and the size of that entry.
pub(crate) fn peek_footer_entry(footer: &[u8]) -> Option<(u32, usize)> {
    let head = footer.get(..FOOTER_ENTRY)?;
    Some((u32_at(head, 0), FOOTER_ENTRY + u32_at(head, 4) as usize))
}

/// Decodes the first entry of a footer and removes it.
pub(crate) fn decode_footer_entry(footer: &mut Bytes) -> Option<FooterEntry> {
    let head = footer.get(..FOOTER_ENTRY)?;
    let offset = u32_at(head, 0);
    let size = u32_at(head, 4) as usize;
    let payload_size = u32_at(head, 8);
    if footer.len() < FOOTER_ENTRY + size {
        return None;
    }
    let directory = footer.split_to(FOOTER_ENTRY + size).slice(FOOTER_ENTRY..);
    Some(FooterEntry { offset, payload_size, directory })
}

/// Parts of a region item, as flags and in the order of their encoding.
#[derive(Clone, Copy)]
enum ItemFlag {
    /// Reset: the log is empty and continues after this entry.
    Start = 0x01,
    /// Hard state.
    HardState = 0x02,
    /// Runs of entries.
    Entries = 0x04,
    /// Rewritten by GC: changes the location of data, not the data. Followed by the entry before
    /// the first live one.
    Rewritten = 0x08,
    /// Lost data.
    Damage = 0x10,
    /// Removal of the region.
    Removed = 0x20,
}

impl ItemFlag {
    const fn bit(self) -> u8 {
        self as u8
    }

    const fn bit_if(self, is_there: bool) -> u8 {
        if is_there { self as u8 } else { 0 }
    }
}

/// Kinds of store items: those that belong to no region.
const STORE_IDENT: u8 = 1;
const STORE_DROPPED: u8 = 2;
const STORE_TOMBSTONE: u8 = 3;

/// Kind of an entry: its payload kind, or lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EntryKind {
    /// See [`PayloadKind`](crate::codec::PayloadKind).
    Empty = 0,
    /// See [`PayloadKind`](crate::codec::PayloadKind).
    Command = 1,
    /// See [`PayloadKind`](crate::codec::PayloadKind).
    Membership = 2,
    /// Unreadable entry.
    Lost = 3,
}

impl EntryKind {
    pub(crate) const fn from_bits(bits: u8) -> Self {
        match bits & 3 {
            0 => Self::Empty,
            1 => Self::Command,
            2 => Self::Membership,
            _ => Self::Lost,
        }
    }
}

/// Appends a region item without its entries. Returns the offset of its sequence number, which is
/// filled in when the batch is appended.
pub(crate) fn encode_item(item: &RegionItem, has_entries: bool, out: &mut Vec<u8>) -> usize {
    encode_varint(item.region.get(), out);
    let sections = ItemFlag::Start.bit_if(item.start.is_some())
        | ItemFlag::HardState.bit_if(item.hard_state.is_some())
        | ItemFlag::Entries.bit_if(has_entries)
        | ItemFlag::Rewritten.bit_if(item.rewritten_start.is_some())
        | ItemFlag::Damage.bit_if(item.damage.is_some())
        | ItemFlag::Removed.bit_if(item.is_removed);
    out.push(sections);
    let sequence_at = out.len();
    out.extend_from_slice(&[0; 4]);
    if let Some(start) = item.start {
        codec::encode_entry_id(start, out);
    }
    if let Some(hard_state) = item.hard_state {
        codec::encode_hard_state(hard_state, out);
    }
    if let Some(start) = item.rewritten_start {
        codec::encode_entry_id(start, out);
    }
    if let Some(damage) = item.damage {
        encode_varint(damage.index.0, out);
        out.push(u8::from(damage.is_state_lost));
    }
    sequence_at
}

pub(crate) fn encode_run_count(count: usize, out: &mut Vec<u8>) {
    encode_varint(count as u64, out);
}

pub(crate) fn encode_run(first: EntryId, count: usize, out: &mut Vec<u8>) {
    encode_varint(first.index.0, out);
    encode_varint(first.term.0, out);
    encode_varint(count as u64, out);
}

/// Appends one entry of a run; `before` is the term of the previous entry.
pub(crate) fn encode_slot(before: Term, slot: &RunSlot, out: &mut Vec<u8>) {
    encode_varint(slot.term.0 - before.0, out);
    encode_varint((slot.size as u64) << 2 | slot.kind as u64, out);
    if slot.size > 0 {
        out.extend_from_slice(&slot.checksum.to_le_bytes());
    }
}

pub(crate) fn encode_ident(ident: &[u8], out: &mut Vec<u8>) {
    out.extend_from_slice(&[0, STORE_IDENT]);
    codec::encode_bytes(ident, out);
}

pub(crate) fn encode_dropped(segment: u32, out: &mut Vec<u8>) {
    out.extend_from_slice(&[0, STORE_DROPPED]);
    encode_varint(u64::from(segment), out);
}

/// Appends the tombstone of a region; peer 0 clears it.
pub(crate) fn encode_tombstone(region: RegionId, tombstone: Option<&Tombstone>, out: &mut Vec<u8>) {
    out.extend_from_slice(&[0, STORE_TOMBSTONE]);
    encode_varint(region.get(), out);
    let epoch = tombstone.map_or(Epoch::default(), |tombstone| tombstone.epoch);
    encode_varint(tombstone.map_or(0, |tombstone| tombstone.peer_id_max.get()), out);
    encode_varint(epoch.conf_ver, out);
    encode_varint(epoch.version, out);
}

/// Item of a directory.
#[derive(Clone, Copy, Debug)]
pub(crate) enum DirectoryItem<'a> {
    /// State and entries of a region.
    Region(RegionItem, EntryRuns<'a>),
    /// Identity of the store.
    Ident(&'a [u8]),
    /// All segments up to this one are obsolete.
    Dropped(u32),
    /// Tombstone of a region; `None` clears it.
    Tombstone(RegionId, Option<Tombstone>),
}

/// State of a region in a directory, without its entries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RegionItem {
    pub(crate) region: RegionId,
    /// Number of items of the region since it was created, including this one. Rewritten items do
    /// not count.
    pub(crate) sequence: u32,
    pub(crate) start: Option<EntryId>,
    pub(crate) hard_state: Option<HardState>,
    /// Entry before the first live one, for rewritten items.
    pub(crate) rewritten_start: Option<EntryId>,
    pub(crate) damage: Option<Damage>,
    pub(crate) is_removed: bool,
}

impl RegionItem {
    /// Creates an empty item.
    pub(crate) const fn of(region: RegionId) -> Self {
        Self {
            region,
            sequence: 0,
            start: None,
            hard_state: None,
            rewritten_start: None,
            damage: None,
            is_removed: false,
        }
    }
}

/// Entry in a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RunSlot {
    pub(crate) term: Term,
    pub(crate) kind: EntryKind,
    pub(crate) size: u32,
    pub(crate) checksum: u32,
}

/// Iterator over the items of a directory.
pub(crate) struct DirectoryItems<'a> {
    rest: &'a [u8],
}

impl<'a> DirectoryItems<'a> {
    pub(crate) fn new(directory: &'a [u8]) -> Self {
        Self { rest: directory }
    }
}

impl<'a> Iterator for DirectoryItems<'a> {
    type Item = Result<DirectoryItem<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let item = decode_item(&mut self.rest);
        if item.is_err() {
            self.rest = &[];
        }
        Some(item)
    }
}

const DIRECTORY: &str = "a directory of the log";

fn decode_item<'a>(rest: &mut &'a [u8]) -> Result<DirectoryItem<'a>, DecodeError> {
    let Some(region) = RegionId::new(varint(rest)?) else {
        return match byte(rest)? {
            STORE_IDENT => {
                let size = size(rest)?;
                let (ident, after) = rest.split_at(size);
                *rest = after;
                Ok(DirectoryItem::Ident(ident))
            }
            STORE_DROPPED => Ok(DirectoryItem::Dropped(number(rest)?)),
            STORE_TOMBSTONE => {
                let region = RegionId::new(varint(rest)?);
                let peer_id_max = PeerId::new(varint(rest)?);
                let epoch = Epoch { conf_ver: varint(rest)?, version: varint(rest)? };
                let region = region.ok_or(DecodeError::Malformed(DIRECTORY))?;
                let tombstone = peer_id_max.map(|peer_id_max| Tombstone { peer_id_max, epoch });
                Ok(DirectoryItem::Tombstone(region, tombstone))
            }
            _ => Err(DecodeError::Malformed(DIRECTORY)),
        };
    };
    let sections = byte(rest)?;
    let sequence = fixed(rest)?;
    let has = |section: ItemFlag| sections & section.bit() != 0;
    let start = has(ItemFlag::Start).then(|| entry_id(rest)).transpose()?;
    let hard_state = has(ItemFlag::HardState).then(|| hard_state(rest)).transpose()?;
    let rewritten_start = has(ItemFlag::Rewritten).then(|| entry_id(rest)).transpose()?;
    let damage = has(ItemFlag::Damage).then(|| damage(rest)).transpose()?;
    let is_removed = has(ItemFlag::Removed);
    let runs = if has(ItemFlag::Entries) { EntryRuns::split(rest)? } else { EntryRuns::default() };
    let item =
        RegionItem { region, sequence, start, hard_state, rewritten_start, damage, is_removed };
    Ok(DirectoryItem::Region(item, runs))
}

/// Entries of an item, in the order of their payloads. The encoding has been validated.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntryRuns<'a> {
    rest: &'a [u8],
    /// Number of entries left in the current run, index of the next one, and term of the previous
    /// one.
    left: u64,
    next: Index,
    term: Term,
}

impl<'a> EntryRuns<'a> {
    /// Splits the runs off the front of `rest` and validates them.
    fn split(rest: &mut &'a [u8]) -> Result<Self, DecodeError> {
        let count = varint(rest)?;
        let before = *rest;
        for _ in 0..count {
            let first = varint(rest)?;
            let term = varint(rest)?;
            let count = varint(rest)?;
            first.checked_add(count).ok_or(DecodeError::Malformed(DIRECTORY))?;
            let mut term = Term(term);
            for _ in 0..count {
                term = decode_slot(term, rest)?.term;
            }
        }
        Ok(Self { rest: &before[..before.len() - rest.len()], ..Self::default() })
    }

    fn step(&mut self) -> Result<Option<(Index, RunSlot)>, DecodeError> {
        while self.left == 0 {
            if self.rest.is_empty() {
                return Ok(None);
            }
            let rest = &mut self.rest;
            self.next = Index(varint(rest)?);
            self.term = Term(varint(rest)?);
            self.left = varint(rest)?;
        }
        let slot = decode_slot(self.term, &mut self.rest)?;
        let index = self.next;
        self.left -= 1;
        self.next = index.next();
        self.term = slot.term;
        Ok(Some((index, slot)))
    }
}

impl Iterator for EntryRuns<'_> {
    type Item = (Index, RunSlot);

    fn next(&mut self) -> Option<Self::Item> {
        self.step().expect("validated by `split`")
    }
}

fn decode_slot(before: Term, rest: &mut &[u8]) -> Result<RunSlot, DecodeError> {
    let term = before.0.checked_add(varint(rest)?).ok_or(DecodeError::Malformed(DIRECTORY))?;
    let size_and_kind = varint(rest)?;
    let kind = EntryKind::from_bits(size_and_kind as u8);
    let size = u32::try_from(size_and_kind >> 2).map_err(|_| DecodeError::Malformed(DIRECTORY))?;
    if size as usize > LOG_BATCH_SIZE_MAX {
        return Err(DecodeError::Malformed(DIRECTORY));
    }
    let checksum = if size > 0 { fixed(rest)? } else { 0 };
    Ok(RunSlot { term: Term(term), kind, size, checksum })
}

fn entry_id(rest: &mut &[u8]) -> Result<EntryId, DecodeError> {
    Ok(EntryId::new(Term(varint(rest)?), Index(varint(rest)?)))
}

fn hard_state(rest: &mut &[u8]) -> Result<HardState, DecodeError> {
    let term = Term(varint(rest)?);
    let vote = NodeId::new(varint(rest)?);
    Ok(HardState { term, vote, commit: Index(varint(rest)?) })
}

fn damage(rest: &mut &[u8]) -> Result<Damage, DecodeError> {
    Ok(Damage { index: Index(varint(rest)?), is_state_lost: byte(rest)? != 0 })
}

fn varint(rest: &mut &[u8]) -> Result<u64, DecodeError> {
    let (value, after) = decode_varint(rest)?;
    *rest = after;
    Ok(value)
}

fn number(rest: &mut &[u8]) -> Result<u32, DecodeError> {
    u32::try_from(varint(rest)?).map_err(|_| DecodeError::Malformed(DIRECTORY))
}

/// Decodes a length and checks that as many bytes follow.
fn size(rest: &mut &[u8]) -> Result<usize, DecodeError> {
    let size = usize::try_from(varint(rest)?).map_err(|_| DecodeError::Truncated(DIRECTORY))?;
    if size <= rest.len() { Ok(size) } else { Err(DecodeError::Truncated(DIRECTORY)) }
}

fn byte(rest: &mut &[u8]) -> Result<u8, DecodeError> {
    let (byte, after) = rest.split_first().ok_or(DecodeError::Truncated(DIRECTORY))?;
    *rest = after;
    Ok(*byte)
}

fn fixed(rest: &mut &[u8]) -> Result<u32, DecodeError> {
    let (bytes, after) = rest.split_first_chunk().ok_or(DecodeError::Truncated(DIRECTORY))?;
    *rest = after;
    Ok(u32::from_le_bytes(*bytes))
}

/// Reads four bytes at `at`; the caller has checked the length.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

/// Reads eight bytes at `at`; the caller has checked the length.
fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}
