//! [`RegionLog`]: read access to the log of one region.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_base::{IgnorePoison, RegionId};
use kiva_raft::{Entries, Entry, EntryId, HardState, Index, LogError, Term};

use crate::codec::{self, PayloadKind};
use crate::format::EntryKind;
use crate::index::{IndexSlot, RegionIndex};
use crate::segment::Segment;
use crate::shared::{RegionHandle, Shared};
use crate::{Damage, LogWriteError};

/// Largest gap between two payloads that are read at once, in bytes: costs about as much as another
/// system call.
const GAP_MAX: u64 = 4096;

/// Largest read in bytes. Returned entries keep the whole buffer in memory.
const READ_MAX: u64 = 1024 * 1024;

/// Log of one region. A clone is a handle to the same log.
///
/// Shows all written data, including data that [`Log::sync`] has not made durable yet.
///
/// [`Log::sync`]: super::Log::sync
#[derive(Clone)]
pub struct RegionLog {
    shared: Arc<Shared>,
    id: RegionId,
    region: RegionHandle,
}

impl RegionLog {
    pub(crate) fn new(shared: Arc<Shared>, id: RegionId, region: RegionHandle) -> Self {
        Self { shared, id, region }
    }

    /// Returns the region id.
    pub fn id(&self) -> RegionId {
        self.id
    }

    /// Returns the hard state as last written; all zeros if there is none.
    pub fn hard_state(&self) -> HardState {
        self.region.lock().ignore_poison().hard_state
    }

    /// Returns the entry before the first one: zero, the last reset or compaction, or the beginning
    /// of the oldest segment.
    pub fn start(&self) -> EntryId {
        self.region.lock().ignore_poison().start()
    }

    /// Returns the index of the first entry, existing or next.
    pub fn first_index(&self) -> Index {
        self.start().index.next()
    }

    /// Returns the last entry, or [`start`](Self::start) if there is none.
    pub fn last(&self) -> EntryId {
        self.region.lock().ignore_poison().last()
    }

    /// Returns true if the entries after `after`, up to `last`, have more than `bytes`.
    pub fn exceeds(&self, after: Index, last: Index, bytes: u64) -> bool {
        let region = self.region.lock().ignore_poison();
        let indexes = after.max(region.start().index).0 + 1..=last.min(region.last().index).0;
        let mut slots = indexes.filter_map(|index| region.slot(Index(index)));
        slots.try_fold(bytes, |left, slot| left.checked_sub(slot.size().into())).is_none()
    }

    /// Returns the known damage.
    pub fn damage(&self) -> Option<Damage> {
        self.region.lock().ignore_poison().damage()
    }

    /// Returns the entries after `after` that cannot be read, in order. Any replica with an entry
    /// of the same index and term can [repair](Self::repair) one.
    pub fn missing_entries(&self, after: Index) -> Vec<EntryId> {
        let missing = self.region.lock().ignore_poison().missing_entries().into_iter();
        missing.filter(|it| it.0 > after).map(|(index, term)| EntryId::new(term, index)).collect()
    }

    /// Writes and syncs those of these entries that are [missing](Self::missing_entries). Returns
    /// their number. May wait for GC.
    pub fn repair(&self, entries: &[Entry]) -> Result<usize, LogWriteError> {
        self.shared.repair(self.id, &self.region, entries)
    }

    /// Returns the term of the entry at `index`, from `first_index() - 1` to the last.
    pub fn term(&self, index: Index) -> Result<Term, LogError> {
        let region = self.region.lock().ignore_poison();
        let start = region.start();
        let term = match region.slot(index) {
            Some(slot) => slot.term,
            None if index == start.index => start.term,
            None if index < start.index => {
                return Err(LogError::Compacted { first: start.index.next() });
            }
            None => return Err(LogError::BeyondEnd { last: region.last().index }),
        };
        // Entries that were lost with their directory have an unknown term, stored as zero. No
        // entry has term zero.
        if term == Term::ZERO && index > Index::ZERO {
            return Err(LogError::Damaged { index });
        }
        Ok(term)
    }

    /// Reads entries in `first..end`, as many as fit into `bytes_max`, but at least one. Reads from
    /// disk in the calling thread.
    ///
    /// # Panics
    /// If `first` is not before `end`.
    pub fn entries(&self, first: Index, end: Index, bytes_max: usize) -> Result<Entries, LogError> {
        assert!(first < end, "entries from {first} to {end}");
        loop {
            let wanted = plan_read(&self.region.lock().ignore_poison(), first, end, bytes_max)?;
            match self.read(&wanted, true) {
                Ok(entries) => return Ok(entries.into()),
                Err(UnreadableEntry { index, slot, .. }) => {
                    if self.shared.mark_unreadable(self.id, &self.region, index, &slot) {
                        return Err(LogError::Damaged { index });
                    }
                    // The entry was moved or compacted during the read: retry.
                }
            }
        }
    }

    /// Like [`entries`](Self::entries), but returns [`LogError::Pending`] unless they are in the
    /// page cache.
    pub fn cached_entries(
        &self,
        first: Index,
        end: Index,
        bytes_max: usize,
    ) -> Result<Entries, LogError> {
        let wanted = plan_read(&self.region.lock().ignore_poison(), first, end, bytes_max)?;
        match self.read(&wanted, false) {
            Ok(entries) => Ok(entries.into()),
            Err(UnreadableEntry { is_there: false, .. }) => Err(LogError::Pending),
            // Records the damage.
            Err(_) => self.entries(first, end, bytes_max),
        }
    }

