//! Entries that cannot be read: their list, further attempts, and their repair from other replicas.
//!
//! An entry is written again as GC does it, so a repair needs no format of its own. A segment with
//! any damage is freed early. That heals the directories, which the index in memory has too.

use std::collections::BTreeSet;

use bytes::Bytes;
use kiva_base::{IgnorePoison, RegionId};
use kiva_raft::{Entry, Index};

use crate::LogWriteError;
use crate::batch::{LogBatch, RewrittenEntry, RewrittenState};
use crate::index::IndexSlot;
use crate::reader::verified_kind;
use crate::segment::file_name;
use crate::shared::{RegionHandle, Shared};
use crate::writer::AppendOutcome;

/// Damage that the log knows of.
#[derive(Default)]
pub(crate) struct KnownDamage {
    /// Regions that may have some.
    pub(crate) regions: BTreeSet<RegionId>,
    /// The newest damaged segment; 0 for none.
    pub(crate) segment: u32,
    /// Segments with ranges of unknown contents, which are kept for an operator.
    pub(crate) kept: BTreeSet<u32>,
    /// Segment whose unreadable entry holds GC up, with the one being written when that began.
    pub(crate) held: (u32, u32),
    /// Number of damaged segments so far.
    pub(crate) segments_total: u64,
}

impl Shared {
    /// Has GC free a segment, and those before it.
    pub(crate) fn on_damaged_segment(&self, number: u32) {
        let mut damage = self.damage.lock().ignore_poison();
        damage.segments_total += u64::from(number > damage.segment);
        damage.segment = damage.segment.max(number);
    }

    /// Records the failed read of an entry. Returns false if the entry has moved meanwhile.
    pub(crate) fn mark_unreadable(
        &self,
        id: RegionId,
        region: &RegionHandle,
        index: Index,
        slot: &IndexSlot,
    ) -> bool {
        let is_there = region.lock().ignore_poison().mark_unreadable(index, slot);
        if is_there {
            self.damage.lock().ignore_poison().regions.insert(id);
            self.on_damaged_segment(slot.segment);
        }
        is_there
    }

    /// Returns the regions with damage.
    pub(crate) fn damaged_regions(&self) -> Vec<(RegionId, RegionHandle)> {
        let regions = &mut self.damage.lock().ignore_poison().regions;
        let mut damaged = Vec::new();
        regions.retain(|id| {
            let region = self.existing_region(*id);
            let region = region.filter(|it| it.lock().ignore_poison().damage().is_some());
            region.map(|region| damaged.push((*id, region))).is_some()
        });
        damaged
    }

    /// Reads the payload of an entry from the device; `None` unless it is right.
    pub(crate) fn read_from_device(&self, slot: &IndexSlot) -> Option<Bytes> {
        let mut body = vec![0; slot.size() as usize];
        self.disk.read_device(&file_name(slot.segment), slot.offset.into(), &mut body).ok()?;
        verified_kind(slot, &body).map(|_| body.into())
    }

    /// Tries the unreadable entries again, and moves those that the device delivers. The caller has
    /// the lock of GC.
    pub(crate) fn retry_unreadable(&self) -> Result<(), LogWriteError> {
        for (id, region) in self.damaged_regions() {
            let slots = Vec::from_iter(region.lock().ignore_poison().unreadable_slots());
            for (index, slot) in slots {
                let Some(body) = self.read_from_device(&slot) else { continue };
                let entry = RewrittenEntry { index, slot: slot.run_slot(), body };
                self.replace_missing(id, &region, vec![entry])?;
            }
        }
        Ok(())
    }

    pub(crate) fn repair(
        &self,
        id: RegionId,
        region: &RegionHandle,
        entries: &[Entry],
    ) -> Result<usize, LogWriteError> {
        // GC may have read an entry as lost, and would write that after the repair.
        let _alone = self.gc_lock.lock().ignore_poison();
        self.replace_missing(id, region, entries.iter().map(RewrittenEntry::of).collect())
    }

    fn replace_missing(
        &self,
        id: RegionId,
        region: &RegionHandle,
        mut entries: Vec<RewrittenEntry>,
    ) -> Result<usize, LogWriteError> {
        let state = {
            let region = region.lock().ignore_poison();
            let missing = region.missing_entries();
            entries.retain(|entry| missing.contains(&(entry.index, entry.slot.term)));
            let truncations = region.truncations;
            RewrittenState { start: region.start(), hard_state: None, damage: None, truncations }
        };
        if entries.is_empty() {
            return Ok(0);
        }
        entries.sort_by_key(|entry| entry.index);
        let mut batch = LogBatch::new();
        batch.rewrite(id, state, &entries);
        match self.append(&batch)? {
            AppendOutcome::Written(written) => self.sync(written.end()).map(|()| entries.len()),
            AppendOutcome::Stale => Ok(0),
        }
    }
}
