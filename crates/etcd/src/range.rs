//! Range requests: limit, count, filters and order.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use crate::error::{EtcdError, EtcdResult};
use crate::keys::{span, successor};
use crate::limits::{CACHED_COUNTS_MAX, RESPONSE_SIZE_MAX};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{KeyValue, RangeRequest, RangeResponse, ResponseHeader};
use crate::records::size_of;
use crate::view::{MvccView, VersionVisitor};

/// Numbers of keys by revision, start and end.
type RangeCounts = BTreeMap<(i64, Bytes, Bytes), i64>;

/// Cache of the number of keys that remain after a page of a list.
///
/// Every page has to state that number. Without the cache each would scan all following ones.
#[derive(Default)]
pub struct CountCache(Mutex<RangeCounts>);

impl CountCache {
    fn counts(&self) -> MutexGuard<'_, RangeCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MvccView {
    /// Executes a range request.
    pub fn range(
        &self,
        request: &RangeRequest,
        cache: Option<&CountCache>,
    ) -> EtcdResult<RangeResponse> {
        let revision = self.readable(request.revision)?;
        let RangeRequest { key, range_end, .. } = request;
        let cache =
            cache.filter(|_| !range_end.is_empty() && request.limit > 0 && is_plain(request));
        let count =
            cache.and_then(|it| it.counts().remove(&(revision, key.clone(), range_end.clone())));
        let response =
            collect(request, self.state.revision, count, |visit| match range_end.is_empty() {
                true => self.get(key, revision)?.map(visit).transpose().map(drop),
                false => self.scan(&span(key, range_end), revision, visit),
            })?;
        if let (Some(cache), Some(last), true) = (cache, response.kvs.last(), response.more) {
            let next_page = (revision, successor(&last.key), Bytes::copy_from_slice(range_end));
            let mut counts = cache.counts();
            if counts.len() >= CACHED_COUNTS_MAX {
                counts.pop_first();
            }
            counts.insert(next_page, response.count - response.kvs.len() as i64);
        }
        Ok(response)
    }
}

/// Returns a header with a revision only, as within a transaction.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

/// Builds a response from the versions that `scan` visits. With a known `count` the scan ends at
/// the limit.
pub(crate) fn collect(
    request: &RangeRequest,
    revision: i64,
    count: Option<i64>,
    scan: impl FnOnce(VersionVisitor<'_>) -> EtcdResult<()>,
) -> EtcdResult<RangeResponse> {
    let limit = usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX);
    let is_sorted = is_in_key_order(request);
    let needs_values = !request.keys_only || request.sort_target() == SortTarget::Value;
    let keep_first = |kvs: &mut Vec<KeyValue>| {
        if !is_sorted {
            kvs.sort_by(|one, other| compare(request, one, other));
        }
        kvs.truncate(limit);
    };
    let (mut kvs, mut seen, mut matching, mut size) = (Vec::new(), 0, 0, 0);
    scan(&mut |mut version| {
        seen += 1;
        if request.count_only || !passes_filters(request, &version) {
            return Ok(true);
        }
        matching += 1;
        if is_sorted && kvs.len() == limit {
            return Ok(count.is_none());
        }
        if !needs_values {
            // A slice of the key would keep the block with the value in memory.
            (version.key, version.value) = (Bytes::copy_from_slice(&version.key), Bytes::new());
        }
        size += size_of(&version);
        kvs.push(version);
        if kvs.len() / 2 > limit {
            keep_first(&mut kvs);
            size = kvs.iter().map(size_of).sum();
        }
        if size > RESPONSE_SIZE_MAX as i64 { Err(EtcdError::RESPONSE_TOO_LARGE) } else { Ok(true) }
    })?;
    keep_first(&mut kvs);
    if request.keys_only {
        kvs.iter_mut().for_each(|version| version.value = Bytes::new());
    }
    Ok(RangeResponse {
        header: header(revision),
        more: matching > kvs.len(),
        count: count.unwrap_or(seen),
        kvs,
    })
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Returns true for a request without filters, in key order.
fn is_plain(it: &RangeRequest) -> bool {
    is_in_key_order(it)
        && [
            it.min_mod_revision,
            it.max_mod_revision,
            it.min_create_revision,
            it.max_create_revision,
        ] == [0; 4]
}

fn passes_filters(request: &RangeRequest, version: &KeyValue) -> bool {
    let within = |min, revision, max| min <= revision && (max == 0 || revision <= max);
    within(request.min_mod_revision, version.mod_revision, request.max_mod_revision)
        && within(request.min_create_revision, version.create_revision, request.max_create_revision)
}

fn compare(request: &RangeRequest, one: &KeyValue, other: &KeyValue) -> Ordering {
    let ascending = match request.sort_target() {
        SortTarget::Key => one.key.cmp(&other.key),
        SortTarget::Version => one.version.cmp(&other.version),
        SortTarget::Create => one.create_revision.cmp(&other.create_revision),
        SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
        SortTarget::Value => one.value.cmp(&other.value),
    };
    if request.sort_order() == SortOrder::Descend { ascending.reverse() } else { ascending }
}
