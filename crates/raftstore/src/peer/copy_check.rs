//! Check that a removal takes no key's last good copy.
//!
//! Damage stays unknown until something reads it, and the scrub takes a week. So the leader holds
//! the request, and reads its whole replica from the disk. If that fails, the removal is refused,
//! and the replica that stays can send a patch.

use kiva_base::{Peer, PeerRole, RegionError};
use kiva_raft::Index;

use super::PeerFsm;
use crate::command::PeerChange;
use crate::flaw::StoreFlaw;
use crate::message::{AdminCommand, AdminRequest, BackgroundTask, Outbox};
use crate::meta::node_id;
use crate::options::Options;

/// Removal that waits for the read.
pub(super) struct CopyCheck {
    pub(super) request: AdminRequest,
    is_reading: bool,
}

impl PeerFsm {
    /// Executes a request, or holds it back for its checks.
    pub(crate) fn admin(&mut self, request: AdminRequest) {
        let AdminCommand::ChangePeers(changes) = &request.command else {
            return self.execute_admin(request);
        };
        // The scheduler repeats a request until it sees its effect.
        if self.copy_check.is_some() || self.voter_check.is_some() {
            let reason = format!("region {} has another membership change pending", self.region);
            return request.refuse(RegionError::Other(reason));
        }
        if !self.node.is_leader() || request.epoch != self.epoch() || self.removes_leader(changes) {
            // It is refused there, with the right error.
            self.execute_admin(request);
        } else if let Err(refusal) = self.check_keeps_copies(changes) {
            request.refuse(refusal);
        } else if self.removes_copy(changes) {
            self.copy_check = Some(Box::new(CopyCheck { request, is_reading: false }));
        } else {
            self.check_voters(request);
        }
    }

    /// Starts the read for a held request.
    pub(super) fn advance_copy_check(&mut self, options: &Options, out: &mut Outbox) {
        let Some(check) = self.copy_check.as_mut().filter(|it| !it.is_reading) else { return };
        check.is_reading = true;
        if options.reads_before_removal && !self.flaws.has(StoreFlaw::RemovalWithoutRead) {
            out.tasks.push(BackgroundTask::ReadRegion(self.region));
        } else {
            self.on_region_read(true);
        }
    }

    /// Goes on with the held request, or refuses it.
    pub(crate) fn on_region_read(&mut self, is_intact: bool) {
        match self.copy_check.take() {
            Some(check) if is_intact => self.check_voters(check.request),
            Some(check) => check.request.refuse(self.keeps_replicas()),
            None => {}
        }
    }

    /// Refuses a removal while this leader is known to be unfit.
    pub(super) fn check_keeps_copies(&self, changes: &[PeerChange]) -> Result<(), RegionError> {
        if self.is_unfit(self.peer.id) && self.removes_copy(changes) {
            return Err(self.keeps_replicas());
        }
        Ok(())
    }

    /// Returns true if a replica that may have data is to be removed.
    fn removes_copy(&self, changes: &[PeerChange]) -> bool {
        let progress = self.node.status().progress;
        let is_empty_learner = |peer: &Peer| {
            let known = progress.iter().find(|it| it.id == node_id(peer.id));
            peer.role == PeerRole::Learner
                && known.is_some_and(|it| it.is_active && it.matched == Index::ZERO)
        };
        changes.iter().any(|it| matches!(it, PeerChange::Remove(peer) if !is_empty_learner(peer)))
    }

    fn keeps_replicas(&self) -> RegionError {
        let region = self.region;
        RegionError::Other(format!(
            "region {region} keeps its replicas until its damage is repaired"
        ))
    }
}
