//! The store loop: runs many Raft groups on one thread, with one log write for all of them.
//!
//! A loop works in iterations. It takes all messages from its [`mailbox`](crate::mailbox), advances
//! the ticks that are due, steps the regions concerned, and then collects the output of each. The
//! [`Outbox`] of the iteration holds one write for the log and one frame per store, regardless of
//! the number of regions. While the log writer syncs that write, the next iteration gathers
//! messages.
//!
//! ```text
//!   mailbox ──▶ begin ─▶ handle* ─▶ end ──▶ outbox ──▶ log writer ─▶ Synced ──┐
//!      ▲                                      ├──────▶ transport              │
//!      │                                      └──────▶ apply ──────▶ Applied ─┤
//!      └──────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! The loop has no thread and no clock: its driver calls the three methods and carries out the
//! outbox. In production the driver is [`crate::runtime`], in tests the simulator.
//!
//! Invariants:
//!
//! - All messages of a region are handled on one loop, that of
//!   [`loop_of`](crate::mailbox::loop_of).
//! - Ticks that are due pass before any message of the same iteration is stepped; leases rely on
//!   it.
//! - The outbox is a function of the messages, the moments and the seed.

mod consistency_check;
mod create_peer;
mod excluded;
mod flaw;
mod hibernate;
mod merge;
mod peers;
mod recovery;
mod repair;
mod safe_ts;
mod slow_disk;
mod timing;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use kiva_base::{Epoch, Moment, Peer, RegionError, RegionId, StoreId};
use kiva_engine::{Engine, LostRange};
use kiva_raft::{Body, EntryId, HardState, Index, OpenError, Term};
use kiva_raftlog::slow_store::SlowStoreDetector;
use kiva_raftlog::{Log, Tombstone};

use crate::flaw::StoreFlaw;
use crate::limits::{CATCH_UP_TICKS_MAX, ELECTION_CATCH_UP_TICKS};
use crate::lost_peers::LostPeers;
use crate::message::{
    AdminCommand, AfterSync, ApplyMsg, ApplyResult, BackgroundTask, Outbox, RegionChange,
    SplitRequest, StoreMsg,
};
use crate::meta::{self, ApplyState, MergeState, RegionRecord};
use crate::observer::{RegionEvent, RegionObserver};
use crate::options::Options;
use crate::peer::backlog::AppendBudget;
use crate::peer::{PeerFsm, PeerParams};
use crate::placement::PlacementCommand;
use crate::recovery::FORCED_JUMP;
use crate::registry::RegionRegistry;
use crate::safe_ts::SafeTs;
use crate::snapshot::subtract;
use crate::timings::ReplicaTimings;
use crate::transport::{Content, Envelope, Feedback, may_create};
use create_peer::PendingPeers;
use excluded::ExcludedPeer;
use hibernate::Hibernation;
use peers::Peers;

/// Store loop, without its thread.
///
/// Invariants:
/// - Every peer is listed in `regions` unless it is being destroyed.
/// - `dirty` holds the peers with events since [`StoreLoop::begin`], and each of them is marked.
pub struct StoreLoop {
    id: StoreId,
    options: Options,
    /// Election timeout with which the store has started. Leases depend on it.
    election_ticks_min: u32,
    engine: Arc<dyn Engine>,
    log: Log,
    regions: RegionRegistry,
    peers: Peers,
    tombstones: BTreeMap<RegionId, Tombstone>,
    /// Peers that may have lost log entries, and take no part any more.
    lost_peers: LostPeers,
    /// Replicas whose data is kept although they take no part.
    excluded: BTreeMap<RegionId, ExcludedPeer>,
    dirty: Vec<RegionId>,
    /// Regions that were dirty in the last iteration.
    stepped: Vec<RegionId>,
    /// Regions that were offered a snapshot in this iteration.
    offered_snapshots: Vec<RegionId>,
    pending_peers: PendingPeers,
    /// Regions being destroyed after a merge, with the region that has taken over their keys.
    merged_sources: BTreeMap<RegionId, RegionId>,
    hibernation: Hibernation,
    /// True from the resignation of a leader because of the disk until the next sync ends.
    is_disk_stalled: bool,
    /// Evidence that the disk is slower than those of the followers ([`slow_disk`]).
    outlier_score: u32,
    append_budget: AppendBudget,
    /// Number of peers with entries in flight at the last tick.
    busy_peers: usize,
    next_tick: Moment,
    /// Nominal moment of the last tick.
    last_tick: Moment,
    observer: Option<Arc<dyn RegionObserver>>,
    /// Ticks until the next update of the safe timestamps.
    ticks_until_safe_ts: u64,
    /// Safe timestamps that are confirmed and not published yet.
    confirmed_safe_ts: Vec<SafeTs>,
    /// Ticks until the next consistency check, and the region checked last.
    ticks_until_check: u64,
    last_checked: Option<RegionId>,
    /// Ranges that the engine had lost at the last tick, and the regions with keys in them.
    lost: Vec<LostRange>,
    damaged: BTreeSet<RegionId>,
    out: Outbox,
}

