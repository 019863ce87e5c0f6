//! Consistency check of a region's replicas, as far as a peer takes part: see
//! [`crate::consistency_check`].

use std::collections::BTreeMap;

use kiva_base::{Peer, PeerId};
use kiva_engine::Size;
use kiva_raft::{Index, Proposed};

use super::PeerFsm;
use crate::command::LogCommand;
use crate::consistency_check::{ConsistencyMsg, ConsistencyResult, ConsistencyStats, evaluate};
use crate::message::{BackgroundTask, EntryView, Outbox};
use crate::options::Options;
use crate::transport::{Content, Envelope};

/// State of the consistency check in a peer.
#[derive(Default)]
pub(super) struct ConsistencyCheck {
    /// Index of the running check's entry, and the digests received so far. Leader only.
    in_progress: Option<(Index, BTreeMap<PeerId, u64>)>,
}

impl PeerFsm {
    /// Returns true if this peer leads a group with more than one replica to compare.
    pub(crate) fn is_comparable(&self) -> bool {
        let record = self.record.as_ref().filter(|record| record.merge.is_none());
        self.is_leader()
            && !self.is_destroying()
            && !self.has_unfit_member()
            && record.is_some_and(|record| record.region.peers.len() > 1)
    }

    /// Starts a check of all replicas, except for data that may have expired by `vanished_ms`. An
    /// unfinished check is dropped.
    pub(crate) fn start_consistency_check(&mut self, vanished_ms: u64) {
        let proposed = self.node.propose(LogCommand::compare(vanished_ms));
        self.consistency_check.in_progress = match proposed {
            Ok(Proposed::Appended(entry)) => Some((entry.index, BTreeMap::new())),
            // The next check is soon enough.
            _ => None,
        };
    }

    /// Digests `entry_view`, the region's data as of the check's entry.
    pub(super) fn on_consistency_check(
        &mut self,
        entry_view: EntryView,
        options: &Options,
        out: &mut Outbox,
    ) {
        let region = self.region;
        let expiry_filter = options.expiry_filter;
        self.split.size.on_scan_start();
        out.tasks.push(BackgroundTask::ComputeDigest { region, entry_view, expiry_filter });
    }

    /// Handles the digest of this store; `None` if it cannot be compared.
    pub(crate) fn on_digest(
        &mut self,
        index: Index,
        sum: Option<u64>,
        size: Size,
        tally: &ConsistencyStats,
        out: &mut Outbox,
    ) {
        self.split.size.on_scan_end(size);
        let Some(sum) = sum else { return };
        if self.node.is_leader() {
            self.add_digest(self.peer.id, index, sum, tally, out)
        } else {
            self.send_to_leader(ConsistencyMsg::Digest { index, sum }, out)
        }
    }

    /// Handles a message of another member about its data.
    pub(crate) fn on_consistency_message(
        &mut self,
        from: Peer,
        message: &ConsistencyMsg,
        tally: &ConsistencyStats,
        out: &mut Outbox,
    ) {
        match message {
            ConsistencyMsg::Digest { index, sum } => {
                self.add_digest(from.id, *index, *sum, tally, out)
            }
            ConsistencyMsg::Divergent => self.resync.on_report(from.id, self.clock.ticks),
        }
    }

    fn add_digest(
        &mut self,
        peer: PeerId,
        index: Index,
        sum: u64,
        tally: &ConsistencyStats,
        out: &mut Outbox,
    ) {
        let Some(record) = self.record.clone().filter(|_| self.node.is_leader()) else { return };
        let open =
            self.consistency_check.in_progress.as_mut().filter(|(expected, _)| *expected == index);
        let Some((_, found)) = open else { return };
        found.insert(peer, sum);
        let members = &record.region.peers;
        if !members.iter().all(|member| found.contains_key(&member.id)) {
            return;
        }
        found.retain(|peer, _| members.iter().any(|member| member.id == *peer));
        let verdict = evaluate(found);
        self.consistency_check.in_progress = None;
        tally.record(self.region, &verdict);
        let region_id = self.region.get();
        match verdict {
            ConsistencyResult::Consistent => {
                tracing::debug!(region_id, %index, "replicas are consistent")
            }
            ConsistencyResult::NoMajority => tracing::error!(
                region_id, %index,
                "REPLICAS DIFFER, without a majority: compare them with \
                 `kiva ctl region check`, and remove the wrong one"
            ),
            ConsistencyResult::Divergent(wrong) => {
                let ids: Vec<_> = wrong.iter().map(|peer| peer.get()).collect();
                tracing::error!(
                    region_id, %index, peers = ?ids,
                    "replicas differ from the majority: replacing them"
                );
                self.resync.divergent.extend(wrong.iter().map(|it| (*it, self.clock.ticks)));
                self.tell_outvoted(&wrong, out);
            }
        }
    }

    fn send_to_leader(&self, message: ConsistencyMsg, out: &mut Outbox) {
        let Some(to) = self.node.leader().and_then(|id| self.peer_by_node_id(id)) else { return };
        let content = Content::Compare(message);
        out.send_envelope(Envelope::new(self.region, self.peer, to, self.epoch(), content));
    }
}
