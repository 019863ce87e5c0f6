//! Pending proposals of a peer.
//!
//! A proposal is tracked by the term and index of its entry and answered exactly once: applied,
//! refused, or unknown. It is *refused* when an entry of another term is applied at its index, and
//! *unknown* when this peer cannot learn the outcome in reasonable time.

use std::collections::VecDeque;
use std::fmt;

use futures_channel::oneshot;
use kiva_base::byte_queue::BytePermit;
use kiva_base::{RaftTerm, RegionError, Timestamp};
use kiva_engine::WriteBatch;
use kiva_raft::{EntryId, Index};
use smallvec::SmallVec;

use crate::flaw::{StoreFlaw, StoreFlaws};

/// Resources that a proposal holds independently of its caller, such as latches and in-memory
/// locks. Dropped when the proposal is applied, or can never be.
pub type Guard = Box<dyn Send>;

/// Options of a proposal.
#[derive(Clone, Copy, Default)]
pub struct ProposalOptions {
    /// Calculated commit timestamp (async commit, 1PC): no read below it sees the write. That is
    /// [refused](ProposalError::CommitTsTooSmall) if a follower was read at or above it.
    pub min_commit_ts: Option<Timestamp>,
    /// True to answer as soon as the entry is in the leader's log (pipelined locking). The write is
    /// lost if the leader fails before a majority has it.
    pub is_pipelined: bool,
}

/// Failure of a proposal.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ProposalError {
    /// The write did not happen and never will.
    #[error(transparent)]
    Refused(#[from] RegionError),
    /// The write may have happened, or may still happen.
    #[error("the outcome of the proposal is unknown")]
    Unknown,
    /// The write did not happen: its commit timestamp is not above that of a finished follower
    /// read. It can be retried with a newer one.
    #[error("commit timestamp too small: the region was read at {read_ts}")]
    CommitTsTooSmall {
        /// Timestamp that the commit timestamp has to exceed.
        read_ts: Timestamp,
    },
}

/// Receives the outcome of a proposal.
pub type Waiter = oneshot::Sender<Result<(), ProposalError>>;

/// A write to be proposed.
pub struct WriteProposal {
    /// Term of the view it was decided on; refused in a later term.
    pub term: RaftTerm,
    /// Version of the range it was decided on.
    pub version: u64,
    /// The write.
    pub batch: WriteBatch,
    /// Lower bound of a calculated commit timestamp (async commit, 1PC): no read below it sees the
    /// write.
    pub min_commit_ts: Option<Timestamp>,
    /// Released when the write is applied, or can never be.
    pub guard: Guard,
    /// Receives the outcome.
    pub waiter: Option<Waiter>,
    /// Receives success once the entry is in the leader's log, or else the outcome.
    pub log_waiter: Option<Waiter>,
    /// Memory reserved for the write.
    pub permit: BytePermit,
}

impl WriteProposal {
    /// Converts the write into its completion and drops the batch.
    pub(crate) fn into_completion(self) -> Completion {
        self.into_parts().1
    }

    /// Splits the write into its batch and its completion.
    pub(crate) fn into_parts(self) -> (WriteBatch, Completion) {
        let Self { batch, waiter, log_waiter, guard, permit, .. } = self;
        (batch, Completion { waiter, log_waiter, guard, permit })
    }
}

impl fmt::Debug for WriteProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, version, batch, .. } = self;
        write!(f, "Write {{ term: {term}, version: {version}, {batch:?} }}")
    }
}

/// Completion of a proposal: its waiter and the resources that it holds.
pub struct Completion {
    /// Empty once answered, while the guard is still held: after a timeout.
    waiter: Option<Waiter>,
    log_waiter: Option<Waiter>,
    guard: Guard,
    permit: BytePermit,
}

impl Completion {
    /// Creates a completion without a memory reservation.
    pub(crate) fn new(waiter: Waiter, guard: Guard) -> Self {
        Self { waiter: Some(waiter), log_waiter: None, guard, permit: BytePermit::default() }
    }

    /// Releases the resources and then answers the waiter, whose next request finds them released.
    pub fn complete(self, outcome: Result<(), ProposalError>) {
        drop((self.guard, self.permit));
        answer([self.log_waiter, self.waiter], &outcome);
    }

    /// Answers a pipelined write, now that its entry is in the leader's log.
    pub(crate) fn on_logged(&mut self) {
        answer([self.log_waiter.take()], &Ok(()));
    }
}

