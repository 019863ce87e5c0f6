//! State of a node that does not depend on its role: term, vote, log, members, and outgoing work.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::config::{Config, ReadMode};
use crate::entry::{Entries, Payload};
use crate::flaw::Flaw;
use crate::id::{EntryId, Index, NodeId, Term};
use crate::limits::ELECTION_DOUBLINGS_MAX;
use crate::log::RaftLog;
use crate::membership::{Membership, MembershipChange};
use crate::message::{Body, Message, Round};
use crate::ready::{LogWrite, ReadOutcome, WriteNumber};
use crate::rng::Rng;
use crate::status::Counters;
use crate::storage::HardState;

/// Part of a node that is kept when its role changes.
///
/// Invariants:
/// - `term` never falls. `vote` changes at most once in a term, from none to a node.
/// - `deferred` has the order of the writes.
/// - Changes in `undecided` are committed, handed out, not applied, and in log order.
///
/// The fields used by every proposal come first ([`crate::Node`]).
#[repr(C)]
pub(crate) struct State {
    pub(crate) term: Term,
    pub(crate) vote: Option<NodeId>,
    pub(crate) leader: Option<NodeId>,
    /// Hard state as of the last write that was handed out.
    saved: HardState,
    /// Last write that was handed out.
    issued: WriteNumber,
    /// Last durable write.
    synced: WriteNumber,
    pub(crate) config: Config,
    pub(crate) log: RaftLog,
    /// Messages that can be sent now.
    pub(crate) outbox: Vec<Message>,
    pub(crate) reads: Vec<ReadOutcome>,
    /// Membership entries that were handed out to the driver and not decided yet.
    pub(crate) undecided: VecDeque<(Index, Arc<MembershipChange>)>,
    deferred: VecDeque<(WriteNumber, Deferred)>,
    pub(crate) membership: Membership,
    /// Write that persists the term in `saved`.
    term_write: WriteNumber,
    /// Lease granted to a leader with the responses of this node.
    pub(crate) lease_grant: LeaseGrant,
    /// Remaining ticks in which a restarted node refuses votes, because it may have granted a lease
    /// before the restart.
    pub(crate) restart_lease_ticks: u32,
    /// True if this node grants leases, but does not rely on its own.
    pub(crate) forgoes_lease: bool,
    pub(crate) rng: Rng,
    pub(crate) counters: Counters,
}

/// Lease granted to a leader: this node votes for no other candidate for an election timeout
/// (thesis §6.4.1). Every response to a leader grants it. The lease stays binding when the node
/// learns of a later term or changes its role, because the leader may be serving reads under it.
///
/// Invariants:
/// - `(term, round)` never falls: a delayed message revokes nothing.
/// - Only ticks and a new election timeout shorten the lease; a renewal never does.
/// - `term` is at most the node's own term.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct LeaseGrant {
    /// Term of the leader.
    term: Term,
    /// Latest round received in that term.
    round: Round,
    /// Remaining ticks.
    ticks: u32,
}

impl LeaseGrant {
    /// Renews the lease of the leader of `term` for a response to this round.
    pub(crate) fn renew(&mut self, term: Term, round: Round, ticks: u32) {
        let known = if term == self.term { self.round } else { Round::ZERO };
        let renewed = Self { term, round: round.max(known), ticks };
        assert!(
            (renewed.term, renewed.round) >= (self.term, self.round),
            "lease of round {} in term {term} after round {} in term {}",
            renewed.round.0,
            self.round.0,
            self.term
        );
        assert!(ticks >= self.ticks, "a lease of {} ticks is shortened to {ticks}", self.ticks);
        *self = renewed;
    }

    /// Cuts the lease to a new election timeout, which still covers the leader's lease.
    pub(crate) fn limit(&mut self, ticks: u32) {
        self.ticks = self.ticks.min(ticks);
    }

    /// Advances the lease by one tick.
    pub(crate) fn tick(&mut self) {
        self.skip(1);
    }

    /// Advances the lease by several ticks.
    pub(crate) fn skip(&mut self, ticks: u32) {
        self.ticks = self.ticks.saturating_sub(ticks);
    }

