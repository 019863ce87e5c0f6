//! Work per store instead of per region: stores tell which ranges need no request of their own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use kiva_api::store::FindQuietRanges;
use kiva_base::{KeyRange, RangeSet};

use crate::knobs::REGIONS_PAGE;
use crate::limits::{QUIET_REGIONS_PER_REQUEST, REPLICA_TIMEOUT};
use crate::region_cache::Route;
use crate::region_request::{ClientCore, ClientRequestError, RetryState, RouteLookup};
use crate::rpc::{CallError, RegionInfo, StoreInfo};

/// Parts of a range that need a request.
pub(crate) struct BusyRanges {
    /// Ranges of transactional keys in wire form, ascending. Each is one region as far as the
    /// client knows.
    pub(crate) ranges: Vec<KeyRange>,
    /// Number of all regions in the range.
    regions: usize,
}

impl BusyRanges {
    /// Returns the load of finding and reading them, in requests.
    pub(crate) fn cost(&self) -> usize {
        self.ranges.len() + self.regions / QUIET_REGIONS_PER_REQUEST
    }
}

impl ClientCore {
    /// Asks the leaders of a range for its quiet parts, and returns the others.
    pub(crate) async fn busy_ranges(
        &self,
        request: &FindQuietRanges,
    ) -> Result<BusyRanges, ClientRequestError> {
        self.busy_ranges_of(request, std::slice::from_ref(&request.range)).await
    }

    /// The same if only some ascending parts of the range matter. The regions between them are not
    /// looked up, so a busy range may reach into those.
    pub(crate) async fn busy_ranges_of(
        &self,
        request: &FindQuietRanges,
        mut parts: &[KeyRange],
    ) -> Result<BusyRanges, ClientRequestError> {
        let mut routes = Vec::new();
        while let [part, rest @ ..] = parts {
            routes.extend(self.routes(part).await?);
            let last = &routes.last().expect("every range has a region").region.range;
            let end = self.txn.first_wire(last.end());
            let is_routed =
                |it: &KeyRange| end.is_empty() || !it.end().is_empty() && *it.end() <= end;
            parts = &rest[rest.partition_point(is_routed)..];
        }
        routes.dedup_by(|next, last| Arc::ptr_eq(next, last));
        let stores = BTreeMap::from_iter(routes.iter().map(|route| (route.store.id, &route.store)));
        // With one region on each store, their answers would only add a round trip.
        let asked = stores.values().filter(|_| routes.len() > stores.len());
        let answers = join_all(asked.map(|store| self.quiet_ranges(store, request))).await;
        let quiet = answers.iter().flat_map(RangeSet::ranges).map(|it| self.wire_keys_of(it));
        let busy = RangeSet::from_iter([request.range.clone()]).without(&quiet.collect());
        // Cut at the starts of regions only, which need not be adjacent if they are outdated.
        let starts = routes.iter().map(|route| self.txn.first_wire(route.region.range.start()));
        let starts = BTreeSet::from_iter(starts);
        let mut ranges = Vec::new();
        for mut rest in busy.ranges().iter().cloned() {
            for start in starts.range(rest.start().clone()..) {
                if !rest.contains(start) {
                    break;
                }
                if let Some((before, behind)) = rest.split_at(start) {
                    ranges.push(before);
                    rest = behind;
                }
            }
            ranges.push(rest);
        }
        Ok(BusyRanges { ranges, regions: routes.len() })
    }

    /// Returns the quiet ranges of a store; none if it does not answer.
    async fn quiet_ranges(&self, store: &Arc<StoreInfo>, request: &FindQuietRanges) -> RangeSet {
        if self.regions.is_unreachable(store.id, self.clock.now()) {
            return RangeSet::default();
        }
        let answer = self.stores.find_quiet_ranges(store, request, REPLICA_TIMEOUT).await;
        if let Err(CallError::Unsent(_) | CallError::Lost(_)) = answer {
            self.mark_unreachable(store);
        }
        answer.unwrap_or_default()
    }

    /// Converts a range of boundaries to the transactional keys in it.
    fn wire_keys_of(&self, stored: &KeyRange) -> KeyRange {
        let [start, end] = [stored.start(), stored.end()].map(|it| self.txn.first_wire(it));
        // The first key at or above a small boundary may be the empty one, which would be no bound.
        let has_keys = !end.is_empty() || stored.end().is_empty();
        KeyRange::new(start, end).filter(|_| has_keys).unwrap_or(KeyRange::EMPTY)
    }

    /// Returns the routes to all regions with keys of a range in wire form.
    async fn routes(&self, range: &KeyRange) -> Result<Vec<Arc<Route>>, ClientRequestError> {
        let end = self.txn.upper_boundary(range.end());
        let mut next = self.txn.boundary(range.start());
        let mut routes = Vec::new();
        // End of the last page of the scheduler, whose gaps are looked up one by one.
        let mut loaded_until = None::<Bytes>;
        let mut retry = self.retry_state(self.timeout);
        loop {
            let is_loaded = loaded_until.as_ref().is_some_and(|it| it.is_empty() || next < *it);
            if !is_loaded && self.regions.find(&next).is_none() {
                retry = self.retry_state(self.timeout);
                loaded_until = self.load_routes(&next, &end, &mut retry).await?;
            }
            let route = self.route(RouteLookup::Key(&next), &mut retry).await?;
            next = route.region.range.end().clone();
            routes.push(route);
            if next.is_empty() || !end.is_empty() && next >= end {
                return Ok(routes);
            }
        }
    }

    /// Caches the routes to the first regions between two boundaries, and returns their end.
    async fn load_routes(
        &self,
        start: &Bytes,
        end: &Bytes,
        retry: &mut RetryState,
    ) -> Result<Option<Bytes>, ClientRequestError> {
        let page = self
            .call_scheduler(retry, |it| {
                it.scan_regions(start.clone(), end.clone(), REGIONS_PAGE.get())
            })
            .await?;
        let loaded_until = page.last().map(|last| last.region.range.end().clone());
        let now = self.clock.now();
        let choose = |RegionInfo { region, leader }| {
            Some((self.regions.choose_peer(&region, leader, now, 0)?, region))
        };
        let page = Vec::from_iter(page.into_iter().filter_map(choose));
        let ids = BTreeSet::from_iter(page.iter().map(|(leader, _)| leader.store));
        let find = async |id| (id, self.store_if_known(id, retry).await);
        let stores = BTreeMap::from_iter(join_all(ids.into_iter().map(find)).await);
        for (leader, region) in page {
            if let Some(store) = stores[&leader.store].clone() {
                self.regions.insert(Arc::new(Route { region, leader, store }));
            }
        }
        Ok(loaded_until)
    }
}
