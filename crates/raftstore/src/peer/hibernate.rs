//! Hibernation of a peer: its timers stop and it sends no messages.
//!
//! The leader of an idle region announces hibernation ([`Content::Hibernate`]), and each follower
//! with the same log hibernates with it. Store-level heartbeats replace those of the regions, see
//! `store/hibernate.rs`. A request or a message wakes a hibernating peer, and its next messages
//! wake the others. A hibernating leader has no lease, so the first read confirms its leadership.

use kiva_base::{Moment, Peer, PeerRole, StoreId, Timestamp};
use kiva_raft::{Body, EntryId, Index, Message, ProgressStatus, RoleName, Round, Term};

use super::{PeerFsm, PeerPhase};
use crate::limits::{ELECTION_PENDING_TICKS, HIBERNATE_CHECK_TICKS, UNUSED_LEADER_HIBERNATE_TICKS};
use crate::message::Outbox;
use crate::options::Options;
use crate::roll_call::{HibernatingPeer, HibernatingRole};
use crate::safe_ts::SafeTs;
use crate::transport::{Content, Envelope};

/// Time since the last activity in a region.
#[derive(Default)]
pub(super) struct IdleTracker {
    activity: ActivityMark,
    since: u64,
}

/// Fingerprint of a region's activity: any request changes it.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
struct ActivityMark {
    term: Term,
    applied: EntryId,
    /// Number of read views taken.
    views: u32,
    /// Number of ReadIndex requests.
    reads: u64,
}

impl PeerFsm {
    /// Returns true while the Raft timers are stopped.
    pub(crate) fn is_hibernating(&self) -> bool {
        self.node.is_quiescent()
    }

    /// Returns true for the reply to a heartbeat that this leader sent before it hibernated. It
    /// must not wake the leader: when a round trip takes longer than the heartbeat interval, one is
    /// always in flight. The heartbeats of a hibernating leader have round zero.
    pub(crate) fn is_reply_from_before_hibernation(&self, message: &Message) -> bool {
        self.is_hibernating()
            && self.node.is_leader()
            && message.term == self.node.term()
            && matches!(message.body, Body::HeartbeatReply { round } if round != Round::ZERO)
    }

    /// Returns true if the peer lost its leader recently. A group without a leader for longer may
    /// lack its quorum for an unknown time, and does not count.
    pub(crate) fn is_electing(&self) -> bool {
        let is_candidate = matches!(self.node.role(), RoleName::PreCandidate | RoleName::Candidate);
        (is_candidate || self.node.leader().is_none())
            && self.clock.leaderless_ticks <= ELECTION_PENDING_TICKS
    }

    /// Returns true if the leader has been silent for an election timeout, but not for much longer.
    pub(crate) fn has_lost_leader(&self, options: &Options) -> bool {
        !self.node.is_leader()
            && self.clock.ticks >= self.clock.last_message_at + u64::from(options.election_ticks)
            && self.clock.leaderless_ticks <= ELECTION_PENDING_TICKS
    }

    /// Returns true while the store loop delivers ticks to the peer.
    pub(crate) fn is_awake(&self) -> bool {
        self.clock.is_awake
    }

    pub(crate) fn set_awake(&mut self, is_awake: bool) {
        self.clock.is_awake = is_awake;
        self.read_delegate.set_hibernating(!is_awake);
    }

    /// Returns true if this peer leads a region that has been idle for long enough to hibernate.
    pub(crate) fn may_hibernate(&mut self, options: &Options) -> bool {
        if !self.node.is_leader() || !self.clock.ticks.is_multiple_of(HIBERNATE_CHECK_TICKS) {
            return false;
        }
        let activity = ActivityMark {
            term: self.node.term(),
            applied: self.hot.state.applied,
            views: self.read_delegate.views(),
            reads: self.reads.last_id,
        };
        if activity != self.idle.activity {
            self.idle = IdleTracker { activity, since: self.clock.ticks };
        }
        let idle_ticks =
            if self.is_unused() { UNUSED_LEADER_HIBERNATE_TICKS } else { options.hibernate_ticks };
        self.clock.ticks >= self.idle.since + idle_ticks
    }

    /// Postpones hibernation by this many ticks. A woken leader takes its followers for active, and
    /// needs an election timeout to notice that they are not.
    pub(crate) fn stay_awake(&mut self, ticks: u32) {
        self.idle.since = self.clock.ticks + u64::from(ticks);
    }

    /// Returns true if the leader has served no request yet: it has read nothing, and applied only
    /// the empty entry of its own term.
    fn is_unused(&self) -> bool {
        let ActivityMark { term, applied, views, reads } = self.idle.activity;
        let before = Index(applied.index.0.saturating_sub(1));
        views == 0 && reads == 0 && applied.term == term && self.node.term_at(before) != Some(term)
    }

