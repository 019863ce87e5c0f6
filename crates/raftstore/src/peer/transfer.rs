//! Leader transfers. Raft holds all writes until the target has the whole log, so a transfer starts
//! only when that will be soon.
//!
//! The target catches up in rounds, as a new server does in §4.2.1 of Ongaro's thesis. A round ends
//! when it has the entries that the leader had at its beginning. After a short round, few are left.

use kiva_base::{Peer, PeerId, RegionError};
use kiva_raft::{Index, NodeId, ProgressStatus, Term};

use super::PeerFsm;
use crate::limits::TRANSFER_CATCH_UP_TIMEOUTS;
use crate::meta::{node_id, peer_id};
use crate::options::Options;

/// Transfer whose target catches up, while writes go on.
pub(super) struct PendingTransfer {
    to: PeerId,
    term: Term,
    /// Tick of the request.
    requested: u64,
    /// Tick at which the round began, and its last entry.
    round: (u64, Index),
}

impl PeerFsm {
    /// Starts a transfer, now or once its target has caught up.
    pub(super) fn transfer_leader(&mut self, to: Peer) -> Result<(), RegionError> {
        let target = self.check_target(to.id)?;
        let term = self.node.term();
        let last = self.node.last_index();
        let earlier = self.transfer.take().filter(|it| (it.to, it.term) == (to.id, term));
        if target.matched >= last || to.id == self.peer.id {
            self.start_transfer(target.id);
        } else {
            let requested = self.clock.ticks;
            let round = earlier.map_or((requested, last), |it| it.round);
            self.transfer = Some(Box::new(PendingTransfer { to: to.id, term, requested, round }));
        }
        Ok(())
    }

    /// Ends a round if the target has reached its last entry.
    pub(super) fn advance_transfer(&mut self, options: &Options) {
        let Some(mut transfer) = self.transfer.take() else { return };
        let Ok(target) = self.check_target(transfer.to) else { return };
        let now = self.clock.ticks;
        let timeout = u64::from(options.election_ticks);
        if transfer.term != self.node.term()
            || now >= transfer.requested + TRANSFER_CATCH_UP_TIMEOUTS * timeout
        {
            return;
        }
        let (began, end) = transfer.round;
        if target.matched >= end {
            if now - began <= timeout / 2 {
                self.start_transfer(target.id);
                return;
            }
            transfer.round = (now, self.node.last_index());
        }
        self.transfer = Some(transfer);
    }

    fn check_target(&self, to: PeerId) -> Result<ProgressStatus, RegionError> {
        let progress = self.node.status().progress;
        let obstacle = match progress.into_iter().find(|it| it.id == node_id(to)) {
            _ if self.is_unfit(to) => "is damaged, and not repaired yet".into(),
            Some(it) if it.matched < self.hot.state.truncated.index => {
                "is still receiving a snapshot".into()
            }
            Some(it) if !it.is_active => "does not answer".into(),
            Some(it) if !it.is_learner => return Ok(it),
            _ => format!("is not a voter of region {}", self.region),
        };
        Err(RegionError::Other(format!("peer {to} {obstacle}")))
    }

    /// Holds the writes, and returns true unless Raft refuses the target.
    fn start_transfer(&mut self, to: NodeId) -> bool {
        self.propose_unlogged_writes();
        self.node.transfer_leadership(to).is_ok()
    }

    /// Transfers leadership and refuses the removal of this leader, to be repeated at the new one.
    /// A leader does not remove itself: in a group of two, the other peer might never learn that it
    /// is the only member now.
    pub(super) fn transfer_before_removal(&mut self) -> RegionError {
        match self.transfer_to_best_follower(|_| true) {
            Some(target) => {
                RegionError::NotLeader { region: self.region, leader: self.peer_by_node_id(target) }
            }
            None => {
                let reason = "the leader cannot be removed while no other peer can lead";
                RegionError::Other(reason.into())
            }
        }
    }

    /// Transfers leadership to the active voter with the longest log, among those that `may_lead`.
    pub(super) fn transfer_to_best_follower(
        &mut self,
        may_lead: impl Fn(PeerId) -> bool,
    ) -> Option<NodeId> {
        let progress = self.node.status().progress;
        let target = progress
            .iter()
            .filter(|progress| progress.id != self.node.id() && may_lead(peer_id(progress.id)))
            .filter(|progress| !progress.is_learner && progress.is_active)
            .filter(|progress| !self.followers.lags(progress))
            .max_by_key(|progress| progress.matched)?;
        self.start_transfer(target.id).then_some(target.id)
    }
}
