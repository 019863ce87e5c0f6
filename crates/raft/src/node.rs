//! A member of a group: its events and the resulting work for the driver.

mod inspect;
mod step;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::Bytes;

use crate::config::{Config, ConfigError, ReadMode};
use crate::entry::Payload;
use crate::error::{
    CampaignError, OpenError, ProposeError, Proposed, QuiesceError, ReadError, TransferError,
};
use crate::flaw::Flaw;
use crate::id::{Index, NodeId, Term};
use crate::log::RaftLog;
use crate::membership::{Membership, MembershipChange, MembershipError};
use crate::message::{Body, Message, Round, VoteReason};
use crate::progress::Progress;
use crate::quorum::VoteResult;
use crate::ready::{Ready, Receipt, RoleChange};
use crate::rng::Rng;
use crate::role::Role;
use crate::role::candidate::{Candidate, Election};
use crate::role::follower::Follower;
use crate::role::leader::{Leader, LeaderTick};
use crate::state::State;
use crate::storage::LogStore;

/// Result of sending a snapshot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotOutcome {
    /// The snapshot has arrived. The follower's acknowledgement tells if it was installed.
    Sent,
    /// The snapshot was lost, and another one must be sent.
    Failed,
}

/// A member of a group, without clock, disk, thread or random source.
///
/// Events go in through methods that return at once. The resulting work comes out of
/// [`Node::ready`] and [`Node::on_synced`].
///
/// Invariants, besides those of the roles and of the log:
/// - Each term has one leader. A node panics when it receives messages from two leaders of one
///   term.
/// - `leader` is this node exactly when its role is leader.
/// - A node that is not a voter in its applied membership never campaigns.
///
/// Memory layout: fields are laid out in declaration order (`repr(C)`), those used by every
/// proposal first. With hundreds of busy groups, a node is rarely in the CPU cache.
#[repr(C)]
pub struct Node {
    role: Role,
    /// State last reported to the driver.
    reported: RoleChange,
    is_quiescent: bool,
    state: State,
}

impl Node {
    /// Opens a node from its log store. An empty store is that of a new group.
    pub fn open(
        config: Config,
        mut rng: Rng,
        store: Box<dyn LogStore + Send>,
    ) -> Result<Self, OpenError> {
        config.check()?;
        let initial = store.initial_state()?;
        let applied = initial.applied.max(config.applied);
        let first = store.first_index();
        let last = store.last().index;
        if applied > last {
            return Err(OpenError::AppliedBeyondLog { applied, last });
        }
        if applied.next() < first {
            return Err(OpenError::AppliedBeforeLog { applied, first });
        }
        let hard_state = initial.hard_state;
        if hard_state.commit > last {
            return Err(OpenError::CommitBeyondLog { commit: hard_state.commit, last });
        }
        rng.add_salt(config.id.get());
        // The last write may have been lost and the commit index with it. Applied entries were
        // committed.
        let mut log = RaftLog::new(store, hard_state.commit.max(applied), applied);
        log.flaws = config.flaws;
        let mut state = State::new(config, rng, hard_state, initial.membership, log);
        let role = Role::Follower(Follower::new(state.draw_timeout()));
        Ok(Self { state, role, reported: RoleChange::default(), is_quiescent: false })
    }

    /// Advances the timers by one tick.
    pub fn tick(&mut self) {
        if self.is_quiescent {
            return;
        }
        self.state.restart_lease_ticks = self.state.restart_lease_ticks.saturating_sub(1);
        self.state.lease_grant.tick();
        self.state.log.retry();
        match &mut self.role {
            Role::Follower(follower) => {
                if follower.tick() {
                    follower.restart_timer();
                    self.hold_election_if_possible();
                }
            }
            Role::Candidate(candidate) => {
                if candidate.tick() {
                    candidate.restart_timer();
                    self.hold_election_if_possible();
                }
            }
            Role::Leader(leader) => {
                if leader.tick(&mut self.state) == LeaderTick::QuorumLost {
                    self.state.counters.quorum_lost += 1;
                    leader.resign(&mut self.state);
                    self.become_follower(self.state.term, None);
                }
            }
        }
    }