/// Failure to open a peer.
#[derive(Debug, thiserror::Error)]
pub enum OpenPeerError {
    /// The peer's log does not match its data.
    #[error("region {region} cannot be opened on this store: {source}")]
    Log {
        /// The region.
        region: RegionId,
        /// The mismatch.
        source: OpenError,
    },
    /// Two regions of the store overlap.
    #[error("regions {region} and {other} overlap on this store")]
    Overlap {
        /// The region opened later.
        region: RegionId,
        /// The region opened earlier.
        other: RegionId,
    },
}

impl StoreLoop {
    /// Creates a loop without peers; they are added by [`StoreLoop::open_peer`].
    pub fn new(
        id: StoreId,
        options: Options,
        engine: Arc<dyn Engine>,
        log: Log,
        regions: RegionRegistry,
        now: Moment,
    ) -> Self {
        let next_tick = now + options.tick;
        let ticks_until_check = options.consistency_check_ticks;
        Self {
            id,
            election_ticks_min: options.election_ticks,
            options,
            engine,
            log,
            regions,
            peers: Peers::default(),
            tombstones: BTreeMap::new(),
            lost_peers: LostPeers::NONE,
            excluded: BTreeMap::new(),
            dirty: Vec::new(),
            stepped: Vec::new(),
            offered_snapshots: Vec::new(),
            pending_peers: PendingPeers::default(),
            merged_sources: BTreeMap::new(),
            hibernation: Hibernation::default(),
            is_disk_stalled: false,
            outlier_score: 0,
            append_budget: AppendBudget::default(),
            busy_peers: 0,
            next_tick,
            last_tick: now,
            observer: None,
            ticks_until_safe_ts: 0,
            confirmed_safe_ts: Vec::new(),
            ticks_until_check,
            last_checked: None,
            lost: Vec::new(),
            damaged: BTreeSet::new(),
            out: Outbox::default(),
        }
    }

    /// Makes this one of `count` loops, which share the limits of a store and take turns to check.
    pub(crate) fn share_store(&mut self, number: usize, count: usize) {
        let interval = self.options.consistency_check_ticks;
        self.ticks_until_check = interval.saturating_mul(number as u64 + 1);
        self.options.consistency_check_ticks = interval.saturating_mul(count as u64);
        self.options.entry_memory_max /= count;
    }

    /// Opens a peer from its metadata, after a split or a restart. The only voter of a group
    /// becomes its leader at once.
    pub fn open_peer(
        &mut self,
        record: Arc<RegionRecord>,
        state: ApplyState,
        now: Moment,
    ) -> Result<(), OpenPeerError> {
        let region = record.region.id;
        let Some(own_peer) = record.region.peer_on(self.id) else { return Ok(()) };
        if self.lost_peers.contains(own_peer.id) {
            return self.exclude_peer(record, own_peer);
        }
        let held = self.regions.ranges.claim(region, std::slice::from_ref(&record.region.range));
        held.map_err(|other| OpenPeerError::Overlap { region, other })?;
        let log = self.log.region(region);
        let is_restart =
            log.last().index > state.truncated.index || log.hard_state() != HardState::default();
        if log.last().index < state.truncated.index {
            self.out.log.reset(region, state.truncated);
        }
        let is_alone = record.region.peers.len() == 1;
        let params = PeerParams {
            peer: own_peer,
            region,
            record: Some(record.clone()),
            state,
            log,
            gc_watermark: self.regions.gc_watermark.clone(),
            is_restart,
        };
        let mut peer = PeerFsm::open(params, self.engine.clone(), &self.options, now)
            .map_err(|source| OpenPeerError::Log { region, source })?;
        if is_alone {
            peer.campaign();
        }
        self.out.apply.push(ApplyMsg::Register(record.clone(), state));
        self.insert(region, peer);
        self.on_merge(&record);
        Ok(())
    }

