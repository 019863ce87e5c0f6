//! Replication progress of each follower, as seen by the leader, and its flow control.
//!
//! ```text
//!            accepted                required entries are compacted
//!   Probe ─────────────▶ Replicate   any ───────────────────────────▶ Snapshot
//!     ▲                      │                                          │
//!     └──────────────────────┴──────────────────────────────────────────┘
//!       rejected, unreachable         acknowledged, or reported as sent or failed
//! ```

use std::collections::VecDeque;

use crate::config::Config;
use crate::id::{EntryId, Index, NodeId};
use crate::message::Round;
use crate::quorum::JointRole;

/// Replication state of a follower.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressState {
    /// The matching point is unknown: one append at a time, until one is accepted.
    Probe,
    /// Appends are pipelined, up to the in-flight limits.
    Replicate,
    /// Entries that the follower needs are compacted. It receives this snapshot, and no entries
    /// meanwhile.
    Snapshot {
        /// Last index of the snapshot.
        index: Index,
    },
}

/// Replication progress of one member.
///
/// Invariants:
/// - `matched < next`.
/// - `matched` never falls within a term: durable entries are never lost (Raft §5.3).
/// - In `Probe` and `Snapshot` there are no in-flight appends.
/// - In `Replicate` the entries of `matched + 1..next` are in flight, or lost.
///
/// The fields used by every proposal come first ([`crate::Node`]).
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// Halves of the configuration in which the member votes; none for a learner.
    pub(crate) joint_role: JointRole,
    /// Highest index known to be durable on the member and equal to the leader's log. Zero when
    /// unknown.
    pub(crate) matched: Index,
    /// Index of the next entry to send.
    pub(crate) next: Index,
    pub(crate) state: ProgressState,
    /// In `Probe`: an append is in flight, or was sent since the last response.
    pub(crate) is_probing: bool,
    /// In `Probe`: the entries from `next` on were sent once.
    pub(crate) has_probed: bool,
    /// True if the member answered a heartbeat and lacks entries. An append is then sent even if
    /// the in-flight limits are reached or there is nothing new, because earlier ones may have been
    /// lost.
    pub(crate) is_resend_due: bool,
    /// True while the log store is fetching entries for this member.
    pub(crate) awaits_log_fetch: bool,
    /// Ticks since the last message from the member.
    pub(crate) silent_ticks: u32,
    /// True if the commit index is to be sent without delay.
    pub(crate) is_commit_due: bool,
    /// Commit index of the member once all sent messages have arrived.
    pub(crate) sent_commit: Index,
    /// Latest heartbeat round acknowledged by the member.
    pub(crate) acked_round: Round,
    pub(crate) inflights: Inflights,
}

impl Progress {
    /// Returns the progress of a new member. Probing starts at the end of the log, because most
    /// followers have the whole log.
    pub(crate) fn new(id: NodeId, joint_role: JointRole, last: Index) -> Self {
        Self {
            id,
            joint_role,
            matched: Index::ZERO,
            next: last.next(),
            state: ProgressState::Probe,
            is_probing: false,
            has_probed: false,
            is_resend_due: false,
            awaits_log_fetch: false,
            // A new member has an election timeout to respond before it counts as inactive.
            silent_ticks: 0,
            is_commit_due: false,
            sent_commit: Index::ZERO,
            acked_round: Round::ZERO,
            inflights: Inflights::default(),
        }
    }

    /// True if the member sent a message within an election timeout.
    pub(crate) fn is_active(&self, config: &Config) -> bool {
        self.silent_ticks < config.election_ticks
    }

    /// Handles an acknowledgement up to `matched`. `first` looks up the first index of the leader's
    /// log.
    pub(crate) fn accept(&mut self, matched: Index, first: impl FnOnce() -> Index) {
        let news = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(matched.next());
        match self.state {
            // A repeated acknowledgement ends probing too: the follower is alive, and its log
            // matches.
            ProgressState::Probe if news || matched == self.matched => self.replicate(),
            ProgressState::Probe => {}
            ProgressState::Replicate => self.inflights.free_to(matched),
            // The follower is within the leader's log again, by this snapshot or by an earlier one.
            // Waiting for this very snapshot once made followers hang in etcd's library.
            ProgressState::Snapshot { .. } if self.matched.next() >= first() => self.replicate(),
            ProgressState::Snapshot { .. } => {}
        }
        self.assert_invariants();
    }