    /// Proposes a command.
    pub fn propose(&mut self, command: Bytes) -> Result<Proposed, ProposeError> {
        self.wake();
        match &mut self.role {
            Role::Leader(leader) => {
                leader.propose(&mut self.state, command).map(Proposed::Appended)
            }
            _ => self.forward(Payload::Command(command)),
        }
    }

    /// Proposes a membership change. It takes effect with [`Node::apply_membership`].
    pub fn propose_membership(
        &mut self,
        change: MembershipChange,
    ) -> Result<Proposed, ProposeError> {
        self.wake();
        let change = Arc::new(change);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.propose_membership(&mut self.state, change).map(Proposed::Appended)
            }
            _ => self.forward(Payload::Membership(change)),
        }
    }

    fn forward(&mut self, payload: Payload) -> Result<Proposed, ProposeError> {
        let leader = self.state.leader;
        match leader {
            Some(leader) if self.state.config.forward_proposals => {
                self.state.send(leader, Body::Propose { payload });
                Ok(Proposed::Forwarded { leader })
            }
            _ => Err(ProposeError::NotLeader { leader }),
        }
    }

    /// Requests a read index: the index that must be applied on this node before a read that
    /// arrives now may be served. The result is in [`Ready::reads`] with the same context. On a
    /// follower the request or the result may get lost, or arrive after a restart: a context must
    /// never be used again, also not after a restart, or a late result confirms a later read.
    pub fn read_index(&mut self, context: Bytes) -> Result<(), ReadError> {
        self.wake();
        match &mut self.role {
            Role::Leader(leader) => leader.read(&mut self.state, None, context),
            _ => {
                let leader = self.state.leader.ok_or(ReadError::NoLeader)?;
                self.state.send(leader, Body::ReadIndex { context });
                Ok(())
            }
        }
    }

    /// Returns the read index of a leader with an active lease, without a heartbeat round: once it
    /// is applied, a read that arrived before this call may be served. `None` without an active
    /// lease.
    ///
    /// Take the snapshot of the state machine first, then call this: a lease that is active now was
    /// active when the snapshot was taken. All ticks that are due must have been delivered before.
    pub fn lease_read(&self) -> Option<Index> {
        self.lease_ticks().map(|_| self.state.log.commit())
    }

    /// Returns the remaining ticks of the lease: `None` without one, `u32::MAX` if this node is the
    /// only voter.
    pub fn lease_ticks(&self) -> Option<u32> {
        match &self.role {
            Role::Leader(leader) if !self.is_quiescent => leader.lease_ticks(&self.state),
            _ => None,
        }
    }

    /// Makes this node confirm every read with a quorum, although its group uses
    /// [`ReadMode::Lease`]. For a node whose ticks may stop while those of the others go on, as in
    /// a paused virtual machine. It still honours the leases that it grants, so the members of a
    /// group need not agree on this.
    pub fn forgo_lease(&mut self) {
        self.state.forgoes_lease = true;
    }

    /// Changes [`Config::election_ticks`]. The members of a group may do so at different times,
    /// because the length of leases stays.
    pub fn set_election_ticks(&mut self, election_ticks: u32) -> Result<(), ConfigError> {
        let config = Config { election_ticks, ..self.state.config.clone() };
        config.check()?;
        self.state.config = config;
        self.state.lease_grant.limit(election_ticks);
        if let Role::Follower(follower) = &mut self.role {
            // From the start, so that it does not campaign while it grants a lease.
            follower.restart_timer();
            follower.set_timeout(self.state.draw_timeout());
        }
        Ok(())
    }

    /// Changes the limits of [`Config`] on entries in memory, for groups that share a budget.
    /// `bytes` may be in flight to each follower, and as many being applied. An append, the
    /// committed entries of a [`Ready`], and the cache have a sixteenth each.
    pub fn set_window(&mut self, bytes: usize) {
        let config = &mut self.state.config;
        let part = (bytes / 16).max(1);
        config.inflight_bytes_max = bytes;
        config.applying_bytes_max = bytes;
        config.append_bytes_max = part;
        config.apply_bytes_max = part;
        config.tail_bytes_max = part;
    }

    /// Transfers leadership to a voter. On the leader, its own id abandons a transfer in progress.
    /// A follower forwards the request.
    ///
    /// The lease ends with this call. A driver that has told other threads how long it lasts must
    /// revoke that before it sends the messages of the next [`Ready`].
    pub fn transfer_leadership(&mut self, target: NodeId) -> Result<(), TransferError> {
        self.wake();
        match &mut self.role {
            Role::Leader(leader) => leader.transfer(&mut self.state, target),
            _ => {
                let leader = self.state.leader.ok_or(TransferError::NoLeader)?;
                self.state.send(leader, Body::TransferLeader { target });
                Ok(())
            }
        }
    }

    /// Campaigns now, with a pre-vote if enabled.
    pub fn campaign(&mut self) -> Result<(), CampaignError> {
        self.wake();
        self.check_campaign()?;
        if self.reads_by_lease() && self.is_in_lease() {
            return Err(CampaignError::LeaseRunning);
        }
        self.hold_election(self.first_election());
        Ok(())
    }

    /// Makes a follower forget its leader, so that it grants votes at once. Returns true if it did.
    /// Other roles do not, nor do followers with lease reads, because their leader's lease depends
    /// on them.
    pub fn forget_leader(&mut self) -> bool {
        let is_follower = matches!(self.role, Role::Follower(_));
        if !is_follower || self.reads_by_lease() {
            return false;
        }
        self.state.leader = None;
        true
    }

    /// Reports that messages to this node were lost. The leader probes the node before it sends
    /// more.
    pub fn report_unreachable(&mut self, id: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.report_unreachable(id);
        }
    }

    /// Reports the result of sending a snapshot to this node.
    pub fn report_snapshot(&mut self, id: NodeId, outcome: SnapshotOutcome) {
        if let Role::Leader(leader) = &mut self.role {
            leader.report_snapshot(id, outcome);
        }
    }

    /// Reports that data which the log store had answered with
    /// [`LogError::Pending`](crate::LogError::Pending) is available.
    pub fn on_log_fetched(&mut self) {
        self.state.log.retry();
        if let Role::Leader(leader) = &mut self.role {
            leader.on_log_fetched();
        }
    }

    /// Sends the commit index to the followers with the next [`Ready`], without waiting for an
    /// append or a heartbeat. For commands with waiting clients on other nodes.
    pub fn announce_commit(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            leader.announce_commit();
        }
    }

    /// Sends a heartbeat to every member with the next [`Ready`], and returns its round; `None`
    /// unless this node is the leader. [`Node::has_answered`] then tells who is alive now.
    pub fn request_heartbeat(&mut self) -> Option<Round> {
        self.wake();
        let Role::Leader(leader) = &mut self.role else { return None };
        Some(leader.request_heartbeat())
    }

    /// True if this node is the leader, and the member has answered a message of `round` or of a
    /// later one. The leader itself always has.
    pub fn has_answered(&self, member: NodeId, round: Round) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let has_answered = |it: &Progress| it.id == member && it.acked_round >= round;
        member == self.id() || leader.progress().iter().any(has_answered)
    }

    /// Returns the pending work, or `None`. Several may be in progress: a driver may take the next
    /// one before the write of this one is durable, and before its entries are applied.
    pub fn ready(&mut self) -> Option<Ready> {
        if !self.has_ready() {
            return None;
        }
        let needed = match &mut self.role {
            Role::Leader(leader) => {
                if leader.has_pending_sends() {
                    leader.send_pending(&mut self.state);
                }
                leader.first_needed(&self.state.config)
            }
            _ => Index::MAX,
        };
        let write = self.state.take_write();
        let committed = self.state.take_appliable();
        self.state.log.trim(needed, self.state.config.tail_bytes_max);
        let change = self.take_change();
        let is_empty = write.is_none()
            && committed.is_empty()
            && change.is_none()
            && self.state.outbox.is_empty()
            && self.state.reads.is_empty();
        if is_empty {
            return None;
        }
        let messages = std::mem::take(&mut self.state.outbox);
        let reads = std::mem::take(&mut self.state.reads);
        Some(Ready { messages, committed, write, reads, change })
    }

    fn take_change(&mut self) -> Option<RoleChange> {
        let now = RoleChange { role: self.role.name(), leader: self.state.leader };
        if now == self.reported {
            return None;
        }
        self.reported = now;
        Some(now)
    }

    /// True if [`Node::ready`] may return work. False means that it returns `None`.
    pub fn has_ready(&self) -> bool {
        let has_pending_sends = match &self.role {
            Role::Leader(leader) => leader.has_pending_sends(),
            _ => false,
        };
        has_pending_sends
            || !self.state.outbox.is_empty()
            || !self.state.reads.is_empty()
            || self.state.has_write()
            || self.state.has_appliable()
            || (self.role.name(), self.state.leader) != (self.reported.role, self.reported.leader)
    }

    /// Reports that this write and all earlier ones are durable. Returns the messages that depended
    /// on them: votes and acknowledgements, to be sent now. Entries that can be applied as a result
    /// come with the next [`Ready`].
    ///
    /// Receipts may be skipped, since each covers the earlier ones, and an outdated one has no
    /// effect.
    ///
    /// # Panics
    /// When the receipt is another node's.
    pub fn on_synced(&mut self, receipt: Receipt) -> Vec<Message> {
        assert_eq!(
            receipt.node,
            self.state.id(),
            "a receipt is valid only for the node that issued its write"
        );
        let (messages, own_vote) = self.state.on_synced(receipt.number);
        if own_vote {
            self.count_vote(self.state.id(), true);
        }
        if let Role::Leader(leader) = &mut self.role {
            leader.maybe_commit(&mut self.state);
        }
        messages
    }

    /// Reports that the entries up to `applied` have been applied. Repeated calls and lower values
    /// have no effect.
    ///
    /// # Panics
    /// When `applied` is beyond the entries handed out, or a membership entry among them was not
    /// decided by [`Node::apply_membership`] or [`Node::refuse_membership`].
    pub fn on_applied(&mut self, applied: Index) {
        let undecided = self.state.undecided.front().map(|(index, _)| *index);
        assert!(
            undecided.is_none_or(|index| applied < index),
            "applied up to {applied}, but the membership change at {undecided:?} is not decided"
        );
        self.state.log.on_applied(applied);
        if let Role::Leader(leader) = &mut self.role {
            leader.on_applied(&mut self.state);
        }
    }

    /// Applies the membership entry at `index`, taken from [`Ready::committed`]. Returns the new
    /// members, to be stored with the applied index. An error is the same on every replica: the
    /// entry has no effect.
    ///
    /// An entry at or before the index of a newer snapshot has no effect either: the members are
    /// those of the snapshot.
    ///
    /// # Panics
    /// When there is no undecided membership entry at `index`, or an earlier one is undecided.
    pub fn apply_membership(&mut self, index: Index) -> Result<&Membership, MembershipError> {
        let Some(change) = self.take_undecided(index) else { return Ok(&self.state.membership) };
        self.state.membership = self.state.membership.changed(&change)?;
        self.on_membership();
        self.resume_timeout_now();
        Ok(&self.state.membership)
    }

    /// Rejects the membership entry at `index`, which then has no effect. The decision must be the
    /// same on every replica.
    ///
    /// # Panics
    /// As [`Node::apply_membership`].
    pub fn refuse_membership(&mut self, index: Index) {
        let _ = self.take_undecided(index);
        self.resume_timeout_now();
    }

    /// Returns the next undecided change, or `None` when a snapshot has replaced the entry.
    fn take_undecided(&mut self, index: Index) -> Option<Arc<MembershipChange>> {
        if self.is_overtaken(index) {
            return None;
        }
        let next = self.state.undecided.pop_front_if(|(at, _)| *at == index);
        let (_, change) = next.expect("changes must be decided once, in log order");
        Some(change)
    }

    fn on_membership(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.on_membership(&mut self.state);
        if !self.state.membership.is_voter(self.state.id()) {
            // A removed leader leads until its removal is committed (thesis §4.2.2). It must
            // announce that commit itself: in a group of two, the remaining node has no other
            // source.
            leader.announce_commit();
            leader.send_pending(&mut self.state);
            self.become_follower(self.state.term, None);
        }
    }

    /// Stops the timers of an idle node until [`Node::wake`], a message, or a request. All members
    /// of the group must quiesce together: a follower that keeps ticking would take the silence for
    /// a failed leader. Releases memory that only a busy node needs.
    ///
    /// A leader can quiesce when every live follower has the whole log and knows that it is
    /// committed.
    pub fn quiesce(&mut self) -> Result<(), QuiesceError> {
        if self.state.leader.is_none() {
            return Err(QuiesceError::NoLeader);
        }
        let last = self.state.log.last().index;
        let is_settled = self.state.log.applied() == last && !self.state.is_writing();
        let is_idle = match &self.role {
            Role::Leader(leader) => leader.is_idle(&self.state),
            _ => true,
        };
        if !is_settled || !is_idle || self.has_ready() {
            return Err(QuiesceError::Busy);
        }
        self.is_quiescent = true;
        self.state.shrink();
        if let Role::Leader(leader) = &mut self.role {
            leader.shrink();
        }
        Ok(())
    }

    /// Restarts the timers. The leader has no lease, and its followers get a full election timeout
    /// to respond.
    pub fn wake(&mut self) {
        self.wake_after(0, 0);
    }

    /// Restarts the timers after `slept` ticks, for a driver that counts them. In the last
    /// `silence` of them there was no sign of a live leader. A follower counts them as elapsed, so
    /// that it campaigns as early as a follower that was never quiescent.
    pub fn wake_after(&mut self, slept: u32, silence: u32) {
        if !self.is_quiescent {
            return;
        }
        self.is_quiescent = false;
        match &mut self.role {
            Role::Leader(leader) => leader.on_wake(&self.state.config, slept),
            Role::Follower(_) | Role::Candidate(_) => self.skip(silence),
        }
    }

    /// Advances the timers by several ticks without messages or requests. For a driver that opens
    /// many nodes and only ticks the busy ones.
    pub fn skip(&mut self, ticks: u32) {
        self.state.restart_lease_ticks = self.state.restart_lease_ticks.saturating_sub(ticks);
        self.state.lease_grant.skip(ticks);
        if let Role::Follower(follower) = &mut self.role {
            follower.skip(ticks);
        }
    }

    /// True if this node refuses votes because of a live leader. A leader heard within the shortest
    /// election timeout must be assumed alive (thesis §4.2.3), and may serve reads under the lease
    /// that this node has granted.
    fn is_in_lease(&self) -> bool {
        if !self.state.config.check_quorum || self.state.config.flaws.has(Flaw::NoDefence) {
            return false;
        }
        let is_lease_granted = self.state.lease_grant.is_active();
        let is_recent = match &self.role {
            Role::Leader(_) => true,
            // The lease is binding in any role.
            _ if self.reads_by_lease() => is_lease_granted,
            Role::Follower(_) => is_lease_granted && self.state.leader.is_some(),
            Role::Candidate(_) => false,
        };
        is_recent || self.state.restart_lease_ticks > 0
    }

    fn reads_by_lease(&self) -> bool {
        matches!(self.state.config.reads, ReadMode::Lease { .. })
    }

    /// True if a vote in `term` would violate a granted lease.
    fn breaks_lease(&self, term: Term, reason: VoteReason) -> bool {
        match reason {
            VoteReason::Timeout => self.is_in_lease(),
            // The leader requested this election and has no lease until it starts a later round. A
            // restarted node does not know if it has seen one.
            VoteReason::Transfer { round } => {
                let forbids = self.state.lease_grant.forbids_transfer(term, round);
                self.reads_by_lease()
                    && (forbids || self.state.restart_lease_ticks > 0)
                    && !self.state.config.flaws.has(Flaw::NoDefence)
            }
        }
    }

    fn first_election(&self) -> Election {
        if self.state.config.pre_vote {
            Election::PreVote
        } else {
            Election::Vote(VoteReason::Timeout)
        }
    }

    fn check_campaign(&self) -> Result<(), CampaignError> {
        if matches!(self.role, Role::Leader(_)) {
            return Err(CampaignError::Leads);
        }
        if self.state.log.is_installing() {
            return Err(CampaignError::SnapshotPending);
        }
        let is_voter = self.state.membership.is_voter(self.state.id());
        if !is_voter && !self.state.config.flaws.has(Flaw::NonVoterCampaigns) {
            return Err(CampaignError::NotVoter);
        }
        let is_careful = !self.state.config.flaws.has(Flaw::CampaignUnapplied);
        if is_careful && self.state.has_unapplied_change() {
            return Err(CampaignError::ChangePending);
        }
        Ok(())
    }

    fn hold_election_if_possible(&mut self) {
        if self.check_campaign().is_ok() {
            self.hold_election(self.first_election());
        }
    }

    /// Becomes a candidate (Raft §5.2). [`Node::check_campaign`] must have succeeded.
    fn hold_election(&mut self, election: Election) {
        self.state.leader = None;
        if let Election::Vote(_) = election {
            self.state.counters.campaigns += 1;
            self.state.enter_term(self.state.term.next());
            self.state.vote_for(self.state.id());
        }
        let timeout = match election {
            Election::PreVote => self.state.draw_timeout(),
            Election::Vote(_) => self.state.draw_vote_timeout(),
        };
        let candidate = Candidate::new(election, timeout);
        candidate.request_votes(&mut self.state);
        self.role = Role::Candidate(candidate);
        match election {
            Election::PreVote => self.count_vote(self.state.id(), true),
            Election::Vote(_) => self.state.defer_own_vote(),
        }
    }

    /// Counts a response to the current election.
    fn count_vote(&mut self, from: NodeId, granted: bool) {
        let Role::Candidate(candidate) = &mut self.role else { return };
        let vote_result = candidate.record_vote(&self.state, from, granted);
        match (vote_result, candidate.election()) {
            (VoteResult::Pending, _) => {}
            (VoteResult::Won, Election::PreVote) => {
                self.hold_election(Election::Vote(VoteReason::Timeout));
            }
            (VoteResult::Won, Election::Vote(_)) => self.become_leader(),
            (VoteResult::Lost, _) => self.become_follower(self.state.term, None),
        }
    }

    fn become_leader(&mut self) {
        self.state.counters.elections_won += 1;
        self.state.leader = Some(self.state.id());
        self.role = Role::Leader(Box::new(Leader::new(&mut self.state)));
    }

    fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if let Role::Leader(leader) = &mut self.role {
            leader.refuse_reads(&mut self.state);
        }
        self.state.enter_term(term);
        self.state.leader = leader;
        let timeout = self.state.draw_vote_timeout();
        match &mut self.role {
            Role::Follower(follower) if !self.state.config.flaws.has(Flaw::TimerByTerm) => {
                follower.enter_term(timeout);
            }
            _ => self.role = Role::Follower(Follower::new(timeout)),
        }
    }
}