    /// Adds the tombstones of destroyed peers.
    pub fn add_tombstones(&mut self, tombstones: impl IntoIterator<Item = (RegionId, Tombstone)>) {
        self.tombstones.extend(tombstones);
    }

    /// Begins an iteration at `now` and advances the ticks that are due.
    pub fn begin(&mut self, now: Moment) {
        self.hibernation.is_late = now.since(self.next_tick) >= self.options.tick;
        let mut late = 0;
        while now >= self.next_tick {
            let nominal = if self.options.flaws.has(StoreFlaw::LeaseAfterPause) {
                now
            } else {
                self.next_tick
            };
            self.next_tick = nominal + self.options.tick;
            late += 1;
            if late > CATCH_UP_TICKS_MAX {
                self.next_tick = now + self.options.tick;
                break;
            }
            // The loop received no messages meanwhile: those of the leaders wait in the mailbox.
            let counts_for_election =
                now.since(nominal) < self.options.tick * ELECTION_CATCH_UP_TICKS;
            self.tick(nominal, counts_for_election);
        }
        if late > 0 {
            self.end_ticks(late.min(CATCH_UP_TICKS_MAX));
            self.request_timestamp(late, now);
            self.check_damage();
        }
    }

    /// See [`Options::scrub_interval`].
    pub fn scrub_interval(&self) -> std::time::Duration {
        self.options.scrub_interval
    }

    /// Returns the moment of the next tick.
    pub fn next_tick(&self) -> Moment {
        self.next_tick
    }

    /// Handles one message.
    pub fn handle(&mut self, message: StoreMsg, now: Moment) {
        match message {
            StoreMsg::Propose(region, write) => match self.peer_for_write(region) {
                Some(peer) => peer.add_write(write),
                None => {
                    let gone = region_not_found(region);
                    write.into_completion().complete(Err(gone.into()));
                }
            },
            StoreMsg::ReadIndex(region, read) => match self.peer_for_update(region) {
                Some(peer) => peer.read_index(read),
                None => {
                    let _ = read.waiter.send(Err(region_not_found(region)));
                }
            },
            StoreMsg::AnnounceCommit(region) => {
                if let Some(peer) = self.peer_for_update(region) {
                    peer.announce_commit();
                }
            }
            StoreMsg::Admin(region, admin) => match self.peer_for_update(region) {
                Some(peer) => peer.admin(admin),
                None => admin.refuse(region_not_found(region)),
            },
            StoreMsg::Split(region, request) => {
                let request = request.align_to_boundaries(self.options.boundary);
                match self.peer_for_update(region) {
                    Some(peer) => peer.request_split(request),
                    None => {
                        if let Some(waiter) = request.waiter {
                            let _ = waiter.send(Err(region_not_found(region).into()));
                        }
                    }
                }
            }
            StoreMsg::CreatePeer(new_peer) => self.create_peer(new_peer),
            StoreMsg::SourceMerged { source, target } => self.on_source_merged(&source, target),
            StoreMsg::Rebuild(region, rebuild, waiter) => self.rebuild(region, *rebuild, waiter),
            StoreMsg::Rebuilt { source, created, waiter } => {
                self.on_rebuilt(source, created);
                let _ = waiter.send(Ok(()));
            }
            StoreMsg::Envelope(envelope) => self.on_envelope(&envelope, now),
            StoreMsg::Snapshot(envelope, file) => self.on_snapshot(&envelope, file, now),
            StoreMsg::Feedback(feedback) => self.on_feedback(&feedback),
            StoreMsg::Synced(due) => {
                self.is_disk_stalled = false;
                for due in due {
                    self.on_synced(due, now);
                }
            }
            StoreMsg::Applied(applied) => {
                for applied in applied {
                    match applied {
                        ApplyResult::SafeTsComputed { found, scans } => {
                            self.on_safe_ts_computed(&found, scans, now)
                        }
                        applied => self.on_applied(applied),
                    };
                }
            }
            StoreMsg::Placement(command) => self.on_placement_command(command),
            StoreMsg::Timestamp(requested_at, ts) => self.on_timestamp(requested_at, ts),
            StoreMsg::ElectionTimeout(timeout) => self.set_election_timeout(timeout),
            StoreMsg::Send(envelopes) => {
                self.out.envelopes.extend(envelopes.into_iter().map(|it| (it.to.store, it)));
            }
            StoreMsg::Inspect(region, reply) => {
                if let Some(peer) = self.peers.get(&region) {
                    let _ = reply.send(peer.status());
                }
            }
        }
    }

