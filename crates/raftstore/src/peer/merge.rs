//! Progress of a region merge outside the Raft log.
//!
//! ```text
//!   source  prepared ─▶ durable ─▶ StepDone to its leader ─┐
//!                                   from all: ─▶ Request ──┼─▶ target's leader commits, or refuses
//!   target  committed ─▶ source gone here ─▶ StepDone to its leader ─▶ Finish
//! ```
//!
//! Any of these messages may be lost: they are repeated until the step is done, and a new leader
//! gets all of them again.

use std::collections::BTreeSet;
use std::sync::Arc;

use kiva_base::{Epoch, Peer, PeerId, PeerRole, Region};
use kiva_raft::{Index, ProgressStatus};

use super::PeerFsm;
use crate::command::LogCommand;
use crate::flaw::StoreFlaw;
use crate::limits::{MERGE_RESEND_TICKS, MERGE_TIMEOUT_TICKS};
use crate::merge::{MergeStep, apply_merge_step};
use crate::message::Outbox;
use crate::meta::{MergeState, RegionRecord};
use crate::transport::{Content, Envelope, MergeMsg};

/// State of the merge that the region record names.
#[derive(Default)]
pub(super) struct MergeProgress {
    /// Id of the merge that the other fields belong to.
    merge_id: u64,
    /// Tick at which this peer first saw the merge.
    since: u64,
    /// Peers whose stores have finished the current step, this one included.
    done: BTreeSet<PeerId>,
    /// Tick at which to send the next message, or to repeat the last one.
    next_message_at: u64,
}

impl PeerFsm {
    /// Returns the region that this one merges into.
    pub(crate) fn merges_into(&self) -> Option<&Region> {
        self.record.as_ref()?.merge_target()
    }

    /// Updates the region after a merge step was applied.
    pub(super) fn on_merge(&mut self, record: Arc<RegionRecord>) {
        let has_grown =
            self.record.as_ref().is_some_and(|it| it.region.range != record.region.range);
        if has_grown {
            self.reset_safe_ts();
            // The tables know the size of the merged data, except for the most recent writes.
            self.split.size.reset(self.split.size.current());
        }
        self.set_record(record);
        self.clock.ticks_until_report = 0;
        // The merge waits until all followers have applied the step.
        self.node.announce_commit();
    }

    /// Returns the state of the current merge, and resets that of an earlier one.
    fn merge_progress(&mut self) -> Option<(Arc<RegionRecord>, &mut MergeProgress)> {
        let record = self.record.as_ref().filter(|_| self.members.is_merging())?.clone();
        let merge_id = record.merge.as_ref()?.id(&record.region);
        if self.merge_progress.merge_id != merge_id {
            let known = std::mem::take(&mut self.merge_progress.done);
            let done =
                if self.flaws.has(StoreFlaw::MergeStateReused) { known } else { BTreeSet::new() };
            self.merge_progress =
                MergeProgress { merge_id, since: self.clock.ticks, done, next_message_at: 0 };
        }
        Some((record, &mut self.merge_progress))
    }

    /// Notes that `peer` has finished the current merge step on its store.
    pub(crate) fn on_merge_step_done(&mut self, peer: PeerId, merge_id: u64) {
        if let Some((_, merge_progress)) = self.merge_progress()
            && merge_progress.merge_id == merge_id
            && merge_progress.done.insert(peer)
        {
            merge_progress.next_message_at = 0;
        }
    }

