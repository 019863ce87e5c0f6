//! Message handling: first by term, then by type.

use bytes::Bytes;

use super::Node;
use crate::entry::Payload;
use crate::error::{CampaignError, ProposeError, StepError, TransferError};
use crate::flaw::Flaw;
use crate::id::{EntryId, Index, NodeId, Term};
use crate::message::{Body, Message, Round, VoteReason};
use crate::role::Role;
use crate::role::candidate::{Election, is_up_to_date};
use crate::role::follower::Follower;

/// Result of checking a message's term.
enum TermCheck {
    /// The message is to be processed.
    Process,
    /// The message is ignored: outdated, or a vote request while the leader is alive.
    Ignore,
}

impl Node {
    /// Handles a message from another node. An error is only for the driver's log and needs no
    /// reaction.
    pub fn step(&mut self, message: Message) -> Result<(), StepError> {
        let id = self.state.id();
        let Message { from, to, term, body } = message;
        if to != id || from == id {
            return Err(StepError::Misrouted { from, to, id });
        }
        if let Body::Append { slice, .. } = &body
            && slice.leader_term() != term
        {
            return Err(StepError::ForeignSlice { from, term, slice: slice.leader_term() });
        }
        self.wake();
        if let TermCheck::Ignore = self.check_term(from, term, &body) {
            return Ok(());
        }
        match body {
            Body::PreVote { last } => self.on_pre_vote(from, term, last),
            Body::PreVoteReply { granted } => self.on_pre_vote_reply(from, term, granted),
            Body::Vote { last, reason } => self.on_vote(from, last, reason),
            Body::VoteReply { granted } => self.on_vote_reply(from, granted),
            Body::Append { slice, commit, round } => {
                let follower =
                    Self::on_leader_message(&mut self.role, &mut self.state, from, round);
                follower.on_append(&mut self.state, from, slice, commit, round);
            }
            Body::Heartbeat { commit, round } => {
                let follower =
                    Self::on_leader_message(&mut self.role, &mut self.state, from, round);
                follower.on_heartbeat(&mut self.state, from, commit, round);
            }
            Body::Snapshot(snapshot) => {
                let role = &mut self.role;
                let state = &mut self.state;
                let follower = Self::on_leader_message(role, state, from, Round::ZERO);
                return follower.on_snapshot(&mut self.state, from, snapshot);
            }
            Body::AppendAccepted { matched, round } => {
                if let Role::Leader(leader) = &mut self.role {
                    return leader.on_accepted(&mut self.state, from, matched, round);
                }
            }
            Body::AppendRejected { rejected, hint } => {
                if let Role::Leader(leader) = &mut self.role {
                    return leader.on_rejected(&mut self.state, from, rejected, hint);
                }
            }
            Body::HeartbeatReply { round } => {
                if let Role::Leader(leader) = &mut self.role {
                    return leader.on_heartbeat_reply(&mut self.state, from, round);
                }
            }
            Body::TimeoutNow { round } => self.on_timeout_now(from, round),
            // The term was handled above.
            Body::NewerTerm => {}
            Body::Committed { last } => self.on_committed(last),
            Body::Propose { payload } => return self.on_forwarded(payload),
            Body::ReadIndex { context } => self.on_read(from, context),
            Body::ReadConfirmed { context, index } => {
                self.on_read_confirmed(from, term, context, index);
            }
            Body::ReadRefused { context } => {
                self.state.reads.push(crate::ReadOutcome::Refused { context });
            }
            Body::TransferLeader { target } => match &mut self.role {
                Role::Leader(leader) => leader.transfer(&mut self.state, target)?,
                _ => return Err(TransferError::NoLeader.into()),
            },
        }
        Ok(())
    }