    /// Ends the iteration and returns its output.
    pub fn end(&mut self) -> Outbox {
        self.out.reserve(self.dirty.len());
        let mut next = 0;
        // Regions woken meanwhile are appended.
        while let Some(region) = self.dirty.get(next).copied() {
            next += 1;
            self.end_peer_iteration(region);
        }
        std::mem::swap(&mut self.dirty, &mut self.stepped);
        self.dirty.clear();
        if !self.confirmed_safe_ts.is_empty() {
            self.publish_safe_ts();
        }
        self.hibernate_idle();
        for region in std::mem::take(&mut self.offered_snapshots) {
            // Raft has refused the snapshot: release its range.
            if let Some(peer) = self.peers.get(&region).filter(|it| !it.is_installing()) {
                let own = peer.record().map(|record| record.region.range.clone());
                let held = self.regions.ranges.claim(region, own.as_slice());
                held.expect("a part of the range held before");
            }
        }
        self.append_budget.end_iteration(self.out.follower_bytes);
        std::mem::take(&mut self.out)
    }

    /// Ends a peer's part of the iteration.
    fn end_peer_iteration(&mut self, region: RegionId) {
        let Some(peer) = self.peers.get_mut(&region) else { return };
        if peer.end_iteration(&self.options, &mut self.out) {
            self.on_peer_event(region);
        }
    }

    /// Handles events of a peer other than progress of writes.
    fn on_peer_event(&mut self, region: RegionId) {
        let Some(peer) = self.peers.get_mut(&region) else { return };
        if let Some(observer) = &self.observer {
            peer.notify_observer(&**observer);
            self.confirmed_safe_ts.extend(peer.take_confirmed_safe_ts());
        }
        if !peer.is_awake() && self.has_woken(region) {
            self.wake(region);
        }
    }

    /// Returns the status of all peers, to check invariants in tests.
    pub fn statuses(&self) -> impl Iterator<Item = crate::message::PeerStatus> {
        self.peers.all().map(PeerFsm::status)
    }

    /// Returns the status of the peers that the last iteration has stepped.
    pub fn stepped_statuses(&self) -> impl Iterator<Item = crate::message::PeerStatus> {
        self.stepped.iter().filter_map(|region| self.peers.get(region)).map(PeerFsm::status)
    }

    /// Returns the delay of committed entries that wait for the engine.
    pub(crate) fn apply_delay(&self) -> &SlowStoreDetector {
        &self.regions.apply_delay
    }

    /// Returns the durations of log writes and of applying.
    pub(crate) fn timings(&self) -> &Arc<ReplicaTimings> {
        &self.regions.timings
    }

    /// Returns true if no request is pending on this loop.
    pub fn is_idle(&self) -> bool {
        self.peers.all().all(PeerFsm::is_idle)
    }

    fn insert(&mut self, region: RegionId, mut peer: PeerFsm) {
        if let Some(observer) = &self.observer {
            peer.set_observer(observer.clone());
        }
        self.regions.insert(region, peer.read_delegate().clone());
        peer.mark_dirty(&mut self.dirty);
        self.peers.insert(region, peer);
        self.add_awake(region);
    }

    /// Returns the peer for an event, woken and marked as dirty.
    fn peer_for_update(&mut self, region: RegionId) -> Option<&mut PeerFsm> {
        let peer = self.peer_for_write(region)?;
        peer.note_event();
        Some(peer)
    }

    /// Returns the peer for a write, woken and marked as dirty.
    fn peer_for_write(&mut self, region: RegionId) -> Option<&mut PeerFsm> {
        self.wake(region);
        let peer = self.peers.get_mut(&region).filter(|peer| !peer.is_destroying())?;
        peer.mark_dirty_by_write(&mut self.dirty);
        Some(peer)
    }

