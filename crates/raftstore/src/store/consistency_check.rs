//! Schedules the consistency checks of a loop's regions. See [`crate::consistency_check`].

use kiva_base::Timestamp;

use super::StoreLoop;
use crate::consistency_check::ConsistencyMsg;
use crate::limits::EXPIRY_MARGIN_MS;
use crate::peer::PeerFsm;
use crate::transport::Envelope;

impl StoreLoop {
    /// Advances the timer by `ticks`. Returns true if a check is due, which needs a fresh
    /// timestamp.
    pub(super) fn is_consistency_check_due(&mut self, ticks: u32) -> bool {
        self.ticks_until_check = self.ticks_until_check.saturating_sub(ticks.into());
        self.ticks_until_check == 0
    }

    /// Checks the next region led by this store, if a check is due.
    pub(super) fn check_next_region(&mut self, fresh: Timestamp) {
        if self.ticks_until_check > 0 {
            return;
        }
        self.ticks_until_check = self.options.consistency_check_ticks;
        let next = self.peers.next(self.last_checked, PeerFsm::is_comparable);
        let Some(region) = next else { return };
        self.last_checked = Some(region);
        if let Some(peer) = self.peer_for_update(region) {
            peer.start_consistency_check(fresh.physical_ms() + EXPIRY_MARGIN_MS);
        }
    }

    /// Handles a message of a member about its data.
    pub(super) fn on_consistency_message(&mut self, envelope: &Envelope, message: &ConsistencyMsg) {
        let Envelope { region, from, to, .. } = envelope;
        let peer = self.peers.get_mut(region).filter(|it| it.peer().id == to.id);
        let Some(peer) = peer.filter(|it| !it.is_destroying()) else { return };
        peer.on_consistency_message(*from, message, &self.regions.tally, &mut self.out);
        if peer.has_unfit_member() {
            self.peer_for_update(*region);
        }
    }
}
