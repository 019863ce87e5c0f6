//! Replicas that are excluded from their groups, because the log has lost their votes.
//!
//! Such a replica could vote twice in a term, or deny an entry that it has acknowledged. So it gets
//! no Raft node and serves no request. But it may be the last copy of its range: its data, record
//! and log stay on disk, and it owns its keys, until its group has removed it. A group can do that
//! only with a majority of other replicas; without one, a [recovery](crate::recovery) continues
//! from the data.

use std::sync::Arc;

use kiva_base::{Epoch, Peer, RegionId};
use kiva_raftlog::Tombstone;

use super::{OpenPeerError, StoreLoop};
use crate::flaw::StoreFlaw;
use crate::limits::EXCLUDED_PEER_CHECK_TIMEOUTS;
use crate::lost_peers::LostPeers;
use crate::message::AfterSync;
use crate::meta::RegionRecord;

/// Replica with data that takes no part in its group.
pub(super) struct ExcludedPeer {
    record: Arc<RegionRecord>,
    peer: Peer,
    /// True while a recovery reads its log.
    is_rebuilding: bool,
}

impl ExcludedPeer {
    /// Reserves the replica for a rebuild. Returns false if it has one, or another epoch.
    pub(super) fn start_rebuild(&mut self, epoch: Epoch) -> bool {
        self.record.region.epoch == epoch && !std::mem::replace(&mut self.is_rebuilding, true)
    }
}

impl StoreLoop {
    /// Excludes these peers, including unknown ones: a message must not recreate one of them
    /// without its vote.
    pub fn set_lost_peers(&mut self, lost_peers: LostPeers) {
        self.lost_peers = lost_peers;
    }

    /// Keeps the data of a peer without opening it.
    pub fn exclude_peer(
        &mut self,
        record: Arc<RegionRecord>,
        peer: Peer,
    ) -> Result<(), OpenPeerError> {
        let region = record.region.id;
        let held = self.regions.ranges.claim(region, std::slice::from_ref(&record.region.range));
        held.map_err(|other| OpenPeerError::Overlap { region, other })?;
        self.excluded.insert(region, ExcludedPeer { record, peer, is_rebuilding: false });
        Ok(())
    }

    /// Returns true if a Raft message to this peer has to be dropped. One to a newer peer shows
    /// that the group has removed the excluded one; later messages create the newer peer.
    pub(super) fn is_excluded(&mut self, region: RegionId, to: Peer) -> bool {
        let Some(excluded) = self.excluded.get(&region) else {
            return self.lost_peers.contains(to.id)
                && !self.options.flaws.has(StoreFlaw::VoteAfterLogLoss);
        };
        if excluded.peer.id < to.id {
            self.destroy_excluded(region);
        }
        true
    }

    /// Destroys an excluded peer if the notice of a removal at `epoch` is meant for it.
    pub(super) fn on_excluded_removed(&mut self, region: RegionId, removed: Peer, epoch: Epoch) {
        let is_meant = |it: &ExcludedPeer| {
            it.peer.id == removed.id && it.record.region.epoch.conf_ver < epoch.conf_ver
        };
        if self.excluded.get(&region).is_some_and(is_meant) {
            self.destroy_excluded(region);
        }
    }

    /// Asks the scheduler about each excluded peer from time to time: the notice of its group may
    /// be lost, or older than this process.
    pub(super) fn check_excluded(&mut self, ticks: u64) {
        let interval = EXCLUDED_PEER_CHECK_TIMEOUTS * u64::from(self.options.election_ticks);
        for (region, ExcludedPeer { record, peer, .. }) in &self.excluded {
            if region.get() % interval == ticks % interval {
                self.out.stale_peer_checks.push((record.clone(), *peer));
            }
        }
    }

    /// Destroys an excluded peer that its group has removed.
    fn destroy_excluded(&mut self, region: RegionId) {
        let Some(ExcludedPeer { record, peer, is_rebuilding }) = self.excluded.get(&region) else {
            return;
        };
        // A merge target may be excluded only because its source is. If it outlived the source, the
        // next start would open it, and it would take over keys whose data is gone.
        let has_excluded_target = record.merge_target().is_some_and(|target| {
            self.regions.ranges.has_ranges(target.id) && self.regions.get(target.id).is_none()
        });
        if has_excluded_target || *is_rebuilding {
            return;
        }
        tracing::info!(
            region_id = region.get(),
            peer_id = peer.id.get(),
            "deleting an excluded replica: its region has removed it"
        );
        self.remove_excluded(region);
    }

    /// Removes the log of an excluded peer, so that a newer peer does not start with it, and then
    /// its data.
    pub(super) fn remove_excluded(&mut self, region: RegionId) {
        let Some(ExcludedPeer { record, peer, .. }) = self.excluded.remove(&region) else { return };
        let tombstone = Tombstone { peer_id_max: peer.id, epoch: record.region.epoch };
        self.tombstones.insert(region, tombstone);
        self.out.log.save_tombstone(region, peer.id, tombstone.epoch);
        self.out.after_sync.push(AfterSync::Tombstone { region, peer, tombstone });
    }
}
