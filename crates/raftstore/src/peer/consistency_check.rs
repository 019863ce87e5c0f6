//! Consistency check of a region's replicas, as far as a peer takes part: see
//! [`crate::consistency_check`].

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::{IgnorePoison, Peer, PeerId, PeerRole};
use kiva_engine::Size;
use kiva_raft::{Index, Proposed};

use super::PeerFsm;
use crate::command::{LogCommand, PeerChange};
use crate::consistency_check::{ConsistencyMsg, ConsistencyResult, ConsistencyStats, evaluate};
use crate::limits::LAST_FOLLOWER_ELECTION_TIMEOUTS;
use crate::message::{AdminCommand, BackgroundTask, EntryView, Outbox};
use crate::options::Options;
use crate::transport::{Content, Envelope};

/// State of the consistency check in a peer.
#[derive(Default)]
pub(super) struct ConsistencyCheck {
    /// Index of the running check's entry, and the digests received so far. Leader only.
    in_progress: Option<(Index, BTreeMap<PeerId, u64>)>,
    /// Members whose data differs from the majority.
    divergent: BTreeSet<PeerId>,
    /// True while this replica has lost keys to a damaged file. A snapshot or a range deletion may
    /// end that.
    is_damaged: bool,
    /// Election timeouts for which a removal has waited for more voters.
    waited: u32,
    /// Tick of the last attempt to remove a replica.
    last_attempt: Option<u64>,
}

impl PeerFsm {
    /// Returns true if a member has to be removed because its data differs.
    pub(crate) fn has_divergent_peer(&self) -> bool {
        !self.consistency_check.divergent.is_empty() || self.consistency_check.is_damaged
    }

    /// Sets whether this replica has lost keys. If so, it gives up its lead at once.
    pub(crate) fn set_damaged(&mut self, is_damaged: bool, out: &mut Outbox) {
        let is_damaged = is_damaged && !self.is_installing();
        let was_damaged = std::mem::replace(&mut self.consistency_check.is_damaged, is_damaged);
        if !is_damaged || was_damaged {
            return;
        }
        let region_id = self.region.get();
        if self.record.as_ref().is_some_and(|record| record.region.peers.len() == 1) {
            tracing::error!(
                region_id,
                "the only replica has lost keys to a damaged file: see `kiva ctl data salvage`"
            );
            return;
        }
        tracing::error!(region_id, "a file is damaged: replacing this replica from the others");
        self.give_way(out);
    }

    /// Returns true if a member is known to have wrong or damaged data.
    pub(super) fn is_divergent(&self, member: PeerId) -> bool {
        self.consistency_check.divergent.contains(&member)
    }

    /// Reports this replica as divergent, and transfers its lead. All members are told: the next
    /// leader must know before the scheduler asks it to give the lead back.
    fn give_way(&mut self, out: &mut Outbox) {
        let Some(record) = self.record.clone() else { return };
        for to in record.region.peers.iter().filter(|member| member.id != self.peer.id) {
            let content = Content::Compare(ConsistencyMsg::Divergent);
            out.send_envelope(Envelope::new(self.region, self.peer, *to, self.epoch(), content));
        }
        if self.node.is_leader() {
            let wrong = self.consistency_check.divergent.clone();
            self.transfer_to_best_follower(|member| !wrong.contains(&member));
        }
    }

    /// Returns true if this peer leads a group with more than one replica to compare.
    pub(crate) fn is_comparable(&self) -> bool {
        let record = self.record.as_ref().filter(|record| record.merge.is_none());
        self.is_leader()
            && !self.is_destroying()
            && !self.has_divergent_peer()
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
            self.add_digest(self.peer.id, index, sum, tally)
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
    ) {
        match message {
            ConsistencyMsg::Digest { index, sum } => self.add_digest(from.id, *index, *sum, tally),
            ConsistencyMsg::Divergent => {
                self.consistency_check.divergent.insert(from.id);
            }
        }
    }

    fn add_digest(&mut self, peer: PeerId, index: Index, sum: u64, tally: &ConsistencyStats) {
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
        tally.record(&verdict);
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
                self.consistency_check.divergent.extend(wrong);
            }
        }
    }

    /// Marks this replica as divergent if its disk has lost a log entry that is still needed. Such
    /// a replica can apply no later entry, or cannot send the lost one to its followers. The other
    /// replicas have it.
    fn check_lost_entry(&mut self) {
        let lost = self.log_state.lock().ignore_poison().lost_entry.take();
        if let Some(index) = lost
            && self.consistency_check.divergent.insert(self.peer.id)
        {
            let region_id = self.region.get();
            tracing::error!(
                region_id, %index,
                "a log entry that is still needed is damaged: replacing this replica from the \
                 others"
            );
        }
    }

    /// Removes a divergent replica, at most once per election timeout.
    pub(super) fn remove_divergent_peers(&mut self, options: &Options, out: &mut Outbox) {
        let ticks = self.clock.ticks;
        // Once in that tick, or two damaged replicas would answer each other's reports for ever.
        if !ticks.is_multiple_of(options.election_ticks.into())
            || self.consistency_check.last_attempt.replace(ticks) == Some(ticks)
        {
            return;
        }
        self.check_lost_entry();
        if !self.has_divergent_peer() {
            return;
        }
        let Some(record) = self.record.clone() else { return };
        let members = &record.region.peers;
        self.consistency_check
            .divergent
            .retain(|peer| members.iter().any(|member| member.id == *peer));
        let wrong = self.consistency_check.divergent.clone();
        let is_wrong = wrong.contains(&self.peer.id) || self.consistency_check.is_damaged;
        if is_wrong {
            return self.give_way(out);
        }
        if !self.node.is_leader() {
            return;
        }
        let first = members.iter().find(|member| wrong.contains(&member.id));
        // The remaining replicas must all be healthy.
        let Some(first) = first.filter(|_| self.check_all_peers_active().is_ok()) else { return };
        // A damaged replica still has most keys, so the scheduler gets time to add another before
        // only one is left.
        let others = members.iter().filter(|it| it.id != first.id && it.role == PeerRole::Voter);
        let waited = &mut self.consistency_check.waited;
        *waited += 1;
        if others.count() > 1 || *waited > LAST_FOLLOWER_ELECTION_TIMEOUTS {
            *waited = 0;
            let remove = vec![PeerChange::Remove(*first)];
            self.admin_unanswered(record.region.epoch, AdminCommand::ChangePeers(remove));
        }
    }

    fn send_to_leader(&self, message: ConsistencyMsg, out: &mut Outbox) {
        let Some(to) = self.node.leader().and_then(|id| self.peer_by_node_id(id)) else { return };
        let content = Content::Compare(message);
        out.send_envelope(Envelope::new(self.region, self.peer, to, self.epoch(), content));
    }
}