    /// Handles a rejection: the follower lacks the entry at `rejected` and may match up to
    /// `agreed`. Returns false for an outdated rejection.
    pub(crate) fn reject(&mut self, rejected: Index, agreed: Index) -> bool {
        match self.state {
            ProgressState::Replicate => {
                // The follower has this entry, so the rejection is outdated.
                if rejected <= self.matched {
                    return false;
                }
                self.probe_from(self.matched.next().max(agreed.next().min(rejected)));
            }
            ProgressState::Probe => {
                if rejected != self.next.previous() {
                    return false;
                }
                self.probe_from(agreed.next().min(rejected));
            }
            ProgressState::Snapshot { .. } => return false,
        }
        self.assert_invariants();
        true
    }

    /// Starts probing at `next`, or after the matched index if that is higher.
    pub(crate) fn probe_from(&mut self, next: Index) {
        self.state = ProgressState::Probe;
        self.next = next.max(self.matched.next());
        self.is_probing = false;
        self.has_probed = false;
        self.inflights.clear();
    }

    fn replicate(&mut self) {
        self.state = ProgressState::Replicate;
        self.next = self.matched.next();
        self.is_probing = false;
        self.inflights.clear();
    }

    /// Records that a snapshot up to `index` is being sent.
    pub(crate) fn await_snapshot(&mut self, index: Index) {
        self.state = ProgressState::Snapshot { index };
        self.next = index.next().max(self.matched.next());
        self.is_probing = false;
        self.inflights.clear();
    }

    /// Records an append whose last entry, or predecessor when it is empty, is `last`.
    pub(crate) fn on_append_sent(
        &mut self,
        last: EntryId,
        count: usize,
        bytes: usize,
        commit: Index,
    ) {
        self.is_resend_due = false;
        self.is_commit_due = false;
        self.sent_commit = self.sent_commit.max(commit.min(last.index));
        match self.state {
            ProgressState::Probe => {
                self.is_probing = true;
                self.has_probed |= count > 0;
            }
            ProgressState::Replicate if count > 0 => {
                self.next = last.index.next();
                self.inflights.push(last.index, bytes);
            }
            ProgressState::Replicate => {}
            ProgressState::Snapshot { .. } => {
                unreachable!("no appends while a snapshot is in flight")
            }
        }
    }

    /// Allows a retransmission after a heartbeat response (`OPT-flow-heartbeat` of the scenarios:
    /// acknowledgements may be lost too).
    pub(crate) fn on_heartbeat_reply(&mut self, last: Index) {
        self.is_probing = false;
        self.awaits_log_fetch = false;
        if self.matched < last {
            self.is_resend_due = true;
        }
    }

    /// Checks the invariants after each change.
    fn assert_invariants(&self) {
        assert!(
            self.matched < self.next,
            "node {} has matched {} but the next index is {}",
            self.id,
            self.matched,
            self.next
        );
        assert!(
            self.state == ProgressState::Replicate || self.inflights.count() == 0,
            "node {} has {} appends in flight in state {:?}",
            self.id,
            self.inflights.count(),
            self.state
        );
    }
}

/// In-flight appends to one follower, oldest first.
///
/// Invariants:
/// - Last indexes rise.
/// - `bytes` is the sum over the appends.
#[derive(Debug, Default)]
pub(crate) struct Inflights {
    appends: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl Inflights {
    /// True if another append would exceed a limit. A single append is always allowed, regardless
    /// of its size.
    pub(crate) fn is_full(&self, messages_max: usize, bytes_max: usize) -> bool {
        self.appends.len() >= messages_max || self.bytes >= bytes_max && !self.appends.is_empty()
    }

    /// Returns the number of in-flight appends.
    pub(crate) fn count(&self) -> usize {
        self.appends.len()
    }

    fn push(&mut self, last: Index, bytes: usize) {
        let newest = self.appends.back().map(|append| append.0);
        assert!(newest < Some(last), "an append up to {last} follows one up to {newest:?}");
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
    }

    /// Removes the appends acknowledged up to `index`.
    fn free_to(&mut self, index: Index) {
        while let Some(&(last, bytes)) = self.appends.front() {
            if last > index {
                break;
            }
            self.bytes -= bytes;
            self.appends.pop_front();
        }
    }

    /// Releases unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.appends.shrink_to_fit();
    }