    fn on_envelope(&mut self, envelope: &Envelope, now: Moment) {
        let observer = self.observer.clone();
        let interval = self.options.heartbeat_ticks;
        let is_over_budget = self.append_budget.receive(&envelope.content, &self.options);
        let Some((peer, message)) = self.recipient(envelope, now) else { return };
        let from = envelope.from;
        let epoch = envelope.epoch;
        if !peer.must_drop(message, is_over_budget) {
            return peer.on_raft_message(from, epoch, message.clone(), observer.as_deref());
        }
        if let Some(heartbeat) = peer.heartbeat_for(message, interval) {
            peer.step(from, epoch, heartbeat);
        }
        self.regions.timings.dropped_appends.fetch_add(1, Ordering::Relaxed);
    }

    fn reply_to_store(&mut self, to: StoreId, content: Content) {
        self.out.envelopes.push((to, Envelope::between_stores(self.id, to, content)));
    }

    /// Handles a message that is not for Raft.
    fn on_other_message(&mut self, envelope: &Envelope, now: Moment) {
        let Envelope { region, from, to, epoch, content, .. } = envelope;
        match content {
            Content::Raft(_) => {}
            Content::Removed => self.on_peer_removed(*region, *to, *epoch),
            Content::SafeTs(safe) => self.on_safe_ts(safe),
            Content::Merge(message) => self.on_merge_message(envelope, message),
            Content::Compare(message) => self.on_consistency_message(envelope, message),
            Content::Repair(message) => self.on_repair_message(envelope, message),
            Content::Hibernate { term, last } => self.on_hibernate(envelope, *term, *last, now),
            Content::StoreAlive => self.on_alive(from.store),
            Content::Handover(message) => {
                if let Some(reply) = self.regions.handover.on_message(from.store, *message) {
                    self.reply_to_store(from.store, Content::Handover(reply));
                }
            }
            Content::LinkProbe(message) => {
                if let Some(reply) = self.regions.link_probes.on_message(from.store, *message) {
                    self.reply_to_store(from.store, Content::LinkProbe(reply));
                }
            }
            Content::RollCall(message) => self.on_roll_call(from.store, message),
        }
    }

    /// Returns the peer and the Raft message of an envelope, if the message is to be stepped.
    fn recipient<'a, 'b>(
        &'a mut self,
        envelope: &'b Envelope,
        now: Moment,
    ) -> Option<(&'a mut PeerFsm, &'b kiva_raft::Message)> {
        let Envelope { region, from, to, epoch, content, .. } = envelope;
        if to.store != self.id {
            return None;
        }
        let Content::Raft(message) = content else {
            self.on_other_message(envelope, now);
            return None;
        };
        if self.is_excluded(*region, *to) {
            return None;
        }
        if self.tombstones.get(region).is_some_and(|tombstone| tombstone.covers(to.id)) {
            self.answer_for_merged_region(*region, *from, *to);
            return None;
        }
        let known = self.peers.get_mut(region);
        match known {
            Some(peer) if peer.peer().id < to.id => {
                // The group has a newer peer on this store, so this one was removed. Later messages
                // create the newer one.
                peer.destroy(&mut self.out);
                self.regions.remove(*region);
                return None;
            }
            Some(peer) if peer.is_destroying() || peer.peer().id > to.id => return None,
            Some(peer) if peer.is_reply_from_before_hibernation(message) => return None,
            Some(peer) => {
                let is_nonmember = peer.is_nonmember(from.id, *epoch);
                if is_nonmember && !peer.are_removals_durable() {
                    return None;
                }
                if is_nonmember {
                    let notice =
                        Envelope::new(*region, peer.peer(), *from, peer.epoch(), Content::Removed);
                    self.out.envelopes.push((from.store, notice));
                    return None;
                }
            }
            None => {
                if !may_create(&message.body) || self.keep_early_message(envelope) {
                    return None;
                }
                // A log without data: a crash has come between a rebuild and its tombstone.
                if self.log.region(*region).last().index > Index::ZERO {
                    return None;
                }
                let own_peer = Peer { role: to.role, ..*to };
                if let Err(error) = self.create_uninitialized_peer(*region, own_peer, now) {
                    tracing::error!(region_id = region.get(), %error, "failed to create peer");
                    return None;
                }
            }
        }
        Some((self.peer_for_update(*region)?, message))
    }