    /// Raft figure 2, "Rules for Servers, All Servers": a later term makes every node a follower.
    fn check_term(&mut self, from: NodeId, term: Term, body: &Body) -> TermCheck {
        let is_leaders =
            matches!(body, Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_));
        if term > self.state.term {
            match body {
                // No node has entered that term yet.
                Body::PreVote { .. } | Body::PreVoteReply { granted: true } => {}
                // A node that was partitioned must not depose a leader that is alive for others
                // (thesis §4.2.3). It learns of the leader from its next message.
                Body::Vote { reason, .. } if self.breaks_lease(term, *reason) => {
                    return TermCheck::Ignore;
                }
                _ => self.become_follower(term, is_leaders.then_some(from)),
            }
            return TermCheck::Process;
        }
        if term == self.state.term {
            return TermCheck::Process;
        }
        match body {
            // The sender has been deposed and does not know it yet. This response may also be the
            // only way for a node with a higher term to get attention.
            Body::Append { .. } | Body::Heartbeat { .. } | Body::Snapshot(_) => {
                self.state.send(from, Body::NewerTerm);
                TermCheck::Ignore
            }
            Body::Vote { .. } => {
                self.refuse(from, Body::VoteReply { granted: false });
                TermCheck::Ignore
            }
            // This node cannot vote in that term any more. The rejection carries the current term,
            // for a candidate that lags behind (after etcd's library).
            Body::PreVote { .. } => {
                self.refuse(from, Body::PreVoteReply { granted: false });
                TermCheck::Ignore
            }
            // Independent of the term: requests that may be retried, and facts that stay true.
            Body::Committed { .. }
            | Body::Propose { .. }
            | Body::ReadIndex { .. }
            | Body::ReadConfirmed { .. }
            | Body::ReadRefused { .. }
            | Body::TransferLeader { .. } => TermCheck::Process,
            Body::PreVoteReply { .. }
            | Body::VoteReply { .. }
            | Body::AppendAccepted { .. }
            | Body::AppendRejected { .. }
            | Body::HeartbeatReply { .. }
            | Body::TimeoutNow { .. }
            | Body::NewerTerm => TermCheck::Ignore,
        }
    }

    /// Follows the leader of this term. Candidates for the term give up (Raft §5.2).
    fn on_leader_message<'a>(
        role: &'a mut Role,
        state: &mut crate::state::State,
        from: NodeId,
        round: Round,
    ) -> &'a mut Follower {
        assert!(
            state.leader.is_none_or(|leader| leader == from),
            "nodes {:?} and {from} both lead term {}",
            state.leader,
            state.term
        );
        let is_news = state.leader.replace(from).is_none();
        if is_news || !matches!(role, Role::Follower(_)) {
            let timeout = state.draw_timeout();
            match role {
                Role::Follower(follower) => follower.set_timeout(timeout),
                _ => *role = Role::Follower(Follower::new(timeout)),
            }
        }
        let Role::Follower(follower) = role else { unreachable!("the role was set above") };
        follower.restart_timer();
        state.lease_grant.renew(state.term, round, state.config.election_ticks);
        follower
    }

    /// Thesis §9.6: granted if a vote would be. Does not change the node. The term is the current
    /// one or later.
    fn on_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        if self.is_in_lease() {
            return;
        }
        let is_free = term > self.state.term || self.could_vote_for(from);
        let granted = is_free && self.is_up_to_date(last);
        if !granted {
            self.refuse(from, Body::PreVoteReply { granted });
            return;
        }
        let mut reply = self.state.message(from, Body::PreVoteReply { granted });
        // The term of the intended election, so that the candidate can recognise outdated
        // responses.
        reply.term = term;
        self.state.outbox.push(reply);
    }

    fn on_pre_vote_reply(&mut self, from: NodeId, term: Term, granted: bool) {
        let Role::Candidate(candidate) = &self.role else { return };
        let expected = if granted { self.state.term.next() } else { self.state.term };
        if candidate.election() == Election::PreVote && term == expected {
            self.count_vote(from, granted);
        }
    }

    /// Raft figure 2, RequestVote. The request's term is the current one.
    fn on_vote(&mut self, from: NodeId, last: EntryId, reason: VoteReason) {
        // The node may have entered this term by another message, without the lease check.
        let breaks_lease = self.state.vote.is_none() && self.breaks_lease(self.state.term, reason);
        let granted = self.could_vote_for(from) && self.is_up_to_date(last) && !breaks_lease;
        if !granted {
            self.refuse(from, Body::VoteReply { granted });
            return;
        }
        self.state.vote_for(from);
        match &mut self.role {
            // The candidate needs time to win and send its first heartbeat.
            Role::Follower(follower) => follower.restart_timer(),
            Role::Candidate(candidate) => candidate.restart_timer(),
            Role::Leader(_) => {}
        }
        self.state.send_when_durable(from, Body::VoteReply { granted });
    }

    /// Rejects a vote request.
    ///
    /// A removed node adds its commit index. Example: of two nodes, the leader removes itself,
    /// commits and applies that, and the new commit index does not reach the other node. That node
    /// still counts the removed one as a voter, and its log is one entry shorter. It can never get
    /// this vote, nor learn that it needs none (tikv#10595). Committed entries stay committed, so
    /// sending the index is always safe.
    fn refuse(&mut self, from: NodeId, reply: Body) {
        self.state.send(from, reply);
        if !self.state.membership.is_voter(self.state.id()) && self.state.log.commit() > Index::ZERO
        {
            let last = self.state.log.committed();
            self.state.send(from, Body::Committed { last });
        }
    }

    /// Commits up to `last`, which another node knows to be committed, if this log contains it.
    fn on_committed(&mut self, last: EntryId) {
        let is_leader = matches!(self.role, Role::Leader(_));
        if !is_leader && last.index > self.state.log.commit() && self.state.log.contains(last) {
            self.state.log.commit_to(last.index);
        }
    }

    /// True if the vote of this term is available: one per term, repeatable for the same candidate,
    /// and none if the term's leader is known.
    fn could_vote_for(&self, id: NodeId) -> bool {
        match self.state.vote {
            _ if self.state.config.flaws.has(Flaw::VoteTwice) => true,
            Some(vote) => vote == id,
            None => self.state.leader.is_none(),
        }
    }

    fn is_up_to_date(&self, last: EntryId) -> bool {
        is_up_to_date(last, self.state.log.last())
            || self.state.config.flaws.has(Flaw::VoteForStaleLog)
    }

    fn on_vote_reply(&mut self, from: NodeId, granted: bool) {
        if let Role::Candidate(candidate) = &self.role
            && candidate.election() != Election::PreVote
        {
            self.count_vote(from, granted);
        }
    }

    /// Handles a leadership transfer to this node (thesis §3.10): no pre-vote, and the old leader's
    /// lease does not apply.
    ///
    /// The leader may have applied the change that makes this node a voter before the node has. If
    /// the message were dropped then, the group would accept no writes until the transfer is
    /// abandoned.
    fn on_timeout_now(&mut self, from: NodeId, round: Round) {
        let term = self.state.term.next();
        let reason = VoteReason::Transfer { round };
        let is_leaders = self.state.leader.is_none_or(|leader| leader == from);
        let is_over = self.state.lease_grant.forbids_transfer(term, round);
        if !is_leaders || is_over || self.breaks_lease(term, reason) {
            return;
        }
        let obstacle = self.check_campaign();
        let Role::Follower(follower) = &mut self.role else { return };
        match obstacle {
            Ok(()) => self.hold_election(Election::Vote(reason)),
            Err(CampaignError::NotVoter | CampaignError::ChangePending) => {
                follower.postpone_timeout_now(from, round);
            }
            Err(_) => {}
        }
    }

    /// Retries a postponed `TimeoutNow` after a membership change was applied.
    pub(super) fn resume_timeout_now(&mut self) {
        if let Role::Follower(follower) = &mut self.role
            && let Some((from, round)) = follower.take_timeout_now()
        {
            self.on_timeout_now(from, round);
        }
    }

    fn on_forwarded(&mut self, payload: Payload) -> Result<(), StepError> {
        let leader = self.state.leader;
        let Role::Leader(role) = &mut self.role else {
            return Err(ProposeError::NotLeader { leader }.into());
        };
        match payload {
            Payload::Command(command) => role.propose(&mut self.state, command)?,
            Payload::Membership(change) => role.propose_membership(&mut self.state, change)?,
            // No operation, and no reply is expected.
            Payload::Empty => return Ok(()),
        };
        Ok(())
    }

    /// Handles a follower's request for a read index. Only members get a result: a removed node may
    /// have missed any number of writes.
    fn on_read(&mut self, from: NodeId, context: Bytes) {
        let is_member = self.state.membership.is_member(from);
        let read = match &mut self.role {
            Role::Leader(leader) if is_member => {
                // The context is needed again for a refusal; a clone costs a reference count.
                leader.read(&mut self.state, Some(from), context.clone()).ok()
            }
            _ => None,
        };
        if read.is_none() {
            self.state.send(from, Body::ReadRefused { context });
        }
    }

    fn on_read_confirmed(&mut self, from: NodeId, term: Term, context: Bytes, index: Index) {
        self.state.reads.push(crate::ReadOutcome::Confirmed { context, index });
        if let Role::Follower(follower) = &self.role
            && (term, Some(from)) == (self.state.term, self.state.leader)
        {
            follower.on_read_index(&mut self.state, index);
        }
    }
}
