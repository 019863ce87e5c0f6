//! Entries in the range journal, without which no import, range deletion or salvage runs.

use std::pin::pin;

use bytes::Bytes;
use futures_util::future::select;
use kiva_api::store::RangeChange;
use kiva_base::clock::BoxFuture;
use kiva_base::{EncodedKey, Feature, KeyRange, Region, RegionError, Timestamp};

use crate::error::Error;
use crate::executor::Executor;

/// Connection to the range journal.
pub trait RangeJournalPort: Send + Sync {
    /// Begins a change if its `begin_ts` is zero, renews its lease, or finishes it. Returns its
    /// beginning, or the reason of a failure.
    fn record(
        &self,
        change: RangeChange,
        is_finished: bool,
    ) -> BoxFuture<'_, Result<Timestamp, String>>;
}

/// Returns a range with all transactional keys of a region. A bound that is none is left open.
pub fn keys_of(region: &Region) -> KeyRange {
    let decode = |bound: &Bytes| EncodedKey(bound.clone()).decode().unwrap_or_default().0;
    KeyRange::new(decode(region.range.start()), decode(region.range.end())).unwrap_or(KeyRange::ALL)
}

impl Executor {
    /// Runs `work`, which changes what reads of these transactional keys find from `commit_ts` on.
    pub(crate) async fn journaled(
        &self,
        range: Option<KeyRange>,
        commit_ts: Timestamp,
        work: impl Future<Output = Result<(), Error>>,
    ) -> Result<(), Error> {
        // Boxed, to keep the futures of all commands small.
        let work = Box::pin(work);
        let is_enabled = || self.cluster_version().allows(Feature::RangeJournal);
        let Some(range) = range.filter(|range| !range.is_empty()) else { return work.await };
        let journal = self.range_journal();
        let (begin_ts, end_ts) = Default::default();
        let mut change = RangeChange { range, commit_ts, begin_ts, end_ts };
        let result = if is_enabled() {
            change.begin_ts = journal.record(change.clone(), false).await.map_err(|error| {
                let reason = format!("cannot write the range journal: {error}");
                RegionError::ServerIsBusy { reason }
            })?;
            let renewals = async {
                loop {
                    self.clock().sleep(RangeChange::LEASE / 6).await;
                    // After a lapse the next renewal, or the end, makes readers copy the range
                    // again.
                    let _ = journal.record(change.clone(), false).await;
                }
            };
            select(work, pin!(renewals)).await.factor_first().0
        } else {
            work.await
        };
        // An upgrade may have begun the journal meanwhile, and its gap may be over.
        if !is_enabled() {
            return result;
        }
        // A write with an unknown outcome may still be applied, so its lease has to run out.
        let is_finished = !matches!(result, Err(Error::Unknown));
        // The client repeats a change whose end may not be recorded.
        let recorded = journal.record(change, is_finished).await;
        result.and(recorded.map(drop).map_err(|_| Error::Unknown))
    }
}
