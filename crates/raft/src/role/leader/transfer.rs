//! Leadership transfer (thesis §3.10).
//!
//! The leader brings the target up to date and sends it a `TimeoutNow`. The target campaigns at
//! once, and voters ignore the old leader's lease. Proposals are refused meanwhile, or the target
//! might never catch up.
//!
//! The lease must end before `TimeoutNow` is sent, since the target's election ignores it. If the
//! transfer is abandoned, the message may still be in flight, and the target or its voters may have
//! restarted and lost their state. Therefore `TimeoutNow` carries a round that no heartbeat reaches
//! during the transfer, the vote requests repeat it, and after an abandoned transfer heartbeats
//! continue beyond it. A node that has acknowledged such a later round neither campaigns nor votes
//! for the old transfer, and a new lease needs acknowledgements of a quorum. A restarted node takes
//! part in no transfer until any lease it granted before the restart has expired.

use super::Leader;
use crate::error::TransferError;
use crate::flaw::Flaw;
use crate::id::NodeId;
use crate::message::{Body, Round};
use crate::state::State;

/// A leadership transfer in progress.
#[derive(Debug)]
pub(super) struct LeaderTransfer {
    pub(super) target: NodeId,
    elapsed: u32,
    /// Round of the `TimeoutNow` sent to the target.
    timeout_now_round: Option<Round>,
}

impl Leader {
    /// Returns the target of the transfer in progress.
    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        self.transfer.as_ref().map(|transfer| transfer.target)
    }

    /// Starts a transfer. Another target replaces the current one, and this node's own id abandons
    /// the transfer.
    pub(crate) fn transfer(
        &mut self,
        state: &mut State,
        target: NodeId,
    ) -> Result<(), TransferError> {
        if target == state.id() {
            self.abandon_transfer();
            return Ok(());
        }
        let is_voter = state.membership.is_voter(target);
        let position = self.find(target).filter(|_| is_voter);
        let position = position.ok_or(TransferError::NotVoter { target })?;
        if self.transfer_target() == Some(target) {
            return Ok(());
        }
        self.abandon_transfer();
        self.transfer = Some(LeaderTransfer { target, elapsed: 0, timeout_now_round: None });
        self.is_send_due = true;
        if self.progress[position].matched == state.log.last().index {
            self.on_caught_up(state, position);
        }
        Ok(())
    }

    /// Sends `TimeoutNow` to an up-to-date member if it is the target.
    pub(super) fn on_caught_up(&mut self, state: &mut State, position: usize) {
        let id = self.progress[position].id;
        let Some(transfer) = &mut self.transfer else { return };
        if transfer.target == id && transfer.timeout_now_round.is_none() {
            let round = if state.config.flaws.has(Flaw::HandoverForEver) {
                Round(u64::MAX)
            } else {
                self.rounds.beyond_handover()
            };
            transfer.timeout_now_round = Some(round);
            state.send(id, Body::TimeoutNow { round });
        }
    }

    /// Abandons the transfer after an election timeout.
    pub(super) fn tick_transfer(&mut self, election_ticks: u32) {
        let Some(transfer) = &mut self.transfer else { return };
        transfer.elapsed += 1;
        if transfer.elapsed >= election_ticks {
            self.abandon_transfer();
        }
    }

    /// Abandons the transfer if the target is not a voter any more.
    pub(super) fn abandon_transfer_to_others(&mut self, state: &State) {
        if self.transfer_target().is_some_and(|target| !state.membership.is_voter(target)) {
            self.abandon_transfer();
        }
    }

    fn abandon_transfer(&mut self) {
        let Some(transfer) = self.transfer.take() else { return };
        if let Some(round) = transfer.timeout_now_round {
            // The maximum is a planted bug (`HandoverForEver`).
            if round < Round(u64::MAX) {
                self.rounds.skip_to(round);
            }
        }
    }
}
