//! The leader: appends, replicates, commits, confirms reads and transfers leadership.
//!
//! Events only record what is due. [`Leader::send_pending`], called once per
//! [`Ready`](crate::Ready), sends it: at most one append per follower, however many proposals have
//! arrived since the last call.

mod reads;
mod replicate;
mod transfer;

use std::cmp::Reverse;
use std::sync::Arc;

use bytes::Bytes;

use crate::config::{ChangeCheck, Config};
use crate::entry::Payload;
use crate::error::ProposeError;
use crate::flaw::Flaw;
use crate::id::{EntryId, Index, NodeId};
use crate::membership::{Leave, MembershipChange};
use crate::message::{Body, Round};
use crate::progress::Progress;
use crate::quorum::{JointRole, joint_majority_value};
use crate::state::State;
use reads::{HeartbeatRounds, PendingReads};
use transfer::LeaderTransfer;

/// State of a leader.
///
/// Invariants:
/// - `progress` has each member once, sorted, including this node while it is a member.
/// - Only entries from `term_start` on are committed by counting replicas (Raft §5.4.2).
/// - No second membership change is appended before `pending_change` is applied, unless the driver
///   checks the changes.
/// - During a leadership transfer, proposals are refused and the lease is not used.
///
/// The fields used by every proposal come first ([`crate::Node`]).
#[repr(C)]
pub(crate) struct Leader {
    progress: Vec<Progress>,
    /// True if an append may be due for some follower.
    is_send_due: bool,
    is_heartbeat_due: bool,
    /// Ticks since the last heartbeat.
    heartbeat_elapsed: u32,
    /// Ticks since the election.
    ticks: u64,
    /// Payload bytes of uncommitted entries from `term_start` on.
    uncommitted_bytes: usize,
    /// Index of the first entry of this term, appended on election.
    term_start: Index,
    /// Heartbeat round at the last change of a follower's log or the commit index. A follower that
    /// acknowledges a later one has received the commit index.
    last_change_round: Round,
    transfer: Option<LeaderTransfer>,
    rounds: HeartbeatRounds,
    reads: PendingReads,
    /// Up to here, unapplied entries may contain a membership change.
    pending_change: Index,
}

/// Result of a tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaderTick {
    /// The node is still the leader.
    Leads,
    /// No message from a quorum for an election timeout (thesis §6.2).
    QuorumLost,
}

impl Leader {
    /// Becomes leader: appends the entry that will commit those of older terms (Raft §5.4.2, §8).
    pub(crate) fn new(state: &mut State) -> Self {
        let last = state.log.last().index;
        let members = state.membership.members();
        let progress = members
            .into_iter()
            .map(|id| Progress::new(id, JointRole::of(&state.membership, id), last))
            .collect();
        let term_start = state.log.propose(state.term, Payload::Empty).index;
        Self {
            progress,
            term_start,
            // Reading all unapplied entries would be expensive, so a membership change among them
            // is assumed.
            pending_change: last,
            ticks: 0,
            heartbeat_elapsed: 0,
            uncommitted_bytes: 0,
            transfer: None,
            rounds: HeartbeatRounds::default(),
            reads: PendingReads::default(),
            last_change_round: Round::ZERO,
            is_send_due: true,
            is_heartbeat_due: false,
        }
    }