    /// Hibernates if no work is pending. Returns the stores whose silence has to wake the peer, or
    /// `None` if it stays awake.
    pub(crate) fn hibernate(&mut self) -> Option<Vec<StoreId>> {
        // Everything that is driven by ticks has to be finished, since it would wait for the next
        // request.
        let can_hibernate = matches!(self.hot.phase, PeerPhase::Normal)
            && self.record.as_ref().is_some_and(|record| record.merge.is_none())
            && !self.is_removed()
            && self.is_idle()
            && self.split.is_idle()
            && self.transfer.is_none()
            && self.voter_check.is_none()
            && self.copy_check.is_none()
            && !self.has_unfit_member()
            && !self.has_returned_follower()
            && (!self.node.is_leader() || self.are_removals_durable());
        if !can_hibernate || self.node.quiesce().is_err() {
            return None;
        }
        self.read_delegate.end_lease();
        self.hot.pending_writes.shrink_to_fit();
        let Some(leader) = self.node.leader().filter(|_| !self.node.is_leader()) else {
            let status = self.node.status();
            let others = status.progress.iter().filter(|it| it.is_active && it.id != status.id);
            return Some(
                others.filter_map(|it| Some(self.peer_by_node_id(it.id)?.store)).collect(),
            );
        };
        Some(self.peer_by_node_id(leader).map(|leader| leader.store).into_iter().collect())
    }

    /// Describes a peer that has begun to hibernate and to watch these stores. `None` in a joint
    /// configuration, where one majority would not do.
    pub(crate) fn for_roll_calls(&self, watches: &[StoreId]) -> Option<HibernatingPeer> {
        let record = self.record.as_ref().filter(|record| !record.membership.is_joint())?;
        let last = Some(self.hot.state.applied).filter(|last| last.term == self.node.term())?;
        let is_voter = |peer: &Peer| peer.role == PeerRole::Voter;
        let role = if self.node.is_leader() {
            let votes = |store| record.region.peer_on(store).as_ref().is_some_and(is_voter);
            let voters = record.region.peers.iter().filter(|peer| is_voter(peer)).count();
            HibernatingRole::Leader {
                followers: watches.iter().map(|store| (*store, votes(*store))).collect(),
                needed: voters / 2 + usize::from(!votes(self.peer.store)),
            }
        } else {
            HibernatingRole::Follower(*watches.first()?)
        };
        Some(HibernatingPeer { region: self.region, last, role })
    }

    /// Takes over the safe timestamp that roll calls have given the peer while it hibernated.
    pub(crate) fn keep_safe_ts(&mut self, ts: Timestamp) {
        let version = self.epoch().version;
        let index = self.hot.state.applied.index;
        self.on_safe_ts(SafeTs { region: self.region, version, index, ts });
    }

    /// Returns true if `last` is the last applied entry.
    pub(crate) fn has_applied(&self, last: EntryId) -> bool {
        self.hot.state.applied == last
    }

    /// Returns true if `from` leads the group in this term.
    pub(crate) fn follows(&self, from: Peer, term: Term) -> bool {
        let leader = self.node.leader().and_then(|id| self.peer_by_node_id(id));
        !self.is_destroying()
            && self.node.term() == term
            && leader.is_some_and(|it| it.id == from.id)
    }

    /// Starts the timers again, `hibernated_ticks` after they were stopped and `silence` ticks
    /// after the last heartbeat of the leader's store. `nominal` is the moment of the last tick.
    pub(crate) fn wake(&mut self, hibernated_ticks: u64, silence: u64, nominal: Moment) {
        self.clock.nominal = nominal;
        self.clock.ticks += hibernated_ticks;
        self.clock.last_message_at = self.clock.ticks.saturating_sub(silence);
        self.clock.hibernated_ticks = 0;
        self.idle.since = self.clock.ticks;
        let ticks = |count| u32::try_from(count).unwrap_or(u32::MAX);
        if self.node.is_quiescent() {
            self.node.wake_after(ticks(hibernated_ticks), ticks(silence))
        } else {
            // The peer was opened with the store, and has not been needed yet.
            self.node.skip(ticks(silence))
        }
    }

    /// Announces to the followers that the leader hibernates. Repeated periodically. Followers that
    /// were silent before get a heartbeat instead: their store may not know the region yet, and has
    /// no peer to wake.
    pub(crate) fn announce_hibernation(&self, out: &mut Outbox) {
        let Some(record) = self.record.as_ref().filter(|_| self.node.is_leader()) else { return };
        let status = self.node.status();
        let last = self.hot.state.applied;
        let term = status.hard_state.term;
        let envelope = |to: &ProgressStatus| {
            let body = Body::Heartbeat { commit: Index::ZERO, round: Round::ZERO };
            let question = Message { from: status.id, to: to.id, term, body };
            let (range, content) = if to.is_active {
                (None, Content::Hibernate { term, last })
            } else {
                (Some(Box::new(record.region.range.clone())), Content::Raft(question))
            };
            let region = self.region;
            let from = self.peer;
            let to = self.peer_by_node_id(to.id)?;
            let epoch = self.epoch();
            Some((to.store, Envelope { region, from, to, epoch, range, content }))
        };
        let others = status.progress.iter().filter(|to| to.id != status.id);
        out.envelopes.extend(others.filter_map(envelope));
    }

    /// Makes a hibernating leader report its region at the end of this iteration,
    /// `hibernated_ticks` after it stopped its timers.
    pub(crate) fn report_hibernating(&mut self, hibernated_ticks: u64) {
        self.clock.hibernated_ticks = hibernated_ticks;
        self.clock.ticks_until_report = 0;
    }

    /// Returns an envelope for the store-level heartbeat, from this peer to the one on `store`.
    pub(crate) fn alive_message(&self, store: StoreId) -> Option<Envelope> {
        let to = self.record.as_ref()?.region.peer_on(store)?;
        Some(Envelope::new(self.region, self.peer, to, self.epoch(), Content::StoreAlive))
    }
}
