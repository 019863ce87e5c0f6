//! Rebuilds of [recovery](crate::recovery) on a running store.
//!
//! ```text
//!   peer stopped ─▶ task: log replayed, records replaced, flushed ─▶ tombstone, new peers created
//! ```
//!
//! The tombstone comes last, because it drops the log, and lets a restart delete the data.

use std::sync::Arc;

use kiva_base::{RegionError, RegionId};

use super::{StoreLoop, region_not_found};
use crate::message::{BackgroundTask, CreatePeer, RebuildWaiter, StoreMsg};
use crate::meta::RegionRecord;
use crate::recovery::Rebuild;

impl StoreLoop {
    /// Starts a rebuild. `region` is its source, or else its new region.
    pub(super) fn rebuild(&mut self, region: RegionId, rebuild: Rebuild, waiter: RebuildWaiter) {
        if let Err(refusal) = self.prepare_rebuild(region, &rebuild) {
            let _ = waiter.send(Err(refusal));
        } else if rebuild.regions.is_empty() {
            let _ = waiter.send(Ok(()));
        } else {
            let log = self.log.region(region);
            self.out.tasks.push(BackgroundTask::Rebuild { rebuild, log, waiter });
        }
    }

    /// Stops the source, or claims the range of an empty region.
    fn prepare_rebuild(&mut self, region: RegionId, rebuild: &Rebuild) -> Result<(), RegionError> {
        let refuse = |reason: String| Err(RegionError::Other(reason));
        let is_taken = |id: &RegionId| self.regions.ranges.has_ranges(*id);
        if let Some(taken) = rebuild.regions.iter().map(|new| new.id).find(is_taken) {
            return refuse(format!("region {taken} already exists"));
        }
        let Some((_, epoch)) = rebuild.source else {
            let ranges = Vec::from_iter(rebuild.regions.iter().map(|new| new.range.clone()));
            return match self.regions.ranges.claim(region, &ranges) {
                Ok(()) => Ok(()),
                Err(other) => refuse(format!("region {other} has some of these keys")),
            };
        };
        if let Some(excluded) = self.excluded.get_mut(&region) {
            if !excluded.start_rebuild(epoch) {
                return refuse(format!("region {region} has changed"));
            }
            if rebuild.regions.is_empty() {
                self.remove_excluded(region);
            }
            return Ok(());
        }
        let peer = self.peers.get_mut(&region).filter(|peer| !peer.is_destroying());
        if peer.is_none() && rebuild.regions.is_empty() {
            // The store has found out by itself that the replica is stale.
            return Ok(());
        }
        let peer = peer.ok_or(region_not_found(region))?;
        let is_same = peer.record().is_some_and(|record| record.region.epoch == epoch);
        if !is_same || peer.is_installing() || (peer.is_leader() && peer.is_awake()) {
            return refuse(format!("region {region} has changed, or has a leader"));
        }
        if rebuild.regions.is_empty() {
            peer.destroy(&mut self.out);
        } else {
            peer.stop_for_rebuild(&mut self.out);
        }
        self.regions.remove(region);
        Ok(())
    }

    /// Finishes a rebuild whose new regions are durable.
    pub(super) fn on_rebuilt(&mut self, source: Option<RegionId>, created: Vec<Arc<RegionRecord>>) {
        if let Some(source) = source {
            let ranges = created.iter().map(|new| (new.region.id, &new.region.range));
            self.regions.ranges.replace(source, ranges);
            match self.peers.get(&source) {
                Some(peer) => peer.save_tombstone(peer.epoch(), &mut self.out),
                None => self.remove_excluded(source),
            }
        }
        for record in created {
            let region = record.region.id;
            tracing::warn!(
                region_id = region.get(),
                source = source.map(RegionId::get),
                "recovery: created a region"
            );
            let size = crate::snapshot::size_estimate(&*self.engine, &record.region.range);
            let new_peer = CreatePeer { record, campaigns: true, size };
            let message = Box::new(StoreMsg::CreatePeer(new_peer));
            self.out.tasks.push(BackgroundTask::Notify { region, message, flush_first: false });
        }
    }
}