    /// Advances the timers.
    pub(crate) fn tick(&mut self, state: &mut State) -> LeaderTick {
        self.ticks += 1;
        // While a heartbeat is waiting to be sent, no follower can respond. Ticks delivered in a
        // batch after a pause of this process say nothing about the followers.
        if !self.is_heartbeat_due {
            for progress in &mut self.progress {
                progress.silent_ticks = progress.silent_ticks.saturating_add(1);
            }
        }
        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= state.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            self.is_heartbeat_due = true;
        }
        self.tick_transfer(state.config.election_ticks);
        let has_inactive_member = self.progress.iter().any(|one| !one.is_active(&state.config));
        let checks = state.config.check_quorum && has_inactive_member;
        if checks && !self.has_active_quorum(&state.config) {
            LeaderTick::QuorumLost
        } else {
            LeaderTick::Leads
        }
    }

    /// True if a quorum, this node included, was active within an election timeout.
    fn has_active_quorum(&self, config: &Config) -> bool {
        let active = |progress: &Progress| {
            let is_active = progress.id == config.id || progress.is_active(config);
            (progress.joint_role, u64::from(is_active))
        };
        joint_majority_value(self.progress.iter().map(active)) > 0
    }

    /// Steps down after losing the quorum. Only the responses may have been lost, so the most
    /// up-to-date voter is told to campaign: the other timeouts count from the last message
    /// received, which may be recent. This term has no further heartbeat round, so no lease is
    /// violated.
    pub(crate) fn resign(&self, state: &mut State) {
        let id = state.id();
        let round = self.rounds.beyond_handover();
        let voters = self.progress.iter().filter(|one| one.id != id && one.joint_role.is_voter());
        if let Some(successor) = voters.max_by_key(|one| (one.matched, Reverse(one.silent_ticks))) {
            state.send(successor.id, Body::TimeoutNow { round });
        }
    }

    /// Resumes after the timers were stopped for `slept` ticks. No heartbeats were sent in that
    /// time, but members that were inactive before stay so.
    pub(crate) fn on_wake(&mut self, config: &Config, slept: u32) {
        self.heartbeat_elapsed = 0;
        self.is_heartbeat_due = true;
        self.rounds.end_lease();
        for progress in &mut self.progress {
            progress.silent_ticks = if progress.is_active(config) {
                0
            } else {
                progress.silent_ticks.saturating_add(slept)
            };
        }
    }

    /// True if every active follower has the whole log and no request is pending. Members inactive
    /// for an election timeout are ignored: a returning one requests votes and wakes this node.
    pub(crate) fn is_idle(&self, state: &State) -> bool {
        let last = state.log.last().index;
        let settled = |progress: &Progress| {
            let has_all = progress.matched == last && progress.acked_round > self.last_change_round;
            let is_inactive = state.config.check_quorum && !progress.is_active(&state.config);
            progress.id == state.id() || has_all || is_inactive
        };
        self.transfer.is_none()
            && self.reads.count() == 0
            && !state.membership.is_joint()
            && self.progress.iter().all(settled)
    }

    /// Releases memory that a quiescent node does not need.
    pub(crate) fn shrink(&mut self) {
        for progress in &mut self.progress {
            progress.inflights.shrink();
        }
    }

    /// Appends a command.
    pub(crate) fn propose(
        &mut self,
        state: &mut State,
        command: Bytes,
    ) -> Result<EntryId, ProposeError> {
        self.append(state, Payload::Command(command))
    }

    /// Appends a membership change (thesis §4.1: one at a time).
    pub(crate) fn propose_membership(
        &mut self,
        state: &mut State,
        change: Arc<MembershipChange>,
    ) -> Result<EntryId, ProposeError> {
        if state.config.change_check == ChangeCheck::Strict {
            let is_pending = state.log.applied() < self.pending_change;
            if is_pending && !state.config.flaws.has(Flaw::ChangeWhilePending) {
                return Err(ProposeError::ChangePending { index: self.pending_change });
            }
            state.membership.changed(&change)?;
        }
        let id = self.append(state, Payload::Membership(change))?;
        self.pending_change = id.index;
        Ok(id)
    }

    fn append(&mut self, state: &mut State, payload: Payload) -> Result<EntryId, ProposeError> {
        if let Some(transfer) = &self.transfer {
            return Err(ProposeError::TransferInProgress { target: transfer.target });
        }
        let size = payload.size();
        let max = state.config.entry_bytes_max;
        if size > max {
            return Err(ProposeError::TooLarge { size, max });
        }
        let bytes = self.uncommitted_bytes;
        let max = state.config.uncommitted_bytes_max;
        // Empty entries are always accepted, because one of them ends a joint configuration. So is
        // a single entry when none is pending, or a limit below the size of an entry would block
        // all writes.
        if size > 0 && bytes > 0 && bytes + size > max {
            return Err(ProposeError::TooManyUncommitted { bytes, max });
        }
        self.uncommitted_bytes += size;
        self.is_send_due = true;
        Ok(state.log.propose(state.term, payload))
    }

    /// Commits entries that are durable on a quorum (Raft §5.3, §5.4.2). The leader's copy counts
    /// like any other, once it is durable; a quorum of followers may be faster (thesis §10.2.1).
    pub(crate) fn maybe_commit(&mut self, state: &mut State) {
        let id = state.id();
        let flaws = state.config.flaws;
        let own = if flaws.has(Flaw::OwnCopyAtOnce) {
            state.log.last().index
        } else {
            state.log.durable()
        };
        let held = |progress: &Progress| {
            let matched = match progress.id == id {
                true => own,
                false if flaws.has(Flaw::SentIsMatched) => progress.next.previous(),
                false => progress.matched,
            };
            let outgoing = progress.joint_role.outgoing && !flaws.has(Flaw::CommitByOneHalf);
            (JointRole { outgoing, ..progress.joint_role }, matched.0)
        };
        let committed = Index(joint_majority_value(self.progress.iter().map(held)));
        let before = state.log.commit();
        // A quorum may have an entry of an older term that a leader with a newer one still replaces
        // (Raft figure 8).
        let is_older = committed < self.term_start && !flaws.has(Flaw::CommitOldTerm);
        if committed <= before || is_older || committed == Index::MAX {
            return;
        }
        state.log.commit_to(committed);
        self.last_change_round = self.rounds.newest();
        let first = before.next().max(self.term_start);
        let stats = state.log.stats_between(first, committed);
        self.uncommitted_bytes = self.uncommitted_bytes.saturating_sub(stats.bytes);
        if before < self.term_start {
            self.release_postponed_reads(state);
        }
        if state.config.eager_commit || stats.has_change {
            self.announce_commit();
        }
    }

    /// Sends the commit index to all members with the next [`Ready`](crate::Ready).
    pub(crate) fn announce_commit(&mut self) {
        self.is_send_due = true;
        for progress in &mut self.progress {
            progress.is_commit_due = true;
        }
    }

    /// Handles applied entries. Leaves a joint configuration with automatic leave.
    pub(crate) fn on_applied(&mut self, state: &mut State) {
        let leaves = state.membership.is_joint() && state.membership.leave() == Leave::Automatic;
        if leaves && state.log.applied() >= self.pending_change {
            // Allowed during a leadership transfer: the next leader may propose it too, and the
            // second one fails with the same error on every replica.
            let change = Arc::new(MembershipChange::Leave { context: Bytes::new() });
            let payload = Payload::Membership(change);
            self.pending_change = state.log.propose(state.term, payload).index;
            self.is_send_due = true;
        }
    }

    /// Updates the followers after a membership change.
    pub(crate) fn on_membership(&mut self, state: &mut State) {
        let last = state.log.last().index;
        self.progress.retain(|progress| state.membership.is_member(progress.id));
        for id in state.membership.members() {
            let joint_role = JointRole::of(&state.membership, id);
            match self.progress.binary_search_by_key(&id, |progress| progress.id) {
                Ok(position) => self.progress[position].joint_role = joint_role,
                Err(position) => {
                    self.progress.insert(position, Progress::new(id, joint_role, last))
                }
            }
        }
        self.is_send_due = true;
        self.abandon_transfer_to_others(state);
        // The new quorum may be smaller.
        self.maybe_commit(state);
        self.confirm_rounds(state);
    }

    /// Returns the progress of all members.
    pub(crate) fn progress(&self) -> &[Progress] {
        &self.progress
    }

    pub(crate) fn uncommitted_bytes(&self) -> usize {
        self.uncommitted_bytes
    }

    fn find(&self, id: NodeId) -> Option<usize> {
        self.progress.iter().position(|progress| progress.id == id)
    }
}
