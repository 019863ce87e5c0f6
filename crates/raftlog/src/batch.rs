//! [`LogBatch`]: log writes of one iteration, already encoded.

use bytes::Bytes;
use kiva_base::{Epoch, PeerId, RegionId};
use kiva_raft::{Entries, Entry, EntryId, HardState, Index, LogWrite, Payload};
use smallvec::SmallVec;

use crate::format::{self, EntryKind, RegionItem, RunSlot};
use crate::{Damage, Tombstone, codec};

/// Batch of log writes for any number of regions.
///
/// The directory of the record is built incrementally, with its checksums. Payloads are only
/// referenced, and copied once, into the write buffer. Items take effect in the order in which they
/// were added.
#[derive(Default)]
pub struct LogBatch {
    /// Encoded items. Sequence numbers are filled in when the batch is appended.
    pub(crate) directory: Vec<u8>,
    /// Decoded form of every region item.
    pub(crate) items: SmallVec<[BatchItem; 1]>,
    /// Entries of all items, in the order of the directory.
    pub(crate) slots: SmallVec<[(Index, RunSlot); 1]>,
    /// Payloads, in the order of the directory.
    pub(crate) pieces: SmallVec<[PayloadPart; 1]>,
    /// Total size of the payloads in bytes.
    pub(crate) payload_size: usize,
    /// True if the batch has items that belong to no region.
    pub(crate) has_store_items: bool,
    /// Expected [`StoreItems::version`](super::shared::StoreItems), if the batch rewrites store
    /// items.
    pub(crate) store_items_version: Option<u64>,
}

/// Approximate directory size of an item with a hard state and one entry.
const ITEM_BYTES: usize = 40;

/// Region item with the data needed to index it without decoding the directory.
pub(crate) struct BatchItem {
    pub(crate) region_item: RegionItem,
    /// Number of entries.
    pub(crate) entries: usize,
    /// Offset of the sequence number in the directory.
    pub(crate) sequence_at: usize,
    /// For rewritten items: expected [`RegionIndex::truncations`](super::index::RegionIndex).
    pub(crate) truncations: u32,
}

/// Part of the payload area of a record.
pub(crate) enum PayloadPart {
    /// Payloads of these entries.
    Entries(Entries),
    /// Bytes as read from an older segment.
    Raw(Bytes),
}

/// Entry rewritten by GC or a repair. The body is empty if the entry was lost.
pub(crate) struct RewrittenEntry {
    pub(crate) index: Index,
    pub(crate) slot: RunSlot,
    pub(crate) body: Bytes,
}

/// State of a region rewritten by GC, besides its entries.
#[derive(Clone, Copy)]
pub(crate) struct RewrittenState {
    pub(crate) start: EntryId,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) damage: Option<Damage>,
    pub(crate) truncations: u32,
}

impl LogBatch {
    /// Creates an empty batch.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reserves memory for this many items with one entry each.
    pub fn reserve(&mut self, items: usize) {
        self.directory.reserve(items * ITEM_BYTES);
        self.items.reserve(items);
        self.slots.reserve(items);
        self.pieces.reserve(items);
    }

    /// Adds the writes that a Raft node requested. A snapshot resets the region's log to its last
    /// entry; its contents must be durable before.
    pub fn add(&mut self, region: RegionId, write: &LogWrite) {
        let start = write.snapshot.as_ref().map(|snapshot| snapshot.last);
        self.push(region, start, write.hard_state, &write.entries);
    }

    /// Appends entries. They replace all existing entries from the first one's index on.
    pub fn append(&mut self, region: RegionId, entries: &Entries) {
        self.push(region, None, None, entries);
    }

    /// Writes a hard state.
    pub fn save_hard_state(&mut self, region: RegionId, hard_state: HardState) {
        self.push(region, None, Some(hard_state), &Entries::EMPTY);
    }

    /// Resets the log of a region: it is empty and continues after `start`, because a snapshot
    /// replaced it or because it begins there. Clears damage. Keeps the hard state.
    pub fn reset(&mut self, region: RegionId, start: EntryId) {
        self.push(region, Some(start), None, &Entries::EMPTY);
    }

    /// Removes a region and records its destroyed peers.
    pub fn save_tombstone(&mut self, region: RegionId, peer_id_max: PeerId, epoch: Epoch) {
        self.push_item(RegionItem { is_removed: true, ..RegionItem::of(region) }, 0, 0);
        self.push_tombstone(region, Some(&Tombstone { peer_id_max, epoch }));
    }

    /// Removes a region including its tombstone.
    pub fn remove_region(&mut self, region: RegionId) {
        self.push_item(RegionItem { is_removed: true, ..RegionItem::of(region) }, 0, 0);
        self.push_tombstone(region, None);
    }

    /// Replaces the store identity.
    pub fn save_ident(&mut self, ident: &[u8]) {
        self.has_store_items = true;
        format::encode_ident(ident, &mut self.directory);
    }

