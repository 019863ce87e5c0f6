//! Seeded bugs that need the state of a peer.
//!
//! Without a seeded bug these functions have no effect, see [`crate::flaw`].

use super::PeerFsm;
use crate::command::LogCommand;
use crate::flaw::StoreFlaw;
use crate::merge::MergeStep;
use crate::meta::RegionRecord;
use crate::proposal::WriteProposal;

impl PeerFsm {
    /// Returns true if a leader serves requests although its region is merging, or although it has
    /// not applied an entry of its term.
    pub(super) fn serves_by_flaw(&self, has_applied: bool) -> bool {
        if self.is_merge_source() {
            has_applied && self.flaws.has(StoreFlaw::ReadWhileMerging)
        } else {
            self.flaws.has(StoreFlaw::ReadBeforeTermStart)
        }
    }

    /// Keeps a lease that Raft does not grant any more, or not yet. Returns false if the lease ends
    /// as it should.
    pub(super) fn keeps_lease_by_flaw(&self, is_serving: bool, was_serving: bool) -> bool {
        if !is_serving || self.flaws.has(StoreFlaw::LeaseAcrossTransfer) {
            return is_serving;
        }
        if !self.flaws.has(StoreFlaw::ReadBeforeTermStart) {
            return false;
        }
        if !was_serving {
            // Relies on the votes.
            self.read_delegate.extend_lease(self.clock.nominal + self.clock.interval * 2);
            return true;
        }
        self.node.status().transfer.is_none()
    }

    /// Releases the latches of a write that is not applied yet.
    pub(super) fn release_guard_by_flaw(&self, write: WriteProposal) -> WriteProposal {
        if self.flaws.has(StoreFlaw::LatchReleasedEarly) {
            WriteProposal { guard: Box::new(()), ..write }
        } else {
            write
        }
    }

    /// Confirms the reads of this iteration without asking the followers. Returns false if they
    /// have to be asked.
    pub(super) fn confirms_reads_by_flaw(&mut self) -> bool {
        if !self.flaws.has(StoreFlaw::ReadUnconfirmed) || !self.node.is_leader() {
            return false;
        }
        let index = self.node.status().hard_state.commit;
        let waiters = std::mem::take(&mut self.reads.next_batch);
        self.reads.waiting_for_apply.extend(waiters.into_iter().map(|waiter| (index, waiter)));
        true
    }

    /// Rolls back a merge without asking the target. Returns false if the target has to be asked.
    pub(super) fn rolls_back_merge_by_flaw(&mut self, record: &RegionRecord) -> bool {
        let is_flawed = self.flaws.has(StoreFlaw::RollbackMergeUnchecked);
        if is_flawed {
            let step = MergeStep::Rollback { epoch: record.region.epoch };
            let _ = self.propose_range_change(LogCommand::merge(&step));
        }
        is_flawed
    }

    /// Returns true if a merge is over although peers of its source remain.
    pub(super) fn finishes_merge_by_flaw(&self) -> bool {
        self.flaws.has(StoreFlaw::SplitBeforeMergeCleanup)
    }
}
