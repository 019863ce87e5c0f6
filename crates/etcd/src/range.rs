//! Range requests: limit, count, filters and order.

mod encoded;
mod stream;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use kiva_base::{Order, successor};

use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::limits::{CACHED_COUNTS_MAX, ITEM_OVERHEAD, RESPONSE_SIZE_MAX, SHORT_LIST_SIZE};
use crate::pb::range_request::{SortOrder, SortTarget};
use crate::pb::{KeyValue, RangeRequest, RangeResponse, ResponseHeader};
use crate::records::{LATEST, encode_version, size_of};
use crate::validate::refuse_if;
use crate::view::{MvccView, VersionVisitor};
pub use encoded::EncodedList;
use encoded::StoredVersion;

/// Numbers of keys by revision, start and end.
type RangeCounts = BTreeMap<(i64, Bytes, Bytes), i64>;

/// Cache of the number of keys that remain after a page of a list.
///
/// Every page has to state that number. Without the cache each would scan all following ones.
#[derive(Default)]
pub(crate) struct CountCache(Mutex<RangeCounts>);

impl CountCache {
    /// Takes the number of keys that an earlier page has left to this one.
    fn take(&self, request: &RangeRequest, revision: i64) -> Option<i64> {
        self.counts().remove(&(revision, request.key.clone(), request.range_end.clone()))
    }

    /// Notes the number of keys after the last one of a page.
    fn add(&self, request: &RangeRequest, revision: i64, last: &[u8], rest: i64) {
        let next_page = (revision, successor(last), Bytes::copy_from_slice(&request.range_end));
        let mut counts = self.counts();
        if counts.len() >= CACHED_COUNTS_MAX {
            counts.pop_first();
        }
        counts.insert(next_page, rest);
    }

    fn counts(&self) -> MutexGuard<'_, RangeCounts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl MvccView {
    /// Executes a range request.
    pub fn range(&self, request: &RangeRequest) -> EtcdResult<RangeResponse> {
        let (revision, RangeRequest { key, range_end, .. }) =
            (self.readable(request.revision)?, request);
        collect(request, self.state.revision, |visit| {
            if range_end.is_empty() {
                self.get(key, revision)?.map(visit).transpose().map(drop)
            } else {
                self.scan(&span(key, range_end), revision, visit)
            }
        })
    }

    /// Returns true for a range with so little data that it need not queue behind long lists.
    pub(crate) fn is_short(&self, request: &RangeRequest) -> EtcdResult<bool> {
        if !self.is_latest(self.readable(request.revision)?) {
            return Ok(false);
        }
        let keys = span(&request.key, &request.range_end);
        let (mut stored, mut size) = (self.snapshot.iter(LATEST, &keys, Order::Forward), 0);
        while size <= SHORT_LIST_SIZE
            && let Some((key, version)) = stored.next()?
        {
            size += key.len() + version.len() + ITEM_OVERHEAD;
        }
        Ok(size <= SHORT_LIST_SIZE)
    }

    /// Executes a range request, for an encoded response. Current versions are not decoded.
    pub(crate) fn range_encoded(
        &self,
        request: &RangeRequest,
        cache: &CountCache,
        header: Option<ResponseHeader>,
    ) -> EtcdResult<EncodedList> {
        if !is_plain(request) {
            let mut response = self.range(request)?;
            let versions = response.kvs.drain(..).map(to_stored).collect();
            return Ok(EncodedList::new(versions, &RangeResponse { header, ..response }));
        }
        let (revision, limit) = (self.readable(request.revision)?, limit(request) as u64);
        let (known, keys) = (cache.take(request, revision), span(&request.key, &request.range_end));
        let (mut seen, mut versions, mut size) = (0, Vec::new(), 0);
        let mut add = |version: StoredVersion| {
            size += encoded::size_of(&version);
            versions.push(version);
            refuse_if(size > RESPONSE_SIZE_MAX - ITEM_OVERHEAD, EtcdError::RESPONSE_TOO_LARGE)
        };
        // Returns whether the next key is part of the response; `None` ends the scan.
        let mut wants_next = || {
            seen += 1;
            (seen <= limit || known.is_none()).then_some(seen <= limit)
        };
        if self.is_latest(revision) {
            let mut stored = self.snapshot.iter(LATEST, &keys, Order::Forward);
            while let Some(version) = stored.next()?
                && let Some(is_wanted) = wants_next()
            {
                is_wanted.then(|| add(version)).transpose()?;
            }
        } else {
            self.scan(&keys, revision, &mut |version| match wants_next() {
                Some(true) => add(to_stored(version)).map(|()| true),
                other => Ok(other.is_some()),
            })?;
        }
        let (count, more) = (known.unwrap_or(seen as i64), seen > limit);
        if let Some((last, _)) = versions.last().filter(|_| more) {
            cache.add(request, revision, last, count - limit as i64);
        }
        Ok(EncodedList::new(versions, &RangeResponse { header, kvs: Vec::new(), more, count }))
    }
}

fn to_stored(version: KeyValue) -> StoredVersion {
    let stored = encode_version(&version).into();
    (version.key, stored)
}

/// Returns a header with a revision only, as within a transaction.
pub(crate) fn header(revision: i64) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision, ..Default::default() })
}

/// Builds a response from the versions that `scan` visits.
pub(crate) fn collect(
    request: &RangeRequest,
    revision: i64,
    scan: impl FnOnce(VersionVisitor<'_>) -> EtcdResult<()>,
) -> EtcdResult<RangeResponse> {
    let limit = limit(request);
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
            return Ok(true);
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
    Ok(RangeResponse { header: header(revision), more: matching > kvs.len(), count: seen, kvs })
}

fn limit(request: &RangeRequest) -> usize {
    usize::try_from(request.limit).ok().filter(|it| *it > 0).unwrap_or(usize::MAX)
}

fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && request.sort_order() != SortOrder::Descend
}

/// Returns true for a request for whole versions, without filters, in key order.
fn is_plain(it: &RangeRequest) -> bool {
    is_in_key_order(it)
        && !(it.keys_only || it.count_only)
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
