//! Garbage collection: frees old segments and prepares new ones.
//!
//! The oldest segment is freed first. Its live data is rewritten at the end of the log: entries,
//! and for each region the newest state that is stored in this segment. Once the rewritten data is
//! durable, together with a note that the segment is obsolete, the file is recycled or removed.
//!
//! A segment is rewritten if little of it is live, or if half of the log is garbage. Then a rewrite
//! never costs more than it frees. A damaged segment is freed whatever that costs.

use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_base::{IgnorePoison, RegionId, is_out_of_space};
use kiva_raft::Index;

use crate::batch::{LogBatch, RewrittenEntry, RewrittenState};
use crate::index::IndexSlot;
use crate::knobs::LOG_REWRITE_BYTES;
use crate::limits::{HELD_SEGMENTS_MAX, LOG_REWRITE_READ_PARTS, SEGMENTS_PREPARED_MAX};
use crate::reader::{read_at, verified_kind};
use crate::segment::{self, Segment};
use crate::shared::{LogCounters, RegionHandle, Shared};
use crate::writer::AppendOutcome;
use crate::{LogWriteError, Position};

/// Fraction of live data below which a segment is freed at once: one in this many bytes.
const SPARSE: u64 = 4;

/// Number of attempts to rewrite a segment before concurrent truncations defer it to the next call.
const ATTEMPTS: u32 = 3;

/// Result of one step of [`Log::gc`](super::Log::gc).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GcStep {
    /// A segment file was prepared.
    Prepared {
        /// Number of the segment.
        segment: u32,
    },
    /// The oldest segment was freed.
    Dropped {
        /// Number of the segment.
        segment: u32,
        /// Bytes of rewritten entries.
        rewritten_bytes: u64,
    },
    /// A prepared file was removed, because the disk is nearly full.
    Released {
        /// Number of the segment.
        segment: u32,
    },
}

impl Shared {
    pub(crate) fn gc(&self) -> Result<Option<GcStep>, LogWriteError> {
        let _alone = self.gc_lock.lock().ignore_poison();
        self.check()?;
        self.retry_unreadable()?;
        // Only into a prepared file, since a failure to make one would be final.
        let is_last_damaged = self.writer().segment.number <= self.damaged_segment();
        if is_last_damaged && !self.spares.lock().ignore_poison().ready.is_empty() {
            self.switch_segment()?;
        }
        if let Some(segment) = self.segment_to_free()
            && let Some(rewritten_bytes) = self.rewrite(&segment)?
        {
            self.drop_segment(&segment)?;
            return Ok(Some(GcStep::Dropped { segment: segment.number, rewritten_bytes }));
        }
        self.release_spare()?.map_or_else(|| self.prepare_segment(), |step| Ok(Some(step)))
    }

    /// Returns the oldest segment, if it is worth freeing.
    fn segment_to_free(&self) -> Option<Arc<Segment>> {
        let segments = self.all_segments();
        let oldest = segments.first()?;
        if self.writer().segment.number == oldest.number {
            return None;
        }
        if self.is_held(oldest) && self.can_wait(oldest) {
            return None;
        }
        // Relative to the file size, not to the bytes written: a large batch that did not fit can
        // leave the segment nearly empty.
        let is_sparse = oldest.live() <= oldest.size / SPARSE;
        let all_used: u64 = segments.iter().map(|it| it.used.load(Ordering::Relaxed)).sum();
        let all_live: u64 = segments.iter().map(|segment| segment.live()).sum();
        let is_mostly_dead = all_used >= 2 * all_live + 2 * self.options.segment_size;
        let is_due = is_sparse || is_mostly_dead || oldest.number <= self.damaged_segment();
        is_due.then(|| Arc::clone(oldest))
    }

    /// Returns the newest damaged segment, which may be gone; 0 for none.
    pub(crate) fn damaged_segment(&self) -> u32 {
        self.damage.lock().ignore_poison().segment
    }

    /// Returns true if a segment has an entry that cannot be read.
    fn is_held(&self, segment: &Segment) -> bool {
        self.damaged_regions().iter().any(|(_, region)| {
            region
                .lock()
                .ignore_poison()
                .unreadable_slots()
                .any(|it| it.1.segment == segment.number)
        })
    }

    /// Returns true while there is space to keep the oldest segment for such an entry, and always
    /// the first time.
    fn can_wait(&self, oldest: &Segment) -> bool {
        let last = self.writer().segment.number;
        let (held, since) = &mut self.damage.lock().ignore_poison().held;
        if std::mem::replace(held, oldest.number) != oldest.number {
            *since = last;
            return true;
        }
        u64::from(last - *since) < HELD_SEGMENTS_MAX && !self.disk_space.is_low()
    }

    /// Rewrites the live data of a segment and syncs it. Returns the bytes of rewritten entries, or
    /// `None` if the regions change too fast, or the disk fails to read.
    fn rewrite(&self, segment: &Segment) -> Result<Option<u64>, LogWriteError> {
        for _ in 0..ATTEMPTS {
            if let Some(bytes) = self.try_rewrite(segment)? {
                LogCounters::add(&self.counters.rewritten_bytes, bytes);
                return Ok(Some(bytes));
            }
            if self.is_held(segment) {
                break;
            }
            // A write in flight may be the conflicting one.
            let end = self.writer().end();
            self.sync(Position(end))?;
        }
        Ok(None)
    }