    fn create_uninitialized_peer(
        &mut self,
        region: RegionId,
        own_peer: Peer,
        now: Moment,
    ) -> Result<(), OpenPeerError> {
        let log = self.log.region(region);
        // An earlier peer process may have voted: its vote is in the log, even without data.
        let is_restart = log.hard_state() != HardState::default();
        let state = EMPTY_STATE;
        let gc_watermark = self.regions.gc_watermark.clone();
        let params = PeerParams {
            peer: own_peer,
            region,
            record: None,
            state,
            log,
            gc_watermark,
            is_restart,
        };
        let peer = PeerFsm::open(params, self.engine.clone(), &self.options, now)
            .map_err(|source| OpenPeerError::Log { region, source })?;
        self.insert(region, peer);
        Ok(())
    }

    fn on_snapshot(
        &mut self,
        envelope: &Envelope,
        file: crate::snapshot::ReceivedSnapshot,
        now: Moment,
    ) {
        let region = envelope.region;
        let Content::Raft(message) = &envelope.content else { return };
        let Body::Snapshot(snapshot) = &message.body else { return };
        let record = match meta::decode_region(region, &snapshot.data) {
            Ok(record) => record,
            Err(error) => {
                tracing::warn!(region_id = region.get(), %error, "invalid snapshot");
                return;
            }
        };
        let ranges = self.regions.ranges.clone();
        let wait = |other: RegionId| {
            tracing::info!(
                region_id = region.get(),
                other = other.get(),
                "snapshot delayed: its range overlaps another region"
            );
        };
        // The region was split off from another one on this store, and is about to start with that
        // data.
        let is_fresh = |peer: &PeerFsm| peer.is_uninitialized() && !peer.is_installing();
        if ranges.has_ranges(region)
            && self.peers.get(&region).is_some_and(is_fresh)
            && !self.options.flaws.has(StoreFlaw::SnapshotDuringSplit)
        {
            return;
        }
        // The merge source of this region may still be here. The snapshot includes its keys, and
        // replaces it on installation.
        let source = self.local_merge_source(&record);
        let held = source.map(|source| ranges.ranges_of(source)).unwrap_or_default();
        let free = subtract(&record.region.range, &held);
        if let Some(other) = free.iter().find_map(|range| ranges.conflicting_region(region, range))
        {
            return wait(other);
        }
        let Some((peer, message)) = self.recipient(envelope, now) else { return };
        if peer.is_installing() {
            return;
        }
        let own = peer.record().map(|record| record.region.range.clone());
        if let Err(other) = ranges.claim(region, &Vec::from_iter(own.into_iter().chain(free))) {
            return wait(other);
        }
        let from = envelope.from;
        let epoch = envelope.epoch;
        peer.step_snapshot(from, epoch, message.clone(), snapshot.last, file);
        self.offered_snapshots.push(region);
    }

    fn on_feedback(&mut self, feedback: &Feedback) {
        match feedback {
            Feedback::Unreachable(store) => {
                let tell = |_, peer: &mut PeerFsm| peer.report_unreachable(*store);
                self.hibernation.for_each_awake(&mut self.peers, tell);
            }
            Feedback::SnapshotSent { region, to, arrived } => {
                if let Some(peer) = self.peer_for_update(*region) {
                    peer.report_snapshot(*to, *arrived);
                }
            }
        }
    }

