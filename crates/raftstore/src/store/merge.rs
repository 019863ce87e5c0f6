//! Region merges within a store, possibly between two loops.
//!
//! ```text
//!   target: takes over range ─▶ flushed ─▶ source: peer destroyed, tombstone, cleared ─▶ target
//! ```

use kiva_base::{Peer, Region, RegionId};
use kiva_raftlog::Tombstone;

use super::StoreLoop;
use crate::flaw::StoreFlaw;
use crate::message::{AfterSync, ApplyResult, BackgroundTask, StoreMsg};
use crate::meta::{MergeState, RegionRecord};
use crate::transport::{Content, Envelope, MergeMsg};

impl StoreLoop {
    /// Starts the store's part of a merge step, after the step was applied or the store has
    /// restarted.
    pub(super) fn on_merge(&mut self, record: &RegionRecord) {
        let region = record.region.id;
        let Some(merge) = &record.merge else { return };
        let merge_id = merge.id(&record.region);
        // The target is flushed before the source's log is removed: without the new range the data
        // would belong to no region.
        let flush_first = self.flushes_merge_step(merge);
        let task = match merge {
            MergeState::Into(_) => {
                let step_done =
                    StoreMsg::Applied(vec![ApplyResult::MergeStepDone { region, merge_id }]);
                BackgroundTask::Notify { region, message: Box::new(step_done), flush_first }
            }
            MergeState::From { source, .. } => {
                self.regions.ranges.merge(region, source.id);
                let message = StoreMsg::SourceMerged { source: source.clone(), target: region };
                BackgroundTask::Notify {
                    region: source.id,
                    message: Box::new(message),
                    flush_first,
                }
            }
        };
        self.out.tasks.push(task);
    }

    /// Destroys the peer of `source`, which has merged into `target` durably.
    pub(super) fn on_source_merged(&mut self, source: &Region, target: RegionId) {
        let region = source.id;
        let Some(peer) = source.peer_on(self.id) else { return self.notify_target(region, target) };
        self.merged_sources.insert(region, target);
        let epoch = Tombstone::epoch_of_merged(source.epoch);
        if let Some(known) = self.peers.get_mut(&region) {
            known.destroy_with_epoch(epoch, &mut self.out);
            self.regions.remove(region);
            return;
        }
        if self.tombstones.get(&region).is_some_and(|it| it.covers(peer.id)) {
            return self.on_peer_destroyed(region);
        }
        self.out.log.save_tombstone(region, peer.id, epoch);
        let tombstone = Tombstone { peer_id_max: peer.id, epoch };
        self.out.after_sync.push(AfterSync::Tombstone { region, peer, tombstone });
    }

    /// Tells the target that nothing of `source` is left on this store.
    pub(super) fn notify_target(&mut self, source: RegionId, target: RegionId) {
        let merge_id = MergeState::id_for_source(source);
        let step_done = ApplyResult::MergeStepDone { region: target, merge_id };
        let message = Box::new(StoreMsg::Applied(vec![step_done]));
        self.out.tasks.push(BackgroundTask::Notify { region: target, message, flush_first: false });
    }

    /// Handles a merge message from a peer of this or another region.
    pub(super) fn on_merge_message(&mut self, envelope: &Envelope, message: &MergeMsg) {
        let Envelope { region, from, to, epoch, .. } = envelope;
        let known =
            self.peers.get_mut(region).filter(|it| it.peer().id == to.id && !it.is_destroying());
        match message {
            MergeMsg::StepDone(merge_id) => match known {
                Some(peer) => {
                    peer.on_merge_step_done(from.id, *merge_id);
                    peer.mark_dirty(&mut self.dirty);
                }
                None => self.answer_for_merged_region(*region, *from, *to),
            },
            MergeMsg::Refused => {
                if let Some(peer) = known {
                    peer.on_merge_refused(*epoch);
                    peer.mark_dirty(&mut self.dirty);
                }
            }
            MergeMsg::Request { source, is_cancel } => {
                let is_refused = match known {
                    Some(peer) => {
                        peer.mark_dirty(&mut self.dirty);
                        peer.on_merge_request(*epoch, source, *is_cancel)
                    }
                    // A destroyed target implies that its source was destroyed before.
                    None => self.tombstones.get(region).is_some_and(|it| it.covers(to.id)),
                };
                if is_refused {
                    let content = Content::Merge(MergeMsg::Refused);
                    let refusal = Envelope::new(source.id, *to, *from, source.epoch, content);
                    self.out.send_envelope(refusal);
                }
            }
        }
    }

    /// Tells a sender that its region has merged into another one: it was away, and its group has
    /// finished the merge without it.
    pub(super) fn answer_for_merged_region(&mut self, region: RegionId, to: Peer, from: Peer) {
        let Some(tombstone) = self.tombstones.get(&region).filter(|it| it.is_merged()) else {
            return;
        };
        self.out.send_envelope(Envelope::new(region, from, to, tombstone.epoch, Content::Removed));
    }

    /// Returns the merge source of a snapshot's region, if it still holds its keys here.
    pub(super) fn local_merge_source(&self, record: &RegionRecord) -> Option<RegionId> {
        let Some(MergeState::From { source, .. }) = &record.merge else { return None };
        let here = self.regions.get(source.id)?.info();
        (here.merges_into == Some(record.region.id)).then_some(source.id)
    }

    /// Returns true if a removed peer has to stay because the merge target on this store still
    /// needs its data.
    pub(super) fn is_awaited_by_target(&self, region: RegionId, removed: &Peer) -> bool {
        if self.options.flaws.has(StoreFlaw::MergeSourceRemovedEarly) {
            return false;
        }
        let peer = self.peers.get(&region).filter(|peer| peer.peer().id == removed.id);
        let Some(target) = peer.and_then(|peer| peer.merges_into()) else { return false };
        if !self.regions.ranges.has_ranges(region) {
            // The target has taken over the data, and destroys the peer once that is durable. With
            // an earlier tombstone, a crash would delete data that the target needs again.
            return true;
        }
        // The target had data here when the merge began. If it has none now, its group has removed
        // that peer, and a newer one gets a snapshot.
        let Some(target_here) = self.regions.get(target.id) else { return false };
        let known = &target_here.info().region;
        !known.peers.is_empty() && known.epoch.version <= target.epoch.version
    }
}
