//! Hibernation of idle regions.
//!
//! Most regions of a large store are idle. Only awake peers get ticks; a hibernating one costs
//! memory but no CPU time, and its leader sends no heartbeats.
//!
//! Instead, the loop sends a store-level heartbeat at the same interval, in one message for all
//! hibernating regions that it shares with another store. When a store is silent for an election
//! timeout, the regions that watch it wake: followers campaign as early as they would have without
//! hibernation, and leaders check their remaining followers.
//!
//! ```text
//!   awake ── idle for long enough ─▶ leader hibernates ── Hibernate ─▶ followers hibernate
//!     ▲                                                                     │
//!     └──── a request, a message, or silence of the watched store ──────────┘
//! ```
//!
//! A hibernating leader periodically repeats its announcement and reports its region. A follower
//! that has missed several of them wakes: it may have been removed, or its leader may have moved to
//! another store.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::Ordering;
use std::time::Duration;

use kiva_base::{Moment, RegionId, StoreId, Timestamp};
use kiva_raft::{Body, EntryId, Index, Message, Round, Term};

use super::StoreLoop;
use super::peers::Peers;
use crate::flaw::StoreFlaw;
use crate::limits::{CONCURRENT_ELECTIONS_MAX, DISK_STALL_MIN, WINDOW_BYTES_MAX};
use crate::message::StoreMsg;
use crate::meta::node_id;
use crate::peer::PeerFsm;
use crate::roll_call::RollCallMsg;
use crate::transport::{Content, Envelope};

/// Awake and hibernating peers of a loop, and the events that wake the latter.
///
/// Invariants:
/// - A peer is in one of `awake`, `startup_queue` and `hibernating`, or was removed a moment ago.
/// - `watched_stores` lists a region under a store exactly while it is in `hibernating` with that
///   store.
#[derive(Default)]
pub(super) struct Hibernation {
    /// Ticks since this loop started.
    ticks: u64,
    awake: BTreeSet<RegionId>,
    /// Peers opened with the store that were not needed yet.
    startup_queue: VecDeque<RegionId>,
    /// Awake leaders that are about to hibernate.
    idle: Vec<RegionId>,
    /// Number of regions with an election in progress.
    elections: usize,
    /// The same, plus the regions whose leader is silent.
    leaderless: usize,
    /// True while the loop is overloaded.
    pub(super) is_late: bool,
    hibernating: BTreeMap<RegionId, HibernatingRegion>,
    watched_stores: BTreeMap<StoreId, BTreeSet<(WakeOrder, RegionId)>>,
    /// Tick of the last heartbeat from each store.
    last_heard: BTreeMap<StoreId, u64>,
    /// Ticks at which hibernating regions are checked. Some may have woken since.
    checks_due: BTreeMap<u64, Vec<RegionId>>,
}

/// Position of a region on a circle. A store wakes regions in this order when the store that they
/// watch fails. All stores use the same circle, but each starts at a different position: two stores
/// that request votes in the same region at once would both vote for themselves, and neither would
/// be elected.
type WakeOrder = u64;

/// A hibernating region.
struct HibernatingRegion {
    since: u64,
    wake_order: WakeOrder,
    /// Tick of the leader's last announcement.
    confirmed: u64,
    watches: Vec<StoreId>,
}

impl Hibernation {
    /// Maximum number of concurrent elections. An overloaded loop finishes its open elections
    /// first, but still starts a few: it may stay overloaded.
    fn elections_max(&self) -> usize {
        if self.is_late { CONCURRENT_ELECTIONS_MAX / 16 } else { CONCURRENT_ELECTIONS_MAX }
    }

    /// Returns the number of peers that may wake to elect a leader. More of them would only slow
    /// each other down.
    fn election_budget(&self) -> usize {
        self.elections_max().saturating_sub(self.leaderless)
    }

    /// Returns the ticks since a store was last heard, or since the region hibernates.
    fn silence(&self, store: StoreId, since: u64) -> u64 {
        self.ticks - self.last_heard.get(&store).copied().unwrap_or_default().max(since)
    }

    /// Calls `each` with every awake peer, by region. Hibernating peers are not touched.
    pub(super) fn for_each_awake(
        &self,
        peers: &mut Peers,
        mut each: impl FnMut(RegionId, &mut PeerFsm),
    ) {
        for region in &self.awake {
            if let Some(peer) = peers.get_mut(region) {
                each(*region, peer);
            }
        }
    }

