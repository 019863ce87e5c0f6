//! Creates the peers of regions that a split has made.
//!
//! ```text
//!   split applied ─▶ ranges split ─▶ flushed ─▶ StoreMsg::CreatePeer ─▶ log synced ─▶ peer created
//!         loop of the old region        task      └─────── loop of the new region ───────────┘
//! ```
//!
//! Until then messages to the new peer are buffered: the first of them request its vote.

use std::collections::BTreeMap;
use std::sync::Arc;

use kiva_base::{Moment, PeerId, RegionId};
use kiva_raft::Body;

use super::StoreLoop;
use crate::flaw::StoreFlaw;
use crate::knobs::EARLY_MESSAGE_REGIONS_MAX;
use crate::message::{AfterSync, BackgroundTask, CreatePeer, StoreMsg};
use crate::meta::{ApplyState, INITIAL_ENTRY, RegionRecord};
use crate::transport::{Content, Envelope};

/// Regions with data but without a peer, and the messages to them.
#[derive(Default)]
pub(super) struct PendingPeers {
    /// Regions that wait until an earlier peer of the region is destroyed.
    waiting: BTreeMap<RegionId, CreatePeer>,
    /// Last message of each sender, by region.
    early_messages: BTreeMap<RegionId, BTreeMap<PeerId, Envelope>>,
}

impl StoreLoop {
    /// Handles an applied split: the first of `pieces` is the old region, the others get new peers.
    pub(super) fn on_split(&mut self, pieces: &[Arc<RegionRecord>], campaigns: bool) {
        let ranges = pieces.iter().map(|piece| (piece.region.id, &piece.region.range));
        if !self.options.flaws.has(StoreFlaw::SplitKeepsRange) {
            self.regions.ranges.split(ranges);
        }
        let about = self.peers.get(&pieces[0].region.id).map(|it| it.piece_size(pieces.len()));
        let size = about.unwrap_or_default();
        let new_peer =
            |record: &Arc<RegionRecord>| CreatePeer { record: record.clone(), campaigns, size };
        let new_peers: Vec<_> = pieces[1..].iter().map(new_peer).collect();
        if !self.creates_peers_by_flaw(&new_peers) {
            self.out.tasks.push(BackgroundTask::FlushSplit(new_peers));
        }
    }

    /// Creates a peer for a region whose data is durable. Its log has to start behind that data
    /// before anything else is written to it.
    pub(super) fn create_peer(&mut self, new_peer: CreatePeer) {
        let region = new_peer.record.region.id;
        let Some(own_peer) = new_peer.record.region.peer_on(self.id) else { return };
        let is_buried = self.tombstones.get(&region).is_some_and(|it| it.covers(own_peer.id));
        let known = self.peers.get(&region);
        if known.is_some_and(|peer| peer.is_destroying()) {
            self.pending_peers.waiting.insert(region, new_peer);
            return;
        }
        // The group has replaced this peer since, so its initial data is useless.
        if is_buried || known.is_some_and(|peer| peer.peer().id > own_peer.id) {
            self.out.tasks.push(BackgroundTask::DestroyPeer { region, keeps_data: false });
            return;
        }
        if let Some(peer) = known {
            assert!(peer.is_uninitialized(), "the new region {region} already has data");
            // A message created the peer before the split was applied here. Its vote is in the log,
            // or will be before the log is restarted.
            self.remove(region);
            self.regions.remove(region);
        }
        self.out.log.reset(region, INITIAL_ENTRY);
        self.out.after_sync.push(AfterSync::CreatePeer(new_peer));
    }

    /// Opens the peer after its log was started.
    pub(super) fn start_peer(&mut self, new_peer: CreatePeer, now: Moment) {
        let CreatePeer { record, campaigns, size } = new_peer;
        let region = record.region.id;
        let state = ApplyState { applied: INITIAL_ENTRY, truncated: INITIAL_ENTRY };
        if let Err(error) = self.open_peer(record, state, now) {
            tracing::error!(region_id = region.get(), %error, "failed to create peer");
            return;
        }
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.on_split_size(size);
            if campaigns {
                peer.campaign();
            }
        }
        for (_, envelope) in self.pending_peers.early_messages.remove(&region).unwrap_or_default() {
            self.handle(StoreMsg::Envelope(envelope), now);
        }
    }

    /// Handles the end of a destroyed peer. A new one of the same region may have waited for it.
    pub(super) fn on_peer_gone(&mut self, region: RegionId) {
        match self.pending_peers.waiting.remove(&region) {
            Some(new_peer) => self.create_peer(new_peer),
            None => self.regions.ranges.release(region),
        }
    }

    /// Buffers a message to a peer that is about to be created, because the store already has its
    /// region's data: as a part of another region, or without a peer. Returns false for other
    /// messages.
    pub(super) fn keep_early_message(&mut self, envelope: &Envelope) -> bool {
        let region = envelope.region;
        let ranges = &self.regions.ranges;
        let is_part = envelope
            .range
            .as_ref()
            .is_some_and(|it| ranges.conflicting_region(region, it).is_some());
        if !is_part && !ranges.has_ranges(region) {
            return false;
        }
        // The data of a snapshot would be useless then.
        let is_snapshot = matches!(&envelope.content, Content::Raft(message)
            if matches!(message.body, Body::Snapshot(_)));
        if !is_snapshot {
            let early_messages = &mut self.pending_peers.early_messages;
            if EARLY_MESSAGE_REGIONS_MAX.is_reached(early_messages.len())
                && !early_messages.contains_key(&region)
            {
                // Most of these peers are never created here. The senders retry.
                early_messages.clear();
            }
            early_messages.entry(region).or_default().insert(envelope.from.id, envelope.clone());
        }
        true
    }
}
