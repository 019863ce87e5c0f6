//! Seeded bugs that need the state of a store loop.
//!
//! Without a seeded bug these functions have no effect, see [`crate::flaw`].

use kiva_base::RegionId;

use super::StoreLoop;
use crate::flaw::StoreFlaw;
use crate::message::{BackgroundTask, CreatePeer, StoreMsg};
use crate::meta::MergeState;

impl StoreLoop {
    /// Truncates the log of a region, or destroys its removed peer, too early.
    pub(super) fn clean_up_by_flaw(&mut self, region: RegionId) {
        let flaws = self.options.flaws;
        if !flaws.has(StoreFlaw::CompactBeforeFlush)
            && !flaws.has(StoreFlaw::RemovedPeerDestroyedEarly)
        {
            return;
        }
        let Some(peer) = self.peers.get_mut(&region) else { return };
        if flaws.has(StoreFlaw::CompactBeforeFlush) {
            self.log.compact(region, peer.status().state.truncated.index);
            while let Ok(Some(_)) = self.log.gc() {}
        }
        if flaws.has(StoreFlaw::RemovedPeerDestroyedEarly) && peer.is_removed() {
            peer.destroy(&mut self.out);
            self.regions.remove(region);
        }
    }

    /// Creates the peers of a split before its data is durable. Returns false if they have to wait.
    pub(super) fn creates_peers_by_flaw(&mut self, new_peers: &[CreatePeer]) -> bool {
        let is_flawed = self.options.flaws.has(StoreFlaw::SplitNotDurable);
        for new_peer in new_peers.iter().filter(|_| is_flawed) {
            let region = new_peer.record.region.id;
            let message = Box::new(StoreMsg::CreatePeer(new_peer.clone()));
            self.out.tasks.push(BackgroundTask::Notify { region, message, flush_first: false });
        }
        is_flawed
    }

    /// Returns true if a merge step has to be durable before others hear of it: always, without a
    /// seeded bug.
    pub(super) fn flushes_merge_step(&self, merge: &MergeState) -> bool {
        !self.options.flaws.has(match merge {
            MergeState::Into(_) => StoreFlaw::PrepareMergeNotDurable,
            MergeState::From { .. } => StoreFlaw::CommitMergeNotDurable,
        })
    }
}