    fn clear(&mut self) {
        self.appends.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Term;

    fn progress(matched: u64, next: u64, state: ProgressState) -> Progress {
        let id = NodeId::new(2).unwrap();
        let mut progress = Progress::new(id, JointRole::default(), Index(next - 1));
        progress.matched = Index(matched);
        progress.state = state;
        progress
    }

    fn sent(progress: &mut Progress, last: u64, bytes: usize) {
        progress.on_append_sent(EntryId::new(Term(1), Index(last)), 1, bytes, Index(0));
    }

    /// Covers OPT-flow-move.
    #[test]
    fn acknowledged_appends_are_not_in_flight_any_more() {
        let mut progress = progress(0, 1, ProgressState::Replicate);
        for last in 1..=4 {
            sent(&mut progress, last, 10);
        }
        assert!(progress.inflights.is_full(4, 1000));
        assert!(progress.inflights.is_full(9, 40));
        progress.accept(Index(3), || Index(1));
        assert_eq!(progress.inflights.count(), 1);
        progress.accept(Index(2), || Index(1));
        assert_eq!((progress.matched, progress.inflights.count()), (Index(3), 1));
        assert_eq!(progress.next, Index(5));
        progress.accept(Index(4), || Index(1));
        assert!(!progress.inflights.is_full(1, 1));
    }

    #[test]
    fn one_append_is_allowed_regardless_of_its_size() {
        let mut progress = progress(0, 1, ProgressState::Replicate);
        assert!(!progress.inflights.is_full(1, 0));
        sent(&mut progress, 1, 0);
        assert!(progress.inflights.is_full(9, 0));
    }

    #[test]
    fn a_probe_waits_for_its_response_and_an_acceptance_ends_it() {
        let mut progress = progress(0, 8, ProgressState::Probe);
        sent(&mut progress, 9, 1);
        assert!(progress.is_probing);
        assert_eq!(progress.next, Index(8), "next moves when the follower has accepted");
        progress.on_heartbeat_reply(Index(9));
        assert!(!progress.is_probing, "a heartbeat response allows another append");
        progress.accept(Index(9), || Index(1));
        assert_eq!(progress.state, ProgressState::Replicate);
        assert_eq!((progress.matched, progress.next), (Index(9), Index(10)));
    }

    #[test]
    fn a_rejection_counts_once_and_never_below_the_matched_index() {
        let mut probing = progress(0, 8, ProgressState::Probe);
        assert!(!probing.reject(Index(5), Index(2)), "not the probed index");
        assert!(probing.reject(Index(7), Index(2)));
        assert_eq!(probing.next, Index(3));
        assert!(!probing.reject(Index(7), Index(2)), "a duplicate response");
        // A hint beyond the rejected index must not move the probe forward.
        assert!(probing.reject(Index(2), Index(6)));
        assert_eq!(probing.next, Index(2));

        let mut replicating = progress(4, 9, ProgressState::Replicate);
        sent(&mut replicating, 9, 1);
        assert!(!replicating.reject(Index(4), Index(2)), "the entry is matched already");
        assert!(replicating.reject(Index(8), Index(2)));
        assert_eq!((replicating.state, replicating.next), (ProgressState::Probe, Index(5)));
        assert_eq!(replicating.inflights.count(), 0);
    }

    /// Covers DD-snapshot-via-append-behind.
    #[test]
    fn a_snapshot_ends_when_the_follower_is_within_the_log() {
        let mut progress = progress(0, 1, ProgressState::Probe);
        progress.await_snapshot(Index(20));
        progress.accept(Index(5), || Index(11));
        assert_eq!(progress.state, ProgressState::Snapshot { index: Index(20) });
        progress.accept(Index(10), || Index(11));
        assert_eq!(progress.state, ProgressState::Replicate);
        assert_eq!(progress.next, Index(11));
    }
}
