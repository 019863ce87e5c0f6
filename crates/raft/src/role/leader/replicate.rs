//! Log replication: the next append for each follower, and the handling of responses.

use super::Leader;
use crate::config::Config;
use crate::error::StepError;
use crate::id::{EntryId, Index, NodeId, Term};
use crate::log::LogSlice;
use crate::message::{Body, Round};
use crate::node::SnapshotOutcome;
use crate::progress::{Progress, ProgressState};
use crate::state::State;
use crate::storage::{LogError, Snapshot};

/// Kind of the next append for a follower.
enum AppendKind {
    /// No append.
    Nothing,
    /// An append with the entries from `next` on, or an empty one at the end of the log.
    Entries,
    /// An append without entries, as a probe or to send the commit index.
    Empty,
}

impl Leader {
    /// True if [`Leader::send_pending`] has work.
    pub(crate) fn has_pending_sends(&self) -> bool {
        self.is_send_due || self.is_heartbeat_due || self.reads.is_round_due()
    }

    /// Sends everything that has become due since the last call.
    pub(crate) fn send_pending(&mut self, state: &mut State) {
        if self.is_heartbeat_due || self.reads.is_round_due() {
            self.is_heartbeat_due = false;
            self.broadcast_heartbeat(state);
        }
        if self.is_send_due {
            self.is_send_due = false;
            self.begin_round_for_lease(state);
            state.log.seal_batch();
            let mut all_get_entries = self.progress.len() > 1;
            for position in 0..self.progress.len() {
                if self.progress[position].id != state.id() {
                    all_get_entries &= self.send_to(state, position);
                }
            }
            // Entries restart the election timers, and acknowledgements carry all that heartbeat
            // responses do, so the next heartbeat can wait. Not so for entries behind unanswered
            // ones: they may be stuck in a queue, which a heartbeat can overtake.
            if all_get_entries {
                self.heartbeat_elapsed = 0;
            }
        }
    }

    /// Returns the first index that slightly lagging followers still need from memory. Inactive
    /// followers, and those that need a snapshot, are ignored.
    pub(crate) fn first_needed(&self, config: &Config) -> Index {
        let id = config.id;
        let served = |progress: &&Progress| {
            let waits = matches!(progress.state, ProgressState::Snapshot { .. });
            progress.id != id && progress.is_active(config) && !waits
        };
        let matched = self.progress.iter().filter(served).map(|progress| progress.matched);
        matched.min().unwrap_or(Index::MAX)
    }

    /// Sends the next append to a follower, if one is due. Returns true if it has entries and the
    /// follower has acknowledged all earlier ones.
    fn send_to(&mut self, state: &mut State, position: usize) -> bool {
        let progress = &self.progress[position];
        let keeps_up =
            progress.state == ProgressState::Replicate && progress.inflights.count() == 0;
        match self.next_append(state, progress) {
            AppendKind::Nothing => {
                self.progress[position].is_commit_due = false;
                false
            }
            AppendKind::Entries => {
                self.send_append(state, position, state.config.append_bytes_max);
                keeps_up
            }
            AppendKind::Empty => {
                self.send_append(state, position, 0);
                false
            }
        }
    }

    fn next_append(&self, state: &State, progress: &Progress) -> AppendKind {
        let has_more = progress.next <= state.log.last().index;
        if progress.awaits_log_fetch {
            return AppendKind::Nothing;
        }
        match progress.state {
            ProgressState::Snapshot { .. } => AppendKind::Nothing,
            ProgressState::Probe if progress.is_probing => AppendKind::Nothing,
            // The heartbeat may have overtaken the first probe. On a slow link, a copy of its
            // entries for each heartbeat would leave room for nothing else.
            ProgressState::Probe if progress.has_probed => AppendKind::Empty,
            ProgressState::Probe => AppendKind::Entries,
            ProgressState::Replicate => {
                let config = &state.config;
                let is_full = progress
                    .inflights
                    .is_full(config.inflight_messages_max, config.inflight_bytes_max);
                let is_commit_pending =
                    progress.is_commit_due && progress.sent_commit < state.log.commit();
                if has_more && !is_full {
                    AppendKind::Entries
                } else if progress.is_resend_due || is_commit_pending {
                    AppendKind::Empty
                } else {
                    AppendKind::Nothing
                }
            }
        }
    }

    /// Sends an append with at most `bytes_max` bytes of entries, none if that is zero, or a
    /// snapshot if the required entries are compacted.
    fn send_append(&mut self, state: &mut State, position: usize, bytes_max: usize) {
        let next = self.progress[position].next;
        match self.slice_from(state, next, bytes_max) {
            Ok(slice) => {
                let progress = &mut self.progress[position];
                let commit = state.log.commit();
                let round = self.rounds.newest();
                let entries = slice.entries();
                progress.on_append_sent(slice.last(), entries.len(), entries.size(), commit);
                // Remaining entries follow with the next [`Ready`](crate::Ready).
                self.is_send_due |= bytes_max > 0
                    && progress.state == ProgressState::Replicate
                    && progress.next <= state.log.last().index;
                let to = progress.id;
                state.send(to, Body::Append { slice, commit, round });
            }
            Err(LogError::Compacted { .. }) => self.send_snapshot(state, position),
            Err(error) => {
                state.log.fault = Some(error);
                self.progress[position].awaits_log_fetch = true;
            }
        }
    }

