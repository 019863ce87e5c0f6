//! Pages of the versions that were committed in an interval, in key order.

use std::sync::Arc;

use kiva_api::store::{ChangePage, KeyVersion, RangeChange, ScanChanges, VersionPosition};
use kiva_base::{Key, KeyRange, Timestamp};

use super::FeedError;
use crate::Client;
use crate::error::TxnReadError;
use crate::limits::{CALL_TIMEOUT, CHANGE_PAGE_SIZE};
use crate::region_cache::Route;
use crate::region_request::{ClientCore, RetryPolicy, RouteLookup};
use crate::resolver::resolve_or_wait;

impl Client {
    /// Returns a scan of all versions in `range` that were committed in `(after, until]`. `until`
    /// must not lie in the future, as for a [snapshot](Client::snapshot).
    ///
    /// Unlike a [feed](Client::watch) it reads the range once however much has changed, because it
    /// does not sort by time. It does not include [range changes](Client::range_changes).
    pub fn scan_changes(&self, range: KeyRange, after: Timestamp, until: Timestamp) -> ChangeScan {
        let first = first_request(&self.core, &range);
        let rest = first.map(|first| ScanChanges { after, until, seen_at: after, ..first });
        ChangeScan { core: self.core.clone(), rest }
    }

    /// Returns the bulk imports and range deletions within `range` that end at or after `since`;
    /// `None` if the cluster is too old to record them. Data that was read before the end of such a
    /// change has to be read again. One of them may be a [gap](RangeChange::is_gap).
    pub async fn range_changes(
        &self,
        range: &KeyRange,
        since: Timestamp,
    ) -> Result<Option<Vec<RangeChange>>, FeedError> {
        let journal = self.scheduler().call(|port| port.range_changes(since)).await?;
        let Some(journal) = journal else { return Ok(None) };
        if since < journal.safe_point {
            return Err(FeedError::TooOld { after: since });
        }
        let clip = |change: RangeChange| {
            let range = self.core.txn.user_range(&change.range)?.intersect(range);
            (!range.is_empty()).then_some(RangeChange { range, ..change })
        };
        Ok(Some(journal.changes.into_iter().filter_map(clip).collect()))
    }
}

/// Scan of the versions of an interval: by key, and newest first within a key.
pub struct ChangeScan {
    core: Arc<ClientCore>,
    /// Request for the next page.
    rest: Option<ScanChanges>,
}

impl ChangeScan {
    /// Adds the replaced value to each version.
    #[must_use]
    pub fn with_old_values(mut self) -> Self {
        if let Some(request) = &mut self.rest {
            request.with_old_values = true;
        }
        self
    }

    /// Keeps stores from refusing the scan after an import, for callers that handle
    /// [range changes](Client::range_changes).
    #[must_use]
    pub fn without_import_check(mut self) -> Self {
        if let Some(request) = &mut self.rest {
            request.seen_at = Timestamp::MAX;
        }
        self
    }

    /// Returns the next versions, about a mebibyte at most and at least one; `None` at the end.
    /// After an error, or if the future is dropped, the next call continues at the same position.
    pub async fn next(&mut self) -> Result<Option<Vec<KeyVersion>>, TxnReadError> {
        while let Some(request) = &self.rest {
            let (versions, rest) = read_page(&self.core, request).await?;
            self.rest = rest;
            if !versions.is_empty() {
                return Ok(Some(versions));
            }
        }
        Ok(None)
    }
}

/// Returns a request for a range of user keys and an empty interval; `None` if the range is empty.
pub(super) fn first_request(core: &ClientCore, range: &KeyRange) -> Option<ScanChanges> {
    let (start, end) = core.txn.wire_range(range);
    (!range.is_empty()).then_some(ScanChanges {
        start: VersionPosition::first_of(Key(start)),
        end: Key(end),
        after: Timestamp::ZERO,
        until: Timestamp::ZERO,
        seen_at: Timestamp::ZERO,
        page_size: CHANGE_PAGE_SIZE,
        with_old_values: false,
    })
}

/// Reads one page, after resolving its locks. Returns its versions with user keys, and the request
/// for the next page unless the range is finished.
pub(super) async fn read_page(
    core: &Arc<ClientCore>,
    request: &ScanChanges,
) -> Result<(Vec<KeyVersion>, Option<ScanChanges>), TxnReadError> {
    let boundary = core.txn.boundary(&request.start.key.0);
    let mut retry = core.retry_state(core.timeout);
    loop {
        let route = core.route(RouteLookup::Key(&boundary), &mut retry).await?;
        let context = route.leader_context(&core.txn, &retry);
        let began = core.clock.now();
        let timeout = CALL_TIMEOUT.min(retry.backoff.remaining(began));
        let result = core.stores.scan_changes(&route.store, &context, request, timeout).await;
        core.note_answer(&result, began + timeout, &mut retry);
        match result {
            Ok(Ok(ChangePage::Versions { mut versions, next })) => {
                for version in &mut versions {
                    version.key = core.txn.user(std::mem::take(&mut version.key.0))?;
                }
                let rest = next.map(|start| ScanChanges { start, ..request.clone() });
                return Ok((versions, rest.or_else(|| past_region(core, request, &route))));
            }
            Ok(Ok(ChangePage::Locked(locks))) => {
                resolve_or_wait(core, locks, request.until, &mut retry).await?;
            }
            Ok(Err(refusal)) => return Err(TxnReadError::from_key_error(refusal)),
            Err(error) => core.handle_error(&route, error, RetryPolicy::Always, &mut retry).await?,
        }
    }
}

/// Returns the part of a request behind a region, if there is one.
fn past_region(core: &ClientCore, request: &ScanChanges, route: &Route) -> Option<ScanChanges> {
    let start = Key(core.txn.first_wire(route.region.range.end()));
    let is_inside = !start.0.is_empty() && (request.end.0.is_empty() || start < request.end);
    is_inside.then(|| ScanChanges { start: VersionPosition::first_of(start), ..request.clone() })
}