    fn on_synced(&mut self, due: AfterSync, now: Moment) {
        match due {
            AfterSync::Receipt { region, peer, receipt, follower_bytes } => {
                self.append_budget.release(follower_bytes);
                let Some(known) = self.peers.get_mut(&region) else { return };
                if known.peer().id == peer.id {
                    known.on_synced(receipt, &mut self.out);
                    // Processed while the peer is in the CPU cache: often this is its only event in
                    // the iteration.
                    if !known.is_dirty() && known.end_iteration(&self.options, &mut self.out) {
                        self.on_peer_event(region);
                    }
                }
            }
            AfterSync::Commit { region, peer, commit } => {
                let Some(known) = self.peers.get_mut(&region) else { return };
                if known.peer().id == peer.id {
                    known.on_commit_saved(commit, &mut self.out);
                    known.mark_dirty(&mut self.dirty);
                }
            }
            AfterSync::Tombstone { region, peer, tombstone } => {
                if !tombstone.is_merged()
                    || !self.options.flaws.has(StoreFlaw::MergedWithoutTombstone)
                {
                    self.tombstones.insert(region, tombstone);
                }
                match self.peers.get(&region) {
                    Some(known) if known.peer().id != peer.id => {}
                    Some(known) => match known.clear() {
                        Some(task) => self.out.tasks.push(task),
                        None => self.on_peer_destroyed(region),
                    },
                    // The peer was excluded, or has merged away before it was opened.
                    None => {
                        let keeps_data = tombstone.is_merged();
                        self.out.tasks.push(BackgroundTask::DestroyPeer { region, keeps_data });
                    }
                }
            }
            AfterSync::CreatePeer(new_peer) => self.start_peer(new_peer, now),
        }
    }

    fn on_applied(&mut self, applied: ApplyResult) {
        let region = match &applied {
            ApplyResult::PeerDestroyed { region } => return self.on_peer_destroyed(*region),
            ApplyResult::Entries { region, .. }
            | ApplyResult::Ingested { region, .. }
            | ApplyResult::DigestComputed { region, .. }
            | ApplyResult::SplitChecked { region, .. }
            | ApplyResult::PatchDeferred(region, _)
            | ApplyResult::RegionRead { region, .. }
            | ApplyResult::MergeStepDone { region, .. } => *region,
            ApplyResult::SnapshotInstalled { record, .. } => record.region.id,
            ApplyResult::SplitFlushed(_)
            | ApplyResult::SafeTsComputed { .. }
            | ApplyResult::NoResult
            | ApplyResult::Notify(..) => {
                return;
            }
        };
        let mut is_plain = false;
        if let ApplyResult::Entries { changes, .. } = &applied {
            is_plain = changes.is_empty();
            for change in changes {
                match change {
                    RegionChange::Split(pieces) => {
                        let peer = self.peers.get(&region);
                        let leads = peer.is_some_and(|it| it.is_leader() && !it.is_destroying());
                        self.on_split(pieces, leads);
                    }
                    RegionChange::Merge(record) => self.on_merge(record),
                    RegionChange::Members(_)
                    | RegionChange::Flashback(_)
                    | RegionChange::Compare(_) => {}
                }
            }
        }
        let Some(peer) = self.peers.get_mut(&region) else { return };
        match applied {
            ApplyResult::DigestComputed { index, range, sum, size, .. } => {
                let sum = (!self.regions.destroyed.overlaps(&range, self.next_tick)).then_some(sum);
                peer.on_digest(index, sum, size, &self.regions.tally, &mut self.out);
                peer.mark_dirty(&mut self.dirty);
            }
            ApplyResult::SplitChecked { version, measured, .. } => {
                peer.on_split_checked(version, measured);
                peer.mark_dirty(&mut self.dirty);
            }
            ApplyResult::PatchDeferred(_, patch) => peer.on_patch_deferred(*patch),
            ApplyResult::RegionRead { is_intact, .. } => {
                peer.on_region_read(is_intact);
                peer.mark_dirty(&mut self.dirty);
            }
            ApplyResult::MergeStepDone { merge_id, .. } => {
                peer.on_merge_step_done(peer.peer().id, merge_id);
                peer.mark_dirty(&mut self.dirty);
            }
            ApplyResult::SnapshotInstalled { ref record, state, .. } => {
                if let Some(MergeState::From { source, .. }) = &record.merge {
                    self.regions.ranges.merge(region, source.id);
                }
                let range = std::slice::from_ref(&record.region.range);
                let held = self.regions.ranges.claim(region, range);
                held.expect("held since the snapshot arrived");
                if !peer.is_destroying() {
                    self.out.log.reset(record.region.id, state.applied);
                }
                let record = record.clone();
                peer.on_applied(applied, &self.options, &mut self.out);
                peer.mark_dirty(&mut self.dirty);
                self.on_merge(&record);
            }
            ApplyResult::Entries { .. } | ApplyResult::Ingested { .. } => {
                // A removed peer is destroyed once a member confirms that the group knows.
                peer.on_applied(applied, &self.options, &mut self.out);
                if !is_plain || peer.has_pending_work() {
                    peer.mark_dirty(&mut self.dirty);
                }
                self.clean_up_by_flaw(region);
            }
            ApplyResult::PeerDestroyed { .. }
            | ApplyResult::SplitFlushed(_)
            | ApplyResult::SafeTsComputed { .. }
            | ApplyResult::NoResult
            | ApplyResult::Notify(..) => {}
        }
    }

