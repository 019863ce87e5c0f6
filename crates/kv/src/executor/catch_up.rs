//! Waits for lagging replicas, before their store deletes data without a log entry.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use kiva_base::clock::with_timeout;
use kiva_base::{KeyRange, RegionError};
use kiva_raftstore::read_delegate::PeerInfo;

use super::Executor;
use crate::knobs::CATCH_UPS_AT_ONCE;
use crate::limits::{CATCH_UP_PAUSE, CATCH_UP_SILENCE_MAX, CATCH_UP_TIMEOUT};

impl Executor {
    /// Returns true once a replica has applied all that its group has acknowledged so far, and
    /// false if that takes too long.
    pub(crate) async fn catch_up(&self, peer: &PeerInfo) -> bool {
        let applied = with_timeout(self.clock(), CATCH_UP_TIMEOUT, self.router().catch_up(peer));
        applied.await == Some(Ok(()))
    }

    /// Waits in this way for all replicas in an encoded range, through elections and splits.
    pub(crate) async fn catch_up_range(&self, range: &KeyRange) -> Result<(), RegionError> {
        let identity = |peer: &PeerInfo| (peer.peer.id, peer.region.epoch.version);
        let mut current = BTreeSet::new();
        let mut last_success = self.clock().now();
        loop {
            let mut lagging = self.router().regions();
            lagging.retain(|peer| {
                let has_keys = !peer.region.peers.is_empty() && peer.region.range.overlaps(range);
                has_keys && !current.contains(&identity(peer))
            });
            let expected = current.len() + lagging.len();
            for peers in lagging.chunks(CATCH_UPS_AT_ONCE.cap(lagging.len()).max(1)) {
                let results = join_all(peers.iter().map(|peer| self.catch_up(peer))).await;
                for (peer, _) in peers.iter().zip(results).filter(|(_, is_current)| *is_current) {
                    current.insert(identity(peer));
                    last_success = self.clock().now();
                }
                if self.clock().now().since(last_success) > CATCH_UP_SILENCE_MAX {
                    let region = peers[0].region.id;
                    let reason = format!("region {region} lags here, or has no leader: try again");
                    return Err(RegionError::ServerIsBusy { reason });
                }
            }
            if current.len() == expected {
                return Ok(());
            }
            self.clock().sleep(CATCH_UP_PAUSE).await;
        }
    }
}