    /// True until the lease has expired.
    pub(crate) fn is_active(&self) -> bool {
        self.ticks > 0
    }

    /// Returns the latest round received.
    pub(crate) fn round(&self) -> Round {
        self.round
    }

    /// True if the lease forbids a vote in `term` for the target of a leadership transfer with this
    /// round. A later round of the previous term's leader shows that the transfer was abandoned.
    pub(crate) fn forbids_transfer(&self, term: Term, round: Round) -> bool {
        self.is_active() && (self.term.next(), self.round) > (term, round)
    }
}

/// Message or vote that is held until a write is durable.
#[derive(Debug)]
enum Deferred {
    /// A vote request, a granted vote, or an acknowledgement.
    Message(Message),
    /// A candidate's vote for itself.
    OwnVote(Term),
}

impl State {
    pub(crate) fn new(
        config: Config,
        rng: Rng,
        hard_state: HardState,
        membership: Membership,
        log: RaftLog,
    ) -> Self {
        // A node that has granted a lease has a durable term, see `State::send_when_term_durable`.
        let has_lived = !config.is_first_start && hard_state != HardState::default();
        let may_have_granted_lease = matches!(config.reads, ReadMode::Lease { .. }) && has_lived;
        Self {
            lease_grant: LeaseGrant::default(),
            restart_lease_ticks: if may_have_granted_lease { config.election_ticks } else { 0 },
            forgoes_lease: false,
            config,
            rng,
            term: hard_state.term,
            vote: hard_state.vote,
            leader: None,
            log,
            membership,
            outbox: Vec::new(),
            reads: Vec::new(),
            undecided: VecDeque::new(),
            counters: Counters::default(),
            deferred: VecDeque::new(),
            saved: hard_state,
            issued: WriteNumber::default(),
            synced: WriteNumber::default(),
            term_write: WriteNumber::default(),
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.config.id
    }

    pub(crate) fn hard_state(&self) -> HardState {
        HardState { term: self.term, vote: self.vote, commit: self.log.commit() }
    }

    /// Enters a later term and clears the vote.
    pub(crate) fn enter_term(&mut self, term: Term) {
        assert!(term >= self.term, "term went from {} to {term}", self.term);
        assert!(
            self.lease_grant.term <= self.term,
            "a lease for term {} was granted in term {}",
            self.lease_grant.term,
            self.term
        );
        if term > self.term {
            self.term = term;
            self.vote = None;
            if self.config.flaws.has(Flaw::PromiseByTerm) {
                self.lease_grant = LeaseGrant::default();
            }
        }
    }

    /// Votes for `id` in this term.
    pub(crate) fn vote_for(&mut self, id: NodeId) {
        assert!(
            self.vote.is_none_or(|vote| vote == id) || self.config.flaws.has(Flaw::VoteTwice),
            "node {} has voted for {:?} in term {} and votes for {id}",
            self.id(),
            self.vote,
            self.term
        );
        self.vote = Some(id);
    }

    /// Returns a random timeout for the next election (Raft §5.2: drawn anew each time, or two
    /// nodes that collided once would do so for ever).
    ///
    /// The followers of one leader divide the range into slots. One of them always campaigns in the
    /// first slot, and never two at once. The order differs from group to group, so that the groups
    /// of a failed machine do not all get the same new leader.
    pub(crate) fn draw_timeout(&mut self) -> u32 {
        let ticks = self.config.election_ticks;
        let (place, count) = self.timeout_slot().unwrap_or((0, 1));
        let begin = ticks * place / count;
        let end = ticks * (place + 1) / count;
        self.rng.draw(ticks + begin, ticks + end.max(begin + 1))
    }

    /// Returns a timeout for the votes of this term, which doubles with each term that has had no
    /// leader. A vote takes a sync, so a fixed timeout could be too short every time.
    ///
    /// Without a pre-vote the terms also rise during a partition, and say nothing.
    pub(crate) fn draw_vote_timeout(&mut self) -> u32 {
        let failed = self.term.0.saturating_sub(self.log.last().term.0).saturating_sub(1);
        let backs_off = self.config.pre_vote && self.leader.is_none();
        let doublings = if backs_off { failed.min(ELECTION_DOUBLINGS_MAX) } else { 0 };
        self.draw_timeout().saturating_mul(1 << doublings)
    }

    /// Returns the slot of this voter and the number of slots, or `None` without a leader.
    fn timeout_slot(&self) -> Option<(u32, u32)> {
        let leader = self.leader?;
        let voters = self.membership.voters().iter().filter(|id| **id != leader);
        let place = voters.clone().position(|id| *id == self.id())?;
        let count = voters.count();
        let turn = usize::try_from((leader.get() ^ self.term.0) % count as u64).ok()?;
        Some((u32::try_from((place + turn) % count).ok()?, u32::try_from(count).ok()?))
    }

    /// Returns a message with the current term.
    pub(crate) fn message(&self, to: NodeId, body: Body) -> Message {
        Message { from: self.id(), to, term: self.term, body }
    }

    /// Sends a message that does not depend on durable state.
    pub(crate) fn send(&mut self, to: NodeId, body: Body) {
        let message = self.message(to, body);
        self.outbox.push(message);
    }

    /// Sends a message once the current term, vote and log are durable.
    pub(crate) fn send_when_durable(&mut self, to: NodeId, body: Body) {
        let flaw = match body {
            Body::VoteReply { .. } => Flaw::VoteBeforeSync,
            Body::Vote { .. } => Flaw::AskBeforeSync,
            _ => Flaw::AcknowledgeBeforeSync,
        };
        if self.config.flaws.has(flaw) {
            return self.send(to, body);
        }
        let message = self.message(to, body);
        match self.pending_write() {
            Some(number) => self.defer(number, message),
            None => self.outbox.push(message),
        }
    }

    /// Sends a message once the current term is durable.
    pub(crate) fn send_when_term_durable(&mut self, to: NodeId, body: Body) {
        let is_durable = self.term == self.saved.term && self.term_write <= self.synced;
        if is_durable || self.config.flaws.has(Flaw::AnswerBeforeSync) {
            self.send(to, body);
        } else {
            self.send_when_durable(to, body);
        }
    }

    /// Acknowledges `matched` to the leader, once it is durable.
    pub(crate) fn acknowledge(&mut self, to: NodeId, matched: EntryId, round: Round) {
        self.send_when_durable(to, Body::AppendAccepted { matched, round });
    }

    /// Counts this candidate's vote for itself once it is durable.
    pub(crate) fn defer_own_vote(&mut self) {
        assert!(self.has_write(), "a new vote needs a write");
        self.deferred.push_back((self.issued.next(), Deferred::OwnVote(self.term)));
    }

    fn defer(&mut self, number: WriteNumber, message: Message) {
        // Acknowledgements of one write to one leader are merged, since the later covers the
        // earlier.
        if let (Body::AppendAccepted { matched: newer, round: newer_round }, Some(newest)) =
            (&message.body, self.deferred.back_mut())
            && let (deferred_until, Deferred::Message(deferred)) = newest
            && *deferred_until == number
            && (deferred.to, deferred.term) == (message.to, message.term)
            && let Body::AppendAccepted { matched, round } = &mut deferred.body
        {
            // In one term, neither the leader's log nor the matching part of the follower's
            // shrinks.
            *matched = (*matched).max(*newer);
            *round = (*round).max(*newer_round);
            return;
        }
        self.deferred.push_back((number, Deferred::Message(message)));
    }

    /// Returns the write whose receipt makes the current state durable, or `None` if it is durable
    /// already.
    fn pending_write(&self) -> Option<WriteNumber> {
        if self.has_write() {
            Some(self.issued.next())
        } else if self.synced < self.issued {
            Some(self.issued)
        } else {
            None
        }
    }

    /// True if a write is needed. A new commit index alone needs none: a restarted node receives it
    /// again.
    pub(crate) fn has_write(&self) -> bool {
        self.log.has_unwritten() || (self.term, self.vote) != (self.saved.term, self.saved.vote)
    }

    /// Releases memory that a quiescent node does not need.
    pub(crate) fn shrink(&mut self) {
        self.log.shrink();
        self.deferred.shrink_to_fit();
        self.undecided.shrink_to_fit();
    }

    /// True if a write is in flight or needed.
    pub(crate) fn is_writing(&self) -> bool {
        self.has_write() || self.synced < self.issued || !self.deferred.is_empty()
    }

    /// Returns the next write, if one is needed.
    pub(crate) fn take_write(&mut self) -> Option<LogWrite> {
        if !self.has_write() {
            return None;
        }
        self.issued = self.issued.next();
        let (entries, snapshot) = self.log.take_unwritten(self.issued);
        let mut hard_state = self.hard_state();
        let changed = hard_state != self.saved;
        if hard_state.term != self.saved.term {
            self.term_write = self.issued;
        }
        self.saved = hard_state;
        if self.config.flaws.has(Flaw::VoteNotSaved) {
            hard_state.vote = None;
        }
        Some(LogWrite {
            hard_state: changed.then_some(hard_state),
            entries,
            snapshot,
            number: self.issued,
            node: self.id(),
        })
    }

    /// Handles the receipt of a write. Returns the messages that depended on it, and true if the
    /// node's vote for itself in this term is now durable.
    pub(crate) fn on_synced(&mut self, number: WriteNumber) -> (Vec<Message>, bool) {
        assert!(number <= self.issued, "a receipt of write {} of {}", number.0, self.issued.0);
        self.synced = self.synced.max(number);
        self.log.on_synced(number);
        let mut messages = Vec::with_capacity(self.deferred.len());
        let mut own_vote = false;
        while let Some((_, deferred)) = self.deferred.pop_front_if(|(at, _)| *at <= number) {
            match deferred {
                // Votes and acknowledgements of an older term are useless, and the acknowledged
                // entries may have been replaced.
                Deferred::Message(message) if message.term == self.term => messages.push(message),
                Deferred::OwnVote(term) if term == self.term => own_vote = true,
                Deferred::Message(_) | Deferred::OwnVote(_) => {}
            }
        }
        (messages, own_vote)
    }

    /// True if committed entries can be handed out.
    pub(crate) fn has_appliable(&self) -> bool {
        self.log.has_appliable(self.config.applying_bytes_max)
    }

    /// Returns committed entries to be applied, and records the membership changes among them as
    /// undecided.
    pub(crate) fn take_appliable(&mut self) -> Entries {
        if !self.has_appliable() {
            return Entries::EMPTY;
        }
        let entries = self.log.take_appliable(self.config.apply_bytes_max);
        if entries.stats().has_change {
            for entry in &entries {
                if let Payload::Membership(change) = &entry.payload {
                    self.undecided.push_back((entry.index, Arc::clone(change)));
                }
            }
        }
        entries
    }

    /// True if a committed membership change is not applied on this node, or if the log cannot be
    /// read.
    pub(crate) fn has_unapplied_change(&self) -> bool {
        !self.undecided.is_empty()
            || self.log.has_change_to_hand_out(self.config.apply_bytes_max).unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease_grant() -> LeaseGrant {
        let mut lease_grant = LeaseGrant::default();
        lease_grant.renew(Term(2), Round(5), 10);
        lease_grant
    }

    #[test]
    fn a_late_message_extends_a_lease_grant_and_keeps_its_round() {
        let mut lease_grant = lease_grant();
        for _ in 0..10 {
            assert!(lease_grant.is_active());
            lease_grant.tick();
        }
        assert!(!lease_grant.is_active());
        lease_grant.tick();
        lease_grant.renew(Term(2), Round(4), 10);
        assert_eq!((lease_grant.round(), lease_grant.is_active()), (Round(5), true));
        lease_grant.renew(Term(3), Round(1), 10);
        assert_eq!(lease_grant.round(), Round(1), "round numbers start again in each term");
    }

    #[test]
    #[should_panic(expected = "in term 1 after round")]
    fn a_lease_grant_to_an_earlier_leader_is_a_bug() {
        lease_grant().renew(Term(1), Round(9), 10);
    }

    #[test]
    #[should_panic(expected = "is shortened to 9")]
    fn a_lease_grant_is_never_shortened() {
        lease_grant().renew(Term(2), Round(6), 9);
    }
}
