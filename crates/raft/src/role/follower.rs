//! Followers: receive entries from the leader, and campaign when it fails.

use crate::error::StepError;
use crate::flaw::Flaw;
use crate::id::{Index, NodeId};
use crate::log::{AppendResult, LogSlice};
use crate::message::{Body, Round};
use crate::state::State;
use crate::storage::Snapshot;

/// State of a follower.
///
/// Invariants:
/// - `verified` is at most the last index. Up to there the log matches that of this term's leader.
#[derive(Debug)]
pub(crate) struct Follower {
    /// Ticks since the last message from the leader or the last granted vote.
    elapsed: u32,
    /// Ticks until the node campaigns.
    timeout: u32,
    verified: Index,
    /// A `TimeoutNow` that arrived before this node was able to campaign.
    pending_timeout_now: Option<(NodeId, Round)>,
}

impl Follower {
    pub(crate) fn new(timeout: u32) -> Self {
        Self { elapsed: 0, timeout, verified: Index::ZERO, pending_timeout_now: None }
    }

    /// Enters a later term. The timer keeps running: a candidate that cannot win but campaigns more
    /// often must not keep this node from campaigning, which may be the only one that can win (Raft
    /// §5.2: only the leader and a granted vote restart the timer).
    pub(crate) fn enter_term(&mut self, timeout: u32) {
        self.timeout = timeout;
        self.verified = Index::ZERO;
        self.pending_timeout_now = None;
    }

    /// Sets a new timeout, because the slots of the followers depend on the leader.
    pub(crate) fn set_timeout(&mut self, timeout: u32) {
        self.timeout = timeout;
    }

    /// Advances the timer. Returns true if it is time to campaign.
    pub(crate) fn tick(&mut self) -> bool {
        self.elapsed = self.elapsed.saturating_add(1);
        self.elapsed >= self.timeout
    }

    /// Advances the timer by several ticks without a message from the leader.
    pub(crate) fn skip(&mut self, ticks: u32) {
        self.elapsed = self.elapsed.saturating_add(ticks);
    }

    /// Restarts the timer: the leader is alive, a vote was granted, or the node cannot campaign
    /// now.
    pub(crate) fn restart_timer(&mut self) {
        self.elapsed = 0;
    }

    /// Postpones a leadership transfer to this node until it has applied the change that makes it a
    /// voter. The leader applies that change first.
    pub(crate) fn postpone_timeout_now(&mut self, from: NodeId, round: Round) {
        self.pending_timeout_now = Some((from, round));
    }

    pub(crate) fn take_timeout_now(&mut self) -> Option<(NodeId, Round)> {
        self.pending_timeout_now.take()
    }

    /// Raft figure 2, AppendEntries, steps 2 to 5. The acknowledgement waits until the entries are
    /// durable. The commit index need not wait, because an entry is applied only when it is
    /// durable.
    pub(crate) fn on_append(
        &mut self,
        state: &mut State,
        from: NodeId,
        slice: LogSlice,
        commit: Index,
        round: Round,
    ) {
        let rejected = slice.previous().index;
        match state.log.append(slice) {
            AppendResult::Matched(matched) => {
                self.verified = self.verified.max(matched.index);
                // Not the last index: entries after the append may differ from the leader's log.
                let verified = if state.config.flaws.has(Flaw::CommitUnverified) {
                    state.log.last().index
                } else {
                    matched.index
                };
                state.log.commit_to(commit.min(verified));
                state.acknowledge(from, matched, round);
            }
            AppendResult::Rejected { hint } => {
                state.send(from, Body::AppendRejected { rejected, hint });
            }
        }
    }

    /// Handles a heartbeat. `commit` is never beyond the entries that this node has acknowledged.
    pub(crate) fn on_heartbeat(
        &mut self,
        state: &mut State,
        from: NodeId,
        commit: Index,
        round: Round,
    ) {
        state.log.commit_to(commit.min(state.log.last().index));
        state.send_when_term_durable(from, Body::HeartbeatReply { round });
    }

    /// Raft figure 13, InstallSnapshot.
    pub(crate) fn on_snapshot(
        &mut self,
        state: &mut State,
        from: NodeId,
        snapshot: Box<Snapshot>,
    ) -> Result<(), StepError> {
        let last = snapshot.last;
        if last.index <= state.log.commit() {
            let committed = state.log.committed();
            state.acknowledge(from, committed, state.lease_grant.round());
            return Ok(());
        }
        if state.log.contains(last) {
            // "If existing log entry has same index and term ... retain log entries following it":
            // and all entries up to it match the leader's, so they are committed here too.
            state.log.commit_to(last.index);
        } else {
            if !snapshot.membership.is_member(state.id()) {
                return Err(StepError::NotInSnapshot { index: last.index });
            }
            state.membership.clone_from(&snapshot.membership);
            state.undecided.clear();
            state.log.restore(snapshot);
        }
        self.verified = self.verified.max(last.index);
        state.acknowledge(from, last, state.lease_grant.round());
        Ok(())
    }

    /// Handles a read confirmation: the leader has committed `index`, which may be beyond this log.
    pub(crate) fn on_read_index(&self, state: &mut State, index: Index) {
        state.log.commit_to(index.min(self.verified).max(state.log.commit()));
    }
}