    /// Reads entries from disk, adjacent ones at once.
    fn read(
        &self,
        wanted: &[(Index, IndexSlot)],
        may_block: bool,
    ) -> Result<Vec<Entry>, UnreadableEntry> {
        let mut entries = Vec::with_capacity(wanted.len());
        let is_near = |before: &(Index, IndexSlot), after: &(Index, IndexSlot)| {
            let end = u64::from(before.1.offset) + u64::from(before.1.size());
            let start = u64::from(after.1.offset);
            before.1.segment == after.1.segment && start >= end && start - end <= GAP_MAX
        };
        for near in wanted.chunk_by(is_near) {
            let mut rest = near;
            while let Some((_, first)) = rest.first() {
                let end_max = u64::from(first.offset) + READ_MAX;
                let fits = |(_, slot): &&(Index, IndexSlot)| {
                    u64::from(slot.offset) + u64::from(slot.size()) <= end_max
                };
                let count = rest.iter().take_while(fits).count().max(1);
                let (chunk, after) = rest.split_at(count);
                self.read_chunk(chunk, may_block, &mut entries)?;
                rest = after;
            }
        }
        self.shared.counters.disk_reads.fetch_add(entries.len() as u64, Ordering::Relaxed);
        Ok(entries)
    }

    /// Reads adjacent entries of one segment.
    fn read_chunk(
        &self,
        chunk: &[(Index, IndexSlot)],
        may_block: bool,
        entries: &mut Vec<Entry>,
    ) -> Result<(), UnreadableEntry> {
        let first = &chunk[0].1;
        let last = &chunk[chunk.len() - 1].1;
        let start = u64::from(first.offset);
        let size = u64::from(last.offset) + u64::from(last.size()) - start;
        let unreadable = |(index, slot): &(Index, IndexSlot), is_there| {
            let index = *index;
            let slot = *slot;
            UnreadableEntry { index, slot, is_there }
        };
        let segment = self.shared.segment(first.segment);
        let bytes = segment.and_then(|segment| {
            let is_there = || start + size <= segment.used.load(Ordering::Acquire);
            if !may_block {
                let mut bytes = is_there().then(|| vec![0; size as usize])?;
                return segment.file.read_cached_at(start, &mut bytes).ok().map(|()| bytes.into());
            }
            if !is_there() {
                // GC is rewriting the entry, and the index is ahead of the write.
                drop(self.shared.writer());
            }
            is_there().then(|| read_at(&segment, start, size as usize)).flatten()
        });
        let Some(bytes) = bytes else {
            // A bad sector costs only the entries in it.
            let is_divisible = may_block && chunk.len() > 1;
            let mut each =
                is_divisible.then(|| chunk.chunks(1)).ok_or(unreadable(&chunk[0], false))?;
            return each.try_for_each(|one| self.read_chunk(one, may_block, entries));
        };
        for found in chunk {
            let (index, slot) = found;
            let at = (u64::from(slot.offset) - start) as usize;
            let body = bytes.slice(at..at + slot.size() as usize);
            let payload = verified_kind(slot, &body)
                .and_then(|kind| codec::decode_payload(kind, body).ok())
                .ok_or_else(|| unreadable(found, true))?;
            entries.push(Entry { index: *index, term: slot.term, payload });
        }
        Ok(())
    }
}

impl fmt::Debug for RegionLog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RegionLog").field("id", &self.id).field("last", &self.last()).finish()
    }
}

/// Entry that could not be read from its location.
struct UnreadableEntry {
    index: Index,
    slot: IndexSlot,
    /// True if bytes were read, but they are wrong.
    is_there: bool,
}

/// Returns the entries to read: as many as fit, and at least one.
fn plan_read(
    region: &RegionIndex,
    first: Index,
    end: Index,
    bytes_max: usize,
) -> Result<Vec<(Index, IndexSlot)>, LogError> {
    let start = region.start().index;
    let last = region.last().index;
    if first <= start {
        return Err(LogError::Compacted { first: start.next() });
    }
    if end.previous() > last {
        return Err(LogError::BeyondEnd { last });
    }
    let mut wanted = Vec::new();
    let mut size = 0;
    let mut index = first;
    while index < end {
        let slot = region.slot(index).expect("it is not compacted, and not beyond the end");
        size += slot.size() as usize;
        let is_missing = slot.is_lost() || region.is_unreadable(index);
        if !wanted.is_empty() && (size > bytes_max || is_missing) {
            break;
        }
        if is_missing {
            return Err(LogError::Damaged { index });
        }
        wanted.push((index, *slot));
        index = index.next();
    }
    Ok(wanted)
}

/// Reads bytes of a segment; `None` on error.
pub(crate) fn read_at(segment: &Segment, offset: u64, size: usize) -> Option<Bytes> {
    let mut bytes = vec![0; size];
    segment.file.read_at(offset, &mut bytes).ok()?;
    Some(bytes.into())
}

/// Returns the payload kind if the bytes match their checksum.
pub(crate) fn verified_kind(slot: &IndexSlot, body: &[u8]) -> Option<PayloadKind> {
    let kind = match slot.kind() {
        EntryKind::Empty => PayloadKind::Empty,
        EntryKind::Command => PayloadKind::Command,
        EntryKind::Membership => PayloadKind::Membership,
        EntryKind::Lost => return None,
    };
    (body.is_empty() || crc32fast::hash(body) == slot.checksum).then_some(kind)
}