    /// Takes the next step of a merge, at the end of an iteration.
    pub(super) fn advance_merge(&mut self, out: &mut Outbox) {
        let now = self.clock.ticks;
        let own = self.peer.id;
        let Some((record, merge_progress)) = self.merge_progress() else { return };
        if now < merge_progress.next_message_at {
            return;
        }
        let merge_id = merge_progress.merge_id;
        let since = merge_progress.since;
        let done = merge_progress.done.clone();
        let is_done = |peer: &Peer| done.contains(&peer.id);
        let is_all = record.region.peers.iter().all(is_done);
        if !self.node.is_leader() {
            if done.contains(&own) {
                self.report_merge_step(&record, merge_id, out);
                self.merge_progress.next_message_at = now + MERGE_RESEND_TICKS;
            }
            return;
        }
        match record.merge.as_ref().expect("the region is merging") {
            MergeState::Into(target) => {
                let is_cancel = now > since + MERGE_TIMEOUT_TICKS;
                if is_cancel && self.rolls_back_merge_by_flaw(&record) {
                    return;
                }
                if !is_all && !is_cancel && !self.flaws.has(StoreFlaw::MergeUnprepared) {
                    return;
                }
                for to in &target.peers {
                    let source = Box::new(record.region.clone());
                    let content = Content::Merge(MergeMsg::Request { source, is_cancel });
                    out.send_envelope(Envelope::new(
                        target.id,
                        self.peer,
                        *to,
                        target.epoch,
                        content,
                    ));
                }
            }
            MergeState::From { source, source_lost_quorum } => {
                let all_destroyed = is_all || self.finishes_merge_by_flaw();
                // Source and target have their voters on the same stores.
                let voters = || source.peers.iter().filter(|peer| peer.role == PeerRole::Voter);
                let is_gone =
                    |it: &&Peer| record.region.peer_on(it.store).is_some_and(|it| is_done(&it));
                let is_majority_gone = voters().filter(is_gone).count() * 2 > voters().count();
                if !all_destroyed && (*source_lost_quorum || !is_majority_gone) {
                    return;
                }
                let step = MergeStep::Finish { source: source.id, all_destroyed };
                // Retried later if it cannot be appended now.
                let _ = self.propose_range_change(LogCommand::merge(&step));
            }
        }
        self.merge_progress.next_message_at = now + MERGE_RESEND_TICKS;
    }

    /// Tells the leader that this store has finished the merge step. Without a known leader it
    /// tells all members: if the region is gone, one of them knows.
    fn report_merge_step(&self, record: &RegionRecord, merge_id: u64, out: &mut Outbox) {
        let leader = self.node.leader().and_then(|leader| self.peer_by_node_id(leader));
        let others = record.region.peers.iter().copied().filter(|peer| peer.id != self.peer.id);
        let to: Vec<_> = leader.map_or_else(|| others.collect(), |leader| vec![leader]);
        for to in to {
            let content = Content::Merge(MergeMsg::StepDone(merge_id));
            out.send_envelope(Envelope::new(
                self.region,
                self.peer,
                to,
                record.region.epoch,
                content,
            ));
        }
    }

    /// Handles the request of a neighbour's leader to merge `source` into this region, which had
    /// `epoch`, or to refuse it for good if `is_cancel`. Returns true if this region can no longer
    /// accept the merge, as far as it is applied here.
    pub(crate) fn on_merge_request(
        &mut self,
        epoch: Epoch,
        source: &Region,
        is_cancel: bool,
    ) -> bool {
        let Some(record) = self.record.clone() else { return false };
        let here = record.region.epoch;
        if here == epoch && self.is_merge_source() {
            // Any outcome of its own merge changes the epoch.
            return true;
        }
        if here != epoch {
            let is_later = here.version > epoch.version || here.conf_ver > epoch.conf_ver;
            return is_later && !record.region.range.overlaps(&source.range);
        }
        let step = match is_cancel {
            true => MergeStep::Refuse { epoch },
            false if !self.all_peers_have_data() => return false,
            false => MergeStep::Commit { epoch, source: source.clone() },
        };
        if self.node.is_leader() && apply_merge_step(&record, &step).is_ok() {
            let _ = self.propose_range_change(LogCommand::merge(&step));
        }
        false
    }

    /// Returns true if every member is known to have data. A member without data would receive a
    /// snapshot from before the merge, possibly after the source is gone from its store.
    fn all_peers_have_data(&self) -> bool {
        let status = self.node.status();
        let has_data = |it: &ProgressStatus| it.id == status.id || it.matched > Index(0);
        status.progress.iter().all(has_data)
    }

    /// Rolls the merge back after the target, which knew this region at `epoch`, has refused it.
    pub(crate) fn on_merge_refused(&mut self, epoch: Epoch) {
        if self.is_merge_source() && self.node.is_leader() && self.epoch() == epoch {
            let _ = self.propose_range_change(LogCommand::merge(&MergeStep::Rollback { epoch }));
        }
    }
}