    /// Returns whether the batch has no writes.
    pub fn is_empty(&self) -> bool {
        self.directory.is_empty()
    }

    /// Returns the size of the batch in the log, in bytes.
    pub fn size(&self) -> usize {
        format::aligned(format::RECORD_HEADER + self.directory.len() + self.payload_size)
    }

    /// Marks all segments up to this one as obsolete.
    pub(crate) fn mark_dropped(&mut self, segment: u32) {
        self.has_store_items = true;
        format::encode_dropped(segment, &mut self.directory);
    }

    /// Writes or clears the tombstone of a region.
    pub(crate) fn push_tombstone(&mut self, region: RegionId, tombstone: Option<&Tombstone>) {
        self.has_store_items = true;
        format::encode_tombstone(region, tombstone, &mut self.directory);
    }

    /// Rewrites the state of a region and some of its entries, in ascending order of index.
    pub(crate) fn rewrite(
        &mut self,
        region: RegionId,
        state: RewrittenState,
        moved: &[RewrittenEntry],
    ) {
        let RewrittenState { start, hard_state, damage, truncations } = state;
        let rewritten_start = Some(start);
        let item = RegionItem::of(region);
        self.push_item(
            RegionItem { rewritten_start, hard_state, damage, ..item },
            moved.len(),
            truncations,
        );
        // A run has no gaps, and its terms do not decrease; terms of lost entries are unknown.
        let follows = |before: &RewrittenEntry, after: &RewrittenEntry| {
            after.index == before.index.next() && after.slot.term >= before.slot.term
        };
        let runs = || moved.chunk_by(follows);
        if !moved.is_empty() {
            format::encode_run_count(runs().count(), &mut self.directory);
        }
        for run in runs() {
            let mut term = run[0].slot.term;
            format::encode_run(EntryId::new(term, run[0].index), run.len(), &mut self.directory);
            for entry in run {
                format::encode_slot(term, &entry.slot, &mut self.directory);
                term = entry.slot.term;
                self.slots.push((entry.index, entry.slot));
                self.payload_size += entry.body.len();
                self.pieces.push(PayloadPart::Raw(entry.body.clone()));
            }
        }
    }

    fn push(
        &mut self,
        region: RegionId,
        start: Option<EntryId>,
        hard_state: Option<HardState>,
        entries: &Entries,
    ) {
        if start.is_none() && hard_state.is_none() && entries.is_empty() {
            return;
        }
        self.push_item(
            RegionItem { start, hard_state, ..RegionItem::of(region) },
            entries.len(),
            0,
        );
        let Some(first) = entries.first() else { return };
        format::encode_run_count(1, &mut self.directory);
        format::encode_run(first.id(), entries.len(), &mut self.directory);
        let mut term = first.term;
        for entry in entries {
            let slot = slot_of(entry);
            format::encode_slot(term, &slot, &mut self.directory);
            term = entry.term;
            self.slots.push((entry.index, slot));
            self.payload_size += slot.size as usize;
        }
        self.pieces.push(PayloadPart::Entries(entries.clone()));
    }

    fn push_item(&mut self, region_item: RegionItem, entries: usize, truncations: u32) {
        self.directory.reserve(ITEM_BYTES);
        let sequence_at = format::encode_item(&region_item, entries > 0, &mut self.directory);
        self.items.push(BatchItem { region_item, entries, sequence_at, truncations });
    }
}

impl PayloadPart {
    /// Appends the payload bytes to `out`.
    pub(crate) fn copy_into(&self, out: &mut Vec<u8>) {
        match self {
            Self::Raw(bytes) => out.extend_from_slice(bytes),
            Self::Entries(entries) => {
                for entry in entries {
                    match &entry.payload {
                        Payload::Empty => {}
                        Payload::Command(bytes) => out.extend_from_slice(bytes),
                        Payload::Membership(change) => codec::encode_change(change, out),
                    }
                }
            }
        }
    }
}

impl RewrittenEntry {
    pub(crate) fn of(entry: &Entry) -> Self {
        let body = codec::encode_payload(&entry.payload);
        Self { index: entry.index, slot: slot_of(entry), body }
    }
}

#[inline]
fn slot_of(entry: &Entry) -> RunSlot {
    let (kind, (size, checksum)) = match &entry.payload {
        Payload::Empty => (EntryKind::Empty, (0, 0)),
        Payload::Command(bytes) => (EntryKind::Command, size_and_checksum(bytes)),
        Payload::Membership(change) => {
            let mut body = Vec::new();
            codec::encode_change(change, &mut body);
            (EntryKind::Membership, size_and_checksum(&body))
        }
    };
    RunSlot { term: entry.term, kind, size, checksum }
}

/// Returns size and checksum. A size that overflows is far above the limit of a batch, which is
/// then rejected.
fn size_and_checksum(body: &[u8]) -> (u32, u32) {
    (u32::try_from(body.len()).unwrap_or(u32::MAX), crc32fast::hash(body))
}
