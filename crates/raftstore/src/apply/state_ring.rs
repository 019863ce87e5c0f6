//! Stores the apply states of many regions in one record per batch.
//!
//! These shared records form a ring. Before one is overwritten, the regions whose newest state it
//! holds get their own record; busy regions have a newer state elsewhere. [`crate::meta`] describes
//! how both are read.

use kiva_base::RegionId;
use kiva_base::map::SeededMap;
use kiva_engine::WriteBatch;

use super::ApplyDelegate;
use crate::flaw::{StoreFlaw, StoreFlaws};
use crate::meta;
use crate::options::Options;

/// Ring of shared apply state records of one apply loop.
pub(super) struct ApplyStateRing {
    /// Number of the ring within the store.
    ring: u16,
    flaws: StoreFlaws,
    /// Number of records written so far.
    count: u64,
    /// Regions whose newest state may be in each position.
    regions: Vec<Vec<RegionId>>,
}

impl ApplyStateRing {
    /// Creates the ring with this number.
    pub(super) fn new(ring: u16, options: &Options) -> Self {
        let places = options.apply_ring_slots.max(1);
        Self { ring, flaws: options.flaws, count: 0, regions: vec![Vec::new(); places.into()] }
    }

    /// Adds the apply states of the `dirty` regions to `batch`.
    pub(super) fn save(
        &mut self,
        dirty: &[RegionId],
        regions: &mut SeededMap<RegionId, ApplyDelegate>,
        batch: &mut WriteBatch,
    ) {
        let is_alone = dirty.len() == 1;
        let next = self.count + 1;
        let mut together = Vec::with_capacity(if is_alone { 0 } else { dirty.len() });
        for region in dirty {
            let delegate = regions.get_mut(region).expect("a dirty region is registered");
            delegate.is_dirty = false;
            // A merge source may be gone before its shared record is overwritten, and must not get
            // its own record then.
            if is_alone || delegate.is_merge_source {
                save_single(*region, delegate, batch);
            } else {
                delegate.ring_position = Some(next);
                together.push((*region, delegate.state_to_save()));
            }
        }
        if together.is_empty() {
            return;
        }
        self.count = next;
        let places = self.regions.len() as u64;
        let place = u16::try_from(next % places).expect("a position below the ring size");
        let here = &mut self.regions[usize::from(place)];
        let replaced = next.checked_sub(places);
        if self.flaws.has(StoreFlaw::ApplyStateForgotten) {
            here.clear();
        }
        for region in here.drain(..) {
            let delegate = regions.get_mut(&region).filter(|it| it.ring_position == replaced);
            if let Some(delegate) = delegate {
                save_single(region, delegate, batch);
            }
        }
        here.extend(together.iter().map(|(region, _)| *region));
        meta::save_ring_slot(self.ring, place, together.into_iter(), batch);
    }
}

/// Gives a region that is removed or paused a record of its own. When the shared record is
/// overwritten, nothing would save its state, or an old state would replace a newer one.
pub(super) fn leave(region: RegionId, delegate: &mut ApplyDelegate, batch: &mut WriteBatch) {
    if delegate.ring_position.is_some() {
        save_single(region, delegate, batch);
    }
}

fn save_single(region: RegionId, delegate: &mut ApplyDelegate, batch: &mut WriteBatch) {
    delegate.ring_position = None;
    meta::save_apply_state(region, delegate.state_to_save(), batch);
}
