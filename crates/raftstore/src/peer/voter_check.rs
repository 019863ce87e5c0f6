//! Check that a group keeps its majority when its voters change.
//!
//! The old voters commit a change, and the new ones have to carry on. If three become two, and one
//! of the two has just died, the group is stuck for good. Neither the scheduler nor the leader's
//! timers know of a death at once, and a hibernating leader hears nothing at all. So the leader
//! holds the request, sends a heartbeat, and proposes the change only when a majority of the new
//! voters has answered that very heartbeat.

use bytes::Bytes;
use kiva_base::RegionError;
use kiva_raft::{MembershipChange, NodeId, Round, Term};

use super::PeerFsm;
use crate::command::ChangePeers;
use crate::flaw::StoreFlaw;
use crate::message::{AdminCommand, AdminRequest};
use crate::options::Options;

/// Membership change that waits for the answers of its voters.
pub(super) struct VoterCheck {
    request: AdminRequest,
    /// Voters after the change.
    voters: Vec<NodeId>,
    term: Term,
    /// Round of the heartbeat that they have to answer.
    round: Round,
    /// Tick of the request.
    since: u64,
}

impl PeerFsm {
    /// Executes a request, or holds it back if it changes the voters.
    pub(super) fn check_voters(&mut self, request: AdminRequest) {
        let Some(voters) = self.voters_after(&request) else { return self.execute_admin(request) };
        let Some(round) = self.node.request_heartbeat() else {
            return request.refuse(self.not_leader());
        };
        let term = self.node.term();
        let since = self.clock.ticks;
        self.voter_check = Some(Box::new(VoterCheck { request, voters, term, round, since }));
    }

    /// Executes the held request if enough voters have answered, and refuses it after an election
    /// timeout.
    pub(super) fn advance_voter_check(&mut self, options: &Options) {
        let Some(check) = &self.voter_check else { return };
        if !self.node.is_leader() || self.node.term() != check.term {
            return self.cancel_voter_check(self.not_leader());
        }
        // A peer that is added as a voter cannot answer before it is a member.
        let is_alive = |voter: &&NodeId| {
            self.node.has_answered(**voter, check.round)
                || !self.node.membership().is_member(**voter)
        };
        let alive = check.voters.iter().filter(is_alive).count();
        let voters = check.voters.len();
        if alive > voters / 2 || self.flaws.has(StoreFlaw::VotersUnchecked) {
            if let Some(check) = self.voter_check.take() {
                self.execute_admin(check.request);
            }
        } else if self.clock.ticks >= check.since + u64::from(options.election_ticks) {
            self.cancel_voter_check(RegionError::Other(format!(
                "the change would leave region {} without a majority: only {alive} of its {voters} \
                 voters would be alive",
                self.region
            )));
        }
    }

    /// Refuses the held request, if there is one.
    pub(super) fn cancel_voter_check(&mut self, refusal: RegionError) {
        if let Some(check) = self.voter_check.take() {
            check.request.refuse(refusal);
        }
    }

    /// Returns the voters after a request; `None` if they stay, or if it is refused anyway.
    fn voters_after(&self, request: &AdminRequest) -> Option<Vec<NodeId>> {
        let AdminCommand::ChangePeers(changes) = &request.command else { return None };
        if request.epoch != self.epoch() || self.removes_leader(changes) {
            return None;
        }
        let changes = ChangePeers { conf_ver: request.epoch.conf_ver, changes: changes.clone() };
        let before = self.node.membership();
        let after = before.changed(&MembershipChange::new(changes.to_raft(), Bytes::new())).ok()?;
        (after.voters() != before.voters()).then(|| after.voters().to_vec())
    }
}
