//! Changes that bypass transactions, among the transactions on the same keys.

use std::ops::Range;

use kiva_base::{Key, Timestamp};
use kiva_client::ReadFrom;

use super::SwarmFeature::{DestroyedRanges, Flashbacks, Imports, RangeDeletions};
use super::{HOLD, SwarmClient, key};
use crate::check::Value;
use crate::check::log_replay::{ObservedBulkChange, ObservedFlashback};
use crate::workload::OpError;

/// Distance from the scheduler's timestamps at which no store calculates a commit timestamp. An
/// import at that of a concurrent commit would replace its record.
const IMPORT_TS_OFFSET: u64 = 100_000;

/// Change that bypasses transactions.
#[derive(Clone, Debug)]
pub enum BulkRequest {
    /// Import of sorted keys of one region at a timestamp, with one value.
    Import(Timestamp, Vec<Key>, Value),
    /// Deletion of keys of one region with their history.
    Delete(Range<Key>),
    /// The same on each store by itself.
    Destroy(Range<Key>),
    /// Preparation of all regions of a range for a flashback, or its commit at a timestamp.
    Flashback(kiva_kv::Flashback, Option<Timestamp>),
}

impl SwarmClient {
    pub(super) async fn change_ranges(&mut self) {
        let mut kinds = vec![Imports, Imports, RangeDeletions, DestroyedRanges, Flashbacks];
        kinds.retain(|kind| self.has(*kind));
        // Imports without an answer, each of which still holds its barrier.
        let mut unknown = Vec::new();
        while !self.shared.is_stopped() {
            match self.client.rng.choose(&kinds) {
                Some(Imports) => unknown.extend(self.import().await),
                Some(RangeDeletions) => self.delete_range().await,
                Some(DestroyedRanges) => self.drop_keys().await,
                Some(_) => self.flash_back().await,
                None => return,
            }
            let _ = self.read_all(ReadFrom::Leader).await;
            let log = self.shared.log.clone();
            // An import takes several entries, and a late one could outlive the delete above it.
            let has_ended = |(ts, keys): &mut (Timestamp, Vec<Key>)| {
                keys.iter().all(|key| log.has_version(key, *ts))
            };
            for (ts, _) in unknown.extract_if(.., has_ended) {
                self.release(ts).await;
            }
        }
    }

    /// Imports some keys. Returns the timestamp and the keys if that may still happen.
    async fn import(&mut self) -> Option<(Timestamp, Vec<Key>)> {
        let ts = self.hold_timestamp(IMPORT_TS_OFFSET).await?;
        self.pause(400).await;
        let keys = Vec::from_iter(self.shared.draw_keys(&mut self.client.rng).map(key));
        let value = self.shared.draw_value(&mut self.client.rng);
        let request = BulkRequest::Import(ts, keys.clone(), value.clone());
        if self.request(request, keys.clone(), Some((ts, value))).await == Err(OpError::Unknown) {
            return Some((ts, keys));
        }
        self.release(ts).await;
        None
    }

    async fn delete_range(&mut self) {
        self.pause(700).await;
        let keys = self.shared.draw_keys(&mut self.client.rng);
        let request = BulkRequest::Delete(key(keys.start)..key(keys.end));
        let _ = self.request(request, keys.map(key).collect(), None).await;
    }

    /// Resets all keys to an earlier state. Once begun, that has to be finished.
    async fn flash_back(&mut self) {
        self.pause(2_000).await;
        let Some(version) = self.hold_timestamp(0).await else { return };
        self.pause(1_000).await;
        let start_ts = self.wait_for_timestamp().await;
        let flashback = kiva_kv::Flashback {
            start: key(0),
            end: key(self.shared.features.keys()),
            version,
            start_ts,
        };
        let send = |commit_ts| {
            self.client.kv.change_range(BulkRequest::Flashback(flashback.clone(), commit_ts))
        };
        self.client.retry(|| send(None)).await;
        let prepared = self.shared.log.event();
        let commit_ts = self.wait_for_timestamp().await;
        self.client.retry(|| send(Some(commit_ts))).await;
        let observed = ObservedFlashback { version, start_ts, commit_ts, prepared };
        self.shared.lock().observed.flashbacks.push(observed);
        self.shared.note([Flashbacks], &self.shared.keys());
        self.release(version).await;
    }

    pub(super) async fn wait_for_timestamp(&self) -> Timestamp {
        let timestamp = async || self.cluster.timestamp().await.map_err(|_| OpError::Refused);
        self.client.retry(timestamp).await
    }

    /// Takes a timestamp in advance, less the offset, and holds it by a barrier, as TiDB does.
    async fn hold_timestamp(&self, offset: u64) -> Option<Timestamp> {
        let ts = Timestamp(self.cluster.timestamp().await.ok()?.0 - offset);
        self.cluster.scheduler().set_gc_barrier(&ts.to_string(), ts, HOLD).await.ok()?;
        Some(ts)
    }

    async fn release(&self, ts: Timestamp) {
        // A barrier that stays only ends garbage collection in this run.
        let _ = self.cluster.scheduler().remove_gc_barrier(&ts.to_string()).await;
    }

    async fn request(
        &self,
        request: BulkRequest,
        keys: Vec<Key>,
        import: Option<(Timestamp, Value)>,
    ) -> Result<(), OpError> {
        let begin = self.shared.log.event();
        let result = self.client.kv.change_range(request).await;
        let acknowledged = result.is_ok().then(|| self.shared.log.event());
        if result.is_ok() {
            self.shared.note([if import.is_some() { Imports } else { RangeDeletions }], &keys);
        }
        let change = ObservedBulkChange { keys, import, begin, acknowledged };
        self.shared.lock().observed.bulk_changes.push(change);
        result
    }
}