    /// Cleans up after a removed peer, or one that was never created.
    fn on_peer_destroyed(&mut self, region: RegionId) {
        if self.peers.get(&region).is_some_and(PeerFsm::is_destroying) {
            self.remove(region);
            self.log.forget(region);
            if let Some(observer) = &self.observer {
                observer.on_event(&RegionEvent::Destroyed { region });
            }
        }
        self.on_peer_gone(region);
        if let Some(target) = self.merged_sources.remove(&region) {
            self.notify_target(region, target);
        }
    }

    /// Handles the notice that a peer of this store was removed. Valid if the epoch is newer than
    /// the peer's, or if the peer knows of the removal.
    fn on_peer_removed(&mut self, region: RegionId, removed: Peer, epoch: Epoch) {
        self.on_excluded_removed(region, removed, epoch);
        // If the region had continued without this peer, its merge target here would get no data.
        if epoch.version == Tombstone::MERGED_VERSION && self.is_awaited_by_target(region, &removed)
        {
            return;
        }
        let Some(peer) = self.peers.get_mut(&region) else { return };
        let is_news = peer.epoch().conf_ver < epoch.conf_ver
            || peer.is_removed()
            || self.options.flaws.has(StoreFlaw::NewMemberToldRemoved);
        let is_meant = peer.peer().id == removed.id && is_news;
        // After a forced recovery, the members that were given up may still form a majority.
        let is_forced = epoch.conf_ver.saturating_sub(peer.epoch().conf_ver) >= FORCED_JUMP / 2;
        if is_meant && is_forced {
            // They may have newer data than the survivor, so it stays on disk.
            if !peer.is_destroying() {
                peer.stop_for_rebuild(&mut self.out);
            }
            self.regions.remove(region);
        } else if is_meant && !peer.is_leader() {
            peer.destroy(&mut self.out);
            self.regions.remove(region);
        } else if is_meant {
            // A hibernating leader may have missed a change. Once awake, it finds out whether it
            // still has followers.
            self.wake(region);
            if let Some(peer) = self.peers.get_mut(&region) {
                peer.stay_awake(self.options.election_ticks);
            }
        }
    }

    fn on_placement_command(&mut self, command: PlacementCommand) {
        let region = command.region();
        let (epoch, command) = match command {
            PlacementCommand::ChangePeers { epoch, changes, .. } => {
                (Some(epoch), AdminCommand::ChangePeers(changes))
            }
            PlacementCommand::TransferLeader { to, .. } => (None, AdminCommand::TransferLeader(to)),
            PlacementCommand::Merge { epoch, target, .. } => {
                (Some(epoch), AdminCommand::Merge(target))
            }
            PlacementCommand::Split { epoch, keys, .. } => {
                let request = SplitRequest { version: epoch.version, keys, waiter: None };
                let request = request.align_to_boundaries(self.options.boundary);
                if let Some(peer) = self.peer_for_update(region) {
                    peer.request_split(request);
                }
                return;
            }
            PlacementCommand::SplitIds { epoch, ids, .. } => {
                if let Some(peer) = self.peer_for_update(region) {
                    peer.on_split_ids(epoch, ids);
                }
                return;
            }
            PlacementCommand::PeerRemoved { peer, epoch, .. } => {
                self.on_peer_removed(region, peer, epoch);
                return;
            }
        };
        let Some(peer) = self.peer_for_update(region) else { return };
        let Some(record) = peer.record() else { return };
        let epoch = epoch.unwrap_or(record.region.epoch);
        // The scheduler sees the result in the next report.
        peer.admin_unanswered(epoch, command);
    }
}

/// Apply state of a peer without data: before the first entry.
const EMPTY_STATE: ApplyState = ApplyState {
    applied: EntryId::new(Term(0), Index(0)),
    truncated: EntryId::new(Term(0), Index(0)),
};

fn region_not_found(region: RegionId) -> RegionError {
    RegionError::RegionNotFound { region: region.get() }
}