fn answer<const N: usize>(waiters: [Option<Waiter>; N], outcome: &Result<(), ProposalError>) {
    for waiter in waiters.into_iter().flatten() {
        // The waiter may be gone.
        let _ = waiter.send(outcome.clone());
    }
}

/// Completions of one entry. On a store with many regions most entries have one.
pub type Completions = SmallVec<[Completion; 1]>;

/// Pending entries of one peer.
///
/// Invariants:
/// - Indexes ascend strictly, terms ascend.
/// - Every entry is of a term in which this peer led.
#[derive(Default)]
pub(crate) struct ProposalQueue {
    queue: VecDeque<PendingEntry>,
    flaws: StoreFlaws,
}

struct PendingEntry {
    entry: EntryId,
    /// Tick of the proposal.
    proposed_at: u64,
    completions: Completions,
}

impl ProposalQueue {
    pub(crate) fn new(flaws: StoreFlaws) -> Self {
        Self { queue: VecDeque::new(), flaws }
    }

    pub(crate) fn push(&mut self, entry: EntryId, proposed_at: u64, completions: Completions) {
        // A leader of a later term may have replaced entries that are still pending. Other peers
        // may still have them and commit them (figure 8 of the Raft paper), so their outcome is
        // unknown. Their latches can go: then no write decided in this term commits.
        while let Some(last) = self.queue.back()
            && last.entry.index >= entry.index
        {
            assert!(
                last.entry.term < entry.term,
                "entry {entry} replaces {} of the same leader",
                last.entry
            );
            let replaced = self.queue.pop_back().expect("checked above");
            complete_unknown(replaced.completions);
        }
        self.queue.push_back(PendingEntry { entry, proposed_at, completions });
    }

    /// Returns the completions of a committed entry, and refuses those of replaced entries: older
    /// ones, one of another term at the same index, and all later ones of an earlier term. Terms
    /// ascend in a log, and every future log has the committed entry. Without further writes, a
    /// deposed leader has no other way to learn this.
    pub(crate) fn take(&mut self, committed: EntryId) -> Completions {
        while let Some(first) = self.queue.front() {
            if self.is_outcome_of(first.entry, committed) {
                let found = self.queue.pop_front().expect("checked above");
                return found.completions;
            }
            if first.entry.index > committed.index && self.is_open(first.entry, committed) {
                break;
            }
            let replaced = self.queue.pop_front().expect("checked above");
            refuse_stale(replaced.completions);
        }
        Completions::new()
    }

    /// Returns true if the committed entry is the proposed one.
    fn is_outcome_of(&self, proposed: EntryId, committed: EntryId) -> bool {
        proposed == committed
            || (proposed.index == committed.index
                && self.flaws.has(StoreFlaw::ProposalMatchedByIndex))
    }

    /// Returns true if an entry behind the committed one can still be committed.
    fn is_open(&self, proposed: EntryId, committed: EntryId) -> bool {
        proposed.term >= committed.term || self.flaws.has(StoreFlaw::StaleTermProposalsWait)
    }

    /// Answers all entries up to `index` as unknown: a snapshot has replaced them.
    pub(crate) fn on_snapshot(&mut self, index: Index) {
        while self.queue.front().is_some_and(|first| first.entry.index <= index) {
            let skipped = self.queue.pop_front().expect("checked above");
            complete_unknown(skipped.completions);
        }
    }

    /// Answers entries proposed before this tick as unknown. They may still be applied, so their
    /// resources stay held.
    pub(crate) fn time_out(&mut self, proposed_before: u64) {
        let outcome = if self.flaws.has(StoreFlaw::TimeoutReportedAsRefusal) {
            ProposalError::Refused(RegionError::StaleCommand)
        } else {
            ProposalError::Unknown
        };
        let old = self.queue.iter_mut().take_while(|pending| pending.proposed_at < proposed_before);
        for completion in old.flat_map(|pending| &mut pending.completions) {
            answer([completion.log_waiter.take(), completion.waiter.take()], &Err(outcome.clone()));
        }
    }

