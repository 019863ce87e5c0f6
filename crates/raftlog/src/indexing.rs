//! Updates of the index: from batches being written, and from records replayed on open.

use std::sync::RwLockReadGuard;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use kiva_base::map::SeededMap;
use kiva_base::{IgnorePoison, RegionId};

use crate::batch::LogBatch;
use crate::format::{DirectoryItem, DirectoryItems};
use crate::index::{LiveBytesDelta, PayloadCursor};
use crate::shared::{RegionHandle, Shared, StoreItems};

impl Shared {
    /// Indexes a batch that is about to be written, with its payloads at `cursor`, and fills in the
    /// sequence numbers in its `directory`.
    pub(crate) fn index_batch(
        &self,
        batch: &LogBatch,
        mut cursor: PayloadCursor,
        directory: &mut [u8],
    ) {
        let mut slots = batch.slots.as_slice();
        let mut delta = LiveBytesDelta::default();
        let regions = self.regions_of(batch);
        for item in &batch.items {
            let (entries, rest) = slots.split_at(item.entries);
            slots = rest;
            let mut region_item = item.region_item;
            let region = &mut *regions[&region_item.region].lock().ignore_poison();
            region_item.sequence =
                region.next_sequence(&region_item, entries.first().map(|(first, _)| *first));
            directory[item.sequence_at..item.sequence_at + size_of::<u32>()]
                .copy_from_slice(&region_item.sequence.to_le_bytes());
            region.apply(&region_item, entries.iter().copied(), &mut cursor, &mut delta);
        }
        drop(regions);
        self.add_live_bytes(&delta);
        if batch.has_store_items {
            let items =
                DirectoryItems::new(directory).map(|item| item.expect("it was encoded here"));
            let store_items = items.filter(|item| !matches!(item, DirectoryItem::Region(..)));
            for item in store_items {
                self.index_item(item, &mut cursor, 0);
            }
        }
    }

    /// Locks the map of regions and creates those of the batch that are missing.
    fn regions_of(
        &self,
        batch: &LogBatch,
    ) -> RwLockReadGuard<'_, SeededMap<RegionId, RegionHandle>> {
        loop {
            let regions = self.regions.read().ignore_poison();
            let mut ids = batch.items.iter().map(|item| item.region_item.region);
            let Some(new) = ids.find(|id| !regions.contains_key(id)) else { return regions };
            // Creating one takes the lock for writing.
            drop(regions);
            self.region(new);
        }
    }

    /// Indexes one item of a directory. Region items come here during recovery only, with the
    /// number of unreadable ranges so far as `unreadable_count`.
    pub(crate) fn index_item(
        &self,
        item: DirectoryItem<'_>,
        cursor: &mut PayloadCursor,
        unreadable_count: u32,
    ) {
        match item {
            DirectoryItem::Region(item, runs) => {
                self.update_region(&self.region(item.region), |region, delta| {
                    region.check_sequence(&item, unreadable_count);
                    region.apply(&item, runs, cursor, delta);
                });
            }
            DirectoryItem::Ident(ident) => {
                let ident = Bytes::copy_from_slice(ident);
                self.change_store_items(|store_items, delta| {
                    let mut at = store_items.ident.take().map_or(0, |(_, at)| at);
                    delta.move_item(&mut at, cursor.segment);
                    store_items.ident = Some((ident, at));
                });
            }
            DirectoryItem::Dropped(segment) => {
                self.dropped.fetch_max(segment, Ordering::Relaxed);
            }
            DirectoryItem::Tombstone(region, tombstone) => {
                self.change_store_items(|store_items, delta| {
                    let mut at = store_items.tombstones.remove(&region).map_or(0, |(_, at)| at);
                    delta.move_item(&mut at, if tombstone.is_some() { cursor.segment } else { 0 });
                    if let Some(tombstone) = tombstone {
                        store_items.tombstones.insert(region, (tombstone, at));
                    }
                })
            }
        }
    }

    fn change_store_items(&self, change: impl FnOnce(&mut StoreItems, &mut LiveBytesDelta)) {
        let mut delta = LiveBytesDelta::default();
        {
            let mut store_items = self.store_items.lock().ignore_poison();
            store_items.version += 1;
            change(&mut store_items, &mut delta);
        }
        self.add_live_bytes(&delta);
    }
}

/// Returns whether a directory decodes and its payloads have this total size. Later decoding then
/// cannot fail.
pub(crate) fn is_valid(directory: &[u8], payload_size: u32) -> bool {
    let mut sum = 0;
    for item in DirectoryItems::new(directory) {
        match item {
            Ok(DirectoryItem::Region(_, runs)) => {
                sum += runs.map(|(_, slot)| u64::from(slot.size)).sum::<u64>()
            }
            Ok(_) => {}
            Err(_) => return false,
        }
    }
    sum == u64::from(payload_size)
}
