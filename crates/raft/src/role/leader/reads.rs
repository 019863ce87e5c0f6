//! Linearizable reads without log entries: heartbeat rounds, pending reads, and the lease.
//!
//! A leader may serve a read from its state machine when it has committed an entry of its term, has
//! recorded the commit index when the read arrived, has afterwards confirmed its leadership with a
//! quorum, and has applied up to the recorded index (thesis §6.4).
//!
//! Heartbeat rounds are numbered. Heartbeats and appends carry the latest number, responses echo
//! it, and a response to a round confirms all earlier rounds. A round confirms all reads that are
//! pending when it starts. Later reads need the next round, which starts when this one ends, or
//! with the next heartbeat if responses are lost. So a thousand reads cost a few rounds, and a
//! response sent before a read arrived never confirms it.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Leader;
use crate::config::ReadMode;
use crate::error::ReadError;
use crate::flaw::Flaw;
use crate::id::{Index, NodeId};
use crate::limits::READS_WAITING_MAX;
use crate::message::{Body, Round};
use crate::progress::Progress;
use crate::quorum::joint_majority_value;
use crate::ready::ReadOutcome;
use crate::state::State;

/// Most unconfirmed rounds whose start time is recorded. An older round does not renew the lease.
const ROUNDS_MAX: usize = 64;

/// Rounds reserved for a leadership transfer: more than can start while it lasts.
const HANDOVER_ROUNDS: u64 = 1 << 32;

/// Heartbeat rounds of a term.
///
/// Invariants:
/// - `unconfirmed` is ascending in round and tick.
/// - `confirmed <= newest`.
/// - `last_sent_tick` is the tick of the newest of `unconfirmed`, cached for proposals.
///
/// The fields used by every proposal come first ([`crate::Node`]).
#[derive(Debug, Default)]
#[repr(C)]
pub(super) struct HeartbeatRounds {
    newest: Round,
    last_sent_tick: Option<u64>,
    /// Unconfirmed rounds, each with the tick of its start.
    unconfirmed: VecDeque<(Round, u64)>,
    /// Latest round acknowledged by a quorum.
    confirmed: Round,
    /// Start of the latest confirmed round. A lease counts from here, not from the responses.
    lease_start: Option<u64>,
}

impl HeartbeatRounds {
    pub(super) fn newest(&self) -> Round {
        self.newest
    }

    fn begin(&mut self, tick: u64) -> Round {
        self.newest = self.newest.next();
        if self.unconfirmed.len() == ROUNDS_MAX {
            self.unconfirmed.pop_front();
        }
        self.unconfirmed.push_back((self.newest, tick));
        self.last_sent_tick = Some(tick);
        self.newest
    }

    fn confirm(&mut self, round: Round) {
        assert!(round <= self.newest, "round {} of {} was confirmed", round.0, self.newest.0);
        self.confirmed = self.confirmed.max(round);
        while let Some((_, tick)) = self.unconfirmed.pop_front_if(|(started, _)| *started <= round)
        {
            self.lease_start = Some(tick);
        }
        if self.unconfirmed.is_empty() {
            self.last_sent_tick = None;
        }
    }

    /// Returns a round beyond those that can start during a leadership transfer.
    pub(super) fn beyond_handover(&self) -> Round {
        Round(self.newest.0 + HANDOVER_ROUNDS)
    }

    /// Continues after an abandoned transfer: the next round is beyond `round`, and earlier rounds
    /// do not renew the lease.
    pub(super) fn skip_to(&mut self, round: Round) {
        self.newest = self.newest.max(round);
        self.end_lease();
    }

    /// Ends the lease, because uncounted time has passed or the voters' leases are not binding.
    pub(super) fn end_lease(&mut self) {
        self.lease_start = None;
        self.unconfirmed.clear();
        self.last_sent_tick = None;
    }
}

/// A pending read.
#[derive(Debug)]
struct PendingRead {
    /// Follower that sent the request; `None` for this node.
    from: Option<NodeId>,
    context: Bytes,
    /// Commit index when the read arrived.
    index: Index,
    /// Round that will confirm the read; `None` until it has started.
    round: Option<Round>,
}

/// Pending reads.
///
/// Invariants:
/// - In `waiting`, rounds are ascending, and reads without one are at the end.
/// - Reads in `postponed` have no index yet: the first entry of the term is not committed.
#[derive(Debug, Default)]
pub(super) struct PendingReads {
    waiting: VecDeque<PendingRead>,
    postponed: Vec<(Option<NodeId>, Bytes)>,
}

impl PendingReads {
    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.postponed.len()
    }

    /// True if reads are pending and none of them is assigned to a round in progress.
    pub(super) fn is_round_due(&self) -> bool {
        self.waiting.front().is_some_and(|read| read.round.is_none())
    }

    fn assign(&mut self, round: Round) {
        for read in self.waiting.iter_mut().rev().take_while(|read| read.round.is_none()) {
            read.round = Some(round);
        }
    }

    fn pop_confirmed(&mut self, confirmed: Round) -> Option<PendingRead> {
        self.waiting.pop_front_if(|read| read.round.is_some_and(|round| round <= confirmed))
    }
}

impl Leader {
    /// Returns the number of pending reads.
    pub(crate) fn reads_waiting(&self) -> usize {
        self.reads.count()
    }

