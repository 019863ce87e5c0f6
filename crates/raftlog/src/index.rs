//! In-memory index of one region's log: entry locations, hard state and damage.

use std::collections::{BTreeSet, VecDeque};

use kiva_raft::{EntryId, HardState, Index, Term};

use crate::Damage;
use crate::format::{EntryKind, RegionItem, RunSlot};

/// Weight of a live entry besides its bytes, in the live size of a segment.
const SLOT_WEIGHT: u64 = 16;

/// Weight of any other live item, such as a hard state: roughly its size. With a weight of zero, a
/// segment full of hard states would count as empty.
const ITEM_WEIGHT: i64 = 32;

/// Lowest bits of [`IndexSlot::size_and_kind`], which have the kind.
const KIND_BITS: u32 = 2;

/// Location of one entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct IndexSlot {
    /// Zero if unknown: the entry is lost.
    pub(crate) term: Term,
    /// Segment with the payload; 0 for none.
    pub(crate) segment: u32,
    /// Offset of the payload in the segment.
    pub(crate) offset: u32,
    /// Payload size in bytes, shifted left by two; the low two bits are the kind.
    size_and_kind: u32,
    pub(crate) checksum: u32,
}

const _: () = assert!(size_of::<IndexSlot>() == 24);

impl IndexSlot {
    const LOST: Self = Self {
        term: Term::ZERO,
        segment: 0,
        offset: 0,
        size_and_kind: EntryKind::Lost as u32,
        checksum: 0,
    };

    fn new(slot: &RunSlot, segment: u32, offset: u32) -> Self {
        let size_and_kind = slot.size << KIND_BITS | slot.kind as u32;
        Self { term: slot.term, segment, offset, size_and_kind, checksum: slot.checksum }
    }

    pub(crate) fn kind(&self) -> EntryKind {
        EntryKind::from_bits(self.size_and_kind as u8)
    }

    pub(crate) fn size(&self) -> u32 {
        self.size_and_kind >> KIND_BITS
    }

    pub(crate) fn is_lost(&self) -> bool {
        self.kind() == EntryKind::Lost
    }

    /// Converts to the form that a directory has.
    pub(crate) fn run_slot(&self) -> RunSlot {
        let kind = self.kind();
        let size = self.size();
        RunSlot { term: self.term, kind, size, checksum: self.checksum }
    }

    /// Returns the same slot marked as unreadable.
    pub(crate) fn lost(&self) -> Self {
        Self { term: self.term, segment: self.segment, ..Self::LOST }
    }

    fn weight(&self) -> u64 {
        SLOT_WEIGHT + u64::from(self.size())
    }
}

/// Changes of live bytes per segment, caused by one update of a region. The first needs no
/// allocation, and most updates have no second.
#[derive(Default, Debug)]
pub(crate) struct LiveBytesDelta {
    live: (u32, i64),
    more_live: Vec<(u32, i64)>,
}

impl LiveBytesDelta {
    fn add(&mut self, segment: u32, bytes: i64) {
        if self.live.0 != segment {
            if self.live.1 != 0 {
                self.more_live.push(self.live);
            }
            self.live = (segment, 0);
        }
        self.live.1 += bytes;
    }

    /// Accounts for an item other than an entry that moves between segments; 0 is none.
    pub(crate) fn move_item(&mut self, from: &mut u32, to: u32) {
        for (segment, bytes) in [(*from, -ITEM_WEIGHT), (to, ITEM_WEIGHT)] {
            if segment > 0 {
                self.add(segment, bytes);
            }
        }
        *from = to;
    }

    /// Returns segments with the change of their live bytes.
    pub(crate) fn per_segment(&self) -> impl Iterator<Item = (u32, i64)> {
        let all = self.more_live.iter().copied().chain([self.live]);
        all.filter(|(_, bytes)| *bytes != 0)
    }
}

/// Location of the next payload while a record is indexed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PayloadCursor {
    pub(crate) segment: u32,
    /// Offset of the next payload.
    pub(crate) offset: u32,
}

