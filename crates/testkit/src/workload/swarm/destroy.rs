//! Drops some of the keys, as TiDB drops a table.
//!
//! Transactions stop using them, their locks are resolved, and each store destroys its copy. Feeds,
//! backups and scans of all keys go on, and may find either state. A snapshot can bring keys back,
//! so TiDB repeats the request a day later. After that repetition no replica may have them.

use std::ops::Range;

use super::SwarmFeature::DestroyedRanges;
use super::{BulkRequest, SwarmClient, key};
use crate::check::log_replay::ObservedBulkChange;

impl SwarmClient {
    /// Returns the keys that are not dropped, and keeps them from being destroyed.
    pub(super) fn hold_live_keys(&self) -> Range<usize> {
        let live = self.shared.live();
        self.shared.lock().in_use.insert(self.client.number, live.clone());
        live
    }

    pub(super) fn release_live_keys(&self) {
        self.shared.lock().in_use.remove(&self.client.number);
    }

    /// Drops keys at either end. At least half of all stay.
    pub(super) async fn drop_keys(&mut self) {
        self.pause(3_000).await;
        let Range { start, end } = self.shared.live();
        let spare = end - start - self.shared.features.keys().div_ceil(2);
        if spare == 0 {
            return;
        }
        let count = 1 + self.client.rng.index(spare);
        let (dropped, live) = match self.client.rng.index(2) {
            0 => (start..start + count, start + count..end),
            _ => (end - count..end, start..end - count),
        };
        self.shared.lock().live = live.clone();
        while self.shared.lock().in_use.values().any(|known| *known != live) {
            self.pause(50).await;
        }
        let dropped_ts = self.wait_for_timestamp().await;
        while self.cluster.resolve_locks(dropped_ts).await.ok() != Some(dropped_ts) {
            self.pause(200).await;
        }
        self.shared.lock().destroyed.push(dropped.clone());
        self.destroy(dropped).await;
    }

    pub(super) async fn destroy_again(&self) {
        let destroyed = self.shared.lock().destroyed.clone();
        for numbers in destroyed {
            let begin = self.shared.log.event();
            self.destroy(numbers.clone()).await;
            let acknowledged = Some(self.shared.log.event());
            let keys = numbers.map(key).collect();
            let change = ObservedBulkChange { keys, import: None, begin, acknowledged };
            self.shared.lock().observed.bulk_changes.push(change);
        }
    }

    async fn destroy(&self, numbers: Range<usize>) {
        let keys = Vec::from_iter(numbers.clone().map(key));
        for key in &keys {
            self.shared.log.add_destruction(key);
        }
        let request = BulkRequest::Destroy(key(numbers.start)..key(numbers.end));
        self.client.retry(|| self.client.kv.change_range(request.clone())).await;
        self.shared.note([DestroyedRanges], &keys);
    }
}
