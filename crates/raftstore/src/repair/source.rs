//! Reads the answer to a request for lost ranges.

use kiva_base::{KeyRange, RangeSet, RegionId, Timestamp};
use kiva_engine::{Cf, Engine, EngineSnapshot, WriteBatch};

use super::{Patch, PatchRequest, RepairMsg, divided_records, widen};
use crate::knobs::PATCH_BYTES;
use crate::limits::{PATCH_BYTES_MAX, PATCH_GC_MARGIN_MS};
use crate::meta;

/// Returns the first readable parts of the requested ranges, or that there are none. Returns `None`
/// if it cannot tell yet.
pub(crate) fn answer(
    engine: &dyn Engine,
    region: RegionId,
    version: u64,
    request: &PatchRequest,
) -> Option<RepairMsg> {
    let lost = engine.lost_ranges();
    let view = engine.snapshot();
    let record = meta::load_region(&*view, region).ok()??;
    let applied = meta::load_apply_state(&*view, region).ok()??.applied.index;
    let gc_watermark = meta::load_gc_watermark(&*view).ok()?;
    if record.region.epoch.version != version {
        return None;
    }
    let margin = Timestamp::new(PATCH_GC_MARGIN_MS, 0);
    let collected = Timestamp(gc_watermark.max(request.gc_watermark).0.saturating_add(margin.0));
    let mut builder = PatchBuilder { view: &*view, collected, batch: WriteBatch::new() };
    let mut has_copy = false;
    for cf in Cf::OF_CLIENTS {
        let wanted = request.ranges.iter().filter(|(it, _)| *it == cf);
        let wanted = RangeSet::from_iter(wanted.map(|(_, range)| widen(cf, range, collected)));
        let lost = lost.iter().filter(|it| it.cf == cf).map(|it| widen(cf, &it.range, collected));
        for range in wanted.without(&lost.collect()).within(&record.region.range).ranges() {
            has_copy = true;
            if builder.batch.size() < PATCH_BYTES.get() {
                builder.add(cf, range);
            }
        }
    }
    if !has_copy {
        return Some(RepairMsg::NoCopy(request.id));
    }
    let batch = Some(builder.batch).filter(|it| !it.is_empty())?.as_bytes().to_vec().into();
    Some(RepairMsg::Patch(Patch { version, applied, gc_watermark, batch }))
}

struct PatchBuilder<'a> {
    view: &'a dyn EngineSnapshot,
    /// Timestamp up to which the records of a key stay together.
    collected: Timestamp,
    batch: WriteBatch,
}

impl PatchBuilder<'_> {
    /// Adds as much of a range as fits. Leaves it to a later request if a read fails, because the
    /// engine then knows its damage, or if a key has too many records, which GC is about to remove.
    fn add(&mut self, cf: Cf, range: &KeyRange) {
        let mut pairs = WriteBatch::new();
        let mut last = range.start().clone();
        let mut stored = self.view.iter_uncached(cf, range);
        let covered = loop {
            let Ok(next) = stored.next() else { return };
            let Some((key, value)) = next else { break range.clone() };
            let size = self.batch.size() + pairs.size();
            if PATCH_BYTES.is_reached(size) {
                let records = divided_records(cf, &key, self.collected);
                let end = records.as_ref().map_or(&key, KeyRange::start);
                if let Some((covered, _)) = range.split_at(end).filter(|_| *end > last) {
                    break covered;
                }
            }
            if size + key.len() + value.len() > PATCH_BYTES_MAX {
                return;
            }
            pairs.put(cf, &key, &value);
            last = key;
        };
        self.batch.delete_range(cf, &covered);
        self.batch.append(&pairs);
    }
}