    fn try_rewrite(&self, segment: &Segment) -> Result<Option<u64>, LogWriteError> {
        // A full segment gets no new data, so regions without any are skipped for all parts.
        let mut regions = self.all_regions();
        regions.retain(|(_, region)| region.lock().ignore_poison().has_data_in(segment.number));
        let mut bytes = 0;
        let mut batch = LogBatch::new();
        for part in SegmentPart::all_of(segment) {
            match self.rewrite_part(&part, &regions, &mut batch)? {
                Some(moved) => bytes += moved,
                None => return Ok(None),
            }
        }
        self.rewrite_store_items(segment.number, &mut batch);
        batch.mark_dropped(segment.number);
        if let AppendOutcome::Stale = self.append(&batch)? {
            return Ok(None);
        }
        // All live data has moved or is obsolete by now, and the log has it up to here.
        let is_free = segment.live() == 0;
        let end = self.writer().end();
        self.sync(Position(end))?;
        Ok(is_free.then_some(bytes))
    }

    /// Rewrites the live data of one part of a segment; the last writes stay in `batch`. Returns
    /// the bytes of rewritten entries, or `None` if the data changed meanwhile or cannot be read.
    fn rewrite_part(
        &self,
        part: &SegmentPart<'_>,
        regions: &[(RegionId, RegionHandle)],
        batch: &mut LogBatch,
    ) -> Result<Option<u64>, LogWriteError> {
        let mut bytes = 0;
        for (id, region) in regions {
            let (state, slots, is_needed) = region_state(region, part);
            // The state of a region is rewritten with the first part.
            if slots.is_empty() && !(is_needed && part.range.start == 0) {
                continue;
            }
            let mut slots = slots.as_slice();
            loop {
                let (chunk, rest) = slots.split_at(batch_len(slots));
                let Some(moved) = self.reread(*id, region, chunk, part) else { return Ok(None) };
                bytes += moved.iter().map(|moved| moved.body.len() as u64).sum::<u64>();
                // Reading may have found new damage.
                let damage = region.lock().ignore_poison().lasting_damage();
                batch.rewrite(*id, RewrittenState { damage, ..state }, &moved);
                if LOG_REWRITE_BYTES.is_reached(batch.size()) {
                    if let AppendOutcome::Stale = self.append(batch)? {
                        return Ok(None);
                    }
                    *batch = LogBatch::new();
                }
                slots = rest;
                if slots.is_empty() {
                    break;
                }
            }
        }
        Ok(Some(bytes))
    }

    /// Rewrites the store items that this segment holds.
    fn rewrite_store_items(&self, segment: u32, batch: &mut LogBatch) {
        let store_items = self.store_items.lock().ignore_poison();
        batch.store_items_version = Some(store_items.version);
        if let Some((ident, at)) = &store_items.ident
            && *at <= segment
        {
            batch.save_ident(ident);
        }
        for (id, (tombstone, at)) in &store_items.tombstones {
            if *at <= segment {
                batch.push_tombstone(*id, Some(tombstone));
            }
        }
    }

    /// Reads entries of one part. Returns `None` if one cannot be read and GC can wait for it.
    /// Otherwise that one is marked as lost.
    fn reread(
        &self,
        id: RegionId,
        region: &RegionHandle,
        slots: &[(Index, IndexSlot)],
        part: &SegmentPart<'_>,
    ) -> Option<Vec<RewrittenEntry>> {
        let read = |&(index, slot): &(Index, IndexSlot)| {
            let rewritten =
                |slot: IndexSlot, body| RewrittenEntry { index, slot: slot.run_slot(), body };
            if slot.is_lost() {
                return Some(rewritten(slot, Bytes::new()));
            }
            let cached = part.read(&slot).filter(|body| verified_kind(&slot, body).is_some());
            if let Some(body) = cached.or_else(|| self.read_from_device(&slot)) {
                return Some(rewritten(slot, body));
            }
            let has_failed_before = region.lock().ignore_poison().is_unreadable(index);
            self.mark_unreadable(id, region, index, &slot);
            (has_failed_before && !self.can_wait(part.segment)).then(|| {
                self.update_region(region, |region, delta| region.mark_lost(index, &slot, delta));
                rewritten(slot.lost(), Bytes::new())
            })
        };
        // All are read, so that they can be repaired together.
        Vec::from_iter(slots.iter().map(read)).into_iter().collect()
    }

