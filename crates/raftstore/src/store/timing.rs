//! Changes of the election timeout while the store runs.

use std::time::Duration;

use super::StoreLoop;

impl StoreLoop {
    pub(super) fn set_election_timeout(&mut self, timeout: Duration) {
        let ticks = timeout.as_nanos().div_ceil(self.options.tick.as_nanos().max(1));
        let ticks = u16::try_from(ticks).unwrap_or(u16::MAX);
        self.options.election_ticks = self.election_ticks_min.max(ticks.into());
        for peer in self.peers.all_mut() {
            peer.set_election_ticks(self.options.election_ticks);
        }
    }
}