/// Index of one region's log.
///
/// Invariants:
/// - `slots` has all entries after `start`, without gaps; an entry whose bytes are gone has a lost
///   slot.
#[derive(Default, Debug)]
pub(crate) struct RegionIndex {
    start: EntryId,
    /// True while `start` is only the beginning of the oldest remaining segment; a later segment
    /// has the real one.
    is_start_implied: bool,
    /// Newest `start` written to the log.
    start_logged: Index,
    /// Segment with the newest `start`; 0 if none was written.
    start_segment: u32,
    slots: VecDeque<IndexSlot>,
    pub(crate) hard_state: HardState,
    /// Segment with the hard state; 0 if none was written.
    hard_state_segment: u32,
    damage: Option<Damage>,
    /// Entries that could not be read from their slots. That may pass, so it is not logged.
    unreadable: BTreeSet<Index>,
    /// Sequence number of the last item, see [`RegionItem::sequence`].
    pub(crate) sequence: u32,
    /// Number of times entries were removed from the end: by a reset, a conflicting append, or the
    /// removal of the region.
    pub(crate) truncations: u32,
    /// During recovery: number of unreadable ranges before the region's last item.
    unreadable_count: u32,
}

impl RegionIndex {
    /// Creates the index of an unknown region, with an initial count of truncations.
    pub(crate) fn new(truncations: u32) -> Self {
        Self { truncations, ..Self::default() }
    }

    pub(crate) fn start(&self) -> EntryId {
        self.start
    }

    pub(crate) fn last(&self) -> EntryId {
        match self.slots.back() {
            Some(slot) => EntryId::new(slot.term, self.start.index.plus(self.slots.len())),
            None => self.start,
        }
    }