    /// Drops an obsolete segment. Concurrent readers notice that it is gone and retry.
    fn drop_segment(&self, segment: &Segment) -> Result<(), LogWriteError> {
        self.segments.write().ignore_poison().remove(&segment.number);
        LogCounters::add(&self.counters.segments_dropped, 1);
        let mut spares = self.spares.lock().ignore_poison();
        let is_wanted = spares.ready.len() < self.spares_max()
            && segment.size == self.options.segment_size
            // It may have a bad sector.
            && segment.number > self.damaged_segment();
        let freed = if is_wanted {
            let number = spares.next;
            segment::recycle(&*self.disk, segment, number).map(|prepared| {
                spares.next += 1;
                spares.ready.push_back(prepared);
            })
        } else {
            let name = segment::file_name(segment.number);
            let is_kept = self.damage.lock().ignore_poison().kept.remove(&segment.number);
            let removed = if is_kept {
                self.disk.rename(&name, &segment::kept_file_name(segment.number))
            } else {
                self.disk.remove(&name)
            };
            removed.and_then(|()| self.disk.sync_directory())
        };
        freed.map_err(|error| self.fail(error))
    }

    /// Returns the most prepared files to keep. A nearly full disk keeps one, for the deletes.
    fn spares_max(&self) -> usize {
        if self.disk_space.is_low() { 1 } else { SEGMENTS_PREPARED_MAX }
    }

    /// Removes the last prepared file, if there are too many.
    fn release_spare(&self) -> Result<Option<GcStep>, LogWriteError> {
        let mut spares = self.spares.lock().ignore_poison();
        if spares.ready.len() <= self.spares_max() {
            return Ok(None);
        }
        spares.ready.pop_back();
        spares.next -= 1;
        let removed = self.disk.remove(&segment::file_name(spares.next));
        removed.and_then(|()| self.disk.sync_directory()).map_err(|error| self.fail(error))?;
        Ok(Some(GcStep::Released { segment: spares.next }))
    }

    /// Prepares a segment file, if there is none. A full disk is not an error yet: the current
    /// segment may last until GC frees another one.
    fn prepare_segment(&self) -> Result<Option<GcStep>, LogWriteError> {
        let mut spares = self.spares.lock().ignore_poison();
        if !spares.ready.is_empty() {
            return Ok(None);
        }
        let number = spares.next;
        match segment::create(&*self.disk, number, self.options.segment_size) {
            Ok(prepared) => {
                spares.next += 1;
                spares.ready.push_back(prepared);
                Ok(Some(GcStep::Prepared { segment: number }))
            }
            Err(error) if is_out_of_space(&error) => Ok(None),
            Err(error) => Err(self.fail(error)),
        }
    }
}

/// Part of a segment, read on demand. A whole segment would take half of a small store's memory.
struct SegmentPart<'a> {
    segment: &'a Segment,
    range: Range<usize>,
    contents: OnceCell<Option<Bytes>>,
}

impl<'a> SegmentPart<'a> {
    /// Returns all parts with data.
    fn all_of(segment: &'a Segment) -> impl Iterator<Item = Self> {
        let size = segment.size as usize / LOG_REWRITE_READ_PARTS;
        let used = segment.used.load(Ordering::Relaxed) as usize;
        // An entry without payload may be at the very end.
        let part =
            move |start| Self { segment, range: start..start + size, contents: OnceCell::new() };
        (0..=used).step_by(size).map(part)
    }

    /// Returns whether the payload of an entry begins in this part.
    fn has(&self, slot: &IndexSlot) -> bool {
        slot.segment == self.segment.number && self.range.contains(&(slot.offset as usize))
    }

    /// Returns the payload of an entry that begins in this part. It is read separately if it ends
    /// in another part, or if the part cannot be read.
    fn read(&self, slot: &IndexSlot) -> Option<Bytes> {
        let Range { start, end } = self.range;
        let whole =
            || read_at(self.segment, start as u64, end.min(self.segment.size as usize) - start);
        let offset = slot.offset as usize;
        let size = slot.size() as usize;
        match self.contents.get_or_init(whole) {
            Some(contents) if offset + size <= start + contents.len() => {
                Some(contents.slice(offset - start..offset - start + size))
            }
            _ => read_at(self.segment, offset as u64, size),
        }
    }
}

/// Returns the state of a region, its entries in this part, and whether the state must be rewritten
/// even without entries.
fn region_state(
    region: &RegionHandle,
    part: &SegmentPart<'_>,
) -> (RewrittenState, Vec<(Index, IndexSlot)>, bool) {
    let region = region.lock().ignore_poison();
    let state = RewrittenState {
        start: region.start(),
        hard_state: region.has_hard_state().then_some(region.hard_state),
        damage: None,
        truncations: region.truncations,
    };
    let slots = region.slots().filter(|(_, slot)| part.has(slot));
    let slots = slots.map(|(index, slot)| (index, *slot)).collect();
    (state, slots, region.must_rewrite_state(part.segment.number))
}

/// Returns how many slots fit into one rewritten batch, at least one.
fn batch_len(slots: &[(Index, IndexSlot)]) -> usize {
    let mut size = 0;
    let fits = |(_, slot): &&(Index, IndexSlot)| {
        size += slot.size() as usize;
        !LOG_REWRITE_BYTES.is_exceeded(size)
    };
    slots.iter().take_while(fits).count().max(usize::from(!slots.is_empty()))
}
