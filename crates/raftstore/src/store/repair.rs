//! Passes damage and the messages of a [repair](crate::repair) to the peers of a loop.

use super::StoreLoop;
use crate::message::BackgroundTask;
use crate::repair::RepairMsg;
use crate::transport::Envelope;

impl StoreLoop {
    /// Tells the peers which keys and entries they have lost.
    pub(super) fn check_damage(&mut self) {
        for region in self.log.damaged_regions() {
            if self.peers.get(&region).is_some_and(|peer| !peer.missing_entries().is_empty())
                && let Some(peer) = self.peer_for_update(region)
            {
                peer.on_damaged_log();
            }
        }
        let lost = self.engine.lost_ranges();
        let damaged = self.regions.damaged(&lost);
        for region in std::mem::take(&mut self.damaged).union(&damaged) {
            // The others belong to other loops.
            if self.peers.get(region).is_some()
                && let Some(peer) = self.peer_for_update(*region)
            {
                peer.set_lost(&lost);
            }
        }
        if lost != self.lost && !lost.is_empty() {
            self.out.tasks.push(BackgroundTask::ClearUnownedDamage);
        }
        self.damaged = damaged;
        self.lost = lost;
    }

    pub(super) fn on_repair_message(&mut self, envelope: &Envelope, message: &RepairMsg) {
        let Envelope { region, to, .. } = envelope;
        if self.peers.get(region).is_some_and(|it| it.peer().id == to.id)
            && self.peer_for_update(*region).is_some()
            && let Some(peer) = self.peers.get_mut(region)
        {
            peer.on_repair_message(envelope, message, &mut self.out);
        }
    }
}