    /// Answers all entries as unknown, because the peer is destroyed.
    pub(crate) fn abandon(&mut self) {
        self.on_snapshot(Index::MAX);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

fn refuse_stale(completions: Completions) {
    for completion in completions {
        completion.complete(Err(RegionError::StaleCommand.into()));
    }
}

fn complete_unknown(completions: Completions) {
    for completion in completions {
        completion.complete(Err(ProposalError::Unknown));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use smallvec::smallvec;

    use super::*;

    /// The waiter of a completion, and a reference count for its guard.
    struct Watched {
        answer: oneshot::Receiver<Result<(), ProposalError>>,
        held: Arc<()>,
    }

    impl Watched {
        fn heard(&mut self) -> Option<Result<(), ProposalError>> {
            self.answer.try_recv().expect("every completion gets a response")
        }

        fn is_held(&self) -> bool {
            Arc::strong_count(&self.held) > 1
        }
    }

    fn completion() -> (Completion, Watched) {
        let (waiter, answer) = oneshot::channel();
        let held = Arc::new(());
        (Completion::new(waiter, Box::new(held.clone())), Watched { answer, held })
    }

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(kiva_raft::Term(term), Index(index))
    }

    const STALE: Result<(), ProposalError> = Err(ProposalError::Refused(RegionError::StaleCommand));

    /// Covers 2B-stale-command: a waiter never gets the result of the entry that replaced its own.
    #[test]
    fn an_entry_of_another_term_refuses_the_proposals_it_replaced() {
        let mut proposals = ProposalQueue::default();
        let (replaced, mut first) = completion();
        let (later, mut second) = completion();
        proposals.push(id(3, 7), 0, smallvec![replaced]);
        proposals.push(id(3, 8), 0, smallvec![later]);
        assert!(proposals.take(id(4, 7)).is_empty());
        assert_eq!(first.heard(), Some(STALE));
        assert_eq!(second.heard(), Some(STALE), "no log has term 3 behind term 4");
        assert!(proposals.is_empty());
    }

    #[test]
    fn a_committed_entry_returns_its_completions_and_refuses_older_ones() {
        let mut proposals = ProposalQueue::default();
        let (lost, mut first) = completion();
        let (current, mut second) = completion();
        proposals.push(id(3, 7), 0, smallvec![lost]);
        proposals.push(id(3, 9), 0, smallvec![current]);
        let taken = proposals.take(id(3, 9));
        assert_eq!(first.heard(), Some(STALE), "index 7 was decided before");
        assert_eq!((taken.len(), second.heard(), second.is_held()), (1, None, true));
        for completion in taken {
            completion.complete(Ok(()));
        }
        assert_eq!((second.heard(), second.is_held()), (Some(Ok(())), false));
    }

    #[test]
    fn a_proposal_replaced_only_in_the_local_log_has_an_unknown_outcome() {
        let mut proposals = ProposalQueue::default();
        let (replaced, mut first) = completion();
        proposals.push(id(3, 7), 0, smallvec![replaced]);
        let (newer, mut second) = completion();
        proposals.push(id(5, 7), 0, smallvec![newer]);
        assert_eq!((first.heard(), first.is_held()), (Some(Err(ProposalError::Unknown)), false));
        assert_eq!(second.heard(), None);
    }

    /// The latch stays held: the entry may still be applied, and the next write on its keys must
    /// see it.
    #[test]
    fn a_timed_out_proposal_is_unknown_and_keeps_its_latch() {
        let mut proposals = ProposalQueue::default();
        let (old, mut first) = completion();
        let (young, mut second) = completion();
        proposals.push(id(3, 7), 10, smallvec![old]);
        proposals.push(id(3, 8), 20, smallvec![young]);
        proposals.time_out(20);
        assert_eq!((first.heard(), first.is_held()), (Some(Err(ProposalError::Unknown)), true));
        assert_eq!(second.heard(), None);
        let taken = proposals.take(id(3, 7));
        for completion in taken {
            completion.complete(Ok(()));
        }
        assert!(!first.is_held(), "answered once, released when applied");
    }

    #[test]
    fn proposals_covered_by_a_snapshot_are_unknown() {
        let mut proposals = ProposalQueue::default();
        let (covered, mut first) = completion();
        let (after, mut second) = completion();
        proposals.push(id(3, 7), 0, smallvec![covered]);
        proposals.push(id(3, 8), 0, smallvec![after]);
        proposals.on_snapshot(Index(7));
        assert_eq!(first.heard(), Some(Err(ProposalError::Unknown)));
        assert_eq!(second.heard(), None);
        proposals.abandon();
        assert_eq!(second.heard(), Some(Err(ProposalError::Unknown)));
    }
}