    fn slice_from(
        &self,
        state: &State,
        next: Index,
        bytes_max: usize,
    ) -> Result<LogSlice, LogError> {
        let previous = EntryId::new(state.log.term(next.previous())?, next.previous());
        let end = state.log.last().index.next();
        let entries = if bytes_max == 0 || next == end {
            Default::default()
        } else {
            state.log.entries(next, end, bytes_max)?
        };
        Ok(LogSlice::trusted(state.term, previous, entries))
    }

    fn send_snapshot(&mut self, state: &mut State, position: usize) {
        let to = self.progress[position].id;
        let wanted = state.log.first().previous();
        let mut answer = state.log.store().snapshot(to, wanted);
        if answer.as_ref().is_ok_and(|snapshot| !snapshot.membership.is_member(to)) {
            // The snapshot was taken before `to` became a member, and `to` would refuse it. Request
            // a current one.
            answer = state.log.store().snapshot(to, state.log.applied());
        }
        let is_for = |snapshot: &Snapshot| snapshot.membership.is_member(to);
        match answer.and_then(|found| is_for(&found).then_some(found).ok_or(LogError::Pending)) {
            Ok(snapshot) => {
                self.progress[position].await_snapshot(snapshot.last.index);
                state.counters.snapshots_sent += 1;
                state.send(to, Body::Snapshot(Box::new(snapshot)));
            }
            Err(error) => {
                state.log.fault = Some(error);
                self.progress[position].awaits_log_fetch = true;
            }
        }
    }

    /// Handles an acknowledgement: the follower has all entries up to `matched`, durably.
    pub(crate) fn on_accepted(
        &mut self,
        state: &mut State,
        from: NodeId,
        matched: EntryId,
        round: Round,
    ) -> Result<(), StepError> {
        let position = self.find(from).ok_or(StepError::UnknownSender { from })?;
        let is_ours = matched.index < self.term_start || matched.term == state.term;
        if matched.index > state.log.last().index || !is_ours {
            return Err(StepError::NeverSent { from, matched });
        }
        let progress = &mut self.progress[position];
        progress.silent_ticks = 0;
        if matched.index > progress.matched {
            self.last_change_round = self.rounds.newest();
        }
        progress.accept(matched.index, || state.log.first());
        let has_all = progress.matched == state.log.last().index;
        // Further entries are due if they were held back by the in-flight limits.
        self.is_send_due |= progress.next <= state.log.last().index;
        // Another copy of a committed entry commits nothing.
        if matched.index > state.log.commit() {
            self.maybe_commit(state);
        }
        self.on_round_acked(state, position, round);
        if has_all {
            self.on_caught_up(state, position);
        }
        Ok(())
    }

    /// Handles a rejection: the follower lacks the entry at `rejected` and may match up to `hint`.
    pub(crate) fn on_rejected(
        &mut self,
        state: &mut State,
        from: NodeId,
        rejected: Index,
        hint: EntryId,
    ) -> Result<(), StepError> {
        let position = self.find(from).ok_or(StepError::UnknownSender { from })?;
        state.counters.appends_rejected += 1;
        // The follower has skipped its entries of later terms than the leader's entry at
        // `rejected`; the leader skips its entries of later terms than the hint. Each round trip
        // skips a whole term.
        let agreed = match hint.term {
            Term::ZERO => hint.index,
            term => state.log.find_conflict_by_term(hint.index, term).index,
        };
        let progress = &mut self.progress[position];
        progress.silent_ticks = 0;
        if progress.reject(rejected, agreed) {
            self.is_send_due = true;
        }
        Ok(())
    }

    /// Handles a heartbeat response.
    pub(crate) fn on_heartbeat_reply(
        &mut self,
        state: &mut State,
        from: NodeId,
        round: Round,
    ) -> Result<(), StepError> {
        let position = self.find(from).ok_or(StepError::UnknownSender { from })?;
        let last = state.log.last().index;
        let progress = &mut self.progress[position];
        progress.silent_ticks = 0;
        progress.on_heartbeat_reply(last);
        self.is_send_due |= progress.is_resend_due || progress.state == ProgressState::Probe;
        self.on_round_acked(state, position, round);
        Ok(())
    }

    /// Handles lost messages: later appends cannot be accepted without the lost ones, so the
    /// follower is probed.
    pub(crate) fn report_unreachable(&mut self, id: NodeId) {
        let Some(position) = self.find(id) else { return };
        let progress = &mut self.progress[position];
        if progress.state == ProgressState::Replicate {
            progress.probe_from(Index::ZERO);
            // No append now, since the follower is unreachable. A heartbeat response ends the
            // pause.
            progress.is_probing = true;
        }
    }

    /// Handles the result of sending a snapshot. The follower's acknowledgement or heartbeat
    /// response determines the next append.
    pub(crate) fn report_snapshot(&mut self, id: NodeId, outcome: SnapshotOutcome) {
        let Some(position) = self.find(id) else { return };
        let progress = &mut self.progress[position];
        if let ProgressState::Snapshot { index } = progress.state {
            match outcome {
                SnapshotOutcome::Sent => progress.probe_from(index.next()),
                SnapshotOutcome::Failed => progress.probe_from(Index::ZERO),
            }
            progress.is_probing = true;
        }
    }

    /// Retries reads from the log store.
    pub(crate) fn on_log_fetched(&mut self) {
        self.is_send_due = true;
        for progress in &mut self.progress {
            progress.awaits_log_fetch = false;
        }
    }
}
