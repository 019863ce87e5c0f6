//! Imports and range deletions, among the transactions on the same keys.

use std::time::Duration;

use kiva_base::Timestamp;
use kiva_client::ReadFrom;

use super::SwarmFeature::{Imports, RangeDeletions};
use super::{SwarmClient, key};
use crate::check::log_replay::ObservedBulkChange;
use crate::workload::OpError;
use crate::workload::backup::BulkRequest;

/// TTL of GC barriers. Simulated ones do not expire.
const HOLD: Duration = Duration::from_secs(1);

impl SwarmClient {
    pub(super) async fn change_ranges(&mut self) {
        // Imports without an answer, each of which still holds its barrier.
        let mut unknown = Vec::new();
        while !self.shared.is_stopped() && (self.has(Imports) || self.has(RangeDeletions)) {
            if !self.has(RangeDeletions) || self.sometimes(Imports, 60) {
                unknown.extend(self.import().await);
            } else {
                self.pause(700).await;
                let keys = self.shared.draw_keys(&mut self.client.rng);
                let _ = self.request(BulkRequest::Delete(key(keys.start)..key(keys.end))).await;
            }
            let _ = self.read_all(ReadFrom::Leader).await;
            let log = self.shared.log.clone();
            for ts in unknown.extract_if(.., |ts| log.has_version(*ts)) {
                self.release(ts).await;
            }
        }
    }

    /// Imports some keys. Returns the timestamp if that may still happen.
    async fn import(&mut self) -> Option<Timestamp> {
        // Taken in advance and held by a barrier, as TiDB does.
        let ts = self.cluster.timestamp().await.ok()?;
        self.cluster.scheduler().set_gc_barrier(&ts.to_string(), ts, HOLD).await.ok()?;
        self.pause(400).await;
        let keys = self.shared.draw_keys(&mut self.client.rng).map(key).collect();
        let value = self.shared.draw_value(&mut self.client.rng);
        if self.request(BulkRequest::Import(ts, keys, value)).await == Err(OpError::Unknown) {
            return Some(ts);
        }
        self.release(ts).await;
        None
    }

    async fn release(&self, ts: Timestamp) {
        // A barrier that stays only ends garbage collection in this run.
        let _ = self.cluster.scheduler().remove_gc_barrier(&ts.to_string()).await;
    }

    async fn request(&self, request: BulkRequest) -> Result<(), OpError> {
        let all = (0..self.shared.features.keys).map(key);
        let (keys, import) = match &request {
            BulkRequest::Import(ts, keys, value) => (keys.clone(), Some((*ts, value.clone()))),
            BulkRequest::Delete(range) => (all.filter(|key| range.contains(key)).collect(), None),
        };
        let begin = self.shared.log.event();
        let result = self.client.kv.change_range(request).await;
        let acknowledged = result.is_ok().then(|| self.shared.log.event());
        let change = ObservedBulkChange { keys, import, begin, acknowledged };
        self.shared.lock().observed.bulk_changes.push(change);
        result
    }
}
