//! Reads of all regions that a store leads, in one request and without waking them.
//!
//! They only tell where there is nothing to find. Change feeds and garbage collection send their
//! usual requests to the other ranges, so a store leaves out whatever is in doubt.

use std::sync::Arc;

use kiva_api::store::{FindQuietRanges, ScanLock};
use kiva_base::{Feature, Key, KeyRange, RangeSet, Timestamp};
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::LeadersView;

use super::Executor;
use crate::admission::AdmissionClass;
use crate::command::CommandContext;
use crate::error::Error;
use crate::knobs::QUIET_RANGES_SIZE_MAX;

impl Executor {
    /// Returns the encoded ranges that have no locks, or no changes, up to a timestamp.
    pub async fn find_quiet_ranges(&self, request: FindQuietRanges) -> Result<RangeSet, Error> {
        let FindQuietRanges { range, until, after, seen_at } = request;
        let range = self.txn_range(&Key(range.start().clone()), &Key(range.end().clone()));
        let Some(range) = range.filter(|_| self.cluster_version().allows(Feature::RollCalls))
        else {
            return Ok(RangeSet::default());
        };
        let ctx = CommandContext::default();
        let _admitted = self.shared.admit(&ctx, AdmissionClass::LongRead, 0).await?;
        let manager = &self.shared.concurrency;
        manager.future_ts().check(until).await?;
        // In the order of any read: max-ts, writes in flight, in-memory locks, and the snapshot.
        manager.max_ts().raise(until);
        let is_wanted = |info: &PeerInfo| {
            let region = &info.region;
            info.flashback.is_none()
                && manager.in_flight().oldest_start_ts(&region.range) > until
                && (after.is_some() || manager.memory_locks_in(region.id, &region.range).is_empty())
        };
        let view = self.router().leaders_view(&range, is_wanted).await;
        let executor = self.clone();
        let select = move || {
            let is_quiet = |info: &&Arc<PeerInfo>| match after {
                Some(after) => executor.is_unchanged(info, after, until, seen_at),
                None => has_no_locks(&view, &info.region.range, until),
            };
            let quiet = view.leaders.iter().filter(is_quiet);
            within_size(quiet.map(|info| info.region.range.intersect(&range)))
        };
        Ok(self.run_blocking(select).await?)
    }

    /// Advances the safe timestamps of the hibernating regions that this store leads. `fresh` comes
    /// from the scheduler.
    pub async fn advance_idle_safe_ts(&self, fresh: Timestamp) {
        self.router().advance_idle_safe_ts(|| self.shared.concurrency.idle_safe_ts(fresh)).await;
    }

    /// Returns true if a scan of changes would find nothing in a region. The memory tells, as it
    /// does for [that scan](crate::changes).
    fn is_unchanged(
        &self,
        info: &PeerInfo,
        after: Timestamp,
        until: Timestamp,
        seen_at: Timestamp,
    ) -> bool {
        let manager = &self.shared.concurrency;
        let region = &info.region;
        let recent = manager.recent_commits();
        recent.watch(region.id, manager.max_ts().get());
        let locks = manager.lock_keys(region.id, region.epoch.version, until);
        locks.is_some_and(|locks| locks.is_empty())
            && recent.is_unchanged(region.id, after, until)
            && manager.late_imports().missed(&region.range, after, seen_at).is_none()
            && after >= self.router().gc_watermark().get()
    }
}

/// Returns true if a region can be read, and has no lock that started at or before `until`.
fn has_no_locks(view: &LeadersView, region: &KeyRange, until: Timestamp) -> bool {
    let (start, end) = Default::default();
    let request = ScanLock { max_version: until, start, end, limit: 1 };
    kiva_txn::scan_lock(&*view.snapshot, &request, region).is_ok_and(|locks| locks.is_empty())
}

/// Collects as many ranges as fit into a response.
fn within_size(ranges: impl Iterator<Item = KeyRange>) -> RangeSet {
    let mut size = 0;
    let fits = |range: &KeyRange| {
        size += range.start().len() + range.end().len();
        !QUIET_RANGES_SIZE_MAX.is_exceeded(size)
    };
    ranges.take_while(fits).collect()
}
