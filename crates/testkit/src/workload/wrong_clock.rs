//! Clients whose clocks are ahead, and that derive timestamps from them.

use std::ops::Range;
use std::time::Duration;

use kiva_base::clock::with_timeout;
use kiva_base::{Key, Timestamp};
use kiva_client::{Client, ReadFrom};

use super::WorkloadClient;
use crate::sim::Probability;

/// Powers of two of a clock's lead in milliseconds: from one that no store notices, over one that
/// is held, to one that is refused.
const LEAD_BITS: Range<u64> = 0..15;
/// Time after which a reader gives up, so that held reads do not slow the workload down.
const PATIENCE: Duration = Duration::from_millis(50);

impl WorkloadClient {
    /// Returns a timestamp from a clock that is ahead of the scheduler's.
    pub(super) async fn timestamp_ahead(&mut self, client: &Client) -> Option<Timestamp> {
        let lead_ms = 1 << self.rng.number(LEAD_BITS);
        let now = client.timestamp().await.ok()?;
        Some(Timestamp::new(now.physical_ms() + lead_ms, 0))
    }

    /// Reads a key in the future. That must harm no other client, whatever it returns.
    pub(super) async fn read_ahead(&mut self, client: &Client, key: Key) {
        let Some(ahead) = self.timestamp_ahead(client).await else { return };
        let asks_follower = self.rng.happens(Probability::percent(20));
        let from = if asks_follower { ReadFrom::AnyReplica } else { ReadFrom::Leader };
        let snapshot = client.snapshot(ahead).with_read_from(from);
        with_timeout(&*self.clock, PATIENCE, snapshot.get(key)).await;
    }
}
