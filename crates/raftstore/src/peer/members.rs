//! Cache of the group's members.
//!
//! Each message needs the peer of its sender or receiver. The region record has it, but is shared
//! and three pointers away: with hundreds of busy regions none of them is in a CPU cache.

use std::sync::Arc;

use kiva_base::{Epoch, Peer, PeerId};
use smallvec::SmallVec;

use super::PeerFsm;
use crate::flaw::StoreFlaw;
use crate::meta::RegionRecord;

/// The fields of the region record that every write needs, copied next to the other hot fields. The
/// hottest come first.
#[derive(Default)]
#[repr(C)]
pub(super) struct MemberCache {
    epoch: Epoch,
    is_merge_source: bool,
    /// True while the region merges, or has merged a moment ago.
    is_merging: bool,
    /// Members, inline for the usual group size.
    members: SmallVec<[Peer; 3]>,
}

impl MemberCache {
    pub(super) fn of(record: &RegionRecord) -> Self {
        let region = &record.region;
        Self {
            epoch: region.epoch,
            is_merge_source: record.merge_target().is_some(),
            is_merging: record.merge.is_some(),
            members: SmallVec::from_slice(&region.peers),
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(super) fn is_merging(&self) -> bool {
        self.is_merging
    }

    pub(super) fn find(&self, is_meant: impl Fn(PeerId) -> bool) -> Option<Peer> {
        self.members.iter().find(|member| is_meant(member.id)).copied()
    }

    fn has(&self, id: PeerId) -> bool {
        self.find(|member| member == id).is_some()
    }
}

impl PeerFsm {
    /// Replaces the region record. Returns the previous one.
    pub(super) fn set_record(&mut self, record: Arc<RegionRecord>) -> Option<Arc<RegionRecord>> {
        self.members = MemberCache::of(&record);
        self.record.replace(record)
    }

    /// Updates the region after a flashback step was applied.
    pub(super) fn on_flashback(&mut self, record: Arc<RegionRecord>) {
        self.set_record(record);
        self.clock.ticks_until_report = 0;
    }

    /// Returns true while the region serves no requests because it merges into another one.
    pub(crate) fn is_merge_source(&self) -> bool {
        self.members.is_merge_source
    }

    /// Returns true if an applied change has removed this peer from the group.
    pub(crate) fn is_removed(&self) -> bool {
        self.record.is_some() && !self.members.has(self.peer.id)
    }

    /// Returns true if a sender with this epoch is no member, and is not merely a new member that
    /// this peer has not heard of yet.
    pub(crate) fn is_nonmember(&self, from: PeerId, epoch: Epoch) -> bool {
        self.record.is_some()
            && !self.members.has(from)
            && (epoch.conf_ver <= self.members.epoch.conf_ver
                || self.flaws.has(StoreFlaw::NewMemberToldRemoved))
    }

    /// Returns an epoch in which this peer was a member: that of its data, or, without data, of the
    /// group that created it. A lagging member may not know this peer yet, and must not convince it
    /// that it was removed.
    pub(crate) fn epoch(&self) -> Epoch {
        if self.record.is_some() { self.members.epoch } else { self.last_seen_epoch }
    }
}