    /// Handles a read request of this node or a follower.
    pub(crate) fn read(
        &mut self,
        state: &mut State,
        from: Option<NodeId>,
        context: Bytes,
    ) -> Result<(), ReadError> {
        let waiting = self.reads.count();
        if waiting >= READS_WAITING_MAX {
            return Err(ReadError::TooManyWaiting { waiting });
        }
        let index = state.log.commit();
        let flaws = state.config.flaws;
        if index < self.term_start && !flaws.has(Flaw::ReadBeforeOwnTerm) {
            // This commit index may be lower than the previous leader's (thesis §6.4, step 1).
            self.reads.postponed.push((from, context));
        } else if self.lease_ticks(state).is_some() || flaws.has(Flaw::ReadUnconfirmed) {
            self.respond(state, PendingRead { from, context, index, round: None });
        } else {
            self.reads.waiting.push_back(PendingRead { from, context, index, round: None });
        }
        Ok(())
    }

    /// Processes postponed reads after the first entry of the term is committed.
    pub(super) fn release_postponed_reads(&mut self, state: &mut State) {
        let index = state.log.commit();
        let postponed = self.reads.postponed.drain(..);
        let reads =
            postponed.map(|(from, context)| PendingRead { from, context, index, round: None });
        self.reads.waiting.extend(reads);
    }

    /// Starts a round and sends a heartbeat to every member. Learners get one too, since it
    /// restarts their timers.
    pub(super) fn broadcast_heartbeat(&mut self, state: &mut State) {
        let round = self.rounds.begin(self.ticks);
        state.counters.rounds += 1;
        self.reads.assign(round);
        for progress in &self.progress {
            if progress.id != state.id() {
                // Beyond the matched index, the follower's log may differ (see etcd-io/raft#138).
                let commit = if state.config.flaws.has(Flaw::HeartbeatBeyondMatch) {
                    state.log.commit()
                } else {
                    state.log.commit().min(progress.matched)
                };
                state.send(progress.id, Body::Heartbeat { commit, round });
            }
        }
        self.confirm_rounds(state);
    }

    /// Makes a heartbeat due, and returns the earliest round that it can have.
    pub(crate) fn request_heartbeat(&mut self) -> Round {
        self.is_heartbeat_due = true;
        self.rounds.newest.next()
    }

    /// Starts a round for the next appends, so that they renew the lease.
    pub(super) fn begin_round_for_lease(&mut self, state: &State) {
        let by_lease = matches!(state.config.reads, ReadMode::Lease { .. });
        if by_lease && self.rounds.last_sent_tick.is_none_or(|tick| tick < self.ticks) {
            self.rounds.begin(self.ticks);
        }
    }

    /// Handles a response to a round. When the member sent it, no later term was known there.
    pub(super) fn on_round_acked(&mut self, state: &mut State, position: usize, round: Round) {
        let progress = &mut self.progress[position];
        if round <= progress.acked_round || round > self.rounds.newest {
            return;
        }
        progress.acked_round = round;
        self.confirm_rounds(state);
    }

    /// Confirms the reads of all rounds that a quorum has acknowledged.
    pub(super) fn confirm_rounds(&mut self, state: &mut State) {
        let id = state.id();
        let newest = self.rounds.newest;
        let answered = |progress: &Progress| {
            let round = if progress.id == id { newest } else { progress.acked_round };
            (progress.joint_role, round.0)
        };
        let confirmed =
            Round(joint_majority_value(self.progress.iter().map(answered)).min(newest.0));
        if confirmed <= self.rounds.confirmed {
            return;
        }
        self.rounds.confirm(confirmed);
        if state.config.flaws.has(Flaw::LeaseFromAnswer) {
            self.rounds.lease_start = Some(self.ticks);
        }
        if state.config.flaws.has(Flaw::ReadByEarlierRound) {
            for read in &mut self.reads.waiting {
                read.round = Some(confirmed);
            }
        }
        while let Some(read) = self.reads.pop_confirmed(confirmed) {
            self.respond(state, read);
        }
    }

    fn respond(&mut self, state: &mut State, read: PendingRead) {
        let PendingRead { from, context, index, round: _ } = read;
        match from {
            None => state.reads.push(ReadOutcome::Confirmed { context, index }),
            Some(id) => {
                state.send(id, Body::ReadConfirmed { context, index });
                // The follower must apply up to `index` before it can serve the read, so the commit
                // index is sent at once instead of with the next heartbeat.
                if let Some(position) = self.find(id)
                    && self.progress[position].sent_commit < index
                {
                    self.progress[position].is_commit_due = true;
                    self.is_send_due = true;
                }
            }
        }
    }

    /// Returns the remaining ticks in which no other leader can be elected: `u32::MAX` if this node
    /// is the only voter, `None` if a read needs a heartbeat round.
    pub(crate) fn lease_ticks(&self, state: &State) -> Option<u32> {
        let ReadMode::Lease { ticks } = state.config.reads else { return None };
        // Until the first entry of the term is applied, the state machine may be behind the results
        // of an earlier leader. During a transfer, another leader may be elected.
        let is_barred =
            self.transfer.is_some() && !state.config.flaws.has(Flaw::LeaseAcrossTransfer);
        if state.log.applied() < self.term_start || is_barred {
            return None;
        }
        let alone =
            |progress: &Progress| progress.id == state.id() || !progress.joint_role.is_voter();
        if self.progress.iter().all(alone) {
            return Some(u32::MAX);
        }
        if state.forgoes_lease {
            return None;
        }
        let end = self.rounds.lease_start? + u64::from(ticks);
        let left = end.checked_sub(self.ticks).filter(|&left| left > 0)?;
        Some(u32::try_from(left).unwrap_or(u32::MAX))
    }

    /// Refuses all pending reads after losing leadership.
    pub(crate) fn refuse_reads(&mut self, state: &mut State) {
        let waiting = self.reads.waiting.drain(..).map(|read| (read.from, read.context));
        for (from, context) in waiting.chain(self.reads.postponed.drain(..)) {
            match from {
                None => state.reads.push(ReadOutcome::Refused { context }),
                Some(id) => state.send(id, Body::ReadRefused { context }),
            }
        }
    }
}
