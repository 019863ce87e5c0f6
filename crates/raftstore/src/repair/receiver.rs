//! Brings a patch up to the applied index of its receiver, and drops damage outside of all regions.

use kiva_base::{KeyRange, RangeSet, Timestamp};
use kiva_engine::{Cf, Engine, EngineError, LostRange, Op, WriteBatch, ops_of};
use kiva_raft::{Entry, EntryId, Payload};
use kiva_raftlog::RegionLog;

use super::{Patch, widen};
use crate::command::LogCommand;
use crate::flaw::{StoreFlaw, StoreFlaws};
use crate::limits::PATCH_REPLAY_BYTES_MAX;
use crate::meta::{self, RegionRecord};

/// State of a damaged replica between two entries.
pub(crate) struct PatchReceiver<'a> {
    pub(crate) record: &'a RegionRecord,
    pub(crate) applied: EntryId,
    pub(crate) log: &'a RegionLog,
    pub(crate) lost: Vec<LostRange>,
    pub(crate) gc_watermark: Timestamp,
    pub(crate) flaws: StoreFlaws,
}

impl PatchReceiver<'_> {
    /// Returns the batch that replaces the ranges of a patch; `None` if it is outdated or
    /// malformed.
    pub(crate) fn batch_for(&self, patch: &Patch) -> Option<WriteBatch> {
        // The target of a merge may have written to the keys of its source already.
        if patch.version != self.record.region.epoch.version || self.record.merge_target().is_some()
        {
            return None;
        }
        let mut batch = WriteBatch::new();
        let mut replaced = Cf::ALL.map(|_| Vec::new());
        let mut current = None;
        for op in WriteBatch::decode(&patch.batch).ok()?.ops() {
            if let Op::DeleteRange { cf, start, end } = op {
                let range = KeyRange::new(start.to_vec(), end.to_vec())?;
                let range = Some(range).filter(|range| self.needs(cf, range));
                replaced[cf.index()].extend(range.clone());
                current = Some((cf, RangeSet::from_iter(range)));
            }
            let (_, range) = current.as_ref().filter(|(cf, _)| *cf == op.cf())?;
            add_within(op, range, &mut batch);
        }
        let replaced = replaced.map(RangeSet::from_iter);
        for entry in self.entries_after(patch)? {
            let Payload::Command(command) = &entry.payload else { continue };
            if let LogCommand::Write { version, batches } = LogCommand::decode(command).ok()?
                && version == patch.version
            {
                for op in batches.into_iter().flat_map(ops_of).flatten() {
                    add_within(op, &replaced[op.cf().index()], &mut batch);
                }
            }
        }
        Some(batch).filter(|batch| !batch.is_empty() && batch.check().is_ok())
    }

    fn needs(&self, cf: Cf, range: &KeyRange) -> bool {
        let own = &self.record.region.range;
        self.lost.iter().any(|lost| lost.cf == cf && lost.range.overlaps(range))
            && widen(cf, range, self.gc_watermark).intersect(own) == *range
    }

    /// Returns the applied entries that a patch lacks; `None` if they are gone, or too many.
    fn entries_after(&self, patch: &Patch) -> Option<Vec<Entry>> {
        let last = self.applied.index;
        if patch.applied == last || self.flaws.has(StoreFlaw::PatchWithoutReplay) {
            return Some(Vec::new());
        }
        let first = Some(patch.applied).filter(|it| *it < last)?.next();
        let entries = self.log.entries(first, last.next(), PATCH_REPLAY_BYTES_MAX).ok()?;
        let entries = Vec::from_iter(entries.iter().cloned());
        // Just after a snapshot the log may still have entries that were never committed.
        (entries.last()?.id() == self.applied).then_some(entries)
    }
}

/// Adds the part of an operation that lies in these ranges.
fn add_within(op: Op<'_>, ranges: &RangeSet, batch: &mut WriteBatch) {
    match op {
        Op::Put { cf, key, value } if ranges.contains(key) => batch.put(cf, key, value),
        Op::Delete { cf, key } if ranges.contains(key) => batch.delete(cf, key),
        Op::Put { .. } | Op::Delete { .. } => {}
        Op::DeleteRange { cf, start, end } => {
            let deleted = KeyRange::new(start.to_vec(), end.to_vec()).unwrap_or(KeyRange::EMPTY);
            for range in ranges.within(&deleted).ranges() {
                batch.delete_range(cf, range);
            }
        }
    }
}

/// Deletes the lost ranges outside of all regions of the store, which would keep their damaged
/// files for ever. No snapshot may be installed meanwhile.
pub(crate) fn clear_unowned(engine: &dyn Engine) -> Result<(), EngineError> {
    let Ok(regions) = meta::load_regions(&*engine.snapshot()) else { return Ok(()) };
    let owned = RangeSet::from_iter(regions.into_iter().map(|(record, _)| record.region.range));
    let mut batch = WriteBatch::new();
    for LostRange { cf, range, .. } in engine.lost_ranges() {
        for unowned in RangeSet::from_iter([range]).without(&owned).ranges() {
            batch.delete_range(cf, unowned);
        }
    }
    if batch.is_empty() { Ok(()) } else { engine.write(&batch) }
}