    /// Returns the damage, with the entries that cannot be read at present.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let unreadable = self.unreadable.first();
        let unreadable = unreadable.map(|index| Damage { index: *index, is_state_lost: false });
        unreadable.into_iter().chain(self.damage).reduce(merged)
    }

    /// Returns the damage that a restart has to know of.
    pub(crate) fn lasting_damage(&self) -> Option<Damage> {
        self.damage
    }

    pub(crate) fn is_unreadable(&self, index: Index) -> bool {
        self.unreadable.contains(&index)
    }

    /// Returns the entries that cannot be read from their slots.
    pub(crate) fn unreadable_slots(&self) -> impl Iterator<Item = (Index, IndexSlot)> {
        self.unreadable.iter().filter_map(|index| Some((*index, *self.slot(*index)?)))
    }

    /// Returns the entries that cannot be read and whose terms are known, in order.
    pub(crate) fn missing_entries(&self) -> BTreeSet<(Index, Term)> {
        let lost = self.damage.iter().flat_map(|_| self.slots()).filter(|(_, it)| it.is_lost());
        let all = lost.map(|(index, slot)| (index, *slot)).chain(self.unreadable_slots());
        all.map(|(index, slot)| (index, slot.term)).filter(|it| it.1 != Term::ZERO).collect()
    }

    /// Returns whether the region has items and was not removed since.
    pub(crate) fn is_known(&self) -> bool {
        self.sequence > 0
    }

    pub(crate) fn has_hard_state(&self) -> bool {
        self.hard_state_segment > 0
    }

    /// Returns the slot at `index`, if it exists.
    pub(crate) fn slot(&self, index: Index) -> Option<&IndexSlot> {
        let position = index.0.checked_sub(self.start.index.0)?.checked_sub(1)?;
        self.slots.get(usize::try_from(position).ok()?)
    }

    /// Returns the slots after `start`, oldest first.
    pub(crate) fn slots(&self) -> impl Iterator<Item = (Index, &IndexSlot)> {
        let first = self.start.index.next();
        self.slots.iter().enumerate().map(move |(position, slot)| (first.plus(position), slot))
    }

    /// Returns whether GC has to rewrite the region's state before it drops `segment`.
    pub(crate) fn must_rewrite_state(&self, segment: u32) -> bool {
        let hard_state = self.has_hard_state() && self.hard_state_segment <= segment;
        // A compaction is not logged by itself. If its entries went without the new start, recovery
        // would take them for lost.
        let start =
            self.start_logged < self.start.index || (1..=segment).contains(&self.start_segment);
        self.is_known() && (hard_state || start || self.damage.is_some())
    }

    /// Returns whether GC has to rewrite any data of the region before it drops `segment`.
    pub(crate) fn has_data_in(&self, segment: u32) -> bool {
        self.must_rewrite_state(segment) || self.slots.iter().any(|slot| slot.segment == segment)
    }

    /// Returns the sequence number of the next item. `first` is the index of its first entry, if it
    /// has any.
    ///
    /// # Panics
    /// If there is a gap before `first`.
    pub(crate) fn next_sequence(&self, item: &RegionItem, first: Option<Index>) -> u32 {
        if item.is_removed || item.rewritten_start.is_some() {
            // A rewritten item says nothing new, and so takes no number.
            return if item.is_removed { 0 } else { self.sequence };
        }
        if let Some(first) = first {
            let region = item.region;
            let end = item.start.unwrap_or_else(|| self.last()).index;
            assert!(
                first <= end.next(),
                "region {region}: entries from {first} on, but the log ends at {end}"
            );
        }
        following(self.sequence)
    }

    /// Applies a region item to the index.
    pub(crate) fn apply(
        &mut self,
        item: &RegionItem,
        entries: impl Iterator<Item = (Index, RunSlot)>,
        cursor: &mut PayloadCursor,
        delta: &mut LiveBytesDelta,
    ) {
        if item.is_removed {
            self.clear(delta);
            return;
        }
        if item.rewritten_start.is_none() {
            self.sequence = item.sequence;
        }
        if let Some(start) = item.start {
            self.reset(start, cursor.segment, delta);
        }
        if let Some(hard_state) = item.hard_state {
            let before = self.hard_state;
            self.hard_state = match item.rewritten_start {
                // A newer one may have been written in between.
                Some(_) => newer(before, hard_state),
                None => hard_state,
            };
            // Only a segment that has the current state can stand in for the one before.
            if self.hard_state == hard_state {
                delta.move_item(&mut self.hard_state_segment, cursor.segment);
            }
        }
        if let Some(start) = item.rewritten_start {
            self.apply_rewritten_start(start, cursor.segment, delta);
        }
        if let Some(damage) = item.damage {
            self.add_damage(damage);
        }
        let mut is_first = true;
        for (index, slot) in entries {
            let size = slot.size;
            let slot = IndexSlot::new(&slot, cursor.segment, cursor.offset);
            cursor.offset += size;
            if item.rewritten_start.is_some() {
                self.relocate(index, slot, delta);
                continue;
            }
            if std::mem::take(&mut is_first) {
                self.prepare_append(index, delta);
            }
            if index > self.start.index {
                delta.add(slot.segment, slot.weight() as i64);
                self.slots.push_back(slot);
            }
        }
    }

    /// Prepares the index for an append at `first`: truncates conflicting entries.
    fn prepare_append(&mut self, first: Index, delta: &mut LiveBytesDelta) {
        let end = self.last().index.next();
        if first < end {
            self.truncations += 1;
            self.truncate(first, delta);
            if self.is_start_implied && first <= self.start.index {
                self.start = EntryId::new(Term::ZERO, first.previous());
            }
        } else if first > end && self.is_start_implied && self.slots.is_empty() {
            self.start = EntryId::new(Term::ZERO, first.previous());
        } else {
            // Only a damaged log has a gap.
            self.slots.extend((end.0..first.0).map(|_| IndexSlot::LOST));
        }
    }

    /// Updates the location of the entry at `index`, or sets it during recovery.
    fn relocate(&mut self, index: Index, slot: IndexSlot, delta: &mut LiveBytesDelta) {
        if index <= self.start.index {
            return;
        }
        let position = (index.since(self.start.index) - 1) as usize;
        while self.slots.len() <= position {
            self.slots.push_back(IndexSlot::LOST);
        }
        let old = &mut self.slots[position];
        // Index and term identify an entry. With another term the copy is of a replaced one.
        if old.term == slot.term || *old == IndexSlot::LOST {
            if old.segment > 0 {
                delta.add(old.segment, -(old.weight() as i64));
            }
            delta.add(slot.segment, slot.weight() as i64);
            let is_repaired = old.is_lost() && old.term == slot.term && !slot.is_lost();
            *old = slot;
            self.unreadable.remove(&index);
            if is_repaired {
                self.find_first_lost();
            }
        }
    }

    /// Removes the entries from `index` on.
    fn truncate(&mut self, index: Index, delta: &mut LiveBytesDelta) {
        let kept = (index.since(self.start.index).max(1) - 1) as usize;
        while self.slots.len() > kept {
            self.pop(Self::pop_back, delta);
        }
        self.unreadable.retain(|unreadable| *unreadable < index);
        // Lost entries that are replaced are no longer missed. A lost vote still is.
        if self.damage.is_some_and(|damage| damage.index >= index && !damage.is_state_lost) {
            self.damage = None;
        }
    }

    fn reset(&mut self, start: EntryId, segment: u32, delta: &mut LiveBytesDelta) {
        self.truncate(Index::ZERO, delta);
        self.start = start;
        self.is_start_implied = false;
        self.start_logged = start.index;
        delta.move_item(&mut self.start_segment, segment);
        self.damage = None;
        self.truncations += 1;
    }

    fn clear(&mut self, delta: &mut LiveBytesDelta) {
        self.truncate(Index::ZERO, delta);
        delta.move_item(&mut self.hard_state_segment, 0);
        delta.move_item(&mut self.start_segment, 0);
        let truncations = self.truncations + 1;
        let unreadable_count = self.unreadable_count;
        *self = Self { truncations, unreadable_count, ..Self::default() };
    }

    /// Applies the `start` of a rewritten item.
    fn apply_rewritten_start(&mut self, start: EntryId, segment: u32, delta: &mut LiveBytesDelta) {
        if self.is_start_implied && start.index <= self.start.index {
            // The real start is before the implied one. The entries between count as lost until
            // their rewritten copies are replayed.
            for _ in start.index.0..self.start.index.0 {
                self.slots.push_front(IndexSlot::LOST);
            }
            self.start = start;
        } else if start.index > self.start.index {
            self.compact_to(start, delta);
        }
        self.is_start_implied = false;
        self.start_logged = self.start_logged.max(start.index);
        delta.move_item(&mut self.start_segment, segment);
    }

    /// Removes the entries up to and including `start`.
    fn compact_to(&mut self, start: EntryId, delta: &mut LiveBytesDelta) {
        for _ in self.start.index.0..start.index.0 {
            if !self.pop(Self::pop_front, delta) {
                break;
            }
        }
        self.start = start;
        self.unreadable.retain(|unreadable| *unreadable > start.index);
        if self.damage.is_some_and(|damage| damage.index <= start.index) {
            self.find_first_lost();
        }
    }

    fn pop(
        &mut self,
        side: fn(&mut VecDeque<IndexSlot>) -> Option<IndexSlot>,
        delta: &mut LiveBytesDelta,
    ) -> bool {
        let Some(slot) = side(&mut self.slots) else { return false };
        if slot.segment > 0 {
            delta.add(slot.segment, -(slot.weight() as i64));
        }
        true
    }

    fn pop_front(slots: &mut VecDeque<IndexSlot>) -> Option<IndexSlot> {
        slots.pop_front()
    }

    fn pop_back(slots: &mut VecDeque<IndexSlot>) -> Option<IndexSlot> {
        slots.pop_back()
    }

    /// Removes the entries up to and including `upto`.
    pub(crate) fn compact(&mut self, upto: Index, delta: &mut LiveBytesDelta) {
        let upto = upto.min(self.last().index);
        if upto <= self.start.index {
            return;
        }
        let term = self.slot(upto).map_or(Term::ZERO, |slot| slot.term);
        self.compact_to(EntryId::new(term, upto), delta);
    }

    /// Merges new damage into the known one.
    pub(crate) fn add_damage(&mut self, damage: Damage) {
        self.damage = self.damage.into_iter().chain([damage]).reduce(merged);
    }

    /// Derives the damage from the slots. A lost vote stays.
    fn find_first_lost(&mut self) {
        self.damage = self.damage.filter(|damage| damage.is_state_lost);
        let lost = self.slots().find(|(_, slot)| slot.is_lost()).map(|(index, _)| index);
        if let Some(index) = lost {
            self.add_damage(Damage { index, is_state_lost: false });
        }
    }

    /// Marks the entry at `index` as unreadable. Returns false if it has moved.
    pub(crate) fn mark_unreadable(&mut self, index: Index, slot: &IndexSlot) -> bool {
        let is_there = self.slot(index) == Some(slot);
        if is_there {
            self.unreadable.insert(index);
        }
        is_there
    }

    /// Marks the entry at `index` as lost, unless it has moved.
    pub(crate) fn mark_lost(&mut self, index: Index, slot: &IndexSlot, delta: &mut LiveBytesDelta) {
        let Some(position) = index.0.checked_sub(self.start.index.0 + 1) else { return };
        let Some(found) = self.slots.get_mut(position as usize) else { return };
        // GC may have moved the entry since it was read, and that copy may be good.
        if found == slot {
            *found = found.lost();
            delta.add(slot.segment, -i64::from(slot.size()));
            self.unreadable.remove(&index);
            self.add_damage(Damage { index, is_state_lost: false });
        }
    }

    /// During recovery: checks that an item's sequence number follows the previous one.
    /// `unreadable_count` is the number of unreadable ranges so far. Data is missing if a number is
    /// skipped. It may be missing if the region appears first after an unreadable range, and not
    /// with its first item.
    pub(crate) fn check_sequence(&mut self, item: &RegionItem, unreadable_count: u32) {
        let is_first = !self.is_known();
        let is_sound = match item.rewritten_start {
            Some(_) if is_first => unreadable_count == 0,
            Some(_) => item.sequence == self.sequence,
            None if is_first => item.sequence == 1 || unreadable_count == 0,
            None => item.sequence == following(self.sequence),
        };
        if is_first {
            self.is_start_implied = item.rewritten_start.is_some() || item.sequence != 1;
        }
        self.unreadable_count = unreadable_count;
        self.sequence = item.sequence;
        if !is_sound && !item.is_removed {
            let index = self.last().index.next();
            self.add_damage(Damage { index, is_state_lost: true });
        }
    }

    /// Ends recovery. Items of the region may be missing if its last one precedes an unreadable
    /// range; entries missing in between are lost.
    pub(crate) fn finish_recovery(&mut self, unreadable_count: u32) {
        if !self.is_known() {
            return;
        }
        if self.unreadable_count < unreadable_count {
            let index = self.last().index.next();
            self.add_damage(Damage { index, is_state_lost: true });
        }
        // No segment has told where the log begins, so its first part is missing.
        if self.is_start_implied && self.start.index > Index::ZERO {
            self.add_damage(Damage { index: Index(1), is_state_lost: true });
        }
        self.is_start_implied = false;
        self.find_first_lost();
    }
}

fn merged(one: Damage, other: Damage) -> Damage {
    let is_state_lost = one.is_state_lost || other.is_state_lost;
    Damage { index: one.index.min(other.index), is_state_lost }
}

/// Returns the next sequence number. Zero is skipped: it stands for an unknown region.
fn following(sequence: u32) -> u32 {
    sequence.checked_add(1).unwrap_or(1)
}

/// Merges two hard states into the newer one: terms grow, a term has one vote, and the commit index
/// never decreases.
fn newer(known: HardState, other: HardState) -> HardState {
    match known.term.cmp(&other.term) {
        std::cmp::Ordering::Less => other,
        std::cmp::Ordering::Greater => known,
        std::cmp::Ordering::Equal => HardState {
            term: known.term,
            vote: known.vote.or(other.vote),
            commit: known.commit.max(other.commit),
        },
    }
}