    fn forget(&mut self, region: RegionId) -> Option<HibernatingRegion> {
        let hibernated = self.hibernating.remove(&region)?;
        for store in &hibernated.watches {
            if let Some(regions) = self.watched_stores.get_mut(store) {
                regions.remove(&(hibernated.wake_order, region));
                if regions.is_empty() {
                    self.watched_stores.remove(store);
                }
            }
        }
        Some(hibernated)
    }
}

impl StoreLoop {
    /// Adds a new peer, awake.
    pub(super) fn add_awake(&mut self, region: RegionId) {
        self.end_rest(region);
        self.mark_awake(region);
    }

    fn mark_awake(&mut self, region: RegionId) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.set_awake(true);
            self.hibernation.awake.insert(region);
        }
    }

    /// Returns the region's position in the wake order.
    fn wake_order(&self, region: RegionId) -> WakeOrder {
        // Multiples of the golden ratio are spread evenly (Knuth, volume 3, §6.4).
        region.get().wrapping_add(self.id.get()).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }

    /// Wakes the peers of a starting store gradually, except for those with requests: if all
    /// campaigned at once, no election would finish.
    pub fn wake_gradually(&mut self) {
        let mut startup_queue = Vec::from_iter(std::mem::take(&mut self.hibernation.awake));
        startup_queue.sort_unstable_by_key(|region| self.wake_order(*region));
        self.hibernation.startup_queue = startup_queue.into();
        for peer in self.peers.all_mut() {
            peer.set_awake(false);
        }
    }

    /// Advances the awake peers by the tick of this nominal moment. `counts_for_election` is false
    /// if the loop was too late to receive the leaders' messages.
    pub(super) fn tick(&mut self, nominal: Moment, counts_for_election: bool) {
        let mut idle = std::mem::take(&mut self.hibernation.idle);
        let mut elections = self.hibernation.elections;
        let elections_max = self.hibernation.elections_max();
        let mut open = 0;
        let mut leaderless = 0;
        let mut unsynced = 0;
        let mut uncommitted = 0;
        let share = self.options.entry_memory_max / std::mem::take(&mut self.busy_peers).max(1);
        self.hibernation.for_each_awake(&mut self.peers, |region, peer| {
            // Open elections continue. New ones start in the order of region ids, which is the same
            // on all stores.
            let has_begun = peer.is_electing();
            let had_leader = peer.knows_leader();
            let may_begin = has_begun || elections < elections_max;
            let stale_peer = peer.tick(nominal, counts_for_election && may_begin, &self.options);
            if had_leader && !peer.knows_leader() {
                self.regions.timings.election_timeouts.fetch_add(1, Ordering::Relaxed);
            }
            let is_busy = peer.limit_backlog(share.min(WINDOW_BYTES_MAX), &self.log, &self.options);
            self.busy_peers += usize::from(is_busy);
            peer.poll_log_fetch(&mut self.out);
            // Once one leader has waited for the disk in vain, the others need not.
            let patience = if self.is_disk_stalled { Duration::ZERO } else { DISK_STALL_MIN };
            if peer.resign_if_disk_stalls(patience) && !self.is_disk_stalled {
                tracing::warn!("the disk of the Raft log has stalled: transferring leadership");
                self.is_disk_stalled = true;
            }
            if let Some((for_disk, for_quorum)) = peer.waiting_entries() {
                unsynced += for_disk;
                uncommitted += for_quorum;
            }
            let is_electing = peer.is_electing();
            open += usize::from(is_electing);
            leaderless += usize::from(is_electing || peer.has_lost_leader(&self.options));
            elections += usize::from(is_electing && !has_begun);
            if stale_peer.is_some()
                && let Some(record) = peer.record()
            {
                self.out.stale_peer_checks.push((record.clone(), peer.peer()));
                // The other members know of a removal or a merge even if the scheduler does not.
                peer.send_committed(&mut self.out);
            }
            if peer.may_hibernate(&self.options) {
                idle.push(region);
            }
            peer.mark_dirty(&mut self.dirty);
        });
        self.hibernation.idle = idle;
        self.hibernation.elections = open;
        self.hibernation.leaderless = leaderless;
        self.check_excluded(self.hibernation.ticks);
        self.hibernation.ticks += 1;
        self.last_tick = nominal;
        // Ticks that are made up for would count one moment many times.
        if !self.hibernation.is_late {
            self.compare_disks(unsynced, uncommitted);
        }
    }

    /// Does the work that is due once for all ticks of an iteration. An overloaded loop wakes no
    /// additional peers, and takes no silence into account during which it did not receive
    /// messages.
    pub(super) fn end_ticks(&mut self, count: u32) {
        let ticks = self.hibernation.ticks;
        let missed = u64::from(count.saturating_sub(1));
        for heard in self.hibernation.last_heard.values_mut() {
            *heard = (*heard + missed).min(ticks);
        }
        let waking = self.hibernation.startup_queue.len().min(self.hibernation.election_budget());
        let woken: Vec<_> = self.hibernation.startup_queue.drain(..waking).collect();
        for region in woken {
            self.wake(region);
        }
        self.wake_watchers();
        self.check_hibernating();
        let interval = u64::from(self.options.heartbeat_ticks);
        if ticks / interval != (ticks - u64::from(count)) / interval {
            self.send_alive();
        }
    }

    /// Hibernates the idle leaders. Called at the end of an iteration, when they have no work left.
    pub(super) fn hibernate_idle(&mut self) {
        let mut hibernating = BTreeMap::new();
        for region in std::mem::take(&mut self.hibernation.idle) {
            let peer = self.peers.get_mut(&region);
            let peer = peer.filter(|peer| peer.is_awake() && peer.is_leader());
            hibernating.extend(peer.and_then(PeerFsm::hibernate).map(|watches| (region, watches)));
        }
        if hibernating.is_empty() {
            return;
        }
        // A follower of release 0.4 does not hibernate if a heartbeat comes with the announcement.
        self.out.envelopes.retain(|(_, envelope)| {
            let Content::Raft(message) = &envelope.content else { return true };
            !matches!(message.body, Body::Heartbeat { .. })
                || !hibernating.contains_key(&envelope.region)
        });
        for (region, watches) in hibernating {
            if let Some(peer) = self.peers.get(&region) {
                peer.announce_hibernation(&mut self.out);
            }
            self.begin_rest(region, watches);
        }
    }

    fn begin_rest(&mut self, region: RegionId, watches: Vec<StoreId>) {
        if let Some(peer) = self.peers.get_mut(&region) {
            peer.set_awake(false);
            if let Some(peer) = peer.for_roll_calls(&watches) {
                self.regions.roll_calls.add(peer);
            }
        }
        let wake_order = self.wake_order(region);
        let hibernation = &mut self.hibernation;
        hibernation.awake.remove(&region);
        for store in &watches {
            hibernation.last_heard.entry(*store).or_insert(hibernation.ticks);
            hibernation.watched_stores.entry(*store).or_default().insert((wake_order, region));
        }
        let since = hibernation.ticks;
        hibernation
            .hibernating
            .insert(region, HibernatingRegion { since, wake_order, confirmed: since, watches });
        self.schedule_check(region);
    }

    /// Ends the hibernation of a region. Returns it with the safe timestamp that it has reached.
    fn end_rest(&mut self, region: RegionId) -> Option<(HibernatingRegion, Timestamp)> {
        let hibernated = self.hibernation.forget(region)?;
        let safe_ts = self.regions.roll_calls.remove(region, &hibernated.watches);
        Some((hibernated, safe_ts))
    }

    /// Handles a message of a roll call, which concerns the peers of all loops.
    pub(super) fn on_roll_call(&mut self, from: StoreId, message: &RollCallMsg) {
        if let Some(reply) = self.regions.roll_calls.on_message(from, message) {
            self.reply_to_store(from, Content::RollCall(Box::new(reply)));
        }
    }

    /// Spreads the checks of regions that hibernated together.
    fn schedule_check(&mut self, region: RegionId) {
        let hibernation = &mut self.hibernation;
        let half = (self.options.report_ticks / 2).max(1);
        hibernation
            .checks_due
            .entry(hibernation.ticks + half + region.get() % half)
            .or_default()
            .push(region);
    }

    /// Removes a destroyed peer.
    pub(super) fn remove(&mut self, region: RegionId) {
        self.peers.remove(region);
        self.hibernation.awake.remove(&region);
        self.end_rest(region);
    }

    /// Returns true if an event has woken a hibernating peer.
    pub(super) fn has_woken(&self, region: RegionId) -> bool {
        self.hibernation.hibernating.contains_key(&region)
            && self.peers.get(&region).is_some_and(|peer| !peer.is_hibernating())
    }

    /// Wakes a hibernating peer.
    pub(super) fn wake(&mut self, region: RegionId) {
        if self.hibernation.awake.len() == self.peers.len() {
            return;
        }
        if self.peers.get(&region).is_none_or(PeerFsm::is_awake) {
            return;
        }
        let rest = self.end_rest(region);
        let Some(peer) = self.peers.get_mut(&region) else { return };
        let ticks = self.hibernation.ticks;
        let (hibernated_ticks, silence) = rest.map_or((ticks, ticks), |(hibernated, safe_ts)| {
            peer.keep_safe_ts(safe_ts);
            let silence =
                hibernated.watches.iter().map(|it| self.hibernation.silence(*it, hibernated.since));
            (ticks - hibernated.since, silence.max().unwrap_or_default())
        });
        peer.wake(hibernated_ticks, silence, self.last_tick);
        peer.mark_dirty(&mut self.dirty);
        self.mark_awake(region);
    }

    /// Wakes regions that watch a store which has been silent for an election timeout.
    fn wake_watchers(&mut self) {
        let timeout_ticks = u64::from(self.options.election_ticks);
        let mut woken = Vec::new();
        let count = self.hibernation.election_budget();
        if self.options.flaws.has(StoreFlaw::DeadStoreIgnored) {
            return;
        }
        for (store, regions) in &self.hibernation.watched_stores {
            if self.hibernation.silence(*store, 0) < timeout_ticks {
                continue;
            }
            let is_silent = |region: &RegionId| {
                let hibernated = self.hibernation.hibernating.get(region);
                hibernated
                    .is_some_and(|it| self.hibernation.silence(*store, it.since) >= timeout_ticks)
            };
            let regions = regions.iter().map(|(_, region)| *region);
            woken.extend(regions.filter(is_silent).take(count - woken.len()));
        }
        for region in woken {
            self.wake(region);
        }
    }

    fn check_hibernating(&mut self) {
        let ticks = self.hibernation.ticks;
        while let Some(entry) =
            self.hibernation.checks_due.first_entry().filter(|entry| *entry.key() <= ticks)
        {
            for region in entry.remove() {
                let Some(hibernated) = self.hibernation.hibernating.get(&region) else { continue };
                let Some(peer) = self.peers.get_mut(&region) else { continue };
                if peer.is_leader() {
                    peer.report_hibernating(ticks - hibernated.since);
                    peer.announce_hibernation(&mut self.out);
                    peer.mark_dirty(&mut self.dirty);
                } else if ticks - hibernated.confirmed > 3 * self.options.report_ticks {
                    self.wake(region);
                    continue;
                }
                self.schedule_check(region);
            }
        }
    }

    fn send_alive(&mut self) {
        for (store, regions) in &self.hibernation.watched_stores {
            let peers = regions.iter().filter_map(|(_, region)| self.peers.get(region));
            if let Some(envelope) = peers.filter_map(|peer| peer.alive_message(*store)).next() {
                self.out.envelopes.push((*store, envelope));
            }
        }
    }

    /// Handles a store-level heartbeat.
    pub(super) fn on_alive(&mut self, store: StoreId) {
        self.hibernation.last_heard.insert(store, self.hibernation.ticks);
    }

    /// Handles the leader's announcement. If the follower cannot hibernate, it is treated as a
    /// heartbeat, and the reply wakes the leader or tells it which entries are missing.
    pub(super) fn on_hibernate(
        &mut self,
        envelope: &Envelope,
        term: Term,
        last: EntryId,
        now: Moment,
    ) {
        if self.hibernates_with_leader(envelope, term, last) {
            return;
        }
        // The first entry is committed everywhere, so this reveals no commit index.
        let body = Body::Heartbeat { commit: Index(1), round: Round::ZERO };
        let from = node_id(envelope.from.id);
        let to = node_id(envelope.to.id);
        let content = Content::Raft(Message { from, to, term, body });
        self.handle(StoreMsg::Envelope(Envelope { content, ..envelope.clone() }), now);
    }

    /// Returns true if the follower hibernates with its leader.
    fn hibernates_with_leader(&mut self, envelope: &Envelope, term: Term, last: EntryId) -> bool {
        let region = envelope.region;
        let peer = self.peers.get_mut(&region).filter(|peer| peer.peer().id == envelope.to.id);
        let Some(peer) = peer.filter(|peer| peer.follows(envelope.from, term)) else {
            return false;
        };
        if let Some(hibernated) = self.hibernation.hibernating.get_mut(&region) {
            hibernated.confirmed = self.hibernation.ticks;
            return true;
        }
        if !peer.has_applied(last) {
            return false;
        }
        // The leader's last heartbeat may have arrived in this iteration, and its reply is pending.
        self.end_peer_iteration(region);
        let watches = self.peers.get_mut(&region).and_then(PeerFsm::hibernate);
        watches.map(|watches| self.begin_rest(region, watches)).is_some()
    }
}
